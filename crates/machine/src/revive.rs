//! Continues a cluster from its disks, after all system disks were lost with monitors and keys.

use super::adopt::{check_wanted, identify, load};
use super::exported::Exported;
use super::genesis::found_with;
use super::opener::Opener;
use anyhow::{Context, bail};
use cairn_command::session::block_on;
use cairn_conf::Layout;
use cairn_mon::service::{ClusterState, Heir, Remains};
use cairn_mon_api::keys::BeginBasic;
use cairn_node::authority::cluster_key;
use cairn_store::format::superblock::Superblock;
use cairn_store::keys::HolderKey;
use cairn_types::{Fsid, OsdId, OsdMap, OsdMapIncremental, Rights};
use std::path::PathBuf;

/// The newest maps that the disks have.
#[derive(Debug)]
pub struct Revival {
    first: OsdMap,
    increments: Vec<OsdMapIncremental>,
    newest: OsdMap,
    without: Vec<OsdId>,
    basic: Option<BeginBasic>,
}

/// Continues the basic protection of disks, with their recovery key. With their cluster keys too, if those are known: the
/// disks of the other machines then open by themselves.
fn continue_basic(stores: &[Superblock], opener: &Opener) -> Option<BeginBasic> {
    let areas = || stores.iter().filter_map(Superblock::key_area);
    let area = areas().find(|area| area.basic().is_some())?;
    let mut keys = opener.cluster_keys_of(area);
    if keys.is_empty() {
        keys.push(HolderKey::generate());
    }
    let is_continued = areas().any(|area| area.open_key().is_none());
    let (recovery, keys) = (area.recipients()?.recovery, keys.iter().map(cluster_key).collect());
    Some(BeginBasic { from: None, recovery, keys, is_continued })
}

impl Revival {
    /// Reads the disks, which must be all of their cluster, except those of the OSDs `without` and those whose
    /// maps are `exported`.
    pub fn read(
        devices: &[PathBuf],
        without: &[OsdId],
        exported: &[PathBuf],
        opener: &mut Opener,
    ) -> anyhow::Result<Revival> {
        let stores = devices.iter().map(|device| identify(device)).collect::<anyhow::Result<Vec<_>>>()?;
        if let Some(other) = stores.iter().position(|store| store.cluster != stores[0].cluster) {
            bail!(
                "{} and {} belong to different clusters: name only the disks of one",
                devices[0].display(),
                devices[other].display()
            );
        }
        stores.iter().for_each(|store| opener.add_share(store.key_area()));
        let (mut all, basic) = (Vec::new(), continue_basic(&stores, opener));
        for (device, store) in devices.iter().zip(&stores) {
            let key = block_on(super::unlock::key_of(device, store, opener, None));
            let key = key
                .context("if its cluster still runs, use `cairn node join TOKEN --adopt DISK`. Otherwise")?;
            let Some((first, increments)) = load(device, key.as_ref())?.maps else { continue };
            let mut newest = first.clone();
            increments.iter().try_for_each(|change| newest.follow(change))?;
            all.push(Revival { first, increments, newest, without: without.to_vec(), basic: basic.clone() });
        }
        let files = Exported::read_all(exported)?;
        // The check below names a file of another cluster.
        for Exported { maps, newest, .. } in
            files.values().filter(|it| it.newest.fsid.0 == stores[0].cluster).cloned()
        {
            all.push(Revival {
                first: maps.first,
                increments: maps.increments,
                newest,
                without: without.to_vec(),
                basic: basic.clone(),
            });
        }
        let best = all.into_iter().max_by_key(|it| (it.newest.epoch, std::cmp::Reverse(it.first.epoch)));
        let best = best.context("these OSDs have never run, so they have no data: leave --adopt out")?;
        let map = &best.newest;
        devices.iter().zip(&stores).try_for_each(|(device, store)| check_wanted(map, device, store))?;
        files.values().try_for_each(|file| file.check(map))?;
        let machines =
            map.auth.iter().filter(|(_, entity)| entity.rights == Rights::Machine && !entity.is_revoked());
        if let several @ [_, _, ..] = &machines.map(|(name, _)| name.id()).collect::<Vec<_>>()[..]
            && files.is_empty()
            && without.is_empty()
        {
            bail!(
                "these disks belong to a cluster of {}: join that with `cairn node join TOKEN --adopt DISK`. If \
                 all its system disks are lost, run `cairn store export-maps` for the other machines' disks, and add --maps FILE; \
                 name the OSDs of lost disks in --without",
                several.join(", ")
            );
        }
        for (osd, info) in map.osds.iter().filter(|(_, info)| !info.is_destroyed()) {
            match (
                stores.iter().any(|store| store.osd == osd.0) || files.contains_key(osd),
                without.contains(osd),
            ) {
                (true, true) => bail!("one of the disks has {osd}: leave `--without {}` out", osd.0),
                (false, false) if info.up_from.0 > 0 => bail!(
                    "{osd} is on none of these disks, and may have newer writes: add its disk to --adopt or --maps, or give it up \
                     with `--without {}`",
                    osd.0
                ),
                _ => {}
            }
        }
        Ok(best)
    }

    /// Id of the cluster.
    pub fn fsid(&self) -> Fsid {
        self.newest.fsid
    }

    /// Creates the monitor of a new machine. The old certificates are worthless without their CA, so their entries go.
    pub fn found(self, layout: &Layout) -> anyhow::Result<()> {
        let Revival { first, mut increments, newest, without, basic } = self;
        found_with(layout, newest.fsid, |genesis| {
            let epoch = newest.epoch.next();
            let mut next = OsdMap { epoch, auth: genesis.auth, ceph_since: None, ..newest.clone() };
            (next.pg_temp, next.primary_temp) = Default::default();
            for (&osd, &(mut info)) in newest.osds.iter().filter(|(_, info)| info.up) {
                (info.up, info.down_at) = (false, epoch);
                next.osds.insert(osd, info);
            }
            increments.push(newest.diff(&next));
            let (name, addrs) = genesis.mons.into_iter().next().context("the machine has no monitor")?;
            let remains = Remains { first, increments, unknown: without, backup: None };
            let state = ClusterState::rebuild(
                remains,
                Heir { name, addrs, new_key: None },
                genesis.now,
                cairn_net::random_u64(),
            )?;
            match &basic {
                Some(begin) => Ok(state.with_basic_protection(begin, genesis.now)?),
                None => Ok(state),
            }
        })
    }
}
