//! `cairn node`: clusters of several machines.
//!
//! | what | module |
//! |---|---|
//! | the first machine | `init` |
//! | more machines | `invite`, `join` |
//! | the node agent of a machine | `run` |
//! | names and addresses that nobody has named | `guess` |
//! | a machine whose addresses have changed | `rejoin` |
//! | what is known of all machines | `ls`, `disks` |
//! | network cards and bridges | `network` |
//! | logs, and the switch for shells | `host` |
//! | finding a disk in its machine | `blink` |
//! | switching a machine off for a while, restarting its daemons | `safe_to_stop`, `maintenance`, `restart` |
//! | removing a machine | `rm` |

pub mod disks;
mod guess;
mod host;
mod init;
mod invite;
mod join;
pub mod ls;
mod network;
mod rejoin;
mod run;
pub mod safe_to_stop;

use super::act;
use super::session::Session;
use super::session::wait_for_answer;
use super::{Context, Format, print, print_json};
use anyhow::{Context as _, bail};
use cairn_admin::Call;
use cairn_admin::actions::encryption::present;
use cairn_admin::actions::{network::MigrationNetwork, node, node_check, power};
use cairn_conf::{ClientConf, Layout, NodeConf, SYSTEM_CONF};
use cairn_machine::adopt::{adopt, identify};
use cairn_machine::bring_up::{create_first_pool, wait_until_serving};
use cairn_machine::opener::{Opener, RecoveryArg};
use cairn_machine::osd::{NewOsd, create};
use cairn_machine::store::Disk;
use cairn_machine::{NODE_DIR, dir_option, is_service, start_command};
use cairn_node::systemd;
use cairn_store::keys::RecoveryKey;
use cairn_types::{Fsid, HostName, IpAddrs};
use serde_json::json;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

const REGISTER_TIMEOUT: Duration = Duration::from_secs(60);
const REGISTER_INTERVAL: Duration = Duration::from_millis(100);

/// Subcommands of `cairn node`.
#[derive(clap::Subcommand)]
pub enum Command {
    Init(init::Args),
    Invite(invite::Args),
    Join(join::Args),
    Rejoin(rejoin::Args),
    /// List the machines of the cluster
    Ls,
    /// Show the availability and the outages of a machine
    History {
        /// Name of the machine
        name: HostName,
    },
    /// Show the details of a machine
    Show {
        /// Name of the machine
        name: HostName,
    },
    Disks(disks::Args),
    Interfaces(network::Args),
    /// Configure and remove network interfaces
    #[command(subcommand)]
    Interface(network::Edit),
    /// Bond network cards
    #[command(subcommand)]
    Bond(network::Bond),
    /// Create VLAN interfaces
    #[command(subcommand)]
    Vlan(network::Vlan),
    MigrationNetwork(Call<MigrationNetwork>),
    Log(host::LogArgs),
    Shell(host::ShellArgs),
    Reboot(Call<power::Reboot>),
    Poweroff(Call<power::PowerOff>),
    /// Create and remove bridges for VMs
    #[command(subcommand)]
    Bridge(network::Bridge),
    Blink(Call<node::Blink>),
    Check(Call<node_check::Check>),
    Run(run::Args),
    SafeToStop(safe_to_stop::Args),
    Maintenance(Call<node::Maintenance>),
    Restart(Call<node::Restart>),
    Rm(Call<node::Remove>),
}

/// Runs a subcommand of `cairn node`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Init(args) => init::run(context, &args)?,
        Command::Invite(args) => invite::run(context, &args)?,
        Command::Join(args) => join::run(context, &args)?,
        Command::Rejoin(args) => rejoin::run(context, &args)?,
        Command::History { name } => {
            super::ask(context, &cairn_admin::queries::nodes::ShowHistory { name }, super::history::text)?
        }
        Command::Ls => ls::ls(context)?,
        Command::Show { name } => ls::show(context, &name)?,
        Command::Disks(args) => disks::run(context, &args)?,
        Command::Interfaces(args) => network::list(context, &args)?,
        Command::Bridge(command) => network::change(context, command)?,
        Command::Interface(network::Edit::Set(call)) => act(context, &call)?,
        Command::Interface(network::Edit::Rm(call)) => act(context, &call)?,
        Command::Bond(network::Bond::Create(call)) => act(context, &call)?,
        Command::Vlan(network::Vlan::Create(call)) => act(context, &call)?,
        Command::MigrationNetwork(call) => act(context, &call)?,
        Command::Log(args) => host::log(context, args)?,
        Command::Shell(args) => host::shell(context, &args)?,
        Command::Reboot(call) => act(context, &call)?,
        Command::Poweroff(call) => act(context, &call)?,
        Command::Check(args) => {
            if super::output_of(context, &args)?.nodes.iter().any(|node| node.problem.is_some()) {
                return Ok(ExitCode::FAILURE);
            }
        }
        Command::Blink(args) => act(context, &args)?,
        Command::Run(args) => run::run(context, &args)?,
        Command::SafeToStop(args) => return safe_to_stop::run(context, &args),
        Command::Maintenance(args) => act(context, &args)?,
        Command::Restart(args) => act(context, &args)?,
        Command::Rm(args) => act(context, &args)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// This machine, as it is to be known to the cluster.
