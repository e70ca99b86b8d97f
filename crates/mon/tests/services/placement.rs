//! Upmaps, splits and edits of the CRUSH map.

use crate::services::support::{Cluster, START, boot, create, host};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_crush::layout::Layout;
use cairn_crush::placement::{PgMapping, Pool};
use cairn_crush::{Scratch, binary};
use cairn_mon::Canary;
use cairn_mon::service::osd::crush::{Topology, tree};
use cairn_mon::service::osd::{edit, mixed_classes};
use cairn_mon::service::{Draft, Refusal};
use cairn_mon_api::{
    CrushChange, CrushEdit, LeaderCommand, OsdCommand, PgCommand, PoolCommand, PoolSetting, Reply, Request,
    RuleSpec, ScaleStep, UpmapPlan,
};
use cairn_types::{OsdId, OsdMap, PgId, PoolId, Weight};
use cairn_wire::ErrorCode;

const POOL: PoolId = PoolId(1);

fn pg(seed: u32) -> PgId {
    PgId { pool: POOL, seed }
}

fn ids(osds: &[i32]) -> Vec<OsdId> {
    osds.iter().copied().map(OsdId).collect()
}

fn pool(name: &str, pg_num: Option<u32>, rule: Option<String>) -> Request {
    let (name, application) = (name.to_owned(), String::new());
    Request::Pool(PoolCommand::Create { name, size: None, min_size: None, pg_num, rule, application })
}

/// Hosts n0 to n3 with two OSDs each, and a pool of 12 groups.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_osds(&["n0", "n0", "n1", "n1", "n2", "n2", "n3", "n3"]);
    cluster.ok(pool("vms", Some(12), None));
    cluster
}

fn set(setting: PoolSetting) -> Request {
    Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting })
}

fn plan(map: &OsdMap, seed: u32, osds: &[i32]) -> Request {
    Request::Pg(PgCommand::Upmaps(UpmapPlan { epoch: map.epoch, sets: [(pg(seed), ids(osds))].into() }))
}

fn spec(class: Option<&str>, domain: &str) -> RuleSpec {
    RuleSpec {
        root: "default".to_owned(),
        class: class.map(str::to_owned),
        failure_domain: domain.to_owned(),
    }
}

fn rule(class: Option<&str>, domain: &str) -> CrushChange {
    CrushChange::PoolRule { pool: POOL, rule: spec(class, domain) }
}

fn class(osd: i32, class: &str) -> CrushChange {
    CrushChange::Class { osd: OsdId(osd), class: Some(class.to_owned()) }
}

fn rack(host: u64, rack: u64) -> CrushChange {
    CrushChange::Rack { host: format!("n{host}"), rack: Some(format!("r{rack}")) }
}

fn place(osd: i32, at: &str) -> Request {
    Request::Osd(OsdCommand::CrushPlace { osd: OsdId(osd), weight: None, class: None, location: host(at) })
}

fn mappings(map: &OsdMap) -> Vec<PgMapping> {
    let (layout, pool) = (Layout::of(map).unwrap(), Pool::of_map(POOL, &map.pools[&POOL]));
    let mut all = vec![PgMapping::default(); pool.pg_num as usize];
    for (seed, mapping) in (0..).zip(&mut all) {
        layout.placement().map(&pool, seed, &mut Scratch::new(), mapping);
    }
    all
}

impl Cluster {
    pub fn map(&self) -> &OsdMap {
        self.state.osd_map()
    }

    pub fn edit(&self, changes: impl IntoIterator<Item = CrushChange>) -> Request {
        let (version, changes) = (self.map().crush.version, changes.into_iter().collect());
        Request::Osd(OsdCommand::CrushEdit(CrushEdit { version, changes, pin: true }))
    }

    pub fn sets(&self) -> Vec<Vec<i32>> {
        mappings(self.map()).into_iter().map(|mapping| mapping.raw).collect()
    }

    pub fn says(&mut self, request: Request, words: &str) {
        let refusal = self.refused(request).to_string();
        assert!(refusal.contains(words), "{refusal}");
    }
}

