use crate::cluster::{Cluster, FIRST, TIB, crush, limits};
use cairn_balance::{Limits, Plan};
use cairn_core::kit::Rng;
use cairn_types::{Code, OsdId, PgId, PgState, Pool, ShardSet, Weight};

const SMALL: &[&[u64]] = &[&[1, 2, 4, 8], &[2, 2, 4, 8], &[4, 4, 4, 4]];
const FIVE: &[u64] = &[2, 2, 4, 4, 8];
const MEDIUM: &[&[u64]] = &[FIVE, FIVE, FIVE, FIVE, &[4, 4, 8, 8]];
const LARGE: &[&[u64]] = &[[4, 4, 4, 4, 4, 8, 8, 8, 16, 16].as_slice(); 10];
const EQUAL: &[&[u64]] = &[[4, 4, 4].as_slice(); 4];

#[test]
fn grown_clusters_get_their_space_unattended() {
    for (hosts, wanted) in [(SMALL, 94.0), (MEDIUM, 97.0), (LARGE, 97.0)] {
        let mut cluster = Cluster::new(hosts).with_pool(32, 0.15);
        cluster.pool(FIRST).autoscale = true;
        let before = cluster.usable();
        let surplus = cluster
            .fills()
            .into_iter()
            .zip(&cluster.sizes)
            .map(|(fill, size)| (fill - 0.15).max(0.0) * *size as f64);
        let least: f64 = surplus.sum();
        let rounds = cluster.settle();
        let (osds, after, effort) = (cluster.sizes.len(), cluster.usable(), cluster.moved as f64 / least);
        let (pgs, upmaps) = (cluster.pgs.len(), cluster.upmaps());
        println!(
            "{osds} OSDs: {before:.1} to {after:.1} %, {pgs} PGs, {upmaps} upmaps, {rounds} rounds, moved {effort:.2} x"
        );
        assert!(after >= wanted && effort <= 1.2);
        cluster.pgs.values_mut().for_each(|pg| pg.stored_bytes *= 5);
        assert_eq!(cluster.settle(), 0, "filling it moves nothing");
    }
}

#[test]
fn most_pgs_of_a_pool_that_splits_early_need_no_upmap() {
    let mut cluster = Cluster::new(LARGE).with_pool(32, 0.01);
    cluster.pool(FIRST).autoscale = true;
    cluster.settle();
    println!("{} of {} PGs have an upmap", cluster.upmaps(), cluster.pgs.len());
    assert!(cluster.usable() >= 97.0 && cluster.upmaps() < cluster.pgs.len() / 3);
}

#[test]
fn small_clusters_gain_without_a_split() {
    for hosts in [SMALL, MEDIUM] {
        let mut cluster = Cluster::new(hosts).with_pool(32, 0.4);
        cluster.settle();
        assert!(cluster.usable() >= 90.0, "{}", cluster.usable());
    }
}

#[test]
fn a_nearly_empty_pool_is_balanced_for_the_data_to_come() {
    // With 384, some PGs have twice the hashes of others.
    let mut cluster = Cluster::new(MEDIUM).with_pool(384, 0.0);
    cluster.settle();
    cluster.pgs.values_mut().take(5).for_each(|pg| pg.stored_bytes = 4 << 20);
    assert_eq!(cluster.plan(), Plan::default());
    cluster.pgs.values_mut().for_each(|pg| pg.stored_bytes = TIB >> pg.pg.hash_bits(384));
    assert!(cluster.usable() >= 97.0, "{}", cluster.usable());
}

