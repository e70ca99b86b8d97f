//! Who must not use an image while it is taken, overwritten or copied.
//!
//! The lock alone does not decide that. A stopped VM has none, and an RBD client has none before its first write, or
//! if the image lacks `exclusive-lock`.

use super::{Dependant, References, in_words, listed, or_gone, refuse};
use crate::Admin;
use crate::io::{ClientIo, MonIo, PoolIo, within};
use crate::session::IMAGE_TIMEOUT;
use crate::vm::Found;
use cairn_client::image::{self, Image, ImageError, LockPolicy, Opener, UserKind};
use cairn_ha::VmName;
use cairn_wire::ErrorCode;
use std::time::Duration;

/// Time in which a passing client ends, such as `rbd snap create` or a scheduled snapshot.
const PASSING: Duration = Duration::from_secs(3);
/// Times that a silent client is asked, for 2 s each. The watch of a dead one ends sooner.
const SILENCES_MAX: u32 = 20;
const INTERVAL: Duration = Duration::from_millis(200);

/// What is done to an image.
///
/// | operation | a stopped VM | a reader | a client that may write |
/// |---|---|---|---|
/// | `Serve` | needs force | | needs force; a native one keeps its lock |
/// | `Attach` | refuses | | refuses |
/// | `Overwrite` | needs force | needs force | refuses |
/// | `Revise` | | needs force | refuses |
/// | `Freeze` | | | refuses |
/// | `Start` | | | refuses, unless it is silent |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A gateway takes it. The lock fences a dead owner.
    Serve,
    /// A VM gets it as a disk.
    Attach,
    /// Its data is replaced or cut off.
    Overwrite,
    /// It goes back to its own snapshot, which is what the operator of a stopped VM wants.
    Revise,
    /// It must not change for a while, or any more: it is copied, demoted, or shown as a CD.
    Freeze,
    /// Its VM starts. The lock fences a dead owner.
    Start,
}

/// Asks who uses an image, and refuses an operation in their name.
pub struct Guard<'a, P> {
    pool: &'a P,
    name: &'a str,
    operation: Operation,
    verb: &'static str,
    own_vm: Option<&'a VmName>,
    /// `None` if the command has no `--force`.
    force: Option<bool>,
}

impl<'a, P: PoolIo> Guard<'a, P> {
    /// `verb` is such as "shrink".
    pub fn new(pool: &'a P, name: &'a str, operation: Operation, verb: &'static str) -> Self {
        Guard { pool, name, operation, verb, own_vm: None, force: None }
    }

    /// For a command that has `--force`.
    pub fn with_force(self, force: bool) -> Self {
        Guard { force: Some(force), ..self }
    }

    /// For work on behalf of this VM.
    pub fn of_vm(self, vm: &'a VmName) -> Self {
        Guard { own_vm: Some(vm), ..self }
    }

    fn what(&self) -> String {
        format!("{} image {}/{}", self.verb, self.pool.pool_name(), self.name)
    }

    /// Fails if the operation would harm a user of the image, or be spoiled by one.
    pub async fn check(&self) -> anyhow::Result<()> {
        let is_forced = self.force == Some(true);
        if !is_forced && !matches!(self.operation, Operation::Freeze | Operation::Start) {
            let references = self.references().await?;
            self.spare_running(&references).await?;
            if self.operation != Operation::Revise {
                self.refuse(&references, true)?;
            }
        }
        // The lock deals with its owner, and says so while it waits for a dead one.
        if self.operation == Operation::Serve
            && (is_forced
                || or_gone(image::openers(self.pool, self.name).await)?.iter().all(|it| it.is_writer))
        {
            return Ok(());
        }
        let users = self.lasting_users().await?;
        if users.iter().any(|(_, kind)| *kind != UserKind::Reader) {
            self.spare_running(&self.references().await?).await?;
        }
        self.refuse_users(&users)
    }

    /// As [`Guard::check`], for a procedure that takes the lock and can be repeated. Without RBD clients, the lock is
    /// enough for that.
    pub(crate) async fn check_before_lock(&self) -> anyhow::Result<()> {
        if self.pool.has_rbd_clients() { self.check().await } else { Ok(()) }
    }

    /// Checks, and then acquires the lock of an image that would ask anybody for it.
    pub async fn lock(&self, image: &Image<P>) -> anyhow::Result<()> {
        self.check().await?;
        self.explain(image.acquire_lock().await).await
    }

    /// Names the user, where the image library knows only a session.
    pub async fn explain<T>(&self, outcome: Result<T, ImageError>) -> anyhow::Result<T> {
        if let Err(ImageError::InUse { client, .. }) = &outcome {
            self.spare_running(&self.references().await.unwrap_or_default()).await?;
            let mut users = image::users(self.pool, self.name).await.unwrap_or_default();
            users.retain(|(opener, _)| opener.client == *client);
            self.refuse_users(&users)?;
        }
        Ok(outcome?)
    }

    /// The other VMs that have the image, and its LUN.
    async fn references(&self) -> anyhow::Result<Vec<Dependant>> {
        let id = image::id_of(self.pool, self.name).await?;
        let mut all = References::of_users(self.pool.client().mon()).await?.users(self.pool, self.name, &id);
        all.retain(|it| !matches!(it, Dependant::Vm(vm) if Some(vm) == self.own_vm));
        Ok(all)
    }

