//! Unequal disks are 50 to 88 % full. The operator turns coding on and off, changes the code, goes back, and loses disks.
//!
//! No client writes meanwhile, so no OSD may ever be full. A change that the forecast accepts ends, within five points
//! of that forecast on each OSD, and any other can be reversed. With two rooms, shards survive the loss of either.

use super::super::World;
use super::super::ageing::GUEST;
use super::super::client::{Asked, bytes_of, named};
use super::super::operator::POOL;
use super::script::{Outcome, shape, start};
use crate::canary::Canary;
use crate::network::HostId;
use crate::plan::{Deed, Proc};
use crate::rng::Rng;
use crate::shape::{Host, Shape};
use bytes::Bytes;
use cairn_balance::forecast::Survey;
use cairn_balance::shards::Sites;
use cairn_client::core::Event;
use cairn_coding::Canary as Bug;
use cairn_core::kit::seeds;
use cairn_crush::layout::Layout;
use cairn_crush::{Step, binary};
use cairn_mon::Canary as MonCanary;
use cairn_mon::service::osd::shards::choose;
use cairn_mon_api::{ClusterCommand, CrushChange, CrushEdit, OsdCommand, PoolCommand, PoolSetting, Request};
use cairn_types::{Code, OsdFlag, OsdId, PgId};
use cairn_wire::Payload;
use cairn_wire::op::OpKind;
use std::collections::BTreeMap;

/// Whole rows in each of the codes, as nearly so in an object of an image.
const OBJECT_BYTES: u64 = 192 << 10;
const SMALLEST_DISK_BYTES: u64 = 4 << 20;
/// Too many for the simulator to check all shards after each map, and of unequal size.
const PGS: u32 = 18;
const CODES: [(u8, u8); 6] = [(2, 1), (3, 1), (2, 2), (3, 2), (4, 2), (3, 3)];
/// Seconds that work gets, and after which it counts as stuck if no OSD's fill has changed.
const WORK_S: (u64, u64) = (240, 16);

/// What the runs have met.
#[derive(Debug, Default)]
struct Tally {
    ended: u64,
    refused: u64,
    reversed: u64,
    healed: u64,
    left_degraded: u64,
    with_rooms: u64,
    worst_forecast_points: f64,
}

struct Story<'a> {
    world: World,
    rng: Rng,
    tally: &'a mut Tally,
    objects: Vec<Bytes>,
    has_rooms: bool,
    notes: Vec<String>,
}

