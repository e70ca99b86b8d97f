//! Which of two clusters uses an image.

use super::prelude::*;
use super::snap::Snap;
use super::target::Target;
use crate::dependants::{Operation, if_allowed, schedules};
use crate::name::ImageName;
use crate::vm::Found;
use crate::vm::demotions::Demotion;
use cairn_client::image::{self, Mirror, Standing};
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::schedules::{Schedule, snapshot_time};
use cairn_mon_api::{Query, ScheduleCommand};
use cairn_types::{ShellWord, Timestamp};

/// Time between two looks at whether the last changes have arrived.
const INTERVAL: Duration = Duration::from_millis(300);

outputs! {
    /// An image that is a copy now. `arrived` says whether the other cluster has its last state.
    Demoted { pool: String, name: String, snapshot: String, arrived: bool }
}

fn new_line() -> u32 {
    cairn_net::random_u64() as u32
}

/// Promote a mirrored image to primary (failover)
///
/// First use `cairn image demote` in the other cluster, so that nothing is lost.
#[derive(clap::Args)]
pub struct Promote {
    /// Pool and name of the mirror, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Promote without the other cluster: roll back to the newest snapshot that has arrived
    #[arg(long)]
    force: bool,
}

impl Action for Promote {
    const COMMAND: &str = "image promote";
    const RIGHT: &str = POOLS;
    type Output = Snap;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, target) = (&self.name, Target::find(admin, &self.name).await?);
        for vm in target.vms() {
            // The VM's own promotion would undo what is written until then.
            if if_allowed(admin.mon().vm(&vm).await)?.is_some_and(|it| it.hardware.hold == Some(Hold::Mirror))
            {
                bail!("cannot promote image {name} alone: {}", Hold::Mirror.explain(&vm));
            }
        }
        let mirror = image::standing(&target.pool, &name.image).await?.mirror;
        let mut is_told = true;
        if let Some(Mirror { head, .. }) = mirror.filter(|it| self.force && it.source.is_empty()) {
            let found = Found { pool: target.pool.clone(), name: name.image.clone(), id: target.id.clone() };
            is_told = Demotion { vm: None, images: &[found], last: &head }.cancel(admin).await?;
        }
        let snapshot = image::promote(&target.pool, &name.image, self.force, new_line()).await?;
        if let Some((path, _)) = target.schedule().filter(|_| !is_told) {
            // The image is promoted either way.
            let _ = admin.change(Request::Schedule(ScheduleCommand::Run { image: path.clone() })).await;
        }
        let text = format!("{name} can be used now. It is as it was at snapshot {snapshot}.");
        done(text, Snap { pool: name.pool.clone(), name: name.image.clone(), snapshot })
    }
}

/// Demote an image to a mirror of the one in another cluster
///
/// The image must not be in use. If a schedule sends it to the other cluster, the command waits until the last changes
/// are there, and fails if they are not. It can be repeated.
#[derive(clap::Args)]
pub struct Demote {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Timeout for sending the last changes
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "1h")]
    timeout: Duration,
}

impl Action for Demote {
    const COMMAND: &str = "image demote";
    const RIGHT: &str = POOLS;
    type Output = Demoted;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, target) = (&self.name, Target::find(admin, &self.name).await?);
        let snapshot = match image::standing(&target.pool, &name.image).await? {
            // An earlier call got this far.
            Standing { mirror: Some(Mirror { source, head, .. }), .. } if source.is_empty() => head,
            Standing { line, .. } => {
                target.guard(Operation::Freeze, "demote").check().await?;
                let demoted = image::demote(
                    &target.pool,
                    &name.image,
                    Timestamp(now_ms()),
                    line.unwrap_or_else(new_line),
                );
                target.explain(demoted.await).await?
            }
        };
        let followed = follow(admin, &target, &snapshot, self.timeout).await;
        let (arrived, next) = followed.with_context(|| {
            format!(
                "{name} is a mirror now, but its last changes have not arrived (`{}` waits again)",
                admin.command()
            )
        })?;
        let text = format!("{name} is a mirror now. Its last state is snapshot {snapshot}. {next}");
        done(text, Demoted { pool: name.pool.clone(), name: name.image.clone(), snapshot, arrived })
    }
}

/// Waits until the last state is in the other cluster, or is not to be sent. Returns which, and what to do next.
async fn follow(
    admin: &Admin,
    target: &Target<'_>,
    snap: &str,
    timeout: Duration,
) -> anyhow::Result<(bool, String)> {
    let Some((path, Schedule { copy: Some(copy), .. })) = target.schedule() else {
        return Ok((false, "No schedule sends it to another cluster.".to_owned()));
    };
    admin.change(Request::Schedule(ScheduleCommand::Run { image: path.clone() })).await?;
    let (progress, since) = (progress::spinner(), Instant::now());
    while since.elapsed() < timeout {
        progress.set_message(format!("sending the last changes to {}", copy.to));
        sleep(INTERVAL).await;
        let map = schedules(admin.mon(), Query::Schedules).await?;
        let Some(Schedule { copy: Some(copy), failure, .. }) = map.schedules.get(path).cloned() else {
            bail!("its schedule has ended");
        };
        if copy.newest == snapshot_time(snap) {
            let there = ShellWord(&format!("{}/{}", copy.to.pool, target.name.image)).to_string();
            return Ok((
                true,
                format!("{} has it: next, `cairn image promote {there}` there.", copy.to.peer),
            ));
        }
        match image::standing(&target.pool, &target.name.image).await?.mirror {
            Some(Mirror { source, .. }) if source.is_empty() => {}
            Some(Mirror { source, .. }) => return Ok((false, format!("It follows {source}."))),
            None => bail!("it was promoted again meanwhile"),
        }
        // A run that began before may fail once.
        match copy.failure.or(failure.filter(|failure| failure.tries > 1)) {
            Some(failure) if is_given_up(&failure.why) => {
                return Ok((false, format!("It is not sent: {}.", failure.why)));
            }
            Some(failure) => bail!("it is not in {} yet: {}", copy.to.peer, failure.why),
            None => {}
        }
    }
    bail!("they are still being sent after {}", text::time_in_words(timeout))
}

/// Whether the other cluster uses the image, so that demoting this one gives its changes up. Monitors keep only the text.
fn is_given_up(why: &str) -> bool {
    let error = image::ImageError::GivenUp { image: "\0".to_owned(), since: String::new() }.to_string();
    error.split_once('\0').is_some_and(|(start, _)| why.starts_with(start))
}
