//! Imports the VM of another hypervisor. `cairn_files::vm` reads its files. Nothing changes before the plan is complete.

mod adoption;
mod translate;

use super::container::find_kernel;
use super::defaults::{new_hardware, warn_of_old_certificates};
use super::snapshot::conclude;
use crate::actions::prelude::*;
use crate::actions::target::{Target, check_plain_pool};
use crate::actions::transfer::steps;
use crate::dependants::{Operation, clients, source};
use crate::name::ImageName;
use crate::vm::copies::NewImages;
use crate::vm::owner::set_owner;
use crate::vm::{Found, boot_entry, identity, vm_named};
use adoption::Adoption;
use anyhow::ensure;
use cairn_client::Pool;
use cairn_client::image::{self, OpenMode};
use cairn_files::Origin;
use cairn_files::vm::{self as foreign, Definition, DiskKind as Kind, DiskSource, Source};
use cairn_ha::{Spec, VmName};
use cairn_mon_api::VmCommand;
use cairn_mon_api::hardware::{Bus, Disk, DiskKind, Firmware, ImageId, TPM_STATE_LEN, UEFI_VARIABLES_LEN};
use cairn_mon_client::CallError;
use std::net::IpAddr;
use std::path::PathBuf;
use translate::{BridgeChoice, Translation};

outputs! {
    /// An imported VM. `plan` says where its disks and cards come from, and `differences` what it does not keep. The
    /// commands in `way_back` return its adopted images to the former hypervisor.
    ImportedVm {
        name: String,
        uuid: String,
        dry_run: bool,
        plan: Vec<String>,
        differences: Vec<String>,
        way_back: Vec<String>,
    }
}

/// Import a VM or container of Proxmox, libvirt, VMware or VirtualBox
///
/// Reads a Proxmox configuration, a vzdump archive, libvirt XML, a .vmx, an OVA or an OVF. Disks in the archive or
/// beside the file are copied. Disks that are images of this cluster already are adopted without a copy, and renamed.
/// The VM keeps its firmware, UUID and MAC addresses, and the command lists what it does not keep.
#[derive(clap::Args)]
pub struct Import {
    /// The file or URL, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Name of the VM [default: the one that it has]
    #[arg(long)]
    name: Option<VmName>,
    /// Pool for its images
    #[arg(long, default_value = "vms")]
    pool: String,
    /// A storage of Proxmox that is --pool, or as STORAGE=POOL another pool [default: cairn-POOL, or the pool's name]
    #[arg(long, value_name = "STORAGE")]
    storage: Vec<String>,
    /// Name server for cloud-init or a container [default: its own, or else those of this machine]
    #[arg(long, value_name = "ADDRESS")]
    dns: Vec<IpAddr>,
    /// Bridge for its network cards, or user; as OLD=NEW only for those of one bridge or network, or of nat
    #[arg(long, value_name = "BRIDGE")]
    bridge: Vec<BridgeChoice>,
    /// Adopt this image as one of its drives, such as scsi1=fast/data
    #[arg(long, value_name = "DRIVE=IMAGE", value_parser = parse_adoption)]
    adopt: Vec<(String, ImageName)>,
    /// Leave out one of its drives, such as scsi1
    #[arg(long, value_name = "DRIVE")]
    skip: Vec<String>,
    /// Size of the disk for a container's archive [default: its former size]
    #[arg(long, value_name = "SIZE", value_parser = text::parse_large_size)]
    disk: Option<u64>,
    /// Give it a new UUID and new MAC addresses, and no static addresses
    #[arg(long, conflicts_with = "force")]
    unique: bool,
    /// Accept addresses that another VM has; it gets a new UUID if that is taken
    #[arg(long)]
    force: bool,
    /// Check the disks and show the plan, but change nothing
    #[arg(long, conflicts_with = "start")]
    dry_run: bool,
    /// Start it afterwards
    #[arg(long)]
    start: bool,
}

fn parse_adoption(text: &str) -> Result<(String, ImageName), String> {
    let (drive, image) = text.split_once('=').ok_or("must be such as scsi1=vms/data")?;
    Ok((drive.to_owned(), image.parse::<ImageName>().map_err(|why| why.to_string())?))
}

