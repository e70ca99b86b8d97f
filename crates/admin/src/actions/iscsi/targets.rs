//! Targets, their LUNs, and the initiators that may use them.

use super::lines::{System, claim, lines};
use super::{change, spare_sessions};
use crate::actions::prelude::*;
use crate::actions::target::Target as Image;
use crate::call::Content;
use crate::dependants::Operation;
use crate::name::ImageName;
use aws_lc_rs::digest::{SHA256, digest};
use cairn_client::image;
use cairn_mon_api::iscsi::{
    Edit, IscsiCommand, IscsiMap, IscsiStatus, Lun, Secrets, Target, check_iqn, check_name,
};
use cairn_mon_api::notices::Secret;
use cairn_types::{Fsid, HostName};
use data_encoding::{BASE64URL, HEXLOWER};

outputs! {
    /// A target, and how some of its initiators log in.
    IscsiAccess { name: String, iqn: String, portals: Vec<String>, #[schema(inline)] initiators: Vec<IscsiLogin> }
    /// The CHAP secrets of an initiator, and the commands that it has to run.
    IscsiLogin { name: String, user: String, secret: String, target_secret: String, instructions: String }
    /// The CHAP secrets that these initiators now share.
    IscsiSecrets { initiators: Vec<String>, user: String, secret: String, target_secret: String }
    /// A target and its new owner.
    IscsiOwner { name: String, owner: String }
}

const CHAP_USER: &str = "cairn";

fn parse_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

/// Also takes the whole line of `/etc/iscsi/initiatorname.iscsi`.
fn parse_iqn(text: &str) -> Result<String, String> {
    let name = text.trim().trim_start_matches("InitiatorName=").to_lowercase();
    check_iqn(&name).map(|()| name)
}

/// The 96 bits that RFC 7143 asks for, in the 16 characters that Windows takes.
fn random_secrets() -> Secrets {
    let secret = || Secret(BASE64URL.encode(&cairn_net::random_bytes::<12>()));
    Secrets { initiator: secret(), target: secret() }
}

/// NAA format 6, with a locally administered company id.
fn identifier(fsid: Fsid, image: &Image<'_>) -> [u8; 16] {
    let hash = digest(&SHA256, format!("{fsid}/{}/{}", image.pool.id().0, image.id).as_bytes());
    let mut identifier = *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    identifier[..3].copy_from_slice(&[0x60, 0x2c, 0xa1]);
    identifier
}

async fn edit(
    admin: &Admin,
    images: &[ImageName],
    physical_4k: bool,
    initiators: &[String],
) -> anyhow::Result<Edit> {
    let (fsid, mut add) = (admin.mon().osd_map().await?.fsid, Vec::new());
    for (at, name) in images.iter().enumerate() {
        if images[..at].contains(name) {
            return Err(invalid(format!("{name} is given twice: an image is one LUN")));
        }
        if name.image.contains('@') {
            return Err(invalid(format!(
                "a snapshot cannot be a LUN; make an image of it with `cairn image clone {name} POOL/NAME`"
            )));
        }
        if name.pool.contains('/') {
            return Err(invalid(format!(
                "{name} is in a namespace, and cannot be a LUN; copy it to the pool itself"
            )));
        }
        let found = Image::find(admin, name).await?;
        image::info(&found.pool, &name.image).await?;
        found.guard(Operation::Attach, "serve").check().await?;
        let binding = cairn_net::random_bytes();
        add.push(Lun {
            image: found.reference(),
            identifier: identifier(fsid, &found),
            binding,
            physical_4k,
        });
    }
    let allow = initiators.iter().map(|name| (name.clone(), random_secrets())).collect();
    Ok(Edit { add, allow, ..Edit::default() })
}

fn find<'a>(map: &'a IscsiMap, name: &str) -> anyhow::Result<&'a Target> {
    let none = || missing(format!("there is no iSCSI target '{name}'; `cairn iscsi ls` lists them"));
    map.targets.get(name).ok_or_else(none)
}

