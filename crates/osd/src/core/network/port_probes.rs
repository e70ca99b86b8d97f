//! The public ports that an OSD probes without any suspicion. Links stay open and use another port, so they work
//! on behind a firewall that keeps clients out.

use cairn_types::OsdId;
use std::net::IpAddr;

/// Time from one round to the next.
pub(in crate::core) const ROUND_MS: u64 = 2_000;
/// Rounds from one probe of an OSD that is another's duty to the next. These find what hits only one pair of machines.
const EXTRA_EVERY: usize = 5;

/// Returns the targets of a round, among the OSDs that are up. Each is the duty of one OSD on another machine. Those
/// of one machine take turns, since a path has one probe at a time.
pub(in crate::core) fn targets(mut up: Vec<(IpAddr, OsdId)>, own: OsdId, round: usize) -> Vec<OsdId> {
    up.sort_unstable();
    let Some(own_at) = up.iter().position(|(_, osd)| *osd == own) else { return Vec::new() };
    let (mut targets, mut end) = (Vec::new(), 0);
    for machine in up.chunk_by(|a, b| a.0 == b.0) {
        end += machine.len();
        // The OSDs that follow a machine in the ring share its ports.
        let (behind, probers) = ((own_at + up.len() - end) % up.len(), up.len() - machine.len());
        if behind < probers {
            let duties = machine.iter().skip(behind).step_by(probers);
            targets.extend(
                round.checked_rem(duties.len()).and_then(|turn| duties.map(|(_, osd)| *osd).nth(turn)),
            );
        }
    }
    let (ip, extra) = up[(own_at + round / EXTRA_EVERY) % up.len()];
    targets.extend((round.is_multiple_of(EXTRA_EVERY) && ip != up[own_at].0).then_some(extra));
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probed(machines: &[u8], probers: std::ops::Range<i32>, rounds: std::ops::Range<usize>) -> Vec<i32> {
        let up: Vec<_> = machines.iter().zip(0..).map(|(n, id)| ([10, 0, 0, *n].into(), OsdId(id))).collect();
        let mut all = Vec::new();
        for own in probers {
            for target in rounds.clone().flat_map(|round| targets(up.clone(), OsdId(own), round)) {
                assert_ne!(machines[own as usize], machines[target.0 as usize]);
                all.push(target.0);
            }
        }
        all.sort_unstable();
        all
    }

    #[test]
    fn another_machine_probes_each_port_once_in_a_round() {
        assert_eq!(probed(&[1, 2, 3, 1, 1, 3, 4], 0..7, 1..2), [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(probed(&[1, 1, 1, 2], 3..4, 1..4), [0, 1, 2]);
        assert_eq!(probed(&[1, 1], 0..3, 0..20), [0; 0]);
    }

    #[test]
    fn each_pair_has_its_turn() {
        let mut all = probed(&[1, 2, 3, 4], 0..1, 0..20);
        all.dedup();
        assert_eq!(all, [1, 2, 3]);
    }
}
