//! The machine under the guests. Its owner reloads firewalls, restarts networks and removes packages at any time, so the node
//! agent keeps checking it, and repairs what belongs to cairn.

pub(crate) mod cpu_choice;
pub(crate) mod devices;
pub(crate) mod firewall;
mod ports;
pub(crate) mod probe;
pub(crate) mod processor;

use crate::qemu::command::Accelerator;
use crate::run_dir::RunDir;
use cairn_conf::Layout;
use cairn_ha::{Host, Incarnation, Note};
use devices::Devices;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Interval of repairs: a small part of the shortest lease.
const REPAIR_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which files and links are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The firewall is read at every so many checks, since that takes a program.
const CHECKS_PER_FIREWALL: u64 = 10;

/// The newest findings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// What the machine offers; `None` until the first check is complete.
    pub host: Option<Host>,
    /// Its bridges at that check.
    pub bridges: BTreeSet<String>,
    /// What cannot be repaired in the network of each guest.
    pub faults: BTreeMap<Incarnation, Note>,
}

/// The network bridges of this machine.
pub fn bridges() -> BTreeSet<String> {
    Devices::default().bridges()
}

/// Checks and repairs the machine until nobody receives the findings. That takes a thread, since sysfs may block, and the
/// lease must not wait.
pub fn reconcile(layout: &Layout, findings: watch::Sender<Findings>) -> io::Result<()> {
    let mut ports = ports::Ports::new(RunDir::parent(layout));
    let run = async move {
        let repair = async {
            loop {
                let faults = ports.repair().await;
                update(&findings, |findings| findings.faults = faults);
                sleep(REPAIR_INTERVAL).await;
            }
        };
        tokio::select! {
            () = findings.closed() => {}
            () = repair => {}
            () = check(&findings) => {}
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    std::thread::Builder::new().name("vm-host".to_owned()).spawn(move || runtime.block_on(run)).map(drop)
}

fn update(findings: &watch::Sender<Findings>, change: impl FnOnce(&mut Findings)) {
    findings.send_if_modified(|findings| {
        let before = findings.clone();
        change(findings);
        *findings != before
    });
}

async fn check(findings: &watch::Sender<Findings>) {
    let (devices, mut probe, mut blocked) = (Devices::default(), probe::Probe::default(), BTreeMap::new());
    for round in 0..u64::MAX {
        let (features, bridges) = (probe.features().await, devices.bridges());
        if round % CHECKS_PER_FIREWALL == 0 {
            blocked = firewall::blocked(&bridges).await;
        }
        let fault = |bridge: &String| {
            let fault = if !devices.has_link(bridge) {
                format!("bridge {bridge} has no link")
            } else {
                blocked.get(bridge)?.fault(bridge)
            };
            Some((bridge.clone(), Note::new(&fault)))
        };
        let bridge_faults = bridges.iter().filter_map(fault).collect();
        let host = Host { features, emulates: Accelerator::select().is_fallback(), bridge_faults };
        update(findings, |findings| (findings.host, findings.bridges) = (Some(host), bridges));
        sleep(CHECK_INTERVAL).await;
    }
}
