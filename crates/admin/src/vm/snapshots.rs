//! The snapshot of a VM is a record with its definition, and a snapshot of the same name of each image that it writes.
//!
//! The record comes first and goes last, and is complete only in between. So what a killed command leaves is never
//! used, and the next snapshot finds and removes it.

use super::canary::Canary;
use super::heads::{Head, Origin};
use super::lease::Lease;
use super::records::RecordStore;
use super::{Found, Subject};
use crate::error::{invalid, missing};
use crate::io::{AdminIo, ClientIo, PoolIo, within};
use crate::{progress, sentence};
use anyhow::{Context as _, bail, ensure};
use cairn_backup::Definition;
use cairn_client::image::{self, Image, ImageError, LockPolicy, OpenMode, PROTECTED};
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Hold, ImageId};
use cairn_types::{PoolId, SnapId, Timestamp};
use cairn_wire::op::OpKind;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const PREFIX: &str = "snapshot/";
/// Longest remark in bytes.
const NOTE_LEN_MAX: usize = 1024;
/// Most snapshots of a VM: twice what a schedule may keep.
const SNAPSHOTS_MAX: usize = 2_000;
/// Longest wait for a pool in which the VM has no image now. It may have had one.
const OTHER_POOL_TIMEOUT: Duration = Duration::from_secs(2);

/// What a snapshot was made for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = VmSnapshotKind)]
pub enum Kind {
    /// An operator asked for it.
    Manual,
    /// A schedule made it, and prunes it.
    Scheduled,
    /// The clones of a template share it.
    Template,
    /// The next backup reads what has changed since.
    Backup,
    /// A full clone is copied from it.
    Clone,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    pub name: String,
    pub kind: Kind,
    pub created: Timestamp,
    pub note: String,
    pub frozen: bool,
    pub vm: Definition,
    /// The snapshot of each image, by number. Empty while the record is incomplete.
    pub parts: Vec<(ImageId, SnapId)>,
}

impl Record {
    /// The head of a mirror whose newest snapshot this is.
    pub fn head(&self, origin: Origin) -> Head {
        let Record { name, created, vm, .. } = self;
        Head {
            uuid: vm.hardware.uuid,
            name: vm.name.clone(),
            snapshot: name.clone(),
            created: *created,
            origin,
        }
    }
}

/// A record, and where it is.
#[derive(Clone)]
pub struct Snapshot<P = cairn_client::Pool> {
    pub store: RecordStore<P>,
    pub record: Record,
}

pub fn parse_note(text: &str) -> Result<String, String> {
    if text.len() <= NOTE_LEN_MAX && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        Err(format!("must be one line of at most {NOTE_LEN_MAX} bytes"))
    }
}

/// A name for a snapshot that cairn makes for itself.
pub fn unique_name(client: &impl ClientIo, start: &str) -> String {
    format!("{start}-{:016x}", client.random())
}

pub async fn part<P: PoolIo>(image: &Found<P>, snap: &str) -> Result<Option<image::Snapshot>, ImageError> {
    let all = image::snapshots(&image.pool, &image.name).await?;
    Ok(all.into_iter().find(|found| found.is_users() && found.name == snap))
}

pub async fn remove_part<P: PoolIo>(image: &Found<P>, snap: &str) -> Result<(), ImageError> {
    let opened = Image::open_for_removal(&image.pool, &image.name).await?;
    opened.remove_snapshot(snap).await.and(opened.close().await)
}

pub async fn on<P: PoolIo>(store: &RecordStore<P>) -> anyhow::Result<Vec<Snapshot<P>>> {
    Ok(store.all(PREFIX).await?.into_iter().map(|record| Snapshot { store: store.clone(), record }).collect())
}

/// The snapshots of a VM, oldest first.
pub async fn list<P: PoolIo>(
    client: &impl ClientIo<Pool = P>,
    hardware: &Hardware,
) -> anyhow::Result<Vec<Snapshot<P>>> {
    let all = with_uuid(client, hardware).await?;
    if has_twin(hardware, &all).await? { one_side(all, false).await } else { Ok(all) }
}