/// Whether the owner has opened the LUNs that it can, and closed the others.
fn is_served(status: &IscsiStatus, name: &str) -> bool {
    let luns = status.map.targets.get(name).map(|target| Vec::from_iter(target.luns.keys()));
    status.served(name).is_some_and(|served| {
        let mut known = Vec::from_iter(served.luns.iter().chain(served.faults.keys()));
        known.sort();
        served.is_ready && Some(known) == luns
    })
}

/// Changes a target, and says if it is not served then.
async fn change_target(admin: &Admin, name: &str, command: IscsiCommand) -> anyhow::Result<()> {
    let status =
        change(admin, command, |status| status.beacons.is_empty() || is_served(status, name)).await?;
    if status.map.portals.is_empty() {
        progress::note("no machine serves iSCSI yet: run `cairn iscsi enable MACHINE=ADDRESS`");
    } else if !is_served(&status, name) {
        progress::note(&format!("target {name} is not served yet; `cairn health` will say why"));
    }
    for (lun, fault) in status.served(name).into_iter().flat_map(|served| &served.faults) {
        progress::note(&format!("LUN {lun} cannot be opened: {fault}"));
    }
    Ok(())
}

/// The result for these initiators, after a first sentence.
async fn access(
    admin: &Admin,
    name: &str,
    (initiators, system): (&[String], Option<System>),
    sentence: String,
) -> anyhow::Result<Done<IscsiAccess>> {
    let map = admin.mon().iscsi_to_serve(0).await?.unwrap_or_default();
    let (target, portals) = (find(&map, name)?, Vec::from_iter(map.portals.values().flatten().copied()));
    let (mut texts, mut logins) = (Vec::from_iter(Some(sentence).filter(|it| !it.is_empty())), Vec::new());
    for initiator in initiators {
        let secrets = map.initiators.get(initiator).filter(|_| target.initiators.contains(initiator));
        let step = format!("`cairn iscsi set {name} --allow {initiator}` does");
        let secrets =
            secrets.ok_or_else(|| missing(format!("target {name} does not allow {initiator}; {step}")))?;
        let instructions = if portals.is_empty() {
            format!(
                "After `cairn iscsi enable`, `cairn iscsi connect {name}` prints the commands for {initiator}."
            )
        } else {
            lines(initiator, system, (name, target), &portals, (CHAP_USER, secrets))
        };
        texts.push(instructions.clone());
        let (secret, target_secret) = (secrets.initiator.0.clone(), secrets.target.0.clone());
        logins.push(IscsiLogin {
            name: initiator.clone(),
            user: CHAP_USER.into(),
            secret,
            target_secret,
            instructions,
        });
    }
    if target.initiators.is_empty() {
        texts.push(format!("No initiator may use it yet: run `cairn iscsi set {name} --allow IQN`."));
    }
    let portals = portals.iter().map(ToString::to_string).collect();
    done(
        texts.join("\n\n"),
        IscsiAccess { name: name.to_owned(), iqn: target.iqn.clone(), portals, initiators: logins },
    )
}

/// Create a target with images as its LUNs, and print the commands for its initiators
#[derive(clap::Args)]
pub struct Create {
    /// Name of the target
    #[arg(value_parser = parse_name)]
    name: String,
    /// An image, such as vms/datastore1; may be repeated
    #[arg(long, value_name = "POOL/NAME")]
    lun: Vec<ImageName>,
    /// These LUNs announce physical blocks of 4 KiB (512e), so that initiators align their I/O
    #[arg(long, requires = "lun")]
    physical_4k: bool,
    /// The name of an initiator that may use the target; may be repeated
    #[arg(long, value_name = "IQN", value_parser = parse_iqn)]
    allow: Vec<String>,
}