#[test]
fn an_upmap_that_breaks_its_rule_is_refused() {
    let mut cluster = cluster();
    let first = cluster.sets().remove(0);
    let items = Some(vec![(OsdId(first[0]), OsdId(first[1] ^ 1))]);
    cluster.says(Request::Pg(PgCommand::UpmapItems { pg: pg(0), items }), "share a failure domain");
    cluster.ok(Request::Osd(OsdCommand::Out { osds: ids(&[7]) }));
    for (osds, words) in
        [(&[0, 1, 2][..], "osd.0 and osd.1 share"), (&[0, 2], "has fewer"), (&[0, 2, 7], "osd.7 is out")]
    {
        cluster.says(plan(cluster.map(), 0, osds), words);
        cluster.says(Request::Pg(PgCommand::Upmap { pg: pg(0), set: Some(ids(osds)) }), words);
    }
}

#[test]
fn only_a_change_of_placement_outdates_a_plan() {
    let mut cluster = cluster();
    let (basis, before) = (cluster.map().clone(), cluster.sets());
    cluster.ok(Request::Pool(PoolCommand::NextSnapIn(POOL)));
    cluster.ok(Request::Pg(PgCommand::UpThru {
        osd: OsdId(0),
        up_from: cluster.osd(0).up_from,
        want: basis.epoch,
    }));
    cluster.ok(plan(&basis, 0, &[4, 2, 0]));
    assert_eq!(cluster.sets()[0], [4, 2, 0]);
    assert_eq!(cluster.refused(plan(&basis, 1, &[4, 2, 0])).code(), ErrorCode::STALE);
    cluster.ok(plan(cluster.map(), 0, &[]));
    assert_eq!(cluster.sets(), before);
    for change in
        [place(7, "n0"), set(PoolSetting::PgNum(13)), Request::Osd(OsdCommand::Down { osds: ids(&[7]) })]
    {
        let replies = cluster.batch(&[change, plan(cluster.map(), 0, &[4, 2, 0])]);
        assert_eq!(replies[1].as_ref().unwrap_err().code(), ErrorCode::STALE);
    }
}

#[test]
fn a_repair_moves_only_the_copy_that_must_move() {
    for change in [place(4, "n0"), Request::Osd(OsdCommand::Out { osds: ids(&[4]) })] {
        let mut cluster = cluster();
        for seed in 0..12 {
            cluster.ok(Request::Pg(PgCommand::Upmap { pg: pg(seed), set: Some(ids(&[0, 2, 4])) }));
        }
        cluster.ok(change);
        for mut set in cluster.sets() {
            set.sort_unstable();
            assert!(matches!(set[..], [0, 2, 5..=7]), "{set:?}");
        }
    }
}

#[test]
fn a_split_has_preconditions() {
    let mut cluster = cluster();
    cluster.says(set(PoolSetting::PgNum(11)), "cannot be lowered");
    cluster.says(set(PoolSetting::PgNum(1000)), "more than 250");
    for pgp_num in [11, 13] {
        cluster.says(set(PoolSetting::PgpNum(pgp_num)), "must be 12 to 12");
    }
    cluster.ok(Request::Leader(LeaderCommand::OsdFull { full: true }));
    assert_eq!(cluster.refused(set(PoolSetting::PgNum(13))).code(), ErrorCode::NOSPC);
}

#[test]
fn pins_and_inherited_upmaps_are_bounded() {
    use cairn_mon::service::limits::MAX_PINS;
    let mut cluster = Cluster::new();
    cluster.batch(&(0..200).map(|osd| create(osd, &format!("n{}", osd / 20))).collect::<Vec<_>>());
    cluster.ok(pool("vms", Some(1), None));
    cluster.ok(plan(cluster.map(), 0, &[0, 20, 40]));
    cluster.says(set(PoolSetting::PgNum(10_000)), "at most 8193 placement groups");
    cluster.ok(plan(cluster.map(), 0, &[]));
    cluster.ok(set(PoolSetting::PgNum(10_000)));
    cluster.ok(set(PoolSetting::PgpNum(10_000)));
    assert_eq!(cluster.map().upmap.len() + cluster.map().upmap_items.len(), MAX_PINS);
    let pinned = cluster.epoch();
    cluster.ok(set(PoolSetting::Size(4)));
    cluster.ok(set(PoolSetting::Size(3)));
    assert!(cluster.sets().iter().all(|set| set.len() == 3));
    assert!(
        cluster.state.osd_maps().increments(pinned, cluster.epoch()).len() < 3,
        "large ones travel apart"
    );
}

