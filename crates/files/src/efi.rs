//! Boot entries for a disk that comes without its UEFI variables.
//!
//! The firmware finds only `\EFI\BOOT\BOOTX64.EFI` by itself, which Debian and others do not install.

use crate::channel::read_image;
use cairn_client::Pool;
use cairn_client::image::Image;
use fatfs::{FileSystem, FsOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use tokio::runtime::Handle;

const SECTOR_LEN: u64 = 512;
/// The type of an EFI system partition, as GPT stores it and in an MBR.
const SYSTEM_PARTITION: ([u8; 16], u8) =
    (*b"\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b", 0xef);
/// The loaders in a vendor's directory, the best first.
const LOADERS: [&str; 7] = [
    "shimx64.efi",
    "shim.efi",
    "grubx64.efi",
    "systemd-bootx64.efi",
    "Boot/bootmgfw.efi",
    "refind_x64.efi",
    "loader.efi",
];
const BLOCK_LEN: usize = 16 << 10;
/// A damaged file system may have circles.
const READS_MAX: u32 = 200_000;
const VENDORS_MAX: usize = 16;
/// The GUID of the variables of the UEFI specification.
const GLOBAL: [u8; 16] = *b"\x61\xdf\xe4\x8b\xca\x93\xd2\x11\xaa\x0d\x00\xe0\x98\x03\x2b\x8c";
const VARIABLE_HEADER_LEN: usize = 60;
/// The firmware numbers its own entries from 0.
const FIRST_ENTRY: u16 = 0x100;

/// What a disk has for a firmware.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Loaders {
    /// The one that the firmware finds by itself.
    Default,
    /// Only those at these paths, if any.
    Others(Vec<String>),
}

/// A part of a disk, which is read in blocks.
struct Partition<F> {
    read: F,
    start: u64,
    position: u64,
    block: (u64, Vec<u8>),
    reads: u32,
}

impl<F: FnMut(u64) -> io::Result<Vec<u8>>> Read for Partition<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.reads = self.reads.checked_sub(1).ok_or(io::ErrorKind::InvalidData)?;
        let at = self.start.checked_add(self.position).ok_or(io::ErrorKind::InvalidData)?;
        let begin = at - at % BLOCK_LEN as u64;
        if self.block.0 != begin {
            self.block = (begin, (self.read)(begin)?);
        }
        let len = self.block.1.get((at - begin) as usize..).unwrap_or_default().read(out)?;
        self.position += len as u64;
        Ok(len)
    }
}

impl<F> Seek for Partition<F> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(at) => at,
            SeekFrom::Current(by) => self.position.saturating_add_signed(by),
            SeekFrom::End(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(self.position)
    }
}

/// The library asks for this, also to read.
impl<F> Write for Partition<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// The offset of the EFI system partition, from the first 17 KiB of a disk.
fn system_partition(start: &[u8]) -> Option<u64> {
    let sector = if field(start, 512) == Some(*b"EFI PART") {
        let table = usize::try_from(u64::from_le_bytes(field(start, 512 + 72)?)).ok()?.checked_mul(512)?;
        let entry = start.get(table..)?.chunks(128).find(|entry| entry.starts_with(&SYSTEM_PARTITION.0))?;
        u64::from_le_bytes(field(entry, 32)?)
    } else {
        let entry = start.get(446..510)?.chunks(16).find(|entry| entry[4] == SYSTEM_PARTITION.1)?;
        u32::from_le_bytes(field(entry, 8)?).into()
    };
    sector.checked_mul(SECTOR_LEN)
}

fn search(mut read: impl FnMut(u64) -> io::Result<Vec<u8>>) -> Option<Loaders> {
    let start = system_partition(&[read(0).ok()?, read(BLOCK_LEN as u64).ok()?].concat())?;
    let partition = Partition { read, start, position: 0, block: (u64::MAX, Vec::new()), reads: READS_MAX };
    let files = FileSystem::new(partition, FsOptions::new()).ok()?;
    let efi = files.root_dir().open_dir("EFI").ok()?;
    if efi.open_file("BOOT/BOOTX64.EFI").is_ok() {
        return Some(Loaders::Default);
    }
    let vendors = efi
        .iter()
        .map_while(Result::ok)
        .filter(|entry| entry.is_dir() && !entry.file_name().starts_with('.'));
    let loader = |vendor: fatfs::DirEntry<'_, _>| {
        let rank = LOADERS.iter().position(|name| vendor.to_dir().open_file(name).is_ok())?;
        Some((rank, format!("/EFI/{}/{}", vendor.file_name(), LOADERS[rank]).replace('/', "\\")))
    };
    let mut found: Vec<_> = vendors.take(VENDORS_MAX).filter_map(loader).collect();
    found.sort();
    Some(Loaders::Others(found.into_iter().map(|(_, path)| path).collect()))
}

