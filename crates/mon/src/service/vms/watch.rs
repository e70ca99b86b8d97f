//! The leader's manager of VMs (`cairn_ha::manager`): it answers the machines that renew their leases, and
//! decides where VMs run.
//!
//! It exists only while there are VMs, so a cluster without any pays nothing. It is dropped with the
//! leadership. All functions but `observe` are called only while this monitor may answer by itself.

use crate::service::ClusterState;
use crate::service::watch::{Due, Observe};
use cairn_core::{Core, Now, Steady};
use cairn_ha::limits::MAX_PROBED;
use cairn_ha::manager::{Effect, Event, Manager, Storage};
use cairn_ha::{Answer, Machines, Renewal, Sites, State, Status, Vm};
use cairn_mon_api::{LeaderCommand, NodeInfo, VmMap};
use cairn_types::{Digest, Epoch, HostName, PgState, PoolId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A pool counts as down when one of its placement groups has been inactive for so long. Peering after the loss of a
/// machine takes less, and VMs need not wait for it: their processes start meanwhile.
const POOL_DOWN_AFTER_MS: u64 = 10_000;
/// Without newer statistics, no pool counts as down after this time.
const DIGEST_LIFETIME: Duration = Duration::from_secs(30);
/// Age up to which statistics prove that a pool serves.
const SERVING_LIFETIME: Duration = Duration::from_secs(5);

/// Whether machines have to renew leases: there are VMs, or former processes of some.
pub fn is_used(state: &State) -> bool {
    !state.vms.is_empty() || !state.fenced.is_empty()
}

fn sites(state: &ClusterState) -> Sites {
    let (mut sites, stretch) = (Sites::default(), state.osd_map().stretch.as_deref());
    for (name, node) in &state.services.nodes.nodes {
        let room =
            stretch.and_then(|stretch| stretch.rooms[stretch.room_of(name.as_str())?].name.parse().ok());
        sites.witnesses.extend(node.labels.contains_key(NodeInfo::WITNESS_LABEL).then(|| name.clone()));
        sites.rooms.extend(room.map(|room| (name.clone(), room)));
    }
    sites
}

/// What the leader keeps about VMs.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    manager: Option<Manager>,
    /// The state has changed since the manager saw it.
    is_behind: bool,
    /// The VMs as the manager saw them last: as stored, and with their needs.
    known: (VmMap, State),
    nodes: BTreeMap<HostName, bool>,
    pools_down: BTreeSet<PoolId>,
    storage: Storage,
    /// Whether OSDs that are up cannot reach each other.
    pub are_osds_divided: bool,
    /// See [`Storage::severed`].
    pub severed: BTreeSet<HostName>,
    sites: Sites,
    /// The map from which `storage` has its OSDs.
    storage_epoch: Epoch,
    /// Time of the newest statistics.
    digest_at: Steady,
    /// Answers for machines. They are sent at once.
    answers: Vec<(HostName, Answer)>,
    /// The range of the manager's clock. Before it, another leader may have granted leases. Renewals after it have not
    /// reached the manager, and their machines would seem silent.
    confirmed: Option<(Steady, Steady)>,
    /// The time that the manager saw last.
    seen_at: Steady,
}

impl Observe for Watch {
    fn observe(&mut self, _: &ClusterState, _: Steady) {
        self.is_behind = true;
    }

    fn tick(&mut self, state: &ClusterState, digest: Option<&Digest>, present: Steady, due: &mut Due) {
        let now = self.clock(present);
        self.follow(state, now, due);
        self.look_at_pools(digest, now, due);
        self.look_at_storage(state, digest, now, due);
        self.handle(now, Event::Tick, due);
        if let Some(at) = self.manager.as_ref().and_then(Manager::next_wakeup) {
            due.reached(at.0.div_ceil(1_000), present);
        }
    }
}

impl Watch {
    /// Notes that the renewals which arrive before `until` are passed on. Returns whether a stopped clock goes on.
    pub fn confirm(&mut self, until: Steady, now: Steady) -> bool {
        let before = self.clock(now);
        let (_, end) = self.confirmed.get_or_insert((now, now));
        *end = until.max(*end);
        before < self.clock(now)
    }

    fn clock(&self, now: Steady) -> Steady {
        self.confirmed.map_or(now, |(start, end)| now.clamp(start, end))
    }

    /// Takes the renewal of a machine's lease.
    pub fn renew(
        &mut self,
        state: &ClusterState,
        from: HostName,
        renewal: Renewal,
        now: Steady,
        due: &mut Due,
    ) {
        let now = self.clock(now);
        self.follow(state, now, due);
        self.handle(now, Event::Renewal { from, renewal }, due);
    }

    /// Takes the answers to send.
    pub fn take_answers(&mut self) -> Vec<(HostName, Answer)> {
        std::mem::take(&mut self.answers)
    }

    /// The machines on which VMs can be started now. A new leader does not know them yet.
    pub fn machines(&self, now: Steady) -> Option<Machines> {
        let now = self.clock(now);
        self.manager.as_ref().filter(|manager| manager.is_settled(now)).map(|manager| manager.machines(now))
    }

    /// The VMs with their needs and the status of their guests.
    pub fn observed(&self, map: &VmMap, now: Steady) -> Option<State> {
        Some(self.manager.as_ref()?.observe(&self.with_needs(map), self.clock(now)))
    }

    /// What is wrong with the guest of a VM.
    pub fn status(&self, vm: &Vm, now: Steady) -> Status {
        self.manager.as_ref().map(|manager| manager.status(vm, self.clock(now))).unwrap_or_default()
    }

