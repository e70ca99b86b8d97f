//! The exclusive lock of an image. It is acquired before the first write. On request it is released or kept,
//! depending on the policy. The lock of a dead owner is broken only after that owner has been fenced.
//!
//! The lock is compatible with RBD: attribute `lock.rbd_lock` of the header, with a cookie made of `auto` and
//! the cookie of the owner's watch. An owner is considered alive as long as its watch on the header exists.

use super::call::{self, Owner};
use super::error::ImageError;
use super::lease::Lease;
use super::names::LOCK_COOKIE_PREFIX;
use super::notice::{Notice, decode_response};
use super::users::{self, UserKind};
use crate::io::{FENCE_DURATION, ObjectIo, OpError};
use cairn_types::{Epoch, SessionId};
use cairn_wire::ErrorCode;
use cairn_wire::op::{OpKind, OpOutput, Watcher};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{RwLock, RwLockReadGuard, watch};

/// Maximum time for the owner to reply to a request for the lock.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of notifications that need no reply, so that a dead watcher delays nobody.
const NO_ANSWER: Duration = Duration::ZERO;
/// Initial delay between two attempts. It doubles each time.
const RETRY_MIN: Duration = Duration::from_millis(20);
/// Maximum delay between two attempts.
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Time for which an RBD client may have the lock before it counts as a user: `rbd snap create` takes it, too.
const RBD_PATIENCE: Duration = Duration::from_secs(3);
/// The owner's reply if it keeps the lock: `EROFS`, as in librbd.
const REFUSED: i32 = ErrorCode::ROFS.0;

/// Reaction of an owner when another client requests the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LockPolicy {
    /// Releases the lock after its writes in progress, and acquires it again at its next write. RBD's
    /// default.
    #[default]
    HandOver,
    /// Keeps the lock until the image is closed. For disks of virtual machines, which have only one writer.
    /// Never asks a living RBD client for the lock: that one would hand it over, fail its guest's writes, and later
    /// write on, whatever became of its disk.
    Keep,
}

/// Owner of a lock for which this client waits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockOwner {
    pub session: SessionId,
    /// Address of the owner when it acquired the lock.
    pub addr: IpAddr,
}

#[derive(Debug)]
enum State {
    Free,
    /// Requested. The caller may have been cancelled before the reply, so the lock may in fact be held.
    Asked {
        cookie: String,
    },
    Held {
        cookie: String,
    },
    Lost {
        why: String,
    },
}

/// State of the lock for one open image. Writes hold the guard of [`ImageLock::held`] while they are in
/// progress, so that a release waits for them.
#[derive(Debug)]
pub struct ImageLock {
    state: RwLock<State>,
    policy: LockPolicy,
    /// Whether a living RBD client is asked for the lock.
    asks_rbd: AtomicBool,
    /// Whether the lock is held, readable without waiting for `state`. Two clients that both wait for the
    /// lock must still answer each other's requests.
    holding: AtomicBool,
    /// Whether a request to release the lock was sent since it was acquired.
    is_releasing: AtomicBool,
    lease: Lease,
    /// Whether the image was closed. A lock that it acquired after that would stay behind without a watch, and the
    /// next client would fence this one.
    closed: AtomicBool,
    /// Reason for which the image can no longer be used. Separate from `state`, which writers keep locked.
    lost: Mutex<Option<String>>,
    /// Current owner, while this image waits for the lock.
    waits_for: watch::Sender<Option<LockOwner>>,
}

/// The image to which a lock belongs.
pub struct Subject<'a, I> {
    /// Pool of the image.
    pub io: &'a I,
    /// Name of the image.
    pub name: &'a str,
    /// Name of its header object.
    pub header: &'a str,
    /// Cookie of this client's watch on the header.
    pub watch: u64,
}

impl ImageLock {
    pub fn new(policy: LockPolicy) -> Self {
        ImageLock {
            state: RwLock::new(State::Free),
            policy,
            asks_rbd: AtomicBool::new(policy == LockPolicy::HandOver),
            holding: AtomicBool::new(false),
            is_releasing: AtomicBool::new(false),
            lease: Lease::default(),
            closed: AtomicBool::new(false),
            lost: Mutex::new(None),
            waits_for: watch::Sender::new(None),
        }
    }

    /// Returns a receiver for the current owner while this image waits for the lock.
    pub fn waits_for(&self) -> watch::Receiver<Option<LockOwner>> {
        self.waits_for.subscribe()
    }

    /// Reaction when another client requests the lock.
    pub fn policy(&self) -> LockPolicy {
        self.policy
    }

