//! `cairn firewall host`: a rule set that guards cairn's own ports.

use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use cairn_admin::actions::user::WEB_PORT;
use cairn_conf::DAEMON_PORTS;
use cairn_mon_api::firewall::Network;
use cairn_mon_api::hardware::{Forward, Link};
use cairn_mon_client::MonClient;
use cairn_wire::ErrorCode;
use serde_json::json;
use std::collections::BTreeSet;

const TABLE: &str = "inet cairn_host";

/// Print a rule set for nftables that guards cairn's ports on the machines
///
/// Only the cluster's machines and the given networks then reach the daemons. Other ports, such as SSH's, stay as they are.
/// The command changes nothing: load its output with `nft -f` on each machine, and again before a machine joins.
#[derive(clap::Args)]
pub struct Args {
    /// Also admit this network or address: hypervisors, Prometheus, a second cluster, future machines; may be repeated
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    allow: Vec<Network>,
    /// Admit only this network or address to the web UI; may be repeated [default: everybody]
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    web: Vec<Network>,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let (machines, forwards) = block_on(async {
        let session = context.session().await?;
        Ok((machines(&session.mon).await?, forwards(&session.mon).await?))
    })?;
    let ruleset = ruleset(args, &machines, &forwards);
    print_line(context.format, &ruleset, &json!({"ruleset": ruleset}))
}

/// The addresses from which the cluster's machines may connect.
async fn machines(mon: &MonClient) -> anyhow::Result<Vec<Network>> {
    let (map, reports) = (mon.nodes().await?, mon.node_reports().await?);
    let registered = map.nodes.iter().flat_map(|(_, node)| node.public.iter().chain(&node.cluster)).copied();
    // The kernel chooses the source of a connection, and may take any address of the machine.
    let interfaces = reports.iter().flat_map(|node| &node.report).flat_map(|report| &report.interfaces);
    let reported =
        interfaces.flat_map(|it| &it.addresses).filter_map(|it| it.split('/').next()?.parse().ok());
    Ok(registered.chain(reported).map(Network::host).collect())
}

/// The forwarded ports of VMs that lie among those of the daemons.
async fn forwards(mon: &MonClient) -> anyhow::Result<Vec<Forward>> {
    let mut all = Vec::new();
    for outline in mon.vm_outlines().await? {
        let whole = match mon.vm(&outline.name).await {
            Err(error) if error.code() == ErrorCode::NOENT => continue,
            whole => whole?,
        };
        for net in whole.hardware.nets.iter().chain(&whole.current().nets) {
            if let Link::User { forwards } = &net.link {
                all.extend(forwards.iter().filter(|it| DAEMON_PORTS.contains(&it.host_port)));
            }
        }
    }
    Ok(all)
}

/// The rules that accept what comes from these networks.
fn admit<'a>(networks: impl Iterator<Item = &'a Network> + Clone) -> String {
    let rule = |(ip, is_v4): (&str, bool)| {
        let listed: BTreeSet<String> =
            networks.clone().filter(|it| it.0.ip.is_ipv4() == is_v4).map(ToString::to_string).collect();
        let listed = Vec::from_iter(listed).join(",\n            ");
        (!listed.is_empty())
            .then(|| format!("        {ip} saddr {{\n            {listed}\n        }} accept\n"))
    };
    [("ip", true), ("ip6", false)].into_iter().filter_map(rule).collect()
}

fn ruleset(args: &Args, machines: &[Network], forwards: &[Forward]) -> String {
    let (first, last, ceph) = (DAEMON_PORTS.start(), DAEMON_PORTS.end(), cairn_ceph::USUAL_PORT);
    let forwarded: BTreeSet<String> = forwards
        .iter()
        .map(|it| format!("        {} dport {} accept\n", it.protocol, it.host_port))
        .collect();
    let web = if args.web.is_empty() {
        "        accept\n".to_owned()
    } else {
        admit(machines.iter().chain(&args.web)) + "        drop\n"
    };
    let (forwarded, daemons) = (String::from_iter(forwarded), admit(machines.iter().chain(&args.allow)));
    // Only the first packet of TCP is judged, so the storage traffic needs no connection tracking.
    format!(
        "\
# Made by `cairn firewall host`. Loading it again replaces the table.
table {TABLE}
delete table {TABLE}
table {TABLE} {{
    chain daemons {{
{forwarded}{daemons}        drop
    }}
    chain web {{
{web}    }}
    chain input {{
        type filter hook input priority filter; policy accept;
        iif lo accept
        tcp flags & (syn | ack) != syn accept
        tcp dport {{ {ceph}, {first}-{last} }} goto daemons
        udp dport {first}-{last} goto daemons
        tcp dport {WEB_PORT} goto web
    }}
}}"
    )
}
