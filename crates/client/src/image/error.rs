//! Errors of operations on images.

use super::clones::ImageRef;
use crate::io::OpError;
use cairn_types::{EntityAddr, PoolId, ShellWord};
use cairn_wire::ErrorCode;

/// Error of an operation on an image.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ImageError {
    #[error("there is no image '{pool}/{name}'; 'cairn image ls {pool}' lists all")]
    NotFound { pool: String, name: String },
    #[error("image '{pool}/{name}' already exists")]
    Exists { pool: String, name: String },
    #[error(
        "image '{pool}/{name}' is incomplete: a creation or removal is in progress or was interrupted; \
         `cairn image rm {}` removes it", word(.pool, .name)
    )]
    Unfinished { pool: String, name: String },
    #[error(
        "image '{pool}/{name}' is no longer the one that was begun: it was finished, removed or replaced; begin again"
    )]
    NotBegun { pool: String, name: String },
    #[error(
        "invalid image name '{}': must have 1 to {max} bytes, without '/', '@' and \
         control characters", .name.escape_debug(),
        max = super::names::NAME_LEN_MAX
    )]
    BadName { name: String },
    #[error("invalid image size {size}: must be 1 to {max} bytes with objects of {object_len} bytes")]
    BadSize { size: u64, object_len: u64, max: u64 },
    #[error("invalid object size 2^{order}: must be 2^{min} to 2^{max} bytes", min = super::names::ORDER_MIN, max = super::names::ORDER_MAX)]
    BadOrder { order: u8 },
    #[error(
        "image '{name}' is in use by session {client} at {}; stop that client first \
         (the image is released 5 s after a crash, and 30 s after the loss of a machine)",
        .addr.socket.ip()
    )]
    InUse { name: String, client: u64, addr: EntityAddr },
    #[error("the range exceeds the image's size of {size} bytes")]
    OutOfRange { size: u64 },
    #[error("image '{name}' is open read-only")]
    ReadOnly { name: String },
    #[error("image '{name}' has features {features:#x}, of which this version knows only {known:#x}; use the client that created it", known = super::names::FEATURES_KNOWN)]
    Features { name: String, features: u64 },
    #[error("shrinking image '{name}' to {size} bytes destroys data; allow it explicitly")]
    WouldShrink { name: String, size: u64 },
    #[error("this process has lost the lock of image '{name}' and can no longer use it: {why}")]
    Lost { name: String, why: String },
    #[error(
        "cannot decode the {what} of image '{name}': object '{object}' is damaged or from a newer version"
    )]
    Malformed { name: String, what: &'static str, object: String },
    #[error(transparent)]
    Op(#[from] OpError),
    #[error("the image was closed")]
    Closed,
    #[error("image '{image}' has no snapshot '{snap}'; `cairn image snap ls {}` lists all", ShellWord(.image))]
    NoSnap { image: String, snap: String },
    #[error("snapshot '{image}@{from}' is not older than '{at}'")]
    SnapNotOlder { image: String, from: String, at: String },
    #[error("the snapshot of image '{image}' was removed while it was read")]
    SnapRemoved { image: String },
    #[error(
        "image '{image}' gets snapshots or rollbacks faster than they are completed; pause these, and retry"
    )]
    KeepsChanging { image: String },
    #[error("image '{image}' already has a snapshot '{snap}'")]
    SnapExists { image: String, snap: String },
    #[error(
        "invalid name of a snapshot '{}': must have 1 to {max} bytes, without '/', '@' and control characters",
        .snap.escape_debug(), max = super::names::NAME_LEN_MAX
    )]
    BadSnapName { snap: String },
    #[error(
        "snapshot '{image}@{snap}' is protected; `cairn image snap unprotect {}` allows its removal",
        ShellWord(&format!("{image}@{snap}"))
    )]
    SnapProtected { image: String, snap: String },
    /// `needed_by` names snapshots of the clone, if only they still need the parent.
    #[error(
        "snapshot '{image}@{snap}' has {}; {}", clones(*.count, .clone), advice(.clone, .needed_by)
    )]
    SnapCloned { image: String, snap: String, count: usize, clone: Box<ImageRef>, needed_by: Vec<String> },
    #[error("snapshot '{image}@{snap}' has as many clones as it can have; clone another snapshot")]
    TooManyClones { image: String, snap: String },
    #[error(
        "image '{image}' has {count} snapshots; `cairn image snap rm --all {}` removes them", ShellWord(.image)
    )]
    HasSnapshots { image: String, count: usize },
    #[error(
        "a rollback of image '{image}' to snapshot '{snap}' was interrupted; \
         `cairn image snap rollback {}` completes it", ShellWord(&format!("{image}@{snap}"))
    )]
    RolledBackInPart { image: String, snap: String },
    #[error(
        "image '{image}' is a copy {}, and only that one is changed; `cairn image promote {}` makes this one usable",
        of_image(.source_image), ShellWord(.image)
    )]
    IsCopy { image: String, source_image: String },
    #[error("image '{image}' is not a copy")]
    NotACopy { image: String },
    #[error("the first copy of image '{image}' is incomplete, so there is nothing to use yet")]
    CopyIncomplete { image: String },
    #[error(
        "image '{image}' may lack the last changes {}: demote that one first; if it is lost, \
         `cairn image promote --force {}` goes back to '{head}'", of_image(.source_image), ShellWord(.image)
    )]
    NotDemoted { image: String, source_image: String, head: String },
    #[error(
        "image '{image}' was changed in both clusters since '{since}': run `cairn image demote` on it in the cluster \
         whose changes since then you give up"
    )]
    SplitBrain { image: String, since: String },
    #[error("the other cluster uses image '{image}', and replaces what was changed here since '{since}'")]
    GivenUp { image: String, since: String },
    #[error("the other cluster has another image '{image}': rename or remove one of them")]
    OtherImage { image: String },
    #[error(
        "image '{image}' was demoted in both clusters, with other changes in each: \
         `cairn image promote --force {}` where the right ones are", ShellWord(.image)
    )]
    BothDemoted { image: String },
    #[error(
        "there is no image '{name}' in the trash of pool '{pool}'; `cairn image trash ls {pool}` lists all"
    )]
    NotInTrash { pool: String, name: String },
    #[error(
        "the trash of pool '{pool}' has {} images '{name}'; use the id of one: {}", .ids.len(), .ids.join(", ")
    )]
    SeveralInTrash { pool: String, name: String, ids: Vec<String> },
    #[error("another client restores or deletes image '{name}', which was in the trash")]
    TrashChanged { name: String },
    #[error(
        "the snapshots do not show the same moment, because it took too long to create them; \
         they are removed again: try it again"
    )]
    NotOneMoment,
    #[error(
        "image '{image}' cannot be copied completely: no disk has its {len} bytes at offset {offset} any more; \
         write them again, for example by restoring the file in the guest, or copy a snapshot that still has them"
    )]
    DataLost { image: String, offset: u64, len: u64 },
    #[error(
        "image '{image}' is the same as '{listed}', because a change of its name was interrupted; \
         `cairn image rename {} {}` leaves it only that name", ShellWord(.image), ShellWord(.listed)
    )]
    SecondName { image: String, listed: String },
    #[error("image '{image}' is not a clone")]
    NotAClone { image: String },
    #[error(
        "the client that uses image '{image}' (session {client}) did not answer in time; \
         it may still do what it was asked to"
    )]
    Unanswered { image: String, client: u64 },
    #[error(
        "an earlier request to image '{image}' was given up and may still be executed; open the image again"
    )]
    WriteLost { image: String },
    /// The owner of the lock refused to do something for this client.
    #[error("{why}")]
    Refused { code: ErrorCode, why: String },
    #[error("cannot read the source at byte {offset}: {why}")]
    Source { offset: u64, why: String },
    #[error("cannot write the destination at byte {offset}: {why}")]
    Destination { offset: u64, why: String },
    #[error(
        "an import of a diff into image '{image}' is in progress or was interrupted; repeat \
         `cairn image import-diff`, or undo it with `cairn image snap rollback`"
    )]
    ImportedInPart { image: String },
    #[error(
        "a rollback of image '{image}' was interrupted, and its snapshot was removed; roll back to another \
         snapshot, or remove the image"
    )]
    RollbackAbandoned { image: String },
    #[error(
        "image '{image}' cannot be read: it is a clone, and its parent was removed with pool {pool}; \
         `cairn image rm {}` removes it", ShellWord(.image)
    )]
    Orphan { image: String, pool: PoolId },
    #[error(
        "image '{image}' in the trash has the protected snapshot '{snap}'; restore the image and unprotect the \
         snapshot, or delete both with `cairn image trash rm --force {}`", ShellWord(.image)
    )]
    ProtectedInTrash { image: String, snap: String },
    #[error("image '{image}' was {how} while it was read; start again, or read a snapshot")]
    Replaced { image: String, how: &'static str },
    #[error(
        "image '{image}' was written while it was copied, and {why}; copy a snapshot, or stop the writer"
    )]
    Written { image: String, why: String },
    #[error(
        "image '{image}' is being written by session {client} at {}, and {why}; copy a snapshot, or stop that client",
        .addr.socket.ip()
    )]
    HasWriter { image: String, client: u64, addr: EntityAddr, why: &'static str },
    #[error(
        "a rollback of image '{image}' by an RBD client is in progress or was interrupted; wait for it, or repeat it"
    )]
    InRbdRollback { image: String },
    #[error(
        "mirror '{image}' has only a part of a transfer; read one of its snapshots, or wait for the rest"
    )]
    InTransfer { image: String },
    #[error(
        "image '{pool}/{name}' was removed; `cairn image trash ls {pool}` shows whether it can be restored"
    )]
    Gone { pool: String, name: String },
    #[error(
        "image '{image}' is in use by session {client} at {}, which cannot grow it; if `cairn versions` shows an \
         older release there, migrate the VM or restart that client", .addr.socket.ip()
    )]
    CannotGrow { image: String, client: u64, addr: EntityAddr },
    #[error(
        "image '{image}' is being migrated; finish that with `rbd migration execute` and `commit`, or abort it"
    )]
    Migrating { image: String },
    #[error(
        "image '{image}' has the manual lock '{}'; `rbd lock rm {} {} client.{client}` removes it",
        .cookie.escape_debug(), ShellWord(.image), ShellWord(.cookie)
    )]
    Locked { image: String, cookie: String, client: u64 },
}

