//! Who may connect. The list is in the OSD map, so that OSDs get each change in order with all others.

mod health;
#[cfg(test)]
mod tests;

pub(super) use health::check;

use super::limits::NAMESPACE_LEN_MAX;
use super::osd::{Draft, OsdState, mark_down};
use super::services::Command;
use super::{Refusal, limits::MAX_ENTITIES};
use cairn_ceph::namespaces::rights_of;
use cairn_mon_api::{AuthCommand, AuthList, Hypervisor, Reply};
use cairn_types::{AuthEntity, AuthKey, EntityKind, EntityName, OsdId, OsdMap, PoolId, Rights};
use cairn_wire::ErrorCode;
use thiserror::Error;

/// Pools in the rights of one entity.
const MAX_POOLS: usize = 64;
/// Keys of one client that work at the same time.
const MAX_KEYS: usize = 8;

/// The reason a request about entities was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
enum Rejected {
    #[error("{name} exists already: `cairn auth rotate {name}` gives it a new key")]
    Exists { name: EntityName },
    #[error("{name} is revoked: `cairn auth create` makes it anew")]
    Revoked { name: EntityName },
    #[error("{name} is not revoked: `cairn auth revoke {name}` does that")]
    NotRevoked { name: EntityName },
    #[error("{name} cannot have these rights: they are for another kind of entity")]
    WrongKind { name: EntityName },
    #[error("give 1 to {MAX_POOLS} pools that exist; `cairn pool ls` lists them")]
    BadPools,
    #[error("a namespace has 1 to {NAMESPACE_LEN_MAX} letters, digits, dots, hyphens and underscores")]
    BadNamespace,
    #[error("{name} is no hypervisor, and only those have pools: `cairn auth ls` lists the kinds")]
    NoHypervisor { name: EntityName },
    #[error(
        "{name} has {MAX_KEYS} keys that work: refuse all but the newest with `cairn auth revoke {name} --old-key`"
    )]
    TooManyKeys { name: EntityName },
    #[error("{name} is the last one that may change the cluster: create another operator first")]
    LastOperator { name: EntityName },
    #[error(
        "somebody else has just changed the rights of {name}: look at `cairn auth ls`, and repeat the change"
    )]
    Changed { name: EntityName },
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Refusal {
        let code = match rejected {
            Rejected::Exists { .. } => ErrorCode::EXIST,
            Rejected::Revoked { .. } | Rejected::NotRevoked { .. } | Rejected::Changed { .. } => {
                ErrorCode::BUSY
            }
            Rejected::WrongKind { .. }
            | Rejected::BadPools
            | Rejected::BadNamespace
            | Rejected::NoHypervisor { .. } => ErrorCode::INVAL,
            Rejected::TooManyKeys { .. } => ErrorCode::RANGE,
            Rejected::LastOperator { .. } => ErrorCode::PERM,
        };
        Refusal::OfService { code, why: rejected.to_string() }
    }
}

impl Command<OsdState> for AuthCommand {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, Refusal> {
        match self {
            AuthCommand::Create { name, key, rights } => {
                if let Rights::Hypervisor { pools } = rights {
                    check_pools(draft, pools.keys())?;
                }
                create(draft, name, *key, rights)?;
            }
            AuthCommand::Put(hypervisor) => put(draft, hypervisor)?,
            AuthCommand::Replace((hypervisor, seen)) => {
                if entity(draft.auth(), &hypervisor.name)?.rights != *seen {
                    return Err(Rejected::Changed { name: hypervisor.name.clone() }.into());
                }
                put(draft, hypervisor)?;
            }
            AuthCommand::AddKey { name, key } => add_key(draft, name, *key)?,
            AuthCommand::RevokeOldKeys { name } => {
                let entity = entity(draft.auth(), name)?;
                entity.keys = entity.keys.last().copied().into_iter().collect();
            }
            AuthCommand::Revoke { name } => revoke(draft, name)?,
            AuthCommand::Remove { name } => {
                if !entity(draft.auth(), name)?.is_revoked() {
                    return Err(Rejected::NotRevoked { name: name.clone() }.into());
                }
                draft.auth().remove(name);
                draft.next.namespace_grants.remove(name);
            }
        }
        Ok(Reply::Done)
    }
}

fn entity<'a>(auth: &'a mut AuthList, name: &EntityName) -> Result<&'a mut AuthEntity, Refusal> {
    auth.get_mut(name).ok_or_else(|| Refusal::NoEntity { name: name.clone() })
}

fn create(draft: &mut Draft<'_>, name: &EntityName, key: AuthKey, rights: &Rights) -> Result<(), Refusal> {
    if matches!(rights, Rights::Daemon { .. }) == (name.kind() == EntityKind::Client) {
        return Err(Rejected::WrongKind { name: name.clone() }.into());
    }
    let entity = AuthEntity::new(key, rights.clone());
    let auth = draft.auth();
    match auth.get(name) {
        // A repeated request.
        Some(known) if *known == entity => return Ok(()),
        Some(known) if !known.is_revoked() => return Err(Rejected::Exists { name: name.clone() }.into()),
        None if auth.len() >= MAX_ENTITIES => {
            return Err(Refusal::TooMany { what: "entities", limit: MAX_ENTITIES });
        }
        Some(_) | None => {}
    }
    auth.insert(name.clone(), entity);
    draft.next.namespace_grants.remove(name);
    Ok(())
}

fn check_pools<'a>(
    draft: &Draft<'_>,
    mut pools: impl ExactSizeIterator<Item = &'a PoolId>,
) -> Result<(), Rejected> {
    let are_good =
        (1..=MAX_POOLS).contains(&pools.len()) && pools.all(|pool| draft.map().pools.contains_key(pool));
    are_good.then_some(()).ok_or(Rejected::BadPools)
}

