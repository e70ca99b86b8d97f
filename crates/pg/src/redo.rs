//! Roll-forward: rolled-back changes are applied again if nothing else is left of an object.
//!
//! A copy that rolls back changes still has their result in its store, and pulls the earlier version of the
//! object from another copy. Until then it remembers the log entries with the missing object
//! ([`crate::MissingItem::undone`]). If no copy has the version that the log requires, these changes become
//! the next ones of the group. They get new versions and keep their requests and answers, so that a resend is
//! answered and nothing happens twice. The result in the copy's store is then the version that the log
//! requires, and the others recover it.
//!
//! This is correct as long as no client can have seen the object without these changes. The object has not
//! changed since: a change waits until all copies have the object, and the log would then require the new
//! version. Reads also wait while a participating copy remembers rolled-back changes. A copy that missed an
//! interval that may have served clients abandons them.

use crate::Canary;
use crate::log::{EntryKind, LogEntry};
use crate::missing::MissingItem;
use crate::piece::Progress;
use crate::recovery::{Moving, Purpose, Wanted};
use crate::version::Version;
use crate::{Draft, Pg};
use cairn_types::{ObjectKey, OsdId};
use cairn_wire::RequestId;

impl Pg {
    /// Returns whether another copy remembers rolled-back changes of the object.
    pub(crate) fn may_be_redone(&self, object: &ObjectKey) -> bool {
        let mut peers = self.peering.peers.values();
        peers.any(|peer| peer.missing.get(object).is_some_and(MissingItem::may_be_redone))
            && !Canary::ReadWhatMayBeRedone.is_on()
    }

    /// Starts to apply rolled-back changes of an object again, because no copy has the version that the log
    /// requires. Returns false if no copy has rolled-back changes, either.
    pub(crate) fn begin_redo(&mut self, object: &ObjectKey) -> bool {
        let Some((from, last)) = self.find_undone(object) else { return false };
        if last.kind == EntryKind::Delete {
            self.redo(object, from);
            return true;
        }
        // A read of the first piece shows whether the copy can read the result at all.
        let version = last.version;
        self.recovery.moving.insert(object.clone(), Moving::Redoing { from, version });
        if from == self.whoami {
            let purpose = Purpose::Redo(object.clone());
            self.read(purpose, object.clone(), Wanted::all_from(Progress::START));
        } else {
            self.send(from, self.pull(object, version, Progress::START, false));
        }
        true
    }

    /// Copy with the longest usable series of rolled-back changes after the version that the log requires,
    /// and the last of them.
    fn find_undone(&self, object: &ObjectKey) -> Option<(OsdId, LogEntry)> {
        let own = self.missing.get(object)?;
        let peers = self.peering.peers.iter();
        let peers = peers.filter_map(|(osd, peer)| Some((*osd, peer.missing.get(object)?)));
        let all = std::iter::once((self.whoami, own)).chain(peers);
        let fits = all.filter(|(_, item)| item.need == own.need && item.is_right());
        // A request that is in the log by now was resent and carried out again.
        let unknown = |entry: &LogEntry| entry.request.is_some_and(|id| !self.is_answered(&id));
        let may = fits.filter(|(_, item)| item.undone.iter().all(unknown));
        let last = may.filter_map(|(osd, item)| Some((osd, item.undone.last()?)));
        last.max_by_key(|(osd, last)| (last.version, *osd)).map(|(osd, last)| (osd, last.clone()))
    }

    /// Returns whether the log, or the memory of trimmed entries, has the answer to a request.
    pub(crate) fn is_answered(&self, id: &RequestId) -> bool {
        self.log.find_request(id).is_some() || self.requests.find(id).is_some()
    }

    fn redo(&mut self, object: &ObjectKey, from: OsdId) {
        let missing = if from == self.whoami {
            Some(&self.missing)
        } else {
            self.peering.peers.get(&from).map(|peer| &peer.missing)
        };
        if let Some(item) = missing.and_then(|missing| missing.get(object)) {
            let undone = item.undone.clone();
            self.submit_redo(object.clone(), undone);
        }
    }

    /// Handles the read of the result of changes that were rolled back here.
    pub(crate) fn redo_read(&mut self, object: &ObjectKey, found: Option<Version>) {
        let Some(Moving::Redoing { from, version }) = self.recovery.moving.remove(object) else { return };
        match found {
            Some(stored) if stored == version => self.redo(object, from),
            _ => {
                self.missing.forget_stored(object);
                let item = self.missing.get(object).cloned();
                self.persist(Draft { missing: vec![(object.clone(), item)], ..Draft::default() });
                self.start_recovery(object);
            }
        }
    }

    fn is_redoing(&self, from: OsdId, object: &ObjectKey, version: Version) -> bool {
        matches!(self.recovery.moving.get(object),
            Some(Moving::Redoing { from: source, version: asked }) if *source == from && *asked == version)
    }

    /// Applies another copy's rolled-back changes again, after it has shown that it can read their result.
    pub(crate) fn redo_pulled(&mut self, from: OsdId, object: &ObjectKey, version: Version) {
        if self.is_redoing(from, object, version) {
            self.recovery.moving.remove(object);
            self.redo(object, from);
        }
    }

    /// Gives up another copy's rolled-back changes, since it cannot read their result, either.
    pub(crate) fn redo_pull_failed(&mut self, from: OsdId, object: &ObjectKey, version: Version) {
        if self.is_redoing(from, object, version) {
            self.recovery.moving.remove(object);
            if let Some(peer) = self.peering.peers.get_mut(&from) {
                peer.missing.forget_stored(object);
            }
            self.start_recovery(object);
        }
    }
}
