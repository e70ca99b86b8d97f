//! Snapshots that exist only while an image is copied.
//!
//! The copier watches the pool's directory, lists the snapshot there, and then creates it. The snapshot is named after
//! that watch. So one read finds all such snapshots of a pool, and a second one tells which were abandoned.

use super::call::{entries, run, run_even_full, well_formed};
use super::clones::name_of;
use super::in_use::Announcement;
use super::lock::watchers;
use super::names::{COPY_PREFIX, DIRECTORY};
use super::{Image, ImageError, LockPolicy, OpenMode, Purpose};
use crate::io::{ObjectIo, Watch};
use bytes::Bytes;
use cairn_wire::ErrorCode;
use cairn_wire::op::{OMAP_ENTRIES_MAX, OpKind};
use std::sync::Arc;
use std::time::Duration;

const NAME_PREFIX: &str = "cairn-copy-";
/// Time for a copier to renew a watch that has ended.
const PATIENCE: Duration = Duration::from_secs(25);

/// Session and cookie of the watch after which a snapshot is named.
fn watch_of(snap: &str) -> Option<(u64, u64)> {
    let (client, cookie) = snap.strip_prefix(NAME_PREFIX)?.split_once('-')?;
    Some((client.parse().ok()?, cookie.parse().ok()?))
}

/// Returns whether a snapshot of this name exists only for a copy. It goes with its image, and no export has it.
pub fn is_temporary(snap: &str) -> bool {
    watch_of(snap).is_some()
}

/// A snapshot that is listed in the directory. It may not exist.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Entry {
    snap: String,
    image: String,
}

impl Entry {
    fn key(&self) -> Bytes {
        format!("{COPY_PREFIX}{}", self.snap).into()
    }

    /// Opens the image, whatever its name is now.
    async fn open<I: ObjectIo>(&self, io: &I, purpose: Purpose) -> Result<Image<I>, ImageError> {
        let (name, mode) = (name_of(io, &self.image).await?, OpenMode::ReadWrite(LockPolicy::HandOver));
        Image::open_id(io, &name, self.image.clone(), mode, purpose).await
    }

    async fn create<I: ObjectIo>(&self, io: &I) -> Result<(), ImageError> {
        let image = self.open(io, Purpose::Use).await?;
        let created = image.create_snapshot(&self.snap).await;
        created.and(image.close().await)
    }

    /// Removes the snapshot, and then this entry.
    async fn remove<I: ObjectIo>(&self, io: &I) -> Result<(), ImageError> {
        let removed = async {
            let image = self.open(io, Purpose::Removal).await?;
            let removed = image.remove_snapshot(&self.snap).await;
            removed.and(image.close().await)
        };
        match removed.await {
            Ok(()) | Err(ImageError::Unfinished { .. }) => {}
            Err(error) if error.code() == ErrorCode::NOENT => {}
            Err(error) => return Err(error),
        }
        let forget = OpKind::OmapRemove { keys: vec![self.key()].into() };
        run_even_full(io, DIRECTORY, vec![forget.into()]).await?;
        Ok(())
    }
}

/// Returns the entries whose copiers have no watch.
async fn abandoned(io: &impl ObjectIo) -> Result<Vec<Entry>, ImageError> {
    let list = OpKind::OmapGetVals { after: Bytes::new(), prefix: COPY_PREFIX.into(), max: OMAP_ENTRIES_MAX };
    let answer = match run(io, DIRECTORY, vec![list.into()]).await {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        answer => answer?,
    };
    let listed = well_formed(entries(&answer, 0), "", "directory", DIRECTORY)?;
    if listed.is_empty() {
        return Ok(Vec::new());
    }
    let (alive, mut found) = (watchers(io, DIRECTORY).await?, Vec::new());
    for (key, image) in listed {
        let snap = String::from_utf8_lossy(key).trim_start_matches(COPY_PREFIX).to_owned();
        if watch_of(&snap).is_some_and(|watch| alive.iter().all(|it| (it.client, it.cookie) != watch)) {
            found.push(Entry { snap, image: String::from_utf8_lossy(image).into_owned() });
        }
    }
    Ok(found)
}

/// Removes the snapshots that killed copies have left in a namespace. If it finds any, it first waits 25 s for their
/// copiers to return.
///
/// # Errors
/// The first one, after it has tried all.
pub async fn remove_abandoned_snapshots<I: ObjectIo>(io: &I) -> Result<(), ImageError> {
    let earlier = abandoned(io).await?;
    if earlier.is_empty() {
        return Ok(());
    }
    io.sleep(PATIENCE).await;
    let mut outcome = Ok(());
    for entry in abandoned(io).await? {
        if earlier.contains(&entry) {
            outcome = outcome.and(entry.remove(io).await);
        }
    }
    outcome
}

/// The snapshot of a copy that this client makes.
pub struct Temporary {
    entry: Entry,
    watch: Watch,
}

impl Temporary {
    /// Takes a snapshot of the image with this id, or lets the owner of its lock do that.
    pub async fn create<I: ObjectIo>(io: &I, id: &str) -> Result<Temporary, ImageError> {
        let watch = io.watch(DIRECTORY, Arc::new(Announcement)).await?;
        let snap = format!("{NAME_PREFIX}{}-{}", io.client_id(), watch.cookie);
        let entry = Entry { snap, image: id.to_owned() };
        let created = async {
            for left in abandoned(io).await? {
                if left.image == id
                    && let Err(error) = left.remove(io).await
                {
                    tracing::debug!(snap = left.snap, %error, "cannot remove the snapshot of a killed copy");
                }
            }
            // This fails in a full pool, where librbd would wait for space, and its guest with it.
            let list = OpKind::OmapSet { entries: vec![(entry.key(), id.to_owned().into())].into() };
            run(io, DIRECTORY, vec![list.into()]).await?;
            let created = entry.create(io).await;
            // An owner that has not answered may still create it.
            if !matches!(created, Ok(()) | Err(ImageError::Unanswered { .. })) {
                let _ = entry.remove(io).await;
            }
            created
        };
        let Err(error) = created.await else { return Ok(Temporary { entry, watch }) };
        // An entry that stays is abandoned from now on.
        let _ = io.unwatch(&watch).await;
        Err(error)
    }

    pub fn name(&self) -> &str {
        &self.entry.snap
    }

    /// After an error, the snapshot is left to [`remove_abandoned_snapshots`].
    pub async fn remove<I: ObjectIo>(self, io: &I) -> Result<(), ImageError> {
        let removed = self.entry.remove(io).await;
        let ended = io.unwatch(&self.watch).await;
        removed.and(ended.map_err(ImageError::from))
    }
}
