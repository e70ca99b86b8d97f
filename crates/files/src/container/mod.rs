//! Tells a container (an archive, compressed data, a disk format) from a raw disk that only begins with one, since a
//! guest chooses those bytes. A container ends where its file ends. A disk goes on.

mod disks;
mod streams;

pub use streams::{check_zip, refuse_padding};

use crate::data::{Data, Meter};
use crate::format::Format;
use crate::spool::Spool;
use anyhow::ensure;

/// Most bytes that follow the end of a real container: tar pads its files to this length.
pub const PADDING_MAX: u64 = 10 << 10;
/// Bytes at the start of a stream in which its end is searched. A later end fails the import if more follows.
const HEAD_LEN: u64 = 32 << 20;
const SECTOR_LEN: u64 = 512;
const MIB: u64 = 1 << 20;

pub const FOLLOWS: &str =
    "more follows its end; if all of it is a raw disk, import it with --raw, and otherwise with --unpack";

/// Returns whether data that begin as `format` are a raw disk. No bytes are consumed.
pub fn is_disk(
    format: Format,
    mut data: Data,
    spool: &mut Spool,
    meter: &Meter,
) -> anyhow::Result<(Data, bool)> {
    if data.len().is_some_and(|len| !len.is_multiple_of(SECTOR_LEN)) {
        return Ok((data, false));
    }
    if let Format::Disk(format) = format {
        let file = data.into_file(spool, meter)?;
        let len = file.metadata()?.len();
        let end = disks::end(format, &file, len).filter(|_| len.is_multiple_of(SECTOR_LEN));
        let goes_on = end.is_some_and(|end| len.saturating_sub(end) > PADDING_MAX);
        // A real file may have freed its last clusters.
        ensure!(!goes_on || len.is_multiple_of(MIB), "it begins as a {format} image, but {FOLLOWS}");
        return Ok((Data::whole(file)?, goes_on));
    }
    let head = data.peek_up_to(HEAD_LEN)?;
    let (seen, is_whole) = (head.len() as u64, (head.len() as u64) < HEAD_LEN);
    let len = data.len().or(is_whole.then_some(seen));
    let is_round = len.is_some_and(|len| len.is_multiple_of(MIB));
    let is_disk = match streams::end(format, &head, is_round, spool.allowed) {
        None => false,
        Some(end) if !is_whole && data.len() != Some(seen) => seen - end >= MIB,
        Some(end) => {
            let rest = seen - end;
            rest > PADDING_MAX && seen.is_multiple_of(SECTOR_LEN) && (is_round || rest >= end.min(MIB))
        }
    };
    Ok((data, is_disk))
}
