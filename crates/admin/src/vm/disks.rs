//! Backs up and restores the disks of other hypervisors: an image, or the images of an RBD group.
//!
//! As for a VM, the last backup's snapshot stays. Its name says whose it is, so it needs no record.

use super::backup::{self, Made, Options, Source, warn};
use super::copies::NewImages;
use super::snapshots::{remove_part, unique_name};
use super::{Found, restore};
use crate::dependants::References;
use crate::error::{Fault, invalid, missing};
use crate::holes::last_loss;
use crate::name::ImageName;
use crate::{Admin, progress};
use anyhow::{Context as _, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use cairn_backup::{Disks, FORMAT_OF_DISKS, Folder, Manifest, Reader, State, Target, Writer, in_words};
use cairn_client::image::{self, CreateOptions, Group, ImageError, LockPolicy, OpenMode};
use cairn_client::{ObjectIo as _, Pool};
use cairn_ha::VmName;
use cairn_types::{ShellWord, Timestamp};
use std::fmt;
use std::str::FromStr;

const GROUP: &str = "group:";
/// The key of `rbd image-meta` that keeps an image out of the jobs for its pool.
const NO_BACKUP: &str = "no-backup";

/// What backups are of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Name {
    Vm(VmName),
    Image(ImageName),
    Group(ImageName),
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Name, String> {
        match text.strip_prefix(GROUP) {
            _ if text.starts_with(['-', '.']) || text.split('/').any(|part| part == "..") => {
                Err("must be a VM, POOL/IMAGE or group:POOL/GROUP, and not a path".to_owned())
            }
            Some(group) => group.parse().map(Name::Group),
            None if text.contains('/') => text.parse().map(Name::Image),
            None => text.parse().map(Name::Vm).map_err(|why| why.to_string()),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Vm(name) => name.fmt(f),
            Name::Image(name) => name.fmt(f),
            Name::Group(name) => write!(f, "{GROUP}{name}"),
        }
    }
}

impl Name {
    pub fn vm(&self) -> Option<&VmName> {
        if let Name::Vm(name) = self { Some(name) } else { None }
    }

    /// Such as `VM web`.
    pub fn in_words(&self) -> String {
        in_words(&self.to_string())
    }
}

/// Fails unless the caller may change the pool of a `POOL` or a `POOL/NAMESPACE`.
pub(crate) fn require_pool(admin: &Admin, pool: &str) -> anyhow::Result<()> {
    Ok(admin.require("/pools", pool.split('/').next())?)
}

/// An image or a group that exists.
pub(crate) struct DiskSet {
    pub name: Name,
    pub uuid: u128,
    pub images: Vec<Found>,
}

impl DiskSet {
    async fn new(name: Name, pool: &Pool, id: &str, images: Vec<Found>) -> anyhow::Result<DiskSet> {
        let (fsid, is_group) = (pool.client().refresh().await?.fsid, matches!(name, Name::Group(_)));
        let identity = format!("{fsid}/{}/{}/{is_group}/{id}", pool.id(), pool.namespace());
        let uuid = digest(&SHA256, identity.as_bytes())
            .as_ref()
            .iter()
            .fold(0, |uuid, byte| uuid << 8 | u128::from(*byte));
        Ok(DiskSet { name, uuid, images })
    }

    async fn of_image(pool: &Pool, image: &str) -> anyhow::Result<DiskSet> {
        let id = image::id_of(pool, image).await?;
        let name = Name::Image(ImageName { pool: pool.pool_name().to_owned(), image: image.to_owned() });
        DiskSet::new(
            name,
            pool,
            &id,
            vec![Found { pool: pool.clone(), name: image.to_owned(), id: id.clone() }],
        )
        .await
    }

    async fn of_group(pool: &Pool, group: Group) -> anyhow::Result<DiskSet> {
        let mut images = Vec::new();
        for (pool_id, id) in group.images {
            let pool = pool.in_pool(pool_id)?.in_namespace(pool.namespace())?;
            if let Some(name) = image::name_by_id(&pool, &id).await? {
                images.push(Found { pool, name, id });
            }
        }
        images.sort_by(|one, other| one.name.cmp(&other.name));
        let name = Name::Group(ImageName { pool: pool.pool_name().to_owned(), image: group.name });
        DiskSet::new(name, pool, &group.id, images).await
    }

