//! Starts, stops, moves and removes VMs.

pub use super::wait::PLAN_TIMEOUT;
use super::wait::{confirm_machine, destination, until_it_has_moved, until_it_runs, until_it_stops};
use crate::actions::prelude::*;
use crate::actions::target::Target;
use crate::dependants::{clients, or_gone, spare_rbd_clients};
use crate::name::ImageName;
pub use crate::session::IMAGE_TIMEOUT;
use crate::vm::owner::{is_named_after, owner, unused_of};
use crate::vm::promotions;
use crate::vm::snapshots::{self, Kind, Snapshot};
use cairn_client::image::{self, ImageError};
use cairn_ha::timing::{SHUTDOWN_MAX, SHUTDOWN_S_MAX};
use cairn_ha::{Command, Phase, Placement, Vm, VmName};
use cairn_mon_api::hardware::{ImageId, Link};
use cairn_mon_api::{VmAction, VmCommand, WholeVm, Work};
use cairn_types::{HostName, ShellWord};

outputs! {
    /// A VM, and where it runs. It has a task if that was not waited for.
    Placed {
        name: String,
        state: String,
        node: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        power_cut: Option<bool>,
    }
    /// A VM after a live migration.
    Moved { name: String, state: String, node: Option<String>, from: String, took_ms: u64 }
    /// A former VM, with the images that were made for it.
    RemovedVm { removed: String, images: Vec<String>, images_removed: bool }
}

pub(crate) fn placed(name: &VmName, vm: &Vm) -> Placed {
    let node = vm.placement.occupies().map(ToString::to_string);
    Placed { name: name.to_string(), state: vm.placement.phase.to_string(), node, ..Placed::default() }
}

pub(crate) async fn ask(admin: &Admin, command: Command) -> anyhow::Result<Reply> {
    Ok(admin.change(Request::Vm(VmCommand::Ha(command))).await?)
}

/// Waits for the outcome of a request. If the caller does not wait, only the audit log gets it.
async fn follow(
    admin: &Admin,
    name: &VmName,
    outcome: impl AsyncFnOnce(&Admin, &VmName) -> anyhow::Result<Done<Placed>> + Send + 'static,
) -> anyhow::Result<Done<Placed>> {
    if admin.waits() {
        return outcome(admin, name).await;
    }
    let own = name.clone();
    admin.wait_later(move |admin| Box::pin(async move { Ok(outcome(admin, &own).await?.text) }));
    let vm = admin.mon().vm(name).await?.vm;
    done(format!("VM {name} is {}.", vm.placement.phase.in_words()), placed(name, &vm))
}

async fn unusable_images(
    admin: &Admin,
    name: &VmName,
) -> anyhow::Result<Vec<impl std::error::Error + Send + Sync + use<>>> {
    let hardware = admin.mon().vm(name).await?.hardware;
    Ok(cairn_vm::unusable_images(admin.client().await?, &hardware, IMAGE_TIMEOUT).await)
}

pub(crate) async fn start(admin: &Admin, name: &VmName) -> anyhow::Result<Done<Placed>> {
    let before = admin.mon().vm(name).await?.vm.placement;
    spare_rbd_clients(admin, name).await?;
    ask(admin, Command::Start { vm: name.clone() }).await?;
    follow(admin, name, async move |admin, name| started(admin, name, &before).await).await
}

async fn started(admin: &Admin, name: &VmName, before: &Placement) -> anyhow::Result<Done<Placed>> {
    if let (Phase::Started | Phase::Migrate, Some(_)) = (before.phase, before.occupies()) {
        confirm_machine(&admin.session).await?;
    }
    let started = until_it_runs(&admin.session, name).await;
    if started.is_err()
        && let Ok(Some(cause)) = unusable_images(admin, name).await.map(|all| all.into_iter().next())
    {
        return Err(anyhow::Error::from(cause).context(format!("VM {name} cannot start")));
    }
    let placed = placed(name, &started?);
    done(format!("VM {name} runs on {}.", placed.node.as_deref().unwrap_or_default()), placed)
}

async fn stop(admin: &Admin, name: &VmName) -> anyhow::Result<Done<Placed>> {
    ask(admin, Command::Stop { vm: name.clone(), at_once: true }).await?;
    follow(admin, name, stopped).await
}