    pub fn allow_takeover(&self) {
        self.asks_rbd.store(true, Ordering::Release);
    }

    /// Acquires the lock if this image does not hold it yet, and waits for `prepared` before anything else is
    /// done under it. The lock is not released while the returned guard exists.
    pub async fn held<I: ObjectIo, F: Future<Output = Result<(), ImageError>> + Send>(
        &self,
        subject: Subject<'_, I>,
        prepared: impl Fn() -> F + Send,
    ) -> Result<impl Sized + '_, ImageError> {
        loop {
            let state = self.state.read().await;
            match &*state {
                State::Held { .. } => return Ok(RwLockReadGuard::map(state, |_| &())),
                State::Lost { why } => {
                    return Err(ImageError::Lost { name: subject.name.into(), why: why.clone() });
                }
                State::Free | State::Asked { .. } => {}
            }
            drop(state);
            let mut state = self.state.write().await;
            if let State::Free | State::Asked { .. } = *state {
                if self.is_closed() {
                    return Err(ImageError::Closed);
                }
                if let Some(why) = self.lost.lock().clone() {
                    *state = State::Lost { why };
                    continue;
                }
                let cookie = format!("{LOCK_COOKIE_PREFIX}{}", subject.watch);
                *state = State::Asked { cookie: cookie.clone() };
                let asks_rbd = self.asks_rbd.load(Ordering::Acquire);
                let acquired = acquire(&subject, &cookie, asks_rbd, &self.waits_for).await;
                self.waits_for.send_replace(None);
                acquired?;
                prepared().await?;
                *state = State::Held { cookie };
                self.is_releasing.store(false, Ordering::Release);
                self.holding.store(true, Ordering::Release);
            }
        }
    }

    /// As [`ImageLock::held`], but does not acquire the lock.
    pub async fn if_held(&self) -> Option<impl Sized + '_> {
        Some(self.state.read().await).filter(|state| matches!(**state, State::Held { .. }))
    }

    /// Returns whether this image holds the lock now.
    pub fn is_held(&self) -> bool {
        self.holding.load(Ordering::Acquire)
    }

    /// Returns whether this image holds the lock, and nobody else can have got it.
    pub fn is_certain<I: ObjectIo>(&self, subject: &Subject<'_, I>) -> bool {
        self.is_held()
            && !self.is_releasing.load(Ordering::Acquire)
            && self.lost.lock().is_none()
            && self.lease.holds(subject)
    }

    /// Makes sure that the lock is not acquired again.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Releases the lock, after the writes in progress have completed.
    pub async fn release<I: ObjectIo>(&self, subject: Subject<'_, I>) -> Result<(), ImageError> {
        let mut state = self.state.write().await;
        let (State::Held { cookie } | State::Asked { cookie }) = &*state else { return Ok(()) };
        // The next owner may write before the answer is here.
        self.is_releasing.store(true, Ordering::Release);
        let released = match call::run_even_full(subject.io, subject.header, vec![call::unlock(cookie)]).await
        {
            Ok(_) => true,
            // The lock was already released, was never acquired, or was broken by another client after this
            // one was fenced.
            Err(error) if error.is_not_found() => false,
            Err(error) => return Err(error.into()),
        };
        self.holding.store(false, Ordering::Release);
        *state = State::Free;
        drop(state);
        if released {
            tell(&subject, Notice::ReleasedLock, NO_ANSWER).await;
        }
        Ok(())
    }

    /// Checks whether this image still holds the lock, after its watch was interrupted.
    pub async fn verify<I: ObjectIo>(&self, subject: Subject<'_, I>) {
        // Held until the answer is there, so that this client does not release the lock meanwhile.
        let state = self.state.read().await;
        let State::Held { cookie } = &*state else { return };
        let Ok((owner, _)) = owner(&subject).await else { return };
        if owner.is_none_or(|owner| owner.client != subject.io.client_id() || owner.cookie != *cookie) {
            drop(state);
            self.lose("another client broke its lock while the connection was lost".into()).await;
        }
    }

    /// Fails unless the cluster says that this client holds the lock.
    pub async fn confirm<I: ObjectIo>(&self, subject: Subject<'_, I>) -> Result<(), ImageError> {
        let is_own = owner(&subject).await?.0.is_some_and(|owner| owner.client == subject.io.client_id());
        let lost =
            self.lost.lock().clone().or((!is_own).then(|| "another client has broken its lock".into()));
        lost.map_or(Ok(()), |why| Err(ImageError::Lost { name: subject.name.into(), why }))
    }

    /// Marks the image as lost: it can no longer be used.
    pub async fn lose(&self, why: String) {
        *self.lost.lock() = Some(why.clone());
        *self.state.write().await = State::Lost { why };
    }
}

