//! Snapshots of several images that show the same moment, such as those of a VM with two disks.
//!
//! While they are created, no write to these images ends for its caller ([`super::writes`]). So whatever is
//! written after the end of a write that one snapshot lacks, all of them lack.

use super::notice::Task;
use super::{Image, ImageError, snapshots};
use crate::io::ObjectIo;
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

fn first_error<T>(outcomes: Vec<Result<T, ImageError>>) -> Result<(), ImageError> {
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}
