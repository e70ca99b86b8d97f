//! Plays hours of a cluster's life against the real state of the monitors.

use super::*;
use crate::core::tests::{failed_over, overview};
use cairn_core::kit::Rng;
use cairn_mon::service::{ClusterState, Draft, Genesis};
use cairn_mon_api::notices::{NOTICES_MAX, Secret};
use cairn_mon_api::{LeaderCommand, NoticeCommand, Reply, Request};
use cairn_types::{EntityAddr, Fsid, Health};

/// Time between two looks of a mgr.
const STEP_MS: u64 = 2_000;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

struct World {
    monitors: ClusterState,
    notifier: Notifier,
    now_ms: u64,
    overview: Overview,
    /// Targets that accept nothing.
    unreachable: Vec<&'static str>,
    /// Each message that a target has got, with the time in milliseconds.
    got: Vec<(u64, Message)>,
    attempts: u64,
}

impl World {
    fn new(targets: &[&str]) -> World {
        let genesis = Genesis {
            fsid: Fsid([1; 16]),
            now: Timestamp(0),
            mons: BTreeMap::new(),
            auth: Default::default(),
        };
        let mut world = World {
            monitors: ClusterState::new(genesis),
            notifier: Notifier::default(),
            now_ms: 0,
            overview: Overview { vms: cairn_ha::State::default(), ..overview(Health::default()) },
            unreachable: Vec::new(),
            got: Vec::new(),
            attempts: 0,
        };
        let addr = EntityAddr { socket: ([127, 0, 0, 1], 1).into(), nonce: 1 };
        world.ask(Request::Leader(LeaderCommand::MgrSeen { name: "a".to_owned(), addr }));
        for name in targets {
            let address =
                Address::Webhook { url: Secret(format!("https://{name}")), token: None, payload: None };
            world.ask(Request::Notice(NoticeCommand::Add { name: (*name).to_owned(), address }));
        }
        world
    }

    fn ask(&mut self, request: Request) -> Reply {
        let mut draft = Draft::new(&self.monitors, Timestamp(self.now_ms));
        let reply = draft.run(&request).unwrap();
        if let Some(transaction) = draft.finish() {
            self.monitors.apply(&transaction).unwrap();
        }
        reply
    }

    fn map(&self) -> NoticeMap {
        self.monitors.services.notices.clone()
    }

    /// Does what the driver does, again and again.
    fn run(&mut self, for_ms: u64) {
        let until = self.now_ms + for_ms;
        while self.now_ms < until {
            self.now_ms += STEP_MS;
            let now = Now { steady: Steady(self.now_ms * 1_000), wall: Timestamp(self.now_ms) };
            let (mgr, map) = ("a".to_owned(), self.map());
            let events = self.notifier.next_notice(now, &map, &self.overview);
            if !events.is_empty() {
                let record = NoticeCommand::Record { mgr: mgr.clone(), after: map.last_id, events };
                self.ask(Request::Notice(record));
            }
            for message in messages(now.wall, &self.map()) {
                let (mgr, name, id) = (mgr.clone(), message.target.clone(), message.id);
                self.attempts += 1;
                let outcome = if self.unreachable.contains(&name.as_str()) {
                    NoticeCommand::Failed { mgr, name, why: "connection refused".to_owned() }
                } else {
                    self.got.push((self.now_ms, message));
                    NoticeCommand::Sent { mgr, name, id }
                };
                self.ask(Request::Notice(outcome));
            }
        }
    }

    fn fail(&mut self, code: HealthCode, severity: Severity, count: u64) {
        let summary = format!("{count} of {code}");
        let check = HealthCheck { severity, summary, count, detail: Vec::new(), next_step: String::new() };
        self.overview.status.health.checks.insert(code, check);
    }

