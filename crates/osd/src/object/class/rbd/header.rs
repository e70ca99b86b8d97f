//! Header of an image: its omap holds size, features and other properties, each under its own key.

use super::super::key_bytes;
use super::{Answer, Bytes, Call, ErrorCode, Stop, answer, fail, nothing};
use cairn_types::{SnapId, Timestamp};
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::OBJECT_LEN_MAX;
use cairn_wire::rbd::{IMPORT, MIRROR, ROLLBACK, SHARED, UNFINISHED, UNPROTECTED};

/// Feature bits, from Ceph's `include/rbd/features.h`.
pub mod feature {
    pub const LAYERING: u64 = 1;
    pub const STRIPING: u64 = 1 << 1;
    pub const EXCLUSIVE_LOCK: u64 = 1 << 2;
    pub const OBJECT_MAP: u64 = 1 << 3;
    pub const FAST_DIFF: u64 = 1 << 4;
    pub const DEEP_FLATTEN: u64 = 1 << 5;
    pub const JOURNALING: u64 = 1 << 6;
    pub const DATA_POOL: u64 = 1 << 7;
    pub const OPERATIONS: u64 = 1 << 8;
    pub const MIGRATING: u64 = 1 << 9;
    /// Makes librbd open the image read-only.
    pub const NON_PRIMARY: u64 = 1 << 10;
    /// cairn's own. RBD clients refuse the image.
    pub const PARTIAL_COPY_UP: u64 = cairn_wire::rbd::gaps::FEATURE_PARTIAL_COPY_UP;
    /// A bit that no RBD client knows, so that each refuses the image.
    pub const INCOMPLETE: u64 = 1 << 62;

    /// Features that this class supports.
    pub const ALL: u64 =
        LAYERING | STRIPING | EXCLUSIVE_LOCK | OBJECT_MAP | FAST_DIFF | DEEP_FLATTEN | DATA_POOL | OPERATIONS;
    /// Features that clients cannot set.
    pub const INTERNAL: u64 = DATA_POOL | OPERATIONS | MIGRATING;
    /// Features that can be enabled and disabled on an existing image.
    pub const MUTABLE: u64 = EXCLUSIVE_LOCK | OBJECT_MAP | FAST_DIFF | JOURNALING;
    /// Features that can only be disabled on an existing image.
    pub const DISABLE_ONLY: u64 = DEEP_FLATTEN | PARTIAL_COPY_UP;
    /// Features that a client must know to read the image.
    pub const INCOMPATIBLE: u64 = LAYERING | STRIPING | DATA_POOL | PARTIAL_COPY_UP;
    /// Features that a client must know to write the image.
    pub const RW_INCOMPATIBLE: u64 = INCOMPATIBLE
        | EXCLUSIVE_LOCK
        | OBJECT_MAP
        | FAST_DIFF
        | DEEP_FLATTEN
        | JOURNALING
        | OPERATIONS
        | MIGRATING;
}

/// ENOSYS: the class does not support a feature.
const NOSYS: ErrorCode = ErrorCode(-38);
/// EDOM: librbd's code for an invalid object size.
const DOM: ErrorCode = ErrorCode(-33);
/// Key that makes native clients copy from the parent as RBD does, also without deep-flatten.
const DEEP_COPIES: &str = "cairn.deep";
const NO_POOL: i64 = -1;
/// A number that no pool has. librbd opens an image with this data pool, and fails each read with ENODEV.
const MISSING_POOL: i64 = i64::MAX;

pub fn u64_of(from: &mut Reader<'_>) -> Result<u64, Malformed> {
    from.u64()
}

impl Call<'_, '_> {
    /// Order and object prefix of an unfinished image, if an RBD client asks. To these it is an empty image that cannot
    /// be written: `rbd ls -l` fails if it cannot open an image, and an import may take hours.
    pub fn unfinished(&mut self) -> Result<Option<(u8, String)>, Stop> {
        if !self.sender.is_ceph {
            return Ok(None);
        }
        self.get(UNFINISHED, |from| {
            let (_, mut from) = from.section(1)?;
            let (_size, order, _features) = (from.u64()?, from.u8()?, from.u64()?);
            Ok((order, from.string()?.to_owned()))
        })
    }

