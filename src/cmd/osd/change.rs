//! `cairn osd out`, `in`, `down`, `destroy`, `lost`, `reweight`, `set` and `unset`.

use super::{parse_osd, parse_share};
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use cairn_mon_api::{ClusterCommand, OsdCommand, Request};
use cairn_types::{OsdFlag, OsdId, Weight};
use serde_json::json;

/// Some OSDs.
#[derive(clap::Args)]
pub struct Several {
    /// Their numbers, as 3 or osd.3
    #[arg(required = true, value_name = "OSD", value_parser = parse_osd)]
    pub osds: Vec<OsdId>,
}

/// Give up an OSD's store for good, and keep its number and place for a new one
///
/// The OSD must be stopped. What only it has is lost.
#[derive(clap::Args)]
pub struct Destroy {
    /// Its number, as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// It is understood that the data on it is gone for good
    #[arg(long)]
    yes: bool,
}

/// Say that the data of an OSD that is down will not come back
///
/// Placement groups that wait for it go on without it. Writes that only it has are lost.
#[derive(clap::Args)]
pub struct Lost {
    /// Its number, as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// It is understood that writes only this OSD has are gone for good
    #[arg(long)]
    yes: bool,
}

/// A switch of the cluster
#[derive(clap::Args)]
pub struct Flag {
    /// pause: clients neither read nor write. noout: OSDs that are down stay in. nodown: failure reports do not mark OSDs
    /// down. noup: OSDs that start are not marked up. noin: OSDs that come back are not marked in. nobackfill: no backfill
    /// starts. norebalance: no backfill starts of groups that have all their copies. norecover: only objects that clients ask for are
    /// recovered by log
    #[arg(value_parser = parse_flag)]
    flag: OsdFlag,
}

/// Flags that an operator can set. The monitors set the others, or they belong to features that this version
/// does not have.
const FLAGS: [OsdFlag; 9] = [
    OsdFlag::Pause,
    OsdFlag::NoOut,
    OsdFlag::NoDown,
    OsdFlag::NoUp,
    OsdFlag::NoIn,
    OsdFlag::NoBackfill,
    OsdFlag::NoRebalance,
    OsdFlag::NoRecover,
    OsdFlag::NoScrub,
];

fn parse_flag(text: &str) -> Result<OsdFlag, String> {
    FLAGS.into_iter().find(|flag| flag.as_str() == text).ok_or_else(|| {
        let names = FLAGS.map(OsdFlag::as_str).join(", ");
        format!("there is no flag '{text}' to set: there are {names}")
    })
}

/// Give an OSD a share of the data that its CRUSH weight stands for
#[derive(clap::Args)]
pub struct Reweight {
    /// Its number, as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// From 0 (nothing, which is out) to 1 (all)
    #[arg(value_parser = parse_share)]
    share: Weight,
}

pub fn out(context: &Context, args: &Several) -> anyhow::Result<()> {
    several(context, args, "out", |osds| OsdCommand::Out { osds })
}

pub fn take_in(context: &Context, args: &Several) -> anyhow::Result<()> {
    several(context, args, "in", |osds| OsdCommand::In { osds })
}

pub fn down(context: &Context, args: &Several) -> anyhow::Result<()> {
    several(context, args, "marked down", |osds| OsdCommand::Down { osds })
}

pub fn destroy(context: &Context, args: &Destroy) -> anyhow::Result<()> {
    let osd = args.osd;
    if !args.yes {
        anyhow::bail!("destroying {osd} gives up its data for good: say --yes if that is meant");
    }
    change(context, OsdCommand::Destroy { osd, confirmed: true })?;
    let line = format!("{osd} is destroyed; its number waits for a new store.");
    print_line(context.format, &line, &json!({"osds": [osd], "state": "destroyed"}))
}

pub fn lost(context: &Context, args: &Lost) -> anyhow::Result<()> {
    let osd = args.osd;
    if !args.yes {
        anyhow::bail!("writes that only {osd} has would be lost for good: say --yes if that is meant");
    }
    change(context, OsdCommand::Lost { osd, confirmed: true })?;
    let line = format!("{osd} is given up as lost; nothing waits for its data any more.");
    print_line(context.format, &line, &json!({"osds": [osd], "state": "lost"}))
}

pub fn set(context: &Context, args: &Flag, on: bool) -> anyhow::Result<()> {
    let flag = args.flag;
    block_on(async {
        let request = Request::Cluster(ClusterCommand::Flag { flag, on });
        context.session().await?.mon.change(request).await?;
        Ok(())
    })?;
    let line = match on {
        true => format!("Flag {flag} is set; `cairn osd unset {flag}` clears it."),
        false => format!("Flag {flag} is cleared."),
    };
    print_line(context.format, &line, &json!({"flag": flag.as_str(), "set": on}))
}

pub fn reweight(context: &Context, args: &Reweight) -> anyhow::Result<()> {
    let (osd, weight) = (args.osd, args.share);
    change(context, OsdCommand::Reweight { osd, weight })?;
    let line = format!("{osd} has reweight {weight}.");
    print_line(context.format, &line, &json!({"osds": [osd], "reweight": weight.as_f64()}))
}

fn several(
    context: &Context,
    args: &Several,
    state: &str,
    command: impl FnOnce(Vec<OsdId>) -> OsdCommand,
) -> anyhow::Result<()> {
    change(context, command(args.osds.clone()))?;
    let names = args.osds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let verb = if args.osds.len() == 1 { "is" } else { "are" };
    print_line(
        context.format,
        &format!("{names} {verb} {state}."),
        &json!({"osds": args.osds, "state": state}),
    )
}

fn change(context: &Context, command: OsdCommand) -> anyhow::Result<()> {
    block_on(async {
        context.session().await?.mon.change(Request::Osd(command)).await?;
        Ok(())
    })
}
