//! Golden tests: the bytes of every structure in version 4, in `tests/golden/`. Also tests how decoders
//! handle structures that are truncated, too long, or have flipped bits.

use super::journal::{JournalHead, decode_chunk, encode_chunk};
use super::mutation::Mutation;
use super::record::{HEADER_BYTES, Header};
use super::superblock::{Reserved, Superblock};
use super::values::{Checkpoint, Head, Shard, ShardValue, Slot};
use super::xattrs::Xattrs;
use crate::alloc::Allocator;
use crate::device::sim::{SimDevice, SimOptions};
use crate::device::{Wait, checked};
use crate::engine::runner::Inline;
use crate::format::codec::{Malformed, Put, Reader};
use crate::format::extension::{Extension, Link};
use crate::format::family::{Family, Member};
use crate::format::features::Features;
use crate::key::{object_key, object_of, pg_key};
use crate::{CreateOptions, Edit, Engine, JournalChange, Op, OpenOptions, Transaction};
use bytes::Bytes;
use cairn_types::{ObjectId, PgId, PoolId, SnapId};
use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;

const STORE: [u8; 16] = *b"sixteen bytes it";
const PG: PgId = PgId { pool: PoolId(-2), seed: 0x0102_0304 };

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name).with_extension("hex")
}

/// Formats bytes as lines of 32. Repeated lines of one repeated byte are written as `BYTE * LINES`.
fn to_text(bytes: &[u8]) -> String {
    let mut text = String::new();
    let mut lines = bytes.chunks(32).peekable();
    while let Some(line) = lines.next() {
        let is_even = line.len() == 32 && line.iter().all(|byte| *byte == line[0]);
        if is_even && lines.peek() == Some(&line) {
            let mut count = 1;
            while lines.next_if_eq(&line).is_some() {
                count += 1;
            }
            writeln!(text, "{:02x} * {count}", line[0]).unwrap();
        } else {
            line.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
            text.push('\n');
        }
    }
    text
}

fn golden(name: &str, bytes: &[u8]) {
    cairn_core::kit::golden(&file(name), &to_text(bytes));
}

/// Damages `bytes` in many ways and checks that `decode` either rejects the result or accepts exactly what it
/// says: encoding it again must give the same bytes. `fix` corrects the checksums, so that the test also
/// covers damage that they would detect.
fn refused_or_the_same(
    name: &str,
    bytes: &[u8],
    fix: impl Fn(&mut [u8]),
    recode: impl Fn(&[u8]) -> Option<Vec<u8>>,
) {
    assert_eq!(recode(bytes).as_deref(), Some(bytes), "{name} itself");
    let check = |damaged: &[u8], what: &dyn Fn() -> String| {
        if let Some(again) = recode(damaged) {
            assert!(again == damaged, "{name}, {}: taken, but as {again:02x?}", what());
        }
    };
    for len in 0..bytes.len() {
        check(&bytes[..len], &|| format!("cut at {len}"));
    }
    for bit in 0..8 * bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        check(&damaged, &|| format!("bit {bit} flipped"));
        fix(&mut damaged);
        check(&damaged, &|| format!("bit {bit} flipped under a right checksum"));
    }
    for byte in [0, 1, 0xff] {
        let mut damaged = bytes.to_vec();
        damaged.push(byte);
        check(&damaged, &|| format!("{byte} added"));
    }
}

/// `fix` for structures without a checksum of their own.
fn nothing(_: &mut [u8]) {}

fn superblock() -> Superblock {
    Superblock {
        features: Features { compat: 0x8000_0000_0000_0001, ro_compat: 2, incompat: 0 },
        store: STORE,
        cluster: *b"the cluster's id",
        osd: -1,
        device_bytes: 16 << 20,
        log_unit_bytes: 512,
        log_offset: 4096,
        log_bytes: 1 << 20,
        index_offset: (1 << 20) + 8192,
        index_bytes: 4 << 20,
        data_offset: (5 << 20) + 8192,
        data_blocks: 2814,
        reserved: Reserved::default(),
    }
}

