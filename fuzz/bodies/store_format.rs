//! The decoders of the store's format. Shared with `crates/store/tests/suite/fuzz_smoke.rs`.

use bytes::Bytes;
use cairn_store::format::codec::Reader;
use cairn_store::format::deltas::{ChecksumDelta, EntryDelta};
use cairn_store::format::evicted::Chunk;
use cairn_store::format::extension::Extension;
use cairn_store::format::extents::Extents;
use cairn_store::format::family::{Family, Member};
use cairn_store::format::mutation::Mutation;
use cairn_store::format::record::{HEADER_BYTES, Header};
use cairn_store::format::superblock::Superblock;
use cairn_store::format::values::{Checkpoint, Head, Shard};
use cairn_store::keys::{KEY_AREA_BYTES, KeyArea, RecoveryKey};

/// Decodes the input as every structure that it may be. Nothing may panic. Whatever decodes must encode to
/// the same bytes, since each state has only one encoding. Checksums are corrected first.
pub fn decode(input: &[u8]) {
    let bytes = Bytes::copy_from_slice(input);
    if let Ok(head) = Head::decode(bytes.clone()) {
        assert_eq!(head.encode(), input, "a head");
    }
    if let Ok(shard) = Shard::decode(bytes.clone()) {
        assert_eq!(shard.encode(), input, "a shard");
    }
    if let Ok(extents) = Extents::decode(bytes.clone()) {
        assert_eq!(Extents::of(&extents.shard()).encode(), input, "extents");
    }
    if let Ok(EntryDelta { key, value }) = EntryDelta::decode(&mut Reader::new(bytes.clone())) {
        let mut again = Vec::new();
        EntryDelta::encode(&mut again, &key, |out| out.extend(&value));
        assert!(input.starts_with(&again), "the delta of an entry");
    }
    if let Ok(ChecksumDelta { page, checksums }) = ChecksumDelta::decode(&mut Reader::new(bytes.clone())) {
        let mut again = Vec::new();
        ChecksumDelta::encode(&mut again, page, &checksums);
        assert!(input.starts_with(&again), "a delta of checksums");
    }
    if let Ok(family) = Family::decode(bytes.clone()) {
        assert_eq!(family.encode(), input, "a family");
    }
    if let Ok(chunk) = Chunk::decode(bytes.clone()) {
        assert_eq!(chunk.encode(), input, "evicted blocks");
    }
    if let Ok(member) = Member::decode(bytes.clone()) {
        assert_eq!(member.encode(), input, "a member");
    }
    if let Ok(extension) = Extension::decode(bytes.clone()) {
        assert!(input.starts_with(&extension.encode()[..16 * (1 + extension.runs.len())]), "an extension");
    }
    if let Ok(checkpoint) = Checkpoint::decode(bytes.clone()) {
        assert_eq!(checkpoint.encode(), input, "a checkpoint");
    }
    let mut reader = Reader::new(bytes);
    let mut again = Vec::new();
    while reader.left() > 0 {
        let Ok(mutation) = Mutation::decode(&mut reader) else { break };
        mutation.encode(&mut again);
        // After a rejected mutation the reader may be at any position.
        assert!(input.starts_with(&again), "a mutation");
    }
    if let (Some(header), Some(store)) = (input.get(..HEADER_BYTES), input.get(8..24)) {
        let mut header = header.to_vec();
        seal(&mut header);
        let store = store.try_into().expect("16 bytes");
        if let Some(decoded) = Header::decode(&header, &store) {
            assert_eq!(decoded.encode(&store)[..], header[..], "a record's header");
        }
    }
    let mut area = [&[7; 16], input].concat();
    area.resize(16 + KEY_AREA_BYTES, 0);
    seal(&mut area);
    if let Ok(decoded) = KeyArea::decode(&area[16..], &[7; 16]) {
        assert_eq!(decoded.encode(&[7; 16]), area[16..], "a key area");
    }
    if let Ok(key) = RecoveryKey::find(input) {
        assert_eq!(RecoveryKey::find(key.text().as_bytes()).ok(), Some(key), "a recovery key");
    }
    if let Some(sector) = input.get(..512) {
        let mut sector = sector.to_vec();
        seal(&mut sector);
        if let Ok(Some(superblock)) = Superblock::decode(&sector) {
            assert_eq!(superblock.encode()[..512], sector, "a superblock");
        }
    }
}

/// Replaces the last four bytes by the checksum of the others.
fn seal(bytes: &mut [u8]) {
    let at = bytes.len() - 4;
    let crc = crc32fast::hash(&bytes[..at]);
    bytes[at..].copy_from_slice(&crc.to_le_bytes());
}
