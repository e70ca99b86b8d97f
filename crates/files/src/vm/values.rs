//! Values that several formats write alike.

use super::Os;
use anyhow::{Context, ensure};
use std::str::FromStr;

pub fn number<T: FromStr>(text: &str) -> anyhow::Result<T> {
    text.trim().parse().ok().with_context(|| format!("invalid or too large number {text:?}"))
}

/// Converts a number of units to bytes.
pub fn bytes(text: &str, unit: u64) -> anyhow::Result<u64> {
    number::<u64>(text)?.checked_mul(unit).with_context(|| format!("the size {text:?} is too large"))
}

pub fn is_true(text: &str) -> bool {
    ["1", "true", "yes", "on"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

fn hexadecimal(text: &str, len: usize) -> Option<u128> {
    let digits = text.replace([' ', '-', ':', '{', '}'], "");
    u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == len && !digits.starts_with('+'))
}

pub fn uuid(text: &str) -> anyhow::Result<u128> {
    hexadecimal(text, 32).with_context(|| format!("invalid UUID {text:?}: must have 32 hexadecimal digits"))
}

/// Changes the byte order of the first three fields of a UUID.
pub fn swap_fields(uuid: u128) -> u128 {
    let mut bytes = uuid.to_be_bytes();
    for field in [0..4, 4..6, 6..8] {
        bytes[field].reverse();
    }
    u128::from_be_bytes(bytes)
}

/// Tools that build appliances write zeros in place of an address.
pub fn mac(text: Option<&str>) -> anyhow::Result<Option<[u8; 6]>> {
    let Some(text) = text else { return Ok(None) };
    let mac = hexadecimal(text, 12).with_context(|| format!("invalid MAC address {text:?}"))?;
    Ok(mac.to_be_bytes().last_chunk().copied().filter(|_| mac != 0))
}

pub fn vlan(text: Option<&str>) -> anyhow::Result<Option<u16>> {
    let id = text.map_or(Ok(0), number)?;
    ensure!(id <= 4094, "invalid VLAN {id}: must be 1 to 4094");
    Ok((id != 0).then_some(id))
}

/// Recognises the names of VMware, VirtualBox and libosinfo.
pub fn os(name: &str) -> Os {
    const LINUX: &str = "linux debian ubuntu rhel redhat centos fedora sles suse oracle photon coreos gentoo";
    let name = name.to_ascii_lowercase();
    if name.starts_with("win") || name.contains("windows") || name.contains("microsoft.com/win") {
        Os::Windows
    } else if LINUX.split(' ').any(|word| name.contains(word)) && !name.contains("solaris") {
        Os::Linux
    } else {
        Os::Other
    }
}

/// Splits a key such as `scsi10` into its letters and its number.
pub fn numbered(key: &str) -> (&str, Option<u32>) {
    let stem = key.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem, key[stem.len()..].parse().ok())
}

pub fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into()
}

pub fn base_name(path: &str) -> &str {
    path.rsplit(['/', '\\']).next().unwrap_or(path)
}
