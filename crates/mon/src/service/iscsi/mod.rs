//! The service for iSCSI. `docs/internals/iscsi.md` has the design.
//!
//! | behaviour | module |
//! |---|---|
//! | state, and requests of operators | here |
//! | changes of the owner, and their fences | `owners` |
//! | the leader's choice of owners | `watch` |
//! | health checks | `health` |

mod health;
mod owners;
#[cfg(test)]
mod tests;
mod watch;

pub(super) use owners::{fences, forget_gateway, log_entries};
pub use watch::Watch;

use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::vms::images;
use super::{ApplyError, ClusterState, Genesis, Refusal, clip};
use cairn_mon_api::iscsi::{
    Edit, IscsiCommand, IscsiMap, Ownership, SECRET_LEN, Secrets, Target, check_iqn, check_name,
};
use cairn_mon_api::{LeaderCommand, NamedImage, Query, Reading, Reply};
use cairn_types::{HostName, SessionId, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

const TARGETS_MAX: usize = 256;
const LUNS_MAX: usize = 4_096;
const INITIATORS_MAX: usize = 1_024;
const INITIATORS_OF_TARGET_MAX: usize = 128;
const PORTALS_OF_GATEWAY_MAX: usize = 8;

fn refused(code: ErrorCode, why: impl Into<String>) -> Refusal {
    Refusal::OfService { code, why: why.into() }
}

fn invalid(why: impl Into<String>) -> Refusal {
    refused(ErrorCode::INVAL, why)
}

fn within(count: usize, limit: usize, what: &'static str) -> Result<(), Refusal> {
    if count > limit { Err(Refusal::TooMany { what, limit }) } else { Ok(()) }
}

fn target<'a>(map: &'a mut IscsiMap, name: &str) -> Result<&'a mut Target, Refusal> {
    let why = || format!("there is no iSCSI target '{}'; `cairn iscsi ls` lists them", clip(name));
    map.targets.get_mut(name).ok_or_else(|| refused(ErrorCode::NOENT, why()))
}

/// What a transaction changes. `None` removes an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IscsiChange {
    version: u64,
    portals: BTreeMap<HostName, Option<Vec<SocketAddr>>>,
    initiators: BTreeMap<String, Option<Secrets>>,
    targets: BTreeMap<String, Option<Target>>,
    fenced: BTreeMap<SessionId, Option<HostName>>,
}

impl Service for IscsiMap {
    type Draft = IscsiMap;
    type Change = IscsiChange;
    type Watch = Watch;

    fn new(_: &Genesis) -> Self {
        IscsiMap::default()
    }

    fn absent() -> Option<Self> {
        Some(IscsiMap::default())
    }

    fn is_stored(&self) -> bool {
        *self != IscsiMap::default()
    }

    fn draft(&self) -> IscsiMap {
        self.clone()
    }

    fn lead(draft: &mut ServiceDraft<'_, Self>, command: &LeaderCommand) -> Option<Result<Reply, Refusal>> {
        let LeaderCommand::Iscsi(decision) = command else { return None };
        owners::decide(draft.next, decision);
        Some(Ok(Reply::Done))
    }

    fn changes(&self, next: IscsiMap, _: Timestamp) -> Option<IscsiChange> {
        (self.version != next.version).then(|| IscsiChange {
            version: next.version,
            portals: changes(&self.portals, &next.portals),
            initiators: changes(&self.initiators, &next.initiators),
            targets: changes(&self.targets, &next.targets),
            fenced: changes(&self.fenced, &next.fenced),
        })
    }

    fn apply(&mut self, change: &IscsiChange) -> Result<(), ApplyError> {
        self.version = change.version;
        set(&mut self.portals, &change.portals);
        set(&mut self.initiators, &change.initiators);
        set(&mut self.targets, &change.targets);
        set(&mut self.fenced, &change.fenced);
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        let Query::IscsiToServe(known) = query else { return None };
        Some(Ok(Reading::IscsiToServe((known != self.version).then(|| self.clone()))))
    }
}

