//! Asking for certificates.

use super::entities::{Entities, OfMonitors};
use super::talk::{Who, ask};
use super::{Certified, Request, Want, key, own, rules, signers};
use crate::NodeError;
use cairn_conf::{ClientConf, CreateError, IdentityFiles, Layout, NodeConf, read_ca};
use cairn_mon_api::NodeMap;
use cairn_net::{ClusterCa, Credentials, Identity, JoinToken, NewKey, Validity};
use cairn_types::{EntityKind, EntityName, Fsid, SocketAddrs};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

/// What a machine has after it has joined.
#[derive(Clone, Debug)]
pub struct Joined {
    /// Id of the cluster.
    pub fsid: Fsid,
    /// Addresses of the monitors.
    pub monitors: Vec<SocketAddr>,
    /// Address of the authority.
    pub authority: SocketAddrs,
    /// Certificates and keys.
    pub credentials: BTreeMap<EntityName, Credentials>,
}

/// Joins a cluster as the machine `node`, with certificates for these entities.
pub async fn join(token: &JoinToken, node: &str, names: &[EntityName]) -> Result<Joined, NodeError> {
    let keys = new_keys(names)?;
    let request = Request { token: Some(token.to_string()), ..for_keys(node, public(&keys)) };
    let certified = ask(token.addresses.clone(), Who::Invited(token.ca), &request).await?;
    joined(certified, keys)
}

/// Tells the authority that this machine has its certificates. From then on, its join string is useless.
pub async fn report_arrival(layout: &Layout) -> Result<(), NodeError> {
    match NodeConf::load(layout)? {
        Some(node) => ask_one(layout, node.authority, &for_keys(&node.name, BTreeMap::new())).await.map(drop),
        None => Ok(()),
    }
}

/// Returns a new certificate and key for a daemon of this machine, or for a client that an operator makes.
pub async fn credentials(layout: &Layout, name: &EntityName) -> Result<Credentials, NodeError> {
    let Some(node) = NodeConf::load(layout)? else {
        let issued = read_ca(layout)?.issue(name, Validity::from_now(SystemTime::now()));
        return Ok(issued.map_err(CreateError::from)?);
    };
    let keys = new_keys(std::slice::from_ref(name))?;
    let answer = ask_any(layout, &node, &for_keys(&node.name, public(&keys))).await?;
    // Before the monitor votes, so that no quorum lacks the key.
    if name.kind() == EntityKind::Mon
        && key::load(layout).is_err()
        && let Err(error) = fetch_key(layout, &node, Some(answer.authority)).await
    {
        tracing::info!("the node agent fetches the CA key later: {error}");
    }
    let mut credentials = joined(answer, keys)?.credentials.into_values();
    credentials.next().ok_or_else(|| missing(name))
}

/// Returns a join string of this machine, or of another one if this one cannot sign.
pub async fn invitation(
    layout: &Layout,
    node: &NodeConf,
    lifetime: Duration,
) -> Result<JoinToken, NodeError> {
    if let Some(own) = key::address(layout, node) {
        return rules::invite(layout, own, lifetime);
    }
    let request = Request::new(&node.name, Want::Invitation { lifetime_s: lifetime.as_secs() });
    let answer = ask_any(layout, node, &request).await?;
    answer.invitation.and_then(|token| token.0.parse().ok()).ok_or_else(|| too_old(answer.authority))
}

/// Fetches the CA key from this signer, or from any.
pub(super) async fn fetch_key(
    layout: &Layout,
    node: &NodeConf,
    from: Option<SocketAddrs>,
) -> Result<(), NodeError> {
    let request = Request::new(&node.name, Want::Key);
    let answer = match from {
        Some(signer) => ask_one(layout, signer, &request).await?,
        None => ask_any(layout, node, &request).await?,
    };
    let secret = answer.ca_key.ok_or_else(|| too_old(answer.authority))?;
    let ca = ClusterCa::from_pem(&answer.ca_pem, &secret.chain_pem, &secret.key_pem.0);
    key::store(layout, &ca.map_err(CreateError::from)?)
}

