//! The parts of file names. They have no character that SMB or exFAT would refuse.

use aws_lc_rs::digest::{Digest, SHA256, digest};
use cairn_types::Timestamp;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Identifies a backup of a VM by its time, in whole seconds: `2026-12-24T05-00-00Z`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackupId(Timestamp);

impl BackupId {
    /// The id for a backup of this moment.
    pub fn at(time: Timestamp) -> BackupId {
        BackupId(Timestamp(time.0 / 1_000 * 1_000))
    }

    pub fn time(self) -> Timestamp {
        self.0
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.to_string().replace(".000", "").replace(':', "-"))
    }
}

impl FromStr for BackupId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(day, time): (&str, &str)| format!("{day}T{}.000Z", time.replace('-', ":")).parse().ok();
        let id = text.strip_suffix('Z').and_then(|text| text.split_once('T')).and_then(parse).map(BackupId);
        id.filter(|id| id.to_string() == text)
            .ok_or("must be a backup of `cairn backup ls`, such as 2026-12-24T05-00-00Z")
    }
}

/// Names the content of one image at one moment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct State(u64);

impl State {
    /// An image without data, from which each chain of layers starts.
    pub const EMPTY: State = State(0);

    /// The state with an identity that no other content has.
    pub fn of(identity: &[u8]) -> State {
        let sum = digest(&SHA256, identity);
        State(sum.as_ref()[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte)).max(1))
    }

    /// Its name as a snapshot in a diff.
    pub fn snapshot(self) -> Option<String> {
        (self != State::EMPTY).then(|| self.to_string())
    }

    pub(crate) fn parse(text: &str) -> Option<State> {
        u64::from_str_radix(hex(text, 16)?, 16).ok().map(State)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl From<State> for String {
    fn from(state: State) -> String {
        state.to_string()
    }
}

impl TryFrom<String> for State {
    type Error = &'static str;

    fn try_from(text: String) -> Result<State, Self::Error> {
        State::parse(&text).ok_or("a state has 16 hexadecimal digits")
    }
}

/// What a backup with this name is of, such as `VM web` or `image vms/disk`.
pub fn in_words(name: &str) -> String {
    match name.strip_prefix("group:") {
        Some(group) => format!("group {group}"),
        None if name.contains('/') => format!("image {name}"),
        None => format!("VM {name}"),
    }
}

/// Returns a text if it has exactly this many hexadecimal digits, in lower case.
pub fn hex(text: &str, len: usize) -> Option<&str> {
    (text.len() == len && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))).then_some(text)
}

/// A checksum as `sha256sum` prints it.
pub fn checksum(digest: Digest) -> String {
    HEXLOWER.encode(digest.as_ref())
}

/// Splits `START-CHECKSUM` and an extension.
pub fn split<'a>(name: &'a str, extension: &str) -> Option<(&'a str, &'a str)> {
    let (start, sum) = name.strip_suffix(extension)?.rsplit_once('-')?;
    Some((start, hex(sum, 64)?))
}
