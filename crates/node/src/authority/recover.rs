//! New certificates for a machine whose agent cannot get them by itself.

use super::client::{provisional, renew};
use super::clocks::Verdict;
use super::env::Env;
use super::talk::Who;
use super::{key, own, signers};
use crate::NodeError;
use cairn_conf::{ClientConf, CreateError, Layout, NodeConf};
use cairn_net::JoinToken;
use cairn_types::EntityName;

pub(super) async fn recover(
    env: &impl Env,
    layout: &Layout,
    trusts_clock: bool,
) -> Result<Vec<EntityName>, NodeError> {
    let Some(node) = NodeConf::load(layout)? else { return own::renew_here(env, layout) };
    let Ok(ca) = key::load(layout) else { return renew(env, layout).await };
    if own::are_valid(env, layout)? {
        return Ok(Vec::new());
    }
    let mut verdict = signers::compare_directly(env, layout, &node).await?;
    if verdict != Verdict::Agrees
        && let Ok((of_quorum, _)) = signers::consult(env, &node, &ca, &env.monitors(layout).await?).await
    {
        verdict = of_quorum;
    }
    match verdict {
        Verdict::Unknown if trusts_clock => {}
        Verdict::Unknown => {
            return Err(NodeError::Unavailable(format!(
                "no quorum answers, so this machine's clock cannot be checked: if it is {} now, repeat the command with \
                 --trust-clock",
                env.now().wall
            )));
        }
        verdict => verdict.allow(&node.name).map_err(NodeError::Unavailable)?,
    }
    own::renew_here(env, layout)
}

pub(super) async fn recover_from(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
    token: &JoinToken,
) -> Result<Vec<EntityName>, NodeError> {
    let files = ClientConf::load(&layout.client_conf())?.identity;
    let who = Who::Invited(token.ca);
    let (answer, certificate) =
        provisional(env, token.addresses.clone(), who, &files, Some(token.to_string())).await?;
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
    let mut renewed = renew(env, layout).await?;
    // The agent may have been faster.
    if !renewed.contains(&node.client()) {
        renewed.insert(0, node.client());
    }
    Ok(renewed)
}
