//! Index of a log by request.

use crate::version::Version;
use cairn_wire::RequestId;
use std::collections::VecDeque;

/// For each session with entries, in order, their tids in ascending order. Requests mostly come and go in that order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Sessions(Vec<((u64, u32), Window)>);

type Window = VecDeque<(u64, Version)>;

pub(crate) fn session(request: &RequestId) -> (u64, u32) {
    (request.client, request.incarnation)
}

fn search(window: &Window, tid: u64) -> Result<usize, usize> {
    match (window.front(), window.back()) {
        (_, Some((last, _))) if *last < tid => Err(window.len()),
        (Some((first, _)), _) if *first == tid => Ok(0),
        _ => window.binary_search_by_key(&tid, |(tid, _)| *tid),
    }
}

impl Sessions {
    #[inline(always)]
    fn find(&self, of: (u64, u32)) -> Result<usize, usize> {
        self.0.binary_search_by_key(&of, |(session, _)| *session)
    }

    #[inline(always)]
    pub fn get(&self, request: &RequestId) -> Option<Version> {
        let (_, window) = &self.0[self.find(session(request)).ok()?];
        Some(window[search(window, request.tid).ok()?].1)
    }

    /// Entry with the highest tid in the session of this request.
    pub fn newest(&self, of: &RequestId) -> Option<Version> {
        Some(self.0[self.find(session(of)).ok()?].1.back()?.1)
    }

    #[inline(always)]
    pub fn insert(&mut self, request: RequestId, version: Version) {
        match self.find(session(&request)).map(|at| &mut self.0[at].1) {
            Ok(window) if window.back().is_some_and(|(last, _)| *last < request.tid) => {
                window.push_back((request.tid, version));
            }
            _ => self.insert_anywhere(request, version),
        }
    }

    #[inline(never)]
    fn insert_anywhere(&mut self, request: RequestId, version: Version) {
        let found = self.find(session(&request));
        let (Ok(at) | Err(at)) = found;
        if found.is_err() {
            self.0.insert(at, (session(&request), Window::new()));
        }
        let window = &mut self.0[at].1;
        match search(window, request.tid) {
            Ok(at) => window[at].1 = version,
            Err(at) => window.insert(at, (request.tid, version)),
        }
    }

    /// Removes the requests of these entries, unless later entries have them, too.
    pub fn remove(&mut self, entries: impl Iterator<Item = (RequestId, Version)>) {
        let (mut last, mut place) = (None, Err(0));
        for (request, version) in entries {
            if last.replace(session(&request)) != last {
                place.into_iter().for_each(|at| self.tidy(at));
                place = self.find(session(&request));
            }
            let Ok(window) = place.map(|at| &mut self.0[at].1) else { continue };
            if window.front() == Some(&(request.tid, version)) {
                window.pop_front();
            } else if let Some(at) = search(window, request.tid).ok().filter(|at| window[*at].1 == version) {
                window.remove(at);
            }
        }
        place.into_iter().for_each(|at| self.tidy(at));
    }

    fn tidy(&mut self, at: usize) {
        let window = &mut self.0[at].1;
        if window.is_empty() {
            self.0.remove(at);
        } else if window.len() < window.capacity() / 4 {
            window.shrink_to(2 * window.len());
        }
    }
}
