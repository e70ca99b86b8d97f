//! Writes the backup of a VM. Its snapshot stays in the cluster, so that the next backup reads only what has changed.

use super::canary::Canary;
use super::snapshots::{Kind, Snapshot, unique_name};
use super::{Found, Subject};
use crate::dependants::schedules;
use crate::holes::{holes_since, last_loss};
use crate::io::{AdminIo, ClientIo, MonIo, PoolIo};
use crate::{progress, sentence};
use anyhow::{Context as _, ensure};
use cairn_backup::{
    BackupId, Chains, Contents, FORMAT, Manifest, SavedImage, SavedMetadata, State, Surroundings, Writer,
};
use cairn_client::ObjectIo;
use cairn_client::image::{self, Comparison, export_diff_as};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::vm_schedules::Plan;
use cairn_mon_api::{Query, Reading};
use cairn_types::{OsdMap, Timestamp};

/// How a backup is made.
pub struct Options<'a> {
    pub target: u64,
    pub note: &'a str,
    pub is_full: bool,
    /// The schedule that makes it.
    pub schedule: Option<&'a Plan>,
    pub freezes: bool,
}

/// A new backup.
pub struct Made {
    pub id: BackupId,
    pub manifest: Manifest,
    /// Bytes of data that were read from the cluster.
    pub read: u64,
    /// Whether one of its images has lost data, which its note says.
    pub has_holes: bool,
}

/// The name of the snapshot is random, so no other content has this state, in whatever cluster.
fn state_of<P: PoolIo>(snapshot: &Snapshot<P>, image: &ImageId) -> Option<State> {
    let (number, id) = (snapshot.part_of(image)?.0, image.id.as_ref()?);
    Some(State::of(format!("{}/{}/{id}/{number}", snapshot.record.name, image.pool.0).as_bytes()))
}

/// Returns the newest snapshot that both an image and the target have, unless the image has lost data since.
async fn base_of<'a, P: PoolIo>(
    image: &Found<P>,
    earlier: &'a [Snapshot<P>],
    chains: &Chains,
    map: &OsdMap,
) -> anyhow::Result<Option<(&'a str, State)>> {
    let (parts, reference) = (image::snapshots(&image.pool, &image.name).await?, image.reference());
    let lost_at = last_loss(map, image).await?;
    Ok(parts.iter().rev().find_map(|part| {
        let base = earlier
            .iter()
            .find(|it| it.record.name == part.name && it.part_of(&reference) == Some(part.id))
            .filter(|base| Some(base.record.created) > lost_at)?;
        let state = state_of(base, &reference).filter(|state| chains.is_sound(*state))?;
        Some((base.record.name.as_str(), state))
    }))
}

/// The time of the last full backup. Older releases did not record it.
pub fn last_full(contents: &Contents) -> Option<Timestamp> {
    let recorded = contents.backups.iter().filter_map(|it| it.manifest.as_ref().ok()?.full_at).max();
    recorded.or(contents.backups.first().map(|it| it.id.time()))
}

impl<A: AdminIo> Subject<'_, A> {
    async fn surroundings(&self) -> anyhow::Result<Surroundings> {
        let map = schedules(self.admin.mon(), Query::Schedules).await?;
        let own = map.vms.iter().filter(|(job, it)| job.vm == self.name && !it.is_of_job);
        let rules = match self.admin.mon().read(Query::Vms).await? {
            Reading::Vms(state) => {
                state.rules.values().filter(|rule| rule.vms().contains(&self.name)).count()
            }
            other => return Err(crate::session::unexpected(&other)),
        };
        Ok(Surroundings {
            schedules: own.map(|(job, it)| (job.backup.clone(), it.plan.clone())).collect(),
            rules,
        })
    }

    pub async fn back_up(&self, writer: &Writer, options: &Options<'_>) -> anyhow::Result<Made> {
        let start = format!("backup-{:08x}", options.target as u32);
        let is_own =
            |it: &Snapshot<A::Pool>| it.record.kind == Kind::Backup && it.record.name.starts_with(&start);
        prepare(self.admin, writer).await?;
        let chains = writer.contents()?.chains;
        let is_base = |it: &Snapshot<A::Pool>| {
            it.record
                .parts
                .iter()
                .filter_map(|(image, _)| state_of(it, image))
                .any(|state| chains.is_sound(state))
        };
        self.discard_all(|it| is_own(it) && !is_base(it)).await?;
        let mut earlier = self.snapshots().await?;
        earlier.retain(|it| is_own(it) && !options.is_full);
        let note = "the next backup reads what has changed since";
        let snapshot =
            self.take(&unique_name(self.client, &start), Kind::Backup, note, options.freezes).await?;
        let made = self.admin.interruptible(Box::pin(self.save(writer, &snapshot, &earlier, options))).await;
        if made.is_err() {
            // The first error says what is wrong with the target.
            let _ = writer.collect();
        }
        let is_useless =
            |it: &Snapshot<A::Pool>| is_own(it) && (it.record.name == snapshot.record.name) == made.is_err();
        self.discard_all(is_useless).await.unwrap_or_else(warn);
        made.with_context(|| crate::error::Fault(format!("cannot back up VM {}", self.name)))
    }

    async fn save(
        &self,
        writer: &Writer,
        snapshot: &Snapshot<A::Pool>,
        earlier: &[Snapshot<A::Pool>],
        options: &Options<'_>,
    ) -> anyhow::Result<Made> {
        let (record, chains) = (&snapshot.record, writer.contents()?.chains);
        let (map, mut sources) = (self.client.refresh().await?, Vec::new());
        for reference in std::collections::BTreeSet::from_iter(record.vm.hardware.images()) {
            let found = Found::get(self.client, reference).await?;
            let (at, state, base) = match state_of(snapshot, reference) {
                Some(state) => {
                    (Some(record.name.clone()), state, base_of(&found, earlier, &chains, &map).await?)
                }
                None => (None, found.state().await?, None),
            };
            let base = base.map(|(name, state)| (name.to_owned(), state));
            sources.push(Source { found, reference: reference.clone(), at, state, base });
        }
        let mut made = save(self.client, writer, &sources, record.created, options).await?;
        (made.manifest.vm, made.manifest.frozen) = (Some(record.vm.clone()), record.frozen);
        made.manifest.surroundings = Some(self.surroundings().await?);
        made.commit(writer)
    }
}

