//! Local nodes: node agents for the first hosts of `cairn up`, so that VMs run and fail over on one machine.
//!
//! A node is its agent, its VMs and the OSDs of its host. The daemons stay in the cluster's directory.

use anyhow::{Context, ensure};
use cairn_command::session::Session;
use cairn_conf::{
    ClientConf, DaemonConf, LOCAL_NODES, Layout, NodeConf, NodePlan, PidFile, Role, create_node, read_ca,
    running,
};
use cairn_mon_api::{AuthCommand, Request};
use cairn_net::Validity;
use cairn_node::core::KILL_TIMEOUT;
use cairn_node::{node_pid_file, start_agent_following, up_pid_file};
use cairn_types::{EntityName, IpAddrs, Rights};
use cairn_vm::run_dir::RunDir;
use rustix::process::{Pid, Signal, kill_process_group};
use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime};
use tokio::time::sleep;

/// Longest wait for guests to shut down: a little more than an agent waits.
const STOP_TIMEOUT: Duration = Duration::from_secs(160);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether this is the directory of a cluster of `cairn up`.
pub fn is_of_up(layout: &Layout) -> bool {
    layout.ca_key().exists() && !layout.node_conf().exists()
}

/// The `cairn up` with which all processes end, if there is one.
pub fn foreground(cluster: &Layout) -> anyhow::Result<Option<u32>> {
    Ok(running(&up_pid_file(cluster))?.map(|up| up.pid.unsigned_abs()))
}

/// The OSDs of a host.
pub fn osds(cluster: &Layout, host: &str) -> anyhow::Result<Vec<EntityName>> {
    let mut found = Vec::new();
    for name in cluster.daemons()? {
        if let Role::Osd(osd) = DaemonConf::load(&cluster.daemon_conf(&name))?.role
            && osd.location.get("host").is_some_and(|own| own == host)
        {
            found.push(name);
        }
    }
    Ok(found)
}

/// Starts the agents that do not run. A host becomes a node when it has an OSD.
pub async fn start_all(session: &Session, cluster: &Layout, follow: Option<u32>) -> anyhow::Result<()> {
    let known = session.mon.nodes().await?.nodes;
    for name in LOCAL_NODES {
        if known.keys().any(|known| known.as_str() == name) || !osds(cluster, name)?.is_empty() {
            start(session, cluster, name, follow)
                .await
                .with_context(|| format!("cannot start node {name}"))?;
        }
    }
    Ok(())
}

/// Starts the agent of a node unless it runs.
pub async fn start(
    session: &Session,
    cluster: &Layout,
    name: &str,
    follow: Option<u32>,
) -> anyhow::Result<()> {
    let _alone = PidFile::take(&cluster.run_dir().join("nodes.lock"), "a command that starts the nodes")?;
    let node = Layout::new(cluster.dir().join(name));
    if running(&node_pid_file(&node))?.is_some() {
        return Ok(());
    }
    // A VM that has outlived its agent still uses the former key.
    if vms(&node).is_empty() {
        enrol(session, cluster, &node, name).await?;
    }
    session.mon.change(Request::Node(cairn_node::authority::registration(&node)?)).await?;
    Ok(start_agent_following(&node, follow)?)
}

/// Gives a node a new certificate, and a directory if it has none. It may be repeated after an interruption.
async fn enrol(session: &Session, cluster: &Layout, layout: &Layout, name: &str) -> anyhow::Result<()> {
    let index = LOCAL_NODES.iter().position(|known| *known == name).context("it is no local node")?;
    // No two nodes may have the same address, and that of clients is 127.0.0.1.
    let address = IpAddrs::from(IpAddr::from([127, 0, 0, 11 + index as u8]));
    let node = NodeConf {
        name: name.to_owned(),
        address,
        cluster_address: address,
        bind: None,
        authority: address.at(0),
        witness: false,
    };
    let ClientConf { fsid, monitors, .. } = ClientConf::load(&cluster.client_conf())?;
    let name = node.client();
    let known = session.mon.osd_map().await?.auth.get(&name).filter(|known| !known.is_revoked()).cloned();
    ensure!(
        known.as_ref().is_none_or(|known| known.rights == Rights::Machine),
        "a client has its name: revoke it with `cairn auth revoke {}`",
        name.id()
    );
    let client = read_ca(cluster)?.issue(&name, Validity::from_now(SystemTime::now()))?;
    if layout.local_cluster().is_some() {
        layout.trust(&client.ca_pem)?;
        layout.set_monitors(&monitors)?;
        ClientConf::load(&layout.client_conf())?.identity.replace(&client)?;
    } else {
        // Left by an interrupted start. If it cannot be removed, the next step says so.
        let _ = std::fs::remove_dir_all(layout.dir().with_extension("new"));
        let plan = NodePlan { node, fsid, monitors, ca_key_pem: None, client, daemons: Vec::new() };
        create_node(layout, &plan, |staged| anyhow::Ok(std::fs::write(staged.local_mark(), "")?))?;
    }
    let key = ClientConf::load(&layout.client_conf())?.load_identity()?.key();
    let command = match known {
        Some(_) => AuthCommand::AddKey { name, key },
        None => AuthCommand::Create { name, key, rights: Rights::Machine },
    };
    session.mon.change(Request::Auth(command)).await?;
    Ok(())
}

/// The process groups of a node's VMs.
fn vms(node: &Layout) -> Vec<Pid> {
    let entries = std::fs::read_dir(RunDir::parent(node)).into_iter().flatten().flatten();
    // While a VM is alive, no other group gets its number.
    let alive = entries.map(|entry| RunDir::at(&entry.path())).filter(|run| run.is_alive().unwrap_or(false));
    alive
        .filter_map(|run| Pid::from_raw(std::fs::read_to_string(run.file("pid")).ok()?.trim().parse().ok()?))
        .collect()
}

/// Sends a signal to all processes of a node's VMs.
pub fn signal_vms(node: &Layout, signal: Signal) {
    for group in vms(node) {
        // It may have ended meanwhile.
        let _ = kill_process_group(group, signal);
    }
}

/// Kills the agent and the VMs of a node, as a power cut would.
pub fn kill(node: &Layout) -> anyhow::Result<()> {
    if let Some(agent) = running(&node_pid_file(node))? {
        agent.signal(Signal::KILL)?;
        agent.wait(KILL_TIMEOUT)?;
    }
    signal_vms(node, Signal::KILL);
    Ok(())
}

/// Stops agents, and waits until their guests have moved or shut down. When `hurry` completes, guests lose their power.
pub async fn stop(nodes: &[Layout], hurry: impl Future<Output = ()>) -> anyhow::Result<()> {
    let mut agents = Vec::new();
    for node in nodes {
        if let Some(agent) = running(&node_pid_file(node))? {
            agent.signal(Signal::TERM)?;
            agent.signal(Signal::CONT)?;
            agents.push(agent);
        }
    }
    if !agents.is_empty() && nodes.iter().any(|node| !vms(node).is_empty()) {
        cairn_command::progress::note("waiting for guests to leave or shut down; Ctrl-C cuts their power");
    }
    let begun = Instant::now();
    let ended = async {
        while begun.elapsed() < STOP_TIMEOUT
            && agents.iter().any(|agent| matches!(agent.wait(Duration::ZERO), Ok(false)))
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = ended => {}
        () = hurry => {}
    }
    nodes.iter().try_for_each(kill)
}
