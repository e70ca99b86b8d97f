//! Keys of the clone index, and deltas from another OSD. Shared with `crates/osd/tests/fuzz_smoke.rs`.

use bytes::Bytes;
use cairn_osd::object::{Shared, pack, unpack};
use cairn_osd::persist::ExportedMaps;
use cairn_osd::persist::clone_index::{decode_key, encode_key};
use cairn_pg::{Base, Piece, Progress, Version};
use cairn_store::{Edit, ReadData, Stat, Transaction};
use cairn_types::{Level, ObjectId, PgId, PoolId, SnapId};

const PG: PgId = PgId { pool: PoolId(1), seed: 0 };
const SIZE: u64 = (1 << 20) + 100;
/// The piece's own data. It ends within a block.
const EXTENT: (u64, u64) = (8_192, 5_000);

/// Reads the input as a key, as the bases of a delta, and as the values of exported maps.
pub fn decode(input: &[u8]) {
    let mut file = [b"cairnmap", input].concat();
    file.extend(crc32fast::hash(&file).to_le_bytes());
    if let Ok(maps) = ExportedMaps::decode(&file) {
        assert_eq!(ExportedMaps::decode(&maps.encode()), Ok(maps));
    }
    if let Some((snap, clone)) = decode_key(PG.pool, input) {
        assert_eq!(encode_key(snap, &clone), input);
    }
    if let Ok(bases) = Level::NEWEST.scope(|| cairn_wire::codec::decode(input)) {
        unpack_with(bases);
    }
}

/// An accepted delta shares whole blocks of older clones, and none that it writes in part. A store would have to read
/// that block, which can fail.
fn unpack_with(bases: Vec<Base>) {
    let (namespace, key, name) = (String::new(), String::new(), "o".to_owned());
    let object = ObjectId { pool: PG.pool, hash: 7, namespace, key, name, snap: SnapId(9) };
    let stat = Stat { size: SIZE, xattrs: Default::default(), has_omap: false, omap_header: Bytes::new() };
    let read = ReadData { data: vec![1; EXTENT.1 as usize].into(), checksums: Vec::new() };
    let data = pack(&stat, &Progress::START, &[EXTENT], &[read], &[], &Shared::default()).expect("a piece");
    let mut out = Transaction::default();
    let result = unpack(&Piece { bases, ..Piece::whole(data) }, PG, &object.into(), Version::ZERO, &mut out);
    assert!(result.is_ok() || out.ops.is_empty());
    for edit in out.edits() {
        if let Edit::CloneRange { source, source_offset: at, len, target_offset } = edit {
            assert!(source.snap < SnapId(9) && at == target_offset && (at | len).is_multiple_of(4_096));
            assert!(at + len <= SIZE && !(*at..at + len).contains(&(EXTENT.0 + EXTENT.1)));
        }
    }
}
