//! Encoding of log entries and of the cluster state, described in `docs/internals/format/mon-log.md`.

use crate::service::osd::HistoryPart;
use crate::service::{ClusterState, Refusal, Transaction};
use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use cairn_mon_api::{CallTag, Reply};
use cairn_paxos::limits::{PAYLOAD_BYTES_MAX, SNAPSHOT_BYTES_MAX};
use cairn_paxos::{MonId, Payload};
use cairn_types::Level;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Version of the encoding of log entries at the first level.
const ENTRY_VERSION: u16 = 8;
/// Version of the encoding of the state at the first level.
const STATE_VERSION: u16 = 10;
/// At a higher level, the version of both is that level plus this.
const LEVELS_FROM: u16 = 0x100;
const VERSION_LEN: usize = 2;

const ENTRY: Configuration<LittleEndian, Fixint, Limit<PAYLOAD_BYTES_MAX>> =
    bincode::config::standard().with_fixed_int_encoding().with_limit::<PAYLOAD_BYTES_MAX>();
const STATE: Configuration<LittleEndian, Fixint, Limit<{ SNAPSHOT_BYTES_MAX as usize }>> =
    bincode::config::standard().with_fixed_int_encoding().with_limit::<{ SNAPSHOT_BYTES_MAX as usize }>();

/// The call that an answer in the log belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The monitor that received the call.
    pub mon: MonId,
    /// Incarnation of that monitor. Later incarnations do not know the call.
    pub incarnation: u64,
    /// That monitor's identifier of the call.
    pub tag: CallTag,
}

/// The contents of a log slot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The change to the cluster state.
    pub transaction: Transaction,
    /// Answers to the calls that this entry carries out. They are sent once it is applied.
    pub answers: Vec<(Origin, Reply)>,
}

/// The reason bytes cannot be decoded as an entry or state.
#[derive(Debug, Error)]
pub enum FormatError {
    /// The version of the encoding is unknown.
    #[error("it has version {found}, this program knows {known}")]
    Version {
        /// Version found in the data.
        found: u16,
        /// Version that this program reads.
        known: u16,
    },
    /// A newer release has written it.
    #[error("a newer cairn has written it at level {0}, but this one reads up to level {newest}", newest = Level::NEWEST)]
    Level(Level),
    /// The data is too short to contain a version.
    #[error("it has {len} bytes, fewer than a version takes")]
    Short {
        /// Length of the data, in bytes.
        len: usize,
    },
    /// The data does not match its encoding.
    #[error("it is malformed: {0}")]
    Malformed(#[from] bincode::error::DecodeError),
    /// Extra bytes follow the value.
    #[error("{left} bytes follow it")]
    Trailing {
        /// Number of extra bytes.
        left: usize,
    },
}

/// Encodes an entry at the lowest level that has all of it. Rejects it if it is larger than the log accepts.
pub fn encode_entry(entry: &Entry) -> Result<Payload, Refusal> {
    encode_entry_from(Level::FIRST, entry)
}

pub(super) fn encode_entry_from(level: Level, entry: &Entry) -> Result<Payload, Refusal> {
    let bytes = encode(ENTRY_VERSION, level, entry);
    if bytes.len() > PAYLOAD_BYTES_MAX {
        return Err(Refusal::TooLarge { len_bytes: bytes.len(), most_bytes: PAYLOAD_BYTES_MAX });
    }
    Ok(bytes.into())
}

pub fn encode_state(state: &ClusterState) -> Payload {
    encode(STATE_VERSION, state.level(), state).into()
}

/// Returns the level of an encoded entry, state or history.
pub fn level_of_payload(bytes: &[u8]) -> Level {
    let version = bytes.first_chunk().map_or(0, |version| u16::from_le_bytes(*version));
    let level = version.checked_sub(LEVELS_FROM).and_then(|level| u8::try_from(level).ok());
    level.map_or(Level::FIRST, Level).max(Level::FIRST)
}

fn version_at(level: Level, first: u16) -> u16 {
    if level == Level::FIRST { first } else { LEVELS_FROM + u16::from(level.0) }
}

fn encode<T: Serialize>(first: u16, lowest: Level, value: &T) -> Vec<u8> {
    let (bytes, written) = lowest.or_higher(|level| {
        let mut bytes = version_at(level, first).to_le_bytes().to_vec();
        let written = bincode::serde::encode_into_std_write(value, &mut bytes, STATE);
        (bytes, written)
    });
    // Encoding fails only for sequences of unknown length, for errors of custom types and for failed writes.
    // The types have none of the first two, writing to a `Vec` does not fail, and the tests encode each type.
    debug_assert!(written.is_ok(), "the state has a binary form: {written:?}");
    bytes
}

/// Encodes a part of the OSD map history.
pub fn encode_history(part: &HistoryPart) -> Payload {
    encode(STATE_VERSION, Level::FIRST, part).into()
}

/// Decodes a part of the OSD map history.
pub fn decode_history(bytes: &Payload) -> Result<HistoryPart, FormatError> {
    decode(STATE_VERSION, bytes.as_slice(), STATE)
}

pub fn decode_entry(bytes: &Payload) -> Result<Entry, FormatError> {
    decode(ENTRY_VERSION, bytes.as_slice(), ENTRY)
}

pub fn decode_state(bytes: &Payload) -> Result<ClusterState, FormatError> {
    let state: ClusterState = decode(STATE_VERSION, bytes.as_slice(), STATE)?;
    // It would be stored again with a version that this build cannot read.
    if state.level() > Level::NEWEST {
        return Err(FormatError::Level(state.level()));
    }
    Ok(state)
}

fn decode<T: DeserializeOwned, C: bincode::config::Config>(
    known: u16,
    bytes: &[u8],
    config: C,
) -> Result<T, FormatError> {
    let (version, body) =
        bytes.split_first_chunk::<VERSION_LEN>().ok_or(FormatError::Short { len: bytes.len() })?;
    let found = u16::from_le_bytes(*version);
    let level = level_of_payload(bytes);
    if level > Level::NEWEST {
        return Err(FormatError::Level(level));
    }
    if found != version_at(level, known) {
        return Err(FormatError::Version { found, known });
    }
    let (value, used) = level.scope(|| bincode::serde::decode_from_slice(body, config))?;
    match body.len() - used {
        0 => Ok(value),
        left => Err(FormatError::Trailing { left }),
    }
}
