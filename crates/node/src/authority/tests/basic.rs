//! Basic protection, as in `holders`: machines, OSDs and the real monitors' state take single steps in random order,
//! with real keys, and a power cut may come between any two. The cluster begins with open disks, as after an upgrade.

use crate::authority::cluster_key;
use crate::core::cluster_keys::{Step, next};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_mon::service::{ClusterState, Draft, Genesis};
use cairn_mon_api::keys::{BeginBasic, Follow, KeyCommand, KeyMap, KeyState, OsdKey};
use cairn_mon_api::{AuthCommand, NodeCommand, OsdCommand, Request};
use cairn_store::keys::{DiskKey, HolderKey, KeyArea, Locked, RecoveryKey};
use cairn_types::{
    AuthKey, EntityAddr, Fsid, HostName, KeyHash, Level, OsdId, OsdUuid, Rights, Timestamp, Weight,
};
use std::net::SocketAddr;

/// Deliberate bugs.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Canary {
    /// A machine confirms keys that it has not stored.
    EarlyConfirmation,
    /// A machine keeps only the key that it has just fetched.
    EarlyDeletion,
    /// The cluster key stays when a machine is removed.
    NoRotation,
}

struct Machine {
    name: HostName,
    keys: Vec<HolderKey>,
    /// The monitors have counted on it. Before that, it is still joining.
    is_counted: bool,
    next: Option<Step>,
}

struct Osd {
    machine: HostName,
    key: DiskKey,
    disk: Locked,
    next: Option<Follow>,
    is_away: bool,
}

struct World {
    rng: Rng,
    canary: Option<Canary>,
    state: ClusterState,
    recovery: RecoveryKey,
    machines: Vec<Machine>,
    osds: Vec<Osd>,
    /// The keys on the system disks of removed machines, and the key areas of removed disks.
    left: (Vec<HolderKey>, Vec<KeyArea>),
    names_used: u8,
    /// Reports and confirmations have no id, so they may arrive late and twice.
    reports: Vec<KeyCommand>,
}

impl World {
    fn keys(&self) -> &KeyMap {
        &self.state.services.nodes.keys
    }

    fn secrets(&self) -> Vec<HolderKey> {
        self.keys().cluster_keys.secrets.iter().map(|key| HolderKey::from_bytes(key.private)).collect()
    }

    /// Whether the monitors have accepted it.
    fn ask(&mut self, request: impl Into<Request>) -> bool {
        let mut draft = Draft::new(&self.state, Timestamp(1));
        let is_accepted = draft.run(&request.into()).is_ok();
        draft.finish().into_iter().for_each(|transaction| self.state.apply(&transaction).unwrap());
        for machine in &mut self.machines {
            machine.is_counted |=
                self.state.services.nodes.keys.cluster_keys.stored_by.contains(&machine.name);
        }
        is_accepted
    }

    fn add_machine(&mut self) {
        self.names_used += 1;
        let name: HostName = format!("n{}", self.names_used).parse().unwrap();
        let (public, cluster, version) =
            (vec![[10, 0, 0, self.names_used].into()], Vec::new(), String::new());
        let put =
            NodeCommand::Put { name: name.clone(), public, cluster, authority: None, version, labels: None };
        assert!(self.ask(Request::Node(put)));
        self.machines.push(Machine { name: name.clone(), keys: Vec::new(), is_counted: false, next: None });
        self.add_osd(name);
    }