#[test]
fn a_class_rule_moves_only_copies_on_other_classes() {
    let mut cluster = cluster();
    let before = cluster.sets();
    cluster.ok(cluster.edit((0..8).map(|osd| class(osd, "ssd")).chain([rule(Some("ssd"), "host")])));
    assert_eq!(cluster.sets(), before);
    cluster.ok(cluster.edit([class(0, "hdd")]));
    for (old, new) in before.iter().zip(cluster.sets()) {
        assert!(new.len() == 3 && old.iter().all(|osd| new.contains(osd) == (*osd != 0)), "{old:?} {new:?}");
    }
    let mixed = |map: &OsdMap| mixed_classes(map, Layout::of(map).unwrap().crush());
    assert!(mixed(cluster.map()).is_empty());
    cluster.ok(cluster.edit([rule(None, "host")]));
    assert_eq!(mixed(cluster.map()), ["pool 'vms' mixes the device classes hdd and ssd"]);
}

#[test]
fn a_pool_gets_groups_for_the_osds_of_its_class() {
    let (mut cluster, fast) = (cluster(), spec(Some("ssd"), "host"));
    cluster.ok(cluster.edit([
        class(0, "ssd"),
        class(2, "ssd"),
        class(4, "ssd"),
        CrushChange::Rule(fast.clone()),
    ]));
    cluster.says(pool("fast", Some(256), Some(fast.name())), "each of 3 OSDs");
    assert_eq!(
        cluster.ok(pool("fast", None, Some(fast.name()))),
        Reply::Pool { pool: PoolId(2), pg_num: 32 }
    );
}

#[test]
fn an_osd_that_is_out_keeps_the_failure_domain_that_its_pool_needs() {
    let mut cluster = Cluster::usual();
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(0)] }));
    cluster.says(place(0, "n2"), "pool 'vms' could not place all copies");
}

#[test]
fn no_request_takes_the_place_of_a_copy_away() {
    let mut cluster = Cluster::usual();
    let weight = |osd, weight| CrushChange::Weight { osd: OsdId(osd), weight: Weight(weight) };
    cluster.ok(cluster.edit([class(0, "ssd"), CrushChange::Rule(spec(Some("ssd"), "host"))]));
    let mut smaller = binary::decode(cluster.map().crush.bytes()).unwrap();
    smaller.remove_item(2).unwrap();
    for request in [
        place(0, "n2"),
        Request::Osd(OsdCommand::CrushSet { bytes: binary::encode(&smaller).unwrap().into() }),
        set(PoolSetting::Rule("default_host_ssd".to_owned())),
        cluster.edit([rule(None, "rack")]),
        cluster.edit([weight(0, 0)]),
        cluster.edit([weight(0, 1)]),
    ] {
        cluster.says(request, "pool 'vms' could not place all copies");
    }
    cluster.says(cluster.edit([rule(Some("nvme"), "host")]), "no OSD has class 'nvme'");
    smaller.tunables.choose_total_tries = 1 << 30;
    cluster.says(
        cluster.edit([CrushChange::Replace { bytes: binary::encode(&smaller).unwrap().into() }]),
        "tries",
    );
}

