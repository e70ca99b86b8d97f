//! Stretches a cluster over two rooms, and keeps the rooms of the OSD map equal to their racks.

use super::crush::{DEFAULT_ROOT, HOST};
use super::pool::{DEFAULT_SIZE, usual_min_size};
use super::racks::{self, RACK};
use super::{Refusal, edit, rules};
use cairn_crush::CrushMap;
use cairn_mon_api::{Location, RuleSpec, StretchSpec};
use cairn_types::{HostName, OsdId, OsdMap, PoolFlag, PoolId, Room, Stretch};
use cairn_wire::ErrorCode;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most machines in a room: all paths between two such rooms are tracked.
const MACHINES_MAX: usize = 64;

fn invalid(why: String) -> Refusal {
    Refusal::OfService { code: ErrorCode::INVAL, why }
}

/// The rule of a pool for which the operator chooses none.
pub fn usual_rule() -> RuleSpec {
    RuleSpec { root: DEFAULT_ROOT.to_owned(), class: None, failure_domain: RuleSpec::ROOMS.to_owned() }
}

fn check_names(StretchSpec { rooms, witness }: &StretchSpec) -> Result<(), Refusal> {
    if rooms.iter().any(|(_, machines)| machines.len() > MACHINES_MAX) {
        return Err(Refusal::TooMany { what: "machines in a room", limit: MACHINES_MAX });
    }
    let mut seen = BTreeSet::new();
    for name in rooms.iter().flat_map(|(room, machines)| [room].into_iter().chain(machines)).chain([witness])
    {
        edit::check_lengths([name])?;
        name.parse::<HostName>().map_err(|error| invalid(format!("invalid name '{name}': {error}")))?;
        if !seen.insert(name) {
            return Err(invalid(format!(
                "'{name}' is named twice: rooms, machines and witness must all differ"
            )));
        }
    }
    Ok(())
}

fn witness_has_no_osds(witness: &str) -> Refusal {
    invalid(format!(
        "a witness has no OSDs: use another machine than {witness}, or `cairn node rm` it and join it again"
    ))
}

/// Refuses a new OSD on the witness.
pub(super) fn check_location(map: &OsdMap, location: &Location) -> Result<(), Refusal> {
    let witness = map.stretch.as_deref().map(|stretch| &stretch.witness);
    match location.iter().find(|(kind, name)| kind == HOST && Some(name) == witness) {
        Some((_, name)) => {
            Err(invalid(format!("{name} is the witness, and takes no OSD: use a machine in a room")))
        }
        None => Ok(()),
    }
}

/// Puts the machines into their rooms, and gives each pool two replicas in each.
pub(super) fn begin(map: &mut OsdMap, crush: &mut CrushMap, spec: &StretchSpec) -> Result<(), Refusal> {
    check_names(spec)?;
    if crush.item_by_name(&spec.witness).is_some_and(|host| !crush.devices_below(host).is_empty()) {
        return Err(witness_has_no_osds(&spec.witness));
    }
    for (room, machines) in &spec.rooms {
        for machine in machines {
            racks::add_host(crush, machine)?;
            racks::move_host(crush, machine, Some(room))?;
        }
    }
    let rooms = spec.rooms.clone().map(|(name, _)| Room { name, ..Room::default() });
    map.stretch = Some(Arc::new(Stretch { rooms, witness: spec.witness.clone() }));
    follow(map, crush)?;
    for id in Vec::from_iter(map.pools.keys().copied()) {
        let pool = &map.pools[&id];
        let name = &pool.name;
        let old = rules::describe(crush, pool.crush_rule).filter(|rule| rule.root == DEFAULT_ROOT);
        let Some(old) = old else {
            return Err(invalid(format!(
                "pool '{name}' has a custom rule: first choose a usual one with `cairn pool set {name} rule NAME`"
            )));
        };
        if pool.size == 1 {
            return Err(invalid(format!(
                "pool '{name}' has one replica, and its I/O would wait for a second: first run `cairn pool set {name} size 2`"
            )));
        }
        check_machines(map, crush, name, old.class.as_deref())?;
        set_replicas(
            map,
            id,
            rules::provide(crush, &RuleSpec { class: old.class, ..usual_rule() })?,
            Stretch::SIZE,
        )?;
    }
    Ok(())
}

