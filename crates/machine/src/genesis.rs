//! The initial state of a new cluster.

use cairn_command::session::now_ms;
use cairn_conf::{ClientConf, DaemonConf, Layout, NodeConf, Role};
use cairn_mon::daemon::{self, Seed};
use cairn_mon::service::{ClusterState, Genesis};
use cairn_mon_api::AuthList;
use cairn_mon_api::keys::BeginBasic;
use cairn_node::authority::cluster_key;
use cairn_store::keys::{HolderKey, RecoveryKey};
use cairn_types::{AuthEntity, EntityAddr, EntityKind, Fsid, Level, Rights, Timestamp};
use std::collections::BTreeMap;

/// Writes the cluster's initial state to each monitor.
pub fn found_monitors(layout: &Layout, fsid: Fsid) -> anyhow::Result<()> {
    found_at(layout, fsid, Level::NEWEST)
}

/// Like [`found_monitors`], at a level of choice.
pub fn found_at(layout: &Layout, fsid: Fsid, level: Level) -> anyhow::Result<()> {
    found_with(layout, fsid, |genesis| Ok(ClusterState::at_level(genesis, level)))
}

/// Like [`found_monitors`], for a cluster of machines. Its disks get basic protection with this recovery key.
pub fn found_protected(layout: &Layout, fsid: Fsid, recovery: &RecoveryKey) -> anyhow::Result<()> {
    let keys = vec![cluster_key(&HolderKey::generate())];
    let begin = BeginBasic { from: None, recovery: recovery.public(), keys, is_continued: false };
    found_with(layout, fsid, |genesis| {
        let now = genesis.now;
        Ok(ClusterState::at_level(genesis, Level::NEWEST).with_basic_protection(&begin, now)?)
    })
}

pub(super) fn found_with(
    layout: &Layout,
    fsid: Fsid,
    state: impl FnOnce(Genesis) -> anyhow::Result<ClusterState>,
) -> anyhow::Result<()> {
    let mut founders = Vec::new();
    for name in layout.daemons()?.into_iter().filter(|name| name.kind() == EntityKind::Mon) {
        founders.push(DaemonConf::load(&layout.daemon_conf(&name))?);
    }
    let addr = |conf: &DaemonConf| EntityAddr { socket: conf.listen, nonce: 0 };
    let mons: BTreeMap<_, _> =
        founders.iter().map(|conf| (conf.name.id().to_owned(), vec![addr(conf)])).collect();
    // The first client may do everything, and make others.
    let first = ClientConf::load(&layout.client_conf())?.load_identity()?;
    let mut auth = AuthList::new();
    match NodeConf::load(layout)? {
        Some(node) => {
            auth.insert(first.name().clone(), AuthEntity::new(first.key(), Rights::Machine));
            for name in layout.daemons()? {
                let own = DaemonConf::load(&layout.daemon_conf(&name))?.load_identity()?;
                let rights = Rights::Daemon { machine: node.name.parse().ok() };
                auth.insert(name, AuthEntity::new(own.key(), rights));
            }
        }
        None => {
            auth.insert(first.name().clone(), AuthEntity::new(first.key(), Rights::Operator));
        }
    }
    let state = Box::new(state(Genesis { fsid, now: Timestamp(now_ms()), mons, auth })?);
    for conf in &founders {
        let Role::Mon(own) = &conf.role else { continue };
        daemon::create(&own.data, &conf.name, Seed::Rebuilt(state.clone()))?;
    }
    Ok(())
}
