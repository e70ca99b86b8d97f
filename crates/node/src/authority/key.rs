//! The CA's private key on this machine, and which of two CAs is the newer one.

use crate::NodeError;
use cairn_conf::{
    CreateError, DaemonConf, Layout, NodeConf, Role, free_ports, lifetime, read_ca, replace_ca,
};
use cairn_net::pki::{CERTIFICATE_VALIDITY, authority_name};
use cairn_net::{ClusterCa, Fingerprint, Validity, random_u64};
use cairn_types::{EntityName, IpAddrs, OsdMap, SocketAddrs, Timestamp};
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Excludes other writers of this machine's certificates. It blocks the thread, so never await while holding it.
pub(super) fn lock(layout: &Layout) -> Result<File, NodeError> {
    let path = layout.dir().join("ca");
    let locked =
        File::open(&path).and_then(|dir| Ok(flock(&dir, FlockOperation::LockExclusive).map(|()| dir)?));
    locked.map_err(|source| NodeError::File { path, source })
}

/// The certificates of the CAs that this machine trusts, the newest first.
pub(super) fn trusted(layout: &Layout) -> Result<String, NodeError> {
    let path = layout.ca_cert();
    Ok(std::fs::read_to_string(&path).map_err(|source| cairn_conf::ConfError::Read { path, source })?)
}

/// Loads the CA with its key.
pub(super) fn load(layout: &Layout) -> Result<ClusterCa, NodeError> {
    let ca = read_ca(layout)?;
    // After an interrupted replacement, the key is the older one. It must not pass for the successor.
    let is_newest = Fingerprint::of_pem(&trusted(layout)?).ok() == Some(ca.fingerprint());
    Ok(if is_newest { ca } else { ca.without_predecessors() })
}

/// The time at which the newest CA was created.
pub fn ca_created(layout: &Layout) -> Result<SystemTime, NodeError> {
    let begins = UNIX_EPOCH + Duration::from_millis(lifetime(&layout.ca_cert())?.start.0);
    let backdated = begins.duration_since(Validity::from_now(begins).not_before).unwrap_or_default();
    Ok(begins + backdated)
}

/// The validity of a certificate that is signed now.
pub(super) fn validity(layout: &Layout, ca: &ClusterCa, now: SystemTime) -> Result<Validity, NodeError> {
    let mut validity = Validity::from_now(now);
    if !ca.chain_pem().is_empty() {
        // The end tells certificates of the new CA from older ones, also if this clock is a little slow.
        validity.not_after = validity.not_after.max(Validity::from_now(ca_created(layout)?).not_after);
    }
    Ok(validity)
}

/// The entities whose newest certificate is from before the newest CA. Its end tells that.
pub(super) fn not_renewed(layout: &Layout, map: &OsdMap) -> Result<Vec<EntityName>, NodeError> {
    let replaced = ca_created(layout)?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let expires = Timestamp((replaced + CERTIFICATE_VALIDITY).as_secs() * 1000);
    let entities = map.auth.iter().filter(|(name, _)| **name != authority_name());
    let older = entities.filter(|(_, entity)| entity.keys.last().is_some_and(|key| key.expires < expires));
    Ok(older.map(|(name, _)| name.clone()).collect())
}

/// The address at which this machine signs; `None` without the key.
pub(super) fn address(layout: &Layout, node: &NodeConf) -> Option<SocketAddrs> {
    (node.authority.ips() == node.address && load(layout).is_ok()).then_some(node.authority)
}

/// Gives this machine a new port at which it signs. The caller holds the [`lock`].
pub(super) fn choose_port(layout: &Layout, node: &NodeConf) -> Result<NodeConf, NodeError> {
    // The ports of stopped daemons seem free.
    let mut taken = Vec::new();
    for name in layout.daemons()? {
        let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
        taken.push(conf.listen.port());
        match conf.role {
            Role::Osd(osd) => taken.push(osd.cluster_listen.port()),
            Role::Mgr(mgr) => taken.push(mgr.metrics_listen.port()),
            Role::Mon(_) => {}
        }
    }
    let free = free_ports(node.bind.map_or(node.address, IpAddrs::from), taken.len() + 1, random_u64())?;
    let port = free.iter().map(SocketAddrs::port).find(|port| !taken.contains(port));
    let authority = node.address.at(port.expect("more ports are free than taken"));
    node.set_authority(layout, authority)?;
    Ok(NodeConf { authority, ..node.clone() })
}

