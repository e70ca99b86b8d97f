//! `cairn`: the only binary. It is thin: the commands are in `cmd`, and all behaviour is in the crates.

mod cmd;
#[cfg(test)]
mod command_reference;
#[cfg(test)]
mod quoted_commands;
#[cfg(test)]
mod routed_commands;
mod version;

use clap::{CommandFactory, Parser, Subcommand};
use std::process::ExitCode;

/// Distributed block storage for hypervisors.
#[derive(Parser)]
#[command(name = "cairn", version = version::text(), about, arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    context: cmd::Context,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Up(cmd::up::Args),
    Down(cmd::down::Args),
    Upgrade(cmd::upgrade::Args),
    /// Start, stop, kill, pause and resume single daemons of a cluster on this machine
    #[command(subcommand)]
    Dev(cmd::dev::Command),
    /// Show cluster status
    Status,
    /// Show failed health checks and the next steps; exit code 3 for HEALTH_WARN, 4 for HEALTH_ERR
    Health,
    /// Show the available space of each pool, and whether it can recover from a failure
    Df,
    Log(cmd::log::Args),
    /// Print new entries of the cluster log as they happen
    Watch,
    Report(cmd::report::Args),
    /// List the build and level of each process
    Versions,
    Ui(cmd::ui::Args),
    /// Print a dashboard for Grafana, and alert rules for Prometheus
    #[command(subcommand)]
    Metrics(cmd::metrics::Command),
    /// Manage notifications by e-mail and webhook
    #[command(subcommand)]
    Notify(cmd::notify::Command),
    /// Create a cluster of several machines, and manage them
    #[command(subcommand)]
    Node(cmd::node::Command),
    /// Shut down the whole cluster, or stretch it over two rooms
    #[command(subcommand)]
    Cluster(cmd::cluster::Command),
    /// List and change the settings of the cluster
    #[command(subcommand)]
    Config(cmd::config::Command),
    /// Manage monitors
    #[command(subcommand)]
    Mon(cmd::mon::Command),
    /// Manage OSDs
    #[command(subcommand)]
    Osd(cmd::osd::Command),
    /// Manage encryption of the OSDs' disks
    #[command(subcommand)]
    Encryption(cmd::encryption::Command),
    /// Manage the balancer, which evens out OSD usage
    #[command(subcommand)]
    Balancer(cmd::balancer::Command),
    /// Serve unmodified Ceph clients: Proxmox, libvirt, QEMU and Linux
    #[command(subcommand)]
    Ceph(cmd::ceph::Command),
    /// Serve images by iSCSI: ESXi, Hyper-V, XCP-ng and Linux
    #[command(subcommand)]
    Iscsi(cmd::iscsi::Command),
    /// List, show and cancel background tasks
    #[command(subcommand)]
    Task(cmd::task::Command),
    /// Manage certificates, keys and permissions of clients and daemons
    #[command(subcommand)]
    Auth(cmd::auth::Command),
    /// Show placement groups
    #[command(subcommand)]
    Pg(cmd::pg::Command),
    /// Manage pools
    #[command(subcommand)]
    Pool(cmd::pool::Command),
    /// Manage virtual machines
    #[command(subcommand)]
    Vm(cmd::vm::Command),
    /// Back up VMs to a directory, and restore them
    #[command(subcommand)]
    Backup(cmd::backup::Command),
    /// Manage the firewall of VMs, and print a rule set for the machines
    #[command(subcommand)]
    Firewall(cmd::firewall::Command),
    /// Manage affinity rules for VM placement
    #[command(subcommand)]
    Rule(cmd::rule::Command),
    /// Inspect and configure high availability (HA) of VMs
    #[command(subcommand)]
    Ha(cmd::ha::Command),
    /// List and acknowledge crashes of daemons
    #[command(subcommand)]
    Crash(cmd::crash::Command),
    /// Manage disk images
    #[command(subcommand)]
    Image(cmd::image::Command),
    /// Manage scheduled snapshots and mirroring of images
    #[command(subcommand)]
    Schedule(cmd::schedule::Command),
    /// Manage peer clusters for mirroring
    #[command(subcommand)]
    Peer(cmd::peer::Command),
    /// Manage users of the web UI and the API
    #[command(subcommand)]
    User(cmd::user::Command),
    /// Manage groups of users
    #[command(subcommand)]
    Group(cmd::user::GroupCommand),
    /// Manage API tokens
    #[command(subcommand)]
    Token(cmd::user::TokenCommand),
    /// Manage plain objects
    #[command(subcommand)]
    Object(cmd::object::Command),
    /// Serve images as network block devices (NBD)
    #[command(subcommand)]
    Nbd(cmd::nbd::Command),
    /// Serve images to QEMU by vhost-user-blk
    #[command(subcommand)]
    Vhost(cmd::vhost::Command),
    /// Measure the performance of a cluster
    #[command(subcommand)]
    Bench(cmd::bench::Command),
    #[command(hide = true)]
    Daemon(cmd::daemon::Args),
    #[command(hide = true)]
    Generate(cmd::generate::Args),
    /// Compile, decompile and test CRUSH maps, and plan changes
    #[command(subcommand)]
    Crush(cmd::crush::Command),
    /// Create, inspect and check the store of an OSD that is not running
    #[command(subcommand)]
    Store(cmd::store::Command),
}

