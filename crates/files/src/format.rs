//! Recognises a file by its first bytes and its name.

use crate::vm::Syntax;
use cairn_client::image::IMAGE_BANNER;

/// Bytes that [`Format::of`] needs.
pub const START_LEN: usize = 4096;

/// What a file holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Nothing that is known, so presumably a raw disk.
    Raw,
    /// A disk image. The format's name is that of `qemu-img`.
    Disk(&'static str),
    /// The text that lists the files of a VMDK disk.
    Descriptor,
    /// An image with its snapshots, in RBD's format.
    WithSnaps,
    /// Changes of an image, which need another command.
    Diff,
    Gzip,
    Xz,
    Zstd,
    Lzop,
    Tar,
    Zip,
    /// A compressor that is not supported, and the program that prints the content.
    Compressed(&'static str, &'static str),
    /// What else the file is, and what to do.
    Refused(&'static str, &'static str),
}

const CONVERT: &str = "convert it with `qemu-img convert -O qcow2`";
const UNPACK: &str = "unpack it, and import the disk in it";
pub const VM_IMPORT: &str = "`cairn vm import` imports the VM with its disks";
const DOWNLOAD: &str = "check the address from which it was downloaded";

/// Offset and value of the bytes that identify each format.
const MAGIC: &[(usize, &[u8], Format)] = &[
    (0, b"QFI\xfb\0\0\0\x01", Format::Refused("a qcow image of version 1", CONVERT)),
    (0, b"QFI\xfb", Format::Disk("qcow2")),
    (0, b"KDMV", Format::Disk("vmdk")),
    (0, b"vhdxfile", Format::Disk("vhdx")),
    (0, b"conectix", Format::Disk("vpc")),
    (0x40, b"\x7f\x10\xda\xbe", Format::Disk("vdi")),
    (0, IMAGE_BANNER, Format::WithSnaps),
    (0, b"rbd diff v", Format::Diff),
    (0, b"\xfd7zXZ\0", Format::Xz),
    (0, b"\x1f\x8b\x08", Format::Gzip),
    (0, b"\x28\xb5\x2f\xfd", Format::Zstd),
    // pzstd begins with a skippable frame.
    (0, b"\x50\x2a\x4d\x18", Format::Zstd),
    (0, b"PK\x03\x04", Format::Zip),
    (0, b"PK\x05\x06", Format::Zip),
    (257, b"ustar", Format::Tar),
    (0, b"BZh", Format::Compressed("bzip2", "bzcat")),
    (0, b"\x04\x22\x4d\x18", Format::Compressed("lz4", "lz4cat")),
    (0, b"\x02\x21\x4c\x18", Format::Compressed("lz4", "lz4cat")),
    (0, b"\x89LZO\0", Format::Lzop),
    (0, b"LZIP", Format::Compressed("lzip", "lzip -dc")),
    (0, b"PK\x07\x08", Format::Refused("a part of a split zip archive", UNPACK)),
    (0, b"7z\xbc\xaf\x27\x1c", Format::Refused("a 7z archive", UNPACK)),
    (0, b"Rar!\x1a\x07", Format::Refused("a RAR archive", UNPACK)),
    (0, b"VMA\0", Format::Refused("a Proxmox backup (VMA)", VM_IMPORT)),
    (0, b"QED\0", Format::Refused("a QED image", CONVERT)),
    (0, b"COWD", Format::Refused("a snapshot of an ESXi disk", CONVERT)),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0", Format::Refused("a snapshot of an ESXi disk", CONVERT)),
    (0, b"WithoutFreeSpace", Format::Refused("a Parallels image", CONVERT)),
    (0, b"WithouFreSpacExt", Format::Refused("a Parallels image", CONVERT)),
    (0, b"Bochs Virtual HD", Format::Refused("a Bochs image", CONVERT)),
    (0, b"MSWIM\0", Format::Refused("a WIM archive", "import the ISO file of Windows instead")),
    (
        0,
        b"version https://git-lfs",
        Format::Refused("a Git LFS pointer", "fetch the disk with `git lfs pull`"),
    ),
    (0, b"d8:announce", Format::Refused("a torrent file", "download the disk with it")),
];

/// Endings of names that no raw disk has.
const NOT_RAW: [&str; 11] = ["qcow2", "vhdx", "vdi", "ova", "tar", "tgz", "zip", "gz", "xz", "zst", "lzma"];

