//! More small writes than hard disks can place.

use sim::network::HostId;
use sim::run::run_story;
use sim::shape::{HardDisks, Host, Profile, Shape};
use sim::world::Figures;

/// Four unequal disks, so that one is the first to slow the writers down. Nobody is marked down.
fn overload(hard_disks: Option<HardDisks>, busy_ms: u64) -> Figures {
    let host =
        |n: u16| Host { id: HostId(n), rack: 0, mon: n == 0, osds: vec![cairn_types::OsdId(n.into())] };
    let shape = Shape {
        hosts: (0..4).map(host).collect(),
        mons: 1,
        osds: 4,
        min_size: 2,
        pg_num: 8,
        clients: 4,
        readers: 0,
        objects: 128,
        blocks: 64,
        log_bytes: 8 << 20,
        index_bytes: 64 << 20,
        disk_bytes: [400, 200, 200, 200].map(|mib| mib << 20).into(),
        hard_disks,
        floods: true,
        mgr: true,
        scrubs: false,
        encrypts: false,
        busy_ms,
        ..Shape::draw(1, Profile::Narrow)
    };
    let outcome = run_story(1, shape, Vec::new(), None, None);
    assert_eq!(outcome.failure, None);
    let figures = outcome.figures;
    assert!(figures.moves.iter().all(|(.., is_up)| *is_up), "{:?}", figures.moves);
    let (writes, longest_ms) = (figures.waits.len(), figures.longest_wait_us / 1_000);
    eprintln!("{writes} writes, the longest of {longest_ms} ms");
    assert!(longest_ms < 4_000);
    figures
}

#[test]
fn with_a_flash_log_a_burst_is_fast_and_ten_minutes_of_overload_mark_nobody_down() {
    let figures = overload(Some(HardDisks { has_flash_log: true }), 600_000);
    let flash = overload(None, 3_000);
    let median_us = |waits: &[sim::check::Wait]| {
        let mut all: Vec<u64> = waits.iter().map(|wait| wait.us).collect();
        all.sort_unstable();
        all[all.len() / 2]
    };
    let later = &figures.waits[figures.waits.len() / 2..];
    let [flash_us, burst_us, later_us] =
        [&flash.waits[50..600], &figures.waits[50..600], later].map(median_us);
    eprintln!("a write takes {flash_us} µs on flash, {burst_us} µs in the burst, and {later_us} µs later");
    assert!(burst_us < flash_us * 3 / 2 && later_us > 4 * burst_us);
}

#[test]
fn without_one_overload_marks_nobody_down_either() {
    overload(Some(HardDisks { has_flash_log: false }), 120_000);
}
