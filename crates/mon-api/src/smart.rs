//! What a disk says about its own health.

use cairn_types::Since;
use serde::{Deserialize, Serialize};

/// Wear from which on a disk should be replaced, in percent.
const WEAR_WARN_PERCENT: u8 = 90;
/// Media errors from which on a disk is named. The count never falls, and scrubs repair single ones.
const MEDIA_ERRORS_WARN: u64 = 10;
/// The same for reallocated sectors. A few come with age, and an SSD retires some as it wears.
const REALLOCATED_WARN: u64 = 50;

/// SMART data of a disk. Each value is missing if the disk does not tell it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Smart {
    /// The disk's own assessment.
    pub passed: Option<bool>,
    /// Used share of its rated endurance. It may exceed 100.
    pub wear_percent: Option<u8>,
    /// Reads and writes that it could not correct, or sectors that it cannot read.
    pub media_errors: Option<u64>,
    /// Its temperature now.
    pub temperature_celsius: Option<i16>,
    /// The highest temperature at which it is meant to work.
    pub temperature_limit_celsius: Option<i16>,
    /// Sectors that it has replaced by spare ones.
    #[serde(default, with = "Since::<4>")]
    pub reallocated_sectors: Option<u64>,
    /// For a volume of a RAID controller: the values are those of the controller's worst disk, which has this number.
    #[serde(default, with = "Since::<4>")]
    pub raid_disk: Option<u16>,
}

impl Smart {
    /// What an operator should act on.
    pub fn problems(&self) -> Vec<String> {
        let heat = self.temperature_celsius.zip(self.temperature_limit_celsius);
        let problems = [
            (self.passed == Some(false)).then(|| "SMART status FAILED".to_owned()),
            self.wear_percent.filter(|wear| *wear >= WEAR_WARN_PERCENT).map(|wear| format!("{wear}% worn")),
            self.media_errors
                .filter(|count| *count >= MEDIA_ERRORS_WARN)
                .map(|count| format!("{count} media errors")),
            self.reallocated_sectors
                .filter(|count| *count >= REALLOCATED_WARN)
                .map(|count| format!("{count} reallocated sectors")),
            heat.filter(|(now, limit)| now >= limit)
                .map(|(now, limit)| format!("{now} °C with a limit of {limit}")),
        ];
        let place = self
            .raid_disk
            .map(|number| format!(" on disk {number} of its RAID controller"))
            .unwrap_or_default();
        problems.into_iter().flatten().map(|problem| problem + &place).collect()
    }
}
