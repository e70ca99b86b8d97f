//! Opens a file, and finds the definition in it.

use super::syntax::{self, TEXT_LEN_MAX};
use super::values::base_name;
use super::vma::{self, Vma};
use super::{Contents, Definition, Syntax, locate};
use crate::archive::{FILES_MAX, HEADERS_LEN_MAX, Limited};
use crate::data::{Data, Meter};
use crate::format::{Format, VM_IMPORT, ends_with};
use crate::import::{on_thread, open};
use crate::unpack::Place;
use crate::{OnProgress, Origin, decompress};
use anyhow::{Context, bail, ensure};
use std::cell::Cell;
use std::io::{Cursor, Read, Seek};

/// Bytes at the start of a stream in which its definition must lie. OVF and vzdump put it first.
const SEARCH_LEN: u64 = 2 << 20;
const CONTAINER_CONFIG: &str = "etc/vzdump/pct.conf";

/// A definition, and the way to the disks that come with it.
pub struct Source {
    /// Before [`Source::prepare`], the caller may remove disks, and set the size of a container's disk.
    pub definition: Definition,
    origin: Origin,
    body: Body,
    meter: Meter,
}

pub enum Body {
    Directory(Place),
    /// With the text of the description.
    Ovf(Place, Vec<u8>),
    /// With the path and the text of the description.
    Ova(Data, String, Vec<u8>),
    Container(Data),
    Vma(Vma),
}

impl Source {
    /// Reads the definition. Of an archive, it reads only headers or the first 2 MiB.
    pub async fn open(origin: &Origin) -> anyhow::Result<Source> {
        let (meter, silent): (_, OnProgress<'_>) = (Meter::new(("reading", 0, 0)), &|_, _, _| {});
        let (data, place, own) =
            (open(origin, true, &meter, silent).await?, Place::of(origin), meter.clone());
        let found = on_thread(move || read(data, place, &own), &meter, silent).await;
        let (definition, body) = found.with_context(|| format!("cannot import {origin}"))?;
        Ok(Source { definition, origin: origin.clone(), body, meter })
    }

    /// Checks the disks that are carried, and learns their sizes. An OVA or a container is unpacked to
    /// temporary files. A VMA archive is checked only while it is copied.
    pub async fn prepare(self, on_progress: OnProgress<'_>) -> anyhow::Result<Contents> {
        self.load(false, on_progress).await
    }

    /// Makes the same checks for a plan, after which nothing can be copied. Files that are in use only get a note.
    pub async fn inspect(self, on_progress: OnProgress<'_>) -> anyhow::Result<Contents> {
        self.load(true, on_progress).await
    }

    async fn load(self, is_plan: bool, on_progress: OnProgress<'_>) -> anyhow::Result<Contents> {
        let Source { definition: Definition { mut disks, id_map, .. }, origin, body, meter } = self;
        disks.retain(|disk| disk.is_carried());
        let mut contents = Contents::new(origin.clone(), disks, id_map, is_plan);
        contents.load(body, &meter, on_progress).await.with_context(|| format!("cannot import {origin}"))?;
        Ok(contents)
    }
}

pub fn read(mut data: Data, place: Place, meter: &Meter) -> anyhow::Result<(Definition, Body)> {
    if let Some(decompress) = decompress::of(Format::of(&data.peek()?, "")) {
        data = Data::Stream(decompress(data.into_reader(meter)?), None);
    }
    let start = data.peek()?;
    match Format::of(&start, "") {
        _ if start.starts_with(vma::MAGIC) => read_vma(Vma::open(data.into_reader(meter)?)?),
        Format::Tar => read_tar(data),
        Format::Zip => bail!("it is a zip archive; unpack it, and import the definition in it"),
        Format::Compressed(by, reader) => bail!("it is compressed with {by}; unpack it with `{reader}`"),
        Format::Disk(_) | Format::Descriptor | Format::WithSnaps => {
            bail!("it is a disk without a definition; use `cairn vm create NAME --from FILE`")
        }
        Format::Refused(what, advice) if advice != VM_IMPORT && !what.contains("XML") => {
            bail!("it is {what}: {advice}")
        }
        _ => {
            let text = data.peek_up_to(TEXT_LEN_MAX + 1)?;
            let (syntax, mut vm) = syntax::parse(&text)?;
            locate::in_directory(&mut vm, syntax, &place);
            Ok((vm, if syntax == Syntax::Ovf { Body::Ovf(place, text) } else { Body::Directory(place) }))
        }
    }
}

fn parse_member(name: &str, text: &[u8], expected: Syntax) -> anyhow::Result<Definition> {
    let (syntax, vm) = syntax::parse(text).with_context(|| format!("cannot read {name:?} of the archive"))?;
    ensure!(syntax == expected, "{name:?} of the archive is not {}", expected.name());
    Ok(vm)
}

fn read_vma(vma: Vma) -> anyhow::Result<(Definition, Body)> {
    let text =
        vma.configs.get(vma::CONFIG).with_context(|| format!("the VMA archive has no {}", vma::CONFIG))?;
    let mut vm = parse_member(vma::CONFIG, text, Syntax::Proxmox)?;
    locate::in_vma(&mut vm, vma.devices.values())?;
    if vma.configs.contains_key("qemu-server.fw") {
        vm.leave_out("firewall rules");
    }
    Ok((vm, Body::Vma(vma)))
}

fn read_tar(mut data: Data) -> anyhow::Result<(Definition, Body)> {
    let found = match &mut data {
        Data::File(file, range) if range.start == 0 => find_in_tar(file),
        data => find_in_tar(Cursor::new(data.peek_up_to(SEARCH_LEN)?)),
    };
    let (name, text) = found.with_context(|| {
        format!("the tar archive is damaged, or starts with neither an .ovf file nor {CONTAINER_CONFIG}")
    })?;
    if name == CONTAINER_CONFIG {
        let mut vm = parse_member(&name, &text, Syntax::Proxmox)?;
        locate::in_container_backup(&mut vm)?;
        Ok((vm, Body::Container(data)))
    } else {
        let mut vm = parse_member(&name, &text, Syntax::Ovf)?;
        locate::in_ova(&mut vm);
        Ok((vm, Body::Ova(data, name, text)))
    }
}

/// Returns the path and the content of the first definition.
fn find_in_tar(mut input: impl Read + Seek) -> Option<(String, Vec<u8>)> {
    input.rewind().ok()?;
    let allowed = Cell::new(HEADERS_LEN_MAX);
    let mut archive = tar::Archive::new(Limited(input, &allowed));
    for entry in archive.entries_with_seek().ok()?.take(FILES_MAX) {
        let entry = entry.ok()?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).trim_start_matches("./").to_owned();
        if name == CONTAINER_CONFIG || (ends_with(&name, &["ovf"]) && !base_name(&name).starts_with("._")) {
            let (mut text, len) = (Vec::new(), entry.size().min(TEXT_LEN_MAX + 1));
            return (entry.take(len).read_to_end(&mut text).ok()? as u64 == len).then_some((name, text));
        }
    }
    None
}
