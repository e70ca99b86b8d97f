//! OSD commands: create, boot, down, in, out, destroy.

use super::limits::{MAX_MARK_DOWNS, MAX_OSD_ID, MAX_OSDS_PER_REQUEST};
use super::quarantine;
use super::timing::{FLAP_HOLD_MAX_MS, FLAP_HOLD_MS, FLAP_LIMIT, FLAP_WINDOW_MS};
use super::{Command, Draft, OsdCounts, OsdRecord, OsdState, QuarantineState, Refusal};
use super::{crush, edit, racks};
use crate::service::auth::release_osd;
use cairn_mon_api::{Adoption, Config, CrushChange, Location, OsdCommand, Readiness, Reply};
use cairn_types::{
    EntityAddr, Epoch, OsdFlag, OsdId, OsdInfo, OsdMap, OsdUuid, PgId, Ratio, Room, SharedMap, Timestamp,
    Weight,
};

impl Command<OsdState> for OsdCommand {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, Refusal> {
        match self {
            OsdCommand::Create { uuid, id, class, weight, location } => {
                create(draft, *uuid, *id, class.as_deref(), *weight, location)
            }
            OsdCommand::Boot { osd, uuid, public, cluster, clean, incarnations, ready } => {
                boot(draft, *osd, *uuid, (*public, *cluster), *clean, (incarnations, *ready))
            }
            OsdCommand::Stopping { osd, public } => {
                if draft.osd(*osd)?.public == Some(*public) {
                    mark_down(draft, *osd, false)?;
                }
                Ok(Reply::Done)
            }
            OsdCommand::Out { osds } => for_each(draft, osds, |_, info| {
                info.weight = Weight::ZERO;
                info.weight_before_auto_out = None;
            }),
            OsdCommand::In { osds } => {
                let done = for_each(draft, osds, |_, info| take_in(info))?;
                // This also allows an OSD to boot that is kept down because of its slow disk, or for flapping.
                for osd in osds {
                    quarantine::turn(draft, *osd, &[QuarantineState::Active], QuarantineState::Waived);
                    let is_held = flapping_until(draft.next.osd_records.get(osd), draft.now).is_some();
                    if let Some(record) = draft.next.osd_records.get_mut(osd).filter(|_| is_held) {
                        record.mark_downs.clear();
                    }
                }
                Ok(done)
            }
            OsdCommand::Down { osds } => {
                check_count(osds)?;
                osds.iter().try_for_each(|&osd| mark_down(draft, osd, false))?;
                Ok(Reply::Done)
            }
            OsdCommand::Destroy { osd, confirmed } => destroy(draft, *osd, *confirmed),
            OsdCommand::Purge { osd, confirmed } => purge(draft, *osd, *confirmed),
            OsdCommand::Lost { osd, confirmed } => lost(draft, *osd, *confirmed),
            OsdCommand::Reweight { osd, weight } => {
                check_share(*weight)?;
                let info = draft.osd(*osd)?;
                info.weight = *weight;
                info.weight_before_auto_out = None;
                Ok(Reply::Done)
            }
            OsdCommand::PrimaryAffinity { osd, affinity } => {
                check_share(*affinity)?;
                draft.osd(*osd)?.primary_affinity = *affinity;
                // The operator's value takes precedence, also over the one saved when the disk was found to
                // be slow.
                if let Some(record) = draft.next.osd_records.get(osd).cloned()
                    && record.affinity_before_slow.is_some()
                {
                    let record = OsdRecord { affinity_before_slow: Some(*affinity), ..record };
                    draft.next.osd_records.insert(*osd, record);
                }
                Ok(Reply::Done)
            }
            OsdCommand::CrushPlace { osd, weight, class, location } => {
                draft.osd(*osd)?;
                let before = draft.map().clone();
                draft.change_crush(|map| crush::place_osd(map, *osd, *weight, class.as_deref(), location))?;
                edit::conclude(&before, &mut draft.next.osd_map, false, draft.work)?;
                Ok(Reply::Done)
            }
            OsdCommand::CrushSet { bytes } => {
                let change = CrushChange::Replace { bytes: bytes.clone() };
                edit::apply(&mut draft.next.osd_map, &[change], false, draft.work)?;
                Ok(Reply::Done)
            }
            OsdCommand::CrushEdit(edit) => edit::run(draft, edit),
            OsdCommand::Adopt(adoption) => adopt(draft, adoption),
        }
    }
}