impl Story<'_> {
    fn note(&mut self, what: impl std::fmt::Display) {
        let fills = Vec::from_iter(self.fills().into_values().map(|fill| (100.0 * fill).round()));
        self.notes.push(format!("{} {what}; {fills:?} %", self.world.now()));
    }

    fn fills(&mut self) -> BTreeMap<OsdId, f64> {
        let usages = self.world.osds.iter_mut().filter_map(|(osd, node)| Some((*osd, node.disk.usage()?)));
        usages.map(|(osd, usage)| (osd, usage.used_bytes() as f64 / usage.total_bytes() as f64)).collect()
    }

    fn fullest(&mut self) -> f64 {
        self.fills().into_values().fold(0.0, f64::max)
    }

    fn code(&self) -> Option<Code> {
        self.world.map().pools[&self.world.pgid().pool].coding.code
    }

    fn demand(&mut self, request: Request) -> Outcome {
        self.world.demand(request);
        self.world.until("the operator is done", |world| world.is_idle())
    }

    fn set(&mut self, setting: PoolSetting) -> Outcome {
        self.demand(Request::Pool(PoolCommand::Set { name: POOL.into(), setting }))
    }

    fn set_code(&mut self, code: Option<Code>) -> Outcome {
        self.note(format!("the code becomes {code:?}"));
        self.set(PoolSetting::Coding(code.map(|code| (code.data, code.parity))))?;
        self.world.advance_by(100)?;
        let shape = |code: Option<Code>| code.map(|code| (code.data, code.parity));
        (shape(self.code()) == shape(code)).then_some(()).ok_or_else(|| "the monitors refuse that".to_owned())
    }

    fn call(&mut self, number: usize, op: OpKind, data: Payload) -> Result<Vec<u8>, String> {
        let (object, now) =
            (named(self.world.pgid().pool, format!("rbd_data.1.{number:x}")), self.world.now());
        let submit = self.world.clients.get_mut(&GUEST).unwrap().submit(
            object,
            vec![op.into()],
            data,
            Asked::Scripted,
            now,
        );
        self.world.tell_client(GUEST, Event::Submit(submit));
        self.world.until_answered()?;
        let answer = self.world.verifier.scripted_answer.take().ok_or("there is no answer")?;
        answer.map(|answer| bytes_of(&answer.data)).map_err(|error| format!("object {number}: {error}"))
    }

    fn write(&mut self, number: usize, data: &Bytes) -> Outcome {
        // Other OSDs get only a small part of the free space as credit.
        let step = 4_096 * ((0.92 - self.fullest()) * 40.0).max(1.0) as usize;
        for (at, part) in data.chunks(step).enumerate() {
            let (offset, len) = ((at * step) as u64, part.len() as u64);
            self.call(number, OpKind::Write { offset, len }, Payload::of(offset, data.slice_ref(part)))?;
        }
        Ok(())
    }

    /// Writes until the fullest OSD has reached a fill, or would pass 88 %.
    fn fill(&mut self, wanted: f64, random_kib: usize) -> Outcome {
        let step = OBJECT_BYTES as f64 / SMALLEST_DISK_BYTES as f64;
        while self.fullest() < wanted.min(0.88 - step) {
            while self.fullest() < wanted.min(0.88 - step) {
                let mut data = self.world.random(OBJECT_BYTES >> 10);
                data.chunks_mut(16 << 10).for_each(|chunk| chunk[random_kib << 10..].fill(1));
                let data = Bytes::from(data);
                self.write(self.objects.len(), &data)?;
                self.objects.push(data);
            }
            if self.code().is_none() || !self.works()? || self.fullest() > wanted - 0.04 {
                break;
            }
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        let (map, pool) = (self.world.map(), self.world.pgid().pool);
        let digest = &self.world.verifier.digest;
        let has_its_set = |seed| {
            let sets = map.shard_sets(PgId { pool, seed });
            sets.iter().map(|set| set.code).eq(self.code())
                && sets.iter().all(|set| set.is_whole(map) && !set.has_target())
        };
        (0..PGS).all(has_its_set)
            && digest.osdmap_epoch == map.epoch
            && digest.pgs_where(|state| state.has(cairn_types::PgState::CLEAN)) == u64::from(PGS)
            && digest.coding.get(&pool).is_none_or(|stat| stat.busy_pgs == 0)
    }

    fn watch(&mut self, ms: u64) -> Outcome {
        for _ in 0..ms.div_ceil(50) {
            self.world.advance_by(50)?;
            if self.fullest() >= 0.95 || self.world.map().flags.has(OsdFlag::Full) {
                return Err("work in the background has filled an OSD".to_owned());
            }
        }
        Ok(())
    }

    /// Waits until the work has ended or stands still. Returns whether it has ended, and was reported.
    fn works(&mut self) -> Result<bool, String> {
        let (mut last, mut still_s, mut done_s) = (BTreeMap::new(), 0, 0);
        for _ in 0..WORK_S.0 {
            self.watch(1_000)?;
            let fills = self.fills();
            still_s = if fills == last { still_s + 1 } else { 0 };
            done_s = if self.is_done() { done_s + 1 } else { 0 };
            last = fills;
            if done_s >= 4 || still_s >= WORK_S.1 {
                return Ok(done_s > 0);
            }
        }
        Err("the work neither ends nor comes to rest".to_owned())
    }

    /// A code that the monitors accept, or none.
    fn draw_code(&mut self) -> Option<Code> {
        let (map, pool) = (self.world.map(), self.world.pgid().pool);
        let sites = Sites::of(map, &Layout::of(map).unwrap(), pool, |osd| osd);
        let automatic =
            sites.automatic().filter(|_| self.rng.permille(300)).map(|code| (code.data, code.parity));
        let mut codes =
            Vec::from_iter(CODES.iter().filter_map(|code| choose(map, pool, &sites, *code).ok()).map(Some));
        codes.push(None);
        codes.retain(|code| *code != self.code());
        let drawn = codes.get(self.rng.below(codes.len().max(1) as u64) as usize).copied().flatten();
        automatic.and_then(|code| choose(map, pool, &sites, code).ok()).or(drawn)
    }

    /// The fill of each OSD after a change, and whether a command would accept that.
    fn forecast(&mut self, code: Option<Code>) -> (BTreeMap<OsdId, f64>, bool) {
        let (map, digest) = (self.world.map().clone(), self.world.verifier.digest.clone());
        let layout = Layout::of(&map).unwrap();
        let survey = Survey::new(&map, &layout, &digest);
        let outcome = survey.with_code(&layout, self.world.pgid().pool, code);
        let fills = BTreeMap::from_iter(outcome.osds.keys().map(|osd| (*osd, outcome.fill(*osd).unwrap())));
        self.note(format!(
            "forecast {:?}",
            Vec::from_iter(fills.values().map(|fill| (100.0 * fill).round()))
        ));
        (fills, survey.overfilled(&outcome, &survey.unchanged(&layout)).is_none())
    }

    fn change(&mut self) -> Outcome {
        let (before, code) = (self.code(), self.draw_code());
        let (forecast, is_accepted) = self.forecast(code);
        self.tally.refused += u64::from(!is_accepted);
        // Nobody can know how well data will compress. That of this story takes half of its blocks.
        let pool = self.world.pgid().pool;
        let space = self.world.verifier.digest.pools[&pool].space;
        let may_shrink = self.world.map().pools[&pool].coding.compress_after_s.is_some()
            && space.compressed_bytes + space.replicated_bytes
                > (space.coded_bytes + space.replicated_bytes) / 2;
        // A refused change is made all the same, as if the forecast had been wrong.
        self.set_code(code)?;

        if self.rng.permille(250) {
            let (ms, osd) =
                (self.rng.below(2_500), OsdId(self.rng.below(self.world.osds.len() as u64) as i32));
            self.watch(ms)?;
            self.note(format!("{osd} goes down"));
            self.world.kill(osd)?;
            self.watch(1_000)?;
            self.set_code(before)?;
            self.world.start(Proc::Osd(osd));
        } else if self.works()? {
            self.tally.ended += 1;
            let error = |(osd, fill): (OsdId, f64)| {
                100.0 * if may_shrink { fill - forecast[&osd] } else { (fill - forecast[&osd]).abs() }
            };
            let errors = self.fills().into_iter().map(error);
            let worst = errors.fold(0.0, f64::max);
            self.tally.worst_forecast_points = self.tally.worst_forecast_points.max(worst);
            return (worst <= 5.0).then_some(()).ok_or(format!("the forecast is {worst:.1} points off"));
        } else if is_accepted {
            return Err("an accepted change stands still".to_owned());
        } else {
            self.set_code(before)?;
        }
        self.tally.reversed += 1;
        if self.works()? {
            return Ok(());
        }
        // PGs that had finished get new holders, whose few objects may not fit. That is a change of its own.
        let is_new_change = before.is_some() && self.forecast(before).0.values().any(|fill| *fill > 0.85);
        is_new_change.then_some(()).ok_or("the change cannot be reversed")?;
        self.set_code(code)?;
        self.works()?.then_some(()).ok_or_else(|| "the pool is stuck between two codes".to_owned())
    }

    fn lose_a_disk(&mut self) -> Outcome {
        let osd = OsdId(self.rng.below(self.world.osds.len() as u64) as i32);
        self.note(format!("{osd} is lost"));
        self.demand(Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::NoRebalance, on: false }))?;
        self.world.kill(osd)?;
        self.world.deed(&Deed::Out(osd));
        // Work that has run out of room is tried again and again, so it need not come to rest.
        for _ in 0..40 {
            self.watch(1_000)?;
            if self.is_done() {
                self.tally.healed += 1;
                return Ok(());
            }
        }
        self.tally.left_degraded += 1;
        Ok(())
    }

    fn divide_into_rooms(&mut self) -> Outcome {
        let map = self.world.map();
        let mut crush = binary::decode(map.crush.bytes()).unwrap();
        let [rack, host] = ["rack", "host"].map(|name| crush.type_by_name(name).unwrap());
        let rule = crush.rules[map.pools[&self.world.pgid().pool].crush_rule as usize].as_mut().unwrap();
        let take = rule.steps.iter().find(|step| matches!(step, Step::Take(_))).cloned().unwrap();
        rule.steps = vec![
            take,
            Step::ChooseFirstn { num: 2, kind: rack },
            Step::ChooseleafFirstn { num: 2, kind: host },
            Step::Emit,
        ];
        let changes = vec![CrushChange::Replace { bytes: binary::encode(&crush).unwrap().into() }];
        self.demand(Request::Osd(OsdCommand::CrushEdit(CrushEdit {
            version: map.crush.version,
            changes,
            pin: false,
        })))?;
        self.tally.with_rooms += 1;
        self.works().map(drop)
    }

    fn check_rooms(&self) -> Outcome {
        for (pg, set) in self.world.map().all_used_shard_sets().filter(|_| self.has_rooms) {
            for room in 0..2 {
                let left =
                    set.osds().filter(|osd| self.world.shape.host_of(*osd).unwrap().rack != room).count();
                if left < set.code.data.into() {
                    return Err(format!("{pg} does not survive the loss of room {room}"));
                }
            }
        }
        Ok(())
    }

    fn tell(&mut self) -> Outcome {
        if self.has_rooms {
            self.divide_into_rooms()?;
        }
        // The forecast is for the time before any balancing.
        self.demand(Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::NoRebalance, on: true }))?;
        self.set(PoolSetting::CodingEager(true))?;
        let compresses = self.rng.permille(400);
        if self.rng.permille(600) {
            let code = self.draw_code();
            self.set_code(code)?;
            self.set(PoolSetting::Compression(compresses.then_some(0)))?;
        }
        let (wanted, random_kib) = (self.rng.between(50, 88) as f64 / 100.0, if compresses { 7 } else { 16 });
        self.fill(wanted, random_kib)?;
        let is_at_rest = self.works()?;
        // From now on, all objects count as recently written.
        self.set(PoolSetting::Compression(compresses.then_some(86_400)))?;
        self.note(format!("{} objects", self.objects.len()));
        for _ in 0..self.rng.between(1, 2) * u64::from(is_at_rest) {
            self.change()?;
            self.check_rooms()?;
        }
        if self.rng.permille(500) {
            self.lose_a_disk()?;
        }
        self.write(0, &self.objects[0].slice(..4_096))?;
        for number in (0..self.objects.len()).step_by(4) {
            if self.call(number, OpKind::Read { offset: 0, len: OBJECT_BYTES }, Payload::none())?
                != self.objects[number]
            {
                return Err(format!("object {number} has wrong bytes"));
            }
        }
        Ok(())
    }
}

