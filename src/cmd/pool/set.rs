//! `cairn pool set`.

use crate::cmd::pool_client::pool;
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line, text};
use anyhow::anyhow;
use cairn_client::image;
use cairn_mon_api::{PoolCommand, PoolSetting, Request};
use cairn_types::PoolFlag;
use serde_json::json;

/// Change a setting of a pool
///
/// Settings: size and min_size (copies), pg_num, rule, application, quota_bytes and quota_objects (0 for
/// none), autoscale, nodelete, nopgchange and nosizechange (true or false), name, trash (time for which
/// removed images can be restored, such as 7d; 0 deletes them at once).
#[derive(clap::Args)]
pub struct Args {
    /// Name of the pool
    name: String,
    /// Name of the setting
    key: String,
    /// New value
    value: String,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    if args.key == "trash" {
        set_trash(context, args)?;
    } else {
        let setting = parse(&args.key, &args.value)?;
        block_on(async {
            let command = PoolCommand::Set { name: args.name.clone(), setting };
            anyhow::Ok(context.session().await?.mon.change(Request::Pool(command)).await?)
        })?;
    }
    let line = format!("Set pool '{}': {} = {}.", args.name, args.key, args.value);
    print_line(context.format, &line, &json!({"name": args.name, "key": args.key, "value": args.value}))
}

/// Sets how long removed images are kept. The pool itself has this setting, where clients of RBD look for it.
fn set_trash(context: &Context, args: &Args) -> anyhow::Result<()> {
    let keep = text::parse_duration(&args.value)
        .map_err(|_| anyhow!("invalid trash '{}': must be a time, such as 7d, or 0", args.value))?;
    let keep = Some(keep).filter(|keep| !keep.is_zero());
    block_on(async { Ok(image::set_trash_keeps(&pool(context, &args.name).await?, keep).await?) })
}

fn parse(key: &str, value: &str) -> anyhow::Result<PoolSetting> {
    let wanted = |what: &str| anyhow!("invalid {key} '{value}': must be {what}");
    let copies = || value.parse::<u8>().map_err(|_| wanted("a number of copies, such as 3"));
    let switch = || value.parse::<bool>().map_err(|_| wanted("true or false"));
    Ok(match key {
        "size" => PoolSetting::Size(copies()?),
        "min_size" => PoolSetting::MinSize(copies()?),
        "pg_num" => PoolSetting::PgNum(value.parse().map_err(|_| wanted("a number, such as 32"))?),
        "rule" | "crush_rule" => PoolSetting::Rule(value.to_owned()),
        "application" => PoolSetting::Application(value.to_owned()),
        "quota_bytes" => PoolSetting::QuotaBytes(
            text::parse_size(value).map_err(|_| wanted("a size, such as 10GiB, or 0"))?,
        ),
        "quota_objects" => PoolSetting::QuotaObjects(value.parse().map_err(|_| wanted("a number, or 0"))?),
        "autoscale" => PoolSetting::Autoscale(switch()?),
        "name" => PoolSetting::Name(value.to_owned()),
        flag => match flag.parse::<PoolFlag>() {
            Ok(flag) => PoolSetting::Flag(flag, switch()?),
            Err(_) => anyhow::bail!("unknown setting '{key}'; `cairn pool set --help` lists them"),
        },
    })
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