async fn stopped(admin: &Admin, name: &VmName) -> anyhow::Result<Done<Placed>> {
    done(
        format!("VM {name} is stopped."),
        placed(name, &until_it_stops(&admin.session, name, SHUTDOWN_MAX).await?),
    )
}

/// Checks the time that a guest gets to shut down.
pub(crate) fn timeout_s(timeout: Duration) -> anyhow::Result<u32> {
    let seconds = u32::try_from(timeout.as_secs()).ok().filter(|it| (1..=SHUTDOWN_S_MAX).contains(it));
    seconds.ok_or_else(|| {
        invalid(format!("invalid time for --timeout: must be 1s to {}h", SHUTDOWN_S_MAX / 3_600))
    })
}

fn node_of<'a>(name: &VmName, vm: &'a Vm) -> anyhow::Result<&'a HostName> {
    vm.placement
        .occupies()
        .with_context(|| format!("VM {name} does not run: `cairn vm start {name}` starts it"))
}

async fn act(admin: &Admin, name: &VmName, action: VmAction, result: &str) -> anyhow::Result<Done<Placed>> {
    let vm = admin.mon().vm(name).await?.vm;
    let task =
        crate::actions::node::job_on(admin, node_of(name, &vm)?, Work::ActOnVm { vm: name.clone(), action })
            .await?;
    done(format!("VM {name} {result}."), Placed { task, ..placed(name, &vm) })
}

/// Declares actions whose request is only the name of a VM.
macro_rules! buttons {
    ($($(#[doc = $doc:literal])* $Name:ident $command:literal => $run:ident($($argument:expr),*);)*) => {$(
        $(#[doc = $doc])*
        #[derive(clap::Args)]
        pub struct $Name {
            /// Name of the VM
            name: VmName,
        }

        impl Action for $Name {
            const COMMAND: &str = $command;
            const RIGHT: &str = VMS;
            type Output = Placed;

            fn subject(&self) -> Option<String> {
                Some(self.name.to_string())
            }

            async fn run(&self, admin: &Admin) -> Outcome<Self> {
                $run(admin, &self.name, $($argument),*).await
            }
        }
    )*};
}

buttons! {
    /// Start a VM, and keep it running
    Start "vm start" => start();
    /// Power off a VM at once, without a guest shutdown
    Stop "vm stop" => stop();
    /// Hard-reset a VM
    Reset "vm reset" => act(VmAction::Reset, "was reset");
    /// Pause a VM
    Pause "vm pause" => act(VmAction::Pause, "is paused");
    /// Resume a paused VM
    Resume "vm resume" => act(VmAction::Resume, "goes on");
}

/// Shut down a VM gracefully
///
/// Resumes a paused guest, and presses its ACPI power button every 10 s. If it has not shut down after the timeout, this
/// fails and the VM keeps running.
#[derive(clap::Args)]
pub struct Shutdown {
    /// Name of the VM
    name: VmName,
    /// Time that the guest has to shut down; 2m if omitted
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration)]
    timeout: Option<Duration>,
    /// Cut its power after the timeout
    #[arg(long)]
    force: bool,
}

impl Action for Shutdown {
    const COMMAND: &str = "vm shutdown";
    const RIGHT: &str = VMS;
    type Output = Placed;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, force) = (&self.name, self.force);
        let before = admin.mon().vm(name).await?.vm.placement;
        let earlier = before.timeout_s.filter(|_| force).map(|seconds| Duration::from_secs(seconds.into()));
        let timeout = self.timeout.or(earlier).unwrap_or(SHUTDOWN_MAX);
        let within = (name.clone(), timeout_s(timeout)?);
        let command = if !force && admin.mon().osd_map().await?.levels.cluster >= Command::ASKING_LEVEL {
            Command::AskToShutDown(within)
        } else if !force && !before.is_gone {
            bail!(
                "below cluster level {}, a guest that does not shut down in time has its power cut: \
                 accept that with --force, or run `cairn upgrade finish` first",
                Command::ASKING_LEVEL
            );
        } else if self.timeout.is_some() {
            Command::ShutDownWithin(within)
        } else {
            Command::Stop { vm: name.clone(), at_once: false }
        };
        ask(admin, command).await?;
        let outcome = async move |admin: &Admin, name: &VmName| {
            let vm = until_it_stops(&admin.session, name, timeout).await?;
            let is_cut = !before.is_gone && vm.placement.was_cut_off();
            let cut = format!(
                "VM {name} is stopped, but did not shut down: its power was cut. Its disks may need a check"
            );
            // Its machine was lost or shut down, or somebody has stopped it.
            anyhow::ensure!(force || !is_cut, cut);
            let text = if is_cut { format!("{cut}.") } else { format!("VM {name} is stopped.") };
            done(text, Placed { power_cut: Some(is_cut), ..placed(name, &vm) })
        };
        follow(admin, name, outcome).await
    }
}

