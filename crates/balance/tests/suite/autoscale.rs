use crate::cluster::{Cluster, FIRST, limits};
use cairn_balance::Limits;
use cairn_types::{Pool, PoolFlag, PoolFlags};

const HOSTS: &[&[u64]] = &[[4, 4, 4, 4].as_slice(); 4];

fn automatic(pg_num: u32) -> Pool {
    Pool { autoscale: true, ..Pool::new("pool", 3, pg_num) }
}

fn scaled(cluster: &mut Cluster) -> Vec<u32> {
    while cluster.scale() {}
    cluster.map.pools.values().map(|pool| pool.pgp_num).collect()
}

#[test]
fn settings_and_flags_are_obeyed() {
    let held = PoolFlags::default().with(PoolFlag::NoPgChange, true);
    for (pool, wanted) in [
        (automatic(1), 512),
        (automatic(24), 512),
        (automatic(1024), 1024),
        (Pool { autoscale: false, ..automatic(32) }, 32),
        (Pool { autoscale: false, pgp_num: 32, ..automatic(100) }, 100),
        (Pool { flags: held, pgp_num: 16, ..automatic(32) }, 16),
    ] {
        assert_eq!(scaled(&mut Cluster::new(HOSTS).with(pool, 0.0)), [wanted]);
    }
}

#[test]
fn a_pool_that_is_whole_on_every_osd_stays() {
    assert_eq!(scaled(&mut Cluster::new(&[&[4], &[4], &[4]]).with(automatic(32), 0.5)), [32]);
}

#[test]
fn pools_share_by_their_size_also_with_overlapping_roots() {
    let on_few = Pool { crush_rule: 1, ..automatic(8) };
    let mut cluster = Cluster::new(HOSTS).with(automatic(8), 0.3).with(on_few, 0.1).with(automatic(8), 0.0);
    assert_eq!(scaled(&mut cluster), [512, 128, 8]);
}

#[test]
fn late_pools_grow_until_the_largest_osd_has_used_its_budget() {
    let mut cluster = Cluster::new(&[[2, 2, 4, 8].as_slice(); 4]);
    for _ in 0..3 {
        cluster.pgs.values_mut().for_each(|pg| pg.stored_bytes = 0);
        cluster = cluster.with(automatic(1), 0.3);
        scaled(&mut cluster);
    }
    // The largest OSDs have 3/8 of these: 240, and 246 with the last pool.
    assert_eq!(scaled(&mut cluster), [512, 128, 16]);
}

#[test]
fn pgp_num_rises_in_small_steps_if_nothing_can_be_pinned() {
    let mut cluster = Cluster::new(HOSTS).with(Pool { pgp_num: 256, ..automatic(512) }, 0.1);
    let step = cluster.ask(|model| model.next_pgp_num(Limits { upmaps: 0, ..limits() })).unwrap();
    cluster.pool(FIRST).pgp_num = step.to;
    cluster.remap();
    assert!((1..=cluster.raw() / 10 / 20).contains(&cluster.misplaced()));
}
