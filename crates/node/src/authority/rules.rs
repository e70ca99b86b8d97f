//! Who may have which certificate.

use super::canary::Canary;
use super::entities::host_of;
use super::env::Env;
use super::{CERTIFICATES_MAX, Request};
use cairn_conf::{Layout, NodeConf, read_ca, replace_file};
use cairn_mon_api::{AuthCommand, NodeInfo, NodeMap, TreeNode};
use cairn_net::{Fingerprint, JoinToken, PeerId, pki};
use cairn_types::{
    AuthKey, EntityKind, EntityName, HostName, KeyHash, MonMap, OsdMap, Rights, SocketAddrs, Timestamp,
};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

/// One file for each invitation, named by the hash of its secret. Its first line is the time at which it expires, in
/// milliseconds since 1970. The second is the machine that has used it.
fn invitations(layout: &Layout) -> PathBuf {
    layout.dir().join("ca/invitations")
}

pub(super) fn invite(
    env: &impl Env,
    layout: &Layout,
    authority: SocketAddrs,
    lifetime: Duration,
) -> Result<JoinToken, crate::NodeError> {
    let ca = read_ca(layout)?;
    let token = JoinToken::create(authority.all().collect(), ca.fingerprint());
    let until = env.now().wall.plus_ms(lifetime.as_millis().try_into().unwrap_or(u64::MAX));
    let dir = invitations(layout);
    let path = dir.join(token.secret_hash().to_string());
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir)
        .and_then(|()| replace_file(&path, until.0.to_string().as_bytes(), 0o600))
        .map_err(|source| crate::NodeError::File { path, source })?;
    Ok(token)
}

/// Checks the request of a machine that joins, and marks its join token as used by it.
///
/// If the answer is lost, the machine asks again with the same string, until it has come as a member.
pub(super) fn admit(
    layout: &Layout,
    request: &Request,
    ca: Fingerprint,
    map: &OsdMap,
    now: Timestamp,
) -> Result<(), String> {
    let client = client_of(&request.node)?;
    check_names(request, |_| false)?;
    if !request.keys.contains_key(&client) {
        return Err(format!("a machine needs a certificate for {client}"));
    }
    let token = request.token.as_deref().unwrap_or_default().parse::<JoinToken>();
    let token = token.map_err(|error| error.to_string())?;
    if token.ca != ca {
        return Err("the join token is of another cluster".to_owned());
    }
    let path = invitations(layout).join(token.secret_hash().to_string());
    let used =
        "the join token was used already, or is unknown here: make another one with `cairn node invite`";
    let text = std::fs::read_to_string(&path).map_err(|_| used.to_owned())?;
    let (until, user) = text.split_once('\n').map_or((text.as_str(), None), |(until, by)| (until, Some(by)));
    if until.parse().map_or(true, |until| now >= Timestamp(until)) {
        return Err("the join token has expired: make another one with `cairn node invite`".to_owned());
    }
    match user {
        Some(user) if user == request.node => return Ok(()),
        Some(_) => return Err(used.to_owned()),
        None => {}
    }
    // The name of a removed machine is free. Its old keys stay worthless.
    if map.auth.get(&client).is_some_and(|known| !known.is_revoked()) {
        return Err(format!(
            "a machine or client named {0} exists already: choose another name with --name; if it is gone for good, remove it \
             with `cairn node rm {0}`, and add --keep-osds if its disks are to be adopted",
            request.node
        ));
    }
    let record = format!("{until}\n{}", request.node);
    replace_file(&path, record.as_bytes(), 0o600)
        .map_err(|error| format!("the authority cannot keep its records: {error}"))
}