/// Acquires the lock. Asks a living owner to release it, and breaks the lock of a dead one.
async fn acquire<I: ObjectIo>(
    subject: &Subject<'_, I>,
    cookie: &str,
    asks_rbd: bool,
    waits_for: &watch::Sender<Option<LockOwner>>,
) -> Result<(), ImageError> {
    let (mut wait, mut with_rbd) = (RETRY_MIN, Duration::ZERO);
    let epoch = loop {
        // Locking creates the object if it does not exist. `Stat` prevents that for the header of a removed
        // image.
        let ops = vec![OpKind::Stat.into(), call::lock(cookie)];
        match call::run_even_full(subject.io, subject.header, ops).await {
            Ok(answer) => break answer.epoch,
            // This watch already owns the lock: an earlier caller did not wait for the reply.
            Err(error) if error.code() == Some(ErrorCode::EXIST) => break owner(subject).await?.1,
            Err(error) if error.code() == Some(ErrorCode::BUSY) => {}
            Err(error) => return Err(error.into()),
        }
        if let (Some(owner), _) = owner(subject).await? {
            // `rbd lock add` leaves no watch, and its lock is meant to stay.
            if !owner.cookie.starts_with(LOCK_COOKIE_PREFIX) {
                let image = super::snapshots::full_name(subject.io, subject.name);
                return Err(ImageError::Locked { image, cookie: owner.cookie, client: owner.client });
            }
            let known = LockOwner { session: SessionId(owner.client), addr: owner.addr.socket.ip() };
            let report = |owner: Option<LockOwner>| {
                waits_for.send_if_modified(|told| std::mem::replace(told, owner.clone()) != owner);
            };
            if with_rbd.is_zero() {
                report(Some(known));
            }
            if !is_alive(subject, &owner).await? {
                evict(subject, &owner).await?;
            } else if asks_rbd || !subject.io.has_rbd_clients() {
                ask_for(subject, &owner).await?;
            } else {
                match users::kind_of(&users::ask(subject.io, subject.header).await?, owner.client) {
                    UserKind::Native { .. } => ask_for(subject, &owner).await?,
                    UserKind::Foreign if with_rbd >= RBD_PATIENCE => return Err(in_use(subject, &owner)),
                    UserKind::Foreign => {
                        // It answers, so it will not be fenced.
                        report(None);
                        with_rbd += wait;
                    }
                    // It may be an RBD client that would get the request later.
                    UserKind::Silent | UserKind::Reader => {}
                }
            }
        }
        subject.io.sleep(wait).await;
        wait = (wait * 2).min(RETRY_MAX);
    };
    // An earlier owner may have been fenced by a client that has released the lock since. The OSD with the
    // header knows about that fence. From now on, every other OSD that serves this client must know about it
    // too.
    subject.io.catch_up(epoch).await?;
    tell(subject, Notice::AcquiredLock, NO_ANSWER).await;
    Ok(())
}

/// Returns the current owner of the lock, and the map epoch of the OSD that replied.
pub async fn owner<I: ObjectIo>(subject: &Subject<'_, I>) -> Result<(Option<Owner>, Epoch), ImageError> {
    let answer = call::run(subject.io, subject.header, vec![call::lock_info()]).await?;
    let owner = call::well_formed(call::read_lock_info(&answer, 0), subject.name, "lock", subject.header)?;
    Ok((owner, answer.epoch))
}

/// Returns whether the owner still has a watch on the header.
pub async fn is_alive<I: ObjectIo>(subject: &Subject<'_, I>, owner: &Owner) -> Result<bool, ImageError> {
    let watchers = watchers(subject.io, subject.header).await?;
    Ok(watchers.iter().any(|watcher| {
        watcher.client == owner.client
            && owner.cookie.strip_prefix(LOCK_COOKIE_PREFIX) == Some(&watcher.cookie.to_string())
    }))
}

pub async fn watchers(io: &impl ObjectIo, object: &str) -> Result<Vec<Watcher>, OpError> {
    let answer = call::run(io, object, vec![OpKind::ListWatchers.into()]).await?;
    match answer.results.into_iter().next().map(|result| result.output) {
        Some(OpOutput::Watchers(watchers)) => Ok(watchers.into_vec()),
        _ => Err(OpError::BadAnswer { object: object.into() }),
    }
}

