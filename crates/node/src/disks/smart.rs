//! The health of disks, from `smartctl --json`.

use super::raid::Controller;
use cairn_mon_api::{Content, Disk, Smart};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time between two readings of a disk. Some disks pause their I/O for one.
const INTERVAL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(60);
/// ATA attributes whose normalised value is the life that is left, in percent. Makers use different numbers for them.
const LIFE_LEFT: &[&str] = &[
    "Wear_Leveling_Count",
    "Media_Wearout_Indicator",
    "SSD_Life_Left",
    "Percent_Lifetime_Remain",
    "Percent_Life_Remaining",
    "Remaining_Lifetime_Perc",
];
/// WD's `Media_Wearout_Indicator` counts up or down, depending on the firmware.
const AMBIGUOUS_WEAR_ID: u64 = 230;
/// ATA attributes that count replaced sectors, or blocks of flash.
const REALLOCATED: &[&str] = &["Reallocated_Sector_Ct", "Reallocate_NAND_Blk_Cnt", "Retired_Block_Count"];
/// ATA attributes that count unreadable sectors. One sector may be in all of them.
const UNREADABLE: &[&str] =
    &["Reported_Uncorrect", "Uncorrectable_Error_Cnt", "Current_Pending_Sector", "Offline_Uncorrectable"];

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

fn smartctl(arguments: &[&str]) -> Option<Vec<u8>> {
    // Its exit status is a mask of findings, so a failing disk has both one and output.
    let output = super::tool::run(
        Command::new("smartctl").arg("--json=c").args(arguments),
        "smartmontools",
        "",
        TIMEOUT,
    );
    Some(output.inspect_err(|error| tracing::debug!(?arguments, "{error}")).ok()?.stdout)
}

fn read_as(kind: &str, path: &str) -> Option<Smart> {
    parse(&smartctl(&["--nocheck=standby", "--all", "--log=devstat", "--device", kind, path])?)
}

fn read(path: &str) -> Option<Smart> {
    let own = read_as("auto", path);
    // A disk that a controller passes through has counts. A volume has at most a status.
    if own.is_some_and(|own| own.media_errors.or(own.reallocated_sectors).is_some()) {
        return own;
    }
    Controller::of(Path::new("/sys"), path).and_then(|controller| read_behind(controller, path)).or(own)
}

/// The worst disk of a controller. Only its maker's tools know which disks a volume has.
fn read_behind(controller: Controller, volume: &str) -> Option<Smart> {
    /// All volumes of a controller share one reading.
    static READINGS: Mutex<BTreeMap<Controller, (Instant, Option<Smart>)>> = Mutex::new(BTreeMap::new());
    let mut readings = READINGS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, worst)) = readings.get(&controller).filter(|(at, _)| at.elapsed() < INTERVAL / 2) {
        return *worst;
    }
    let disks = controller.disks(|| serde_json::from_slice(&smartctl(&["--scan"])?).ok());
    let all = disks
        .iter()
        .filter_map(|(number, kind)| Some(Smart { raid_disk: Some(*number), ..read_as(kind, volume)? }));
    let worst = all.max_by_key(|disk| {
        (disk.problems().len(), disk.media_errors, disk.reallocated_sectors, disk.wear_percent)
    });
    readings.insert(controller, (Instant::now(), worst));
    worst
}

