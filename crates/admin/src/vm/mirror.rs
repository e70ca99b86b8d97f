//! The mirror of a VM in another cluster: a mirror of each image, and the records of its snapshots.
//!
//! Images arrive one after the other. The head names the newest snapshot that all of them have, and is written last.

use super::copies::NewImages;
use super::heads::{LINK, Link, Origin};
use super::records::RecordStore;
use super::snapshots::Snapshot;
use super::{Found, Subject, promotions};
use crate::dependants::schedules;
use crate::io::{AdminIo, ClientIo, PoolIo};
use crate::progress;
use anyhow::Context as _;
use cairn_backup::State;
use cairn_client::ObjectIo;
use cairn_client::image::{self, CHUNK_LEN, Image, OpenMode, Piece, Shipment};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::schedules::{Destination, NamedPool};
use cairn_mon_api::{Query, Request, ScheduleCommand};
use cairn_types::PoolId;

/// Bytes after which a transfer notes how far it is.
const NOTE_INTERVAL: u64 = 32 << 20;

pub async fn is_equal<P: PoolIo>(one: &Image<P>, other: &Image<P>) -> anyhow::Result<bool> {
    if one.size() != other.size() {
        return Ok(false);
    }
    for offset in (0..one.size()).step_by(CHUNK_LEN) {
        let len = (one.size() - offset).min(CHUNK_LEN as u64);
        if Piece::concat(one.read(offset, len).await?) != Piece::concat(other.read(offset, len).await?) {
            return Ok(false);
        }
    }
    Ok(true)
}

impl<A: AdminIo> Subject<'_, A> {
    /// The line for the names of its snapshots. All of its images get that of the first that has one.
    pub async fn line(&self) -> anyhow::Result<u32> {
        let mut images = Vec::new();
        for image in self.whole.current().written_images() {
            let found = Found::get(self.client, image).await?;
            image::give_global_id(&found.pool, &found.name, self.client.random()).await?;
            images.push((image::standing(&found.pool, &found.name).await?.line, found));
        }
        let line = images.iter().find_map(|(line, _)| *line).unwrap_or_else(|| self.client.random() as u32);
        for (_, found) in images.iter().filter(|(known, _)| *known != Some(line)) {
            image::set_line(&found.pool, &found.name, line).await?;
        }
        Ok(line)
    }

    /// Its records in another cluster.
    pub async fn shelf_in(&self, (to, id): &(Destination, PoolId)) -> anyhow::Result<RecordStore<A::Pool>> {
        let map = schedules(self.admin.mon(), Query::SchedulesToRun).await?;
        let peer = map.peers.get(&to.peer).with_context(|| format!("there is no cluster '{}'", to.peer))?;
        let pool = self.admin.reach(peer).await?.pool_with_id(*id).await?;
        if pool.pool_name() != to.pool {
            let named = NamedPool { from: to.clone(), id: *id, to: pool.pool_name().to_owned() };
            // The name is only shown, and the next run tries again.
            let _ = self.admin.change(Request::Schedule(ScheduleCommand::NamePool(named))).await;
        }
        Ok(RecordStore::of_vm(&pool, self.uuid()))
    }

    /// Brings its mirror to a snapshot. The caller has the lease for the mirror.
    pub async fn send(
        &self,
        snapshot: &Snapshot<A::Pool>,
        there: &RecordStore<A::Pool>,
        origin: Origin,
    ) -> anyhow::Result<()> {
        let (here, name) = (self.store().await?, &snapshot.record.name);
        if let Some(earlier) = Link::load(&here).await?.sending.filter(|earlier| earlier != name)
            && let Some(earlier) = Snapshot::load(&here, &earlier).await?
            && earlier.parts().await.is_ok()
        {
            self.deliver(&earlier, &here, there, Origin::Running).await?;
        }
        self.deliver(snapshot, &here, there, origin).await
    }

    async fn deliver(
        &self,
        snapshot: &Snapshot<A::Pool>,
        here: &RecordStore<A::Pool>,
        there: &RecordStore<A::Pool>,
        origin: Origin,
    ) -> anyhow::Result<()> {
        let (mut record, snap) = (snapshot.record.clone(), snapshot.record.name.as_str());
        promotions::check(&there.pool, self).await?;
        here.put(LINK, &Link { sending: Some(snap.to_owned()), ..Link::load(here).await? }).await?;
        let cluster = self.client.refresh().await?.fsid.to_string();
        record.vm.hardware =
            super::rollback::hardware_of(self.client, snapshot, &self.whole.hardware).await?;
        for reference in record.vm.hardware.images_mut() {
            let found = Found::get(self.client, reference).await?;
            if snapshot.part_of(reference).is_none() {
                *reference = self.share(&found, there).await?;
                continue;
            }
            // A disk may have been added just before the snapshot.
            image::give_global_id(&found.pool, &found.name, self.client.random()).await?;
            let source = &format!("{found} in cluster {}", cluster.split('-').next().unwrap_or_default());
            let (io, is_last) = (&found.pool, origin == Origin::Demoted);
            let shipment =
                Shipment { io, image: &found.name, snap, source, is_last, note_interval: NOTE_INTERVAL };
            let progress = progress::bar(&format!("sending {found}"), "bytes");
            let sent =
                image::send_from(&cluster, &shipment, &there.pool, &|done| progress.set_position(done))
                    .await?;
            let id = image::id_of(&there.pool, &sent.name).await?;
            *reference = ImageId { pool: there.pool.pool_id(), name: sent.name, id: Some(id) };
        }
        let mut arrived = Snapshot { store: there.clone(), record };
        arrived.complete().await?;
        arrived.record.head(origin).store(&there.pool).await?;
        Link::arrived(there, snap).await?;
        Link::arrived(here, snap).await
    }

    /// Returns an image of the other cluster that equals one that guests only read. It is copied if there is none.
    async fn share(&self, image: &Found<A::Pool>, there: &RecordStore<A::Pool>) -> anyhow::Result<ImageId> {
        let (key, client) = (format!("copy/{}", image.state().await?), there.pool.client());
        if let Some((known, state)) = there.get::<(ImageId, State)>(&key).await?
            && let Some(copy) = Found::find(client, &known).await?
            && copy.state().await? == state
        {
            return Ok(copy.reference());
        }
        let original = image.open(OpenMode::ReadOnly).await?;
        let copy = match Image::open(&there.pool, &image.name, OpenMode::ReadOnly).await {
            Ok(namesake) if is_equal(&original, &namesake).await? => {
                ImageId { pool: there.pool.pool_id(), name: image.name.clone(), id: Some(namesake.info().id) }
            }
            _ => {
                let mut new = NewImages::new(self.admin);
                let copied = new.copy(&original, &there.pool, &image.name).await;
                let copy = new.keep_if(copied).await?;
                // Other mirrors may come to share it.
                new.finish(super::owner::NOBODY).await?;
                new.release().await.map(|()| copy)?
            }
        };
        there.put(&key, &(&copy, Found::get(client, &copy).await?.state().await?)).await?;
        Ok(copy)
    }
}