/// An image that goes into a backup.
pub(super) struct Source<P> {
    pub found: Found<P>,
    pub reference: ImageId,
    /// Its snapshot. An image that guests only read has none.
    pub at: Option<String>,
    pub state: State,
    /// An earlier snapshot that the target has.
    pub base: Option<(String, State)>,
}

impl Made {
    pub(super) fn commit(self, writer: &Writer) -> anyhow::Result<Made> {
        Ok(Made { id: writer.commit(self.id.time(), &self.manifest)?, ..self })
    }
}

/// Finds damage that a new backup must not build on, and frees space. Neither must prevent the backup.
pub(super) async fn prepare<A: AdminIo>(admin: &A, writer: &Writer) -> anyhow::Result<()> {
    if !Canary::TrustBackupBase.is_on() {
        admin.interruptible(writer.check_touched()).await?.into_iter().for_each(warn);
    }
    writer.collect().map(drop).unwrap_or_else(warn);
    Ok(())
}

pub(super) fn warn(error: anyhow::Error) {
    progress::note(&sentence(&error));
}

/// Adds the layers of images. The caller says in the manifest whose they are, and commits it.
pub(super) async fn save<C: ClientIo>(
    client: &C,
    writer: &Writer,
    sources: &[Source<C::Pool>],
    created: Timestamp,
    options: &Options<'_>,
) -> anyhow::Result<Made> {
    let (contents, mut images, mut read, mut stored) = (writer.contents()?, Vec::new(), 0, 0);
    for Source { found, reference, at, state, base } in sources {
        let (state, base_name) = (*state, base.as_ref().map(|(name, _)| name.as_str()));
        let comparison = Comparison::open(&found.pool, &found.name, base_name, at.as_deref()).await?;
        let (size, from) = (comparison.size(), base.as_ref().map_or(State::EMPTY, |(_, state)| *state));
        if options.is_full || !contents.chains.is_sound(state) {
            let progress = progress::bar(&format!("saving {found}"), "bytes");
            let added = writer.add_layer(from, state, async |out| {
                let names = [from, state].map(State::snapshot);
                let read =
                    export_diff_as(&comparison, names, out, &|done| progress.counter()(done, size)).await?;
                ensure!(
                    at.is_some() || found.state().await? == state,
                    "image {found} was written meanwhile; retry"
                );
                Ok(read)
            });
            let (layer, bytes) = added.await?;
            (read, stored) = (read + bytes, stored + layer.len);
        }
        let (pool, order) =
            (found.pool.pool_name().to_owned(), image::info(&found.pool, &found.name).await?.order);
        let metadata = SavedMetadata(image::metadata(&found.pool, &found.id).await?);
        images.push(SavedImage { image: reference.clone(), pool, size, order, state, metadata });
    }
    let map = client.refresh().await?;
    let mut lost: Vec<_> = sources.iter().map(|source| &source.found).collect();
    lost.retain(|found| holes_since(&map, found.pool.pool_id(), &found.id).is_some());
    let mut note = options.note.to_owned();
    if !lost.is_empty() {
        note = format!("LOST DATA in {}. {note}", crate::last_replicas::names(lost.iter()))
            .trim_end()
            .to_owned();
        progress::note(&format!("the backup is marked: {note}"));
    }
    let is_full = sources.iter().all(|source| source.base.is_none());
    let manifest = Manifest {
        format: FORMAT,
        cluster: map.fsid.to_string(),
        scheduled: options.schedule.is_some(),
        series: options.schedule.and_then(|plan| plan.series),
        frozen: false,
        note,
        stored,
        vm: None,
        disks: None,
        images,
        full_at: if is_full { Some(created) } else { last_full(&contents) },
        surroundings: None,
    };
    Ok(Made { id: BackupId::at(created), manifest, read, has_holes: !lost.is_empty() })
}
