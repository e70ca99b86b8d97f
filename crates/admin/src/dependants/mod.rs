//! What needs an image or a pool. Actions ask here before they remove or change one.

mod guard;
mod objects;

pub(crate) use guard::spare_rbd_clients;
pub use guard::{Guard, Operation};
pub use objects::{check_object, is_reserved};

use crate::io::{ClientIo, MonIo, PoolIo};
use crate::session::{IMAGE_TIMEOUT, unexpected};
use cairn_client::image::{self, ImageError, InTrash, Opener, PROTECTED, Snapshot};
use cairn_client::{ObjectIo, Pool};
use cairn_ha::VmName;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::iscsi::IscsiMap;
use cairn_mon_api::schedules::{ImagePath, Schedule};
use cairn_mon_api::{Query, Reading, ScheduleMap};
use cairn_mon_client::CallError;
use cairn_types::SessionId;
use cairn_wire::ErrorCode;
use cairn_wire::rbd::Trashed;
use std::fmt;

/// Most dependants that a refusal names.
pub(crate) const NAMED_MAX: usize = 8;

/// Something that breaks, or is lost, with an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Dependant {
    /// A VM that has the image, whether it runs or not.
    Vm(VmName),
    /// An iSCSI target, with the number of the image there.
    Lun(String, u8),
    /// A clone, by its pool and name.
    Clone(String),
    /// A protected snapshot, by its full name.
    Protected(String),
    /// A client that has the image open without its lock, in words.
    Reader(String),
    /// A client that writes the image, in words.
    Writer(String),
    /// A schedule without a mirror.
    Schedule,
    /// A mirror in this pool of another cluster.
    Mirror(String),
    /// The image in another cluster whose mirror this one is.
    Source(String),
    /// An image of another pool that has its data in this one.
    Data(String),
}

impl fmt::Display for Dependant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Dependant::Vm(vm) => write!(f, "VM {vm}"),
            Dependant::Lun(target, number) => write!(f, "iSCSI target {target} (LUN {number})"),
            Dependant::Clone(clone) => write!(f, "clone {clone}"),
            Dependant::Protected(snap) => write!(f, "protected snapshot {snap}"),
            Dependant::Reader(client) => write!(f, "{client} (reader)"),
            Dependant::Writer(client) => f.write_str(client),
            Dependant::Data(image) => write!(f, "the data of image {image}"),
            Dependant::Schedule => f.write_str("a schedule"),
            Dependant::Mirror(to) => write!(f, "the mirror in {to}"),
            Dependant::Source(source) => write!(f, "the mirroring of {source}"),
        }
    }
}

impl Dependant {
    fn remedy(&self) -> String {
        match self {
            Dependant::Vm(vm) => {
                format!("detach the image from VM {vm} first (`cairn vm disk detach`, `cairn vm cd eject`)")
            }
            Dependant::Lun(target, number) => {
                format!("remove the LUN first with `cairn iscsi set {target} --remove-lun {number}`")
            }
            Dependant::Clone(_) => "flatten or remove the clone first".to_owned(),
            Dependant::Data(_) => "remove that image first".to_owned(),
            Dependant::Protected(_) => "unprotect the snapshot first".to_owned(),
            Dependant::Reader(..) | Dependant::Writer(..) => "stop that client first".to_owned(),
            Dependant::Schedule | Dependant::Mirror(_) => "end the schedule first".to_owned(),
            Dependant::Source(_) => "make sure that its schedule in the other cluster has ended".to_owned(),
        }
    }
}

/// Fails if there are dependants. `what` is such as "remove image vms/a".
pub(crate) fn refuse(what: &str, dependants: &[Dependant]) -> anyhow::Result<()> {
    let Some(first) = dependants.first() else { return Ok(()) };
    if let Dependant::Lun(..) = first {
        // Its owner keeps the lock, whatever is forced.
        return Err(crate::error::in_use(format!(
            "cannot {what}: it is in use by {first}; {}",
            first.remedy()
        )));
    }
    // This cluster cannot know the schedules of another one.
    let or = if matches!(first, Dependant::Source(_)) { "and" } else { "or" };
    Err(crate::error::in_use(format!(
        "cannot {what}: it is in use by {}; {}, {or} add --force",
        listed(dependants),
        first.remedy()
    )))
}

fn listed(dependants: &[Dependant]) -> String {
    let mut names: Vec<String> = Vec::new();
    for name in dependants.iter().map(ToString::to_string) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("and {more} more"));
    }
    names.join(", ")
}

