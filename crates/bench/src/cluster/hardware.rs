//! Upper limits for a load: the speed that disks and network would allow if cairn itself took no time.

use cairn_types::OsdId;
use cairn_wire::probe::DiskSpeed;
use serde::{Deserialize, Serialize};

/// The speed of an OSD's disk without cairn. A write counts when it is durable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Disk {
    pub osd: OsdId,
    /// Mean latency of a 4 KiB write at depth 1, in microseconds.
    pub write_us: f64,
    /// 4 KiB writes per second at depth 32.
    pub writes_per_s: f64,
    /// Bytes written per second with 1 MiB writes at depth 16.
    pub write_bytes_per_s: f64,
    /// Mean latency of a 4 KiB read at depth 1, in microseconds.
    pub read_us: f64,
    pub reads_per_s: f64,
    pub read_bytes_per_s: f64,
}

impl Disk {
    /// The speed of a disk from an OSD's measurements; `None` if a measurement is missing.
    pub fn of(osd: OsdId, speeds: &[DiskSpeed]) -> Option<Disk> {
        let per_s = |is_write: bool, is_small: bool, is_single: bool| {
            let speed = speeds.iter().find(|speed| {
                (speed.is_write, speed.block_len <= 4096) == (is_write, is_small)
                    && (!is_small || (speed.depth == 1) == is_single)
            })?;
            let ops_per_s = speed.ops as f64 * 1e6 / speed.elapsed_us.max(1) as f64;
            let unit = if is_small { 1.0 } else { f64::from(speed.block_len) };
            (speed.ops > 0).then_some(ops_per_s * unit)
        };
        Some(Disk {
            osd,
            write_us: 1e6 / per_s(true, true, true)?,
            writes_per_s: per_s(true, true, false)?,
            write_bytes_per_s: per_s(true, false, false)?,
            read_us: 1e6 / per_s(false, true, true)?,
            reads_per_s: per_s(false, true, false)?,
            read_bytes_per_s: per_s(false, false, false)?,
        })
    }
}

/// A network path between two processes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Link {
    pub from: String,
    pub to: String,
    pub round_trip_us: f64,
    pub bytes_per_s: f64,
}

/// The part of the hardware that sets a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    Disk,
    Network,
}

impl Part {
    pub fn name(self) -> &'static str {
        match self {
            Part::Disk => "disk",
            Part::Network => "network",
        }
    }
}

/// The highest rate that a load can reach.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Bound {
    pub ops_per_s: f64,
    /// The part that takes most of the time, or that is saturated first.
    pub by: Part,
}

/// The measured speeds of all disks and network paths.
#[derive(Clone, Debug)]
pub struct Hardware {
    /// Copies of each object.
    pub copies: u8,
    /// Number of the pool's OSDs. It is larger than that of `disks` if some were not measured.
    pub osds: usize,
    /// Disks, all measured at the same time, so that their sum is the speed of the cluster's disks.
    pub disks: Vec<Disk>,
    /// Paths from this process to OSDs.
    pub to_osds: Vec<Link>,
    /// Speed from this process to all OSDs at once, in bytes per second.
    pub to_all_bytes_per_s: f64,
    /// Paths between OSDs.
    pub between: Vec<Link>,
}

fn mean<T>(of: &[T], value: impl Fn(&T) -> f64) -> f64 {
    of.iter().map(value).sum::<f64>() / of.len().max(1) as f64
}

