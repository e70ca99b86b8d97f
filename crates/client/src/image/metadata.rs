//! The keys and values of `rbd image-meta`. Other programs keep limits and keys of encryption there, so each copy of an
//! image gets them.

use super::call::{entries, run, run_even_full, well_formed};
use super::names::header_object;
use super::{Image, ImageError, Inner};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_wire::ceph::Malformed;
use cairn_wire::op::{OMAP_ENTRIES_MAX, OpKind, OpOutput};
use std::collections::BTreeMap;

/// Start of the omap keys in the header.
const PREFIX: &str = "metadata_";
/// Starts of keys that describe this very image, and not its content: cairn's and librbd's own.
const INTERNAL: [&str; 2] = ["cairn.", ".rbd"];
const RESERVATIONS: &str = "cairn.scsi_reservations";
/// Entries that fit into one request, whatever their length.
const ENTRIES_AT_A_TIME: usize = 8;

/// Metadata of an image, by key.
pub type Metadata = BTreeMap<String, Vec<u8>>;

fn is_internal(key: &str) -> bool {
    INTERNAL.iter().any(|start| key.starts_with(start))
}

fn omap_key(key: &str) -> Bytes {
    format!("{PREFIX}{key}").into()
}

/// Returns the metadata that a copy of the image with this id gets.
///
/// # Errors
/// If its header cannot be read.
pub async fn metadata(io: &impl ObjectIo, id: &str) -> Result<Metadata, ImageError> {
    let (header, mut all, mut after) = (header_object(id), Metadata::new(), Bytes::new());
    loop {
        let page = OpKind::OmapGetVals { after, prefix: PREFIX.into(), max: OMAP_ENTRIES_MAX };
        let answer = run(io, &header, vec![page.into()]).await?;
        let page = well_formed(entries(&answer, 0), id, "metadata", &header)?;
        for (key, value) in page {
            let key = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix(PREFIX));
            let key = well_formed(key.ok_or(Malformed), id, "metadata", &header)?;
            if !is_internal(key) {
                all.insert(key.to_owned(), value.to_vec());
            }
        }
        match (page.last(), &answer.results[0].output) {
            (Some((last, _)), OpOutput::Entries { more: true, .. }) => after = last.clone(),
            _ => return Ok(all),
        }
    }
}

/// Makes the metadata of the image with this id exactly `wanted`. The image may be unfinished.
///
/// # Errors
/// If an entry is too long, or an operation fails. A part may then be set.
pub async fn set_metadata(io: &impl ObjectIo, id: &str, wanted: &Metadata) -> Result<(), ImageError> {
    let before = metadata(io, id).await?;
    let mut changes = Vec::new();
    let gone: Vec<Bytes> =
        before.keys().filter(|key| !wanted.contains_key(*key)).map(|key| omap_key(key)).collect();
    for keys in gone.chunks(ENTRIES_AT_A_TIME) {
        changes.push(OpKind::OmapRemove { keys: keys.to_vec().into() });
    }
    let new: Vec<(Bytes, Bytes)> = wanted
        .iter()
        .filter(|(key, value)| !is_internal(key) && before.get(*key) != Some(*value))
        .map(|(key, value)| (omap_key(key), value.clone().into()))
        .collect();
    for entries in new.chunks(ENTRIES_AT_A_TIME) {
        changes.push(OpKind::OmapSet { entries: entries.to_vec().into() });
    }
    for change in changes {
        // Without `Stat`, this would create the header of an image that was just removed.
        run(io, &header_object(id), vec![OpKind::Stat.into(), change.into()]).await?;
    }
    Ok(())
}

impl<I: ObjectIo> Image<I> {
    /// Returns what [`Image::set_reservations`] has stored, or nothing.
    ///
    /// # Errors
    /// If the header cannot be read.
    pub async fn reservations(&self) -> Result<Bytes, ImageError> {
        let Inner { io, id, header, .. } = &*self.inner;
        let get = OpKind::OmapGetVals { after: Bytes::new(), prefix: omap_key(RESERVATIONS), max: 1 };
        let answer = run(io, header, vec![get.into()]).await?;
        let found = well_formed(entries(&answer, 0), id, "metadata", header)?;
        Ok(found.first().map(|(_, value)| value.clone()).unwrap_or_default())
    }

    /// Stores the SCSI reservations, also in a full pool. Copies of the image do not get them.
    ///
    /// # Errors
    /// As for [`Image::write`].
    pub async fn set_reservations(&self, value: Bytes) -> Result<(), ImageError> {
        let _held = self.inner.held().await?;
        let set = OpKind::OmapSet { entries: vec![(omap_key(RESERVATIONS), value)].into() };
        run_even_full(&self.inner.io, &self.inner.header, vec![OpKind::Stat.into(), set.into()]).await?;
        Ok(())
    }

    /// Gives this image the metadata of another one.
    ///
    /// # Errors
    /// As for [`metadata`] and [`set_metadata`].
    pub async fn copy_metadata_from<S: ObjectIo>(&self, from: &Image<S>) -> Result<(), ImageError> {
        let wanted = metadata(&from.inner.io, &from.inner.id).await?;
        set_metadata(&self.inner.io, &self.inner.id, &wanted).await
    }
}
