//! Creates, changes and removes pools.

use super::crush::{EditOptions, edit, refused};
use super::pool_coding::{self, Choice};
use super::pool_replicas::Replicas;
use super::pool_rule::{RuleOptions, too_few_domains};
use super::prelude::*;
use crate::Refused;
use crate::dependants::{References, check_unused, refuse};
use crate::document::pools::{APPLICATION, NewPool};
use crate::forecast::{Forecast, shared_domain};
use crate::vm::needed::spare_vm_snapshots;
use crate::vm::snapshots::Snapshot;
use cairn_client::image;
use cairn_mon::service::Refusal;
use cairn_mon::service::osd::{default_size, usual_min_size};
use cairn_mon_api::{CrushChange, PoolCommand, PoolSetting};
use cairn_types::{PoolFlag, ShellWord};
use std::collections::BTreeSet;

/// Time without a write after which `compression on` compresses an object, seconds.
const COMPRESS_AFTER_S: u32 = 3 * 86_400;

outputs! {
    /// A setting of a pool.
    Setting {
        name: String,
        key: String,
        value: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(inline)]
        forecast: Option<Forecast>,
    }
}

/// Create a pool
#[derive(clap::Args)]
pub struct Create {
    /// Name of the pool
    name: String,
    /// Number of replicas [default: 3; 4 in two rooms]
    #[arg(long, value_name = "N")]
    size: Option<u8>,
    /// Replicas that must be available for I/O [default: half of --size, rounded up; 2 for two replicas]
    #[arg(long, value_name = "N")]
    min_size: Option<u8>,
    /// Number of placement groups [default: from the number of OSDs]
    #[arg(long, value_name = "N")]
    pg_num: Option<u32>,
    /// CRUSH rule [default: the first one]
    #[arg(long, conflicts_with_all = ["class", "failure_domain"])]
    rule: Option<String>,
    #[command(flatten)]
    placement: RuleOptions,
    /// Application that uses the pool
    #[arg(long, value_name = "NAME", default_value = APPLICATION)]
    application: String,
}

impl Action for Create {
    const COMMAND: &str = "pool create";
    const RIGHT: &str = POOLS;
    type Output = NewPool;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Create { size, pg_num, .. } = *self;
        let map = admin.mon().osd_map().await?;
        let replicas = size.unwrap_or(default_size(&map));
        let min_size = Some(self.min_size.unwrap_or(usual_min_size(replicas)));
        let (name, application) = (self.name.clone(), self.application.clone());
        let rule = if self.placement.is_given() {
            Some(self.placement.create_for(admin, &name, replicas).await?)
        } else {
            self.rule.clone()
        };
        let reply = admin
            .change(Request::Pool(PoolCommand::Create { name, size, min_size, pg_num, rule, application }))
            .await?;
        let Reply::Pool { pool, pg_num } = reply else { return Err(unexpected(&reply)) };
        let mut text = format!("Created pool '{}' (id {pool}, {pg_num} placement groups).", self.name);
        if replicas == 1 {
            text += " It has no redundancy: a single failed disk loses data.";
        } else if min_size == Some(1) {
            text += " It serves also with a single copy: what is written then is lost if that disk fails.";
        } else if min_size == Some(replicas) {
            text += " Its I/O waits while a replica is down, also during a reboot.";
        }
        if map.stretch.is_some() && replicas != default_size(&map) {
            text += &warn(admin, "it does not survive the loss of a room: that needs the default size, 4");
        }
        if self.placement.failure_domain.as_deref() == Some("osd") && size != Some(1) {
            text += &warn(admin, &shared_domain(&self.name, "host"));
        }
        // The pool exists, whether or not this can be told.
        if let Ok(Some(domains)) = missing_domains(admin, &self.name).await {
            text += &warn(
                admin,
                &format!(
                    "pool '{}' has a place for only {domains} of its {replicas} replicas, and is degraded until you add machines",
                    self.name
                ),
            );
        }
        done(text, NewPool { name: self.name.clone(), id: pool, pg_num })
    }
}

