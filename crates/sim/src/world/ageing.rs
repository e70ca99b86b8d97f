//! The first client of the `ageing` profile: a guest that writes and discards under snapshots until the index is
//! full, and goes on. In the end it removes everything, which must give the index back.

use super::client::{Asked, BLOCK_BYTES, named};
use super::operator::POOL;
use super::{Ev, Kind, World};
use crate::shape::Ageing;
use bytes::Bytes;
use cairn_client::core::{Event, Submit};
use cairn_mon_api::{PoolCommand, Request};
use cairn_osd::core::Usage;
use cairn_types::{OsdId, PoolId, SnapId};
use cairn_wire::Payload;
use cairn_wire::op::{OpFlags, OpKind, SnapContext};
use std::sync::Arc;

/// Number of the client that is the guest.
pub(super) const GUEST: u16 = 0;
/// Start of the names of all its objects.
pub(super) const PREFIX: &str = "aged.";
/// Most snapshots in a run.
const SNAPSHOTS: u64 = 200;
/// Most operations in flight.
const IN_FLIGHT_MAX: usize = 8;
/// Number of objects whose omaps a hoarder fills.
const HOARDS: u64 = 8;
/// Index bytes by which a store may exceed what its OSD admits: logs that grow by removals, maps, and changes in
/// flight.
const SLACK_BYTES: u64 = 96 << 10;

/// Share of the index's limit below which clients can write. Logs alone may take 45 %.
const WRITABLE_PERCENT: u64 = 65;

/// What the guest remembers across its restarts.
#[derive(Default)]
pub(super) struct Guest {
    /// Number of the newest snapshot. The monitors have given it out before.
    seq: u64,
    /// Existing snapshots, newest first.
    snaps: Vec<SnapId>,
    /// Number of objects that were written whole.
    written: u64,
    /// Whether the removal of everything was requested once.
    is_leaving: bool,
    /// Whether that was done when no write was in flight, which could create its object again.
    has_left: bool,
}

impl Guest {
    /// Whether stores are upgraded by now. Until then they behave as at level 1.
    pub fn lets_upgrade(&self, ageing: Option<Ageing>) -> bool {
        ageing.is_none_or(|ageing| ageing.upgrades_at.is_some_and(|seq| seq <= self.seq))
    }
}

impl World {
    /// Asks the monitors for the numbers of all snapshots of the run.
    pub(super) fn number_snapshots(&mut self) {
        if self.shape.ageing.is_some() {
            (0..SNAPSHOTS)
                .for_each(|_| self.demand(Request::Pool(PoolCommand::NextSnap { name: POOL.into() })));
        }
    }

    /// Lets the guest do the next thing.
    pub(super) fn guest_think(&mut self, life: u64, ageing: Ageing) {
        let (Some(pool), Some(client)) = (self.pool, self.clients.get_mut(&GUEST)) else { return };
        self.line.after_us(client.rng.between(500, 12_000), Ev::ClientThink { client: GUEST, life });
        if client.in_flight() >= IN_FLIGHT_MAX {
            return;
        }
        let (draw, numbered) = (client.rng.below(100), client.pool(pool).map_or(0, |pool| pool.snap_seq.0));
        let guest = &mut self.guest;
        match draw {
            0..=3 if guest.written == ageing.objects && guest.seq < numbered => {
                guest.seq += 1;
                guest.snaps.insert(0, SnapId(guest.seq));
            }
            // Retention begins late, when the index is full.
            4 if guest.seq > SNAPSHOTS / 2 => {
                guest.snaps.pop().into_iter().for_each(|snap| self.remove_snap(snap))
            }
            _ => {
                if let Some(submit) = self.guest_operation(pool, ageing, draw) {
                    self.tell_client(GUEST, Event::Submit(submit));
                }
            }
        }
    }

