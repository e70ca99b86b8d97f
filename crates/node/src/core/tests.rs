//! Tests of the supervisor under virtual time.

use super::*;
use cairn_core::kit::{Driver, Rng};
use std::collections::VecDeque;

fn name(text: &str) -> EntityName {
    text.parse().unwrap()
}

fn names(text: &str) -> BTreeSet<EntityName> {
    text.split_whitespace().map(name).collect()
}

fn runs(text: &str) -> Event {
    Event::Runs { name: name(text), is_taken_over: false }
}

fn ended(text: &str) -> Event {
    Event::Ended { name: name(text), why: format!("{text} was ended by signal 9"), by_operator: false }
}

const STOP: Event = Event::Stop { only_started: false };

/// A machine on which these daemons run.
fn machine(restart: Restart, daemons: &str) -> Driver<Supervisor> {
    let mut machine = Driver::new(Supervisor::new(restart));
    let started = machine.handle(Event::Want(names(daemons)));
    assert_eq!(started, names(daemons).into_iter().map(Effect::Start).collect::<Vec<_>>());
    for daemon in daemons.split_whitespace() {
        assert_eq!(machine.handle(runs(daemon)), []);
    }
    machine
}

fn state(machine: &Driver<Supervisor>, text: &str) -> State {
    machine.core.daemons()[&name(text)].state
}

#[test]
fn a_daemon_that_keeps_ending_is_started_after_growing_pauses() {
    let mut machine = machine(Restart::Always, "osd.0");
    let start = [Effect::Start(name("osd.0"))];
    assert_eq!(machine.handle(ended("osd.0")), start, "at once");
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        machine.handle(runs("osd.0"));
        assert_eq!(machine.handle(ended("osd.0")), []);
        assert_eq!(machine.sleep(Duration::from_millis(seconds * 1_000 - 1)), [], "{seconds} s");
        assert_eq!(machine.sleep(Duration::from_millis(1)), start, "{seconds} s");
    }
    let daemon = &machine.core.daemons()[&name("osd.0")];
    assert_eq!(daemon.failures, 9);
    assert_eq!(daemon.last_failure.as_ref().unwrap().1, "osd.0 was ended by signal 9");
    machine.handle(runs("osd.0"));
    machine.sleep(STABLE_AFTER);
    assert_eq!(machine.handle(ended("osd.0")), start, "it ran well for a while");
}

#[test]
fn an_osd_whose_disk_keeps_failing_is_soon_started_only_once_an_hour() {
    let mut machine = machine(Restart::Always, "osd.0");
    let failed = Event::Ended {
        name: name("osd.0"),
        why: format!("EIO; {}", cairn_store::DISK_FAULT),
        by_operator: false,
    };
    let start = [Effect::Start(name("osd.0"))];
    assert_eq!(machine.handle(failed.clone()), start);
    for seconds in [4, 16, 64, 256, 1_024, 3_600, 3_600] {
        machine.handle(runs("osd.0"));
        machine.sleep(10 * STABLE_AFTER);
        assert_eq!(machine.handle(failed.clone()), []);
        assert_eq!(machine.sleep(Duration::from_millis(seconds * 1_000 - 1)), [], "{seconds} s");
        assert_eq!(machine.sleep(Duration::from_millis(1)), start, "{seconds} s");
    }
}

#[test]
fn monitors_stop_last_and_who_does_not_stop_is_killed() {
    let mut machine = machine(Restart::Always, "mon.a osd.0 mgr.a");
    let [mon, osd, mgr] = ["mon.a", "osd.0", "mgr.a"].map(name);
    let asked = machine.handle(STOP);
    assert_eq!(asked.len(), 2);
    assert!(asked.contains(&Effect::Terminate(osd.clone())) && asked.contains(&Effect::Terminate(mgr)));
    assert_eq!(machine.handle(ended("mgr.a")), [], "the OSD still needs the monitor");
    assert_eq!(machine.sleep(STOP_TIMEOUT), [Effect::Kill(osd)]);
    assert_eq!(machine.handle(ended("osd.0")), [Effect::Terminate(mon)]);
    assert_eq!(machine.handle(ended("mon.a")), [Effect::AllStopped]);
    assert_eq!(state(&machine, "osd.0"), State::Stopped { is_killed: true });
    assert_eq!(state(&machine, "mon.a"), State::Stopped { is_killed: false });
    assert_eq!(machine.sleep(PAUSE_MAX), [], "nothing starts again");
}

#[test]
fn a_killed_daemon_that_stays_does_not_hold_up_the_others() {
    let mut machine = machine(Restart::Always, "mon.a osd.0");
    machine.handle(STOP);
    let effects = machine.sleep(STOP_TIMEOUT + KILL_TIMEOUT);
    assert_eq!(effects, [Effect::Kill(name("osd.0")), Effect::Terminate(name("mon.a"))]);
    assert_eq!(state(&machine, "osd.0"), State::Stuck);
    assert_eq!(machine.handle(ended("mon.a")), [Effect::AllStopped]);
}