    /// What a target has been told, for those that are told.
    fn told(&self, target: &str) -> BTreeMap<HealthCode, Level> {
        let mut told = BTreeMap::new();
        let own = self.got.iter().filter(|(_, message)| message.target == target);
        for (_, _, event) in own.flat_map(|(_, message)| &message.events) {
            match event {
                NoticeEvent::Health { code, level: Some(level), .. } => drop(told.insert(*code, *level)),
                NoticeEvent::Health { code, level: None, .. } => drop(told.remove(code)),
                _ => {}
            }
        }
        told
    }
}

#[test]
fn a_problem_is_told_once_and_so_is_its_end() {
    let mut world = World::new(&["ops"]);
    world.fail(HealthCode::OsdDown, Severity::Warning, 1);
    world.run(30_000);
    world.overview.status.health = Health::default();
    world.run(HOUR_MS);
    assert_eq!(world.got, [], "it was a restart");

    world.fail(HealthCode::OsdDown, Severity::Warning, 1);
    world.run(20 * MINUTE_MS);
    let [(at, message)] = &world.got[..] else { panic!("{:?}", world.got) };
    assert!((60_000..70_000).contains(&(at - HOUR_MS - 30_000)), "{at}");
    assert!(matches!(&message.events[..], [(1, _, NoticeEvent::Health { code: HealthCode::OsdDown, .. })]));
    // A second one is news.
    world.fail(HealthCode::OsdDown, Severity::Warning, 2);
    world.run(20 * MINUTE_MS);
    assert_eq!(world.got.len(), 2);
    world.overview.status.health = Health::default();
    world.run(HOUR_MS);
    assert_eq!(world.got.len(), 3);
    assert_eq!(world.told("ops"), BTreeMap::new());
}

#[test]
fn an_error_is_told_within_seconds_with_all_that_fails_besides() {
    let mut world = World::new(&["ops"]);
    world.fail(HealthCode::PgAvailability, Severity::Error, 7);
    world.run(6_000);
    world.fail(HealthCode::NodeDown, Severity::Warning, 1);
    world.run(HOUR_MS);
    let [(at, message)] = &world.got[..] else { panic!("{:?}", world.got) };
    assert!(*at <= 14_000, "{at}");
    assert_eq!(message.events.len(), 2);
}

#[test]
fn flapping_health_makes_no_storm() {
    let mut world = World::new(&["ops"]);
    for _ in 0..24 * 20 {
        world.fail(HealthCode::OsdDown, Severity::Warning, 1);
        world.run(90_000);
        world.overview.status.health = Health::default();
        world.run(90_000);
    }
    assert_eq!(world.got.len(), 1, "one notice in a day");
    world.run(HOUR_MS);
    assert_eq!(world.got.len(), 2, "its end");
}

/// Whatever happens, each target knows the truth at the end, and nobody gets more than a few messages an hour.
#[test]
fn targets_know_the_truth_after_any_history() {
    let codes = [HealthCode::NodeDown, HealthCode::OsdDown, HealthCode::PgAvailability, HealthCode::PoolFull];
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut world = World::new(&["ops", "chat"]);
        for _ in 0..200 {
            let code = codes[rng.below(4) as usize];
            let severity = if rng.below(3) == 0 { Severity::Error } else { Severity::Warning };
            match rng.below(8) {
                0..=2 => drop(world.overview.status.health.checks.remove(&code)),
                3..=5 => world.fail(code, severity, 1 + rng.below(3)),
                // Another mgr becomes active.
                6 => world.notifier = Notifier::default(),
                _ if world.unreachable.is_empty() => world.unreachable.push("chat"),
                _ => world.unreachable.clear(),
            }
            world.run(STEP_MS * (1 + rng.below(150)));
        }
        world.unreachable.clear();
        world.run(3 * HOUR_MS);
        let level = |(code, check): (&HealthCode, &HealthCheck)| (*code, level(*code, check));
        let truth: BTreeMap<HealthCode, Level> =
            world.overview.status.health.checks.iter().map(level).collect();
        assert_eq!(world.map().told, truth, "seed {seed}");
        assert_eq!(world.told("ops"), truth, "seed {seed}");
        assert!(world.map().notices.is_empty(), "seed {seed}: all have everything");
        let own = |name: &str| {
            let own = world.got.iter().filter(|(_, message)| message.target == name);
            own.map(|(at, message)| (*at, message.id)).collect::<Vec<_>>()
        };
        assert!(own("ops").is_sorted_by(|a, b| a.1 < b.1), "seed {seed}: each notice comes once");
        for (at, _) in own("ops") {
            let soon = own("ops").iter().filter(|(other, _)| (at..at + HOUR_MS).contains(other)).count();
            assert!(soon <= 11, "seed {seed}: {soon} messages within an hour");
        }
    }
}

