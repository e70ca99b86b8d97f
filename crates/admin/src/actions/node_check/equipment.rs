//! Measures the disks and links of machines through their OSDs, and says what to change.

use super::{CheckedDisk, CheckedLink, CheckedNode};
use crate::actions::prelude::*;
use cairn_client::Prober;
use cairn_mon_api::network::Interface;
use cairn_mon_api::{Disk, NodeMap, NodeStatus};
use cairn_types::OsdId;
use cairn_wire::probe::LinkSpeed;
use std::collections::BTreeMap;

const DISK_TIME: Duration = Duration::from_millis(1_200);
const LINK_TIME: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(60);
/// Half a rotation of the fastest hard disk, microseconds.
const HARD_DISK_US_MIN: u64 = 2_000;
/// Durable writes that take longer show a fault of a hard disk, and flash without capacitors.
const HARD_DISK_US_MAX: u64 = 50_000;
const FLASH_US_MAX: u64 = 1_000;
/// What one connection carries at most, however fast the link, in Mbit/s.
const CONNECTION_MBIT_MAX: u64 = 8_000;

fn disk_advice(disk: &Disk, flush_us: u64) -> Option<String> {
    let (path, ms) = (&disk.path, flush_us as f64 / 1e3);
    Some(match (disk.is_rotational, flush_us) {
        (true, ..HARD_DISK_US_MIN) => format!(
            "{path} confirms a write in {ms:.2} ms, faster than a hard disk turns: unless it is virtual or its controller's cache \
             has a battery, a power cut loses data; set the controller to write through"
        ),
        (true, HARD_DISK_US_MAX..) => {
            format!("{path} takes {ms:.0} ms for a write: it may fail or be shingled (SMR); replace it")
        }
        (false, FLASH_US_MAX..) => {
            format!(
                "{path} takes {ms:.1} ms to flush, and so does each write of a guest: use SSDs with power-loss protection"
            )
        }
        _ => return None,
    })
}

/// The interface that carries the traffic between OSDs, and the speed of its slowest card in Mbit/s.
fn cluster_interface<'a>(machine: &'a NodeStatus, nodes: &NodeMap) -> Option<(&'a Interface, Option<u32>)> {
    let (all, info) = (&machine.report.as_ref()?.interfaces, nodes.nodes.get(&machine.name)?);
    let address = format!("{}/", info.cluster.first().or(info.public.first())?);
    let own = all.iter().find(|it| it.addresses.iter().any(|own| own.starts_with(&address)))?;
    let master = |it: &Interface| all.iter().find(|other| Some(&other.name) == it.master.as_ref());
    // A VLAN is named after its parent.
    let is_own = |it: &Interface| {
        it.name == own.name || own.name.strip_prefix(&it.name).is_some_and(|rest| rest.starts_with('.'))
    };
    let carries =
        |card: &&'a Interface| std::iter::successors(Some(*card), |it| master(it)).take(4).any(is_own);
    Some((
        own,
        all.iter().filter(carries).filter(|it| it.kind == "card").filter_map(|card| card.speed_mbit).min(),
    ))
}

fn link_advice(link: &CheckedLink, other_mtu: Option<u32>) -> Vec<String> {
    let CheckedLink { to, mbit_per_s, mtu, card_mbit_per_s, .. } = link;
    let mut advice = Vec::new();
    if let Some((own, other)) = mtu.zip(other_mtu).filter(|(own, other)| own != other) {
        advice.push(format!(
            "its MTU is {own}, and that of {to} is {other}: make them equal with `cairn node interface set`"
        ));
    }
    match card_mbit_per_s.map(u64::from) {
        Some(card @ ..2_500) => advice.push(format!(
            "its card has {card} Mbit/s, so three replicas take at most {} MB/s: use 10 Gbit/s or more",
            card / 16
        )),
        Some(card) if *mbit_per_s < card.min(CONNECTION_MBIT_MAX) / 2 => advice.push(format!(
            "the link to {to} carries {mbit_per_s} of {card} Mbit/s: check its cables, the switch, and the load of both machines"
        )),
        _ => {}
    }
    advice
}

async fn in_time<T, E: ToString>(measured: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    let measured =
        tokio::time::timeout(TIMEOUT, measured).await.map_err(|_| "no answer in time".to_owned())?;
    measured.map_err(|error| error.to_string())
}

