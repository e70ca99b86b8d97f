//! The snapshots for which writes preserve objects, and the writes that are in progress.
//!
//! A new snapshot must contain what was written before it, and nothing of what depends on later writes. All
//! writes that begin after [`Writes::switch`] preserve objects for it. A write that had already begun is in the
//! snapshot or not; nothing that was sent after its end can be in it without it. When these writes have ended,
//! the snapshot does not change any more.
//!
//! For snapshots of several images, the ends of writes are held back until all images preserve objects: who has
//! not heard that a write has ended writes nothing that depends on it.

use super::notice::AskId;
use crate::io::At;
use cairn_types::SnapId;
use cairn_wire::op::SnapContext;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{mpsc, watch};

/// Writes that preserve objects for the same snapshots.
#[derive(Debug)]
struct Generation {
    at: At,
    /// Each write has a clone. `ended` reports when all are dropped.
    running: mpsc::Sender<Infallible>,
    ended: mpsc::Receiver<Infallible>,
}

impl Generation {
    fn new(snaps: SnapContext) -> Self {
        let at = if snaps.ids.is_empty() { At::Head } else { At::Preserving(Arc::new(snaps)) };
        let (running, ended) = mpsc::channel(1);
        Generation { at, running, ended }
    }
}

/// The writes of an open image.
#[derive(Debug)]
pub struct Writes {
    current: Mutex<Generation>,
    /// Whether a caller did not wait for the end of a write. Nobody knows when it ends.
    is_any_lost: AtomicBool,
    /// Requests for which no write ends.
    quiesced: watch::Sender<Vec<AskId>>,
}

/// A write in progress.
#[derive(Debug)]
pub struct Write<'a> {
    /// Version of the objects that it changes.
    pub at: At,
    _running: mpsc::Sender<Infallible>,
    writes: &'a Writes,
    has_ended: bool,
}

impl Write<'_> {
    /// Ends the write, when all of its requests were answered.
    pub fn end(mut self) {
        self.has_ended = true;
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.writes.is_any_lost.store(true, Ordering::Release);
        }
    }
}

impl Writes {
    pub fn new(snaps: SnapContext) -> Self {
        let (current, quiesced) = (Mutex::new(Generation::new(snaps)), watch::Sender::default());
        Writes { current, is_any_lost: AtomicBool::new(false), quiesced }
    }

    /// Holds back the ends of writes until [`Writes::unquiesce`].
    pub fn quiesce(&self, by: AskId) {
        self.quiesced.send_modify(|all| all.push(by));
    }

    /// Lets writes end if no other request holds them back. Returns false if this one did not.
    pub fn unquiesce(&self, by: AskId) -> bool {
        let is_known = |all: &mut Vec<AskId>| {
            let before = all.len();
            all.retain(|known| *known != by);
            all.len() < before
        };
        self.quiesced.send_if_modified(is_known)
    }

    /// Waits until a write that has ended may be reported to its caller.
    pub async fn may_end(&self) {
        if !self.quiesced.borrow().is_empty() {
            // The sender lives as long as `self`.
            let _ = self.quiesced.subscribe().wait_for(Vec::is_empty).await;
        }
    }

    pub fn begin(&self) -> Write<'_> {
        let current = self.current.lock();
        let (at, running) = (current.at.clone(), current.running.clone());
        drop(current);
        Write { at, _running: running, writes: self, has_ended: false }
    }

    /// Snapshots for which writes preserve objects now.
    pub fn snaps(&self) -> SnapContext {
        match &self.current.lock().at {
            At::Preserving(snaps) => SnapContext::clone(snaps),
            At::Head | At::Snap(_) => SnapContext::default(),
        }
    }

    /// Uses the snapshots of a header, and keeps a newer one that this client is making.
    pub async fn adopt(&self, stored: SnapContext) {
        let own = self.snaps();
        let snaps = match own.ids.first() {
            Some(newest) if newest.0 > stored.seq => with(&stored, *newest),
            _ => stored,
        };
        if snaps.ids != own.ids {
            self.switch(snaps).await;
        }
    }

    /// Sets the snapshots for which later writes preserve objects. The result waits for the end of all earlier
    /// writes, and is false if nobody knows when one of them ends.
    pub fn switch(&self, snaps: SnapContext) -> impl Future<Output = bool> + Send + '_ {
        let Generation { running, mut ended, .. } =
            std::mem::replace(&mut *self.current.lock(), Generation::new(snaps));
        drop(running);
        async move {
            while ended.recv().await.is_some() {}
            !self.is_any_lost.load(Ordering::Acquire)
        }
    }
}

/// Adds a snapshot.
pub fn with(snaps: &SnapContext, snap: SnapId) -> SnapContext {
    let mut ids = snaps.ids.to_vec();
    ids.insert(ids.partition_point(|id| *id > snap), snap);
    SnapContext { seq: snap.0.max(snaps.seq), ids: ids.into(), since: 0 }
}

/// Removes a snapshot.
pub fn without(snaps: &SnapContext, snap: SnapId) -> SnapContext {
    let ids: Vec<SnapId> = snaps.ids.iter().copied().filter(|id| *id != snap).collect();
    SnapContext { seq: snaps.seq, ids: ids.into(), since: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_snapshot_waits_for_earlier_writes_and_delays_none() {
        let writes = Writes::new(SnapContext::default());
        let (first, second) = (writes.begin(), writes.begin());
        assert_eq!(first.at, At::Head);
        let new = with(&writes.snaps(), SnapId(7));
        let mut drained = Box::pin(writes.switch(new.clone()));
        assert!((&mut drained).now_or_never().is_none());
        // Later writes preserve objects for the snapshot at once, and it does not wait for them.
        let third = writes.begin();
        assert_eq!(third.at, At::Preserving(Arc::new(new.clone())));
        first.end();
        assert!((&mut drained).now_or_never().is_none());
        second.end();
        assert_eq!(drained.now_or_never(), Some(true));

        let two = with(&new, SnapId(9));
        assert_eq!((two.seq, &two.ids[..]), (9, &[SnapId(9), SnapId(7)][..]));
        assert_eq!(without(&two, SnapId(7)).ids[..], [SnapId(9)]);
        // A write that its caller gave up may end at any time.
        drop(third);
        assert_eq!(writes.switch(two).now_or_never(), Some(false));
    }

    #[test]
    fn no_write_ends_while_any_request_holds_it_back() {
        let writes = Writes::new(SnapContext::default());
        assert!(writes.may_end().now_or_never().is_some());
        writes.quiesce([1, 0, 1]);
        writes.quiesce([2, 0, 1]);
        let mut end = Box::pin(writes.may_end());
        assert!((&mut end).now_or_never().is_none());
        assert!(writes.unquiesce([1, 0, 1]) && !writes.unquiesce([1, 0, 1]));
        assert!((&mut end).now_or_never().is_none());
        assert!(writes.unquiesce([2, 0, 1]));
        assert!(end.now_or_never().is_some());
    }
}
