//! Removes compression and archives, layer by layer, until a disk is left. All of this blocks.

use crate::archive::Members;
use crate::container;
use crate::data::{Data, Meter, at_least};
use crate::decompress::{self, Reader};
use crate::foreign::{DiskFiles, check_header};
use crate::format::{Format, START_LEN, content_name, names_container};
use crate::spool::Spool;
use crate::vmdk::Descriptor;
use crate::{Origin, is_standard};
use anyhow::{Context, anyhow, bail, ensure};
use cairn_types::ShellWord;
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Most layers of compression and archives around a disk.
const LAYERS_MAX: usize = 4;

/// What an import takes a file for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Treatment {
    /// A container of a disk if it is one from its start to its end, and otherwise a raw disk.
    Detect,
    /// A raw disk.
    Raw,
    /// What its first bytes say.
    Unpack,
}

impl Treatment {
    /// The treatment with and without the option `--raw`.
    pub fn raw_if(raw: bool) -> Treatment {
        if raw { Treatment::Raw } else { Treatment::Detect }
    }
}

/// What the user may want to know about a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Findings {
    /// An archive also describes a VM.
    pub has_definition: bool,
    /// It is taken for a raw disk, although it begins as something else.
    pub looks_packed: bool,
}

/// What is left after unpacking.
pub enum Found {
    Raw(Data),
    Foreign(DiskFiles),
    WithSnaps(Reader),
}

/// Where a layer lies, which decides the files that it may refer to.
#[derive(Clone)]
pub enum Place {
    /// Only the name is known, if anything.
    Alone(String),
    Directory(PathBuf),
    Archive(Arc<Members>, PathBuf),
}

impl Place {
    pub fn of(origin: &Origin) -> Place {
        match origin {
            Origin::Path(path) if !is_standard(path) => Place::Directory(path.clone()),
            origin => Place::Alone(origin.to_string()),
        }
    }

    fn name(&self) -> &str {
        match self {
            Place::Alone(name) => name,
            Place::Directory(path) | Place::Archive(_, path) => path.to_str().unwrap_or_default(),
        }
    }

    /// The place of another file in the same directory.
    pub fn beside(&self, name: &str) -> Place {
        match self {
            Place::Alone(_) => Place::Alone(name.into()),
            Place::Directory(path) => Place::Directory(path.with_file_name(name)),
            Place::Archive(members, path) => Place::Archive(members.clone(), path.with_file_name(name)),
        }
    }

    /// As [`Place::open_beside`], for a file that is copied.
    pub fn open_disk(&self, name: &str) -> anyhow::Result<File> {
        let file = self.open_beside(name)?;
        if let Place::Directory(_) = self {
            crate::writers::exclude(&file)?;
        }
        Ok(file)
    }

    pub fn open_beside(&self, name: &str) -> anyhow::Result<File> {
        match self {
            Place::Alone(_) => bail!("it is missing; put all files of the disk into one zip or tar archive"),
            Place::Archive(members, path) => members.open(&path.with_file_name(name)),
            Place::Directory(path) => {
                let dir = std::path::absolute(path)?.parent().unwrap_or(Path::new("/")).canonicalize()?;
                let target = dir.join(name).canonicalize()?;
                ensure!(
                    target.parent() == Some(&dir),
                    "it is outside the descriptor's directory; if you trust it, move it there"
                );
                // It may have become a link meanwhile, and opening a pipe would wait.
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let file = File::from(rustix::fs::open(&target, flags, Mode::empty())?);
                ensure!(file.metadata()?.is_file(), "it is not a regular file");
                Ok(file)
            }
        }
    }
}

pub struct Unpacker {
    pub spool: Spool,
    pub meter: Meter,
    /// Name of the image, for advice.
    pub image: String,
    /// Size of the image, if the user gave one.
    pub size: Option<u64>,
    pub treatment: Treatment,
    /// The source must be read completely before the image is written.
    pub must_save: bool,
}

