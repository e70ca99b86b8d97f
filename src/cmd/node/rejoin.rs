//! `cairn node rejoin`.

use super::run::serve;
use super::{describe_node, guess, start};
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use anyhow::{Context as _, bail};
use cairn_conf::{ClientConf, NodeConf};
use cairn_machine::{NODE_DIR, is_service};
use cairn_node::stop_all;
use cairn_types::IpAddrs;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// Longest wait for the monitors with `--peer`.
const QUORUM_WAIT: Duration = Duration::from_secs(8);

/// Rejoin the cluster after the addresses of this machine have changed
///
/// Restarts the daemons of this machine at the new addresses. The cluster notices them by itself. After an interruption
/// the same command continues.
#[derive(clap::Args)]
pub struct Args {
    /// New address for clients and daemons, or two of them such as 10.0.0.1,fd00::1 [default: the only one of this
    /// machine]
    #[arg(long, value_name = "IP")]
    address: Option<IpAddrs>,
    /// New address for traffic between OSDs [default: as before, or as --address if there was no other]
    #[arg(long, value_name = "IP")]
    cluster_address: Option<IpAddrs>,
    /// Address on which daemons listen, if the advertised addresses are forwarded to this machine (NAT)
    /// [default: the advertised addresses]
    #[arg(long, value_name = "IP")]
    bind: Option<IpAddr>,
    /// New address of a machine with a monitor, if all machines have moved at once. Run the same on each machine; the
    /// option may be repeated
    #[arg(long, value_name = "IP")]
    peer: Vec<IpAddr>,
    /// Data directory of this machine
    #[arg(long, default_value = NODE_DIR)]
    dir: PathBuf,
    /// Run the node agent in the background, and return when the cluster answers. With systemd and the usual directory
    /// it is always a service
    #[arg(long)]
    detach: bool,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&args.dir)?;
    let Some(node) = NodeConf::load(&layout)? else {
        bail!("{} is a cluster on this machine alone, and keeps to 127.0.0.1", layout.dir().display())
    };
    let address = guess::address(args.address)?;
    let former = if node.cluster_address == node.address { address } else { node.cluster_address };
    let cluster_address = args.cluster_address.unwrap_or(former);
    let own = match args.bind {
        Some(bind) => vec![("--bind", bind)],
        None => {
            let of = |option, addresses: IpAddrs| addresses.all().map(move |address| (option, address));
            of("--address", address).chain(of("--cluster-address", cluster_address)).collect()
        }
    };
    for (option, address) in own {
        TcpListener::bind((address, 0)).with_context(|| {
            format!("{address} is no address of this machine: name the right one with {option}")
        })?;
    }
    block_on(async {
        stop_all(&layout).await?;
        layout.set_addresses(address, cluster_address, args.bind)?;
        if !args.peer.is_empty() {
            let known = ClientConf::load(&layout.client_conf())?.monitors;
            layout.set_monitors(&candidates(&known, address, &args.peer))?;
        }
        let (conf, node) =
            (ClientConf::load(&layout.client_conf())?, NodeConf::load(&layout)?.unwrap_or(node));
        let document = json!({"name": node.name, "address": address, "cluster_address": cluster_address});
        let describe = || print_line(context.format, &describe_node(&node, conf.fsid), &document);
        if !args.detach && !is_service(layout.dir()) {
            return serve(&layout, describe).await;
        }
        if args.peer.is_empty() {
            start(&layout, &conf).await?;
            return describe();
        }
        // The quorum may need machines whose turn has not come yet.
        match timeout(QUORUM_WAIT, start(&layout, &conf)).await {
            Ok(started) => drop(started?),
            Err(_) => eprintln!("The monitors have no quorum yet: run this command on the other machines."),
        }
        describe()
    })
}

/// Where monitors may be after all machines have moved. They keep their ports, but nothing here says who has which.
fn candidates(known: &[SocketAddr], own: IpAddrs, peers: &[IpAddr]) -> Vec<SocketAddr> {
    let own = known.iter().copied().filter(|addr| own.all().any(|ip| ip == addr.ip()));
    let moved = peers.iter().flat_map(|ip| known.iter().map(|addr| SocketAddr::new(*ip, addr.port())));
    own.chain(moved).collect::<BTreeSet<_>>().into_iter().collect()
}
