//! Cluster flags, full ratios, levels and the blocklist.

use super::ceph::spare_waiting;
use super::limits::{MAX_BLOCKLIST, MAX_BLOCKLIST_MS, MAX_FENCED_SESSIONS};
use super::{Block, Command, Draft, OsdState, Refusal, Working};
use crate::service::vms::fence::{is_fenced, vm_of};
use cairn_mon_api::timing::LOCK_FENCE_MS;
use cairn_mon_api::{ClusterCommand, LockOwner, Reply};
use cairn_types::{
    BlocklistEntry, Fenced, Level, Levels, OsdFlag, Ratio, Ratios, SessionId, SharedMap, Timestamp,
};
use cairn_wire::ErrorCode;
use std::net::IpAddr;

impl Command<OsdState> for ClusterCommand {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, Refusal> {
        let map = &mut draft.next.osd_map;
        match self {
            ClusterCommand::Flag { flag: OsdFlag::Full, .. } => {
                return Err(Refusal::FlagOfTheMonitors { flag: "full" });
            }
            ClusterCommand::Flag { flag, on } => map.flags = map.flags.with(*flag, *on),
            ClusterCommand::Ratios(ratios) => {
                let Ratios { nearfull, backfillfull, full } = *ratios;
                if nearfull > backfillfull || backfillfull > full || full > Ratio::ONE {
                    return Err(Refusal::BadRatios { nearfull, backfillfull, full });
                }
                map.ratios = *ratios;
            }
            ClusterCommand::Raise(Levels { cluster, clients }) => {
                let (cluster, clients) = (map.levels.cluster.max(*cluster), map.levels.clients.max(*clients));
                if cluster.max(clients) > Level::NEWEST {
                    return Err(Refusal::NoLevel { level: cluster.max(clients) });
                }
                if clients > cluster {
                    return Err(Refusal::NeedsLevel { needed: clients, has: cluster });
                }
                map.levels = Levels { cluster, clients };
            }
            ClusterCommand::Block { who, addr, for_ms } => {
                // A client that breaks a lock gives the owner's address. An operator does not.
                if addr.is_some() {
                    spare_vms(draft, who)?;
                    spare_waiting(draft, who)?;
                }
                fence(draft, who, *addr, *for_ms)?;
            }
            ClusterCommand::BlockSilent(LockOwner { session, addr }) => {
                let who = Fenced::Session(*session);
                spare_vms(draft, &who)?;
                spare_waiting(draft, &who)?;
                // The sender can name any past session. It must not use up the entries that others need.
                let blocks = &draft.next.blocks;
                *draft.work += blocks.len();
                let is_crowded = blocks.len() >= MAX_BLOCKLIST / 2
                    || fenced_of_owner(blocks, *session) >= MAX_FENCED_SESSIONS / 2;
                if is_crowded && !blocks.contains_key(&who) {
                    let why = format!(
                        "the blocklist has no room for {who}: ask an operator to open the image once"
                    );
                    return Err(Refusal::OfService { code: ErrorCode::RANGE, why });
                }
                fence(draft, &who, *addr, LOCK_FENCE_MS)?;
            }
            ClusterCommand::Unblock { who } if is_fenced(&draft.base.services.vms.ha, who) => {
                let why = format!(
                    "{who} is a VM's former process that may still exist; its entry ends by itself when its \
                     machine is back, or removed with `cairn node rm`"
                );
                return Err(Refusal::OfService { code: ErrorCode::BUSY, why });
            }
            ClusterCommand::Unblock { who: who @ Fenced::Session(session) }
                if let Some(gateway) = draft.base.services.iscsi.fenced.get(session) =>
            {
                let why = format!(
                    "{who} is a former owner of an iSCSI target that may still exist; its entry ends by itself when \
                     {gateway} is back, or removed with `cairn node rm`"
                );
                return Err(Refusal::OfService { code: ErrorCode::BUSY, why });
            }
            ClusterCommand::Unblock { who } => {
                map.blocklist.remove(who).ok_or_else(|| Refusal::NotBlocked { who: who.clone() })?;
                draft.next.blocks.remove(who);
            }
        }
        Ok(Reply::Done)
    }
}

