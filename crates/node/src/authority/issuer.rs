//! What a signer answers.

use super::canary::Canary;
use super::entities::Entities;
use super::env::Env;
use super::rules::{
    admit, arrived, check_holder, check_hypervisor, check_listed, check_member, invite, record, withdraw,
};
use super::{ANSWER_TIMEOUT, CaKey, Certified, Reply, Request, Want, key, own, shares, signers};
use cairn_conf::{ClientConf, Layout, NodeConf};
use cairn_mon_api::notices::Secret;
use cairn_net::{ClusterCa, PeerId, PublicKey, Validity};
use cairn_types::{AuthKey, EntityName, OsdMap, Timestamp};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::Notify;

#[derive(Debug)]
pub(crate) struct Issuer<V, E> {
    pub env: V,
    pub entities: E,
    pub layout: Layout,
    pub node: NodeConf,
    /// Has the agent look for a newer CA.
    pub wake: Arc<Notify>,
}

fn unavailable(why: impl Display) -> Reply {
    Reply::Unavailable(why.to_string())
}

impl<V: Env, E: Entities> Issuer<V, E> {
    pub(super) async fn reply(&self, ca: &ClusterCa, request: &Request, member: Option<&PeerId>) -> Reply {
        match self.decide(ca, request, member).await {
            Ok(certified) => Reply::Certified(Box::new(certified)),
            Err(refusal) => refusal,
        }
    }

    async fn decide(
        &self,
        ca: &ClusterCa,
        request: &Request,
        member: Option<&PeerId>,
    ) -> Result<Certified, Reply> {
        let (want, layout) = (request.want, &self.layout);
        let now = self.env.now().wall;
        let mut answer = Certified {
            fsid: ca.fsid(),
            monitors: Vec::new(),
            authority: self.node.authority,
            ca_pem: ca.certificate_pem().to_owned(),
            certificates: BTreeMap::new(),
            time: Some(now),
            ca_key: None,
            invitation: None,
            shares: Vec::new(),
        };
        if want == Want::Time {
            if let Some(claimed) = request.signs_at
                && let Err(error) = signers::learn(&self.env, layout, &self.node, ca, claimed).await
            {
                tracing::warn!("cannot remember the signer at {claimed}: {error}");
            }
            return Ok(answer);
        }
        if let Want::Shares(of) = &want {
            let read = tokio::time::timeout(shares::MAP_TIMEOUT, self.entities.read()).await;
            let map = read.ok().and_then(Result::ok).map(|(map, _)| map);
            answer.shares = shares::answer(layout, map.as_ref(), member, of).map_err(Reply::Rejected)?;
            return Ok(answer);
        }
        answer.monitors = ClientConf::load(&layout.client_conf()).map_err(unavailable)?.monitors;
        let (map, tree) = self.entities.read().await.map_err(unavailable)?;
        let allowed = match (member, want) {
            (Some(peer), _) if map.is_revoked(&peer.name, &peer.key) => {
                return Err(Reply::Removed(format!(
                    "{peer} was removed from this cluster, or its key was revoked"
                )));
            }
            (Some(peer), Want::Extension) => check_hypervisor(request, peer, &map),
            (Some(peer), _) => {
                check_member(request, peer, (&map, &tree)).map(|()| arrived(layout, &request.node))
            }
            (None, Want::Certificates) => admit(layout, request, ca.fingerprint(), &map, now),
            (None, Want::Provisional) => check_listed(request, &map),
            (None, _) => Err("only a machine of the cluster may ask for this".to_owned()),
        };
        allowed.map_err(Reply::Rejected)?;
        match want {
            Want::Time | Want::Shares(_) => {}
            Want::Refresh => self.wake.notify_one(),
            Want::Key => {
                let (mons, nodes) = self.entities.members().await.map_err(unavailable)?;
                check_holder(&request.node, &mons, &nodes).map_err(Reply::Rejected)?;
                answer.ca_key =
                    Some(CaKey { key_pem: Secret(ca.key_pem()), chain_pem: ca.chain_pem().to_owned() });
                tracing::info!("{} gets the CA key", request.node);
            }
            Want::Invitation { lifetime_s } => {
                self.check_fit(ca).await?;
                let token = invite(&self.env, layout, self.node.authority, Duration::from_secs(lifetime_s));
                answer.invitation = Some(Secret(token.map_err(unavailable)?.to_string()));
            }
            // Anybody may have asked, so the monitors are not told. It is useless without the private key.
            Want::Provisional => {
                self.check_fit(ca).await?;
                answer.certificates = certify(ca, request, own::provisional_validity(&self.env))?;
                withdraw(layout, request);
            }
            Want::Certificates if request.keys.is_empty() => {}
            Want::Certificates | Want::Renewal | Want::Extension => {
                for (name, key) in &request.keys {
                    if want == Want::Renewal && map.is_revoked(name, &parse(name, key)?.hash()) {
                        return Err(Reply::Rejected(format!("the key of {name} is revoked")));
                    }
                }
                self.check_fit(ca).await?;
                let validity = key::validity(layout, ca, self.env.time()).map_err(unavailable)?;
                answer.certificates = certify(ca, request, validity)?;
                self.record(request, &map, validity).await?;
            }
        }
        Ok(answer)
    }

    /// Fails if this machine's clock is wrong, or its key outdated.
    async fn check_fit(&self, ca: &ClusterCa) -> Result<(), Reply> {
        let before = self.env.now().wall;
        let (verdict, is_outdated) =
            signers::consult(&self.env, &self.node, ca, &self.entities).await.map_err(unavailable)?;
        if is_outdated {
            self.wake.notify_one();
            return Err(unavailable(signers::outdated(&self.node.name)));
        }
        if u128::from(before.0.abs_diff(self.env.now().wall.0)) > ANSWER_TIMEOUT.as_millis() {
            return Err(unavailable(format!(
                "the clock of {} was set while it was checked; retry",
                self.node.name
            )));
        }
        verdict.allow(&self.node.name).map_err(unavailable)
    }

    /// Tells the monitors which keys the names have from now on.
    async fn record(&self, request: &Request, map: &OsdMap, validity: Validity) -> Result<(), Reply> {
        // Certificates have whole seconds.
        let expires = validity.not_after.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let expires = Timestamp(expires * 1000);
        for (name, key) in &request.keys {
            // The answer may get lost. The machine reports the new end when it has stored the certificate.
            if request.want == Want::Renewal
                && map.auth.contains_key(name)
                && !Canary::RecordedBeforeDelivery.is_on()
            {
                continue;
            }
            let hash = parse(name, key)?.hash();
            if let Some(command) = record(map, &request.node, name, AuthKey { hash, expires }) {
                self.entities.change(command).await.map_err(Reply::Rejected)?;
            }
        }
        Ok(())
    }
}

fn parse(name: &EntityName, key: &str) -> Result<PublicKey, Reply> {
    key.parse().map_err(|error| Reply::Rejected(format!("{name}: {error}")))
}

fn certify(
    ca: &ClusterCa,
    request: &Request,
    validity: Validity,
) -> Result<BTreeMap<EntityName, String>, Reply> {
    let sign = |(name, key): (&EntityName, &String)| {
        Ok((name.clone(), ca.certify(name, &parse(name, key)?, validity).map_err(unavailable)?))
    };
    request.keys.iter().map(sign).collect()
}