/// Renews certificates of this machine that are invalid or expire after less than
/// [`RENEWAL_BEFORE`](cairn_net::pki::RENEWAL_BEFORE), and all of them when the authority has changed. Their keys stay.
/// Returns the renewed ones.
pub async fn renew(layout: &Layout) -> Result<Vec<EntityName>, NodeError> {
    let Some(node) = NodeConf::load(layout)? else { return Ok(Vec::new()) };
    let first = ask_any(layout, &node, &for_keys(&node.name, BTreeMap::new())).await?;
    // That signer may not have learned of a replacement yet.
    let ca_pem = (!key::succeeds(&key::trusted(layout)?, &first.ca_pem)).then_some(first.ca_pem.as_str());
    // Either clock may be the wrong one. A signer with a wrong clock refuses, and the next one is asked.
    let mut due = own::due(layout, ca_pem, cairn_clock::now().wall)?;
    if let Some(time) = first.time.filter(|_| due.is_empty()) {
        due = own::due(layout, ca_pem, time)?;
    }
    let mut renewed = Vec::new();
    let mut refusal = None;
    // One by one: a daemon that the cluster has given up must not keep the others from their certificates.
    for (name, files, public) in due {
        let mut request = Request::new(&node.name, Want::Renewal);
        request.keys.insert(name.clone(), public.to_string());
        let mut certified =
            match ask_any(layout, &NodeConf { authority: first.authority, ..node.clone() }, &request).await {
                Err(error @ NodeError::Rejected(_)) => {
                    refusal = Some(error);
                    continue;
                }
                answer => answer?,
            };
        let _lock = key::lock(layout)?;
        files.renew(&certified.certificates.remove(&name).ok_or_else(|| missing(&name))?)?;
        renewed.push(name);
    }
    if let Some(error) = refusal {
        tracing::warn!("a certificate is not renewed: {error}");
    }
    let _lock = key::lock(layout)?;
    // After the certificates: others may trust only the new authority from now on. A signer gets them with the key.
    if let Some(ca_pem) = ca_pem.filter(|_| key::load(layout).is_err()) {
        layout.trust(ca_pem)?;
    }
    // All monitors were replaced while this machine was off.
    if !ClientConf::load(&layout.client_conf())?.monitors.iter().any(|addr| first.monitors.contains(addr)) {
        layout.set_monitors(&first.monitors)?;
    }
    Ok(renewed)
}

/// What a hypervisor or another cluster stores after [`extend`].
#[derive(Clone, Debug)]
pub struct Extended {
    /// The CA certificates to trust from now on.
    pub ca_pem: String,
    /// A new certificate for the same key, if one was due.
    pub cert_pem: Option<String>,
}

