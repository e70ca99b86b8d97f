//! States and weights of OSDs, the cluster's flags, and the blocklist.

use super::prelude::*;
use cairn_mon_api::timing::BLOCKLIST_DEFAULT_MS;
use cairn_mon_api::{ClusterCommand, OsdCommand};
use cairn_types::{EntityKind, EntityName, Fenced, OsdFlag, OsdId, Weight};

outputs! {
    /// OSDs with their new state.
    Marked { osds: Vec<i32>, state: String }
    /// An OSD with its new share.
    Reweighted { osds: Vec<i32>, reweight: f64 }
    /// A flag of the cluster.
    Flagged { flag: String, set: bool }
    /// A fenced client.
    Blocked { who: String, for_ms: u64 }
}

/// Parses `3` or `osd.3`.
pub fn parse_osd(text: &str) -> Result<OsdId, String> {
    let id = text.strip_prefix("osd.").unwrap_or(text);
    let name = EntityName::new(EntityKind::Osd, id).ok();
    name.and_then(|name| name.osd_id())
        .ok_or_else(|| format!("invalid OSD '{text}': write its number, as 3 or osd.3"))
}

/// Parses a weight from 0 to 1.
fn parse_share(text: &str) -> Result<Weight, String> {
    let share = text.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share));
    let share = share.ok_or_else(|| format!("invalid weight '{text}': must be 0 to 1, such as 0.8"))?;
    Ok(Weight((share * f64::from(Weight::ONE.0)).round() as u32))
}

async fn mark(
    admin: &Admin,
    osds: &[OsdId],
    state: &str,
    command: OsdCommand,
) -> anyhow::Result<Done<Marked>> {
    admin.change(Request::Osd(command)).await?;
    let names = osds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let verb = if osds.len() == 1 { "is" } else { "are" };
    done(
        format!("{names} {verb} {state}."),
        Marked { osds: osds.iter().map(|osd| osd.0).collect(), state: state.to_owned() },
    )
}

/// Mark OSDs out, which drains their data to other OSDs
#[derive(clap::Args)]
pub struct Out {
    /// OSD ids, such as 3 or osd.3
    #[arg(required = true, value_name = "OSD", value_parser = parse_osd)]
    osds: Vec<OsdId>,
}

impl Action for Out {
    const COMMAND: &str = "osd out";
    const RIGHT: &str = OSDS;
    type Output = Marked;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let map = admin.mon().osd_map().await?;
        // The change must not depend on statistics, nor on the right to read them.
        let digest = admin.mon().digest().await.ok().flatten().unwrap_or_default();
        let forecast = crate::forecast::Forecast::without(&map, &digest, &self.osds)?;
        let mut marked = mark(admin, &self.osds, "out", OsdCommand::Out { osds: self.osds.clone() }).await?;
        if forecast.moved_bytes > 0 || !forecast.warnings.is_empty() {
            marked.text.extend(forecast.sentences().iter().map(|sentence| format!("\n{sentence}")));
        }
        Ok(marked)
    }
}

/// Mark OSDs in, so that they receive data again
#[derive(clap::Args)]
pub struct In {
    /// OSD ids, such as 3 or osd.3
    #[arg(required = true, value_name = "OSD", value_parser = parse_osd)]
    osds: Vec<OsdId>,
}

impl Action for In {
    const COMMAND: &str = "osd in";
    const RIGHT: &str = OSDS;
    type Output = Marked;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        mark(admin, &self.osds, "in", OsdCommand::In { osds: self.osds.clone() }).await
    }
}

/// Mark OSDs down; a running OSD rejoins at once
#[derive(clap::Args)]
pub struct Down {
    /// OSD ids, such as 3 or osd.3
    #[arg(required = true, value_name = "OSD", value_parser = parse_osd)]
    osds: Vec<OsdId>,
}

impl Action for Down {
    const COMMAND: &str = "osd down";
    const RIGHT: &str = OSDS;
    type Output = Marked;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        mark(admin, &self.osds, "marked down", OsdCommand::Down { osds: self.osds.clone() }).await
    }
}

/// Destroy an OSD permanently; its id and CRUSH position are kept for a replacement
///
/// The OSD must be stopped. Data without another replica is lost. The key on an encrypted disk is erased.
#[derive(clap::Args)]
pub struct Destroy {
    /// OSD id, such as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// Confirm that its data is lost permanently
    #[arg(long)]
    yes: bool,
    /// Go on even if it has the last replica of placement groups
    #[arg(long)]
    force: bool,
}

impl Action for Destroy {
    const COMMAND: &str = "osd destroy";
    const RIGHT: &str = OSDS;
    type Output = Marked;

    fn check(&self) -> anyhow::Result<()> {
        let osd = self.osd;
        if !self.yes {
            return Err(invalid(format!("destroying {osd} loses its data permanently: confirm with --yes")));
        }
        Ok(())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let osd = self.osd;
        let last = crate::last_replicas::check_final(admin, &[osd], self.force).await?;
        let (keys, map) = (admin.mon().nodes().await?.keys, admin.mon().osd_map().await?);
        let marked = mark(admin, &[osd], "destroyed", OsdCommand::Destroy { osd, confirmed: true }).await?;
        let of_key = super::encryption::erase_key(admin, osd, &keys, &map).await;
        done(format!("{osd} is destroyed; its number waits for a new store.{of_key}{last}"), marked.output)
    }
}

/// Mark a down OSD as permanently lost
///
/// Placement groups no longer wait for it. Those whose newest writes only it has need `cairn pg give-up`.
#[derive(clap::Args)]
pub struct Lost {
    /// OSD id, such as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// Confirm that writes which only this OSD has are lost permanently
    #[arg(long)]
    yes: bool,
    /// Go on even if it has the last replica of placement groups
    #[arg(long)]
    force: bool,
}

