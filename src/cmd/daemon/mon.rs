//! Runs a monitor.

use cairn_conf::{DaemonConf, Layout, MonConf};
use cairn_mon::daemon::{self, MonError, MonOptions};
use cairn_net::Identity;
use cairn_node::authority::keep_renewed_here;
use rustix::process::nice;
use std::future::Future;
use std::path::Path;

/// Gives a monitor the weight of nine busy vCPUs. It needs little time, but each election that a late heartbeat
/// causes may freeze all guests. A real-time policy would let a flood of requests take a whole processor.
const NICE_STEP: i32 = -10;

/// Raises the priority of this thread and of those that it starts.
pub fn raise_priority() -> std::io::Result<()> {
    let value = nice(NICE_STEP)?;
    // With autogroups (sched(7)), the kernel first divides the time among sessions, and each VM is one.
    let autogroup = Path::new("/proc/self/autogroup");
    // SAFETY: neither call takes a pointer. rustix has no value for a leader outside the PID namespace.
    let leads_session = unsafe { libc::getsid(0) == libc::getpid() };
    if leads_session && autogroup.exists() {
        std::fs::write(autogroup, value.to_string())?;
    }
    Ok(())
}

/// Runs a monitor until `stop` completes.
pub async fn run(
    conf: &DaemonConf,
    own: &MonConf,
    identity: Identity,
    stop: impl Future<Output = ()>,
) -> Result<(), MonError> {
    // A cluster of `cairn up` may run without a node agent, which renews the certificates of other machines.
    if let Some(layout) = conf.path.parent().and_then(Path::parent).map(Layout::new)
        && !layout.node_conf().exists()
        && layout.ca_key().exists()
    {
        tokio::spawn(keep_renewed_here(layout));
    }
    let options = MonOptions::new(identity, &own.data, conf.at(conf.listen));
    daemon::run(MonOptions { hints: conf.monitors.clone(), ..options }, stop).await
}
