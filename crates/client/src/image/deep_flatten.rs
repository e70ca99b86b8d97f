//! Clones with the feature deep-flatten. Their objects are copied from the parent as if that had happened before their
//! first snapshot, and only then changed. So after flattening, no snapshot needs the parent either.
//!
//! RBD copies like this without the feature, too, and its rollback relies on it. So its clones are treated alike.

use super::call::{call, run_even_full};
use super::data::all_ended;
use super::names::{FEATURE_OBJECT_MAP, snap_map_object};
use super::{ImageError, Inner, OBJECTS_AT_A_TIME};
use crate::io::{At, ObjectIo};
use cairn_wire::ErrorCode;
use cairn_wire::rbd::object_map::{EXISTS, EXISTS_CLEAN, NONE};
use futures_util::stream::{self, StreamExt};

impl<I: ObjectIo> Inner<I> {
    /// Returns whether a write has snapshots that must get the parent's data first.
    pub fn is_deep(&self, at: &At) -> bool {
        matches!(at, At::Preserving(_)) && self.has_deep_copies()
    }

    /// Adds an object to the maps of all snapshots. The current version has its mark already, so a map that is stored
    /// later gets it from there.
    pub async fn mark_in_snapshots(&self, object: u64, at: &At) -> Result<(), ImageError> {
        let (At::Preserving(snaps), true) = (at, self.has_feature(FEATURE_OBJECT_MAP)) else { return Ok(()) };
        let _settling = self.marks.settling.read().await;
        let mark = |n: usize| async move {
            let state = if n + 1 == snaps.ids.len() { EXISTS } else { EXISTS_CLEAN };
            let update = call("rbd", "object_map_update", |out| {
                _ = out.u64(object).u64(object + 1).u8(state).u8(1).u8(NONE)
            });
            match run_even_full(&self.io, &snap_map_object(&self.id, snaps.ids[n]), vec![update]).await {
                // A map that is missing, damaged or too short excludes nothing.
                Err(error)
                    if matches!(error.code(), Some(ErrorCode::NOENT | ErrorCode::IO | ErrorCode::RANGE)) =>
                {
                    Ok(())
                }
                marked => Ok(marked.map(drop)?),
            }
        };
        all_ended(stream::iter((0..snaps.ids.len()).map(mark)).buffer_unordered(OBJECTS_AT_A_TIME)).await
    }

    /// Gives snapshots the parent's data from an offset on, before the image shrinks: flattening will not reach it.
    pub async fn copy_for_snapshots_from(&self, offset: u64) -> Result<(), ImageError> {
        let Some(parent) = self.parent.read().clone().filter(|parent| parent.overlap > offset) else {
            return Ok(());
        };
        if !self.has_deep_copies() || self.writes.snaps().ids.is_empty() {
            return Ok(());
        }
        self.copy_missing(
            offset / self.layout.object_len()..self.layout.object_count(parent.overlap),
            &parent,
        )
        .await
    }
}
