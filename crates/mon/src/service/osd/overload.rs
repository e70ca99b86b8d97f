//! Tells a cluster that lacks processor time from one whose OSDs hang.
//!
//! Each OSD that is marked down and returns costs all its peers two rounds of peering. On busy machines that silences
//! further OSDs, and the cluster would not serve again. So after false alarms on several machines, silence must last
//! longer. A refused connection and a machine that acknowledges nothing count as soon as ever.

use super::timing::{FALSE_ALARM_MS, OVERLOAD_GRACE_MS, OVERLOAD_HOSTS, OVERLOAD_MS};
use crate::Canary;
use cairn_types::OsdId;
use std::collections::BTreeMap;

/// All times are the leader's monotonic ones, in milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Overload {
    /// When OSDs were marked down for silence.
    silenced: BTreeMap<OsdId, u64>,
    /// The last false alarm of each host.
    false_alarms: BTreeMap<String, u64>,
    until_ms: u64,
}

impl Overload {
    pub fn silenced(&mut self, osd: OsdId, at_ms: u64) {
        self.silenced.insert(osd, at_ms);
    }

    pub fn booted(&mut self, osd: OsdId, host: &str, at_ms: u64) {
        let is_recent = |since: u64| at_ms <= since + FALSE_ALARM_MS;
        if !self.silenced.remove(&osd).is_some_and(is_recent) {
            return;
        }
        self.false_alarms.insert(host.to_owned(), at_ms);
        self.false_alarms.retain(|_, since| is_recent(*since));
        if self.false_alarms.len() >= OVERLOAD_HOSTS && !Canary::IgnoresOverload.is_on() {
            self.until_ms = at_ms + OVERLOAD_MS;
        }
    }

    /// The silence after which a report counts.
    pub fn silence_ms(&self, grace_ms: u64, at_ms: u64) -> u64 {
        if at_ms < self.until_ms { grace_ms.max(OVERLOAD_GRACE_MS) } else { grace_ms }
    }
}
