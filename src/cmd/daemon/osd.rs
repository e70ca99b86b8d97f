//! Runs an OSD.

use cairn_conf::{DaemonConf, Layout, NodeConf, OsdConf};
use cairn_machine::{locate, unlock};
use cairn_net::Identity;
use cairn_osd::core::StopReason;
use cairn_osd::daemon::{self, Machine, OsdError, OsdOptions};
use std::future::Future;

/// Runs an OSD until `stop` completes.
pub async fn run(
    conf: &DaemonConf,
    own: &OsdConf,
    identity: Identity,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    locate::before_start(conf).await?;
    let path = std::path::absolute(&conf.path)?;
    let layout = Layout::new(path.ancestors().nth(2).unwrap_or(&path));
    let name = NodeConf::load(&layout)?.map(|node| node.name).unwrap_or_default();
    let mut options = OsdOptions {
        machine: Machine { name, cluster_keys: layout.cluster_keys() },
        public: conf.at(conf.listen),
        cluster: conf.at(own.cluster_listen),
        ..OsdOptions::new(identity, &own.store, super::monitors(conf))
    };
    let memory = cairn_machine::store::memory(own);
    tracing::info!(mib = memory.total_bytes() >> 20, "memory target");
    if memory.target_bytes.is_some_and(|target| target < memory.total_bytes()) {
        tracing::warn!("memory_target_bytes is less than this OSD needs; raise it in daemon.toml");
    } else if memory.target_bytes.is_some_and(|target| target > memory.machine_bytes) {
        tracing::warn!("memory_target_bytes exceeds this machine's memory; lower it in daemon.toml");
    }
    memory.apply(&mut options.open, &mut options.config);
    options.open.discards = own.discard.unwrap_or(true);
    let mut stop = std::pin::pin!(stop);
    let mut ended = daemon::run(options.clone(), &mut stop).await;
    if let Err(OsdError::Store { source, .. }) = &ended
        && let Some(locked) = source.locked()
        && Some(locked.osd) == conf.name.osd_id()
    {
        let key = tokio::select! {
            key = unlock::wait_for_key(&layout, locked) => key,
            () = &mut stop => return Ok(()),
        };
        ended = match key {
            Some(key) => daemon::run_with_key(options, Some(&key), stop).await,
            None => Err(OsdError::Stopped(StopReason::NotOurs { osd: locked.osd })),
        };
    }
    // The disk that this one has replaced may have taken its name. The next start then gets the right one.
    if let Err(OsdError::Stopped(StopReason::Refused { .. } | StopReason::NotOurs { .. })) = &ended
        && let Err(error) = locate::search(conf).await
    {
        tracing::warn!("{error:#}");
    }
    Ok(ended?)
}
