//! Whether an OSD that was marked down although it runs can do anything useful.
//!
//! If its cable of the cluster network is cut, the monitors still hear it. It would boot at once, its groups
//! would wait for it until it is found dead again, and so on. So it first has to reach another OSD over a
//! network that carries links, or to try for some minutes.

use crate::core::peers::fallback;
use crate::core::{Attempt, ConnId, Effect};
use cairn_core::Steady;
use cairn_types::{EntityAddr, OsdMap};
use cairn_wire::GoodbyeReason;
use std::collections::BTreeSet;
use std::time::Duration;

/// Lowest number of these connection attempts. Those of heartbeats on the public network are higher.
const FIRST_ATTEMPT: u64 = 1 << 62;
const LAST_ATTEMPT: u64 = (1 << 63) - 1;
/// OSDs to try at a time. One that answers is enough.
const TRIED_MAX: usize = 3;
/// Time after which an OSD boots although it reaches no other. Those that the map has up may be the dead ones: the
/// monitors keep them up while too few others are. Doubles each time, because a cut cable stops groups again.
const DOUBT_MIN: Duration = Duration::from_secs(300);
/// How often [`DOUBT_MIN`] doubles.
const DOUBLINGS_MAX: u32 = 5;

/// Search for another OSD that can be reached.
#[derive(Clone, Debug, Default)]
pub(in crate::core) struct Reach {
    /// Time at which the search is given up; `None` if there is none.
    until: Option<Steady>,
    /// Searches that were given up since an OSD was last reached, at most [`DOUBLINGS_MAX`].
    given_up: u32,
    attempts: BTreeSet<Attempt>,
    tried: u64,
}

impl Reach {
    /// This OSD was marked down although it runs.
    pub fn doubt(&mut self, now: Steady) {
        self.until = Some(now + DOUBT_MIN * (1 << self.given_up));
    }

    /// Returns whether this OSD may boot. Otherwise another attempt begins, if none is under way.
    pub fn is_proved(&mut self, now: Steady, own: EntityAddr, map: &OsdMap, out: &mut Vec<Effect>) -> bool {
        // OSDs of the same machine prove nothing.
        let others =
            map.osds.iter().filter_map(|(osd, info)| Some((*osd, info.cluster.filter(|_| info.up)?)));
        let others: Vec<_> = others.filter(|(_, addr)| addr.socket.ip() != own.socket.ip()).collect();
        if others.is_empty() {
            self.until = None;
        }
        if self.until.take_if(|until| *until <= now).is_some() {
            self.given_up = (self.given_up + 1).min(DOUBLINGS_MAX);
        }
        if self.until.is_some() && self.attempts.is_empty() {
            for (peer, addr) in others
                .iter()
                .cycle()
                .skip(self.tried as usize % others.len())
                .take(TRIED_MAX.min(others.len()))
            {
                let attempt = Attempt(FIRST_ATTEMPT + 2 * self.tried);
                self.tried += 1;
                self.attempts.insert(attempt);
                out.push(Effect::Connect { attempt, peer: *peer, addr: *addr });
                if let Some(addr) = fallback::address(map, *peer) {
                    let attempt = Attempt(attempt.0 + 1);
                    self.attempts.insert(attempt);
                    out.push(Effect::ConnectPublic { attempt, peer: *peer, addr });
                }
            }
        }
        self.until.is_none()
    }

    /// Handles a successful attempt. Returns whether it was one of these.
    pub fn on_connected(&mut self, attempt: Attempt, conn: ConnId, out: &mut Vec<Effect>) -> bool {
        let is_ours = is_ours(attempt);
        if is_ours {
            out.push(Effect::ClosePeer { conn, reason: GoodbyeReason::Done });
            self.ended(attempt, true);
        }
        is_ours
    }

    /// Handles a failed attempt. Returns whether it was one of these. `refused`: the machine has answered.
    pub fn on_unreachable(&mut self, attempt: Attempt, refused: bool) -> bool {
        let is_ours = is_ours(attempt);
        if is_ours {
            self.ended(attempt, refused);
        }
        is_ours
    }

    fn ended(&mut self, attempt: Attempt, has_answered: bool) {
        if self.attempts.remove(&attempt) && has_answered {
            (self.until, self.given_up) = (None, 0);
        }
    }
}

fn is_ours(attempt: Attempt) -> bool {
    (FIRST_ATTEMPT..=LAST_ATTEMPT).contains(&attempt.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{CrushBlob, Fsid, OsdId, OsdInfo, OsdUuid, Timestamp};

    fn addr(n: u8) -> EntityAddr {
        EntityAddr { socket: ([10, 1, 0, n], 6801).into(), nonce: 7 }
    }

    fn attempts(out: &mut Vec<Effect>) -> Vec<(Attempt, OsdId)> {
        let attempt = |effect| match effect {
            Effect::Connect { attempt, peer, .. } => (attempt, peer),
            other => panic!("{other:?}"),
        };
        out.drain(..).map(attempt).collect()
    }

    #[test]
    fn an_osd_without_its_cable_does_not_come_back() {
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
        let (mut reach, mut out, now) = (Reach::default(), Vec::new(), Steady(0));
        reach.doubt(now);
        assert!(reach.is_proved(now, addr(1), &map, &mut out), "there is nobody to reach");
        for n in [1, 2, 3] {
            let (public, cluster) = (Some(addr(n)), Some(addr(n)));
            let info = OsdInfo { up: true, public, cluster, ..OsdInfo::new(OsdUuid([n; 16])) };
            map.osds.insert(OsdId(n.into()), info);
        }
        assert!(reach.is_proved(now, addr(1), &map, &mut out), "it was not marked down while it ran");

        reach.doubt(now);
        assert!(!reach.is_proved(now, addr(1), &map, &mut out));
        let tried = attempts(&mut out);
        assert_eq!(tried.iter().map(|(_, osd)| osd.0).collect::<Vec<_>>(), [2, 3]);
        assert!(!reach.is_proved(now, addr(1), &map, &mut out) && out.is_empty(), "attempts are under way");
        for (attempt, _) in tried {
            assert!(reach.on_unreachable(attempt, false));
        }
        assert!(!reach.is_proved(now, addr(1), &map, &mut out));
        let again = attempts(&mut out)[0].0;
        assert!(reach.on_connected(again, ConnId(5), &mut out));
        assert!(reach.is_proved(now, addr(1), &map, &mut out));
        assert!(!reach.on_connected(Attempt(1), ConnId(6), &mut out), "an attempt of somebody else");

        // Nobody answers, perhaps because the others are dead.
        for wait in [DOUBT_MIN, DOUBT_MIN * 2] {
            reach.doubt(now);
            assert!(!reach.is_proved(now + wait / 2, addr(1), &map, &mut out), "{wait:?}");
            assert!(reach.is_proved(now + wait, addr(1), &map, &mut out), "{wait:?}");
        }
    }
}
