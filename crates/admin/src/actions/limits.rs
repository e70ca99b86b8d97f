//! Limits of the operations and bytes per second of images.

use super::prelude::*;
use crate::document::load::{self, Limit};
use crate::name::ImageName;
use cairn_client::Pool;
use cairn_client::image::{self, LIMITS};
use cairn_mon_api::ceph::CephCommand;
use std::collections::BTreeMap;

outputs! {
    /// An image or a pool, with the limits that are in force.
    Limited { name: String, limits: Vec<Limit> }
}

/// The limits to change. 0 is no limit.
#[derive(clap::Args)]
struct Changes {
    /// Reads and writes per second; 0 for no limit
    #[arg(long, value_name = "NUMBER")]
    iops: Option<u64>,
    /// Reads per second
    #[arg(long, value_name = "NUMBER")]
    read_iops: Option<u64>,
    /// Writes per second
    #[arg(long, value_name = "NUMBER")]
    write_iops: Option<u64>,
    /// Bytes read and written per second, such as 100MiB
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    bps: Option<u64>,
    /// Bytes read per second
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    read_bps: Option<u64>,
    /// Bytes written per second
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    write_bps: Option<u64>,
    /// Remove all other limits and bursts that are set here
    #[arg(long)]
    clear: bool,
}

/// The lowest limit of bytes per second. Below it, one request of a guest takes longer than the guest waits.
const BPS_MIN: u64 = 64 << 10;

impl Changes {
    fn given(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let values = [self.iops, self.read_iops, self.write_iops, self.bps, self.read_bps, self.write_bps];
        LIMITS.into_iter().zip(values).filter_map(|(name, value)| Some((name, value?)))
    }

    fn is_empty(&self) -> bool {
        !self.clear && self.given().next().is_none()
    }

    fn check(&self) -> anyhow::Result<()> {
        match self.given().find(|(name, value)| name.ends_with("bps") && (1..BPS_MIN).contains(value)) {
            Some((_, value)) => Err(invalid(format!(
                "a limit of {value} bytes per second would stall guests: give at least 64KiB, such as {value}MiB"
            ))),
            None => Ok(()),
        }
    }

    async fn apply(&self, pool: &Pool, id: Option<&str>, name: String) -> anyhow::Result<Done<Limited>> {
        if !self.is_empty() {
            let known = if self.clear { image::limits(pool, id).await? } else { Default::default() };
            let mut changes: BTreeMap<_, _> = known.into_keys().map(|name| (name, None)).collect();
            changes.extend(self.given().map(|(name, value)| (format!("{name}_limit"), Some(value))));
            image::set_limits(pool, id, &changes).await?;
        }
        let limits = load::limits(pool, id).await?;
        let words = limits.iter().filter(|limit| limit.value > 0).map(|Limit { name, value, source }| {
            let is_rate = name.contains("bps") && !name.ends_with("seconds");
            let value = if is_rate { format!("{}/s", text::size(*value)) } else { value.to_string() };
            let source = if id.is_some() && *source == "pool" { " (from its pool)" } else { "" };
            format!("{} {value}{source}", name.trim_end_matches("_limit").replace('_', "-"))
        });
        let (words, whose) =
            (Vec::from_iter(words), if id.is_some() { "Image" } else { "Each image of pool" });
        let text = match words[..] {
            [] if id.is_none() => format!("Pool {name} sets no limits."),
            [] => format!("Image {name} has no limits."),
            _ => format!("{whose} {name} is limited to: {}.", words.join(", ")),
        };
        done(text, Limited { name, limits })
    }
}

/// Show or change the limits of an image's operations and bytes per second
///
/// They override those of its pool one by one. Running clients follow within seconds. Linux's own client ignores limits.
#[derive(clap::Args)]
pub struct OfImage {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    #[command(flatten)]
    changes: Changes,
}

impl Action for OfImage {
    const COMMAND: &str = "image limit";
    const RIGHT: &str = POOLS;
    type Output = Limited;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    fn only_shows(&self) -> bool {
        self.changes.is_empty()
    }

    fn check(&self) -> anyhow::Result<()> {
        self.changes.check()
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let pool = admin.pool(&self.name.pool).await?;
        let id = image::id_of(&pool, &self.name.image).await?;
        self.changes.apply(&pool, Some(&id), self.name.to_string()).await
    }
}

/// Show or change the limits that apply to each image of a pool
///
/// Running clients follow within seconds. Linux's own client ignores limits.
#[derive(clap::Args)]
pub struct OfPool {
    /// Name of the pool
    name: String,
    #[command(flatten)]
    changes: Changes,
}

impl Action for OfPool {
    const COMMAND: &str = "pool limit";
    const RIGHT: &str = POOLS;
    type Output = Limited;

    fn subject(&self) -> Option<String> {
        Some(self.name.clone())
    }

    fn only_shows(&self) -> bool {
        self.changes.is_empty()
    }

    fn check(&self) -> anyhow::Result<()> {
        if self.name.contains('/') {
            return Err(invalid(
                "a namespace has no limits of its own: name its pool, or use `cairn image limit`",
            ));
        }
        self.changes.check()
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let done = self.changes.apply(&admin.pool(&self.name).await?, None, self.name.clone()).await?;
        if !self.changes.is_empty() {
            admin.change(Request::Ceph(CephCommand::RefreshPoolSettings)).await?;
        }
        Ok(done)
    }
}