/// Like [`list`], with those of a [mirror of the same UUID](has_twin).
pub async fn with_uuid<P: PoolIo>(
    client: &impl ClientIo<Pool = P>,
    hardware: &Hardware,
) -> anyhow::Result<Vec<Snapshot<P>>> {
    let map = client.refresh().await?;
    let read = |pool| async move {
        let store = RecordStore::of_vm(&client.pool_with_id(pool).await?, hardware.uuid);
        if hardware.pools().contains(&pool) {
            on(&store).await
        } else {
            Ok(within(client, OTHER_POOL_TIMEOUT, on(&store)).await.and_then(Result::ok).unwrap_or_default())
        }
    };
    let reads: Vec<_> = map.pools.keys().copied().map(read).collect();
    let mut all = try_join_all(reads).await?.concat();
    all.sort_by_key(|snapshot| snapshot.record.created);
    Ok(all)
}

/// Whether a mirror with other images has the UUID of this VM, as after a trial restore. They share their records.
pub async fn has_twin<P: PoolIo>(hardware: &Hardware, snapshots: &[Snapshot<P>]) -> anyhow::Result<bool> {
    if hardware.hold == Some(Hold::Mirror) {
        return Ok(false);
    }
    let shelves: BTreeMap<PoolId, &RecordStore<P>> =
        snapshots.iter().map(|it| (it.store.pool.pool_id(), &it.store)).collect();
    for store in shelves.into_values() {
        if let Some(head) = Head::load(&store.pool, hardware.uuid).await?
            && let Some(snapshot) = Snapshot::load(store, &head.snapshot).await?
            && let Some((part, _)) = snapshot.existing().await?.first()
            && part.is_mirror().await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Drops the snapshots of a mirror, or with `keeps_mirror` those of its twin. One whose images are all gone stays.
pub async fn one_side<P: PoolIo>(
    all: Vec<Snapshot<P>>,
    keeps_mirror: bool,
) -> anyhow::Result<Vec<Snapshot<P>>> {
    let (mut is_mirror, mut kept) = (BTreeMap::<ImageId, Option<bool>>::new(), Vec::new());
    for snapshot in all {
        let mut side = None;
        for image in snapshot.record.vm.hardware.written_images() {
            if !is_mirror.contains_key(image) {
                let known = match Found::find(snapshot.store.pool.client(), image).await? {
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

impl<P: PoolIo> Snapshot<P> {
    pub async fn load(store: &RecordStore<P>, name: &str) -> anyhow::Result<Option<Snapshot<P>>> {
        Ok(store
            .get(&format!("{PREFIX}{name}"))
            .await?
            .map(|record| Snapshot { store: store.clone(), record }))
    }

    pub async fn store(&self) -> anyhow::Result<()> {
        self.store.put(&format!("{PREFIX}{}", self.record.name), &self.record).await
    }

    pub fn is_complete(&self) -> bool {
        !self.record.parts.is_empty()
    }

    /// The number of its snapshot of an image.
    pub fn part_of(&self, image: &ImageId) -> Option<SnapId> {
        self.record.parts.iter().find(|(known, _)| known.is_same(image)).map(|(_, snap)| *snap)
    }

    /// Whether the snapshot of an image is a part of it.
    pub fn has(&self, image: &ImageId, part: &image::Snapshot) -> bool {
        part.name == self.record.name && (!self.is_complete() || self.part_of(image) == Some(part.id))
    }

    /// Those of its images that have their snapshot.
    pub async fn existing(&self) -> anyhow::Result<Vec<(Found<P>, image::Snapshot)>> {
        let mut all = Vec::new();
        for image in self.record.vm.hardware.written_images() {
            if let Some(found) = Found::find(self.store.pool.client(), image).await?
                && let Some(part) = part(&found, &self.record.name).await?
                && self.has(image, &part)
            {
                all.push((found, part));
            }
        }
        Ok(all)
    }

    /// All of its images, or an error if it cannot be used.
    pub async fn parts(&self) -> anyhow::Result<Vec<Found<P>>> {
        let Record { name, vm, .. } = &self.record;
        ensure!(self.is_complete(), "snapshot {name} of VM {} is incomplete: use another one", vm.name);
        let all: Vec<Found<P>> = self.existing().await?.into_iter().map(|(found, _)| found).collect();
        if let Some(lost) =
            vm.hardware.written_images().find(|it| !all.iter().any(|one| one.reference().is_same(it)))
        {
            bail!(
                "snapshot {name} of VM {} has lost its part of image {}: restore that from the trash, or use another one",
                vm.name,
                lost.name
            );
        }
        Ok(all)
    }

    /// Notes that all images have their snapshot.
    pub async fn complete(&mut self) -> anyhow::Result<()> {
        self.record.parts.clear();
        let parts = self.existing().await?;
        let Record { name, vm, .. } = &self.record;
        ensure!(
            parts.len() == vm.hardware.written_images().count(),
            "a part of snapshot {name} was just removed; retry"
        );
        self.record.parts = parts.iter().map(|(found, part)| (found.reference(), part.id)).collect();
        self.store().await
    }

    /// Why it cannot be removed.
    pub async fn obstacle(&self) -> anyhow::Result<Option<String>> {
        for (found, part) in self.existing().await? {
            if part.protection == PROTECTED {
                return Ok(Some(
                    ImageError::SnapProtected { image: found.to_string(), snap: part.name }.to_string(),
                ));
            }
            if part.children > 0
                && let Some((snap, clone)) =
                    image::children(&found.pool, &found.name, Some(&part.name)).await?.first()
            {
                return Ok(Some(format!(
                    "snapshot '{found}@{snap}' has the clone {clone}; flatten or remove it first"
                )));
            }
        }
        Ok(None)
    }

    pub async fn remove(mut self) -> anyhow::Result<()> {
        if let Some(why) = self.obstacle().await? {
            bail!(why);
        }
        let parts = self.existing().await?;
        self.record.parts.clear();
        self.store().await?;
        for (found, part) in parts {
            remove_part(&found, &part.name).await?;
        }
        self.remove_record().await
    }

    /// Leaves the snapshots of its images.
    pub async fn remove_record(self) -> anyhow::Result<()> {
        self.store.remove(&format!("{PREFIX}{}", self.record.name)).await
    }

    /// Removes one that is of no use. A failure costs only space.
    pub async fn discard(self) {
        let name = self.record.name.clone();
        if let Err(error) = self.remove().await {
            progress::note(&format!("cannot remove snapshot {name} yet: {}", sentence(&error)));
        }
    }
}

impl<A: AdminIo> Subject<'_, A> {
    pub async fn snapshots(&self) -> anyhow::Result<Vec<Snapshot<A::Pool>>> {
        list(self.client, &self.whole.hardware).await
    }

    pub async fn snapshot(&self, name: &str) -> anyhow::Result<Snapshot<A::Pool>> {
        let (vm, shown) = (&self.name, name.escape_debug());
        let found = self.snapshots().await?.into_iter().find(|snapshot| snapshot.record.name == name);
        found.ok_or_else(|| {
            missing(format!("VM {vm} has no snapshot '{shown}'; `cairn vm snap ls {vm}` lists all"))
        })
    }

    /// An incomplete snapshot of this moment, which is not stored yet.
    pub async fn draft(&self, name: &str, kind: Kind, note: &str) -> anyhow::Result<Snapshot<A::Pool>> {
        let (name, note, vm) = (name.to_owned(), note.to_owned(), self.definition().await?);
        let record =
            Record { name, kind, created: self.client.now(), note, frozen: false, vm, parts: Vec::new() };
        Ok(Snapshot { store: self.store().await?, record })
    }

    /// Takes a snapshot. `freezes` asks the guest agent, if there is one, to freeze the file systems meanwhile.
    pub async fn take(
        &self,
        name: &str,
        kind: Kind,
        note: &str,
        freezes: bool,
    ) -> anyhow::Result<Snapshot<A::Pool>> {
        image::check_snapshot_name(name).map_err(invalid)?;
        let taken = self.alone(Lease::Snapshots, async |vm| {
            vm.check_whole()?;
            let mut snapshot = vm.draft(name, kind, note).await?;
            vm.make_way(&snapshot.record).await?;
            if !Canary::RecordSnapshotLast.is_on() {
                snapshot.store().await?;
            }
            let mut images = Vec::new();
            let taken = vm.capture(&mut snapshot, &mut images, freezes).await;
            for (image, _) in &images {
                // The snapshot does not depend on it, and the lock ends with the session.
                let _ = image.close().await;
            }
            if taken.is_err() {
                snapshot.clone().discard().await;
            }
            taken.map(|()| snapshot)
        });
        taken.await.with_context(|| format!("cannot take a snapshot of VM {}", self.name))
    }

    /// Removes what killed commands have left, and checks that the name is free.
    async fn make_way(&self, Record { name, vm, .. }: &Record) -> anyhow::Result<()> {
        let (complete, left): (Vec<_>, Vec<_>) =
            with_uuid(self.client, &self.whole.hardware).await?.into_iter().partition(Snapshot::is_complete);
        for snapshot in left {
            snapshot.discard().await;
        }
        ensure!(complete.iter().all(|it| it.record.name != *name), "it already has one named '{name}'");
        ensure!(complete.len() < SNAPSHOTS_MAX, "it has {SNAPSHOTS_MAX}: remove some first");
        for image in vm.hardware.written_images() {
            let found = Found::get(self.client, image).await?;
            if part(&found, name).await?.is_some() {
                return Err(ImageError::SnapExists { image: found.to_string(), snap: name.clone() }.into());
            }
        }
        Ok(())
    }

    /// Nothing here depends on this process to end: the VM's process thaws the guest and releases its writes by itself.
    async fn capture(
        &self,
        snapshot: &mut Snapshot<A::Pool>,
        images: &mut Vec<(Image<A::Pool>, String)>,
        freezes: bool,
    ) -> anyhow::Result<()> {
        let record = &mut snapshot.record;
        for image in record.vm.hardware.written_images() {
            let opened =
                Found::get(self.client, image).await?.open(OpenMode::ReadWrite(LockPolicy::HandOver)).await?;
            images.push((opened, record.name.clone()));
        }
        let create = async { Ok(image::create_snapshots(images).await?) };
        record.frozen = self.admin.while_frozen(freezes.then_some(&self.name), create).await?;
        ensure!(self.again().await?.has_disks_of(record), "its disks were changed meanwhile; retry");
        snapshot.complete().await
    }

    /// Whether it writes the same images as at a snapshot.
    pub fn has_disks_of(&self, record: &Record) -> bool {
        let (now, then) = (self.whole.current(), &record.vm.hardware);
        now.written_images().count() == then.written_images().count()
            && now.written_images().all(|image| then.written_images().any(|other| other.is_same(image)))
    }

    /// Removes snapshots that cairn has made for itself.
    pub async fn discard_all(&self, is_useless: impl Fn(&Snapshot<A::Pool>) -> bool) -> anyhow::Result<()> {
        self.alone(Lease::Snapshots, async |vm| {
            for snapshot in vm.snapshots().await?.into_iter().filter(is_useless) {
                snapshot.discard().await;
            }
            Ok(())
        })
        .await
    }
}

/// Deletes all records of a VM that was removed.
pub async fn forget<P: PoolIo>(client: &impl ClientIo<Pool = P>, hardware: &Hardware) -> anyhow::Result<()> {
    let map = client.refresh().await?;
    for pool in hardware.pools().into_iter().filter(|pool| map.pools.contains_key(pool)) {
        let store = RecordStore::of_vm(&client.pool_with_id(pool).await?, hardware.uuid);
        Head::clear(&store.pool, hardware.uuid).await?;
        for object in Lease::ALL.map(|lease| lease.object(&store)).into_iter().chain([store]) {
            object.run(OpKind::Delete).await?;
        }
    }
    Ok(())
}
