//! Sets of OSDs against rules.

use cairn_crush::legal::{RuleCheck, Violation};
use cairn_crush::placement::{OsdState, Osds};
use cairn_crush::{Algorithm, CrushMap, Placer, Scratch, Tunables, text};
use cairn_types::{OsdId, Weight};
use std::collections::BTreeSet;

/// Three racks of two hosts, each with an SSD (even numbers) and a hard disk. osd.10 is out, osd.11 has no weight.
fn cluster(steps: &str) -> (CrushMap, Osds) {
    let mut map = CrushMap::new(Tunables::default());
    let root = map.add_bucket("default", "root", Algorithm::Straw2).unwrap();
    for osd in 0..12 {
        let mut parent = root;
        for (kind, name) in [("rack", format!("r{}", osd / 4)), ("host", format!("n{}", osd / 2))] {
            parent = map.item_by_name(&name).unwrap_or_else(|| {
                let bucket = map.add_bucket(&name, kind, Algorithm::Straw2).unwrap();
                map.link(bucket, parent).unwrap();
                bucket
            });
        }
        let weight = if osd == 11 { Weight::ZERO } else { Weight::ONE };
        map.add_device(osd, &format!("osd.{osd}"), weight, Some(["ssd", "hdd"][osd as usize % 2]), parent)
            .unwrap();
    }
    let rule =
        format!("rule r {{\nid 0\ntype replicated\nstep {}\nstep emit\n}}\n", steps.replace("; ", "\nstep "));
    let mut osds = Osds::new(vec![OsdState::READY; 12]);
    osds.set(OsdId(10), OsdState { weight: Weight::ZERO, ..OsdState::READY });
    (text::compile(&(text::decompile(&map).unwrap() + &rule)).unwrap(), osds)
}

#[test]
fn the_legal_sets_are_those_that_crush_can_choose() {
    for steps in [
        "take default; chooseleaf firstn 0 type host",
        "take default; chooseleaf firstn 0 type osd",
        "take default class hdd; chooseleaf firstn 0 type rack",
        "take r1; choose firstn 0 type osd",
        "take default; choose firstn 0 type host; choose firstn 1 type osd",
        "take default; choose firstn 2 type rack; chooseleaf firstn 2 type host",
        "take default class ssd; chooseleaf firstn 1 type host; emit; take default class hdd; chooseleaf firstn -1 type rack",
    ] {
        let (map, osds) = cluster(steps);
        let (placer, rule, mut scratch) =
            (Placer::new(&map).unwrap(), RuleCheck::new(&map, 0, 3, &osds), Scratch::new());
        let chosen = (0..5_000).map(|x| placer.place(0, x, 3, osds.weights(), None, &mut scratch).to_vec());
        let chosen = chosen.inspect(|set| assert_eq!(rule.check(set), Ok(()), "{steps}: {set:?}"));
        let chosen: BTreeSet<_> = chosen.filter(|set| set.len() == 3).map(BTreeSet::from_iter).collect();
        let all = (0..12 * 12 * 12).map(|n| [n / 144, n / 12 % 12, n % 12]);
        let legal: BTreeSet<_> = all.filter(|set| rule.check(set).is_ok()).map(BTreeSet::from).collect();
        assert_eq!((legal, rule.most_copies()), (chosen, 3), "{steps}");
    }
}

#[test]
fn a_violation_names_its_osds() {
    let (map, osds) = cluster("take default class ssd; chooseleaf firstn 0 type rack");
    let rule = RuleCheck::new(&map, 0, 4, &osds);
    assert_eq!((rule.osds().collect::<Vec<_>>(), rule.most_copies()), (vec![0, 2, 4, 6, 8], 3));
    assert_eq!(rule.domain(2), map.item_by_name("r0~ssd"));
    assert_eq!(rule.check(&[0, 4, 2]), Err(Violation::SameDomain(0, 2)));
    for osd in [1, 10, -1, i32::MAX] {
        assert_eq!(rule.check(&[osd]), Err(Violation::NotAllowed(osd)));
    }
}
