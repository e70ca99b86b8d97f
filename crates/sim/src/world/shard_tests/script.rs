//! A cluster of one PG that a test drives step by step, under all checks of the simulator.

use super::super::World;
use super::super::ageing::GUEST;
use super::super::client::named;
use super::super::verifier::Deed as Operation;
use crate::canary::Canary;
use crate::network::HostId;
use crate::plan::{Deed, Proc};
use crate::shape::{Host, Profile, Shape};
use cairn_coding::shelf::Shelf;
use cairn_mon_api::{ClusterCommand, Request};
use cairn_osd::persist::{HOST, Purpose};
use cairn_pg::Pg;
use cairn_store::{Edit, Op, Transaction};
use cairn_types::{ObjectId, OsdFlag, OsdId, OsdMap, PgId, ShardSet, SnapId};
use cairn_wire::op::OpKind;

pub type Outcome = Result<(), String>;

/// The host of the monitor, which has no OSD.
pub const MONITOR: HostId = HostId(0);
pub const OSDS: u16 = 7;

pub fn shape() -> Shape {
    shape_of(OSDS)
}

pub fn shape_of(osds: u16) -> Shape {
    let host = |at: u16| Host {
        id: HostId(at),
        rack: at % 3,
        mon: at == 0,
        osds: Vec::from_iter(at.checked_sub(1).map(|osd| OsdId(osd.into()))),
    };
    Shape {
        hosts: (0..=osds).map(host).collect(),
        osds,
        size: 3,
        pg_num: 1,
        mgr: false,
        scrubs: false,
        encrypts: false,
        busy_ms: u32::MAX.into(),
        ..Shape::draw(1, Profile::Coded)
    }
}

pub fn start(seed: u64, shape: Shape, canary: Option<Canary>) -> Result<World, String> {
    let mut world = World::new(seed, shape, Vec::new(), canary, None);
    world.verifier.is_scripted = true;
    world.until("the PG is clean", |world| world.led().any(|stats| stats.state.clean))?;
    world.until("the client has a map", |world| world.clients[&GUEST].pool(world.pgid().pool).is_some())?;
    Ok(world)
}

/// Checks that a script succeeds, and that it fails with each of some bugs.
pub fn holds(shape: Shape, bugs: &[cairn_coding::Canary], script: impl Fn(&mut World) -> Outcome) {
    let run = |canary| script(&mut start(1, shape.clone(), canary)?);
    run(None).unwrap();
    for bug in bugs {
        println!("{bug:?}: {}", run(Some(Canary::Coding(*bug))).expect_err("the bug is found"));
    }
}

impl World {
    pub(super) fn advance_by(&mut self, ms: u64) -> Outcome {
        self.advance_by_us(1_000 * ms)
    }

    pub(super) fn advance_by_us(&mut self, us: u64) -> Outcome {
        let end = self.now().0 + us;
        while self.now().0 < end && self.failure.is_none() {
            let event = self.line.next().expect("timers go on");
            self.take(event);
        }
        self.failure.take().map_or(Ok(()), |failure| Err(failure.what))
    }

    pub(super) fn wait(&mut self, seconds: u64) -> Outcome {
        self.advance_by(1_000 * seconds)
    }

    pub(super) fn until(&mut self, what: &str, is_done: impl Fn(&mut World) -> bool) -> Outcome {
        let end = self.now().0 + 60_000_000;
        while !is_done(self) {
            self.advance_by(1)?;
            if self.now().0 > end {
                return Err(format!("in a minute, it is not so that {what}: {:?}", self.shards_unsettled()));
            }
        }
        Ok(())
    }

    pub(super) fn until_at_rest(&mut self) -> Outcome {
        self.wait(3)?;
        self.until("all is at rest", |world| {
            world.led().any(|stats| stats.state.clean) && world.shards_unsettled().is_none()
        })
    }

    pub(super) fn set_code(&mut self, data: u8, parity: u8) -> Outcome {
        self.deed(&Deed::Code(Some((data, parity)), false));
        self.until_at_rest()
    }

    pub(super) fn map(&self) -> &OsdMap {
        self.checks.newest_map().unwrap()
    }

    pub(super) fn pgid(&self) -> PgId {
        PgId { pool: self.pool.unwrap(), seed: 0 }
    }

    pub(super) fn pg_on(&self, osd: OsdId) -> &Pg {
        self.osds[&osd].core.as_ref().unwrap().groups().next().unwrap()
    }

    pub(super) fn replicas(&self) -> Vec<OsdId> {
        self.led().next().unwrap().acting
    }

    pub(super) fn set(&self) -> &ShardSet {
        &self.map().shard_sets(self.pgid())[0]
    }

