//! The rules of nftables that silence guests without a lease. A reload of the machine's firewall removes them.

use super::netlink::{Nftables, TABLE};
use super::network::PREFIX;
use crate::error::StartError;
use crate::program::{ProgramError, run};
use std::io;

/// Set of the ports that pass frames.
pub const ADMITTED: &str = "admitted";
/// Set of the ports that only get frames. Their guests are on their way from another machine.
pub const ARRIVING: &str = "arriving";

/// Rules that drop the frames of all ports outside the sets. Running them again changes nothing.
fn rules() -> String {
    let (table, is_silent) = (format!("bridge {TABLE}"), format!("!= @{ADMITTED} drop"));
    let chain = |hook: &str| {
        format!(
            "add chain {table} {hook} {{ type filter hook {hook} priority 0; policy accept; }}\n\
             flush chain {table} {hook}\n\
             add rule {table} {hook} iifname \"{PREFIX}*\" iifname {is_silent}\n"
        )
    };
    format!(
        "add table {table}\nadd set {table} {ADMITTED} {{ type ifname; flags timeout; }}\n\
         add set {table} {ARRIVING} {{ type ifname; flags timeout; }}\n{}{}\
         add rule {table} forward oifname \"{PREFIX}*\" oifname != @{ARRIVING} oifname {is_silent}\n",
        chain("forward"),
        chain("input")
    )
}

pub async fn install() -> Result<(), ProgramError> {
    run("nft", "nftables", &["-f", "-"], rules()).await
}

/// Watches the rules.
#[derive(Debug, Default)]
pub struct Fence {
    /// Opened when it is needed first.
    nftables: Option<Nftables>,
}

impl Fence {
    pub(super) fn nftables(&mut self) -> io::Result<&Nftables> {
        match &mut self.nftables {
            Some(nftables) => Ok(nftables),
            none => Ok(none.insert(Nftables::open()?)),
        }
    }

    pub fn count_rules(&mut self) -> io::Result<usize> {
        self.nftables()?.count_rules()
    }

    /// Puts the rules back if some are missing. More of them are left alone: a process of a later release may need them.
    pub async fn repair(&mut self) -> Result<(), StartError> {
        let found = self.count_rules().map_err(StartError::Network)?;
        if found < rules().matches("add rule").count() {
            install().await?;
            tracing::warn!("restored the table `bridge {TABLE}` of nftables, which something had removed");
        }
        Ok(())
    }
}
