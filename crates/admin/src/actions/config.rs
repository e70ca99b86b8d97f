//! The settings that the monitors keep.

use super::prelude::*;
use cairn_mon_api::{ClusterCommand, ConfigCommand, ConfigSection, OptionKind, OptionSpec};
use cairn_types::Ratio;

outputs! {
    /// A setting of the cluster. Times are in milliseconds.
    Configured { option: String, value: String }
    /// Fill levels of an OSD, from 0 to 1.
    FillLevels { nearfull: f64, backfillfull: f64, full: f64 }
}

fn parse_option(text: &str) -> Result<OptionSpec, String> {
    OptionSpec::find(text)
        .copied()
        .ok_or_else(|| "there is no such option: `cairn config ls` lists them".to_owned())
}

fn parse_ratio(text: &str) -> Result<Ratio, String> {
    let (number, whole) = text.strip_suffix('%').map_or((text, 1.0), |percent| (percent, 100.0));
    let share = number
        .trim()
        .parse::<f64>()
        .ok()
        .map(|number| number / whole)
        .filter(|share| (0.0..=1.0).contains(share));
    Ok(Ratio((share.ok_or("must be 0 to 1, or a percentage such as 85%")? * f64::from(Ratio::ONE.0)).round()
        as u32))
}

fn share(millionths: u64) -> f64 {
    millionths as f64 / f64::from(Ratio::ONE.0)
}

/// The value of an option as the monitors store it, and in words.
pub fn spellings(option: &OptionSpec, value: u64) -> (String, String) {
    let is_time = option.name.ends_with("_ms");
    (
        option.format(value),
        if is_time { text::time_in_words(Duration::from_millis(value)) } else { option.format(value) },
    )
}

/// Change a setting of the cluster
#[derive(clap::Args)]
pub struct Set {
    /// Name of the option, as `cairn config ls` shows it
    #[arg(value_parser = parse_option)]
    option: OptionSpec,
    /// New value: a duration such as 30min, a ratio such as 0.5, a word, or hours such as 22-6
    value: String,
}

impl Action for Set {
    const COMMAND: &str = "config set";
    const RIGHT: &str = SETTINGS;
    type Output = Configured;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (option, typed) = (self.option.name.to_owned(), &self.value);
        let number = match (self.option.kind, typed.parse::<u64>()) {
            (OptionKind::Share, _) => parse_ratio(typed).map(|ratio| ratio.0.into()),
            (OptionKind::Choice(_) | OptionKind::Hours, _) => {
                self.option.parse(typed).ok_or_else(|| format!("must be {}", self.option.expected()))
            }
            // Ceph has these options in seconds.
            (_, Ok(1..)) if option.ends_with("_ms") => {
                Err(format!("give it a unit, such as {typed}s or {typed}ms"))
            }
            (_, Ok(number)) => Ok(number),
            (_, Err(_)) => text::parse_duration(typed).map(text::millis),
        };
        let (value, words) = spellings(
            &self.option,
            number.map_err(|why| invalid(format!("invalid {option} '{typed}': {why}")))?,
        );
        let set = ConfigCommand::Set {
            section: ConfigSection::Global,
            option: option.clone(),
            value: value.clone(),
        };
        admin.change(Request::Config(set)).await?;
        done(format!("Set {option} = {words}."), Configured { option, value })
    }
}

/// Reset a setting to its default
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the option, as `cairn config ls` shows it
    #[arg(value_parser = parse_option)]
    option: OptionSpec,
}

impl Action for Remove {
    const COMMAND: &str = "config rm";
    const RIGHT: &str = SETTINGS;
    type Output = Configured;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (option, (value, words)) =
            (self.option.name.to_owned(), spellings(&self.option, self.option.default));
        admin
            .change(Request::Config(ConfigCommand::Remove {
                section: ConfigSection::Global,
                option: option.clone(),
            }))
            .await?;
        done(format!("{option} has its default, {words}."), Configured { option, value })
    }
}

/// Set the nearfull, backfillfull and full ratios of OSDs; a new cluster has 85% 90% 95%
#[derive(clap::Args)]
pub struct Ratios {
    /// Usage at which health warns
    #[arg(value_parser = parse_ratio)]
    nearfull: Ratio,
    /// Usage at which an OSD refuses backfill
    #[arg(value_parser = parse_ratio)]
    backfillfull: Ratio,
    /// Usage at which clients cannot write
    #[arg(value_parser = parse_ratio)]
    full: Ratio,
}

impl Action for Ratios {
    const COMMAND: &str = "config ratios";
    const RIGHT: &str = SETTINGS;
    type Output = FillLevels;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Ratios { nearfull, backfillfull, full } = *self;
        admin
            .change(Request::Cluster(ClusterCommand::Ratios(cairn_types::Ratios {
                nearfull,
                backfillfull,
                full,
            })))
            .await?;
        let [nearfull, backfillfull, full] =
            [nearfull, backfillfull, full].map(|ratio| share(ratio.0.into()));
        let text = format!(
            "An OSD is nearly full at {nearfull} of its size, too full for backfill at {backfillfull}, and full at {full}."
        );
        done(text, FillLevels { nearfull, backfillfull, full })
    }
}
