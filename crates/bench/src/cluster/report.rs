//! The result of a run, as a JSON document and as text.

use super::hardware::{Bound, Disk, Link};
use cairn_client::bench::{Latency, Summary};
use cairn_command::table::columns;
use cairn_command::text;
use cairn_types::{Fsid, OsdId, RecoveryPriority, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The whole report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Version of this program.
    pub version: String,
    #[serde(rename = "time_ms")]
    pub time: Timestamp,
    pub fsid: Fsid,
    /// Health status before the run.
    pub health: String,
    pub pool: Pool,
    pub rows: Vec<Row>,
    pub disks: Vec<Disk>,
    pub network: Vec<Link>,
    pub recovery: Option<Recovery>,
    /// Notes for the reader, in sentences.
    pub notes: Vec<String>,
    /// The steps that have failed, with the reasons.
    #[serde(default)]
    pub failures: Vec<String>,
    #[serde(default)]
    pub machines: Vec<Host>,
    /// The settings that differ from their defaults.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Small writes and reads at rising depths.
    #[serde(default)]
    pub depths: Vec<Row>,
    #[serde(default)]
    pub redundancy: Vec<Redundancy>,
    #[serde(default)]
    pub together: Vec<Together>,
    #[serde(default)]
    pub timelines: Vec<Timeline>,
}

/// A machine of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Host {
    pub name: String,
    pub processors: u32,
    pub memory_bytes: u64,
    pub kernel: String,
    /// The disks of the measured OSDs, in words.
    pub disks: Vec<String>,
}

/// Loads in a pool with so many replicas, or with a code.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Redundancy {
    pub name: String,
    /// Bytes on disks for each byte stored.
    pub space: f64,
    pub rows: Vec<Row>,
}

/// One load on all machines at once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Together {
    pub work: String,
    pub block_len: u64,
    pub depth: u16,
    pub machines: BTreeMap<String, Summary>,
}

/// A client and recovery over time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Timeline {
    pub priority: RecoveryPriority,
    pub has_client: bool,
    pub failed_osd: Option<OsdId>,
    pub phases: Vec<Phase>,
    pub points: Vec<Point>,
}

impl Timeline {
    pub fn phase(&self, name: &str) -> Option<&Phase> {
        self.phases.iter().find(|phase| phase.name == name)
    }

    pub fn name(&self) -> String {
        format!("{}{}", self.priority, if self.has_client { "" } else { ", no client" })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Phase {
    pub name: String,
    pub begins_s: f64,
    /// From its first recovered byte to its last, if it has any.
    pub rates: Point,
    pub bytes: u64,
    pub objects: u64,
    pub client_max_us: u64,
}

impl Phase {
    pub const CATCH_UP: &str = "catch-up";
    pub const REBUILD: &str = "rebuild";
}

/// The rates in a span of a timeline.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Point {
    pub at_s: f64,
    pub for_s: f64,
    pub client_ops_per_s: f64,
    /// `None` if no write was answered.
    pub client_p99_us: Option<u64>,
    pub recovery_bytes_per_s: f64,
}

/// The pool in which the cluster was measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pool {
    pub name: String,
    pub size: u8,
    pub min_size: u8,
    pub pg_num: u32,
    /// OSDs that are up and in.
    pub osds: usize,
    pub image_bytes: u64,
}

/// The result of one load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    pub work: String,
    pub block_len: u64,
    pub depth: u16,
    pub ops: u64,
    pub elapsed_ms: f64,
    pub ops_per_s: f64,
    pub bytes_per_s: f64,
    pub latency: Latency,
    /// CPU time of all OSDs for one operation.
    pub osds_cpu_us: f64,
    /// CPU time of this process for one operation.
    pub client_cpu_us: f64,
    /// Busy share of the processors on the busiest OSD machine, from 0 to 1.
    pub busy: f64,
    /// The limit set by disks and network.
    pub hardware: Option<Bound>,
}

impl Row {
    /// The reached share of the hardware's limit.
    pub fn share(&self) -> Option<f64> {
        self.hardware.map(|bound| self.ops_per_s / bound.ops_per_s)
    }
}

/// The result of the recovery measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// The OSD that had been marked down.
    pub osd: OsdId,
    pub bytes: u64,
    pub objects: u64,
    /// Time from the first to the last recovered byte, in milliseconds.
    pub elapsed_ms: f64,
    pub bytes_per_s: f64,
    /// Rate of random 4 KiB writes, one at a time, during the recovery.
    pub writes_per_s: f64,
    /// The longest of these writes, from before the OSD was marked down until the recovery was complete.
    pub write_max_us: u64,
}

/// Formats a number with as many digits as are meaningful.
pub fn number(value: f64) -> String {
    if value >= 100.0 || value == 0.0 { format!("{value:.0}") } else { format!("{value:.1}") }
}

