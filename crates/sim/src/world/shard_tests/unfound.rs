//! A replica misses changes, and the others die before it has recovered them. The operator gives up what is unfound.
//!
//! Afterwards each block of each object and snapshot is the last acknowledged one, or an error. Only blocks that were
//! changed without that replica may fail.

use super::super::World;
use super::super::ageing::GUEST;
use super::super::client::{Asked, BLOCK_BYTES, bytes_of, named};
use super::script::{Outcome, shape_of, start};
use crate::canary::Canary;
use crate::network::HostId;
use crate::plan::{Deed, Proc};
use crate::rng::Rng;
use crate::shape::Shape;
use cairn_client::core::{Event, Submit};
use cairn_client::{OpAnswer, OpError};
use cairn_core::kit::seeds;
use cairn_mon_api::{OsdCommand, Request};
use cairn_pg::{Canary as Bug, Pg, State};
use cairn_types::{ObjectId, OsdId, SnapId};
use cairn_wire::op::{OpKind, OpOutput, Revert, SnapContext};
use cairn_wire::{ErrorCode, Payload};
use std::collections::BTreeMap;
use std::sync::Arc;

const OBJECTS: usize = 3;
const BLOCKS: u64 = 8;
const OBJECT_BYTES: u64 = BLOCKS * BLOCK_BYTES;
const HEADER: &str = "rbd_header.1";

#[derive(Clone, Default)]
struct Object {
    /// Empty if it does not exist.
    data: Vec<u8>,
    /// Blocks that were changed while the replica was away.
    missed: [bool; BLOCKS as usize],
}

/// What the runs have met.
#[derive(Debug, Default)]
struct Tally {
    seeds_with_unfound: u64,
    heads: u64,
    clones: u64,
    interruptions: u64,
    failed_blocks: u64,
}

struct Story {
    world: World,
    rng: Rng,
    /// The objects at each snapshot, and at [`SnapId::HEAD`].
    model: BTreeMap<SnapId, [Object; OBJECTS]>,
    is_away: bool,
    /// An outdated replica may name shards that a missed fold has replaced.
    is_coded: bool,
    /// What has happened, for the report of a failure.
    notes: Vec<String>,
}

fn name(object: usize) -> String {
    format!("rbd_data.1.{object:016x}")
}

impl Story {
    fn id(&self, name: &str) -> ObjectId {
        named(self.world.pgid().pool, name.to_owned())
    }

    fn note(&mut self, what: impl std::fmt::Display) {
        self.notes.push(format!("{} {what}", self.world.now()));
    }

    fn submit(&mut self, object: ObjectId, op: OpKind, data: Vec<u8>) {
        match &op {
            OpKind::Read { .. } | OpKind::OmapSet { .. } => {}
            OpKind::RevertUnfound(revert) => {
                let item =
                    primary(&self.world).and_then(|pg| pg.missing().get(&revert.object.clone().into()));
                self.note(format!("revert of {}@{}: {item:?}", revert.object.name, revert.object.snap.0));
            }
            op => self.note(format!("{op:?} of {} after snapshot {}", object.name, self.world.verifier.seq)),
        }
        let data = if let OpKind::Write { offset, .. } = op {
            Payload::of(offset, data.into())
        } else {
            Payload::none()
        };
        let ids = self.model.keys().rev().skip(1).copied().collect();
        let snaps = object.name.starts_with("rbd_data.").then_some(SnapContext {
            seq: self.world.verifier.seq,
            ids,
            since: 0,
        });
        let (now, client) = (self.world.now(), self.world.clients.get_mut(&GUEST).unwrap());
        let submit = client.submit(object, vec![op.into()], data, Asked::Scripted, now);
        self.world.tell_client(GUEST, Event::Submit(Submit { snaps: snaps.map(Arc::new), ..submit }));
    }

    fn answer(&mut self) -> Result<Result<OpAnswer, ErrorCode>, String> {
        self.world.until_answered()?;
        match self.world.verifier.scripted_answer.take().ok_or("there is no answer")? {
            Ok(answer) => Ok(Ok(answer)),
            Err(OpError::Code { code, .. }) => Ok(Err(code)),
            Err(error) => Err(error.to_string()),
        }
    }

    fn succeeds(&mut self) -> Outcome {
        self.answer()?.map(drop).map_err(|code| format!("a change fails with {code:?}"))
    }

    fn set_key(&mut self, name: &str, key: &'static str) -> Outcome {
        self.submit(
            self.id(name),
            OpKind::OmapSet { entries: vec![(key.into(), "1".into())].into() },
            Vec::new(),
        );
        self.succeeds()
    }

