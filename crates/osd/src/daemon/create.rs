//! Creation of an OSD: a number from the monitors, an empty store, and the superblock in it.

use super::entropy::draw;
use crate::core::{LOG_BYTES_MIN, Superblock};
use crate::persist::create_host;
use cairn_mon_api::keys::{KeyCommand, KeyState, OsdKey};
use cairn_mon_api::{Location, OsdCommand, Reply, Request};
use cairn_mon_client::{CallError, MonClient};
use cairn_net::{BindError, Endpoint, Identity};
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::{Access, FileDevice, FileMedium, OpenError, QueueKind};
use cairn_store::keys::{DiskKey, HolderKey, KeyArea};
use cairn_store::{CreateOptions, Engine, OpenOptions, Store, StoreError, TransactionError};
use cairn_types::{KeyRecipients, OsdId, OsdUuid, Weight};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use thiserror::Error;
use tokio::sync::mpsc;

/// Bytes of a device with weight 1.0.
const TIB: u64 = 1 << 40;

/// Parameters of a new OSD.
#[derive(Clone, Debug)]
pub struct NewOsd {
    /// Certificate of a client that may create OSDs, such as client.admin.
    pub identity: Identity,
    /// Addresses of monitors to try.
    pub monitors: Vec<SocketAddr>,
    /// File to create, or an existing file or block device.
    pub store: PathBuf,
    /// Length of the file to create; `None` if the path exists.
    pub len_bytes: Option<u64>,
    /// Sizes of the store's parts. [`create()`] fills in the store's owner.
    pub options: CreateOptions,
    /// Number of a destroyed OSD that this one replaces; the monitors choose a number if not given.
    pub id: Option<OsdId>,
    /// Device class, such as `ssd`.
    pub class: Option<String>,
    /// CRUSH weight; the size of the device in TiB if not given.
    pub weight: Option<Weight>,
    /// Location in the CRUSH map.
    pub location: Location,
}

/// Error of [`create()`].
#[derive(Debug, Error)]
pub enum CreateError {
    /// The file or device cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The store is too small: its log would be too short for the changes that clients may write.
    #[error(
        "{} is too small: an OSD needs at least {} MiB, and a log of {} MiB",
        path.display(), (4 * LOG_BYTES_MIN) >> 20, LOG_BYTES_MIN >> 20
    )]
    TooSmall {
        /// File or device of the store.
        path: PathBuf,
    },
    /// The store cannot be created.
    #[error("{}: {source}", path.display())]
    Store {
        /// File or device of the store.
        path: PathBuf,
        source: StoreError,
    },
    /// The first transaction failed.
    #[error("the new store takes no transaction: {0}")]
    Transaction(#[from] TransactionError),
    /// The monitors did not assign a number.
    #[error("the monitors gave no number: {0}")]
    Monitors(#[from] CallError),
    /// No socket could be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The system provides no random numbers.
    #[error("cannot draw the store's id: {0}")]
    Entropy(#[source] std::io::Error),
    /// The monitors sent an unexpected answer.
    #[error("the monitors answered something else than a number: is this release older than theirs?")]
    Answer,
}

/// Creates a store and the OSD on it. Returns the OSD's number. Its certificate must be issued for that
/// number afterwards.
///
/// # Errors
/// Fails if any step fails. A number that was assigned before the failure belongs to an OSD that never
/// booted: purge it.
pub async fn create(new: NewOsd) -> Result<OsdId, CreateError> {
    create_with_key(new, None).await
}

/// As [`create()`]. With a key, the store is encrypted, and protected as the cluster's policy says for a disk of the machine
/// with this name.
///
/// # Errors
/// As [`create()`].
pub async fn create_with_key(new: NewOsd, encrypted: Option<(&DiskKey, &str)>) -> Result<OsdId, CreateError> {
    let NewOsd { identity, monitors, store: path, len_bytes, options, id, class, weight, location } = new;
    let medium = match len_bytes {
        Some(len) => FileMedium::create(&path, len)?,
        None => FileMedium::open(&path, Access::ReadWrite)?,
    };
    let uuid = OsdUuid(draw().map_err(CreateError::Entropy)?);
    let device: Arc<dyn BlockingDevice> = medium;
    let len = device.geometry().len_bytes;
    // By default the log of a small device is a quarter of it.
    if options.log_bytes.unwrap_or(len / 4) < LOG_BYTES_MIN {
        return Err(CreateError::TooSmall { path });
    }
    let weight = weight.unwrap_or_else(|| weight_of(len));
    let fsid = identity.fsid();
    let endpoint = Arc::new(Endpoint::bind(cairn_net::Config::new(identity, None)).await?);
    let (updates, _none) = mpsc::channel(1);
    let mon = MonClient::start(endpoint.clone(), monitors, updates);
    let command = OsdCommand::Create { uuid, id, class, weight, location };
    let answer = register(&mon, command, encrypted.map(|(_, machine)| (uuid, machine))).await;
    endpoint.close().await;
    let Registered { osd, recipients, cluster_keys } = answer?;
    let store_error = |source| CreateError::Store { path: path.clone(), source };
    let options = CreateOptions { cluster: fsid.0, osd: osd.0, store: uuid.0, ..options };
    let key = encrypted.map(|(key, _)| key);
    let area = key.map(|key| KeyArea::new(key, uuid.0, recipients.as_ref(), &cluster_keys)).transpose();
    let area = area.map_err(|error| store_error(error.into()))?;
    Engine::<FileDevice>::create_with_key(device, &options, key.zip(area.as_ref())).map_err(store_error)?;
    let store =
        Store::open_with_key(&path, key, &OpenOptions::default(), QueueKind::Auto).map_err(store_error)?;
    let superblock = Superblock::new(fsid, uuid, osd);
    store.commit(create_host(&superblock))?;
    store.close().map_err(store_error)?;
    Ok(osd)
}

struct Registered {
    osd: OsdId,
    /// What the key of an encrypted store is sealed to.
    recipients: Option<KeyRecipients>,
    cluster_keys: Vec<HolderKey>,
}

/// `encrypted` has the id and the machine of an encrypted store.
async fn register(
    mon: &MonClient,
    command: OsdCommand,
    encrypted: Option<(OsdUuid, &str)>,
) -> Result<Registered, CreateError> {
    let Reply::Osd { osd } = mon.change(Request::Osd(command)).await? else {
        return Err(CreateError::Answer);
    };
    let Some((uuid, machine)) = encrypted else {
        return Ok(Registered { osd, recipients: None, cluster_keys: Vec::new() });
    };
    // The record comes first, so that the machines keep the keys that the policy then names.
    mon.change(KeyCommand::Report(osd, OsdKey::new(uuid, KeyState::Unknown)).into()).await?;
    let (policy, _) = mon.key_policy(osd).await?;
    let secrets = if policy.basic.is_some() { mon.cluster_keys().await? } else { Vec::new() };
    let cluster_keys = secrets.iter().map(|key| HolderKey::from_bytes(key.private)).collect();
    Ok(Registered { osd, recipients: policy.recipients_on(machine), cluster_keys })
}

/// Size in TiB as a 16.16 fixed-point number, at least the smallest positive weight.
fn weight_of(len_bytes: u64) -> Weight {
    let weight = u128::from(len_bytes) * u128::from(Weight::ONE.0) / u128::from(TIB);
    Weight(u32::try_from(weight).unwrap_or(u32::MAX).max(1))
}
