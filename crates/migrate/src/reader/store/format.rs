//! Decoders of store format 1.

use crate::reader::codec::{Reader, malformed, require, text};
use std::fmt;
use std::io;

/// Bytes of a block of an object, of a unit of the device and of a page of the index.
pub const BLOCK: u64 = 4096;
pub const SECTOR: usize = 512;
pub const SHARD_BLOCKS: u64 = 256;
const OBJECT_BLOCKS_MAX: u64 = 1 << 20;
/// The first unit whose byte position does not fit into 64 bits.
const UNITS_MAX: u64 = 1 << 52;
/// The snapshot number of an object as clients write it.
pub const HEAD: u64 = u64::MAX - 1;
/// Bytes of a key that name the PG.
pub const PG_KEY_LEN: usize = 12;

/// Where the parts of a store are, in bytes.
pub struct Superblock {
    pub log_unit: u64,
    pub store: [u8; 16],
    pub log_offset: u64,
    pub log_bytes: u64,
    pub index_offset: u64,
    pub index_bytes: u64,
}

impl Superblock {
    /// The format version, if this sector is a superblock of any version.
    pub fn version(sector: &[u8; SECTOR]) -> Option<u32> {
        let (fields, crc32) = sector.split_last_chunk()?;
        let version = fields.strip_prefix(b"cairnosd")?.first_chunk()?;
        (crc32fast::hash(fields) == u32::from_le_bytes(*crc32)).then_some(u32::from_le_bytes(*version))
    }

    pub fn decode(sector: &[u8]) -> io::Result<Superblock> {
        let from = &mut Reader(sector);
        let (_magic, _version, log_unit) = (from.take(8)?, from.u32()?, u64::from(from.u32()?));
        let (_compatible, incompatible) = (from.take(16)?, from.u64()?);
        let (store, _cluster, _device_bytes) = (from.array()?, from.take(16)?, from.u64()?);
        let (log_offset, log_bytes, index_offset, index_bytes) =
            (from.u64()?, from.u64()?, from.u64()?, from.u64()?);
        require(incompatible == 0 && matches!(log_unit, 512 | 4096))?;
        require((64 << 10..=4 << 30).contains(&log_bytes) && log_bytes.is_multiple_of(BLOCK))?;
        require(index_bytes >= 4 * BLOCK && log_offset.max(index_offset).max(index_bytes) < 1 << 60)?;
        Ok(Superblock { log_unit, store, log_offset, log_bytes, index_offset, index_bytes })
    }
}

/// The header of a record of the log.
pub struct RecordHeader {
    /// Number of transactions.
    pub count: u64,
    /// Number of the first one.
    pub seq: u64,
    pub body_bytes: u64,
    pub body_crc32: u32,
}

impl RecordHeader {
    pub const LEN: usize = 48;

    /// `None` unless the bytes start with an intact header of this store.
    pub fn decode(bytes: &[u8], store: &[u8; 16]) -> Option<RecordHeader> {
        let from = &mut Reader(bytes.get(..Self::LEN)?.strip_prefix(b"crgl")?);
        let mut read = || {
            let (count, own, seq) = (from.u32()?.into(), from.array()?, from.u64()?);
            let (body_bytes, body_crc32, _reserved, crc32) =
                (from.u32()?.into(), from.u32()?, from.u32()?, from.u32()?);
            require(own == *store && crc32 == crc32fast::hash(&bytes[..Self::LEN - 4]))?;
            require(count > 0 && seq < 1 << 63 && body_bytes <= 16 << 20)?;
            io::Result::Ok(RecordHeader { count, seq, body_bytes, body_crc32 })
        };
        read().ok()
    }
}

/// Where a block of an object is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slot {
    /// Byte position on the device.
    pub position: u64,
    pub crc32: u32,
}

/// An object without its data and its omap entries.
#[derive(Clone, Debug)]
pub struct Head {
    /// The number under which its blocks are stored.
    pub nid: u64,
    pub size: u64,
    /// The number under which its omap entries are stored; 0 if it has none.
    pub omap: u64,
    pub omap_header: Vec<u8>,
    pub xattrs: Vec<(String, Vec<u8>)>,
}

impl Head {
    pub fn decode(bytes: &[u8]) -> io::Result<Head> {
        let from = &mut Reader(bytes);
        require(from.u8()? == 1)?;
        let (nid, size, omap, omap_header) = (from.u64()?, from.u64()?, from.u64()?, from.blob()?.to_vec());
        let mut xattrs = Vec::new();
        for _ in 0..from.u32()? {
            xattrs.push((text(from.blob()?)?, from.blob()?.to_vec()));
        }
        from.end().map(|()| Head { nid, size, omap, omap_header, xattrs })
    }
}

/// Decodes a shard: the blocks that are no holes, counted from its start.
pub fn shard(bytes: &[u8]) -> io::Result<Vec<(u64, Slot)>> {
    let from = &mut Reader(bytes);
    require(from.u8()? == 1)?;
    let (mut places, mut end) = (Vec::new(), 0);
    for _ in 0..from.u32()? {
        let (first, count, unit) = (u64::from(from.u8()?), u64::from(from.u8()?) + 1, from.u64()? >> 1);
        require(first >= end && first + count <= SHARD_BLOCKS && unit + count < UNITS_MAX)?;
        end = first + count;
        places.extend((0..count).map(|at| (first + at, (unit + at) * BLOCK)));
    }
    let slot = |(block, position)| Ok((block, Slot { position, crc32: from.u32()? }));
    let slots = places.into_iter().map(slot).collect::<io::Result<_>>()?;
    from.end().map(|()| slots)
}

