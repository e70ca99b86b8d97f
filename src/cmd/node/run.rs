//! `cairn node run`.

use crate::cmd::daemon::log;
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use anyhow::Context as _;
use cairn_agent::member::{self, RunningVms};
use cairn_conf::Layout;
use cairn_machine::DEFAULT_DIR;
use cairn_node::reload::Reload;
use cairn_node::{End, Service, systemd};
use serde_json::json;
use std::path::PathBuf;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Run the node agent, which supervises this machine's monitor, mgr and OSDs
///
/// Starts them, and starts each one again that ends: at once the first time, then after growing pauses. Daemons that
/// run already are taken over. Ctrl-C and SIGTERM stop them all. SIGHUP ends only this agent, for an update: the daemons
/// run on. With CAIRN_ON_HANGUP=exec, as in the service, the installed program takes its place at once.
///
/// VMs leave a machine that is stopped: they are shut down and started elsewhere before the daemons stop. A second signal
/// does not wait for that.
#[derive(clap::Args)]
pub struct Args {
    /// Directory of this machine's daemons
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
    /// Stop when the process with this id ends
    #[arg(long, hide = true)]
    follow: Option<i32>,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    let line = format!("Keeping the daemons of {} running. Ctrl-C stops them.", layout.dir().display());
    let document = json!({"dir": layout.dir(), "pid": std::process::id()});
    args.follow.map(cairn_node::follow).transpose()?;
    block_on(async {
        cairn_migrate::running::leave_to_old_agent(&layout).await?;
        serve(&layout, || print_line(context.format, &line, &document)).await
    })
}

/// Runs the node agent until this process is asked to end. Calls `begun` when it has taken its place.
pub async fn serve(layout: &Layout, begun: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    log::start();
    crate::version::act_as(cairn_types::Build::AGENT);
    let signals = Signals::listen()?;
    let reload = Reload::prepare(layout.dir());
    if layout.local_cluster().is_none() {
        tokio::task::spawn_blocking(systemd::update_unit);
    }
    let service = Service::start(layout).await?;
    begun()?;
    let vms = member::start(layout)?;
    let end = async {
        let how = end(signals, vms, reload).await;
        if how == End::StopDaemons && layout.local_cluster().is_some() {
            // No machine is switched off that would end them.
            cairn_machine::nodes::signal_vms(layout, rustix::process::Signal::KILL);
        }
        how
    };
    Ok(service.run(end).await?)
}

/// The signals that end the agent.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn listen() -> anyhow::Result<Self> {
        let listen = |kind, name| signal(kind).with_context(|| format!("cannot listen for {name}"));
        Ok(Signals {
            terminate: listen(SignalKind::terminate(), "SIGTERM")?,
            interrupt: listen(SignalKind::interrupt(), "SIGINT")?,
            hangup: listen(SignalKind::hangup(), "SIGHUP")?,
        })
    }

    async fn next(&mut self) -> End {
        tokio::select! {
            _ = self.terminate.recv() => End::StopDaemons,
            _ = self.interrupt.recv() => End::StopDaemons,
            _ = self.hangup.recv() => End::LeaveDaemons,
        }
    }
}

/// Completes when the agent is to end. VMs leave the machine before its daemons are stopped.
async fn end(mut signals: Signals, vms: RunningVms, reload: Option<Reload>) -> End {
    match signals.next().await {
        End::LeaveDaemons => {
            if let Some(reload) = reload {
                reload.exec();
            }
            End::LeaveDaemons
        }
        End::StopDaemons => tokio::select! {
            () = systemd::without_timeout(vms.leave()) => End::StopDaemons,
            how = signals.next() => how,
        },
    }
}
