//! The copy of one image. It follows the source from snapshot to snapshot.
//!
//! Until it is finished it has another name, so nobody starts a guest on it. A record in its pool says which snapshots
//! of the source it has. Whatever else a killed pull has left is removed or rolled back.

use super::rbd::{Info, Rbd, Snap, Spec};
use crate::error::exists;
use crate::vm::records::RecordStore;
use crate::{progress, text};
use anyhow::{Context as _, bail, ensure};
use cairn_client::image::{
    self, Comparison, CreateOptions, Image, ImageError, LockPolicy, OpenMode, PROTECTED,
};
use cairn_client::{ObjectIo as _, Pool};
use cairn_types::{ShellWord, SnapId};
use serde::{Deserialize, Serialize};

/// Start of the names of the snapshots that a pull makes, in Ceph and here.
const TEMPORARY: &str = "cairn-pull-";
pub const SUFFIX: &str = ".pulling";
/// RBD allows larger objects.
const ORDER_MAX: u8 = 23;

#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// The source and the record's key, for a source that is gone.
    source: Option<(Spec, String)>,
    /// Id of the copy.
    id: Option<String>,
    /// The snapshots that it has, by their ids there and here.
    snaps: Vec<(u64, SnapId)>,
    /// The source's time of modification just before the copy got its name.
    modified: Option<String>,
    is_finished: bool,
    /// The source as the pull has left it.
    left: Option<Outline>,
}

/// What shows cheaply that an image has changed.
#[derive(PartialEq, Serialize, Deserialize)]
enum Outline {
    HeaderTime(String),
    /// For an image with clones, which change its header too: size, snapshots and metadata.
    Settings(u64, Vec<Snap>, image::Metadata),
}

pub struct Transfer<'a> {
    rbd: &'a Rbd,
    pub source: Spec,
    pub info: Info,
    pool: Pool,
    /// Start of the temporary snapshots of this cluster.
    own: String,
    record: Record,
    /// The name that the copy has now.
    name: Option<String>,
}

fn store(pool: &Pool) -> RecordStore {
    RecordStore::new(pool, "cairn_pulls")
}

/// Other clusters may have the same ids.
fn key(info: &Info) -> String {
    format!("{} {}", info.id, info.create_timestamp.as_deref().unwrap_or_default())
}

async fn remove_snapshot(pool: &Pool, name: &str, snap: &str) -> anyhow::Result<()> {
    let all = image::snapshots(pool, name).await?;
    if all.iter().any(|it| it.name == snap && it.protection == PROTECTED) {
        image::protect_snapshot(pool, name, snap, false).await?;
    }
    let image = Image::open_for_removal(pool, name).await?;
    Ok(image.remove_snapshot(snap).await.and(image.close().await)?)
}

impl<'a> Transfer<'a> {
    pub async fn find(rbd: &'a Rbd, source: Spec, info: Info, pool: Pool) -> anyhow::Result<Transfer<'a>> {
        let mut record: Record = store(&pool).get(&key(&info)).await?.unwrap_or_default();
        let name = match &record.id {
            Some(id) => image::name_by_id(&pool, id).await?,
            None => None,
        };
        match &name {
            None => record = Record::default(),
            // The rename comes before the record.
            Some(name) => record.is_finished |= !name.ends_with(SUFFIX) || *name == source.image,
        }
        let own = format!("{TEMPORARY}{:.8}-", pool.client().refresh().await?.fsid.to_string());
        Ok(Transfer { rbd, source, info, pool, own, record, name })
    }

    pub fn is_finished(&self) -> bool {
        self.record.is_finished
    }

    /// Its present name, or else the one that it will get.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.pool.pool_name(), self.name.as_ref().unwrap_or(&self.source.image))
    }

    fn name(&self) -> anyhow::Result<&str> {
        self.name.as_deref().context("nothing is copied yet")
    }

    async fn save(&self) -> anyhow::Result<()> {
        store(&self.pool).put(&key(&self.info), &self.record).await
    }

