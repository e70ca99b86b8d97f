//! What all changes of a VM share: one request to the monitors, and the wait for its guest.

use super::lifecycle::{Placed, placed};
use crate::actions::prelude::*;
use crate::task;
use crate::vm::identity::{self, claims};
use crate::vm::{first_boot, unclaimed};
use cairn_ha::{NoPlace, Phase, Spec, VmName};
use cairn_mon_api::hardware::{Bus, Change, DiskKind, Hold};
use cairn_mon_api::{Hardware, VmAction, VmCommand, VmPatch, WholeVm, Work};
use cairn_mon_client::CallError;
use cairn_types::Level;
use cairn_wire::ErrorCode;

/// Attempts to change a VM that others change at the same time.
const ATTEMPTS: usize = 8;
/// Longest wait for a guest to get a change. It stays pending afterwards.
const LIVE_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

outputs! {
    /// A VM after a change, with the changes that its guest does not have yet. `warning` says what machines lack for it.
    ChangedVm { name: String, state: String, node: Option<String>, pending: Vec<String>, warning: Option<String> }
}

/// Changes a VM in one transaction. `change` is called again if another request has come between.
pub(crate) async fn edit<T>(
    admin: &Admin,
    name: &VmName,
    change: impl AsyncFn(&WholeVm, &mut Hardware, &mut Spec) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    edit_with(admin, name, false, change).await
}

/// Like [`edit`]. `force` accepts an address that another VM has, and a VM that has nothing to boot from.
pub(crate) async fn edit_with<T>(
    admin: &Admin,
    name: &VmName,
    force: bool,
    change: impl AsyncFn(&WholeVm, &mut Hardware, &mut Spec) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let level = admin.mon().osd_map().await?.levels.cluster;
    for _ in 0..ATTEMPTS {
        let whole = admin.mon().vm(name).await?;
        let before = (whole.hardware.clone(), whole.vm.spec.clone());
        let (mut hardware, mut spec) = before.clone();
        let result = change(&whole, &mut hardware, &mut spec).await?;
        check(&hardware, level)?;
        spare_root(name, &whole, &hardware)?;
        if !force && whole.vm.is_wanted() && can_boot(&whole.hardware) && !can_boot(&hardware) {
            bail!(
                "VM {name} would have nothing to boot from after a failover: stop it first, or use `cairn vm set` with --force"
            );
        }
        if can_boot(&whole.hardware) && !can_boot(&hardware) {
            progress::note(&format!("VM {name} has nothing to boot from after this change"));
        }
        identity::check(admin, name, &(&claims(&hardware) - &claims(&whole.hardware)), force).await?;
        first_boot::follow_change(&whole, &mut hardware);
        if changes_disks(&whole.hardware, &hardware) {
            spare_held(name, &whole.hardware)?;
        }
        unclaimed::spare(
            admin,
            whole.hardware.images().filter(|it| !hardware.images().any(|kept| kept.is_same(it))),
        )
        .await;
        let changed_to = hardware.clone();
        let command =
            VmCommand::Patch(Box::new(VmPatch { vm: name.clone(), before, after: (hardware, spec) }));
        match admin.change(Request::Vm(command)).await {
            Err(CallError::Refused { code: ErrorCode::AGAIN, .. }) => {}
            changed => {
                changed?;
                super::live_firewall::follow_edit(admin, name, &whole, &changed_to).await;
                return Ok(result);
            }
        }
    }
    bail!("VM {name} is being changed by other requests; retry")
}

fn can_boot(hardware: &Hardware) -> bool {
    hardware.kernel.is_some() || hardware.disks.iter().any(|disk| disk.kind != DiskKind::ReadOnly)
}

/// A container mounts its first virtio disk, and a failover applies pending changes without anybody watching.
fn spare_root(name: &VmName, whole: &WholeVm, after: &Hardware) -> anyhow::Result<()> {
    let root = |it: &Hardware| it.disk_slots().find(|(slot, _)| *slot == 0).map(|(_, disk)| disk.bus());
    let remedy = match root(after) {
        bus if !after.is_container || bus == root(&whole.hardware) => return Ok(()),
        Some(Bus::Sata | Bus::Scsi) => "it must use virtio",
        None if whole.vm.is_wanted() => "stop the container to replace it",
        _ => return Ok(()),
    };
    Err(invalid(format!("disk0 is the root file system of container {name}: {remedy}")))
}