    /// Sets [`SHARED`] if an RBD client calls and the object is a header.
    pub fn note_rbd_client(&mut self) -> Result<(), Stop> {
        if self.sender.is_ceph && self.work.omap_get(b"object_prefix")?.is_some() {
            self.set(SHARED, |out| _ = out.u8(1))?;
        }
        Ok(())
    }

    /// Overlaps of the image and then of its snapshots, if it is a clone whose snapshots may lack their copies of the
    /// parent's objects. Otherwise none.
    pub fn shallow_overlaps(&mut self) -> Result<Vec<Option<u64>>, Stop> {
        self.work.omap_want(&[b"parent", b"features", DEEP_COPIES.as_bytes()])?;
        let Some(parent) = self.parent()? else { return Ok(Vec::new()) };
        if self.need("features", u64_of)? & feature::DEEP_FLATTEN != 0
            || self.work.omap_get(DEEP_COPIES.as_bytes())?.is_some()
        {
            return Ok(Vec::new());
        }
        Ok([parent.overlap].into_iter().chain(self.snaps()?.iter().map(|snap| snap.parent_overlap)).collect())
    }

    /// Lets a clone without snapshots change to RBD's copies when an RBD client locks it. The next native owner
    /// reads the key.
    pub fn begin_deep_copies(&mut self) -> Result<(), Stop> {
        if self.sender.is_ceph && self.shallow_overlaps()?.len() == 1 {
            self.set(DEEP_COPIES, |out| _ = out.u8(1))?;
        }
        Ok(())
    }

    /// Returns whether the current content has a part of a rollback, of a diff, or of a transfer to a mirror.
    fn is_mixed(&mut self) -> Result<bool, Stop> {
        self.work.omap_want(&[MIRROR, ROLLBACK, IMPORT, UNFINISHED].map(str::as_bytes))?;
        // A note of level 1 lacks the last field, and does not close the image.
        let is_closing = |from: &mut Reader<'_>| {
            let _diff = (from.bytes()?, from.bytes()?, from.u64()?);
            Ok(!from.is_empty())
        };
        let is_in_transfer = |from: &mut Reader<'_>| {
            let (_, mut from) = from.section(1)?;
            let (_source, head, next) = (from.bytes()?, from.bytes()?, from.bytes()?);
            Ok(head.is_empty() || !next.is_empty())
        };
        Ok(self.work.omap_get(ROLLBACK.as_bytes())?.is_some()
            || self.get(IMPORT, is_closing)? == Some(true)
            || self.get(MIRROR, is_in_transfer)? == Some(true))
    }

    /// How the current content is kept from an RBD client that only reads, if it is mixed. An incompatible feature would
    /// do, but then `rbd ls -l` would fail for the whole pool.
    fn concealment(&mut self) -> Result<Option<Concealment>, Stop> {
        if !self.sender.is_ceph || !self.is_mixed()? {
            return Ok(None);
        }
        let is_parent = self.snaps()?.iter().any(|snap| snap.children > 0 || snap.protection != UNPROTECTED);
        Ok(Some(if is_parent { Concealment::Empty } else { Concealment::Unreadable }))
    }

    /// Features that the caller may set.
    fn known_features(&self) -> u64 {
        feature::ALL | if self.sender.is_ceph { 0 } else { feature::PARTIAL_COPY_UP }
    }

    /// Incompatible features that keep RBD clients from writing in states that only native clients know.
    fn obstacles(&mut self) -> Result<u64, Stop> {
        let is_mixed = self.is_mixed()?;
        // librbd's rollback keeps the overlap, and its copies from the parent enter all snapshots.
        let is_uneven = self.shallow_overlaps()?.windows(2).any(|pair| pair[0] != pair[1]);
        let mut has = |key: &str| self.work.omap_get(key.as_bytes()).map(|value| value.is_some());
        if is_mixed || is_uneven || has(UNFINISHED)? {
            return Ok(feature::INCOMPLETE);
        }
        Ok(if has(MIRROR)? { feature::NON_PRIMARY } else { 0 })
    }
}

#[derive(PartialEq)]
enum Concealment {
    /// Its data pool seems to be missing. That also goes for its snapshots.
    Unreadable,
    /// Its size is 0. The guests of its clones must be able to read its snapshots.
    Empty,
}

