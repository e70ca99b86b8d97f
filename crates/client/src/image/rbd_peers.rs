//! Tasks between this client and librbd. A native owner puts the outcome into its acknowledgement. librbd acknowledges
//! at once, and reports progress and outcome with notifications of their own.

use super::call::{Owner, call, run_even_full};
use super::notice::{AskId, Notice, Part, Task, decode_response, encode_response};
use super::{ImageError, Inner, Purpose, lock, snapshots};
use crate::io::{Ack, ObjectIo};
use cairn_wire::ErrorCode;
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;

/// Time without a report after which the owner and the image are checked: a report may be lost.
const SILENCE: Duration = Duration::from_secs(2);
/// Such times in a row after which the owner counts as stuck. librbd may wait 50 s for others to quiesce.
const SILENCES_MAX: u32 = 45;

/// The outcome of a task; `None` while it makes progress.
pub type Reports = watch::Receiver<Option<ErrorCode>>;

/// Tasks for whose reports this client waits.
#[derive(Debug, Default)]
pub struct Awaited(Mutex<BTreeMap<AskId, watch::Sender<Option<ErrorCode>>>>);

impl Awaited {
    /// Call this before the request: the outcome may come before the acknowledgement.
    pub fn expect(&self, id: AskId) -> Reports {
        let (sender, reports) = watch::channel(None);
        let mut all = self.0.lock();
        all.retain(|_, sender| !sender.is_closed());
        all.insert(id, sender);
        reports
    }

    pub fn report(&self, id: AskId, outcome: Option<ErrorCode>) {
        if let Some(sender) = self.0.lock().get(&id) {
            sender.send_modify(|known| *known = known.or(outcome));
        }
    }
}

/// Returns whether the sender waits for reports. Native clients send no handle.
pub fn is_from_librbd(task: &Task, [_, handle, _]: AskId) -> bool {
    handle != 0 && !matches!(task, Task::Quiesce | Task::Unquiesce)
}

impl<I: ObjectIo> Inner<I> {
    /// Carries out a task for librbd, if this client has the lock.
    pub async fn serve_librbd(self: &Arc<Self>, task: Task, id: AskId, ack: Ack) {
        let (true, Ok(subject)) = (self.lock.is_held(), self.subject()) else { return };
        let shrinks = matches!(task, Task::Grow { size } if size < self.size.load(Ordering::Acquire));
        if shrinks || self.purpose != Purpose::Use {
            // librbd then asks for the lock.
            return ack.reply(encode_response(ErrorCode::OPNOTSUPP.0));
        }
        ack.reply(encode_response(0));
        let code = self.work_for_librbd(task, id).await.unwrap_or_else(|error| error.code());
        {
            // librbd flags the map of a snapshot as invalid if it finds none.
            let _alone = self.alone.lock().await;
            self.settle_map_if_owner().await;
        }
        lock::tell(&subject, Notice::HeaderUpdate, lock::REQUEST_TIMEOUT).await;
        lock::tell(&subject, Notice::Complete(id, code), lock::REQUEST_TIMEOUT).await;
    }

    /// On RESTART, librbd looks for the owner again.
    async fn work_for_librbd(self: &Arc<Self>, task: Task, id: AskId) -> Result<ErrorCode, ImageError> {
        if task == Task::Flatten {
            while self.lock.is_held() {
                match self.perform(&task, id).await {
                    Ok(part) if part.done < part.total => {
                        lock::tell(&self.subject()?, Notice::Progress(id, part), Duration::ZERO).await;
                    }
                    Ok(_) | Err(ImageError::NotAClone { .. }) => return Ok(ErrorCode::OK),
                    Err(ImageError::Closed) => break,
                    Err(error) => return Err(error),
                }
            }
            return Ok(ErrorCode::RESTART);
        }
        let outcome = self.serve(task.clone(), id).await;
        let code = outcome.as_deref().and_then(decode_response).map_or(ErrorCode::RESTART, ErrorCode);
        let (Task::RemoveSnap { name }, ErrorCode::BUSY) = (task, code) else { return Ok(code) };
        // RBD moves a snapshot with clones to the trash. The OSD refuses a protected one.
        let snap = snapshots::find(&self.io, &self.name, &self.id, &name).await?;
        if !snap.is_in_trash() {
            let trash = call("rbd", "snapshot_trash_add", |out| _ = out.u64(snap.id.0));
            run_even_full(&self.io, &self.header, vec![trash]).await?;
        }
        Ok(ErrorCode::OK)
    }

    /// Waits for the end of a task that librbd has accepted. RESTART if it has lost the lock.
    pub async fn await_librbd(
        &self,
        task: &Task,
        owner: &Owner,
        was_done: bool,
        mut reports: Reports,
    ) -> Result<ErrorCode, ImageError> {
        let (subject, mut silences) = (self.subject()?, 0);
        while silences < SILENCES_MAX {
            if let Some(code) = *reports.borrow_and_update() {
                return Ok(code);
            }
            if let Either::Left((Ok(()), _)) =
                select(pin!(reports.changed()), pin!(self.io.sleep(SILENCE))).await
            {
                silences = 0;
                continue;
            }
            silences += 1;
            if !was_done && self.is_done(task).await? {
                return Ok(ErrorCode::OK);
            }
            if lock::owner(&subject).await?.0.as_ref() != Some(owner)
                || !lock::is_alive(&subject, owner).await?
            {
                return Ok(ErrorCode::RESTART);
            }
        }
        Err(ImageError::Unanswered { image: self.full_name(), client: owner.client })
    }

    /// Translates the code with which an RBD client has ended a task. `None` if this client has to do it.
    pub fn outcome_of(&self, task: &Task, code: ErrorCode) -> Option<Result<Part, ImageError>> {
        let image = self.full_name();
        Some(Err(match (task.clone(), code) {
            (_, ErrorCode::OK) => return Some(Ok(Part::default())),
            (_, ErrorCode::OPNOTSUPP | ErrorCode::RESTART) => return None,
            (Task::CreateSnap { name }, ErrorCode::EXIST) => ImageError::SnapExists { image, snap: name },
            (Task::RemoveSnap { name }, ErrorCode::NOENT) => ImageError::NoSnap { image, snap: name },
            (Task::RemoveSnap { name }, ErrorCode::BUSY) => ImageError::SnapProtected { image, snap: name },
            (Task::Flatten, ErrorCode::INVAL) => ImageError::NotAClone { image },
            _ => {
                let why = format!(
                    "the RBD client that uses image '{image}' refused the request: {code}; see its log"
                );
                ImageError::Refused { code, why }
            }
        }))
    }
}
