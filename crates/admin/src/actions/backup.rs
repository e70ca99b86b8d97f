//! Makes, verifies and removes backups.

use super::prelude::*;
use crate::vm::Subject;
use crate::vm::actions::snapshot::consistency;
use crate::vm::backup::{Made, Options};
use crate::vm::disks::{DiskSet, Name};
use crate::vm::snapshots::parse_note;
use crate::vm::targets::{self, Place, Selection};
use cairn_backup::{BackupId, Folder, Target};
use cairn_mon_api::vm_schedules::parse_target_name;
use cairn_types::Timestamp;

outputs! {
    /// A new backup, with the bytes of data that it has read from the cluster and added to the target.
    BackedUp { name: String, backup: String, target: String, read: u64, stored: u64, frozen: bool }
    /// The number of backups that are intact.
    Verified { verified: usize }
}

/// Back up a VM, an image or an RBD group, also while it is in use
///
/// Backups are incremental: only changes since the last backup in this target are read and stored.
#[derive(clap::Args)]
pub struct Create {
    /// Name of the VM, or POOL/IMAGE, or group:POOL/GROUP
    name: Name,
    /// The backup target, if there are several
    #[arg(long, value_name = "NAME", value_parser = parse_target_name)]
    target: Option<String>,
    /// Comment to show in the list
    #[arg(long, value_name = "TEXT", value_parser = parse_note)]
    note: Option<String>,
    /// Make a full backup instead of an incremental one
    #[arg(long)]
    full: bool,
    /// Do not ask the guest agent to freeze the file systems
    #[arg(long)]
    no_freeze: bool,
}

impl Action for Create {
    const COMMAND: &str = "backup create";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = BackedUp;

    fn subject(&self) -> Option<String> {
        self.name.vm().map(ToString::to_string)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let (target, known) = targets::named(admin.mon(), self.target.as_deref()).await?;
        let note = self.note.as_deref().unwrap_or_default();
        let options =
            Options { target: known.id, note, is_full: self.full, schedule: None, freezes: !self.no_freeze };
        let (folder, made, remark);
        if let Name::Vm(name) = name {
            let vm = Subject::read(admin, name).await?;
            folder = targets::open_to_write(admin, &target, &known).await?.folder_for(name, vm.uuid())?;
            made = vm.back_up(&folder.writer()?, &options).await;
            remark = consistency(&vm, made.as_ref().is_ok_and(|made| made.manifest.frozen));
        } else {
            let set = DiskSet::find(admin, name).await?;
            set.require(admin)?;
            folder = set.folder_in(&targets::open_to_write(admin, &target, &known).await?)?;
            (made, remark) = (set.back_up(admin, &folder.writer()?, &options).await, "");
        }
        targets::report(admin, &target, &folder, None).await;
        let Made { id, manifest, read, .. } = made?;
        let (stored, frozen) = (manifest.stored, manifest.frozen);
        let text = format!(
            "Created backup {id} of {} in {target}: {} read, {} stored.{remark}",
            name.in_words(),
            text::bytes(read),
            text::bytes(stored),
        );
        done(text, BackedUp { name: name.to_string(), backup: id.to_string(), target, read, stored, frozen })
    }
}

/// Verify the checksums of backups
///
/// Later backups do not build on a file that is found to be damaged. With --path it needs no cluster.
#[derive(clap::Args)]
pub struct Verify {
    /// Name of the VM, image or group [default: all]
    name: Option<Name>,
    /// Only this backup
    #[arg(long, value_name = "ID")]
    backup: Option<BackupId>,
    #[command(flatten)]
    place: Place,
}

impl Verify {
    /// Does the work without a cluster; `None` unless the request has a path.
    pub async fn offline(&self) -> anyhow::Result<Option<Done<Verified>>> {
        let Some(directory) = self.place.directory()? else { return Ok(None) };
        let selection = Selection { name: self.name.clone(), uuid: None, id: self.backup };
        verify(&directory, &selection, async |_| {}).await.map(Some)
    }
}