    fn begin_write(&mut self, object: usize, offset: u64, len: u64) {
        let data: Vec<u8> =
            (0..len.div_ceil(8)).flat_map(|_| self.rng.next().to_le_bytes()).take(len as usize).collect();
        let head = &mut self.model.get_mut(&SnapId::HEAD).unwrap()[object];
        head.data.resize(head.data.len().max((offset + len) as usize), 0);
        head.data[offset as usize..][..len as usize].copy_from_slice(&data);
        self.touch(object, offset, offset + len);
        self.submit(self.id(&name(object)), OpKind::Write { offset, len }, data);
    }

    fn touch(&mut self, object: usize, from: u64, to: u64) {
        let head = &mut self.model.get_mut(&SnapId::HEAD).unwrap()[object];
        (from / BLOCK_BYTES..to.div_ceil(BLOCK_BYTES))
            .for_each(|block| head.missed[block as usize] |= self.is_away);
    }

    fn change(&mut self) -> Outcome {
        let (object, unit) =
            (self.rng.below(OBJECTS as u64) as usize, [4_096, 4_096, 512, 37][self.rng.below(4) as usize]);
        let len = self.rng.between(1, 2) * unit;
        let offset = self.rng.below((OBJECT_BYTES - len) / unit + 1) * unit;
        let (oldest, then) =
            self.model.first_key_value().map(|(snap, all)| (*snap, all[object].clone())).unwrap();
        let (snaps, head) = (self.model.len() - 1, &mut self.model.get_mut(&SnapId::HEAD).unwrap()[object]);
        let size = head.data.len() as u64;
        let op = match self.rng.below(24) {
            0..=3 if snaps < 3 => {
                self.world.snapshot()?;
                self.model.insert(SnapId(self.world.verifier.seq), self.model[&SnapId::HEAD].clone());
                return Ok(());
            }
            4 if size > 0 => {
                *head = Object::default();
                OpKind::Delete
            }
            5 if snaps > 0 => {
                *head = then;
                self.touch(object, 0, OBJECT_BYTES);
                OpKind::Rollback { snap: oldest }
            }
            6 if (1..size).contains(&offset) => {
                head.data.truncate(offset as usize);
                self.touch(object, offset, OBJECT_BYTES);
                OpKind::Truncate { size: offset }
            }
            7 | 8 if offset + len <= size => {
                head.data[offset as usize..][..len as usize].fill(0);
                self.touch(object, offset, offset + len);
                OpKind::Zero { offset, len }
            }
            _ => {
                self.begin_write(object, offset, len);
                return self.succeeds();
            }
        };
        self.submit(self.id(&name(object)), op, Vec::new());
        self.succeeds()
    }

    /// Returns the number of blocks that fail.
    fn verify(&mut self) -> Result<u64, String> {
        let mut failed = 0;
        for (snap, objects) in self.model.clone() {
            for (object, Object { mut data, missed }) in objects.into_iter().enumerate() {
                data.resize(OBJECT_BYTES as usize, 0);
                let mut left = vec![(0, OBJECT_BYTES)];
                while let Some((offset, len)) = left.pop() {
                    self.submit(
                        ObjectId { snap, ..self.id(&name(object)) },
                        OpKind::Read { offset, len },
                        Vec::new(),
                    );
                    let place = format!("{len} bytes at {offset} of object {object} at {snap:?}");
                    let mut read = match self.answer()? {
                        Ok(answer) => bytes_of(&answer.data),
                        Err(ErrorCode::NOENT) => Vec::new(),
                        Err(ErrorCode::IO) if len > BLOCK_BYTES => {
                            left.extend((0..BLOCKS).map(|block| (block * BLOCK_BYTES, BLOCK_BYTES)));
                            continue;
                        }
                        Err(ErrorCode::IO) if missed[(offset / BLOCK_BYTES) as usize] || self.is_coded => {
                            failed += 1;
                            continue;
                        }
                        Err(code) => return Err(format!("{place} were not lost, and fail with {code:?}")),
                    };
                    read.resize(len as usize, 0);
                    if read != data[offset as usize..][..len as usize] {
                        return Err(format!("{place} are not those that were acknowledged"));
                    }
                }
            }
        }
        Ok(failed)
    }

    fn rotate_log(&mut self) -> Outcome {
        (0..40).try_for_each(|_| self.set_key("filler", "key"))
    }

    fn interrupt(&mut self) -> Outcome {
        let us = self.rng.below(4_000);
        self.world.advance_by_us(us)?;
        let replicas = primary(&self.world).and_then(Pg::stats).map_or(Vec::new(), |stats| stats.acting);
        let Some(osd) = replicas.get(self.rng.below(3) as usize).or(replicas.first()) else { return Ok(()) };
        let host = [HostId(osd.0 as u16 + 1)];
        self.note(format!("{osd} loses power"));
        self.world.power_off(&host);
        self.world.advance_by(self.rng.below(3_000))?;
        self.world.power_on(&host);
        Ok(())
    }

