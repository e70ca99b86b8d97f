//! Creates the directory of a new cluster.

use super::Args;
use crate::cmd::session::now_ms;
use crate::cmd::store::random_uuid;
use anyhow::bail;
use cairn_conf::{ClientConf, ClusterPlan, DaemonConf, Layout, NodeConf, Role, create_cluster};
use cairn_mon::daemon::{self, Seed};
use cairn_mon::service::{ClusterState, Genesis};
use cairn_mon_api::AuthList;
use cairn_types::{AuthEntity, EntityAddr, EntityKind, Fsid, Level, Rights, Timestamp};
use std::collections::BTreeMap;
use std::time::SystemTime;

const MONS_DEFAULT: u8 = 3;
const OSDS_DEFAULT: u32 = 3;
const OSD_BYTES_DEFAULT: u64 = 10 << 30;

/// Creates certificates, configuration files and the initial state of the monitors. The OSDs' stores are
/// created later, when the monitors can assign their numbers.
pub fn create(layout: &Layout, args: &Args) -> anyhow::Result<()> {
    let fsid = random_uuid()?;
    let plan = ClusterPlan {
        fsid: Fsid(fsid),
        now: SystemTime::now(),
        mons: args.mons.unwrap_or(MONS_DEFAULT),
        osds: args.osds.unwrap_or(OSDS_DEFAULT),
        osd_bytes: args.osd_size.unwrap_or(OSD_BYTES_DEFAULT),
        seed: u64::from_le_bytes(fsid[8..].try_into().expect("16 bytes have 8 behind the eighth")),
    };
    create_cluster(layout, &plan, |staged| {
        found_at(staged, plan.fsid, args.level.map_or(Level::NEWEST, Level))
    })
}

/// Writes the cluster's initial state to each monitor.
pub fn found_monitors(layout: &Layout, fsid: Fsid) -> anyhow::Result<()> {
    found_at(layout, fsid, Level::NEWEST)
}

fn found_at(layout: &Layout, fsid: Fsid, level: Level) -> anyhow::Result<()> {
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
    let state =
        Box::new(ClusterState::at_level(Genesis { fsid, now: Timestamp(now_ms()), mons, auth }, level));
    for conf in &founders {
        let Role::Mon(own) = &conf.role else { continue };
        daemon::create(&own.data, &conf.name, Seed::Rebuilt(state.clone()))?;
    }
    Ok(())
}

/// Checks that an existing cluster has the number of daemons that the command line asks for.
pub fn check_same(layout: &Layout, args: &Args) -> anyhow::Result<()> {
    let names = layout.daemons()?;
    let count = |kind| names.iter().filter(|name| name.kind() == kind).count();
    let dir = layout.dir().display();
    let (mons, osds) = (count(EntityKind::Mon), count(EntityKind::Osd));
    if args.mons.is_some_and(|wanted| usize::from(wanted) != mons) {
        bail!(
            "{dir} already has a cluster with {mons} monitors; omit --mons to start it, or use another --dir"
        );
    }
    if args.osds.is_some_and(|wanted| wanted as usize != osds) {
        bail!("{dir} already has a cluster with {osds} OSDs; omit --osds to start it, or use another --dir");
    }
    Ok(())
}
