//! Keeps clusters that run at the same time off each other's ports.
//!
//! A port looks free until its daemon has started, and whenever that is down. But cairn chooses only ports that are also
//! free for UDP, which its daemons do not use. So a UDP socket reserves one.

use super::tools;
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// Runs `cairn up` for the directory `dir`, and reserves its ports before another test can choose any.
pub fn up(command: &mut Command, dir: &Path) -> (Output, Vec<UdpSocket>) {
    let turn = File::open(env!("CARGO_BIN_EXE_cairn")).unwrap();
    turn.lock().unwrap();
    std::thread::scope(|scope| {
        let running = scope.spawn(|| tools::output(command).unwrap());
        // The directory gets its name when it is complete.
        while !dir.exists() && !running.is_finished() {
            std::thread::sleep(Duration::from_millis(10));
        }
        let reserved = reserve(dir);
        drop(turn);
        (running.join().unwrap(), reserved)
    })
}

/// Reserves the ports in the daemons' configuration files, except those that are reserved already.
pub fn reserve(dir: &Path) -> Vec<UdpSocket> {
    let daemons = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let texts: String = daemons
        .filter_map(|daemon| std::fs::read_to_string(daemon.path().join("daemon.toml")).ok())
        .collect();
    let ports = texts.split("127.0.0.1:").skip(1).filter_map(|rest| rest.split('"').next()?.parse().ok());
    ports.filter_map(|port: u16| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()).collect()
}

#[test]
fn the_ports_of_a_stopped_cluster_are_not_chosen_again() {
    let cluster = super::Cluster::small("64MiB");
    cluster.ok(&["down"]);
    let layout = cairn_conf::Layout::new(cluster.path(".cairn"));
    let daemons = layout.daemons().unwrap();
    assert_eq!(daemons.len(), 3);
    for name in daemons {
        let taken = cairn_conf::DaemonConf::load(&layout.daemon_conf(&name)).unwrap().listen;
        // The search begins at port 10,000 plus the seed.
        let chosen = cairn_conf::free_ports(taken.first.ip().into(), 1, (taken.port() - 10_000).into());
        assert_ne!(chosen.unwrap(), [taken], "{name}");
    }
}