#[derive(clap::Args)]
struct MachineArgs {
    /// Name of this machine [default: its host name]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    addresses: AddressArgs,
    /// Disk without data on which to create an OSD
    #[arg(long, value_name = "PATH")]
    device: Option<PathBuf>,
    /// Disks with OSDs to take over, after this machine was reinstalled
    #[arg(long, value_name = "PATH", value_delimiter = ',', conflicts_with = "device")]
    adopt: Vec<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArg,
    /// Data directory of this machine
    #[arg(long, default_value = NODE_DIR)]
    dir: PathBuf,
    /// Run the node agent in the background, and return when the cluster answers. With systemd and the usual directory
    /// it is always a service
    #[arg(long)]
    detach: bool,
}

/// Where this machine is reached.
#[derive(clap::Args)]
struct AddressArgs {
    /// Address for clients and daemons, or two of them such as 10.0.0.1,fd00::1 [default: the only one of this machine]
    #[arg(long, value_name = "IP")]
    address: Option<IpAddrs>,
    /// Address for traffic between OSDs, if there is a network for it [default: as --address]
    #[arg(long, value_name = "IP")]
    cluster_address: Option<IpAddrs>,
    /// Address on which daemons listen, if the advertised addresses are forwarded to this machine (NAT)
    #[arg(long, value_name = "IP")]
    bind: Option<IpAddr>,
}

impl MachineArgs {
    /// Whether the command returns while the node agent runs.
    fn returns(&self) -> bool {
        self.detach || is_service(&self.dir)
    }
}

/// Whether this is the directory that commands find without options.
fn is_usual(dir: &Path) -> bool {
    dir == Path::new(NODE_DIR)
}

/// Checks what this machine is given before anything is asked of a cluster. Returns what opens its disks.
fn check(args: &MachineArgs) -> anyhow::Result<Opener> {
    let dir = &args.dir;
    if Layout::new(dir).exists() {
        let command = start_command(&Layout::new(dir));
        let disks = if args.adopt.is_empty() { "" } else { ", and `cairn osd adopt` takes over each disk" };
        bail!(
            "{} belongs to a cluster already: `{command}` starts this machine's daemons{disks}",
            dir.display()
        );
    }
    if cairn_conf::Staging::has_content(dir) {
        bail!("{} is not empty: name another directory with --dir", dir.display());
    }
    if is_usual(dir) && !is_published(dir) && Path::new(SYSTEM_CONF).exists() {
        bail!(
            "commands on this machine use the cluster of {SYSTEM_CONF}: remove that file, or name another directory \
             with --dir"
        );
    }
    if !args.adopt.is_empty() && !args.returns() {
        bail!("--adopt needs --detach, since systemd does not run the daemons here");
    }
    let opener = args.recovery.read()?;
    if args.recovery.is_given() && args.adopt.is_empty() {
        bail!("--recovery-key and --unlock-with are only for the disks of --adopt");
    }
    for device in &args.adopt {
        if let Some(locked) = identify(device)?.locked() {
            opener.open(&locked).with_context(|| device.display().to_string())?;
        }
    }
    if let Some(device) = &args.device {
        if !args.returns() {
            bail!(
                "--device needs --detach, since systemd does not run the daemons here; or create the OSD from another \
                 terminal"
            );
        }
        Disk::open(device, false)
            .context("this command overwrites no disk, as `cairn osd create` can afterwards")?;
    }
    Ok(opener)
}

/// Whether commands without options find the cluster of this directory.
fn is_published(dir: &Path) -> bool {
    std::fs::read_link(SYSTEM_CONF).is_ok_and(|target| target == Layout::new(dir).client_conf())
}

/// Lets commands without options find the cluster of the usual directory.
fn publish(dir: &Path) -> anyhow::Result<()> {
    if !is_usual(dir) || is_published(dir) {
        return Ok(());
    }
    let conf = Path::new(SYSTEM_CONF);
    let link = || {
        std::fs::create_dir_all(conf.parent().unwrap_or(conf))?;
        std::os::unix::fs::symlink(Layout::new(dir).client_conf(), conf)
    };
    link().with_context(|| format!("cannot create {SYSTEM_CONF}"))
}

