//! `cairn up`: a cluster of real processes on this machine.
//!
//! | behaviour | module |
//! |---|---|
//! | creating the directory of a new cluster | `create` |
//! | starting the daemons, and the one-time set-up of a new cluster | `cairn_machine::bring_up` |
//! | waiting for HEALTH_OK, with a progress line | `cairn_machine::settle` |
//! | watching the daemons until Ctrl-C | `attend` |

mod attend;
mod create;

use super::session::{Session, block_on};
use super::{Context, Format, print, print_json, text, versions};
use anyhow::bail;
use bring_up::Daemons;
use cairn_conf::{ClientConf, Layout, PidFile, running};
use cairn_machine::{DEFAULT_DIR, bring_up, settle};
use cairn_node::authority::renew_here;
use cairn_node::{all_running, node_pid_file, up_pid_file};
use cairn_types::Level;
use cairn_types::{EntityKind, ShellWord};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Start a cluster on this machine and wait until it is healthy
///
/// The first call creates the cluster in --dir: monitors, mgrs and OSDs, each OSD on a CRUSH host of its own,
/// and a pool `vms`. Later calls start it again. In the foreground, Ctrl-C stops it.
#[derive(clap::Args)]
pub struct Args {
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
    /// Monitors of a new cluster, and as many mgrs [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    mons: Option<u8>,
    /// OSDs of a new cluster [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=256))]
    osds: Option<u32>,
    /// Size of each OSD of a new cluster, in a sparse file [default: 10GiB]
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    osd_size: Option<u64>,
    /// Do not encrypt the OSDs of a new cluster
    #[arg(long)]
    no_encryption: bool,
    /// Level of a new cluster, for tests of what an upgrade leaves until it is finished
    #[arg(long, hide = true, value_parser = clap::value_parser!(u8).range(i64::from(Level::OLDEST_RUNNING.0)..=i64::from(Level::NEWEST.0)))]
    level: Option<u8>,
    /// Run the daemons in the background
    #[arg(long)]
    detach: bool,
    /// Start the nodes for VMs before the first `cairn vm create`, as for a new cluster in the foreground
    #[arg(long)]
    nodes: bool,
    /// Time to wait for HEALTH_OK
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "60s")]
    timeout: Duration,
}

/// Starts the cluster, after creating it if it does not exist.
pub fn run(context: &Context, args: &Args) -> anyhow::Result<ExitCode> {
    let layout = Layout::new(&args.dir);
    cairn_migrate::detect::refuse(&layout)?;
    if layout.exists() {
        create::check_same(&layout, args)?
    } else {
        create::create(&layout, args)?
    }
    // The lock keeps a second `cairn up` from starting every daemon twice.
    let own = PidFile::take(&up_pid_file(&layout), "`cairn up` of this directory")?;
    if let Some(agent) = running(&node_pid_file(&layout))? {
        bail!("the node agent (process {}) already runs the daemons of {}", agent.pid, args.dir.display());
    }
    let running = all_running(&layout)?;
    let all = layout.daemons()?;
    if !running.is_empty() && !args.detach {
        let dir = cairn_machine::dir_option(&args.dir);
        let names = running.iter().map(|(name, _)| name.to_string()).collect::<Vec<_>>().join(", ");
        if running.len() == all.len() {
            bail!(
                "the cluster in {} is already running; see `cairn status`, or stop it with `cairn down{dir}`",
                args.dir.display()
            )
        } else {
            bail!(
                "{names} of {} are already running; start the others with `cairn up --detach{dir}`, or stop these with `cairn down{dir}`",
                args.dir.display()
            )
        }
    }
    if running.is_empty() && layout.ca_key().exists() && !layout.node_conf().exists() {
        // The cluster may have been off for so long that no daemon would trust another one.
        renew_here(&layout)?;
    }
    let outcome = block_on(up(context, args, &layout));
    drop(own);
    outcome
}

