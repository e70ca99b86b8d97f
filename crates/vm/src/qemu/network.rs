//! The ports through which guests reach the bridges of their machine.
//!
//! The kernel passes frames of a guest only while its port is in a set of nftables, and each entry there ends
//! by itself. So a guest is silent after the end of the machine's lease, even if this process hangs.

use super::announce::announce_from;
use super::fence::{self, ADMITTED, ARRIVING, Fence};
use super::netlink::{Change as Element, Nftables, learn};
use super::qmp::Qmp;
use crate::error::StartError;
use crate::host::devices::Devices;
use crate::program::{ProgramError, run};
use crate::run_dir::Start;
use cairn_core::Steady;
use cairn_ha::Incarnation;
use cairn_mon_api::hardware::{Mac, Net};
use serde_json::json;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

/// Beginning of the names of all ports.
pub const PREFIX: &str = "cvm";
/// Entries are renewed when they have less time left than this.
const RENEW_BEFORE: Duration = Duration::from_secs(1);
/// Time by which an entry ends early, so that a pause before the kernel counts does not make it end late.
const MARGIN_MIN: Duration = Duration::from_millis(50);
/// Time after which nothing is sent any more to the port of a guest that has not arrived.
const ARRIVAL_MAX: Duration = Duration::from_secs(24 * 3600);
/// Interval at which the fence is checked: a small part of the shortest lease.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A fence that is not restored in this time counts as missing.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(2);
/// Pauses between the announcements of a guest that is about to arrive. Its own ones follow.
const ANNOUNCEMENTS: [Duration; 3] = [Duration::from_millis(20), Duration::from_millis(60), Duration::ZERO];
/// Longest wait for QEMU to announce the guest.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Name of the port of a network card. Linux allows 15 bytes.
pub fn port(incarnation: Incarnation, index: usize) -> String {
    format!("{PREFIX}{}n{index}", incarnation.0 % 10_000_000_000)
}

/// The port of a network card.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Port {
    pub name: String,
    /// The bridge to which it belongs.
    pub bridge: String,
    /// Address of the guest's card.
    pub mac: Mac,
    /// The only VLAN that it reaches.
    pub vlan: Option<u16>,
}

impl Port {
    pub(crate) fn of(incarnation: Incarnation, slot: u8, net: &Net) -> Option<Port> {
        Some(Port {
            name: port(incarnation, slot.into()),
            bridge: net.bridge()?.clone(),
            mac: net.mac,
            vlan: net.vlan,
        })
    }
}

/// The ports of a VM.
pub fn ports(start: &Start) -> Vec<Port> {
    start.hardware.net_slots().filter_map(|(slot, net)| Port::of(start.incarnation, slot, net)).collect()
}

/// Connects ports to bridges. The guest is silent until [`PortSwitch::admit`]. QEMU has created the ports, and they
/// disappear with it.
pub async fn connect(ports: &[Port]) -> Result<(), ProgramError> {
    if ports.is_empty() {
        return Ok(());
    }
    fence::install().await?;
    attach(ports.iter().enumerate()).await
}

/// Puts ports into their bridges, with the right MTU. Each comes with its number among those of its VM. The fence must be
/// in place.
pub(crate) async fn attach(ports: impl Iterator<Item = (usize, &Port)>) -> Result<(), ProgramError> {
    let ports: Vec<(usize, &Port)> = ports.collect();
    // A bridge takes the lowest address and the lowest MTU of its ports as its own. They must not change with the guests.
    let mut links = String::new();
    for (at, Port { name, bridge, vlan, .. }) in &ports {
        let mtu = Devices::default().port_mtu(bridge).map(|mtu| format!("mtu {mtu}")).unwrap_or_default();
        // A new port is in the bridge's default VLAN.
        let state = if vlan.is_some() { "down" } else { "up" };
        links.extend(vlan.map(|_| leave(name)));
        links +=
            &format!("link set dev {name} address fe:00:00:00:00:{at:02x} {mtu} master {bridge} {state}\n");
    }
    ip(links).await?;
    for (_, Port { name, bridge, vlan, .. }) in ports {
        let Some(vlan) = vlan else { continue };
        if !Devices::default().filters_vlans(bridge) {
            let why = format!("VLAN {vlan} needs `ip link set {bridge} type bridge vlan_filtering 1`");
            return Err(ProgramError::Failed { program: "bridge", why });
        }
        let default = Devices::default().number(bridge, "bridge/default_pvid").filter(|vlan| *vlan != 0);
        let mut vlans = default.map(|vlan| format!("vlan del dev {name} vid {vlan}\n")).unwrap_or_default();
        vlans += &format!("vlan add dev {name} vid {vlan} pvid untagged\n");
        run("bridge", "iproute2", &["-batch", "-"], vlans).await?;
        ip(format!("link set dev {name} up\n")).await?;
    }
    Ok(())
}

