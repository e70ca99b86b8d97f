//! Carries out the commands of Ceph's clients about tasks and purge schedules, within the rights of each.

use super::records::{self, NAMESPACE_SCHEDULES, POOL_SCHEDULES, Record, TASKS};
use cairn_admin::session::OPERATION_TIMEOUT;
use cairn_ceph::namespaces::{access, widest_access};
use cairn_client::{Client, ObjectIo, Pool, image};
use cairn_mgr::core::trash::{Command, Level, Refusal, Schedule, Task, is_purgeable};
use cairn_types::{Fsid, OsdMap, PoolAccess, PoolId, Rights};
use cairn_wire::ErrorCode;
use serde_json::{Map, Value, json};

const SCHEDULES_MAX: usize = 64;

pub fn failed(error: impl std::fmt::Display) -> Refusal {
    (ErrorCode::IO, error.to_string())
}

fn missing(what: &str, name: &str) -> Refusal {
    (ErrorCode::NOENT, format!("{what} '{}' does not exist", String::from_iter(name.escape_debug().take(64))))
}

/// Returns the output, and the pool whose trash has new work.
pub async fn run(
    client: &Client,
    caller: &cairn_ceph::Client,
    command: Command,
) -> Result<(String, Option<PoolId>), Refusal> {
    let map = client.refresh().await.map_err(failed)?;
    let revoked = || (ErrorCode::ACCES, format!("the key of {} is revoked", caller.name));
    let view = View { client, map: &map, rights: map.rights(&caller.name, &caller.key).ok_or_else(revoked)? };
    let (output, changed) = match command {
        Command::AddTask(level, image) => {
            let io = view.writable(&level).await?;
            (document(&io, &add_task(&io, image).await?), Some(io.id()))
        }
        Command::ListTasks(None) => {
            (view.tasks(PoolAccess::Read).await?.iter().map(|(io, task)| document(io, task)).collect(), None)
        }
        Command::ListTasks(Some(id)) => {
            let (io, task) = view.task(&id, PoolAccess::Read).await?;
            (document(&io, &task), None)
        }
        Command::CancelTask(id) => {
            let (io, task) = view.task(&id, PoolAccess::Write).await?;
            if !records::replace(&io, TASKS, &task, None).await.map_err(failed)? {
                return Err((ErrorCode::AGAIN, "the task has just changed: try again".to_owned()));
            }
            (Value::Null, None)
        }
        Command::AddSchedule(level, schedule) => {
            let (io, kind) = (view.writable(&level).await?, kind_of(&level));
            if records::read::<Schedule>(&io, kind).await.map_err(failed)?.len() >= SCHEDULES_MAX {
                return Err((
                    ErrorCode::RANGE,
                    format!("there are {SCHEDULES_MAX} schedules: remove one first"),
                ));
            }
            records::add(&io, kind, &Schedule { added: cairn_net::clock::now().wall, ..schedule })
                .await
                .map_err(failed)?;
            (Value::Null, Some(io.id()))
        }
        Command::RemoveSchedule(level, which) => {
            let (io, kind) = (view.writable(&level).await?, kind_of(&level));
            let mut meant: Vec<Schedule> = records::read(&io, kind).await.map_err(failed)?;
            meant.retain(|known| which.is_none_or(|which| which.name() == known.name()));
            if meant.is_empty() && which.is_some() {
                return Err((ErrorCode::NOENT, "no schedule has this interval and start time".to_owned()));
            }
            for schedule in &meant {
                records::replace(&io, kind, schedule, None).await.map_err(failed)?;
            }
            (Value::Null, Some(io.id()))
        }
        Command::ListSchedules(level) => (view.schedules(level.as_ref()).await?, None),
        Command::ShowRuns(level) => (view.runs(level.as_ref()).await?, None),
    };
    Ok((if output.is_null() { String::new() } else { output.to_string() }, changed))
}

fn kind_of(level: &Level) -> &'static str {
    if level.namespace.is_some() { NAMESPACE_SCHEDULES } else { POOL_SCHEDULES }
}

fn pool_name(io: &Pool) -> &str {
    io.pool_name().split_once('/').map_or(io.pool_name(), |(pool, _)| pool)
}

fn document(io: &Pool, Task { id, image, removed, failure }: &Task) -> Value {
    let mut json = json!({
        "sequence": removed.0, "id": id, "message": format!("Removing image {}/{image} from trash", io.pool_name()),
        "refs": {
            "action": "trash remove", "pool_name": pool_name(io), "pool_namespace": io.namespace(), "image_id": image,
        },
    });
    failure.iter().for_each(|why| json["retry_message"] = why.as_str().into());
    json
}

