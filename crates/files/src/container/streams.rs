//! Where archives and compressed data end.

use super::{FOLLOWS, PADDING_MAX};
use crate::data::part_of;
use crate::decompress::{Reader, WINDOW_LEN_MAX};
use crate::format::Format;
use crate::lzop::Lzop;
use anyhow::{bail, ensure};
use cairn_client::image::image_stream_len;
use futures_util::FutureExt;
use std::fs::File;
use std::io::{self, Read};

/// Most bytes that are decompressed in order to find an end.
const DECODED_MAX: u64 = 1 << 30;
/// The last record of a zip archive: its first bytes, and its length without the comment.
const ZIP_END: &[u8] = b"PK\x05\x06";
const ZIP_END_LEN: usize = 22;

/// Returns the length of the container with which `head` begins. `None` if that is damaged or longer. `is_round` says
/// that the file has whole MiB.
pub fn end(format: Format, head: &[u8], is_round: bool, decoded_max: u64) -> Option<u64> {
    let mut allowed = decoded_max.min(DECODED_MAX);
    let end = match format {
        Format::Gzip | Format::Xz | Format::Zstd => members_end(format, head, &mut allowed)?,
        Format::Lzop => drain(Lzop::new(head), &mut allowed).map(|()| data_len(head))?,
        Format::Tar => {
            let mut archive = tar::Archive::new(head);
            archive.entries().ok()?.try_for_each(|entry| entry.map(drop)).ok()?;
            head.len() - archive.into_inner().len()
        }
        Format::Zip => (0..head.len()).find_map(|at| zip_end(head, at))?,
        Format::WithSnaps => return image_stream_len(head).now_or_never()?.ok(),
        // These are not parsed. But a real one has no round length that ends with zeros.
        _ if is_round && !format.is_foreign_disk() => data_len(head),
        _ => return None,
    };
    Some(end as u64)
}

/// Length without the zeros at the end.
fn data_len(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

fn drain(reader: impl Read, allowed: &mut u64) -> Option<()> {
    *allowed -= io::copy(&mut reader.take(*allowed), &mut io::sink()).ok()?;
    (*allowed > 0).then_some(())
}

/// Compressed streams may follow each other, with zeros between them.
fn members_end(format: Format, head: &[u8], allowed: &mut u64) -> Option<usize> {
    let mut rest = head;
    loop {
        match format {
            Format::Zstd => {
                let mut frame = zstd::Decoder::with_buffer(&mut rest).ok()?.single_frame();
                frame.window_log_max(WINDOW_LEN_MAX.ilog2()).ok()?;
                drain(frame, allowed)?
            }
            Format::Xz => {
                drain(lzma_rust2::XzReader::new_mem_limit(&mut rest, false, WINDOW_LEN_MAX >> 10), allowed)?
            }
            _ => drain(flate2::bufread::GzDecoder::new(&mut rest), allowed)?,
        }
        let next = &rest[rest.iter().take_while(|byte| **byte == 0).count()..];
        let is_skippable = format == Format::Zstd && matches!(next, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]);
        if !is_skippable && Format::of(&next[..next.len().min(8)], "") != format {
            return Some(head.len() - rest.len());
        }
        rest = next;
    }
}

/// Returns the end of a zip archive if its last record is at `at`. That of an archive in it has other offsets.
fn zip_end(bytes: &[u8], at: usize) -> Option<usize> {
    let record = bytes.get(at..at + ZIP_END_LEN).filter(|record| record.starts_with(ZIP_END))?;
    let number = |from: usize| Some(u32::from_le_bytes(*bytes.get(from..)?.first_chunk()?) as usize);
    let follows_directory = number(at + 12)? + number(at + 16)? == at;
    // With zip64, a record of 56 bytes and its locator come first.
    let follows_zip64 =
        at >= 76 && bytes[at - 20..].starts_with(b"PK\x06\x07") && number(at - 12)? == at - 76;
    let end = at + ZIP_END_LEN + usize::from(u16::from_le_bytes([record[20], record[21]]));
    ((follows_directory || follows_zip64) && end <= bytes.len()).then_some(end)
}

/// Fails unless a zip archive ends with its file.
pub fn check_zip(file: &File) -> anyhow::Result<()> {
    let tail_len = PADDING_MAX + ZIP_END_LEN as u64 + u64::from(u16::MAX);
    let tail = part_of(file, file.metadata()?.len().saturating_sub(tail_len), tail_len)?;
    let Some(record) = tail.windows(ZIP_END_LEN).rposition(|record| record.starts_with(ZIP_END)) else {
        bail!("the zip archive is truncated, or {FOLLOWS}")
    };
    let comment = usize::from(u16::from_le_bytes([tail[record + 20], tail[record + 21]]));
    let rest = tail.len().saturating_sub(record + ZIP_END_LEN + comment);
    ensure!(rest as u64 <= PADDING_MAX, "it begins as a zip archive, but {FOLLOWS}");
    Ok(())
}

/// Lets compressed data fail at their end if many zeros follow them. Decompressors refuse all other bytes there.
pub fn refuse_padding(reader: Reader) -> Reader {
    Box::new(Unpadded { reader, zeros: 0 })
}

struct Unpadded {
    reader: Reader,
    /// Zeros at the end of what was read.
    zeros: u64,
}

impl Read for Unpadded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.reader.read(buffer)?;
        if len == 0 && !buffer.is_empty() && self.zeros > PADDING_MAX {
            return Err(io::Error::other(FOLLOWS));
        }
        let data = data_len(&buffer[..len]);
        self.zeros = if data == 0 { self.zeros } else { 0 } + (len - data) as u64;
        Ok(len)
    }
}
