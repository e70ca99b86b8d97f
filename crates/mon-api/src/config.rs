//! Cluster settings. Each option has limits and can be set for all daemons, one kind of daemon, or a single
//! one.

use crate::timing;
use cairn_types::{Background, DAY_MS, EntityKind, EntityName, Hours, Ratio, RecoveryPriority, SharedMap};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The daemons a setting applies to. The most specific section takes precedence.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ConfigSection {
    /// All daemons and clients.
    Global,
    /// All entities of one kind.
    Kind(EntityKind),
    /// A single entity.
    Entity(EntityName),
}

impl fmt::Display for ConfigSection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigSection::Global => f.write_str("global"),
            ConfigSection::Kind(kind) => kind.fmt(f),
            ConfigSection::Entity(name) => name.fmt(f),
        }
    }
}

/// The valid values of an option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OptionKind {
    /// An integer within limits.
    Integer {
        /// Smallest valid value.
        min: u64,
        /// Largest valid value.
        max: u64,
    },
    /// A fraction from 0 to 1, stored in millionths.
    Share,
    /// One of these words, as its position.
    Choice(&'static [&'static str]),
    /// [`Hours`], as a hundred times the first plus the end.
    Hours,
}

/// Definition of an option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OptionSpec {
    pub name: &'static str,
    /// Valid values.
    pub kind: OptionKind,
    /// Value that applies if none is set. Fractions are in millionths.
    pub default: u64,
    /// Description for people.
    pub about: &'static str,
}

/// All options, sorted by name.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec {
        name: "mgr_balancer",
        kind: OptionKind::Integer { min: 0, max: 1 },
        default: 1,
        about: "1 if the balancer runs, 0 if not",
    },
    OptionSpec {
        name: "mgr_balancer_interval_ms",
        kind: OptionKind::Integer { min: 1_000, max: DAY_MS },
        default: timing::BALANCER_INTERVAL_MS,
        about: "time between rounds of the balancer and the autoscaler",
    },
    OptionSpec {
        name: "mgr_balancer_misplaced_ratio",
        kind: OptionKind::Share,
        default: timing::BALANCER_MISPLACED_SHARE.0 as u64,
        about: "the balancer moves at most this share of the data at a time",
    },
    OptionSpec {
        name: "mgr_balancer_steady_ms",
        kind: OptionKind::Integer { min: 1_000, max: DAY_MS },
        default: timing::BALANCER_STEADY_MS,
        about: "the balancer and the autoscaler wait this long after an OSD came or went",
    },
    OptionSpec {
        name: "mon_mgr_beacon_grace_ms",
        kind: OptionKind::Integer { min: 1_000, max: DAY_MS },
        default: timing::MGR_BEACON_GRACE_MS,
        about: "a mgr that is silent for this long is replaced by a standby",
    },
    OptionSpec {
        name: "mon_osd_down_out_interval_ms",
        kind: OptionKind::Integer { min: 0, max: 365 * DAY_MS },
        default: timing::DOWN_OUT_INTERVAL_MS,
        about: "an OSD that is down for this long is marked out; 0 for never",
    },
    OptionSpec {
        name: "mon_osd_min_in_ratio",
        kind: OptionKind::Share,
        default: timing::MIN_IN_SHARE.0 as u64,
        about: "no OSD is marked out automatically while fewer than this share are in",
    },
    OptionSpec {
        name: "mon_osd_min_up_ratio",
        kind: OptionKind::Share,
        default: timing::MIN_UP_SHARE.0 as u64,
        about: "no OSD is marked down by reports while fewer than this share are up",
    },
    OptionSpec {
        name: "osd_heartbeat_grace_ms",
        kind: OptionKind::Integer { min: 500, max: 600_000 },
        default: timing::HEARTBEAT_GRACE_MS,
        about: "a peer that is silent for this long is reported as failed",
    },
    OptionSpec {
        name: "recovery_priority",
        kind: OptionKind::Choice(&RecoveryPriority::NAMES),
        default: RecoveryPriority::Balanced as u64,
        about: "who comes first during recovery: clients, balanced or recovery",
    },
    OptionSpec {
        name: "scrub_hours_utc",
        kind: OptionKind::Hours,
        default: 0,
        about: "the hours of each day in which periodic scrubs run, such as 22-6",
    },
];

/// All settings of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Config {
    /// Version of the settings. It increases with every change.
    pub version: u64,
    /// Values by section and option name.
    pub values: SharedMap<(ConfigSection, String), String>,
}

impl Config {
    /// Returns the value of an option for a daemon, or the default. Fractions are in millionths. `None` if
    /// the option does not exist.
    pub fn get(&self, who: &EntityName, option: &str) -> Option<u64> {
        let spec = OptionSpec::find(option)?;
        let sections =
            [ConfigSection::Entity(who.clone()), ConfigSection::Kind(who.kind()), ConfigSection::Global];
        let set = sections.into_iter().find_map(|section| self.values.get(&(section, option.to_owned())));
        Some(set.and_then(|value| spec.parse(value)).unwrap_or(spec.default))
    }