async fn add_task(io: &Pool, image: String) -> Result<Task, Refusal> {
    let entry = image::trash(io).await.map_err(failed)?.into_iter().find(|entry| entry.id == image);
    let entry = entry.ok_or_else(|| missing("in the trash, the image id", &image))?.image;
    if !is_purgeable(&entry) {
        return Err((ErrorCode::BUSY, format!("image {image} is being migrated or removed")));
    }
    match records::task_of(io, &image).await.map_err(failed)? {
        Some(known) if known.removed == entry.removed => Ok(known),
        _ => {
            let id = Fsid(cairn_net::random_bytes()).to_string();
            let task = Task { id, image, removed: entry.removed, failure: None };
            records::add(io, TASKS, &task).await.map_err(failed).map(|()| task)
        }
    }
}

/// The cluster as far as the caller may see it.
struct View<'a> {
    client: &'a Client,
    map: &'a OsdMap,
    rights: &'a Rights,
}

impl View<'_> {
    fn pool(&self, level: &Level) -> Result<PoolId, Refusal> {
        self.map.pool_by_name(&level.pool).map(|(id, _)| id).ok_or_else(|| missing("pool", &level.pool))
    }

    /// The namespaces of a level, or of all pools, to which the caller has this access.
    async fn namespaces(&self, level: Option<&Level>, wanted: PoolAccess) -> Result<Vec<Pool>, Refusal> {
        let (only, mut all) = (level.map(|level| self.pool(level)).transpose()?, Vec::new());
        let pools = self.map.pools.keys().copied().filter(|id| only.is_none_or(|only| only == *id));
        for id in Vec::from_iter(pools.filter(|id| widest_access(self.rights, *id) >= Some(wanted))) {
            let pool = self.client.pool_with_id(id).await.map_err(failed)?.with_timeout(OPERATION_TIMEOUT);
            all.extend(image::namespaces(&pool).await.map_err(failed)?);
        }
        let name = level.and_then(|level| level.namespace.as_deref());
        all.retain(|io| {
            name.is_none_or(|name| name == io.namespace())
                && access(self.rights, io.id(), io.namespace()) >= Some(wanted)
        });
        Ok(all)
    }

    /// The namespace with the records of a level. Only a right on the whole pool covers the default one.
    async fn writable(&self, level: &Level) -> Result<Pool, Refusal> {
        let name = level.namespace.as_deref().unwrap_or_default();
        if access(self.rights, self.pool(level)?, name) != Some(PoolAccess::Write) {
            return Err((ErrorCode::ACCES, "this key may not write there: see `cairn auth ls`".to_owned()));
        }
        self.namespaces(Some(level), PoolAccess::Write)
            .await?
            .into_iter()
            .next()
            .ok_or_else(|| missing("namespace", name))
    }

    async fn tasks(&self, wanted: PoolAccess) -> Result<Vec<(Pool, Task)>, Refusal> {
        let mut all = Vec::new();
        for io in self.namespaces(None, wanted).await? {
            all.extend(
                records::read(&io, TASKS).await.map_err(failed)?.into_iter().map(|task| (io.clone(), task)),
            );
        }
        Ok(all)
    }

    async fn task(&self, id: &str, wanted: PoolAccess) -> Result<(Pool, Task), Refusal> {
        self.tasks(wanted)
            .await?
            .into_iter()
            .find(|(_, task)| task.id == id)
            .ok_or_else(|| missing("task", id))
    }

    async fn schedules(&self, level: Option<&Level>) -> Result<Value, Refusal> {
        let (mut all, mut last_pool) = (Map::new(), None);
        for io in self.namespaces(level, PoolAccess::Read).await? {
            let mut levels = vec![(io.clone(), NAMESPACE_SCHEDULES, format!("/{}", io.namespace()))];
            if last_pool.replace(io.id()) != Some(io.id()) {
                levels.push((io.in_namespace("").map_err(failed)?, POOL_SCHEDULES, String::new()));
            }
            for (io, kind, suffix) in levels {
                let found = records::read(&io, kind).await.map_err(failed)?;
                if !found.is_empty() {
                    let (name, each) =
                        (format!("{}{suffix}/", pool_name(&io)), found.iter().map(Schedule::document));
                    all.insert(
                        format!("{}{suffix}", io.id()),
                        json!({ "name": name, "schedule": Vec::from_iter(each) }),
                    );
                }
            }
        }
        Ok(all.into())
    }

    async fn runs(&self, level: Option<&Level>) -> Result<Value, Refusal> {
        let (now, mut all) = (cairn_net::clock::now().wall, Vec::new());
        for io in self.namespaces(level, PoolAccess::Read).await? {
            let schedules = records::schedules_for(&io).await.map_err(failed)?;
            all.extend(schedules.iter().map(|schedule| schedule.next_after(now)).min().map(|time| {
                json!({
                    "pool_id": io.id().to_string(), "pool_name": pool_name(&io), "namespace": io.namespace(),
                    "schedule_time": time.to_string().replace('T', " ").trim_end_matches(".000Z"),
                })
            }));
        }
        Ok(json!({ "scheduled": all }))
    }
}
