//! Operations on snapshots and clones. They report what they read, also if they fail later.

use super::io::SimIo;
use super::tasks::lock;
use cairn_client::image::{
    self, Comparison, Image, ImageError, ImageInfo, LockPolicy, OpenMode, Piece, Snapshot,
};
use cairn_types::SnapId;
use futures_util::TryStreamExt;
use std::sync::{Arc, Mutex};

/// Names of the images. Each but the first is a clone of a snapshot of the one before.
pub const NAMES: [&str; 3] = ["disk", "clone", "clone-of-clone"];
/// Most snapshots of an image. Whoever makes another one removes the oldest.
const SNAPS_MAX: usize = 5;

/// What a task has read.
pub struct Seen {
    pub image: ImageInfo,
    /// Snapshot; `None` for the current content.
    pub snap: Option<SnapId>,
    pub bytes: Vec<u8>,
    /// Whether it was read from an older snapshot and the differences since.
    pub by_differences: bool,
}

/// What the tasks of a client have read.
#[derive(Clone, Default)]
pub struct Notes(Arc<Mutex<Vec<Seen>>>);

impl Notes {
    pub fn take(&self) -> Vec<Seen> {
        std::mem::take(&mut *lock(&self.0))
    }

    fn add(&self, image: &Image<SimIo>, snap: Option<SnapId>, bytes: Vec<u8>, by_differences: bool) {
        lock(&self.0).push(Seen { image: image.info(), snap, bytes, by_differences });
    }
}

fn pick(snaps: &[Snapshot], drawn: u64) -> Option<&Snapshot> {
    snaps.get((drawn % snaps.len().max(1) as u64) as usize)
}

async fn content(image: &Image<SimIo>) -> Result<Vec<u8>, ImageError> {
    image.read(0, image.size()).await.map(Piece::concat)
}

async fn read(io: &SimIo, name: &str, snap: Option<&Snapshot>, notes: &Notes) -> Result<Vec<u8>, ImageError> {
    let image = match snap {
        Some(snap) => Image::open_snapshot(io, name, &snap.name).await?,
        None => Image::open(io, name, OpenMode::ReadOnly).await?,
    };
    let bytes = content(&image).await?;
    notes.add(&image, snap.map(|snap| snap.id), bytes.clone(), false);
    Ok(bytes)
}

/// Reads a snapshot.
pub async fn read_any(io: SimIo, name: &str, drawn: u64, notes: Notes) -> Result<(), ImageError> {
    let snaps = image::snapshots(&io, name).await?;
    match pick(&snaps, drawn) {
        Some(snap) => read(&io, name, Some(snap), &notes).await.map(drop),
        None => Ok(()),
    }
}

/// Applies the differences between two versions to the older one, which gives the newer one.
async fn compare(
    io: &SimIo,
    name: &str,
    from: Option<&Snapshot>,
    to: Option<&Snapshot>,
    notes: &Notes,
) -> Result<(), ImageError> {
    let new = read(io, name, to, notes).await?;
    let mut patched = match from {
        Some(from) => read(io, name, Some(from), notes).await?,
        None => Vec::new(),
    };
    patched.resize(new.len(), 0);
    let [from, at] = [from, to].map(|snap| snap.map(|snap| &*snap.name));
    let versions = Comparison::open(io, name, from, at).await?;
    let changes: Vec<_> = versions.changes().try_collect().await?;
    for change in changes {
        let range = change.offset as usize..(change.offset + change.len) as usize;
        if change.has_data {
            patched[range.clone()].copy_from_slice(&new[range])
        } else {
            patched[range].fill(0)
        }
    }
    let image = match at {
        Some(snap) => Image::open_snapshot(io, name, snap).await?,
        None => Image::open(io, name, OpenMode::ReadOnly).await?,
    };
    notes.add(&image, to.map(|snap| snap.id), patched, true);
    Ok(())
}

/// Compares two snapshots, or one with nothing.
pub async fn compare_any(io: SimIo, name: &str, drawn: u64, notes: Notes) -> Result<(), ImageError> {
    let snaps = image::snapshots(&io, name).await?;
    let Some(to) = pick(&snaps, drawn) else { return Ok(()) };
    let older: Vec<Snapshot> = snaps.iter().filter(|snap| snap.id < to.id).cloned().collect();
    compare(&io, name, pick(&older, drawn >> 16), Some(to), &notes).await
}

