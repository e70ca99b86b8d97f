//! Creates the directory of a new cluster.

use super::Args;
use anyhow::bail;
use cairn_conf::{ClusterPlan, Layout, create_cluster};
use cairn_machine::device::random_uuid;
use cairn_machine::genesis::found_at;
use cairn_types::{EntityKind, Fsid, Level};
use std::time::SystemTime;

const MONS_DEFAULT: u8 = 3;
const OSDS_DEFAULT: u32 = 3;
const OSD_BYTES_DEFAULT: u64 = 10 << 30;

/// Creates certificates, configuration files and the initial state of the monitors. The OSDs' stores are
/// created later, when the monitors can assign their numbers.
pub fn create(layout: &Layout, args: &Args) -> anyhow::Result<()> {
    let fsid = random_uuid();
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