#[test]
fn the_failovers_of_a_machine_come_together_and_once() {
    let mut world = World::new(&["ops"]);
    world.overview.vms = failed_over(30);
    world.run(5 * MINUTE_MS);
    // Another mgr does not tell them again.
    world.notifier = Notifier::default();
    world.run(HOUR_MS);
    let [(_, message)] = &world.got[..] else { panic!("{} messages", world.got.len()) };
    assert_eq!(message.events.len(), 30);
    let (.., NoticeEvent::Failover { vm, node, took_ms, timeline, .. }) = &message.events[0] else {
        panic!()
    };
    assert_eq!((vm.to_string(), node.as_str(), *took_ms), ("web0".to_owned(), "n2", 4_500));
    let said: Vec<&str> = timeline.iter().map(|(_, what)| what.as_str()).collect();
    assert_eq!(said[0], "lost contact with n1");
    assert_eq!(said.last(), Some(&"it runs"));

    // What happened before there was anybody to tell is no news.
    let mut world = World::new(&[]);
    world.overview.vms = failed_over(1);
    world.run(MINUTE_MS);
    let address = Address::Webhook { url: Secret("https://ops".to_owned()), token: None, payload: None };
    world.ask(Request::Notice(NoticeCommand::Add { name: "ops".to_owned(), address }));
    world.run(HOUR_MS);
    assert_eq!(world.got, []);
}

#[test]
fn a_target_that_is_away_gets_everything_later_and_delays_nobody() {
    let mut world = World::new(&["ops", "chat"]);
    world.unreachable.push("chat");
    for count in 1..=5 {
        world.fail(HealthCode::NodeDown, Severity::Warning, count);
        world.run(HOUR_MS);
    }
    assert_eq!(world.got.len(), 5);
    assert!(world.attempts < 25, "{} attempts in five hours", world.attempts);
    let failure = world.map().targets.get("chat").unwrap().failure.clone().unwrap();
    assert_eq!(failure.why, "connection refused");
    world.unreachable.clear();
    world.run(HOUR_MS);
    let (_, message) = world.got.last().unwrap();
    assert_eq!((message.target.as_str(), message.events.len(), message.lost), ("chat", 5, 0));
    assert_eq!(world.told("chat"), world.told("ops"));

    // A test is sent at once, although the next attempt would be an hour away.
    world.unreachable.push("chat");
    for count in 6..26 {
        world.fail(HealthCode::NodeDown, Severity::Warning, count);
        world.run(HOUR_MS);
    }
    assert_eq!(world.map().notices.len(), NOTICES_MAX);
    world.unreachable.clear();
    let asked_by = "client.admin".parse().unwrap();
    world.ask(Request::Notice(NoticeCommand::Test { name: "chat".to_owned(), asked_by }));
    let before = world.got.len();
    world.run(STEP_MS);
    let [(_, message)] = &world.got[before..] else { panic!() };
    assert_eq!((message.events.len(), message.lost), (NOTICES_MAX, 5), "20 and the test");
    assert!(matches!(message.events.last(), Some((.., NoticeEvent::Test { .. }))));
}
