//! The time for which nobody can break the lock of an image, so that its owner may answer reads from memory.
//!
//! A lock is broken only after its owner's watch has ended. An OSD ends a watch 5 s after the last sign of life at the
//! earliest. So a ping that finds both the watch and the lock is a lease, from the moment at which it was sent.

use super::call;
use super::lock::Subject;
use super::names::LOCK_COOKIE_PREFIX;
use crate::io::ObjectIo;
use cairn_core::Steady;
use cairn_wire::op::{OpKind, WatchAction};
use parking_lot::Mutex;
use std::sync::Arc;

/// A fifth less than OSDs wait, for the drift of clocks.
const LEASE_MS: u64 = 4_000;

#[derive(Debug, Default)]
struct State {
    until: Steady,
    is_renewing: bool,
}

#[derive(Debug, Default)]
pub struct Lease(Arc<Mutex<State>>);

impl Lease {
    /// Returns whether the lease holds now. Renews it in the background after half of its time: it costs nothing while
    /// nobody asks, and no read waits for the header's PG.
    pub fn holds<I: ObjectIo>(&self, subject: &Subject<'_, I>) -> bool {
        let now = subject.io.now();
        let mut state = self.0.lock();
        let holds = now < state.until;
        if now.plus_ms(LEASE_MS / 2) < state.until || std::mem::replace(&mut state.is_renewing, true) {
            return holds;
        }
        drop(state);
        let (state, io, header, watch) =
            (self.0.clone(), subject.io.clone(), subject.header.to_owned(), subject.watch);
        subject.io.spawn(async move {
            let is_owner = is_living_owner(&io, &header, watch).await;
            let until = if is_owner { now.plus_ms(LEASE_MS) } else { Steady::default() };
            *state.lock() = State { until, is_renewing: false };
        });
        holds
    }
}

async fn is_living_owner(io: &impl ObjectIo, header: &str, watch: u64) -> bool {
    let ping = OpKind::Watch { cookie: watch, action: WatchAction::Ping };
    let Ok(answer) = call::run(io, header, vec![ping.into(), call::lock_info()]).await else { return false };
    let Ok(Some(owner)) = call::read_lock_info(&answer, 1) else { return false };
    owner.client == io.client_id() && owner.cookie == format!("{LOCK_COOKIE_PREFIX}{watch}")
}
