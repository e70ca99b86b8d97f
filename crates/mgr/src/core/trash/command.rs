//! The commands of Ceph's module `rbd_support` that concern the trash.

use super::Schedule;
use cairn_wire::ErrorCode;
use serde_json::Value;

/// The error of a command.
pub type Refusal = (ErrorCode, String);

/// A pool with all its namespaces, or one of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Level {
    pub pool: String,
    /// Empty for the default namespace alone.
    pub namespace: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Adds a task for the image with this id.
    AddTask(Level, String),
    /// Shows all tasks, or the one with this id.
    ListTasks(Option<String>),
    /// Removes a task.
    CancelTask(String),
    AddSchedule(Level, Schedule),
    /// Removes a schedule, or all of a level.
    RemoveSchedule(Level, Option<Schedule>),
    /// Shows the schedules that concern a level, or all.
    ListSchedules(Option<Level>),
    /// Shows their next runs.
    ShowRuns(Option<Level>),
}

/// After these first words ceph-csi does a task itself.
pub fn unknown_command(advice: &str) -> Refusal {
    (ErrorCode::INVAL, format!("No handler found: this is cairn, {advice}"))
}

fn invalid(why: &str) -> Refusal {
    (ErrorCode::INVAL, why.to_owned())
}

impl Level {
    /// Reads `POOL`, `POOL/` or `POOL/NAMESPACE/`.
    fn parse(text: &str) -> Option<Level> {
        let text = Some(text.strip_suffix('/').unwrap_or(text)).filter(|text| !text.is_empty())?;
        let (pool, namespace) =
            text.split_once('/').map_or((text, None), |(pool, name)| (pool, Some(name.into())));
        Some(Level { pool: pool.into(), namespace })
    }
}

impl Command {
    /// Reads the JSON that a client has sent.
    pub fn parse(json: &str) -> Result<Command, Refusal> {
        let arguments: Value =
            serde_json::from_str(json).map_err(|_| unknown_command("use `cairn --help`"))?;
        let text = |name: &str| arguments[name].as_str().filter(|text| !text.is_empty());
        let need = |name: &str| text(name).ok_or_else(|| invalid(&format!("the command lacks its {name}")));
        let level = || text("level_spec").and_then(Level::parse);
        let pool = || level().ok_or_else(|| invalid("cairn keeps purge schedules in pools: add --pool"));
        let schedule = |interval| {
            Schedule::parse(interval, text("start_time")).ok_or_else(|| {
                invalid("give an interval such as 30m, 6h or 1d, and a start such as 14:00:00-05:00")
            })
        };
        Ok(match need("prefix")? {
            "rbd task add trash remove" => {
                let spec = need("image_id_spec")?;
                let (place, id) = spec.rsplit_once('/').unwrap_or(("rbd", spec));
                let (pool, namespace) = place.split_once('/').unwrap_or((place, ""));
                Command::AddTask(Level { pool: pool.into(), namespace: Some(namespace.into()) }, id.into())
            }
            "rbd task list" => Command::ListTasks(text("task_id").map(Into::into)),
            "rbd task cancel" => Command::CancelTask(need("task_id")?.into()),
            "rbd trash purge schedule add" => Command::AddSchedule(pool()?, schedule(need("interval")?)?),
            "rbd trash purge schedule remove" => {
                Command::RemoveSchedule(pool()?, text("interval").map(schedule).transpose()?)
            }
            "rbd trash purge schedule list" => Command::ListSchedules(level()),
            "rbd trash purge schedule status" => Command::ShowRuns(level()),
            "rbd task add flatten" => return Err(unknown_command("use `cairn image flatten`")),
            "rbd task add remove" => return Err(unknown_command("use `cairn image rm`")),
            words if words.starts_with("rbd mirror") => {
                return Err(unknown_command("use `cairn schedule add`"));
            }
            _ => return Err(unknown_command("use `cairn --help`")),
        })
    }
}
