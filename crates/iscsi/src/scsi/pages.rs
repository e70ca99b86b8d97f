//! What a disk tells of itself. Each function cuts its data to the CDB's allocation length.

use super::command::{Cdb, SUPPORTED, require};
use super::{
    BLOCK, Failure, GRANULARITY, Identifier, Sense, TRANSFER_MAX, UNMAP_MAX, UNMAP_RANGES_MAX,
    WRITE_SAME_MAX, be,
};
use crate::login::PORTAL_GROUP;
use bytes::BufMut;
use data_encoding::HEXLOWER;

const VENDOR_AND_PRODUCT: &[u8; 28] = b"CAIRN   IMAGE           0001";
/// SAM-5, iSCSI, SPC-4 and SBC-3.
const STANDARDS: [u16; 4] = [0x00a0, 0x0960, 0x0460, 0x04c0];
const NO_DEVICE: u8 = 0x7f;

pub fn cut(mut data: Vec<u8>, allocation: &[u8]) -> Vec<u8> {
    data.truncate(be(allocation) as usize);
    data
}

/// A name with its terminating zero, padded to a multiple of four bytes.
pub fn padded(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize((name.len() + 1).next_multiple_of(4), 0);
    bytes
}

/// `disk` is `None` for a LUN that does not exist.
pub fn inquiry(cdb: &Cdb, target: &str, disk: Option<&Identifier>) -> Result<Vec<u8>, Sense> {
    const VERSION_SPC_4: u8 = 6;
    const HIERARCHICAL_FORMAT_2: u8 = 0x12;
    const QUEUES_COMMANDS: u8 = 2;
    let mut data = vec![if disk.is_some() { 0 } else { NO_DEVICE }, cdb[2]];
    if cdb[1] & 1 == 0 {
        require(cdb[2] == 0)?;
        data.put_slice(&[VERSION_SPC_4, HIERARCHICAL_FORMAT_2, 91, 0, 0, QUEUES_COMMANDS]);
        data.put_slice(VENDOR_AND_PRODUCT);
        data.resize(58, 0);
        STANDARDS.into_iter().for_each(|standard| data.put_u16(standard));
        data.resize(96, 0);
    } else {
        let page = product_page(cdb[2], target, disk.ok_or(Sense::NO_SUCH_UNIT)?)?;
        data.put_u16(page.len() as u16);
        data.extend(page);
    }
    Ok(cut(data, &cdb[3..5]))
}

fn product_page(code: u8, target: &str, disk: &Identifier) -> Result<Vec<u8>, Sense> {
    let mut page = Vec::new();
    match code {
        0x00 => page.put_slice(&[0x00, 0x80, 0x83, 0xb0, 0xb1, 0xb2]),
        0x80 => page.put_slice(HEXLOWER.encode(disk).as_bytes()),
        // The disk's NAA identifier, and the number and name of the target's port.
        0x83 => {
            let port = padded(&format!("{target},t,{PORTAL_GROUP:#06x}"));
            page.put_slice(&[0x01, 0x03, 0, 16]);
            page.put_slice(disk);
            page.put_slice(&[0x51, 0x94, 0, 4, 0, 0, 0, 1]);
            page.put_slice(&[0x53, 0x98, 0, port.len() as u8]);
            page.extend(port);
        }
        // Block limits, from "WRITE SAME needs a length" and that of COMPARE AND WRITE on.
        0xb0 => {
            const ALIGNMENT_IS_VALID: u32 = 1 << 31;
            page.put_slice(&[1, 1]);
            page.put_u16(GRANULARITY);
            page.put_u32((TRANSFER_MAX / BLOCK) as u32);
            page.put_u32(((1 << 20) / BLOCK) as u32);
            page.put_u32(0);
            page.put_u32((UNMAP_MAX / BLOCK) as u32);
            page.put_u32(UNMAP_RANGES_MAX as u32);
            page.put_u32(GRANULARITY.into());
            page.put_u32(ALIGNMENT_IS_VALID);
            page.put_u64(WRITE_SAME_MAX / BLOCK);
            page.resize(60, 0);
        }
        // The medium does not rotate.
        0xb1 => {
            page.put_u16(1);
            page.resize(60, 0);
        }
        // It is thin, unmaps by all three commands, and then reads zeros.
        0xb2 => page.put_slice(&[0, 0xe4, 2, 0]),
        _ => return Err(Sense::INVALID_FIELD_IN_CDB),
    }
    Ok(page)
}

pub fn capacity(cdb: &Cdb, size: u64, physical_4k: bool) -> Vec<u8> {
    const THIN_AND_READS_ZEROS: u8 = 0xc0;
    let (last, mut data) = ((size / BLOCK).saturating_sub(1), Vec::new());
    if cdb[0] == 0x25 {
        data.put_u32(u32::try_from(last).unwrap_or(u32::MAX));
        data.put_u32(BLOCK as u32);
        return data;
    }
    data.put_u64(last);
    data.put_u32(BLOCK as u32);
    let blocks_exponent = if physical_4k { 3 } else { 0 };
    data.put_slice(&[0, blocks_exponent, THIN_AND_READS_ZEROS]);
    data.resize(32, 0);
    cut(data, &cdb[10..14])
}