#[test]
fn a_new_machine_waits_for_its_rack() {
    let mut cluster = cluster();
    let before = cluster.sets();
    cluster.ok(cluster.edit((0..3).map(|n| rack(n, n))));
    cluster.says(cluster.edit([rule(None, "rack")]), "outside its failure domains");
    cluster.ok(cluster.edit([rack(3, 3), rule(None, "rack")]));
    cluster.ok(create(8, "n4"));
    cluster.ok(create(9, "n4"));
    assert_eq!(cluster.sets(), before);
    assert_eq!(Topology::of(&cluster.map().crush).root(OsdId(9)), Some("no_rack"));
    cluster.ok(cluster.edit([rack(4, 0), rack(3, 0)]));
    let above_hosts = tree(cluster.map()).unwrap().into_iter().filter(|node| node.depth < 2);
    assert_eq!(above_hosts.map(|node| node.name).collect::<Vec<_>>(), ["default", "r0", "r1", "r2"]);
}

#[test]
fn an_osd_without_a_class_gets_that_of_its_disk() {
    use cairn_mon_api::{Content, Disk};
    let mut cluster = Cluster::with_osds(&["n0", "n0", "n0", "n1"]);
    cluster.ok(cluster.edit([class(2, "nvme")]));
    let disks = [([0, 3], true), ([1, 2], false)].map(|(osds, is_rotational)| {
        let (content, osds) =
            (Content::InUse(String::new()), osds.map(|osd| (OsdId(osd), String::new())).into());
        Disk {
            smart: None,
            path: String::new(),
            size_bytes: 1,
            model: None,
            serial: None,
            is_rotational,
            logs: Vec::new(),
            content,
            osds,
        }
    });
    let watch = cairn_mon::service::watch::Watch::new(&cluster.state, cairn_core::Steady(0));
    cluster.batch(&watch.osd.classes(&"n0".parse().unwrap(), &disks));
    let topology = Topology::of(&cluster.map().crush);
    assert_eq!([0, 1, 2, 3].map(|osd| topology.class(OsdId(osd))), ["hdd", "ssd", "nvme", ""]);
}

#[test]
fn a_step_of_the_autoscaler_follows_a_rename_and_obeys_the_switch() {
    let mut cluster = cluster();
    let split = |pool| Request::Pool(PoolCommand::Scale((pool, ScaleStep::PgNum(32))));
    cluster.ok(set(PoolSetting::Name("old".to_owned())));
    cluster.ok(pool("vms", Some(12), None));
    cluster.ok(set(PoolSetting::Autoscale(false)));
    cluster.ok(split(POOL));
    cluster.says(split(PoolId(2)), "no longer autoscaled");
    assert_eq!(Vec::from_iter(cluster.map().pools.values().map(|pool| pool.pg_num)), [32, 12]);
}

#[test]
fn unpinned_groups_lose_the_upmaps_that_they_inherited() {
    let mut cluster = cluster();
    let others: Vec<i32> = cluster.sets()[0].iter().map(|osd| osd ^ 1).collect();
    cluster.ok(plan(cluster.map(), 0, &others));
    cluster.ok(set(PoolSetting::PgNum(64)));
    cluster.ok(Request::Pool(PoolCommand::Scale((POOL, ScaleStep::PgpNumUnpinned(64)))));
    let map = cluster.map();
    assert_eq!(map.pools[&POOL].pgp_num, 64);
    assert_eq!(Vec::from_iter(map.upmap.keys().chain(map.upmap_items.keys())), [&pg(0)]);
}

