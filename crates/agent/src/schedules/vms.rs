//! The scheduled runs of whole VMs. Each has its own thread and session, so a NAS that hangs stops nothing else.

use anyhow::Context as _;
use cairn_admin::session::block_on;
use cairn_admin::vm::scheduled::{self, Pruned};
use cairn_admin::{Admin, Caller, sentence};
use cairn_client::ClientOptions;
use cairn_mgr::core::schedules::{Event, VmRun, surplus};
use cairn_mon_api::vm_schedules::VmScheduleCommand;
use cairn_mon_client::MonClient;
use tokio::sync::oneshot;

/// As much as a command's thread has.
const STACK_BYTES: usize = 8 << 20;

pub async fn carry_out(mon: MonClient, options: ClientOptions, run: VmRun) -> Event {
    let (job, turn) = (run.job.clone(), run.turn);
    let outcome = on_thread(mon.clone(), options, run).await;
    let (is_done, failure) = (outcome.is_ok(), outcome.flatten().err().as_ref().map(sentence));
    if let Some(why) = &failure {
        tracing::warn!(of = job.subject(), target = job.backup, "a schedule fails: {why}");
    }
    if let Err(error) =
        mon.change(VmScheduleCommand::Record(job.clone(), is_done.then_some(turn), failure).into()).await
    {
        // The schedule may have ended meanwhile.
        tracing::info!(vm = %job.vm, "cannot record the result of a schedule: {error}");
    }
    Event::VmEnded(job, is_done)
}

async fn on_thread(
    mon: MonClient,
    options: ClientOptions,
    VmRun { job, plan, turn }: VmRun,
) -> anyhow::Result<Pruned> {
    let (sender, ended) = oneshot::channel();
    let work = move || {
        let outcome = block_on(async {
            // Rights were checked when the schedule was added.
            let caller =
                Caller { name: "schedule".to_owned(), grants: Vec::new(), is_user: false, waits: true };
            let admin = Admin::remote(mon, options, caller);
            scheduled::run(&admin, &job, &plan, turn.at, &|times| surplus(times, &plan.keep, turn.at)).await
        });
        drop(sender.send(outcome));
    };
    let thread = std::thread::Builder::new().name("vm-schedule".to_owned()).stack_size(STACK_BYTES);
    thread.spawn(work).context("cannot start a thread")?;
    ended.await.context("the run has crashed; see the mgr's log")?
}
