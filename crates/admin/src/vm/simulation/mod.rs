//! Kills the procedures at every step. The guest writes one number, its *moment*, to both of its disks.
//!
//! A seed takes one procedure and one of its steps in turn, and then goes on at random. After each command:
//!
//! - a VM that can start has one moment on both disks, and that is one which the command may have left;
//! - each complete snapshot has its moment, and no snapshot of an image lacks a record;
//! - after a backup, each one that is listed as intact has its moment.
//!
//! A command that is not killed must succeed. In the end, each image belongs to a VM.

#[allow(dead_code, reason = "the OSD's tests use the rest")]
#[path = "../../../../osd/tests/images/pool.rs"]
mod pool;
#[allow(dead_code, reason = "the OSD's tests use the rest")]
#[path = "../../../../osd/tests/core/store.rs"]
mod store;
mod world;

use super::canary::Canary;
use super::clone::Cloning;
use super::copies::NewImages;
use super::failover::Promotion;
use super::heads::Origin;
use super::lease::Lease;
use super::records::RecordStore;
use super::restore::Restoring;
use super::snapshots::Kind;
use super::{Found, Subject, backup, remove_abandoned, vm_named};
use crate::io::{ClientIo, MonIo};
use anyhow::{Context as _, ensure};
use cairn_backup::{Folder, Target};
use cairn_client::image::{self, Image, LockPolicy, OpenMode, Piece};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_ha::{Spec, VmName};
use cairn_mon_api::hardware::{Disk, DiskKind, Hold};
use cairn_mon_api::schedules::snapshot_name;
use cairn_mon_api::{Hardware, VmCommand};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::task::Poll;
use world::{Cluster, Process};

const UUID: u128 = 7;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Procedure {
    Snapshot,
    Rollback,
    LinkedClone,
    FullClone,
    Backup,
    Restore,
    Mirror,
    Promotion,
}

const ALL: [Procedure; 8] = {
    use Procedure::*;
    [Snapshot, Rollback, LinkedClone, FullClone, Backup, Restore, Mirror, Promotion]
};

/// The cluster, 0 or 1, at whose request of this number a command is killed.
type Kill = (usize, u64);

fn web() -> VmName {
    "web".parse().unwrap()
}

async fn moment_of(image: Image<Process>) -> anyhow::Result<u8> {
    Ok(Piece::concat(image.read(0, 1).await?)[0])
}

struct Story {
    clusters: [Cluster; 2],
    dir: tempfile::TempDir,
    folder: Folder,
    /// What the guest of `web` has written last.
    moment: u8,
    /// The moments that each VM may have, by cluster and name.
    allowed: BTreeMap<(usize, VmName), BTreeSet<u8>>,
}

impl Story {
    async fn new(seed: u64) -> anyhow::Result<Story> {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        let (clusters, folder) =
            ([seed, !seed].map(Cluster::new), Target::open(dir.path())?.folder_for(&web(), UUID)?);
        let (process, mut hardware) = (clusters[0].connect(), Box::new(Hardware::new(UUID)));
        let mut images = NewImages::new(&process);
        for name in ["web", "web.data"] {
            hardware
                .disks
                .push(Disk::new(images.store(&process, name, 4096, Vec::new()).await?, DiskKind::Disk));
        }
        images
            .hand_over(&web(), UUID, VmCommand::Create { vm: web(), hardware, spec: Spec::default() })
            .await?;
        let mut story = Story { clusters, dir, folder, moment: 0, allowed: BTreeMap::new() };
        story.write().await?;
        for procedure in [Procedure::Snapshot, Procedure::Backup, Procedure::Mirror] {
            story.command(procedure, None).await?;
        }
        story.write().await.map(|()| story)
    }

    async fn write(&mut self) -> anyhow::Result<()> {
        self.moment += 1;
        let guest = self.clusters[0].connect();
        for disk in guest.vm(&web()).await?.hardware.disks {
            let image =
                Found::get(&guest, &disk.image).await?.open(OpenMode::ReadWrite(LockPolicy::Keep)).await?;
            image.write(0, vec![self.moment].into()).await?;
            image.close().await?;
        }
        self.allowed.insert((0, web()), [self.moment].into());
        guest.kill();
        Ok(())
    }