    /// Needs are not stored, so VMs of older releases have them too. Only those of changed VMs are derived anew.
    fn with_needs(&self, map: &VmMap) -> State {
        let (before, mut vms) = (&self.known.0, self.known.1.vms.clone());
        let rebuilt = before.hardware.changes(&map.hardware).map(|(name, ..)| name);
        let replugged = before.running.changes(&map.running).map(|(name, ..)| name);
        for name in before.ha.vms.changes(&map.ha.vms).map(|(name, ..)| name).chain(rebuilt).chain(replugged)
        {
            match map.ha.vms.get(name).cloned() {
                Some(mut vm) => {
                    if let Some(next) = map.hardware.get(name) {
                        super::pending::set_needs(&mut vm, next, map.running.get(name));
                    }
                    vms.insert(name.clone(), vm)
                }
                None => vms.remove(name),
            };
        }
        State { vms, sites: self.sites.clone(), ..map.ha.clone() }
    }

    /// Tells the manager which pools do not serve.
    fn look_at_pools(&mut self, digest: Option<&Digest>, now: Steady, due: &mut Due) {
        let down = match digest {
            Some(digest) => {
                self.digest_at = now;
                let problems = digest.problems.iter();
                let down =
                    problems.filter(|it| !it.state.has(PgState::ACTIVE) && it.for_ms >= POOL_DOWN_AFTER_MS);
                down.map(|problem| problem.pg.pool).collect()
            }
            None if now >= self.digest_at + DIGEST_LIFETIME => BTreeSet::new(),
            None => return,
        };
        if self.pools_down != down {
            self.pools_down = down;
            self.handle(now, Event::PoolsDown(self.pools_down.clone()), due);
        }
    }

    /// Tells the manager which OSDs a machine has to reach, and which pools then serve it.
    fn look_at_storage(&mut self, state: &ClusterState, digest: Option<&Digest>, now: Steady, due: &mut Due) {
        let map = state.osd_map();
        let mut storage = self.storage.clone();
        storage.severed.clone_from(&self.severed);
        if self.manager.is_some() && std::mem::replace(&mut self.storage_epoch, map.epoch) != map.epoch {
            let dark = map.dark_room().into_iter().flat_map(|(dark, _)| dark.machines.keys());
            storage.dark = dark.filter_map(|name| name.parse().ok()).collect();
            let up = map.osds.values().filter(|info| info.up && info.is_in()).filter_map(|info| info.public);
            let machines: BTreeMap<_, _> = up.map(|addr| (addr.socket.ip(), addr.socket)).collect();
            storage.osds =
                machines.into_values().filter(|addr| !addr.ip().is_loopback()).take(MAX_PROBED).collect();
        }
        if let Some(digest) = digest.filter(|_| self.manager.is_some()) {
            let is_current = map.osds.values().all(|info| info.down_at <= digest.osdmap_epoch);
            let serves = |state: &PgState| state.has(PgState::ACTIVE) && !state.has(PgState::STALE);
            let serving = map.pools.iter().filter(|(id, pool)| {
                let runs = digest.state_runs.get(id).filter(|runs| is_current && runs.contains_key(&0));
                runs.is_some_and(|runs| runs.range(..pool.pg_num).all(|(_, state)| serves(state)))
            });
            storage.serving = serving.map(|(id, _)| *id).collect();
        }
        if self.are_osds_divided || now >= self.digest_at + SERVING_LIFETIME {
            storage.serving.clear();
        }
        if storage != self.storage {
            self.storage = storage.clone();
            self.handle(now, Event::Storage(storage), due);
        }
    }

    /// Hands the newest state to the manager.
    fn follow(&mut self, state: &ClusterState, now: Steady, due: &mut Due) {
        // The manager wakes each second, so this monitor was stalled, and could not have heard the machines.
        let gap_ms = now.ms_since(std::mem::replace(&mut self.seen_at, now));
        self.is_behind |= self.manager.take_if(|_| 3 * gap_ms > 2 * self.known.1.lease_ms).is_some();
        if !std::mem::take(&mut self.is_behind) {
            return;
        }
        if is_used(&state.services.vms.ha) {
            self.sites = sites(state);
        }
        let ha = self.with_needs(&state.services.vms);
        self.known = (state.services.vms.clone(), ha.clone());
        if !is_used(&ha) {
            self.manager = None;
            return;
        }
        let nodes = state.services.nodes.nodes.iter();
        let nodes = nodes.map(|(name, node)| (name.clone(), node.maintenance_since.is_some())).collect();
        let is_new = self.manager.is_none();
        let are_new = std::mem::replace(&mut self.nodes, nodes) != self.nodes;
        if is_new {
            self.manager = Some(Manager::new(now, ha, self.nodes.clone()));
            self.handle(now, Event::Storage(self.storage.clone()), due);
            return self.handle(now, Event::PoolsDown(self.pools_down.clone()), due);
        }
        if are_new {
            self.handle(now, Event::Nodes(self.nodes.clone()), due);
        }
        self.handle(now, Event::Applied(ha), due);
    }

    fn handle(&mut self, now: Steady, event: Event, due: &mut Due) {
        let Some(manager) = &mut self.manager else { return };
        let mut effects = Vec::new();
        // The manager decides by the steady clock. Times in the state come from the transaction.
        manager.handle(Now { steady: now, wall: Timestamp(0) }, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Propose(batch) => due.ask(LeaderCommand::Vms(batch)),
                Effect::Answer { to, answer } => self.answers.push((to, answer)),
            }
        }
    }
}