/// A change of an object's blocks.
pub enum Remap {
    /// Blocks from this one on are in these places.
    Map(u64, Vec<Slot>),
    /// These blocks are holes.
    Unmap(std::ops::Range<u64>),
}

/// One step of a transaction.
pub enum Mutation<'a> {
    /// A collection comes or goes. Objects have keys of their own, so a reader need not know.
    Collection,
    Head(&'a [u8], Option<Head>),
    Blocks(u64, Remap),
    Omap(u64, &'a [u8], Option<&'a [u8]>),
    DropOmap(u64),
}

impl<'a> Mutation<'a> {
    /// Takes one mutation. `end` is the position on the device at which the bytes of `from` end.
    pub fn decode(from: &mut Reader<'a>, end: u64) -> io::Result<Self> {
        let blocks = |first: u64, count: u64| {
            first
                .checked_add(count)
                .filter(|end| *end <= OBJECT_BLOCKS_MAX)
                .map(|end| first..end)
                .ok_or_else(malformed)
        };
        Ok(match from.u8()? {
            1 | 2 => from.skip(PG_KEY_LEN).map(|()| Mutation::Collection)?,
            3 => Mutation::Head(from.blob()?, Some(Head::decode(from.blob()?)?)),
            4 => Mutation::Head(from.blob()?, None),
            kind @ (5 | 6) => {
                let (nid, first, unit, count) =
                    (from.u64()?, from.u64()?, from.u64()?, u64::from(from.u32()?));
                blocks(first, count)?;
                require(unit < UNITS_MAX - count)?;
                let mut crcs = Reader(from.take(count as usize * 4)?);
                // Data that is in the record is read from there: it may not have reached its units.
                let start = if kind == 5 { end - from.0.len() as u64 } else { unit * BLOCK };
                from.skip(if kind == 5 { (count * BLOCK) as usize } else { 0 })?;
                let slot = |at| Ok(Slot { position: start + at * BLOCK, crc32: crcs.u32()? });
                Mutation::Blocks(nid, Remap::Map(first, (0..count).map(slot).collect::<io::Result<_>>()?))
            }
            7 => Mutation::Blocks(from.u64()?, Remap::Unmap(blocks(from.u64()?, from.u64()?)?)),
            9 => Mutation::Omap(from.u64()?, from.blob()?, Some(from.blob()?)),
            10 => Mutation::Omap(from.u64()?, from.blob()?, None),
            11 => Mutation::DropOmap(from.u64()?),
            // Kind 8 shares blocks, which the OSDs of that release never did.
            _ => return Err(malformed()),
        })
    }
}

/// The name of an object within its pool.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectName {
    /// Empty for the default namespace.
    pub namespace: String,
    /// What places the object instead of its name; usually empty.
    pub locator: String,
    /// The name within the namespace.
    pub name: String,
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", self.name.escape_debug())?;
        if self.namespace.is_empty() {
            Ok(())
        } else {
            write!(f, " in namespace '{}'", self.namespace.escape_debug())
        }
    }
}

fn pool_key(pool: i64) -> [u8; 8] {
    (pool.cast_unsigned() ^ (1 << 63)).to_be_bytes()
}

/// The start of the keys of a PG's objects.
pub fn pg_key(pool: i64, seed: u32) -> Vec<u8> {
    [&pool_key(pool)[..], &seed.to_be_bytes()].concat()
}

/// The key of an object in the index, without the PG in front.
#[derive(PartialEq, Eq, Debug)]
pub struct ObjectKey {
    pub hash: u32,
    pub name: ObjectName,
    pub snap: u64,
    pub pool: i64,
}

impl ObjectKey {
    /// An object in which an OSD keeps its own state.
    pub fn own(name: &str) -> ObjectKey {
        ObjectKey {
            hash: 0,
            name: ObjectName { name: name.to_owned(), ..ObjectName::default() },
            snap: HEAD,
            pool: -1,
        }
    }

    /// The whole key, in the PG with this key.
    pub fn encode(&self, pg: &[u8]) -> Vec<u8> {
        let mut key = [pg, &self.hash.reverse_bits().to_be_bytes()].concat();
        for part in [&self.name.namespace, &self.name.locator, &self.name.name] {
            for byte in part.bytes() {
                key.push(byte);
                key.extend((byte == 0).then_some(0xff));
            }
            key.extend([0, 1]);
        }
        key.extend(self.snap.to_be_bytes());
        key.extend(pool_key(self.pool));
        key
    }

    pub fn decode(key: &[u8]) -> io::Result<ObjectKey> {
        let from = &mut Reader(key);
        from.skip(PG_KEY_LEN)?;
        let hash = u32::from_be_bytes(from.array()?).reverse_bits();
        let mut part = || {
            let mut bytes = Vec::new();
            loop {
                match from.u8()? {
                    0 => match from.u8()? {
                        1 => return text(&bytes),
                        escaped => require(escaped == 0xff).map(|()| bytes.push(0))?,
                    },
                    byte => bytes.push(byte),
                }
            }
        };
        let name = ObjectName { namespace: part()?, locator: part()?, name: part()? };
        let snap = u64::from_be_bytes(from.array()?);
        let pool = (u64::from_be_bytes(from.array()?) ^ (1 << 63)).cast_signed();
        from.end().map(|()| ObjectKey { hash, name, snap, pool })
    }
}
