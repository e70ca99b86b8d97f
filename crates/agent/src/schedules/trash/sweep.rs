//! One pass through the trash of a pool.

use super::records::{self, TASKS};
use anyhow::bail;
use cairn_admin::dependants::check_deletion;
use cairn_client::image::{self, ImageError, InTrash};
use cairn_client::{ObjectIo, Pool};
use cairn_mgr::core::trash::{Task, Verdict, judge};
use cairn_wire::rbd::Trashed;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time after which a task is tried again. Its clones may be flattened, or be in another pool.
pub const RETRY: Duration = Duration::from_secs(30);

/// Since when entries have been seen as being deleted, by namespace and id.
pub type Marked = BTreeMap<(String, String), Instant>;

/// The result of a pass.
pub struct Sweep {
    /// Time until the next pass.
    pub pause: Duration,
    pub marked: Marked,
}

impl Sweep {
    pub fn again_within(&mut self, time: Duration) {
        self.pause = self.pause.min(time);
    }

    pub async fn namespace(&mut self, io: &Pool, before: &Marked) -> anyhow::Result<()> {
        // Tasks come first, so that one without an entry is done, and not new.
        let tasks = records::read::<Task>(io, TASKS).await?.into_iter();
        let mut tasks: BTreeMap<_, _> =
            tasks.map(|task| ((task.image.clone(), task.removed), task)).collect();
        let (schedules, now) = (records::schedules_for(io).await?, cairn_net::clock::now().wall);
        for schedule in &schedules {
            self.again_within(Duration::from_millis(schedule.next_after(now).since_ms(now)));
        }
        for entry in image::trash(io).await? {
            let key = (io.namespace().to_owned(), entry.id.clone());
            let task = tasks.remove(&(entry.id.clone(), entry.image.removed));
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            let is_marked = entry.image.state == Trashed::IS_DELETED;
            if task.is_some() || is_marked {
                self.again_within(RETRY);
            }
            match judge(&entry.image, task.is_some(), &schedules, since.elapsed(), now) {
                Verdict::Keep => {}
                Verdict::Wait(time) => {
                    self.again_within(time);
                    self.marked.extend(is_marked.then_some((key, since)));
                    let why = if is_marked {
                        "its deletion was begun elsewhere, and goes on here after two minutes".to_owned()
                    } else {
                        format!("it is kept until {}", entry.image.kept_until)
                    };
                    if let Some(task) = task {
                        explain(io, task, why).await?;
                    }
                }
                verdict => self.attempt(io, &entry, verdict, task).await?,
            }
        }
        for done in tasks.values() {
            records::replace(io, TASKS, done, None).await?;
        }
        Ok(())
    }

    async fn attempt(
        &mut self,
        io: &Pool,
        entry: &InTrash,
        verdict: Verdict,
        task: Option<Task>,
    ) -> anyhow::Result<()> {
        // Earlier deletions may have taken long, and the order may have been withdrawn since.
        let is_ordered = match &task {
            Some(_) => records::task_of(io, &entry.id).await? == task,
            None => verdict == Verdict::Delete || !records::schedules_for(io).await?.is_empty(),
        };
        if !is_ordered {
            return Ok(());
        }
        let image = format!("{}/{}", io.pool_name(), entry.image.name);
        let Err(error) = delete(io, entry, verdict).await else {
            tracing::info!(image, "deleted from the trash");
            // Its parent may have waited for it.
            self.again_within(Duration::ZERO);
            return Ok(());
        };
        match task {
            Some(task) => explain(io, task, error.to_string()).await?,
            None if verdict == Verdict::Purge => tracing::debug!(image, %error, "stays in the trash"),
            None => tracing::info!(image, %error, "stays in the trash"),
        }
        Ok(())
    }
}

/// Has `rbd task list` say why a task waits.
async fn explain(io: &Pool, task: Task, why: String) -> anyhow::Result<()> {
    let new = Task { failure: Some(why), ..task.clone() };
    if new != task {
        records::replace(io, TASKS, &task, Some(&new)).await?;
    }
    Ok(())
}

async fn delete(io: &Pool, entry: &InTrash, verdict: Verdict) -> anyhow::Result<()> {
    let snaps = match entry.snapshots(io).await {
        Err(ImageError::Op(error)) if error.is_not_found() => Vec::new(),
        snaps => snaps?,
    };
    for snap in &snaps {
        if verdict == Verdict::Purge && snap.is_users() {
            bail!("it has the snapshot '{}': `cairn image trash rm` deletes both", snap.name);
        } else if entry.is_cloned(io, snap).await? {
            bail!("it has clones");
        }
    }
    check_deletion(io, entry).await?;
    Ok(entry.delete(io, |_, _| {}).await?)
}
