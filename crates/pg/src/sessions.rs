//! Index of a log by request.

use crate::version::Version;
use cairn_wire::RequestId;
use std::collections::{BTreeMap, VecDeque};

/// For each session with entries, their tids in ascending order. Requests mostly come and go in that order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Sessions(BTreeMap<(u64, u32), VecDeque<(u64, Version)>>);

pub(crate) fn session(request: &RequestId) -> (u64, u32) {
    (request.client, request.incarnation)
}

fn search(window: &VecDeque<(u64, Version)>, tid: u64) -> Result<usize, usize> {
    match (window.front(), window.back()) {
        (_, Some((last, _))) if *last < tid => Err(window.len()),
        (Some((first, _)), _) if *first == tid => Ok(0),
        _ => window.binary_search_by_key(&tid, |(tid, _)| *tid),
    }
}

impl Sessions {
    pub fn get(&self, request: &RequestId) -> Option<Version> {
        let window = self.0.get(&session(request))?;
        Some(window[search(window, request.tid).ok()?].1)
    }

    /// Entry with the highest tid in the session of this request.
    pub fn newest(&self, of: &RequestId) -> Option<Version> {
        Some(self.0.get(&session(of))?.back()?.1)
    }

    #[inline]
    pub fn insert(&mut self, request: RequestId, version: Version) {
        match self.0.get_mut(&session(&request)) {
            Some(window) if window.back().is_some_and(|(last, _)| *last < request.tid) => {
                window.push_back((request.tid, version));
            }
            _ => self.insert_anywhere(request, version),
        }
    }

    #[inline(never)]
    fn insert_anywhere(&mut self, request: RequestId, version: Version) {
        let window = self.0.entry(session(&request)).or_default();
        match search(window, request.tid) {
            Ok(at) => window[at].1 = version,
            Err(at) => window.insert(at, (request.tid, version)),
        }
    }

    /// Removes the requests of these entries, unless later entries have them, too.
    pub fn remove(&mut self, entries: impl Iterator<Item = (RequestId, Version)>) {
        let mut entries = entries.peekable();
        while let Some(of) = entries.peek().map(|(request, _)| session(request)) {
            let mut none = VecDeque::new();
            let window = self.0.get_mut(&of).unwrap_or(&mut none);
            while let Some((RequestId { tid, .. }, version)) =
                entries.next_if(|(next, _)| session(next) == of)
            {
                if window.pop_front_if(|first| *first == (tid, version)).is_none()
                    && let Some(at) = search(window, tid).ok().filter(|at| window[*at].1 == version)
                {
                    window.remove(at);
                }
            }
            if window.is_empty() {
                self.0.remove(&of);
            } else if window.len() < window.capacity() / 4 {
                window.shrink_to(2 * window.len());
            }
        }
    }
}