#[test]
fn the_superblock() {
    let bytes = superblock().encode();
    golden("superblock", &bytes);
    let (sector, rest) = bytes.split_at(512);
    assert!(rest.iter().all(|byte| *byte == 0));
    let fix = |bytes: &mut [u8]| {
        let crc = crc32fast::hash(&bytes[..508]);
        bytes[508..].copy_from_slice(&crc.to_le_bytes());
    };
    // The superblock ends with its sector.
    let recode =
        |bytes: &[u8]| Some(Superblock::decode(bytes).ok()??.encode()[..bytes.len().min(513)].to_vec());
    refused_or_the_same("superblock", sector, fix, |bytes| recode(bytes).filter(|_| bytes.len() <= 512));
}

#[test]
fn the_header_of_a_record() {
    let header =
        Header { seq: 0x0102_0304_0506_0708, count: 3, body_bytes: 0x0001_0203, body_crc: 0xdead_beef };
    let bytes = header.encode(&STORE);
    golden("record_header", &bytes);
    let fix = |bytes: &mut [u8]| {
        let crc = crc32fast::hash(&bytes[..HEADER_BYTES - 4]);
        bytes[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    };
    refused_or_the_same("record header", &bytes, fix, |bytes| {
        (bytes.len() <= HEADER_BYTES).then_some(())?;
        Some(Header::decode(bytes, &STORE)?.encode(&STORE).to_vec())
    });
    assert_eq!(Header::decode(&bytes, b"another store's."), None);
}

#[test]
fn a_record_as_the_engine_writes_it() {
    let device = SimDevice::new(16 << 20, SimOptions::default());
    let blocking = device.handle().blocking();
    let options = CreateOptions { store: STORE, log_bytes: Some(128 << 10), ..CreateOptions::default() };
    let superblock = Engine::<SimDevice>::create(Arc::clone(&blocking), &options).unwrap();
    let runner = Box::new(Inline::default());
    let mut engine = Engine::open(device, &OpenOptions::default(), runner).unwrap();
    let data = Bytes::from(vec![0xa5; 4096]);
    let write = Op::edit(PG, object().into(), Edit::Write { offset: 8192, data, checksums: None });
    engine.submit(1, Transaction { ops: vec![Op::CreateCollection(PG)] }).unwrap();
    engine.submit(2, Transaction { ops: vec![write] }).unwrap();
    while engine.unfinished() > 0 {
        engine.poll(Wait::Event, &mut Vec::new()).unwrap();
    }
    let mut bytes = vec![0; 5120];
    blocking.read_at(superblock.log_offset, &mut bytes).unwrap();
    golden("record", &bytes);
}

fn head() -> Head {
    Head {
        nid: 0x0102_0304_0506_0708,
        size: 0x0012_3456,
        omap: 9,
        omap_header: Bytes::from_static(b"header"),
        xattrs: Xattrs::default().with(&[("_", Bytes::from_static(b"info")), ("snapset", Bytes::new())]),
    }
}

fn recode_head(bytes: &[u8]) -> Option<Vec<u8>> {
    Head::decode(Bytes::copy_from_slice(bytes)).ok().map(|head| head.encode())
}

#[test]
fn heads() {
    golden("head", &head().encode());
    refused_or_the_same("head", &head().encode(), nothing, recode_head);
    let new = Head { nid: 1, ..Head::default() }.encode();
    golden("head_of_a_new_object", &new);
    refused_or_the_same("head of a new object", &new, nothing, recode_head);
}

/// A shard with two runs that a flipped bit can join, a shared run, a hole between them, and the last block.
fn shard() -> Shard {
    let mut shard = Shard::default();
    let mut set = |block: usize, unit, shared| {
        shard.slots[block] = Slot { unit, crc: (0x1000_0000 + block as u32).into(), shared };
    };
    set(0, 0x0100, false);
    set(1, 0x0101, false);
    set(2, 0x0103, false);
    set(3, 0x0104, true);
    set(9, 0x0a_0b0c_0d0e, true);
    set(255, 7, false);
    shard
}

fn recode_shard(bytes: &[u8]) -> Option<Vec<u8>> {
    Shard::decode(Bytes::copy_from_slice(bytes)).ok().map(|shard| shard.encode())
}

#[test]
fn shards() {
    golden("shard", &shard().encode());
    refused_or_the_same("shard", &shard().encode(), nothing, recode_shard);
    let mut whole = Shard::default();
    for (block, slot) in whole.slots.iter_mut().enumerate() {
        *slot = Slot { unit: 5000 + block as u64, crc: (block as u32).into(), shared: false };
    }
    golden("shard_in_one_run", &whole.encode());
    refused_or_the_same("shard in one run", &whole.encode(), nothing, recode_shard);
    let common = |key| ShardValue::encode(&Shard { common: Some(key), ..Shard::default() });
    let link = common((0x0102_0304_0506_0708, 0x090a_0b0c));
    golden("shard_common", &link);
    refused_or_the_same("common shard", &link, nothing, |bytes| {
        match ShardValue::decode(Bytes::copy_from_slice(bytes)).ok()? {
            ShardValue::Common(key) => Some(common(key)),
            ShardValue::Own(shard) => Some(shard.encode()),
        }
    });
}

#[test]
fn the_checkpoint() {
    let checkpoint = Checkpoint {
        next_seq: 0x0102_0304_0506_0708,
        log_position: 0x0a00,
        next_nid: 0x1112_1314_1516_1718,
        objects: 77,
        index_bytes: 123_456,
    };
    golden("checkpoint", &checkpoint.encode());
    refused_or_the_same("checkpoint", &checkpoint.encode(), nothing, |bytes| {
        Checkpoint::decode(Bytes::copy_from_slice(bytes)).ok().map(|checkpoint| checkpoint.encode())
    });
}

fn object() -> ObjectId {
    ObjectId {
        pool: PoolId(3),
        hash: 0x1234_5678,
        namespace: "space".into(),
        key: "a\0b".into(),
        name: "rbd_data.1".into(),
        snap: SnapId::HEAD,
    }
}

#[test]
fn keys() {
    golden("key_collection", &pg_key(PG));
    let key = object_key(PG, &object());
    golden("key_object", &key);
    refused_or_the_same("object key", &key, nothing, |key| {
        object_of(key).map(|(pg, object)| object_key(pg, &object).to_vec())
    });
}

/// The index library determines the form of these keys. This test detects an update that changes it.
#[test]
fn keys_of_the_index_library() {
    fn bytes<'a, V: redb::Value>(value: &'a V::SelfType<'a>) -> Vec<u8> {
        V::as_bytes(value).as_ref().to_vec()
    }
    golden("key_meta", &bytes::<u8>(&0));
    golden("key_shard", &bytes::<(u64, u32)>(&(0x0102_0304_0506_0708, 0x090a_0b0c)));
    golden("key_omap", &bytes::<(u64, &[u8])>(&(0x0102_0304_0506_0708, &b"key"[..])));
    golden("key_refs", &bytes::<u64>(&0x0102_0304_0506_0708));
    golden("value_refs", &bytes::<u32>(&0x0102_0304));
    golden("key_bitmap", &bytes::<u32>(&0x0102_0304));
}

