//! Holders, OSDs and the real monitors' state take single steps in random order, with real keys. Each acts on what it
//! read some time ago, and a power cut may come between any two steps. Meanwhile machines are replaced, OSDs are
//! created or stay away, and the protection changes.

use crate::core::holder::{Holder, Step};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_mon::service::{ClusterState, Draft, Genesis};
use cairn_mon_api::keys::{Follow, KeyCommand, KeyMap, KeyState, OsdKey, Protection};
use cairn_mon_api::{NodeCommand, OsdCommand, Request};
use cairn_store::keys::{DiskKey, HolderKey, KeyArea, Locked, RecoveryKey};
use cairn_types::{Fsid, HostName, OsdId, OsdUuid, Timestamp, Weight};

/// Deliberate bugs.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Canary {
    /// A holder deletes its old keys as soon as the new one is listed.
    EarlyDeletion,
    /// An OSD reports a policy before its disk has it.
    EarlyReport,
    /// Holders keep their keys when a machine is removed.
    NoRotation,
}

struct Machine {
    name: HostName,
    keys: Vec<HolderKey>,
    /// What it has decided, and not yet done.
    next: Option<Step>,
}

struct Osd {
    key: DiskKey,
    disk: Locked,
    next: Option<Follow>,
    is_away: bool,
}

struct World {
    rng: Rng,
    canary: Option<Canary>,
    state: ClusterState,
    machines: Vec<Machine>,
    /// The keys of removed machines, each with the disks as they were then.
    stolen: Vec<(Vec<HolderKey>, Vec<Locked>)>,
    removed: Vec<String>,
    osds: Vec<Osd>,
    printed: Vec<RecoveryKey>,
    /// Reports have no id, so they may arrive late and twice.
    reports: Vec<KeyCommand>,
}

fn open<'a>(disk: &Locked, keys: impl IntoIterator<Item = &'a HolderKey>) -> Option<DiskKey> {
    let request = disk.request()?;
    disk.combine(&keys.into_iter().filter_map(|key| key.share(&request)).collect::<Vec<_>>())
}

impl World {
    fn keys(&self) -> &KeyMap {
        &self.state.services.nodes.keys
    }

    /// Whether the monitors have accepted it.
    fn ask(&mut self, request: impl Into<Request>) -> bool {
        let mut draft = Draft::new(&self.state, Timestamp(1));
        let is_accepted = draft.run(&request.into()).is_ok();
        draft.finish().into_iter().for_each(|transaction| self.state.apply(&transaction).unwrap());
        is_accepted
    }

    fn add_machine(&mut self) {
        let number = (self.machines.len() + self.removed.len()) as u8;
        let (name, public): (HostName, _) =
            (format!("n{number}").parse().unwrap(), vec![[10, 0, 0, number].into()]);
        let (cluster, version) = (Vec::new(), String::new());
        let put =
            NodeCommand::Put { name: name.clone(), public, cluster, authority: None, version, labels: None };
        assert!(self.ask(Request::Node(put)));
        self.machines.push(Machine { name, keys: Vec::new(), next: None });
    }

    fn replace_machine(&mut self, at: usize) {
        let Machine { name, keys, .. } = self.machines.remove(at);
        assert!(self.ask(Request::Node(NodeCommand::Remove { name: name.clone() })));
        self.removed.push(name.to_string());
        self.stolen.push((keys, self.osds.iter().map(|osd| osd.disk.clone()).collect()));
        self.add_machine();
    }

    fn add_osd(&mut self) {
        let (osd, key) = (OsdId(self.osds.len() as i32), DiskKey::generate());
        let uuid = OsdUuid([osd.0 as u8 + 1; 16]);
        let create = OsdCommand::Create {
            uuid,
            id: Some(osd),
            class: None,
            weight: Weight::ONE,
            location: [("root".into(), "default".into()), ("host".into(), "any".into())].into(),
        };
        assert!(
            self.ask(Request::Osd(create))
                && self.ask(KeyCommand::Report(osd, OsdKey::new(uuid, KeyState::Unknown)))
        );
        let (disk, next) = (KeyArea::open(&key), Follow::Seal(self.keys().policy.recipients()));
        self.osds.push(Osd {
            key,
            disk: Locked { osd, store: uuid.0, area: disk },
            next: Some(next),
            is_away: false,
        });
    }

    fn protect(&mut self) {
        self.printed.push(RecoveryKey::generate());
        let (from, to) =
            (self.keys().policy.protection, Protection::Machines(self.printed.last().unwrap().public()));
        self.ask(KeyCommand::Protect { from, to });
    }

    fn step_machine(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let newest = machine.keys.len().saturating_sub(1);
        match machine.next.take() {
            Some(Step::AddKey) if self.canary == Some(Canary::NoRotation) && !machine.keys.is_empty() => {}
            Some(Step::AddKey) => machine.keys.push(HolderKey::generate()),
            Some(Step::DeleteOldKeys) => drop(machine.keys.drain(..newest)),
            Some(Step::Change(command)) => {
                machine.next = (self.canary == Some(Canary::EarlyDeletion)).then_some(Step::DeleteOldKeys);
                self.ask(command);
            }
            None => {
                let keys: Vec<_> = machine.keys.iter().map(HolderKey::public).collect();
                let holder = Holder { node: &machine.name, keys: &keys, has_monitor: true };
                machine.next = holder.next(&self.state.services.nodes.keys, self.state.osd_map());
            }
        }
    }