impl Command<IscsiMap> for IscsiCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, IscsiMap>) -> Result<Reply, Refusal> {
        let (map, base) = (&mut *draft.next, draft.base);
        map.version += 1;
        *draft.work += map.targets.len();
        match self {
            IscsiCommand::SetPortals(portals) => set_portals(map, base, portals)?,
            IscsiCommand::Create { name, iqn, edit } => {
                check_name(name).and_then(|()| check_iqn(iqn)).map_err(invalid)?;
                if map.targets.contains_key(name) {
                    let why = format!("iSCSI target {name} exists; change it with `cairn iscsi set {name}`");
                    return Err(refused(ErrorCode::EXIST, why));
                }
                let ownership = Ownership { term: map.version, ..Ownership::default() };
                let (luns, initiators) = Default::default();
                map.targets.insert(name.clone(), Target { iqn: iqn.clone(), luns, initiators, ownership });
                within(map.targets.len(), TARGETS_MAX, "iSCSI targets")?;
                *draft.work += apply_edit(map, name, edit)?;
            }
            IscsiCommand::Edit { name, edit } => *draft.work += apply_edit(map, name, edit)?,
            IscsiCommand::Remove { name } => {
                target(map, name)?;
                map.targets.remove(name);
                forget_initiators(map);
            }
            IscsiCommand::SetSecrets { initiators, secrets } => {
                check_secrets(secrets)?;
                for name in initiators {
                    let why =
                        || format!("no iSCSI target allows {}; `cairn iscsi ls` lists them", clip(name));
                    *map.initiators.get_mut(name).ok_or_else(|| refused(ErrorCode::NOENT, why()))? =
                        secrets.clone();
                }
            }
            IscsiCommand::Move { name, to } => owners::request_move(map, base, name, to)?,
            IscsiCommand::Register { name, term, session } => owners::register(map, name, *term, *session)?,
            IscsiCommand::Release { name, session, is_idle } => {
                owners::release(map, name, *session, *is_idle)
            }
        }
        Ok(Reply::Done)
    }
}

fn set_portals(
    map: &mut IscsiMap,
    state: &ClusterState,
    portals: &BTreeMap<HostName, Vec<SocketAddr>>,
) -> Result<(), Refusal> {
    let mgrs = state.mgr_map();
    let mgrs = mgrs.active.iter().map(|(name, _)| name).chain(mgrs.standbys.keys()).map(String::as_str);
    let known: BTreeSet<&str> = mgrs.chain(state.services.nodes.nodes.keys().map(HostName::as_str)).collect();
    for (gateway, addresses) in portals {
        if addresses.is_empty() && map.portals.remove(gateway).is_some() {
            continue;
        }
        if !known.contains(gateway.as_str()) && !map.portals.contains_key(gateway) {
            let why =
                format!("there is no machine {gateway}: use one of {}", Vec::from_iter(known).join(", "));
            return Err(refused(ErrorCode::NOENT, why));
        }
        within(addresses.len(), PORTALS_OF_GATEWAY_MAX, "iSCSI addresses of one machine")?;
        if !addresses.is_empty() {
            map.portals.insert(gateway.clone(), addresses.clone());
        }
    }
    let mut seen = BTreeSet::new();
    for address in map.portals.values().flatten() {
        if address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0 {
            return Err(invalid(format!(
                "invalid address {address}: must be one that initiators connect to"
            )));
        }
        if !seen.insert(address) {
            return Err(invalid(format!("the address {address} is given twice: each machine needs its own")));
        }
    }
    Ok(())
}

fn check_secrets(Secrets { initiator, target }: &Secrets) -> Result<(), Refusal> {
    // They stand in the commands of four different shells.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.+=@".contains(c);
    let is_valid = |secret: &str| SECRET_LEN.contains(&secret.len()) && secret.chars().all(is_plain);
    if is_valid(&initiator.0) && is_valid(&target.0) && initiator != target {
        return Ok(());
    }
    Err(invalid("invalid CHAP secret: must be 12 to 16 letters, digits and signs of -_.+=@"))
}

