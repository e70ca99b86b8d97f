//! The directories that take backups.

use super::prelude::*;
use crate::vm::{backup_key, nfs, targets};
use cairn_backup::{Key, Target};
use cairn_mon_api::notices::Secret;
use cairn_mon_api::vm_schedules::{BackupTarget, NfsExport, VmScheduleCommand, parse_target_name};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The API reaches only directories that the machine's owner has made here.
const MOUNTS: &str = "/mnt/cairn";

outputs! {
    /// A directory for backups. Its key is shown only if the cluster has just drawn it.
    AddedTarget {
        name: String,
        path: String,
        key: Option<String>,
    }
}

/// Add a backup target: an NFS export, or a directory
///
/// Each machine mounts an NFS export when it needs it. Mount anything else first, at the same path on all machines. It gets a
/// marker file, so that no backup is ever written to an empty mount point. Backups that it has stay. In a cluster with key
/// protection, a new directory is encrypted.
#[derive(clap::Args)]
pub struct Add {
    /// A name for it, such as nas
    #[arg(value_parser = parse_target_name)]
    name: String,
    /// The directory [default: the one that it has, or /mnt/cairn/NAME]
    #[arg(long, value_name = "DIR")]
    path: Option<PathBuf>,
    /// NFS export to mount at /mnt/cairn/NAME, such as nas:/volume1/backups
    #[arg(long, value_name = "SERVER:/PATH", conflicts_with = "path")]
    nfs: Option<String>,
    /// NFS version [default: the newest that the server has]
    #[arg(long, value_name = "VERSION", value_parser = NfsExport::VERSIONS, requires = "nfs")]
    nfs_version: Option<String>,
    /// Encrypt its backups with the key in this file; for backups that exist, their cluster's recovery key may do
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Make a new key, and save it to --key-file, which must not exist
    #[arg(long, requires = "key_file")]
    new_key: bool,
    /// Store the backups in the clear, although the cluster protects its disks
    #[arg(long, conflicts_with = "key_file")]
    no_encryption: bool,
    /// Give a target that exists another directory or export; its backups are no longer listed
    #[arg(long)]
    replace: bool,
}

fn save(key: &Key, path: &Path) -> std::io::Result<()> {
    let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{}", key.reveal())?;
    file.sync_all()
}

impl Add {
    /// The key that the options give, or that the target has.
    fn key(&self, target: &Target, known: Option<&BackupTarget>) -> anyhow::Result<Option<Key>> {
        Ok(match &self.key_file {
            Some(file) if self.new_key && file.exists() => {
                bail!("{} exists, and backups may need it: leave out --new-key to use it", file.display())
            }
            Some(_) if self.new_key => Some(Key::generate()?),
            Some(file) if !file.exists() => {
                bail!("there is no file {}: --new-key would make a key", file.display())
            }
            Some(file) => Some(backup_key::read(file, target)?),
            None if self.no_encryption => None,
            None => known.and_then(targets::key_of),
        })
    }
}

