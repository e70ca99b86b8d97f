//! `cairn daemon`: runs one daemon in this process. `cairn up` and service managers call it.

mod inherited;
pub mod log;
mod mgr;
mod mon;
mod osd;

pub use cairn_admin::stopping;

use anyhow::{Context, bail};
use cairn_agent::{iscsi, schedules, web};
use cairn_conf::{DaemonConf, PidFile, Role};
use cairn_mon_client::Monitors;
use cairn_node::follow;
use std::path::PathBuf;

/// Run one daemon in the foreground
#[derive(clap::Args)]
pub struct Args {
    /// Kind of daemon
    kind: Kind,
    /// Directory of the daemon, with its daemon.toml
    #[arg(long)]
    dir: PathBuf,
    /// Stop when the process with this id ends
    #[arg(long, value_name = "PID")]
    follow: Option<i32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Kind {
    /// Monitor
    Mon,
    /// OSD
    Osd,
    /// Manager
    Mgr,
}

/// The monitors' addresses. They are read again from the configuration file if it changes.
fn monitors(conf: &DaemonConf) -> Monitors {
    let path = conf.path.clone();
    Monitors::new(conf.monitors.clone(), move || Some(DaemonConf::load(&path).ok()?.monitors))
}

/// Runs the daemon until it is asked to stop.
pub fn run(args: &Args) -> anyhow::Result<()> {
    // Must come first: everything opened later belongs to this process.
    let closed = inherited::close_all();
    log::start();
    if let Err(error) = closed {
        tracing::warn!(%error, "cannot close inherited files");
    }
    if matches!(args.kind, Kind::Mon)
        && let Err(error) = mon::raise_priority()
    {
        tracing::info!(%error, "cannot raise the scheduling priority, so busy processors may cause elections");
    }
    if let Some(pid) = args.follow {
        follow(pid)?;
    }
    match cairn_net::raise_open_files() {
        Ok(most) => tracing::info!(most, "limit of open files"),
        Err(error) => tracing::warn!(%error, "cannot raise the limit of open files"),
    }
    let conf = DaemonConf::load(&args.dir.join("daemon.toml"))?;
    crate::version::act_as(conf.name.kind().as_str());
    if let Some(cluster) = std::path::absolute(&args.dir)?.parent() {
        cairn_migrate::detect::refuse(&cairn_conf::Layout::new(cluster))?;
    }
    let identity = conf.load_identity()?;
    conf.identity.clone().follow(&identity);
    // The pid file is locked until the process ends.
    let _pid_file =
        conf.pid_file.as_ref().map(|path| PidFile::take(path, &conf.name.to_string())).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    cairn_net::block_on(&runtime, async {
        let stop = stopping::asked_to()?;
        tracing::info!(name = %conf.name, listen = %conf.listen, version = crate::version::build(), "starting");
        match (args.kind, &conf.role) {
            (Kind::Mon, Role::Mon(own)) => mon::run(&conf, own, identity, stop).await?,
            (Kind::Osd, Role::Osd(own)) => osd::run(&conf, own, identity, stop).await?,
            (Kind::Mgr, Role::Mgr(own)) => {
                let calls = schedules::start(&conf)?;
                web::start(&conf, own)?;
                let gateway = iscsi::start(&conf)?;
                let ran = mgr::run(&conf, own, identity, calls, stop).await;
                gateway.stop().await;
                ran?;
            }
            _ => bail!("{} is the configuration of another daemon, {}", conf.path.display(), conf.name),
        }
        tracing::info!("stopped");
        Ok(())
    })
}
