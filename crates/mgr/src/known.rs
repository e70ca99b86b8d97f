//! What a mgr knew last, in a file beside its configuration. `cairn report` needs it while the monitors do not answer.

use cairn_conf::Layout;
use cairn_types::{EntityKind, MgrMap, OsdMap, SocketAddrs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

const FILE: &str = "known.json";
/// Least time between two writes.
const PAUSE: Duration = Duration::from_secs(5);

#[derive(Default, Serialize, Deserialize)]
pub struct Known {
    /// The addresses of all mgrs that it has learned of, by their names without `mgr.`.
    pub mgrs: BTreeMap<String, SocketAddrs>,
    /// The OSD map, for people.
    pub osd_map: String,
}

fn read_file(path: &Path) -> Option<Known> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// What the first mgr in a directory knew.
pub fn read(layout: &Layout) -> Option<Known> {
    let mut mgrs = layout.daemons().ok()?.into_iter().filter(|name| name.kind() == EntityKind::Mgr);
    mgrs.find_map(|name| read_file(&layout.entity_dir(&name).join(FILE)))
}

/// Writes the newest maps beside a file of the mgr.
pub(crate) async fn keep(beside: Option<PathBuf>, mut maps: watch::Receiver<Option<(MgrMap, OsdMap)>>) {
    let Some(path) = beside.map(|file| file.with_file_name(FILE)) else { return };
    while maps.changed().await.is_ok() {
        let (path, Some((mgrs, osd_map))) = (path.clone(), maps.borrow_and_update().clone()) else {
            continue;
        };
        _ = tokio::task::spawn_blocking(move || write(&path, &mgrs, &osd_map)).await;
        tokio::time::sleep(PAUSE).await;
    }
}

fn write(path: &Path, mgrs: &MgrMap, osd_map: &OsdMap) {
    // A mgr leaves the map when it is cut off, and that is when its logs matter.
    let mut known = Known { osd_map: format!("{osd_map:#?}\n"), ..read_file(path).unwrap_or_default() };
    let active = mgrs.active.iter().map(|(name, info)| (name, info));
    known.mgrs.extend(active.chain(&mgrs.standbys).map(|(name, info)| (name.clone(), info.addr.socket)));
    let written = serde_json::to_vec(&known)
        .map_err(Into::into)
        .and_then(|json| cairn_conf::replace_file(path, &json, 0o644));
    if let Err(error) = written {
        tracing::debug!(file = %path.display(), %error, "cannot keep the maps for a report");
    }
}