/// Where the content of a drive comes from.
enum Content {
    /// From the archive, or from a file beside the definition.
    Carried,
    Adopted(Adoption),
    /// From an image with the volume of an unprivileged container, which stays as it is.
    Mapped(Found),
    /// Nowhere; it has this size.
    Blank(u64),
}

struct Drive {
    key: String,
    kind: Kind,
    /// The firmware's variables and the TPM have none.
    slot: Option<u8>,
    content: Content,
    /// Its name in Proxmox.
    volume: Option<String>,
}

fn image_name(vm: &VmName, slot: u8) -> String {
    if slot == 0 { vm.to_string() } else { format!("{vm}.disk{slot}") }
}

impl Drive {
    fn adopted(&self) -> Option<&Found> {
        if let Content::Adopted(adoption) = &self.content { Some(&adoption.found) } else { None }
    }

    /// CDs may be shared, and the state of firmware and TPM is copied.
    fn renamed(&self) -> Option<&Adoption> {
        match &self.content {
            Content::Adopted(adoption) if self.kind == Kind::Disk => Some(adoption),
            _ => None,
        }
    }

    fn describe(&self, has_variables: bool) -> String {
        let state = if self.kind == Kind::TpmState { "TPM" } else { "EFI variables" };
        let how = match &self.content {
            _ if self.kind == Kind::EfiVariables && !has_variables => "not taken".to_owned(),
            Content::Mapped(found) => format!("copied from image {found}, which stays"),
            Content::Carried => "copied".to_owned(),
            Content::Adopted(it) if self.slot.is_none() => format!("copied from image {}", it.found),
            Content::Adopted(it) if self.kind == Kind::Disk => {
                format!(
                    "image {}, adopted without a copy as {}",
                    it.full_name(&it.former),
                    it.full_name(&it.new)
                )
            }
            Content::Adopted(it) => format!("image {}, adopted without a copy", it.found),
            Content::Blank(_) => "new and empty".to_owned(),
        };
        let volume = self.volume.as_ref().map(|volume| format!(" ({volume})")).unwrap_or_default();
        format!(
            "{}: {}{volume}, {how}",
            self.slot.map_or(state.to_owned(), |slot| format!("disk{slot}")),
            self.key
        )
    }
}

impl Import {
    /// The pool that a storage of Proxmox stands for. Each storage numbers its volumes from 0, so a name alone may lead
    /// to a stale disk, or to that of another VM.
    async fn pool_of(&self, admin: &Admin, storage: &str) -> anyhow::Result<Option<String>> {
        let given = self.storage.iter().map(|text| text.split_once('=').unwrap_or((text, &self.pool)));
        if let Some((_, pool)) = given.into_iter().find(|(name, _)| *name == storage) {
            return Ok(Some(pool.to_owned()));
        }
        let (map, pool) = (admin.mon().osd_map().await?, storage.strip_prefix("cairn-"));
        let pool = pool.filter(|pool| map.pool_by_name(pool).is_some());
        Ok(pool.or((storage == self.pool).then_some(storage)).map(str::to_owned))
    }

