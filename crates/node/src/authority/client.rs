//! Asking for certificates.

use super::canary::Canary;
use super::entities::Entities;
use super::env::Env;
use super::talk::Who;
use super::{Certified, Request, Want, key, own, rules, signers};
use crate::NodeError;
use cairn_conf::{ClientConf, CreateError, IdentityFiles, Layout, NodeConf, read_ca};
use cairn_mon_api::NodeMap;
use cairn_net::{ClusterCa, Credentials, Identity, JoinToken, NewKey, Validity};
use cairn_types::{EntityKind, EntityName, Fsid, SocketAddrs};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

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

pub(super) async fn join(
    env: &impl Env,
    token: &JoinToken,
    node: &str,
    names: &[EntityName],
) -> Result<Joined, NodeError> {
    let keys = new_keys(names)?;
    let request = Request { token: Some(token.to_string()), ..for_keys(node, public(&keys)) };
    let certified = env.ask(token.addresses.clone(), Who::Invited(token.ca), &request).await?;
    joined(certified, keys)
}

pub(super) async fn report_arrival(env: &impl Env, layout: &Layout) -> Result<(), NodeError> {
    match NodeConf::load(layout)? {
        Some(node) => {
            ask_one(env, layout, node.authority, &for_keys(&node.name, BTreeMap::new())).await.map(drop)
        }
        None => Ok(()),
    }
}

pub(super) async fn credentials(
    env: &impl Env,
    layout: &Layout,
    name: &EntityName,
) -> Result<Credentials, NodeError> {
    let Some(node) = NodeConf::load(layout)? else {
        let issued = read_ca(layout)?.issue(name, Validity::from_now(env.time()));
        return Ok(issued.map_err(CreateError::from)?);
    };
    let keys = new_keys(std::slice::from_ref(name))?;
    let answer = ask_any(env, layout, &node, &for_keys(&node.name, public(&keys))).await?;
    // Before the monitor votes, so that no quorum lacks the key.
    if name.kind() == EntityKind::Mon
        && key::load(layout).is_err()
        && let Err(error) = fetch_key(env, layout, &node, Some(answer.authority)).await
    {
        tracing::info!("the node agent fetches the CA key later: {error}");
    }
    let mut credentials = joined(answer, keys)?.credentials.into_values();
    credentials.next().ok_or_else(|| missing(name))
}

pub(super) async fn invitation(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
    lifetime: Duration,
) -> Result<JoinToken, NodeError> {
    if let Some(own) = key::address(layout, node) {
        return rules::invite(env, layout, own, lifetime);
    }
    let request = Request::new(&node.name, Want::Invitation { lifetime_s: lifetime.as_secs() });
    let answer = ask_any(env, layout, node, &request).await?;
    answer.invitation.and_then(|token| token.0.parse().ok()).ok_or_else(|| too_old(answer.authority))
}

/// Fetches the CA key from this signer, or from any.
pub(super) async fn fetch_key(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
    from: Option<SocketAddrs>,
) -> Result<(), NodeError> {
    let request = Request::new(&node.name, Want::Key);
    let answer = match from {
        Some(signer) => ask_one(env, layout, signer, &request).await?,
        None => ask_any(env, layout, node, &request).await?,
    };
    let secret = answer.ca_key.ok_or_else(|| too_old(answer.authority))?;
    let ca = ClusterCa::from_pem(&answer.ca_pem, &secret.chain_pem, &secret.key_pem.0);
    key::store(layout, &ca.map_err(CreateError::from)?)
}

