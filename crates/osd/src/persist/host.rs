//! Data that belongs to no group: the superblock and the maps, as omap entries of one object. Maps are split
//! into pieces, since the store limits the length of a value.

use super::{FormError, LoadedPg, OWN_POOL, PersistError, Writer, form, load_pg};
pub use crate::core::KEEP_MAPS_STEP;
use crate::core::Superblock;
use bytes::{BufMut, Bytes, BytesMut};
use cairn_mon_api::{MapBatch, limits::MAX_MAPS_PER_MESSAGE};
use cairn_pg::PersistedPg;
use cairn_store::device::Device;
use cairn_store::{Edit, Engine, Op, ReadError, Transaction};
use cairn_types::{
    Epoch, Fsid, Level, ObjectId, ObjectKey, OsdId, OsdMap, OsdMapIncremental, OsdUuid, PgId, SnapId,
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Collection for data that belongs to no group.
pub const HOST: PgId = PgId { pool: OWN_POOL, seed: 0 };

const SUPERBLOCK: &[u8] = b"s";
const FULL: u8 = b'f';
const INCREMENT: u8 = b'd';

/// Length of one piece of a map, bytes, below the store's limit of a value.
const PIECE_BYTES: usize = 512 << 10;

/// Bytes of increments in a message, which may also have a whole map.
const BATCH_BYTES: usize = 1 << 20;
/// Entries read at once during a start. Pieces of maps are the longest.
const LOAD_STEP: usize = 64;

fn host_object() -> ObjectKey {
    ObjectKey::new(ObjectId {
        pool: OWN_POOL,
        hash: 0,
        namespace: String::new(),
        key: String::new(),
        name: "osd".into(),
        snap: SnapId::HEAD,
    })
}

/// Stored data that a start needs.
#[derive(Debug)]
pub struct Host {
    /// Superblock of the OSD.
    pub superblock: Superblock,
    /// Oldest whole map from which all changes up to the newest are stored, and these changes.
    pub maps: Option<(OsdMap, Vec<OsdMapIncremental>)>,
    /// All stored groups.
    pub groups: Vec<PersistedPg>,
    /// Writer that continues from here.
    pub writer: Writer,
    /// Collections whose group was removed.
    pub removing: Vec<PgId>,
}

/// Index of the stored maps, with the number of pieces of each.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MapsKept {
    pieces: BTreeMap<(u8, Epoch), u16>,
}

fn map_key(kind: u8, epoch: Epoch, piece: u16) -> Bytes {
    let mut key = BytesMut::with_capacity(7);
    key.put_u8(kind);
    key.put_u32(epoch.0);
    key.put_u16(piece);
    key.freeze()
}

fn map_of(key: &[u8]) -> Option<(u8, Epoch, u16)> {
    let &[kind @ (FULL | INCREMENT), e0, e1, e2, e3, p0, p1] = key else { return None };
    Some((kind, Epoch(u32::from_be_bytes([e0, e1, e2, e3])), u16::from_be_bytes([p0, p1])))
}

/// Stored form of the superblock. It is a separate type, so that a new field in the core's type does not
/// change the format unnoticed.
pub(super) type Stored = (Fsid, OsdUuid, OsdId, Option<Epoch>, Option<(Epoch, Epoch)>, Vec<u64>);

/// Operation that replaces the superblock. The collection must exist: see [`create_host`].
pub fn superblock_op(superblock: &Superblock) -> Op {
    let Superblock { fsid, uuid, whoami, born, clean, incarnations } = *superblock;
    let stored: Stored = (fsid, uuid, whoami, born, clean, incarnations.iter().collect());
    Op::edit(
        HOST,
        host_object(),
        Edit::OmapSet(vec![(Bytes::from_static(SUPERBLOCK), form::encode(&stored))]),
    )
}

/// First transaction of a new store.
pub fn create_host(superblock: &Superblock) -> Transaction {
    let make =
        [Op::CreateCollection(HOST), Op::edit(HOST, host_object(), Edit::Touch), superblock_op(superblock)];
    Transaction { ops: make.into() }
}

