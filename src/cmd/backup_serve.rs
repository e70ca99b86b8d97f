//! `cairn backup serve`: one disk of a backup as a read-only NBD export.

use super::{Context, print_line};
use anyhow::Context as _;
use cairn_admin::stopping::asked_to;
use cairn_admin::vm::disks::Name;
use cairn_admin::vm::targets::{Place, Selection};
use cairn_backup::BackupId;
use cairn_gateway::FileDevice;
use cairn_gateway::nbd::{Export, Listener, Server};
use cairn_mon_api::hardware::DiskKind;
use cairn_types::ShellWord;
use std::path::PathBuf;
use std::sync::Arc;

/// Export a disk of a backup read-only by NBD, to fetch single files
///
/// The disk is first unpacked to a temporary file, which needs as much space as the disk has data. With --path it needs
/// no cluster. Ctrl-C ends the export.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the VM, image or group, as `cairn backup ls` shows it
    name: Name,
    /// The Unix socket to listen at
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// The backup [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<BackupId>,
    /// The disk, such as disk1, or an image of the group [default: the first]
    #[arg(long)]
    disk: Option<String>,
    /// Directory for the temporary file
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    temp_dir: PathBuf,
    #[command(flatten)]
    place: Place,
}

pub async fn run(
    context: &Context,
    Args { name, socket, backup, disk, temp_dir, place }: &Args,
) -> anyhow::Result<()> {
    let (target, selection) = match place.directory()? {
        Some(target) => (target, Selection { name: Some(name.clone()), uuid: None, id: *backup }),
        None => {
            let admin = context.admin(None).await?;
            (place.open(&admin).await?, Selection::of(&admin, name, *backup).await?)
        }
    };
    let (folder, backup) = selection.newest(&target, name)?;
    let (manifest, id) = (backup.described()?, backup.id);
    let (names, images): (Vec<_>, Vec<_>) = match &manifest.vm {
        Some(vm) => {
            let disks = vm.hardware.disk_slots().filter(|(_, it)| it.kind == DiskKind::Disk);
            disks.map(|(slot, it)| (format!("disk{slot}"), &it.image)).unzip()
        }
        None => manifest.images.iter().map(|it| (it.image.name.clone(), &it.image)).unzip(),
    };
    let at = names.iter().position(|it| disk.as_ref().is_none_or(|wanted| wanted == it));
    let found =
        at.and_then(|at| Some((&names[at], manifest.images.iter().find(|it| it.image == *images[at])?)));
    let (disk, saved) =
        found.with_context(|| format!("backup {id} has no such disk, only {}", names.join(", ")))?;

    let listener = Listener::unix(socket)?;
    let failed = || format!("cannot unpack {disk} of backup {id} in {} (--temp-dir)", temp_dir.display());
    let (file, progress) =
        (tempfile::tempfile_in(temp_dir).with_context(failed)?, cairn_admin::progress::spinner());
    progress.set_message(format!("unpacking {disk}"));
    folder.reader()?.unpack(saved, &file).await.with_context(failed)?;
    progress.finish_and_clear();

    let (description, stop) = (format!("{disk} of backup {id} of {}", name.in_words()), asked_to()?);
    let text = format!(
        "Serving {description} until Ctrl-C. `nbd-client -readonly -unix {} /dev/nbd0` attaches it.",
        ShellWord(&socket.to_string_lossy())
    );
    let server = Server::new(vec![Export {
        name: disk.clone(),
        description,
        device: Arc::new(FileDevice::new(file)?),
    }])?;
    let output =
        serde_json::json!({"socket": socket.to_string_lossy(), "export": disk, "backup": id.to_string()});
    print_line(context.format, &text, &output)?;
    server.run(listener, stop).await;
    Ok(())
}