impl Unpacker {
    pub fn unpack(
        mut self,
        mut data: Data,
        mut place: Place,
        findings: &mut Findings,
    ) -> anyhow::Result<Found> {
        let mut name = place.name().to_owned();
        for depth in 0..=LAYERS_MAX {
            if let Place::Archive(members, _) = &place {
                findings.has_definition |=
                    ["ovf", "vmx"].iter().any(|kind| members.with_extension(kind).is_some());
            }
            let (spool, meter) = (&mut self.spool, &self.meter);
            let is_stream = depth == 0 && data.len().is_none();
            let mut start = data.peek()?;
            // A Proxmox configuration begins with its notes, which can be long.
            if start.iter().take(4).any(|byte| *byte == b'#') {
                start = data.peek_up_to(64 << 10)?;
            }
            let mut format = match self.treatment {
                Treatment::Raw => Format::Raw,
                Treatment::Detect | Treatment::Unpack => Format::of(&start, place.name()),
            };
            let is_guess = self.treatment == Treatment::Detect && !names_container(&name);
            if self.treatment == Treatment::Detect && format != Format::Raw {
                let len = data.len().or((start.len() < START_LEN).then_some(start.len() as u64));
                let mut is_disk = data.is_known_raw()? || format.is_named_raw(&name, len);
                if !is_disk && is_guess {
                    (data, is_disk) = container::is_disk(format, data, spool, meter)?;
                }
                if is_disk {
                    (format, findings.looks_packed) = (Format::Raw, true);
                }
            }
            // A file has its length, and compressed data have their own end.
            if let Some(size) = self.size.filter(|_| is_stream && format == Format::Raw) {
                data = Data::Stream(at_least(data.into_reader(meter)?, size), None);
            }
            let lacks_size = format == Format::Raw && data.len().or(self.size).is_none();
            if lacks_size || (self.must_save && matches!(format, Format::Raw | Format::WithSnaps)) {
                data = Data::whole(data.into_file(spool, meter)?)?;
            }
            let refuse = |what: &str, advice: &str| {
                let subject = if depth == 0 { "it" } else { "its content" };
                Err(anyhow!("{subject} is {what}: {advice} (--raw imports the bytes as they are)"))
            };
            let file = ShellWord(if matches!(place, Place::Directory(_)) { place.name() } else { "FILE" });
            let image = ShellWord(&self.image);
            let compressed = |data: Data| {
                let reader = data.into_reader(meter)?;
                anyhow::Ok(if is_guess { container::refuse_padding(reader) } else { reader })
            };
            (data, place) = match format {
                Format::Raw => return Ok(Found::Raw(data)),
                Format::WithSnaps => return Ok(Found::WithSnaps(data.into_reader(meter)?)),
                Format::Disk(format) => {
                    check_header(format, &start)?;
                    let main = data.into_file(spool, meter)?;
                    return Ok(Found::Foreign(DiskFiles { format, main, extents: Vec::new() }));
                }
                Format::Descriptor => {
                    let descriptor = Descriptor::read(&data.into_file(spool, meter)?)?;
                    return descriptor.open(|name| place.open_disk(name), spool).map(Found::Foreign);
                }
                Format::Refused(what, advice) => return refuse(what, advice),
                Format::Diff => {
                    let advice =
                        format!("`cairn image import-diff {file} {image}` applies them to one that exists");
                    return refuse("a diff, which has changes of an image", &advice);
                }
                Format::Compressed(by, reader) => {
                    let advice =
                        format!("`{reader} {file} | cairn image import - {image}` imports the content");
                    return refuse(&format!("compressed with {by}"), &advice);
                }
                _ if depth == LAYERS_MAX => break,
                Format::Gzip => content(decompress::gzip(compressed(data)?)),
                Format::Xz => content(decompress::xz(compressed(data)?)),
                Format::Zstd => content(decompress::zstd(compressed(data)?)),
                Format::Lzop => content(decompress::lzop(compressed(data)?)),
                Format::Tar if is_guess => {
                    disk(Members::of_unpadded_tar(&mut data.into_reader(meter)?, spool)?)?
                }
                Format::Tar => disk(Members::of_tar(&mut data.into_reader(meter)?, spool)?)?,
                Format::Zip => {
                    let file = data.into_file(spool, meter)?;
                    if is_guess {
                        container::check_zip(&file)?;
                    }
                    meter.send_replace(("unpacking", 0, 0));
                    disk(Members::of_zip(file, spool)?)?
                }
            };
            name = match place.name() {
                "" => content_name(&name),
                member => member.to_owned(),
            };
        }
        bail!("it has more than {LAYERS_MAX} layers of compression and archives; unpack it first")
    }
}

fn content(reader: Reader) -> (Data, Place) {
    (Data::Stream(reader, None), Place::Alone(String::new()))
}

fn disk(members: Members) -> anyhow::Result<(Data, Place)> {
    let path = members.disk()?;
    let data = Data::whole(members.open(&path)?).context("cannot read a temporary file")?;
    Ok((data, Place::Archive(members.into(), path)))
}
