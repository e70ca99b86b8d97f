//! Snapshots of images.

use super::prelude::*;
use super::target::Target;
use crate::dependants::{Dependant, Operation, refuse};
use crate::name::{ImageAt, SnapName};
use crate::vm::needed::spare_vm_snapshots;
use cairn_client::image::{self, Image, ImageError, LockPolicy, OpenMode, PROTECTED, Snapshot};
use cairn_mon_api::schedules::snapshot_time;

outputs! {
    /// A snapshot of an image.
    Snap { pool: String, name: String, snapshot: String }
    /// The snapshots that an image has lost.
    RemovedSnaps { pool: String, name: String, removed: Vec<String> }
}

/// New snapshots.
#[derive(Debug, serde::Serialize, utoipa::ToSchema)]
#[serde(untagged)]
pub enum Created {
    /// Of one image.
    One(#[schema(inline)] Snap),
    /// Of several images.
    Several {
        /// Their full names.
        snapshots: Vec<String>,
    },
}

fn snap(SnapName { image, snap }: &SnapName) -> Snap {
    Snap { pool: image.pool.clone(), name: image.image.clone(), snapshot: snap.clone() }
}

/// Create a snapshot of an image, also while a VM uses it
///
/// The VM keeps running, and the snapshot is crash-consistent. Snapshots of several images share one point in
/// time.
#[derive(clap::Args)]
pub struct Create {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT", required = true)]
    names: Vec<SnapName>,
}

impl Action for Create {
    const COMMAND: &str = "image snap create";
    const RIGHT: &str = POOLS;
    type Output = Created;

    fn subject(&self) -> Option<String> {
        Some(self.names.first()?.image.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let names = &self.names;
        for (at, name) in names.iter().enumerate() {
            admin.require(POOLS, Some(&name.image.pool))?;
            if names[..at].iter().any(|other| other.image == name.image) {
                return Err(invalid(format!(
                    "image {} is named twice; it can have one snapshot of the same moment",
                    name.image
                )));
            }
        }
        let mut images = Vec::new();
        let created = async {
            for SnapName { image, snap } in names {
                let (pool, mode) =
                    (admin.pool(&image.pool).await?, OpenMode::ReadWrite(LockPolicy::HandOver));
                images.push((Image::open(&pool, &image.image, mode).await?, snap.clone()));
            }
            anyhow::Ok(image::create_snapshots(&images).await?)
        };
        let created = created.await;
        for (image, _) in &images {
            image.close().await?;
        }
        created?;
        if let [name] = &names[..] {
            return done(format!("Created snapshot {name}."), Created::One(snap(name)));
        }
        let snapshots: Vec<String> = names.iter().map(ToString::to_string).collect();
        let text = format!("Created snapshots {}, which show the same moment.", snapshots.join(", "));
        done(text, Created::Several { snapshots })
    }
}

/// Fails if mirroring goes on from one of these snapshots, on either side.
async fn check_mirror(target: &Target<'_>, verb: &str, snaps: &[String]) -> anyhow::Result<()> {
    let copy = target.schedule().and_then(|(_, schedule)| schedule.copy.as_ref());
    let own = image::standing(&target.pool, &target.name.image).await?.mirror;
    for snap in snaps {
        let at = snapshot_time(snap);
        let there = copy.filter(|copy| at.is_some() && [copy.newest, copy.sending].contains(&at));
        let here = own
            .as_ref()
            .filter(|mirror| mirror.head == *snap)
            .map(|mirror| Dependant::Source(mirror.source.clone()));
        let dependant = there.map(|copy| Dependant::Mirror(copy.to.to_string())).or(here);
        refuse(&format!("{verb} snapshot {}@{snap}", target.name), dependant.as_slice())?;
    }
    Ok(())
}

/// Fails if one of these snapshots is a part of a VM's.
async fn check_vms(admin: &Admin, target: &Target<'_>, verb: &str, snaps: &[String]) -> anyhow::Result<()> {
    let is_hit = |it: &crate::vm::snapshots::Snapshot| {
        snaps.contains(&it.record.name) && it.part_of(&target.reference()).is_some()
    };
    let what = |snap: &str| format!("{verb} {}@{snap}", target.name);
    spare_vm_snapshots(admin, &target.vms(), is_hit, what).await
}

/// Remove a snapshot, or all that an image has
///
/// Their space is freed in the background.
#[derive(clap::Args)]
pub struct Remove {
    /// Image and name of the snapshot, such as vms/disk1@monday; with --all only the image
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: ImageAt,
    /// Remove all snapshots of the image
    #[arg(long)]
    all: bool,
    /// Remove it even if it is the base of a mirror, or part of a VM's snapshot
    #[arg(long)]
    force: bool,
}

/// Returns all snapshots of an image, if all can be removed.
async fn all_removable(Target { pool, name, .. }: &Target<'_>) -> anyhow::Result<Vec<String>> {
    // One in the trash stays behind if its last clone was removed with a key that only reads here.
    let (all, of_groups): (Vec<Snapshot>, Vec<_>) = image::snapshots(pool, &name.image)
        .await?
        .into_iter()
        .partition(|it| it.is_users() || it.is_in_trash());
    if all.is_empty() && !of_groups.is_empty() {
        bail!("the snapshots of {name} belong to an RBD group: use `rbd group snap rm`");
    }
    if let Some(snap) = all.iter().find(|snap| snap.protection == PROTECTED) {
        bail!(
            "no snapshot was removed: {}",
            ImageError::SnapProtected { image: name.to_string(), snap: snap.name.clone() }
        );
    }
    if let Some((snap, clone)) = image::children(pool, &name.image, None).await?.first() {
        bail!(
            "no snapshot was removed: snapshot '{name}@{snap}' has the clone {clone}; flatten or remove it first"
        );
    }
    Ok(all.into_iter().map(|snap| snap.name).collect())
}

impl Action for Remove {
    const COMMAND: &str = "image snap rm";
    const RIGHT: &str = POOLS;
    type Output = RemovedSnaps;

