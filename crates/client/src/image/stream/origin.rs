//! The origin of a snapshot identifies it across images and clusters, whatever its name.
//!
//! A diff of RBD has no record for that, and cannot have unknown ones. But of two names for its end, the last one
//! counts. So the origins travel as a first name, which no snapshot can have.

use super::super::call::{entries, run, well_formed};
use super::super::names::origin_key;
use crate::image::{ImageError, Inner};
use crate::io::ObjectIo;
use cairn_mon_api::schedules::snapshot_line;
use cairn_wire::op::OpKind;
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

/// Origin of a snapshot that came with a diff; empty for others.
pub async fn imported<I: ObjectIo>(image: &Inner<I>, snap: &Snapshot) -> Result<String, ImageError> {
    let get = OpKind::OmapGetValsByKeys { keys: vec![origin_key(snap.id)].into() };
    let answer = run(&image.io, &image.header, vec![get.into()]).await?;
    let found = well_formed(entries(&answer, 0), &image.name, "header", &image.header)?.first();
    Ok(found.map(|(_, origin)| String::from_utf8_lossy(origin).into_owned()).unwrap_or_default())
}

/// Origin of a snapshot, for a diff.
pub async fn of<I: ObjectIo>(image: &Inner<I>, snap: Option<&Snapshot>) -> Result<String, ImageError> {
    // A name with a line is unique, and means the same snapshot in an image and its mirrors.
    let Some(snap) = snap.filter(|snap| snapshot_line(&snap.name).is_none()) else {
        return Ok(String::new());
    };
    let imported = Some(imported(image, snap).await?).filter(|origin| !origin.is_empty());
    Ok(imported.unwrap_or_else(|| format!("{}.{:x}.{:x}", image.id, snap.id.0, snap.created.0)))
}
