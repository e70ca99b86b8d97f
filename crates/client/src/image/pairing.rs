//! Which image of another cluster is the mirror of an image. Names do not tell: they change, and are used again.

use super::call::Links;
use super::catalog::{directory, rename};
use super::mirror::common;
use super::{ImageError, OBJECTS_AT_A_TIME, header_of, id_of, name_by_id, snapshots};
use crate::io::ObjectIo;
use cairn_mon_api::schedules::snapshot_line;
use cairn_wire::rbd::Snapshot;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// The image that is sent.
pub struct Primary {
    /// `CLUSTER/POOL/IMAGE`, all as ids; `None` if the caller did not name the cluster.
    pub identity: Option<String>,
    /// Its snapshots, up to the one that is sent.
    pub snaps: Vec<Snapshot>,
    /// Set if other images may have the same line, and snapshots of the same names.
    pub global_id: Option<u64>,
}

impl Primary {
    /// Returns whether the mirror with this header and these snapshots may be changed. `source` describes the image.
    pub fn may_replace(&self, links: &Links, theirs: &[Snapshot], source: &str) -> bool {
        let Some(mirror) = &links.mirror else { return false };
        match (self.identity.as_deref(), followed(links)) {
            (Some(own), Some(followed)) if own == followed => true,
            _ if !self.may_be_related(links, theirs) => false,
            // Another mirror of the same image was promoted, in a third cluster.
            (Some(own), Some(followed)) => {
                own.split('/').next() != followed.split('/').next() && common(&self.snaps, theirs).is_some()
            }
            // It has nothing complete to lose.
            _ if theirs.is_empty() && mirror.source == source => true,
            // Lines are random, so a namesake has none of them.
            _ => {
                let own: BTreeSet<u32> =
                    self.snaps.iter().filter_map(|snap| snapshot_line(&snap.name)).collect();
                let names = theirs.iter().map(|snap| &snap.name).chain([&mirror.next]);
                names.filter_map(|name| snapshot_line(name)).any(|line| own.contains(&line))
            }
        }
    }

    /// Returns whether equal lines and names of snapshots mean anything for these two images.
    fn may_be_related(&self, links: &Links, theirs: &[Snapshot]) -> bool {
        match (self.global_id, links.global_id) {
            // The snapshots of the one without an id are from a time when names were unique.
            (Some(_), None) | (None, Some(_)) => theirs.is_empty() || common(&self.snaps, theirs).is_some(),
            (own, other) => own == other,
        }
    }

    /// Returns whether an image is the mirror, under whatever name.
    async fn is_followed_by(&self, io: &impl ObjectIo, id: &str) -> Result<bool, ImageError> {
        let links = match header_of(io, id, id).await {
            Err(ImageError::NotFound { .. }) => return Ok(false),
            header => header?.links,
        };
        let Some(mirror) = &links.mirror else { return Ok(false) };
        Ok(match followed(&links) {
            Some(followed) => self.identity.as_deref() == Some(followed),
            None if links.global_id.is_some() => links.global_id == self.global_id,
            None if mirror.source.is_empty() || self.global_id.is_some() => {
                common(&self.snaps, &snapshots::all(io, id, id).await?).is_some()
            }
            None => {
                let line = self.snaps.last().and_then(|snap| snapshot_line(&snap.name));
                line.is_some() && [&mirror.head, &mirror.next].iter().any(|snap| snapshot_line(snap) == line)
            }
        })
    }

    pub async fn find_mirror<T: ObjectIo>(&self, io: &T, name: &str) -> Result<Option<String>, ImageError> {
        match id_of(io, name).await {
            // After an interrupted rename, the directory has the old name.
            Ok(id) if self.is_followed_by(io, &id).await? => return name_by_id(io, &id).await,
            Ok(_) | Err(ImageError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        let check = |(name, id): (String, String)| async move {
            Ok(self.is_followed_by(io, &id).await?.then_some(name))
        };
        let checked = stream::iter(directory(io).await?).map(check).buffered(OBJECTS_AT_A_TIME);
        checked.try_filter_map(|name| std::future::ready(Ok(name))).boxed().try_next().await
    }

    /// Gives the mirror the image's name, if that is free. Returns the name that it has or will get.
    pub async fn name_mirror<T: ObjectIo>(&self, io: &T, name: &str) -> Result<String, ImageError> {
        let found = if self.identity.is_some() { self.find_mirror(io, name).await? } else { None };
        if found.is_none() && self.global_id.is_some() {
            return self.name_in_group(io, name).await;
        }
        let Some(former) = found.filter(|former| former != name) else { return Ok(name.to_owned()) };
        match rename(io, &former, name).await {
            Ok(()) => Ok(name.to_owned()),
            Err(ImageError::Exists { .. } | ImageError::Unfinished { .. }) => Ok(former),
            Err(error) => Err(error),
        }
    }

    /// For an image with a global id that nothing follows. Its mirror may have been promoted. Otherwise it gets a new one,
    /// with a number if its name is that of a former disk, or of a disk in another pool.
    async fn name_in_group<T: ObjectIo>(&self, io: &T, name: &str) -> Result<String, ImageError> {
        let read = |(name, id): (String, String)| async move {
            match header_of(io, &name, &id).await {
                Err(ImageError::NotFound { .. }) => Ok((name, None)),
                header => header.map(|header| (name, header.links.global_id)),
            }
        };
        let all = stream::iter(directory(io).await?).map(read).buffered(OBJECTS_AT_A_TIME);
        let all: BTreeMap<String, Option<u64>> = all.boxed().try_collect().await?;
        let own = all.iter().find(|(_, id)| **id == self.global_id).map(|(name, _)| name.clone());
        let numbered = || {
            all.get(name).copied().flatten()?;
            (2..=all.len() + 2).map(|number| format!("{name}.{number}")).find(|free| !all.contains_key(free))
        };
        Ok(own.or_else(numbered).unwrap_or_else(|| name.to_owned()))
    }
}

/// Identity of the image that a mirror follows. A promotion by a client of level 1 leaves it behind.
fn followed(links: &Links) -> Option<&str> {
    links.source.as_deref().filter(|_| links.mirror.as_ref().is_some_and(|mirror| !mirror.source.is_empty()))
}
