//! New certificates for a machine whose agent cannot get them by itself.

use super::client::{provisional, renew};
use super::clocks::Verdict;
use super::entities::OfMonitors;
use super::talk::Who;
use super::{key, own, signers};
use crate::NodeError;
use cairn_conf::{ClientConf, CreateError, Layout, NodeConf};
use cairn_net::JoinToken;
use cairn_types::EntityName;

/// Replaces this machine's invalid certificates, and returns their names. With `trusts_clock`, a machine with the CA key
/// does so even if it finds no clock to compare its own with.
pub async fn recover(layout: &Layout, trusts_clock: bool) -> Result<Vec<EntityName>, NodeError> {
    let Some(node) = NodeConf::load(layout)? else { return own::renew_here(layout) };
    let Ok(ca) = key::load(layout) else { return renew(layout).await };
    if own::are_valid(layout)? {
        return Ok(Vec::new());
    }
    let mut verdict = signers::compare_directly(layout, &node).await?;
    if verdict != Verdict::Agrees
        && let Ok((of_quorum, _)) = signers::consult(&node, &ca, &OfMonitors::open(layout).await?).await
    {
        verdict = of_quorum;
    }
    match verdict {
        Verdict::Unknown if trusts_clock => {}
        Verdict::Unknown => {
            return Err(NodeError::Unavailable(format!(
                "no quorum answers, so this machine's clock cannot be checked: if it is {} now, repeat the command with \
                 --trust-clock",
                cairn_clock::now().wall
            )));
        }
        verdict => verdict.allow(&node.name).map_err(NodeError::Unavailable)?,
    }
    own::renew_here(layout)
}

/// The same for a machine that knows none of today's signers, or not today's CA. A join string tells it both.
pub async fn recover_from(
    layout: &Layout,
    node: &NodeConf,
    token: &JoinToken,
) -> Result<Vec<EntityName>, NodeError> {
    let files = ClientConf::load(&layout.client_conf())?.identity;
    let who = Who::Invited(token.ca);
    let (answer, certificate) =
        provisional(token.addresses.clone(), who, &files, Some(token.to_string())).await?;
    {
        let _lock = key::lock(layout)?;
        // First, since it refuses a certificate of another cluster.
        files.renew(&certificate)?;
        layout.trust(&answer.ca_pem)?;
        layout.set_monitors(&answer.monitors)?;
    }
    if matches!(key::load(layout), Err(NodeError::Create(CreateError::Identity(_)))) {
        // It is that of a former CA.
        key::delete(layout)?;
    }
    signers::remember(layout, &[answer.authority])?;
    let mut renewed = renew(layout).await?;
    // The agent may have been faster.
    if !renewed.contains(&node.client()) {
        renewed.insert(0, node.client());
    }
    Ok(renewed)
}
