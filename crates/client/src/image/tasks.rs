//! Work that only the owner of the lock does. Other clients ask the owner, so that a running VM gets its
//! snapshots without interruption.

use super::call;
use super::catalog::{check_size, delete};
use super::lock::{self, Subject};
use super::names::{FEATURE_EXCLUSIVE_LOCK, HEADER_PREFIX, left_snap_key, origin_key, snap_map_object};
use super::notice::{AskId, Notice, Part, Task, decode_outcome, decode_response, encode_outcome};
use super::{Image, ImageError, Inner, Purpose, shape_of, snapshots};
use crate::io::{ObjectIo, OpError};
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::ErrorCode;
use cairn_wire::op::OpKind;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for the owner to do what it was asked for. OSDs do not wait longer for acknowledgements.
const TASK_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for an owner to renew a watch that has ended. With the 5 s for which a watch outlives its connection, it is 30 s.
const RETURN_TIMEOUT: Duration = Duration::from_secs(25);
const RETURN_POLL: Duration = Duration::from_secs(1);
/// Longest time for which the ends of writes are held back.
const QUIESCED_MAX: Duration = Duration::from_secs(5);
/// Attempts to find out who has the lock, if it changes hands.
const ATTEMPTS: usize = 5;
/// Outcomes that an owner keeps, in case a notification is repeated.
const OUTCOMES_MAX: usize = 64;

impl<I: ObjectIo> Image<I> {
    /// Carries out a task, or lets the owner of the lock do it.
    pub(super) async fn carry_out(&self, task: &Task) -> Result<Part, ImageError> {
        self.carry_out_as(task, self.next_ask()).await
    }

    pub(super) async fn grow_by_owner(&self, size: u64) -> Result<(), ImageError> {
        let inner = &*self.inner;
        match self.carry_out(&Task::Grow { size }).await {
            // The owner ignores the request, and keeps the lock.
            Err(ImageError::InUse { client, addr, .. }) => {
                return Err(ImageError::CannotGrow { image: inner.full_name(), client, addr });
            }
            grown => grown?,
        };
        lock::tell(&inner.subject()?, Notice::HeaderUpdate, lock::REQUEST_TIMEOUT).await;
        inner.refresh().await
    }