/// The mode pages, none of which can be changed.
const MODE_PAGES: [&[u8]; 4] = [
    &[0x01, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    // Caching: each write is durable.
    &[0x08, 18, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    // Control: a task set for each session, free reordering, and a status for tasks that others abort.
    &[0x0a, 10, 0x20, 0x10, 0, 0x40, 0, 0, 0xff, 0xff, 0, 0],
    // Informational exceptions are off.
    &[0x1c, 10, 0x08, 0, 0, 0, 0, 0, 0, 0, 0, 0],
];

pub fn mode_sense(cdb: &Cdb, size: u64) -> Result<Vec<u8>, Sense> {
    const CHANGEABLE: u8 = 1;
    const SAVED: u8 = 3;
    const ALL_PAGES: u8 = 0x3f;
    const NO_DESCRIPTOR: u8 = 0x08;
    const TAKES_FUA: u8 = 0x10;
    let (values, code, mut body) = (cdb[2] >> 6, cdb[2] & 0x3f, Vec::new());
    if values == SAVED {
        return Err(Sense::CANNOT_SAVE);
    }
    if cdb[1] & NO_DESCRIPTOR == 0 {
        body.put_u32(u32::try_from(size / BLOCK).unwrap_or(u32::MAX));
        body.put_u32(BLOCK as u32);
    }
    let descriptor_len = body.len() as u8;
    for page in MODE_PAGES.iter().filter(|page| code == ALL_PAGES || code == page[0]) {
        body.put_slice(&page[..2]);
        body.extend(page[2..].iter().map(|byte| if values == CHANGEABLE { 0 } else { *byte }));
    }
    require(body.len() > descriptor_len.into() && matches!(cdb[3], 0 | 0xff))?;
    let len = body.len() as u8;
    Ok(if cdb[0] == 0x1a {
        cut([&[len + 3, 0, TAKES_FUA, descriptor_len], &body[..]].concat(), &cdb[4..5])
    } else {
        cut([&[0, len + 6, 0, TAKES_FUA, 0, 0, 0, descriptor_len], &body[..]].concat(), &cdb[7..9])
    })
}

pub fn luns(cdb: &Cdb, luns: impl Iterator<Item = u8>) -> Result<Vec<u8>, Sense> {
    const WELL_KNOWN_ONLY: u8 = 1;
    require(cdb[2] <= 2)?;
    let list: Vec<u8> =
        luns.filter(|_| cdb[2] != WELL_KNOWN_ONLY).flat_map(|lun| [0, lun, 0, 0, 0, 0, 0, 0]).collect();
    Ok(cut([&(list.len() as u32).to_be_bytes(), &[0; 4], &list[..]].concat(), &cdb[6..10]))
}

pub fn opcodes(cdb: &Cdb) -> Result<Vec<u8>, Failure> {
    const NO_TIMEOUTS: [u8; 12] = [0, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    const UNSUPPORTED: u8 = 1;
    const STANDARD: u8 = 3;
    let (with_timeouts, option, mut data) = (cdb[2] >> 7, cdb[2] & 7, Vec::new());
    let timeouts = &NO_TIMEOUTS[..NO_TIMEOUTS.len() * usize::from(with_timeouts)];
    if option == 0 {
        data.put_u32((SUPPORTED.len() * (8 + timeouts.len())) as u32);
        for it in SUPPORTED {
            let flags = with_timeouts << 1 | u8::from(it.action.is_some());
            data.put_slice(&[it.opcode, 0, 0, it.action.unwrap_or(0), 0, flags, 0, it.len() as u8]);
            data.put_slice(timeouts);
        }
        return Ok(cut(data, &cdb[6..10]));
    }
    let mut named = SUPPORTED.iter().filter(|it| it.opcode == cdb[3]).peekable();
    // Option 1 is for opcodes without service actions, 2 for those with, and 3 for both.
    if option > 3 || named.peek().is_some_and(|it| option == if it.action.is_some() { 1 } else { 2 }) {
        return Err(Failure::InvalidField(2));
    }
    match named.find(|it| it.action.is_none_or(|action| be(&cdb[4..6]) == u64::from(action))) {
        Some(it) => {
            data.put_slice(&[0, with_timeouts << 7 | STANDARD, 0, it.len() as u8]);
            data.extend(it.usage());
            data.put_slice(timeouts);
        }
        None => data.put_slice(&[0, UNSUPPORTED, 0, 0]),
    }
    Ok(cut(data, &cdb[6..10]))
}

/// `extents` are lengths from `offset` on, each with whether it is a hole. A block that is stored in part is mapped.
pub fn lba_status(offset: u64, extents: &[(u64, bool)], allocation: usize) -> Vec<u8> {
    let (mut list, mut block, mut end) = (Vec::new(), offset / BLOCK, offset);
    for (len, is_hole) in extents {
        end += len;
        let next = if *is_hole { end / BLOCK } else { end.div_ceil(BLOCK) };
        let count = u32::try_from(next.saturating_sub(block)).unwrap_or(u32::MAX);
        if count > 0 {
            list.put_u64(block);
            list.put_u32(count);
            list.put_slice(&[u8::from(*is_hole), 0, 0, 0]);
            block += u64::from(count);
        }
    }
    let mut data = [&(list.len() as u32 + 4).to_be_bytes(), &[0; 4], &list[..]].concat();
    data.truncate(allocation);
    data
}