fn put(
    draft: &mut Draft<'_>,
    Hypervisor { name, grants, key, cephx_key }: &Hypervisor,
) -> Result<(), Refusal> {
    check_pools(draft, grants.iter().map(|grant| &grant.pool))?;
    // Other characters have a meaning in capabilities, in names of images or in listings.
    let is_plain = |text: &String| {
        (1..=NAMESPACE_LEN_MAX).contains(&text.len())
            && text.chars().all(|it| it.is_alphanumeric() || ".-_".contains(it))
    };
    if !grants.iter().flat_map(|grant| &grant.namespace).all(is_plain) {
        return Err(Rejected::BadNamespace.into());
    }
    let rights = rights_of(grants);
    if let Some(key) = key {
        create(draft, name, *key, &rights)?;
        cephx_key.iter().for_each(|cephx| _ = draft.next.cephx_keys.insert(key.hash, *cephx));
    }
    match entity(draft.auth(), name)? {
        entity if entity.is_revoked() => return Err(Rejected::Revoked { name: name.clone() }.into()),
        AuthEntity { rights: old @ Rights::Hypervisor { .. }, .. } => *old = rights,
        _ => return Err(Rejected::NoHypervisor { name: name.clone() }.into()),
    }
    match Vec::from_iter(grants.iter().filter(|grant| grant.namespace.is_some()).cloned()) {
        named if named.is_empty() => draft.next.namespace_grants.remove(name),
        named => draft.next.namespace_grants.insert(name.clone(), named),
    };
    Ok(())
}

fn add_key(draft: &mut Draft<'_>, name: &EntityName, key: AuthKey) -> Result<(), Refusal> {
    let (now, cephx_keys) = (draft.now, &draft.base.services.osd.cephx_keys);
    let AuthEntity { keys, rights } = entity(draft.auth(), name)?;
    if keys.is_empty() {
        return Err(Rejected::Revoked { name: name.clone() }.into());
    }
    if let Some(known) = keys.iter_mut().find(|known| known.hash == key.hash) {
        // Its certificate was renewed.
        known.expires = key.expires.max(known.expires);
        return Ok(());
    }
    match rights {
        // A machine makes a key for a new daemon, and another one if the answer is lost. None of them is in use.
        Rights::Daemon { .. } | Rights::Machine => drop(keys.drain(..keys.len() - 1)),
        // The client may use any of its keys.
        Rights::Operator | Rights::Monitoring | Rights::Hypervisor { .. } if keys.len() >= MAX_KEYS => {
            keys.retain(|known| known.expires > now || cephx_keys.contains_key(&known.hash));
            if keys.len() >= MAX_KEYS {
                return Err(Rejected::TooManyKeys { name: name.clone() }.into());
            }
        }
        Rights::Operator | Rights::Monitoring | Rights::Hypervisor { .. } => {}
    }
    keys.push(key);
    Ok(())
}

fn revoke(draft: &mut Draft<'_>, name: &EntityName) -> Result<(), Refusal> {
    let auth = draft.auth();
    let rights = match auth.get(name) {
        Some(entity) => entity.rights.clone(),
        // The certificate of a daemon is enough until its name has an entry.
        None if name.kind() == EntityKind::Client => return Err(Refusal::NoEntity { name: name.clone() }),
        None if auth.len() >= MAX_ENTITIES => {
            return Err(Refusal::TooMany { what: "entities", limit: MAX_ENTITIES });
        }
        None => Rights::Daemon { machine: None },
    };
    let (is_operator, is_machine) = (rights.is_operator(), rights == Rights::Machine);
    auth.insert(name.clone(), AuthEntity { keys: Vec::new(), rights });
    if is_operator {
        let entities = auth.len();
        let has_operator = auth.values().any(|entity| entity.rights.is_operator() && !entity.is_revoked());
        *draft.work += entities;
        if !has_operator {
            return Err(Rejected::LastOperator { name: name.clone() }.into());
        }
    }
    if is_machine {
        revoke_daemons(draft, name.id())?;
    }
    stop_osd(draft, name)
}

fn revoke_daemons(draft: &mut Draft<'_>, machine: &str) -> Result<(), Refusal> {
    let is_there = |entity: &AuthEntity| match &entity.rights {
        Rights::Daemon { machine: Some(known) } => known.as_str() == machine && !entity.is_revoked(),
        _ => false,
    };
    *draft.work += draft.map().auth.len();
    let daemons = draft.map().auth.iter().filter(|(_, entity)| is_there(entity));
    let daemons: Vec<EntityName> = daemons.map(|(name, _)| name.clone()).collect();
    for name in &daemons {
        entity(draft.auth(), name)?.keys.clear();
        stop_osd(draft, name)?;
    }
    Ok(())
}

/// Marks a revoked OSD down. Other OSDs and clients stop talking to it with the same epoch.
fn stop_osd(draft: &mut Draft<'_>, name: &EntityName) -> Result<(), Refusal> {
    match name.osd_id() {
        Some(osd) if draft.map().osds.contains_key(&osd) => mark_down(draft, osd, false),
        _ => Ok(()),
    }
}

/// Revokes the certificate of an OSD whose store was given up. The next OSD with this number may be on another
/// machine.
pub(super) fn release_osd(map: &mut OsdMap, osd: OsdId) {
    let name = EntityName::from(osd);
    if let Some(entity) = map.auth.get(&name).cloned() {
        let released = AuthEntity { keys: Vec::new(), rights: Rights::Daemon { machine: None } };
        if entity != released {
            map.auth.insert(name, released);
        }
    }
}
