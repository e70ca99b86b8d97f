//! Encryption at rest: the protection of disk keys, and the conversion of old OSDs.

use super::node::job_on;
use super::prelude::*;
use crate::job;
use crate::vm::backup_key;
use cairn_machine::adopt::machine_of;
use cairn_mon_api::keys::{
    BASIC_LEVEL, BeginBasic, HOLDERS_MIN, KeyCommand, KeyMap, KeyPolicy, KeyState, Protection,
};
use cairn_mon_api::{NodeInfo, Work};
use cairn_node::authority::cluster_key;
use cairn_node::plan::EncryptOsds;
use cairn_store::keys::{HolderKey, RecoveryKey, key_id};
use cairn_types::{OsdId, OsdMap};

/// Longest wait for machines that have just joined to get their monitor and their key.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest wait for a machine to erase the key on a disk, which may hang.
const ERASE_TIMEOUT: Duration = Duration::from_secs(20);
/// A machine that has not reported for so long gets no such task.
const SILENT_MAX_MS: u64 = 30_000;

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
    pub fn of(policy: &KeyPolicy) -> Self {
        let name = match policy.protection {
            Protection::Machines(_) => "machines",
            Protection::Manual(_) => "manual",
            _ if policy.is_sealed() => "basic",
            _ => "off",
        };
        let recovery_key_id = policy.recovery().as_ref().map(key_id);
        KeyProtection { protection: name.to_owned(), recovery_key: None, recovery_key_id }
    }
}

/// The text that hands a new recovery key to the operator.
pub fn present(key: &RecoveryKey) -> String {
    format!(
        "This is recovery key {}:\n\n    {}\n\nIt is not shown again. Keep it outside the cluster: it opens every disk, and \
         may be the last way to the data.",
        key_id(&key.public()),
        key.text()
    )
}

/// Begins basic protection, or gives it another recovery key.
async fn begin_basic(admin: &Admin, keys: &KeyMap, recovery: [u8; 32]) -> anyhow::Result<()> {
    let is_continued = keys.has_sealed_disk(&admin.mon().osd_map().await?);
    let (from, keys) = (keys.policy.recovery(), vec![cluster_key(&HolderKey::generate())]);
    admin.change(KeyCommand::BeginBasic(BeginBasic { from, recovery, keys, is_continued }).into()).await?;
    Ok(())
}

fn basic_effect(keys: &KeyMap, map: &OsdMap) -> &'static str {
    if keys.states(map).any(|(_, state)| state.is_none()) {
        "Some OSDs are not encrypted, so disks may stay readable until you run `cairn encryption convert`."
    } else {
        "From two machines on, the data disks of one machine do not open by themselves."
    }
}

/// Gives a cluster basic protection, unless somebody has chosen another one or none. Returns its recovery key, and
/// what the operator has gained.
pub(super) async fn protect_by_default(admin: &Admin) -> anyhow::Result<Option<(RecoveryKey, &'static str)>> {
    let (nodes, map) = (admin.mon().nodes().await?, admin.mon().osd_map().await?);
    let has_machines = !nodes.nodes.is_empty() && !nodes.nodes.values().any(NodeInfo::is_local);
    let has_chosen = nodes.keys.policy.protection != Protection::Unset || nodes.keys.has_sealed_disk(&map);
    if !has_machines || has_chosen {
        return Ok(None);
    }
    if admin.require(USERS, None).is_err() {
        progress::note("The disks keep their keys until an admin runs `cairn encryption protect --basic`.");
        return Ok(None);
    }
    let key = RecoveryKey::generate();
    begin_basic(admin, &nodes.keys, key.public()).await.map(|()| Some((key, basic_effect(&nodes.keys, &map))))
}

/// Erases the key of an OSD that was just destroyed, and returns a sentence on the outcome. `keys` and `map` are from before.
pub(super) async fn erase_key(admin: &Admin, osd: OsdId, keys: &KeyMap, map: &OsdMap) -> String {
    let Some(state) = keys.state(map, osd) else { return String::new() };
    let erase = async {
        if let Some(layout) = admin.layout_of_up() {
            return cairn_machine::erase::key(&admin.session, &layout, osd).await;
        }
        let node = machine_of(map, osd).context("its machine is not known")?;
        anyhow::ensure!(map.levels.cluster >= BASIC_LEVEL, "that needs `cairn upgrade finish`");
        let reports = admin.mon().node_reports().await?;
        let is_heard = |it: &cairn_mon_api::NodeStatus| it.name == *node && it.silent_ms < SILENT_MAX_MS;
        anyhow::ensure!(reports.iter().any(is_heard), "{node} does not answer");
        let task =
            crate::task::create(&admin.session, node, Work::EraseKeys(Some(osd)), admin.command()).await?;
        let erased = tokio::time::timeout(ERASE_TIMEOUT, crate::task::wait(&admin.session, task)).await;
        erased.with_context(|| format!("task {task} of {node} has not ended yet"))?.map(drop)
    };
    match (erase.await, state) {
        (Ok(()), _) => " The key on its disk is erased.".to_owned(),
        (Err(why), KeyState::Sealed(_) | KeyState::Locked) => {
            format!(" Its disk does not open by itself, but its key is not erased: {why:#}.")
        }
        (Err(why), _) => format!(" Anybody can read its disk, since its key is not erased: {why:#}."),
    }
}

