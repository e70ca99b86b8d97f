//! `cairn vm create`.

use super::change::{ask, is_refused};
use super::parse::{CreateNet, parse_net};
use super::wait::until_it_runs;
use crate::cmd::image::clone::{make_clone, open};
use crate::cmd::image::transfer::{copy_in, fill};
use crate::cmd::image::{ImageAt, ImageName, SnapName};
use crate::cmd::pool_client::pool;
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line, text};
use crate::local::device::random_uuid;
use anyhow::{Context as _, bail};
use cairn_client::Pool;
use cairn_client::image::{self, CreateOptions, Image, LockPolicy, OpenMode};
use cairn_ha::{Command, Spec, VmName};
use cairn_mon_api::hardware::{
    Disk, DiskKind, Firmware, ImageId, Kernel, Link, Mac, Net, UEFI_VARIABLES_LEN,
};
use cairn_mon_api::{Hardware, VmCommand};
use cairn_types::ShellWord;
use cairn_wire::ErrorCode;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Size of a disk that nothing is copied to.
const DISK_LEN: u64 = 20 << 30;

/// Create a VM and start it
///
/// Its disks are images, so every machine can run it. If its machine fails, it is started on another one within seconds.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the VM
    name: VmName,
    /// Size of its disk [default: 20GiB, or that of --from]
    #[arg(long, value_name = "SIZE", value_parser = text::parse_disk_size)]
    disk: Option<u64>,
    /// Pool for its images
    #[arg(long, default_value = "vms")]
    pool: String,
    /// Fill the disk from a file, from another image (POOL/NAME), or at once from a snapshot (POOL/NAME@SNAPSHOT). An
    /// image with the name of the VM becomes its disk
    #[arg(long, value_name = "FILE|IMAGE")]
    from: Option<String>,
    /// CD to install from: an ISO file, or an image with one
    #[arg(long, value_name = "FILE|IMAGE")]
    iso: Option<String>,
    /// Memory of the guest
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size, default_value = "2GiB")]
    memory: u64,
    /// Number of processors
    #[arg(long, value_name = "NUMBER", default_value_t = 2)]
    cpus: u16,
    /// Network card: bridge=BRIDGE, or user[,forward=tcp:PORT:GUESTPORT]…, which needs no bridge; none for no network
    #[arg(long, value_name = "NET", value_parser = parse_net, default_value = "user")]
    net: Vec<CreateNet>,
    /// Use UEFI instead of a BIOS
    #[arg(long)]
    uefi: bool,
    /// Start this Linux kernel directly
    #[arg(long, value_name = "FILE", conflicts_with = "uefi")]
    kernel: Option<PathBuf>,
    /// Its initial file system
    #[arg(long, value_name = "FILE", requires = "kernel")]
    initrd: Option<PathBuf>,
    /// Its command line
    #[arg(long, value_name = "TEXT", requires = "kernel", default_value = "")]
    append: String,
    /// Set the guest up with this file for cloud-init
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    /// Leave it stopped
    #[arg(long)]
    no_start: bool,
}

/// The images of a new VM. They are removed again if it is certain that it was not created.
struct Images<'a> {
    context: &'a Context,
    pool: Pool,
    pool_name: &'a str,
    vm: &'a VmName,
    made: Vec<String>,
}

