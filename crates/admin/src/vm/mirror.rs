//! The mirror of a VM in another cluster: a mirror of each image, and the records of its snapshots.
//!
//! Images arrive one after the other. The head names the newest snapshot that all of them have, and is written last.

use super::copies::NewImages;
use super::records::Shelf;
use super::snapshots::{Record, Snapshot};
use super::{Found, Subject, promotions};
use crate::actions::peer::pool_of;
use crate::progress;
use cairn_backup::State;
use cairn_client::image::{self, CHUNK_LEN, Image, OpenMode, Piece, Shipment};
use cairn_client::{Client, ObjectIo, Pool};
use cairn_ha::VmName;
use cairn_mon_api::hardware::{Hold, ImageId};
use cairn_mon_api::schedules::{Destination, NamedPool};
use cairn_mon_api::{Hardware, Request, ScheduleCommand};
use cairn_types::{PoolId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The object with the heads of all mirrors in a pool.
const HEADS: &str = "cairn_vm_mirrors";
const LINK: &str = "mirror";
/// Bytes after which a transfer notes how far it is.
const NOTE_INTERVAL: u64 = 32 << 20;
/// Longest wait for the heads of a pool. After a disaster, one that does not serve must not hide the others.
const LIST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// What a mirror would be if it were promoted.
#[derive(Clone, Serialize, Deserialize)]
pub struct Head {
    pub uuid: u128,
    pub name: VmName,
    pub snapshot: String,
    pub created: Timestamp,
    pub origin: Origin,
}

/// Where the snapshot of a head comes from.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// From a VM that may still run.
    Running,
    /// It is the last state of a VM that the other cluster has demoted.
    Demoted,
    /// It is the last state of this cluster's own VM.
    DemotedHere,
}

impl Head {
    pub fn of(Record { name, created, vm, .. }: &Record, origin: Origin) -> Head {
        Head {
            uuid: vm.hardware.uuid,
            name: vm.name.clone(),
            snapshot: name.clone(),
            created: *created,
            origin,
        }
    }

    /// The heads in all pools. Of those of one VM, the last one counts.
    pub async fn all(client: &Client) -> anyhow::Result<Vec<(Pool, Head)>> {
        let (map, mut all) = (client.refresh().await?, Vec::new());
        let pools: Vec<PoolId> = map.pools.keys().copied().collect();
        for pool in pools {
            let shelf = Shelf::new(&client.pool_with_id(pool).await?, HEADS);
            match tokio::time::timeout(LIST_TIMEOUT, shelf.all::<Head>("")).await {
                Ok(heads) => all.extend(heads?.into_iter().map(|head| (shelf.pool.clone(), head))),
                Err(_) => {
                    progress::note(&format!("pool {pool} does not answer, so its mirrors are left out"))
                }
            }
        }
        all.sort_by_key(|(_, head)| (head.origin != Origin::DemotedHere, head.created));
        Ok(all)
    }

    /// Whether this is the last state of a demoted VM whose images have got newer ones since. Those may have their head in
    /// another pool.
    pub fn is_superseded(&self, all: &[(Pool, Head)]) -> bool {
        self.origin == Origin::DemotedHere
            && all.iter().any(|(_, other)| other.uuid == self.uuid && other.origin != Origin::DemotedHere)
    }

    pub async fn load(pool: &Pool, uuid: u128) -> anyhow::Result<Option<Head>> {
        Shelf::new(pool, HEADS).get(&format!("{uuid:032x}")).await
    }

    pub async fn store(&self, pool: &Pool) -> anyhow::Result<()> {
        Shelf::new(pool, HEADS).put(&format!("{:032x}", self.uuid), self).await
    }

    pub async fn clear(pool: &Pool, uuid: u128) -> anyhow::Result<()> {
        Shelf::new(pool, HEADS).remove(&format!("{uuid:032x}")).await
    }
}

/// The snapshots from which mirroring goes on. They are never pruned.
#[derive(Default, Serialize, Deserialize)]
pub struct Link {
    /// The newest one that both clusters have.
    pub common: Option<String>,
    /// The one that is on its way. After an interruption it is sent first, because only that transfer resumes.
    pub sending: Option<String>,
}

impl Link {
    pub async fn load(shelf: &Shelf) -> anyhow::Result<Link> {
        Ok(shelf.get(LINK).await?.unwrap_or_default())
    }

    pub async fn arrived(shelf: &Shelf, snapshot: &str) -> anyhow::Result<()> {
        shelf.put(LINK, &Link { common: Some(snapshot.to_owned()), sending: None }).await
    }

    pub fn needs(&self, snapshot: &str) -> bool {
        [self.common.as_deref(), self.sending.as_deref()].contains(&Some(snapshot))
    }
}