impl Hardware {
    /// The limit for a load; `None` if disks or network were not measured.
    ///
    /// A write goes to its primary, which sends it to all other replicas at once, and every replica writes it
    /// to its disk. So at depth 1 a write takes two round trips and one disk write. At higher depths, each
    /// operation uses as much of the disks' combined speed as it has copies.
    pub fn bound(&self, is_write: bool, block_len: u64, depth: u16) -> Option<Bound> {
        if self.disks.is_empty() || self.to_osds.is_empty() {
            return None;
        }
        let (block, osds) = (block_len as f64, self.osds as f64);
        let others = if is_write && !self.between.is_empty() { f64::from(self.copies - 1) } else { 0.0 };
        let copies = if is_write { f64::from(self.copies) } else { 1.0 };
        let of_disks = |write: fn(&Disk) -> f64, read: fn(&Disk) -> f64| {
            mean(&self.disks, if is_write { write } else { read })
        };
        let disk_us = of_disks(|disk| disk.write_us, |disk| disk.read_us);
        let mut network_us = mean(&self.to_osds, |link| link.round_trip_us);
        if others > 0.0 {
            network_us += mean(&self.between, |link| link.round_trip_us);
        }
        let small_per_s = of_disks(|disk| disk.writes_per_s, |disk| disk.reads_per_s);
        let bytes_per_s = of_disks(|disk| disk.write_bytes_per_s, |disk| disk.read_bytes_per_s);
        let mut bounds = vec![
            Bound {
                ops_per_s: f64::from(depth) * 1e6 / (disk_us + network_us),
                by: if disk_us > network_us { Part::Disk } else { Part::Network },
            },
            Bound { ops_per_s: small_per_s.min(bytes_per_s / block) * osds / copies, by: Part::Disk },
            Bound { ops_per_s: self.to_all_bytes_per_s / block, by: Part::Network },
        ];
        if others > 0.0 {
            let out = mean(&self.between, |link| link.bytes_per_s) * osds;
            bounds.push(Bound { ops_per_s: out / others / block, by: Part::Network });
        }
        bounds.into_iter().min_by(|a, b| a.ops_per_s.total_cmp(&b.ops_per_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hardware() -> Hardware {
        let disk = |osd| Disk {
            osd: OsdId(osd),
            write_us: 100.0,
            writes_per_s: 30_000.0,
            write_bytes_per_s: 600e6,
            read_us: 60.0,
            reads_per_s: 50_000.0,
            read_bytes_per_s: 900e6,
        };
        let link = |bytes_per_s| Link {
            from: "client".into(),
            to: "osd.0".into(),
            round_trip_us: 70.0,
            bytes_per_s,
        };
        Hardware {
            copies: 3,
            osds: 3,
            disks: (0..3).map(disk).collect(),
            to_osds: vec![link(1.2e9)],
            to_all_bytes_per_s: 1.2e9,
            between: vec![link(1.2e9)],
        }
    }

    fn ops_per_s(hardware: &Hardware, is_write: bool, block_len: u64, depth: u16) -> (f64, Part) {
        let bound = hardware.bound(is_write, block_len, depth).unwrap();
        (bound.ops_per_s.round(), bound.by)
    }

    #[test]
    fn one_write_is_limited_by_latency_and_many_by_the_disks() {
        let hardware = hardware();
        // 70 + 70 + 100 µs; 70 + 60 µs.
        assert_eq!(ops_per_s(&hardware, true, 4096, 1), (4_167.0, Part::Network));
        assert_eq!(ops_per_s(&hardware, false, 4096, 1), (7_692.0, Part::Network));
        // Three disks write each block three times and read it once.
        assert_eq!(ops_per_s(&hardware, true, 4096, 32), (30_000.0, Part::Disk));
        assert_eq!(ops_per_s(&hardware, false, 4096, 32), (150_000.0, Part::Disk));
        assert_eq!(ops_per_s(&hardware, true, 1_000_000, 16), (600.0, Part::Disk));
        // Three disks read faster than the client's network can receive.
        assert_eq!(ops_per_s(&hardware, false, 1_000_000, 16), (1_200.0, Part::Network));
    }

    #[test]
    fn the_slowest_part_sets_the_limit() {
        let mut slow = hardware();
        slow.disks.iter_mut().for_each(|disk| disk.write_us = 8_000.0);
        assert_eq!(ops_per_s(&slow, true, 4096, 1), (123.0, Part::Disk));
        let mut narrow = hardware();
        // Each of three OSDs sends 100 MB/s, and every byte is sent twice.
        narrow.between[0].bytes_per_s = 100e6;
        assert_eq!(ops_per_s(&narrow, true, 1_000_000, 16), (150.0, Part::Network));
        narrow.copies = 1;
        narrow.between.clear();
        assert_eq!(ops_per_s(&narrow, true, 1_000_000, 16), (1_200.0, Part::Network));
        narrow.disks.clear();
        assert_eq!(narrow.bound(true, 4096, 1), None);
    }

    #[test]
    fn a_disk_needs_every_figure() {
        let speed = |is_write, block_len, depth, ops| DiskSpeed {
            is_write,
            block_len,
            depth,
            ops,
            elapsed_us: 100_000,
        };
        let mut speeds = vec![
            speed(true, 4096, 1, 1_000),
            speed(true, 4096, 32, 5_000),
            // A small store has no space for several large blocks at once.
            speed(true, 1 << 20, 1, 10),
            speed(false, 4096, 1, 2_000),
            speed(false, 4096, 32, 6_000),
            speed(false, 1 << 20, 1, 20),
        ];
        let disk = Disk::of(OsdId(1), &speeds).unwrap();
        assert_eq!((disk.write_us, disk.writes_per_s, disk.read_us), (100.0, 50_000.0, 50.0));
        assert_eq!(disk.write_bytes_per_s, f64::from(100 << 20));
        speeds.pop();
        assert_eq!(Disk::of(OsdId(1), &speeds), None);
    }
}
