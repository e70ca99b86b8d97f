//! The disks that come with a definition, and their way into images.

use super::source::Body;
use super::state::checked_len;
use super::vma::Vma;
use super::{Disk, DiskKind, DiskSource, IdRange, State, manifest, vma_copy};
use crate::archive::Members;
use crate::channel::{Chunks, read_image};
use crate::data::{Data, Meter, metered, start_of};
use crate::format::ends_with;
use crate::import::on_thread;
use crate::rootfs::{Role, owners};
use crate::spool::Spool;
use crate::unpack::{Place, Treatment, Unpacker};
use crate::writers::Written;
use crate::{Import, OnProgress, Origin};
use anyhow::{Context, ensure};
use cairn_client::Pool;
use cairn_client::image::{CreateOptions, Image};
use std::collections::BTreeMap;
use std::io::{Read, Seek};
use std::sync::Arc;

/// Disks that are ready to be copied. Dropping it, or one of its futures, frees its temporary files.
pub struct Contents {
    origin: Origin,
    pub(super) disks: Vec<Disk>,
    pub(super) imports: BTreeMap<String, Import>,
    pub(super) vma: Option<Vma>,
    pub(super) state: State,
    id_map: Vec<IdRange>,
    is_plan: bool,
    /// For a plan: why files could not be checked now.
    pub notes: Vec<String>,
}

impl Contents {
    pub(super) fn new(origin: Origin, disks: Vec<Disk>, id_map: Vec<IdRange>, is_plan: bool) -> Contents {
        let (imports, state, notes) = (BTreeMap::new(), State::default(), Vec::new());
        Contents { origin, disks, imports, vma: None, state, id_map, is_plan, notes }
    }

    pub(super) async fn load(
        &mut self,
        body: Body,
        meter: &Meter,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let wanted = Arc::new(());
        let (place, description) = match body {
            Body::Vma(vma) => {
                self.vma = Some(vma);
                return Ok(());
            }
            Body::Container(data) => {
                if let Some(disk) = self.disks.first() {
                    let size = disk.size.context("the container's disk has no size; give one with --disk")?;
                    let import = Import::build(data, Role::Backup, size, meter, on_progress).await?;
                    self.imports.insert(disk.key.clone(), import.sized(None));
                }
                return Ok(());
            }
            Body::Directory(place) => (place, None),
            Body::Ovf(place, text) => (place, Some(text)),
            Body::Ova(data, path, text) => {
                let (mut reader, mut spool) = (data.into_reader(meter)?, Spool::new(&wanted));
                let members =
                    on_thread(move || Members::of_tar(&mut reader, &mut spool), meter, on_progress).await?;
                (Place::Archive(members.into(), path.into()), Some(text))
            }
        };
        let is_ovf = description.is_some();
        if let Some(text) = description {
            let needed: Vec<String> = self.disks.iter().map(|disk| file_name(disk).into()).collect();
            let (place, own, wanted) = (place.clone(), meter.clone(), Arc::downgrade(&wanted));
            on_thread(move || manifest::check(&text, &place, &needed, &own, &wanted), meter, on_progress)
                .await?;
        }
        for disk in self.disks.clone() {
            let loaded = self.load_file(&disk, &place, is_ovf, on_progress).await;
            match loaded.with_context(|| format!("cannot take {} from {:?}", disk.key, file_name(&disk))) {
                Err(error) if self.is_plan && error.is::<Written>() => self.notes.push(format!("{error:#}")),
                loaded => loaded?,
            }
        }
        Ok(())
    }

