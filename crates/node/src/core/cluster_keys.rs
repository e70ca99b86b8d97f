//! What a machine does with the cluster keys of basic protection (`docs/internals/disk-keys.md`).

use cairn_mon_api::NodeMap;
use cairn_types::{HostName, OsdMap};

/// The next step of a machine. It reads the cluster's state again afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Get the keys from the monitors, and store them after the others.
    Fetch,
    /// Tell the monitors that this newest key is stored.
    Confirm([u8; 32]),
    /// Offer the monitors a new key.
    Rotate,
    /// Delete all keys but these.
    KeepOnly(Vec<[u8; 32]>),
}

/// `stored` has the public parts of the machine's keys. `map` must have been read after `nodes`, so that it has each OSD
/// with a record.
pub fn next(node: &HostName, stored: &[[u8; 32]], nodes: &NodeMap, map: &OsdMap) -> Option<Step> {
    let keys = &nodes.keys;
    let wanted = keys.policy.basic.as_ref().map_or(&[][..], |basic| &basic.keys);
    if wanted.iter().any(|key| !stored.contains(key)) {
        return Some(Step::Fetch);
    }
    if let Some(&newest) = wanted.last() {
        // The monitors look at the keys only when a command for them comes. The end of an OSD is none.
        let has_lost_disk = keys.osds.iter().any(|(osd, record)| !record.is_present(map, *osd));
        let ends_rotation = wanted.len() > 1 && keys.all_store(nodes.nodes.keys()) && keys.all_follow(map);
        if !keys.cluster_keys.stored_by.contains(node) || has_lost_disk || ends_rotation {
            return Some(Step::Confirm(newest));
        }
        if keys.cluster_keys.is_outdated && wanted.len() == 1 {
            return Some(Step::Rotate);
        }
    }
    (stored.len() > wanted.len() && keys.all_follow(map)).then(|| Step::KeepOnly(wanted.to_vec()))
}