/// Formats bytes in MB of 10^6 bytes, the unit that disks and fio use.
pub fn mb(bytes: f64) -> String {
    number(bytes / 1e6)
}

impl Report {
    pub fn new(fsid: Fsid, time: Timestamp, health: String, pool: Pool) -> Report {
        let (rows, disks, network, recovery, notes, failures) = Default::default();
        let (machines, settings, depths, redundancy, together, timelines) = Default::default();
        Report {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            time,
            fsid,
            health,
            pool,
            rows,
            disks,
            network,
            recovery,
            notes,
            failures,
            machines,
            settings,
            depths,
            redundancy,
            together,
            timelines,
        }
    }

    /// The timeline beside a client with this priority.
    pub fn timeline(&self, priority: RecoveryPriority) -> Option<&Timeline> {
        self.timelines.iter().find(|timeline| timeline.priority == priority && timeline.has_client)
    }

    /// A title line with the version, the pool and the time.
    pub fn title(&self) -> String {
        let Pool { name, size, osds, .. } = &self.pool;
        let copies = if *size == 1 { "1 copy".to_owned() } else { format!("{size} copies") };
        let time = self.time.to_string();
        let minute = time.get(..16).unwrap_or(&time).replace('T', " ");
        format!("cairn {}, pool {name}, {copies}, {osds} OSDs, {minute} UTC", self.version)
    }

    pub fn as_text(&self) -> String {
        let mut out = format!("{}\n\n{}", self.title(), self.loads());
        // Writing to a String cannot fail.
        if !self.disks.is_empty() {
            let _ = write!(out, "\nDisks without cairn, all at once:\n{}", self.disks());
        }
        if !self.network.is_empty() {
            let _ = write!(out, "\nNetwork, one connection:\n{}", self.network());
        }
        if let Some(recovery) = &self.recovery {
            let _ = write!(out, "\n{}\n", recovery.sentence());
            if let Some(disk) = self.disks.iter().find(|disk| disk.osd == recovery.osd) {
                let _ = writeln!(out, "Its disk wrote {} MB/s without cairn.", mb(disk.write_bytes_per_s));
            }
        }
        if !self.timelines.is_empty() {
            let _ = write!(
                out,
                "\nRebuild of an emptied replica beside 4 KiB writes at depth 1:\n{}",
                self.rebuilds()
            );
        }
        if !self.notes.is_empty() {
            let _ = write!(out, "\n{}\n", self.notes.join("\n"));
        }
        out
    }

    fn loads(&self) -> String {
        let rows = self.rows.iter().map(|row| {
            let Latency { mean_us, p50_us, p99_us, p999_us, max_us, .. } = row.latency;
            [
                row.work.clone(),
                text::size(row.block_len),
                row.depth.to_string(),
                number(row.ops_per_s),
                mb(row.bytes_per_s),
                number(mean_us),
                p50_us.to_string(),
                p99_us.to_string(),
                p999_us.to_string(),
                max_us.to_string(),
                number(row.osds_cpu_us),
                number(row.client_cpu_us),
                format!("{:.0} %", row.busy * 100.0),
                row.hardware.map_or("-".to_owned(), |bound| number(bound.ops_per_s)),
                row.hardware.map_or("-", |bound| bound.by.name()).to_owned(),
                row.share().map_or("-".to_owned(), |share| format!("{:.0} %", share * 100.0)),
            ]
        });
        let names = [
            "WORK",
            ">BLOCK",
            ">DEPTH",
            ">IOPS",
            ">MB/s",
            ">MEAN µs",
            ">P50",
            ">P99",
            ">P99.9",
            ">MAX",
            ">OSD CPU µs",
            ">CLIENT",
            ">BUSY",
            ">HARDWARE",
            "SET BY",
            ">REACHED",
        ];
        columns(names, rows)
    }

    fn rebuilds(&self) -> String {
        let rows = self.timelines.iter().filter_map(|timeline| {
            let rates = &timeline.phase(Phase::REBUILD)?.rates;
            let [writes, p99] = match rates.client_p99_us {
                Some(us) => [number(rates.client_ops_per_s), us.to_string()],
                None => ["-"; 2].map(str::to_owned),
            };
            Some([timeline.name(), mb(rates.recovery_bytes_per_s), writes, p99])
        });
        columns(["PRIORITY", ">MB/s", ">WRITES/s", ">P99 µs"], rows)
    }

    fn disks(&self) -> String {
        let rows = self.disks.iter().map(|disk| {
            [
                disk.osd.to_string(),
                number(disk.write_us),
                number(disk.writes_per_s),
                mb(disk.write_bytes_per_s),
                number(disk.read_us),
                number(disk.reads_per_s),
                mb(disk.read_bytes_per_s),
            ]
        });
        columns(["OSD", ">WRITE µs", ">WRITES/s", ">WRITE MB/s", ">READ µs", ">READS/s", ">READ MB/s"], rows)
    }

