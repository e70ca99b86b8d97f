//! The share of data that each OSD should get.

use cairn_crush::CrushMap;
use cairn_types::{OsdId, OsdMap, OsdStat};
use std::collections::BTreeMap;

/// Bytes that the smallest step of a CRUSH weight stands for: 1.0 is a TiB.
const WEIGHT_STEP_BYTES: f64 = (1 << 24) as f64;
/// A CRUSH weight below this share of the usual one for its size was lowered on purpose.
const LOWERED_BELOW: f64 = 0.95;

/// The size of each OSD that has reported, in bytes, reduced as far as the operator has lowered its weights.
pub(crate) fn capacities(
    map: &OsdMap,
    crush: &CrushMap,
    stats: &BTreeMap<OsdId, OsdStat>,
) -> BTreeMap<OsdId, f64> {
    let items =
        crush.buckets.iter().flatten().flat_map(|bucket| bucket.items.iter().zip(bucket.item_weights()));
    let weight_per_size: BTreeMap<OsdId, f64> = items
        .filter(|(_, weight)| *weight > 0)
        .filter_map(|(&item, weight)| {
            let stat = stats.get(&OsdId(item)).filter(|stat| stat.total_bytes > 0)?;
            // Weights are rounded down, which matters for tiny OSDs.
            Some((OsdId(item), (f64::from(weight) + 1.0) * WEIGHT_STEP_BYTES / stat.total_bytes as f64))
        })
        .collect();
    // An imported map may have another unit.
    let is_in_tib = weight_per_size.values().any(|own| (LOWERED_BELOW..2.0).contains(own));
    let usual = if is_in_tib { 1.0 } else { weight_per_size.values().copied().fold(0.0, f64::max) };
    let capacity = |(osd, own): (OsdId, f64)| {
        let share = if own < usual * LOWERED_BELOW { own / usual } else { 1.0 };
        Some((osd, stats[&osd].total_bytes as f64 * share * map.osds.get(&osd)?.weight.as_f64()))
    };
    weight_per_size.into_iter().filter_map(capacity).collect()
}
