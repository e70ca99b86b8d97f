//! What two VMs must not share: UUID, MAC addresses and static addresses.

use super::heads::Head;
use super::subject::{name_of, vm_named};
use crate::io::{AdminIo, ClientIo, MonIo};
use crate::{progress, sentence};
use anyhow::ensure;
use cairn_ha::VmName;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Hold, Link, Mac};
use cairn_types::Fsid;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

/// VMs that are read at a time.
const SEARCH_WIDTH: usize = 16;

/// An address that a VM uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Claim {
    Mac(Mac),
    Ip(IpAddr),
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Mac(mac) => write!(f, "MAC address {mac}"),
            Claim::Ip(ip) => write!(f, "address {ip}"),
        }
    }
}

/// A template has none, since it never runs.
pub fn claims(hardware: &Hardware) -> BTreeSet<Claim> {
    let nets = hardware.nets.iter().filter(|_| hardware.hold != Some(Hold::Template));
    let addresses = |mac| hardware.guest.init.iter().flat_map(move |init| init.addresses_of(mac));
    nets.flat_map(|net| addresses(net.mac).map(|it| Claim::Ip(it.ip)).chain([Claim::Mac(net.mac)])).collect()
}

/// Fails if another VM has one of these addresses, now or after its next start. With `force` it only warns.
pub async fn check(
    admin: &impl AdminIo,
    vm: &VmName,
    wanted: &BTreeSet<Claim>,
    force: bool,
) -> anyhow::Result<()> {
    if wanted.is_empty() {
        return Ok(());
    }
    let others = admin.mon().vm_outlines().await?.into_iter().map(|it| it.name).filter(|name| name != vm);
    let read = stream::iter(others).map(async |name| vm_named(admin, &name).await.map(|whole| (name, whole)));
    let mut read = Box::pin(read.buffered(SEARCH_WIDTH));
    while let Some((name, whole)) = read.try_next().await? {
        let used = whole.iter().flat_map(|it| [&it.hardware, it.current()]).flat_map(claims).collect();
        let shared: Vec<String> = wanted.intersection(&used).map(ToString::to_string).collect();
        if !shared.is_empty() {
            let may_know = admin.require("/vms", Some(&name.to_string())).is_ok();
            let (other, shared) =
                (if may_know { format!("VM {name}") } else { "another VM".into() }, shared.join(" and "));
            ensure!(
                force,
                "VM {vm} would have the same {shared} as {other}: change one of them, or add --force"
            );
            progress::note(&format!(
                "VM {vm} has the same {shared} as {other}: do not run both in one network"
            ));
        }
    }
    Ok(())
}

/// Snapshots, backups and mirrors are found by the UUID, so not even `--force` lets two VMs have one.
pub async fn is_uuid_taken(admin: &impl AdminIo, uuid: u128) -> anyhow::Result<bool> {
    // A fault in another pool must not cost a restore. A mirror that is missed here is spared later, as a twin.
    let heads = Head::all(admin.client().await?).await.unwrap_or_else(|error| {
        progress::note(&format!("cannot look for a mirror of the VM: {}", sentence(&error)));
        Vec::new()
    });
    Ok(name_of(admin, uuid).await?.is_some() || heads.iter().any(|(_, head)| head.uuid == uuid))
}

pub fn new_uuid(client: &impl ClientIo) -> u128 {
    let random = u128::from(client.random()) << 64 | u128::from(client.random());
    u128::from_le_bytes(Fsid::from_random(random.to_le_bytes()).0)
}

/// Tells the guest that its disks were set back or copied.
pub fn renew_generation(client: &impl ClientIo, hardware: &mut Hardware) {
    hardware.generation_id = hardware.generation_id.map(|_| new_uuid(client));
}

/// Gives a copy new MAC addresses. Returns the settings that it loses, in words. Its gateways stay for new addresses.
pub fn renew_addresses(client: &impl ClientIo, hardware: &mut Hardware) -> Vec<String> {
    let addresses = hardware.guest.init.iter_mut().flat_map(|init| init.addresses.drain(..));
    let mut lost: Vec<String> = addresses.map(|(_, address)| format!("static address {address}")).collect();
    lost.extend(hardware.firewall.sources.drain(..).map(|network| format!("allowed source {network}")));
    for net in &mut hardware.nets {
        let old = std::mem::replace(&mut net.mac, Mac::from_random(client.random()));
        if let Some(init) = &mut hardware.guest.init {
            init.move_card(old, net.mac);
            // It has lost its static address, and must not be left without any for IPv4.
            let ways = [init.dynamic_of(net.mac), vec![cairn_mon_api::guest::Dynamic::Dhcp4]].concat();
            init.set_dynamic(net.mac, &ways);
        }
        if let Link::User { forwards } = &mut net.link {
            lost.extend(forwards.drain(..).map(|forward| format!("forwarded port {forward}")));
        }
    }
    lost
}
