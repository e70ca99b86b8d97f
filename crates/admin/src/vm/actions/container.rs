//! The kernels of containers. Each is three images, which all containers of a pool share.

use crate::actions::prelude::*;
use crate::actions::target::{Target, check_plain_pool};
use crate::actions::transfer::{discard, steps};
use crate::name::ImageName;
use crate::vm::owner::{NOBODY, set_owner};
use cairn_client::Pool;
use cairn_client::image::{self, Image};
use cairn_files::kernel::{Kernel, version_order};
use cairn_files::{Import, Origin};
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{self, Bus, Disk, DiskKind};
use std::path::{Path, PathBuf};

const PREFIX: &str = "kernel-";
const INITRD: &str = ".initrd";
const MODULES: &str = ".modules";
/// Templates expect `eth0`. `init_on_alloc` lets an emulated guest use vhost-user.
const APPEND: &str =
    "console=ttyS0 quiet no_timer_check net.ifnames=0 init_on_alloc=1 cloud-init=disabled selinux=0";

outputs! {
    /// A kernel for containers.
    ImportedKernel { pool: String, version: String }
}

/// Copy this machine's newest Linux kernel into a pool, for containers
///
/// The first container of a pool does this by itself. Repeat it after an update of the kernel.
#[derive(clap::Args)]
pub struct ImportKernel {
    /// Pool of the containers
    #[arg(long, default_value = "vms")]
    pool: String,
    /// Take it from the system in this directory, which has boot and lib/modules
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

impl Action for ImportKernel {
    const COMMAND: &str = "vm kernel import";
    const RIGHT: &str = POOLS;
    type Output = ImportedKernel;

    fn subject(&self) -> Option<String> {
        Some(self.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        check_plain_pool(&self.pool)?;
        let (version, pool) =
            (import(admin, &admin.pool(&self.pool).await?, &self.root).await?, self.pool.clone());
        done(
            format!(
                "Pool {pool} has kernel {version}. `cairn vm set NAME --container-kernel {version}` gives it to a container."
            ),
            ImportedKernel { pool, version },
        )
    }
}

async fn is_whole(pool: &Pool, name: &str) -> bool {
    Image::open(pool, name, image::OpenMode::ReadOnly).await.is_ok()
}

/// Adds the images that are missing, so an interrupted import can be repeated.
async fn import(admin: &Admin, pool: &Pool, root: &Path) -> anyhow::Result<String> {
    let kernel = Kernel::find(root).map_err(|error| missing(error.to_string()))?;
    let (name, bar) = (format!("{PREFIX}{}", kernel.version), progress::bar("importing", "bytes"));
    let told = steps(&bar);
    for suffix in [INITRD, MODULES, ""] {
        let name = format!("{name}{suffix}");
        if is_whole(pool, &name).await {
            continue;
        }
        let content = match suffix {
            INITRD => kernel.initramfs()?,
            MODULES => kernel.modules()?,
            _ => {
                Import::open(
                    &Origin::Path(kernel.file.clone()),
                    &name,
                    None,
                    cairn_files::Treatment::Raw,
                    &told,
                )
                .await?
            }
        };
        let image = image::begin(pool, &name, content.options()).await?;
        if let Err(error) = admin.interruptible(content.copy_to(&image, &told)).await {
            discard(admin, pool, &image).await;
            return Err(error);
        }
        set_owner(pool, &image.info().id, NOBODY).await?;
        image.finish().await?;
        image.close().await?;
    }
    Ok(kernel.version)
}

/// The complete kernels of a pool, the oldest first.
async fn versions(pool: &Pool) -> anyhow::Result<Vec<String>> {
    let mut versions = Vec::new();
    for name in image::list(pool).await? {
        if let Some(version) = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(MODULES))
            && is_whole(pool, &format!("{PREFIX}{version}")).await
        {
            versions.push(version.to_owned());
        }
    }
    versions.sort_by_key(|version| version_order(version));
    Ok(versions)
}

pub(super) struct PoolKernel {
    kernel: hardware::Kernel,
    modules: hardware::ImageId,
}

/// Finds a kernel of a pool: this one, the newest, or else that of this machine.
pub(super) async fn find_kernel(
    admin: &Admin,
    pool: &str,
    version: Option<&str>,
) -> anyhow::Result<PoolKernel> {
    let opened = admin.pool(pool).await?;
    let known = versions(&opened).await?;
    let version = match (version, known.last()) {
        (Some(version), _) if known.iter().any(|it| it == version) => version.to_owned(),
        (Some(version), _) => {
            let others =
                if known.is_empty() { String::new() } else { format!(", only {}", known.join(", ")) };
            let version = version.escape_debug();
            return Err(missing(format!(
                "pool {pool} has no kernel '{version}'{others}: `cairn vm kernel import` adds one"
            )));
        }
        (None, Some(newest)) => newest.clone(),
        (None, None) => import(admin, &opened, Path::new("/"))
            .await
            .with_context(|| format!("pool {pool} has no kernel for containers"))?,
    };
    let find = async |suffix| {
        let name = ImageName { pool: pool.to_owned(), image: format!("{PREFIX}{version}{suffix}") };
        Target::find(admin, &name).await.map(|target| target.reference())
    };
    let kernel = hardware::Kernel {
        image: find("").await?,
        initrd: Some(find(INITRD).await?),
        append: APPEND.to_owned(),
    };
    Ok(PoolKernel { kernel, modules: find(MODULES).await? })
}

impl PoolKernel {
    pub(super) fn give_to(self, hardware: &mut Hardware) -> anyhow::Result<()> {
        let PoolKernel { kernel, modules } = self;
        hardware.kernel = Some(kernel);
        match hardware.disks.iter_mut().find(|disk| disk.kind == DiskKind::ReadOnly) {
            Some(disk) => disk.image = modules,
            None => {
                _ = hardware.add_disk(Disk::new(modules, DiskKind::ReadOnly), Bus::Virtio).map_err(invalid)?
            }
        }
        Ok(())
    }
}