/// Measures one thing at a time, so that none slows another down. `results` has the order of `machines`.
pub(super) async fn measure(
    admin: &Admin,
    machines: &[NodeStatus],
    results: &mut [CheckedNode],
) -> anyhow::Result<()> {
    let (map, nodes) = (admin.mon().osd_map().await?, admin.mon().nodes().await?);
    let prober = Prober::connect(admin.options()).await?;
    let mut osds = BTreeMap::<usize, Vec<OsdId>>::new();
    for (mut machine, _) in crate::document::machines::machines(admin.mon()).await? {
        machine.osds.retain(|osd| map.is_up(*osd));
        let at = machines.iter().position(|it| it.name.as_str() == machine.name);
        osds.extend(at.filter(|_| !machine.osds.is_empty()).map(|at| (at, machine.osds)));
    }
    for (at, (machine, result)) in machines.iter().zip(results).enumerate() {
        for osd in osds.get(&at).into_iter().flatten() {
            // An OSD in a file or on an array is on none of the listed disks.
            let mut disks = machine.report.iter().flat_map(|report| &report.disks);
            let disk = disks.find(|disk| disk.osds.iter().any(|(own, _)| own == osd));
            let path = disk.map_or_else(|| osd.to_string(), |disk| disk.path.clone());
            if result.disks.iter().any(|measured| measured.path == path) {
                continue;
            }
            match in_time(async { prober.osd(*osd).await?.disk(DISK_TIME).await }).await {
                Ok(speeds) => {
                    let Some(flush) = speeds.iter().find(|it| it.is_write && it.depth == 1) else { continue };
                    let flush_us = flush.elapsed_us / flush.ops.max(1);
                    result.advice.extend(disk.and_then(|disk| disk_advice(disk, flush_us)));
                    result.disks.push(CheckedDisk { path, flush_us });
                }
                Err(why) => result.advice.push(format!("{path} was not measured: {why}")),
            }
        }
        let next = osds.range(at + 1..).chain(osds.range(..at)).next();
        let Some((own, (other, to))) = osds.get(&at).zip(next) else { continue };
        let other = &machines[*other];
        match in_time(async { prober.osd(own[0]).await?.link(to[0], LINK_TIME).await }).await {
            Ok(LinkSpeed { round_trip_us, bytes_per_s }) => {
                let interface = cluster_interface(machine, &nodes);
                let link = CheckedLink {
                    to: other.name.to_string(),
                    round_trip_us,
                    mbit_per_s: bytes_per_s / 125_000,
                    mtu: interface.map(|(it, _)| it.mtu),
                    card_mbit_per_s: interface.and_then(|(_, speed)| speed),
                };
                result
                    .advice
                    .extend(link_advice(&link, cluster_interface(other, &nodes).map(|(it, _)| it.mtu)));
                result.link = Some(link);
            }
            Err(why) => {
                let to = &other.name;
                result.problem = Some(format!(
                    "the link to {to} carries no data ({why}): check the MTU of both machines and of the switch"
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_is_judged_by_the_kind_of_disk() {
        let advice = |is_rotational, flush_us| {
            let (path, content) = ("/dev/sda".to_owned(), cairn_mon_api::Content::Empty);
            let disk = Disk {
                path,
                size_bytes: 0,
                model: None,
                serial: None,
                is_rotational,
                content,
                osds: Vec::new(),
                smart: None,
                logs: Vec::new(),
            };
            disk_advice(&disk, flush_us).unwrap_or_default()
        };
        assert_eq!([advice(true, 8_400), advice(false, 30)], [""; 2]);
        assert!(advice(true, 300).contains("faster than a hard disk turns"));
        assert!(
            advice(true, 90_000).contains("shingled")
                && advice(false, 6_000).contains("power-loss protection")
        );
    }

    #[test]
    fn a_link_is_judged_by_its_card() {
        let advice = |mbit_per_s, card, other_mtu| {
            let link = CheckedLink {
                to: "n2".into(),
                round_trip_us: 90,
                mbit_per_s,
                mtu: Some(9_000),
                card_mbit_per_s: card,
            };
            link_advice(&link, Some(other_mtu)).concat()
        };
        assert_eq!([advice(9_000, Some(100_000), 9_000), advice(10, None, 9_000)], [""; 2]);
        assert!(
            advice(900, Some(10_000), 9_000).contains("900 of 10000")
                && advice(940, Some(1_000), 9_000).contains("62 MB/s")
        );
        assert!(advice(9_000, Some(10_000), 1_500).contains("that of n2 is 1500"));
    }
}
