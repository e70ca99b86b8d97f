//! The health of disks, from `smartctl --json`.

use cairn_mon_api::{Content, Disk, Smart};
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time between two readings of a disk. Some disks pause their I/O for one.
const INTERVAL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(60);
/// ATA attributes whose normalised value is the life that is left, in percent. Makers use different numbers for them.
const LIFE_LEFT: [&str; 4] =
    ["Wear_Leveling_Count", "Media_Wearout_Indicator", "SSD_Life_Left", "Percent_Lifetime_Remain"];
/// ATA attributes that count unreadable sectors. One sector may be in all of them.
const UNREADABLE: [&str; 4] =
    ["Reported_Uncorrect", "Uncorrectable_Error_Cnt", "Current_Pending_Sector", "Offline_Uncorrectable"];

/// Reads the disks that are in use, each on a thread of its own, so that one that hangs delays nothing.
#[derive(Debug, Default)]
pub struct Monitor {
    /// By path and serial number.
    disks: BTreeMap<(String, Option<String>), Watched>,
}

#[derive(Debug, Default)]
struct Watched {
    last: Option<Smart>,
    asked_at: Option<Instant>,
    reading: Option<JoinHandle<Option<Smart>>>,
}

impl Monitor {
    /// Adds the newest readings to a list of disks, and starts those that are due.
    pub fn fill(&mut self, disks: &mut [Disk]) {
        let mut known = std::mem::take(&mut self.disks);
        for disk in disks.iter_mut().filter(|disk| matches!(disk.content, Content::InUse(_))) {
            let key = (disk.path.clone(), disk.serial.clone());
            let mut watched = known.remove(&key).unwrap_or_default();
            if let Some(reading) = watched.reading.take_if(|reading| reading.is_finished()) {
                // A disk that sleeps or dies tells nothing, and its warning must stay.
                watched.last = reading.join().ok().flatten().or(watched.last);
            }
            if watched.asked_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
                let path = disk.path.clone();
                watched.reading = std::thread::Builder::new().spawn(move || read(&path)).ok();
                watched.asked_at = Some(Instant::now());
            }
            disk.smart = watched.last;
            self.disks.insert(key, watched);
        }
    }
}

fn read(path: &str) -> Option<Smart> {
    let mut command = Command::new("smartctl");
    command.args(["--json=c", "--nocheck=standby", "--all", "--log=devstat", path]);
    // Its exit status is a mask of findings, so a failing disk has both one and output.
    let output = super::tool::run(&mut command, "smartmontools", "", TIMEOUT);
    parse(&output.inspect_err(|error| tracing::debug!(path, "{error}")).ok()?.stdout)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// `None` if the output has no value at all, as for a virtual disk.
fn parse(output: &[u8]) -> Option<Smart> {
    let all: Value = serde_json::from_slice(output).ok()?;
    let nvme = &all["nvme_smart_health_information_log"];
    let attributes = |names: [&'static str; 4]| {
        items(&all["ata_smart_attributes"]["table"])
            .filter(move |it| names.iter().any(|name| it["name"] == *name))
    };
    let mut statistics = items(&all["ata_device_statistics"]["pages"]).flat_map(|page| items(&page["table"]));
    let wear = nvme["percentage_used"]
        .as_u64()
        .or(all["scsi_percentage_used_endurance_indicator"].as_u64())
        .or_else(|| {
            statistics.find(|it| it["name"] == "Percentage Used Endurance Indicator")?["value"].as_u64()
        })
        // 0 is no valid normalised value. Disks have it that count only in the raw one.
        .or_else(|| {
            attributes(LIFE_LEFT)
                .find_map(|it| 100_u64.checked_sub(it["value"].as_u64().filter(|left| *left > 0)?))
        });
    let scsi = ["read", "write", "verify"]
        .map(|kind| all["scsi_error_counter_log"][kind]["total_uncorrected_errors"].as_u64());
    let celsius =
        |key: &str| i16::try_from(all["temperature"][key].as_i64()?).ok().filter(|degrees| *degrees != 0);
    let smart = Smart {
        passed: all["smart_status"]["passed"].as_bool(),
        wear_percent: wear.map(|percent| u8::try_from(percent).unwrap_or(u8::MAX)),
        media_errors: nvme["media_errors"]
            .as_u64()
            .or(scsi.into_iter().flatten().reduce(u64::saturating_add))
            .or_else(|| attributes(UNREADABLE).filter_map(|it| it["raw"]["value"].as_u64()).max()),
        temperature_celsius: celsius("current"),
        temperature_limit_celsius: celsius("op_limit_max").or(celsius("drive_trip")),
    };
    (smart != Smart::default()).then_some(smart)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_disks_of_each_protocol_are_understood() {
        for (name, passed, wear_percent, errors, celsius, limit) in [
            ("sata-ssd", true, Some(19), 0, 36, Some(70)),
            ("sata-old-ssd", true, Some(1), 0, 32, None),
            ("sata-failing", false, None, 8, 25, None),
            ("sas", true, None, 0, 34, Some(68)),
            ("nvme", true, Some(3), 7, 35, None),
        ] {
            let output =
                std::fs::read(format!("{}/tests/smartctl/{name}.json", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let wanted = Smart {
                passed: Some(passed),
                wear_percent,
                media_errors: Some(errors),
                temperature_celsius: Some(celsius),
                temperature_limit_celsius: limit,
            };
            assert_eq!((parse(&output), wanted.problems().is_empty()), (Some(wanted), passed), "{name}");
        }
    }

    #[test]
    fn other_output_tells_nothing() {
        for output in [
            "",
            "[]",
            "7",
            r#"{"smartctl":{"exit_status":1},"temperature":{"current":0}}"#,
            r#"{"smart_status":3}"#,
        ] {
            assert_eq!(parse(output.as_bytes()), None, "{output}");
        }
    }
}