    fn step_osd(&mut self, at: usize) {
        let keys = self.keys().clone();
        let Osd { key, disk, next, is_away: false } = &mut self.osds[at] else { return };
        let report = |state| KeyCommand::Report(disk.osd, OsdKey::new(OsdUuid(disk.store), state));
        match next.take() {
            Some(Follow::Report(state)) => self.reports.push(report(state)),
            Some(Follow::Seal(to)) => disk.area = KeyArea::new(key, disk.store, to.as_ref(), &[]).unwrap(),
            Some(Follow::Nothing) | None => {
                *next = Some(keys.policy.follow(
                    "any",
                    disk.area.recipients(),
                    keys.state(self.state.osd_map(), disk.osd),
                ));
                if self.canary == Some(Canary::EarlyReport) {
                    self.reports.push(report(KeyState::Sealed(keys.policy.version)));
                }
            }
        }
    }

    fn step(&mut self, has_faults: bool) {
        let (machine, osd) = (self.rng.below(3) as usize, self.rng.below(self.osds.len() as u64) as usize);
        match self.rng.below(if has_faults { 100 } else { 90 }) {
            0..30 => self.step_machine(machine),
            30..70 => self.step_osd(osd),
            70..90 if !self.reports.is_empty() => {
                let at = self.rng.below(self.reports.len() as u64) as usize;
                let report =
                    if self.rng.one_in(5) { self.reports[at].clone() } else { self.reports.remove(at) };
                self.ask(report);
            }
            90 | 91 => self.machines[machine].next = None,
            92 | 93 => self.osds[osd].next = None,
            94 | 95 => self.osds[osd].is_away = self.rng.one_in(3),
            96 if self.rng.one_in(2) => self.replace_machine(machine),
            97 if self.osds.len() < 4 => self.add_osd(),
            98 => self.protect(),
            99 if self.rng.one_in(4) => {
                self.ask(KeyCommand::Protect { from: self.keys().policy.protection, to: Protection::Off });
            }
            _ => {}
        }
    }

    /// Checks that a power cut now would lock nobody out.
    fn check_disks(&self) -> Result<(), String> {
        for Osd { key, disk, .. } in &self.osds {
            let Some(to) = disk.area.recipients() else { continue };
            if !self
                .printed
                .iter()
                .rev()
                .any(|recovery| disk.recover(recovery).is_ok_and(|found| found == *key))
            {
                return Err(format!("no recovery key opens {}", disk.osd));
            }
            let holders: Vec<_> =
                self.machines.iter().filter(|it| to.holders.contains_key(it.name.as_str())).collect();
            for (one, other) in holders.iter().zip(holders.iter().cycle().skip(1)) {
                let expected = (one.name != other.name).then_some(key);
                if open(disk, one.keys.iter().chain(&other.keys)).as_ref() != expected {
                    return Err(format!("{} is wrong for {} and {}", disk.osd, one.name, other.name));
                }
            }
        }
        Ok(())
    }

    fn is_settled(&self) -> bool {
        let (keys, map) = (self.keys(), self.state.osd_map());
        let is_done = |machine: &Machine| {
            let listed = keys.policy.holders.get(&machine.name).filter(|listed| !listed.is_outdated);
            matches!((&machine.keys[..], listed), ([key], Some(listed)) if key.public() == listed.key)
        };
        keys.states(map).all(|(_, state)| state.is_some_and(|state| keys.is_current(state)))
            && self.machines.iter().all(is_done)
    }
}

fn run(seed: u64, canary: Option<Canary>) -> Result<(), String> {
    let genesis =
        Genesis { fsid: Fsid([1; 16]), now: Timestamp(0), mons: [].into(), auth: Default::default() };
    let (rng, state) = (Rng::new(seed), ClusterState::new(genesis));
    let (machines, stolen, removed, osds, printed, reports) = Default::default();
    let mut world = World { rng, canary, state, machines, stolen, removed, osds, printed, reports };
    (0..3).for_each(|_| world.add_machine());
    world.add_osd();
    for step in 0..600 {
        world.step(true);
        if step % 10 == 0 {
            world.check_disks()?;
        }
    }
    world.osds.iter_mut().for_each(|osd| osd.is_away = false);
    for _ in 0..2 {
        world.protect();
        (0..400).for_each(|_| world.step(false));
    }
    world.check_disks()?;
    if !world.is_settled() || world.osds.iter().any(|osd| osd.disk.area.recipients().is_none()) {
        return Err("it does not settle".to_owned());
    }
    for (keys, disks) in &world.stolen {
        let all = disks.iter().chain(world.osds.iter().map(|osd| &osd.disk));
        for (disk, machine) in all.flat_map(|disk| world.machines.iter().map(move |machine| (disk, machine)))
        {
            if open(disk, keys.iter().chain(&machine.keys)).is_some() {
                return Err(format!("a removed machine and {} open {}", machine.name, disk.osd));
            }
        }
    }
    Ok(())
}

#[test]
fn a_power_cut_at_any_step_of_a_change_of_keys_locks_nobody_out() {
    for seed in seeds::range(1..6) {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_canary_is_found() {
    for canary in [Canary::EarlyDeletion, Canary::EarlyReport, Canary::NoRotation] {
        let found = (1..100).find_map(|seed| Some((seed, run(seed, Some(canary)).err()?)));
        println!("{canary:?}: {:?}", found.unwrap_or_else(|| panic!("{canary:?} is not found")));
    }
}
