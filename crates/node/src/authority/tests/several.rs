//! Several signers, wrong clocks, and certificates that have expired.

use super::*;
use crate::authority::client::fetch_key;
use crate::authority::talk::{Who, ask};

const YEAR: Duration = Duration::from_secs(366 * 86_400);

fn conf(layout: &Layout) -> NodeConf {
    NodeConf::load(layout).unwrap().unwrap()
}

fn register(cluster: &Cluster, layout: &Layout) {
    cluster.ask(cairn_mon_api::Request::Node(registration(layout).unwrap())).unwrap();
}

/// Lists a client whose certificate was signed so many years ago.
async fn listed(
    first: &Layout,
    cluster: &Cluster,
    name: EntityName,
    rights: Rights,
    years: u32,
) -> Credentials {
    let credentials =
        read_ca(first).unwrap().issue(&name, Validity::from_now(SystemTime::now() - years * YEAR)).unwrap();
    let key = Identity::try_from(&credentials).unwrap().key();
    cluster.change(AuthCommand::Create { name, key, rights }).await.unwrap();
    credentials
}

/// The directory of machine `n`, which joined so many years ago.
async fn member(dir: &tempfile::TempDir, first: &Layout, cluster: &Cluster, n: u8, years: u32) -> Layout {
    let node =
        NodeConf { name: format!("n{n}"), address: machine(n), cluster_address: machine(n), ..conf(first) };
    let client = listed(first, cluster, node.client(), Rights::Machine, years).await;
    let layout = joined_layout(dir, &node, Fsid([1; 16]), client);
    register(cluster, &layout);
    layout
}

async fn serve(cluster: &Cluster, layout: &Layout) {
    tokio::spawn(Authority::bind(layout, cluster.clone(), Arc::default()).await.unwrap().unwrap().serve());
    register(cluster, layout);
}

#[test]
fn only_machines_with_a_monitor_get_the_key() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        let (second, fourth) =
            (member(&dir, &layout, &cluster, 2, 0).await, member(&dir, &layout, &cluster, 4, 0).await);
        credentials(&second, &name("mon.n2")).await.unwrap();
        assert_eq!(read_ca(&second).unwrap().key_pem(), read_ca(&layout).unwrap().key_pem());
        assert_eq!(conf(&second).authority.ips(), machine(2));

        let refused = fetch_key(&System, &fourth, &conf(&fourth), None).await.unwrap_err().to_string();
        assert!(refused.contains("n4 has no monitor"), "{refused}");
        let operator = listed(&layout, &cluster, name("client.anna"), Rights::Operator, 0).await;
        let (anna, other) =
            (Identity::try_from(&operator).unwrap(), own::identity(&System, &fourth).unwrap());
        for want in [Want::Key, Want::Invitation { lifetime_s: 60 }] {
            for who in [Who::Stranger(&operator.ca_pem), Who::Member(&anna), Who::Member(&other)] {
                let answer = ask(vec![node.authority.first], who, &Request::new("n2", want)).await;
                assert!(matches!(answer, Err(NodeError::Rejected(_))), "{answer:?}");
            }
        }
    });
}

#[test]
fn a_join_string_works_at_one_signer_and_an_outdated_key_signs_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        let (second, fourth) =
            (member(&dir, &layout, &cluster, 2, 0).await, member(&dir, &layout, &cluster, 4, 0).await);
        // A copy by hand is enough.
        std::fs::copy(layout.ca_key(), second.ca_key()).unwrap();
        serve(&cluster, &second).await;
        let other = conf(&second).authority;
        let token = invitation(&fourth, &conf(&fourth), YEAR).await.unwrap();
        join(&token, "n5", &[name("client.n5")]).await.unwrap();
        let token = JoinToken { addresses: vec![other.first], ..token };
        assert!(rejected(&token, "n6", &[name("client.n6")]).await.contains("was used already"));

        let new = read_ca(&second).unwrap().successor(SystemTime::now()).unwrap();
        key::store(&second, &new).unwrap();
        signers::remember(&fourth, &[node.authority, other]).unwrap();
        let osd = Identity::try_from(&credentials(&fourth, &name("osd.0")).await.unwrap()).unwrap();
        assert!(osd.is_issued_by(new.certificate_pem()).unwrap());
        fetch_key(&System, &second, &conf(&second), Some(node.authority)).await.unwrap();
        assert_eq!(read_ca(&second).unwrap().key_pem(), new.key_pem(), "it does not go back");
    });
}

