//! Machines that join over loopback.

mod basic;
mod holders;
mod several;
mod simulation;

use super::clocks::Clock;
use super::entities::Entities;
use super::server::Authority;
use super::*;
use crate::NodeError;
use cairn_conf::{
    ClientConf, ClusterPlan, Layout, NodeConf, NodePlan, create_cluster, create_node, read_ca, replace_ca,
};
use cairn_mon::service::{ClusterState, Draft, Genesis};
use cairn_mon_api::{AuthCommand, NodeMap, OsdCommand, TreeNode};
use cairn_net::{ClusterCa, Credentials, Identity, JoinToken, Validity};
use cairn_types::{AuthEntity, EntityAddr, MonMap, OsdMap, OsdUuid, Rights, Timestamp, Weight};
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn machine(n: u8) -> cairn_types::IpAddrs {
    IpAddr::from([127, 0, 0, n]).into()
}

fn name(text: &str) -> EntityName {
    text.parse().unwrap()
}

/// The state of three monitors, and by how many milliseconds the clocks of two of them differ from this one.
#[derive(Clone)]
struct Cluster(Arc<Mutex<ClusterState>>, Arc<Mutex<u64>>);

impl Cluster {
    fn ask(&self, request: cairn_mon_api::Request) -> Result<(), String> {
        let mut state = self.0.lock().unwrap();
        let mut draft = Draft::new(&state, Timestamp(1));
        draft.run(&request).map_err(|refusal| refusal.to_string())?;
        let transaction = draft.finish();
        transaction.map_or(Ok(()), |transaction| state.apply(&transaction)).map_err(|error| error.to_string())
    }
}

impl Entities for Cluster {
    async fn read(&self) -> Result<(OsdMap, Vec<TreeNode>), String> {
        let state = self.0.lock().unwrap();
        let tree =
            cairn_mon::service::osd::crush::tree(state.osd_map()).map_err(|error| error.to_string())?;
        Ok((state.osd_map().clone(), tree))
    }

    async fn members(&self) -> Result<(MonMap, NodeMap), String> {
        let state = self.0.lock().unwrap();
        Ok((state.mon_map().clone(), state.services.nodes.clone()))
    }

    async fn clocks(&self, _: &MonMap, _: &NodeMap) -> Result<Vec<Clock>, String> {
        Ok([2, 3].map(|n| Clock { machine: machine(n), difference_ms: *self.1.lock().unwrap() }).into())
    }

    async fn change(&self, command: AuthCommand) -> Result<(), String> {
        self.ask(cairn_mon_api::Request::Auth(command))
    }
}

/// The directory of the first machine, n1.
fn first(dir: &tempfile::TempDir, seed: u64) -> (Layout, NodeConf, Cluster) {
    let layout = Layout::new(dir.path().join(format!("n{seed}")));
    let ca = ClusterCa::create(Fsid([seed as u8; 16]), SystemTime::now()).unwrap();
    let authority = TcpListener::bind((HERE, 0)).and_then(|socket| socket.local_addr()).unwrap();
    let name = "n1".to_owned();
    let node = NodeConf {
        name,
        address: HERE.into(),
        cluster_address: HERE.into(),
        bind: None,
        authority: authority.into(),
        witness: false,
    };
    let plan = NodePlan {
        fsid: ca.fsid(),
        monitors: vec!["127.0.0.1:1".parse().unwrap()],
        ca_key_pem: Some(ca.key_pem()),
        client: ca.issue(&node.client(), Validity::from_now(SystemTime::now())).unwrap(),
        daemons: Vec::new(),
        node: node.clone(),
    };
    create_node(&layout, &plan, |_| Ok::<_, cairn_conf::CreateError>(())).unwrap();
    let own = Identity::try_from(&plan.client).unwrap();
    let auth = [(node.client(), AuthEntity::new(own.key(), Rights::Machine))].into_iter().collect();
    let mons = (1..=3).map(|n| (format!("n{n}"), vec![EntityAddr { socket: machine(n).at(1), nonce: 0 }]));
    let genesis = Genesis { fsid: ca.fsid(), now: Timestamp(0), mons: mons.collect(), auth };
    (layout, node, Cluster(Arc::new(Mutex::new(ClusterState::new(genesis))), Arc::default()))
}

/// Runs `test` while the machine serves.
fn serving(layout: &Layout, cluster: Cluster, test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let authority = Authority::bind(layout, cluster, Arc::default()).await.unwrap().unwrap();
        tokio::select! {
            () = Authority::serve(authority) => panic!("it ended"),
            () = test => {}
        }
    });
}