/// Change settings of a pool
///
/// Several settings apply together or not at all, such as `size 2 min_size 1`.
///
/// Settings: size (replicas) and min_size (follows size), pg_num and pgp_num (can only rise), rule, application, quota_bytes and
/// quota_objects (0 for none), autoscale, local_reads, nodelete, nopgchange and nosizechange (on or off, true or false),
/// name, trash (time for which removed images can be restored, such as 7d; 0 deletes them at once).
///
/// Erasure coding: coding (auto, off, or data and parity shards such as 4+2; --dry-run shows the effect), coding_eager
/// (on folds although there is room for replicas), compression (on, off, or the time without a write, such as 12h).
#[derive(clap::Args)]
pub struct Set {
    /// Name of the pool
    name: String,
    /// Name of the setting
    #[arg(requires = "value", required_unless_present_any = ["class", "failure_domain"])]
    #[arg(conflicts_with_all = ["class", "failure_domain"])]
    key: Option<String>,
    /// New value
    value: Option<String>,
    /// Further settings, each followed by its value
    #[arg(value_name = "KEY VALUE")]
    more: Vec<String>,
    /// Accept a single replica, more replicas than there are failure domains, or fewer than two in a room
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    placement: RuleOptions,
    #[command(flatten)]
    edit_options: EditOptions,
}

// A role on one pool does not suffice: its quota and its size bound what it takes from the others.
impl Action for Set {
    const COMMAND: &str = "pool set";
    const RIGHT: &str = POOLS;
    type Output = Setting;

    fn check(&self) -> anyhow::Result<()> {
        let Some((key, value)) = self.key.as_ref().zip(self.value.as_ref()) else { return Ok(()) };
        if !self.more.is_empty() {
            self.check_several()?;
        }
        if key == "coding" && !self.edit_options.no_pin {
            return Choice::parse(value).map(drop);
        }
        let is_rule = key != "trash" && key != "coding" && matches!(parse(key, value)?, PoolSetting::Rule(_));
        if !is_rule && (self.edit_options.dry_run || self.edit_options.no_pin) {
            return Err(invalid(
                "--dry-run and --no-pin apply only to --class, --failure-domain and rule; --dry-run also to coding",
            ));
        }
        Ok(())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = self.name.clone();
        let Some((key, value)) = self.key.clone().zip(self.value.clone()) else {
            return self.set_rule(admin).await;
        };
        if key == "coding" {
            let (text, value, forecast) =
                pool_coding::set(admin, &name, Choice::parse(&value)?, self.edit_options.dry_run).await?;
            return done(text, Setting { name, key, value, forecast: Some(forecast) });
        }
        if matches!(parse(&key, &value), Ok(PoolSetting::Rule(_))) {
            return self.set_rule(admin).await;
        }
        let text = if key == "trash" {
            format!(
                "Set pool '{name}': trash = {}.",
                text::time_in_words(self.set_trash(admin, &value).await?)
            )
        } else {
            self.set_all(admin).await?
        };
        done(text, Setting { name, key, value, forecast: None })
    }
}

