//! Runs a monitor.

use cairn_conf::{DaemonConf, Layout, MonConf};
use cairn_mon::daemon::{self, MonError, MonOptions};
use cairn_net::Identity;
use cairn_node::authority::keep_renewed_here;
use std::future::Future;
use std::path::Path;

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
