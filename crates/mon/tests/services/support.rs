//! A cluster state that is changed by requests, as the leader does it.

use cairn_mon::service::{ClusterState, Draft, Genesis, Refusal};
use cairn_mon_api::{
    ConfigCommand, ConfigSection, Location, NodeCommand, OsdCommand, PoolCommand, Readiness, Reply, Request,
};
use cairn_types::{EntityAddr, Epoch, Fenced, Fsid, OsdId, OsdInfo, OsdUuid, SessionId, Timestamp, Weight};

pub const START: Timestamp = Timestamp(1_700_000_000_000);

pub struct Cluster {
    pub state: ClusterState,
    pub now: Timestamp,
}

pub fn addr(port: u16, nonce: u64) -> EntityAddr {
    EntityAddr { socket: ([10, 0, 0, 1], port).into(), nonce }
}

/// Returns a session as a blocklist key.
pub fn session(number: u64) -> Fenced {
    Fenced::Session(SessionId(number))
}

pub fn host(name: &str) -> Location {
    vec![("root".to_owned(), "default".to_owned()), ("host".to_owned(), name.to_owned())]
}

pub fn uuid(n: i32) -> OsdUuid {
    OsdUuid([n as u8 + 1; 16])
}

pub fn create(n: i32, at: &str) -> Request {
    let location = host(at);
    Request::Osd(OsdCommand::Create { uuid: uuid(n), id: None, class: None, weight: Weight::ONE, location })
}

/// Returns the boot request of an OSD's incarnation `nonce`. The store knows all earlier incarnations.
pub fn boot(n: i32, nonce: u64) -> Request {
    boot_with(n, nonce, Readiness::default())
}

/// The same request from an OSD that tells its condition.
pub fn boot_with(n: i32, nonce: u64, ready: Readiness) -> Request {
    let port = 6800 + 2 * n as u16;
    let (public, cluster) = (addr(port, nonce), addr(port + 1, nonce));
    let incarnations = (0..nonce).collect();
    Request::Osd(OsdCommand::Boot {
        osd: OsdId(n),
        uuid: uuid(n),
        public,
        cluster,
        clean: None,
        incarnations,
        ready,
    })
}

/// Returns the request that registers a machine.
pub fn node(name: &str, n: u8) -> Request {
    let (name, public) = (name.parse().expect("a host name"), vec![[10, 0, 0, n].into()]);
    let (cluster, version) = (Vec::new(), "0.1.0".to_owned());
    Request::Node(NodeCommand::Put { name, public, cluster, authority: None, version, labels: None })
}

/// Returns the request that begins or ends the maintenance of a machine.
pub fn maintenance(name: &str, on: bool) -> Request {
    Request::Node(NodeCommand::Maintenance { name: name.parse().expect("a host name"), on })
}

pub fn make_pool(name: &str) -> Request {
    Request::Pool(PoolCommand::Create {
        name: name.to_owned(),
        size: None,
        min_size: None,
        pg_num: None,
        rule: None,
        application: "rbd".to_owned(),
    })
}

pub fn set(option: &str, value: &str) -> Request {
    let (section, option) = (ConfigSection::Global, option.to_owned());
    Request::Config(ConfigCommand::Set { section, option, value: value.to_owned() })
}

impl Cluster {
    /// Returns a cluster with three monitors and no OSDs.
    pub fn new() -> Self {
        let mons = [("a", 3300), ("b", 3301), ("c", 3302)];
        let mons = mons.into_iter().map(|(name, port)| (name.to_owned(), vec![addr(port, 0)])).collect();
        Cluster {
            state: ClusterState::new(Genesis {
                fsid: Fsid([3; 16]),
                now: START,
                mons,
                auth: Default::default(),
            }),
            now: START,
        }
    }

    /// Returns a cluster with one running OSD per given host.
    pub fn with_osds(hosts: &[&str]) -> Self {
        let mut cluster = Cluster::new();
        for (n, name) in hosts.iter().enumerate() {
            cluster.ok(create(n as i32, name));
            cluster.ok(boot(n as i32, 1));
        }
        cluster
    }

    /// Returns a cluster with three hosts, one OSD each, and the pool `vms`.
    pub fn usual() -> Self {
        let mut cluster = Cluster::with_osds(&["n1", "n2", "n3"]);
        cluster.ok(make_pool("vms"));
        cluster
    }

    /// Applies requests in one transaction.
    pub fn batch(&mut self, requests: &[Request]) -> Vec<Result<Reply, Refusal>> {
        let mut draft = Draft::new(&self.state, self.now);
        let replies = requests.iter().map(|request| draft.run(request)).collect();
        if let Some(transaction) = draft.finish() {
            self.state.apply(&transaction).expect("a draft applies to what it was made over");
        }
        replies
    }

    pub fn run(&mut self, request: Request) -> Result<Reply, Refusal> {
        self.batch(&[request]).remove(0)
    }

    pub fn ok(&mut self, request: Request) -> Reply {
        self.run(request).expect("accepted")
    }

    /// Returns the rejection of a request and checks that the state is unchanged.
    pub fn refused(&mut self, request: Request) -> Refusal {
        let before = self.state.hash();
        let refusal = self.run(request).expect_err("refused");
        assert_eq!(self.state.hash(), before, "a refused request changes nothing");
        refusal
    }

    pub fn epoch(&self) -> Epoch {
        self.state.osd_map().epoch
    }

    pub fn osd(&self, n: i32) -> OsdInfo {
        self.state.osd_map().osds[&OsdId(n)]
    }
}
