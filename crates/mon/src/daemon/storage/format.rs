//! Encoding of a monitor's log file, described in `docs/internals/format/mon-log.md`.

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use cairn_paxos::limits::SNAPSHOT_BYTES_MAX;
use cairn_paxos::{DurableState, Record, Slot};
use cairn_types::{EntityName, Epoch, Fsid, MonId, MonMap};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// First bytes of a log file.
pub(super) const LOG_MAGIC: [u8; 8] = *b"cairnmon";
/// Version of the encoding after the magic bytes.
pub(super) const FORM: u16 = 3;
/// Length of the magic bytes and the version, in bytes.
pub(super) const LOG_HEADER_LEN: usize = 10;
/// First bytes of a frame.
const FRAME_MAGIC: [u8; 4] = *b"CMLF";
/// Length of a frame's header in bytes: magic, sequence number, length, checksum.
pub(super) const FRAME_HEADER_LEN: usize = 20;

const CONFIG: Configuration<LittleEndian, Fixint, Limit<{ SNAPSHOT_BYTES_MAX as usize }>> =
    bincode::config::standard().with_fixed_int_encoding().with_limit::<{ SNAPSHOT_BYTES_MAX as usize }>();

/// Reference to a checkpoint file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct CheckpointRef {
    /// Number in the file's name.
    pub number: u64,
    /// Last slot that the state includes.
    pub slot: Slot,
    /// Length of the file, in bytes.
    pub len: u64,
    /// CRC-32 of the file.
    pub crc32: u32,
}

/// Reference to a file with a part of the OSD map history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct MapsRef {
    /// First epoch in the file. Also the number in its name.
    pub first: Epoch,
    /// Length of the file, in bytes.
    pub len: u64,
    /// CRC-32 of the file.
    pub crc32: u32,
}

/// Identity of a monitor.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MonIdentity {
    /// Cluster the monitor belongs to.
    pub fsid: Fsid,
    /// Name of the monitor, as in its certificate.
    pub name: EntityName,
    /// Its number in the replicated log.
    pub id: MonId,
    /// The monitor map at the time this monitor was created. It supplies the first addresses to contact.
    pub mon_map: MonMap,
}

/// First frame of a log file: the complete state when the file was started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Base {
    pub identity: MonIdentity,
    pub log: DurableState,
    pub checkpoint: Option<CheckpointRef>,
}

/// Every other frame: changes that became durable together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Batch {
    pub records: Vec<Record>,
    pub checkpoint: Option<CheckpointRef>,
}

/// Appends a frame to `out`.
pub(super) fn put_frame<T: Serialize>(
    sequence: u64,
    value: &T,
    out: &mut Vec<u8>,
) -> Result<(), bincode::error::EncodeError> {
    let start = out.len();
    out.extend(FRAME_MAGIC);
    out.extend(sequence.to_le_bytes());
    out.extend([0; 8]);
    bincode::serde::encode_into_std_write(value, out, CONFIG)?;
    let body = start + FRAME_HEADER_LEN;
    let Ok(len) = u32::try_from(out.len() - body) else {
        return Err(bincode::error::EncodeError::Other("a frame has at most 4 GiB"));
    };
    out[start + 12..start + 16].copy_from_slice(&len.to_le_bytes());
    let crc32 = checksum(&out[start + 4..start + 16], &out[body..]);
    out[start + 16..body].copy_from_slice(&crc32.to_le_bytes());
    Ok(())
}

fn checksum(head: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    hasher.update(body);
    hasher.finalize()
}

/// Returns the sequence number and the body of the frame at the start of `bytes`. `None` if there is no
/// complete frame.
pub(super) fn frame(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<FRAME_HEADER_LEN>()?;
    let (magic, head) = head.split_first_chunk::<4>()?;
    let sequence = u64::from_le_bytes(head[..8].try_into().ok()?);
    let len = u32::from_le_bytes(head[8..12].try_into().ok()?) as usize;
    let crc32 = u32::from_le_bytes(head[12..].try_into().ok()?);
    let body = rest.get(..len).filter(|_| *magic == FRAME_MAGIC)?;
    (checksum(&head[..12], body) == crc32).then_some((sequence, body))
}

/// Checks whether `bytes` contains a complete frame with a sequence number of at least `from`, at any
/// position.
pub(super) fn frame_anywhere(bytes: &[u8], from: u64) -> bool {
    let starts = bytes.windows(FRAME_MAGIC.len()).enumerate().filter(|(_, window)| *window == FRAME_MAGIC);
    starts.into_iter().any(|(at, _)| frame(&bytes[at..]).is_some_and(|(sequence, _)| sequence >= from))
}

/// Encodes a value that other bytes will follow.
pub(super) fn head<T: Serialize>(value: &T) -> Result<Vec<u8>, bincode::error::EncodeError> {
    bincode::serde::encode_to_vec(value, CONFIG)
}

/// Decodes a value written by [`head`] and returns it with the bytes that follow.
pub(super) fn read_head<T: DeserializeOwned>(
    bytes: &[u8],
) -> Result<(T, &[u8]), bincode::error::DecodeError> {
    let (value, used) = bincode::serde::decode_from_slice(bytes, CONFIG)?;
    Ok((value, &bytes[used..]))
}

/// Decodes a frame's body. Extra bytes are an error.
pub(super) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, bincode::error::DecodeError> {
    let (value, used) = bincode::serde::decode_from_slice(body, CONFIG)?;
    if used == body.len() {
        Ok(value)
    } else {
        Err(bincode::error::DecodeError::Other("bytes follow the value"))
    }
}
