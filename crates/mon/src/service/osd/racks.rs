//! Racks: the buckets between a root and its hosts.

use super::crush::{DEFAULT_ROOT, HOST};
use super::{Refusal, clip};
use cairn_crush::{Algorithm, CrushMap, Step};
use cairn_mon_api::Location;
use cairn_types::OsdMap;
use cairn_wire::ErrorCode;

pub(super) const RACK: &str = "rack";
/// The root below which new hosts wait for their rack. No rule takes it.
pub(super) const WAITING_ROOT: &str = "no_rack";

pub(super) fn parent(map: &CrushMap, item: i32) -> Option<i32> {
    map.parents_of(item).map(|bucket| bucket.id).find(|&id| !map.is_shadow(id))
}

pub(super) fn has_type(map: &CrushMap, item: i32, kind: &str) -> bool {
    map.bucket(item).is_some_and(|bucket| map.type_by_name(kind) == Some(bucket.kind.into()))
}

/// Adds a host without OSDs below the default root, unless it exists.
pub(super) fn add_host(map: &mut CrushMap, name: &str) -> Result<(), Refusal> {
    if map.item_by_name(name).is_none() {
        let root = map.item_by_name(DEFAULT_ROOT).ok_or(Refusal::BadLocation)?;
        let host = map.add_bucket(name, HOST, Algorithm::Straw2)?;
        map.link(host, root)?;
    }
    Ok(())
}

/// Moves a host into a rack, or out of its own. A rack disappears with its last host.
pub(super) fn move_host(map: &mut CrushMap, name: &str, rack: Option<&str>) -> Result<(), Refusal> {
    let Some(host) = map.item_by_name(name).filter(|&host| has_type(map, host, HOST)) else {
        let why = format!(
            "the CRUSH map has no host '{}'; `cairn osd tree` lists the machines with OSDs",
            clip(name)
        );
        return Err(Refusal::OfService { code: ErrorCode::NOENT, why });
    };
    let (former, waiting) = (parent(map, host), map.item_by_name(WAITING_ROOT));
    let root = std::iter::successors(former, |&item| parent(map, item)).last();
    let root =
        root.filter(|_| root != waiting).or(map.item_by_name(DEFAULT_ROOT)).ok_or(Refusal::BadLocation)?;
    let target = match rack.map(|rack| (rack, map.item_by_name(rack))) {
        None => root,
        Some((_, Some(rack))) if has_type(map, rack, RACK) => rack,
        Some((rack, Some(_))) => {
            return Err(Refusal::NotThatType { name: rack.to_owned(), kind: RACK.to_owned() });
        }
        Some((rack, None)) => {
            let rack = map.add_bucket(rack, RACK, Algorithm::Straw2)?;
            map.link(rack, root)?;
            rack
        }
    };
    if former != Some(target) {
        map.move_item(host, target)?;
    }
    if let Some(former) = former.filter(|&former| has_type(map, former, RACK) || Some(former) == waiting) {
        // This fails, and changes nothing, while the bucket has items or a rule takes it.
        let _ = map.remove_item(former);
    }
    Ok(())
}

/// Returns the location for a new OSD. While a pool keeps its copies in different racks, a new host without one has
/// to wait: CRUSH drops a copy each time that it draws such a host.
pub(super) fn admit(osd_map: &OsdMap, map: &CrushMap, location: &Location) -> Location {
    let rules = osd_map.pools.values().filter_map(|pool| map.rules.get(pool.crush_rule as usize)?.as_ref());
    let needs_rack = osd_map.stretch.is_some()
        || rules.flat_map(|rule| &rule.steps).any(|step| match *step {
            Step::ChooseFirstn { kind, .. } | Step::ChooseleafFirstn { kind, .. } => {
                map.type_by_name(RACK).is_some_and(|rack| kind >= rack)
            }
            _ => false,
        });
    let is_new = |(kind, name): &(String, String)| kind == HOST && map.item_by_name(name).is_none();
    let mut location = location.clone();
    if needs_rack && location.len() == 2 && location.iter().any(is_new) {
        location
            .iter_mut()
            .filter(|(kind, _)| kind == "root")
            .for_each(|(_, name)| *name = WAITING_ROOT.to_owned());
    }
    location
}