/// Removes the join token of a machine that has come as a member.
pub(super) fn arrived(layout: &Layout, node: &str) {
    for entry in std::fs::read_dir(invitations(layout)).into_iter().flatten().flatten() {
        let path = entry.path();
        if std::fs::read_to_string(&path)
            .is_ok_and(|text| text.split_once('\n').is_some_and(|of| of.1 == node))
        {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Checks a member's request. Only machines get certificates.
pub(super) fn check_member(
    request: &Request,
    peer: &PeerId,
    (map, tree): (&OsdMap, &[TreeNode]),
) -> Result<(), String> {
    if map.rights(&peer.name, &peer.key) != Some(&Rights::Machine) {
        return Err(format!("{peer} is no machine of this cluster, or was removed from it"));
    }
    if peer.name != client_of(&request.node)? {
        return Err(format!("{peer} asks for certificates of another machine, {}", request.node));
    }
    check_names(request, |name| match name.kind() {
        EntityKind::Osd => has_osd(map, tree, name, &request.node),
        // What a client may do is up to its entry, which an operator makes.
        EntityKind::Client => !matches!(map.auth.get(name), Some(known) if known.rights == Rights::Machine),
        EntityKind::Mon | EntityKind::Mgr => false,
    })
}

/// Removes the join token with which a member has found its cluster again.
pub(super) fn withdraw(layout: &Layout, request: &Request) {
    if let Some(Ok(token)) = request.token.as_deref().map(str::parse::<JoinToken>) {
        // Otherwise it expires.
        let _ = std::fs::remove_file(invitations(layout).join(token.secret_hash().to_string()));
    }
}

/// The key in a request that is for this name alone.
fn only_key(request: &Request, name: &EntityName) -> Option<KeyHash> {
    let key = request.keys.get(name).filter(|_| request.keys.len() == 1)?;
    Some(key.parse::<pki::PublicKey>().ok()?.hash())
}

/// Checks that a request is for a key that the cluster lists for this machine.
pub(super) fn check_listed(request: &Request, map: &OsdMap) -> Result<(), String> {
    let client = client_of(&request.node)?;
    match only_key(request, &client).and_then(|key| map.rights(&client, &key)) {
        Some(Rights::Machine) => Ok(()),
        _ => Err(format!("{client} is no machine of this cluster, or was removed from it")),
    }
}

/// Checks that a hypervisor, or a gateway with an operator's key, asks only for its own name and key. A key that was
/// rotated is left to expire.
pub(super) fn check_hypervisor(request: &Request, peer: &PeerId, map: &OsdMap) -> Result<(), String> {
    let entity = map
        .auth
        .get(&peer.name)
        .filter(|entity| matches!(entity.rights, Rights::Hypervisor { .. } | Rights::Operator));
    let is_newest = entity.and_then(|entity| entity.keys.last()).is_some_and(|key| key.hash == peer.key);
    let is_own = request.node == peer.name.id() && only_key(request, &peer.name) == Some(peer.key);
    if is_newest && is_own {
        Ok(())
    } else {
        Err(format!("{peer} may not renew this certificate: an operator makes one with `cairn auth rotate`"))
    }
}

/// Whether a machine has a monitor, or is getting one. A monitor need not have the name of its machine.
pub(super) fn has_monitor(mons: &MonMap, node: &NodeInfo) -> bool {
    let mut addrs = mons.peers().flat_map(|(_, mon)| &mon.addrs).flat_map(|addr| addr.socket.all());
    addrs.any(|addr| node.public.contains(&addr.ip()))
}

/// Checks that a machine may have the CA key: it has a monitor, or the key before this one.
pub(super) fn check_holder(node: &str, mons: &MonMap, nodes: &NodeMap) -> Result<(), String> {
    match nodes.nodes.iter().find(|(name, _)| name.as_str() == node) {
        Some((_, info))
            if info.authority.is_some() || has_monitor(mons, info) || Canary::KeyForAll.is_on() =>
        {
            Ok(())
        }
        _ => Err(format!("{node} has no monitor, so it does not get the CA key")),
    }
}

/// Returns the change that lists the CA's own certificate when its end is near, so that health warns of it, and the one
/// that lists its successor. `ca` has the fingerprint, which is the hash of no key, so the entry admits nobody.
pub(super) fn record_ca(map: &OsdMap, ca: AuthKey, now: Timestamp) -> Option<AuthCommand> {
    let (name, soon) = (pki::authority_name(), now.plus_ms(pki::RENEWAL_BEFORE.as_millis() as u64));
    match map.auth.get(&name).and_then(|entity| entity.keys.last()) {
        Some(known) => {
            (known.expires < soon.min(ca.expires)).then_some(AuthCommand::AddKey { name, key: ca })
        }
        None => {
            (ca.expires < soon).then_some(AuthCommand::Create { name, key: ca, rights: Rights::Monitoring })
        }
    }
}

/// Returns whether an OSD belongs to a machine, or does not exist yet.
fn has_osd(map: &OsdMap, tree: &[TreeNode], name: &EntityName, node: &str) -> bool {
    let entry = map.auth.get(name);
    match entry.map(|entry| (&entry.rights, entry.is_revoked())) {
        Some((Rights::Daemon { machine: Some(machine) }, is_revoked)) => {
            !is_revoked && machine.as_str() == node
        }
        _ => match name.osd_id().and_then(|osd| Some((osd, map.osds.get(&osd)?))) {
            Some((osd, info)) if !info.is_destroyed() => host_of(tree, osd) == Some(node),
            _ => true,
        },
    }
}

/// Returns the change with which the cluster accepts a new certificate; `None` for a client that is no machine. The
/// command that makes it tells the monitors when its files are complete.
pub(super) fn record(map: &OsdMap, node: &str, name: &EntityName, key: AuthKey) -> Option<AuthCommand> {
    let is_client = name.kind() == EntityKind::Client;
    if is_client && name.id() != node {
        return None;
    }
    let name = name.clone();
    Some(match map.auth.get(&name) {
        Some(known) if !known.is_revoked() => AuthCommand::AddKey { name, key },
        _ if is_client => AuthCommand::Create { name, key, rights: Rights::Machine },
        _ => {
            let machine = node.parse::<HostName>().ok();
            AuthCommand::Create { name, key, rights: Rights::Daemon { machine } }
        }
    })
}

fn client_of(node: &str) -> Result<EntityName, String> {
    let name = NodeConf::check_name(node).and_then(|()| EntityName::new(EntityKind::Client, node));
    name.map_err(|error| format!("invalid name '{}' of a machine: {error}", node.escape_debug()))
}

/// A machine has one client, one monitor and one mgr, all with its own name.
fn check_names(request: &Request, also: impl Fn(&EntityName) -> bool) -> Result<(), String> {
    if request.keys.len() > CERTIFICATES_MAX {
        return Err(format!("{} certificates at once: at most {CERTIFICATES_MAX}", request.keys.len()));
    }
    let is_own = |name: &EntityName| name.kind() != EntityKind::Osd && name.id() == request.node;
    let is_reserved = |name: &EntityName| *name == pki::authority_name();
    match request.keys.keys().find(|name| is_reserved(name) || !(is_own(name) || also(name))) {
        Some(name) => Err(format!("{} may not have a certificate for {name}", request.node)),
        None => Ok(()),
    }
}