/// The life that an ATA attribute leaves, in percent.
fn life_left(attribute: &Value, family: &str) -> Option<u64> {
    let (value, raw) = (attribute["value"].as_u64()?, attribute["raw"]["value"].as_u64());
    if attribute["name"] != "SSD_Life_Left" {
        // 0 is no valid normalised value. Disks have it that count only in the raw one.
        return Some(value).filter(|left| *left > 0 && attribute["id"] != AMBIGUOUS_WEAR_ID);
    }
    // Phison's controllers, as in many of Kingston's disks, count down in the raw value. SandForce's leave that at 0.
    let counts_raw = family.contains("Phison") || value == 0 || value == 100 && raw != Some(0);
    raw.filter(|raw| counts_raw && *raw <= 100).or(Some(value))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// `None` if the output has no value at all, as for a virtual disk.
fn parse(output: &[u8]) -> Option<Smart> {
    let all: Value = serde_json::from_slice(output).ok()?;
    let nvme = &all["nvme_smart_health_information_log"];
    let attributes = |names: &'static [&'static str]| {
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
        .or_else(|| {
            let family = all["model_family"].as_str().unwrap_or_default();
            attributes(LIFE_LEFT).find_map(|it| 100_u64.checked_sub(life_left(it, family)?))
        });
    // Some disks have further counts in the upper bytes of the raw value, which the text puts in brackets.
    let count = |it: &Value| it["raw"]["string"].as_str()?.split(' ').next()?.parse().ok();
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
        reallocated_sectors: all["scsi_grown_defect_list"]
            .as_u64()
            .or_else(|| attributes(REALLOCATED).find_map(count)),
        raid_disk: None,
    };
    (smart != Smart::default()).then_some(smart)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_disks_of_each_protocol_are_understood() {
        for (name, passed, wear_percent, errors, celsius, limit, reallocated) in [
            ("sata-ssd", true, Some(19), 0, 36, Some(70), Some(0)),
            ("sata-old-ssd", true, Some(1), 0, 32, None, Some(0)),
            ("sata-failing", false, None, 8, 25, None, Some(1975)),
            ("sas", true, None, 0, 34, Some(68), Some(56)),
            ("nvme", true, Some(3), 7, 35, None, None),
        ] {
            let output =
                std::fs::read(format!("{}/tests/smartctl/{name}.json", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let wanted = Smart {
                passed: Some(passed),
                wear_percent,
                media_errors: Some(errors),
                temperature_celsius: Some(celsius),
                temperature_limit_celsius: limit,
                reallocated_sectors: reallocated,
                raid_disk: None,
            };
            assert_eq!(parse(&output), Some(wanted), "{name}");
            assert_eq!(wanted.problems().is_empty(), !["sata-failing", "sas"].contains(&name), "{name}");
        }
    }

    fn with_attribute(family: &str, id: u8, name: &str, value: u8, raw: u64) -> Smart {
        let attribute = serde_json::json!({"id": id, "name": name, "value": value, "raw": {"value": raw, "string": format!("{raw} (0 7)")}});
        let output =
            serde_json::json!({"model_family": family, "ata_smart_attributes": {"table": [attribute]}});
        parse(output.to_string().as_bytes()).unwrap_or_default()
    }

    #[test]
    fn wear_is_read_as_each_maker_counts_it() {
        for (family, id, name, value, raw, wear) in [
            ("WD Blue / Red / Green SSDs", 230, "Media_Wearout_Indicator", 1, 0x0001_0000_0001, None),
            ("Intel 730 and DC S35x0", 233, "Media_Wearout_Indicator", 91, 0, Some(9)),
            ("Phison Driven SSDs", 231, "SSD_Life_Left", 100, 74, Some(26)),
            ("Phison Driven SSDs", 231, "SSD_Life_Left", 100, 0, Some(100)),
            ("", 231, "SSD_Life_Left", 0, 0, Some(100)),
            ("SandForce Driven SSDs", 231, "SSD_Life_Left", 100, 0, Some(0)),
            ("SandForce Driven SSDs", 231, "SSD_Life_Left", 97, 1, Some(3)),
            ("Dell Certified Intel S3520", 245, "Percent_Life_Remaining", 88, 88, Some(12)),
        ] {
            assert_eq!(
                with_attribute(family, id, name, value, raw).wear_percent,
                wear,
                "{family}, {value}, {raw}"
            );
        }
    }

    #[test]
    fn many_reallocated_sectors_are_a_problem() {
        let problems = |count| with_attribute("", 5, "Reallocated_Sector_Ct", 100, count).problems();
        assert!(problems(8).is_empty());
        assert_eq!(problems(304), ["304 reallocated sectors"]);
        let hidden = Smart { raid_disk: Some(3), ..parse(br#"{"scsi_grown_defect_list":56}"#).unwrap() };
        assert_eq!(hidden.problems(), ["56 reallocated sectors on disk 3 of its RAID controller"]);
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
