//! What a machine does with its keys for encrypted disks (`docs/internals/disk-keys.md`).

use cairn_mon_api::keys::{HOLDERS_MIN, KeyCommand, KeyMap};
use cairn_types::{HostName, OsdMap};

/// A machine that signs certificates, and so can answer requests for shares.
#[derive(Clone, Copy, Debug)]
pub struct Holder<'a> {
    pub node: &'a HostName,
    /// The public parts of its stored keys, the newest last.
    pub keys: &'a [[u8; 32]],
    /// Whether it has a monitor. Two of any quorum are then holders.
    pub has_monitor: bool,
}

/// The next step of a holder. It reads the cluster's state again afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Store a new key after the others.
    AddKey,
    /// Ask the monitors for this.
    Change(KeyCommand),
    /// Delete all keys but the newest.
    DeleteOldKeys,
}

impl Holder<'_> {
    /// Returns the next step. `map` must have been read after `keys`, so that it has each OSD with a record.
    pub fn next(self, keys: &KeyMap, map: &OsdMap) -> Option<Step> {
        let (holders, node) = (&keys.policy.holders, self.node.clone());
        let Some(&newest) = self.keys.last() else {
            return (self.has_monitor || holders.contains_key(&node)).then_some(Step::AddKey);
        };
        let is_copy = holders.iter().any(|(other, holder)| *other != node && holder.key == newest);
        match holders.get(&node) {
            _ if is_copy => Some(Step::AddKey),
            None if self.has_monitor => Some(Step::Change(KeyCommand::Hold(node, newest))),
            Some(_) if !self.has_monitor && holders.len() > HOLDERS_MIN => {
                Some(Step::Change(KeyCommand::Release(node)))
            }
            Some(listed) if listed.key != newest => Some(Step::Change(KeyCommand::Hold(node, newest))),
            Some(listed) if listed.is_outdated => Some(Step::AddKey),
            _ => (self.keys.len() > 1 && keys.all_follow(map)).then_some(Step::DeleteOldKeys),
        }
    }
}
