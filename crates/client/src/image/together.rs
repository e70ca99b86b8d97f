//! Snapshots of several images that show the same moment, such as those of a VM with two disks.
//!
//! While they are created, no write to these images ends for its caller ([`super::writes`]). So whatever is
//! written after the end of a write that one snapshot lacks, all of them lack.

use super::lock::watchers;
use super::notice::Task;
use super::{FEATURE_EXCLUSIVE_LOCK, Image, ImageError, locker, snapshots};
use crate::io::ObjectIo;
use cairn_types::ShellWord;
use cairn_wire::ErrorCode;
use futures_util::future::join_all;

/// Creates snapshots of several images, also of images that other clients use. If one cannot be created, none is.
///
/// # Errors
/// As for [`Image::create_snapshot`], or [`ImageError::NotOneMoment`].
pub async fn create_snapshots<I: ObjectIo>(wanted: &[(Image<I>, String)]) -> Result<(), ImageError> {
    if let [(image, snap)] = wanted {
        return image.create_snapshot(snap).await;
    }
    wanted.iter().try_for_each(|(_, snap)| snapshots::check_name(snap))?;
    for (image, _) in wanted {
        image.check_pausable().await?;
    }
    first_error(join_all(wanted.iter().map(|(image, _)| image.ensure_owner())).await)?;
    let asks: Vec<_> = wanted.iter().map(|(image, _)| image.next_ask()).collect();
    let each = |task: Task| {
        let asked = wanted.iter().zip(&asks).map(move |((image, _), id)| {
            let task = task.clone();
            async move { image.carry_out_as(&task, *id).await }
        });
        join_all(asked)
    };
    let mut outcome = first_error(each(Task::Quiesce).await);
    let mut created = Vec::new();
    if outcome.is_ok() {
        created = join_all(wanted.iter().map(|(image, snap)| image.create_snapshot(snap))).await;
    }
    let ended = first_error(each(Task::Unquiesce).await);
    outcome = outcome.and(first_error(created.clone())).and(ended);
    if outcome.is_err() {
        let created = wanted.iter().zip(created).filter(|(_, created)| created.is_ok());
        for ((image, snap), _) in created {
            if let Err(error) = image.remove_snapshot(snap).await {
                tracing::warn!(image = image.info().name, snap, %error, "cannot remove a snapshot");
            }
        }
    }
    outcome
}

impl<I: ObjectIo> Image<I> {
    /// Fails if a client may write without the lock, so that nobody can hold its writes back.
    async fn check_pausable(&self) -> Result<(), ImageError> {
        let inner = &*self.inner;
        if inner.has_feature(FEATURE_EXCLUSIVE_LOCK) {
            return Ok(());
        }
        let known = [Some(inner.io.client_id()), locker(&inner.io, &inner.id).await?];
        let others = watchers(&inner.io, &inner.header).await?;
        let Some(other) = others.iter().find(|watcher| !known.contains(&Some(watcher.client))) else {
            return Ok(());
        };
        let (image, client) = (inner.full_name(), other.client);
        let why = format!(
            "the snapshots would not show one moment: session {client} may write image '{image}' without a lock; \
             take them one by one, or run `rbd feature enable {} exclusive-lock`",
            ShellWord(&image)
        );
        Err(ImageError::Refused { code: ErrorCode::BUSY, why })
    }
}

fn first_error<T>(outcomes: Vec<Result<T, ImageError>>) -> Result<(), ImageError> {
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}
