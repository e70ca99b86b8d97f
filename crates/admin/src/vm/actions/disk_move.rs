//! Moves a disk of a VM to another pool. The VM's process copies it, or this action if the VM is stopped.

use super::change::{ChangedVm, POLL_INTERVAL, edit, notify, outcome, spare_held};
use super::disk::{DiskName, check_settled, check_written, name_of};
use super::images::Images;
use super::move_others::move_others;
use crate::actions::prelude::*;
use crate::actions::target::{Target, shared};
use crate::dependants::{Guard, Operation, clients};
use crate::progress::Progress;
use crate::vm::Subject;
use crate::vm::owner::{NOBODY, is_named_after, owner};
use cairn_client::Pool;
use cairn_client::image::{self, Image, LockPolicy, OpenMode};
use cairn_ha::VmName;
use cairn_mon_api::hardware::{Change, DiskKind, ImageId};
use cairn_mon_api::{MovedDisk, VmCommand};
use cairn_types::ShellWord;

/// Longest wait for the VM's process to close a copy that was cancelled.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Move a disk of a VM to another pool, also while it runs
///
/// The old image is kept, with its snapshots. After an interruption, the same command resumes.
#[derive(clap::Args)]
pub struct Move {
    /// Name of the VM
    name: VmName,
    /// The disk, such as disk1 or vms/data
    #[arg(required_unless_present = "all")]
    disk: Option<DiskName>,
    /// Move all of its images. For UEFI variables, the TPM, CDs and kernels, it has to be stopped
    #[arg(long, conflicts_with_all = ["disk", "cancel"])]
    all: bool,
    /// Target pool
    #[arg(long, required_unless_present = "cancel")]
    pool: Option<String>,
    /// Cancel the move in progress, and remove its copy
    #[arg(long, conflicts_with = "pool")]
    cancel: bool,
}

impl Action for Move {
    const COMMAND: &str = "vm disk move";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let text = match (&self.disk, &self.pool) {
            (Some(disk), Some(pool)) => self.one(admin, disk, pool).await?,
            (None, Some(pool)) => self.all(admin, pool).await?,
            (Some(disk), None) => return self.cancel(admin, disk).await,
            (None, None) => return Err(invalid("say which move to cancel, such as that of disk1")),
        };
        outcome(admin, &self.name, text).await
    }
}

impl Move {
    async fn all(&self, admin: &Admin, pool: &str) -> anyhow::Result<String> {
        let vm = Subject::read(admin, &self.name).await?;
        spare_held(&vm.name, &vm.whole.hardware)?;
        vm.check_whole()?;
        let to = Images::new(admin, pool, &vm.name).await?.pool;
        let mut texts = Vec::new();
        for (slot, disk) in vm.whole.hardware.disk_slots() {
            if disk.kind == DiskKind::Disk && (disk.image.pool != to.id() || disk.moves_to.is_some()) {
                texts.push(self.one(admin, &DiskName::Slot(slot), pool).await?);
            }
        }
        match move_others(&vm.again().await?, &to).await {
            Ok(text) => texts.extend(text),
            Err(error) => {
                texts.iter().for_each(|text| progress::note(text));
                return Err(error);
            }
        }
        Ok(if texts.is_empty() {
            format!("All images of VM {} are in pool {pool}.", vm.name)
        } else {
            texts.join(" ")
        })
    }

    async fn one(&self, admin: &Admin, disk: &DiskName, pool: &str) -> anyhow::Result<String> {
        let name = &self.name;
        let mut hardware = admin.mon().vm(name).await?.hardware;
        let uuid = hardware.uuid;
        let (slot, disk) = disk.find(admin, name, &mut hardware).await?;
        check_written(name, slot, disk)?;
        let source = Target::find(admin, &name_of(admin, &disk.image).await?).await?;
        admin.require(POOLS, Some(&source.name.pool))?;
        if admin.mon().vm(name).await?.vm.placement.occupies().is_none() {
            source.guard(Operation::Freeze, "move").of_vm(name).check().await?;
        }
        let mut images = Images::new(admin, pool, name).await?;
        let to = match disk.moves_to.clone().filter(|to| to.pool == images.pool.id()) {
            Some(to) => to,
            None => {
                check_settled(name, slot, disk)?;
                if disk.image.pool == images.pool.id() {
                    return Ok(format!("disk{slot} of VM {name} is {}.", source.name));
                }
                let size = image::info(&source.pool, &source.name.image).await?.size;
                let by_name = if is_named_after(&source.name.image, name) { uuid } else { NOBODY };
                let owner = owner(&source.pool, &source.id).await?.unwrap_or(by_name);
                let suffix = if slot == 0 { String::new() } else { format!(".disk{slot}") };
                let to = images.further(&suffix, size, owner).await?;
                let begun = edit(admin, name, async |_, hardware, _| {
                    let same = hardware.disk_mut(slot).filter(|now| *now == disk);
                    same.with_context(|| format!("another request has changed disk{slot}; retry"))?
                        .moves_to = Some(to.clone());
                    Ok(())
                });
                images.keep_if(begun.await).await.map(|()| to)?
            }
        };
        let has_moved = self.follow(admin, slot, &source, &to, admin.waits()).await.with_context(|| {
            let disk = format!("disk{slot}");
            format!(
                "{disk} has not moved yet (repeat this, or run `cairn vm disk move {name} {disk} --cancel`)"
            )
        })?;
        let (new, old) = (format!("{pool}/{}", to.name), source.name.to_string());
        let has_snapshots =
            image::snapshots(&source.pool, &source.name.image).await.is_ok_and(|it| !it.is_empty());
        let mut text = match has_moved {
            true if has_snapshots => format!(
                "disk{slot} of VM {name} is {new}. Its earlier snapshots stay with {old}: keep that for as long as you need them."
            ),
            true => format!(
                "disk{slot} of VM {name} is {new}. `cairn image rm {}` removes the old image.",
                ShellWord(&old)
            ),
            false => format!("disk{slot} of VM {name} moves to {new}."),
        };
        text.extend(source.schedule().map(|_| format!(" The schedule of {old} does not cover {new}.")));
        Ok(text)
    }