fn draw_shape(rng: &mut Rng, has_rooms: bool) -> Shape {
    let machines = if has_rooms { 2 * rng.between(2, 3) } else { rng.between(3, 7) } as u16;
    let (spread, mut disk_bytes) = ([1, 2, 2, 3, 4, 8][rng.below(6) as usize], Vec::new());
    let has_two_disks = machines <= 4 && rng.permille(600);
    let mut hosts = vec![Host { id: HostId(0), rack: 0, mon: true, osds: Vec::new() }];
    for at in 1..=machines {
        let mut osds = Vec::new();
        for _ in 0..1 + u8::from(has_two_disks && rng.permille(850)) {
            osds.push(OsdId(disk_bytes.len() as i32));
            disk_bytes.push(SMALLEST_DISK_BYTES * [1, 1, 1, spread][rng.below(4) as usize]);
        }
        hosts.push(Host { id: HostId(at), rack: at % 2, mon: false, osds });
    }
    let (osds, size) = (disk_bytes.len() as u16, if has_rooms { 4 } else { 3 });
    Shape { hosts, osds, disk_bytes, size, min_size: 2, pg_num: PGS, mgr: true, ..shape() }
}

fn run(seed: u64, canary: Option<Canary>, tally: &mut Tally) -> Outcome {
    let mut rng = Rng::fork(seed, "space");
    let has_rooms = rng.permille(200);
    let shape = draw_shape(&mut rng, has_rooms);
    let disks = shape.hosts[1..]
        .iter()
        .map(|host| Vec::from_iter(host.osds.iter().map(|osd| shape.disk_bytes[osd.0 as usize] >> 20)));
    let notes = vec![format!("disks {:?} MiB, rooms: {has_rooms}", Vec::from_iter(disks))];
    let story =
        &mut Story { world: start(seed, shape, canary)?, rng, tally, objects: Vec::new(), has_rooms, notes };
    story.tell().map_err(|why| {
        story.note("the end");
        format!("{why}\n  {}", story.notes.join("\n  "))
    })
}