fn mutations() -> Vec<(&'static str, Mutation)> {
    let key = || object_key(PG, &object());
    let (nid, block, unit, count) = (0x0102_0304_0506_0708, 5, 0x0a0b_0c0d, 3);
    let crcs = vec![0x1111_1111, 0x2222_2222];
    let payload = Bytes::from([[0xa5; 4096], [0x5a; 4096]].concat());
    vec![
        ("mutation_01_put_collection", Mutation::PutCollection(PG)),
        ("mutation_02_drop_collection", Mutation::DropCollection(PG)),
        ("mutation_03_put_head", Mutation::PutHead { key: key(), head: head().into() }),
        ("mutation_04_drop_head", Mutation::DropHead { key: key() }),
        (
            "mutation_05_map_logged",
            Mutation::Map { nid, block, unit, crcs: crcs.clone().into(), payload: Some(payload) },
        ),
        ("mutation_06_map_in_place", Mutation::Map { nid, block, unit, crcs: crcs.into(), payload: None }),
        ("mutation_07_unmap", Mutation::Unmap { nid, block, count }),
        ("mutation_08_share", Mutation::Share { from_nid: 9, from_block: 1, nid, block, count }),
        ("mutation_09_put_omap", Mutation::PutOmap { omap: 9, key: "key".into(), value: "value".into() }),
        ("mutation_10_drop_omap_key", Mutation::DropOmapKey { omap: 9, key: "key".into() }),
        ("mutation_11_drop_omap", Mutation::DropOmap { omap: 9 }),
        ("mutation_12_journal", Mutation::Journal(PG, journal())),
        ("mutation_13_move", Mutation::Move { nid, block, unit, count }),
        ("mutation_14_put_span", Mutation::PutSpan(PG, super::span::Span { key_seed: 3, bits: 7 })),
        ("mutation_15_unflushed", Mutation::Unflushed),
    ]
}

