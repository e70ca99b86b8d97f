//! Replies to recently completed requests. They allow any monitor to answer a repeated request without
//! carrying it out again.
//!
//! A request states the version of the cluster state at which its sender first sent it (`born`). If it was
//! carried out, that happened in a later version. All requests from versions above a floor are stored. A
//! request born at or after the floor that is not found was therefore never carried out. Older requests are
//! rejected.
//!
//! Rejections are stored too. A late copy could otherwise take effect after its sender was told
//! that nothing has changed.

use super::limits::MAX_REMEMBERED;
use cairn_mon_api::Reply;
use cairn_types::Since;
use cairn_wire::{ErrorCode, RequestId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The stored answer to a rejected request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rejection {
    /// The reason for programs.
    pub code: ErrorCode,
    /// The start of the message.
    pub why: String,
}

/// Storage for the replies to completed requests.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Remembered {
    /// All requests from versions above this one are stored.
    floor: u64,
    replies: BTreeMap<RequestId, (u64, Reply)>,
    /// The ids of `replies` and `rejections`.
    by_version: BTreeSet<(u64, RequestId)>,
    #[serde(default, with = "Since::<3>")]
    rejections: BTreeMap<RequestId, Rejection>,
}

impl Remembered {
    /// Returns a storage that rejects every request from before `version`.
    pub(super) fn since(version: u64) -> Self {
        Remembered { floor: version, ..Remembered::default() }
    }

    /// Returns the reply to a request, if it is stored.
    pub fn find(&self, id: RequestId) -> Option<&Reply> {
        self.replies.get(&id).map(|(_, reply)| reply)
    }

    pub(super) fn rejection(&self, id: RequestId) -> Option<&Rejection> {
        self.rejections.get(&id)
    }

    /// Returns the oldest `born` for which a missing request is known not to have been carried out.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    pub(super) fn push(&mut self, version: u64, id: RequestId, reply: Reply) {
        self.replies.insert(id, (version, reply));
        self.note(version, id);
    }

    pub(super) fn push_rejection(&mut self, version: u64, id: RequestId, rejection: Rejection) {
        self.rejections.insert(id, rejection);
        self.note(version, id);
    }

    fn note(&mut self, version: u64, id: RequestId) {
        self.by_version.insert((version, id));
        while self.by_version.len() > MAX_REMEMBERED {
            let Some((oldest, id)) = self.by_version.pop_first() else { break };
            self.replies.remove(&id);
            self.rejections.remove(&id);
            // Other requests from that version may still be stored, but no longer all of them.
            self.floor = oldest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_above_the_floor_is_all_remembered() {
        let id = |tid| RequestId { client: 1, incarnation: 0, tid };
        let mut remembered = Remembered::default();
        for tid in 0..MAX_REMEMBERED as u64 + 3 {
            remembered.push(1 + tid / 2, id(tid), Reply::Done);
        }
        // Three were dropped: both from version 1 and one from version 2.
        assert_eq!(remembered.floor(), 2);
        assert_eq!(remembered.find(id(2)), None);
        assert_eq!(remembered.find(id(3)), Some(&Reply::Done));
        assert_eq!(remembered.replies.len(), MAX_REMEMBERED);
    }

    #[test]
    fn rejections_share_the_limit_and_the_floor() {
        let id = |tid| RequestId { client: 1, incarnation: 0, tid };
        let rejection = Rejection { code: ErrorCode::AGAIN, why: "later".to_owned() };
        let mut remembered = Remembered::default();
        remembered.push(1, id(1), Reply::Done);
        for tid in 2..=MAX_REMEMBERED as u64 + 2 {
            remembered.push_rejection(tid, id(tid), rejection.clone());
        }
        assert_eq!((remembered.floor(), remembered.find(id(1))), (2, None));
        assert_eq!([2, 3].map(|tid| remembered.rejection(id(tid))), [None, Some(&rejection)]);
        assert_eq!(remembered.rejections.len(), MAX_REMEMBERED);
    }
}