/// Looks at the EFI system partition of a disk. `None` if it has none that can be read.
pub async fn loaders(disk: &Image<Pool>) -> Option<Loaders> {
    let (disk, runtime) = (disk.clone(), Handle::current());
    let read =
        move |at| runtime.block_on(read_image(&disk, at, BLOCK_LEN)).map(Vec::from).map_err(io::Error::other);
    tokio::task::spawn_blocking(move || search(read)).await.ok().flatten()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect()
}

/// Adds a variable to a store of OVMF, and marks a former one as deleted.
fn set_variable(store: &mut [u8], name: &str, data: &[u8]) -> Option<()> {
    let (name, mut at) = (utf16(name), usize::from(u16::from_le_bytes(field(store, 48)?)) + 28);
    while field(store, at)? == [0xaa, 0x55] {
        let [name_len, data_len] =
            [36, 40].map(|offset| field(store, at + offset).map(|len| u32::from_le_bytes(len) as usize));
        let (name_len, data_len) = (name_len?, data_len?);
        if field(store, at + 44)? == GLOBAL && store.get(at + VARIABLE_HEADER_LEN..)?.get(..name_len)? == name
        {
            store[at + 2] &= 0x3c;
        }
        at = (at + VARIABLE_HEADER_LEN + name_len + data_len).next_multiple_of(4);
    }
    // Added; not volatile, and there at boot and afterwards; no count, time or key.
    let lengths = [name.len(), data.len()].map(|len| (len as u32).to_le_bytes());
    let variable =
        [&[0xaa, 0x55, 0x3f, 0, 7, 0, 0, 0][..], &[0; 28], lengths.as_flattened(), &GLOBAL, &name, data]
            .concat();
    store.get_mut(at..)?.get_mut(..variable.len())?.copy_from_slice(&variable);
    Some(())
}

/// Makes these loaders the boot order of a store of OVMF. The firmware looks for each path on all disks.
pub fn add_boot_entries(store: &mut [u8], loaders: &[String]) -> Option<()> {
    let mut order = Vec::new();
    for (path, number) in loaders.iter().zip(FIRST_ENTRY..) {
        let (file, title) = (utf16(path), utf16(path.split('\\').nth(2)?));
        let device =
            [&[4, 4][..], &u16::try_from(file.len() + 4).ok()?.to_le_bytes(), &file, &[0x7f, 0xff, 4, 0]]
                .concat();
        let entry =
            [&1u32.to_le_bytes()[..], &u16::try_from(device.len()).ok()?.to_le_bytes(), &title, &device]
                .concat();
        set_variable(store, &format!("Boot{number:04X}"), &entry)?;
        order.extend(number.to_le_bytes());
    }
    set_variable(store, "BootOrder", &order)
}

/// The body of a fuzz target.
pub(crate) fn read_any(bytes: &[u8]) {
    let _ = (system_partition(bytes), add_boot_entries(&mut bytes.to_vec(), &["\\EFI\\a\\b".to_owned()]));
}

#[test]
fn the_loader_of_a_vendor_is_found_unless_there_is_a_default_one() {
    let found = |paths: &[&str]| {
        let mut partition = io::Cursor::new(vec![0; 1 << 20]);
        fatfs::format_volume(&mut partition, fatfs::FormatVolumeOptions::new()).unwrap();
        {
            let files = FileSystem::new(&mut partition, FsOptions::new()).unwrap();
            for path in paths {
                path.match_indices('/')
                    .for_each(|(at, _)| _ = files.root_dir().create_dir(&path[..at]).unwrap());
                files.root_dir().create_file(path).unwrap();
            }
        }
        let mut disk = [vec![0; 1 << 20], partition.into_inner()].concat();
        disk[446 + 4] = SYSTEM_PARTITION.1;
        disk[446 + 8..][..4].copy_from_slice(&2048u32.to_le_bytes());
        search(|at| Ok(disk[at as usize..][..BLOCK_LEN].to_vec()))
    };
    let debian = ["EFI/debian/grubx64.efi", "EFI/debian/shimx64.efi", "EFI/tools/memtest.efi"];
    assert_eq!(found(&debian), Some(Loaders::Others(vec!["\\EFI\\debian\\shimx64.efi".to_owned()])));
    assert_eq!(found(&[debian[0], "efi/boot/bootx64.efi"]), Some(Loaders::Default));
    assert_eq!(found(&[]), None);
}