/// Writes the directory of a machine that has joined.
fn joined_layout(dir: &tempfile::TempDir, node: &NodeConf, fsid: Fsid, client: Credentials) -> Layout {
    let layout = Layout::new(dir.path().join(format!("of-{}", node.name)));
    let monitors = vec!["127.0.0.1:1".parse().unwrap()];
    let plan = NodePlan { node: node.clone(), fsid, monitors, ca_key_pem: None, client, daemons: Vec::new() };
    create_node(&layout, &plan, |_| Ok::<_, cairn_conf::CreateError>(())).unwrap();
    layout
}

async fn rejected(token: &JoinToken, node: &str, names: &[EntityName]) -> String {
    join(token, node, names).await.unwrap_err().to_string()
}

#[test]
fn a_machine_joins_once_and_gets_certificates_for_its_own_daemons() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    let hour = Duration::from_secs(3600);
    let own = [name("client.n2"), name("mgr.n2")];
    serving(&layout, cluster.clone(), async {
        let token = invite(&layout, node.authority, hour).unwrap();
        assert!(rejected(&token, "n1", &[name("client.n1")]).await.contains("exists already"));
        assert!(
            rejected(&token, "n2", &[name("client.n2"), name("client.n1")]).await.contains("may not have")
        );
        assert!(rejected(&token, "n2", &[name("client.n2"), name("osd.0")]).await.contains("may not have"));
        assert!(rejected(&token, "../n2", &[]).await.contains("invalid name"));
        assert!(
            rejected(&token, "authority", &[name("client.authority")]).await.contains("may not have"),
            "a machine that could speak for the authority"
        );
        let joined = join(&token, "n2", &own).await.unwrap();
        assert_eq!((joined.fsid, joined.authority), (Fsid([1; 16]), node.authority));
        assert_eq!(joined.monitors, ["127.0.0.1:1".parse().unwrap()]);
        // The answer was lost: the same machine asks again, and another one cannot use the string.
        assert!(rejected(&token, "n3", &[name("client.n3")]).await.contains("was used already"));
        let joined = join(&token, "n2", &own).await.unwrap();
        for (name, credentials) in &joined.credentials {
            let identity = Identity::try_from(credentials).unwrap();
            assert_eq!(identity.name(), name);
            let (map, _) = cluster.read().await.unwrap();
            assert!(map.auth[name].has_key(&identity.key().hash), "{name}");
        }
        let late = invite(&layout, node.authority, Duration::ZERO).unwrap();
        assert!(rejected(&late, "n3", &[name("client.n3")]).await.contains("has expired"));

        // The machine that has joined asks for more. Its join token is useless from then on.
        let node = NodeConf { name: "n2".to_owned(), ..node.clone() };
        let second = joined_layout(&dir, &node, joined.fsid, joined.credentials[&own[0]].clone());
        report_arrival(&second).await.unwrap();
        assert!(rejected(&token, "n2", &own).await.contains("was used already"));
        for daemon in ["osd.7", "mon.n2"] {
            let credentials = credentials(&second, &name(daemon)).await.unwrap();
            assert_eq!(*Identity::try_from(&credentials).unwrap().name(), name(daemon));
        }
        let refused = credentials(&second, &name("mon.n1")).await.unwrap_err();
        assert!(refused.to_string().contains("may not have"), "{refused}");
    });
}

#[test]
fn certificates_of_an_osd_are_for_the_machine_that_it_belongs_to() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        let mut machines = Vec::new();
        for machine in ["n2", "n3"] {
            let token = invite(&layout, node.authority, Duration::from_secs(60)).unwrap();
            let client = name(&format!("client.{machine}"));
            let joined = join(&token, machine, std::slice::from_ref(&client)).await.unwrap();
            let node = NodeConf { name: machine.to_owned(), ..node.clone() };
            machines.push(joined_layout(&dir, &node, joined.fsid, joined.credentials[&client].clone()));
        }
        let [second, third] = &machines[..] else { panic!("two machines") };
        // Whoever asks first for a number that is free has it.
        credentials(second, &name("osd.0")).await.unwrap();
        assert!(credentials(third, &name("osd.0")).await.is_err());
        credentials(second, &name("osd.0")).await.unwrap();
        // An OSD without an entry belongs to its host.
        let location = [("root".to_owned(), "default".to_owned()), ("host".to_owned(), "n3".to_owned())];
        let create = OsdCommand::Create {
            uuid: OsdUuid([1; 16]),
            id: Some(cairn_types::OsdId(1)),
            class: None,
            weight: Weight::ONE,
            location: location.into(),
        };
        cluster.ask(cairn_mon_api::Request::Osd(create)).unwrap();
        assert!(credentials(second, &name("osd.1")).await.is_err());
        credentials(third, &name("osd.1")).await.unwrap();
        // A client that is no machine gets nothing, and neither does a machine that was removed.
        cluster.change(AuthCommand::Revoke { name: name("client.n2") }).await.unwrap();
        let refused = credentials(second, &name("osd.5")).await.unwrap_err();
        assert!(refused.to_string().contains("was removed"), "{refused}");
        let (map, _) = cluster.read().await.unwrap();
        assert!(map.auth[&name("osd.0")].is_revoked(), "with its machine");
    });
}