    fn allow(&mut self, cluster: usize, vm: &VmName, moment: u8) {
        self.allowed.entry((cluster, vm.clone())).or_default().insert(moment);
    }

    /// Does what an operator would: nothing if a killed command has done all, and otherwise what its error advises.
    async fn run(&mut self, procedure: Procedure, [here, there]: &[Process; 2]) -> anyhow::Result<()> {
        let (vm, note) = (Subject::read(here, &web()).await?, &self.moment.to_string());
        let new: &VmName = &format!("copy{note}").parse()?;
        match procedure {
            _ if vm_named(here, new).await?.is_some() => {}
            Procedure::Snapshot => {
                if !vm.snapshot(note).await.is_ok_and(|it| it.is_complete()) {
                    vm.take(note, Kind::Manual, note, true).await?;
                }
            }
            Procedure::Rollback => {
                self.allow(0, &web(), 1);
                vm.alone(Lease::Snapshots, async |vm| vm.roll_back_to("1", false).await).await?;
                self.allowed.insert((0, web()), [1].into());
            }
            Procedure::LinkedClone | Procedure::FullClone => {
                let snapshot = (procedure == Procedure::LinkedClone).then_some("1");
                self.allow(0, new, snapshot.map_or(self.moment, |_| 1));
                let cloning =
                    Cloning { new, snapshot, is_full: false, pool: None, user_data: None, force: false };
                Box::pin(cloning.run(&vm, async |_| Ok(()))).await?;
                here.vm(new).await?;
            }
            Procedure::Backup => {
                let options =
                    backup::Options { target: 1, note, is_full: false, schedule: None, freezes: true };
                Box::pin(vm.back_up(&self.folder.writer()?, &options)).await?;
                self.check_backups().await?;
            }
            Procedure::Restore => {
                let reader = self.folder.reader()?;
                let manifest = reader.contents.backups.last().context("no backup")?.described()?;
                self.allow(0, new, manifest.note.parse()?);
                let restoring = Restoring {
                    name: new,
                    is_beside: true,
                    replace: false,
                    pool: None,
                    unique: false,
                    force: false,
                };
                Box::pin(restoring.run(here, &reader, manifest)).await?;
                here.vm(new).await?;
            }
            Procedure::Mirror if vm_named(there, &web()).await?.is_some() => {}
            Procedure::Mirror => {
                self.allow(1, &web(), self.moment);
                let name = snapshot_name(here.now(), Some(vm.line().await?));
                let snapshot = vm.take(&name, Kind::Scheduled, note, true).await?;
                Box::pin(vm.send(&snapshot, &RecordStore::of_vm(there, UUID), Origin::Running)).await?;
                self.allowed.insert((1, web()), [self.moment].into());
            }
            Procedure::Promotion => {
                match vm_named(there, &web()).await?.map(|vm| vm.hardware.hold) {
                    Some(None) => {}
                    Some(Some(Hold::Rollback(snap))) => {
                        Box::pin(Subject::read(there, &web()).await?.roll_back_to(&snap, false)).await?;
                    }
                    _ => drop(
                        Box::pin(Promotion { name: web(), force: true, pool: None, uuid: None }.run(there))
                            .await?,
                    ),
                }
                ensure!(there.vm(&web()).await?.hardware.hold.is_none(), "it cannot start");
            }
        }
        Ok(())
    }

