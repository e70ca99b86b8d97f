//! State of an object without its data and omap, and its stored form (`docs/internals/format/objects.md`).

use bytes::Bytes;
use cairn_coding::Coded;
use cairn_pg::Version;
use cairn_store::Stat;
use cairn_types::{EntityAddr, Epoch, SnapId, Timestamp, subtract};
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::Watcher;
use cairn_wire::rbd::gaps::Parts;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;
use std::sync::Arc;

/// Stored attribute: the version of the group's last change of the object.
pub const VERSION_XATTR: &str = "_v";
/// Stored attribute: [`Info`], and then [`Coded`] if the object has shards. Each write sets it anyway.
pub const INFO_XATTR: &str = "_i";
/// Stored attribute: the watchers; absent if there are none.
pub const WATCHERS_XATTR: &str = "_w";
/// Stored attribute of a clone: the snapshots for which it preserves the object.
pub const SNAPS_XATTR: &str = "_c";
/// Stored attribute: the ranges that no copy has any more; absent if there are none.
pub const LOST_XATTR: &str = "_l";
/// Stored attribute: the parts that show the parent of a clone; absent if there never were any. From level 4.
pub const GAPS_XATTR: &str = "_g";
/// Prefix of clients' attribute names in the store.
pub const CLIENT_XATTR_PREFIX: char = '.';

/// Limit of watches on one object.
pub const WATCHERS_MAX: usize = 128;
/// Lost ranges for which each object has room. Further ones count as attributes of clients.
pub const LOST_RANGES_MAX: usize = 128;
/// Part of the store's limit for an object's attributes that is reserved for the OSD's own, bytes. `_i`, `_v`,
/// [`WATCHERS_MAX`] watchers of at most 47 bytes and [`LOST_RANGES_MAX`] ranges take less.
pub const OWN_XATTRS_LEN: usize = 8 << 10;
/// Limit of the names and values of clients' attributes on one object, bytes.
pub const CLIENT_XATTRS_LEN_MAX: usize = cairn_store::limits::XATTRS_BYTES_MAX - OWN_XATTRS_LEN;

const INFO_VERSION: u8 = 2;
/// The same, followed by the coded sectors. From level 3.
const CODED_INFO_VERSION: u8 = 3;
const SNAPS_VERSION: u8 = 1;
const WATCHERS_VERSION: u8 = 1;
const LOST_VERSION: u8 = 1;

/// Error in a stored object.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadObject {
    /// One of the OSD's own attributes is missing.
    #[error("attribute {name} of the object is missing: it was not written by this program")]
    Missing {
        /// Name of the attribute.
        name: &'static str,
    },
    /// One of the OSD's own attributes does not decode.
    #[error("attribute {name} of the object is damaged, or of a version that is not known here")]
    Malformed {
        /// Name of the attribute.
        name: &'static str,
    },
    /// An attribute has an unknown name.
    #[error("attribute {name:?} of the object has a name that is not known here")]
    Unknown {
        /// Name of the attribute.
        name: String,
    },
}

/// Properties of an object that clients see besides its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Info {
    /// User version. It grows with every change except those of watches.
    pub user_version: u64,
    /// Modification time, by the last writer's clock.
    pub mtime: Timestamp,
    /// Expected size of the object as advised by the client, bytes; 0 if unknown.
    pub expected_object_len: u64,
    /// Expected size of writes as advised by the client, bytes; 0 if unknown.
    pub expected_write_len: u64,
    /// Newest snapshot when the object was last changed. It existed like this at every later one.
    pub snap_seq: u64,
}

impl Info {
    pub(super) const ENCODED_LEN: usize = 41;

    #[inline(always)]
    pub(crate) fn encode_with(&self, coded: Option<&Coded>) -> smallvec::SmallVec<u8, 64> {
        match coded {
            None => smallvec::SmallVec::from(self.to_array()),
            Some(coded) => self.encode_coded(coded).into(),
        }
    }

    fn encode_coded(&self, coded: &Coded) -> Vec<u8> {
        let mut out = coded.encode_after(&self.to_array());
        out[0] = CODED_INFO_VERSION;
        out
    }

