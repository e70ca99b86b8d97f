//! Tests the functions that remain for programs of earlier releases.

#![allow(deprecated)]

use cairn_crush::build::{EditError, ReplicaMode, SimpleRule};
use cairn_crush::hash::hash5;
use cairn_crush::{Algorithm, CrushMap, Tunables};
use cairn_types::Weight;

/// Two hosts with two SSDs each, which have the weight given for their host.
fn map_of(weights: [u32; 2]) -> CrushMap {
    let mut map = CrushMap::new(Tunables::default());
    let root = map.add_bucket("default", "root", Algorithm::Straw2).unwrap();
    for (number, weight) in (0..).zip(weights) {
        let host = map.add_bucket(&format!("host{number}"), "host", Algorithm::Straw2).unwrap();
        map.link(host, root).unwrap();
        for osd in [2 * number, 2 * number + 1] {
            map.add_device(osd, &format!("osd.{osd}"), Weight(weight << 16), Some("ssd"), host).unwrap();
        }
    }
    map
}

#[test]
fn a_reweighted_subtree_equals_one_built_with_that_weight() {
    let mut map = map_of([1, 1]);
    map.reweight_subtree(map.item_by_name("host1").unwrap(), Weight(3 << 16)).unwrap();
    assert_eq!(map, map_of([1, 3]));
    map.reweight_subtree(map.item_by_name("default").unwrap(), Weight(2 << 16)).unwrap();
    assert_eq!(map, map_of([2, 2]));

    let shadow = map.item_by_name("host1~ssd").unwrap();
    assert_eq!(map.reweight_subtree(shadow, Weight(1)), Err(EditError::Shadow(shadow)));
    assert_eq!(map.reweight_subtree(-99, Weight(1)), Err(EditError::UnknownItem(-99)));
}

#[test]
fn a_removed_rule_frees_its_name_and_number() {
    let mut map = map_of([1, 1]);
    let rule = SimpleRule {
        name: "hosts",
        root: "default",
        failure_domain: "host",
        class: None,
        mode: ReplicaMode::Firstn,
        is_erasure: false,
    };
    let number = map.add_simple_rule(&rule).unwrap();
    assert!(map.remove_rule(number));
    assert!(!map.remove_rule(number));
    assert!(!map.remove_rule(99));
    assert_eq!(map.add_simple_rule(&rule), Ok(number));
}

/// The values are those of release 0.1.0.
#[test]
fn five_words_hash_as_released() {
    assert_eq!(hash5(1, 2, 3, 4, 5), 0x4b42_a1a1);
    assert_eq!(hash5(u32::MAX, 0, 7, 0, 9), 0xefde_5882);
}