/// Live-migrate a running VM to another machine
///
/// The VM keeps its memory and its connections; the downtime is about a tenth of a second. VMs with an
/// affinity rule migrate together. If anything fails, the VM keeps running on the source.
///
/// Ctrl-C ends only this command, and the migration continues. `--cancel` aborts it.
#[derive(clap::Args)]
pub struct Migrate {
    /// Name of the VM
    name: VmName,
    /// Target machine; if omitted, it is chosen as for a start
    #[arg(long, value_name = "NODE")]
    to: Option<HostName>,
    /// Cancel the migration in progress; the VM keeps running on the source
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
}

impl Action for Migrate {
    const COMMAND: &str = "vm migrate";
    const RIGHT: &str = VMS;
    type Output = Moved;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        if self.cancel {
            ask(admin, Command::Stay { vm: name.clone() }).await?;
        }
        let WholeVm { vm, hardware, .. } = admin.mon().vm(name).await?;
        let from = node_of(name, &vm)?;
        let moved = |vm: &Vm, took| {
            let Placed { name, state, node, .. } = placed(name, vm);
            Moved { name, state, node, from: from.to_string(), took_ms: text::millis(took) }
        };
        if self.cancel {
            return done(format!("VM {name} is on {from}."), moved(&vm, Duration::ZERO));
        }
        let to = destination(&admin.session, name, self.to.as_ref(), from).await?;
        if hardware.nets.iter().any(|net| matches!(net.link, Link::User { .. })) {
            progress::note(&format!(
                "connections through the user-mode network of VM {name} will be cut; a bridge keeps them"
            ));
        }
        let since = Instant::now();
        ask(admin, Command::Migrate { vm: name.clone(), to: to.clone() }).await?;
        if !admin.waits() {
            let (vm, there) = (name.clone(), to.clone());
            admin.wait_later(move |admin| Box::pin(async move { arrived(admin, &vm, &there).await }));
            return done(
                format!("VM {name} moves to {to}."),
                moved(&admin.mon().vm(name).await?.vm, Duration::ZERO),
            );
        }
        let (vm, took) = (until_it_has_moved(&admin.session, name, &to).await?, since.elapsed());
        done(
            format!("VM {name} has moved from {from} to {to} in {:.1} s.", took.as_secs_f64()),
            moved(&vm, took),
        )
    }
}

/// Waits for a migration that has begun.
pub(crate) async fn arrived(admin: &Admin, name: &VmName, to: &HostName) -> anyhow::Result<String> {
    until_it_has_moved(&admin.session, name, to).await.map(|_| format!("VM {name} has moved to {to}."))
}

/// Remove a VM that is stopped
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the VM
    name: VmName,
    /// Remove the images that were made or adopted for it and its snapshots, too: all of its data is lost
    #[arg(long)]
    disks: bool,
    /// With --disks: remove them even if another VM, a mirror or a protected snapshot needs them
    #[arg(long)]
    force: bool,
}

impl Remove {
    /// Finds one of the VM's images under its current name; `None` if it is gone.
    async fn find<'a>(
        admin: &'a Admin,
        mut name: ImageName,
        reference: &ImageId,
    ) -> anyhow::Result<Option<Target<'a>>> {
        if let Some(id) = &reference.id {
            let Some(now) = image::name_by_id(&admin.pool(&name.pool).await?, id).await? else {
                return Ok(None);
            };
            name.image = now;
        }
        match Target::find(admin, &name).await {
            Err(error) if matches!(error.downcast_ref(), Some(ImageError::NotFound { .. })) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Checks that an image can be removed. Returns its time in the trash.
    async fn removable(
        &self,
        admin: &Admin,
        target: &Target<'_>,
        own: &[Snapshot],
    ) -> anyhow::Result<Option<Duration>> {
        let name = &target.name;
        admin.require(POOLS, Some(&name.pool))?;
        let keep = image::trash_keeps(&target.pool).await?;
        let mut parts = or_gone(image::snapshots(&target.pool, &name.image).await)?;
        parts.retain(|part| !image::is_temporary(&part.name));
        let count =
            parts.iter().filter(|part| !own.iter().any(|it| it.has(&target.reference(), part))).count();
        if !self.force {
            target.check_removal(Some(&self.name)).await?;
            if let Some(client) = clients(&target.pool, &name.image).await?.first() {
                return Err(crate::error::in_use(format!(
                    "cannot remove image {name}: it is in use by {client}; stop that client first"
                )));
            }
        }
        if count > 0 && keep.is_none() {
            return Err(ImageError::HasSnapshots { image: name.to_string(), count }.into());
        }
        Ok(keep)
    }
}

