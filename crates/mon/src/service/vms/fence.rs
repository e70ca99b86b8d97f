//! Fenced processes of VMs in the blocklist of the OSD map.
//!
//! The two change in one transaction: a VM gets its next machine only together with the entry that keeps its
//! former process from writing.

use crate::service::limits::MAX_BLOCKLIST_MS;
use cairn_ha::{State, Vm, VmName};
use cairn_types::{Fenced, SessionId};

/// How long an entry stays after the machine has confirmed that the process is gone, in milliseconds. What it
/// sent may still be under way.
const REST_MS: u64 = 600_000;

/// Returns the entries that follow from a change of the VMs, with their durations in milliseconds.
pub fn entries(before: &State, after: &State) -> Vec<(Fenced, u64)> {
    before.fenced.changes(&after.fenced).map(|(session, _, fence)| entry(*session, fence.is_some())).collect()
}

/// An entry must not expire before its process is gone. Nobody lifts it either: see [`is_fenced`].
pub fn entry(session: SessionId, may_exist: bool) -> (Fenced, u64) {
    (Fenced::Session(session), if may_exist { MAX_BLOCKLIST_MS } else { REST_MS })
}

/// The VM whose current process a client is, if it is to run. Only a new place is a reason to fence it.
pub fn vm_of<'a>(state: &'a State, who: &Fenced) -> Option<&'a VmName> {
    let Fenced::Session(session) = who else { return None };
    let is_its = |vm: &Vm| vm.is_wanted() && !vm.placement.is_gone && vm.placement.session == Some(*session);
    state.vms.iter().find(|(_, vm)| is_its(vm) && !is_fenced(state, who)).map(|(name, _)| name)
}

/// Whether a client is the process of a VM that may still exist. Its entry has to stay.
pub fn is_fenced(state: &State, who: &Fenced) -> bool {
    matches!(who, Fenced::Session(session) if state.fenced.contains_key(session))
}