    fn guest_operation(&mut self, pool: PoolId, ageing: Ageing, draw: u64) -> Option<Submit<u64>> {
        let (guest, client) = (&mut self.guest, self.clients.get_mut(&GUEST)?);
        let rng = &mut client.rng;
        let mut name = format!("{PREFIX}{}", rng.below(ageing.objects));
        let offset = rng.below(ageing.object_bytes / BLOCK_BYTES) * BLOCK_BYTES;
        let (mut asked, mut has_snaps) = (Asked::Anything, true);
        let op = match draw {
            _ if guest.written < ageing.objects => {
                name = format!("{PREFIX}{}", guest.written);
                guest.written += 1;
                OpKind::Write { offset: 0, len: ageing.object_bytes }
            }
            5..=9 => {
                // As a lock does. Without a hoarder the reserve always has room for it.
                (name, has_snaps) = (format!("{PREFIX}header"), false);
                asked = if ageing.hoards { Asked::Anything } else { Asked::Lock };
                OpKind::Call {
                    class: "rbd".into(),
                    method: "metadata_set".into(),
                    input: setting(rng.next()),
                }
            }
            10..=29 if ageing.hoards => {
                (name, has_snaps) = (format!("{PREFIX}hoard.{}", rng.below(HOARDS)), false);
                let entry = (rng.next().to_be_bytes().to_vec().into(), vec![7; 2_000].into());
                match rng.below(8) {
                    0 => OpKind::Create { exclusive: false },
                    // It fails, and leaves only a long entry in the log.
                    1 => {
                        name.push_str(&"x".repeat(1_000));
                        OpKind::Truncate { size: 0 }
                    }
                    _ => OpKind::OmapSet { entries: vec![entry].into() },
                }
            }
            30..=59 => OpKind::Zero { offset, len: rng.between(1, 4) * BLOCK_BYTES },
            60..=69 => OpKind::Zero { offset: offset + 512, len: BLOCK_BYTES },
            70 if rng.permille(200) => OpKind::Rollback { snap: *guest.snaps.first()? },
            71 => OpKind::Truncate { size: ageing.object_bytes - offset / 64 },
            _ => OpKind::Write { offset, len: BLOCK_BYTES },
        };
        let (data, flags) = match op {
            OpKind::Write { offset, len } => {
                (Payload::of(offset, vec![rng.next() as u8; len as usize].into()), OpFlags::default())
            }
            _ => (Payload::none(), OpFlags::FULL_TRY),
        };
        let snaps = SnapContext { seq: guest.seq, ids: guest.snaps.clone().into(), since: 0 };
        let submit = client.submit(named(pool, name), vec![op.into()], data, asked, self.line.now());
        Some(Submit { flags, snaps: has_snaps.then(|| Arc::new(snaps)), ..submit })
    }

    pub(super) fn remove_snap(&mut self, snap: SnapId) {
        self.demand(Request::Pool(PoolCommand::RemoveSnap { name: POOL.into(), snap }));
    }

    /// Removes the guest's snapshots and objects once the faults are over. It does not wait for its writes, which may
    /// wait for a recovery that needs this space.
    pub(super) fn guest_leaves(&mut self) {
        let (Some(ageing), Some(pool)) = (self.shape.ageing, self.pool) else { return };
        let Some(client) = self.clients.get(&GUEST).filter(|client| client.id.is_some()) else { return };
        let is_idle = client.in_flight() == 0;
        if self.guest.has_left || self.guest.is_leaving && !is_idle {
            return;
        }
        (self.guest.is_leaving, self.guest.has_left) = (true, is_idle);
        std::mem::take(&mut self.guest.snaps).into_iter().for_each(|snap| self.remove_snap(snap));
        let hoards = (0..HOARDS).map(|n| format!("hoard.{n}"));
        for name in (0..ageing.objects).map(|n| n.to_string()).chain(hoards).chain(["header".to_owned()]) {
            let (object, now) = (named(pool, format!("{PREFIX}{name}")), self.line.now());
            let Some(client) = self.clients.get_mut(&GUEST) else { return };
            let submit =
                client.submit(object, vec![OpKind::Delete.into()], Payload::none(), Asked::Lock, now);
            self.tell_client(GUEST, Event::Submit(Submit { flags: OpFlags::FULL_TRY, ..submit }));
        }
    }

    /// Checks that an index stays within what its OSD admits. Only a hoarder gets far into the reserve.
    pub(super) fn check_index(&mut self, osd: OsdId, Usage { index, .. }: Usage) {
        let Some(ageing) = self.shape.ageing else { return };
        let most = index.total_bytes - if ageing.hoards { 0 } else { index.reserve_bytes };
        if index.used_bytes > most + SLACK_BYTES {
            self.fail(Kind::Safety, format!("the index of {osd} has {} bytes of {most}", index.used_bytes));
        }
    }

    /// The reason why the guest's space has not come back, if it has not.
    pub(super) fn guest_unsettled(&self) -> Option<String> {
        self.shape.ageing?;
        if !self.guest.has_left {
            return Some("the guest has not removed its objects".to_owned());
        }
        let (osd, percent) =
            self.osds.iter().map(|(osd, node)| (*osd, node.disk.index_percent())).max_by_key(|of| of.1)?;
        (percent > WRITABLE_PERCENT).then(|| format!("the index of {osd} is {percent} % full"))
    }
}

/// Input of `metadata_set`: one key with a value.
fn setting(value: u64) -> Bytes {
    let mut input = cairn_wire::ceph::Writer::default();
    input.u32(1).string("owner").bytes(&value.to_le_bytes());
    input.finish()
}
