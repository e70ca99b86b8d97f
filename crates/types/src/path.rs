//! The network path between two machines, as probes find it. `docs/internals/network.md` has the whole procedure.

use serde::{Deserialize, Serialize};

/// What is wrong with a path, seen from the machine that probes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum PathFault {
    /// Not even small packets are answered.
    Unanswered,
    /// Connections are refused: nothing listens, or a firewall rejects them.
    Refused,
    /// Small packets pass, but full ones do not reach the other machine.
    LargeOutbound,
    /// Small packets pass, but full ones of the other machine do not arrive.
    LargeInbound,
    /// About a tenth of the packets is lost, or more.
    Lossy,
    /// Probes pass, but two daemons that both run get no message of each other.
    Stalled,
}

impl std::fmt::Display for PathFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PathFault::Unanswered => "nothing is answered",
            PathFault::Refused => "connections are refused",
            PathFault::LargeOutbound => "large packets do not get there",
            PathFault::LargeInbound => "its large packets do not arrive",
            PathFault::Lossy => "many packets are lost",
            PathFault::Stalled => "probes pass, but messages do not",
        })
    }
}

/// Result of [`PathProbe::TRIALS`] connections at once, which each exchange a full packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathProbe {
    /// They failed for one reason.
    Failed(PathFault),
    /// So many of them lost a packet.
    Lost(u8),
}

impl PathProbe {
    /// Connections of a probe. They have different ports, so they take different members of a bond.
    pub const TRIALS: u8 = 8;
    /// Wait for the answer to each packet, in milliseconds. Linux repeats a segment once within it.
    pub const TIMEOUT_MS: u64 = 500;
    /// Nothing was lost.
    pub const CLEAN: PathProbe = PathProbe::Lost(0);
}

/// Failed probes in a row after which earlier loss is forgotten. With 70 % loss, every second probe fails.
const FAILURES_MAX: u8 = 16;

/// The verdict on a path by its last probes.
///
/// A failed probe sets its fault, and a clean one ends it. Loss is a matter of chance, so [`PathFault::Lossy`] needs
/// several probes to begin, and many more to end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PathVerdict {
    fault: Option<PathFault>,
    /// Trials with a loss in each of the last probes, the newest first.
    lost: [u8; 8],
    /// Probes in a row that failed.
    failures: u8,
}

impl PathVerdict {
    pub fn fault(&self) -> Option<PathFault> {
        self.fault
    }

    /// Whether the path works, and no recent loss calls for another probe.
    pub fn is_clean(&self) -> bool {
        self.fault.is_none() && self.lost[..3] == [0; 3]
    }

    /// Takes the result of a probe.
    pub fn update(&mut self, probe: PathProbe) {
        let was_lossy = self.fault == Some(PathFault::Lossy);
        let lost = match probe {
            PathProbe::Lost(lost) => lost.min(PathProbe::TRIALS),
            PathProbe::Failed(fault) => {
                self.failures = self.failures.saturating_add(1);
                if self.failures >= FAILURES_MAX {
                    self.lost = [0; 8];
                }
                if !was_lossy || self.failures >= FAILURES_MAX {
                    self.fault = Some(fault);
                }
                return;
            }
        };
        self.failures = 0;
        self.lost.rotate_right(1);
        self.lost[0] = lost;
        let recent = &self.lost[..4];
        let is_lossy = if was_lossy {
            self.lost.iter().sum::<u8>() > 1
        } else {
            let is_heavy = recent[..2].iter().all(|lost| *lost >= PathProbe::TRIALS / 2);
            is_heavy || recent.iter().filter(|lost| **lost > 0).count() >= 3 && recent.iter().sum::<u8>() >= 7
        };
        self.fault =
            if is_lossy { Some(PathFault::Lossy) } else { self.fault.filter(|_| lost > 0 && !was_lossy) };
    }
}

#[cfg(test)]
mod tests {
    use super::PathFault::{Lossy, Unanswered};
    use super::PathProbe::{Failed, Lost};
    use super::*;

    fn after(probes: &[&[PathProbe]]) -> Option<PathFault> {
        let mut verdict = PathVerdict::default();
        probes.concat().into_iter().for_each(|probe| verdict.update(probe));
        verdict.fault()
    }

    #[test]
    fn a_cut_ends_with_the_first_clean_probe() {
        let cut = [Failed(Unanswered), Lost(5)];
        assert_eq!(after(&[&cut]), Some(Unanswered));
        assert_eq!(after(&[&cut, &[Lost(0)]]), None);
    }

    #[test]
    fn loss_counts_only_if_it_lasts_and_is_forgotten_slowly() {
        assert_eq!(after(&[&[Lost(8)]]), None, "one burst");
        assert_eq!(after(&[&[Lost(1); 20]]), None, "a congested link");
        let lossy = [Lost(2), Lost(0), Lost(3), Lost(2)];
        assert_eq!(after(&[&lossy, &[Lost(0); 7]]), Some(Lossy));
        assert_eq!(after(&[&lossy, &[Lost(0); 8]]), None);
        assert_eq!(after(&[&lossy, &[Failed(Unanswered); 15]]), Some(Lossy));
        assert_eq!(after(&[&lossy, &[Failed(Unanswered); 16]]), Some(Unanswered));
        assert_eq!(after(&[&[Lost(8), Failed(Unanswered), Lost(8)]]), Some(Lossy));
    }
}