/// Takes a port out of its bridge and its VLAN.
pub(crate) async fn detach(port: &Port) -> Result<(), ProgramError> {
    ip(leave(&port.name)).await
}

fn leave(port: &str) -> String {
    format!("link set dev {port} nomaster down\n")
}

async fn ip(commands: String) -> Result<(), ProgramError> {
    run("ip", "iproute2", &["-force", "-batch", "-"], commands).await
}

/// Keeps the fence in place, and reports when that fails, with the reason, and when it works again.
pub(crate) async fn keep_fenced(report: impl Fn(Result<(), String>)) {
    let (mut fence, mut known) = (Fence::default(), Ok(()));
    let mut found = |now: Result<(), String>| {
        if now != known {
            known.clone_from(&now);
            report(now);
        }
    };
    loop {
        sleep(CHECK_INTERVAL).await;
        let mut repair = std::pin::pin!(fence.repair());
        let repaired = match timeout(REPAIR_TIMEOUT, &mut repair).await {
            Ok(repaired) => repaired,
            Err(_) => {
                found(Err("nft does not answer".to_owned()));
                repair.await
            }
        };
        found(repaired.map_err(|error| error.to_string()));
    }
}

/// Prepares the port of a network card for a guest that is to arrive: frames for it wait there while it stands still.
/// The guest can send nothing.
pub async fn expect(ports: &[Port]) -> Result<(), StartError> {
    if ports.is_empty() {
        return Ok(());
    }
    connect(ports).await?;
    let arriving: Vec<Element<'_>> = ports.iter().map(|port| Element::Add(&port.name, ARRIVAL_MAX)).collect();
    Nftables::open().and_then(|nftables| nftables.change(ARRIVING, &arriving)).map_err(StartError::Network)
}

/// Has all switches send the frames for a guest to this machine from now on. It stands still on the other one.
pub async fn attract(ports: &[Port]) {
    for port in ports {
        // The bridge of this machine learns nothing from frames that leave it.
        if let Err(error) = learn(&port.name, port.mac) {
            tracing::warn!(%error, port = port.name, "frames for the guest may get lost");
        }
    }
    for pause in ANNOUNCEMENTS {
        // The bridge would send it in its own VLAN. QEMU's announcement follows when the guest runs.
        for port in ports.iter().filter(|port| port.vlan.is_none()) {
            if let Err(error) = announce_from(&port.bridge, port.mac) {
                tracing::warn!(%error, bridge = port.bridge, "cannot announce the guest");
            }
        }
        sleep(pause).await;
    }
}

enum Change {
    Ports(Vec<String>),
    Admit(Steady),
    Silence,
    /// Answers when all earlier changes have taken effect.
    Settle(oneshot::Sender<()>),
    Announce(Arc<Qmp>),
}

/// Decides whether the ports of a VM pass frames. Changes take effect in their order.
#[derive(Debug)]
pub struct PortSwitch(mpsc::UnboundedSender<Change>);

impl PortSwitch {
    /// Takes charge of these ports. Must be called within a tokio runtime.
    pub fn new(ports: Vec<String>) -> Self {
        let (changes, received) = mpsc::unbounded_channel();
        tokio::spawn(keep(ports, received));
        PortSwitch(changes)
    }

    fn tell(&self, change: Change) {
        // The task lives as long as this handle.
        let _ = self.0.send(change);
    }

    /// Takes charge of other ports instead.
    pub fn set_ports(&self, ports: &[Port]) {
        self.tell(Change::Ports(ports.iter().map(|port| port.name.clone()).collect()));
    }

    /// Lets frames pass until then.
    pub fn admit(&self, until: Steady) {
        self.tell(Change::Admit(until));
    }

    /// Returns when all earlier changes have taken effect.
    pub fn settled(&self) -> impl Future<Output = ()> + use<> {
        let (done, settled) = oneshot::channel();
        self.tell(Change::Settle(done));
        async move { drop(settled.await) }
    }

    /// Lets nothing pass any more.
    pub fn silence(&self) {
        self.tell(Change::Silence);
    }