pub fn create(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (size, order, features, prefix) = (from.u64()?, from.u8()?, from.u64()?, from.string()?);
    let data_pool = if from.is_empty() { NO_POOL } else { from.i64()? };
    if features & !call.known_features() != 0 {
        return fail(NOSYS);
    }
    if u32::from(order) > OBJECT_LEN_MAX.ilog2() {
        return fail(DOM);
    }
    let has_data_pool = features & feature::DATA_POOL != 0;
    if prefix.is_empty() || features & feature::OPERATIONS != 0 || has_data_pool != (data_pool != NO_POOL) {
        return fail(ErrorCode::INVAL);
    }
    if call.work.omap_get(b"object_prefix")?.is_some() {
        return fail(ErrorCode::EXIST);
    }
    let encode = |fill: &dyn Fn(&mut Writer)| {
        let mut out = Writer::default();
        fill(&mut out);
        out.finish()
    };
    let now = call.now;
    let time = |out: &mut Writer| {
        out.time(now);
    };
    let mut entries = vec![
        (key_bytes("access_timestamp"), encode(&time)),
        (key_bytes("create_timestamp"), encode(&time)),
        (key_bytes("features"), encode(&|out| _ = out.u64(features))),
        (key_bytes("modify_timestamp"), encode(&time)),
        (key_bytes("object_prefix"), encode(&|out| _ = out.string(prefix))),
        (key_bytes("order"), encode(&|out| _ = out.u8(order))),
        (key_bytes("size"), encode(&|out| _ = out.u64(size))),
        (key_bytes("snap_seq"), encode(&|out| _ = out.u64(0))),
    ];
    if call.sender.is_ceph && features & feature::DEEP_FLATTEN == 0 {
        entries.push((key_bytes(DEEP_COPIES), encode(&|out| _ = out.u8(1))));
    }
    if has_data_pool {
        entries.push((key_bytes("data_pool_id"), encode(&|out| _ = out.i64(data_pool))));
    }
    call.work.omap_set(&entries)?;
    nothing()
}

pub fn get_size(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = Reader::new(input).u64()?;
    call.work.omap_want(&[b"order", b"size", UNFINISHED.as_bytes()])?;
    if let Some((order, _)) = call.unfinished()? {
        return answer(|out| _ = out.u8(order).u64(0));
    }
    let order = call.need("order", |from| from.u8())?;
    let size = match SnapId(snap) {
        SnapId::HEAD if call.concealment()? == Some(Concealment::Empty) => 0,
        SnapId::HEAD => call.need("size", u64_of)?,
        snap => call.need_snap(snap)?.size,
    };
    answer(|out| {
        out.u8(order).u64(size);
    })
}

pub fn set_size(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let size = Reader::new(input).u64()?;
    call.work.omap_want(&[b"size", b"parent"])?;
    call.need("size", u64_of)?;
    let mut parent = call.parent()?;
    call.set("size", |out| _ = out.u64(size))?;
    // Data that was cut off must not reappear from the parent when the image grows again.
    if let Some(parent) = parent.as_mut().filter(|parent| parent.overlap.is_some_and(|len| len > size)) {
        parent.overlap = Some(size);
        call.set("parent", |out| parent.encode(out))?;
    }
    nothing()
}

pub fn get_features(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    from.u64()?;
    let read_only = !from.is_empty() && from.u8()? != 0;
    let obstacles = if call.sender.is_ceph && !read_only { call.obstacles()? } else { 0 };
    let features = if call.unfinished()?.is_some() { 0 } else { call.need("features", u64_of)? };
    let incompatible = if read_only { feature::INCOMPATIBLE } else { feature::RW_INCOMPATIBLE };
    answer(|out| {
        out.u64(features).u64(features & incompatible | obstacles);
    })
}

pub fn set_features(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (features, mask) = (from.u64()?, from.u64()?);
    let before = call.get("features", u64_of)?.unwrap_or(0);
    if mask & feature::INTERNAL != 0 {
        return fail(ErrorCode::INVAL);
    }
    if features & mask & !call.known_features() != 0 {
        return fail(ErrorCode::OPNOTSUPP);
    }
    let mask = mask & call.known_features();
    let (enabled, disabled) = (features & mask, !features & mask);
    if enabled & !feature::MUTABLE != 0 || disabled & !(feature::MUTABLE | feature::DISABLE_ONLY) != 0 {
        return fail(ErrorCode::INVAL);
    }
    call.note_rbd_client()?;
    if before & disabled & feature::DEEP_FLATTEN != 0 {
        call.set(DEEP_COPIES, |out| _ = out.u8(1))?;
    }
    call.set("features", |out| _ = out.u64(before & !mask | enabled))?;
    nothing()
}