/// Whether a mirror with other images has the UUID of this VM, as after a trial restore. They share their records.
pub async fn has_twin(hardware: &Hardware, snapshots: &[Snapshot]) -> anyhow::Result<bool> {
    if hardware.hold == Some(Hold::Mirror) {
        return Ok(false);
    }
    let shelves: BTreeMap<PoolId, &Shelf> =
        snapshots.iter().map(|it| (it.shelf.pool.id(), &it.shelf)).collect();
    for shelf in shelves.into_values() {
        if let Some(head) = Head::load(&shelf.pool, hardware.uuid).await?
            && let Some(snapshot) = Snapshot::load(shelf, &head.snapshot).await?
            && let Some((part, _)) = snapshot.existing().await?.first()
            && part.is_mirror().await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Drops the snapshots of a mirror, or with `keeps_mirror` those of its twin. One whose images are all gone stays.
pub async fn one_side(all: Vec<Snapshot>, keeps_mirror: bool) -> anyhow::Result<Vec<Snapshot>> {
    let (mut is_mirror, mut kept) = (BTreeMap::<ImageId, Option<bool>>::new(), Vec::new());
    for snapshot in all {
        let mut side = None;
        for image in snapshot.record.vm.hardware.written_images() {
            if !is_mirror.contains_key(image) {
                let known = match Found::find(snapshot.shelf.pool.client(), image).await? {
                    Some(found) => Some(found.is_mirror().await?),
                    None => None,
                };
                is_mirror.insert(image.clone(), known);
            }
            side = side.max(is_mirror[image]);
        }
        if side.is_none_or(|side| side == keeps_mirror) {
            kept.push(snapshot);
        }
    }
    Ok(kept)
}

pub async fn is_equal(one: &Image<Pool>, other: &Image<Pool>) -> anyhow::Result<bool> {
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

impl Subject<'_> {
    /// The line for the names of its snapshots. All of its images get that of the first that has one.
    pub async fn line(&self) -> anyhow::Result<u32> {
        let mut images = Vec::new();
        for image in self.whole.hardware.written_images() {
            let found = Found::get(self.client, image).await?;
            image::give_global_id(&found.pool, &found.name, cairn_net::random_u64()).await?;
            images.push((image::standing(&found.pool, &found.name).await?.line, found));
        }
        let line =
            images.iter().find_map(|(line, _)| *line).unwrap_or_else(|| cairn_net::random_u64() as u32);
        for (_, found) in images.iter().filter(|(known, _)| *known != Some(line)) {
            image::set_line(&found.pool, &found.name, line).await?;
        }
        Ok(line)
    }

    /// Its records in another cluster.
    pub async fn shelf_in(&self, (to, id): &(Destination, PoolId)) -> anyhow::Result<Shelf> {
        let pool = pool_of(self.admin, to, Some(*id)).await?;
        if pool.pool_name() != to.pool {
            let named = NamedPool { from: to.clone(), id: *id, to: pool.pool_name().to_owned() };
            // The name is only shown, and the next run tries again.
            let _ = self.admin.mon().change(Request::Schedule(ScheduleCommand::NamePool(named))).await;
        }
        Ok(Shelf::of_vm(&pool, self.uuid()))
    }

    /// Brings its mirror to a snapshot. The caller has the lease for the mirror.
    pub async fn send(&self, snapshot: &Snapshot, there: &Shelf, origin: Origin) -> anyhow::Result<()> {
        let (here, name) = (self.shelf().await?, &snapshot.record.name);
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
        snapshot: &Snapshot,
        here: &Shelf,
        there: &Shelf,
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
            image::give_global_id(&found.pool, &found.name, cairn_net::random_u64()).await?;
            let source = &format!("{found} in cluster {}", cluster.split('-').next().unwrap_or_default());
            let (io, is_last) = (&found.pool, origin == Origin::Demoted);
            let shipment =
                Shipment { io, image: &found.name, snap, source, is_last, note_interval: NOTE_INTERVAL };
            let progress = progress::bar(&format!("sending {found}"), "bytes");
            let sent =
                image::send_from(&cluster, &shipment, &there.pool, &|done| progress.set_position(done))
                    .await?;
            let id = image::id_of(&there.pool, &sent.name).await?;
            *reference = ImageId { pool: there.pool.id(), name: sent.name, id: Some(id) };
        }
        let mut arrived = Snapshot { shelf: there.clone(), record };
        arrived.complete().await?;
        Head::of(&arrived.record, origin).store(&there.pool).await?;
        Link::arrived(there, snap).await?;
        Link::arrived(here, snap).await
    }

    /// Returns an image of the other cluster that equals one that guests only read. It is copied if there is none.
    async fn share(&self, image: &Found, there: &Shelf) -> anyhow::Result<ImageId> {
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
                ImageId { pool: there.pool.id(), name: image.name.clone(), id: Some(namesake.info().id) }
            }
            _ => {
                let mut new = NewImages::new(self.admin);
                let copied = new.copy(&original, &there.pool, &image.name).await;
                let copy = new.keep_if(copied).await?;
                // Other mirrors may come to share it.
                new.finish(crate::vm::owner::NOBODY).await?;
                new.release().await.map(|()| copy)?
            }
        };
        there.put(&key, &(&copy, Found::get(client, &copy).await?.state().await?)).await?;
        Ok(copy)
    }
}