impl Set {
    /// All keys, each with its value.
    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let more = self.more.iter().step_by(2).zip(self.more.iter().skip(1).step_by(2));
        self.key.iter().zip(&self.value).chain(more).map(|(key, value)| (key.as_str(), value.as_str()))
    }

    fn check_several(&self) -> anyhow::Result<()> {
        if let Some(key) = self.more.last().filter(|_| !self.more.len().is_multiple_of(2)) {
            return Err(invalid(format!("the setting '{key}' has no value")));
        }
        let mut keys = BTreeSet::new();
        for (key, value) in self.pairs() {
            if key == "trash" || key == "coding" || matches!(parse(key, value)?, PoolSetting::Rule(_)) {
                return Err(invalid(format!("{key} cannot be set together with other settings")));
            }
            if !keys.insert(key) {
                return Err(invalid(format!("{key} is given twice")));
            }
        }
        Ok(())
    }

    /// Has the monitors change the settings, by one request. Returns the text for the operator.
    async fn set_all(&self, admin: &Admin) -> anyhow::Result<String> {
        let name = self.name.clone();
        let (mut settings, mut said, mut remark) = (Vec::new(), Vec::new(), String::new());
        for (key, value) in self.pairs() {
            let setting = parse(key, value)?;
            said.push(match setting {
                PoolSetting::QuotaBytes(bytes @ 1..) => format!("{key} = {}", text::size(bytes)),
                _ => format!("{key} = {value}"),
            });
            if let PoolSetting::Compression(Some(_)) = setting {
                remark += " It applies to erasure-coded data only.";
            }
            settings.push(setting);
        }
        // A size would overwrite a min_size before it, and flags lock what follows them.
        settings.sort_by_key(|setting| match setting {
            PoolSetting::Flag(_, false) => 0,
            PoolSetting::Size(_) => 1,
            PoolSetting::Flag(_, true) => 3,
            _ => 2,
        });
        let replicas = Replicas::check(admin, &name, &settings, self.yes).await?;
        let command = if let [setting] = &settings[..] {
            PoolCommand::Set { name: name.clone(), setting: setting.clone() }
        } else if admin.mon().osd_map().await?.levels.cluster >= PoolCommand::EDIT_LEVEL {
            PoolCommand::Edit((name.clone(), settings))
        } else {
            bail!("nothing was changed: change one setting at a time, or run `cairn upgrade finish` first");
        };
        admin.change(Request::Pool(command)).await?;
        if let Some(replicas) = replicas {
            replicas.keep_serving(admin).await?;
            if self.pairs().all(|(key, _)| key != "min_size") {
                said.push(format!("min_size = {}", replicas.min_size));
            }
            remark.extend(replicas.warning.map(|warning| warn(admin, &warning)));
        }
        Ok(format!("Set pool '{name}': {}.{remark}", said.join(", ")))
    }

    /// Gives the pool the rule that the value names, or that the options describe.
    async fn set_rule(&self, admin: &Admin) -> Outcome<Self> {
        let (name, map) = (self.name.clone(), admin.mon().osd_map().await?);
        let (pool, entry) =
            map.pool_by_name(&name).ok_or_else(|| refused(Refusal::NoPool { pool: name.clone() }))?;
        let (value, change) = match self.value.clone() {
            Some(rule) => (rule.clone(), CrushChange::PoolRuleNamed { pool, rule }),
            None => {
                let rule = self.placement.applied_to(&map, entry)?;
                (rule.name(), CrushChange::PoolRule { pool, rule })
            }
        };
        let edited = edit(admin, self.edit_options, |_| Ok(vec![change.clone()])).await?;
        let key = self.key.clone().unwrap_or_else(|| "rule".to_owned());
        let text = edited.text(&format!("Set pool '{name}': {key} = {value}."));
        done(text, Setting { name, key, value, forecast: Some(edited.forecast) })
    }

    /// Sets how long removed images are kept. The pool itself has this setting, where clients of RBD look for it.
    async fn set_trash(&self, admin: &Admin, value: &str) -> anyhow::Result<Duration> {
        let keep =
            text::parse_retention(value).map_err(|why| invalid(format!("invalid trash '{value}': {why}")))?;
        let who = &admin.session.name;
        if admin.mon().osd_map().await?.auth.get(who).is_some_and(|entity| !entity.rights.is_operator()) {
            return Err(Refused::Forbidden(format!("{who} may not change pools: ask an operator")).into());
        }
        image::set_trash_keeps(&admin.pool(&self.name).await?, Some(keep).filter(|keep| !keep.is_zero()))
            .await?;
        Ok(keep)
    }
}

/// The number of failure domains of a pool, if they are too few for its replicas.
async fn missing_domains(admin: &Admin, name: &str) -> anyhow::Result<Option<usize>> {
    let map = admin.mon().osd_map().await?;
    map.pool_by_name(name).map_or(Ok(None), |(_, pool)| too_few_domains(&map, pool, pool.size))
}

/// Returns the line that a command prints for a warning. A caller of the API gets no text, but the notes.
fn warn(admin: &Admin, warning: &str) -> String {
    if admin.is_local() {
        return format!("\nWarning: {warning}.");
    }
    progress::note(warning);
    String::new()
}

