//! `cairn image snap`: manages the snapshots of an image.

use super::name::{ImageAt, ImageName, SnapName};
use crate::cmd::daemon::stopping::unless_asked_to;
use crate::cmd::output::columns;
use crate::cmd::pool_client::{OPERATION_TIMEOUT, client, pool};
use crate::cmd::progress::bar;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::text::{age, bytes};
use crate::cmd::{Context, Format, print, print_json, print_line};
use anyhow::bail;
use cairn_api::document::images;
use cairn_client::Pool;
use cairn_client::image::{self, Image, LockPolicy, OpenMode, PROTECTED, Snapshot};
use serde_json::json;

/// Subcommands of `cairn image snap`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a snapshot of an image, also while a VM uses it
    ///
    /// The VM goes on. The snapshot has what its disk would have after a power cut now. Snapshots of several images
    /// show the same moment.
    Create(Create),
    /// List the snapshots of an image, oldest first
    Ls(Ls),
    /// Remove a snapshot, or all that an image has
    ///
    /// Their space is freed in the background.
    Rm(Rm),
    /// Make an image what it was at a snapshot
    ///
    /// The image must not be in use. What was written since is lost. The snapshot stays.
    Rollback(One),
    /// Prevent the removal of a snapshot
    Protect(One),
    /// Allow the removal of a snapshot
    Unprotect(One),
    /// Rename a snapshot
    Rename(Rename),
}

/// The snapshots to create.
#[derive(clap::Args)]
pub struct Create {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT", required = true)]
    names: Vec<SnapName>,
}

/// One snapshot.
#[derive(clap::Args)]
pub struct One {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: SnapName,
}

/// The image whose snapshots are listed.
#[derive(clap::Args)]
pub struct Ls {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

/// The snapshots to remove.
#[derive(clap::Args)]
pub struct Rm {
    /// Image and name of the snapshot, such as vms/disk1@monday; with --all only the image
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: ImageAt,
    /// Remove all snapshots of the image
    #[arg(long)]
    all: bool,
}

/// The old and the new name of a snapshot.
#[derive(clap::Args)]
pub struct Rename {
    /// Image and name of the snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    name: SnapName,
    /// New name of the snapshot, such as friday
    to: String,
}

/// Runs a subcommand of `cairn image snap`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Create(args) => create(context, &args.names),
        Command::Ls(args) => ls(context, &args.name),
        Command::Rm(args) => rm(context, &args),
        Command::Rollback(args) => rollback(context, &args.name),
        Command::Protect(args) => protect(context, &args.name, true),
        Command::Unprotect(args) => protect(context, &args.name, false),
        Command::Rename(args) => rename(context, &args),
    }
}

/// Opens an image for work that the client of a running VM may have to do.
pub async fn shared(context: &Context, name: &ImageName) -> anyhow::Result<Image<Pool>> {
    let pool = pool(context, &name.pool).await?;
    Ok(Image::open(&pool, &name.image, OpenMode::ReadWrite(LockPolicy::HandOver)).await?)
}

fn told(context: &Context, line: &str, name: &SnapName) -> anyhow::Result<()> {
    let SnapName { image, snap } = name;
    print_line(context.format, line, &json!({"pool": image.pool, "name": image.image, "snapshot": snap}))
}

fn create(context: &Context, names: &[SnapName]) -> anyhow::Result<()> {
    for (at, name) in names.iter().enumerate() {
        if names[..at].iter().any(|other| other.image == name.image) {
            bail!("image {} is named twice; it can have one snapshot of the same moment", name.image);
        }
    }
    block_on(async {
        let client = client(context).await?;
        let mut images = Vec::new();
        let created = async {
            for SnapName { image, snap } in names {
                let pool = client.pool(&image.pool).await?.with_timeout(OPERATION_TIMEOUT);
                let mode = OpenMode::ReadWrite(LockPolicy::HandOver);
                images.push((Image::open(&pool, &image.image, mode).await?, snap.clone()));
            }
            anyhow::Ok(image::create_snapshots(&images).await?)
        };
        let created = created.await;
        for (image, _) in &images {
            image.close().await?;
        }
        created
    })?;
    if let [name] = names {
        return told(context, &format!("Created snapshot {name}."), name);
    }
    let list: Vec<String> = names.iter().map(ToString::to_string).collect();
    let line = format!("Created snapshots {}, which show the same moment.", list.join(", "));
    print_line(context.format, &line, &json!({"snapshots": list}))
}