    /// Returns the values set for a daemon, by option. Options with their default value are left out.
    pub fn effective(&self, who: &EntityName) -> BTreeMap<String, String> {
        let sections =
            [ConfigSection::Global, ConfigSection::Kind(who.kind()), ConfigSection::Entity(who.clone())];
        let mut values = BTreeMap::new();
        for section in sections {
            let of = self.values.iter().filter(|((known, _), _)| *known == section);
            values.extend(of.map(|((_, option), value)| (option.clone(), value.clone())));
        }
        values
    }

    /// The settings that OSDs get with their map.
    pub fn background(&self) -> Background {
        let recovery = RecoveryPriority::ALL[self.of_monitors("recovery_priority") as usize];
        Background { recovery, scrub_hours: hours_of(self.of_monitors("scrub_hours_utc")) }
    }

    /// Returns a fractional option of the monitors.
    pub fn share(&self, option: &'static str) -> Ratio {
        // The option's limits keep the value in range.
        Ratio(u32::try_from(self.of_monitors(option)).unwrap_or(Ratio::ONE.0))
    }

    /// Returns the value of an option for the monitors. Settings for a single monitor are ignored, so that
    /// the value does not depend on the leader.
    pub fn of_monitors(&self, option: &'static str) -> u64 {
        let set = [ConfigSection::Kind(EntityKind::Mon), ConfigSection::Global]
            .into_iter()
            .find_map(|section| self.values.get(&(section, option.to_owned())));
        OptionSpec::find(option)
            .map_or(0, |spec| set.and_then(|value| spec.parse(value)).unwrap_or(spec.default))
    }
}

impl OptionSpec {
    /// Returns the definition of an option, if it exists.
    pub fn find(option: &str) -> Option<&'static OptionSpec> {
        OPTIONS.iter().find(|spec| spec.name == option)
    }

    /// Parses a value. Returns `None` if it is invalid. Fractions are in millionths.
    pub fn parse(&self, value: &str) -> Option<u64> {
        match self.kind {
            OptionKind::Integer { min, max } => {
                value.parse().ok().filter(|value| (min..=max).contains(value))
            }
            OptionKind::Share => parse_share(value),
            OptionKind::Choice(words) => words.iter().position(|word| *word == value).map(|at| at as u64),
            OptionKind::Hours => {
                Hours::parse(value).map(|Hours { from, to }| 100 * u64::from(from) + u64::from(to))
            }
        }
    }

    /// The text that [`OptionSpec::parse`] reads as this value.
    pub fn format(&self, value: u64) -> String {
        match self.kind {
            OptionKind::Integer { .. } => value.to_string(),
            OptionKind::Share => (value as f64 / f64::from(Ratio::ONE.0)).to_string(),
            OptionKind::Choice(words) => words.get(value as usize).copied().unwrap_or_default().to_owned(),
            OptionKind::Hours => hours_of(value).to_string(),
        }
    }

    /// Its valid values in words.
    pub fn expected(&self) -> String {
        match self.kind {
            OptionKind::Integer { min, max } => format!("a whole number from {min} to {max}"),
            OptionKind::Share => "a share from 0 to 1 such as 0.75".to_owned(),
            OptionKind::Choice(words) => format!("one of {}", words.join(", ")),
            OptionKind::Hours => "a span of hours in UTC such as 22-6, or 0-24".to_owned(),
        }
    }
}

fn hours_of(value: u64) -> Hours {
    Hours { from: (value / 100) as u8, to: (value % 100) as u8 }
}

/// Parses a decimal fraction from 0 to 1 with at most six decimal places. Returns millionths.
fn parse_share(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    if whole.len() != 1 || fraction.len() > 6 || !digits(whole) || !digits(fraction) {
        return None;
    }
    let millionths: u64 = format!("{whole}{fraction:0<6}").parse().ok()?;
    (millionths <= 1_000_000).then_some(millionths)
}

/// A change to the settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigCommand {
    /// Sets an option.
    Set {
        /// The daemons it applies to.
        section: ConfigSection,
        option: String,
        value: String,
    },
    /// Removes a setting.
    Remove {
        /// The daemons it applied to.
        section: ConfigSection,
        option: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_a_value_of_its_option() {
        for spec in OPTIONS {
            assert_eq!(spec.parse(&spec.format(spec.default)), Some(spec.default), "{}", spec.name);
        }
        assert!(OPTIONS.is_sorted_by_key(|spec| spec.name));
    }

    #[test]
    fn shares_are_exact() {
        assert_eq!(parse_share("0.75"), Some(750_000));
        assert_eq!(parse_share("1"), Some(1_000_000));
        assert_eq!(parse_share("0.000001"), Some(1));
        for bad in ["", ".5", "1.1", "2", "-0", "0.0000001", "0.5x", "1e0"] {
            assert_eq!(parse_share(bad), None, "{bad:?}");
        }
    }
}