    pub async fn find(admin: &Admin, name: &Name) -> anyhow::Result<DiskSet> {
        let (Name::Image(place) | Name::Group(place)) = name else { return Err(invalid("a VM is no image")) };
        let pool = admin.pool(&place.pool).await?;
        let group = image::groups(&pool).await?.into_iter().find(|group| group.name == place.image);
        Ok(match (name, group) {
            (Name::Group(_), Some(group)) => DiskSet::of_group(&pool, group).await?,
            (Name::Group(_), None) => {
                return Err(missing(format!("there is no group {place}; `rbd group ls` lists them")));
            }
            (_, Some(_))
                if matches!(image::id_of(&pool, &place.image).await, Err(ImageError::NotFound { .. })) =>
            {
                return Err(missing(format!(
                    "{place} is a group: name it {}",
                    ShellWord(&format!("{GROUP}{place}"))
                )));
            }
            _ => DiskSet::of_image(&pool, &place.image).await?,
        })
    }

    /// Fails unless the caller may change the pools of its images. Those of a group may be anywhere.
    pub fn require(&self, admin: &Admin) -> anyhow::Result<()> {
        self.images.iter().try_for_each(|found| require_pool(admin, found.pool.pool_name()))
    }

    /// What a job covers: one image or group, or the groups and other images of a `POOL` or a `POOL/NAMESPACE/`.
    pub async fn covered_by(admin: &Admin, scope: &str) -> anyhow::Result<Vec<DiskSet>> {
        let place = scope.trim_end_matches('/');
        let places = match (place.contains('/'), place == scope) {
            (false, _) => image::namespaces(&admin.pool(place).await?).await?,
            (true, false) => vec![admin.pool(place).await?],
            (true, true) => return Ok(vec![DiskSet::find(admin, &scope.parse().map_err(invalid)?).await?]),
        };
        let (references, mut all) = (References::read(admin.mon()).await?, Vec::<DiskSet>::new());
        for pool in places {
            let mut grouped = std::collections::BTreeSet::new();
            for group in image::groups(&pool).await? {
                grouped.extend(group.images.iter().cloned());
                all.push(DiskSet::of_group(&pool, group).await?);
            }
            for name in image::list(&pool).await? {
                let id = match image::info(&pool, &name).await {
                    Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => continue,
                    info => info?.id,
                };
                let is_left_out = grouped.contains(&(pool.id(), id.clone()))
                    || !references.vms(&pool, &name, &id).is_empty()
                    || name.ends_with(crate::actions::pull::SUFFIX)
                    || image::standing(&pool, &name).await?.mirror.is_some()
                    || image::metadata(&pool, &id).await?.contains_key(NO_BACKUP);
                if !is_left_out {
                    all.push(DiskSet::of_image(&pool, &name).await?);
                }
            }
        }
        all.retain(|set| !set.images.is_empty());
        Ok(all)
    }

    pub fn folder_in(&self, target: &Target) -> anyhow::Result<Folder> {
        let name = VmName::like(&self.name.to_string()).context("it has no name for a directory")?;
        target.folder_for(&name, self.uuid)
    }

    pub async fn back_up(
        &self,
        admin: &Admin,
        writer: &Writer,
        options: &Options<'_>,
    ) -> anyhow::Result<Made> {
        ensure!(!self.images.is_empty(), "{} has no images", self.name.in_words());
        backup::prepare(admin, writer).await?;
        let start = format!("backup-{:08x}-{:08x}", options.target as u32, self.uuid as u32);
        let snap = unique_name(admin.client().await?, &start);
        let made = admin.interruptible(Box::pin(self.save(admin, writer, (&start, &snap), options))).await;
        if made.is_err() {
            // The first error says what is wrong with the target.
            let _ = writer.collect();
        }
        for found in &self.images {
            let is_useless = |name: &str| name.starts_with(&start) && (name == snap) == made.is_err();
            for old in image::snapshots(&found.pool, &found.name).await.unwrap_or_default() {
                if old.is_users() && is_useless(&old.name) {
                    remove_part(found, &old.name).await.map_err(Into::into).unwrap_or_else(warn);
                }
            }
        }
        made.with_context(|| Fault(format!("cannot back up {}", self.name.in_words())))
    }

