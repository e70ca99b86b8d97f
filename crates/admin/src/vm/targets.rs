//! Finds backup targets, and the backups in them. Only the command line can name a path.

use super::backup_key;
use super::disks::{DiskSet, Name, require_pool};
use super::subject::name_of;
use crate::dependants::{if_allowed, schedules};
use crate::error::{Fault, invalid, missing};
use crate::session::now_ms;
use crate::{Admin, progress, sentence};
use anyhow::Context as _;
use cairn_backup::{Backup, BackupId, Folder, Key, Target};
use cairn_ha::VmName;
use cairn_mon_api::vm_schedules::{
    BackupState, BackupTarget, SERIES_LEVEL, VmJob, VmScheduleCommand, parse_target_name,
};
use cairn_mon_api::{Query, Reading};
use cairn_mon_client::MonClient;
use cairn_types::{SharedMap, Timestamp};
use std::path::PathBuf;

// A doc comment would replace the help of the commands that have these options.
#[derive(clap::Args)]
pub struct Place {
    /// The backup target, if there are several
    #[arg(long, value_name = "NAME", value_parser = parse_target_name)]
    pub target: Option<String>,
    /// A directory with backups that need not be a target
    #[arg(long, value_name = "DIR", conflicts_with = "target")]
    pub path: Option<PathBuf>,
    /// File with the key of the backups in --path, or with the recovery key of their cluster
    #[arg(long, value_name = "FILE", requires = "path")]
    pub key_file: Option<PathBuf>,
}

impl Place {
    /// Opens the directory of `--path`, if that was given.
    pub fn directory(&self) -> anyhow::Result<Option<Target>> {
        let Some(target) = self.path.as_deref().map(Target::open).transpose()? else { return Ok(None) };
        let key = self.key_file.as_ref().map(|file| backup_key::read(file, &target)).transpose()?;
        target.with_key(key).map(Some)
    }

    /// Opens that directory, or else the target.
    pub async fn open(&self, admin: &Admin) -> anyhow::Result<Target> {
        match self.directory()? {
            Some(directory) => Ok(directory),
            None => named(admin.mon(), self.target.as_deref())
                .await
                .and_then(|(name, target)| open(&name, &target)),
        }
    }

    /// Like [`report`], unless it is only a directory.
    pub(crate) async fn report(&self, admin: &Admin, folder: &Folder, known_as: Option<&str>) {
        if self.path.is_none()
            && let Ok((target, _)) = named(admin.mon(), self.target.as_deref()).await
        {
            report(admin, &target, folder, known_as).await;
        }
    }

    /// The VMs of which the monitors know backups in the target, although no file of these is left. `damaged` is what
    /// health counts for each from now on.
    pub(crate) async fn report_vanished(
        &self,
        admin: &Admin,
        only: Option<&VmName>,
        damaged: u32,
    ) -> anyhow::Result<Vec<VmName>> {
        let mut vanished = Vec::new();
        if self.path.is_some() {
            return Ok(vanished);
        }
        let (name, target) = named(admin.mon(), self.target.as_deref()).await?;
        let known = schedules(admin.mon(), Query::Schedules).await?.backups;
        let folders = open(&name, &target)?.folders()?;
        for (job, state) in &known {
            if job.backup.as_ref() == Some(&name)
                && only.is_none_or(|vm| *vm == job.vm)
                && (state.newest.is_some() || state.damaged > 0)
                && let Some(vm) = super::vm_named(admin, &job.vm).await?
                && let own = folders.iter().find(|it| it.uuid == vm.hardware.uuid)
                && own.map(Folder::contents).transpose()?.is_none_or(|it| it.backups.is_empty())
            {
                let state = BackupState { checked: Timestamp(now_ms()), newest: None, damaged };
                admin.change(VmScheduleCommand::Checked((job.clone(), state)).into()).await?;
                vanished.push(job.vm.clone());
            }
        }
        Ok(vanished)
    }
}