fn journal() -> JournalChange {
    let entries = [Bytes::from_static(b"first"), Bytes::new()].into_iter().collect();
    JournalChange { header: "header".into(), first: 5, end: 0x0102_0304, at: 0x0102_0302, entries }
}

#[test]
fn journals() {
    let head = JournalHead { first: 5, end: 0x0102_0304_0506, header: "header".into() };
    golden("journal", &head.encode());
    refused_or_the_same("journal", &head.encode(), nothing, |bytes| {
        JournalHead::decode(Bytes::copy_from_slice(bytes)).ok().map(|head| head.encode())
    });
    let chunk = encode_chunk(&journal().entries);
    golden("journal_chunk", &chunk);
    refused_or_the_same("chunk of a journal", &chunk, nothing, |bytes| {
        decode_chunk(Bytes::copy_from_slice(bytes), 7).ok().map(|entries| encode_chunk(&entries))
    });
}

#[test]
fn families() {
    let mut family = Family::default();
    for (members, place, unit) in
        [(3, 0, 70_000), (3, 1, 70_001), (2, 2, 70_002), (1, 2, 9), (1 << 63, 255, 9)]
    {
        family.add(members, place, Slot { unit, crc: (0x0102_0304 + unit as u32).into(), shared: unit == 9 });
    }
    golden("family", &family.encode());
    assert_eq!(Family::decode(family.encode().into()).as_ref(), Ok(&family));
    refused_or_the_same("family", &family.encode(), nothing, |bytes| {
        Family::decode(Bytes::copy_from_slice(bytes)).ok().map(|family| family.encode())
    });
    let member = Member { family: 0x0102_0304, bit: 63 }.encode();
    golden("member", &member);
    refused_or_the_same("member", &member, nothing, |bytes| {
        Member::decode(Bytes::copy_from_slice(bytes)).ok().map(Member::encode)
    });
}

#[test]
fn extensions() {
    let extension =
        Extension { older: Link { unit: 0x0102, crc: 0x0304_0506 }, runs: vec![900..1_000, 7..8] };
    golden("extension", &extension.encode());
    assert_eq!(Extension::decode(extension.encode().into()), Ok(extension));
}

fn recode_mutation(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let mutation = Mutation::decode(&mut reader).ok()?;
    reader.end().ok()?;
    let mut out = Vec::new();
    mutation.encode(&mut out);
    Some(out)
}

#[test]
fn every_mutation() {
    for (name, mutation) in mutations() {
        let mut bytes = Vec::new();
        mutation.encode(&mut bytes);
        golden(name, &bytes);
        // The content of a payload has no structure; the first bytes of each block stand for it.
        if !name.contains("logged") {
            refused_or_the_same(name, &bytes, nothing, recode_mutation);
        }
        assert_eq!(Mutation::decode(&mut Reader::new(Bytes::from(bytes))), Ok(mutation));
    }
    for kind in (0..=u8::MAX).filter(|kind| !matches!(kind, 1..=13 | 15)) {
        let mut reader = Reader::new(Bytes::from([vec![kind], vec![1; 64]].concat()));
        assert_eq!(Mutation::decode(&mut reader), Err(Malformed), "kind {kind}");
    }
}

#[test]
fn damaged_mutations_with_payload_are_rejected() {
    let mut bytes = Vec::new();
    mutations()[4].1.encode(&mut bytes);
    let fields = bytes.len() - 2 * 4096;
    for len in (0..fields + 2).chain(bytes.len() - 2..bytes.len()) {
        assert_eq!(recode_mutation(&bytes[..len]), None, "cut at {len}");
    }
    for bit in 0..8 * (fields + 1) {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        if let Some(again) = recode_mutation(&damaged) {
            assert!(again == damaged, "bit {bit} flipped");
        }
    }
}

#[test]
fn free_map_pieces_encode_as_recorded() {
    let (base, blocks) = (100, 1000);
    let mut alloc = Allocator::new(base, blocks);
    for unit in [100, 101, 107, 108, 163, 164, 1099] {
        assert!(alloc.mark_used(unit));
    }
    let bytes = alloc.chunk(0);
    golden("bitmap", &bytes);
    refused_or_the_same("free map", &bytes, nothing, |bytes| {
        let mut alloc = Allocator::new(base, blocks);
        alloc.load_chunk(0, bytes).then(|| alloc.chunk(0))
    });
}