impl ImageError {
    /// Whether a request has touched a gap of its object.
    pub(super) fn is_gap(&self) -> bool {
        matches!(self, ImageError::Op(error) if error.code() == Some(ErrorCode::REMOTE))
    }

    /// Code for other clients that asked for something. Their users get the sentence, too.
    pub fn code(&self) -> ErrorCode {
        match self {
            ImageError::Exists { .. } | ImageError::SnapExists { .. } => ErrorCode::EXIST,
            ImageError::NotFound { .. } | ImageError::NoSnap { .. } => ErrorCode::NOENT,
            ImageError::InUse { .. } | ImageError::SnapProtected { .. } | ImageError::SnapCloned { .. } => {
                ErrorCode::BUSY
            }
            ImageError::ReadOnly { .. } | ImageError::IsCopy { .. } => ErrorCode::ROFS,
            ImageError::BadSnapName { .. } | ImageError::BadSize { .. } | ImageError::WouldShrink { .. } => {
                ErrorCode::INVAL
            }
            ImageError::Refused { code, .. } => *code,
            ImageError::Op(error) => error.code().unwrap_or(ErrorCode::IO),
            _ => ErrorCode::IO,
        }
    }
}

/// Names the image that a copy follows.
fn of_image(source: &str) -> String {
    if source.is_empty() { "of one in another cluster".to_owned() } else { format!("of {source}") }
}

/// Returns what ends the dependence of a clone on its parent.
fn advice(clone: &ImageRef, needed_by: &[String]) -> String {
    if clone.is_in_trash {
        return format!("`cairn image trash rm {}` deletes it", word(&clone.pool, &clone.image));
    }
    match needed_by {
        [] => format!("remove {clone}, or make it independent with `cairn image flatten {clone}`"),
        [first, ..] => format!(
            "its older snapshots still need the parent ({}); `cairn image snap rm {}` removes one",
            needed_by.join(", "),
            ShellWord(&format!("{clone}@{first}"))
        ),
    }
}

fn clones(count: usize, first: &ImageRef) -> String {
    if count == 1 { format!("the clone {first}") } else { format!("{count} clones, such as {first}") }
}

/// Returns the image's name, quoted for a command line.
fn word(pool: &str, name: &str) -> String {
    ShellWord(&format!("{pool}/{name}")).to_string()
}