    fn network(&self) -> String {
        let rows = self.network.iter().map(|link| {
            let Link { from, to, round_trip_us, bytes_per_s } = link;
            [from.clone(), to.clone(), number(*round_trip_us), mb(*bytes_per_s)]
        });
        columns(["FROM", "TO", ">ROUND TRIP µs", ">MB/s"], rows)
    }
}

impl Recovery {
    /// The result in one sentence.
    pub fn sentence(&self) -> String {
        let Recovery { osd, bytes, objects, bytes_per_s, writes_per_s, write_max_us, .. } = self;
        format!(
            "Recovery of {osd}: {objects} objects, {} MB at {} MB/s. Meanwhile {} writes/s of 4 KiB at depth 1. \
             The longest write, with the wait after marking {osd} down: {} ms.",
            mb(*bytes as f64),
            mb(*bytes_per_s),
            number(*writes_per_s),
            number(*write_max_us as f64 / 1e3),
        )
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::cluster::hardware::Part;

    /// A report with two rows, for three OSDs.
    pub fn sample() -> Report {
        let latency = Latency {
            mean_us: 800.0,
            min_us: 400,
            p50_us: 750,
            p90_us: 900,
            p99_us: 1_500,
            p999_us: 4_000,
            max_us: 12_000,
        };
        let row = Row {
            work: "randwrite".into(),
            block_len: 4096,
            depth: 1,
            ops: 10_000,
            elapsed_ms: 8_000.0,
            ops_per_s: 1_250.0,
            bytes_per_s: 5_120_000.0,
            latency,
            osds_cpu_us: 640.4,
            client_cpu_us: 61.24,
            busy: 0.876,
            hardware: Some(Bound { ops_per_s: 2_500.0, by: Part::Disk }),
        };
        let unknown =
            Row { work: "read".into(), block_len: 1 << 20, depth: 16, hardware: None, ..row.clone() };
        let disk = Disk {
            osd: OsdId(0),
            write_us: 98.5,
            writes_per_s: 23_000.0,
            write_bytes_per_s: 1.2e9,
            read_us: 55.0,
            reads_per_s: 30_000.0,
            read_bytes_per_s: 1.5e9,
        };
        let link =
            Link { from: "client".into(), to: "osd.0".into(), round_trip_us: 63.0, bytes_per_s: 1.1e9 };
        let recovery = Recovery {
            osd: OsdId(2),
            bytes: 1 << 30,
            objects: 256,
            elapsed_ms: 4_000.0,
            bytes_per_s: 268e6,
            writes_per_s: 700.0,
            write_max_us: 180_000,
        };
        let pool =
            Pool { name: "vms <&>".into(), size: 3, min_size: 2, pg_num: 32, osds: 3, image_bytes: 1 << 30 };
        Report {
            version: "0.1.0".into(),
            depths: vec![row.clone()],
            rows: vec![row, unknown],
            disks: vec![disk],
            network: vec![link],
            recovery: Some(recovery),
            notes: vec!["Something else.".into()],
            ..Report::new(Fsid([1; 16]), Timestamp(1_763_698_101_807), "HEALTH_OK".into(), pool)
        }
    }

    #[test]
    fn a_row_has_its_figures_and_what_the_hardware_allows() {
        let text = sample().as_text();
        let fields = |begin: &str| -> Vec<String> {
            let line = text.lines().find(|line| line.starts_with(begin)).unwrap();
            line.split_whitespace().map(str::to_owned).collect()
        };
        assert_eq!(
            fields("randwrite").join(" "),
            "randwrite 4 KiB 1 1250 5.1 800 750 1500 4000 12000 640 61.2 88 % 2500 disk 50 %"
        );
        assert!(fields("read ").ends_with(&["-".into(), "-".into(), "-".into()]));
        assert_eq!(fields("osd.0").join(" "), "osd.0 98.5 23000 1200 55.0 30000 1500");
        assert_eq!(fields("client").join(" "), "client osd.0 63.0 1100");
        assert!(
            text.starts_with("cairn 0.1.0, pool vms <&>, 3 copies, 3 OSDs, 2025-11-21 04:08 UTC\n"),
            "{text}"
        );
        assert!(text.contains("256 objects, 1074 MB at 268 MB/s") && text.contains(" down: 180 ms"));
        assert!(text.ends_with("\nSomething else.\n"));

        // Only the disk of the recovered OSD stands beside the recovery.
        assert!(!text.contains("Its disk"), "{text}");
        let mut report = sample();
        report.disks[0].osd = OsdId(2);
        assert!(report.as_text().contains(" ms.\nIts disk wrote 1200 MB/s without cairn.\n"));
    }
}