async fn ask_for<I: ObjectIo>(subject: &Subject<'_, I>, owner: &Owner) -> Result<(), ImageError> {
    let request = Notice::RequestLock.encode(subject.io.client_id());
    let notified = subject.io.notify(subject.header, request, REQUEST_TIMEOUT).await?;
    let refused = notified
        .acknowledged
        .iter()
        .any(|answer| answer.client == owner.client && decode_response(&answer.reply) == Some(REFUSED));
    if refused {
        return Err(in_use(subject, owner));
    }
    Ok(())
}

fn in_use<I>(subject: &Subject<'_, I>, owner: &Owner) -> ImageError {
    ImageError::InUse { name: subject.name.into(), client: owner.client, addr: owner.addr }
}

/// Fences a dead owner and then breaks its lock. OSDs will reject any writes that it still has in flight.
async fn evict<I: ObjectIo>(subject: &Subject<'_, I>, owner: &Owner) -> Result<(), ImageError> {
    if owner.client != subject.io.client_id() {
        let (session, addr) = (SessionId(owner.client), owner.addr.socket.ip());
        subject.io.fence(session, Some(addr), FENCE_DURATION).await?;
    }
    match call::run_even_full(subject.io, subject.header, vec![call::break_lock(owner)]).await {
        Ok(_) => Ok(()),
        // Another client has already broken the lock.
        Err(error) if error.is_not_found() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Notifies all clients of the image, and waits up to `timeout` for their replies. Errors are ignored,
/// because safety does not depend on these notifications.
pub async fn tell<I: ObjectIo>(subject: &Subject<'_, I>, notice: Notice, timeout: Duration) {
    let payload = notice.encode(subject.io.client_id());
    if let Err(error) = subject.io.notify(subject.header, payload, timeout).await {
        tracing::debug!(image = subject.name, %error, "cannot notify other clients of {notice:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{At, Listing, OpAnswer, Watch, WatchHandler};
    use cairn_types::{ObjectId, PoolId, SnapId};
    use cairn_wire::Payload;
    use cairn_wire::op::{Op, OpFlags};
    use futures_util::FutureExt;
    use std::sync::Arc;

    /// A pool whose OSDs have a newer map than this client. Every operation succeeds.
    #[derive(Clone, Default)]
    struct Ahead(Arc<Mutex<Vec<Epoch>>>);

    impl ObjectIo for Ahead {
        async fn operate_at(
            &self,
            _: &str,
            _: At,
            _: Vec<Op>,
            _: Payload,
            _: OpFlags,
        ) -> Result<OpAnswer, OpError> {
            Ok(OpAnswer { epoch: Epoch(9), ..OpAnswer::default() })
        }

        async fn next_snap(&self) -> Result<SnapId, OpError> {
            Err(OpError::Closed)
        }

        async fn remove_snap(&self, _: SnapId) -> Result<(), OpError> {
            Err(OpError::Closed)
        }

        fn in_pool(&self, _: PoolId) -> Result<Self, OpError> {
            Err(OpError::Closed)
        }

        async fn list(&self, _: Option<ObjectId>, _: u32) -> Result<Listing, OpError> {
            Err(OpError::Closed)
        }

        async fn watch(&self, _: &str, _: Arc<dyn WatchHandler>) -> Result<Watch, OpError> {
            Err(OpError::Closed)
        }

        async fn unwatch(&self, _: &Watch) -> Result<(), OpError> {
            Err(OpError::Closed)
        }

        async fn fence(&self, _: SessionId, _: Option<IpAddr>, _: Duration) -> Result<Epoch, OpError> {
            Err(OpError::Closed)
        }

        async fn catch_up(&self, epoch: Epoch) -> Result<(), OpError> {
            self.0.lock().push(epoch);
            Ok(())
        }

        fn now(&self) -> cairn_core::Steady {
            cairn_core::Steady::default()
        }

        async fn sleep(&self, _: Duration) {}

        fn spawn(&self, _: impl Future<Output = ()> + Send + 'static) {}

        fn next_number(&self) -> u64 {
            0
        }

        fn client_id(&self) -> u64 {
            1
        }

        fn pool_id(&self) -> PoolId {
            PoolId(1)
        }

        fn pool_name(&self) -> &str {
            "vms"
        }
    }

    #[test]
    fn a_lock_owner_uses_a_map_that_fences_all_earlier_owners() {
        let io = Ahead::default();
        let lock = ImageLock::new(LockPolicy::Keep);
        let subject = Subject { io: &io, name: "disk", header: "rbd_header.1", watch: 1 };
        let held = lock.held(subject, async || Ok(())).now_or_never().expect("nothing to wait for");
        assert!(held.is_ok());
        assert_eq!(*io.0.lock(), [Epoch(9)]);
    }
}