/// Refuses to fence the process of a VM for its lock.
fn spare_vms(draft: &mut Draft<'_>, who: &Fenced) -> Result<(), Refusal> {
    let ha = &draft.base.services.vms.ha;
    *draft.work += ha.vms.len();
    let Some(vm) = vm_of(ha, who) else { return Ok(()) };
    let why = format!(
        "VM '{vm}' has the image, and may go on when its machine is back; `cairn vm stop {vm}` gives it up"
    );
    Err(Refusal::OfService { code: ErrorCode::BUSY, why })
}

fn fenced_of_owner(blocks: &SharedMap<Fenced, Block>, session: SessionId) -> usize {
    blocks
        .keys()
        .filter(|other| matches!(other, Fenced::Session(other) if other.has_same_owner(session)))
        .count()
}

/// Adds an entry to the blocklist or extends an existing one. It takes effect together with the rest of the
/// transaction.
fn fence(draft: &mut Draft<'_>, who: &Fenced, addr: Option<IpAddr>, for_ms: u64) -> Result<(), Refusal> {
    if !(1..=MAX_BLOCKLIST_MS).contains(&for_ms) {
        return Err(Refusal::BadDuration { found_ms: for_ms, most_ms: MAX_BLOCKLIST_MS });
    }
    let (until, since) = (draft.now.plus_ms(for_ms), draft.base.version() + 1);
    let (blocklist, blocks) = (&mut draft.next.osd_map.blocklist, &mut draft.next.blocks);
    let known = blocklist.get(who).copied();
    if known.is_none() && blocks.len() >= MAX_BLOCKLIST {
        return Err(Refusal::TooMany { what: "blocklist entries", limit: MAX_BLOCKLIST });
    }
    if let Fenced::Session(session) = who
        && known.is_none()
        && blocks.len() >= MAX_FENCED_SESSIONS
    {
        *draft.work += blocks.len();
        if fenced_of_owner(blocks, *session) >= MAX_FENCED_SESSIONS {
            return Err(Refusal::TooMany {
                what: "fenced sessions of one client",
                limit: MAX_FENCED_SESSIONS,
            });
        }
    }
    // A second request never shortens an existing entry.
    let until = known.map_or(until, |known| known.until.max(until));
    let addr = addr.or(known.and_then(|known| known.addr));
    blocklist.insert(who.clone(), BlocklistEntry { until, addr });
    let for_ms = blocks.get(who).map_or(for_ms, |block| block.for_ms.max(for_ms));
    blocks.insert(who.clone(), Block { for_ms, since });
    Ok(())
}

impl Working {
    /// Sets entries for the processes of VMs, each with its duration in milliseconds. The service for VMs
    /// limits them.
    pub(in crate::service) fn fence(&mut self, entries: Vec<(Fenced, u64)>, now: Timestamp, since: u64) {
        for (who, for_ms) in entries {
            let addr = self.osd_map.blocklist.get(&who).and_then(|known| known.addr);
            self.osd_map.blocklist.insert(who.clone(), BlocklistEntry { until: now.plus_ms(for_ms), addr });
            self.blocks.insert(who, Block { for_ms, since });
        }
    }
}

/// Removes expired entries, unless they were renewed.
pub(super) fn expire(draft: &mut Draft<'_>, entries: &[(Fenced, u64)]) -> Result<Reply, Refusal> {
    for (who, since) in entries {
        if draft.next.blocks.get(who).is_some_and(|block| block.since == *since) {
            draft.next.blocks.remove(who);
            draft.next.osd_map.blocklist.remove(who);
        }
    }
    Ok(Reply::Done)
}

/// Sets or clears the `full` flag.
pub(super) fn set_full(draft: &mut Draft<'_>, full: bool) -> Result<Reply, Refusal> {
    let map = &mut draft.next.osd_map;
    map.flags = map.flags.with(OsdFlag::Full, full);
    Ok(Reply::Done)
}
