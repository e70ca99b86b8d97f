//! Proves without a snapshot, and without the right to write, that nobody has written an image while it was read: its
//! objects have the same versions before and after.

use super::names::data_object;
use super::{ImageError, Inner, OBJECTS_AT_A_TIME};
use crate::io::{At, ObjectIo};
use cairn_wire::op::OpKind;
use cairn_wire::rbd::object_map::NONE;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::ops::Range;

/// What the objects in a range were before they were read.
#[derive(Debug)]
pub struct Versions {
    objects: Range<u64>,
    /// Those that existed, in order, with their versions.
    existing: Vec<(u64, u64)>,
    /// Why the reader has no snapshot.
    why: String,
}

impl<I: ObjectIo> Inner<I> {
    /// Reads the current versions of objects: one request for each that may exist.
    pub async fn versions(&self, objects: Range<u64>, why: String) -> Result<Versions, ImageError> {
        let map = self.map_of(None).await?;
        let candidates: Vec<u64> = objects
            .clone()
            .filter(|object| map.as_ref().is_none_or(|map| map.get(*object) != NONE))
            .collect();
        let stat = |object: u64| async move {
            let name = data_object(&self.object_prefix, object);
            let answer = self.read_object_at(&name, At::Head, OpKind::Stat).await?;
            Ok::<_, ImageError>(answer.map(|answer| (object, answer.user_version)))
        };
        let mut answers = stream::iter(candidates).map(stat).buffered(OBJECTS_AT_A_TIME).boxed();
        let mut existing = Vec::new();
        while let Some(found) = answers.try_next().await? {
            existing.extend(found);
        }
        Ok(Versions { objects, existing, why })
    }

    fn written(&self, before: &Versions) -> ImageError {
        ImageError::Written { image: self.full_name(), why: before.why.clone() }
    }

    /// Ends a copy early that [`Inner::check_unwritten`] would fail. `version` is `None` if the object does not exist.
    pub fn check_version(&self, object: u64, version: Option<u64>) -> Result<(), ImageError> {
        let Some(before) = self.expected_versions() else { return Ok(()) };
        let at = before.existing.binary_search_by_key(&object, |(object, _)| *object);
        if before.objects.contains(&object) && at.ok().map(|at| before.existing[at].1) != version {
            return Err(self.written(before));
        }
        Ok(())
    }

    /// Fails if this reader expects versions, and an object has another one now. A copy calls this after its last read,
    /// and before its last bytes leave.
    pub async fn check_unwritten(&self) -> Result<(), ImageError> {
        let Some(before) = self.expected_versions() else { return Ok(()) };
        if self.versions(before.objects.clone(), String::new()).await?.existing != before.existing {
            return Err(self.written(before));
        }
        self.verify().await
    }
}