    fn follow_later(&self, admin: &Admin, slot: u8, source: crate::name::ImageName, to: ImageId) {
        let request = Move { name: self.name.clone(), disk: None, pool: None, all: false, cancel: false };
        admin.wait_later(move |admin| {
            Box::pin(async move {
                let has_moved =
                    request.follow(admin, slot, &Target::find(admin, &source).await?, &to, true).await?;
                Ok(if has_moved { format!("disk{slot} has moved.") } else { String::new() })
            })
        });
    }

    /// Returns false if the VM's process goes on without this action.
    async fn follow(
        &self,
        admin: &Admin,
        slot: u8,
        source: &Target<'_>,
        to: &ImageId,
        waits: bool,
    ) -> anyhow::Result<bool> {
        let (name, progress) = (&self.name, progress::bar("moving", "bytes"));
        let size = image::info(&source.pool, &source.name.image).await?.size;
        // This forgets the cause of an earlier failure.
        edit(admin, name, async |_, _, _| Ok(())).await?;
        notify(admin, name, &admin.mon().vm(name).await?).await?;
        loop {
            let whole = admin.mon().vm(name).await?;
            if whole.hardware.written_images().any(|image| image.is_same(to)) {
                return Ok(true);
            }
            if !whole.hardware.images().any(|image| image.is_same(to)) {
                bail!("another request has cancelled the move");
            }
            if whole.vm.placement.occupies().is_none() && !whole.vm.is_wanted() {
                let target = name_of(admin, to).await?;
                let copy = Image::open(
                    &admin.pool(&target.pool).await?,
                    &target.image,
                    OpenMode::ReadWrite(LockPolicy::Keep),
                )
                .await?;
                let guard = source.guard(Operation::Freeze, "move");
                let copied = shared(&source.pool, &source.name.image, async |original| {
                    admin.interruptible(self.copy(admin, (original, &guard), &copy, to, &progress)).await
                })
                .await;
                copied.and(copy.close().await.map_err(Into::into))?;
            } else if !waits {
                self.follow_later(admin, slot, source.name.clone(), to.clone());
                return Ok(false);
            } else if let Some(running) = &whole.running {
                if !running.hardware.images().any(|image| image.is_same(&source.reference())) {
                    return Ok(false);
                }
                let note = running.note.as_ref().map(ToString::to_string).unwrap_or_default();
                if let Some(why) = note.strip_prefix(&format!("{}: ", Change::MoveDisk(slot, to.clone()))) {
                    bail!("{why}");
                }
                progress.counter()(size / 100 * u64::from(running.moved_percent.unwrap_or(0)), size);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The VM may start meanwhile. It then takes the original's lock, and the monitors refuse this copy.
    async fn copy(
        &self,
        admin: &Admin,
        (original, guard): (&Image<Pool>, &Guard<'_, Pool>),
        copy: &Image<Pool>,
        to: &ImageId,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        // Without this lock, another mover could make it the disk before it is cleared.
        copy.acquire_lock().await?;
        let whole = admin.mon().vm(&self.name).await?;
        let disk =
            whole.hardware.disks.iter().find(|disk| disk.moves_to.as_ref().is_some_and(|it| it.is_same(to)));
        let Some(disk) = disk.filter(|_| whole.vm.placement.occupies().is_none()) else { return Ok(()) };
        guard.lock(original).await?;
        copy.resize(original.size(), true).await?;
        copy.discard(0, copy.size()).await?;
        image::copy(original, copy, &|done| progress.counter()(done, original.size())).await?;
        guard.lock(original).await?;
        if original.size() == copy.size() {
            let moved = MovedDisk {
                vm: self.name.clone(),
                incarnation: whole.vm.placement.incarnation,
                from: disk.image.clone(),
                to: to.clone(),
            };
            admin.change(Request::Vm(VmCommand::Moved(Box::new(moved)))).await?;
        }
        Ok(())
    }

    async fn cancel(&self, admin: &Admin, disk: &DiskName) -> Outcome<Self> {
        let name = &self.name;
        let (slot, copy) = edit(admin, name, async |_, hardware, _| {
            let (slot, disk) = disk.find(admin, name, hardware).await?;
            Ok((
                slot,
                disk.moves_to.take().with_context(|| format!("disk{slot} of VM {name} is not moving"))?,
            ))
        })
        .await?;
        let remove = async {
            // A process that cannot be told does not copy, or finds out by itself.
            let _ = notify(admin, name, &admin.mon().vm(name).await?).await;
            let (target, until) =
                (Target::find(admin, &name_of(admin, &copy).await?).await?, Instant::now() + CLOSE_TIMEOUT);
            while !clients(&target.pool, &target.name.image).await?.is_empty() && Instant::now() < until {
                sleep(POLL_INTERVAL).await;
            }
            target.check_removal(None).await?;
            target.remove(None).await
        };
        remove
            .await
            .with_context(|| format!("the move is cancelled, but its copy {} is not removed", copy.name))?;
        outcome(admin, name, format!("disk{slot} of VM {name} stays in its pool.")).await
    }
}