    /// `None` for a CD drive without a CD.
    async fn content(
        &self,
        admin: &Admin,
        vm: &VmName,
        disk: &foreign::Disk,
        is_archive: bool,
    ) -> anyhow::Result<Option<Content>> {
        let (key, chosen) = (&disk.key, self.adopt.iter().find(|(key, _)| *key == disk.key));
        let advice = || {
            format!(
                "copy its file beside the definition, name its image with --adopt {key}=POOL/IMAGE, or use --skip {key}"
            )
        };
        let mut own = None;
        if let Some((storage, name)) =
            disk.volume.as_ref().filter(|_| !is_archive && disk.kind != Kind::Cdrom)
        {
            own = self.pool_of(admin, storage).await?.map(|pool| ImageName { pool, image: name.clone() });
        }
        let former = match (chosen.map(|(_, name)| name).or(own.as_ref()), &disk.source) {
            (Some(name), _) => name.clone(),
            _ if disk.is_carried() => return Ok(Some(Content::Carried)),
            _ if disk.kind == Kind::Cdrom => return Ok(None),
            (_, DiskSource::Empty) => return Ok(Some(Content::Blank(disk.size.unwrap_or(0)))),
            // An image of that name would not show the moment of the backup.
            _ if is_archive => {
                bail!("the archive lacks {key}: use --adopt {key}=POOL/IMAGE, or --skip {key}")
            }
            (_, DiskSource::Volume { storage, .. }) => bail!(
                "{key} is on the storage {storage}: if that is pool {}, add --storage {}; otherwise {}",
                self.pool,
                cairn_types::ShellWord(storage),
                advice()
            ),
            (_, DiskSource::Rbd { pool, image }) => ImageName { pool: pool.clone(), image: image.clone() },
            (_, DiskSource::Outside(path)) => {
                bail!("{key} is {path:?}, which is not a file of its own beside the definition: {}", advice())
            }
            _ => bail!("{key} is not in the directory of the definition: {}", advice()),
        };
        check_plain_pool(&former.pool)?;
        let lost = || format!("cannot find {key} ({})", advice());
        let copy = format!("{}{}", former.image, crate::actions::pull::SUFFIX);
        let pool = admin.pool(&former.pool).await.with_context(lost)?;
        ensure!(
            image::id_of(&pool, &copy).await.is_err() || image::id_of(&pool, &former.image).await.is_ok(),
            "{key} is still being pulled, as {}/{copy}: stop its guest, and repeat `cairn image pull` to finish it",
            former.pool
        );
        let name = adoption::current_name(admin, vm, &former).await.with_context(lost)?;
        let target = Target::find(admin, &name).await.with_context(lost)?;
        let size = image::info(&target.pool, &name.image).await?.size;
        let fits = chosen.is_some() || disk.kind.is_state() || disk.size.is_none_or(|stated| stated == size);
        ensure!(
            fits,
            "image {name} has {}, unlike {key}: if it is that disk, add --adopt {key}={name}",
            text::bytes(size)
        );
        if disk.kind != Kind::Cdrom {
            if let Some(vm) = target.vms().first() {
                return Err(crate::error::in_use(format!("image {name} is in use by VM {vm}")));
            }
            if let Some(source) = source(&target.pool, &name.image).await? {
                let why = format!("image {name} is in use by {source}: promote it first");
                ensure!(self.dry_run, why);
                progress::note(&why);
            }
            let advice = "shut the VM down on its former hypervisor first";
            if !self.dry_run {
                target.guard(Operation::Attach, "adopt").check().await.context(advice)?;
            } else if let Some(user) = clients(&target.pool, &name.image).await?.first() {
                progress::note(&format!("image {name} is in use by {user}: {advice}"));
            }
        }
        let found = Found { pool: target.pool.clone(), name: name.image.clone(), id: target.id.clone() };
        Ok(Some(Content::Adopted(Adoption { found, former: former.image, new: name.image })))
    }

