//! The bodies of the fuzz targets `vm_definition` and `vm_archive`.

use super::source::{self, Body};
use super::vma::{EXTENT_HEADER_LEN, EXTENT_SUM, HEADER_SUM, LENGTHS_AT, TABLES_LEN, seal};
use super::{DiskKind, DiskSource, State, manifest};
use crate::data::{Data, Meter};
use crate::unpack::Place;
use bytes::Buf;

/// Reads any bytes as a definition, a manifest, EFI variables and TPM state.
pub fn vm_definition(bytes: &[u8]) {
    read(bytes.to_vec());
    let _ = manifest::parse(bytes);
    crate::efi::read_any(bytes);
    crate::rootfs::owners::read_any(bytes);
    for kind in [DiskKind::EfiVariables, DiskKind::TpmState] {
        let _ = State::default().set(kind, bytes);
    }
}

/// Reads any bytes as an archive. The checksums of VMA are corrected first, since no mutant would pass them.
pub fn vm_archive(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    if bytes.starts_with(b"VMA\0") && bytes.len() >= TABLES_LEN {
        let len = ((&bytes[LENGTHS_AT + 8..]).get_u32() as usize).clamp(TABLES_LEN, bytes.len());
        seal(&mut bytes[..len], HEADER_SUM);
        for header in bytes[len..]
            .as_chunks_mut::<EXTENT_HEADER_LEN>()
            .0
            .iter_mut()
            .filter(|sector| sector.starts_with(b"VMAE"))
        {
            seal(header, EXTENT_SUM);
        }
    }
    read(bytes);
}

/// A stream must lead to no file, and data must lie within their device.
fn read(bytes: Vec<u8>) {
    let data = Data::Stream(Box::new(std::io::Cursor::new(bytes)), None);
    let Ok((vm, body)) = source::read(data, Place::Alone(String::new()), &Meter::default()) else { return };
    assert!(!vm.disks.iter().any(|disk| matches!(disk.source, DiskSource::File { .. })));
    let Body::Vma(mut vma) = body else { return };
    while let Ok(Some(runs)) = vma.next_extent() {
        assert!(runs.iter().all(|run| run.offset + run.data.len() as u64 <= vma.devices[&run.device].size));
    }
}
