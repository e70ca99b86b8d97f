//! What commands do with certificates, on the real machine.

use super::env::System;
use super::{Extended, Joined, client, own, rules, signers};
use crate::NodeError;
use cairn_conf::{Layout, NodeConf};
use cairn_mon_api::NodeMap;
use cairn_net::{ClusterCa, Credentials, Identity, JoinToken};
use cairn_types::{EntityName, SocketAddrs};
use std::time::Duration;

/// Joins a cluster as the machine `node`, with certificates for these entities.
pub async fn join(token: &JoinToken, node: &str, names: &[EntityName]) -> Result<Joined, NodeError> {
    client::join(&System, token, node, names).await
}

/// Tells the authority that this machine has its certificates. From then on, its join token is useless.
pub async fn report_arrival(layout: &Layout) -> Result<(), NodeError> {
    client::report_arrival(&System, layout).await
}

/// Returns a new certificate and key for a daemon of this machine, or for a client that an operator makes.
pub async fn credentials(layout: &Layout, name: &EntityName) -> Result<Credentials, NodeError> {
    client::credentials(&System, layout, name).await
}

/// Returns a join token of this machine, or of another one if this one cannot sign.
pub async fn invitation(
    layout: &Layout,
    node: &NodeConf,
    lifetime: Duration,
) -> Result<JoinToken, NodeError> {
    client::invitation(&System, layout, node, lifetime).await
}

/// Renews certificates of this machine that are invalid or expire after less than
/// [`RENEWAL_BEFORE`](cairn_net::pki::RENEWAL_BEFORE), and all of them when the authority has changed. Their keys stay.
/// Returns the renewed ones.
pub async fn renew(layout: &Layout) -> Result<Vec<EntityName>, NodeError> {
    client::renew(&System, layout).await
}

/// Renews the certificate of a client with the rights of a hypervisor if it is due. `trusted` has its CA certificates.
pub async fn extend(identity: &Identity, trusted: &str, nodes: &NodeMap) -> Result<Extended, NodeError> {
    client::extend(&System, identity, trusted, nodes).await
}

/// Renews the certificates that are due with this directory's CA key and this machine's clock. Their keys stay. Returns
/// the renewed ones.
pub fn renew_here(layout: &Layout) -> Result<Vec<EntityName>, NodeError> {
    own::renew_here(&System, layout)
}

/// Replaces this machine's invalid certificates, and returns their names. With `trusts_clock`, a machine with the CA key
/// does so even if it finds no clock to compare its own with.
pub async fn recover(layout: &Layout, trusts_clock: bool) -> Result<Vec<EntityName>, NodeError> {
    super::recover::recover(&System, layout, trusts_clock).await
}

/// The same for a machine that knows none of today's signers, or not today's CA. A join token tells it both.
pub async fn recover_from(
    layout: &Layout,
    node: &NodeConf,
    token: &JoinToken,
) -> Result<Vec<EntityName>, NodeError> {
    super::recover::recover_from(&System, layout, node, token).await
}

/// Creates a join token that is valid for one machine and for `lifetime`. Only this machine accepts it, so no two
/// signers admit a machine each.
pub fn invite(layout: &Layout, authority: SocketAddrs, lifetime: Duration) -> Result<JoinToken, NodeError> {
    rules::invite(&System, layout, authority, lifetime)
}

/// Replaces the CA on this machine, and has the other signers fetch it. Returns those that could not be told. They
/// fetch it when they are back.
pub async fn publish_ca(layout: &Layout, node: &NodeConf, ca: &ClusterCa) -> Result<Vec<String>, NodeError> {
    signers::publish_ca(&System, layout, node, ca).await
}

/// Names those whom the end of the trust in the former CA may cut off.
pub async fn left_behind(layout: &Layout, node: &NodeConf) -> Result<Vec<String>, NodeError> {
    signers::left_behind(&System, layout, node).await
}