    fn subject(&self) -> Option<String> {
        Some(self.name.image.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name.image;
        let target = Target::find(admin, name).await?;
        let snaps = match (&self.name.snap, self.all) {
            (Some(snap), false) => vec![snap.clone()],
            (None, true) => all_removable(&target).await?,
            (Some(_), true) => {
                return Err(invalid(format!(
                    "--all removes all snapshots; name only the image, such as {name}"
                )));
            }
            (None, false) => {
                return Err(invalid(format!("name a snapshot, such as {name}@monday, or use --all")));
            }
        };
        if !self.force {
            check_mirror(&target, "remove", &snaps).await?;
            check_vms(admin, &target, "remove", &snaps).await?;
        }
        let image = Image::open_for_removal(&target.pool, &name.image).await?;
        let removed = async {
            for (count, snap) in snaps.iter().enumerate() {
                match image.remove_snapshot(snap).await {
                    Ok(()) => {}
                    Err(error) if count == 0 => return Err(error.into()),
                    Err(error) => {
                        bail!("removed {count} of {} snapshots, oldest first; {error}", snaps.len())
                    }
                }
            }
            Ok(())
        };
        let (removed, closed) = (removed.await, image.close().await);
        removed?;
        closed?;
        let text = if !self.all {
            format!("Removed snapshot {}.", self.name)
        } else {
            format!("Removed {} of {name}.", text::counted(snaps.len() as u64, "snapshot"))
        };
        done(text, RemovedSnaps { pool: name.pool.clone(), name: name.image.clone(), removed: snaps })
    }
}

/// Roll an image back to a snapshot
///
/// The image must not be in use. What was written since is lost. The snapshot stays.
#[derive(clap::Args)]
pub struct Rollback {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: SnapName,
    /// Roll it back even while it is read; the readers fail
    #[arg(long)]
    force: bool,
}

impl Action for Rollback {
    const COMMAND: &str = "image snap rollback";
    const RIGHT: &str = POOLS;
    type Output = Snap;

    fn subject(&self) -> Option<String> {
        Some(self.name.image.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let SnapName { image, snap: name } = &self.name;
        let target = Target::find(admin, image).await?;
        target.guard(Operation::Revise, "roll back").with_force(self.force).check().await?;
        let progress = progress::bar("rolling back", "objects");
        admin.interruptible(image::rollback(&target.pool, &image.image, name, progress.counter())).await?;
        done(format!("Image {image} is rolled back to snapshot {name}."), snap(&self.name))
    }
}

async fn protect(
    admin: &Admin,
    SnapName { image, snap }: &SnapName,
    is_protected: bool,
) -> anyhow::Result<()> {
    Ok(image::protect_snapshot(&admin.pool(&image.pool).await?, &image.image, snap, is_protected).await?)
}

/// Protect a snapshot from removal
#[derive(clap::Args)]
pub struct Protect {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: SnapName,
}

impl Action for Protect {
    const COMMAND: &str = "image snap protect";
    const RIGHT: &str = POOLS;
    type Output = Snap;

    fn subject(&self) -> Option<String> {
        Some(self.name.image.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        protect(admin, &self.name, true).await?;
        done(format!("Snapshot {} cannot be removed now.", self.name), snap(&self.name))
    }
}

/// Allow the removal of a snapshot
#[derive(clap::Args)]
pub struct Unprotect {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: SnapName,
}

impl Action for Unprotect {
    const COMMAND: &str = "image snap unprotect";
    const RIGHT: &str = POOLS;
    type Output = Snap;

    fn subject(&self) -> Option<String> {
        Some(self.name.image.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        protect(admin, &self.name, false).await?;
        done(format!("Snapshot {} is not protected any more.", self.name), snap(&self.name))
    }
}

/// Rename a snapshot
#[derive(clap::Args)]
pub struct Rename {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: SnapName,
    /// New name of the snapshot, such as friday
    to: String,
    /// Rename it even if it is the base of a mirror, or part of a VM's snapshot
    #[arg(long)]
    force: bool,
}

impl Action for Rename {
    const COMMAND: &str = "image snap rename";
    const RIGHT: &str = POOLS;
    type Output = Snap;

    fn subject(&self) -> Option<String> {
        Some(self.name.image.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Rename { name, to, force } = self;
        let target = Target::find(admin, &name.image).await?;
        if !force {
            check_mirror(&target, "rename", std::slice::from_ref(&name.snap)).await?;
            check_vms(admin, &target, "rename", std::slice::from_ref(&name.snap)).await?;
        }
        image::rename_snapshot(&target.pool, &name.image.image, &name.snap, to).await?;
        done(format!("Renamed snapshot {name} to {to}."), Snap { snapshot: to.clone(), ..snap(name) })
    }
}
