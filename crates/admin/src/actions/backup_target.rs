//! The directories that take backups.

use super::prelude::*;
use crate::dependants::schedules;
use cairn_backup::Target;
use cairn_mon_api::Query;
use cairn_mon_api::vm_schedules::{BackupTarget, VmScheduleCommand, parse_target_name};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The API reaches only directories that the machine's owner has made here.
const MOUNTS: &str = "/mnt/cairn";

outputs! {
    /// A directory for backups.
    AddedTarget { name: String, path: String }
}

/// Add a backup target: a directory, such as a mounted NAS
///
/// Mount it first, at the same path on all machines. It gets a marker file, so that no backup is ever written to an empty
/// mount point. Backups that it has stay.
#[derive(clap::Args)]
pub struct Add {
    /// A name for it, such as nas
    #[arg(value_parser = parse_target_name)]
    name: String,
    /// The directory [default: the one that it has, or /mnt/cairn/NAME]
    #[arg(long, value_name = "DIR")]
    path: Option<PathBuf>,
}

impl Action for Add {
    const COMMAND: &str = "backup target add";
    const RIGHT: &str = SETTINGS;
    const IS_LONG: bool = true;
    type Output = AddedTarget;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        crate::vm::require_level(admin).await?;
        let known = schedules(admin.mon(), Query::Schedules)
            .await?
            .targets
            .get(name)
            .map(|it| PathBuf::from(&it.path));
        let path =
            std::path::absolute(self.path.clone().or(known).unwrap_or_else(|| Path::new(MOUNTS).join(name)))?;
        let path = path.into_os_string().into_string().map_err(|_| invalid("invalid path: must be UTF-8"))?;
        let id = Target::open(path.as_ref())?.mark(cairn_net::random_u64())?;
        admin
            .change(
                VmScheduleCommand::SetTarget(name.clone(), BackupTarget { path: path.clone(), id }).into(),
            )
            .await?;
        let device = |path: &str| std::fs::metadata(path).ok().map(|found| found.dev());
        let advice = match device(&path) == device("/") {
            true => {
                "It is on this machine's root file system: if a NAS belongs there, mount it and repeat this."
            }
            false => "Schedules and the web UI need it at this path on every machine.",
        };
        done(format!("Backup target {name} is {path}. {advice}"), AddedTarget { name: name.clone(), path })
    }
}

/// Remove a backup target; its files are kept
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the target
    #[arg(value_parser = parse_target_name)]
    name: String,
}

impl Action for Remove {
    const COMMAND: &str = "backup target rm";
    const RIGHT: &str = SETTINGS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        admin.change(VmScheduleCommand::RemoveTarget(name.clone()).into()).await?;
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
        assert_eq!(actions.len(), 6);
        for action in actions {
            let mut valid = json!({"name": "web"});
            if action.command == "backup rm" {
                valid["backup"] = "2026-12-24T05-00-00Z".into();
            }
            assert!((action.parse)(&valid).is_ok(), "{}", action.command);
            for field in ["path", "name", "target", "backup", "as"] {
                for path in ["/srv", "..", "a/../b", "--path=/srv"] {
                    let mut request = valid.clone();
                    request[field] = path.into();
                    assert!((action.parse)(&request).is_err(), "{}: {request}", action.command);
                }
            }
        }
    }
}
