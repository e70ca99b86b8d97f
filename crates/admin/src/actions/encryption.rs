//! Encryption at rest: the protection of disk keys, and the conversion of old OSDs.

use super::node::job_on;
use super::prelude::*;
use crate::job;
use cairn_mon_api::keys::{HOLDERS_MIN, KeyCommand, KeyPolicy, Protection};
use cairn_mon_api::{NodeInfo, Work};
use cairn_node::plan::EncryptOsds;
use cairn_store::keys::{RecoveryKey, key_id};
use cairn_types::Level;

/// Longest wait for machines that have just joined to get their monitor and their key.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a cluster whose nodes are all local has no key protection.
pub const NEEDS_MACHINES: &str = "key protection needs a cluster of `cairn node init`, not one of `cairn up`";

outputs! {
    /// The protection of disk keys. A recovery key is shown only when it is new.
    KeyProtection { protection: String, recovery_key: Option<String>, recovery_key_id: Option<String> }
    /// The OSDs that were not encrypted, and the task that converts them.
    Converted {
        osds: Vec<i32>,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
    }
}

impl KeyProtection {
    /// Describes a protection, without its secret.
    pub fn of(protection: Protection) -> Self {
        let name = match protection {
            Protection::Unset | Protection::Off => "off",
            Protection::Machines(_) => "machines",
            Protection::Manual(_) => "manual",
        };
        let recovery_key_id = protection.recovery().as_ref().map(key_id);
        KeyProtection { protection: name.to_owned(), recovery_key: None, recovery_key_id }
    }
}

async fn check_level(admin: &Admin) -> anyhow::Result<()> {
    match admin.mon().osd_map().await?.levels.cluster < Level(3) {
        true => Err(invalid("encryption needs level 3: finish the upgrade first, as `cairn versions` says")),
        false => Ok(()),
    }
}

/// Protect the keys of encrypted OSDs, and print a recovery key
///
/// Until then each disk has its own key, so a thief can read it. Afterwards neither disks nor one whole machine reveal
/// data. Any two machines with a monitor unlock the OSDs unattended, and so does the recovery key.
#[derive(clap::Args)]
pub struct Protect {
    /// Let only the recovery key unlock OSDs: `cairn encryption unlock` is then needed after each start of one
    #[arg(long)]
    manual_unlock: bool,
    /// Replace the recovery key, if it is lost or may be stolen
    #[arg(long)]
    new_recovery_key: bool,
}

impl Protect {
    async fn policy(&self, admin: &Admin) -> anyhow::Result<KeyPolicy> {
        let until = Instant::now() + HOLDERS_TIMEOUT;
        loop {
            let nodes = admin.mon().nodes().await?;
            let policy = nodes.keys.policy;
            let is_ready = policy.holders.len() >= HOLDERS_MIN || policy.protection.recovery().is_some();
            if is_ready || self.manual_unlock || nodes.nodes.len() < HOLDERS_MIN || Instant::now() > until {
                return Ok(policy);
            }
            sleep(Duration::from_millis(300)).await;
        }
    }
}

impl Action for Protect {
    const COMMAND: &str = "encryption protect";
    // The recovery key opens all data.
    const RIGHT: &str = USERS;
    type Output = KeyProtection;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        // Before the level: nobody should finish an upgrade for a command that then refuses.
        if admin.mon().nodes().await?.nodes.values().all(NodeInfo::is_local) {
            return Err(invalid(NEEDS_MACHINES));
        }
        check_level(admin).await?;
        let from = self.policy(admin).await?.protection;
        let (public, new) = match from.recovery().filter(|_| !self.new_recovery_key) {
            Some(public) => (public, None),
            None => {
                let key = RecoveryKey::generate();
                (key.public(), Some(key))
            }
        };
        // A new key alone must not weaken the protection.
        let is_manual = self.manual_unlock || self.new_recovery_key && matches!(from, Protection::Manual(_));
        let to = if is_manual { Protection::Manual(public) } else { Protection::Machines(public) };
        admin.change(KeyCommand::Protect { from, to }.into()).await?;
        let how = match is_manual {
            true => "After each start, an OSD waits for `cairn encryption unlock`.",
            false => "Any two machines with a monitor unlock the OSDs.",
        };
        let (id, recovery_key) = (key_id(&public), new.map(|key| key.text()));
        let key = match &recovery_key {
            Some(text) => format!(
                "This is recovery key {id}:\n\n    {text}\n\nIt is not shown again. Keep it outside the cluster: it opens \
                 every disk, and may be the last way to the data."
            ),
            None => format!("Recovery key {id} stays valid; if it is lost, add --new-recovery-key."),
        };
        done(
            format!("Key protection is on. {how}\n{key}"),
            KeyProtection { recovery_key, ..KeyProtection::of(to) },
        )
    }
}

/// Turn key protection off: each disk gets its key back, so a thief can read it
#[derive(clap::Args)]
pub struct Unprotect {
    /// Confirm it
    #[arg(long)]
    yes: bool,
}

impl Action for Unprotect {
    const COMMAND: &str = "encryption unprotect";
    const RIGHT: &str = USERS;
    type Output = KeyProtection;

    fn check(&self) -> anyhow::Result<()> {
        match self.yes {
            true => Ok(()),
            false => Err(invalid("anybody who gets a disk could then read it: confirm with --yes")),
        }
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        check_level(admin).await?;
        let from = admin.mon().nodes().await?.keys.policy.protection;
        admin.change(KeyCommand::Protect { from, to: Protection::Off }.into()).await?;
        done("Key protection is off.", KeyProtection::of(Protection::Off))
    }
}

/// Encrypt the OSDs that are not encrypted, one by one
///
/// Each is drained, erased, created again on the same disk, and refilled. After Ctrl-C or a power cut, the same command
/// resumes.
#[derive(clap::Args)]
pub struct Convert {
    /// Do not drain an OSD: its data has one replica less until it is refilled. Needed if the data has no other place
    #[arg(long)]
    allow_degraded: bool,
}

impl Action for Convert {
    const COMMAND: &str = "encryption convert";
    const RIGHT: &str = OSDS;
    type Output = Converted;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        check_level(admin).await?;
        let (nodes, map) = (admin.mon().nodes().await?, admin.mon().osd_map().await?);
        let plain = nodes.keys.states(&map).filter(|(_, state)| state.is_none()).map(|(osd, _)| osd);
        let osds: std::collections::BTreeSet<i32> =
            plain.chain(nodes.keys.converting).map(|osd| osd.0).collect();
        let osds = Vec::from_iter(osds);
        if self.allow_degraded && !osds.is_empty() {
            progress::note("The data of each OSD has one replica less until that OSD is refilled.");
        }
        if admin.is_local() {
            job::carry_out(&admin.session, &mut EncryptOsds::new(self.allow_degraded), &admin.command())
                .await?;
        } else if !osds.is_empty() {
            let reports = admin.mon().node_reports().await?;
            let node = reports.iter().min_by_key(|node| node.silent_ms);
            let node =
                node.ok_or_else(|| invalid("the cluster has no machine that could convert its OSDs"))?;
            if let Some(task) = job_on(admin, &node.name, Work::EncryptOsds(self.allow_degraded)).await? {
                return done(format!("Task {task} converts the OSDs."), Converted { osds, task: Some(task) });
            }
        }
        let next = match nodes.keys.policy.protection.recovery() {
            Some(_) => "",
            None => " Their disks have the keys until you run `cairn encryption protect`.",
        };
        done(format!("All OSDs are encrypted.{next}"), Converted { osds, task: None })
    }
}
