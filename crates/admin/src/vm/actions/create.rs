//! Creates a VM with its images.

use super::container::find_kernel;
use super::disk::BusName;
use super::guest::{GuestOptions, read_user_data};
use super::images::{Images, Source, existing};
use super::lifecycle::{Placed, placed, start};
use super::net::{CreateNet, parse_net};
use super::settings::{Settings, Switch};
use crate::actions::prelude::*;
use crate::actions::target::Target;
use crate::call::Content;
use crate::name::{ImageAt, ImageName};
use crate::vm::first_boot;
use crate::vm::identity::{self, Claim};
use cairn_client::image;
use cairn_files::Origin;
use cairn_ha::VmName;
use cairn_mon_api::hardware::{Bus, Disk, DiskKind, Firmware, Kernel, Os, TPM_STATE_LEN, UEFI_VARIABLES_LEN};
use cairn_mon_api::{Hardware, VmCommand};
use cairn_mon_client::CallError;
use cairn_wire::ErrorCode;
use std::path::PathBuf;

/// Size of a disk that nothing is copied to.
const DISK_LEN: u64 = 20 << 30;
/// The defaults of Proxmox.
const CONTAINER_DISK_LEN: u64 = 8 << 30;
const CONTAINER_MEMORY_MIB: u64 = 512;
/// The least with which Windows 11 installs.
const WINDOWS_DISK_LEN: u64 = 64 << 30;

/// Create a VM and start it
///
/// Its disks are images, so every machine can run it. If its machine fails, it is started on another one within seconds.
#[derive(clap::Args)]
pub struct Create {
    /// Name of the VM
    name: VmName,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    guest: GuestOptions,
    /// Size of its disk [default: 20GiB, 64GiB for Windows, or that of --from]
    #[arg(long, value_name = "SIZE", value_parser = text::parse_large_size)]
    disk: Option<u64>,
    /// Pool for its images
    #[arg(long, default_value = "vms")]
    pool: String,
    /// Fill the disk from a file or URL, from another image (POOL/NAME), or at once from a snapshot (POOL/NAME@SNAPSHOT). An
    /// image with the name of the VM becomes its disk
    #[arg(long, value_name = "FILE|IMAGE")]
    from: Option<String>,
    /// Make a container from this LXC template: a file or URL, or an image with one. It runs as a light VM with its own
    /// kernel, by default with 512MiB of memory and a disk of 8GiB
    #[arg(long, value_name = "FILE|IMAGE")]
    #[arg(conflicts_with_all = ["from", "iso", "drivers", "bus", "uefi", "secure_boot", "kernel", "user_data", "os"])]
    template: Option<String>,
    /// CD to install from: an ISO file or URL, or an image with one
    #[arg(long, value_name = "FILE|IMAGE")]
    iso: Option<String>,
    /// A second CD, with the virtio drivers for Windows; the disk then uses virtio
    #[arg(long, value_name = "FILE|IMAGE")]
    drivers: Option<String>,
    /// Controller of its disk [default: virtio for Linux, otherwise sata]
    #[arg(long)]
    bus: Option<BusName>,
    /// Network card: bridge=BRIDGE[,vlan=N], or `user[,forward=tcp:PORT:GUESTPORT][,allow=tcp:PORT]…`, which needs no
    /// bridge; then
    /// `[,mac=MAC][,mtu=N][,model=virtio|e1000]`; none for no network
    #[arg(long, value_name = "NET", value_parser = parse_net, default_value = "user")]
    net: Vec<CreateNet>,
    /// Use UEFI instead of a BIOS
    #[arg(long)]
    uefi: bool,
    /// Use UEFI Secure Boot with Microsoft's keys [default: on for Windows]
    #[arg(long, value_name = "SWITCH", conflicts_with = "kernel")]
    secure_boot: Option<Switch>,
    /// Boot this Linux kernel directly
    #[arg(long, value_name = "FILE", conflicts_with = "uefi")]
    kernel: Option<PathBuf>,
    /// Initial RAM disk (initrd) for --kernel
    #[arg(long, value_name = "FILE", requires = "kernel")]
    initrd: Option<PathBuf>,
    /// Kernel command line
    #[arg(long, value_name = "TEXT", requires = "kernel", default_value = "")]
    append: String,
    /// File with cloud-init user data
    #[arg(long, value_name = "FILE")]
    user_data: Option<Content>,
    /// Leave it stopped
    #[arg(long)]
    no_start: bool,
}