#[test]
fn background_work_never_fills_unequal_disks() {
    let (first, seeds) = (seeds::first(1), seeds::runs(10));
    let mut tally = Tally::default();
    let failed =
        |seed: &u64| run(*seed, None, &mut tally).inspect_err(|why| println!("seed {seed}: {why}")).is_err();
    let failures: Vec<u64> = (first..first + seeds).filter(failed).take(20).collect();
    println!("{seeds} seeds: {tally:?}");
    assert!(failures.is_empty(), "these seeds fail: {failures:?}");
    assert!(tally.ended >= seeds / 4, "{tally:?}");
}

#[test]
fn shards_that_fill_disks_expand_or_need_a_room_are_found() {
    for (bug, first, story) in [
        (Canary::Coding(Bug::ShardsFillOsds), 2, ["has filled an OSD", "the code becomes"]),
        (Canary::Placement(MonCanary::ShardsReserveNothing), 3, ["has filled an OSD", "is lost"]),
        (Canary::Coding(Bug::RecodingExpands), 31, ["points off", "the code becomes"]),
        (Canary::Placement(MonCanary::ShardsIgnoreRooms), 13, ["the loss of room", "rooms: true"]),
    ] {
        let finds = |seed: &u64| {
            run(*seed, Some(bug), &mut Tally::default())
                .is_err_and(|why| story.iter().all(|part| why.contains(part)))
        };
        let seed = (first..first + 200).find(finds).expect("the bug is found");
        println!("{bug:?}: seed {seed}");
        run(seed, None, &mut Tally::default()).unwrap();
    }
}

/// Unfolding has left no room for the way back, or an object with both its shards and its blocks.
#[test]
fn seeds_that_once_failed_pass() {
    for seed in [610_617, 610_743, 610_989] {
        assert_eq!(run(seed, None, &mut Tally::default()), Ok(()), "seed {seed}");
    }
}