#[test]
fn a_daemon_that_is_no_longer_wanted_stops_and_one_that_is_back_starts() {
    let mut machine = machine(Restart::Always, "osd.0 osd.1");
    assert_eq!(machine.handle(Event::Want(names("osd.1"))), [Effect::Terminate(name("osd.0"))]);
    assert_eq!(machine.handle(Event::Want(names("osd.0 osd.1"))), [], "it has not stopped yet");
    assert_eq!(machine.handle(ended("osd.0")), [Effect::Start(name("osd.0"))]);
    machine.handle(runs("osd.0"));
    machine.handle(Event::Want(names("osd.1")));
    assert_eq!(machine.handle(ended("osd.0")), []);
    assert_eq!(machine.core.daemons().len(), 1);
    assert_eq!(machine.handle(Event::Want(names("osd.0 osd.1"))), [Effect::Start(name("osd.0"))]);
}

#[test]
fn without_restarts_only_a_daemon_that_was_found_is_started_again_once() {
    let mut machine = machine(Restart::Never, "osd.0 osd.1");
    machine.handle(Event::Runs { name: name("osd.0"), is_taken_over: true });
    assert_eq!(machine.handle(ended("osd.1")), []);
    assert_eq!(machine.handle(ended("osd.0")), [Effect::Start(name("osd.0"))]);
    machine.handle(runs("osd.0"));
    assert_eq!(machine.handle(ended("osd.0")), []);
    assert_eq!(machine.handle(Event::Want(names("osd.0 osd.1"))), []);
    assert_eq!(state(&machine, "osd.0"), State::Stopped { is_killed: false });
}

#[test]
fn a_start_that_is_given_up_leaves_what_ran_before() {
    let mut machine = machine(Restart::Never, "mon.a osd.0");
    machine.handle(Event::Runs { name: name("mon.a"), is_taken_over: true });
    assert_eq!(machine.handle(Event::Stop { only_started: true }), [Effect::Terminate(name("osd.0"))]);
    assert_eq!(machine.handle(ended("osd.0")), [Effect::AllStopped]);
}

#[test]
fn a_daemon_that_an_operator_has_stopped_stays_so_until_it_is_wanted_anew() {
    let mut machine = machine(Restart::Always, "osd.0 osd.1");
    let by_operator = Event::Ended { name: name("osd.0"), why: String::new(), by_operator: true };
    assert_eq!(machine.handle(by_operator), []);
    assert_eq!(machine.sleep(PAUSE_MAX), []);
    assert_eq!(machine.handle(Event::Want(names("osd.0 osd.1"))), [Effect::Start(name("osd.0"))]);
}

/// Processes start, end, hang and survive signals at random. At the end all have stopped, and none was started twice.
#[test]
fn any_order_of_events_ends_with_a_stop() {
    const ALL: [&str; 4] = ["mon.a", "mgr.a", "osd.0", "osd.1"];
    for seed in 0..2_000 {
        let mut rng = Rng::new(seed);
        let mut machine = Driver::new(Supervisor::new(Restart::Always));
        let mut processes: BTreeSet<EntityName> = BTreeSet::new();
        let mut is_stopped = false;
        for step in 0..200 {
            let event = match rng.below(5) {
                _ if step == 150 => Some(STOP),
                0 => {
                    let wanted = ALL.iter().filter(|_| rng.permille(700)).copied().map(name);
                    Some(Event::Want(wanted.collect()))
                }
                1 | 2 => rng
                    .choose(&processes.iter().cloned().collect::<Vec<_>>())
                    .map(|name| Event::Runs { name: name.clone(), is_taken_over: false }),
                3 => rng.choose(&processes.iter().cloned().collect::<Vec<_>>()).cloned().map(|name| {
                    processes.remove(&name);
                    Event::Ended { name, why: String::new(), by_operator: false }
                }),
                _ => None,
            };
            let effects = match event {
                Some(event) => machine.handle(event),
                None => machine.sleep(Duration::from_millis(rng.below(12_000))),
            };
            let mut effects = VecDeque::from(effects);
            while let Some(effect) = effects.pop_front() {
                match effect {
                    Effect::Kill(name) => {
                        if processes.remove(&name) {
                            effects.extend(machine.handle(Event::Ended {
                                name,
                                why: String::new(),
                                by_operator: false,
                            }));
                        }
                    }
                    Effect::Start(name) => {
                        assert!(processes.insert(name.clone()), "seed {seed}: {name} was started twice");
                        assert!(step < 150, "seed {seed}: {name} was started after the stop");
                    }
                    Effect::Terminate(_) => {}
                    Effect::AllStopped => {
                        assert!(!is_stopped, "seed {seed}");
                        is_stopped = true;
                    }
                }
            }
        }
        machine.sleep(2 * (STOP_TIMEOUT + KILL_TIMEOUT));
        assert!(machine.core.daemons().values().all(|daemon| !daemon.is_alive()), "seed {seed}");
    }
}
