use crate::cluster::{Cluster, FIRST};
use cairn_balance::space::{Healing, PoolSpace, of_pools};
use cairn_types::{Code, Digest, OsdFlag, OsdId, PgId, Pool, ShardSet, Weight};

const HOST: &[u64] = &[2, 4, 8];

fn space(cluster: &Cluster) -> PoolSpace {
    of_pools(&cluster.map, &cluster.digest()).unwrap()[&FIRST].clone()
}

#[test]
fn writing_what_is_writable_fills_the_named_osd() {
    let mut cluster = Cluster::new(&[HOST; 4]).with_pool(48, 0.1).with_pool(16, 0.2);
    let promised = space(&cluster);
    for pg in cluster.pgs.values_mut().filter(|pg| pg.pg.pool == FIRST) {
        pg.stored_bytes += promised.writable_bytes >> pg.pg.hash_bits(48);
    }
    let fills = cluster.fills();
    assert!(
        fills[promised.first_full.unwrap().0 as usize] > 0.9499 && fills.iter().all(|fill| *fill <= 0.95)
    );
}

#[test]
fn quotas_the_full_flag_and_missing_reports_count() {
    let mut cluster = Cluster::new(&[HOST; 3]).with_pool(32, 0.1);
    assert!(of_pools(&cluster.map, &Digest::default()).unwrap().is_empty());
    cluster.pool(FIRST).quota_bytes = cluster.digest().pools[&FIRST].stored_bytes + 77;
    assert_eq!((space(&cluster).writable_bytes, space(&cluster).first_full), (77, None));
    cluster.map.flags = cluster.map.flags.with(OsdFlag::Full, true);
    assert_eq!(space(&cluster).writable_bytes, 0);
}

#[test]
fn healing_needs_a_replica_a_failure_domain_and_space() {
    use Healing::*;
    let outcome = |hosts: usize, size, fill| {
        let space = space(&Cluster::new(&vec![HOST; hosts]).with(Pool::new("pool", size, 256), fill));
        (space.machine.unwrap().healing, space.disk.unwrap().healing)
    };
    assert!(matches!(outcome(3, 3, 0.2), (NoDomain, Heals(_))));
    // The two other disks of its machine have to take everything.
    assert!(matches!(outcome(3, 3, 0.45), (NoDomain, NoSpace(..))));
    assert!(matches!(outcome(4, 3, 0.45), (Heals(_), Heals(_))));
    assert!(matches!(outcome(4, 3, 0.7), (NoSpace(..), _)));
    assert!(matches!(outcome(4, 1, 0.1), (DataLost, DataLost)));
}

#[test]
fn the_forecast_of_a_loss_comes_true() {
    let mut cluster = Cluster::new(&[&[8, 8, 8], HOST, HOST, HOST, HOST]).with_pool(256, 0.3);
    let loss = space(&cluster).machine.unwrap();
    (0..3).for_each(|osd| cluster.map.osds.get_mut(&OsdId(osd)).unwrap().weight = Weight::ZERO);
    cluster.remap();
    cluster.backfill();
    let fullest = cluster.fills().into_iter().fold(0.0, f64::max);
    assert_eq!(loss.name, "h0");
    assert!(
        matches!(loss.healing, Healing::Heals(fill) if (fill / fullest - 1.0).abs() < 0.05),
        "{loss:?} {fullest}"
    );
}

#[test]
fn osds_that_are_down_heal_nothing() {
    let loses_data = |is_coded: bool, down: &[i32]| {
        let mut cluster = Cluster::new(&[&[4][..]; 5]).with_pool(32, 0.1);
        let mut digest = cluster.digest();
        if is_coded {
            let set = ShardSet::new(Code::new(1, 2, 1, 1), cluster.map.epoch, (0..3).map(OsdId));
            cluster.map.shards.insert(PgId { pool: FIRST, seed: 0 }, vec![set]);
            digest.coding.entry(FIRST).or_default().coded_bytes = 1;
        }
        down.iter().for_each(|osd| cluster.map.osds.get_mut(&OsdId(*osd)).unwrap().up = false);
        of_pools(&cluster.map, &digest).unwrap()[&FIRST].disk.as_ref().unwrap().healing == Healing::DataLost
    };
    assert!(!loses_data(false, &[0]) && loses_data(false, &[0, 1]));
    assert!(!loses_data(true, &[4]) && loses_data(true, &[0]));
}