/// Stores maps and removes those before `remove_before`, an epoch of which there must be a whole map.
pub fn maps_transaction(
    kept: &mut MapsKept,
    full: Option<&OsdMap>,
    increments: &[OsdMapIncremental],
    remove_before: Option<Epoch>,
) -> Transaction {
    let mut set = Vec::new();
    let mut gone = Vec::new();
    if let Some(map) = full {
        kept.put(FULL, map.epoch, map.levels.cluster, map, &mut set, &mut gone);
    }
    for change in increments {
        let level = change.levels.unwrap_or_default().cluster;
        kept.put(INCREMENT, change.epoch, level, change, &mut set, &mut gone);
    }
    if let Some(first) = remove_before {
        // The change that leads to the first map is not needed either, since the whole map is stored.
        let old = |(kind, epoch): &(u8, Epoch)| *epoch < first || (*epoch == first && *kind == INCREMENT);
        let old: Vec<(u8, Epoch)> = kept.pieces.keys().copied().filter(old).collect();
        // Removed by age, so that an interrupted removal leaves no gap: a whole map goes after the changes
        // before it.
        let mut old: Vec<(Epoch, u8)> = old.into_iter().map(|(kind, epoch)| (epoch, kind)).collect();
        old.sort_unstable();
        for (epoch, kind) in old.into_iter().take(KEEP_MAPS_STEP) {
            let pieces = kept.pieces.remove(&(kind, epoch)).unwrap_or_default();
            gone.extend((0..pieces).map(|piece| map_key(kind, epoch, piece)));
        }
    }
    let mut ops = Vec::new();
    if !gone.is_empty() {
        ops.push(Op::edit(HOST, host_object(), Edit::OmapRemove(gone)));
    }
    if !set.is_empty() {
        ops.push(Op::edit(HOST, host_object(), Edit::OmapSet(set)));
    }
    Transaction { ops }
}

impl MapsKept {
    fn put<T: Serialize>(
        &mut self,
        kind: u8,
        epoch: Epoch,
        level: Level,
        map: &T,
        set: &mut Vec<(Bytes, Bytes)>,
        gone: &mut Vec<Bytes>,
    ) {
        // With the cluster's level, an older OSD ends at its start. It would otherwise run on, refused by the monitors,
        // even after the newer program is installed again.
        let mut bytes = Vec::new();
        form::encode_from(level, map, &mut bytes);
        let bytes = Bytes::from(bytes);
        let pieces = bytes.len().div_ceil(PIECE_BYTES) as u16; // a value has at most 4 MiB
        for piece in 0..pieces {
            let from = usize::from(piece) * PIECE_BYTES;
            let to = bytes.len().min(from + PIECE_BYTES);
            set.push((map_key(kind, epoch, piece), bytes.slice(from..to)));
        }
        let before = self.pieces.insert((kind, epoch), pieces).unwrap_or_default();
        gone.extend((pieces..before).map(|piece| map_key(kind, epoch, piece)));
    }

    fn epochs(&self, kind: u8) -> BTreeSet<Epoch> {
        self.pieces.keys().filter(|(own, _)| *own == kind).map(|(_, epoch)| *epoch).collect()
    }

    /// Whole map to start from, and the newest epoch. All changes between them are stored.
    fn chain(&self) -> Option<(Epoch, Epoch)> {
        let (full, increments) = (self.epochs(FULL), self.epochs(INCREMENT));
        let newest = *full.last().max(increments.last())?;
        let mut first = newest;
        while increments.contains(&first) && first > Epoch(0) {
            first = Epoch(first.0 - 1);
        }
        full.range(first..).next().map(|whole| (*whole, newest))
    }
}