#[test]
fn bytes_count_over_all_pools_and_noise_moves_little() {
    let on_few = Pool { crush_rule: 1, ..Pool::new("few", 2, 64) };
    let mut cluster = Cluster::new(MEDIUM).with_pool(512, 0.6).with(on_few, 0.2).with_pool(128, 0.0);
    let mut rng = Rng::new(1);
    cluster.pgs.values_mut().for_each(|pg| pg.stored_bytes = pg.stored_bytes / 100 * rng.between(50, 150));
    cluster.settle();
    assert!(cluster.usable() >= 97.0, "{}", cluster.usable());
    let sizes: Vec<u64> = cluster.pgs.values().map(|pg| pg.stored_bytes).collect();
    cluster.moved = 0;
    for _ in 0..20 {
        for (pg, size) in cluster.pgs.values_mut().zip(&sizes) {
            pg.stored_bytes = size / 1000 * rng.between(990, 1010);
        }
        cluster.settle();
    }
    assert!(cluster.moved < cluster.raw() / 100, "{}", cluster.moved);
}

#[test]
fn at_most_five_percent_are_misplaced_and_the_rest_is_forecast() {
    let mut cluster = Cluster::new(LARGE).with_pool(512, 0.4);
    for _ in 0..5 {
        cluster.apply(&cluster.plan().sets);
    }
    let share = cluster.misplaced() as f64 / (cluster.raw() as f64 * 0.4);
    assert!((0.045..=0.05).contains(&share), "{share}");
    let plan = cluster.plan();
    assert!(plan.sets.is_empty() && plan.is_partial);
    let forecast = cluster.misplaced() + (plan.objects_later << 22);
    cluster.settle();
    assert!(forecast.abs_diff(cluster.moved) < forecast / 20, "{forecast} {}", cluster.moved);
}

#[test]
fn replicas_that_wait_for_an_overfull_osd_go_elsewhere() {
    let mut cluster = Cluster::new(&[[4, 1, 4].as_slice(); 3]);
    cluster.map.crush = crush(&[[4, 0, 0].as_slice(); 3]);
    cluster = cluster.with_pool(64, 0.39);
    // The weights promise more than the small disks have.
    cluster.map.crush = crush(&[[4, 4, 4].as_slice(); 3]);
    cluster.remap();
    let on_small = |cluster: &Cluster| cluster.pgs.values().filter(|pg| pg.up.contains(&OsdId(1))).count();
    let misplaced = cluster.misplaced();
    assert!(on_small(&cluster) > 12);
    cluster.pgs.values_mut().for_each(|pg| pg.state = PgState::ACTIVE | PgState::BACKFILLING);
    assert!(cluster.plan().sets.is_empty(), "running backfills stay");
    cluster.pgs.values_mut().for_each(|pg| pg.state = PgState::ACTIVE | PgState::BACKFILL_TOOFULL);
    for _ in 0..10 {
        cluster.apply(&cluster.plan().sets);
    }
    assert!(on_small(&cluster) <= 8 && cluster.misplaced() <= misplaced);
}

#[test]
fn nothing_goes_to_an_osd_that_would_refuse_it() {
    let mut cluster = Cluster::new(EQUAL).with_pool(256, 0.92);
    let before = cluster.fills();
    cluster.settle();
    assert!(cluster.moved > 0);
    assert!(cluster.fills().iter().zip(before).all(|(now, before)| *now <= before.max(0.9)));
}

#[test]
fn lowered_weights_are_obeyed() {
    let mut cluster = Cluster::new(EQUAL);
    cluster.map.crush = crush(&[&[2, 4, 4], &[4, 4, 4], &[4, 4, 0], &[4, 4, 4]]);
    cluster.map.osds.get_mut(&OsdId(3)).unwrap().weight = Weight(Weight::ONE.0 / 4);
    cluster = cluster.with_pool(512, 0.3);
    cluster.settle();
    let fills = cluster.fills();
    for (osd, share) in [(0, 0.5), (3, 0.25), (8, 0.0)] {
        assert!((fills[osd] / fills[1] - share).abs() < 0.02, "{fills:?}");
    }
}

#[test]
fn primaries_on_equal_osds_differ_by_at_most_two() {
    for (hosts, pg_num) in [(EQUAL, 256), (&[[4].as_slice(); 3], 32), (&[[4; 6].as_slice(); 8], 2048)] {
        let mut cluster = Cluster::new(hosts).with_pool(pg_num, 0.3);
        cluster.settle();
        let mut led = vec![0; cluster.sizes.len()];
        cluster.pgs.values().for_each(|pg| led[pg.up[0].0 as usize] += 1);
        assert!(led.iter().max().unwrap() - led.iter().min().unwrap() <= 2, "{led:?}");
    }
}