/// Protect the keys of encrypted OSDs, and print a recovery key
///
/// Afterwards neither any number of disks nor one whole machine reveal data. Any two machines with a monitor unlock the
/// OSDs unattended, and so does the recovery key. It replaces the key of the basic protection that a cluster begins with.
#[derive(clap::Args)]
pub struct Protect {
    /// Let only the recovery key unlock OSDs: `cairn encryption unlock` is then needed after each start of one
    #[arg(long)]
    manual_unlock: bool,
    /// Return to basic protection: any system disk unlocks the OSDs, and so do the data disks of two machines
    #[arg(long, conflicts_with = "manual_unlock")]
    basic: bool,
    /// Replace the recovery key, if it is lost or may be stolen
    #[arg(long)]
    new_recovery_key: bool,
}

impl Protect {
    async fn wait_for_holders(admin: &Admin) -> anyhow::Result<()> {
        let until = Instant::now() + HOLDERS_TIMEOUT;
        loop {
            let nodes = admin.mon().nodes().await?;
            let policy = nodes.keys.policy;
            let is_ready = policy.holders.len() >= HOLDERS_MIN || policy.protection.recovery().is_some();
            if is_ready || nodes.nodes.len() < HOLDERS_MIN || Instant::now() > until {
                return Ok(());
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
        let nodes = admin.mon().nodes().await?;
        if nodes.nodes.values().all(NodeInfo::is_local) {
            return Err(invalid(NEEDS_MACHINES));
        }
        let (policy, from) = (&nodes.keys.policy, nodes.keys.policy.protection);
        // A new key alone does not change the kind of protection.
        let keeps_kind = self.new_recovery_key && !self.basic && !self.manual_unlock;
        let is_basic = self.basic || keeps_kind && policy.basic.is_some();
        let is_manual = self.manual_unlock || keeps_kind && matches!(from, Protection::Manual(_));
        // A stronger protection depends on the key, and that of `node init` may never have been saved.
        let former = if is_basic { policy.recovery() } else { from.recovery() };
        let (public, new) = match former.filter(|_| !self.new_recovery_key) {
            Some(public) => (public, None),
            None => {
                let key = RecoveryKey::generate();
                (key.public(), Some(key))
            }
        };
        let mut missed = Vec::new();
        if new.is_some() {
            missed = backup_key::add_recovery_key(admin, policy.recovery(), public).await?;
        }
        let has_former_key =
            policy.recovery().is_some() || nodes.keys.has_sealed_disk(&admin.mon().osd_map().await?);
        let how = if is_basic {
            let map = admin.mon().osd_map().await?;
            if map.levels.cluster < BASIC_LEVEL {
                return Err(invalid("basic protection needs level 4: run `cairn upgrade finish` first"));
            }
            begin_basic(admin, &nodes.keys, public).await?;
            basic_effect(&nodes.keys, &map)
        } else if is_manual {
            admin.change(KeyCommand::Protect { from, to: Protection::Manual(public) }.into()).await?;
            "Key protection is on. After each start, an OSD waits for `cairn encryption unlock`."
        } else {
            Protect::wait_for_holders(admin).await?;
            admin.change(KeyCommand::Protect { from, to: Protection::Machines(public) }.into()).await?;
            "Key protection is on. Any two machines with a monitor unlock the OSDs."
        };
        let mut of_key = match &new {
            Some(key) => present(key),
            None => format!(
                "Recovery key {} stays valid; if it is lost, add --new-recovery-key.",
                key_id(&public)
            ),
        };
        if new.is_some() && has_former_key {
            of_key += "\nKeep the former recovery keys until `cairn encryption status` shows no OSD as outdated or locked.";
        }
        for target in missed {
            of_key += &format!("\nBackup target {target} needs a former key until its next backup.");
        }
        // No further call may fail before the key is shown.
        let protection = match (is_basic, is_manual) {
            (true, _) if !policy.is_sealed() && nodes.nodes.len() < 2 => "off",
            (true, _) => "basic",
            (false, true) => "manual",
            (false, false) => "machines",
        };
        let (recovery_key, recovery_key_id) = (new.map(|key| key.text()), Some(key_id(&public)));
        done(
            format!("{how}\n{of_key}"),
            KeyProtection { protection: protection.to_owned(), recovery_key, recovery_key_id },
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
        if self.yes {
            Ok(())
        } else {
            Err(invalid("anybody who gets a disk could then read it: confirm with --yes"))
        }
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let from = admin.mon().nodes().await?.keys.policy.protection;
        admin.change(KeyCommand::Protect { from, to: Protection::Off }.into()).await?;
        done("Key protection is off.", KeyProtection::of(&KeyPolicy::default()))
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
        let next = if nodes.keys.policy.is_sealed() {
            ""
        } else {
            " `cairn encryption status` shows whether their disks have the keys."
        };
        done(format!("All OSDs are encrypted.{next}"), Converted { osds, task: None })
    }
}