#[test]
fn the_index_region_encodes_as_recorded() {
    golden("index_region_head", &checked::head(0x0000_0001_0000_1000, 0x1111_1111, 0x2222_2222));
    let entries: Vec<u32> = (0..1000).map(|entry| 0x0100_0000 + entry).collect();
    golden("index_region_table", &checked::table_block(2, &entries));
}

#[test]
fn every_flipped_bit_in_the_metadata_of_the_index_region_is_found() {
    const LEN: u64 = 64 * 4096;
    let device = SimDevice::new(LEN, SimOptions::default());
    let (handle, blocking) = (device.handle(), device.handle().blocking());
    checked::CheckedRegion::create(Arc::clone(&blocking), 0, LEN).unwrap();
    let open = || checked::CheckedRegion::open(Arc::clone(&blocking), 0, LEN);
    assert!(open().is_ok());
    // The fields of the head, and one block of the table.
    for offset in (0..36).chain(4096..8192) {
        for bit in 0..8 {
            handle.rot(offset, bit);
            assert!(open().is_err(), "bit {bit} of byte {offset} flipped");
            handle.rot(offset, bit);
        }
    }
    assert!(open().is_ok());
    // An unknown version, a reserved word and a length that are impossible, with a valid checksum.
    for (at, word) in [(8, 2_u32), (12, 1), (16, 1 << 31), (20, 1)] {
        let mut head = checked::head(0, 0, 0);
        head[at..at + 4].copy_from_slice(&word.to_le_bytes());
        let crc = crc32fast::hash(&head[..32]);
        head[32..36].copy_from_slice(&crc.to_le_bytes());
        handle.scribble(0, &head);
        assert!(open().is_err(), "{word} at {at}");
    }
}

/// If an update of the index library wrote another format, older versions could not read new stores.
#[test]
fn the_index_library_keeps_its_file_format() {
    let device = SimDevice::new(16 << 20, SimOptions::default());
    let blocking = device.handle().blocking();
    let superblock = Engine::<SimDevice>::create(Arc::clone(&blocking), &CreateOptions::default()).unwrap();
    let tables = (superblock.index_bytes / 4096 - 1).div_ceil(1017);
    let mut first = vec![0; 320];
    blocking.read_at(superblock.index_offset + (1 + tables) * 4096, &mut first).unwrap();
    assert_eq!(&first[..9], b"redb\x1a\x0a\xa9\x0d\x0a");
    assert_eq!(first[12..16], 4096_u32.to_le_bytes(), "page size");
    let slot = 64 + 128 * usize::from(first[9] & 1);
    assert_eq!(
        first[slot], 3,
        "the file format of the index library has changed: see docs/internals/format/store.md"
    );
}

#[test]
fn lengths_are_checked_before_allocation() {
    let long = |kind: u8, fields: &[u64]| {
        let mut out = vec![kind];
        fields.iter().for_each(|field| out.put_u64(*field));
        out.put_u32(u32::MAX);
        out
    };
    // The lengths of a key, of a key and a head, of checksums, and of an omap key.
    for bytes in [long(4, &[]), long(3, &[]), long(5, &[1, 0, 5]), long(6, &[1, 0, 5]), long(10, &[1])] {
        assert_eq!(recode_mutation(&bytes), None);
    }
    // The maximum number of blocks of an object, without their checksums.
    let mut bytes = long(6, &[1, 0, 5]);
    bytes.truncate(25);
    bytes.put_u32(1 << 20);
    assert_eq!(recode_mutation(&bytes), None);
    // A head with 2^32 − 1 attributes, and a shard with as many runs.
    let mut bytes = Head::default().encode();
    let at = bytes.len() - 4;
    bytes[at..].fill(0xff);
    assert_eq!(recode_head(&bytes), None);
    assert_eq!(recode_shard(&[1, 0xff, 0xff, 0xff, 0xff]), None);
}