    pub(crate) fn to_array(self) -> [u8; Info::ENCODED_LEN] {
        let fields = [
            self.user_version,
            self.mtime.0,
            self.expected_object_len,
            self.expected_write_len,
            self.snap_seq,
        ];
        let mut out = [INFO_VERSION; Info::ENCODED_LEN];
        out[1..].copy_from_slice(fields.map(u64::to_le_bytes).as_flattened());
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<(Info, Option<Arc<Coded>>), Malformed> {
        let mut from = Reader::new(bytes);
        let version = from.u8()?;
        let info = Info {
            user_version: from.u64()?,
            mtime: Timestamp(from.u64()?),
            expected_object_len: from.u64()?,
            expected_write_len: from.u64()?,
            snap_seq: from.u64()?,
        };
        match version {
            INFO_VERSION => from.end().map(|()| (info, None)),
            CODED_INFO_VERSION => Ok((info, Some(Coded::decode(from.rest())?.into()))),
            _ => Err(Malformed),
        }
    }
}

/// Encodes a version for `_v`.
pub fn encode_version(version: Version) -> Bytes {
    Bytes::copy_from_slice(&version_array(version))
}

pub(crate) fn version_array(version: Version) -> [u8; 12] {
    let mut out = [0; 12];
    out[..4].copy_from_slice(&version.epoch.0.to_le_bytes());
    out[4..].copy_from_slice(&version.version.to_le_bytes());
    out
}

/// Decodes the version in `_v`.
///
/// # Errors
/// [`BadObject::Malformed`] if it does not decode.
pub fn decode_version(bytes: &[u8]) -> Result<Version, BadObject> {
    let mut from = Reader::new(bytes);
    let mut version = || {
        let version = Version { epoch: Epoch(from.u32()?), version: from.u64()? };
        from.end().map(|()| version)
    };
    version().map_err(|_| BadObject::Malformed { name: VERSION_XATTR })
}

/// Encodes the snapshots of a clone, newest first: the newest, the number of others, and for each its distance
/// from the one before, as groups of seven bits, the lowest first.
pub(crate) fn encode_snaps(snaps: &[SnapId]) -> Bytes {
    let mut out = Writer::with_capacity(13 + 2 * snaps.len());
    let newest = snaps.first().copied().unwrap_or(SnapId(0));
    out.u8(SNAPS_VERSION).u64(newest.0).u32(snaps.len().saturating_sub(1) as u32);
    for pair in snaps.windows(2) {
        let mut left = pair[0].0 - pair[1].0;
        while left >= 0x80 {
            out.u8(left as u8 | 0x80);
            left >>= 7;
        }
        out.u8(left as u8);
    }
    out.finish()
}

pub(crate) fn decode_snaps(bytes: &[u8]) -> Result<Vec<SnapId>, Malformed> {
    let mut from = Reader::new(bytes);
    if from.u8()? != SNAPS_VERSION {
        return Err(Malformed);
    }
    let mut snap = from.u64()?;
    let count = from.count(1)?;
    let mut snaps = Vec::with_capacity(1 + count);
    snaps.push(SnapId(snap));
    for _ in 0..count {
        let (mut distance, mut shift) = (0_u64, 0);
        loop {
            let byte = from.u8()?;
            distance |= u64::from(byte & 0x7f).checked_shl(shift).ok_or(Malformed)?;
            if byte < 0x80 {
                break;
            }
            shift += 7;
        }
        snap = snap.checked_sub(distance).filter(|_| distance > 0).ok_or(Malformed)?;
        snaps.push(SnapId(snap));
    }
    from.end()?;
    Ok(snaps)
}

pub(crate) fn encode_gaps(gaps: Parts) -> Bytes {
    let mut out = Writer::with_capacity(Parts::LEN_MAX);
    gaps.encode(&mut out);
    out.finish()
}

/// Encodes lost ranges (offset, length).
pub(crate) fn encode_lost(lost: &[(u64, u64)]) -> Bytes {
    let mut out = Writer::with_capacity(5 + 8 * lost.len());
    out.u8(LOST_VERSION).u32(lost.len() as u32);
    for (offset, len) in lost {
        // Objects are far smaller than 4 GiB.
        out.u32(*offset as u32).u32(*len as u32);
    }
    out.finish()
}

pub(crate) fn decode_lost(bytes: &[u8]) -> Result<Vec<(u64, u64)>, Malformed> {
    let mut from = Reader::new(bytes);
    if from.u8()? != LOST_VERSION {
        return Err(Malformed);
    }
    let count = from.count(8)?;
    let lost = (0..count).map(|_| Ok((from.u32()?.into(), from.u32()?.into()))).collect::<Result<_, _>>()?;
    from.end()?;
    Ok(lost)
}

/// Bytes that so many lost ranges take beyond [`OWN_XATTRS_LEN`].
pub(crate) fn excess_len(lost_count: usize) -> usize {
    8 * lost_count.saturating_sub(LOST_RANGES_MAX)
}

fn have_room(lost_count: usize, others_len: usize) -> bool {
    lost_count <= LOST_RANGES_MAX || others_len + excess_len(lost_count) <= CLIENT_XATTRS_LEN_MAX
}

/// Adds lost ranges to those of a stored object.
///
/// # Errors
/// [`BadObject::Malformed`] if those do not decode, or if its attributes have no room for all.
pub fn note_lost(stat: &mut Stat, lost: &[(u64, u64)]) -> Result<(), BadObject> {
    let bad = |_| BadObject::Malformed { name: LOST_XATTR };
    let before =
        stat.xattrs.get(LOST_XATTR).map_or(Ok(Vec::new()), |bytes| decode_lost(bytes)).map_err(bad)?;
    let mut all: Vec<(u64, u64)> = subtract(&before, lost).into_iter().chain(lost.iter().copied()).collect();
    all.sort_unstable();
    let others = stat.xattrs.iter().filter(|(name, _)| *name != LOST_XATTR);
    let others_len: usize = others.map(|(name, value)| name.len() + value.len()).sum();
    if !have_room(all.len(), others_len + Coded::LEN_MAX) {
        return Err(bad(Malformed));
    }
    stat.xattrs.insert(LOST_XATTR.to_owned(), encode_lost(&all));
    Ok(())
}

pub(crate) fn encode_watchers(watchers: &[Watcher]) -> Bytes {
    let mut out = Writer::with_capacity(5 + 48 * watchers.len());
    out.u8(WATCHERS_VERSION).u32(watchers.len() as u32);
    for Watcher { client, cookie, addr, timeout_ms } in watchers {
        out.u64(*client).u64(*cookie).u32(*timeout_ms).u64(addr.nonce).u16(addr.socket.port());
        match addr.socket.ip() {
            IpAddr::V4(ip) => out.u8(4).put(&ip.octets()),
            IpAddr::V6(ip) => out.u8(6).put(&ip.octets()),
        };
    }
    out.finish()
}

fn decode_watchers(bytes: &[u8]) -> Result<Vec<Watcher>, Malformed> {
    let mut from = Reader::new(bytes);
    if from.u8()? != WATCHERS_VERSION {
        return Err(Malformed);
    }
    let count = from.count(35)?;
    let mut watchers = Vec::with_capacity(count);
    for _ in 0..count {
        let (client, cookie, timeout_ms) = (from.u64()?, from.u64()?, from.u32()?);
        let (nonce, port) = (from.u64()?, from.u16()?);
        let ip = match from.u8()? {
            4 => IpAddr::V4(Ipv4Addr::from(*from.take(4)?.first_chunk().ok_or(Malformed)?)),
            6 => IpAddr::V6(Ipv6Addr::from(*from.take(16)?.first_chunk().ok_or(Malformed)?)),
            _ => return Err(Malformed),
        };
        let addr = EntityAddr { socket: (ip, port).into(), nonce };
        watchers.push(Watcher { client, cookie, addr, timeout_ms });
    }
    from.end()?;
    Ok(watchers)
}

/// State of an object that may or may not exist, without its data and omap. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectState {
    pub(crate) exists: bool,
    pub(crate) size: u64,
    pub(crate) version: Version,
    pub(crate) info: Info,
    pub(crate) watchers: Option<Arc<Vec<Watcher>>>,
    /// Attributes of clients, without the stored prefix.
    pub(crate) xattrs: Option<Arc<BTreeMap<String, Bytes>>>,
    /// Length of the names and values in `xattrs` as the store counts them, bytes.
    pub(crate) xattrs_len: usize,
    pub(crate) omap_header: Bytes,
    pub(crate) has_omap: bool,
    /// Snapshots of a clone, newest first.
    pub(crate) snaps: Option<Arc<Vec<SnapId>>>,
    /// Ranges (offset, length) that no copy has, until they are written again. Ascending.
    pub(crate) lost: Option<Arc<Vec<(u64, u64)>>>,
    /// Sectors that are in shards. The replicas have zeros there.
    pub(crate) coded: Option<Arc<Coded>>,
    /// Parts that have not been copied from the parent of a clone. They are holes. `None` if there never were any.
    pub(crate) gaps: Option<Arc<Parts>>,
}