/// Tells the monitors which backups of a VM can be restored, for health and metrics. `known_as` is its name, in case no backup is left to tell that.
pub(crate) async fn report(admin: &Admin, target: &str, folder: &Folder, known_as: Option<&str>) {
    report_with(admin, target, folder, known_as, 0).await;
}

/// Like [`report`], with a number of lost backups of which the folder has no trace.
pub(crate) async fn report_with(
    admin: &Admin,
    target: &str,
    folder: &Folder,
    known_as: Option<&str>,
    vanished: u32,
) {
    let told = async {
        let contents = folder.contents()?;
        let images = contents
            .backups
            .iter()
            .map(|it| it.name.as_str())
            .chain(known_as)
            .rfind(|name| name.contains('/'));
        let job = match (name_of(admin, folder.uuid).await?, images) {
            (Some(vm), _) => VmJob::own(vm, Some(target.to_owned())),
            (None, Some(images)) if admin.mon().osd_map().await?.levels.cluster >= SERIES_LEVEL => {
                VmJob::of_images(folder.uuid, images, target)
            }
            _ => return Ok(()),
        };
        let (whole, damaged): (Vec<_>, Vec<_>) =
            contents.backups.iter().partition(|it| contents.problem(it).is_none());
        let (newest, damaged) = (whole.last().map(|it| it.id.time()), damaged.len() as u32 + vanished);
        let state = BackupState { checked: Timestamp(now_ms()), newest, damaged };
        admin.change(VmScheduleCommand::Checked((job, state)).into()).await?;
        anyhow::Ok(())
    };
    if let Err(error) = told.await {
        progress::note(&format!("health does not know the state of these backups yet: {}", sentence(&error)));
    }
}

/// All targets, with their keys if this client may read secrets.
pub async fn all(mon: &MonClient) -> anyhow::Result<SharedMap<String, BackupTarget>> {
    let targets = schedules(mon, Query::Schedules).await?.targets;
    if targets.values().any(|it| it.key.is_some())
        && let Some(Reading::Schedules(map)) = if_allowed(mon.read(Query::SchedulesToRun).await)?
    {
        return Ok(map.targets);
    }
    Ok(targets)
}

pub(crate) fn key_of(target: &BackupTarget) -> Option<Key> {
    Key::parse(&target.key.as_ref()?.0).ok()
}

/// The target with this name, or the only one.
pub async fn named(mon: &MonClient, name: Option<&str>) -> anyhow::Result<(String, BackupTarget)> {
    let targets = all(mon).await?;
    let mut found = targets.iter().filter(|(known, _)| name.is_none_or(|name| name == *known));
    match (found.next(), found.next(), name) {
        (Some((name, target)), None, _) => Ok((name.clone(), target.clone())),
        (Some(_), ..) => {
            let choices: Vec<_> = targets.keys().map(|name| format!("--target {name}")).collect();
            Err(invalid(format!("there are several backup targets: choose {}", choices.join(" or "))))
        }
        (None, _, Some(name)) => {
            Err(missing(format!("there is no backup target '{name}'; `cairn backup target ls` lists them")))
        }
        (None, ..) => Err(missing(
            "there is no backup target: add one with `cairn backup target add NAME --path DIR`".to_owned(),
        )),
    }
}

/// Opens a target on this machine. The error names the machine, since a schedule or the API may run on any.
pub(crate) fn open(name: &str, target: &BackupTarget) -> anyhow::Result<Target> {
    let mounted = target.nfs.iter().try_for_each(|export| super::nfs::mount(export, &target.path));
    mounted
        .and_then(|()| Target::open(target.path.as_ref()))
        .and_then(|it| it.marked(target.id, key_of(target)))
        .with_context(|| {
            let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
                .unwrap_or_else(|_| "this machine".to_owned());
            Fault(format!("cannot use backup target {name} on {}", host.trim()))
        })
}

