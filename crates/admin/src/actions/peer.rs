//! Other clusters, in which this one makes copies of images.

use super::prelude::*;
use crate::call::Hidden;
use crate::dependants::{if_allowed, is_forbidden};
use crate::session::reach;
use cairn_client::{Client, Pool};
use cairn_conf::ClientConf;
use cairn_machine::DEFAULT_DIR;
use cairn_mon_api::notices::Secret;
use cairn_mon_api::schedules::{Destination, Peer};
use cairn_mon_api::{AuthCommand, Query, Reading, ScheduleCommand};
use cairn_net::Identity;
use cairn_node::authority::credentials;
use cairn_types::{EntityKind, EntityName, PoolAccess, PoolId, Rights};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Start of the string that joins two clusters.
const PREFIX: &str = "cairn-peer-1";

outputs! {
    /// What another cluster needs to connect.
    Invitation { name: String, join: String }
    /// Another cluster.
    Added { name: String, fsid: String }
}

async fn open(client: &Client, to: &Destination, id: Option<PoolId>) -> anyhow::Result<Pool> {
    Ok(match id {
        Some(id) => client.pool_with_id(id).await?,
        None => client.pool(&to.pool).await?,
    })
}

/// A string is for one pool, and replaces the former one of its peer.
async fn spare_mirrors(admin: &Admin, name: &str, client: &Client) -> anyhow::Result<()> {
    let map = if_allowed(admin.mon().read(Query::Schedules).await)?;
    let Some(Reading::Schedules(map)) = map else { return Ok(()) };
    let images = map.schedules.values().filter_map(|it| it.copy.as_ref()).map(|copy| (&copy.to, copy.pool));
    let vms = map.vms.values().filter_map(|it| it.plan.to.as_ref()).map(|(to, id)| (to, Some(*id)));
    for (to, id) in BTreeSet::from_iter(images.chain(vms).filter(|(to, _)| to.peer == name)) {
        if let Ok(pool) = open(client, to, id).await
            && is_forbidden(&pool).await
        {
            bail!(
                "with this string, the schedules of this cluster may not use {to} any more: add it under another name \
                 than {name}, or end them first"
            );
        }
    }
    Ok(())
}

/// Print a token that lets another cluster mirror to this one
///
/// Run `cairn peer add NAME STRING` in the other cluster. Anyone with the token can use the images of the
/// pool, so treat it as a password.
#[derive(clap::Args)]
pub struct Invite {
    /// Pool for the mirrors
    #[arg(long)]
    pool: String,
    /// Name for the other cluster in `cairn auth ls` [default: peer- and some digits]
    #[arg(long)]
    name: Option<String>,
    /// Directory of this cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

impl Action for Invite {
    const COMMAND: &str = "peer invite";
    const RIGHT: &str = USERS;
    const NO_ROUTE: Option<&str> = Some("makes a certificate, which needs the files of a machine");
    type Output = Invitation;

    fn dir(&self) -> Option<&Path> {
        Some(&self.dir)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let id = self.name.clone().unwrap_or_else(|| format!("peer-{:08x}", cairn_net::random_u64() as u32));
        let name =
            EntityName::new(EntityKind::Client, &id).ok().with_context(|| format!("invalid name '{id}'"))?;
        let (layout, map) = (admin.layout()?, admin.mon().osd_map().await?);
        let Some((pool, _)) = map.pool_by_name(&self.pool) else {
            return Err(missing(format!("there is no pool '{}': `cairn pool ls` lists them", self.pool)));
        };
        let credentials = credentials(&layout, &name).await?;
        let rights = Rights::Hypervisor { pools: [(pool, PoolAccess::Write)].into() };
        let key = Identity::try_from(&credentials)?.key();
        admin.change(Request::Auth(AuthCommand::Create { name: name.clone(), key, rights })).await?;
        let join = encode(&Peer {
            fsid: map.fsid,
            monitors: ClientConf::load(&layout.client_conf())?.monitors,
            ca_pem: credentials.ca_pem,
            cert_pem: credentials.cert_pem,
            key_pem: Secret(credentials.key_pem),
        });
        done(join.clone(), Invitation { name: name.to_string(), join })
    }
}

/// Add a peer cluster to mirror to, or update its credentials
#[derive(clap::Args)]
pub struct Add {
    /// Name of the other cluster
    name: String,
    /// Token from `cairn peer invite` there, or - to read it from the standard input. It is not shown again
    #[arg(required = true)]
    string: Vec<Hidden>,
}

impl Action for Add {
    const COMMAND: &str = "peer add";
    const RIGHT: &str = SETTINGS;
    type Output = Added;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let mut string: String = self.string.iter().map(|part| part.0.as_str()).collect();
        if string == "-" && admin.is_local() {
            string = cairn_files::text::read(Path::new("-"))?;
        }
        // Mail programs and terminals break long lines.
        string.retain(|c| !c.is_whitespace());
        let peer = decode(&string)
            .ok_or_else(|| invalid("this is not a string of `cairn peer invite`, or a part is missing"))?;
        let (name, fsid) = (self.name.clone(), peer.fsid);
        if admin.mon().osd_map().await?.fsid == fsid {
            return Err(invalid(
                "this string is from the same cluster: run `cairn peer invite` in the other one",
            ));
        }
        spare_mirrors(admin, &name, &reach(&peer).await?).await?;
        admin.change(Request::Schedule(ScheduleCommand::AddPeer { name: name.clone(), peer })).await?;
        let text =
            format!("{name} is cluster {fsid}. `cairn schedule add … --to {name}:POOL` mirrors to it.");
        done(text, Added { name, fsid: fsid.to_string() })
    }
}

