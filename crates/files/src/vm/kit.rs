//! Writes the files of other hypervisors, for tests.

use super::manifest::digits;
use super::vma::*;
use aws_lc_rs::digest::{SHA256, digest};
use std::io::{self, Write};

const CLUSTERS_PER_EXTENT: usize = 59;
const BACKUP_ID: &[u8; 16] = b"a test of import";

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..][..value.len()].copy_from_slice(value);
}

/// Streams a VMA archive. `devices` have names such as `drive-scsi0`, and sizes in bytes. `read` gets the
/// index of a device and the offset of a cluster, and returns up to 64 KiB; the rest of the cluster is zeros.
pub fn write_vma(
    mut out: impl Write,
    config: &str,
    devices: &[(&str, u64)],
    mut read: impl FnMut(usize, u64) -> Vec<u8>,
) -> io::Result<()> {
    out.write_all(&vma_header(config, devices))?;
    let counts = devices.iter().map(|(_, size)| size.div_ceil(CLUSTER_LEN) as u32).enumerate();
    let mut clusters =
        counts.flat_map(|(device, count)| (0..count).map(move |cluster| (device, cluster))).peekable();
    while clusters.peek().is_some() {
        let mut extent = vec![0; EXTENT_HEADER_LEN];
        for (slot, (device, cluster)) in clusters.by_ref().take(CLUSTERS_PER_EXTENT).enumerate() {
            let mut entry = ((device as u64 + 1) << 32) | u64::from(cluster);
            for (index, block) in read(device, u64::from(cluster) * CLUSTER_LEN).chunks(BLOCK_LEN).enumerate()
            {
                if block != &[0; BLOCK_LEN][..block.len()] {
                    entry |= 1 << (48 + index);
                    extent.extend_from_slice(block);
                    extent.resize(extent.len() + BLOCK_LEN - block.len(), 0);
                }
            }
            put(&mut extent, EXTENT_SUM.end + 8 * slot, &entry.to_be_bytes());
        }
        let blocks = (extent.len() / BLOCK_LEN) as u32;
        put(&mut extent, 0, &[&b"VMAE"[..], &blocks.to_be_bytes(), BACKUP_ID].concat());
        seal(&mut extent[..EXTENT_HEADER_LEN], EXTENT_SUM);
        out.write_all(&extent)?;
    }
    out.flush()
}

pub(super) fn vma_header(config: &str, devices: &[(&str, u64)]) -> Vec<u8> {
    // Offset 0 of the blobs stands for none.
    let mut header = vec![0; TABLES_LEN + 1];
    let mut blobs = vec![(CONFIG_NAMES_AT, format!("{CONFIG}\0")), (CONFIG_DATA_AT, config.into())];
    for ((name, size), id) in devices.iter().zip(1..) {
        blobs.push((DEVICES_AT + 32 * id, format!("{name}\0")));
        put(&mut header, DEVICES_AT + 32 * id + 8, &size.to_be_bytes());
    }
    for (at, blob) in blobs {
        let offset = (header.len() - TABLES_LEN) as u32;
        put(&mut header, at, &offset.to_be_bytes());
        header.extend((blob.len() as u16).to_le_bytes().into_iter().chain(blob.bytes()));
    }
    let lengths = [TABLES_LEN, header.len() - TABLES_LEN, header.len().next_multiple_of(512)];
    header.resize(lengths[2], 0);
    put(&mut header, 0, &[MAGIC, &1u32.to_be_bytes(), BACKUP_ID].concat());
    put(&mut header, LENGTHS_AT, lengths.map(|len| (len as u32).to_be_bytes()).as_flattened());
    seal(&mut header, HEADER_SUM);
    header
}

/// Like [`write_vma`], for devices in memory.
pub fn vma(config: &str, devices: &[(&str, &[u8])]) -> Vec<u8> {
    let sizes: Vec<_> = devices.iter().map(|(name, data)| (*name, data.len() as u64)).collect();
    let read = |device: usize, offset| {
        let rest = &devices[device].1[offset as usize..];
        rest[..rest.len().min(CLUSTER_LEN as usize)].to_vec()
    };
    let mut archive = Vec::new();
    write_vma(&mut archive, config, &sizes, read).expect("memory is writable");
    archive
}

/// Packs `vm.ovf`, the files, and a manifest of both.
pub fn ova(ovf: &str, files: &[(&str, &[u8])]) -> Vec<u8> {
    let files = [&[("vm.ovf", ovf.as_bytes())], files].concat();
    let manifest: String = files
        .iter()
        .map(|(name, data)| format!("SHA256({name})= {}\n", digits(digest(&SHA256, data))))
        .collect();
    let mut archive = tar::Builder::new(Vec::new());
    for (name, data) in files.into_iter().chain([("vm.mf", manifest.as_bytes())]) {
        let mut header = tar::Header::new_ustar();
        header.set_size(data.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, name, data).expect("the name is relative");
    }
    archive.into_inner().expect("memory is writable")
}

/// Wraps the content of `tpm2-00.permall` as Proxmox's `tpmstate0` has it.
pub fn tpm_volume(state: &[u8]) -> Vec<u8> {
    let entry = [192, state.len(), state.len().next_power_of_two()].map(|word| (word as u32).to_le_bytes());
    let mut volume = vec![0; 4 << 20];
    put(&mut volume, 0, &[b"nilmptws\x01\0\xc0\0", entry.as_flattened()].concat());
    put(&mut volume, 192, state);
    volume
}
