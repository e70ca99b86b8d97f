//! The OSD map and its increments. Each has a section for clients, and one for OSDs of which clients read the releases.

use crate::{FEATURES, RELEASE, addr, crc, encode, list};
use bytes::Bytes;
use cairn_types::{OsdFlag, OsdId, OsdInfo, OsdMap, PgId, Pool, PoolFlag, PoolId, SharedMap, Weight};
use cairn_wire::ceph::Writer;

/// Ceph 13. From it on librbd makes clones that need no protected snapshot.
const OLDEST_CLIENT: u8 = 13;
/// `sortbitwise`, `recovery_deletes`, `purged_snapdirs` and `pglog_hardlimit`, which every cluster of Ceph 16 has.
const USUAL_FLAGS: u32 = 0x58_8000;
const FULL: u32 = 1 << 1;
const PAUSE: u32 = 1 << 2 | 1 << 3;
const POOL_HASHPSPOOL: u64 = 1;
const POOL_FULL_BY_QUOTA: u64 = 1 << 1 | 1 << 10;
const POOL_SELF_MANAGED_SNAPS: u64 = 1 << 13;
const EXISTS: u32 = 1;
const UP: u32 = 2;
/// No OSD, or no change: -1.
const NONE: u32 = u32::MAX;

fn flags(map: &OsdMap) -> u32 {
    let bits = |flag, bits| if map.flags.has(flag) { bits } else { 0 };
    USUAL_FLAGS | bits(OsdFlag::Full, FULL) | bits(OsdFlag::Pause, PAUSE)
}

fn write_pool(out: &mut Writer, (id, pool): (&PoolId, &Pool)) {
    const REPLICATED: u8 = 1;
    const RJENKINS: u8 = 2;
    let bits = |flag, bits| if pool.flags.has(flag) { bits } else { 0 };
    let flags =
        bits(PoolFlag::Full, POOL_FULL_BY_QUOTA) | bits(PoolFlag::SelfManagedSnaps, POOL_SELF_MANAGED_SNAPS);
    out.i64(id.0).section(27, 5, |out| {
        out.u8(REPLICATED)
            .u8(pool.size)
            .u8(pool.crush_rule as u8)
            .u8(RJENKINS)
            .u32(pool.pg_num)
            .u32(pool.pgp_num);
        out.u64(0).u32(pool.last_change.0).u64(pool.snap_seq.0).u32(pool.last_change.0);
        // No snapshots of the pool, no removed ones, no owner.
        out.put(&[0; 16]).u64(POOL_HASHPSPOOL | flags).u32(0);
        out.u8(pool.min_size).u64(pool.quota_bytes).u64(pool.quota_objects);
        // No cache tiers, hit sets, erasure code, options or forced resends.
        out.u32(0).i64(-1).u8(0).i64(-1).i64(-1).u32(0).section(1, 1, |out| _ = out.u8(0)).put(&[0; 82]);
        out.section(2, 1, |out| _ = out.u32(0)).u32(0);
        let application = Some(&pool.application).filter(|name| !name.is_empty());
        list(out, application, |out, name| _ = out.string(name).u32(0));
        out.time(pool.created);
    });
}

fn write_name(out: &mut Writer, (id, pool): (&PoolId, &Pool)) {
    out.i64(id.0).string(&pool.name);
}

fn write_pg<'a>(out: &'a mut Writer, pg: &PgId) -> &'a mut Writer {
    out.u8(1).i64(pg.pool.0).u32(pg.seed).u32(NONE)
}

fn write_set(out: &mut Writer, (pg, osds): (&PgId, &Vec<OsdId>)) {
    list(write_pg(out, pg), osds, |out, osd| _ = out.u32(osd.0 as u32));
}

fn write_pairs(out: &mut Writer, (pg, pairs): (&PgId, &Vec<(OsdId, OsdId)>)) {
    list(write_pg(out, pg), pairs, |out, (from, to)| _ = out.u32(from.0 as u32).u32(to.0 as u32));
}

fn write_ratios_and_releases(out: &mut Writer, map: &OsdMap) {
    for ratio in [map.ratios.nearfull, map.ratios.full, map.ratios.backfillfull] {
        out.u32((ratio.as_f64() as f32).to_bits());
    }
    out.u8(OLDEST_CLIENT).u8(RELEASE);
}

/// Wraps the two sections. The CRC after them covers everything else, also the `tail` that follows it.
fn wrap(tail: &[u8], fill: impl FnOnce(&mut Writer)) -> Bytes {
    let sections = encode(fill);
    let head = encode(|out| _ = out.u8(8).u8(7).u32((sections.len() + 4 + tail.len()) as u32));
    let sum = [&head[..], &sections, tail].into_iter().fold(!0, crc);
    [&head[..], &sections, &sum.to_le_bytes(), tail].concat().into()
}