    /// Takes the lock unless it has a living owner. That can take longer than writes are ever held back.
    pub(super) async fn ensure_owner(&self) -> Result<(), ImageError> {
        let inner = &self.inner;
        inner.writable()?;
        inner.usable()?;
        if inner.lock.is_held() || living_owner(&inner.subject()?, &Task::Quiesce).await?.is_some() {
            return Ok(());
        }
        match inner.held().await {
            Ok(_) | Err(ImageError::InUse { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns an id for a task, which no other one has.
    pub(super) fn next_ask(&self) -> AskId {
        [self.inner.io.client_id(), 0, self.inner.io.next_number()]
    }

    pub(super) async fn carry_out_as(&self, task: &Task, id: AskId) -> Result<Part, ImageError> {
        let inner = &self.inner;
        inner.writable()?;
        inner.check_task(task)?;
        let mut attempt = 1;
        // Whether the task was done before the first owner was asked that did not answer.
        let mut was_done = None;
        loop {
            let outcome = match inner.ask_owner(task, id).await? {
                Asked::Answered(outcome) => outcome,
                Asked::InVain { was_done: before } => {
                    was_done.get_or_insert(before);
                    inner.perform(task, id).await
                }
                Asked::Nobody => inner.perform(task, id).await,
            };
            match outcome {
                // Another client has got the lock in the meantime, and keeps it.
                Err(ImageError::InUse { .. }) if attempt < ATTEMPTS => attempt += 1,
                // The owner did the task, and died before it could say so.
                Err(_) if was_done == Some(false) && matches!(inner.is_done(task).await, Ok(true)) => {
                    return Ok(Part::default());
                }
                outcome => return outcome,
            }
        }
    }
}

/// Returns the owner of the lock unless it is dead. A snapshot is not worth a client, so it gives an owner without a
/// watch the time to return: a faulty network can end a connection just as the end of a process does.
async fn living_owner<I: ObjectIo>(
    subject: &Subject<'_, I>,
    task: &Task,
) -> Result<Option<call::Owner>, ImageError> {
    let is_housekeeping = matches!(task, Task::CreateSnap { .. } | Task::RemoveSnap { .. } | Task::Quiesce);
    let mut waited = Duration::ZERO;
    while let (Some(owner), _) = lock::owner(subject).await? {
        if lock::is_alive(subject, &owner).await? {
            return Ok(Some(owner));
        }
        let would_be_fenced = owner.client != subject.io.client_id()
            && owner.cookie.starts_with(super::names::LOCK_COOKIE_PREFIX);
        if !is_housekeeping || !would_be_fenced || waited >= RETURN_TIMEOUT {
            break;
        }
        subject.io.sleep(RETURN_POLL).await;
        waited += RETURN_POLL;
    }
    Ok(None)
}

/// What came of asking the owner of the lock.
enum Asked {
    /// There is no other owner who does tasks for others.
    Nobody,
    /// The owner did not answer, and no longer has the lock.
    InVain {
        /// Whether the task was done before.
        was_done: bool,
    },
    Answered(Result<Part, ImageError>),
}

impl<I: ObjectIo> Inner<I> {
    /// Carries out a task for another client, once for each id: OSDs may repeat a notification. Returns the
    /// encoded outcome, or `None` if another client has the lock.
    pub async fn serve(self: &Arc<Self>, task: Task, id: AskId) -> Option<Bytes> {
        let mut served = self.served.lock().await;
        if let Some((.., outcome)) = served.iter().find(|(known, of, _)| *known == id && *of == task) {
            return Some(outcome.clone());
        }
        // A rollback or removal relies on the size that it has read.
        if !self.lock.is_held() || matches!(task, Task::Grow { .. }) && self.purpose != Purpose::Use {
            return None;
        }
        let outcome = match self.perform(&task, id).await {
            // It has released the lock meanwhile.
            Err(ImageError::Closed) => return None,
            outcome => encode_outcome(&outcome),
        };
        if served.len() == OUTCOMES_MAX {
            served.pop_front();
        }
        served.push_back((id, task, outcome.clone()));
        Some(outcome)
    }

    fn check_task(&self, task: &Task) -> Result<(), ImageError> {
        if matches!(task, Task::RemoveSnap { .. } | Task::Unquiesce) { Ok(()) } else { self.usable() }
    }

    /// Returns whether the image already is as a task would leave it.
    pub async fn is_done(&self, task: &Task) -> Result<bool, ImageError> {
        let (snap, is_wanted) = match task {
            Task::CreateSnap { name } => (name, true),
            Task::RemoveSnap { name } => (name, false),
            Task::Flatten => {
                let parent = shape_of(&self.io, &self.name, &self.id).await?.parent;
                return Ok(parent.is_none_or(|parent| parent.overlap.is_none()));
            }
            Task::Grow { size } => return Ok(shape_of(&self.io, &self.name, &self.id).await?.size == *size),
            Task::Quiesce | Task::Unquiesce => return Ok(false),
        };
        match snapshots::find(&self.io, &self.name, &self.id, snap).await {
            Ok(_) => Ok(is_wanted),
            Err(ImageError::NoSnap { .. }) => Ok(!is_wanted),
            Err(error) => Err(error),
        }
    }

    /// Carries out a task under the lock, one at a time.
    pub async fn perform(self: &Arc<Self>, task: &Task, id: AskId) -> Result<Part, ImageError> {
        let _alone = self.alone.lock().await;
        let _held = self.held().await?;
        self.check_task(task)?;
        if *task != Task::Unquiesce {
            self.settle_map().await;
        }
        match task {
            Task::CreateSnap { name } => {
                self.create_snap(name).await?;
                self.settle_map_soon();
                Ok(Part::default())
            }
            Task::RemoveSnap { name } => self.remove_snap(name).await.map(|()| Part::default()),
            Task::Flatten => self.flatten_next().await,
            Task::Grow { size } => self.grow(*size).await.map(|()| Part::default()),
            Task::Quiesce => {
                self.writes.quiesce(id);
                // Whoever has asked for it may be dead.
                let (image, io) = (Arc::downgrade(self), self.io.clone());
                self.io.spawn(async move {
                    io.sleep(QUIESCED_MAX).await;
                    if let Some(image) = image.upgrade() {
                        image.writes.unquiesce(id);
                    }
                });
                Ok(Part::default())
            }
            Task::Unquiesce if self.writes.unquiesce(id) => Ok(Part::default()),
            Task::Unquiesce => Err(ImageError::NotOneMoment),
        }
    }

    /// The caller has the lock.
    async fn grow(&self, size: u64) -> Result<(), ImageError> {
        check_size(size, self.layout)?;
        if size < shape_of(&self.io, &self.name, &self.id).await?.size {
            return Err(ImageError::WouldShrink { name: self.name.clone(), size });
        }
        self.fit_map(size).await?;
        call::run_even_full(&self.io, &self.header, vec![call::set_size(size)]).await?;
        self.refresh().await
    }

    /// Asks the owner of the lock for a task, if that is another client.
    async fn ask_owner(&self, task: &Task, id: AskId) -> Result<Asked, ImageError> {
        if self.lock.is_held() {
            return Ok(Asked::Nobody);
        }
        let subject: Subject<'_, I> = self.subject()?;
        let Some(owner) = living_owner(&subject, task).await? else { return Ok(Asked::Nobody) };
        let was_done = self.is_done(task).await?;
        // librbd would move it to the trash.
        if let Task::RemoveSnap { name } = task
            && self.is_shared()
            && !was_done
        {
            self.removable(name).await?;
        }
        let reports = self.awaited.expect(id);
        let request = Notice::Ask(task.clone(), id).encode(self.io.client_id());
        let notified = self.io.notify(&self.header, request, TASK_TIMEOUT).await?;
        let mut answers = notified.acknowledged.iter().filter(|answer| answer.client == owner.client);
        if let Some(outcome) = answers.clone().find_map(|answer| decode_outcome(&answer.reply)) {
            return Ok(Asked::Answered(outcome));
        }
        if let Some(mut code) = answers.find_map(|answer| decode_response(&answer.reply)).map(ErrorCode) {
            if matches!(task, Task::Quiesce | Task::Unquiesce) {
                // librbd only tells its application, and goes on writing. So this client takes the lock.
                lock::tell(&subject, Notice::Ask(Task::Unquiesce, id), lock::REQUEST_TIMEOUT).await;
                return Ok(Asked::Nobody);
            }
            if code == ErrorCode::OK {
                code = self.await_librbd(task, &owner, was_done, reports).await?;
            }
            return Ok(self.outcome_of(task, code).map_or(Asked::InVain { was_done }, Asked::Answered));
        }
        let is_owners = |(client, _): &(u64, u64)| *client == owner.client;
        if notified.missed.iter().any(is_owners) && lock::is_alive(&subject, &owner).await? {
            return Err(ImageError::Unanswered { image: self.full_name(), client: owner.client });
        }
        // The caller takes the lock next.
        living_owner(&subject, task).await?;
        Ok(Asked::InVain { was_done })
    }

    /// Tells other clients that the header has changed. Waits for them only if they may write without the lock.
    pub async fn tell_of_change(&self) {
        if let Ok(subject) = self.subject() {
            let timeout =
                if self.has_feature(FEATURE_EXCLUSIVE_LOCK) { Duration::ZERO } else { lock::REQUEST_TIMEOUT };
            lock::tell(&subject, Notice::HeaderUpdate, timeout).await;
        }
    }

    /// As [`give_back`], for this image.
    pub async fn give_back(&self, snaps: &[SnapId]) {
        give_back(&self.io, &self.data, &self.header, snaps).await;
    }
}

/// Gives numbers of snapshots back to the pool of the data, which then deletes what objects were preserved only for them.
/// What fails is repeated by the next owner of the lock.
pub async fn give_back<I: ObjectIo>(io: &I, data: &I, header: &str, snaps: &[SnapId]) {
    for snap in snaps {
        if let Err(error) = give_back_one(io, data, header, *snap).await {
            tracing::warn!(header, snap = snap.0, %error, "cannot free the space of a snapshot yet");
        }
    }
}

async fn give_back_one<I: ObjectIo>(io: &I, data: &I, header: &str, snap: SnapId) -> Result<(), OpError> {
    data.remove_snap(snap).await?;
    if let Some(id) = header.strip_prefix(HEADER_PREFIX) {
        delete(io, &snap_map_object(id, snap)).await?;
    }
    let forget = OpKind::OmapRemove { keys: vec![left_snap_key(snap), origin_key(snap)].into() };
    call::run_even_full(io, header, vec![forget.into()]).await.map(drop)
}

/// Gives all numbers that a header still has back to the pool, before the header is deleted.
pub async fn give_back_all<I: ObjectIo>(
    io: &I,
    data: &I,
    name: &str,
    header: &str,
) -> Result<(), ImageError> {
    loop {
        let answer = call::run(io, header, vec![call::left_snaps()]).await?;
        let left = call::well_formed(call::read_left_snaps(&answer, 0), name, "list of snapshots", header)?;
        if left.is_empty() {
            return Ok(());
        }
        for snap in left {
            give_back_one(io, data, header, snap).await?;
        }
    }
}
