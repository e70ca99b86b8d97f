//! Health checks of a cluster in two rooms.

use super::{View, add, count_of};
use crate::service::osd::redundancy::needed_pgs;
use crate::service::osd::{crush, rules};
use cairn_mon_api::RuleSpec;
use cairn_types::{Digest, Health, HealthCode, OsdMap, PgState, Pool, Room, Severity, Stretch};
use std::collections::BTreeMap;

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let map = view.state.osd_map();
    let Some(stretch) = map.stretch.as_deref() else { return };
    if let Some((dark, lit)) = map.dark_room() {
        return dark_room(view, dark, lit, health);
    }
    let mut found = unstretched_pools(map);
    found.extend(in_one_room(view, stretch));
    let (mons, members) = (view.state.mon_map(), &view.quorum.members);
    for room in &stretch.rooms {
        let left = members.iter().filter(|name| !room.machines.contains_key(*name)).count();
        // MON_PLACEMENT tells of monitors that have yet to move.
        if left < mons.majority() && members.len() < mons.mons.len() {
            let witness = &stretch.witness;
            let why = if members.contains(witness) {
                "a monitor".to_owned()
            } else {
                format!("the witness {witness}")
            };
            let what = format!("the loss of room {} would end the quorum: {why} is down", room.name);
            found.push((what, "bring the monitor back: `cairn mon ls`"));
        }
    }
    if let Some((summary, step)) = found.first().cloned() {
        let detail = found.into_iter().map(|(what, _)| what).collect();
        add(health, HealthCode::RoomRedundancy, Severity::Warning, summary, detail, step);
    }
}

fn dark_room(view: View<'_>, dark: &Room, lit: &Room, health: &mut Health) {
    let nodes =
        view.state.services.nodes.nodes.iter().filter(|(name, _)| dark.machines.contains_key(name.as_str()));
    let serviced: Vec<bool> = nodes.map(|(_, node)| node.maintenance_since.is_some()).collect();
    let is_planned = !serviced.is_empty() && !serviced.contains(&false);
    let runs = dark.machines.keys().any(|machine| view.is_isolated(machine));
    let (name, other) = (&dark.name, &lit.name);
    let summary = format!("room {name} is dark: new data is in room {other} only");
    let mut detail = vec![if runs {
        format!("room {name} runs, but does not reach room {other}")
    } else {
        format!("no OSD of room {name} is up: {}", Vec::from_iter(dark.machines.keys().cloned()).join(", "))
    }];
    let mut step = format!(
        "{}; it catches up by itself. If it is gone for good, `cairn cluster stretch --undo` lets its data be copied",
        if runs { "repair the link between the rooms" } else { "restore its power and network" }
    );
    let waiting = view.digest.map_or(0, |digest| digest.pgs_where(|state| state.has(PgState::PEERED)));
    if waiting > 0 {
        detail.push(format!("{} of room {other} wait for a second replica", count_of(waiting, "pg")));
        step +=
            ". `cairn pool set POOL min_size 1` serves from a single disk meanwhile, whose loss loses data";
    }
    let severity = if is_planned { Severity::Warning } else { Severity::Error };
    add(health, HealthCode::RoomDark, severity, summary, detail, &step);
}

/// The PGs whose newest data one room has alone, by room.
fn in_one_room(view: View<'_>, stretch: &Stretch) -> Vec<(String, &'static str)> {
    let map = view.state.osd_map();
    let is_unclean = |digest: &&Digest| digest.pgs_where(|state| !state.has(PgState::CLEAN)) > 0;
    let Some(digest) = view.digest.filter(is_unclean) else { return Vec::new() };
    // Statistics do not say which replica is being recovered. Unless a whole room has been away, each has a good one.
    let ahead = view.paths.and_then(|paths| paths.room_ahead);
    let all_count = Digest { osdmap_epoch: map.epoch, ..Digest::default() };
    let rooms = stretch.rooms.iter().enumerate().filter(|(room, _)| ahead.is_none_or(|ahead| ahead == *room));
    let sets = rooms.flat_map(|(_, room)| room.osds().map(|osd| (osd, &room.name))).collect();
    let mut alone: BTreeMap<&String, u64> = BTreeMap::new();
    for ((room, _), pgs) in needed_pgs(map, if ahead.is_some() { digest } else { &all_count }, &sets, |_| 1) {
        *alone.entry(room).or_default() += pgs;
    }
    let step = "bring OSDs back that are down, and let recovery finish: `cairn status` shows how far it is";
    let line = |(room, pgs)| (format!("the data of {} is in room {room} only", count_of(pgs, "pg")), step);
    alone.into_iter().map(line).collect()
}

fn unstretched_pools(map: &OsdMap) -> Vec<(String, &'static str)> {
    let Ok(crush) = crush::decode(&map.crush) else { return Vec::new() };
    let is_stretched = |pool: &Pool| {
        let rule = rules::describe(&crush, pool.crush_rule);
        rule.is_some_and(|rule| rule.failure_domain == RuleSpec::ROOMS)
            && pool.size >= Stretch::SIZE
            && pool.min_size <= Stretch::ROOM_SIZE
    };
    let step = "give it size 4 and min_size 2, and run `cairn pool set POOL --failure-domain rooms`";
    let line = |pool: &Pool| (format!("pool '{}' would not serve without one of the rooms", pool.name), step);
    map.pools.values().filter(|pool| !is_stretched(pool)).map(line).collect()
}