    /// Does what `cairn pg mark-unfound-lost` does, until nothing is missing.
    fn give_up(&mut self, tally: &mut Tally) -> Outcome {
        let (mut interruptions, mut has_met_one) = (self.rng.below(3), false);
        for _ in 0..100 {
            self.world.until("the search has ended", |world| {
                primary(world).is_some_and(|pg| pg.is_serving() && pg.missing().len() == pg.unfound_count())
            })?;
            let unfound = primary(&self.world).and_then(|pg| pg.unfound(None).next());
            let Some(object) = unfound.map(|(object, _)| ObjectId::clone(object)) else {
                tally.seeds_with_unfound += u64::from(has_met_one);
                return Ok(());
            };
            has_met_one = true;
            *if object.snap == SnapId::HEAD { &mut tally.heads } else { &mut tally.clones } += 1;
            let len = Some(if object.name == HEADER { 0 } else { OBJECT_BYTES });
            let group = ObjectId { hash: 0, ..self.id("") };
            self.submit(
                group,
                OpKind::RevertUnfound(Box::new(Revert { object, len, is_forced: false })),
                Vec::new(),
            );
            if interruptions > 0 && self.rng.permille(300) {
                (interruptions, tally.interruptions) = (interruptions - 1, tally.interruptions + 1);
                self.interrupt()?;
            }
            match self.answer()? {
                Ok(_) | Err(ErrorCode::NOENT) => {}
                // An OSD that may have something is down, or is being asked.
                Err(ErrorCode::CANCELED) => self.world.wait(1)?,
                Err(code) => return Err(format!("a revert fails with {code:?}")),
            }
        }
        Err("objects stay unfound".to_owned())
    }
}

fn primary(world: &World) -> Option<&Pg> {
    let is_current = |pg: &&Pg| pg.stats().is_some_and(|stats| stats.epoch == world.map().epoch);
    world
        .cores()
        .flat_map(|(_, core)| core.groups())
        .filter(is_current)
        .find(|pg| pg.state() == State::Active)
}

fn until_clean(world: &mut World) -> Outcome {
    world.until("it is clean", |world| {
        world.is_idle() && primary(world).and_then(Pg::stats).is_some_and(|stats| stats.state.clean)
    })
}

fn run(seed: u64, canary: Option<Canary>, tally: &mut Tally) -> Outcome {
    let mut rng = Rng::fork(seed, "unfound");
    let (size, is_coded) = if rng.permille(100) { (2, true) } else { (rng.between(2, 3) as u32, false) };
    let (has_short_log, disks_return) = (rng.permille(200), rng.permille(200));
    let world = start(seed, Shape { size, min_size: size - 1, ..shape_of(4) }, canary)?;
    let model = BTreeMap::from([(SnapId::HEAD, Default::default())]);
    let story = &mut Story { world, rng, model, is_away: false, is_coded, notes: Vec::new() };
    story.world.verifier.has_short_logs = has_short_log;
    story.note(format!(
        "size {size}, coded: {is_coded}, short log: {has_short_log}, disks return: {disks_return}"
    ));
    tell(story, disks_return, tally)
        .map_err(|why| format!("{why}\n  {}\n  {}", story.notes.join("\n  "), story.world.group_states()))
}