fn ls(context: &Context, name: &ImageName) -> anyhow::Result<()> {
    let snaps =
        block_on(async { Ok(image::snapshots(&pool(context, &name.pool).await?, &name.image).await?) })?;
    match context.format {
        Format::Json => print_json(&snaps.into_iter().map(images::Snapshot::from).collect::<Vec<_>>()),
        Format::Text => print(&columns(
            ["NAME", ">SIZE", ">AGE", ">CLONES", "PROTECTED"],
            snaps.into_iter().map(|snap| {
                let protected = if snap.protection == PROTECTED { "yes" } else { "" };
                let since = age(now_ms().saturating_sub(snap.created.0));
                [snap.name, bytes(snap.size), since, snap.children.to_string(), protected.to_owned()]
            }),
        )),
    }
}

fn rm(context: &Context, args: &Rm) -> anyhow::Result<()> {
    let name = &args.name.image;
    let removed = block_on(async {
        let snaps = match (&args.name.snap, args.all) {
            (Some(snap), false) => vec![snap.clone()],
            (None, true) => {
                let all = image::snapshots(&pool(context, &name.pool).await?, &name.image).await?;
                all.into_iter().filter(Snapshot::is_users).map(|snap| snap.name).collect()
            }
            (Some(_), true) => bail!("--all removes all snapshots; name only the image, such as {name}"),
            (None, false) => bail!("name a snapshot, such as {name}@monday, or use --all"),
        };
        let image = shared(context, name).await?;
        let removed = async {
            for (done, snap) in snaps.iter().enumerate() {
                match image.remove_snapshot(snap).await {
                    Ok(()) => {}
                    Err(error) if done == 0 => return Err(error.into()),
                    Err(error) => bail!("removed {done} of {} snapshots, oldest first; {error}", snaps.len()),
                }
            }
            Ok(snaps)
        };
        let removed = removed.await;
        image.close().await?;
        removed
    })?;
    let line = match (&args.name.snap, removed.len()) {
        (Some(snap), _) => format!("Removed snapshot {name}@{snap}."),
        (None, 1) => format!("Removed 1 snapshot of {name}."),
        (None, count) => format!("Removed {count} snapshots of {name}."),
    };
    print_line(context.format, &line, &json!({"pool": name.pool, "name": name.image, "removed": removed}))
}

fn rollback(context: &Context, name: &SnapName) -> anyhow::Result<()> {
    let SnapName { image, snap } = name;
    let progress = bar("rolling back", "objects");
    let done = block_on(unless_asked_to(async {
        let pool = pool(context, &image.pool).await?;
        Ok(image::rollback(&pool, &image.image, snap, |done, all| {
            progress.set_length(all);
            progress.set_position(done);
        })
        .await?)
    }));
    progress.finish_and_clear();
    done?;
    told(context, &format!("Image {image} is as it was at snapshot {snap}."), name)
}

fn protect(context: &Context, name: &SnapName, is_protected: bool) -> anyhow::Result<()> {
    let SnapName { image, snap } = name;
    block_on(async {
        let pool = pool(context, &image.pool).await?;
        Ok(image::protect_snapshot(&pool, &image.image, snap, is_protected).await?)
    })?;
    let line = match is_protected {
        true => format!("Snapshot {name} cannot be removed now."),
        false => format!("Snapshot {name} is not protected any more."),
    };
    told(context, &line, name)
}

fn rename(context: &Context, args: &Rename) -> anyhow::Result<()> {
    let SnapName { image, snap } = &args.name;
    block_on(async {
        let pool = pool(context, &image.pool).await?;
        Ok(image::rename_snapshot(&pool, &image.image, snap, &args.to).await?)
    })?;
    let new = SnapName { image: image.clone(), snap: args.to.clone() };
    told(context, &format!("Renamed snapshot {} to {}.", args.name, args.to), &new)
}