impl Action for Lost {
    const COMMAND: &str = "osd lost";
    const RIGHT: &str = OSDS;
    type Output = Marked;

    fn check(&self) -> anyhow::Result<()> {
        let osd = self.osd;
        if !self.yes {
            return Err(invalid(format!(
                "writes that only {osd} has would be lost permanently: confirm with --yes"
            )));
        }
        Ok(())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let osd = self.osd;
        let last = crate::last_replicas::check(admin, &[osd], self.force).await?;
        let marked = mark(admin, &[osd], "lost", OsdCommand::Lost { osd, confirmed: true }).await?;
        done(format!("{osd} is marked lost; nothing waits for its data any more.{last}"), marked.output)
    }
}

/// Set the reweight of an OSD, a factor on its CRUSH weight
#[derive(clap::Args)]
pub struct Reweight {
    /// OSD id, such as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// From 0 (out) to 1 (fully in)
    #[arg(value_parser = parse_share)]
    share: Weight,
}

impl Action for Reweight {
    const COMMAND: &str = "osd reweight";
    const RIGHT: &str = OSDS;
    type Output = Reweighted;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (osd, weight) = (self.osd, self.share);
        admin.change(Request::Osd(OsdCommand::Reweight { osd, weight })).await?;
        done(
            format!("{osd} has reweight {weight}."),
            Reweighted { osds: vec![osd.0], reweight: weight.as_f64() },
        )
    }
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

/// Set a flag of the whole cluster, such as noout
#[derive(clap::Args)]
pub struct Set {
    /// pause: clients neither read nor write. noout: OSDs that are down stay in. nodown: failure reports do not mark OSDs
    /// down. noup: OSDs that start are not marked up. noin: OSDs that come back are not marked in. nobackfill: no backfill
    /// starts. norebalance: no backfill starts of groups that have all their copies. norecover: only objects that clients ask for are
    /// recovered by log. noscrub: no scheduled scrub starts
    #[arg(value_parser = parse_flag)]
    flag: OsdFlag,
}

impl Action for Set {
    const COMMAND: &str = "osd set";
    const RIGHT: &str = OSDS;
    type Output = Flagged;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let flag = self.flag;
        admin.change(Request::Cluster(ClusterCommand::Flag { flag, on: true })).await?;
        done(
            format!("Flag {flag} is set; `cairn osd unset {flag}` clears it."),
            Flagged { flag: flag.to_string(), set: true },
        )
    }
}

/// Clear a flag of the whole cluster
#[derive(clap::Args)]
pub struct Unset {
    /// A flag of `cairn osd set`
    #[arg(value_parser = parse_flag)]
    flag: OsdFlag,
}

impl Action for Unset {
    const COMMAND: &str = "osd unset";
    const RIGHT: &str = OSDS;
    type Output = Flagged;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let flag = self.flag;
        admin.change(Request::Cluster(ClusterCommand::Flag { flag, on: false })).await?;
        done(format!("Flag {flag} is cleared."), Flagged { flag: flag.to_string(), set: false })
    }
}

/// Fence a client: OSDs reject its requests, including those in flight
///
/// A fenced process cannot reconnect, but a restarted one can. OSDs on a fenced host keep running.
#[derive(clap::Args)]
pub struct Block {
    /// session:NUMBER for one client session, host:NAME for every client on a machine, network:192.0.2.0/24 for Ceph's
    /// clients there
    #[arg(value_name = "WHO")]
    who: Fenced,
    /// Time until the entry expires
    #[arg(long = "for", value_name = "TIME", value_parser = text::parse_duration, default_value = "60m")]
    duration: Duration,
}

const _: () = assert!(BLOCKLIST_DEFAULT_MS == 60 * 60_000, "the default of `--for`");

impl Action for Block {
    const COMMAND: &str = "osd blocklist add";
    const RIGHT: &str = OSDS;
    type Output = Blocked;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (who, for_ms) = (&self.who, text::millis(self.duration));
        admin
            .change(Request::Cluster(ClusterCommand::Block { who: who.clone(), addr: None, for_ms }))
            .await?;
        done(
            format!("{who} is fenced for {} s.", for_ms.div_ceil(1000)),
            Blocked { who: who.to_string(), for_ms },
        )
    }
}

/// Remove a client from the blocklist
#[derive(clap::Args)]
pub struct Unblock {
    /// As `cairn osd blocklist ls` shows it
    #[arg(value_name = "WHO")]
    who: Fenced,
}

impl Action for Unblock {
    const COMMAND: &str = "osd blocklist rm";
    const RIGHT: &str = OSDS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(Request::Cluster(ClusterCommand::Unblock { who: self.who.clone() })).await?;
        done(format!("{} is served again.", self.who), Removed { removed: self.who.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_osd_is_named_by_its_number() {
        assert_eq!(parse_osd("3"), Ok(OsdId(3)));
        assert_eq!(parse_osd("osd.0"), Ok(OsdId(0)));
        for bad in ["", "osd.", "-1", "03", "mon.a", "2147483648", "osd.osd.1"] {
            assert!(parse_osd(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_share_is_from_zero_to_one() {
        assert_eq!(parse_share("0"), Ok(Weight::ZERO));
        assert_eq!(parse_share("0.5"), Ok(Weight(0x8000)));
        assert_eq!(parse_share("1"), Ok(Weight::ONE));
        for bad in ["", "-0.1", "1.1", "NaN", "inf", "half"] {
            let says = format!("invalid weight '{bad}': must be 0 to 1, such as 0.8");
            assert_eq!(parse_share(bad), Err(says));
        }
    }
}