impl Images<'_> {
    /// The name of an image of this VM: `web`, `web.iso` and so on.
    fn name(&self, what: &str) -> ImageName {
        let dot = if what.is_empty() { "" } else { "." };
        ImageName { pool: self.pool_name.to_owned(), image: format!("{}{dot}{what}", self.vm) }
    }

    fn id(&mut self, name: ImageName) -> ImageId {
        self.made.push(name.image.clone());
        ImageId { pool: self.pool.id(), name: name.image, id: None }
    }

    async fn empty(&mut self, what: &str, size: u64) -> anyhow::Result<ImageId> {
        let name = self.name(what);
        image::create(&self.pool, &name.image, CreateOptions::of_size(size)).await?;
        Ok(self.id(name))
    }

    /// Copies a file to an image. `raw` keeps its bytes as they are.
    async fn file(
        &mut self,
        what: &str,
        file: &Path,
        size: Option<u64>,
        raw: bool,
    ) -> anyhow::Result<ImageId> {
        let name = self.name(what);
        copy_in(self.context, file, &name, size, raw).await?;
        Ok(self.id(name))
    }

    async fn bytes(&mut self, what: &str, content: Vec<u8>) -> anyhow::Result<ImageId> {
        let name = self.name(what);
        let size = content.len() as u64;
        fill(self.context, &name, CreateOptions::of_size(size), async |image| {
            Ok(image.write(0, content.into()).await?)
        })
        .await?;
        Ok(self.id(name))
    }

    /// Copies an image that nobody writes to. A snapshot is cloned instead, which takes no time. An image that has the
    /// name already, such as one from another cluster, is used as it is.
    async fn copy(&mut self, from: &ImageAt, size: Option<u64>) -> anyhow::Result<ImageId> {
        let name = self.name("");
        if from.snap.is_none() && from.image == name {
            if size.is_some() {
                bail!("image {name} becomes the disk as it is: leave --disk out");
            }
            image::info(&self.pool, &name.image).await?;
            return Ok(ImageId { pool: self.pool.id(), name: name.image, id: None });
        }
        let checked = |source: &Image<Pool>| {
            let wanted = size.unwrap_or(source.size());
            if wanted < source.size() {
                bail!("image {from} has {}, more than --disk", text::bytes(source.size()));
            }
            Ok(wanted)
        };
        if let Some(snap) = from.snap.clone() {
            let source = open(self.context, from).await?;
            let wanted = checked(&source)?;
            make_clone(self.context, &SnapName { image: from.image.clone(), snap }, &name).await?;
            let id = self.id(name.clone());
            if wanted > source.size() {
                let clone =
                    Image::open(&self.pool, &name.image, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
                let resized = clone.resize(wanted, false).await;
                clone.close().await?;
                resized?;
            }
            return Ok(id);
        }
        // Several copies may be made at once: they pass the lock on. A VM keeps it.
        let mode = OpenMode::ReadWrite(LockPolicy::HandOver);
        let source =
            Image::open(&pool(self.context, &from.image.pool).await?, &from.image.image, mode).await?;
        let in_use = || format!("cannot copy image {from} while a VM uses it; shut the VM down first");
        source.acquire_lock().await.with_context(in_use)?;
        fill(self.context, &name, CreateOptions::of_size(checked(&source)?), async |image| {
            image::copy(&source, image, &|_| {}).await?;
            // A VM may have started with it meanwhile.
            source.acquire_lock().await.with_context(in_use)?;
            Ok(())
        })
        .await?;
        source.close().await?;
        Ok(self.id(name))
    }

    async fn remove(self) {
        for image in &self.made {
            if let Err(error) = image::remove(&self.pool, image, |_, _| {}).await {
                let name = format!("{}/{image}", self.pool_name);
                eprintln!(
                    "cairn: cannot remove image {name} ({error}); remove it with `cairn image rm {}`",
                    ShellWord(&name)
                );
            }
        }
    }
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let name = &args.name;
    let vm = block_on(async {
        let session = context.session().await?;
        match session.mon.vm(name).await {
            Ok(_) => bail!("VM {name} exists: choose another name"),
            Err(error) if error.code() == ErrorCode::NOENT => {}
            Err(error) => return Err(error.into()),
        }
        if session.mon.nodes().await?.nodes.is_empty() {
            bail!("VMs need a cluster of several machines: `cairn node init` creates one");
        }
        let pool = pool(context, &args.pool).await?;
        let mut images = Images { context, pool, pool_name: &args.pool, vm: name, made: Vec::new() };
        let hardware = match hardware(args, &mut images).await {
            Ok(hardware) => Box::new(hardware),
            Err(error) => {
                images.remove().await;
                return Err(error);
            }
        };
        let create = VmCommand::Create { vm: name.clone(), hardware, spec: Spec::default() };
        if let Err(error) = ask(&session, create).await {
            if is_refused(&error) {
                images.remove().await;
                return Err(error);
            }
            // Without an answer, the VM may exist, and these are its disks.
            return Err(error.context(format!(
                "VM {name} may be created or not, so its images are kept; `cairn vm show {name}` says which"
            )));
        }
        if args.no_start {
            return Ok(session.mon.vm(name).await?.vm);
        }
        ask(&session, VmCommand::Ha(Command::Start { vm: name.clone() })).await?;
        until_it_runs(&session, name).await
    })?;
    let node = vm.placement.occupies();
    let line = match node {
        Some(node) => format!("VM {name} runs on {node}."),
        None => format!("VM {name} is created. `cairn vm start {name}` starts it."),
    };
    print_line(context.format, &line, &json!({"name": name, "state": vm.placement.phase, "node": node}))
}

