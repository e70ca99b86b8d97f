use super::*;
use crate::monitor::{decode_state, encode_state};
use crate::service::Draft;
use crate::service::nodes::tests::{cluster, name, put};
use crate::service::watch::{Due, Observe};
use cairn_core::Steady;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::iscsi::{Beacon, Lun, Served};
use cairn_mon_api::notices::Secret;
use cairn_mon_api::{NodeCommand, Request};
use cairn_types::{Digest, Fenced, Health, HealthCode, PgState, PoolId};

/// Three gateways that do at once what the map says.
struct Bench {
    state: ClusterState,
    watch: Watch,
    now: Steady,
    /// The gateways that run, and what each says of its targets.
    running: BTreeMap<HostName, Served>,
    redirects_at: Option<HostName>,
    pool: PgState,
}

fn portal(gateway: &HostName) -> SocketAddr {
    ([10, 0, 0, gateway.as_str().as_bytes()[1]], 3260).into()
}

fn lun(image: &str) -> Lun {
    let image = ImageId { pool: PoolId(1), name: image.into(), id: Some(image.into()) };
    Lun { image, identifier: [0; 16], binding: [0; 16], physical_4k: false }
}

fn allow(secret: &str) -> BTreeMap<String, Secrets> {
    [("iqn.a".into(), Secrets { initiator: Secret(secret.into()), target: Secret("of-the-target".into()) })]
        .into()
}

fn well() -> Served {
    Served { is_ready: true, ..Served::default() }
}

impl Bench {
    fn new(targets: usize) -> Bench {
        let running = BTreeMap::from(["n1", "n2", "n3"].map(|gateway| (name(gateway), well())));
        let (watch, now, redirects_at) = Default::default();
        let mut bench = Bench { state: cluster(), watch, now, running, redirects_at, pool: PgState::ACTIVE };
        for number in 1..=3 {
            bench.run(Request::Node(put(&format!("n{number}"), number))).unwrap();
        }
        let portals = bench.running.keys().map(|gateway| (gateway.clone(), vec![portal(gateway)])).collect();
        bench.command(IscsiCommand::SetPortals(portals)).unwrap();
        for name in (0..targets).map(|number| format!("t{number}")) {
            let edit = Edit { add: vec![lun(&name)], allow: allow("of-the-initiator"), ..Edit::default() };
            bench.command(IscsiCommand::Create { iqn: format!("iqn.{name}"), name, edit }).unwrap();
        }
        bench.pass(10);
        bench
    }

    fn run(&mut self, request: Request) -> Result<(), String> {
        let mut draft = Draft::new(&self.state, Timestamp(self.now.0 / 1_000));
        let reply = draft.run(&request).map(drop).map_err(|refusal| refusal.to_string());
        draft.finish().into_iter().for_each(|transaction| self.state.apply(&transaction).unwrap());
        reply
    }

    fn command(&mut self, command: IscsiCommand) -> Result<(), String> {
        self.run(Request::Iscsi(command))
    }

    fn map(&self) -> &IscsiMap {
        &self.state.services.iscsi
    }

    fn owners(&self) -> String {
        let owner = |target: &Target| target.ownership.owner.as_ref().map_or("-".into(), ToString::to_string);
        Vec::from_iter(self.map().targets.values().map(owner)).join(" ")
    }

    fn health(&self) -> Vec<HealthCode> {
        let mut health = Health::default();
        self.watch.check(&self.state, self.now, &mut health);
        health.checks.into_keys().collect()
    }

    fn follow(&mut self, gateway: HostName, served: &Served) {
        let map = self.map().clone();
        let mut beacon = Beacon { portals: [(portal(&gateway), None)].into(), ..Beacon::default() };
        beacon.ended = map.fenced.keys().copied().collect();
        beacon.redirected.extend((self.redirects_at.as_ref() == Some(&gateway)).then(|| "t0".to_owned()));
        for (name, target) in
            map.targets.iter().filter(|(_, it)| it.ownership.owner.as_ref() == Some(&gateway))
        {
            beacon.targets.insert(name.clone(), served.clone());
            let (name, term) = (name.clone(), target.ownership.term);
            let command = match target.ownership.session {
                None => IscsiCommand::Register { name, term, session: SessionId(term) },
                Some(session) if target.ownership.next.is_some() => {
                    IscsiCommand::Release { name, session, is_idle: true }
                }
                Some(_) => continue,
            };
            self.command(command).unwrap();
        }
        self.watch.beacon(&self.state, gateway, beacon, self.now);
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..2 * seconds {
            self.now = self.now.plus_ms(500);
            for (gateway, served) in self.running.clone() {
                self.follow(gateway, &served);
            }
            let digest =
                Digest { state_runs: [(PoolId(1), [(0, self.pool)].into())].into(), ..Digest::default() };
            let mut due = Due::default();
            self.watch.tick(&self.state, Some(&digest), self.now, &mut due);
            due.requests.into_iter().for_each(|request| self.run(request).unwrap());
        }
    }
}

