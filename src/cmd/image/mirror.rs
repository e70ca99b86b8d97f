//! `cairn image promote` and `demote`: which of two clusters uses an image.

use super::ImageName;
use crate::cmd::pool_client::pool;
use crate::cmd::progress::spinner;
use crate::cmd::schedule::{path, read};
use crate::cmd::session::{Session, block_on, now_ms};
use crate::cmd::{Context, print_line};
use cairn_client::Pool;
use cairn_client::image::{self, Mirror, Standing};
use cairn_mon_api::schedules::{Schedule, snapshot_time};
use cairn_mon_api::{Query, Request, ScheduleCommand};
use cairn_types::{ShellWord, Timestamp};
use serde_json::json;
use std::time::Duration;

/// Time between two looks at whether the last changes have arrived.
const INTERVAL: Duration = Duration::from_millis(300);

/// Make a copy from another cluster the image that is used
///
/// First use `cairn image demote` in the other cluster, so that nothing is lost.
#[derive(clap::Args)]
pub struct Promote {
    /// Pool and name of the copy, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// The other cluster is lost: go back to the newest snapshot that has arrived
    #[arg(long)]
    force: bool,
}

/// Make an image a copy that follows the one in another cluster
///
/// The image must not be in use. If a schedule sends it to the other cluster, the command waits until the last changes
/// are there.
#[derive(clap::Args)]
pub struct Demote {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

fn new_line() -> u32 {
    cairn_net::random_u64() as u32
}

pub fn promote(context: &Context, Promote { name, force }: &Promote) -> anyhow::Result<()> {
    let head = block_on(async {
        Ok(image::promote(&pool(context, &name.pool).await?, &name.image, *force, new_line()).await?)
    })?;
    let line = format!("{name} can be used now. It is as it was at snapshot {head}.");
    print_line(context.format, &line, &json!({"pool": name.pool, "name": name.image, "snapshot": head}))
}

pub fn demote(context: &Context, Demote { name }: &Demote) -> anyhow::Result<()> {
    let (snap, outcome) = block_on(async {
        let pool = pool(context, &name.pool).await?;
        let Standing { line, .. } = image::standing(&pool, &name.image).await?;
        let line = line.unwrap_or_else(new_line);
        let snap = image::demote(&pool, &name.image, Timestamp(now_ms()), line).await?;
        Ok((snap.clone(), follow(&context.session().await?, &pool, name, &snap).await?))
    })?;
    let line = format!("{name} is a copy now. Its last state is snapshot {snap}. {outcome}");
    print_line(context.format, &line, &json!({"pool": name.pool, "name": name.image, "snapshot": snap}))
}

/// Waits until the last state is in the other cluster, or is not to be sent any more. Returns what to do next.
async fn follow(session: &Session, pool: &Pool, name: &ImageName, snap: &str) -> anyhow::Result<String> {
    let image = path(name);
    let schedule = async || anyhow::Ok(read(session, Query::Schedules).await?.schedules.get(&image).cloned());
    let Some(Schedule { copy: Some(copy), .. }) = schedule().await? else {
        return Ok("No schedule sends it to another cluster.".to_owned());
    };
    session.mon.change(Request::Schedule(ScheduleCommand::Run { image: image.clone() })).await?;
    let progress = spinner();
    progress.set_message(format!("sending the last changes to {}", copy.to));
    let outcome = loop {
        progress.tick();
        tokio::time::sleep(INTERVAL).await;
        let Some(Schedule { copy: Some(copy), failure, .. }) = schedule().await? else {
            break "Its schedule has ended.".to_owned();
        };
        if copy.newest == snapshot_time(snap) {
            let there = ShellWord(&format!("{}/{}", copy.to.pool, name.image)).to_string();
            break format!("{} has it: next, `cairn image promote {there}` there.", copy.to.peer);
        }
        match image::standing(pool, &name.image).await?.mirror {
            Some(Mirror { source, .. }) if source.is_empty() => {}
            Some(Mirror { source, .. }) => break format!("It follows {source}."),
            None => break "It was promoted again meanwhile.".to_owned(),
        }
        // A run that began before may fail once.
        if let Some(failure) = copy.failure.or(failure.filter(|failure| failure.tries > 1)) {
            break format!("It is not in {} yet: {}.", copy.to.peer, failure.why);
        }
    };
    progress.finish_and_clear();
    Ok(outcome)
}