    /// The holders that have no replica, with their positions.
    pub(super) fn mere_holders(&self) -> Vec<(usize, OsdId)> {
        self.set().osds().enumerate().filter(|(_, osd)| !self.replicas().contains(osd)).collect()
    }

    /// The holder of a position, its shelf, and the shards there.
    pub(super) fn shelf(&mut self, position: usize) -> (OsdId, PgId, Vec<ObjectId>) {
        let (osd, code) = (self.set().holders[position].osd.unwrap(), self.set().code.id);
        let shelf = Shelf { pool: self.pgid().pool, code, position: position as u8 }.collection();
        (osd, shelf, self.store(osd).list(shelf, None, usize::MAX).unwrap())
    }

    pub(super) fn store(
        &mut self,
        osd: OsdId,
    ) -> &mut cairn_store::Engine<cairn_store::device::sim::SimDevice> {
        self.osds.get_mut(&osd).unwrap().disk.engine().unwrap()
    }

    /// Changes a store behind the back of its OSD.
    pub(super) fn tamper(
        &mut self,
        osd: OsdId,
        (collection, object): (PgId, &ObjectId),
        edit: Edit,
    ) -> Outcome {
        let ops = vec![Op::edit(collection, object.clone().into(), edit)];
        self.osds.get_mut(&osd).unwrap().disk.commit((Transaction { ops }, Purpose::Maps));
        self.wake_store(osd);
        self.advance_by(50)
    }

    pub(super) fn kill(&mut self, osd: OsdId) -> Outcome {
        self.stop(Proc::Osd(osd), false);
        self.deed(&Deed::Down(osd));
        self.until("it is down", |world| !world.map().is_up(osd))
    }

    /// Replaces the disk of a position, and waits until that has a target.
    pub(super) fn begin_rebuild(&mut self, (position, osd): (usize, OsdId)) -> Outcome {
        self.replace_disk(osd);
        self.until("it has a target", |world| world.set().holders[position].target.is_some())
    }

    pub(super) fn until_rebuilt(&mut self, position: usize) -> Outcome {
        self.until("it is rebuilt", |world| world.set().holders[position].is_complete)
    }

    pub(super) fn until_answered(&mut self) -> Outcome {
        self.until("the client has its answers", |world| world.clients[&GUEST].in_flight() == 0)
    }

    pub(super) fn write_as(&mut self, is_bulk: bool, object: usize, offset: u64, data: Vec<u8>) -> Outcome {
        let op = OpKind::Write { offset, len: data.len() as u64 };
        self.submit_verified(Operation { object, snap: SnapId::HEAD, op, data: data.into(), is_bulk });
        self.until_answered()
    }

    pub(super) fn random(&mut self, kib: u64) -> Vec<u8> {
        (0..kib << 7).flat_map(|_| self.rng_disk.next().to_le_bytes()).collect()
    }

    pub(super) fn write(&mut self, object: usize, offset: u64, kib: u64) -> Outcome {
        let data = self.random(kib);
        self.write_as(false, object, offset, data)
    }

    pub(super) fn read(&mut self, object: usize, offset: u64, len: u64) -> Outcome {
        self.submit_verified(Operation {
            object,
            snap: SnapId::HEAD,
            op: OpKind::Read { offset, len },
            data: Default::default(),
            is_bulk: false,
        });
        self.until_answered()
    }

    pub(super) fn snapshot(&mut self) -> Outcome {
        let before = self.verifier.seq;
        self.deed(&Deed::NumberSnapshots(1));
        self.until("the client knows the snapshot", |world| world.verifier.seq > before)
    }

    pub(super) fn verify(&mut self) -> Outcome {
        self.verify_everything();
        self.until_answered()
    }

    pub(super) fn delete(&mut self, object: usize) -> Outcome {
        self.submit_verified(Operation {
            object,
            snap: SnapId::HEAD,
            op: OpKind::Delete,
            data: Default::default(),
            is_bulk: false,
        });
        self.until_answered()
    }

    pub(super) fn pause_recovery(&mut self, on: bool) {
        self.demand(Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::NoRecover, on }));
    }

    /// Fills a store up to some thousandths, with data of no pool.
    pub(super) fn add_ballast(&mut self, osd: OsdId, permille: u64) -> Outcome {
        while let Some(usage) = self.osds.get_mut(&osd).unwrap().disk.usage()
            && let left @ 4_096.. =
                (usage.data.total_bytes * permille / 1_000).saturating_sub(usage.data.used_bytes)
        {
            let data = vec![1; left.min(1 << 20) as usize / 4_096 * 4_096].into();
            self.tamper(
                osd,
                (HOST, &named(HOST.pool, format!("ballast.{left}"))),
                Edit::Write { offset: 0, data, checksums: None },
            )?;
        }
        Ok(())
    }
}
