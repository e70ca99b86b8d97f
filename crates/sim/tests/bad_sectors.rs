//! The OSDs of an aged cluster get bad sectors in turns, while they run or after they were killed.
//!
//! The simulator fails a run in which a client sees wrong data, a running OSD stops, or damage is left in the end.

use cairn_core::kit::seeds;
use cairn_types::OsdId;
use sim::plan::{DiskFault, Planned, Proc, Step};
use sim::run::run_story;
use sim::shape::{Ageing, DATA_BYTES, Profile, Shape};
use sim::timeline::Instant;

const SECTORS: u64 = 18;

/// Returns the number of OSDs that had to be replaced.
fn damage(seed: u64, is_written: bool) -> u64 {
    let aged = Shape::draw(seed, Profile::Ageing);
    let ageing = aged.ageing.map(|ageing| Ageing { upgrades_at: Some(0), hoards: false, ..ageing });
    // The last minute is for scrubs.
    let shape = Shape {
        ageing,
        scrubs: true,
        encrypts: seed % 2 == 1,
        data_bytes: DATA_BYTES,
        busy_ms: 135_000,
        ..aged
    };
    let mut plan = Vec::new();
    for n in 0..SECTORS {
        let (osd, at_us, case) = (OsdId(n as i32 % 3), (15 + 3 * n) * 1_000_000, seed + n);
        if case % 2 == 0 {
            plan.push(Planned {
                at: Instant(at_us - 1),
                step: Step::Kill { process: Proc::Osd(osd), down_ms: 200 },
            });
        }
        let fault = DiskFault::BadSector { is_unreadable: case % 4 < 2, is_written };
        plan.push(Planned { at: Instant(at_us), step: Step::Disk { osd, fault } });
    }
    let outcome = run_story(seed, shape, plan, None, None);
    assert!(outcome.failure.is_none(), "seed {seed}, {is_written}: {:?}", outcome.failure);
    assert_eq!(outcome.figures.faults["bad sector"], SECTORS);
    outcome.figures.replaced_disks
}

#[test]
fn a_bad_sector_is_repaired_and_rarely_costs_its_osd() {
    let (first, runs): (u64, u64) = (seeds::first(4), seeds::runs(2));
    // Most sectors were never written, so each second run chooses among the others.
    // With the same seed, both kinds would often hit the same sector, and count one loss twice.
    let replaced = [(false, first), (true, first + runs.div_ceil(2))].map(|(is_written, first)| {
        (first..first + runs.div_ceil(2)).map(|seed| damage(seed, is_written)).sum::<u64>()
    });
    println!(
        "OSDs replaced after {} sectors each, of all and of the written ones: {replaced:?}",
        runs.div_ceil(2) * SECTORS
    );
    assert!(replaced.iter().sum::<u64>() <= (SECTORS * runs).div_ceil(100));
}