fn tell(story: &mut Story, disks_return: bool, tally: &mut Tally) -> Outcome {
    let (is_coded, has_short_log) = (story.is_coded, story.world.verifier.has_short_logs);
    story.set_key(HEADER, "old")?;
    (0..story.rng.between(2, 12)).try_for_each(|_| story.change())?;
    if is_coded {
        story.world.set_code(2, 1)?;
    }

    let mut doomed: Vec<OsdId> = story.world.replicas();
    let survivor = doomed.remove(story.rng.below(doomed.len() as u64) as usize);
    story.is_away = true;
    story.note(format!("{survivor} goes away"));
    // The survivor may store this write, and have to roll it back.
    let offset = BLOCK_BYTES * story.rng.below(BLOCKS);
    story.begin_write(0, offset, BLOCK_BYTES);
    story.world.advance_by_us(story.rng.below(1_500))?;
    story.world.kill(survivor)?;
    story.succeeds()?;
    story.set_key(HEADER, "new")?;
    (0..story.rng.between(1, 10)).try_for_each(|_| story.change())?;
    story.is_away = false;

    story.world.pause_recovery(true);
    story.world.until("recovery is paused", |world| world.is_idle())?;
    story.world.start(Proc::Osd(survivor));
    story.world.until("the survivor has the log", |world| {
        // Without the log it cannot know what it has missed, and the whole PG is lost.
        let started = |pg: &Pg| pg.info().last_epoch_started;
        let core = world.osds[&survivor].core.as_ref();
        let own = core.and_then(|core| core.groups().next()).map(started);
        primary(world).is_some_and(|pg| {
            pg.stats().is_some_and(|stats| stats.acting.contains(&survivor)) && own == Some(started(pg))
        })
    })?;
    if has_short_log {
        story.rotate_log()?;
    }
    story.world.pause_recovery(false);
    if story.rng.permille(300) {
        story.note("recovery begins");
        story.world.until("recovery has begun", |world| {
            primary(world).and_then(Pg::stats).is_some_and(|stats| !stats.state.recovery_wait)
        })?;
        story.world.advance_by_us(story.rng.below(5_000))?;
    }
    doomed.iter().for_each(|osd| story.world.stop(Proc::Osd(*osd), false));
    for osd in &doomed {
        if disks_return {
            [Deed::Down(*osd), Deed::Out(*osd)].iter().for_each(|deed| story.world.deed(deed));
            story.world.demand(Request::Osd(OsdCommand::Lost { osd: *osd, confirmed: true }));
        } else {
            story.world.replace_disk(*osd);
        }
    }
    story.world.until("the operator is done", |world| world.is_idle())?;
    story.world.wait(3)?;
    if has_short_log {
        story.rotate_log()?;
    } else if !is_coded && !disks_return && story.rng.permille(400) {
        // Another OSD becomes the primary, and has to fetch the older versions.
        story.note("the survivor is out");
        story.world.deed(&Deed::Out(survivor));
        story.world.wait(3)?;
        story.world.kill(survivor)?;
        story.world.start(Proc::Osd(survivor));
        story.world.until("the survivor is back", |world| world.map().is_up(survivor))?;
        story.world.wait(2)?;
    }

    story.give_up(tally)?;
    tally.failed_blocks += story.verify()?;
    story.submit(story.id(HEADER), OpKind::OmapGetValsByKeys { keys: vec!["old".into()].into() }, Vec::new());
    let header = story.answer()?.map_err(|code| format!("the header fails with {code:?}"))?;
    if !matches!(&header.results[0].output, OpOutput::Entries { entries, .. } if entries.len() == 1) {
        return Err("the header has lost its older entry".to_owned());
    }

    for osd in doomed.iter().filter(|_| disks_return) {
        story.world.start(Proc::Osd(*osd));
        story.world.deed(&Deed::In(*osd));
        story.world.until("it is back", |world| world.map().is_up(*osd))?;
    }
    until_clean(&mut story.world)?;
    // Writes end the errors, and older snapshots outlive newer ones.
    for object in 0..OBJECTS {
        story.begin_write(object, 0, OBJECT_BYTES);
        story.succeeds()?;
        story.model.get_mut(&SnapId::HEAD).unwrap()[object].missed = Default::default();
    }
    if let Some(newest) = story.model.keys().rev().nth(1).copied() {
        story.model.remove(&newest);
        story.world.remove_snap(newest);
    }
    story.world.wait(3)?;
    story.verify()?;
    until_clean(&mut story.world)?;
    if !is_coded {
        story.world.last_judgement();
    }
    story.world.advance_by(0)
}

#[test]
fn only_lost_writes_fail_after_unfound_objects_are_given_up() {
    let (first, seeds) = (seeds::first(1), seeds::runs(20));
    let mut tally = Tally::default();
    let failed = |seed| Some(format!("seed {seed}: {}", run(seed, None, &mut tally).err()?));
    let failures: Vec<String> = (first..first + seeds).filter_map(failed).take(20).collect();
    println!("{seeds} seeds: {tally:?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(tally.seeds_with_unfound >= seeds * 3 / 4, "{tally:?}");
}

#[test]
fn a_revert_whose_result_is_lost_is_repeated_with_the_same_summary() {
    run(61_287, None, &mut Tally::default()).unwrap();
}

#[test]
fn a_revert_uses_the_version_that_a_stray_has_to_roll_back() {
    run(91_406, None, &mut Tally::default()).unwrap();
}

#[test]
fn a_revert_that_deletes_or_leaves_stale_data_is_found() {
    for bug in [Bug::RevertDeletes, Bug::RevertLastChangeOnly] {
        let found = (1..=50).find_map(|seed| run(seed, Some(Canary::Pg(bug)), &mut Tally::default()).err());
        let found = found.expect("the bug is found");
        assert!(found.contains("not those that were acknowledged"), "{bug:?}: {found}");
    }
}
