//! Access to the OSD map while a request is carried out.

use super::{Draft, Refusal, clip, crush};
use cairn_crush::CrushMap;
use cairn_mon_api::AuthList;
use cairn_types::{Epoch, OsdId, OsdInfo, OsdMap, PgId, Pool, PoolId};

/// Bytes of a CRUSH map that take as long to read as examining one entry of another map.
const CRUSH_BYTES_PER_ENTRY: usize = 4;

impl Draft<'_> {
    /// Decodes the CRUSH map. The map is a single value, so the work grows with the cluster.
    pub(super) fn crush(&mut self) -> Result<CrushMap, Refusal> {
        *self.work += self.next.osd_map.crush.bytes().len() / CRUSH_BYTES_PER_ENTRY;
        crush::decode(&self.next.osd_map.crush)
    }

    /// Changes the CRUSH map. Its version increases only if the map differs afterwards.
    pub(super) fn change_crush<T>(
        &mut self,
        edit: impl FnOnce(&mut CrushMap) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let mut map = self.crush()?;
        let done = edit(&mut map)?;
        crush::replace(&mut self.next.osd_map, &map)?;
        Ok(done)
    }

    /// The map as changed so far.
    pub(in crate::service) fn map(&self) -> &OsdMap {
        &self.next.osd_map
    }

    /// The entities that may connect.
    pub(in crate::service) fn auth(&mut self) -> &mut AuthList {
        &mut self.next.osd_map.auth
    }

    /// The epoch that the transaction will create.
    pub(super) fn epoch(&self) -> Epoch {
        self.next.osd_map.epoch
    }

    pub(super) fn osd(&mut self, osd: OsdId) -> Result<&mut OsdInfo, Refusal> {
        self.next.osd_map.osds.get_mut(&osd).ok_or(Refusal::NoOsd { osd })
    }

    pub(super) fn pool(&mut self, name: &str) -> Result<(PoolId, &mut Pool), Refusal> {
        let pools = &mut self.next.osd_map.pools;
        let id = pools.iter().find(|(_, pool)| pool.name == name).map(|(id, _)| *id);
        id.and_then(|id| Some((id, pools.get_mut(&id)?))).ok_or_else(|| Refusal::NoPool { pool: clip(name) })
    }

    /// Removes the entries of placement groups for which `keep` returns `false`.
    pub(super) fn retain_pgs(&mut self, keep: impl Fn(PgId) -> bool) {
        let map = &mut self.next.osd_map;
        map.pg_temp.retain(|pg, _| keep(*pg));
        map.primary_temp.retain(|pg, _| keep(*pg));
        map.shards.retain(|pg, _| keep(*pg));
        map.upmap.retain(|pg, _| keep(*pg));
        map.upmap_items.retain(|pg, _| keep(*pg));
    }
}