/// Tells a file from an image. `vms/disk1` may be both: then it is the file. The API names only images.
fn source(admin: &Admin, text: Option<&str>) -> anyhow::Result<Option<Source>> {
    let Some(text) = text else { return Ok(None) };
    let origin = Origin::of(text.as_ref());
    if admin.is_local() && !matches!(&origin, Origin::Path(path) if !path.exists()) {
        return Ok(Some(Source::File(origin)));
    }
    let image: ImageAt = text.parse().map_err(|_| {
        if admin.is_local() {
            invalid(format!("there is no file {origin}, and an image is named as POOL/NAME"))
        } else {
            invalid(format!("invalid image '{origin}': must be such as vms/disk1; upload a file first"))
        }
    })?;
    // A VM shows its user what is on an image, as a download does.
    admin.require(POOLS, Some(&image.image.pool))?;
    Ok(Some(Source::Image(image)))
}

/// Whether the monitors refused a change, so that nothing was changed.
fn is_refused(error: &CallError) -> bool {
    matches!(error, CallError::Refused { .. })
}

impl Create {
    /// Makes the images. What fails quickly comes first, and a clone, which is finished at once, last.
    async fn add_images(
        &self,
        admin: &Admin,
        images: &mut Images<'_>,
        hardware: &mut Hardware,
        from: Option<Source>,
        cds: [Option<Source>; 2],
    ) -> anyhow::Result<()> {
        let own =
            |suffix: &str| ImageName { pool: self.pool.clone(), image: format!("{}{suffix}", self.name) };
        let size = self.disk.map(text::whole_sectors);
        // Such as one from another cluster.
        let is_adopted = !hardware.is_container
            && matches!(&from, Some(Source::Image(ImageAt { image, snap: None })) if *image == own(""));
        if is_adopted && size.is_some() {
            return Err(invalid(format!("image {} becomes the disk as it is: leave --disk out", own(""))));
        }
        if !is_adopted && let Err(error) = images.check_free("").await {
            anyhow::ensure!(matches!(error.downcast_ref(), Some(image::ImageError::Exists { .. })), error);
            if let Some(user) = Target::find(admin, &own("")).await?.vms().first() {
                bail!("{error}, and VM {user} has it; choose another name, or rename the images of {user}");
            }
            bail!("{error}; remove it, or make it the disk with --from {}", own(""));
        }
        let mut seed = None;
        if let Some(given) = &self.user_data {
            let content = first_boot::seed(&self.name, hardware, &read_user_data(admin, given)?)?;
            if hardware.cloud_init.is_on_usb {
                hardware.guest.init.get_or_insert_default();
            }
            seed = Some(Disk::new(images.bytes(".seed", content).await?, DiskKind::ReadOnly));
        }
        if let Some(file) = &self.kernel {
            let image = images.file(".kernel", &Origin::of(file), None, true).await?;
            let initrd = match &self.initrd {
                Some(file) => Some(images.file(".initrd", &Origin::of(file), None, true).await?),
                None => None,
            };
            hardware.kernel = Some(Kernel { image, initrd, append: self.append.clone() });
        }
        let (is_windows, heir) = (hardware.os == Os::Windows, is_adopted.then_some(hardware.uuid));
        let boots_windows = is_windows && hardware.kernel.is_none();
        hardware.has_secure_boot = self.secure_boot.map_or(boots_windows, |it| it == Switch::On);
        if hardware.has_secure_boot {
            super::defaults::warn_of_old_certificates(admin).await?;
        }
        if self.uefi || boots_windows || hardware.has_secure_boot {
            hardware.firmware =
                Firmware::Uefi { variables: images.state(".uefi", UEFI_VARIABLES_LEN, heir).await? };
        }
        if self.settings.has_tpm().unwrap_or(is_windows) {
            hardware.tpm = Some(images.state(".tpm", TPM_STATE_LEN, heir).await?);
        }
        let mut others = Vec::new();
        for (suffix, cd) in [".iso", ".drivers"].into_iter().zip(cds) {
            others.push(match cd {
                None => continue,
                Some(Source::File(file)) => {
                    Disk::new(images.file(suffix, &file, None, false).await?, DiskKind::Cdrom)
                }
                Some(Source::Image(ImageAt { snap: Some(snap), .. })) => {
                    return Err(invalid(format!("a CD is an image, not its snapshot {snap}")));
                }
                Some(Source::Image(iso)) => existing(admin, &self.name, &iso.image, DiskKind::Cdrom).await?,
            });
        }
        let kernel = if hardware.is_container {
            Some(find_kernel(admin, &self.pool, self.guest.kernel()).await?)
        } else {
            None
        };
        let has_system = from.is_some() && hardware.kernel.is_none() && self.iso.is_none();
        let image = match from {
            Some(source) if hardware.is_container => {
                images.template(&source, size.unwrap_or(CONTAINER_DISK_LEN)).await?
            }
            _ if is_adopted => images.adopt("", hardware.uuid).await?,
            None => {
                images.empty("", size.unwrap_or(if is_windows { WINDOWS_DISK_LEN } else { DISK_LEN })).await?
            }
            Some(Source::File(file)) => images.file("", &file, size, false).await?,
            Some(Source::Image(image)) => images.copy(&image, size).await?,
        };
        if let Some(variables) = hardware.variables().filter(|_| has_system) {
            images.add_boot_entry(&image, variables, hardware.has_secure_boot).await?;
        }
        let usual = if hardware.os == Os::Linux || self.drivers.is_some() { Bus::Virtio } else { Bus::Sata };
        for disk in [Disk::new(image, DiskKind::Disk)].into_iter().chain(others).chain(seed) {
            hardware.add_disk(disk, self.bus.map_or(usual, Into::into))?;
        }
        if let Some(kernel) = kernel {
            kernel.give_to(hardware)?;
        }
        first_boot::adopt_seed_disk(hardware);
        // A drive cannot be added while the guest runs.
        if hardware.has_hotplug && hardware.kernel.is_none() && self.iso.is_none() {
            hardware.empty_drives.insert(hardware.free_port()?);
        }
        images.finish(hardware.uuid).await
    }
}