    async fn take(&self, snap: &str) -> anyhow::Result<()> {
        let mut opened = Vec::new();
        let taken = async {
            for found in &self.images {
                opened.push((found.open(OpenMode::ReadWrite(LockPolicy::HandOver)).await?, snap.to_owned()));
            }
            image::create_snapshots(&opened).await
        };
        let taken = taken.await;
        for (image, _) in &opened {
            // The lock ends with the session anyway.
            let _ = image.close().await;
        }
        Ok(taken?)
    }

    async fn save(
        &self,
        admin: &Admin,
        writer: &Writer,
        (start, snap): (&str, &str),
        options: &Options<'_>,
    ) -> anyhow::Result<Made> {
        let client = admin.client().await?;
        let created = Timestamp(crate::session::now_ms());
        self.take(snap).await?;
        let (map, chains, mut sources) = (client.refresh().await?, writer.contents()?.chains, Vec::new());
        for found in &self.images {
            // The name of the snapshot is random, so no other content has this state.
            let state_of = |it: &image::Snapshot| {
                State::of(format!("{}/{}/{}/{}", it.name, found.pool.id(), found.id, it.id.0).as_bytes())
            };
            let (mut own, lost_at) =
                (image::snapshots(&found.pool, &found.name).await?, last_loss(&map, found).await?);
            own.retain(|it| it.is_users() && it.name.starts_with(start));
            let state = own
                .iter()
                .find(|it| it.name == snap)
                .map(state_of)
                .context("its snapshot was just removed; retry")?;
            let base = own
                .iter()
                .rfind(|it| !options.is_full && Some(it.created) > lost_at && chains.is_sound(state_of(it)));
            let (base, reference) = (base.map(|it| (it.name.clone(), state_of(it))), found.reference());
            let found = Found { pool: found.pool.clone(), name: found.name.clone(), id: found.id.clone() };
            sources.push(Source { found, reference, at: Some(snap.to_owned()), state, base });
        }
        let mut made = backup::save(client, writer, &sources, created, options).await?;
        let disks = Disks { name: self.name.to_string(), uuid: self.uuid };
        (made.manifest.format, made.manifest.disks) = (FORMAT_OF_DISKS, Some(disks));
        made.commit(writer)
    }
}

/// Makes new images from a backup, and returns their names. `new` is the name for the only one.
pub(crate) async fn restore(
    admin: &Admin,
    reader: &Reader,
    manifest: &Manifest,
    new: Option<&ImageName>,
    pool: Option<&str>,
) -> anyhow::Result<Vec<String>> {
    // What fails quickly comes first.
    let mut pools = Vec::new();
    for saved in &manifest.images {
        let place = new.map(|new| new.pool.as_str()).or(pool).unwrap_or(&saved.pool);
        require_pool(admin, place)?;
        let (pool, namespace) = place.split_once('/').unwrap_or((place, ""));
        let pool = admin.pool(pool).await.context("choose a pool with --pool")?;
        reader.contents.chain(saved)?;
        let pool = image::add_namespace(&pool, namespace).await?;
        if let Some(new) = new {
            crate::actions::transfer::check_free(&pool, &new.image).await?;
        }
        pools.push(pool);
    }
    let (mut images, mut names) = (NewImages::new(admin), Vec::new());
    let filled = async {
        let mut filled = Vec::new();
        for (saved, pool) in manifest.images.iter().zip(&pools) {
            let wanted = new.map_or(&saved.image.name, |new| &new.image);
            let (reference, image) =
                images.begin(pool, wanted, CreateOptions { size: saved.size, order: saved.order }).await?;
            admin.interruptible(restore::fill(reader, saved, &image)).await?;
            image::set_metadata(pool, &image.info().id, &saved.metadata.0).await?;
            if reference.name != *wanted {
                progress::note(&format!(
                    "image {}/{wanted} exists, so the restored one is {}",
                    pool.pool_name(),
                    reference.name
                ));
            }
            names.push(format!("{}/{}", pool.pool_name(), reference.name));
            filled.push(image);
        }
        for image in filled {
            image.finish().await?;
        }
        anyhow::Ok(())
    };
    let filled = filled.await;
    images.keep_if(filled).await?;
    images.release().await?;
    Ok(names)
}