#[test]
fn the_key_of_a_client_is_listed_by_the_command_that_makes_it() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, _, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        let client = name("client.backup");
        let key = Identity::try_from(&credentials(&layout, &client).await.unwrap()).unwrap().key();
        let create = AuthCommand::Create { name: client.clone(), key, rights: Rights::Monitoring };
        cluster.change(create).await.unwrap();
        // Another key, whose files cannot be written.
        credentials(&layout, &client).await.unwrap();
        assert_eq!(cluster.read().await.unwrap().0.auth[&client].keys, [key]);
    });
}

#[test]
fn certificates_are_renewed_long_before_they_expire() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        assert_eq!(renew(&layout).await.unwrap(), [], "they are new");
        // The machine joined two years ago.
        let ca = read_ca(&layout).unwrap();
        let then = SystemTime::now() - Duration::from_secs(2 * 366 * 86_400);
        let old = ca.issue(&name("client.n2"), Validity::from_now(then)).unwrap();
        let before = Identity::try_from(&old).unwrap();
        let (name, key) = (before.name().clone(), before.key());
        let create = AuthCommand::Create { name: name.clone(), key, rights: Rights::Machine };
        cluster.change(create).await.unwrap();
        let node = NodeConf { name: "n2".to_owned(), ..node.clone() };
        let second = joined_layout(&dir, &node, ca.fsid(), old);
        assert_eq!(renew(&second).await.unwrap(), std::slice::from_ref(&name));
        let after = ClientConf::load(&second.client_conf()).unwrap().load_identity().unwrap();
        assert_eq!(after.key().hash, key.hash);
        assert!(after.key().expires > key.expires);
        assert_eq!(
            cluster.read().await.unwrap().0.auth[&name].keys,
            [key],
            "the signer cannot know that it arrived"
        );
        own::record(&second, &cluster).await.unwrap();
        assert_eq!(cluster.read().await.unwrap().0.auth[&name].keys, [after.key()]);
        // A process that runs with the old one uses the new one from now on.
        assert!(before.renew(&after));
        assert_eq!(before.key(), after.key());
        assert_eq!(renew(&second).await.unwrap(), []);
    });
}

#[test]
fn a_cluster_of_cairn_up_renews_its_certificates_itself() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path().join("cluster"));
    let then = SystemTime::now() - Duration::from_secs(2 * 366 * 86_400);
    let plan = ClusterPlan { fsid: Fsid([3; 16]), now: then, mons: 1, osds: 1, osd_bytes: 1, seed: 5 };
    create_cluster(&layout, &plan, |_| Ok::<_, cairn_conf::CreateError>(())).unwrap();
    let load = || ClientConf::load(&layout.client_conf()).unwrap().load_identity().unwrap();
    let before = load();
    let client = name("client.admin");
    let auth = BTreeMap::from([(client.clone(), AuthEntity::new(before.key(), Rights::Operator))]).into();
    let genesis = Genesis { fsid: plan.fsid, now: Timestamp(0), mons: BTreeMap::new(), auth };
    let cluster = Cluster(Arc::new(Mutex::new(ClusterState::new(genesis))), Arc::default());

    let renewed = renew_here(&layout).unwrap();
    assert_eq!(renewed, [client.clone(), name("mon.a"), name("osd.0"), name("mgr.a")]);
    assert_eq!(renew_here(&layout).unwrap(), []);
    let after = load().key();
    assert!(after.hash == before.key().hash && after.expires > before.key().expires);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        for _ in 0..2 {
            own::record(&layout, &cluster).await.unwrap();
            assert_eq!(cluster.read().await.unwrap().0.auth[&client].keys, [after]);
        }
    });
}