pub fn get_flags(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = Reader::new(input).u64()?;
    call.work.need()?;
    let flags = match SnapId(snap) {
        SnapId::HEAD => call.get("flags", u64_of)?.unwrap_or(0),
        snap => call.need_snap(snap)?.flags,
    };
    answer(|out| {
        out.u64(flags);
    })
}

pub fn set_flags(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (flags, mask) = (from.u64()?, from.u64()?);
    let snap = if from.is_empty() { SnapId::HEAD } else { SnapId(from.u64()?) };
    if snap != SnapId::HEAD {
        let mut snap = call.need_snap(snap)?;
        snap.flags = snap.flags & !mask | flags & mask;
        call.set_snap(&snap)?;
        return nothing();
    }
    call.work.need()?;
    let before = call.get("flags", u64_of)?.unwrap_or(0);
    call.set("flags", |out| _ = out.u64(before & !mask | flags & mask))?;
    nothing()
}

pub fn get_object_prefix(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    let prefix = match call.unfinished()? {
        Some((_, prefix)) => prefix,
        None => call.need("object_prefix", |from| from.string().map(str::to_owned))?,
    };
    answer(|out| {
        out.string(&prefix);
    })
}

pub fn get_data_pool(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    let pool = match call.concealment()? {
        Some(Concealment::Unreadable) => MISSING_POOL,
        _ => call.get("data_pool_id", |from| from.i64())?.unwrap_or(NO_POOL),
    };
    answer(|out| {
        out.i64(pool);
    })
}

/// Length of a stripe unit in bytes, and the number of objects in a stripe. Only RBD clients use such images.
pub fn get_striping(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.omap_want(&[b"features", b"order", b"stripe_unit", b"stripe_count"])?;
    call.need_feature(feature::STRIPING)?;
    let unit = call.get("stripe_unit", u64_of)?.unwrap_or(object_len(call)?);
    let count = call.get("stripe_count", u64_of)?.unwrap_or(1);
    answer(|out| _ = out.u64(unit).u64(count))
}

pub fn set_striping(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (unit, count) = (from.u64()?, from.u64()?);
    call.work.need()?;
    call.need_feature(feature::STRIPING)?;
    if count == 0 || !object_len(call)?.is_multiple_of(unit) {
        return fail(ErrorCode::INVAL);
    }
    call.set("stripe_unit", |out| _ = out.u64(unit))?;
    call.set("stripe_count", |out| _ = out.u64(count))?;
    nothing()
}

fn object_len(call: &mut Call<'_, '_>) -> Result<u64, Stop> {
    call.need("order", |from| 1_u64.checked_shl(from.u8()?.into()).ok_or(Malformed))
}

fn get_time(call: &mut Call<'_, '_>, key: &str) -> Answer {
    let time = call.get(key, |from| from.time())?.unwrap_or(Timestamp(0));
    answer(|out| {
        out.time(time);
    })
}

fn set_time(call: &mut Call<'_, '_>, key: &str) -> Answer {
    call.work.need()?;
    let now = call.now;
    call.set(key, |out| _ = out.time(now))?;
    nothing()
}

pub fn get_create_timestamp(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    get_time(call, "create_timestamp")
}

pub fn get_access_timestamp(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    get_time(call, "access_timestamp")
}

pub fn get_modify_timestamp(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    get_time(call, "modify_timestamp")
}

pub fn set_access_timestamp(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    set_time(call, "access_timestamp")
}

pub fn set_modify_timestamp(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    set_time(call, "modify_timestamp")
}

pub fn get_all_features(_: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    answer(|out| {
        out.u64(feature::ALL);
    })
}

pub fn image_group_get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.need()?;
    if let Some(spec) = call.work.omap_get(cairn_wire::rbd::GROUP_REF.as_bytes())? {
        return Ok(spec);
    }
    answer(|out| {
        out.section(1, 1, |out| {
            out.i64(NO_POOL).string("");
        });
    })
}
