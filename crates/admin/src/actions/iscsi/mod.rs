//! iSCSI: `gateways` has the addresses, `targets` the LUNs and initiators, and `lines` what hypervisors have to run.

mod gateways;
mod lines;
mod targets;

pub use gateways::{Disable, Enable};
pub use targets::{Connect, Create, Move, NewSecret, Remove, Set};

use super::prelude::*;
use cairn_mon_api::iscsi::{IscsiCommand, IscsiStatus};

/// Longest wait for the gateways. It covers a handover, and the time after which a LUN has a fault.
const PATIENCE: Duration = Duration::from_secs(20);
const INTERVAL: Duration = Duration::from_millis(200);

/// Makes a change, and waits until the gateways that run know of it and `is_done`. Returns the last status in any case.
async fn change(
    admin: &Admin,
    command: IscsiCommand,
    is_done: impl Fn(&IscsiStatus) -> bool,
) -> anyhow::Result<IscsiStatus> {
    admin.change(Request::Iscsi(command)).await?;
    let (until, mut quiet_until) = (Instant::now() + PATIENCE, Some(Instant::now() + PATIENCE / 4));
    loop {
        let status = admin.mon().iscsi().await?;
        let is_known = status.beacons.values().all(|beacon| beacon.version >= status.map.version);
        if is_known && is_done(&status) || Instant::now() >= until {
            return Ok(status);
        }
        if quiet_until.take_if(|at| Instant::now() >= *at).is_some() {
            progress::note("the change is stored; waiting for the gateways");
        }
        sleep(INTERVAL).await;
    }
}

/// Fails if initiators for which `is_hit` holds are logged in to a target.
fn spare_sessions(
    status: &IscsiStatus,
    target: &str,
    what: &str,
    is_hit: impl Fn(&String) -> bool,
) -> anyhow::Result<()> {
    let sessions = status.served(target).into_iter().flat_map(|served| served.sessions.keys());
    let Some(initiator) = sessions.into_iter().find(|initiator| is_hit(initiator)) else { return Ok(()) };
    Err(crate::error::in_use(format!(
        "cannot {what}: {initiator} is logged in to iSCSI target {target}, and would get I/O errors; unmount it there \
         and log out, or add --force"
    )))
}