/// Refuses a pool whose disks are on too few machines of a room.
fn check_machines(map: &OsdMap, crush: &CrushMap, pool: &str, class: Option<&str>) -> Result<(), Refusal> {
    let fits = |osd: &OsdId| {
        map.osds.get(osd).is_some_and(|info| info.is_in())
            && class.is_none_or(|class| crush.item_classes.get(&osd.0).copied() == crush.class_by_name(class))
    };
    for room in map.stretch.iter().flat_map(|stretch| &stretch.rooms) {
        let count = room.machines.values().filter(|osds| osds.iter().any(fits)).count();
        if count < Stretch::ROOM_SIZE.into() {
            let class = class.map(|class| format!(" of class {class}")).unwrap_or_default();
            return Err(invalid(format!(
                "pool '{pool}' needs two machines with OSDs{class} in each room, and room {} has {count}: add disks",
                room.name
            )));
        }
    }
    Ok(())
}

fn set_replicas(map: &mut OsdMap, id: PoolId, rule: u32, size: u8) -> Result<(), Refusal> {
    let Some(pool) = map.pools.get_mut(&id).filter(|pool| (pool.crush_rule, pool.size) != (rule, size))
    else {
        return Ok(());
    };
    if pool.size != size && pool.flags.has(PoolFlag::NoSizeChange) {
        return Err(Refusal::PoolFlagSet { pool: pool.name.clone(), flag: PoolFlag::NoSizeChange });
    }
    (pool.crush_rule, pool.size, pool.min_size, pool.last_change) =
        (rule, size, usual_min_size(size), map.epoch);
    Ok(())
}

/// Removes the rooms, and gives their pools the usual replicas on any machines.
pub(super) fn end(map: &mut OsdMap, crush: &mut CrushMap) -> Result<(), Refusal> {
    let Some(stretch) = map.stretch.take() else { return Ok(()) };
    for id in Vec::from_iter(map.pools.keys().copied()) {
        let old = rules::describe(crush, map.pools[&id].crush_rule);
        if let Some(old) = old.filter(|old| old.failure_domain == RuleSpec::ROOMS) {
            let rule = rules::provide(crush, &RuleSpec { failure_domain: HOST.to_owned(), ..old })?;
            set_replicas(map, id, rule, map.pools[&id].size.min(DEFAULT_SIZE))?;
        }
    }
    for machine in stretch.rooms.iter().flat_map(|room| room.machines.keys()) {
        racks::move_host(crush, machine, None)?;
    }
    Ok(())
}

/// Copies the rooms from a changed CRUSH map. Refuses one in which data could lie outside them.
pub(super) fn follow(map: &mut OsdMap, crush: &CrushMap) -> Result<(), Refusal> {
    let Some(stretch) = map.stretch.as_mut().map(Arc::make_mut) else { return Ok(()) };
    for room in &mut stretch.rooms {
        let rack = crush.item_by_name(&room.name).filter(|&rack| racks::has_type(crush, rack, RACK));
        let Some(rack) = rack.and_then(|rack| crush.bucket(rack)) else {
            return Err(invalid(format!(
                "room {} would have no machine: first run `cairn cluster stretch --undo`",
                room.name
            )));
        };
        let machine = |&host: &i32| {
            let name = crush.item_names.get(&host).filter(|_| racks::has_type(crush, host, HOST))?;
            Some((name.clone(), crush.devices_below(host).into_iter().map(OsdId).collect()))
        };
        room.machines = rack.items.iter().filter_map(machine).collect();
    }
    if stretch.room_of(&stretch.witness).is_some() {
        return Err(invalid(format!("{} is the witness, and must be outside both rooms", stretch.witness)));
    }
    let inside: BTreeSet<OsdId> = stretch.rooms.iter().flat_map(Room::osds).collect();
    let mut osds = crush.item_by_name(DEFAULT_ROOT).into_iter().flat_map(|root| crush.devices_below(root));
    let Some(outside) = osds.find(|osd| !inside.contains(&OsdId(*osd))) else { return Ok(()) };
    let host = racks::parent(crush, outside).and_then(|host| crush.item_names.get(&host));
    let [first, second] = stretch.rooms.each_ref().map(|room| &room.name);
    Err(invalid(format!(
        "{} has {}, and must be in room {first} or {second}",
        host.map_or("a machine", String::as_str),
        OsdId(outside)
    )))
}
