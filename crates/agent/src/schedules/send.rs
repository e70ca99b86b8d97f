//! Sends a snapshot to another cluster.

use super::run::{REMOVED_MAX, old};
use super::{Connections, identity, record};
use cairn_admin::sentence;
use cairn_client::image::{self, ImageError, Shipment, Snapshot, Standing};
use cairn_client::{ObjectIo, Pool};
use cairn_mgr::core::schedules::{Event, Sent, Transfer};
use cairn_mon_api::ScheduleCommand;
use cairn_mon_api::schedules::{Keep, NamedPool, snapshot_time};
use cairn_mon_client::MonClient;
use cairn_types::Timestamp;
use cairn_wire::ErrorCode;

/// Bytes after which a copy notes how far it is. After an interruption, at most this is sent again.
const NOTE_INTERVAL: u64 = 32 << 20;

pub async fn carry_out(mon: &MonClient, connections: &Connections, send: Transfer) -> Event {
    let Transfer { image, snap, to, .. } = &send;
    let note = |newest, sending, failure| ScheduleCommand::RecordCopy {
        image: image.clone(),
        newest,
        sending,
        failure,
    };
    // Another mgr has to go on with the same snapshot.
    record(mon, image, note(None, Some(*snap), None)).await;
    let (sent, result) = match transfer(connections, &send).await {
        Ok(true) => (Sent::Arrived, note(Some(*snap), None, None)),
        Ok(false) => (Sent::Outdated, note(None, None, None)),
        Err(error) => {
            let why = sentence(&error);
            tracing::warn!(%image, %to, "cannot bring a copy up to date: {why}");
            connections.drop_peer(&to.peer).await;
            (Sent::Failed, note(None, Some(*snap), Some(why)))
        }
    };
    record(mon, image, result).await;
    Event::Sent { image: image.clone(), sent }
}

/// Returns false if the snapshot is not to be sent any more.
async fn transfer(connections: &Connections, send: &Transfer) -> anyhow::Result<bool> {
    let from = connections.pool(&send.image.pool, send.id.as_ref().map(|id| id.pool)).await?;
    let name = send.image.image.as_str();
    if identity::follow(&from, name, send.id.as_ref()).await?.is_none_or(|found| found.name != name) {
        return Ok(false);
    }
    let Standing { mirror, .. } = image::standing(&from, name).await?;
    let snaps = image::snapshots(&from, name).await?;
    let Some(snap) = snaps.iter().rfind(|found| snapshot_time(&found.name) == Some(send.snap)) else {
        return Ok(false);
    };
    let is_last = match mirror {
        // It follows the other one by now.
        Some(mirror) if !mirror.source.is_empty() => return Ok(false),
        Some(mirror) => mirror.head == snap.name,
        None => false,
    };
    let to = connections.pool_of(&send.to, send.pool).await?;
    if send.pool.is_none() || to.pool_name() != send.to.pool {
        let named = NamedPool { from: send.to.clone(), id: to.id(), to: to.pool_name().to_owned() };
        record(from.client().mon(), &send.image, ScheduleCommand::NamePool(named)).await;
    }
    let source = format!("{} in {}", send.image, connections.cluster);
    let shipment = Shipment {
        io: &from,
        image: name,
        snap: &snap.name,
        source: &source,
        is_last,
        note_interval: NOTE_INTERVAL,
    };
    let cluster = from.client().map().ok_or(cairn_client::OpError::Closed)?.fsid.to_string();
    let may_prune =
        !cairn_admin::forbids_pruning(from.client(), from.id(), &image::id_of(&from, name).await?).await?;
    let image::Delivery { bytes, name } = &match image::send_from(&cluster, &shipment, &to, &|_| {}).await {
        Ok(delivery) => delivery,
        Err(ImageError::NoSnap { .. }) => return Ok(false),
        Err(error) => {
            // Expired snapshots may be what fills the other cluster.
            if matches!(error.code(), ErrorCode::NOSPC | ErrorCode::DQUOT)
                && may_prune
                && let Ok(Some(mirror)) = image::mirror_of(&cluster, &from, name, &to).await
                && let Err(error) = thin(&to, &mirror, &snaps, &send.keep, cairn_net::clock::now().wall).await
            {
                tracing::info!(image = %send.image, to = %send.to, %error, "cannot remove old snapshots");
            }
            return Err(error.into());
        }
    };
    if *bytes > 0 {
        tracing::info!(image = %send.image, to = %send.to, bytes, "changes were sent");
    }
    if may_prune {
        thin(&to, name, &snaps, &send.keep, send.snap).await?;
    }
    Ok(true)
}

/// Removes the snapshots of a copy that no rule keeps. `own` are those of the image that it follows.
async fn thin(
    to: &Pool,
    name: &str,
    own: &[Snapshot],
    keep: &Keep,
    now: Timestamp,
) -> Result<(), ImageError> {
    let there: Vec<String> = image::snapshots(to, name).await?.into_iter().map(|snap| snap.name).collect();
    // The next transfer starts from this one. Without one, this is the copy of another image.
    let is_common =
        |name: &&String| snapshot_time(name).is_some() && own.iter().any(|snap| snap.name == **name);
    let Some(base) = there.iter().rfind(is_common) else { return Ok(()) };
    let old: Vec<&str> =
        old(&there, keep, now).into_iter().filter(|name| *name != base).map(String::as_str).collect();
    if !old.is_empty() {
        image::remove_copied(to, name, &old, REMOVED_MAX).await?;
    }
    Ok(())
}
