//! The node agent with real processes: it starts daemons again, and they outlive it.

use crate::harness::{Cluster, SOON, soon, tools};
use rustix::process::{Pid, Signal, getpriority_process, getsid, kill_process};
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

/// Time after which an agent would have started a daemon again.
const A_WHILE: Duration = Duration::from_secs(3);

/// Starts the agent, and waits until it has begun.
fn agent(cluster: &Cluster) -> Child {
    let child =
        cluster.command(&["node", "run"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    soon("the agent runs", || {
        cluster.pids().iter().any(|(name, pid)| name == "node" && *pid == Pid::from_child(&child))
    });
    child
}

fn end(mut agent: Child, signal: Signal) -> bool {
    kill_process(Pid::from_child(&agent), signal).unwrap();
    agent.wait().unwrap().success()
}

/// The daemons that run, without the agent.
fn daemons(cluster: &Cluster) -> Vec<(String, Pid)> {
    let mut alive = cluster.alive();
    alive.retain(|(name, _)| name != "node");
    alive.sort_by(|a, b| a.0.cmp(&b.0));
    alive
}

fn pid_of(cluster: &Cluster, name: &str) -> Option<Pid> {
    daemons(cluster).into_iter().find(|(is, _)| is == name).map(|(_, pid)| pid)
}

#[test]
fn a_monitor_has_priority_over_other_processes_if_it_may() {
    let cluster = Cluster::small("1GiB");
    let allowed: i32 = tools::succeed("nice", &["-n", "-10", "nice"]).trim().parse().unwrap();
    let priority = |name| getpriority_process(Some(pid_of(&cluster, name).unwrap())).unwrap();
    assert_eq!((priority("mon.a"), priority("osd.0")), (allowed, getpriority_process(None).unwrap()));
    let mon = pid_of(&cluster, "mon.a").unwrap();
    assert_eq!(getsid(Some(mon)), Ok(mon));
    if let Ok(autogroup) = std::fs::read_to_string(format!("/proc/{}/autogroup", mon.as_raw_nonzero()))
        && allowed < 0
    {
        assert!(autogroup.ends_with(&format!(" nice {allowed}\n")), "{autogroup}");
    }
}

#[test]
fn daemons_are_kept_running_and_outlive_their_agent() {
    let cluster = Cluster::small("1GiB");
    let before = daemons(&cluster);
    assert_eq!(before.len(), 3, "{before:?}");

    // Daemons that run already are taken over. One that is killed starts again.
    let first = agent(&cluster);
    cluster.refused(&["node", "run"], "is already running");
    cluster.refused(&["up", "--detach"], "the node agent");
    let osd = pid_of(&cluster, "osd.0").unwrap();
    kill_process(osd, Signal::KILL).unwrap();
    soon("the OSD is back", || pid_of(&cluster, "osd.0").is_some_and(|pid| pid != osd));
    let after = daemons(&cluster);
    assert_eq!((&after[0], &after[1]), (&before[0], &before[1]), "the others were left alone");

    // The agent is killed, or ends for an update. Its daemons run on, and the next one takes them over.
    assert!(!end(first, Signal::KILL));
    let second = agent(&cluster);
    sleep(A_WHILE);
    assert_eq!(daemons(&cluster), after);
    assert!(end(second, Signal::HUP));
    assert_eq!(daemons(&cluster), after);
    let third = agent(&cluster);

    // An operator's word counts more than the agent.
    cluster.ok(&["dev", "kill", "osd.0"]);
    sleep(A_WHILE);
    assert_eq!(pid_of(&cluster, "osd.0"), None);
    cluster.ok(&["dev", "start", "osd.0"]);
    cluster.wait_until_clean(SOON);

    assert!(end(third, Signal::TERM));
    assert_eq!(daemons(&cluster), []);
    assert!(cluster.pids().is_empty(), "{:?}", cluster.pids());

    // After a restart of the machine the agent starts everything. `down` ends the agent as well.
    let mut last = agent(&cluster);
    cluster.wait_until_clean(SOON);
    assert_eq!(cluster.json(&["down"])["stopped"].as_array().unwrap().len(), 3);
    assert!(last.wait().unwrap().success());
}

#[test]
fn the_service_reloads_within_its_process_and_asks_for_time_to_stop() {
    let cluster = Cluster::small("1GiB");
    cluster.ok(&["down"]);
    let socket = cluster.path("notify");
    let systemd = std::os::unix::net::UnixDatagram::bind(&socket).unwrap();
    let (sender, states) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut state = [0; 64];
        while systemd.recv(&mut state).is_ok_and(|len| sender.send(state[..len].to_vec()).is_ok()) {}
    });
    let told = |state: &str| soon(state, || states.try_iter().any(|told| told.starts_with(state.as_bytes())));
    let mut command = cluster.command(&["node", "run"]);
    command.env("CAIRN_ON_HANGUP", "exec").env("NOTIFY_SOCKET", &socket);
    let agent = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    told("READY=1");
    soon("all daemons run", || daemons(&cluster).len() == 3);
    let before = daemons(&cluster);

    kill_process(Pid::from_child(&agent), Signal::HUP).unwrap();
    told("READY=1");
    assert_eq!(daemons(&cluster), before);
    let osd = pid_of(&cluster, "osd.0").unwrap();
    kill_process(osd, Signal::KILL).unwrap();
    soon("the OSD is back", || pid_of(&cluster, "osd.0").is_some_and(|pid| pid != osd));
    soon("no zombie is left", || rustix::process::test_kill_process(osd).is_err());

    assert!(end(agent, Signal::TERM));
    told("EXTEND_TIMEOUT_USEC=");
    assert_eq!(daemons(&cluster), []);
}
