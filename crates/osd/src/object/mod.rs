//! Objects: execution of clients' requests, and object classes.
//!
//! This module is pure: it uses no store and no clock. [`kind_of`] tells how a request may be ordered, and
//! [`execute()`] runs it over a [`View`] of its object. Data that the view lacks is returned as [`ReadNeeded`]s.
//! The caller reads it and runs the request again from the start. The outcome of a change is a [`Blob`],
//! which each copy converts into store operations with [`apply`]. Data written by clients is not copied and
//! keeps their checksums.
//!
//! To end an expired watch, the OSD executes a request with one `Unwatch` in the name of the client.

mod bases;
mod bounds;
mod change;
mod class;
pub(crate) mod conversion;
mod execute;
mod footprint;
mod kind;
mod pack;
mod revert;
mod snap_set;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod view;
mod work;

pub use bases::BASES_MAX;
pub(crate) use bases::{extend_over, whole_blocks};
pub use bounds::OMAP_PAGE_LEN_MAX;
pub use change::{BadChange, CHANGE_META_LEN_MAX, apply, check, removal};
pub(crate) use change::{FAST_WRITE_LEN, fast_write, shared_blocks, whole_block_sums};
pub(crate) use class::fill_of;
pub use execute::execute;
pub(crate) use footprint::{Footprint, merged_by_write};
pub use kind::kind_of;
pub use pack::{Changed, PIECE_DATA_LEN, PieceLimit, Shared, pack, partial_object, remove, restore, unpack};
pub(crate) use revert::{Circumstances, revert};
pub(crate) use snap_set::{SnapListing, list_snaps};
pub(crate) use state::version_array;
pub use state::{
    BadObject, CLIENT_XATTR_PREFIX, INFO_XATTR, Info, LOST_RANGES_MAX, LOST_XATTR, ObjectState, SNAPS_XATTR,
    VERSION_XATTR, WATCHERS_MAX, WATCHERS_XATTR, decode_version, encode_version, note_lost,
};
pub use view::{Changes, ReadNeeded, ReadResult, View};

use cairn_pg::Blob;
use cairn_types::{
    EntityAddr, EntityName, HostName, KeyHash, OsdMap, PoolId, Rights, SessionId, SnapId, Timestamp,
};
use cairn_wire::op::{OpResult, Watcher};
use cairn_wire::{ErrorCode, Payload};
use smallvec::SmallVec;

/// Pool id for the OSD's own objects. No pool has it, so they never mix with clients' objects.
pub const OWN_POOL: PoolId = PoolId(-1);

/// Limit of the output that a request keeps if it changes the object, bytes. It is remembered for resends.
/// Further outputs are omitted.
pub const WRITE_OUTPUT_LEN_MAX: usize = 16 << 10;

/// Longest answer to a change in a group's log, bytes: [`WRITE_OUTPUT_LEN_MAX`] and its encoding overhead.
pub const ANSWER_LEN_MAX: usize = 2 * WRITE_OUTPUT_LEN_MAX;

/// Sender of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sender {
    /// Session id.
    pub client: u64,
    /// IP address as this OSD sees it, port 0, and the session id. Another OSD may see another address.
    pub addr: EntityAddr,
    /// Name in the certificate.
    pub entity: EntityName,
    /// Hash of the public key in the certificate.
    pub key: KeyHash,
    /// Host name, if the client sends one.
    pub host: Option<HostName>,
    /// Whether it speaks the Ceph protocol.
    pub is_ceph: bool,
}

impl Sender {
    /// Returns whether the map blocklists the sender.
    pub fn is_blocklisted(&self, map: &OsdMap) -> bool {
        !map.blocklist.is_empty()
            && (map.is_blocklisted(SessionId(self.client), self.host.as_ref())
                || map.is_network_blocklisted(self.addr.socket.ip()))
    }

    /// Returns whether the sender may do what slows other clients down.
    pub fn is_operator(&self, map: &OsdMap) -> bool {
        map.rights(&self.entity, &self.key).is_some_and(Rights::is_operator)
    }
}

/// Values that the primary provides for the execution of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// Wall clock of the primary, for timestamps that classes store and for the expiry of locks.
    pub now: Timestamp,
    /// User version that the object gets if the request changes it. It must be above that of every earlier
    /// change in the group, so that a recreated object continues to count. The counter of the group's next
    /// version satisfies this.
    pub user_version: u64,
    /// Longest record, in bytes, that every copy's store accepts. A larger change is answered with MSGSIZE.
    /// See [`check`].
    pub record_bytes_max: usize,
}

/// Change of a watch. Those of a writing request take effect when its change is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchChange {
    /// The watch is new, or was renewed, perhaps from another address or with another time-out.
    Begun(Watcher),
    /// The client has confirmed the watch.
    Alive {
        /// Session id of the client.
        client: u64,
        /// Id of the watch, chosen by the client.
        cookie: u64,
    },
    /// The watch has ended, by request of its client or because the object is removed.
    Ended {
        /// Watch before it ended.
        watcher: Watcher,
        /// The object is removed, so the client must be told.
        is_removal: bool,
    },
}

/// Outcome of [`execute()`].
#[derive(Clone, PartialEq, Debug)]
#[allow(clippy::large_enum_variant, reason = "the commonest outcome; a box would be an allocation per write")]
pub enum Executed {
    /// More data is needed. Add it to the view and execute the request again from the start.
    ReadsNeeded(SmallVec<ReadNeeded, 2>),
    /// The request names too few snapshots: nothing tells for which of the older ones the object has to be
    /// preserved.
    SnapsNeeded,
    /// The object does not change: the request only read, failed, or had nothing to do.
    Read {
        /// One result for each executed operation.
        results: Vec<OpResult>,
        /// Data of the object; empty if the request is one that writes.
        data: Payload,
        /// OK, or the code of the operation that failed.
        code: ErrorCode,
        /// User version of the object; 0 if it does not exist.
        user_version: u64,
        /// Watches that were confirmed.
        watch: Vec<WatchChange>,
    },
    /// The object changes.
    Write {
        /// Change for every copy to apply.
        change: Blob,
        /// Number of the clone that preserves the object as it was before, if it makes one.
        clone: Option<SnapId>,
        /// One result for each operation, without data of the object.
        results: Vec<OpResult>,
        /// Always OK.
        code: ErrorCode,
        /// Whether the change removes the object.
        deletes: bool,
        /// State of the object after the change.
        after: ObjectState,
        /// User version after the change; for a removed object, that of the removal.
        user_version: u64,
        /// Watches that began, ended or were confirmed.
        watch: Vec<WatchChange>,
    },
}
