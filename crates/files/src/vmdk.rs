//! VMDK descriptors: texts that list the files (extents) of a disk.
//!
//! A descriptor can name any file of this machine. So `qemu-img` never sees the original, but one that is
//! written here, with files that are open already.

use crate::archive::FILES_MAX;
use crate::data::start_of;
use crate::foreign::{DiskFiles, REFERS, check_header};
use crate::spool::Spool;
use crate::text::{declared_encoding, unix_lines};
use anyhow::{Context, bail, ensure};
use cairn_sandbox::path_of;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Longest descriptor, in bytes.
const LEN_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub struct Descriptor(Vec<Extent>);

#[derive(Debug)]
struct Extent {
    name: String,
    sectors: u64,
    /// First sector in a raw file; `None` for a sparse one.
    offset: Option<u64>,
}

impl Descriptor {
    pub fn read(file: &File) -> anyhow::Result<Descriptor> {
        let len = file.metadata()?.len();
        ensure!(len <= LEN_MAX, "the VMDK descriptor is longer than {} MiB", LEN_MAX >> 20);
        let mut bytes = vec![0; len as usize];
        file.read_exact_at(&mut bytes, 0)?;
        // A malformed byte matters only in the name of an extent, which is then not found.
        let text = unix_lines(&declared_encoding(&bytes).decode(&bytes).0);
        // VMware pads descriptors with zeros, and QEMU leaves the end of a longer one behind the first.
        let (text, rest) = text.split_once('\0').unwrap_or((&text, ""));
        ensure!(
            !names_a_file(rest),
            "the VMDK descriptor is damaged: it names a file after a zero byte; export it again, or save it as UTF-8"
        );
        let mut extents = Vec::new();
        for (index, line) in text.lines().map(str::trim).enumerate() {
            let key = line.split([' ', '\t', '=']).next().unwrap_or_default().to_ascii_lowercase();
            match key.as_str() {
                "parentfilenamehint" => bail!(REFERS),
                "rw" | "rdonly" | "noaccess" => extents.push(Extent::parse(line).with_context(|| {
                    format!(
                        "line {} of the VMDK descriptor is not an extent of type FLAT, VMFS or SPARSE",
                        index + 1
                    )
                })?),
                _ => {}
            }
        }
        let count = extents.len();
        ensure!(
            (1..=FILES_MAX).contains(&count),
            "the VMDK descriptor has {count} extents: must be 1 to {FILES_MAX}"
        );
        Ok(Descriptor(extents))
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|extent| extent.name.as_str())
    }

    /// Opens the extents with `beside`, and describes them for `qemu-img`.
    pub fn open(
        &self,
        beside: impl Fn(&str) -> anyhow::Result<File>,
        spool: &mut Spool,
    ) -> anyhow::Result<DiskFiles> {
        let mut text = "# Disk DescriptorFile\nversion=1\nCID=fffffffe\nparentCID=ffffffff\n\
                        createType=\"twoGbMaxExtentSparse\"\n"
            .to_owned();
        let mut extents = Vec::new();
        for extent @ Extent { name, sectors, offset } in &self.0 {
            let file = beside(name).and_then(|file| extent.check(&file).map(|()| file));
            let file = file.with_context(|| format!("the VMDK descriptor refers to the file {name:?}"))?;
            let path = path_of(&file);
            text += &match offset {
                Some(offset) => format!("RW {sectors} FLAT \"{path}\" {offset}\n"),
                None => format!("RW {sectors} SPARSE \"{path}\"\n"),
            };
            extents.push(file);
        }
        Ok(DiskFiles { format: "vmdk", main: spool.save(&mut text.as_bytes(), None)?, extents })
    }
}

/// Whether a text has a line about an extent or a parent, even without its beginning.
fn names_a_file(text: &str) -> bool {
    text.replace('\0', "").lines().filter_map(|line| line.split_once('"')).any(|(before, _)| {
        let word = before.split([' ', '\t', '=']).rfind(|word| !word.is_empty()).unwrap_or_default();
        ["flat", "vmfs", "sparse", "parentfilenamehint"].iter().any(|key| word.eq_ignore_ascii_case(key))
    })
}

impl Extent {
    /// Parses a line such as `RW 2048 FLAT "disk-flat.vmdk" 0`.
    fn parse(line: &str) -> Option<Extent> {
        let (before, rest) = line.split_once('"')?;
        let (name, after) = rest.split_once('"')?;
        let [_, sectors, kind] = before.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let offset = match kind.to_ascii_uppercase().as_str() {
            "FLAT" | "VMFS" => Some(after.split_whitespace().next().unwrap_or("0").parse().ok()?),
            "SPARSE" => None,
            _ => return None,
        };
        Some(Extent { name: name.to_owned(), sectors: sectors.parse().ok()?, offset })
    }

    fn check(&self, file: &File) -> anyhow::Result<()> {
        let Some(offset) = self.offset else { return check_header("vmdk", &start_of(file, 0)?) };
        let (len, needed) = (file.metadata()?.len(), offset.saturating_add(self.sectors).saturating_mul(512));
        ensure!(len >= needed, "it is truncated: it has {len} of {needed} bytes");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descriptor_ends_at_its_first_zero() {
        let encodings: [fn(&str) -> Vec<u8>; 3] = [
            |text| text.into(),
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        // In UTF-16 the name has two zero bytes in a row, of different characters.
        let name = "a\u{100}a.vmdk";
        for (mark, end) in [("", "\n"), ("\u{feff}", "\r\n"), ("", "\r")] {
            for rest in ["", "\0", "\0\n\0\0", "\0Type = \"ide\"\n"] {
                let text = format!("{mark}# Disk DescriptorFile{end}RW 8 FLAT \"{name}\" 0{end}{rest}");
                for (bytes, padding) in encodings.iter().flat_map(|encode| (0..4).map(|n| (encode(&text), n)))
                {
                    let (file, bytes) = (tempfile::tempfile().unwrap(), [bytes, vec![0; padding]].concat());
                    file.write_all_at(&bytes, 0).unwrap();
                    let descriptor = Descriptor::read(&file).with_context(|| format!("{bytes:?}")).unwrap();
                    assert_eq!(descriptor.names().collect::<Vec<_>>(), [name], "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn an_extent_is_named_in_the_declared_encoding() {
        let file = tempfile::tempfile().unwrap();
        let bytes = b"# Disk DescriptorFile\nencoding=\"Shift_JIS\"\nRW 8 FLAT \"\x95\x5c.vmdk\" 0\n";
        file.write_all_at(bytes, 0).unwrap();
        assert_eq!(Descriptor::read(&file).unwrap().names().collect::<Vec<_>>(), ["\u{8868}.vmdk"]);
    }

    #[test]
    fn a_zero_hides_no_extent_and_no_parent() {
        let first = "# Disk DescriptorFile\nRW 8 FLAT \"a.vmdk\" 0\n";
        for line in
            ["RW 8 FLAT \"b.vmdk\" 0\n", "RW 8 SPARSE \"b.vmdk\"\n", "parentFileNameHint=\"b.vmdk\"\n"]
        {
            let text = format!("{first}\0{line}");
            for bytes in [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()]
            {
                let file = tempfile::tempfile().unwrap();
                file.write_all_at(&bytes, 0).unwrap();
                let error = Descriptor::read(&file).unwrap_err().to_string();
                assert!(error.contains("after a zero byte"), "{line}: {error}");
            }
        }
    }
}
