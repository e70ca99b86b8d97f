//! `cairn node init`.

use super::{MachineArgs, begin, check, guess, is_usual, option};
use crate::cmd::Context;
use crate::cmd::session::block_on;
use cairn_conf::{DaemonPlan, Layout, NodeConf, NodePlan, create_node};
use cairn_machine::device::random_uuid;
use cairn_machine::genesis::found_protected;
use cairn_machine::machine::Machine;
use cairn_machine::revive::Revival;
use cairn_net::{ClusterCa, Validity};
use cairn_store::keys::RecoveryKey;
use cairn_types::{EntityKind, Fsid, ShellWord};
use std::time::SystemTime;

/// Create a cluster, with this machine as the first
///
/// The machine gets a monitor, a mgr and the key that signs certificates. The command prints the recovery key
/// of the disks. `cairn node invite` then adds other machines.
/// With --adopt it continues a cluster that has lost all system disks, from its OSDs.
#[derive(clap::Args)]
pub struct Args {
    /// Create the pool `vms` at once, with a single replica. Without this it is created when three machines
    /// have an OSD
    #[arg(long, requires = "device")]
    single: bool,
    /// With --adopt: an OSD whose disk is lost, too
    #[arg(long, value_name = "OSD", value_parser = crate::cmd::osd::parse_osd, value_delimiter = ',', requires = "adopt")]
    without: Vec<cairn_types::OsdId>,
    /// With --adopt: files of `cairn store export-maps` for the OSDs of other machines, which join afterwards
    #[arg(long, value_name = "FILE", value_delimiter = ',', requires = "adopt")]
    maps: Vec<std::path::PathBuf>,
    #[command(flatten)]
    machine: MachineArgs,
}

pub fn run(context: &Context, Args { single, without, maps, machine: args }: &Args) -> anyhow::Result<()> {
    let mut opener = check(args)?;
    let (name, address) = (guess::name(args.name.as_deref())?, guess::address(args.addresses.address)?);
    let (cluster_address, bind) = (args.addresses.cluster_address.unwrap_or(address), args.addresses.bind);
    let machine = Machine { address, cluster_address, bind, name: Some(name.clone()), is_witness: false };
    // The ports of one search are different: the authority's, the monitor's, and two of the mgr.
    let ports = machine.free_ports(4)?;
    let node = NodeConf { name, address, cluster_address, bind, authority: ports[0], witness: false };

    let revival = (!args.adopt.is_empty())
        .then(|| Revival::read(&args.adopt, without, maps, &mut opener))
        .transpose()?;
    let (fsid, now) =
        (revival.as_ref().map_or_else(|| Fsid(random_uuid()), Revival::fsid), SystemTime::now());
    let ca = ClusterCa::create(fsid, now)?;
    let monitors: Vec<_> = ports[1].all().collect();
    let mut daemons = Vec::new();
    for (kind, listen) in [(EntityKind::Mon, &ports[1..2]), (EntityKind::Mgr, &ports[2..])] {
        let plan = DaemonPlan {
            name: node.entity(kind),
            monitors: monitors.clone(),
            listen: listen.to_vec(),
            host: node.name.clone(),
            store_bytes: 0,
        };
        let credentials = ca.issue(&plan.name, Validity::from_now(now))?;
        daemons.push((plan, credentials));
    }
    let client = ca.issue(&node.client(), Validity::from_now(now))?;
    let plan = NodePlan { node, fsid, monitors, ca_key_pem: Some(ca.key_pem()), client, daemons };
    let layout = Layout::new(&args.dir);
    let recovery_key = RecoveryKey::generate();
    create_node(&layout, &plan, |staged| match revival {
        Some(revival) => revival.found(staged),
        None => found_protected(staged, fsid, &recovery_key),
    })?;
    let option = option(&args.dir);
    let conf = if is_usual(&args.dir) {
        String::new()
    } else {
        format!(" --conf {}", ShellWord(&layout.client_conf().to_string_lossy()))
    };
    let add = match single {
        _ if !maps.is_empty() => {
            format!("Add the other machines with `cairn node invite{option}` and `cairn node join TOKEN --adopt DISK`.\n")
        }
        _ if !without.is_empty() => {
            "Data that only the missing OSDs had is lost: follow `cairn health`. VMs and users must be defined again.\n"
                .to_owned()
        }
        _ if !args.adopt.is_empty() => {
            "Pools and images are back. VMs, schedules, users and clients must be defined again.\n".to_owned()
        }
        true => format!(
            "The pool vms keeps one copy: if the disk fails, its data is lost. With more machines: `cairn node invite{option}`, and \
             when they have OSDs `cairn pool set vms size 3`\n"
        ),
        false => format!("To add another machine: `cairn node invite{option}`\n"),
    };
    let next = format!("{add}To see the cluster in a browser: `cairn ui{conf}`\n");
    block_on(begin(
        context,
        args,
        &layout,
        &opener,
        args.adopt.is_empty().then_some(&recovery_key),
        *single,
        &next,
    ))
}
