//! Open tasks that take machines away, and what has to wait for them.

use super::prelude::*;
use cairn_mon_api::{Task, TaskId, Work};
use cairn_types::HostName;

fn still_open(id: TaskId, task: &Task) -> String {
    format!(
        "task {id} on {} is still to {}: wait for it, or run `cairn task stop {id}`",
        task.node, task.work
    )
}

/// Names an open task that may take a machine off the network.
pub(super) async fn outage_under_way(admin: &Admin) -> anyhow::Result<Option<String>> {
    let tasks = admin.mon().tasks(None).await?;
    let found =
        tasks.iter().find(|(_, it)| it.is_open() && matches!(it.work, Work::Power(_) | Work::EditNetwork(_)));
    Ok(found.map(|(id, task)| still_open(*id, task)))
}

/// A reboot would undo a change of its machines' maintenance mode.
pub(super) async fn refuse_during_reboot(admin: &Admin, node: &HostName) -> anyhow::Result<()> {
    for (id, task) in admin.mon().tasks(None).await? {
        if task.is_open()
            && matches!(&task.work, Work::Power(job) if job.turns.iter().any(|turn| turn.node == *node))
        {
            bail!(still_open(id, &task));
        }
    }
    Ok(())
}