    fn add_osd(&mut self, machine: HostName) {
        self.names_used += 1;
        let (osd, uuid, key) =
            (OsdId(self.names_used.into()), OsdUuid([self.names_used; 16]), DiskKey::generate());
        let location = [("root".into(), "default".into()), ("host".into(), machine.to_string())].into();
        let create = OsdCommand::Create { uuid, id: Some(osd), class: None, weight: Weight::ONE, location };
        assert!(
            self.ask(Request::Osd(create))
                && self.ask(KeyCommand::Report(osd, OsdKey::new(uuid, KeyState::Unknown)))
        );
        let (hash, rights) =
            (KeyHash([self.names_used; 32]), Rights::Daemon { machine: Some(machine.clone()) });
        let key_of_osd = AuthKey { hash, expires: Timestamp(u64::MAX) };
        assert!(self.ask(Request::Auth(AuthCommand::Create { name: osd.into(), key: key_of_osd, rights })));
        let [public, cluster] = [1, 2].map(|port| EntityAddr {
            socket: SocketAddr::from(([10, 0, 1, self.names_used], port)).into(),
            nonce: 1,
        });
        let (incarnations, ready) = Default::default();
        assert!(self.ask(Request::Osd(OsdCommand::Boot {
            osd,
            uuid,
            public,
            cluster,
            clean: None,
            incarnations,
            ready
        })));
        let to = self.keys().policy.recipients_on(machine.as_str());
        let area = KeyArea::new(&key, uuid.0, to.as_ref(), &self.secrets()).unwrap();
        self.osds.push(Osd {
            machine,
            key,
            disk: Locked { osd, store: uuid.0, area },
            next: None,
            is_away: false,
        });
    }

    fn destroy_osd(&mut self, at: usize) {
        let disk = self.osds.remove(at).disk;
        assert!(self.ask(Request::Osd(OsdCommand::Down { osds: vec![disk.osd] })));
        assert!(self.ask(Request::Osd(OsdCommand::Destroy { osd: disk.osd, confirmed: true })));
        self.left.1.push(disk.area);
    }

    fn replace_machine(&mut self, at: usize) {
        let Machine { name, keys, .. } = self.machines.remove(at);
        while let Some(osd) = self.osds.iter().position(|osd| osd.machine == name) {
            self.destroy_osd(osd);
        }
        assert!(self.ask(Request::Node(NodeCommand::Remove { name })));
        self.left.0.extend(keys);
        self.add_machine();
    }

    fn step_machine(&mut self, at: usize) {
        let (secrets, canary) = (self.secrets(), self.canary);
        let Machine { name, keys, next: step, .. } = &mut self.machines[at];
        let public: Vec<_> = keys.iter().map(HolderKey::public).collect();
        match step.take() {
            Some(Step::Fetch) => {
                keys.extend(secrets.into_iter().filter(|key| !public.contains(&key.public())));
                if canary == Some(Canary::EarlyDeletion) {
                    *step = Some(Step::KeepOnly(keys.last().iter().map(|key| key.public()).collect()));
                }
            }
            Some(Step::Confirm(newest)) => self.reports.push(KeyCommand::Stored((name.clone(), newest))),
            Some(Step::Rotate) if canary == Some(Canary::NoRotation) => {}
            Some(Step::Rotate) => _ = self.ask(KeyCommand::Rotate(cluster_key(&HolderKey::generate()))),
            Some(Step::KeepOnly(wanted)) => keys.retain(|key| wanted.contains(&key.public())),
            None => {
                *step = next(name, &public, &self.state.services.nodes, self.state.osd_map());
                if let Some(newest) = secrets.last().filter(|_| canary == Some(Canary::EarlyConfirmation)) {
                    self.reports.push(KeyCommand::Stored((name.clone(), newest.public())));
                }
            }
        }
    }

    fn step_osd(&mut self, at: usize) {
        let Osd { machine, key, disk, next, is_away: false } = &mut self.osds[at] else { return };
        let keys = &self.state.services.nodes.keys;
        match next.take() {
            Some(Follow::Report(state)) => {
                self.reports.push(KeyCommand::Report(disk.osd, OsdKey::new(OsdUuid(disk.store), state)));
            }
            Some(Follow::Seal(to)) => {
                let stored = &self.machines.iter().find(|it| it.name == *machine).unwrap().keys;
                if let Ok(area) = KeyArea::new(key, disk.store, to.as_ref(), stored) {
                    disk.area = area;
                }
            }
            Some(Follow::Nothing) | None => {
                let recorded = keys.state(self.state.osd_map(), disk.osd);
                *next = Some(keys.policy.follow(machine.as_str(), disk.area.recipients(), recorded));
            }
        }
    }

