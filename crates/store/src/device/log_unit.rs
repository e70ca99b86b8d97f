//! Chooses the unit of a new log on a disk that claims sectors of 512 bytes.
//!
//! Most SSDs say so, but work in pages of 4 KiB or more. A record that begins inside the page of the one before makes
//! them read, modify and write it.

use super::BlockingDevice;
use std::io;
use std::time::{Duration, Instant};

/// Records that are written in each unit.
const RECORDS: u64 = 25;
/// The part of the log for each unit. The shortest log has two.
const AREA_BYTES: u64 = 64 << 10;

/// Times records of one small write in both units. It writes zeros to the start of the log.
pub(super) fn measure(device: &dyn BlockingDevice, log_offset: u64) -> io::Result<u32> {
    let (mut times, zeros) = ([Vec::new(), Vec::new()], [0; 8192]);
    for record in 0..RECORDS {
        for (area, len) in [(0, 4608), (1, 8192)] {
            let offset = log_offset + area * AREA_BYTES + record % (AREA_BYTES / len) * len;
            let began = Instant::now();
            device.write_at(offset, &zeros[..len as usize])?;
            device.sync()?;
            times[area as usize].push(began.elapsed());
        }
    }
    let [small, large] = times.map(|mut times| *times.select_nth_unstable(RECORDS as usize / 2).1);
    Ok(choose(small, large))
}

/// The smaller unit only if it is clearly faster, since it also wears such a disk more.
fn choose(small: Duration, large: Duration) -> u32 {
    if small * 10 <= large * 9 { 512 } else { 4096 }
}

#[test]
fn the_unit_is_4_kib_unless_512_bytes_are_clearly_faster() {
    let chosen = [40, 90, 97, 300].map(|us| choose(Duration::from_micros(us), Duration::from_micros(100)));
    assert_eq!(chosen, [512, 512, 4096, 4096]);
}