    /// Gives the hardware its drives, as yet with `placeholder` for each image.
    async fn plan_drives(
        &self,
        admin: &Admin,
        vm: &VmName,
        from: &Definition,
        to: &mut Translation,
        placeholder: &ImageId,
    ) -> anyhow::Result<Vec<Drive>> {
        let keys: Vec<&str> = from.disks.iter().map(|disk| disk.key.as_str()).collect();
        if let Some(key) = self
            .skip
            .iter()
            .chain(self.adopt.iter().map(|(key, _)| key))
            .find(|key| !keys.contains(&key.as_str()))
        {
            return Err(invalid(format!("it has no drive {key:?}, only {}", keys.join(", "))));
        }
        let is_archive = from.disks.iter().any(|disk| matches!(disk.source, DiskSource::Member(_)));
        // Slots give disks their names in the guest, so they follow the former addresses and not the boot order.
        let mut disks: Vec<&foreign::Disk> = from.disks.iter().collect();
        disks.sort_by_key(|disk| {
            (!from.is_container).then_some((disk.kind != Kind::Disk, disk.key.len(), &disk.key))
        });
        let (mut drives, mut has_empty_drive) = (Vec::<Drive>::new(), false);
        for disk in disks {
            let key = &disk.key;
            if self.skip.contains(key) {
                to.differences.push(format!("{key}, as asked"));
                continue;
            }
            let Some(mut content) = self.content(admin, vm, disk, is_archive).await? else {
                to.differences.extend((disk.source != DiskSource::Empty).then(|| format!("the CD in {key}")));
                has_empty_drive = true;
                continue;
            };
            if !from.id_map.is_empty() {
                to.differences.push(
                    "POSIX ACLs, if it has any: only the owners of files get the container's ids".to_owned(),
                );
                if let Content::Adopted(adoption) = content {
                    content = Content::Mapped(adoption.found);
                }
            }
            let place = match disk.kind {
                Kind::Disk => Some((DiskKind::Disk, to.bus(disk))),
                Kind::Cdrom => Some((DiskKind::Cdrom, Bus::Sata)),
                Kind::EfiVariables | Kind::TpmState => None,
            };
            let slot =
                place.map(|(kind, bus)| to.hardware.add_disk(Disk::new(placeholder.clone(), kind), bus));
            let slot =
                slot.transpose().with_context(|| format!("no room for {key}; --skip leaves a drive out"))?;
            if let (Content::Adopted(adoption), Kind::Disk, Some(slot)) = (&mut content, disk.kind, slot) {
                adoption.choose_name(&image_name(vm, slot)).await?;
            }
            let drive = Drive {
                key: key.clone(),
                kind: disk.kind,
                slot,
                content,
                volume: disk.volume.as_ref().map(|(storage, name)| format!("{storage}:{name}")),
            };
            if let Some(found) = drive.adopted() {
                let is_shared =
                    drives.iter().filter_map(Drive::adopted).any(|it| it.reference() == found.reference());
                ensure!(
                    !is_shared,
                    "two drives would have image {found}: name each one's image with --adopt"
                );
            }
            drives.push(drive);
        }
        let order: Vec<u8> =
            keys.iter().filter_map(|key| drives.iter().find(|it| it.key == *key)?.slot).collect();
        ensure!(!order.is_empty(), "it has no disk and no CD; is the file complete?");
        to.hardware.boot_from(&order);
        to.hardware.empty_drives.extend(to.hardware.free_port().ok().filter(|_| has_empty_drive));
        if from.firmware != foreign::Firmware::Bios {
            to.hardware.firmware = Firmware::Uefi { variables: placeholder.clone() };
        }
        to.hardware.tpm = drives.iter().any(|it| it.kind == Kind::TpmState).then(|| placeholder.clone());
        // A disk that comes from an archive may be older than what the guest has told others.
        to.hardware.generation_id = from.vmgenid.filter(|_| !is_archive).or(to.hardware.generation_id);
        Ok(drives)
    }

    async fn check_identity(&self, admin: &Admin, name: &VmName, to: &mut Translation) -> anyhow::Result<()> {
        let (Translation { hardware, differences }, client) = (to, admin.client().await?);
        if self.unique || identity::is_uuid_taken(admin, hardware.uuid).await? {
            ensure!(
                self.unique || self.force,
                "another VM has its UUID: --unique gives this one a new identity"
            );
            hardware.uuid = identity::new_uuid(client);
            identity::renew_generation(client, hardware);
            differences.push("its UUID".to_owned());
        }
        if self.unique {
            differences.push("its MAC addresses".to_owned());
            differences.extend(identity::renew_addresses(client, hardware));
            hardware.guest.init.iter_mut().for_each(|init| init.gateways.clear());
            (hardware.cloud_init.is_in_service, hardware.cloud_init.is_copy) = (false, true);
        }
        identity::check(admin, name, &identity::claims(hardware), self.force).await
    }