/// Encodes a whole map, as `osdmaptool` reads it.
pub fn whole(map: &OsdMap) -> Bytes {
    let count = map.osds.keys().next_back().map_or(0, |last| last.0 + 1);
    let osds = || (0..count).map(|id| map.osds.get(&OsdId(id)));
    let numbers = |out: &mut Writer, absent: u32, of: fn(&OsdInfo) -> u32| {
        list(out, osds(), |out, osd| _ = out.u32(osd.map_or(absent, of)));
    };
    let no_addresses = |out: &mut Writer| list(out, osds(), |out, _| addr::write_list(out, None));
    wrap(&[], |out| {
        out.section(9, 1, |out| {
            out.put(&map.fsid.0).u32(map.epoch.0).time(map.created).time(map.modified);
            list(out, &map.pools, write_pool);
            list(out, &map.pools, write_name);
            out.u32(map.pool_max.0 as u32).u32(flags(map)).u32(count as u32);
            numbers(out, 0, |osd| if osd.up { EXISTS | UP } else { EXISTS });
            numbers(out, 0, |osd| osd.weight.0);
            list(out, osds(), |out, osd| addr::write_list(out, osd.and_then(|osd| osd.public)));
            list(out, &map.pg_temp, write_set);
            list(out, &map.primary_temp, |out, (pg, osd)| _ = write_pg(out, pg).u32(osd.0 as u32));
            numbers(out, Weight::ONE.0, |osd| osd.primary_affinity.0);
            out.bytes(map.crush.bytes()).u32(0);
            list(out, &map.upmap, write_set);
            list(out, &map.upmap_items, write_pairs);
            // No removed or purged snapshots, and no times of changes.
            out.u32(map.crush.version).put(&[0; 24]);
        });
        out.section(5, 1, |out| {
            no_addresses(out);
            list(out, osds(), |out, osd| {
                _ = out.u8(1).u64(0).u32(osd.map_or(0, |osd| osd.up_from.0)).put(&[0; 12])
            });
            // The blocklist, which OSDs enforce by cairn's own map.
            no_addresses(out.u32(0));
            list(out.u64(0), osds(), |out, osd| {
                _ = out.put(&osd.and_then(|osd| osd.uuid).map_or([0; 16], |id| id.0))
            });
            list(out, osds(), |out, _| {
                _ = out.section(3, 1, |out| _ = out.put(&[0; 16]).u64(FEATURES).u32(0))
            });
            no_addresses(out);
            write_ratios_and_releases(out, map);
        });
    })
}

/// Writes the entries that are new or changed, and then the groups whose entries are gone.
fn write_upmaps<V: Clone + PartialEq>(
    out: &mut Writer,
    [old, new]: [&SharedMap<PgId, V>; 2],
    entry: fn(&mut Writer, (&PgId, &V)),
) {
    list(out, old.changes(new).filter_map(|(pg, _, now)| Some((pg, now?))), entry);
    list(out, old.changes(new).filter(|(.., now)| now.is_none()), |out, (pg, ..)| _ = write_pg(out, pg));
}

/// Encodes the step between two consecutive maps.
pub fn increment(old: &OsdMap, new: &OsdMap) -> Bytes {
    // Clients differ in the order in which they apply these rare changes, so the increment carries the whole map.
    let is_rare = old.osds.changes(&new.osds).any(|(_, was, is)| was.and(is).is_none())
        || old
            .pools
            .changes(&new.pools)
            .any(|(_, was, is)| was.map(|pool| &pool.name) != is.map(|pool| &pool.name));
    let (old, whole) = if is_rare { (new, whole(new)) } else { (old, Bytes::new()) };
    let osds = || old.osds.changes(&new.osds).filter_map(|(id, was, is)| Some((id.0 as u32, was?, is?)));
    let booted = || osds().filter(|(_, was, is)| is.up && (!was.up || was.public != is.public));
    let weights = |out: &mut Writer, of: fn(&OsdInfo) -> Weight| {
        let changed = osds().filter(|(_, was, is)| of(was) != of(is));
        list(out, changed, |out, (id, _, is)| _ = out.u32(id).u32(of(is).0));
    };
    // librados looks these up for each OSD that has booted.
    let no_addresses =
        |out: &mut Writer| list(out, booted(), |out, (id, ..)| addr::write_list(out.u32(id), None));
    // The tail is the CRC of the whole map, which only Ceph's daemons check.
    wrap(&[0; 4], |out| {
        out.section(8, 1, |out| {
            out.put(&new.fsid.0).u32(new.epoch.0).time(new.modified).i64(new.pool_max.0).u32(flags(new));
            out.bytes(&whole).bytes(if old.crush == new.crush { &[] } else { new.crush.bytes() }).u32(NONE);
            list(out, old.pools.changes(&new.pools).filter_map(|(id, _, is)| Some((id, is?))), write_pool);
            // No new names, no removed pools.
            out.u64(0);
            list(out, booted(), |out, (id, _, is)| addr::write_list(out.u32(id), is.public));
            // The bits that flip.
            list(out, osds().filter(|(_, was, is)| was.up && !is.up), |out, (id, ..)| {
                _ = out.u32(id).u32(UP)
            });
            weights(out, |osd| osd.weight);
            list(out, old.pg_temp.changes(&new.pg_temp), |out, (pg, _, is)| {
                write_set(out, (pg, is.unwrap_or(&Vec::new())));
            });
            list(out, old.primary_temp.changes(&new.primary_temp), |out, (pg, _, is)| {
                write_pg(out, pg).u32(is.map_or(NONE, |osd| osd.0 as u32));
            });
            weights(out, |osd| osd.primary_affinity);
            // No profiles of erasure codes.
            write_upmaps(out.u64(0), [&old.upmap, &new.upmap], write_set);
            write_upmaps(out, [&old.upmap_items, &new.upmap_items], write_pairs);
            out.put(&[0; 24]);
        });
        out.section(7, 1, |out| {
            no_addresses(out);
            no_addresses(out.put(&[0; 9 * 4]));
            write_ratios_and_releases(out.u64(FEATURES), new);
        });
    })
}