    async fn load_file(
        &mut self,
        disk: &Disk,
        place: &Place,
        is_ovf: bool,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let (name, raw) = (file_name(disk), matches!(disk.source, DiskSource::File { is_raw: true, .. }));
        if !self.id_map.is_empty() {
            let mut file = place.open_disk(name)?;
            let (start, len) = (start_of(&file, 0)?, file.metadata()?.len());
            file.rewind()?;
            return self.load_volume(&disk.key, &start, file, len, on_progress).await;
        }
        let (wanted, meter) = (Arc::new(()), Meter::new(("reading", 0, 0)));
        let unpacker = Unpacker {
            spool: Spool::new(&wanted),
            meter,
            image: "IMAGE".into(),
            size: None,
            treatment: if raw { Treatment::Raw } else { Treatment::Unpack },
            must_save: false,
        };
        let import =
            Import::find(unpacker, Data::whole(place.open_disk(name)?)?, place.beside(name), on_progress)
                .await?;
        let len = import.options().size;
        ensure!(len > 0, "it is empty; copy it again");
        if disk.kind.is_state() {
            checked_len(len)?;
            return self.state.set(disk.kind, &import.into_bytes().await?);
        }
        // An image with a damaged header would pass for a raw disk, and only its size shows a cut in that.
        if !import.needs_conversion() && disk.kind == DiskKind::Disk {
            ensure!(
                raw || disk.size.is_some() || ends_with(name, &["vhd"]),
                "its header is damaged, or its format unknown"
            );
            let size = disk.size.unwrap_or(len.next_multiple_of(512));
            ensure!(len >= size, "it is truncated or damaged: it has {len} of {size} bytes; copy it again");
        }
        // An OVF may promise more room than its file has.
        self.imports.insert(
            disk.key.clone(),
            import.sized(disk.size.filter(|size| is_ovf && *size > len && disk.kind == DiskKind::Disk)),
        );
        Ok(())
    }

    /// Takes the volume of an unprivileged container from a pool. It is copied, since its owners have to change.
    pub async fn add_volume(
        &mut self,
        disk: &Disk,
        image: Image<Pool>,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let (start, len) = (read_image(&image, 0, owners::START_LEN).await?, image.size());
        self.disks.push(disk.clone());
        self.load_volume(&disk.key, &start, Chunks::of_image(image), len, on_progress).await
    }

    async fn load_volume(
        &mut self,
        key: &str,
        start: &[u8],
        volume: impl Read + Send + 'static,
        len: u64,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<()> {
        owners::check(start)?;
        if !self.is_plan {
            let (wanted, meter, map) = (Arc::new(()), Meter::default(), self.id_map.clone());
            let (spool, mut volume) =
                (Spool::new(&wanted), metered(volume, "mapping owners", Some(len), &meter));
            let disk =
                on_thread(move || owners::mapped(&mut volume, len, &map, spool), &meter, on_progress).await?;
            self.imports.insert(key.to_owned(), Import::of_disk(disk)?.sized(None));
        }
        Ok(())
    }

    /// The options with which to begin the image of a disk or CD. `None` if it is not carried.
    pub fn options(&self, key: &str) -> Option<CreateOptions> {
        let disk = self.disks.iter().find(|disk| disk.key == key && !disk.kind.is_state())?;
        match &self.vma {
            Some(_) => Some(CreateOptions::of_size(disk.size?.checked_next_multiple_of(512)?)),
            None => self.imports.get(key).map(Import::options),
        }
    }

    /// Fills new images, which the caller has begun and will finish or remove. Each comes with the key of its
    /// disk; other disks are skipped. Progress counts all disks together.
    pub async fn copy_to(
        self,
        images: &[(&str, &Image<Pool>)],
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<State> {
        let origin = self.origin.clone();
        self.copy(&images.iter().copied().collect(), on_progress)
            .await
            .with_context(|| format!("cannot import {origin}"))
    }

    async fn copy(
        mut self,
        images: &BTreeMap<&str, &Image<Pool>>,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<State> {
        let (mut before, mut all) = (0, 0);
        for (key, image) in images {
            let size = self.options(key).with_context(|| format!("it has no data for {key}"))?.size;
            ensure!(
                size <= image.size(),
                "{key} has {size} bytes, more than the {} of its image",
                image.size()
            );
            all += size;
        }
        if let Some(vma) = self.vma {
            self.disks.retain(|disk| disk.kind.is_state() || images.contains_key(disk.key.as_str()));
            let write = |key: &str, offset, data| {
                let image = images[key];
                async move { image.write_bulk(offset, data).await.with_context(|| unwritable(image)) }
            };
            self.state = vma_copy::copy(vma, &self.disks, write, on_progress).await?;
            for image in images.values() {
                image.flush().await.with_context(|| unwritable(image))?;
            }
        }
        for (key, import) in self.imports {
            let Some(image) = images.get(key.as_str()) else { continue };
            let size = import.options().size;
            import
                .copy_to(image, &|step, done, _| on_progress(step, before + done, all))
                .await
                .with_context(|| format!("cannot copy {key}"))?;
            before += size;
        }
        Ok(self.state)
    }
}

fn unwritable(image: &Image<Pool>) -> String {
    format!("cannot write image {}", image.info().name)
}

fn file_name(disk: &Disk) -> &str {
    match &disk.source {
        DiskSource::File { name, .. } | DiskSource::Member(name) => name,
        _ => "",
    }
}
