//! Reports the loss and the return of the quorum. Every mgr runs this; [`QuorumWatch`] decides.

use crate::core::quorum::{Kept, QuorumWatch, turn};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::{EntityName, Fsid};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time between two queries.
const INTERVAL: Duration = Duration::from_secs(4);
/// Longest wait for an answer. It leaves time to try other monitors.
const QUERY_TIMEOUT: Duration = Duration::from_secs(7);

/// Runs until it is dropped.
pub(crate) async fn run(monitors: MonClient, fsid: Fsid, mgr: EntityName, path: Option<PathBuf>) {
    let monitors = monitors.with_timeout(QUERY_TIMEOUT);
    let mut file = StateFile::load(path);
    let mut watch = QuorumWatch::new(mgr.clone(), file.kept.clone());
    let mut alarm = cairn_net::clock::Alarm::default();
    loop {
        let read = refresh(&monitors, mgr.id(), &mut watch.kept).await;
        // A refusal is an answer: the mgr of a removed machine must raise no alarm.
        let is_silent = matches!(read, Err(CallError::TimedOut { .. } | CallError::Unreachable { .. }));
        let messages = watch.observe(cairn_net::clock::now(), !is_silent);
        file.save(&watch.kept).await;
        let mut sending = super::send_all(fsid, messages);
        while let Some(sent) = sending.join_next().await {
            if let Ok((name, _, Ok(_))) = sent {
                watch.sent(&name);
                file.save(&watch.kept).await;
            }
        }
        alarm.sleep_until_round(INTERVAL).await;
    }
}

async fn refresh(monitors: &MonClient, own: &str, kept: &mut Kept) -> Result<(), CallError> {
    let map = super::read(monitors, own.to_owned()).await?;
    kept.targets = map.targets.iter().map(|(name, target)| (name.clone(), target.address.clone())).collect();
    if !kept.targets.is_empty() {
        let (mgrs, mons) = (monitors.mgr_map().await?, monitors.mon_map().await?);
        let mgrs = mgrs.standbys.keys().chain(mgrs.active.as_ref().map(|(name, _)| name));
        kept.turn =
            turn(own, &mgrs.map(String::as_str).collect(), &mons.mons.keys().map(String::as_str).collect());
    }
    Ok(())
}

struct StateFile {
    path: Option<PathBuf>,
    kept: Kept,
    has_failed: bool,
}

impl StateFile {
    fn load(path: Option<PathBuf>) -> StateFile {
        let kept = path.as_ref().and_then(|path| {
            let kept = serde_json::from_slice(&std::fs::read(path).ok()?);
            // The error may quote a secret.
            kept.inspect_err(|_| tracing::warn!("{} is damaged; ignoring it", path.display())).ok()
        });
        StateFile { path, kept: kept.unwrap_or_default(), has_failed: false }
    }

    /// A failure does not hold messages back: a full disk may be why the monitors have stopped.
    async fn save(&mut self, kept: &Kept) {
        let Some(path) = self.path.as_ref().filter(|_| self.kept != *kept) else { return };
        let (to, new) = (path.clone(), kept.clone());
        match tokio::task::spawn_blocking(move || write(&to, &new)).await {
            Ok(Ok(())) => (self.kept, self.has_failed) = (kept.clone(), false),
            Ok(Err(error)) if !self.has_failed => {
                tracing::warn!("cannot write {}: {error}", path.display());
                self.has_failed = true;
            }
            _ => {}
        }
    }
}

fn write(path: &Path, kept: &Kept) -> io::Result<()> {
    cairn_conf::replace_file(path, &serde_json::to_vec(kept)?, 0o600)
}