/// Sets the device class of an OSD that has none.
pub(super) fn adopt_class(draft: &mut Draft<'_>, osd: OsdId, class: &str) -> Result<Reply, Refusal> {
    draft.change_crush(|map| {
        if !map.item_classes.contains_key(&osd.0) {
            map.set_class(osd.0, Some(class))?;
        }
        Ok(Reply::Done)
    })
}

fn create(
    draft: &mut Draft<'_>,
    uuid: OsdUuid,
    wanted: Option<OsdId>,
    class: Option<&str>,
    weight: Weight,
    location: &Location,
) -> Result<Reply, Refusal> {
    super::stretch::check_location(draft.map(), location)?;
    let osds = &draft.next.osd_map.osds;
    if let Some((&osd, _)) = osds.iter().find(|(_, info)| info.uuid == Some(uuid)) {
        return match wanted {
            Some(wanted) if wanted != osd => Err(Refusal::StoreHasNumber { osd, wanted }),
            _ => Ok(Reply::Osd { osd }),
        };
    }
    let free = || (0..=MAX_OSD_ID).map(OsdId).find(|osd| !osds.contains_key(osd));
    let osd =
        wanted.or_else(free).ok_or(Refusal::TooMany { what: "OSDs", limit: MAX_OSD_ID as usize + 1 })?;
    if !(0..=MAX_OSD_ID).contains(&osd.0) {
        return Err(Refusal::TooMany { what: "OSDs", limit: MAX_OSD_ID as usize + 1 });
    }
    let before = osds.get(&osd);
    if before.is_some_and(|before| !before.is_destroyed()) {
        return Err(Refusal::OsdExists { osd });
    }
    let lost_at = before.map_or(Epoch(0), |before| before.lost_at);
    let down_at = before.map_or(Epoch(0), |before| before.down_at);
    draft.next.osd_records.remove(&osd);
    let no_in = draft.next.osd_map.flags.has(OsdFlag::NoIn);
    let weight_in = if no_in { Weight::ZERO } else { Weight::ONE };
    let info = OsdInfo { lost_at, down_at, weight: weight_in, ..OsdInfo::new(uuid) };
    draft.next.osd_map.osds.insert(osd, info);
    let osd_map = draft.map().clone();
    draft.change_crush(|map| {
        let location = racks::admit(&osd_map, map, location);
        crush::place_osd(map, osd, Some(weight), class, &location)
    })?;
    Ok(Reply::Osd { osd })
}

fn boot(
    draft: &mut Draft<'_>,
    osd: OsdId,
    uuid: OsdUuid,
    (public, cluster): (EntityAddr, EntityAddr),
    clean: Option<(Epoch, Epoch)>,
    (incarnations, ready): (&[u64], Readiness),
) -> Result<Reply, Refusal> {
    let (epoch, now, flags) = (draft.epoch(), draft.now, draft.next.osd_map.flags);
    let was_up = draft.base.osd_map().is_up(osd);
    let held_until = flapping_until(draft.next.osd_records.get(&osd), now);
    let info = *draft.osd(osd)?;
    check_store(osd, &info, uuid)?;
    // Either a late message from an earlier incarnation, or an outdated copy of the store.
    if info.public.is_some_and(|known| known.nonce != public.nonce && !incarnations.contains(&known.nonce)) {
        return Err(Refusal::OtherRun { osd });
    }
    if info.up && (info.public, info.cluster) == (Some(public), Some(cluster)) {
        return Ok(Reply::Done);
    }
    if info.up {
        mark_down(draft, osd, true)?;
        return Ok(Reply::BootLater { epoch });
    }
    if was_up {
        // The OSD was marked down in the same transaction. It can come up only in a later epoch.
        return Ok(Reply::BootLater { epoch });
    }
    if flags.has(OsdFlag::NoUp) {
        return Err(Refusal::FlagSet { flag: OsdFlag::NoUp, osd });
    }
    // An OSD that serves now and then is better than groups that do not serve at all.
    if let Some(until) = held_until.filter(|_| !ready.is_needed) {
        return Err(Refusal::Flapping { osd, for_ms: until.since_ms(now) });
    }
    quarantine::check(draft, osd, ready)?;
    quarantine::turn(draft, osd, &[QuarantineState::Active], QuarantineState::Ended);
    let info = draft.osd(osd)?;
    info.up = true;
    info.up_from = epoch;
    info.public = Some(public);
    info.cluster = Some(cluster);
    if let Some((begin, end)) = clean {
        // Accept only a past interval that is not older than the known one.
        if begin < end && end < epoch && begin >= info.last_clean_interval.0 {
            info.last_clean_interval = (begin, end);
        }
    }
    if !flags.has(OsdFlag::NoIn) && info.weight_before_auto_out.is_some() {
        take_in(info);
    }
    Ok(Reply::Done)
}