    fn step(&mut self, has_faults: bool) {
        let (machine, osd) = (self.rng.below(3) as usize, self.rng.below(self.osds.len() as u64) as usize);
        match self.rng.below(if has_faults { 100 } else { 90 }) {
            0..25 => self.step_machine(machine),
            25..60 => self.step_osd(osd),
            60..90 if !self.reports.is_empty() => {
                let at = self.rng.below(self.reports.len() as u64) as usize;
                let report =
                    if self.rng.one_in(5) { self.reports[at].clone() } else { self.reports.remove(at) };
                self.ask(report);
            }
            90 | 91 => self.machines[machine].next = None,
            92 | 93 => self.osds[osd].next = None,
            94 | 95 => self.osds[osd].is_away = self.rng.one_in(4),
            96 if self.rng.one_in(3) => self.replace_machine(machine),
            97 if self.rng.one_in(3) => {
                let machine = self.osds[osd].machine.clone();
                self.destroy_osd(osd);
                self.add_osd(machine);
            }
            _ => {}
        }
    }

    /// Checks that a power cut now would lock nobody out, and that no machine's own disks open each other.
    fn check_disks(&self) -> Result<(), String> {
        for Osd { machine, key, disk, .. } in
            self.osds.iter().filter(|osd| osd.disk.area.open_key().is_none())
        {
            if disk.recover(&self.recovery).ok().as_ref() != Some(key) {
                return Err(format!("the recovery key does not open {}", disk.osd));
            }
            let mut counted = self.machines.iter().filter(|it| it.is_counted);
            if let Some(it) = counted.find(|it| disk.open_with(&it.keys).as_ref() != Some(key)) {
                return Err(format!("the system disk of {} does not open {}", it.name, disk.osd));
            }
            for other in &self.osds {
                let expected = (other.machine != *machine).then_some(key);
                if disk.open_with(&disk.area.join(&other.disk.area)).as_ref() != expected {
                    return Err(format!("{} is wrong beside {}", disk.osd, other.disk.osd));
                }
            }
        }
        Ok(())
    }
}

fn run(seed: u64, canary: Option<Canary>) -> Result<(), String> {
    let genesis =
        Genesis { fsid: Fsid([1; 16]), now: Timestamp(0), mons: [].into(), auth: Default::default() };
    let (rng, state) = (Rng::new(seed), ClusterState::at_level(genesis, Level::NEWEST));
    let (machines, osds, left, names_used, reports) = Default::default();
    let recovery = RecoveryKey::generate();
    let mut world = World { rng, canary, state, recovery, machines, osds, left, names_used, reports };
    (0..3).for_each(|_| world.add_machine());
    let (recovery, keys) = (world.recovery.public(), vec![cluster_key(&HolderKey::generate())]);
    assert!(world.ask(KeyCommand::BeginBasic(BeginBasic {
        from: None,
        recovery,
        keys,
        is_continued: false
    })));
    for step in 0..900 {
        world.step(true);
        if step % 5 == 0 {
            world.check_disks()?;
        }
    }
    world.osds.iter_mut().for_each(|osd| osd.is_away = false);
    (0..1500).for_each(|_| world.step(false));
    world.check_disks()?;
    for Osd { disk, .. } in &world.osds {
        let joined = world.left.1.iter().flat_map(|area| disk.area.join(area));
        if disk.area.open_key().is_some()
            || disk.open_with(&joined.chain(world.left.0.clone()).collect::<Vec<_>>()).is_some()
        {
            return Err(format!("{} opens by itself, or with what has left the cluster", disk.osd));
        }
    }
    if world.machines.iter().all(|machine| machine.keys.len() == 1 && machine.keys == world.secrets()) {
        Ok(())
    } else {
        Err("it does not settle".to_owned())
    }
}

#[test]
fn a_power_cut_at_any_step_of_basic_protection_locks_nobody_out() {
    for seed in seeds::range(1..6) {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_canary_is_found() {
    for canary in [Canary::EarlyConfirmation, Canary::EarlyDeletion, Canary::NoRotation] {
        let found = (1..100).find_map(|seed| Some((seed, run(seed, Some(canary)).err()?)));
        println!("{canary:?}: {:?}", found.unwrap_or_else(|| panic!("{canary:?} is not found")));
    }
}
