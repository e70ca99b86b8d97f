//! `cairn vm disk`, `cd`, `net` and `rename`.

use crate::cmd::{Context, act};
use cairn_admin::Call;
use cairn_admin::vm::actions::{cd, disk, disk_move, net, rename};

#[derive(clap::Subcommand)]
pub enum Command {
    /// Add, grow, move and detach the disks of a VM
    #[command(subcommand)]
    Disk(Disk),
    /// Insert and eject the CDs of a VM
    #[command(subcommand)]
    Cd(Cd),
    /// Manage the network cards of a VM
    #[command(subcommand)]
    Net(Net),
    Rename(Call<rename::Rename>),
}

#[derive(clap::Subcommand)]
pub enum Disk {
    Add(Call<disk::Add>),
    Resize(Call<disk::Resize>),
    Set(Call<disk::Set>),
    Move(Call<disk_move::Move>),
    Detach(Call<disk::Detach>),
}

#[derive(clap::Subcommand)]
pub enum Cd {
    Insert(Call<cd::Insert>),
    Eject(Call<cd::Eject>),
}

#[derive(clap::Subcommand)]
pub enum Net {
    Add(Call<net::Add>),
    Set(Call<net::Set>),
    Rm(Call<net::Remove>),
}

pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Disk(Disk::Add(call)) => act(context, &call),
        Command::Disk(Disk::Resize(call)) => act(context, &call),
        Command::Disk(Disk::Set(call)) => act(context, &call),
        Command::Disk(Disk::Move(call)) => act(context, &call),
        Command::Disk(Disk::Detach(call)) => act(context, &call),
        Command::Cd(Cd::Insert(call)) => act(context, &call),
        Command::Cd(Cd::Eject(call)) => act(context, &call),
        Command::Net(Net::Add(call)) => act(context, &call),
        Command::Net(Net::Set(call)) => act(context, &call),
        Command::Net(Net::Rm(call)) => act(context, &call),
        Command::Rename(call) => act(context, &call),
    }
}
