//! OSDs, and how full they are.

use cairn_balance::space::machines;
use cairn_crush::binary;
use cairn_mon_api::NodeStatus;
use cairn_types::{Digest, OsdId, OsdInfo, OsdMap, OsdStat};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Why there are no figures.
pub const NO_STATISTICS: &str =
    "there are no statistics: no mgr is active; start one, `cairn health` tells more";

/// How full all OSDs are.
#[derive(Debug, Serialize, ToSchema)]
pub struct Osds {
    /// Each OSD.
    pub osds: Vec<OsdUsage>,
    /// The sum over all OSDs that are in and have reported.
    pub total: Usage,
}

/// How full an OSD is.
#[derive(Debug, Serialize, ToSchema)]
pub struct OsdUsage {
    /// Number of the OSD.
    #[schema(value_type = i32)]
    pub id: OsdId,
    /// `up`, `down` or `destroyed`.
    pub state: &'static str,
    /// Share of its CRUSH weight that it is given, from 0 to 1.
    pub reweight: f64,
    /// Its host in the CRUSH map.
    pub machine: Option<String>,
    /// Path of its disk or partition. Missing for a file, and until its machine has reported.
    pub device: Option<String>,
    /// Missing until it has reported.
    #[serde(flatten)]
    pub usage: Option<Usage>,
}

/// Figures of an OSD, or of all.
#[derive(Debug, Serialize, ToSchema)]
pub struct Usage {
    /// Size of the store.
    pub total_bytes: u64,
    /// Bytes in use.
    pub used_bytes: u64,
    /// Bytes that are free.
    pub avail_bytes: u64,
    /// Bytes that are set aside for metadata. Only those beyond the index region count as used.
    pub metadata_bytes: u64,
    /// Placement groups of which it has a copy.
    pub pgs: u32,
    /// Operations that wait for longer than normal.
    pub slow_ops: u32,
    /// Mean time that its disk needs to store a write; 0 without writes.
    pub commit_latency_us: u32,
    /// Damaged blocks of its own metadata that it has repaired since it started.
    pub metadata_repairs: u64,
}

impl Osds {
    /// Describes the OSDs of a map.
    pub fn new(map: &OsdMap, digest: &Digest) -> Osds {
        let machines = binary::decode(map.crush.bytes()).map(|crush| machines(&crush)).unwrap_or_default();
        let machine_of: BTreeMap<_, _> =
            machines.iter().flat_map(|(name, osds)| osds.iter().map(move |osd| (*osd, name))).collect();
        let osd = |(id, info): (&OsdId, &OsdInfo)| OsdUsage {
            id: *id,
            state: state(info),
            reweight: info.weight.as_f64(),
            machine: machine_of.get(&id.0).map(ToString::to_string),
            device: None,
            usage: digest.osds.get(id).map(Usage::new),
        };
        Osds { osds: map.osds.iter().map(osd).collect(), total: Usage::new(&total(map, digest)) }
    }

    /// Adds the devices that the machines report.
    #[must_use]
    pub fn with_devices(mut self, nodes: &[NodeStatus]) -> Osds {
        let disks = nodes.iter().filter_map(|node| node.report.as_ref()).flat_map(|report| &report.disks);
        let devices: BTreeMap<OsdId, String> = disks.flat_map(|disk| disk.osds.clone()).collect();
        for osd in &mut self.osds {
            osd.device = devices.get(&osd.id).cloned();
        }
        self
    }
}

impl Usage {
    fn new(stat: &OsdStat) -> Usage {
        Usage {
            total_bytes: stat.total_bytes,
            used_bytes: stat.used_bytes,
            avail_bytes: stat.total_bytes.saturating_sub(stat.used_bytes),
            metadata_bytes: stat.metadata_bytes,
            pgs: stat.pgs,
            slow_ops: stat.slow_ops,
            commit_latency_us: stat.commit_us,
            metadata_repairs: stat.metadata_repairs,
        }
    }
}

/// The state of an OSD: `up`, `down` or `destroyed`.
pub fn state(info: &OsdInfo) -> &'static str {
    match (info.is_destroyed(), info.up) {
        (true, _) => "destroyed",
        (false, true) => "up",
        (false, false) => "down",
    }
}

/// The sum over all OSDs that have reported.
pub fn total(map: &OsdMap, digest: &Digest) -> OsdStat {
    let known = digest.osds.iter().filter(|(osd, _)| map.osds.get(osd).is_some_and(|info| info.is_in()));
    known.fold(OsdStat::default(), |sum, (_, stat)| OsdStat {
        total_bytes: sum.total_bytes + stat.total_bytes,
        used_bytes: sum.used_bytes + stat.used_bytes,
        metadata_bytes: sum.metadata_bytes + stat.metadata_bytes,
        pgs: sum.pgs + stat.pgs,
        slow_ops: sum.slow_ops + stat.slow_ops,
        commit_us: sum.commit_us.max(stat.commit_us),
        damaged_objects: sum.damaged_objects + stat.damaged_objects,
        read_errors: sum.read_errors + stat.read_errors,
        lacks_room_for: sum.lacks_room_for.or(stat.lacks_room_for),
        metadata_repairs: sum.metadata_repairs.saturating_add(stat.metadata_repairs),
        lost_index_blocks: sum.lost_index_blocks.saturating_add(stat.lost_index_blocks),
        metadata_percent: sum.metadata_percent.max(stat.metadata_percent),
    })
}
