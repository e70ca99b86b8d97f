//! Tasks and purge schedules. They are JSON in the omap of a namespace's trash, so each mgr finds them.

use bytes::Bytes;
use cairn_client::{ObjectIo, OpAnswer, OpError, Pool};
use cairn_mgr::core::trash::{Schedule, Task};
use cairn_wire::op::{OMAP_ENTRIES_MAX, OpFlags, OpKind, OpOutput};
use cairn_wire::{ErrorCode, Payload};
use serde::Serialize;
use serde::de::DeserializeOwned;

const TRASH: &str = "rbd_trash";
pub const TASKS: &str = "cairn.task.";
pub const NAMESPACE_SCHEDULES: &str = "cairn.purge.";
/// Those for all namespaces. They are in the default one.
pub const POOL_SCHEDULES: &str = "cairn.purge-pool.";
/// Most records of one kind that are read. Later tasks get their turn when earlier ones are done.
const RECORDS_MAX: usize = 65_536;

pub trait Record: Serialize + DeserializeOwned {
    fn name(&self) -> String;

    fn entry(&self, kind: &str) -> (Bytes, Bytes) {
        let value = serde_json::to_vec(self).expect("it has only texts and numbers");
        (format!("{kind}{}", self.name()).into(), value.into())
    }
}

impl Record for Task {
    fn name(&self) -> String {
        self.image.clone()
    }
}

impl Record for Schedule {
    fn name(&self) -> String {
        format!("{}.{}", self.minutes, self.start.unwrap_or(0))
    }
}

/// These records free space, so they are also written to a full pool.
async fn run<const N: usize>(io: &Pool, ops: [OpKind; N]) -> Result<OpAnswer, OpError> {
    io.operate(TRASH, ops.map(Into::into).into(), Payload::none(), OpFlags::FULL_TRY).await
}

/// Any writer of the namespace can store anything there, so what cannot be read is left out.
pub async fn read<T: Record>(io: &Pool, kind: &str) -> Result<Vec<T>, OpError> {
    let (mut all, mut after) = (Vec::new(), Bytes::new());
    while all.len() < RECORDS_MAX {
        let page = OpKind::OmapGetVals { after, prefix: kind.to_owned().into(), max: OMAP_ENTRIES_MAX };
        let answer = match run(io, [page]).await {
            Err(error) if error.is_not_found() => break,
            answer => answer?,
        };
        let Some(OpOutput::Entries { entries, more }) = answer.results.first().map(|result| &result.output)
        else {
            return Err(OpError::BadAnswer { object: TRASH.into() });
        };
        all.extend(entries.iter().map(|(_, value)| serde_json::from_slice(value).ok()));
        let Some((last, _)) = entries.last().filter(|_| *more) else { break };
        after = last.clone();
    }
    Ok(all.into_iter().flatten().collect())
}

pub async fn add(io: &Pool, kind: &str, record: &impl Record) -> Result<(), OpError> {
    let set = OpKind::OmapSet { entries: vec![record.entry(kind)].into() };
    run(io, [OpKind::Create { exclusive: false }, set]).await.map(drop)
}

/// Changes or removes a record. Returns `false` if it has changed since it was read.
pub async fn replace<T: Record>(io: &Pool, kind: &str, old: &T, new: Option<&T>) -> Result<bool, OpError> {
    let (key, value) = old.entry(kind);
    let change = match new {
        Some(new) => OpKind::OmapSet { entries: vec![new.entry(kind)].into() },
        None => OpKind::OmapRemove { keys: vec![key.clone()].into() },
    };
    match run(io, [OpKind::OmapCompare { key, value }, change]).await {
        Err(error) if matches!(error.code(), Some(ErrorCode::CANCELED | ErrorCode::NOENT)) => Ok(false),
        done => done.map(|_| true),
    }
}

pub async fn task_of(io: &Pool, image: &str) -> Result<Option<Task>, OpError> {
    Ok(read::<Task>(io, &format!("{TASKS}{image}")).await?.into_iter().find(|task| task.image == image))
}

/// The schedules that hold for a namespace: its own, or else those of its pool.
pub async fn schedules_for(io: &Pool) -> Result<Vec<Schedule>, OpError> {
    match read(io, NAMESPACE_SCHEDULES).await? {
        own if own.is_empty() => read(&io.in_namespace("")?, POOL_SCHEDULES).await,
        own => Ok(own),
    }
}