impl Action for Remove {
    const COMMAND: &str = "vm rm";
    const RIGHT: &str = VMS;
    type Output = RemovedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let (WholeVm { vm, hardware, .. }, map) = (admin.mon().vm(name).await?, admin.mon().osd_map().await?);
        if vm.placement.occupies().is_some() {
            bail!(
                "VM {name} is {}; stop it first: `cairn vm shutdown {name}`",
                vm.placement.phase.in_words()
            );
        }
        let mut own = if self.disks {
            snapshots::with_uuid(admin.client().await?, &hardware).await?
        } else {
            Vec::new()
        };
        let has_twin = snapshots::has_twin(&hardware, &own).await?;
        if has_twin {
            own = snapshots::one_side(own, false).await?;
        }
        let (mut images, mut doomed, mut left) = (Vec::new(), Vec::new(), Vec::new());
        for reference in hardware.images().filter(|reference| map.pools.contains_key(&reference.pool)) {
            let image = ImageName::of(reference, &map);
            if !self.disks {
                // The OSDs need not answer for this.
                images.extend(is_named_after(&image.image, name).then(|| image.to_string()));
                left.push(image.to_string());
            } else if let Some(target) = Remove::find(admin, image, reference).await? {
                let owner = owner(&target.pool, &target.id).await?;
                if owner.map_or(is_named_after(&target.name.image, name), |owner| owner == hardware.uuid) {
                    images.push(target.name.to_string());
                    // All are checked first: without the VM, nothing would lead to the rest.
                    doomed.push((self.removable(admin, &target, &own).await?, target));
                } else if target.vms().iter().all(|user| user == name) {
                    left.push(target.name.to_string());
                }
            }
        }
        // Images take their snapshots to the trash.
        let (own, trashed): (Vec<_>, Vec<_>) = own
            .into_iter()
            .partition(|it| it.record.kind == Kind::Backup || doomed.iter().any(|(keep, _)| keep.is_none()));
        for snapshot in &own {
            if let Some(why) = snapshot.obstacle().await? {
                bail!("cannot remove VM {name} with its disks: {why}");
            }
        }
        crate::vm::unclaimed::spare(admin, hardware.images()).await;
        ask(admin, Command::Remove { vm: name.clone() }).await?;
        if let Ok(client) = admin.client().await {
            promotions::end(client, hardware.uuid).await;
        }
        if self.disks {
            let client = admin.client().await?;
            let forgotten = async {
                for snapshot in own {
                    snapshot.remove().await?;
                }
                if !has_twin {
                    return snapshots::forget(client, &hardware).await;
                }
                for snapshot in trashed {
                    snapshot.remove_record().await?;
                }
                Ok(())
            };
            forgotten
                .await
                .with_context(|| format!("VM {name} is removed, but not {}", images.join(", ")))?;
        }
        let mut text = format!("VM {name} is removed.");
        for (keep, target) in doomed {
            let in_part = || format!("VM {name} is removed, but not all of {}", images.join(", "));
            let until = target.remove(keep).await.with_context(in_part)?;
            text +=
                &format!(" {} is {}.", target.name, if until.is_some() { "in the trash" } else { "deleted" });
        }
        if let Some(first) = left.first() {
            let which = if self.disks { "Images that were only attached" } else { "Its images" };
            text += &format!(
                " {which} are left: {}. `cairn image rm {}` removes one.",
                left.join(", "),
                ShellWord(first)
            );
        }
        let former = if self.disks { unused_of(admin, hardware.uuid).await } else { Vec::new() };
        if !former.is_empty() {
            text += &format!(" Images that it had earlier are left: {}.", former.join(", "));
        }
        done(text, RemovedVm { removed: name.to_string(), images, images_removed: self.disks })
    }
}