#[test]
fn a_silent_owner_is_fenced_and_gets_its_share_back_later() {
    let mut bench = Bench::new(6);
    assert_eq!(bench.owners(), "n1 n2 n3 n1 n2 n3");
    let before = bench.map().targets["t0"].ownership.clone();
    bench.running.remove(&name("n1"));
    bench.pass(2);
    assert_eq!(bench.owners(), "n1 n2 n3 n1 n2 n3");
    bench.pass(1);
    assert_eq!(bench.owners(), "n2 n2 n3 n3 n2 n3");
    let fenced = Fenced::Session(before.session.unwrap());
    let lasts_days =
        |bench: &Bench| bench.state.osd_map().blocklist.get(&fenced).unwrap().until.0 / 86_400_000;
    assert!(lasts_days(&bench) > 1_000);
    let late = IscsiCommand::Register { name: "t0".into(), term: before.term, session: SessionId(999) };
    assert!(bench.command(late).unwrap_err().contains("another owner"));
    bench.pass(10);
    assert_eq!(bench.health(), [HealthCode::IscsiGateway]);

    bench.running.insert(name("n1"), well());
    bench.pass(50);
    assert_eq!((bench.owners().matches("n1").count(), lasts_days(&bench), bench.health()), (0, 0, vec![]));
    bench.pass(20);
    assert_eq!(["n1", "n2", "n3"].map(|gateway| bench.owners().matches(gateway).count()), [2; 3]);
    assert_eq!(bench.state.osd_map().blocklist.len(), 2, "a handover needs no fence");
}

#[test]
fn without_another_gateway_and_after_a_stall_of_the_leader_nobody_is_fenced() {
    let mut bench = Bench::new(3);
    let running = std::mem::take(&mut bench.running);
    bench.now = bench.now.plus_ms(20_000);
    bench.running.insert(name("n3"), well());
    bench.pass(1);
    bench.running = running;
    bench.pass(5);
    bench.running.clear();
    bench.pass(20);
    assert_eq!((bench.owners().as_str(), bench.map().fenced.len()), ("n1 n2 n3", 0));
    assert_eq!(bench.health(), [HealthCode::IscsiGateway, HealthCode::IscsiDown]);
}

#[test]
fn an_owner_that_half_works_loses_its_target() {
    let mut bench = Bench::new(1);
    bench.pool = PgState::PEERING;
    bench.pass(1);
    bench.running.insert(name("n1"), Served { stalled_ms: 20_000, ..well() });
    bench.pass(30);
    assert_eq!((bench.owners().as_str(), bench.health()), ("n1", vec![HealthCode::IscsiDown]));
    bench.pool = PgState::ACTIVE;
    bench.pass(7);
    assert_eq!(bench.owners(), "n2");

    bench.redirects_at = Some(name("n3"));
    bench.running.insert(name("n2"), Served { is_used: true, ..well() });
    bench.pass(100);
    assert_eq!(bench.owners(), "n2");
    bench.running.insert(name("n2"), well());
    bench.pass(6);
    assert_eq!(bench.owners(), "n3");
}

#[test]
fn a_removed_or_disabled_machine_hands_over() {
    let mut bench = Bench::new(3);
    bench.command(IscsiCommand::SetPortals([(name("n1"), Vec::new())].into())).unwrap();
    bench.pass(2);
    assert_eq!((bench.owners().as_str(), bench.state.osd_map().blocklist.len()), ("n2 n2 n3", 0));
    bench.running.remove(&name("n3"));
    bench.run(Request::Node(NodeCommand::Remove { name: name("n3") })).unwrap();
    bench.pass(12);
    assert_eq!((bench.owners().as_str(), bench.health()), ("n2 n2 n2", vec![]));
}

#[test]
fn edits_keep_secrets_and_numbers_and_are_stored() {
    let mut bench = Bench::new(2);
    let mut edit = |edit| bench.command(IscsiCommand::Edit { name: "t0".into(), edit });
    assert!(
        edit(Edit { add: vec![lun("t1")], ..Edit::default() }).unwrap_err().contains("target t1 already")
    );
    assert!(
        edit(Edit { allow: allow("with ' a quote"), ..Edit::default() }).unwrap_err().contains("CHAP secret")
    );
    edit(Edit { add: vec![lun("new")], remove: vec![0], allow: allow("another-secret"), deny: vec![] })
        .unwrap();
    assert_eq!(Vec::from_iter(bench.map().targets["t0"].luns.keys()), [&1]);
    assert_eq!(bench.map().initiators["iqn.a"].initiator.0, "of-the-initiator");
    assert!(bench.watch.status(bench.map(), bench.now).map.initiators.is_empty());
    assert_eq!(decode_state(&encode_state(&bench.state)).unwrap(), bench.state);
    let backup = bench.state.backup().services.iscsi;
    assert_eq!((&backup.initiators, backup.targets["t0"].ownership.term), (&bench.map().initiators, 0));
    for name in ["t0", "t1"] {
        bench.command(IscsiCommand::Remove { name: name.into() }).unwrap();
    }
    assert!(bench.map().initiators.is_empty());
}
