//! iSCSI gateways and targets.

use crate::name::ImageName;
use cairn_mon_api::iscsi::{Beacon, IscsiStatus, Target};
use cairn_types::OsdMap;
use data_encoding::HEXLOWER;
use serde::Serialize;
use utoipa::ToSchema;

/// The machines that serve iSCSI, and the targets.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Iscsi {
    pub gateways: Vec<IscsiGateway>,
    pub targets: Vec<IscsiTarget>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct IscsiGateway {
    pub machine: String,
    /// `listening`, `silent`, or why it does not listen.
    pub state: String,
    /// Its addresses with their ports.
    pub portals: Vec<String>,
    /// The last login that it has refused, with the time and the reason.
    pub refused: Option<String>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct IscsiTarget {
    pub name: String,
    pub iqn: String,
    /// The machine that serves it.
    pub owner: Option<String>,
    /// `serving`, `starting`, `moving`, `stalled` or `down`.
    pub state: String,
    pub luns: Vec<IscsiLun>,
    pub initiators: Vec<IscsiInitiator>,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct IscsiLun {
    pub number: u8,
    /// Its pool and name.
    pub image: String,
    /// The NAA identifier by which initiators know it.
    pub identifier: String,
    /// Whether it announces physical blocks of 4 KiB.
    pub physical_4k: bool,
    /// Why it cannot be opened.
    pub fault: Option<String>,
}

/// An initiator that may use a target.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct IscsiInitiator {
    pub name: String,
    /// One for each of its paths that works.
    pub sessions: u16,
}

fn state_of(beacon: &Beacon) -> String {
    match beacon.portals.iter().find_map(|(portal, fault)| Some((portal, fault.as_ref()?))) {
        Some((portal, fault)) => format!("cannot listen on {portal}: {fault}"),
        None => if beacon.listens() { "listening" } else { "stopped" }.to_owned(),
    }
}

impl IscsiTarget {
    fn new(status: &IscsiStatus, name: &str, target: &Target, map: &OsdMap) -> IscsiTarget {
        const STALLED_MS: u64 = 5_000;
        let (served, ownership) = (status.served(name), &target.ownership);
        let state = match served {
            _ if !ownership.owner.as_ref().is_some_and(|owner| status.beacons.contains_key(owner)) => "down",
            _ if ownership.next.is_some() => "moving",
            Some(served) if served.stalled_ms >= STALLED_MS => "stalled",
            Some(served) if served.is_ready => "serving",
            _ => "starting",
        };
        let luns = target.luns.iter().map(|(number, lun)| IscsiLun {
            number: *number,
            image: ImageName::of(&lun.image, map).to_string(),
            identifier: format!("naa.{}", HEXLOWER.encode(&lun.identifier)),
            physical_4k: lun.physical_4k,
            fault: served.and_then(|served| served.faults.get(number).cloned()),
        });
        let initiators = target.initiators.iter().map(|name| IscsiInitiator {
            name: name.clone(),
            sessions: served.and_then(|served| served.sessions.get(name).copied()).unwrap_or(0),
        });
        IscsiTarget {
            name: name.to_owned(),
            iqn: target.iqn.clone(),
            owner: ownership.owner.as_ref().map(ToString::to_string),
            state: state.to_owned(),
            luns: luns.collect(),
            initiators: initiators.collect(),
        }
    }
}

impl Iscsi {
    pub fn new(status: &IscsiStatus, map: &OsdMap) -> Iscsi {
        let gateways = status.map.portals.iter().map(|(machine, portals)| {
            let beacon = status.beacons.get(machine);
            let refusal = beacon.and_then(|beacon| beacon.refusal.as_ref());
            IscsiGateway {
                machine: machine.to_string(),
                state: beacon.map_or_else(|| "silent".to_owned(), state_of),
                portals: portals.iter().map(ToString::to_string).collect(),
                refused: refusal.map(|it| {
                    let who = if it.initiator.is_empty() {
                        "an initiator".to_owned()
                    } else {
                        format!("'{}'", it.initiator)
                    };
                    format!("{}: {who} from {}: {}", it.at, it.from, it.why)
                }),
            }
        });
        let targets =
            status.map.targets.iter().map(|(name, target)| IscsiTarget::new(status, name, target, map));
        Iscsi { gateways: gateways.collect(), targets: targets.collect() }
    }
}
