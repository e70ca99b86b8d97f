//! What the stored maps tell about the versions of an image.

use super::stored::{Stored, any_changed, read_map};
use crate::image::call::{entries, run, value_of, well_formed};
use crate::image::names::{FEATURE_OBJECT_MAP, INVALID_MAPS, map_object, snap_map_object};
use crate::image::{ImageError, Inner, OBJECTS_AT_A_TIME, rbd_rollback};
use crate::io::ObjectIo;
use cairn_types::SnapId;
use cairn_wire::op::OpKind;
use cairn_wire::rbd::object_map::{EXISTS, ObjectMap, PENDING};
use cairn_wire::rbd::{Snapshot, snapshot_key};
use futures_util::stream::{self, StreamExt, TryStreamExt};

impl<I: ObjectIo> Inner<I> {
    /// Returns false if an RBD client has disabled the maps, or has flagged that of a version as invalid.
    ///
    /// librbd's rollback copies the map of a snapshot without its flag, and later snapshots inherit that copy. So no map
    /// counts once the image has had both such a rollback and a snapshot with an invalid map.
    async fn is_map_valid(&self, snap: Option<SnapId>) -> Result<bool, ImageError> {
        let key = snap.map_or_else(|| "flags".to_owned(), snapshot_key);
        let keys = vec![INVALID_MAPS.into(), "features".into(), key.clone().into()];
        let get = OpKind::OmapGetValsByKeys { keys: keys.into() };
        let answer = run(&self.io, &self.header, vec![get.into()]).await?;
        let is_valid = entries(&answer, 0).and_then(|found| {
            let features = value_of(found, "features").map_or(Ok(0), |mut from| from.u64())?;
            let flags = match (value_of(found, &key), snap) {
                (Some(mut from), Some(_)) => Snapshot::decode(&mut from)?.flags,
                (Some(mut from), None) => from.u64()?,
                (None, Some(_)) => return Ok(false),
                (None, None) => 0,
            };
            Ok(features & FEATURE_OBJECT_MAP != 0 && flags == 0)
        });
        if entries(&answer, 0).is_ok_and(|found| value_of(found, INVALID_MAPS).is_some())
            && rbd_rollback::last(&self.io, &self.id).await?.is_some()
        {
            return Ok(false);
        }
        well_formed(is_valid, &self.name, "flags", &self.header)
    }

    /// Reads the own map of a version. `None` if it is missing, damaged or invalid.
    pub(super) async fn valid_map(&self, snap: Option<SnapId>) -> Result<Option<Stored>, ImageError> {
        // In this order, because a rebuild clears the flag last.
        if self.is_shared() && !self.is_map_valid(snap).await? {
            return Ok(None);
        }
        let object = snap.map_or_else(|| map_object(&self.id), |snap| snap_map_object(&self.id, snap));
        let mut stored = read_map(&self.io, &object).await?;
        if let Some(Stored { map, .. }) = stored.as_mut().filter(|_| self.is_shared()) {
            map.replace(0..map.objects(), |state| if state == PENDING { EXISTS } else { state });
        }
        Ok(stored)
    }

    /// Returns which objects may have data in a version. `None` if any may. Unless the image is shared with RBD clients,
    /// these include the objects of all older versions.
    pub async fn map_of(&self, snap: Option<SnapId>) -> Result<Option<ObjectMap>, ImageError> {
        let own = self.valid_map(snap).await?.map(|own| own.map);
        let (None, Some(snap)) = (&own, snap) else { return Ok(own) };
        let Some(mut head) = self.valid_map(None).await? else { return Ok(None) };
        if head.since.is_some_and(|since| since < snap) {
            return Ok(Some(head.map));
        }
        // It may have been stored between the two requests.
        if let Some(own) = self.valid_map(Some(snap)).await? {
            return Ok(Some(own.map));
        }
        any_changed(&mut head.map);
        Ok((!self.is_shared()).then_some(head.map))
    }

    /// Joins the maps of snapshots: which objects may have been written before one of them. `None` if any may.
    pub async fn changed_in(
        &self,
        snaps: impl ExactSizeIterator<Item = SnapId>,
        objects: u64,
    ) -> Result<Option<ObjectMap>, ImageError> {
        // It would take longer than asking for each object.
        if snaps.len() as u64 > objects {
            return Ok(None);
        }
        let mut maps = stream::iter(snaps.map(|snap| self.map_of(Some(snap)))).buffered(OBJECTS_AT_A_TIME);
        let mut changed = ObjectMap::default();
        while let Some(map) = maps.try_next().await? {
            let Some(map) = map else { return Ok(None) };
            changed.join(&map);
        }
        Ok(Some(changed))
    }
}