/// Stores a CA with its key, unless this machine has the same or a newer one.
pub(super) fn store(layout: &Layout, ca: &ClusterCa) -> Result<(), NodeError> {
    let _lock = lock(layout)?;
    if load(layout).is_ok_and(|own| !prevails(ca.certificate_pem(), own.certificate_pem())) {
        return Ok(());
    }
    // First, because an older agent with the key does not start while this is another machine's address.
    if let Some(node) = NodeConf::load(layout)?.filter(|node| node.authority.ips() != node.address) {
        choose_port(layout, &node)?;
    }
    Ok(replace_ca(layout, ca)?)
}

/// Makes this machine a signer with a saved `ca.key`.
pub fn restore_key(layout: &Layout, key_pem: &str) -> Result<(), NodeError> {
    // While a CA is being replaced, its certificate by the predecessor follows each one that it has signed.
    let own = cairn_conf::ClientConf::load(&layout.client_conf())?.identity.cert;
    let chain_pem = std::fs::read_to_string(own).unwrap_or_default();
    let ca = ClusterCa::from_pem(&trusted(layout)?, &chain_pem, key_pem).map_err(CreateError::from)?;
    let is_newest = Fingerprint::of_pem(&trusted(layout)?).ok() == Some(ca.fingerprint());
    store(layout, &if is_newest { ca } else { ca.without_predecessors() })
}

/// Deletes the key, and what an interrupted write has left of it.
pub(super) fn delete(layout: &Layout) -> Result<(), NodeError> {
    let dir = lock(layout)?;
    for path in [layout.ca_key().with_extension("key.new"), layout.ca_key()] {
        if path.exists() {
            let removed = std::fs::remove_file(&path).and_then(|()| dir.sync_all());
            removed.map_err(|source| NodeError::File { path, source })?;
        }
    }
    Ok(())
}

/// Each CA of a list as a PEM text of its own.
pub(super) fn each_ca(pem: &str) -> impl Iterator<Item = &str> {
    pem.split_inclusive("-----END CERTIFICATE-----\n").filter(|block| !block.trim().is_empty())
}

fn certificates(pem: &str) -> Vec<&str> {
    pem.split("-----END CERTIFICATE-----").map(str::trim).filter(|block| !block.is_empty()).collect()
}

/// Whether one list of trusted CAs came from the other, by beginning or finishing a replacement.
pub(super) fn succeeds(newer: &str, older: &str) -> bool {
    match (&certificates(newer)[..], &certificates(older)[..]) {
        ([new, before @ ..], [old, earlier @ ..]) => {
            before.contains(old) || (new == old && before.len() < earlier.len())
        }
        _ => false,
    }
}

/// Whether a signer gives up its own CA for another's. Of two replacements that began at once, all choose the same.
pub(super) fn prevails(theirs: &str, own: &str) -> bool {
    let (a, b) = (certificates(theirs), certificates(own));
    succeeds(theirs, own) || (a.len() > 1 && a.get(1) == b.get(1) && a[0] > b[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signers_agree_which_ca_is_the_newer_one() {
        let pem = |cas: &str| {
            cas.chars()
                .flat_map(|ca| [ca.to_string(), "\n-----END CERTIFICATE-----\n".into()])
                .collect::<String>()
        };
        for (newer, older) in [("ab", "b"), ("a", "ab"), ("ca", "ab"), ("cb", "ab")] {
            let (new, old) = (pem(newer), pem(older));
            assert!(
                prevails(&new, &old) && !prevails(&old, &new) && !prevails(&new, &new),
                "{newer}, {older}"
            );
        }
        assert!(!prevails(&pem("b"), &pem("a")) && !prevails("", &pem("a")) && !prevails(&pem("ab"), ""));
    }
}