async fn up(context: &Context, args: &Args, layout: &Layout) -> anyhow::Result<ExitCode> {
    let mut asked_to_stop = Box::pin(super::daemon::stopping::asked_to()?);
    let mut daemons = Daemons::new(layout.clone(), !args.detach)?;
    let brought_up = tokio::select! {
        outcome = bring_up_and_wait(args, layout, &mut daemons) => outcome,
        () = &mut asked_to_stop => Err(anyhow::anyhow!("interrupted before the cluster was up")),
    };
    let up = match brought_up {
        Ok(up) => up,
        Err(error) => {
            // The start failed, so stop the daemons that were started.
            daemons.agent.stop(true).await?;
            return Err(error);
        }
    };
    say(context, args, layout, &up)?;
    if args.detach {
        return Ok(if up.is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    attend::attend(daemons, asked_to_stop).await;
    eprintln!("Stopping.");
    super::down::stop(layout).await?;
    Ok(ExitCode::SUCCESS)
}

/// A cluster that has started.
struct Up {
    conf: ClientConf,
    status: cairn_mon_api::Status,
    is_well: bool,
    took: Duration,
    /// The next step of an upgrade that is not complete.
    upgrade: Option<&'static str>,
}

async fn bring_up_and_wait(args: &Args, layout: &Layout, daemons: &mut Daemons) -> anyhow::Result<Up> {
    let begun = Instant::now();
    let progress = super::progress::spinner();
    let conf = ClientConf::load(&layout.client_conf())?;
    daemons.start(EntityKind::Mon).await?;
    let session = Session::start(&conf).await?;
    settle::wait_for_quorum(&session, daemons, &progress, args.timeout).await?;
    // An existing cluster gets no nodes and keys that nobody has asked for.
    let is_new = session.mon.osd_map().await?.osds.is_empty();
    bring_up::osds_and_mgrs(&session, daemons, args.no_encryption).await?;
    if cairn_machine::nodes::is_of_up(layout)
        && (args.nodes || is_new && !args.detach || !layout.local_nodes().is_empty())
    {
        let started =
            cairn_machine::nodes::start_all(&session, layout, (!args.detach).then(std::process::id)).await;
        if let Err(error) = started {
            super::progress::note(&format!("the storage starts, but VMs may not run: {error:#}"));
        }
    }
    let until = begun + args.timeout;
    let status = settle::wait_until_well(&session, daemons, &progress, until).await?;
    progress.finish_and_clear();
    let is_well = settle::is_settled(&status.health);
    let took = begun.elapsed();
    // The cluster is up, with or without this advice.
    let upgrade = versions::read(&session).await.ok().and_then(|listing| listing.next_step());
    Ok(Up { conf, status, is_well, took, upgrade })
}

/// Prints that the cluster is up and what to do next.
fn say(context: &Context, args: &Args, layout: &Layout, up: &Up) -> anyhow::Result<()> {
    let status = &up.status;
    if context.format == Format::Json {
        let daemons: Vec<_> = all_running(layout)?
            .iter()
            .map(|(name, held)| json!({"name": name.to_string(), "pid": held.pid}))
            .collect();
        return print_json(&json!({
            "dir": args.dir,
            "conf": up.conf.path,
            "fsid": up.conf.fsid,
            "health": status.health.status,
            "seconds": up.took.as_secs_f64(),
            "daemons": daemons,
        }));
    }
    let (mon, osd) = (&status.mon, &status.osd);
    let mut out = format!(
        "Cluster {} is up after {:.1} s: {}, {} of {} up, {}. {}\n",
        status.fsid,
        up.took.as_secs_f64(),
        text::counted(mon.quorum.len() as u64, "monitor"),
        osd.up,
        text::counted(osd.total, "OSD"),
        text::counted(status.pg.total, "placement group"),
        status.health.status,
    );
    for check in status.health.checks.values() {
        out += &format!("  {}\n    next: {}\n", check.summary, check.next_step);
    }
    if let Some(step) = up.upgrade {
        out += &format!("To complete the upgrade, {step}.\n");
    }
    let conf = if args.dir == Path::new(DEFAULT_DIR) {
        String::new()
    } else {
        let path = std::path::absolute(&up.conf.path)?;
        format!("  export CAIRN_CONF={}\n", ShellWord(&path.to_string_lossy()))
    };
    let stop = if !args.detach {
        "Stop it with Ctrl-C.".to_owned()
    } else {
        format!("Stop it with `cairn down{}`.", cairn_machine::dir_option(&args.dir))
    };
    out += &format!(
        "Next:\n{conf}  cairn status\n  cairn ui\n  cairn image create vms/disk1 --size 10GiB\n  \
         cairn nbd serve vms/disk1 --socket disk1.sock\n  cairn vm create web --from debian.qcow2\n{stop}\n"
    );
    print(&out)
}
