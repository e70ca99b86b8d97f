//! Local reads: a read goes to the replica on the client's machine or else in its room, and to the primary if
//! that one refuses.
//!
//! Only the primary orders reads among other requests. So a range is read locally only while no unanswered request
//! may change it.

use super::ops::{Pending, Route, State};
use super::target::Target;
use super::{ConnId, Objecter};
use cairn_types::{EntityAddr, OsdId, OsdMap};
use std::net::IpAddr;

/// The replica for which `is_near` holds, and which should answer reads in place of the primary.
fn near_replica(
    map: &OsdMap,
    target: &Target,
    is_near: impl Fn(OsdId, EntityAddr) -> bool,
) -> Option<(OsdId, EntityAddr)> {
    let (primary, _) = target.primary.filter(|(osd, addr)| !is_near(*osd, *addr))?;
    let primary = map.osds.get(&primary)?;
    if map.pools.get(&target.pg.pool)?.primary_reads {
        return None;
    }
    target.full_acting_set()?.iter().find_map(|&osd| {
        // Operators lower the affinity of disks that should serve few reads.
        let info =
            map.osds.get(&osd).filter(|info| info.up && info.primary_affinity >= primary.primary_affinity)?;
        Some((osd, info.public.filter(|addr| is_near(osd, *addr))?))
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
        let map = self.map()?;
        let is_here = |_, addr: EntityAddr| {
            addr.socket.ip().is_loopback() || self.own_addresses.contains(&addr.socket.ip())
        };
        near_replica(map, target, is_here).or_else(|| {
            self.near_osds.first()?;
            near_replica(map, target, |osd, _| self.near_osds.contains(&osd))
        })
    }

    /// The client is in the room of an OSD at one of its addresses, or else in that of the machine whose name it has.
    pub(super) fn find_room(&mut self, map: &OsdMap) {
        let room = map.stretch.as_deref().and_then(|stretch| {
            let is_own = |addr: EntityAddr| self.own_addresses.contains(&addr.socket.ip());
            let mut own = map.osds.iter().filter(|(_, info)| info.public.is_some_and(is_own));
            let by_name = || stretch.room_of(self.certificate.as_ref()?.0.id());
            Some(&stretch.rooms[own.find_map(|(osd, _)| stretch.room_of_osd(*osd)).or_else(by_name)?])
        });
        self.near_osds = room.into_iter().flat_map(|room| room.osds()).collect();
    }

    /// Connection to the local replica, if the request should go there. No read waits for that connection.
    #[inline]
    pub(super) fn local_session(&mut self, new: &Pending<C>, target: &Target) -> Option<ConnId> {
        if new.route != Route::Any {
            return None;
        }
        let (osd, addr) = self.local_replica(target)?;
        if self.ordered > 0 && self.ops.values().any(|op| op.route == Route::Ordered && op.overlaps(new)) {
            return None;
        }
        self.session(osd, addr)
    }

    /// Sends the local reads that a new request concerns to the primary, so that it cannot overtake them.
    #[inline(always)]
    pub(super) fn recall_local_reads(&mut self, new: &Pending<C>) {
        if new.route == Route::Ordered && self.local_reads > 0 {
            self.recall_reads_of(new);
        }
    }

    fn recall_reads_of(&mut self, new: &Pending<C>) {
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
