//! Chooses the backup that is restored.

use super::prelude::*;
use crate::vm::actions::lifecycle::Placed;
use crate::vm::actions::snapshot::conclude;
use crate::vm::disks::{self, Name};
use crate::vm::restore::Restoring;
use crate::vm::targets::{Place, Selection};
use cairn_backup::{BackupId, Manifest};

/// Restore a VM, an image or the images of a group from a backup, in this cluster or a new one
///
/// A VM gets its former UUID and MAC addresses, unless it is restored beside the original or its mirror.
/// No image is overwritten.
#[derive(clap::Args)]
pub struct Restore {
    /// Name of the VM, image or group, as `cairn backup ls` shows it
    name: Name,
    /// The backup [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<BackupId>,
    #[command(flatten)]
    place: Place,
    /// Restore it under another name
    #[arg(long = "as", value_name = "NAME")]
    new: Option<Name>,
    /// Replace the stopped VM; its current images are detached and kept
    #[arg(long, conflicts_with = "new")]
    replace: bool,
    /// Pool for its images [default: those of the same names as before]
    #[arg(long)]
    pool: Option<String>,
    /// Give it a new UUID and new MAC addresses, and no static addresses, as for a test
    #[arg(long, conflicts_with_all = ["replace", "force"])]
    unique: bool,
    /// Keep its MAC and static addresses, even if another VM has them
    #[arg(long)]
    force: bool,
    /// Start it afterwards
    #[arg(long)]
    start: bool,
}

impl Action for Restore {
    const COMMAND: &str = "backup restore";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Placed;

    fn check(&self) -> anyhow::Result<()> {
        let is_for_vms = self.replace || self.unique || self.force || self.start;
        match (&self.name, &self.new) {
            (Name::Vm(_), None | Some(Name::Vm(_))) => Ok(()),
            (Name::Vm(_), _) => Err(invalid("--as must be the name of a VM")),
            _ if is_for_vms => Err(invalid(
                "--replace, --unique, --force and --start are only for VMs; a restore makes new images",
            )),
            (Name::Image(_), Some(_)) if self.pool.is_some() => {
                Err(invalid("--as names the pool: leave --pool out"))
            }
            (_, None) | (Name::Image(_), Some(Name::Image(_))) => Ok(()),
            (Name::Image(_), _) => Err(invalid("--as must be POOL/IMAGE")),
            (Name::Group(_), _) => {
                Err(invalid("the images of a group keep their names: --pool puts them elsewhere"))
            }
        }
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, new) = (&self.name, self.new.as_ref().unwrap_or(&self.name));
        if name.vm().is_some() {
            admin.require_node().await?;
        }
        let (folder, backup) =
            Selection::of(admin, name, self.backup).await?.newest(&self.place.open(admin).await?, name)?;
        let (reader, id) = (folder.reader()?, backup.id);
        let failure = || {
            let contents = folder.contents().ok().filter(|it| it.problem(&backup).is_some());
            let other =
                contents.and_then(|all| Some(all.backups.iter().rfind(|it| all.problem(it).is_none())?.id));
            let advice = other.map(|other| format!(" (--backup {other} has no known damage)"));
            format!("cannot restore backup {id} of {}{}", name.in_words(), advice.unwrap_or_default())
        };
        let manifest = backup.described().with_context(failure)?;
        let Name::Vm(new) = new else {
            let new = if let Some(Name::Image(new)) = &self.new { Some(new) } else { None };
            let restored = disks::restore(admin, &reader, manifest, new, self.pool.as_deref()).await;
            self.place.report(admin, &folder, None).await;
            let images = restored.with_context(failure)?.join(" ");
            let advice = if matches!(name, Name::Group(_)) {
                " `rbd group image add` puts them into a group."
            } else {
                ""
            };
            let text = format!("Restored backup {id} as {images}.{advice}");
            return done(
                text,
                Placed {
                    name: images,
                    state: "restored".to_owned(),
                    node: None,
                    task: None,
                    power_cut: None,
                },
            );
        };
        let map = admin.mon().osd_map().await?;
        manifest.vm()?.check(map.levels.cluster)?;
        // Another cluster may have run the VM after a failover, or only have tried a restore.
        let is_own = |manifest: &Manifest| manifest.cluster == map.fsid.to_string();
        if self.backup.is_none()
            && !is_own(manifest)
            && let Some(own) =
                reader.contents.backups.iter().rfind(|it| it.manifest.as_ref().is_ok_and(is_own))
        {
            bail!(
                "another cluster made the newest backup of VM {name}: choose it with --backup {id}, \
                 or the newest of this cluster with --backup {}",
                own.id
            );
        }
        let Restore { replace, unique, force, .. } = *self;
        let restoring = Restoring {
            name: new,
            is_beside: self.new.is_some(),
            replace,
            pool: self.pool.as_deref(),
            unique,
            force,
        };
        let restored = restoring.run(admin, &reader, manifest).await;
        // It may have found damage.
        self.place.report(admin, &folder, None).await;
        let remark = restored.with_context(failure)?;
        conclude(admin, new, format!("Restored backup {id} as VM {new}.{remark}"), self.start).await
    }
}
