//! `cairn dev` for a whole local node.

use super::{Act, Command};
use crate::cmd::daemon::stopping::asked_to;
use crate::cmd::session::{Session, block_on};
use anyhow::{Context, ensure};
use cairn_conf::{ClientConf, Layout, running};
use cairn_machine::{dir_option, nodes};
use cairn_node::node_pid_file;
use rustix::process::Signal;

/// Does a command to the agent and the VMs, and `on_osd` to the OSDs. Returns the new state and the agent's process id.
pub fn act(
    cluster: &Layout,
    name: &str,
    command: &Command,
    on_osd: Act,
) -> anyhow::Result<(&'static str, i32)> {
    ensure!(nodes::is_of_up(cluster), "only a cluster of `cairn up` has local nodes: name a daemon instead");
    let (node, starts) = (Layout::new(cluster.dir().join(name)), matches!(command, Command::Start(_)));
    if starts {
        block_on(async {
            let session = Session::start(&ClientConf::load(&cluster.client_conf())?).await?;
            nodes::start(&session, cluster, name, nodes::foreground(cluster)?).await
        })?;
    }
    let agent = running(&node_pid_file(&node))?.with_context(|| {
        format!("{name} is not running; start it with `cairn dev start {name}{}`", dir_option(cluster.dir()))
    })?;
    let signal = |signal, state| {
        nodes::signal_vms(&node, signal);
        agent.signal(signal).map(|()| state)
    };
    let state = match command {
        Command::Start(_) => "running",
        Command::Stop(_) => {
            block_on(async { nodes::stop(std::slice::from_ref(&node), asked_to()?).await })?;
            "stopped"
        }
        Command::Kill(_) => nodes::kill(&node).map(|()| "killed")?,
        Command::Pause(_) => signal(Signal::STOP, "paused")?,
        Command::Resume(_) => signal(Signal::CONT, "resumed")?,
    };
    for osd in nodes::osds(cluster, name)? {
        if running(&cluster.pid_file(&osd))?.is_none() == starts {
            on_osd(cluster, &osd)?;
        }
    }
    Ok((state, agent.pid))
}