fn changes_disks(before: &Hardware, after: &Hardware) -> bool {
    let moving = |it: &Hardware| it.disks.iter().filter(|disk| disk.moves_to.is_some()).count();
    let written = |it: &Hardware| it.written_images().cloned().collect::<std::collections::BTreeSet<_>>();
    written(before) != written(after) || moving(after) > moving(before)
}

/// The disks of a template must stay those that its clones share. Those of a mirror follow the other cluster.
pub(crate) fn spare_held(name: &VmName, hardware: &Hardware) -> anyhow::Result<()> {
    match hardware.hold {
        Some(Hold::Template) => {
            bail!(
                "VM {name} is a template, whose disks cannot change: run `cairn vm template {name} --undo` first"
            )
        }
        Some(Hold::Mirror) => bail!("VM {name} is a mirror: change its disks in the other cluster"),
        _ => Ok(()),
    }
}

pub(crate) fn check(hardware: &Hardware, level: Level) -> anyhow::Result<()> {
    hardware.check().map_err(invalid)?;
    if hardware.level() > level {
        bail!("this hardware needs cluster level {}: run `cairn upgrade finish` first", hardware.level());
    }
    Ok(())
}

/// Whether a failed [`edit`] has certainly changed nothing.
pub(crate) fn has_no_effect(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), None | Some(CallError::Refused { .. }))
}

/// Has the process of a running VM read its hardware now, and not only with its next round.
pub(crate) async fn notify(admin: &Admin, name: &VmName, whole: &WholeVm) -> anyhow::Result<()> {
    let placement = &whole.vm.placement;
    if let (Phase::Started, Some(node)) = (placement.phase, placement.occupies()) {
        let task = crate::actions::node::begin(
            admin,
            node,
            Work::ActOnVm { vm: name.clone(), action: VmAction::Reconfigure },
        )
        .await?;
        if let Ok(outcome) = tokio::time::timeout(LIVE_TIMEOUT, task::outcome(&admin.session, task)).await {
            outcome?;
        }
    }
    Ok(())
}

fn is_under_way(whole: &WholeVm) -> bool {
    let is_quick =
        |change: &Change| !matches!(change, Change::MoveDisk(..)) && whole.current().allows_live(change);
    whole.running.as_ref().is_some_and(|running| running.note.is_none())
        && whole.pending().iter().any(is_quick)
}

/// Says if no machine has what a VM needs. That is no reason to refuse a change: the machines may get it next.
pub(crate) async fn lack(admin: &Admin, name: &VmName, whole: &WholeVm) -> Option<String> {
    let why = admin.mon().vm_destination(name, None).await.ok()?.err()?;
    if super::wait::other_processor(&why).is_some() {
        return None;
    }
    let effect = if whole.vm.placement.occupies().is_some() { "cannot fail over" } else { "cannot start" };
    matches!(why, NoPlace::Bridge(_) | NoPlace::Feature(_) | NoPlace::Memory(_))
        .then(|| format!("It {effect} now: it {why}."))
}

/// Waits until the guest has what it can get while it runs, and adds the rest to `text`.
pub(crate) async fn outcome(
    admin: &Admin,
    name: &VmName,
    mut text: String,
) -> anyhow::Result<Done<ChangedVm>> {
    let (mut whole, until) = (admin.mon().vm(name).await?, Instant::now() + LIVE_TIMEOUT);
    let mut failure = None;
    if is_under_way(&whole) {
        failure = notify(admin, name, &whole).await.err().map(|error| format!("{error:#}"));
    }
    while admin.waits() && failure.is_none() && is_under_way(&whole) && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
        whole = admin.mon().vm(name).await?;
    }
    let changes = whole.pending();
    let pending: Vec<String> = changes.iter().map(ToString::to_string).collect();
    let is_running = whole.vm.placement.occupies().is_some();
    if !pending.is_empty() {
        let needs_start = is_running && !changes.iter().any(|change| whole.current().allows_live(change));
        let until = if needs_start { " until it is stopped and started again" } else { "" };
        text += &format!(" Pending{until}: {}.", pending.join("; "));
        let why = failure.or_else(|| Some(whole.running.as_ref()?.note.as_ref()?.to_string()));
        text.extend(why.map(|why| format!(" Cause: {why}.")));
    }
    let warning = lack(admin, name, &whole).await;
    text.extend(warning.iter().map(|warning| format!(" {warning}")));
    let Placed { name, state, node, .. } = placed(name, &whole.vm);
    done(text, ChangedVm { name, state, node, pending, warning })
}