/// Remove a peer cluster; the mirrors there are kept
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the other cluster
    name: String,
}

impl Action for Remove {
    const COMMAND: &str = "peer rm";
    const RIGHT: &str = SETTINGS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = self.name.clone();
        admin.change(Request::Schedule(ScheduleCommand::RemovePeer { name: name.clone() })).await?;
        done(
            format!("{name} is forgotten. `cairn auth revoke` there ends the right to connect."),
            Removed { removed: name },
        )
    }
}

/// Returns the contents of the parts of a PEM text, without line breaks.
fn bodies(pem: &str) -> Vec<String> {
    let mut bodies = Vec::new();
    for line in pem.lines().map(str::trim) {
        match bodies.last_mut() {
            _ if line.starts_with("-----BEGIN") => bodies.push(String::new()),
            Some(body) if !line.starts_with("-----") => *body += line,
            _ => {}
        }
    }
    bodies
}

/// Returns a PEM text.
fn pem(label: &str, bodies: &str) -> String {
    let part = |body: &str| {
        let lines: Vec<&str> =
            body.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
    };
    bodies.split(',').map(part).collect()
}

/// Writes another cluster as one word without characters that shells treat specially. Base64 has no dots.
fn encode(peer: &Peer) -> String {
    let monitors: Vec<String> =
        peer.monitors.iter().map(|addr| format!("{}-{}", addr.ip(), addr.port())).collect();
    let [ca, cert, key] = [&peer.ca_pem, &peer.cert_pem, &peer.key_pem.0].map(|pem| bodies(pem).join(","));
    [PREFIX, &peer.fsid.to_string(), &ca, &cert, &key, &monitors.join(",")].join(".")
}

fn decode(text: &str) -> Option<Peer> {
    let [PREFIX, fsid, ca, cert, key, monitors] = text.splitn(6, '.').collect::<Vec<_>>()[..] else {
        return None;
    };
    let addr = |text: &str| {
        let (ip, port) = text.rsplit_once('-')?;
        Some(SocketAddr::new(ip.parse().ok()?, port.parse().ok()?))
    };
    let peer = Peer {
        fsid: fsid.parse().ok()?,
        monitors: monitors.split(',').map(addr).collect::<Option<_>>()?,
        ca_pem: pem("CERTIFICATE", ca),
        cert_pem: pem("CERTIFICATE", cert),
        key_pem: Secret(pem("PRIVATE KEY", key)),
    };
    Identity::from_pem(&peer.ca_pem, &peer.cert_pem, &peer.key_pem.0).ok().map(|_| peer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_net::{ClusterCa, Validity};
    use std::time::SystemTime;

    #[test]
    fn a_string_has_all_that_joins_two_clusters() {
        let fsid = cairn_types::Fsid([7; 16]);
        let ca = ClusterCa::create(fsid, SystemTime::now()).unwrap();
        let validity = Validity::from_now(SystemTime::now());
        let credentials = ca.issue(&"client.peer".parse().unwrap(), validity).unwrap();
        let peer = Peer {
            fsid,
            monitors: vec!["10.0.0.1:12000".parse().unwrap(), "[fd00::1]:12001".parse().unwrap()],
            ca_pem: credentials.ca_pem,
            cert_pem: credentials.cert_pem,
            key_pem: Secret(credentials.key_pem),
        };
        let string = encode(&peer);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-.,:+/=".contains(c);
        assert!(string.len() < 2_500 && string.chars().all(is_plain), "{string}");
        let read = decode(&string).unwrap();
        assert_eq!((read.fsid, read.monitors), (peer.fsid, peer.monitors));
        for bad in
            ["", "cairn-peer-1", &string[..string.len() / 2], &string.replace("cairn-peer-1", "cairn-peer-2")]
        {
            assert!(decode(bad).is_none(), "{bad}");
        }
    }
}