/// Reads all data during a start.
///
/// # Errors
/// [`PersistError::NoSuperblock`] if no OSD was created on the store. Also fails if something cannot be read.
pub fn load_host<D: Device>(engine: &mut Engine<D>) -> Result<Host, PersistError> {
    let damaged = |what: String, source: FormError| PersistError::Form { what, source };
    let mut superblock = None;
    let mut kept = MapsKept::default();
    let mut after: Option<Bytes> = None;
    // Only the keys matter here. The needed pieces of maps are read again below.
    loop {
        let page = match engine.omap_list(HOST, &host_object(), after.as_deref(), LOAD_STEP) {
            Err(ReadError::NoObject { .. }) => return Err(PersistError::NoSuperblock),
            page => page?,
        };
        for (key, value) in &page {
            match map_of(key) {
                Some((kind, epoch, piece)) => {
                    kept.pieces.insert((kind, epoch), piece + 1);
                }
                None if *key == SUPERBLOCK => {
                    let stored: Stored =
                        form::decode(value).map_err(|source| damaged("the superblock".into(), source))?;
                    let (fsid, uuid, whoami, born, clean, incarnations) = stored;
                    let incarnations = incarnations.into_iter().collect();
                    superblock = Some(Superblock { fsid, uuid, whoami, born, clean, incarnations });
                }
                None => {}
            }
        }
        after = match page.into_iter().last() {
            Some((key, _)) => Some(key),
            None => break,
        };
    }
    let superblock = superblock.ok_or(PersistError::NoSuperblock)?;
    let maps = match kept.chain() {
        None => None,
        Some((first, newest)) => {
            let map = read_map(engine, &kept, FULL, first)?;
            let epochs = (first.0 + 1..=newest.0).map(Epoch);
            let changes = epochs.map(|epoch| read_map(engine, &kept, INCREMENT, epoch));
            Some((map, changes.collect::<Result<_, _>>()?))
        }
    };
    let (mut groups, mut removing) = (Vec::new(), Vec::new());
    let mut writer = Writer { maps: kept, ..Writer::default() };
    for pgid in engine.collections() {
        if pgid == HOST {
            continue;
        }
        if cairn_coding::shelf::Shelf::of(pgid).is_some() {
            writer.shelves.insert(pgid);
            continue;
        }
        match load_pg(engine, pgid)? {
            LoadedPg::Pg(group, own) => {
                groups.push(group);
                writer.groups.insert(pgid, own);
            }
            LoadedPg::Litter => removing.push(pgid),
        }
    }
    Ok(Host { superblock, maps, groups, writer, removing })
}

/// Reads the stored maps after the epoch `have`, as many as fit into one message. The batch is empty if there
/// are none.
pub fn read_maps<D: Device>(
    engine: &mut Engine<D>,
    kept: &MapsKept,
    have: Epoch,
) -> Result<MapBatch, PersistError> {
    let Some((first, newest)) = kept.chain() else { return Ok(MapBatch::default()) };
    let full = (have < first).then(|| read_map(engine, kept, FULL, first)).transpose()?;
    let epochs = (have.max(first).0 + 1..=newest.0).take(MAX_MAPS_PER_MESSAGE as usize);
    let (mut increments, mut bytes) = (Vec::new(), 0);
    for epoch in epochs {
        let change: OsdMapIncremental = read_map(engine, kept, INCREMENT, Epoch(epoch))?;
        bytes += form::encode(&change).len();
        if bytes > BATCH_BYTES && (full.is_some() || !increments.is_empty()) {
            break;
        }
        increments.push(change);
    }
    Ok(MapBatch { full, increments, oldest: first })
}

fn read_map<D: Device, T: serde::de::DeserializeOwned>(
    engine: &mut Engine<D>,
    kept: &MapsKept,
    kind: u8,
    epoch: Epoch,
) -> Result<T, PersistError> {
    let pieces = kept.pieces.get(&(kind, epoch)).copied().unwrap_or_default();
    let keys: Vec<Bytes> = (0..pieces).map(|piece| map_key(kind, epoch, piece)).collect();
    let wanted = keys.len();
    let found = engine.omap_get(HOST, &host_object(), &keys)?;
    if wanted == 0 || found.len() != wanted {
        return Err(PersistError::NoMap { epoch });
    }
    let bytes: Vec<u8> = found.into_iter().flat_map(|(_, piece)| piece).collect();
    form::decode(&bytes).map_err(|source| PersistError::Form { what: format!("the map of {epoch}"), source })
}