fn parse(key: &str, value: &str) -> anyhow::Result<PoolSetting> {
    let wanted = |what: &str| invalid(format!("invalid {key} '{value}': must be {what}"));
    let copies = || value.parse::<u8>().map_err(|_| wanted("a number of copies, such as 3"));
    let switch = || match value {
        "true" | "on" => Ok(true),
        "false" | "off" => Ok(false),
        _ => Err(wanted("true or false, or on or off")),
    };
    Ok(match key {
        "size" => PoolSetting::Size(copies()?),
        "min_size" => PoolSetting::MinSize(copies()?),
        "pg_num" => PoolSetting::PgNum(value.parse().map_err(|_| wanted("a number, such as 32"))?),
        "pgp_num" => PoolSetting::PgpNum(value.parse().map_err(|_| wanted("a number, such as 32"))?),
        "rule" | "crush_rule" => PoolSetting::Rule(value.to_owned()),
        "application" => PoolSetting::Application(value.to_owned()),
        "quota_bytes" => PoolSetting::QuotaBytes(
            text::parse_large_size(value).map_err(|_| wanted("a size, such as 10GiB, or 0"))?,
        ),
        "quota_objects" => PoolSetting::QuotaObjects(value.parse().map_err(|_| wanted("a number, or 0"))?),
        "autoscale" => PoolSetting::Autoscale(switch()?),
        "local_reads" => PoolSetting::LocalReads(switch()?),
        "coding_eager" => PoolSetting::CodingEager(switch()?),
        "compression" => PoolSetting::Compression(match switch() {
            Ok(is_on) => is_on.then_some(COMPRESS_AFTER_S),
            Err(_) => {
                let seconds =
                    text::parse_retention(value).ok().and_then(|time| time.as_secs().try_into().ok());
                Some(seconds.ok_or_else(|| wanted("on, off, or the time without a write, such as 12h"))?)
            }
        }),
        "name" => PoolSetting::Name(value.to_owned()),
        flag => match flag.parse::<PoolFlag>() {
            Ok(flag) => PoolSetting::Flag(flag, switch()?),
            Err(_) => {
                return Err(invalid(format!("unknown setting '{key}'; `cairn pool set --help` lists them")));
            }
        },
    })
}

/// Remove a pool with all its data
///
/// Nothing may need its images: no VM, open client, clone in another pool, protected snapshot or mirror.
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the pool
    name: String,
    /// Name of the pool again, to confirm that its data is destroyed
    #[arg(long, value_name = "NAME")]
    confirm: Option<String>,
    /// Remove it even if something needs its images, or if its OSDs do not answer
    #[arg(long)]
    force: bool,
}

impl Action for Remove {
    const COMMAND: &str = "pool rm";
    const RIGHT: &str = POOLS;
    type Output = Removed;

    fn subject(&self) -> Option<String> {
        Some(self.name.clone())
    }

    fn check(&self) -> anyhow::Result<()> {
        let name = self.name.clone();
        if self.confirm.as_ref() != Some(&name) {
            return Err(invalid(format!(
                "this destroys all data in pool '{name}'; confirm with --confirm {name}"
            )));
        }
        Ok(())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = self.name.clone();
        if !self.force {
            let (pool, word) = (admin.pool(&name).await?, ShellWord(&name));
            let stays = || {
                format!(
                    "pool '{name}' stays; `cairn pool rm {word} --confirm {word} --force` removes it all the same"
                )
            };
            let dependants = References::read(admin.mon()).await?.of_pool(&pool).await.with_context(stays)?;
            let what = format!("remove pool '{name}'");
            refuse(&what, &dependants)?;
            let is_hit = |it: &Snapshot| it.record.parts.iter().any(|(image, _)| image.pool == pool.id());
            spare_vm_snapshots(admin, &[], is_hit, |_| what.clone()).await?;
            check_unused(&pool).await.with_context(stays)?;
            if admin.pool(&name).await?.id() != pool.id() {
                bail!("another pool has got the name '{name}' meanwhile; nothing was removed");
            }
        }
        admin
            .change(Request::Pool(PoolCommand::Remove { confirm: name.clone(), name: name.clone() }))
            .await?;
        done(format!("Removed pool '{name}'."), Removed { removed: name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pool_setting_is_parsed() {
        for (key, value, setting) in [
            ("size", "3", PoolSetting::Size(3)),
            ("min_size", "2", PoolSetting::MinSize(2)),
            ("pg_num", "64", PoolSetting::PgNum(64)),
            ("quota_bytes", "1GiB", PoolSetting::QuotaBytes(1 << 30)),
            ("autoscale", "false", PoolSetting::Autoscale(false)),
            ("autoscale", "off", PoolSetting::Autoscale(false)),
            ("autoscale", "on", PoolSetting::Autoscale(true)),
            ("local_reads", "off", PoolSetting::LocalReads(false)),
            ("nodelete", "true", PoolSetting::Flag(PoolFlag::NoDelete, true)),
        ] {
            assert_eq!(parse(key, value).unwrap(), setting);
        }
        for (key, value, says) in [
            ("size", "-1", "invalid size '-1': must be a number of copies, such as 3"),
            ("quota_bytes", "much", "must be a size, such as 10GiB, or 0"),
            ("nodelete", "yes", "must be true or false"),
            ("colour", "red", "unknown setting 'colour'"),
        ] {
            let error = parse(key, value).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