impl Format {
    /// Recognises a file by its first [`START_LEN`] bytes and its name, which may be empty.
    pub fn of(start: &[u8], name: &str) -> Format {
        let has = |at: usize, magic: &[u8]| start.get(at..).is_some_and(|rest| rest.starts_with(magic));
        if let Some((_, _, format)) = MAGIC.iter().find(|(at, magic, _)| has(*at, magic)) {
            return *format;
        }
        let text = leading_text(start);
        let text = text.trim_start();
        let is_boot_sector = has(510, b"\x55\xaa");
        if start.is_empty() {
            Format::Refused("empty", "check the download or the command that wrote it")
        } else if text.starts_with("# disk descriptorfile") || text.contains("\ncreatetype=") {
            Format::Descriptor
        } else if text.starts_with('<')
            && ["<!doctype html", "<html", "<head"].iter().any(|tag| text.contains(tag))
        {
            Format::Refused("an HTML page", DOWNLOAD)
        } else if let Some(syntax) = Syntax::of(text) {
            Format::Refused(syntax.name(), VM_IMPORT)
        } else if text.starts_with("<?xml") {
            Format::Refused("an XML document", DOWNLOAD)
        } else if !is_boot_sector && ends_with(name, &NOT_RAW) {
            Format::Refused("not in a supported format, despite its name", DOWNLOAD)
        } else {
            Format::Raw
        }
    }

    /// Whether it is refused although it has a disk. Such a file may have any length, and end with zeros.
    pub fn is_foreign_disk(self) -> bool {
        matches!(self, Format::Refused(what, advice) if advice == CONVERT || what.contains("VMA"))
    }

    /// Whether a name says that the file is a raw disk, although it begins as this format. What a failed download leaves
    /// under that name is short, or has no whole sectors.
    pub fn is_named_raw(self, name: &str, len: Option<u64>) -> bool {
        let len_min = if matches!(self, Format::Refused(..)) { 1 << 20 } else { 1 };
        ends_with(name, &["raw"]) && len.is_none_or(|len| len >= len_min && len.is_multiple_of(512))
    }
}

/// Whether a name says that the file is not a raw disk.
pub fn names_container(name: &str) -> bool {
    ends_with(name, &NOT_RAW) || ends_with(name, &["vmdk", "vhd", "lzo", "txz"])
}

/// The name of the content of a compressed file; empty if it is unknown.
pub fn content_name(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((stem, _)) if ends_with(name, &["tgz", "txz"]) => format!("{stem}.tar"),
        Some((stem, _)) if ends_with(name, &["gz", "xz", "zst", "lzo"]) => stem.to_owned(),
        _ => String::new(),
    }
}

/// Whether a name has one of these extensions.
pub fn ends_with(name: &str, extensions: &[&str]) -> bool {
    name.rsplit_once('.')
        .is_some_and(|(_, end)| extensions.iter().any(|known| end.eq_ignore_ascii_case(known)))
}

/// The text with which a file starts, in lower case. Only ASCII is read correctly.
fn leading_text(start: &[u8]) -> String {
    let (rest, step) = match start {
        [0xef, 0xbb, 0xbf, rest @ ..] => (rest, 1),
        [0xff, 0xfe, rest @ ..] | [0xfe, 0xff, 0, rest @ ..] => (rest, 2),
        [1..0x80, 0, ..] => (start, 2),
        [0, 1..0x80, ..] => (&start[1..], 2),
        _ => (start, 1),
    };
    rest.iter()
        .step_by(step)
        .take_while(|byte| **byte != 0)
        .map(|byte| char::from(byte.to_ascii_lowercase()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_formats_are_recognised_by_their_first_bytes() {
        assert_eq!(Format::of(b"QFI\xfb\0\0\0\x03", "a.img"), Format::Disk("qcow2"));
        let vdi = [&[b'<'; 0x40][..], b"\x7f\x10\xda\xbe"].concat();
        assert_eq!(Format::of(&vdi, ""), Format::Disk("vdi"));
        // A boot sector and an empty disk.
        for raw in [&b"\xeb\x63\x90"[..], &[0; 512]] {
            assert_eq!(Format::of(raw, "a.img"), Format::Raw);
        }
        assert_eq!(Format::of(&b"\x55\xaa".repeat(256), "misnamed.qcow2"), Format::Raw);
    }
}