/// Returns the number of entries examined.
fn apply_edit(map: &mut IscsiMap, name: &str, edit: &Edit) -> Result<usize, Refusal> {
    let mut next = target(map, name)?.clone();
    // An initiator that has not noticed a removal must not find another disk under the same number.
    let mut free = Vec::from_iter((0..=u8::MAX).rev().filter(|number| !next.luns.contains_key(number)));
    for number in &edit.remove {
        let why = || format!("iSCSI target {name} has no LUN {number}; `cairn iscsi ls` lists them");
        next.luns.remove(number).ok_or_else(|| refused(ErrorCode::NOENT, why()))?;
    }
    for lun in &edit.add {
        lun.image.check().map_err(|error| invalid(error.to_string()))?;
        let others =
            map.luns().filter(|(other, ..)| *other != name).map(|(other, _, lun)| (other.as_str(), lun));
        let mut all = others.chain(next.luns.values().map(|lun| (name, lun)));
        if let Some((other, _)) = all.find(|(_, other)| other.image.is_same(&lun.image)) {
            let why = format!("image {} is a LUN of iSCSI target {other} already", lun.image.name);
            return Err(refused(ErrorCode::BUSY, why));
        }
        drop(all);
        let number = free.pop().ok_or(Refusal::TooMany { what: "LUNs of one target", limit: 256 })?;
        next.luns.insert(number, lun.clone());
    }
    for initiator in &edit.deny {
        if !next.initiators.remove(initiator) {
            let why = format!(
                "iSCSI target {name} does not allow {}; `cairn iscsi ls` lists who may",
                clip(initiator)
            );
            return Err(refused(ErrorCode::NOENT, why));
        }
    }
    for (initiator, secrets) in &edit.allow {
        check_iqn(initiator).map_err(invalid)?;
        check_secrets(secrets)?;
        next.initiators.insert(initiator.clone());
        if !map.initiators.contains_key(initiator) {
            map.initiators.insert(initiator.clone(), secrets.clone());
        }
    }
    within(next.initiators.len(), INITIATORS_OF_TARGET_MAX, "initiators of one target")?;
    map.targets.insert(name.to_owned(), next);
    forget_initiators(map);
    within(map.initiators.len(), INITIATORS_MAX, "iSCSI initiators")?;
    let luns = map.luns().count();
    within(luns, LUNS_MAX, "LUNs").map(|()| luns * (edit.add.len() + 1))
}

fn forget_initiators(map: &mut IscsiMap) {
    let allowed: BTreeSet<&String> = map.targets.values().flat_map(|target| &target.initiators).collect();
    for name in Vec::from_iter(map.initiators.keys().filter(|name| !allowed.contains(name)).cloned()) {
        map.initiators.remove(&name);
    }
}

/// Follows the rename of an image.
pub(super) fn name_image(map: &mut IscsiMap, named: &NamedImage) {
    let new = images::reference(named);
    let found = map.luns().find(|(.., lun)| lun.image.is_same(&new) && lun.image != new);
    if let Some((name, number)) = found.map(|(name, number, _)| (name.clone(), number))
        && let Some(lun) = map.targets.get_mut(&name).and_then(|target| target.luns.get_mut(&number))
    {
        lun.image = new;
        map.version += 1;
    }
}

/// A copy without what changes by itself.
pub(super) fn without_owners(map: &IscsiMap) -> IscsiMap {
    let bare = |target: &Target| Target { ownership: Ownership::default(), ..target.clone() };
    let targets = map.targets.iter().map(|(name, target)| (name.clone(), bare(target))).collect();
    IscsiMap { version: 0, targets, fenced: Default::default(), ..map.clone() }
}