impl ObjectState {
    /// State of an object that does not exist.
    pub fn absent() -> ObjectState {
        ObjectState::default()
    }

    /// Upper bound of the index bytes of the attributes that not every object has.
    pub(crate) fn stored_xattrs_len(&self) -> u64 {
        let count = self.xattrs.as_ref().map_or(0, |xattrs| xattrs.len());
        (self.xattrs_len
            + 8 * count
            + 64 * self.watchers().len()
            + 16 * self.lost().len()
            + self.gaps.as_ref().map_or(0, |_| 16 + Parts::LEN_MAX)
            + self.coded().map_or(0, Coded::encoded_len)) as u64
    }

    /// Decodes the store's metadata of an object; `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the object was not written by [`super::apply`] or [`super::unpack`].
    pub fn from_stored(stat: Option<Stat>) -> Result<ObjectState, BadObject> {
        let Some(stat) = stat else { return Ok(ObjectState::absent()) };
        let (size, has_omap) = (stat.size, stat.has_omap);
        let mut state = ObjectState { exists: true, size, has_omap, ..ObjectState::default() };
        state.omap_header = stat.omap_header;
        let mut xattrs = BTreeMap::new();
        let (mut has_version, mut has_info) = (false, false);
        for (name, value) in stat.xattrs {
            if let Some(client) = name.strip_prefix(CLIENT_XATTR_PREFIX) {
                state.xattrs_len += name.len() + value.len();
                xattrs.insert(client.to_owned(), value);
                continue;
            }
            match name.as_str() {
                VERSION_XATTR => {
                    state.version = decode_version(&value)?;
                    has_version = true;
                }
                INFO_XATTR => {
                    (state.info, state.coded) =
                        Info::decode(&value).map_err(|_| BadObject::Malformed { name: INFO_XATTR })?;
                    has_info = true;
                }
                WATCHERS_XATTR => {
                    let watchers =
                        decode_watchers(&value).map_err(|_| BadObject::Malformed { name: WATCHERS_XATTR })?;
                    state.watchers = (!watchers.is_empty()).then(|| Arc::new(watchers));
                }
                SNAPS_XATTR => {
                    let snaps =
                        decode_snaps(&value).map_err(|_| BadObject::Malformed { name: SNAPS_XATTR })?;
                    state.snaps = Some(Arc::new(snaps));
                }
                LOST_XATTR => {
                    let lost = decode_lost(&value).map_err(|_| BadObject::Malformed { name: LOST_XATTR })?;
                    state.lost = Some(Arc::new(lost));
                }
                GAPS_XATTR => {
                    let gaps = Parts::decode(&mut Reader::new(&value));
                    state.gaps = Some(gaps.map_err(|_| BadObject::Malformed { name: GAPS_XATTR })?.into());
                }
                _ => return Err(BadObject::Unknown { name }),
            }
        }
        state.xattrs = (!xattrs.is_empty()).then(|| Arc::new(xattrs));
        for (is_there, name) in [(has_version, VERSION_XATTR), (has_info, INFO_XATTR)] {
            if !is_there {
                return Err(BadObject::Missing { name });
            }
        }
        Ok(state)
    }

