//! The origin of a snapshot identifies it across images and clusters, whatever its name.
//!
//! A diff of RBD has no record for that, and cannot have unknown ones. But of two names for its end, the last one
//! counts. So the origins travel as a first name, which no snapshot can have. If the diff ends with no snapshot, the
//! last name is empty.

use super::super::call::{entries, run, well_formed};
use super::super::names::origin_key;
use super::StreamError;
use crate::image::{ImageError, Inner, header_of};
use crate::io::ObjectIo;
use cairn_mon_api::schedules::snapshot_line;
use cairn_types::SnapId;
use cairn_wire::op::{Op, OpKind};
use cairn_wire::rbd::Snapshot;

const PREFIX: &str = "cairn/";
/// Longest origin in bytes. Two fit into a name.
const LEN_MAX: usize = 100;

/// Origins of the snapshots with which a diff starts and ends. An unknown one is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Origins {
    pub from: String,
    pub to: String,
}

impl Origins {
    pub fn to_name(&self) -> Option<String> {
        (*self != Origins::default()).then(|| format!("{PREFIX}{}/{}", self.from, self.to))
    }

    pub fn from_name(name: &str) -> Option<Origins> {
        let (from, to) = name.strip_prefix(PREFIX)?.split_once('/')?;
        (from.len().max(to.len()) <= LEN_MAX && !to.contains('/'))
            .then(|| Origins { from: from.into(), to: to.into() })
    }

    /// Returns whether the diff is known to start from another snapshot than that of this origin.
    pub fn excludes_start(&self, origin: &str) -> bool {
        !self.from.is_empty() && !origin.is_empty() && self.from != origin
    }
}

/// Operation on the header that notes that a snapshot came with a stream. The origin is empty if that names none.
pub fn note(snap: SnapId, origin: &str) -> Op {
    OpKind::OmapSet { entries: vec![(origin_key(snap), origin.to_owned().into())].into() }.into()
}

/// What [`note`] has stored.
async fn imported<I: ObjectIo>(image: &Inner<I>, snap: &Snapshot) -> Result<Option<String>, ImageError> {
    let get = OpKind::OmapGetValsByKeys { keys: vec![origin_key(snap.id)].into() };
    let answer = run(&image.io, &image.header, vec![get.into()]).await?;
    let found = well_formed(entries(&answer, 0), &image.name, "header", &image.header)?.first();
    Ok(found.map(|(_, origin)| String::from_utf8_lossy(origin).into_owned()))
}

/// Origin of a snapshot, for a diff.
pub async fn of<I: ObjectIo>(image: &Inner<I>, snap: Option<&Snapshot>) -> Result<String, ImageError> {
    let Some(snap) = snap else { return Ok(String::new()) };
    if let Some(origin) = imported(image, snap).await?.filter(|origin| !origin.is_empty()) {
        return Ok(origin);
    }
    if snapshot_line(&snap.name).is_none() {
        return Ok(format!("{}.{:x}.{:x}", image.id, snap.id.0, snap.created.0));
    }
    // A name with a line means the same snapshot in an image and its mirrors. Only the disks of one VM share it, and
    // they differ in their global ids.
    let global_id = header_of(&image.io, &image.name, &image.id).await?.links.global_id;
    Ok(global_id.map(|id| format!("{id:x}")).unwrap_or_default())
}

/// Fails unless `start` is the snapshot from which a diff was made. With `force`, only if it is known to be another.
pub async fn check_start<I: ObjectIo>(
    image: &Inner<I>,
    start: &Snapshot,
    diff: &Origins,
    force: bool,
) -> Result<(), StreamError> {
    let (imported, own) = (imported(image, start).await?, of(image, Some(start)).await?);
    let (image, snap) = (image.full_name(), start.name.clone());
    if diff.excludes_start(imported.as_deref().unwrap_or_default()) {
        return Err(StreamError::OtherStart { image, snap });
    }
    let is_confirmed = if snapshot_line(&snap).is_some() {
        !diff.excludes_start(&own)
    } else if diff.from.is_empty() {
        // The streams of `rbd` have only names. Such a diff can at least be held to a chain of them.
        imported.is_some_and(|origin| origin.is_empty())
    } else {
        diff.from == own
    };
    if is_confirmed || force { Ok(()) } else { Err(StreamError::UnknownStart { image, snap }) }
}
