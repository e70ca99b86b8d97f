//! Tells the other cluster that a demotion is taken back. It would otherwise promote its mirror without `--force`, as if
//! that had the last state.

use super::mirror::{Head, Origin};
use super::snapshots::Snapshot;
use super::{Subject, promotions};
use crate::actions::peer::pool_of;
use crate::{Admin, progress, sentence};
use cairn_client::image::{self, ImageError};
use cairn_client::{ObjectIo, Pool};
use cairn_mon_api::schedules::{Destination, ImageCopy};
use cairn_types::PoolId;
use std::time::Duration;

const KEY: &str = "demoted_to";
/// Longest wait for the other cluster, which may be lost.
const PATIENCE: Duration = Duration::from_secs(10);

/// Notes where the last snapshot of a VM goes. Its schedule may have ended by the time that this is needed.
pub async fn note(last: &Snapshot, to: &(Destination, PoolId)) -> anyhow::Result<()> {
    last.shelf.put(KEY, &(&last.record.name, to)).await
}

async fn tell(to: &Destination, work: impl Future<Output = anyhow::Result<()>>) {
    let why = match tokio::time::timeout(PATIENCE, Box::pin(work)).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => sentence(&error),
        Err(_) => "it does not answer".to_owned(),
    };
    progress::note(&format!(
        "cannot tell {} that the demotion is taken back, so make sure that its mirror is not used: {why}",
        to.peer
    ));
}

async fn take_back(admin: &Admin, from: &Pool, name: &str, to: &Pool) -> anyhow::Result<()> {
    let cluster = admin.mon().osd_map().await?.fsid.to_string();
    let Some(mirror) = image::mirror_of(&cluster, from, name, to).await? else { return Ok(()) };
    match image::forget_demotion(to, &mirror).await {
        Err(ImageError::NotACopy { .. }) => anyhow::bail!("it has promoted {}/{mirror}", to.pool_name()),
        forgotten => Ok(forgotten?),
    }
}

/// For an image that was demoted here, and is about to be promoted.
pub async fn take_back_image(admin: &Admin, pool: &Pool, name: &str, copy: &ImageCopy) {
    tell(&copy.to, async { take_back(admin, pool, name, &pool_of(admin, &copy.to, copy.pool).await?).await })
        .await;
}

/// For a VM that is about to be promoted. Does nothing unless `snapshot` is that of its demotion here.
pub async fn take_back_vm(vm: &Subject<'_>, snapshot: &Snapshot) -> anyhow::Result<()> {
    let noted: Option<(String, (Destination, PoolId))> = snapshot.shelf.get(KEY).await?;
    let Some((_, to)) = noted.filter(|(last, _)| *last == snapshot.record.name) else { return Ok(()) };
    let told = async {
        let there = vm.shelf_in(&to).await?.pool;
        promotions::check(&there, vm).await.map_err(|error| match error.downcast_ref() {
            Some(ImageError::SplitBrain { .. }) => anyhow::anyhow!("it has promoted the VM"),
            _ => error,
        })?;
        if let Some(head) = Head::load(&there, vm.uuid()).await?.filter(|it| it.origin == Origin::Demoted) {
            Head { origin: Origin::Running, ..head }.store(&there).await?;
        }
        for part in snapshot.parts().await? {
            take_back(vm.admin, &part.pool, &part.name, &there).await?;
        }
        Ok(())
    };
    tell(&to.0, told).await;
    Ok(())
}