    /// Has the guest's network cards tell all switches where they are.
    pub fn announce(&self, qmp: Arc<Qmp>) {
        self.tell(Change::Announce(qmp));
    }
}

async fn keep(names: Vec<String>, mut changes: mpsc::UnboundedReceiver<Change>) {
    let mut ports = Admission { names, fence: Fence::default() };
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_failed = false;
    // Until when the guest may use the network, and until when the kernel lets it.
    let (mut wanted, mut entered) = (Steady(0), Steady(0));
    loop {
        let renewal = (wanted > entered).then(|| Steady(entered.0.saturating_sub(micros(RENEW_BEFORE))));
        let change = tokio::select! {
            change = changes.recv() => match change {
                Some(change) => Some(change),
                None => return,
            },
            () = cairn_net::clock::sleep_until(renewal) => None,
            _ = checks.tick(), if !ports.names.is_empty() && wanted > cairn_net::clock::now().steady => {
                // A table that was restored has no entries.
                if has_failed || !ports.are_admitted() {
                    entered = Steady(0);
                }
                None
            }
        };
        match change {
            Some(Change::Ports(names)) => (ports.names, entered) = (names, Steady(0)),
            Some(Change::Admit(until)) => wanted = until,
            Some(Change::Silence) => {
                (wanted, entered) = (Steady(0), Steady(0));
                ports.silence();
            }
            Some(Change::Settle(done)) => drop(done.send(())),
            // It may take long if QEMU waits for a disk.
            Some(Change::Announce(qmp)) => drop(tokio::spawn(announce(qmp))),
            None => {}
        }
        let now = cairn_net::clock::now().steady;
        if wanted > entered && entered <= now + RENEW_BEFORE {
            let admitted = ports.admit(wanted);
            if !has_failed && let Err(error) = &admitted {
                tracing::warn!("cannot admit the guest to its network: {error}; retrying");
            }
            // The next check tries again.
            (entered, has_failed) = (wanted, admitted.is_err());
        }
    }
}

async fn announce(qmp: Arc<Qmp>) {
    let often = json!({"initial": 50, "max": 550, "rounds": 5, "step": 100});
    match timeout(ANNOUNCE_TIMEOUT, qmp.execute("announce-self", often)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot announce the guest"),
        Err(_) => tracing::warn!("cannot announce the guest: QEMU does not answer"),
    }
}

fn micros(length: Duration) -> u64 {
    length.as_micros() as u64
}

/// The ports of a VM in the set of those that pass frames.
struct Admission {
    names: Vec<String>,
    fence: Fence,
}

impl Admission {
    fn are_admitted(&mut self) -> bool {
        self.fence
            .nftables()
            .is_ok_and(|nftables| self.names.iter().all(|port| nftables.contains(ADMITTED, port)))
    }

    /// Lets frames pass until then or a little less.
    fn admit(&mut self, until: Steady) -> io::Result<()> {
        let mut margin = MARGIN_MIN;
        loop {
            let begun = cairn_net::clock::now().steady;
            let left = until.since(begun).saturating_sub(margin);
            // To the kernel, 0 ms means for ever.
            if left.as_millis() == 0 {
                self.silence();
                return Ok(());
            }
            // The kernel does not change the time of an entry that exists.
            self.change(|port| {
                vec![Element::Add(port, left), Element::Remove(port), Element::Add(port, left)]
            })?;
            // This process or the machine may have paused before the kernel counted.
            let took = cairn_net::clock::now().steady.since(begun);
            if took <= margin {
                return Ok(());
            }
            margin = 2 * took;
        }
    }

    fn silence(&mut self) {
        // Removing an entry that does not exist would fail.
        let silenced = self.change(|port| vec![Element::Add(port, RENEW_BEFORE), Element::Remove(port)]);
        if let Err(error) = silenced {
            tracing::error!("cannot silence the guest before the kernel does: {error}");
        }
    }

    fn change<'a>(&'a mut self, entries: impl Fn(&'a str) -> Vec<Element<'a>>) -> io::Result<()> {
        if self.names.is_empty() {
            return Ok(());
        }
        let nftables = self.fence.nftables()?;
        let entries: Vec<Element<'a>> = self.names.iter().map(String::as_str).flat_map(entries).collect();
        nftables.change(ADMITTED, &entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_ports_are_short_enough_for_linux() {
        assert_eq!(port(Incarnation(42), 1), "cvm42n1");
        assert!(port(Incarnation(u64::MAX), 7).len() <= 15);
    }
}