/// Like [`open`], for a new backup.
pub(crate) async fn open_to_write(
    admin: &Admin,
    name: &str,
    target: &BackupTarget,
) -> anyhow::Result<Target> {
    let opened = open(name, target)?;
    backup_key::reseal(admin, &opened, key_of(target).as_ref()).await;
    Ok(opened)
}

/// Selects backups. The default selects all.
#[derive(Clone, Default)]
pub struct Selection {
    /// Those of VMs that had this name, even if they were removed.
    pub name: Option<Name>,
    /// Also those of this VM, under whatever name.
    pub uuid: Option<u128>,
    /// Of these, only the one with this id.
    pub id: Option<BackupId>,
}

impl Selection {
    /// A right on one VM does not reach the backups of a former namesake.
    pub async fn of(admin: &Admin, name: &Name, id: Option<BackupId>) -> anyhow::Result<Selection> {
        let uuid = match name {
            Name::Vm(name) => super::vm_named(admin, name).await?.map(|vm| vm.hardware.uuid),
            Name::Image(place) | Name::Group(place) => {
                require_pool(admin, &place.pool)?;
                DiskSet::find(admin, name).await.ok().map(|set| set.uuid)
            }
        };
        match admin.require("/vms", None) {
            Err(refused) if uuid.is_none() => Err(refused.into()),
            right => Ok(Selection { name: right.is_ok().then(|| name.clone()), uuid, id }),
        }
    }

    /// The folders that have to be read.
    pub(crate) fn folders(&self, target: &Target) -> anyhow::Result<Vec<Folder>> {
        let mut folders = target.folders()?;
        folders.retain(|folder| self.name.is_some() || self.uuid.is_none_or(|uuid| uuid == folder.uuid));
        Ok(folders)
    }

    /// Its part of the backups of a folder. A VM's last name also finds those from before a rename.
    pub(crate) fn among<'a>(&self, folder: &Folder, backups: &'a [Backup]) -> Vec<&'a Backup> {
        let name = self.name.as_ref().map(Name::to_string);
        let has_name = |backup: &Backup| name.as_ref() == Some(&backup.name);
        let is_any = self.name.is_none() && self.uuid.is_none();
        let has_all = is_any || self.uuid == Some(folder.uuid) || backups.last().is_some_and(has_name);
        backups
            .iter()
            .filter(|it| (has_all || has_name(it)) && self.id.is_none_or(|id| id == it.id))
            .collect()
    }

    /// The error for a VM of which it finds nothing.
    pub fn lacks(&self, name: &Name) -> anyhow::Error {
        let which = self.id.map(|id| format!(" {id}")).unwrap_or_default();
        let group =
            if matches!(name, Name::Image(_)) { ", and an image of a group by that group" } else { "" };
        missing(format!(
            "there is no backup{which} of {}; `cairn backup ls` lists all, by the names that they had then{group}",
            name.in_words()
        ))
    }

    /// The newest one. It never guesses between two VMs that had the same name.
    pub fn newest(&self, target: &Target, name: &Name) -> anyhow::Result<(Folder, Backup)> {
        let (mut folders, mut found) = (self.folders(target)?, Vec::new());
        folders.sort_by_key(|folder| Some(folder.uuid) != self.uuid);
        for folder in folders {
            match self.among(&folder, &folder.contents()?.backups).pop().cloned() {
                Some(backup) if Some(folder.uuid) == self.uuid => return Ok((folder, backup)),
                backup => found.extend(backup.map(|backup| (folder, backup))),
            }
        }
        if found.len() > 1 {
            return Err(invalid(format!(
                "several {} had the name {name}: choose one of `cairn backup ls {}` with --backup",
                name.vm().map_or("images", |_| "VMs"),
                cairn_types::ShellWord(&name.to_string())
            )));
        }
        found.pop().ok_or_else(|| self.lacks(name))
    }
}