fn check_store(osd: OsdId, info: &OsdInfo, uuid: OsdUuid) -> Result<(), Refusal> {
    match info.uuid {
        None => Err(Refusal::OsdDestroyed { osd }),
        Some(known) if known != uuid => Err(Refusal::OtherStore { osd, known, found: uuid }),
        Some(_) => Ok(()),
    }
}

fn adopt(draft: &mut Draft<'_>, adoption: &Adoption) -> Result<Reply, Refusal> {
    let (osd, info) = (adoption.osd, *draft.osd(adoption.osd)?);
    check_store(osd, &info, adoption.uuid)?;
    if info.public.is_some_and(|known| !adoption.incarnations.contains(&known.nonce)) {
        return Err(Refusal::OtherRun { osd });
    }
    check_gone(osd, &info, true, "adopt")?;
    // Also if a pool then lacks machines: the disk is there anyway, and may have the last replica.
    if let Some(location) = &adoption.location {
        let osd_map = draft.map().clone();
        draft.change_crush(|map| {
            crush::place_osd(map, osd, None, None, &racks::admit(&osd_map, map, location))
        })?;
    }
    release_osd(&mut draft.next.osd_map, osd);
    Ok(Reply::Osd { osd })
}

/// Returns the time until which an OSD is kept down because it failed too often recently.
pub(super) fn flapping_until(record: Option<&OsdRecord>, now: Timestamp) -> Option<Timestamp> {
    let recent = record?.mark_downs.iter().filter(|at| is_recent(**at, now));
    let last = *recent.clone().max()?;
    let over = recent.count().checked_sub(FLAP_LIMIT)?;
    let doubled = 1u64.checked_shl(over as u32).unwrap_or(u64::MAX);
    let until = last.plus_ms(FLAP_HOLD_MS.saturating_mul(doubled).min(FLAP_HOLD_MAX_MS));
    (until > now).then_some(until)
}

/// Checks whether a failure is recent enough to count. A time in the future comes from a wall clock that has
/// since been set back. It is ignored, because waiting for it could take hours.
fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    at <= now && now.since_ms(at) < FLAP_WINDOW_MS
}

/// Marks an OSD down. `failed` counts it as a failure for detecting flapping.
pub(in crate::service) fn mark_down(draft: &mut Draft<'_>, osd: OsdId, failed: bool) -> Result<(), Refusal> {
    let (epoch, now) = (draft.epoch(), draft.now);
    // An OSD that came up in the same transaction cannot go down in it: no peer would see that incarnation.
    let booted_now = !draft.base.osd_map().is_up(osd);
    let info = draft.osd(osd)?;
    if !info.up {
        return Ok(());
    }
    if booted_now {
        return Err(Refusal::Busy { osd });
    }
    info.up = false;
    info.down_at = epoch;
    if failed {
        let mut record = draft.next.osd_records.get(&osd).cloned().unwrap_or_default();
        let downs = &mut record.mark_downs;
        downs.retain(|at| is_recent(*at, now));
        downs.push(now);
        let excess = downs.len().saturating_sub(MAX_MARK_DOWNS);
        downs.drain(..excess);
        draft.next.osd_records.insert(osd, record);
    }
    Ok(())
}