    /// Makes the images, and puts them in place of the placeholders. For a dry run it only reads what it would copy.
    /// Returns whether the VM has its former EFI variables.
    async fn fill(
        &self,
        admin: &Admin,
        (name, pool): (&VmName, &Pool),
        mut source: Source,
        drives: &[Drive],
        Translation { hardware, differences }: &mut Translation,
        images: &mut NewImages<'_>,
    ) -> anyhow::Result<bool> {
        if hardware.is_container {
            find_kernel(admin, &self.pool, None).await?.give_to(hardware)?;
        }
        let is_carried =
            |key: &str| drives.iter().any(|it| it.key == key && matches!(it.content, Content::Carried));
        let root = source.definition.disks.first().cloned();
        source.definition.disks.retain(|disk| is_carried(&disk.key));
        let progress = progress::bar(if self.dry_run { "checking" } else { "importing" }, "bytes");
        let told = steps(&progress);
        let mut contents = if self.dry_run {
            admin.interruptible(source.inspect(&told)).await?
        } else {
            admin.interruptible(source.prepare(&told)).await?
        };
        contents.notes.iter().for_each(|note| progress::note(note));
        if let (Some(root), [Drive { content: Content::Mapped(found), .. }]) = (&root, drives) {
            let added =
                admin.interruptible(contents.add_volume(root, found.open(OpenMode::ReadOnly).await?, &told));
            added.await.with_context(|| format!("cannot take {} from image {found}", root.key))?;
        }
        let (mut copies, mut disks) = (Vec::new(), Vec::new());
        for (drive, slot) in drives.iter().filter(|_| !self.dry_run).filter_map(|it| Some((it, it.slot?))) {
            let wanted = image_name(name, slot);
            hardware.disk_mut(slot).context("a drive has no slot")?.image = match &drive.content {
                Content::Adopted(adoption) => {
                    if drive.kind == Kind::Disk {
                        disks.push(adoption.found.open(OpenMode::ReadOnly).await?);
                    }
                    adoption.reference()
                }
                Content::Blank(size) => {
                    images.store(pool, &wanted, text::whole_sectors(*size), Vec::new()).await?
                }
                Content::Carried | Content::Mapped(_) => {
                    let options =
                        contents.options(&drive.key).with_context(|| format!("{} has no data", drive.key))?;
                    let (reference, image) = images.begin(pool, &wanted, options).await?;
                    disks.extend((drive.kind == Kind::Disk).then(|| image.clone()));
                    copies.push((drive.key.as_str(), image));
                    reference
                }
            };
        }
        let copies: Vec<_> = copies.iter().map(|(key, image)| (*key, image)).collect();
        let is_unread = !contents.notes.is_empty() && drives.iter().any(|it| it.kind == Kind::EfiVariables);
        // Without images, this only checks an archive.
        let mut state = admin.interruptible(contents.copy_to(&copies, &told)).await?;
        for (kind, found) in
            drives.iter().filter(|it| it.slot.is_none()).filter_map(|it| Some((it.kind, it.adopted()?)))
        {
            state.read_image(kind, &found.open(OpenMode::ReadOnly).await?).await?;
        }
        if hardware.variables().is_some()
            && state.efi_variables.take_if(|it| it.len() as u64 != UEFI_VARIABLES_LEN).is_some()
        {
            differences.push("the EFI variables, which are those of a firmware of 2 MiB".to_owned());
        }
        let has_variables = state.efi_variables.is_some() || is_unread;
        if hardware.variables().is_some() && !has_variables {
            differences.push("its boot entries: it gets one for the loader on its disks".to_owned());
            if hardware.has_secure_boot {
                warn_of_old_certificates(admin).await?;
            }
            state.efi_variables = boot_entry::variables_for(&disks, hardware.has_secure_boot).await?;
        }
        if self.dry_run {
            return Ok(has_variables);
        }
        if let Firmware::Uefi { variables } = &mut hardware.firmware {
            let content = state.efi_variables.unwrap_or_default();
            *variables = images.store(pool, &format!("{name}.uefi"), UEFI_VARIABLES_LEN, content).await?;
        }
        if let Some(tpm) = &mut hardware.tpm {
            let content = state.tpm.as_deref().map(cairn_vm::encode_tpm_state).unwrap_or_default();
            *tpm = images.store(pool, &format!("{name}.tpm"), TPM_STATE_LEN, content).await?;
        }
        Ok(has_variables)
    }

    fn name(&self, from: &Definition) -> anyhow::Result<VmName> {
        let own = from.name.as_deref().unwrap_or_default();
        let unusable = || invalid(format!("{own:?} cannot be the name of a VM here: choose one with --name"));
        self.name.clone().or(VmName::like(&deunicode::deunicode(own))).ok_or_else(unusable)
    }
}

