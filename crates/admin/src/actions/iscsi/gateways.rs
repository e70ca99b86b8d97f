//! The addresses on which machines serve iSCSI.

use super::{change, spare_sessions};
use crate::actions::prelude::*;
use crate::document::iscsi::Iscsi;
use cairn_mon_api::iscsi::{IscsiCommand, IscsiMap, IscsiStatus, PORT};
use cairn_types::HostName;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

type Portals = BTreeMap<HostName, Vec<SocketAddr>>;

fn parse_portal(text: &str) -> Result<(HostName, SocketAddr), String> {
    let wrong = || "must be MACHINE=ADDRESS or MACHINE=ADDRESS:PORT, such as n1=10.0.5.1".to_owned();
    let (machine, address) = text.split_once('=').ok_or_else(wrong)?;
    let with_port =
        address.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT)).or_else(|_| address.parse());
    Ok((machine.parse().map_err(|_| wrong())?, with_port.map_err(|_| wrong())?))
}

/// Let machines serve iSCSI on these addresses; the traffic is not encrypted
///
/// Each named machine gets exactly the given addresses. Other machines keep theirs.
#[derive(clap::Args)]
pub struct Enable {
    /// A machine and one of its addresses, such as n1=10.0.5.1; the port is 3260 unless it is given
    #[arg(required = true, value_name = "MACHINE=ADDRESS", value_parser = parse_portal)]
    portals: Vec<(HostName, SocketAddr)>,
}

impl Action for Enable {
    const COMMAND: &str = "iscsi enable";
    const RIGHT: &str = SETTINGS;
    type Output = Iscsi;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (before, mut portals) = (admin.mon().iscsi().await?.map, Portals::new());
        for (machine, address) in &self.portals {
            portals.entry(machine.clone()).or_default().push(*address);
        }
        let mut status = add_portals(admin, &before, &portals).await?;
        let mut closed = String::new();
        for (machine, wanted) in &portals {
            for address in before.portals.get(machine).into_iter().flatten().filter(|it| !wanted.contains(it))
            {
                closed += &format!(" {machine} no longer listens on {address}, which was not named.");
            }
        }
        if !closed.is_empty() {
            status = change(admin, IscsiCommand::SetPortals(portals), |_| true).await?;
        }
        let machines = text::counted(status.map.portals.len() as u64, "machine");
        let mut text = format!("iSCSI is enabled on {machines}.{closed}");
        if status.map.portals.len() == 1 {
            text += " Targets fail over only with two or more.";
        }
        done(text, Iscsi::new(&status, &admin.mon().osd_map().await?))
    }
}

/// Lets machines listen on more addresses, or changes nothing. A machine without one that works would stop serving.
async fn add_portals(admin: &Admin, before: &IscsiMap, wanted: &Portals) -> anyhow::Result<IscsiStatus> {
    let (mut both, mut undo) = (wanted.clone(), Portals::new());
    for (machine, addresses) in &mut both {
        let known = before.portals.get(machine).cloned().unwrap_or_default();
        addresses.extend(known.iter().filter(|it| !wanted[machine].contains(it)));
        undo.insert(machine.clone(), known);
    }
    let have_answered = |status: &IscsiStatus| wanted.keys().all(|name| status.beacons.contains_key(name));
    let status = change(admin, IscsiCommand::SetPortals(both), have_answered).await?;
    for (machine, addresses) in wanted {
        let Some(beacon) = status.beacons.get(machine) else {
            progress::note(&format!("{machine} does not answer; it will listen when its mgr runs"));
            continue;
        };
        if let Some((address, fault)) =
            addresses.iter().find_map(|at| Some((at, beacon.portals.get(at)?.as_ref()?)))
        {
            admin.change(Request::Iscsi(IscsiCommand::SetPortals(undo))).await?;
            return Err(invalid(format!(
                "{machine} cannot listen on {address}: {fault}; nothing was changed; name an address of that machine, \
                 with a port that no other program uses"
            )));
        }
    }
    Ok(status)
}

/// Stop serving iSCSI on some machines, or on all; targets go to the others
#[derive(clap::Args)]
pub struct Disable {
    /// The machines [default: all]
    machines: Vec<HostName>,
    /// Also if no machine is left for initiators that are logged in
    #[arg(long)]
    force: bool,
}

impl Action for Disable {
    const COMMAND: &str = "iscsi disable";
    const RIGHT: &str = SETTINGS;
    type Output = Iscsi;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let before = admin.mon().iscsi().await?;
        let all = Vec::from_iter(before.map.portals.keys().cloned());
        let machines = if self.machines.is_empty() { &all } else { &self.machines };
        if !self.force && before.beacons.iter().all(|(name, it)| machines.contains(name) || !it.listens()) {
            for target in before.map.targets.keys() {
                spare_sessions(&before, target, "disable the last iSCSI gateway", |_| true)?;
            }
        }
        let served = |name: &HostName| machines.contains(name) && before.beacons.contains_key(name);
        let are_handed_over = |status: &IscsiStatus| {
            let mut owners = status.map.targets.values().map(|target| &target.ownership);
            owners.all(|it| it.session.is_none() || !it.owner.as_ref().is_some_and(served))
        };
        let portals = machines.iter().map(|name| (name.clone(), Vec::new())).collect();
        let status = change(admin, IscsiCommand::SetPortals(portals), are_handed_over).await?;
        let text = match status.map.portals.len() {
            0 => "iSCSI is disabled. Its targets and secrets stay.".to_owned(),
            _ if !status
                .map
                .portals
                .keys()
                .any(|name| status.beacons.get(name).is_some_and(|it| it.listens())) =>
            {
                "None of the remaining gateways listens, so no target is served; see `cairn iscsi ls`."
                    .to_owned()
            }
            count => format!("iSCSI is enabled on {}.", text::counted(count as u64, "machine")),
        };
        done(text, Iscsi::new(&status, &admin.mon().osd_map().await?))
    }
}