    /// Returns the number of its requests to each cluster, or `None` if it was killed.
    async fn command(
        &mut self,
        procedure: Procedure,
        kill: Option<Kill>,
    ) -> anyhow::Result<Option<[u64; 2]>> {
        let processes = self.clusters.each_ref().map(Cluster::connect);
        for (cluster, process) in processes.iter().enumerate() {
            // A client can die before and after each request.
            process
                .io
                .die_after(kill.filter(|it| it.0 == cluster).map_or(u64::MAX, |(_, step)| 2 * step + 1));
        }
        let died = std::future::poll_fn(|context| {
            context.waker().wake_by_ref();
            if processes.iter().any(|it| it.io.is_dead()) { Poll::Ready(()) } else { Poll::Pending }
        });
        let steps = tokio::select! {
            biased;
            () = died => None,
            done = Box::pin(self.run(procedure, &processes)) => {
                done.with_context(|| format!("{procedure:?} fails"))?;
                Some(processes.each_ref().map(|it| (u64::MAX - it.io.turns_left().unwrap_or_default()) / 2))
            }
        };
        processes.iter().for_each(Process::kill);
        Ok(steps)
    }

    async fn check(&self) -> anyhow::Result<()> {
        for ((cluster, name), allowed) in &self.allowed {
            let process = self.clusters[*cluster].connect();
            let Some(vm) = Subject::read(&process, name).await.ok().filter(|vm| vm.hold().is_none()) else {
                continue;
            };
            let (snapshots, mut moments) = (vm.snapshots().await?, BTreeSet::new());
            for disk in &vm.whole.hardware.disks {
                let found = Found::get(&process, &disk.image).await?;
                moments.insert(moment_of(found.open(OpenMode::ReadOnly).await?).await?);
                for part in image::snapshots(&process, &found.name).await?.iter().filter(|it| it.is_users()) {
                    ensure!(
                        snapshots.iter().any(|it| it.has(&disk.image, part)),
                        "{found}@{} has no record",
                        part.name
                    );
                }
                for snapshot in snapshots.iter().filter(|it| it.is_complete()) {
                    let moment =
                        moment_of(Image::open_snapshot(&process, &found.name, &snapshot.record.name).await?)
                            .await?;
                    ensure!(
                        snapshot.record.note.parse().ok().is_none_or(|it: u8| it == moment),
                        "a snapshot has {moment}"
                    );
                }
            }
            ensure!(
                moments.len() == 1 && moments.is_subset(allowed),
                "{name} has {moments:?}, not {allowed:?}"
            );
            process.kill();
        }
        Ok(())
    }

    async fn check_backups(&self) -> anyhow::Result<()> {
        let reader = self.folder.reader()?;
        let newest = reader.contents.backups.last().context("no backup")?.id;
        for backup in reader
            .contents
            .backups
            .iter()
            .filter(|it| it.id == newest || reader.contents.problem(it).is_none())
        {
            let manifest = backup.described()?;
            for saved in &manifest.images {
                let (file, mut moment) = (tempfile::tempfile_in(self.dir.path())?, [0]);
                reader.unpack(saved, &file).await?;
                file.read_exact_at(&mut moment, 0)?;
                ensure!(moment[0].to_string() == manifest.note, "backup {} has {moment:?}", manifest.note);
            }
        }
        Ok(())
    }

    /// Overwrites a byte of a layer.
    fn damage(&self, rng: &mut Rng) -> anyhow::Result<()> {
        let files =
            self.dir.path().join(format!("web-{UUID:032x}")).read_dir()?.flatten().map(|it| it.path());
        let layers = Vec::from_iter(BTreeSet::from_iter(
            files.filter(|it| it.extension().is_some_and(|it| it == "zst")),
        ));
        let file = std::fs::File::options().write(true).open(rng.choose(&layers).context("no layer")?)?;
        file.write_all_at(&[0], 0)?;
        Ok(file.set_modified(std::time::UNIX_EPOCH)?)
    }

