//! The conversion of OSDs to encrypted ones.

use super::*;

fn convert(allows_degraded: bool) -> impl Fn() -> Box<dyn Peek> {
    move || Box::new(EncryptOsds::new(allows_degraded))
}

fn cluster(hosts: usize) -> Seen {
    let mut seen = super::cluster(hosts);
    seen.digest.as_mut().unwrap().osdmap_epoch = Epoch(9);
    // Only the first two are left to do.
    (2..hosts as i32)
        .for_each(|osd| _ = work(&mut seen, &"n1".parse().unwrap(), &Work::EncryptOsd(OsdId(osd))));
    seen
}

fn steps_of(osd: i32, drains: bool) -> Vec<String> {
    let (node, begin) = (osd + 1, format!("converting Some(OsdId({osd}))"));
    let drain = [begin.clone(), format!("out [OsdId({osd})]")].into_iter().filter(|_| drains);
    let rest = [
        format!("n{node}: stop osd.{osd}"),
        begin,
        format!("destroy osd.{osd}"),
        format!("n{node}: erase the disk of osd.{osd} and encrypt it"),
        "converting None".to_owned(),
    ];
    [format!("checking osd.{osd}")].into_iter().chain(drain).chain(rest).collect()
}

#[test]
fn osds_are_drained_or_keep_their_data_unless_less_redundancy_is_accepted() {
    assert_eq!(run(&mut cluster(4), &convert(false), false), [steps_of(0, true), steps_of(1, true)].concat());
    assert_eq!(
        run(&mut cluster(3), &convert(true), false),
        [steps_of(0, false), steps_of(1, false)].concat()
    );
    let refused = run(&mut cluster(3), &convert(false), false);
    assert!(matches!(&refused[..], [_, why] if why.contains("would have 2 of 3 replicas")), "{refused:?}");
    let mut seen = cluster(3);
    seen.osd_map.pools.get_mut(&PoolId(1)).unwrap().min_size = 3;
    assert!(run(&mut seen, &convert(true), false)[1].starts_with("pool 'vms' cannot serve without osd.0"));
}

#[test]
fn nothing_is_erased_while_an_osd_is_down_or_a_copy_is_missing() {
    for osd in [0, 2] {
        let mut seen = cluster(3);
        edit(&mut seen.osd_map.osds, OsdId(osd), |info| info.up = false);
        let steps = run(&mut seen, &convert(true), false);
        assert!(matches!(&steps[..], [_, wait] if wait.starts_with("waiting")), "{steps:?}");
    }
    let mut seen = cluster(3);
    seen.status.pg.states = [(PgState::ACTIVE, PGS.into())].into();
    assert!(run(&mut seen, &convert(true), false)[1].starts_with("waiting for clean PGs"));
}

#[test]
fn only_an_osd_that_the_conversion_has_destroyed_is_created_again() {
    let mut seen = cluster(3);
    edit(&mut seen.osd_map.osds, OsdId(1), |info| {
        (info.up, info.uuid, info.weight) = (false, None, Weight::ZERO)
    });
    let mut resumed = seen.clone();
    assert_eq!(run(&mut seen, &convert(true), false), steps_of(0, false));
    resumed.nodes.keys.converting = Some(OsdId(1));
    assert_eq!(run(&mut resumed, &convert(true), false)[1..3], steps_of(1, false)[4..]);
}