/// A request of somebody who knows `map`, which may be old.
fn any_request(rng: &mut Rng, map: &OsdMap, step: u64) -> Request {
    let (osd, pool) = (OsdId(rng.below(8) as i32), &map.pools[&POOL]);
    let (seed, pin) = (rng.below(pool.pg_num.into()) as u32, rng.one_in(2));
    let mut osds: Vec<i32> = (0..8).collect();
    rng.shuffle(&mut osds);
    let edit = |change| {
        Request::Osd(OsdCommand::CrushEdit(CrushEdit {
            version: map.crush.version,
            changes: vec![change],
            pin,
        }))
    };
    match rng.below(20) {
        0 => Request::Osd(OsdCommand::Out { osds: vec![osd] }),
        1 => Request::Osd(OsdCommand::In { osds: map.osds.keys().copied().collect() }),
        2 => Request::Osd(OsdCommand::Down { osds: vec![osd] }),
        3 => boot(osd.0, step + 2),
        4 => Request::Osd(OsdCommand::Purge { osd, confirmed: true }),
        5 => Request::Osd(OsdCommand::Reweight { osd, weight: Weight(0x8000) }),
        6 => place(osd.0, &format!("n{}", rng.below(4))),
        7 => set(PoolSetting::Size(rng.between(2, 4) as u8)),
        8 => set(PoolSetting::PgNum(pool.pg_num + rng.below(20) as u32)),
        9 => set(PoolSetting::PgpNum(seed + 1)),
        10 => edit(class(osd.0, if rng.one_in(3) { "hdd" } else { "ssd" })),
        11 => edit(rack(rng.below(4), rng.below(4))),
        12 => edit(rule(rng.one_in(2).then_some("ssd"), rng.choose(&["osd", "host", "rack"]).unwrap())),
        13 => edit(CrushChange::Weight { osd, weight: Weight(rng.below(3) as u32 * 0x1_0000) }),
        14 => Request::Pg(PgCommand::Temp { from: osd, sets: [(pg(seed), ids(&osds[..2]))].into() }),
        _ => plan(map, seed, &Layout::of(map).unwrap().rule(POOL).unwrap().select(osds)),
    }
}

/// Returns the first promise that a random history breaks.
fn broken_promise(seed: u64, canary: Option<Canary>) -> Option<&'static str> {
    let (mut cluster, mut rng) = (cluster(), Rng::new(seed));
    cluster.ok(cluster.edit((0..4).map(|n| rack(n, n)).chain((0..8).map(|osd| class(osd, "ssd")))));
    let mut known = cluster.map().clone();
    for step in 0..100 {
        let before = cluster.map().clone();
        if rng.one_in(2) {
            known = before.clone();
        }
        let (request, mut draft) = (any_request(&mut rng, &known, step), Draft::new(&cluster.state, START));
        Canary::set(canary);
        assert!(
            !matches!(draft.run(&request), Err(Refusal::Map(_))) || canary.is_some(),
            "{seed}: {request:?}"
        );
        let Some(transaction) = draft.finish() else { continue };
        cluster.state.apply(&transaction).unwrap();
        let (old, new, layout) =
            (mappings(&before), mappings(cluster.map()), Layout::of(cluster.map()).unwrap());
        let mut groups = (0..).map(pg).zip(&new);
        if groups.clone().any(|(pg, now)| layout.check(pg, &now.raw, &mut Scratch::new()).is_err()) {
            return Some("up sets obey their rule");
        }
        // With another seed, CRUSH may find a place for a copy that had none.
        let is_whole = old.iter().all(|mapping| mapping.raw.len() == usize::from(before.pools[&POOL].size));
        let has_moved = groups.any(|(pg, now)| *now != old[pg.ancestor(old.len() as u32).seed as usize]);
        match &request {
            Request::Pool(PoolCommand::Set { setting: PoolSetting::PgNum(_), .. }) if has_moved => {
                return Some("a split moves nothing");
            }
            Request::Pool(PoolCommand::Set { setting: PoolSetting::PgpNum(_), .. })
                if has_moved && is_whole =>
            {
                return Some("pins hold");
            }
            Request::Osd(OsdCommand::CrushEdit(edit))
                if edit::preview(&before, edit).map(|map| mappings(&map)) != Ok(new) =>
            {
                return Some("an edit does what its preview says");
            }
            _ => {}
        }
    }
    None
}

#[test]
fn placement_keeps_its_promises_in_random_histories() {
    for seed in seeds::range(0..12) {
        assert_eq!(broken_promise(seed, None), None, "CAIRN_SEED={seed}");
    }
}

#[test]
fn random_histories_find_the_placement_canaries() {
    for (canary, promise) in [
        (Canary::UpmapSurvivesMove, "up sets obey their rule"),
        (Canary::AcceptsStalePlan, "up sets obey their rule"),
        (Canary::AcceptsStaleCrush, "an edit does what its preview says"),
        (Canary::UpmapNotInherited, "a split moves nothing"),
    ] {
        assert!((0..50).any(|seed| broken_promise(seed, Some(canary)) == Some(promise)), "{canary:?}");
    }
}