#[test]
fn implausible_numbers_are_rejected() {
    for head in [
        Head { nid: u64::MAX, ..head() },
        Head { omap: u64::MAX, ..head() },
        Head { size: crate::limits::OBJECT_BYTES_MAX + 1, ..head() },
    ] {
        assert_eq!(recode_head(&head.encode()), None, "{head:?}");
    }
    let good = Checkpoint { next_seq: 1, next_nid: 1, ..Checkpoint::default() };
    for checkpoint in [
        Checkpoint { next_seq: 0, ..good },
        Checkpoint { next_seq: u64::MAX, ..good },
        Checkpoint { next_nid: 0, ..good },
        Checkpoint { next_nid: u64::MAX, ..good },
    ] {
        assert_eq!(Checkpoint::decode(checkpoint.encode().into()), Err(Malformed), "{checkpoint:?}");
    }
    for seq in [0, u64::MAX] {
        let header = Header { seq, count: 2, body_bytes: 8, body_crc: 0 };
        assert_eq!(Header::decode(&header.encode(&STORE), &STORE), None);
    }
    // The byte offset of a unit must fit into 64 bits.
    let unit = 1_u64 << 52;
    let mut bytes = vec![1];
    bytes.put_u32(1);
    bytes.extend_from_slice(&[0, 0]);
    bytes.put_u64(unit << 1);
    bytes.put_u32(0);
    assert_eq!(recode_shard(&bytes), None);
    let mut bytes = Vec::new();
    Mutation::Map { nid: 1, block: 0, unit, crcs: vec![0].into(), payload: None }.encode(&mut bytes);
    assert_eq!(recode_mutation(&bytes), None);
}

#[test]
fn unordered_duplicate_and_long_attributes_are_rejected() {
    let with = |xattrs: &[(&str, usize)]| {
        let mut out = Head::default().encode();
        out.truncate(out.len() - 4);
        out.put_u32(xattrs.len() as u32);
        for (name, len) in xattrs {
            out.put_bytes(name.as_bytes());
            out.put_bytes(&vec![0; *len]);
        }
        recode_head(&out)
    };
    assert!(with(&[("a", 1), ("b", 40 << 10)]).is_some());
    assert!(with(&[("b", 1), ("a", 1)]).is_none());
    assert!(with(&[("a", 1), ("a", 1)]).is_none());
    assert!(with(&[("a", 40 << 10), ("b", 40 << 10)]).is_none());
}

#[test]
fn evicted_blocks() {
    use super::evicted::{Chunk, Entry};
    let entries = vec![
        Entry { unit: 0x0102, position: 0x0304, crc: 0x0506_0708 },
        Entry { unit: 9, position: Entry::TOMBSTONE, crc: 0 },
    ];
    let chunk = Chunk { first: 498, entries }.encode();
    golden("evicted", &chunk);
    refused_or_the_same("evicted", &chunk, nothing, |bytes| {
        Chunk::decode(Bytes::copy_from_slice(bytes)).ok().map(|chunk| chunk.encode())
    });
}

#[test]
fn forms_without_checksums() {
    use super::extents::Extents;
    use super::values::InlineCrc;
    let extents = Extents::of(&shard()).encode();
    golden("extents", &extents);
    refused_or_the_same("extents", &extents, nothing, |bytes| {
        Extents::decode(Bytes::copy_from_slice(bytes)).ok().map(|extents| extents.encode())
    });
    let mut family = Family::default();
    for (members, place, unit) in [(0b11, 0, 700), (0b11, 1, 701), (0b01, 2, 702), (0b10, 2, 9)] {
        family.add(members, place, Slot { unit, crc: InlineCrc::NONE, shared: unit == 9 });
    }
    golden("family-extents", &family.encode());
    assert_eq!(Family::decode(family.encode().into()), Ok(family));
}

#[test]
fn deltas() {
    use super::deltas::{ChecksumDelta, EntryDelta};
    let mut out = Vec::new();
    EntryDelta::encode(&mut out, b"key", |out| out.extend(b"value"));
    ChecksumDelta::encode(&mut out, 300, &[(1, 0x0102_0304), (999, 5)]);
    golden("deltas", &out);
    let mut reader = Reader::new(out.into());
    assert_eq!(EntryDelta::decode(&mut reader), Ok(EntryDelta { key: "key".into(), value: "value".into() }));
    let checksums = vec![(1, 0x0102_0304), (999, 5)];
    assert_eq!(ChecksumDelta::decode(&mut reader), Ok(ChecksumDelta { page: 300, checksums }));
}
