//! Ceph's clients fence by address. The one that they see in a lock or watch stands for a session.

use super::commands::{Arguments, Outcome, Output};
use super::pools::recorded;
use super::{Facts, Stop, refuse};
use cairn_mon_api::timing::{BLOCKLIST_DEFAULT_MS, LOCK_FENCE_MS};
use cairn_mon_api::{ClusterCommand, Request};
use cairn_types::{Fenced, OsdMap, SessionId, Subnet};
use cairn_wire::ErrorCode;
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Reads `[TYPE:]IP[:PORT][/NONCE]`. In a range the nonce is the length of the prefix.
fn parse(text: &str) -> Option<(SocketAddr, u32)> {
    let text = ["v1:", "v2:", "any:"].iter().find_map(|kind| text.strip_prefix(kind)).unwrap_or(text);
    let (socket, nonce) = text.split_once('/').unwrap_or((text, "0"));
    let bare = || socket.trim_matches(['[', ']']).parse().map(|ip| SocketAddr::new(ip, 0));
    Some((socket.parse().or_else(|_| bare()).ok()?, nonce.parse().ok()?))
}

/// Returns the entries for an address, and the IP address of a session.
fn entries(map: &OsdMap, text: &str, is_range: bool) -> Result<(Vec<Fenced>, Option<IpAddr>), Stop> {
    let invalid = || {
        let why =
            "give an address from `rbd lock ls` or `rbd status`, an IP address, or a range as ADDRESS/BITS";
        refuse(ErrorCode::INVAL, why)
    };
    let (socket, nonce) = parse(text).ok_or_else(invalid)?;
    let subnet = match (socket.port(), nonce) {
        (0, bits) if is_range && text.contains('/') => Subnet::parse(&format!("{}/{bits}", socket.ip())),
        (0, 0) => Some(socket.ip().into()),
        (port @ 0x8000.., _) if !is_range => {
            // Several names may fit. Only one has this session, so that the other entries hit nobody. If none fits,
            // the owner was removed and is refused anyway.
            let owners = map.auth.iter().filter(|(name, _)| name.osd_id().is_none());
            let sessions = owners.filter_map(|(name, _)| SessionId::from_port_and_nonce(port, nonce, name));
            return Ok((sessions.map(Fenced::Session).collect(), Some(socket.ip())));
        }
        _ => None,
    };
    Ok((vec![subnet.ok_or_else(invalid)?.into()], None))
}

pub fn change(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let map = facts.map();
    let (entries, addr) = entries(map, arguments.text("addr")?, !arguments.get("range").is_null())?;
    let asked_ms =
        arguments.get("expire").as_f64().map(|seconds| (seconds * 1e3) as u64).filter(|ms| *ms > 0);
    let for_ms = match asked_ms {
        Some(ms) if facts.rights.is_operator() => ms,
        None if addr.is_none() => BLOCKLIST_DEFAULT_MS,
        // The only duration for which a hypervisor may fence any dead owner.
        _ => LOCK_FENCE_MS,
    };
    let action = arguments.text("blacklistop").or_else(|_| arguments.text("blocklistop"))?;
    let mut requests = Vec::new();
    for who in entries {
        let line = format!("osd blocklist {action} {who}");
        let command = match action {
            "add" => ClusterCommand::Block { who, addr, for_ms },
            "rm" if map.blocklist.contains_key(&who) => ClusterCommand::Unblock { who },
            "rm" => continue,
            _ => return Err(refuse(ErrorCode::INVAL, "the action must be add or rm")),
        };
        requests.extend(recorded(facts, Request::Cluster(command), &line));
    }
    Ok(Output::Change(requests))
}

pub fn list(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let shown = facts.map().blocklist.iter().filter_map(|(who, entry)| {
        let addr = match who {
            Fenced::Session(session) => {
                let (port, nonce) = session.as_port_and_nonce();
                format!(
                    "{}/{nonce}",
                    SocketAddr::new(entry.addr.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port)
                )
            }
            Fenced::Host(_) => format!("cidr:{}", who.subnet()?),
        };
        Some((format!("{addr} {}\n", entry.until), json!({ "addr": addr, "until": entry.until.to_string() })))
    });
    let (text, json): (String, Vec<_>) = shown.unzip();
    Ok(Output::Print(text, json.into()))
}
