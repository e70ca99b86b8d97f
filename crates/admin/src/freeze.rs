//! Freezes the file systems of a guest for a snapshot. The VM's process thaws them by itself after about 20 s.

use crate::session::{Session, now_ms};
use crate::{progress, task};
use anyhow::Context;
use cairn_ha::{Halt, Phase, VmName};
use cairn_mon_api::load::guests;
use cairn_mon_api::{Request, TaskCommand, VmAction, Work};
use cairn_types::{HostName, Timestamp};
use std::time::Duration;

/// Longer than the VM's process waits for the guest.
const TIMEOUT: Duration = Duration::from_secs(95);
/// Time after a migration in which the reports of a guest may still lack its agent.
const FIRST_REPORT_MS: u64 = 30_000;

/// The result of [`freeze`].
#[must_use = "the guest cannot write until it is thawed"]
pub struct Frozen(Option<Hold>);

struct Hold {
    vm: VmName,
    node: HostName,
    id: u64,
    /// What the snapshot is for.
    command: String,
}

impl Hold {
    async fn ask(&self, session: &Session, action: VmAction) -> anyhow::Result<()> {
        let work = Work::ActOnVm { vm: self.vm.clone(), action };
        let task = task::create(session, &self.node, work, self.command.clone()).await?;
        let outcome = tokio::time::timeout(TIMEOUT, task::outcome(session, task)).await;
        if outcome.is_err() {
            session.mon.change(Request::Task(TaskCommand::Stop { task })).await?;
        }
        outcome.with_context(|| format!("{} does not answer", self.node))?.map(drop)
    }
}

/// Freezes a guest if it runs and has an agent. A failure is only noted: a crash-consistent snapshot is better than none.
pub async fn freeze(session: &Session, vm: &VmName, command: String) -> Frozen {
    Frozen(try_freeze(session, vm, command).await.inspect_err(|error| note(vm, error)).unwrap_or_default())
}

async fn try_freeze(session: &Session, vm: &VmName, command: String) -> anyhow::Result<Option<Hold>> {
    let whole = session.mon.vm(vm).await?;
    let placement = &whole.vm.placement;
    // After an election, every machine is silent for a moment.
    let runs = placement.phase == Phase::Started
        && matches!(placement.status.halt, None | Some(Halt::MachineSilent | Halt::WaitsForStorage));
    let Some(node) = placement.occupies().filter(|_| runs && whole.current().has_guest_agent) else {
        return Ok(None);
    };
    // Otherwise each scheduled snapshot of a guest without an agent would leave a failed task.
    let lacks_agent =
        guests(&session.mon.node_reports().await?).get(vm).is_some_and(|(_, guest)| guest.agent.is_none());
    if lacks_agent && Timestamp(now_ms()).since_ms(placement.since) > FIRST_REPORT_MS {
        return Ok(None);
    }
    let hold = Hold { vm: vm.clone(), node: node.clone(), id: cairn_net::random_u64(), command };
    match hold.ask(session, VmAction::Freeze(hold.id)).await {
        Err(_) if lacks_agent => Ok(None),
        asked => asked.map(|()| Some(hold)),
    }
}

fn note(vm: &VmName, error: &anyhow::Error) {
    progress::note(&format!("the snapshot of VM {vm} is only crash-consistent: {error:#}"));
}

impl Frozen {
    /// Returns whether the file systems were frozen all the time.
    pub async fn thaw(self, session: &Session) -> bool {
        let Some(hold) = self.0 else { return false };
        hold.ask(session, VmAction::Thaw(hold.id)).await.inspect_err(|error| note(&hold.vm, error)).is_ok()
    }
}