/// Starts the node agent, in the background or here, and creates the first OSD. `next` says what to do then. With
/// `has_pool`, there is a pool at once. `recovery_key` is that of a new cluster.
async fn begin(
    context: &Context,
    args: &MachineArgs,
    layout: &Layout,
    opener: &Opener,
    recovery_key: Option<&RecoveryKey>,
    has_pool: bool,
    next: &str,
) -> anyhow::Result<()> {
    let (conf, node) = (ClientConf::load(&layout.client_conf())?, NodeConf::load(layout)?);
    let Some(node) = node else { bail!("{} has no node.toml", layout.dir().display()) };
    if let Some(key) = recovery_key.filter(|_| context.format == Format::Text) {
        // The cluster exists, even if a later step fails.
        print(&format!("{}\n", present(key)))?;
    }
    publish(&args.dir)?;
    let mut osds = Vec::new();
    if args.returns() {
        let session = start(layout, &conf).await?;
        wait_until_listed(&session, layout, &node.name.parse()?).await?;
        for device in &args.adopt {
            let taken = adopt(&session, layout, device, None, opener).await;
            osds.push(
                taken.context(
                    "this machine has joined, but a disk is not adopted; `cairn osd adopt` retries",
                )?,
            );
        }
        if args.device.is_some() {
            let new = NewOsd { device: args.device.clone(), ..NewOsd::default() };
            let created = create(&session, layout, &new).await;
            let osd = created.context("this machine belongs to the cluster now, but has no OSD")?;
            wait_until_serving(&session, osd).await?;
            osds.push(osd);
            if has_pool {
                create_first_pool(&session, 1).await?;
            }
        }
    }
    let describe = || match context.format {
        Format::Json => print_json(&json!({
            "dir": layout.dir(),
            "fsid": conf.fsid,
            "name": node.name,
            "address": node.address,
            "cluster_address": node.cluster_address,
            "osd": osds.first(),
            "recovery_key": recovery_key.map(RecoveryKey::text),
        })),
        Format::Text => {
            let line = describe_node(&node, conf.fsid);
            let option = option(&args.dir);
            print(&match osds.iter().map(ToString::to_string).reduce(|all, next| format!("{all}, {next}")) {
                Some(osd) => format!("{line} It has {osd}.\n{next}"),
                None if node.witness => format!("{line}\n{next}"),
                None => format!(
                    "{line}\n{next}To create an OSD here: `cairn osd create --device DISK{option}`, or without a disk \
                     `cairn osd create --size 10GiB{option}`\n"
                ),
            })
        }
    };
    if args.returns() { describe() } else { run::serve(layout, describe).await }
}

/// Starts the node agent in the background, and returns when the cluster answers.
async fn start(layout: &Layout, conf: &ClientConf) -> anyhow::Result<Session> {
    if is_service(layout.dir()) {
        systemd::start_service()?
    } else {
        cairn_node::start_agent(layout)?
    }
    wait_for_answer(conf).await
}

/// The node agent registers its machine, reports its disks and starts its mgr. Until then, commands that name it fail.
async fn wait_until_listed(session: &Session, layout: &Layout, name: &HostName) -> anyhow::Result<()> {
    let until = Instant::now() + REGISTER_TIMEOUT;
    let has_mgr = |map: cairn_types::MgrMap| {
        map.active.iter().map(|(mgr, _)| mgr).chain(map.standbys.keys()).any(|mgr| mgr == name.as_str())
    };
    while !session.mon.node_reports().await?.iter().any(|it| it.name == *name && it.report.is_some())
        || !has_mgr(session.mon.mgr_map().await?)
    {
        if Instant::now() > until {
            if session.mon.nodes().await?.nodes.contains_key(name) {
                cairn_admin::progress::note(
                    "this machine has no mgr or has not reported its disks yet: see `cairn node ls`",
                );
                break;
            }
            bail!(
                "the node agent runs, but has not registered {name}: see its log in {}/log",
                layout.dir().display()
            );
        }
        tokio::time::sleep(REGISTER_INTERVAL).await;
    }
    Ok(())
}

fn describe_node(NodeConf { name, address, cluster_address, .. }: &NodeConf, fsid: Fsid) -> String {
    let between = if cluster_address == address {
        String::new()
    } else {
        format!(", and {cluster_address} between OSDs")
    };
    format!("This machine is {name} of cluster {fsid}, at {address}{between}.")
}

/// The option for commands on this machine, which find the usual directory by themselves.
fn option(dir: &Path) -> String {
    if is_usual(dir) { String::new() } else { dir_option(dir) }
}