impl Action for Add {
    const COMMAND: &str = "backup target add";
    const RIGHT: &str = SETTINGS;
    const IS_LONG: bool = true;
    type Output = AddedTarget;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let known = targets::all(admin.mon()).await?.get(name).cloned();
        let path = self
            .path
            .clone()
            .or(known.as_ref().filter(|_| self.nfs.is_none()).map(|it| PathBuf::from(&it.path)));
        let path = std::path::absolute(path.unwrap_or_else(|| Path::new(MOUNTS).join(name)))?;
        let path = path.into_os_string().into_string().map_err(|_| invalid("invalid path: must be UTF-8"))?;
        let nfs = self.nfs.clone().map(|source| NfsExport { source, version: self.nfs_version.clone() });
        let nfs = nfs.or(known.as_ref().filter(|_| self.path.is_none()).and_then(|it| it.nfs.clone()));
        let source = |nfs: &Option<NfsExport>| nfs.as_ref().map(|export| export.source.clone());
        // A directory that was moved still has the target's marker, and its backups.
        let is_moved = |known: &BackupTarget| {
            Target::open(path.as_ref()).and_then(|it| it.marked(known.id, targets::key_of(known))).is_ok()
        };
        if let Some(known) = known.as_ref().filter(|_| !self.replace)
            && ((Path::new(&known.path) != Path::new(&path) && !is_moved(known))
                || source(&known.nfs) != source(&nfs))
        {
            bail!(
                "there is a backup target '{name}' already, at {}: use another name, or move it with --replace",
                source(&known.nfs).unwrap_or_else(|| known.path.clone())
            );
        }
        if let Some(export) = &nfs {
            if !export.is_valid() {
                return Err(invalid("invalid --nfs: must be SERVER:/PATH, such as nas:/volume1/backups"));
            }
            nfs::mount(export, &path)?;
        }
        let target = Target::open(path.as_ref())?;
        let mut key = self.key(&target, known.as_ref())?;
        let nodes = admin.mon().nodes().await?;
        let policy = &nodes.keys.policy;
        // Basic protection begins some seconds after the second machine has joined.
        let is_protected = policy.is_sealed() || nodes.nodes.len() > 1;
        let mut drawn = None;
        if let Some(recovery) = policy.recovery().filter(|_| is_protected && !self.no_encryption)
            && key.is_none()
            && target.is_new()?
        {
            let new = key.insert(Key::generate()?);
            backup_key::seal(&target, new, &[recovery])?;
            drawn = Some(new.reveal());
        }
        let target = target.with_key(key.clone())?;
        let mut remark =
            key.as_ref().map(|key| format!(" It is encrypted with key {}.", key.id())).unwrap_or_default();
        if let Some((file, key)) = self.key_file.as_ref().zip(key.as_ref()).filter(|_| self.new_key) {
            save(key, file).with_context(|| format!("cannot create {}", file.display()))?;
            remark += &format!(
                " Keep {} outside this cluster: a new cluster cannot restore without it.",
                file.display()
            );
        }
        let (id, key) = (target.mark(cairn_net::random_u64())?, key.map(|key| Secret(key.reveal())));
        admin
            .change(
                VmScheduleCommand::SetTarget(
                    name.clone(),
                    BackupTarget { path: path.clone(), id, key, nfs: nfs.clone() },
                )
                .into(),
            )
            .await?;
        let device = |path: &str| std::fs::metadata(path).ok().map(|found| found.dev());
        let advice = match device(&path) == device("/") {
            _ if nfs.is_some() => {
                "Each machine mounts it when needed, so all need the package nfs-common and access to the export."
            }
            true => {
                "It is on this machine's root file system: if a NAS belongs there, mount it and repeat this."
            }
            false => "Schedules and the web UI need it at this path on every machine.",
        };
        let shown = drawn.iter().map(|key| {
            format!("\nA new cluster restores only with this cluster's recovery key, or with this backup key:\n\n    {key}")
        });
        done(
            format!("Backup target {name} is {path}.{remark} {advice}{}", shown.collect::<String>()),
            AddedTarget { name: name.clone(), path, key: drawn },
        )
    }
}

/// Remove a backup target; its files are kept
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the target
    #[arg(value_parser = parse_target_name)]
    name: String,
    /// Remove it although the cluster then forgets the key of its backups
    #[arg(long)]
    force: bool,
}

impl Action for Remove {
    const COMMAND: &str = "backup target rm";
    const RIGHT: &str = SETTINGS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let known = targets::all(admin.mon()).await?.get(name).cloned();
        if known.as_ref().is_some_and(|it| it.key.is_some()) && !self.force {
            bail!(
                "the cluster would forget the key of {name}: make sure that you have it, or the recovery key if cairn has drawn it, and add --force"
            );
        }
        admin.change(VmScheduleCommand::RemoveTarget(name.clone()).into()).await?;
        if let Some(Err(error)) = known.filter(|it| it.nfs.is_some()).map(|it| nfs::remove(&it.path)) {
            progress::note(&format!("its export is still mounted: {error}"));
        }
        let text = format!(
            "Backup target {name} is removed. Its files stay, and so does the snapshot of each VM's last backup."
        );
        done(text, Removed { removed: name.clone() })
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::ALL;
    use serde_json::json;

    #[test]
    fn no_request_of_the_api_names_a_path() {
        let actions: Vec<_> = ALL.iter().filter(|action| action.command.starts_with("backup ")).collect();
        assert_eq!(actions.len(), 9);
        for action in actions {
            let mut valid = if action.command.contains(" job ") { json!({}) } else { json!({"name": "web"}) };
            if action.command == "backup rm" {
                valid["backup"] = "2026-12-24T05-00-00Z".into();
            }
            assert!((action.parse)(&valid).is_ok(), "{}", action.command);
            for field in ["path", "key", "name", "target", "backup", "as"] {
                for path in ["/srv", "..", "a/../b", "--path=/srv"] {
                    let mut request = valid.clone();
                    request[field] = path.into();
                    assert!((action.parse)(&request).is_err(), "{}: {request}", action.command);
                }
            }
        }
    }
}