impl Action for Create {
    const COMMAND: &str = "iscsi create";
    const RIGHT: &str = POOLS;
    type Output = IscsiAccess;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, fsid) = (&self.name, admin.mon().osd_map().await?.fsid);
        if admin.mon().iscsi().await?.map.targets.contains_key(name) {
            let why = format!("iSCSI target {name} exists; change it with `cairn iscsi set {name}`");
            return Err(crate::error::exists(why));
        }
        // Nobody can register a domain below `internal`.
        let iqn = format!("iqn.2027-01.internal.cairn:{}:{name}", HEXLOWER.encode(&fsid.0[..4]));
        let (sentence, edit) = (
            format!("Target {name} is {iqn}."),
            edit(admin, &self.lun, self.physical_4k, &self.allow).await?,
        );
        change_target(admin, name, IscsiCommand::Create { name: name.clone(), iqn, edit }).await?;
        access(admin, name, (&self.allow, None), sentence).await
    }
}

/// Add or remove LUNs and initiators of a target
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub struct Set {
    /// Name of the target
    #[arg(value_parser = parse_name)]
    name: String,
    /// Add an image as the lowest free LUN; may be repeated
    #[arg(long, value_name = "POOL/NAME", group = "change")]
    lun: Vec<ImageName>,
    /// These LUNs announce physical blocks of 4 KiB (512e), so that initiators align their I/O
    #[arg(long, requires = "lun")]
    physical_4k: bool,
    /// Remove the LUN with this number, and its reservations; its image stays; may be repeated
    #[arg(long, value_name = "NUMBER", group = "change")]
    remove_lun: Vec<u8>,
    /// Let this initiator use the target; may be repeated
    #[arg(long, value_name = "IQN", value_parser = parse_iqn, group = "change")]
    allow: Vec<String>,
    /// End the sessions of this initiator, and refuse its logins; its secret goes with its last target; may be repeated
    #[arg(long, value_name = "IQN", value_parser = parse_iqn, group = "change")]
    deny: Vec<String>,
    /// Remove and deny also while initiators are logged in
    #[arg(long)]
    force: bool,
}

impl Action for Set {
    const COMMAND: &str = "iscsi set";
    const RIGHT: &str = POOLS;
    type Output = IscsiAccess;

    fn check(&self) -> anyhow::Result<()> {
        let both = self.allow.iter().find(|name| self.deny.contains(name));
        both.map_or(Ok(()), |name| Err(invalid(format!("{name} cannot be both allowed and denied"))))
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, before) = (&self.name, admin.mon().iscsi().await?);
        let luns = &find(&before.map, name)?.luns;
        if !self.force {
            spare_sessions(&before, name, "remove a LUN", |_| {
                self.remove_lun.iter().any(|it| luns.contains_key(it))
            })?;
            spare_sessions(&before, name, "deny an initiator", |initiator| self.deny.contains(initiator))?;
        }
        let (remove, deny) = (self.remove_lun.clone(), self.deny.clone());
        let edit = Edit { remove, deny, ..edit(admin, &self.lun, self.physical_4k, &self.allow).await? };
        change_target(admin, name, IscsiCommand::Edit { name: name.clone(), edit }).await?;
        let mut sentence = format!("Target {name} is changed.");
        for (number, lun) in &find(&admin.mon().iscsi().await?.map, name)?.luns {
            if luns.get(number).is_none_or(|known| known.binding != lun.binding) {
                let (image, claim) = (&lun.image.name, claim(lun));
                sentence += &format!(
                    "\nInitiators find {image} as LUN {number} after a rescan. On Linux, run `{claim}` first."
                );
            }
        }
        access(admin, name, (&self.allow, None), sentence).await
    }
}

/// Print the commands with which initiators log in to a target, with their secrets
#[derive(clap::Args)]
pub struct Connect {
    /// Name of the target
    #[arg(value_parser = parse_name)]
    name: String,
    /// The initiators [default: all that it allows]
    #[arg(value_name = "IQN", value_parser = parse_iqn)]
    initiators: Vec<String>,
    /// Their operating system [default: what their names suggest]
    #[arg(long, value_enum)]
    system: Option<System>,
}