fn run(Cli { context, command }: Cli) -> anyhow::Result<ExitCode> {
    match command {
        Command::Up(args) => cmd::up::run(&context, &args),
        Command::Daemon(args) => cmd::done(cmd::daemon::run(&args)),
        Command::Generate(args) => cmd::done(cmd::generate::run(Cli::command(), &args)),
        Command::Down(args) => cmd::done(cmd::down::run(&context, &args)),
        Command::Upgrade(args) => cmd::done(cmd::upgrade::run(&context, &args)),
        Command::Dev(command) => cmd::dev::run(&context, command),
        Command::Status => cmd::done(cmd::status::run(&context)),
        Command::Health => cmd::health::run(&context),
        Command::Log(args) => cmd::done(cmd::log::run(&context, &args)),
        Command::Watch => cmd::done(cmd::log::watch(&context)),
        Command::Report(args) => cmd::done(cmd::report::run(&context, args)),
        Command::Versions => cmd::done(cmd::versions::run(&context)),
        Command::Ui(args) => cmd::done(cmd::ui::run(&context, &args)),
        Command::Metrics(command) => cmd::done(cmd::metrics::run(command)),
        Command::Notify(command) => cmd::done(cmd::notify::run(&context, command)),
        Command::Node(command) => cmd::node::run(&context, command),
        Command::Cluster(command) => cmd::cluster::run(&context, command),
        Command::Df => cmd::done(cmd::df::run(&context)),
        Command::Iscsi(command) => cmd::done(cmd::iscsi::run(&context, command)),
        Command::Ceph(command) => cmd::done(cmd::ceph::run(&context, command)),
        Command::Balancer(command) => cmd::done(cmd::balancer::run(&context, command)),
        Command::Config(command) => cmd::done(cmd::config::run(&context, command)),
        Command::Mon(command) => cmd::done(cmd::mon::run(&context, command)),
        Command::Osd(command) => cmd::osd::run(&context, command),
        Command::Task(command) => cmd::done(cmd::task::run(&context, command)),
        Command::Auth(command) => cmd::done(cmd::auth::run(&context, command)),
        Command::Pg(command) => cmd::done(cmd::pg::run(&context, command)),
        Command::Pool(command) => cmd::done(cmd::pool::run(&context, command)),
        Command::Vm(command) => cmd::done(cmd::vm::run(&context, command)),
        Command::Backup(command) => cmd::done(cmd::backup::run(&context, command)),
        Command::Firewall(command) => cmd::done(cmd::firewall::run(&context, command)),
        Command::Rule(command) => cmd::done(cmd::rule::run(&context, command)),
        Command::Crash(command) => cmd::done(cmd::crash::run(&context, command)),
        Command::Encryption(command) => cmd::done(cmd::encryption::run(&context, command)),
        Command::Ha(command) => cmd::done(cmd::ha::run(&context, command)),
        Command::Image(command) => cmd::done(cmd::image::run(&context, command)),
        Command::Schedule(command) => cmd::done(cmd::schedule::run(&context, command)),
        Command::Peer(command) => cmd::done(cmd::peer::run(&context, command)),
        Command::User(command) => cmd::done(cmd::user::run(&context, command)),
        Command::Group(command) => cmd::done(cmd::user::run_group(&context, command)),
        Command::Token(command) => cmd::done(cmd::user::run_token(&context, command)),
        Command::Object(command) => cmd::object::run(&context, command),
        Command::Vhost(command) => cmd::vhost::run(&context, command),
        Command::Nbd(command) => cmd::nbd::run(&context, command),
        Command::Bench(command) => cmd::bench::run(&context, command),
        Command::Crush(command) => cmd::crush::run(command),
        Command::Store(command) => cmd::store::run(&context, command),
    }
}

/// An operation allocates some tens of times, for messages, keys and records (`docs/internals/build.md`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Daemons and clients of a large cluster need more than the usual 1,024 sockets. A failure here is
    // ignored, since opening a socket beyond the limit reports its own error.
    let _ = cairn_net::raise_open_files();
    version::act_as(cairn_types::Build::COMMAND);
    cairn_admin::progress::observe(cmd::bars::TERMINAL);
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return cmd::misused(&error),
    };
    let format = cli.context.format;
    run(cli).unwrap_or_else(|error| cmd::failed(format, error))
}
