//! `cairn upgrade`.

mod rolling;

use super::{Context, act};
use cairn_admin::Call;
use cairn_admin::actions::upgrade::{Finish, RequireClients};
use std::path::PathBuf;

/// Run a rolling upgrade to this build, while VMs keep running
///
/// Install the new cairn on all machines first. Mgrs and monitors restart one by one. Then, machine by machine, the VMs
/// move away, the OSDs restart, and the VMs return. If it is interrupted, run it again. Until `cairn upgrade finish`,
/// the previous release can be installed again.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Do not migrate VMs; each keeps its old process until it migrates or stops
    #[arg(long)]
    keep_vms: bool,
    /// Also restart an OSD whose pool has no replica to spare; I/O to that pool waits meanwhile
    #[arg(long)]
    allow_pause: bool,
    /// Convert the stopped cluster of release 0.1.0 in this directory instead; the old data stays in
    /// DIR.8da68bb
    #[arg(long, value_name = "DIR", conflicts_with_all = ["keep_vms", "allow_pause"])]
    from_dir: Option<PathBuf>,
    /// Convert it; without this, --from-dir only checks the data and says what it would do
    #[arg(long, requires = "from_dir")]
    yes: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    Finish(Call<Finish>),
    RequireClients(Call<RequireClients>),
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    // clap's own check would also refuse --conf and --format before a subcommand.
    if args.command.is_some() && (args.keep_vms || args.allow_pause || args.from_dir.is_some()) {
        anyhow::bail!(
            "--keep-vms, --allow-pause and --from-dir belong to `cairn upgrade` without a subcommand"
        );
    }
    match &args.command {
        None => match &args.from_dir {
            Some(dir) => {
                let (line, document) = cairn_migrate::convert::run(dir, args.yes)?;
                super::print_line(context.format, &line, &document)
            }
            None => rolling::run(context, args),
        },
        Some(Command::Finish(call)) => act(context, call),
        Some(Command::RequireClients(call)) => act(context, call),
    }
}