async fn hardware(args: &Args, images: &mut Images<'_>) -> anyhow::Result<Hardware> {
    let mut hardware = Hardware {
        cpus: args.cpus,
        memory_mib: args.memory >> 20,
        nets: args.net.iter().filter_map(CreateNet::link).map(net).collect(),
        ..Hardware::new(u128::from_le_bytes(random_uuid()?))
    };
    // What is wrong is better said before gigabytes are copied.
    hardware.check()?;
    let mut add = |image, kind| hardware.disks.push(Disk { image, kind });
    let disk = match args.from.as_deref().map(source).transpose()? {
        None => images.empty("", args.disk.unwrap_or(DISK_LEN)).await?,
        Some(Source::File(file)) => images.file("", &file, args.disk, false).await?,
        Some(Source::Image(image)) => images.copy(&image, args.disk).await?,
    };
    add(disk, DiskKind::Disk);
    match args.iso.as_deref().map(source).transpose()? {
        None => {}
        Some(Source::File(file)) => add(images.file("iso", &file, None, true).await?, DiskKind::Cdrom),
        Some(Source::Image(ImageAt { snap: Some(snap), .. })) => {
            bail!("a CD is an image, not its snapshot {snap}");
        }
        Some(Source::Image(ImageAt { image: iso, snap: None })) => {
            let pool = pool(images.context, &iso.pool).await?;
            image::info(&pool, &iso.image).await?;
            add(ImageId { pool: pool.id(), name: iso.image, id: None }, DiskKind::Cdrom);
        }
    }
    if let Some(file) = &args.user_data {
        let user_data = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        let seed = cairn_vm::cloud_init::disk(images.vm, hardware.uuid, &user_data)?;
        add(images.bytes("seed", seed).await?, DiskKind::ReadOnly);
    }
    if let Some(file) = &args.kernel {
        let image = images.file("kernel", file, None, true).await?;
        let initrd = match &args.initrd {
            Some(file) => Some(images.file("initrd", file, None, true).await?),
            None => None,
        };
        hardware.kernel = Some(Kernel { image, initrd, append: args.append.clone() });
    }
    if args.uefi {
        hardware.firmware = Firmware::Uefi { variables: images.empty("uefi", UEFI_VARIABLES_LEN).await? };
    }
    Ok(hardware)
}

fn net(link: Link) -> Net {
    Net { mac: Mac::from_random(cairn_net::random_u64()), link }
}

enum Source {
    File(PathBuf),
    Image(ImageAt),
}

/// Tells a file from an image. `vms/disk1` may be both: then it is the file.
fn source(text: &str) -> anyhow::Result<Source> {
    if Path::new(text).exists() {
        return Ok(Source::File(text.into()));
    }
    match text.parse() {
        Ok(image) => Ok(Source::Image(image)),
        Err(_) => bail!("there is no file {text}, and an image is named as POOL/NAME"),
    }
}