#[test]
fn the_authority_is_replaced_while_machines_use_it() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        let token = invite(&layout, node.authority, Duration::from_secs(60)).unwrap();
        let client = name("client.n2");
        let joined = join(&token, "n2", std::slice::from_ref(&client)).await.unwrap();
        let node = NodeConf { name: "n2".to_owned(), ..node.clone() };
        let second = joined_layout(&dir, &node, joined.fsid, joined.credentials[&client].clone());
        let trusted = |layout: &Layout| std::fs::read_to_string(layout.ca_cert()).unwrap();
        let old = trusted(&second);

        let new = read_ca(&layout).unwrap().successor(SystemTime::now()).unwrap();
        replace_ca(&layout, &new).unwrap();
        for (machine, client) in [(&layout, name("client.n1")), (&second, client)] {
            assert_eq!(renew(machine).await.unwrap(), [client]);
            assert_eq!(renew(machine).await.unwrap(), [], "it has a new one");
        }
        assert_eq!(trusted(&second), format!("{}{old}", trusted(&layout).replace(&old, "")));

        replace_ca(&layout, &read_ca(&layout).unwrap().without_predecessors()).unwrap();
        assert_eq!(renew(&second).await.unwrap(), []);
        assert!(trusted(&second) == trusted(&layout) && !trusted(&second).contains(&old));
        credentials(&second, &name("osd.3")).await.unwrap();
    });
}

#[test]
fn a_renewal_does_not_undo_the_replacement_of_the_authority() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    serving(&layout, cluster, async {
        let token = invite(&layout, node.authority, Duration::from_secs(60)).unwrap();
        let client = name("client.n2");
        let joined = join(&token, "n2", std::slice::from_ref(&client)).await.unwrap();
        let node = NodeConf { name: "n2".to_owned(), ..node.clone() };
        let second = joined_layout(&dir, &node, joined.fsid, joined.credentials[&client].clone());
        // It has the new key, and gets an answer from before.
        std::fs::create_dir_all(second.ca_key().parent().unwrap()).unwrap();
        replace_ca(&second, &read_ca(&layout).unwrap().successor(SystemTime::now()).unwrap()).unwrap();
        renew(&second).await.unwrap();
        read_ca(&second).expect("its key belongs to its certificate");
    });
}

#[test]
fn a_join_string_of_another_cluster_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let ((layout, node, cluster), (other, ..)) = (first(&dir, 1), first(&dir, 2));
    let token = invite(&other, node.authority, Duration::from_secs(60)).unwrap();
    serving(&layout, cluster, async {
        let error = join(&token, "n2", &[name("client.n2")]).await.unwrap_err();
        assert!(matches!(error, NodeError::OtherCluster { .. }), "{error}");
    });
}

/// Relays conversations with the authority, and appends a CA certificate to those that come before TLS.
async fn relay(listener: tokio::net::TcpListener, authority: SocketAddr, ca_pem: &str) {
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        let mut far = tokio::net::TcpStream::connect(authority).await.unwrap();
        far.write_u8(near.read_u8().await.unwrap()).await.unwrap();
        let mut first = receive(&mut far).await.unwrap();
        first.extend_from_slice(ca_pem.as_bytes());
        send(&mut near, &first).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
    }
}

#[test]
fn only_the_authority_itself_tells_whom_to_trust() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    let foreign = ClusterCa::create(Fsid([1; 16]), SystemTime::now()).unwrap();
    let own = read_ca(&layout).unwrap();
    serving(&layout, cluster, async {
        let listener = tokio::net::TcpListener::bind((HERE, 0)).await.unwrap();
        let between = listener.local_addr().unwrap();
        let test = async {
            let mut token = invite(&layout, node.authority, Duration::from_secs(60)).unwrap();
            token.addresses = vec![between];
            let client = name("client.n2");
            let joined = join(&token, "n2", std::slice::from_ref(&client)).await.unwrap();
            let credentials = joined.credentials[&client].clone();
            assert_eq!(credentials.ca_pem, own.certificate_pem());
            let node = NodeConf { name: "n2".to_owned(), authority: between.into(), ..node.clone() };
            let second = joined_layout(&dir, &node, joined.fsid, credentials);
            assert_eq!(renew(&second).await.unwrap(), []);
            assert_eq!(std::fs::read_to_string(second.ca_cert()).unwrap(), own.certificate_pem());
        };
        tokio::select! {
            () = relay(listener, node.authority.first, foreign.certificate_pem()) => {}
            () = test => {}
        }
    });
}