    /// A LUN counts as running, also between two owners.
    async fn spare_running(&self, references: &[Dependant]) -> anyhow::Result<()> {
        for reference in references {
            let Dependant::Vm(vm) = reference else {
                return refuse(&self.what(), std::slice::from_ref(reference));
            };
            let whole = self.pool.client().mon().vm(vm).await;
            if whole.is_ok_and(|whole| whole.vm.placement.occupies().is_some()) {
                return Err(crate::error::in_use(format!(
                    "cannot {}: it is in use by VM {vm}; stop it first with `cairn vm shutdown {vm}`",
                    self.what()
                )));
            }
        }
        Ok(())
    }

    fn is_in_the_way(&self, opener: &Opener, kind: &UserKind) -> bool {
        let replaces = matches!(self.operation, Operation::Overwrite | Operation::Revise);
        let is_forced = self.force == Some(true);
        match kind {
            UserKind::Reader => replaces && !is_forced,
            UserKind::Native { policy: LockPolicy::Keep, .. } => true,
            // It takes a snapshot, flattens or copies.
            UserKind::Native { .. } => replaces && !is_forced,
            UserKind::Silent if matches!(self.operation, Operation::Serve | Operation::Start) => false,
            UserKind::Foreign | UserKind::Silent => opener.is_writer || !is_forced,
        }
    }

    /// The clients that are in the way, after those that pass or are dead have had their time.
    async fn lasting_users(&self) -> anyhow::Result<Vec<(Opener, UserKind)>> {
        let (mut waited, mut silences) = (Duration::ZERO, 0);
        loop {
            let mut users = match or_gone(image::users(self.pool, self.name).await) {
                // A key that only reads may not ask. It changes nothing either.
                Err(error) if error.code() == ErrorCode::PERM => {
                    let writers =
                        image::openers(self.pool, self.name).await?.into_iter().filter(|it| it.is_writer);
                    return Ok(writers.map(|opener| (opener, UserKind::Foreign)).collect());
                }
                users => users?,
            };
            users.retain(|(opener, kind)| self.is_in_the_way(opener, kind));
            let may_end = |(_, kind): &(Opener, UserKind)| match kind {
                UserKind::Reader => false,
                UserKind::Native { .. } | UserKind::Foreign => waited < PASSING,
                UserKind::Silent => silences < SILENCES_MAX,
            };
            if users.is_empty() || !users.iter().all(may_end) {
                return Ok(users);
            }
            if users.iter().any(|(_, kind)| *kind == UserKind::Silent) {
                silences += 1;
            }
            self.pool.client().sleep(INTERVAL).await;
            waited += INTERVAL;
        }
    }

    fn refuse_users(&self, users: &[(Opener, UserKind)]) -> anyhow::Result<()> {
        let named = |(opener, kind): &(Opener, UserKind)| {
            let who = in_words(self.pool, opener);
            let what = match kind {
                UserKind::Reader => return Dependant::Reader(who),
                UserKind::Native { process, .. } => format!("cairn {process}"),
                UserKind::Foreign if self.pool.has_rbd_clients() => {
                    "an RBD client, such as QEMU or Linux".to_owned()
                }
                UserKind::Foreign => "another client".to_owned(),
                UserKind::Silent => "it does not answer".to_owned(),
            };
            Dependant::Writer(format!("{who} ({})", what.trim_end()))
        };
        let yields = |(opener, kind): &(Opener, UserKind)| match kind {
            UserKind::Native { policy, .. } => *policy == LockPolicy::HandOver,
            _ => self.operation == Operation::Serve || !opener.is_writer,
        };
        self.refuse(&users.iter().map(named).collect::<Vec<_>>(), users.iter().all(yields))
    }

    /// `yields` says whether `--force` gets past these.
    fn refuse(&self, dependants: &[Dependant], yields: bool) -> anyhow::Result<()> {
        if yields && self.force == Some(false) {
            return refuse(&self.what(), dependants);
        }
        let Some(first) = dependants.first() else { return Ok(()) };
        Err(crate::error::in_use(format!(
            "cannot {}: it is in use by {}; {}",
            self.what(),
            listed(dependants),
            first.remedy()
        )))
    }
}

/// Fails if an RBD client has a disk of a VM that is about to start. The VM would wait for the end of that client, or
/// take a lock that the client has not asked for yet. Other faults are left to the start.
pub(crate) async fn spare_rbd_clients(admin: &Admin, vm: &VmName) -> anyhow::Result<()> {
    if admin.mon().osd_map().await?.ceph_since.is_none() {
        return Ok(());
    }
    let (whole, client) = (admin.mon().vm(vm).await?, admin.client().await?);
    for image in whole.hardware.written_images().filter(|_| whole.vm.placement.occupies().is_none()) {
        let Some(Ok(Some(disk))) = within(client, IMAGE_TIMEOUT, Found::find(client, image)).await else {
            return Ok(());
        };
        let pool = disk.pool.with_timeout(IMAGE_TIMEOUT);
        let guard = Guard::new(&pool, &disk.name, Operation::Start, "use").of_vm(vm);
        let users = guard.lasting_users().await.unwrap_or_default();
        guard.refuse_users(&users).map_err(|error| error.context(format!("VM {vm} cannot start")))?;
    }
    Ok(())
}
