//! Builds a CRUSH map of three hosts and places three replicas: `cargo run -p cairn-crush --example place`.

use cairn_crush::build::{ReplicaMode, SimpleRule};
use cairn_crush::{Algorithm, CrushMap, Placer, Scratch, Tunables};
use cairn_types::Weight;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut map = CrushMap::new(Tunables::default());
    let root = map.add_bucket("default", "root", Algorithm::Straw2)?;
    for osd in 0..3 {
        let host = map.add_bucket(&format!("host{osd}"), "host", Algorithm::Straw2)?;
        map.link(host, root)?;
        map.add_device(osd, &format!("osd.{osd}"), Weight::ONE, None, host)?;
    }
    let rule = map.add_simple_rule(&SimpleRule {
        name: "replicated",
        root: "default",
        failure_domain: "host",
        class: None,
        mode: ReplicaMode::Firstn,
        is_erasure: false,
    })?;

    let (placer, mut scratch) = (Placer::new(&map)?, Scratch::new());
    let (input, replicas, all_in) = (42, 3, [Weight::ONE; 3]);
    let osds = placer.place(rule, input, replicas, &all_in, None, &mut scratch);
    println!("{input} maps to the OSDs {osds:?}");
    Ok(())
}