#[test]
fn needless_pins_are_lifted() {
    let mut cluster = Cluster::new(EQUAL).with_pool(256, 0.3);
    cluster.settle();
    let (upmaps, moved) = (cluster.upmaps(), cluster.moved);
    for pg in (0..256).map(|seed| PgId { pool: FIRST, seed }) {
        if !cluster.map.upmap.contains_key(&pg) && !cluster.map.upmap_items.contains_key(&pg) {
            let up = &cluster.pgs[&pg].up;
            cluster.map.upmap.insert(pg, vec![up[0], up[2], up[1]]);
        }
    }
    cluster.settle();
    assert_eq!((cluster.upmaps(), cluster.moved), (upmaps, moved));
}

#[test]
fn the_number_of_upmaps_is_bounded() {
    let mut cluster = Cluster::new(MEDIUM).with_pool(512, 0.3);
    for _ in 0..5 {
        cluster.apply(&cluster.ask(|model| model.plan(Limits { upmaps: 10, ..limits() })).sets);
        cluster.backfill();
    }
    assert_eq!(cluster.upmaps(), 10);
}

#[test]
fn random_clusters_get_legal_plans_and_come_to_rest() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let hosts: Vec<Vec<u64>> = (0..rng.between(3, 6))
            .map(|_| (0..rng.between(1, 4)).map(|_| 1 << rng.below(4)).collect())
            .collect();
        let mut cluster = Cluster::new(&hosts.iter().map(Vec::as_slice).collect::<Vec<_>>());
        for _ in 0..rng.between(1, 3) {
            let pool = Pool::new("pool", rng.between(1, 3) as u8, rng.between(1, 70) as u32);
            let pool = Pool { crush_rule: rng.below(2) as u32, autoscale: rng.one_in(3), ..pool };
            cluster = cluster.with(pool, rng.below(4) as f64 * 0.05);
        }
        cluster.pgs.values_mut().for_each(|pg| pg.stored_bytes = pg.stored_bytes / 100 * rng.below(200));
        assert!(cluster.settle() < 100);
    }
}

#[test]
fn sets_that_crush_leaves_short_are_completed_for_good() {
    let mut cluster = Cluster::new(&[&[1], &[16, 16], &[16, 16]]).with_pool(64, 0.01);
    assert!(cluster.pgs.values().any(|pg| pg.up.len() < 3));
    cluster.settle();
    assert!(cluster.pgs.values().all(|pg| pg.up.len() == 3));
}

#[test]
fn without_hysteresis_it_never_rests() {
    cairn_balance::Canary::set(Some(cairn_balance::Canary::NoHysteresis));
    let limits = limits();
    for hosts in [EQUAL, &[[4].as_slice(); 3]] {
        let mut cluster = Cluster::new(hosts).with_pool(8, 0.1);
        for _ in 0..50 {
            let plan = cluster.ask(|model| model.plan(limits));
            assert!(!plan.sets.is_empty());
            cluster.apply(&plan.sets);
            cluster.backfill();
        }
    }
}

#[test]
fn folding_moves_no_replica() {
    let (mut cluster, code) = (Cluster::new(EQUAL).with_pool(64, 0.5), Code::new(1, 2, 1, 1));
    cluster.settle();
    cluster.pool(FIRST).coding.code = Some(code);
    for pg in (0..64).map(|seed| PgId { pool: FIRST, seed }) {
        let report = cluster.pgs.get_mut(&pg).unwrap();
        report.coding.get_or_insert_default().coded_bytes = report.stored_bytes;
        cluster.map.shards.insert(pg, vec![ShardSet::new(code, cluster.map.epoch, report.up.clone())]);
        assert_eq!(cluster.plan(), Plan::default(), "after {pg}");
    }
}
