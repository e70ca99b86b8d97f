//! Names and numbers of this crate.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use thiserror::Error;

/// Name of a VM: 1 to [`VmName::LEN_MAX`] letters, digits, `-`, `_` and `.`. The first is a letter or a
/// digit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VmName(Arc<str>);

impl VmName {
    /// Maximum length in bytes, as for host names: most guests use their name as one.
    pub const LEN_MAX: usize = 64;
}

/// Error from parsing a [`VmName`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error(
    "a VM's name has 1 to {} letters, digits, '-', '_' and '.', and starts with a letter or digit",
    VmName::LEN_MAX
)]
pub struct ParseVmNameError;

impl VmName {
    /// The valid name that is nearest to a text, such as `Windows-10-x64`. `None` if it has no ASCII letter or digit.
    pub fn like(text: &str) -> Option<VmName> {
        let words = text
            .split(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c))
            .filter(|word| !word.is_empty());
        let name = words.collect::<Vec<_>>().join("-");
        let name = name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
        text.parse().or_else(|_| name[..name.len().min(VmName::LEN_MAX)].parse()).ok()
    }
}

impl FromStr for VmName {
    type Err = ParseVmNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        let starts_well = text.starts_with(|first: char| first.is_ascii_alphanumeric());
        if starts_well && text.len() <= VmName::LEN_MAX && text.bytes().all(plain) {
            Ok(VmName(text.into()))
        } else {
            Err(ParseVmNameError)
        }
    }
}

impl TryFrom<String> for VmName {
    type Error = ParseVmNameError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<VmName> for String {
    fn from(name: VmName) -> String {
        name.0.to_string()
    }
}

impl fmt::Display for VmName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Number of one run of a VM: one process on one machine. Each number is used once in a cluster, and later
/// runs have higher ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Number of a rule. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RuleId(pub u32);

impl fmt::Display for RuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_print_as_they_parse() {
        for text in ["web", "db-1.example.org", "7"] {
            assert_eq!(text.parse::<VmName>().unwrap().to_string(), text);
        }
        for bad in ["", ".", "-a", "a b", "a/b", "ä", &"x".repeat(65)] {
            assert_eq!(bad.parse::<VmName>(), Err(ParseVmNameError), "{bad:?}");
            assert!(serde_json::from_value::<VmName>(bad.into()).is_err());
        }
    }
}