/// Removes the temporary acting sets whose last member went down since `before`, and the temporary primaries
/// that are down. Runs once per transaction: a large failure marks hundreds of OSDs down, and every placement
/// group may have such a set.
pub(super) fn remove_dead_sets(before: &OsdMap, map: &mut OsdMap) {
    let went_down = |old: Option<&OsdInfo>, new: Option<&OsdInfo>| {
        old.is_some_and(|old| old.up) && !new.is_some_and(|new| new.up)
    };
    if !before.osds.changes(&map.osds).any(|(_, old, new)| went_down(old, new)) {
        return;
    }
    let up: Vec<OsdId> = map.osds.iter().filter(|(_, info)| info.up).map(|(&osd, _)| osd).collect();
    let is_up = |osd: &OsdId| up.binary_search(osd).is_ok();
    map.pg_temp.retain(|_, set| set.iter().any(is_up));
    map.primary_temp.retain(|_, primary| is_up(primary));
}

/// Marks an OSD incarnation down because of failure reports or missing beacons.
pub(super) fn failed(draft: &mut Draft<'_>, osd: OsdId, up_from: Epoch) -> Result<Reply, Refusal> {
    let no_down = draft.next.osd_map.flags.has(OsdFlag::NoDown);
    let info = draft.osd(osd)?;
    if !info.up || info.up_from != up_from {
        return Ok(Reply::Done);
    }
    if no_down {
        return Err(Refusal::FlagSet { flag: OsdFlag::NoDown, osd });
    }
    let (up, of, min) = up_share(draft.map(), draft.next.counts, draft.config);
    if !min.reached_by(up, of) {
        return Err(Refusal::TooFewUp { osd, up, of });
    }
    mark_down(draft, osd, true)?;
    Ok(Reply::Done)
}

/// Returns the number of OSDs that are up, the number they are compared with, and the minimum ratio for
/// marking an OSD down because of reports or silence. OSDs that are both out and down do not count. Of two
/// rooms one suffices, however few of the OSDs it has.
pub(super) fn up_share(map: &OsdMap, osds: OsdCounts, config: &Config) -> (u64, u64, Ratio) {
    let min = config.share("mon_osd_min_up_ratio");
    let of_room = |room: &Room| {
        OsdCounts::of(&room.osds().filter_map(|osd| Some((osd, *map.osds.get(&osd)?))).collect())
    };
    let rooms = map.stretch.iter().flat_map(|stretch| &stretch.rooms).map(of_room);
    let is_enough = |osds: &OsdCounts| osds.up > 0 && min.reached_by(osds.up, osds.up_or_in);
    let osds = [osds].into_iter().chain(rooms).find(is_enough).unwrap_or(osds);
    (osds.up, osds.up_or_in, min)
}

/// Returns the number of OSDs that are in, the total number, and the minimum ratio for marking an OSD out
/// automatically.
pub(super) fn in_share(osds: OsdCounts, config: &Config) -> (u64, u64, Ratio) {
    (osds.is_in, osds.total, config.share("mon_osd_min_in_ratio"))
}

/// Marks an OSD out that was down for too long, and saves its weight.
pub(super) fn auto_out(draft: &mut Draft<'_>, osd: OsdId) -> Result<Reply, Refusal> {
    let no_out = draft.next.osd_map.flags.has(OsdFlag::NoOut);
    let info = draft.osd(osd)?;
    if info.up || !info.is_in() {
        return Ok(Reply::Done);
    }
    if no_out {
        return Err(Refusal::FlagSet { flag: OsdFlag::NoOut, osd });
    }
    let (still_in, of, min) = in_share(draft.next.counts, draft.config);
    if !min.reached_by(still_in, of) {
        return Err(Refusal::TooFewIn { osd, still_in, of });
    }
    let info = draft.osd(osd)?;
    info.weight_before_auto_out = Some(info.weight);
    info.weight = Weight::ZERO;
    Ok(Reply::Done)
}