pub(super) async fn renew(env: &impl Env, layout: &Layout) -> Result<Vec<EntityName>, NodeError> {
    let Some(node) = NodeConf::load(layout)? else { return Ok(Vec::new()) };
    let first = ask_any(env, layout, &node, &for_keys(&node.name, BTreeMap::new())).await?;
    // That signer may not have learned of a replacement yet.
    let ca_pem = (!key::succeeds(&key::trusted(layout)?, &first.ca_pem)).then_some(first.ca_pem.as_str());
    // Either clock may be the wrong one. A signer with a wrong clock refuses, and the next one is asked.
    let mut due = own::due(layout, ca_pem, env.now().wall)?;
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
            match ask_any(env, layout, &NodeConf { authority: first.authority, ..node.clone() }, &request)
                .await
            {
                Err(error @ NodeError::Rejected(_)) => {
                    refusal = Some(error);
                    continue;
                }
                answer => answer?,
            };
        // Another signer has answered, with another CA. By its date, a certificate of the old one would pass for new.
        if key::each_ca(&certified.ca_pem).next() != key::each_ca(&first.ca_pem).next()
            && !Canary::RenewedByOldCa.is_on()
        {
            return Err(NodeError::Unavailable(
                "the signers do not have the same CA key yet; retry in a minute".to_owned(),
            ));
        }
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

/// What a hypervisor or another cluster stores after a renewal.
#[derive(Clone, Debug)]
pub struct Extended {
    /// The CA certificates to trust from now on.
    pub ca_pem: String,
    /// A new certificate for the same key, if one was due.
    pub cert_pem: Option<String>,
}

pub(super) async fn extend(
    env: &impl Env,
    identity: &Identity,
    trusted: &str,
    nodes: &NodeMap,
) -> Result<Extended, NodeError> {
    let (name, mut failure) = (identity.name(), NodeError::NoSigner);
    for signer in signers::listed(nodes) {
        let attempt = async {
            let mut request = Request::new(name.id(), Want::Time);
            let ca_pem = env.ask(signer.all().collect(), Who::Member(identity), &request).await?.ca_pem;
            let ca_pem = if key::succeeds(trusted, &ca_pem) { trusted.to_owned() } else { ca_pem };
            if !own::is_due(identity, Some(&ca_pem), env.now().wall)? {
                return Ok(Extended { ca_pem, cert_pem: None });
            }
            request.want = Want::Extension;
            request.keys.insert(name.clone(), identity.public_key().to_string());
            let mut answer = env.ask(signer.all().collect(), Who::Member(identity), &request).await?;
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
async fn ask_any(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
    request: &Request,
) -> Result<Certified, NodeError> {
    let (mut tried, mut failure) = (Vec::new(), NodeError::NoSigner);
    let mut candidates = [vec![node.authority], signers::remembered(layout)].concat();
    for asks_monitors in [false, true] {
        if asks_monitors {
            let Ok((_, nodes)) = env.monitors(layout).await?.members().await else { break };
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
            match ask_one(env, layout, signer, request).await {
                answer @ (Ok(_) | Err(NodeError::Rejected(_) | NodeError::Removed { .. })) => return answer,
                // The reason of one that answers says more than the silence of another.
                Err(_) if matches!(failure, NodeError::Unavailable(_)) => {}
                Err(error) => failure = error,
            }
        }
    }
    Err(failure)
}

async fn ask_one(
    env: &impl Env,
    layout: &Layout,
    signer: SocketAddrs,
    request: &Request,
) -> Result<Certified, NodeError> {
    let (files, addrs) = (ClientConf::load(&layout.client_conf())?.identity, Vec::from_iter(signer.all()));
    let identity = if own::is_valid(env, &files)? || key::load(layout).is_ok() {
        own::identity(env, layout)?
    } else {
        let trusted = key::trusted(layout)?;
        let mut answer = Err(NodeError::NoSigner);
        // The newest CA may have been lost with the only signer that had it.
        for ca in key::each_ca(&trusted) {
            answer = provisional(env, addrs.clone(), Who::Stranger(ca), &files, None).await;
            if !matches!(answer, Err(NodeError::Handshake { .. })) || Canary::NewestCaOnly.is_on() {
                break;
            }
        }
        let (_, certificate) = answer?;
        own::with_certificate(&files, &trusted, &certificate)?
    };
    env.ask(addrs, Who::Member(&identity), request).await
}

/// Asks for a provisional certificate for this machine's key. Returns it beside the answer.
pub(super) async fn provisional(
    env: &impl Env,
    addrs: Vec<SocketAddr>,
    who: Who<'_>,
    files: &IdentityFiles,
    token: Option<String>,
) -> Result<(Certified, String), NodeError> {
    let own = files.load()?;
    let keys = [(own.name().clone(), own.public_key().to_string())].into();
    let request = Request { token, keys, ..Request::new(own.name().id(), Want::Provisional) };
    let mut answer = env.ask(addrs, who, &request).await?;
    let certificate = answer.certificates.remove(own.name()).ok_or_else(|| missing(own.name()))?;
    Ok((answer, certificate))
}