#[test]
fn a_clock_that_disagrees_with_the_quorum_signs_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        let (token, names) = (invite(&layout, node.authority, YEAR).unwrap(), [name("client.n2")]);
        *cluster.1.lock().unwrap() = 2 * 3_600_000;
        assert!(rejected(&token, "n2", &names).await.contains("its clock and a monitor's differ by 2 h"));
        assert!(!cluster.read().await.unwrap().0.auth.contains_key(&names[0]));
        *cluster.1.lock().unwrap() = 0;
        join(&token, "n2", &names).await.unwrap();
    });
}

#[test]
fn an_expired_machine_is_renewed_unless_it_was_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, _, cluster) = first(&dir, 1);
    serving(&layout, cluster.clone(), async {
        let (kept, removed) =
            (member(&dir, &layout, &cluster, 4, 5).await, member(&dir, &layout, &cluster, 5, 5).await);
        kept.set_monitors(&[machine(9).at(1).first]).unwrap();
        assert_eq!(renew(&kept).await.unwrap(), [name("client.n4")]);
        assert!(own::due(&kept, None, cairn_net::clock::now().wall).unwrap().is_empty());
        assert_eq!(ClientConf::load(&kept.client_conf()).unwrap().monitors, [machine(1).at(1).first]);
        cluster.change(AuthCommand::Revoke { name: name("client.n5") }).await.unwrap();
        assert!(renew(&removed).await.unwrap_err().to_string().contains("was removed"));
    });
}

#[test]
fn a_signer_replaces_its_certificate_from_the_future() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, node, cluster) = first(&dir, 1);
    let files = ClientConf::load(&layout.client_conf()).unwrap().identity;
    let (key, validity) = (files.load().unwrap().public_key(), Validity::from_now(SystemTime::now() + YEAR));
    files.renew(&read_ca(&layout).unwrap().certify(&node.client(), &key, validity).unwrap()).unwrap();
    serving(&layout, cluster, async { assert_eq!(renew(&layout).await.unwrap(), [node.client()]) });
    assert!(own::are_valid(&System, &layout).unwrap());
}

#[test]
fn a_hypervisor_renews_only_its_newest_key() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, _, cluster) = first(&dir, 1);
    register(&cluster, &layout);
    let pool = cairn_mon_api::PoolCommand::Create {
        name: "vms".to_owned(),
        size: None,
        min_size: None,
        pg_num: Some(8),
        rule: None,
        application: String::new(),
    };
    cluster.ask(cairn_mon_api::Request::Pool(pool)).unwrap();
    serving(&layout, cluster.clone(), async {
        let (_, nodes) = cluster.members().await.unwrap();
        let extended =
            async |of: &Credentials| extend(&Identity::try_from(of).unwrap(), &of.ca_pem, &nodes).await;
        let pools = [(cairn_types::PoolId(1), cairn_types::PoolAccess::Write)].into();
        let east = name("client.east");
        let old = listed(&layout, &cluster, east.clone(), Rights::Hypervisor { pools }, 2).await;
        let new = Credentials { cert_pem: extended(&old).await.unwrap().cert_pem.unwrap(), ..old.clone() };
        assert_eq!(extended(&new).await.unwrap().cert_pem, None);
        assert_eq!(
            cluster.read().await.unwrap().0.auth[&east].keys,
            [Identity::try_from(&new).unwrap().key()]
        );

        let key = Identity::try_from(&credentials(&layout, &east).await.unwrap()).unwrap().key();
        cluster.change(AuthCommand::AddKey { name: east, key }).await.unwrap();
        for other in [old, listed(&layout, &cluster, name("client.anna"), Rights::Monitoring, 2).await] {
            assert!(extended(&other).await.unwrap_err().to_string().contains("may not renew"));
        }
    });
}

#[test]
fn an_expired_certificate_is_not_taken_for_one_of_the_next_ca() {
    let old = ClusterCa::create(Fsid([1; 16]), SystemTime::now()).unwrap();
    let new = old.successor(SystemTime::now()).unwrap();
    let expired = old.issue(&name("client.n1"), Validity::from_now(SystemTime::now() - 5 * YEAR)).unwrap();
    let expired = Identity::try_from(&expired).unwrap();
    assert_eq!([old, new].map(|ca| expired.is_issued_by(ca.certificate_pem()).unwrap()), [true, false]);
}

#[test]
fn a_signer_with_the_new_key_is_accepted_before_it_has_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, ..) = first(&dir, 1);
    let (old, now) = (read_ca(&layout).unwrap(), SystemTime::now());
    let new = old.successor(now).unwrap();
    key::store(&layout, &new).unwrap();
    for ca in [old, new.without_predecessors()] {
        let peer = Identity::try_from(&ca.issue(&name("mon.n2"), Validity::from_now(now)).unwrap()).unwrap();
        assert_eq!(
            peer.verify(&own::identity(&System, &layout).unwrap(), now).unwrap().name,
            name("client.n1")
        );
    }
}