impl Action for Create {
    const COMMAND: &str = "vm create";
    const RIGHT: &str = VMS;
    type Output = Placed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        admin.require(POOLS, Some(&self.pool))?;
        let (from, iso) = (
            source(admin, self.from.as_deref().or(self.template.as_deref()))?,
            source(admin, self.iso.as_deref())?,
        );
        let drivers = source(admin, self.drivers.as_deref())?;
        match admin.mon().vm(name).await {
            Ok(_) => bail!("VM {name} exists: choose another name"),
            Err(error) if error.code() == ErrorCode::NOENT => {}
            Err(error) => return Err(error.into()),
        }
        admin.require_node().await?;
        let os = self.settings.os().unwrap_or_default();
        let nets = self.net.iter().filter_map(|net| Some(net.0.as_ref()?.new_for(os))).collect();
        let (mut hardware, spec) = self.settings.new_vm(admin, nets).await?;
        hardware.is_container = self.template.is_some();
        if hardware.is_container && !self.settings.has_memory() {
            hardware.memory_mib = CONTAINER_MEMORY_MIB;
        }
        self.guest.apply(admin, &mut hardware).await?;
        let mut given = identity::claims(&hardware);
        let is_given = |mac| self.net.iter().flat_map(|net| &net.0).any(|card| card.mac == Some(mac));
        given.retain(|claim| !matches!(claim, Claim::Mac(mac) if !is_given(*mac)));
        identity::check(admin, name, &given, self.guest.force).await?;
        let mut images = Images::new(admin, &self.pool, name).await?;
        if let Err(error) = self.add_images(admin, &mut images, &mut hardware, from, [iso, drivers]).await {
            images.discard().await;
            return Err(error);
        }
        let command = VmCommand::Create { vm: name.clone(), hardware: Box::new(hardware), spec };
        let created = match admin.change(Request::Vm(command)).await {
            Err(error) if is_refused(&error) => {
                images.discard().await;
                return Err(error.into());
            }
            created => created,
        };
        // Without an answer, the VM may exist, and these are its disks.
        let released = images.release().await;
        created.with_context(|| {
            format!(
                "VM {name} may be created or not, so its images are kept; `cairn vm show {name}` says which"
            )
        })?;
        released.with_context(|| format!("VM {name} is created, but its images cannot be closed"))?;
        let disk = text::bytes(image::info(&images.pool, &images.name("")).await?.size);
        let Done { text, output } = if self.no_start {
            done(
                format!("VM {name} is created. `cairn vm start {name}` starts it."),
                placed(name, &admin.mon().vm(name).await?.vm),
            )?
        } else {
            start(admin, name).await?
        };
        done(format!("{text} Its disk has {disk}."), output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_wire::ErrorCode;

    #[test]
    fn only_a_refusal_says_that_nothing_was_changed() {
        let refused = CallError::Refused { code: ErrorCode::EXIST, why: "VM web exists".to_owned() };
        assert!(is_refused(&refused));
        // The images of a new VM have to stay after these: it may exist.
        let unanswered = [
            CallError::TimedOut { waited_ms: 60_000 },
            CallError::Unreachable { monitors: vec![], last: None },
        ];
        assert!(unanswered.into_iter().all(|error| !is_refused(&error)));
    }
}
