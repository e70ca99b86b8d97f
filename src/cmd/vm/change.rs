//! `cairn vm disk`, `cd`, `net` and `rename`.

use crate::cmd::{Context, act};
use cairn_admin::Call;
use cairn_admin::actions::{vm_cd, vm_disk, vm_disk_move, vm_net, vm_rename};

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
    Rename(Call<vm_rename::Rename>),
}

#[derive(clap::Subcommand)]
pub enum Disk {
    Add(Call<vm_disk::Add>),
    Resize(Call<vm_disk::Resize>),
    Set(Call<vm_disk::Set>),
    Move(Call<vm_disk_move::Move>),
    Detach(Call<vm_disk::Detach>),
}

#[derive(clap::Subcommand)]
pub enum Cd {
    Insert(Call<vm_cd::Insert>),
    Eject(Call<vm_cd::Eject>),
}

#[derive(clap::Subcommand)]
pub enum Net {
    Add(Call<vm_net::Add>),
    Set(Call<vm_net::Set>),
    Rm(Call<vm_net::Remove>),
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