impl Action for Import {
    const COMMAND: &str = "vm import";
    const RIGHT: &str = VMS;
    const NO_ROUTE: Option<&str> = Some("it reads files of this machine");
    const IS_LONG: bool = true;
    type Output = ImportedVm;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        check_plain_pool(&self.pool)?;
        let (origin, pool) = (Origin::of(&self.file), admin.pool(&self.pool).await?);
        let mut source = Source::open(&origin).await?;
        let name = &self.name(&source.definition)?;
        ensure!(vm_named(admin, name).await?.is_none(), "VM {name} exists: choose another name with --name");
        if self.disk.is_some() {
            let from = &mut source.definition;
            let root = from.disks.first_mut().filter(|disk| from.is_container && disk.is_carried());
            root.ok_or_else(|| invalid("--disk is only for the archive of a container"))?.size = self.disk;
        }
        if !self.dry_run {
            admin.require_node().await?;
        }
        let planned = async {
            let mut to =
                Translation::new(&source.definition, new_hardware(admin).await?, &self.bridge, &self.dns)?;
            let former = source
                .definition
                .name
                .as_ref()
                .filter(|former| self.name.is_none() && **former != name.to_string());
            to.differences.extend(former.map(|former| format!("its name {former:?}")));
            let placeholder = ImageId { pool: pool.id(), name: name.to_string(), id: None };
            let drives = self.plan_drives(admin, name, &source.definition, &mut to, &placeholder).await?;
            self.check_identity(admin, name, &mut to).await?;
            super::change::check(&to.hardware, admin.mon().osd_map().await?.levels.cluster)?;
            anyhow::Ok((to, drives))
        };
        let (mut to, drives) = planned.await.with_context(|| format!("cannot import {origin}"))?;
        let uuid = to.hardware.uuid;
        let adopted: Vec<&Adoption> = drives.iter().filter_map(Drive::renamed).collect();
        let mut images = NewImages::new(admin);
        let filled = Box::pin(self.fill(admin, (name, &pool), source, &drives, &mut to, &mut images)).await;
        let has_variables = images.keep_if(filled).await?;
        if !self.dry_run {
            images.keep_if(adoption::begin(admin, name, &adopted).await).await?;
            let create = VmCommand::Create {
                vm: name.clone(),
                hardware: Box::new(to.hardware.clone()),
                spec: Spec::default(),
            };
            if let Err(error) = images.hand_over(name, uuid, create).await {
                if let Some(CallError::Refused { .. }) = error.downcast_ref() {
                    adoption::undo(admin, name, &adopted).await;
                } else {
                    for it in &adopted {
                        progress::note(&format!(
                            "if the VM is missing, repeat the import, or run `{}`",
                            it.way_back()
                        ));
                    }
                }
                return Err(error);
            }
            for it in &adopted {
                set_owner(&it.found.pool, &it.found.id, uuid).await?;
                it.end(name).await?;
            }
        }
        let Translation { hardware, differences } = to;
        let (cpus, memory) =
            (text::counted(hardware.cpus.into(), "CPU"), text::size(hardware.memory_mib << 20));
        let firmware = match hardware.variables() {
            _ if hardware.is_container => "container",
            Some(_) if hardware.has_secure_boot => "UEFI with Secure Boot",
            Some(_) => "UEFI",
            None => "BIOS",
        };
        let mut plan = vec![format!("{cpus}, {memory}, {}, {firmware}", hardware.machine)];
        plan.extend(
            drives
                .iter()
                .map(|drive| drive.describe(has_variables))
                .chain(hardware.net_slots().map(|(slot, net)| format!("net{slot}: {net}"))),
        );
        let list = |lines: &[String]| {
            lines
                .iter()
                .map(|line| format!("  {}\n", line.replace(char::is_control, " ")))
                .collect::<String>()
        };
        let mut text = format!("VM {name}:\n{}", list(&plan));
        text.extend(
            (!differences.is_empty()).then(|| format!("Left out or changed:\n{}", list(&differences))),
        );
        let mut way_back: Vec<String> = adopted.iter().map(|it| it.way_back()).collect();
        if !way_back.is_empty() {
            way_back.insert(0, format!("cairn vm rm {name}"));
            text +=
                &format!("To go back to its former hypervisor, shut it down and run:\n{}", list(&way_back));
        }
        let text = if self.dry_run {
            text + "Nothing was changed."
        } else {
            let lack = super::change::lack(admin, name, &admin.mon().vm(name).await?).await;
            text += &format!("VM {name} is imported.{}", lack.map(|it| format!(" {it}")).unwrap_or_default());
            conclude(admin, name, text, self.start).await?.text
        };
        done(
            text,
            ImportedVm {
                name: name.to_string(),
                uuid: format!("{uuid:032x}"),
                dry_run: self.dry_run,
                plan,
                differences,
                way_back,
            },
        )
    }
}
