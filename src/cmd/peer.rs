//! `cairn peer`: other clusters, in which this one makes copies of images.

use super::output::columns;
use super::schedule::read;
use super::session::{Session, block_on};
use super::{Context, Format, done, print, print_json, print_line};
use crate::cmd::session::connect;
use crate::local::{self, DEFAULT_DIR};
use anyhow::{Context as _, bail};
use cairn_conf::ClientConf;
use cairn_mon_api::notices::Secret;
use cairn_mon_api::schedules::Peer;
use cairn_mon_api::{AuthCommand, Query, Request, ScheduleCommand};
use cairn_net::Identity;
use cairn_node::authority::credentials;
use cairn_types::{EntityKind, EntityName, PoolAccess, Rights};
use serde_json::{Value, json};
use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Start of the string that joins two clusters.
const PREFIX: &str = "cairn-peer-1";
/// Time within which another cluster has to answer when it is added.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Subcommands of `cairn peer`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Print a string with which another cluster can make copies here
    ///
    /// Run `cairn peer add NAME STRING` in the other cluster. Whoever has the string can use the images of the pool, so
    /// treat it as a password.
    Invite(Invite),
    /// Add a cluster in which this one can make copies
    Add {
        /// Name of the other cluster
        name: String,
        /// What `cairn peer invite` has printed there, or - to read it from the standard input. It is not shown again
        string: String,
    },
    /// List the other clusters
    Ls,
    /// Forget another cluster; the copies there stay
    Rm {
        /// Name of the other cluster
        name: String,
    },
}

/// Options of `cairn peer invite`.
#[derive(clap::Args)]
pub struct Invite {
    /// Pool for the copies
    #[arg(long)]
    pool: String,
    /// Name for the other cluster in `cairn auth ls` [default: peer- and some digits]
    #[arg(long)]
    name: Option<String>,
    /// Directory of this cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

/// Runs a subcommand of `cairn peer`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    done(match command {
        Command::Invite(args) => invite(context, args),
        Command::Add { name, string } => add(context, &name, string),
        Command::Ls => ls(context),
        Command::Rm { name } => {
            change(context, ScheduleCommand::RemovePeer { name: name.clone() })?;
            let line = format!("{name} is forgotten. `cairn auth revoke` there ends the right to connect.");
            print_line(context.format, &line, &json!({"removed": name}))
        }
    })
}

fn change(context: &Context, command: ScheduleCommand) -> anyhow::Result<()> {
    block_on(async { Ok(context.session().await?.mon.change(Request::Schedule(command)).await?) })?;
    Ok(())
}

fn invite(context: &Context, Invite { pool, name, dir }: Invite) -> anyhow::Result<()> {
    let layout = local::open(&dir)?;
    let id = name.unwrap_or_else(|| format!("peer-{:08x}", cairn_net::random_u64() as u32));
    let name =
        EntityName::new(EntityKind::Client, &id).ok().with_context(|| format!("invalid name '{id}'"))?;
    let string = block_on(async {
        let conf = ClientConf::load(&layout.client_conf())?;
        let session = Session::start(&conf).await?;
        let map = session.mon.osd_map().await?;
        let Some((pool, _)) = map.pool_by_name(&pool) else {
            bail!("there is no pool '{pool}': `cairn pool ls` lists them");
        };
        let credentials = credentials(&layout, &name).await?;
        let rights = Rights::Hypervisor { pools: [(pool, PoolAccess::Write)].into() };
        let key = Identity::try_from(&credentials)?.key();
        let create = AuthCommand::Create { name: name.clone(), key, rights };
        session.mon.change(Request::Auth(create)).await?;
        Ok(encode(&Peer {
            fsid: conf.fsid,
            monitors: conf.monitors,
            ca_pem: credentials.ca_pem,
            cert_pem: credentials.cert_pem,
            key_pem: Secret(credentials.key_pem),
        }))
    })?;
    print_line(context.format, &string, &json!({"name": name, "join": string}))
}

fn add(context: &Context, name: &str, string: String) -> anyhow::Result<()> {
    let mut text = string;
    if text == "-" {
        text.clear();
        std::io::stdin().read_to_string(&mut text).context("cannot read the standard input")?;
    }
    let peer =
        decode(text.trim()).context("this is not a string of `cairn peer invite`, or a part is missing")?;
    let fsid = peer.fsid;
    block_on(async {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(&peer)).await;
        connected.context("the other cluster does not answer")??;
        let session = context.session().await?;
        if session.mon.osd_map().await?.fsid == fsid {
            bail!("this string is from the same cluster: run `cairn peer invite` in the other one");
        }
        let add = ScheduleCommand::AddPeer { name: name.to_owned(), peer };
        Ok(session.mon.change(Request::Schedule(add)).await?)
    })?;
    let line =
        format!("{name} is cluster {fsid}. `cairn schedule add … --to {name}:POOL` makes copies there.");
    print_line(context.format, &line, &json!({"name": name, "fsid": fsid}))
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { read(&context.session().await?, Query::Schedules).await })?;
    let document =
        |(name, peer): (&String, &Peer)| json!({"name": name, "fsid": peer.fsid, "monitors": peer.monitors});
    match context.format {
        Format::Json => print_json(&map.peers.iter().map(document).collect::<Vec<Value>>()),
        Format::Text => print(&columns(
            ["NAME", "CLUSTER", "MONITORS"],
            map.peers.iter().map(|(name, peer)| {
                let monitors: Vec<String> = peer.monitors.iter().map(SocketAddr::to_string).collect();
                [name.clone(), peer.fsid.to_string(), monitors.join(", ")]
            }),
        )),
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