    async fn check_leftovers(&self) -> anyhow::Result<()> {
        let mgr = self.clusters[0].connect();
        remove_abandoned(&mgr).await?;
        let used = BTreeSet::from_iter(mgr.vm_images().await?.into_iter().map(|(_, image)| image.name));
        let all = BTreeSet::from_iter(image::list(&mgr).await?);
        ensure!(all == used, "the pool has {all:?}, and the VMs have {used:?}");
        Ok(())
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(Box::pin(work))
}

/// Each step of each procedure.
fn all_steps() -> Vec<(Procedure, Kill)> {
    let mut all = Vec::new();
    for procedure in ALL {
        let counts =
            block_on(async { Story::new(0).await?.command(procedure, None).await }).unwrap().unwrap();
        all.extend(
            (0..2).flat_map(|cluster| (0..counts[cluster]).map(move |step| (procedure, (cluster, step)))),
        );
    }
    all
}

async fn run_seed(seed: u64, steps: &[(Procedure, Kill)]) -> anyhow::Result<()> {
    let (mut story, mut rng) = (Story::new(seed).await?, Rng::new(seed));
    // A prime, so that a few seeds are spread over the steps, and as many seeds as steps reach all.
    let first = steps[(seed as usize % steps.len()) * 7_919 % steps.len()];
    for (procedure, kill) in [first, steps[rng.below(steps.len() as u64) as usize]] {
        let is_damaged = procedure == Procedure::Backup && rng.one_in(3);
        if is_damaged {
            story.damage(&mut rng)?;
        }
        let killed = async {
            story.command(procedure, Some(kill)).await?;
            story.check().await?;
            if is_damaged || procedure == Procedure::Rollback || rng.one_in(2) {
                story.command(procedure, None).await?;
                story.check().await?;
            }
            story.write().await
        };
        killed.await.with_context(|| format!("{procedure:?} killed at {kill:?}"))?;
    }
    story.command(Procedure::Promotion, None).await?;
    story.check_leftovers().await?;
    story.check().await
}

/// Procedures need the stack of a command.
fn on_large_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(16 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn killed_procedures_leave_whole_vms() {
    on_large_stack(|| {
        let (first, count, steps) = (seeds::first(0), seeds::runs(12), all_steps());
        println!("{count} seeds for {} steps", steps.len());
        let failure =
            |seed| block_on(run_seed(seed, &steps)).err().map(|error| format!("seed {seed}: {error:#}"));
        assert_eq!(Vec::from_iter((first..first + count).filter_map(failure).take(10)), [""; 0]);
    });
}

#[test]
fn a_snapshot_outlasts_the_dead_owner_of_one_disk() {
    on_large_stack(|| {
        let story = async {
            let mut story = Story::new(0).await?;
            let owner = story.clusters[0].connect();
            let image = Image::open(&owner, "web", OpenMode::ReadWrite(LockPolicy::Keep)).await?;
            image.write(0, vec![story.moment].into()).await?;
            owner.kill();
            story.command(Procedure::Snapshot, None).await?;
            story.check().await
        };
        block_on(story).unwrap();
    });
}

#[test]
fn a_killed_promotion_leaves_no_snapshot_of_a_killed_transfer() {
    on_large_stack(|| {
        let steps = all_steps();
        for seed in [610_000_351, 610_000_424, 610_001_968] {
            block_on(run_seed(seed, &steps)).unwrap();
        }
    });
}

#[test]
fn every_canary_of_the_procedures_is_found() {
    on_large_stack(|| {
        let all = all_steps();
        for (bug, procedure) in [
            (Canary::RecordSnapshotLast, Procedure::Snapshot),
            (Canary::RollBackUnheld, Procedure::Rollback),
            (Canary::RemoveClaimedImages, Procedure::Restore),
            (Canary::TrustBackupBase, Procedure::Backup),
            (Canary::PromoteWithoutRollback, Procedure::Mirror),
        ] {
            let steps: Vec<_> = all.iter().copied().filter(|(of, _)| *of == procedure).collect();
            let passes = |seed, bug| {
                Canary::set(bug);
                block_on(run_seed(seed, &steps)).is_ok()
            };
            let seed = (0..300).find(|seed| !passes(*seed, Some(bug)) && passes(*seed, None));
            println!("{bug:?}: seed {}", seed.unwrap_or_else(|| panic!("{bug:?} is not found")));
        }
    });
}
