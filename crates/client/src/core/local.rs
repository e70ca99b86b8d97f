//! Local reads: a read goes to the replica on the client's machine, and to the primary if that one refuses.
//!
//! Only the primary orders reads among other requests. So a range is read locally only while no unanswered request
//! may change it.

use super::ops::{Route, State};
use super::target::Target;
use super::{ConnId, Objecter};
use cairn_types::{EntityAddr, OsdId, OsdInfo, OsdMap};
use std::net::IpAddr;

/// Replica with one of the addresses `own` that should answer reads in place of the primary.
fn local_replica(map: &OsdMap, target: &Target, own: &[IpAddr]) -> Option<(OsdId, EntityAddr)> {
    let here = |info: &OsdInfo| {
        info.public.filter(|addr| addr.socket.ip().is_loopback() || own.contains(&addr.socket.ip()))
    };
    let primary = map.osds.get(&target.primary?.0).filter(|primary| here(primary).is_none())?;
    if map.pools.get(&target.pg.pool)?.primary_reads {
        return None;
    }
    target.full_acting_set()?.iter().find_map(|osd| {
        // Operators lower the affinity of disks that should serve few reads.
        let info =
            map.osds.get(osd).filter(|info| info.up && info.primary_affinity >= primary.primary_affinity)?;
        Some((*osd, here(info)?))
    })
}

impl<C> Objecter<C> {
    /// Sets the IP addresses of the client's machine. Without any, all reads go to primaries.
    #[must_use]
    pub fn with_own_addresses(self, own_addresses: Vec<IpAddr>) -> Self {
        Objecter { own_addresses, ..self }
    }

    pub(super) fn local_replica(&self, target: &Target) -> Option<(OsdId, EntityAddr)> {
        self.own_addresses.first()?;
        local_replica(self.map()?, target, &self.own_addresses)
    }

    /// Connection to the local replica, if the request should go there. No read waits for that connection.
    pub(super) fn local_session(&mut self, tid: u64, target: &Target) -> Option<ConnId> {
        let read = self.ops.get(&tid).filter(|op| op.route == Route::Any)?;
        let (osd, addr) = self.local_replica(target)?;
        if self.ops.values().any(|op| op.route == Route::Ordered && op.overlaps(read)) {
            return None;
        }
        self.session(osd, addr)
    }

    /// Sends the local reads that the new request `tid` concerns to the primary, so that it cannot overtake them.
    pub(super) fn recall_local_reads(&mut self, tid: u64) {
        let Some(new) = self.ops.get(&tid).filter(|op| op.route == Route::Ordered) else { return };
        let reads = self.ops.iter().filter(|(_, op)| op.is_local() && op.overlaps(new));
        let reads: Vec<u64> = reads.map(|(tid, _)| *tid).collect();
        reads.into_iter().for_each(|tid| self.read_from_primary(tid));
    }

    /// Sends the local reads of a lost connection to their primaries.
    pub(super) fn reroute_local_reads(&mut self) {
        let reads = self.ops.iter().filter(|(_, op)| op.is_local() && op.state == State::Unsent);
        let reads: Vec<u64> = reads.map(|(tid, _)| *tid).collect();
        reads.into_iter().for_each(|tid| self.read_from_primary(tid));
    }

    pub(super) fn read_from_primary(&mut self, tid: u64) {
        if let Some(op) = self.ops.get_mut(&tid) {
            op.route = Route::Primary;
        }
        self.send(tid);
    }
}