/// Renews the certificate of a client with the rights of a hypervisor if it is due. `trusted` has its CA certificates.
pub async fn extend(identity: &Identity, trusted: &str, nodes: &NodeMap) -> Result<Extended, NodeError> {
    let (name, mut failure) = (identity.name(), NodeError::NoSigner);
    for signer in signers::listed(nodes) {
        let attempt = async {
            let mut request = Request::new(name.id(), Want::Time);
            let ca_pem = ask(signer.all().collect(), Who::Member(identity), &request).await?.ca_pem;
            let ca_pem = if key::succeeds(trusted, &ca_pem) { trusted.to_owned() } else { ca_pem };
            if !own::is_due(identity, Some(&ca_pem), cairn_clock::now().wall)? {
                return Ok(Extended { ca_pem, cert_pem: None });
            }
            request.want = Some(Want::Extension);
            request.keys.insert(name.clone(), identity.public_key().to_string());
            let mut answer = ask(signer.all().collect(), Who::Member(identity), &request).await?;
            let cert_pem = answer.certificates.remove(name).ok_or_else(|| missing(name))?;
            Ok(Extended { ca_pem, cert_pem: Some(cert_pem) })
        };
        match attempt.await {
            Ok(extended) => return Ok(extended),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn for_keys(node: &str, keys: BTreeMap<EntityName, String>) -> Request {
    Request { keys, ..Request::new(node, Want::Certificates) }
}

fn new_keys(names: &[EntityName]) -> Result<BTreeMap<EntityName, NewKey>, NodeError> {
    let new = |name: &EntityName| Ok((name.clone(), NewKey::create().map_err(CreateError::from)?));
    names.iter().map(new).collect()
}

fn public(keys: &BTreeMap<EntityName, NewKey>) -> BTreeMap<EntityName, String> {
    keys.iter().map(|(name, key)| (name.clone(), key.public.to_string())).collect()
}

fn joined(certified: Certified, keys: BTreeMap<EntityName, NewKey>) -> Result<Joined, NodeError> {
    let Certified { fsid, monitors, authority, ca_pem, mut certificates, .. } = certified;
    let mut credentials = BTreeMap::new();
    for (name, key) in keys {
        let certificate = certificates.remove(&name).ok_or_else(|| missing(&name))?;
        credentials.insert(name, key.with_certificate(ca_pem.clone(), certificate));
    }
    Ok(Joined { fsid, monitors, authority, credentials })
}

fn missing(name: &EntityName) -> NodeError {
    NodeError::Rejected(format!("no certificate for {name} came"))
}

fn too_old(signer: SocketAddrs) -> NodeError {
    NodeError::Unavailable(format!(
        "the machine at {} has the CA key, but runs an older cairn: upgrade it",
        signer.ip()
    ))
}

/// Asks one signer after the other, until one answers for the cluster.
async fn ask_any(layout: &Layout, node: &NodeConf, request: &Request) -> Result<Certified, NodeError> {
    let (mut tried, mut failure) = (Vec::new(), NodeError::NoSigner);
    let mut candidates = [vec![node.authority], signers::remembered(layout)].concat();
    for asks_monitors in [false, true] {
        if asks_monitors {
            let Ok((_, nodes)) = OfMonitors::open(layout).await?.members().await else { break };
            candidates = signers::listed(&nodes);
            if candidates.is_empty() {
                return Err(NodeError::NoSigner);
            }
        }
        for &signer in &candidates {
            if tried.contains(&signer) {
                continue;
            }
            tried.push(signer);
            match ask_one(layout, signer, request).await {
                answer @ (Ok(_) | Err(NodeError::Rejected(_) | NodeError::Removed { .. })) => return answer,
                // The reason of one that answers says more than the silence of another.
                Err(_) if matches!(failure, NodeError::Unavailable(_)) => {}
                Err(error) => failure = error,
            }
        }
    }
    Err(failure)
}

async fn ask_one(layout: &Layout, signer: SocketAddrs, request: &Request) -> Result<Certified, NodeError> {
    let (files, addrs) = (ClientConf::load(&layout.client_conf())?.identity, Vec::from_iter(signer.all()));
    let identity = if own::is_valid(&files)? || key::load(layout).is_ok() {
        own::identity(layout)?
    } else {
        let trusted = key::trusted(layout)?;
        let (_, certificate) = provisional(addrs.clone(), Who::Stranger(&trusted), &files, None).await?;
        own::with_certificate(&files, &trusted, &certificate)?
    };
    ask(addrs, Who::Member(&identity), request).await
}

/// Asks for a provisional certificate for this machine's key. Returns it beside the answer.
pub(super) async fn provisional(
    addrs: Vec<SocketAddr>,
    who: Who<'_>,
    files: &IdentityFiles,
    token: Option<String>,
) -> Result<(Certified, String), NodeError> {
    let own = files.load()?;
    let keys = [(own.name().clone(), own.public_key().to_string())].into();
    let request = Request { token, keys, ..Request::new(own.name().id(), Want::Provisional) };
    let mut answer = ask(addrs, who, &request).await?;
    let certificate = answer.certificates.remove(own.name()).ok_or_else(|| missing(own.name()))?;
    Ok((answer, certificate))
}