fn take_in(info: &mut OsdInfo) {
    if !info.is_in() {
        info.weight = info.weight_before_auto_out.take().unwrap_or(Weight::ONE);
    }
}

fn destroy(draft: &mut Draft<'_>, osd: OsdId, confirmed: bool) -> Result<Reply, Refusal> {
    let epoch = draft.epoch();
    let info = draft.osd(osd)?;
    if info.is_destroyed() {
        return Ok(Reply::Done);
    }
    check_gone(osd, info, confirmed, "destroy")?;
    // The data is lost with the store, so peering must not wait for it.
    info.lost_at = epoch;
    info.uuid = None;
    info.public = None;
    info.cluster = None;
    info.primary_affinity = Weight::ONE;
    let OsdRecord { disk, log_disk, .. } = draft.next.osd_records.get(&osd).cloned().unwrap_or_default();
    draft.next.osd_records.remove(&osd);
    super::shards::vacate(&mut draft.next.osd_map, osd);
    if disk.is_some() {
        super::shared_disks::record(draft, osd, disk)?;
    }
    if log_disk.is_some() {
        super::shared_disks::record_log(draft, osd, log_disk)?;
    }
    release_osd(&mut draft.next.osd_map, osd);
    Ok(Reply::Done)
}

fn purge(draft: &mut Draft<'_>, osd: OsdId, confirmed: bool) -> Result<Reply, Refusal> {
    check_gone(osd, draft.osd(osd)?, confirmed, "purge")?;
    draft.next.osd_records.remove(&osd);
    let map = &mut draft.next.osd_map;
    release_osd(map, osd);
    super::shards::vacate(map, osd);
    map.osds.remove(&osd);
    remove_members(&mut map.pg_temp, |member| *member == osd);
    remove_members(&mut map.upmap, |member| *member == osd);
    remove_members(&mut map.upmap_items, |(from, to)| *from == osd || *to == osd);
    map.primary_temp.retain(|_, primary| *primary != osd);
    draft.change_crush(|map| crush::remove_osd(map, osd))?;
    Ok(Reply::Done)
}

/// Removes members from the sets of all placement groups, and drops sets that become empty.
fn remove_members<T: Clone>(sets: &mut SharedMap<PgId, Vec<T>>, is_gone: impl Fn(&T) -> bool) {
    let hit = sets.iter().filter(|(_, set)| set.iter().any(&is_gone));
    let hit: Vec<PgId> = hit.map(|(pg, _)| *pg).collect();
    for pg in hit {
        if let Some(set) = sets.get_mut(&pg) {
            set.retain(|member| !is_gone(member));
            if set.is_empty() {
                sets.remove(&pg);
            }
        }
    }
}

fn lost(draft: &mut Draft<'_>, osd: OsdId, confirmed: bool) -> Result<Reply, Refusal> {
    let epoch = draft.epoch();
    let info = draft.osd(osd)?;
    check_gone(osd, info, confirmed, "declare lost")?;
    info.lost_at = epoch;
    Ok(Reply::Done)
}

fn check_gone(osd: OsdId, info: &OsdInfo, confirmed: bool, what: &'static str) -> Result<(), Refusal> {
    if info.up {
        return Err(Refusal::OsdUp { osd, what });
    }
    if confirmed { Ok(()) } else { Err(Refusal::Unconfirmed { what, on: osd.to_string() }) }
}

fn check_share(weight: Weight) -> Result<(), Refusal> {
    if weight <= Weight::ONE { Ok(()) } else { Err(Refusal::NoShare { found: weight }) }
}

fn check_count(osds: &[OsdId]) -> Result<(), Refusal> {
    if osds.len() <= MAX_OSDS_PER_REQUEST {
        return Ok(());
    }
    Err(Refusal::TooMany { what: "OSDs in one command", limit: MAX_OSDS_PER_REQUEST })
}

fn for_each(
    draft: &mut Draft<'_>,
    osds: &[OsdId],
    change: impl Fn(OsdId, &mut OsdInfo),
) -> Result<Reply, Refusal> {
    check_count(osds)?;
    for &osd in osds {
        change(osd, draft.osd(osd)?);
    }
    Ok(Reply::Done)
}
