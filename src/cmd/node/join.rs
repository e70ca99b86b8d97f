//! `cairn node join`.

use super::{MachineArgs, begin, check, guess};
use crate::cmd::Context;
use crate::cmd::session::{Session, block_on};
use anyhow::{Context as _, bail};
use cairn_admin::actions::stretch::join_room;
use cairn_conf::{ClientConf, CreateError, DaemonPlan, Layout, NodeConf, NodePlan, create_node};
use cairn_machine::machine::Machine;
use cairn_mon_api::Query;
use cairn_mon_client::CallError;
use cairn_net::JoinToken;
use cairn_node::authority::{join, report_arrival};
use cairn_types::{EntityKind, EntityName, HostName};
use std::path::Path;
use std::time::Duration;

/// Longest wait for an answer from the cluster that this machine belongs to, and number of attempts.
const REMOVED_TIMEOUT: Duration = Duration::from_millis(300);
const REMOVED_ATTEMPTS: usize = 10;

/// Join this machine to a cluster
///
/// The machine gets a mgr, and a monitor when the cluster needs one: there are three from three machines on,
/// and five from five. Its keys never leave it.
#[derive(clap::Args)]
pub struct Args {
    /// Join token from `cairn node invite`; line breaks and spaces in it are ignored
    #[arg(value_name = "STRING", required = true)]
    token: Vec<String>,
    /// Join as a witness (tie-breaker) with a monitor and no OSDs; a small machine is enough
    #[arg(long, conflicts_with = "device")]
    witness: bool,
    /// Room in which this machine stands, if the cluster is stretched over two
    #[arg(long, conflicts_with = "witness")]
    room: Option<HostName>,
    #[command(flatten)]
    machine: MachineArgs,
}

pub fn run(context: &Context, Args { token, witness, room, machine: args }: &Args) -> anyhow::Result<()> {
    // Parsed here, since the error of a wrong argument would repeat the secret.
    let token: JoinToken = token.concat().parse()?;
    refuse_removed(&args.dir)?;
    let opener = check(args)?;
    let (name, address) = (guess::name(args.name.as_deref())?, guess::address(args.addresses.address)?);
    let (cluster_address, bind) = (args.addresses.cluster_address.unwrap_or(address), args.addresses.bind);
    let machine = Machine { address, cluster_address, bind, name: Some(name.clone()), is_witness: *witness };
    let listen = machine.listen(EntityKind::Mgr)?;
    let layout = Layout::new(&args.dir);
    block_on(async {
        let names = [EntityKind::Client, EntityKind::Mgr].map(|kind| EntityName::new(kind, &name));
        let [client, mgr] = names;
        let (client, mgr) = (client?, mgr?);
        let mut joined = join(&token, &name, &[client.clone(), mgr.clone()]).await?;
        let mut take = |name| joined.credentials.remove(name);
        let (Some(client), Some(of_mgr)) = (take(&client), take(&mgr)) else {
            bail!("the cluster's authority sent too few certificates: update cairn there or here")
        };
        let daemon = DaemonPlan {
            name: mgr,
            monitors: joined.monitors.clone(),
            listen,
            host: name.clone(),
            store_bytes: 0,
        };
        let plan = NodePlan {
            node: NodeConf {
                name,
                address,
                cluster_address,
                bind,
                authority: joined.authority,
                witness: *witness,
            },
            fsid: joined.fsid,
            monitors: joined.monitors,
            ca_key_pem: None,
            client,
            daemons: vec![(daemon, of_mgr)],
        };
        create_node(&layout, &plan, |_| Ok::<_, CreateError>(()))?;
        if let Err(error) = report_arrival(&layout).await {
            eprintln!("The join token stays valid until it expires: {error}");
        }
        let entered = match room {
            Some(room) => enter(&layout, &plan.node.name, room).await,
            None => Ok(()),
        };
        let next = match witness {
            true => {
                "To keep a copy on each of the others, when both have an OSD: `cairn pool create vms --size 2`\n"
            }
            false => "",
        };
        // Without a room its OSDs get no data, so the machine may start anyway.
        begin(context, args, &layout, &opener, None, false, next).await?;
        let name = &plan.node.name;
        entered.with_context(|| format!("{name} has joined, but needs `cairn osd crush rack ROOM {name}`"))
    })
}

async fn enter(layout: &Layout, machine: &str, room: &HostName) -> anyhow::Result<()> {
    let session = Session::start(&ClientConf::load(&layout.client_conf())?).await?;
    join_room(&session.mon, machine, room.as_str()).await
}

/// Fails if this machine belongs to a cluster that rejects it, because it was removed.
fn refuse_removed(dir: &Path) -> anyhow::Result<()> {
    let layout = Layout::new(dir);
    if !layout.node_conf().exists() {
        return Ok(());
    }
    block_on(async {
        let session = Session::start(&ClientConf::load(&layout.client_conf())?).await?;
        for _ in 0..REMOVED_ATTEMPTS {
            match session.impatient(REMOVED_TIMEOUT).read(Query::Version).await {
                Ok(_) => break,
                Err(CallError::TurnedAway { why }) => bail!(
                    "{0} belongs to a cluster that rejects this machine: {why}. If it was removed with `cairn node rm`, remove {0} to \
                     join again",
                    dir.display()
                ),
                // Its own monitor may have been the last one that was asked.
                Err(_) => {}
            }
        }
        Ok(())
    })
}