/// Reads the schedules; `query` says whether with the peers' secrets.
pub async fn schedules(mon: &impl MonIo, query: Query) -> anyhow::Result<ScheduleMap> {
    match mon.read(query).await? {
        Reading::Schedules(map) => Ok(map),
        other => Err(unexpected(&other)),
    }
}

/// The references to images that the monitors have, as far as this client may read them.
#[derive(Default)]
pub struct References {
    vms: Vec<(VmName, ImageId)>,
    iscsi: IscsiMap,
    schedules: ScheduleMap,
}

pub(crate) fn if_allowed<T>(read: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match read {
        Err(CallError::Refused { code: ErrorCode::PERM | ErrorCode::ACCES, .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Whether a reference leads to an image. One from before level 2 has only a name.
pub(crate) fn leads_to(reference: &ImageId, pool: &impl ObjectIo, name: &str, id: &str) -> bool {
    reference.pool == pool.pool_id()
        && pool.namespace().is_empty()
        && reference.id.as_ref().map_or(reference.name == name, |known| known == id)
}

impl References {
    /// Asks the monitors.
    pub async fn read(mon: &impl MonIo) -> Result<References, CallError> {
        let schedules = match if_allowed(mon.read(Query::Schedules).await)? {
            Some(Reading::Schedules(map)) => map,
            Some(other) => return Err(CallError::unexpected(&other)),
            None => ScheduleMap::default(),
        };
        Ok(References { schedules, ..References::of_users(mon).await? })
    }

    /// Asks only for VMs and LUNs.
    async fn of_users(mon: &impl MonIo) -> Result<References, CallError> {
        Ok(References {
            vms: if_allowed(mon.vm_images().await)?.unwrap_or_default(),
            iscsi: if_allowed(mon.iscsi_targets().await)?.unwrap_or_default(),
            ..References::default()
        })
    }

    /// The VMs that have an image.
    pub fn vms(&self, pool: &impl ObjectIo, name: &str, id: &str) -> Vec<VmName> {
        self.vms
            .iter()
            .filter(|(_, image)| leads_to(image, pool, name, id))
            .map(|(vm, _)| vm.clone())
            .collect()
    }

    fn luns(&self, is_it: impl Fn(&ImageId) -> bool) -> Vec<Dependant> {
        let found = self.iscsi.luns().filter(|(.., lun)| is_it(&lun.image));
        found.map(|(target, number, _)| Dependant::Lun(target.clone(), number)).collect()
    }

    /// The VMs and the LUN of an image.
    pub fn users(&self, pool: &impl ObjectIo, name: &str, id: &str) -> Vec<Dependant> {
        let vms = self.vms(pool, name, id).into_iter().map(Dependant::Vm);
        vms.chain(self.luns(|image| leads_to(image, pool, name, id))).collect()
    }

    pub fn schedule(&self, pool: &Pool, name: &str, id: &str) -> Option<(&ImagePath, &Schedule)> {
        self.schedules.schedules.iter().find(|(path, schedule)| match &schedule.id {
            Some(reference) => leads_to(reference, pool, name, id),
            None => path.pool == pool.pool_name() && path.image == name,
        })
    }

    /// The VMs, the LUN and the schedule of an image.
    pub fn of_image(&self, pool: &Pool, name: &str, id: &str) -> Vec<Dependant> {
        let schedule = self.schedule(pool, name, id).map(|(_, schedule)| {
            schedule.copy.as_ref().map_or(Dependant::Schedule, |copy| Dependant::Mirror(copy.to.to_string()))
        });
        self.users(pool, name, id).into_iter().chain(schedule).collect()
    }

    /// All that the removal of an image would break. A plain schedule only ends.
    pub(crate) async fn of_removal(
        &self,
        pool: &Pool,
        name: &str,
        id: &str,
    ) -> Result<Vec<Dependant>, ImageError> {
        let mut all = self.of_image(pool, name, id);
        all.retain(|dependant| *dependant != Dependant::Schedule);
        all.extend(
            protected(pool, name, or_gone(image::snapshots(pool, name).await)?).map(Dependant::Protected),
        );
        all.extend(source(pool, name).await?);
        all.extend(readers(pool, name).await?);
        Ok(all)
    }

    /// All that the removal of a pool would break.
    pub(crate) async fn of_pool(&self, pool: &Pool) -> Result<Vec<Dependant>, ImageError> {
        // By the pool, since a VM's image may be in the trash.
        let vms = self.vms.iter().filter(|(_, image)| image.pool == pool.id());
        let mut all: Vec<Dependant> = vms.map(|(vm, _)| Dependant::Vm(vm.clone())).collect();
        all.extend(self.luns(|image| image.pool == pool.id()));
        for namespace in image::namespaces(pool).await? {
            all.extend(self.of_namespace(&namespace).await?);
        }
        all.extend(image::data_users(pool).await?.iter().map(|image| Dependant::Data(image.to_string())));
        Ok(all)
    }

    async fn of_namespace(&self, pool: &Pool) -> Result<Vec<Dependant>, ImageError> {
        let clones = image::clones_elsewhere(pool).await?;
        let mut all: Vec<Dependant> =
            clones.iter().map(|(_, clone)| Dependant::Clone(clone.to_string())).collect();
        for name in image::list(pool).await? {
            let id = or_gone(image::id_of(pool, &name).await)?;
            all.extend(self.of_removal(pool, &name, &id).await?);
        }
        for entry in image::trash(pool).await? {
            let names = protected(pool, &entry.image.name, or_gone(entry.snapshots(pool).await)?);
            all.extend(names.map(|name| Dependant::Protected(format!("{name} (in the trash)"))));
        }
        Ok(all)
    }
}

/// Full names of those of an image's snapshots that are protected.
fn protected(pool: &Pool, image: &str, snaps: Vec<Snapshot>) -> impl Iterator<Item = String> {
    let protected = snaps.into_iter().filter(|snap| snap.protection == PROTECTED);
    protected.map(move |snap| format!("{}/{image}@{}", pool.pool_name(), snap.name))
}

/// Fails if a VM or a LUN has this image in the trash, unless its deletion has begun and cannot be undone.
pub async fn check_deletion(pool: &Pool, entry: &InTrash) -> anyhow::Result<()> {
    if entry.image.state == Trashed::IS_DELETED {
        return Ok(());
    }
    // By its id alone, since it has no name.
    let users = References::read(pool.client().mon()).await?.users(pool, "", &entry.id);
    refuse(&format!("delete image {}/{}", pool.pool_name(), entry.image.name), &users)
}

/// Whether another cluster refuses the use of a pool. Other errors may pass by themselves.
pub(crate) async fn is_forbidden(pool: &impl PoolIo) -> bool {
    let pool = pool.with_timeout(IMAGE_TIMEOUT);
    image::list(&pool).await.is_err_and(|error| error.code() == ErrorCode::PERM)
}

/// The rest of an image has nothing, and one may be removed while it is looked at.
pub(crate) fn or_gone<T: Default>(read: Result<T, ImageError>) -> Result<T, ImageError> {
    match read {
        Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => Ok(T::default()),
        Err(ImageError::Op(error)) if error.is_not_found() => Ok(T::default()),
        read => read,
    }
}

/// The image in another cluster that this one follows.
pub(crate) async fn source(pool: &Pool, name: &str) -> Result<Option<Dependant>, ImageError> {
    let source = or_gone(image::standing(pool, name).await)?.mirror.map(|mirror| mirror.source);
    Ok(source.filter(|source| !source.is_empty()).map(Dependant::Source))
}

/// Names a client by its key and its address, and by the session that `cairn osd blocklist add` takes.
fn in_words(pool: &impl PoolIo, opener: &Opener) -> String {
    let (session, map) = (SessionId(opener.client), pool.client().map());
    let key = map.as_ref().and_then(|map| map.auth.keys().find(|name| session.belongs_to(name)));
    let key = key.map(|name| format!(" of {name}")).unwrap_or_default();
    format!("session {}{key} at {}", opener.client, opener.addr.socket.ip())
}

/// The clients that have an image open.
pub async fn clients(pool: &Pool, name: &str) -> Result<Vec<Dependant>, ImageError> {
    let client = |opener: Opener| {
        let words = in_words(pool, &opener);
        if opener.is_writer { Dependant::Writer(words) } else { Dependant::Reader(words) }
    };
    Ok(or_gone(image::openers(pool, name).await)?.into_iter().map(client).collect())
}

/// The readers of an image. The lock keeps everybody from what a writer uses, with `--force` too.
async fn readers(pool: &Pool, name: &str) -> Result<Vec<Dependant>, ImageError> {
    Ok(clients(pool, name)
        .await?
        .into_iter()
        .filter(|client| matches!(client, Dependant::Reader(..)))
        .collect())
}

/// Fails if a client has an image of a pool open for writing.
pub(crate) async fn check_unused(pool: &Pool) -> anyhow::Result<()> {
    match image::check_unused(pool).await {
        Err(ImageError::InUse { name, client, addr }) => {
            let who = in_words(pool, &Opener { client, addr, is_writer: true });
            Err(crate::error::in_use(format!("image '{name}' is in use by {who}; stop that client first")))
        }
        checked => Ok(checked?),
    }
}
