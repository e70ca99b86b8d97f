//! Machines with their directories and node agents.

use super::events::DAY_MS;
use super::monitors::{Monitors, PORT, can_connect};
use super::network::{Host, Network, address};
use crate::NodeError;
use crate::authority::entities::Entities;
use crate::authority::env::Env;
use crate::authority::{Keeper, registration};
use cairn_conf::{
    CreateError, DaemonPlan, IdentityFiles, Layout, NodeConf, NodePlan, create_daemon, create_node,
};
use cairn_core::kit::Rng;
use cairn_mon::service::{ClusterState, Genesis};
use cairn_mon_api::Request;
use cairn_net::{ClusterCa, Credentials, Identity, Validity};
use cairn_types::{AuthEntity, EntityAddr, EntityName, Fsid, MonId, MonInfo, Rights, SocketAddrs, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

const FSID: Fsid = Fsid([1; 16]);
const START: Timestamp = Timestamp(1_800_000_000_000);

pub struct Machine {
    pub host: Host,
    pub layout: Layout,
    /// That of the machine, and that of its monitor if it has one.
    pub identities: Vec<IdentityFiles>,
    /// `None` while it is off.
    pub keeper: Option<Keeper<Host>>,
    pub is_removed: bool,
}

impl Machine {
    pub fn conf(&self) -> NodeConf {
        NodeConf::load(&self.layout).unwrap().unwrap()
    }

    pub fn has_monitor(&self) -> bool {
        self.identities.len() > 1
    }

    pub fn has_key(&self) -> bool {
        self.layout.ca_key().exists()
    }
}

pub struct World {
    dir: tempfile::TempDir,
    network: Arc<Mutex<Network>>,
    pub machines: BTreeMap<u8, Machine>,
    pub last_machine: u8,
    /// Certificates whose date has been checked.
    pub seen: BTreeSet<String>,
    /// Machines without the key that had a certificate of the old CA when the trust in it ended.
    pub cut_off: BTreeSet<u8>,
    pub trace: Vec<String>,
}

pub fn entity(kind: &str, n: u8) -> EntityName {
    format!("{kind}.n{n}").parse().unwrap()
}

impl World {
    /// A cluster of one machine.
    pub async fn new(seed: u64) -> World {
        let now = UNIX_EPOCH + Duration::from_millis(START.0);
        let ca = ClusterCa::create(FSID, now).unwrap();
        let [client, mon] =
            ["client", "mon"].map(|kind| ca.issue(&entity(kind, 1), Validity::from_now(now)).unwrap());
        let listed = |credentials: &Credentials, rights| {
            let identity = Identity::try_from(credentials).unwrap();
            (identity.name().clone(), AuthEntity::new(identity.key(), rights))
        };
        let auth =
            [listed(&client, Rights::Machine), listed(&mon, Rights::Daemon { machine: "n1".parse().ok() })];
        let state = ClusterState::new(Genesis {
            fsid: FSID,
            now: START,
            mons: BTreeMap::new(),
            auth: auth.into_iter().collect(),
        });
        let monitors = Monitors { map: state.mon_map().clone(), state, quorum: Vec::new() };
        let network = Network {
            rng: Rng::new(seed),
            time: START,
            wrong_clock: None,
            loss_percent: 0,
            issuers: BTreeMap::new(),
            monitors,
        };
        let mut world = World {
            // Syncs cost nothing in memory.
            dir: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
            network: Arc::new(Mutex::new(network)),
            machines: BTreeMap::new(),
            last_machine: 1,
            seen: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            trace: Vec::new(),
        };
        world
            .install(1, address(1).at(PORT + 1), vec![address(1).at(PORT).first], client, Some(ca.key_pem()))
            .await;
        world.install_monitor(1, &mon);
        world
    }

    pub fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock().unwrap()
    }

    /// Whether more years may pass. The first CA is valid for 30.
    pub fn is_young(&self) -> bool {
        self.network().time.since_ms(START) < 25 * 365 * DAY_MS
    }

    pub fn host(&self, n: u8) -> Host {
        Host { n, network: self.network.clone() }
    }

    pub fn members(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values().filter(|machine| !machine.is_removed)
    }

    pub async fn install(
        &mut self,
        n: u8,
        authority: SocketAddrs,
        monitors: Vec<SocketAddr>,
        client: Credentials,
        ca_key_pem: Option<String>,
    ) {
        let (name, address) = (format!("n{n}"), address(n));
        let layout = Layout::new(self.dir.path().join(&name));
        let node =
            NodeConf { name, address, cluster_address: address, bind: None, authority, witness: false };
        let plan = NodePlan { node, fsid: FSID, monitors, ca_key_pem, client, daemons: Vec::new() };
        create_node(&layout, &plan, |_| Ok::<_, CreateError>(())).unwrap();
        self.network().monitors.run(&Request::Node(registration(&layout).unwrap())).unwrap();
        let identities = layout.identities().unwrap();
        self.machines
            .insert(n, Machine { host: self.host(n), layout, identities, keeper: None, is_removed: false });
        self.switch(n, true).await;
    }

    pub fn install_monitor(&mut self, n: u8, credentials: &Credentials) {
        let (machine, socket) = (self.machines.get_mut(&n).unwrap(), address(n).at(PORT));
        let plan = DaemonPlan {
            name: entity("mon", n),
            monitors: vec![socket.first],
            listen: vec![socket],
            host: format!("n{n}"),
            store_bytes: 0,
        };
        create_daemon(&machine.layout, &plan, credentials, |_| Ok::<_, CreateError>(())).unwrap();
        machine.identities = machine.layout.identities().unwrap();
        let info = MonInfo { id: MonId(n.into()), addrs: vec![EntityAddr { socket, nonce: 0 }] };
        self.network().monitors.map.mons.insert(plan.host, info);
    }

    pub async fn switch(&mut self, n: u8, on: bool) {
        let machine = self.machines.get_mut(&n).unwrap();
        machine.keeper = if on {
            Some(Keeper::start(machine.host.clone(), &machine.layout, Arc::default()).await.unwrap())
        } else {
            None
        };
    }

    /// The monitors that run load their certificates, and form a quorum if they can.
    pub fn elect(&self) {
        let running = self.members().filter(|machine| machine.keeper.is_some());
        let mons: Vec<_> = running
            .filter_map(|machine| Some((&machine.host, machine.identities.get(1)?.load().unwrap())))
            .collect();
        let majority = self.network().monitors.map.majority();
        let mut groups = mons.iter().map(|(leader, of_leader)| {
            let led = mons
                .iter()
                .filter(|(host, mon)| host.n == leader.n || can_connect((leader, of_leader), (host, mon)));
            led.map(|(host, mon)| (host.n, mon.clone())).collect::<Vec<_>>()
        });
        let quorum = groups.find(|group| group.len() >= majority).unwrap_or_default();
        self.network().monitors.quorum = quorum;
    }

    /// One round of a node agent, which also follows the monitors' addresses.
    pub async fn check(&mut self, n: u8) -> Result<(), NodeError> {
        let Machine { host, layout, keeper: Some(keeper), .. } = self.machines.get_mut(&n).unwrap() else {
            return Ok(());
        };
        if let Ok((mons, _)) = host.monitors(layout).await?.members().await {
            layout.set_monitors(&mons.sockets().collect::<Vec<_>>())?;
        }
        keeper.check().await
    }
}