    pub async fn check_name_is_free(&self) -> anyhow::Result<()> {
        match image::id_of(&self.pool, &self.source.image).await {
            Err(ImageError::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err(exists(format!(
                "image {}/{} exists, and is not its copy: rename that, or choose another pool with --to",
                self.pool.pool_name(),
                self.source.image
            ))),
        }
    }

    /// The place, the name and the snapshot here of a snapshot in Ceph.
    pub async fn snapshot_here(&self, name: &str) -> anyhow::Result<Option<(Pool, String, String)>> {
        let Some(image) = &self.name else { return Ok(None) };
        let there = self.rbd.snapshots(&self.source).await?.into_iter().find(|snap| snap.name == name);
        let id = there.and_then(|there| self.record.snaps.iter().find(|(id, _)| *id == there.id));
        let all = image::snapshots(&self.pool, image).await?;
        let here = id.and_then(|(_, id)| all.into_iter().find(|snap| snap.id == *id && snap.is_users()));
        Ok(here.map(|snap| (self.pool.clone(), image.clone(), snap.name)))
    }

    /// Drops the snapshots that the source no longer has, or that are not in the record. Leaves the content of the
    /// newest that stays.
    async fn return_to_common(&mut self, there: &[Snap]) -> anyhow::Result<()> {
        let Some(name) = self.name.clone() else { return Ok(()) };
        let here = image::snapshots(&self.pool, &name).await?;
        let is_common = |(theirs, ours): &(u64, SnapId)| {
            there.iter().any(|it| it.id == *theirs) && here.iter().any(|it| it.id == *ours && it.is_users())
        };
        self.record.snaps.retain(is_common);
        for snap in
            here.iter().filter(|it| it.is_users() && self.record.snaps.iter().all(|(_, id)| *id != it.id))
        {
            remove_snapshot(&self.pool, &name, &snap.name).await?;
        }
        match self.record.snaps.last().and_then(|(_, id)| here.iter().find(|it| it.id == *id)) {
            Some(base)
                if Comparison::open(&self.pool, &name, Some(&base.name), None).await?.is_same().await? => {}
            Some(base) => image::rollback(&self.pool, &name, &base.name, |_, _| {}).await?,
            None => {
                image::remove(&self.pool, &name, |_, _| {}).await?;
                self.name = None;
            }
        }
        Ok(())
    }

    async fn create(&mut self, size: u64, parent: Option<&(Pool, String, String)>) -> anyhow::Result<()> {
        let name = format!("{}{SUFFIX}", self.source.image);
        let was_begun =
            store(&self.pool).get::<Record>(&key(&self.info)).await?.is_some_and(|it| it.id.is_none());
        if was_begun && image::id_of(&self.pool, &name).await.is_ok() {
            image::remove(&self.pool, &name, |_, _| {}).await?;
        }
        self.record = Record { source: Some((self.source.clone(), key(&self.info))), ..Record::default() };
        self.save().await?;
        let created = match parent {
            Some((pool, image, snap)) => image::clone(pool, image, snap, &self.pool, &name).await,
            None => {
                image::create(
                    &self.pool,
                    &name,
                    CreateOptions { size, order: self.info.order.min(ORDER_MAX) },
                )
                .await
            }
        };
        if let Err(ImageError::Exists { .. }) = created {
            // The next run must not take it for its own.
            store(&self.pool).remove(&key(&self.info)).await?;
        }
        created?;
        let id = image::id_of(&self.pool, &name).await?;
        // A clone has its parent's, whose limits would slow the copy.
        image::set_metadata(&self.pool, &id, &image::Metadata::new()).await?;
        (self.name, self.record.id) = (Some(name), Some(id));
        self.save().await
    }

    /// Copies what has changed until now. Returns the temporary snapshot that shows this moment.
    pub async fn catch_up(&mut self, parent: Option<&(Pool, String, String)>) -> anyhow::Result<Snap> {
        let newest = format!("{}{:016x}", self.own, cairn_net::random_u64());
        self.rbd.create_snapshot(&self.source, &newest).await.context("cannot take a snapshot in Ceph")?;
        let mut there = self.rbd.snapshots(&self.source).await?;
        let is_copied = |snap: &Snap| self.record.snaps.iter().any(|(id, _)| *id == snap.id);
        there.retain(|snap| !snap.name.starts_with(TEMPORARY) || snap.name == newest || is_copied(snap));
        self.return_to_common(&there).await?;
        let base = self.record.snaps.last().map(|(id, _)| *id);
        let (done, next) = there.split_at(there.partition_point(|snap| Some(snap.id) <= base));
        if self.name.is_none() {
            self.create(next.first().map_or(self.info.size, |snap| snap.size), parent).await?;
        }
        let image = Image::open(&self.pool, self.name()?, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
        let copied = self.copy(&image, done.last(), next).await;
        let closed = image.close().await;
        copied.and(closed.map_err(Into::into))?;
        self.remove_temporary(Some(&newest)).await?;
        there.into_iter().find(|snap| snap.name == newest).context("its snapshot in Ceph was removed; retry")
    }

    async fn copy<'s>(
        &mut self,
        image: &Image<Pool>,
        mut from: Option<&'s Snap>,
        next: &'s [Snap],
    ) -> anyhow::Result<()> {
        for to in next {
            let shown = if to.name.starts_with(TEMPORARY) { String::new() } else { format!("@{}", to.name) };
            let bar = progress::bar(&format!("pulling {}{shown}", self.source), "bytes");
            let mut export =
                self.rbd.export(&self.source, from.map(|snap| snap.name.as_str()), Some(&to.name))?;
            let replayed =
                image::replay_diff(image, &mut export.diff, &|done| bar.counter()(done, to.size)).await;
            export.end(replayed.map_err(Into::into)).await?;
            // Snapshots may still be renamed in Ceph, so they get their names last.
            let name = if shown.is_empty() { to.name.clone() } else { format!("{}{}", self.own, to.id) };
            image.create_snapshot(&name).await?;
            let all = image::snapshots(&self.pool, self.name()?).await?;
            let made =
                all.into_iter().find(|snap| snap.name == name).context("its new snapshot was removed")?;
            self.record.snaps.push((to.id, made.id));
            self.save().await?;
            from = Some(to);
        }
        Ok(())
    }

    /// Removes the snapshots that served only as the start of a diff, in Ceph and here.
    pub async fn remove_temporary(&mut self, except: Option<&str>) -> anyhow::Result<()> {
        for snap in self.rbd.snapshots(&self.source).await? {
            if !snap.name.starts_with(&self.own) || except == Some(&snap.name) {
                continue;
            }
            if let Some(name) = &self.name
                && image::snapshots(&self.pool, name)
                    .await?
                    .iter()
                    .any(|it| it.name == snap.name && it.is_users())
            {
                remove_snapshot(&self.pool, name, &snap.name).await?;
            }
            self.record.snaps.retain(|(id, _)| *id != snap.id);
            self.rbd
                .remove_snapshot(&self.source, &snap.name)
                .await
                .context("cannot remove a snapshot in Ceph")?;
        }
        Ok(())
    }

    /// Compares each snapshot with that in Ceph, and then the image with `head` or with the present content.
    pub async fn verify(&self, head: Option<&Snap>) -> anyhow::Result<()> {
        let (name, here) = (self.name()?, image::snapshots(&self.pool, self.name()?).await?);
        let mut pairs = Vec::new();
        for there in
            self.rbd.snapshots(&self.source).await?.into_iter().filter(|it| !it.name.starts_with(TEMPORARY))
        {
            let id = self.record.snaps.iter().find(|(id, _)| *id == there.id).map(|(_, id)| *id);
            let own = here.iter().find(|it| Some(it.id) == id && it.is_users());
            let own = own.with_context(|| format!("the copy lacks snapshot {}", there.name))?;
            pairs.push((format!("snapshot {}", there.name), Some(there.name), Some(own.name.as_str())));
        }
        pairs.push(("its content".to_owned(), head.map(|snap| snap.name.clone()), None));
        for (what, there, own) in pairs {
            let image = match own {
                Some(snap) => Image::open_snapshot(&self.pool, name, snap).await?,
                None => Image::open(&self.pool, name, OpenMode::ReadOnly).await?,
            };
            let bar = progress::bar(&format!("verifying {}", self.source), "bytes");
            let mut export = self.rbd.export(&self.source, None, there.as_deref())?;
            let found =
                image::first_difference(&image, &mut export.diff, &|done| bar.counter()(done, image.size()))
                    .await;
            image.close().await?;
            if let Some(offset) = export.end(found.map_err(Into::into)).await? {
                bail!("{what} differs at {} from image {}", text::size(offset), self.full_name());
            }
        }
        Ok(())
    }

    /// Gives the copy its name, unless the source has been used since the snapshot `last`.
    pub async fn finish(&mut self, last: &Snap) -> anyhow::Result<bool> {
        let (name, id) = (self.name()?.to_owned(), self.record.id.clone().unwrap_or_default());
        image::set_metadata(&self.pool, &id, &self.rbd.metadata(&self.source).await?).await?;
        let there = self.rbd.snapshots(&self.source).await?;
        let here = image::snapshots(&self.pool, &name).await?;
        let mut pairs = Vec::new();
        for there in there.iter().filter(|it| !it.name.starts_with(TEMPORARY)) {
            let id = self.record.snaps.iter().find(|(id, _)| *id == there.id).map(|(_, id)| *id);
            let Some(own) = here.iter().find(|it| Some(it.id) == id) else { return Ok(false) };
            pairs.push((there, own));
        }
        let has_more = pairs.len() + 1 != self.record.snaps.len();
        if has_more
            || self.rbd.has_changed_since(&self.source, last).await?
            || self.rbd.writer(&self.source).await?.is_some()
        {
            return Ok(false);
        }
        for (there, own) in pairs {
            if there.name != own.name {
                image::rename_snapshot(&self.pool, &name, &own.name, &there.name).await?;
            }
            if there.is_protected() != (own.protection == PROTECTED) {
                image::protect_snapshot(&self.pool, &name, &there.name, there.is_protected()).await?;
            }
        }
        self.record.modified = self.rbd.info(&self.source).await?.modify_timestamp;
        self.save().await?;
        image::rename(&self.pool, &name, &self.source.image).await?;
        (self.name, self.record.is_finished) = (Some(self.source.image.clone()), true);
        self.save().await?;
        Ok(true)
    }

    /// Cleans up behind a finished copy, and fails if its source has changed since.
    pub async fn check_source_rests(&mut self) -> anyhow::Result<()> {
        self.remove_temporary(None).await?;
        let (rbd, source) = (self.rbd, &self.source);
        let info = rbd.info(source).await?;
        let has_clones = match &self.record.left {
            Some(left) => matches!(left, Outline::Settings(..)),
            None => rbd.has_clones(source).await?,
        };
        // To list the metadata, `rbd` opens the image for writing.
        let now = if has_clones {
            let mut snaps = rbd.snapshots(source).await?;
            snaps.retain(|snap| !snap.name.starts_with(TEMPORARY));
            Outline::Settings(info.size, snaps, rbd.metadata(source).await?)
        } else {
            Outline::HeaderTime(rbd.header_time(source, &info).await?)
        };
        let has_changed = self.record.left.as_ref().is_some_and(|left| *left != now);
        ensure!(
            !has_changed
                && info.modify_timestamp == self.record.modified
                && rbd.writer(source).await?.is_none(),
            "it was used or changed in Ceph after its copy was finished: if Ceph has the right data, remove {} and pull again",
            ShellWord(&self.full_name())
        );
        if self.record.left.is_none() {
            self.record.left = Some(now);
            self.save().await?;
        }
        Ok(())
    }

    /// Removes the temporary snapshots, and a copy that is not finished. Returns whether there was one.
    pub async fn abort(&mut self) -> anyhow::Result<bool> {
        self.remove_temporary(None).await?;
        let has_copy = !self.is_finished() && self.name.is_some();
        if !self.is_finished() {
            self.return_to_common(&[]).await?;
            store(&self.pool).remove(&key(&self.info)).await?;
        }
        Ok(has_copy)
    }

    /// The unfinished copies in a namespace, by their records alone.
    pub async fn unfinished(pool: &Pool) -> anyhow::Result<Vec<Orphan>> {
        let mut all = Vec::new();
        for record in store(pool).all::<Record>("").await? {
            let (Some((source, key)), Some(id)) = (record.source, record.id) else { continue };
            let name = image::name_by_id(pool, &id).await?;
            if let Some(name) =
                name.filter(|name| !record.is_finished && name.ends_with(SUFFIX) && *name != source.image)
            {
                all.push(Orphan { source, name, pool: pool.clone(), key });
            }
        }
        Ok(all)
    }
}

/// A copy that is not finished, and whose source may be gone.
pub struct Orphan {
    pub source: Spec,
    name: String,
    pool: Pool,
    key: String,
}

impl Orphan {
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.pool.pool_name(), self.name)
    }

    pub async fn remove(&self) -> anyhow::Result<()> {
        for snap in image::snapshots(&self.pool, &self.name).await?.iter().filter(|it| it.is_users()) {
            remove_snapshot(&self.pool, &self.name, &snap.name).await?;
        }
        image::remove(&self.pool, &self.name, |_, _| {}).await?;
        store(&self.pool).remove(&self.key).await
    }
}