impl Action for Connect {
    const COMMAND: &str = "iscsi connect";
    const RIGHT: &str = POOLS;
    type Output = IscsiAccess;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let all = Vec::from_iter(find(&admin.mon().iscsi().await?.map, &self.name)?.initiators.clone());
        let initiators = if self.initiators.is_empty() { &all } else { &self.initiators };
        access(admin, &self.name, (initiators, self.system), String::new()).await
    }
}

/// Give initiators one new CHAP secret together; their sessions go on, but their next login needs it
#[derive(clap::Args)]
pub struct NewSecret {
    /// The initiators, such as all hosts of a pool of XCP-ng
    #[arg(required = true, value_name = "IQN", value_parser = parse_iqn)]
    initiators: Vec<String>,
    /// File with a secret of 12 to 16 characters, or - for the standard input [default: a random one]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<Content>,
}

impl Action for NewSecret {
    const COMMAND: &str = "iscsi secret";
    const RIGHT: &str = POOLS;
    type Output = IscsiSecrets;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (mut secrets, initiators) = (random_secrets(), self.initiators.clone());
        if let Some(given) = admin.read(self.secret_file.as_ref(), cairn_files::text::token)? {
            secrets.initiator = given;
        }
        let (secret, target_secret) = (secrets.initiator.0.clone(), secrets.target.0.clone());
        change(admin, IscsiCommand::SetSecrets { initiators: initiators.clone(), secrets }, |_| true).await?;
        let text = format!(
            "The secret is {secret}, and that of the targets {target_secret}. Set both on the initiators now: a failover \
             makes them log in again. `cairn iscsi connect TARGET` prints the commands."
        );
        done(text, IscsiSecrets { initiators, user: CHAP_USER.into(), secret, target_secret })
    }
}

/// Hand a target over to another machine; its I/O pauses for a few seconds
#[derive(clap::Args)]
pub struct Move {
    /// Name of the target
    #[arg(value_parser = parse_name)]
    name: String,
    /// Its new owner
    machine: HostName,
}

impl Action for Move {
    const COMMAND: &str = "iscsi move";
    const RIGHT: &str = POOLS;
    type Output = IscsiOwner;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, to, before) = (&self.name, &self.machine, admin.mon().iscsi().await?);
        if before.map.portals.contains_key(to) && !before.beacons.get(to).is_some_and(|it| it.listens()) {
            return Err(invalid(format!(
                "the gateway of {to} does not listen; `cairn iscsi ls` shows those that do"
            )));
        }
        let has_arrived = |status: &IscsiStatus| {
            let ownership = status.map.targets.get(name).map(|target| &target.ownership);
            ownership.is_some_and(|it| it.owner.as_ref() == Some(to)) && is_served(status, name)
        };
        let command = IscsiCommand::Move { name: name.clone(), to: to.clone() };
        if !has_arrived(&change(admin, command, has_arrived).await?) {
            bail!("{to} does not serve target {name} yet; `cairn iscsi ls` and `cairn log` show where it is");
        }
        done(format!("{to} serves target {name}."), IscsiOwner { name: name.clone(), owner: to.to_string() })
    }
}

/// Remove a target; its images stay
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the target
    #[arg(value_parser = parse_name)]
    name: String,
    /// Also while initiators are logged in
    #[arg(long)]
    force: bool,
}

impl Action for Remove {
    const COMMAND: &str = "iscsi rm";
    const RIGHT: &str = POOLS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        spare_sessions(&admin.mon().iscsi().await?, name, "remove it", |_| !self.force)?;
        change(admin, IscsiCommand::Remove { name: name.clone() }, |_| true).await?;
        done(format!("Target {name} is removed. Its images stay."), Removed { removed: name.clone() })
    }
}