    pub fn exists(&self) -> bool {
        self.exists
    }

    /// Size of the data, bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Version that was recorded when the state was read from the store. Executed changes do not update it.
    /// [`Version::ZERO`] if the object did not exist.
    pub fn stored_version(&self) -> Version {
        self.version
    }

    /// User version, modification time and advice.
    pub fn info(&self) -> &Info {
        &self.info
    }

    /// Returns whether this version shows the object as it was at a snapshot: it exists, and was last changed
    /// before. It must be the oldest one that is not older than the snapshot.
    pub fn is_of(&self, snap: SnapId) -> bool {
        self.exists && self.info.snap_seq < snap.0
    }

    /// Snapshots for which a clone preserves its object, newest first; empty for a head.
    pub fn snaps(&self) -> &[SnapId] {
        self.snaps.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Ranges (offset, length) that no copy has. They cannot be read until they are written again.
    pub fn lost(&self) -> &[(u64, u64)] {
        self.lost.as_deref().map_or(&[], Vec::as_slice)
    }

    pub(crate) fn gaps(&self) -> Parts {
        self.gaps.as_deref().copied().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn has_gap_in(&self, bytes: Range<u64>) -> bool {
        self.gaps.as_ref().is_some_and(|gaps| gaps.touches(bytes))
    }

    /// Sectors that are in shards.
    pub fn coded(&self) -> Option<&Coded> {
        self.coded.as_deref()
    }

    /// Bytes of the store's limit for attributes that the list of coded sectors may come to take.
    pub(crate) fn coded_reserve(&self) -> usize {
        if self.coded.is_some() { Coded::LEN_MAX } else { 0 }
    }

    /// Whether its attributes have room for so many lost ranges.
    pub(crate) fn has_room_for_lost(&self, count: usize) -> bool {
        let snaps_len = self.snaps.as_ref().map_or(0, |snaps| encode_snaps(snaps).len());
        have_room(count, self.xattrs_len + snaps_len + self.coded_reserve())
    }

    /// Whether the snapshots of a clone fit beside the attributes of clients.
    pub(crate) fn has_room_for_snaps(&self) -> bool {
        let others_len = self.xattrs_len + self.coded_reserve();
        self.snaps
            .as_ref()
            .is_none_or(|snaps| others_len + encode_snaps(snaps).len() <= CLIENT_XATTRS_LEN_MAX)
    }

    /// Whether its data may go to shards. Its attributes must have room for the list of coded sectors.
    pub(crate) fn is_foldable(&self) -> bool {
        let snaps_len = self.snaps.as_ref().map_or(0, |snaps| encode_snaps(snaps).len());
        !self.has_omap
            && self.lost.is_none()
            && self.xattrs_len + snaps_len + Coded::LEN_MAX <= CLIENT_XATTRS_LEN_MAX
    }

    pub fn watchers(&self) -> &[Watcher] {
        self.watchers.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Approximate memory use, bytes, for the limit of caches.
    pub fn memory_bytes(&self) -> usize {
        // The usual size, since the fast path must not change the sum.
        let coded = if self.coded.is_some() { 384 } else { 0 };
        size_of::<ObjectState>()
            + self.xattrs_len
            + coded
            + self.gaps.as_ref().map_or(0, |_| size_of::<Parts>())
            + self.omap_header.len()
            + 64 * self.watchers().len()
    }

    /// Number of clients' attributes.
    pub(crate) fn xattrs_count(&self) -> usize {
        self.xattrs.as_ref().map_or(0, |xattrs| xattrs.len())
    }

    pub(crate) fn xattr(&self, name: &str) -> Option<&Bytes> {
        self.xattrs.as_deref()?.get(name)
    }

    pub(crate) fn set_xattr(&mut self, name: &str, value: Bytes) {
        let added = 1 + name.len() + value.len();
        let before = Arc::make_mut(self.xattrs.get_or_insert_default()).insert(name.to_owned(), value);
        self.xattrs_len += added;
        self.xattrs_len -= before.map_or(0, |before| 1 + name.len() + before.len());
    }

    pub(crate) fn remove_xattr(&mut self, name: &str) {
        if let Some(xattrs) = &mut self.xattrs
            && let Some(before) = Arc::make_mut(xattrs).remove(name)
        {
            self.xattrs_len -= 1 + name.len() + before.len();
            if xattrs.is_empty() {
                self.xattrs = None;
            }
        }
    }
}