async fn verify(
    target: &Target,
    selection: &Selection,
    report: impl AsyncFn(&Folder),
) -> anyhow::Result<Done<Verified>> {
    let (mut verified, mut failed) = (0, Vec::new());
    for folder in selection.folders(target)? {
        let reader = folder.reader()?;
        let backups = selection.among(&folder, &reader.contents.backups);
        let Some(vm) = backups.last().map(|backup| cairn_backup::in_words(&backup.name)) else { continue };
        let progress = progress::bar(&format!("verifying {vm}"), "bytes");
        let damaged = reader.verify(&backups, Timestamp(now_ms()), progress.counter()).await;
        failed.extend(damaged.iter().map(|(id, why)| format!("{id} of {vm}: {why}")));
        verified += backups.len();
        report(&folder).await;
    }
    let all = text::counted(verified as u64, "backup");
    match failed.first() {
        Some(first) => bail!(crate::error::Fault(format!(
            "{} of {all} cannot be restored, first {first}; `cairn backup ls` shows which; make a new one now",
            failed.len()
        ))),
        None if verified == 0 => {
            Err(missing("there is no such backup to verify; `cairn backup ls` lists all".to_owned()))
        }
        None => done(format!("Verified {all}: all checksums match."), Verified { verified }),
    }
}

impl Action for Verify {
    const COMMAND: &str = "backup verify";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Verified;

    fn subject(&self) -> Option<String> {
        self.name.as_ref()?.vm().map(ToString::to_string)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let selection = match &self.name {
            Some(name) => Selection::of(admin, name, self.backup).await?,
            None => Selection { id: self.backup, ..Selection::default() },
        };
        let verified = verify(&self.place.open(admin).await?, &selection, async |folder| {
            self.place.report(admin, folder, None).await
        })
        .await;
        let vanished = match self.name.as_ref().map(Name::vm) {
            Some(None) => Vec::new(),
            only => self.place.report_vanished(admin, only.flatten(), 1).await?,
        };
        if vanished.is_empty() {
            return verified;
        }
        let others = verified.err().filter(|error| error.is::<crate::error::Fault>());
        let others = others.map(|error| format!("; besides, {error}")).unwrap_or_default();
        let vms: Vec<_> = vanished.iter().map(|vm| format!("VM {vm}")).collect();
        bail!(crate::error::Fault(format!(
            "all backups of {} have vanished from the target: make new ones now{others}",
            vms.join(", ")
        )))
    }
}

/// Remove a backup; all others stay complete
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the VM, or POOL/IMAGE, or group:POOL/GROUP
    name: Name,
    /// The backup, as `cairn backup ls` names it
    #[arg(required_unless_present = "damaged")]
    backup: Option<BackupId>,
    /// Remove all of its backups that were found damaged, and still are
    #[arg(long, conflicts_with = "backup")]
    damaged: bool,
    #[command(flatten)]
    place: Place,
}

impl Action for Remove {
    const COMMAND: &str = "backup rm";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Removed;

    fn subject(&self) -> Option<String> {
        self.name.vm().map(ToString::to_string)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Remove { name, backup: id, place, .. } = self;
        if self.damaged
            && name.vm().is_some()
            && !place.report_vanished(admin, name.vm(), 0).await?.is_empty()
        {
            let text =
                format!("No file of the backups of VM {name} is left. They no longer count as damaged.");
            return done(text, Removed { removed: String::new() });
        }
        let (folder, backup) =
            Selection::of(admin, name, *id).await?.newest(&place.open(admin).await?, name)?;
        let writer = folder.writer()?;
        let meant = if self.damaged {
            admin.interruptible(writer.confirm_damage()).await.context("nothing is removed")?
        } else {
            vec![backup]
        };
        let ids = meant.iter().map(|it| writer.remove(it).map(|()| it.id.to_string()));
        let ids = ids.collect::<anyhow::Result<Vec<_>>>();
        place.report(admin, &folder, Some(&name.to_string())).await;
        let name = name.in_words();
        let id = ids?.join(", ");
        if id.is_empty() {
            return done(format!("No backup of {name} is known to be damaged."), Removed { removed: id });
        }
        let mut text = format!("Removed backup {id} of {name}.");
        if let Err(error) = admin.interruptible(writer.compact()).await {
            text += &format!(" Not all of its space is free yet: {}.", crate::sentence(&error));
        }
        done(text, Removed { removed: id })
    }
}