/// Creates a snapshot, and removes the oldest if there are many.
pub async fn create(io: SimIo, image: Image<SimIo>, snap: String) -> Result<(), ImageError> {
    image.create_snapshot(&snap).await?;
    let snaps = image::snapshots(&io, &image.info().name).await?;
    match snaps.first().filter(|_| snaps.len() > SNAPS_MAX) {
        Some(oldest) => image.remove_snapshot(&oldest.name).await,
        None => Ok(()),
    }
}

/// Removes a snapshot.
pub async fn remove_any(io: SimIo, image: Image<SimIo>, drawn: u64) -> Result<(), ImageError> {
    let snaps = image::snapshots(&io, &image.info().name).await?;
    match pick(&snaps, drawn) {
        Some(snap) => image.remove_snapshot(&snap.name).await,
        None => Ok(()),
    }
}

/// Makes an image what it was at a snapshot.
pub async fn roll_back(io: SimIo, name: &str, drawn: u64) -> Result<(), ImageError> {
    let snaps = image::snapshots(&io, name).await?;
    match pick(&snaps, drawn) {
        Some(snap) => image::rollback(&io, name, &snap.name, |_, _| ()).await,
        None => Ok(()),
    }
}

/// Creates the image with this number as a clone of a snapshot.
pub async fn clone(io: SimIo, which: usize, drawn: u64) -> Result<(), ImageError> {
    let Some(parent) = which.checked_sub(1).map(|parent| NAMES[parent]) else { return Ok(()) };
    let snaps = image::snapshots(&io, parent).await?;
    match pick(&snaps, drawn) {
        Some(snap) => image::clone(&io, parent, &snap.name, &io, NAMES[which]).await,
        None => Ok(()),
    }
}

/// Removes an image with all its snapshots. The caller has closed it.
pub async fn remove(io: SimIo, name: &str) -> Result<(), ImageError> {
    if !image::snapshots(&io, name).await?.is_empty() {
        let image = Image::open(&io, name, OpenMode::ReadWrite(LockPolicy::HandOver)).await?;
        let removed = remove_snapshots(&io, &image).await;
        let closed = image.close().await;
        removed?;
        closed?;
    }
    image::remove(&io, name, |_, _| ()).await
}

async fn remove_snapshots(io: &SimIo, image: &Image<SimIo>) -> Result<(), ImageError> {
    for snap in image::snapshots(io, &image.info().name).await? {
        image.remove_snapshot(&snap.name).await?;
    }
    Ok(())
}

/// Compares all versions of all images, and removes them. Nobody else uses them.
pub async fn clean_up(io: SimIo, notes: Notes) -> Result<(), ImageError> {
    for name in NAMES.iter().rev() {
        let opened = match Image::open(&io, name, OpenMode::ReadWrite(LockPolicy::Keep)).await {
            Err(ImageError::RolledBackInPart { snap, .. }) => {
                image::rollback(&io, name, &snap, |_, _| ()).await?;
                Image::open(&io, name, OpenMode::ReadWrite(LockPolicy::Keep)).await
            }
            opened => opened,
        };
        let removed = match opened {
            Ok(image) => {
                let compared = compare_all(&io, &image, &notes).await;
                let closed = image.close().await;
                compared?;
                closed?;
                remove(io.clone(), name).await
            }
            // Its removal or creation was interrupted.
            Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => {
                image::remove(&io, name, |_, _| ()).await
            }
            Err(error) => Err(error),
        };
        match removed {
            Ok(()) | Err(ImageError::NotFound { .. }) => {}
            removed => return removed,
        }
    }
    Ok(())
}

/// Compares each snapshot with the one before, and the image with the last.
async fn compare_all(io: &SimIo, image: &Image<SimIo>, notes: &Notes) -> Result<(), ImageError> {
    // From now on, no write of a client that has died takes effect.
    image.acquire_lock().await?;
    let name = &image.info().name;
    let snaps = image::snapshots(io, name).await?;
    let mut from = None;
    for to in snaps.iter().map(Some).chain([None]) {
        compare(io, name, from, to, notes).await?;
        from = to;
    }
    Ok(())
}
