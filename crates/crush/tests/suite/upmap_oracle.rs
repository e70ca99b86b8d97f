//! Compares up sets, acting sets and primaries with `osdmaptool`, on random maps with upmaps and unfinished splits.
//!
//! Needs: ceph

use crate::osdmaptool::OsdMapTool;
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_crush::build::{ReplicaMode, SimpleRule};
use cairn_crush::layout::{Layout, write_upmap};
use cairn_crush::placement::{self, PgMapping};
use cairn_crush::{Algorithm, CrushMap, Scratch, Tunables, binary};
use cairn_types::{CrushBlob, Fsid, OsdId, OsdInfo, OsdMap, OsdUuid, PgId, Pool, PoolId, Timestamp, Weight};

const RULES: [(&str, Option<&str>); 4] =
    [("host", None), ("rack", None), ("host", Some("ssd")), ("osd", Some("hdd"))];

fn random_crush(rng: &mut Rng, osds: i32) -> CrushBlob {
    let mut map = CrushMap::new(Tunables::default());
    let root = map.add_bucket("default", "root", Algorithm::Straw2).unwrap();
    let (mut rack, mut host) = (root, root);
    for osd in 0..osds {
        if osd == 0 || rng.one_in(3) {
            if osd == 0 || rng.one_in(2) {
                rack = map.add_bucket(&format!("r{osd}"), "rack", Algorithm::Straw2).unwrap();
                map.link(rack, root).unwrap();
            }
            host = map.add_bucket(&format!("n{osd}"), "host", Algorithm::Straw2).unwrap();
            map.link(host, rack).unwrap();
        }
        let (weight, class) =
            (Weight(rng.between(0x8000, 0x8_0000) as u32), ["ssd", "hdd"][osd as usize % 2]);
        map.add_device(osd, &format!("osd.{osd}"), weight, Some(class), host).unwrap();
    }
    for (number, (failure_domain, class)) in RULES.into_iter().enumerate() {
        let (name, mode) = (&format!("rule{number}"), ReplicaMode::Firstn);
        map.add_simple_rule(&SimpleRule {
            name,
            root: "default",
            failure_domain,
            class,
            mode,
            is_erasure: false,
        })
        .unwrap();
    }
    CrushBlob::new(1, binary::encode(&map).unwrap())
}

fn groups(map: &OsdMap) -> Vec<PgId> {
    map.pools
        .iter()
        .flat_map(|(&pool, entry)| (0..entry.pg_num).map(move |seed| PgId { pool, seed }))
        .collect()
}

fn random_map(rng: &mut Rng) -> OsdMap {
    let mut osds: Vec<OsdId> = (0..rng.between(6, 40) as i32).map(OsdId).collect();
    let mut map = OsdMap::new(Fsid([0; 16]), Timestamp(0), random_crush(rng, osds.len() as i32));
    for &osd in &osds {
        let mut share = || Weight(if rng.one_in(5) { rng.below(2) as u32 * 0x9000 } else { 0x1_0000 });
        let (weight, primary_affinity) = (share(), share());
        map.osds.insert(
            osd,
            OsdInfo { up: !rng.one_in(8), weight, primary_affinity, ..OsdInfo::new(OsdUuid([0; 16])) },
        );
    }
    for id in 1..=3 {
        let mut pool = Pool::new(&format!("p{id}"), rng.between(1, 5) as u8, rng.between(1, 64) as u32);
        pool.crush_rule = rng.below(RULES.len() as u64) as u32;
        pool.split_to(rng.between(1, 256) as u32);
        map.pools.insert(PoolId(id), pool);
        map.pool_max = PoolId(id);
    }
    let (layout, scratch, mut planned) = (Layout::of(&map).unwrap(), &mut Scratch::new(), Vec::new());
    for pg in groups(&map) {
        let (by_crush, size) = (layout.by_crush(pg, scratch), usize::from(map.pools[&pg.pool].size));
        rng.shuffle(&mut osds);
        if rng.one_in(3) {
            let kept = by_crush.iter().copied().filter(|_| rng.percent(70));
            let wanted = layout.rule(pg.pool).unwrap().select(kept.chain(osds.iter().map(|osd| osd.0)));
            write_upmap(&mut map, pg, &by_crush, &wanted);
            planned.push((pg, wanted));
        } else {
            // Older monitors have accepted any upmap.
            map.upmap.extend(rng.one_in(5).then(|| (pg, osds[1..=size].to_vec())));
            let pairs = by_crush.iter().copied().map(OsdId).zip(osds.iter().copied());
            map.upmap_items.extend(rng.one_in(3).then(|| (pg, pairs.collect())));
        }
        rng.shuffle(&mut osds);
        map.pg_temp.extend(rng.one_in(6).then(|| (pg, osds[..size].to_vec())));
        map.primary_temp.extend(rng.one_in(12).then(|| (pg, osds[size - 1])));
    }
    let layout = Layout::of(&map).unwrap();
    planned.into_iter().for_each(|(pg, wanted)| assert_eq!(layout.set(pg, scratch), wanted, "{pg}"));
    map
}

fn shown(osds: &[i32], primary: Option<OsdId>) -> String {
    format!("({}, p{})", format!("{osds:?}").replace(' ', ""), primary.map_or(-1, |osd| osd.0))
}

#[test]
fn upmaps_and_splits_equal_those_of_osdmaptool() {
    let (tool, mut compared) = (OsdMapTool::find(), 0);
    let count = seeds::runs(10);
    for seed in (0..count).map(|n| seeds::first(1).wrapping_add(n)) {
        let map = random_map(&mut Rng::new(seed));
        tool.write("map", &cairn_ceph::maps::whole(&map));
        let theirs = tool.run(&["map", "--test-map-pgs-dump-all"]);
        let mut theirs = theirs.lines().filter_map(|line| Some(line.split_once(" up ")?.1));
        let (layout, mut scratch, mut ours) =
            (Layout::of(&map).unwrap(), Scratch::new(), PgMapping::default());
        for pg in groups(&map) {
            let pool = placement::Pool::of_map(pg.pool, &map.pools[&pg.pool]);
            layout.placement().map(&pool, pg.seed, &mut scratch, &mut ours);
            let line = format!(
                "{} acting {}",
                shown(&ours.up, ours.up_primary),
                shown(&ours.acting, ours.acting_primary)
            );
            assert_eq!(Some(&*line), theirs.next(), "CAIRN_SEED={seed}, {pg}");
            compared += 1;
        }
    }
    println!("{compared} placement groups of {count} maps are equal");
}
