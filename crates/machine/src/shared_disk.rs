//! Creates several OSDs on one disk of this machine, each on a partition.

use super::disks::{Disks, stores};
use super::machine::Machine;
use super::osd::{self, NewOsd};
use anyhow::{Context, Error, bail, ensure};
use cairn_command::session::Session;
use cairn_conf::Layout;
use cairn_mon_api::{Content, SharedDisk};
use cairn_node::disks::{check, partitions};
use cairn_types::{OsdId, OsdMap};
use std::path::Path;

/// Refuses to share a disk if a pool could then have two replicas on it.
pub fn check_placement(map: &OsdMap) -> anyhow::Result<()> {
    let layout = cairn_crush::layout::Layout::of(map)?;
    for (&id, pool) in map.pools.iter().filter(|(_, pool)| pool.size > 1) {
        if layout.rule(id).is_some_and(|rule| rule.osds().any(|osd| rule.domain(osd) == Some(osd))) {
            bail!(
                "pool '{}' has the failure domain osd, so two of its replicas could lie on this disk: create one OSD on it, or give the pool a rule for hosts",
                pool.name
            );
        }
    }
    Ok(())
}

/// Partitions the disk and creates its OSDs, as far as an earlier call has not. Returns the first of them.
pub async fn create(
    session: &Session,
    layout: &Layout,
    shared: &SharedDisk,
    mut like: NewOsd,
) -> anyhow::Result<OsdId> {
    let SharedDisk { path, serial, wipe, count, only } = shared;
    check_placement(&session.mon.osd_map().await?)?;
    let device = Path::new(path).canonicalize().with_context(|| format!("cannot find {path}"))?;
    let disk = Disks::default().list(layout)?.into_iter().find(|disk| Path::new(&disk.path) == device);
    let mut disk =
        disk.with_context(|| format!("{path} is not a whole disk: `cairn node disks` lists those"))?;
    let failed = || format!("cannot partition {path}");
    let found = partitions::find(&device, *count).with_context(failed)?;
    if found.is_some() {
        // Each partition is checked by itself.
        disk.content = Content::Empty;
    }
    check(&disk, serial.as_deref(), *wipe).map_err(Error::msg)?;
    let all = found
        .map_or_else(|| partitions::create(&device, disk.size_bytes, *count), Ok)
        .with_context(failed)?;

    // The later partitions are checked before the first one gets its OSD.
    let used = stores(layout)?;
    for partition in all.iter().filter(|partition| !used.contains_key(*partition)).skip(1) {
        super::store::Disk::open(partition, *wipe)?;
    }
    like.host = like.host.or(Machine::of(layout)?.name);
    let (mut first, mut created) = (None, 0);
    for (partition, _) in
        all.into_iter().zip(1..).filter(|(_, number)| only.is_none_or(|only| only == *number))
    {
        let osd = match used.get(&partition).and_then(|name| name.osd_id()) {
            Some(osd) => osd,
            None => {
                created += 1;
                let new =
                    NewOsd { device: Some(partition), serial: serial.clone(), wipe: *wipe, ..like.clone() };
                osd::create(session, layout, &new).await?
            }
        };
        first.get_or_insert(osd);
        like.host.get_or_insert_with(|| osd::made_up_host(osd));
    }
    let first = first.with_context(|| format!("{path} has only {count} partitions"))?;
    ensure!(created > 0, "{path} is in use: {first}");
    Ok(first)
}
