//! Compares text and binary maps with those of `crushtool` 16.2.15, byte for byte. Recorded maps are always
//! compared, new random ones only if the tool is installed.

use crate::crushtool::CrushTool;
use crate::random_text::random_text;
use cairn_core::kit::seeds;
use cairn_crush::{binary, text};

/// Number of new maps in one run of the test. `CAIRN_RUNS` sets another number.
const FRESH_MAPS: u64 = 40;

/// Checks that `text` compiles to `bytes`, and that these decompile to `decompiled`. Both results are from
/// crushtool.
fn check(name: &str, source: &str, bytes: &[u8], decompiled: &str) {
    let map = text::compile(source).unwrap_or_else(|error| panic!("{name}: {error}"));
    let ours = binary::encode(&map).unwrap();
    assert!(ours == bytes, "{name}: the compiled maps differ");
    let read = binary::decode(bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(read == map, "{name}: the map read back differs");
    let again = text::decompile(&map).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(again, decompiled, "{name}: the decompiled maps differ");
    // Three decimals lose precision. With exact weights the text must compile to the same map, which
    // `decompile_exact` checks.
    text::decompile_exact(&map).unwrap_or_else(|error| panic!("{name}: {error}"));
}

#[test]
fn recorded_maps_are_the_same_byte_for_byte() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/text");
    let mut count = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "txt") {
            continue;
        }
        let source = std::fs::read_to_string(&path).unwrap();
        let bytes = std::fs::read(path.with_extension("bin")).unwrap();
        let decompiled = std::fs::read_to_string(path.with_extension("decompiled")).unwrap();
        check(&path.display().to_string(), &source, &bytes, &decompiled);
        count += 1;
    }
    assert!(count >= 20, "only {count} recorded maps");
}

// Needs: ceph
#[test]
fn fresh_random_maps_are_the_same_byte_for_byte() {
    let tool = CrushTool::find();
    let maps = seeds::runs(FRESH_MAPS);
    let start = seeds::first(1);
    println!("seeds from {start}");
    for seed in start..start.wrapping_add(maps) {
        let source = random_text(seed);
        let bytes = tool.compile(&source).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        check(&format!("seed {seed}"), &source, &bytes, &tool.decompile(&bytes));
    }
}
