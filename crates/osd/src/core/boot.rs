//! Boot, the time while the OSD is up, and shutdown.

use super::event::MonitorAnswer;
use super::{Effect, MonitorTag, Osd, StopReason, Superblock, Suspicion};
use cairn_core::Steady;
use cairn_mon_api::{DaemonNews, OsdCommand, Readiness, Reply, Request};
use cairn_types::{EntityAddr, Epoch, OsdInfo};
use cairn_wire::ErrorCode;

/// Time between two looks at the probes that a boot waits for.
const PROBES_AWAITED_MS: u64 = 50;

/// Phase of this incarnation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The newest map does not have this incarnation up.
    Booting {
        /// Time of the next request to the monitors.
        ask_at: Steady,
        /// Epoch to wait for before asking.
        wait_for: Epoch,
    },
    /// The newest map has this incarnation up.
    Up {
        up_from: Epoch,
        /// Time of the next beacon to the monitors.
        beacon_at: Steady,
    },
    /// Shutting down: waits until the map marks this OSD down, or until `until`.
    Stopping { up_from: Option<Epoch>, until: Steady },
    /// Stopped: all events are ignored.
    Stopped,
}

/// This incarnation, and its requests to the monitors.
#[derive(Clone, Debug)]
pub(super) struct Boot {
    pub phase: Phase,
    /// Epochs `[begin, end)` in which the previous incarnation was up, if it stopped cleanly.
    clean: Option<(Epoch, Epoch)>,
    public: EntityAddr,
    cluster: EntityAddr,
    /// Pending request to boot.
    asked: Option<MonitorTag>,
    last_tag: u64,
}

impl Boot {
    pub fn new(now: Steady, clean: Option<(Epoch, Epoch)>, public: EntityAddr, cluster: EntityAddr) -> Boot {
        let phase = Phase::Booting { ask_at: now, wait_for: Epoch(0) };
        Boot { phase, clean, public, cluster, asked: None, last_tag: 0 }
    }

    /// The addresses of this machine.
    pub fn addresses(&self) -> [std::net::IpAddr; 2] {
        [self.public, self.cluster].map(|addr| addr.socket.ip())
    }
}

impl Osd {
    /// This OSD's entry in the newest map.
    fn me(&self) -> Option<&OsdInfo> {
        self.maps.current()?.osds.get(&self.whoami())
    }

    /// Epoch since which the newest map has this incarnation up.
    fn up_in_map(&self) -> Option<Epoch> {
        let me = self.me()?;
        let is_this = me.uuid == Some(self.superblock.uuid)
            && (me.public, me.cluster) == (Some(self.boot.public), Some(self.boot.cluster));
        (me.up && is_this).then_some(me.up_from)
    }

    /// Epoch since which this incarnation is up; `None` while it is not.
    pub(super) fn up_from(&self) -> Option<Epoch> {
        match self.boot.phase {
            Phase::Up { up_from, .. } => Some(up_from),
            Phase::Stopping { up_from, .. } => up_from,
            Phase::Booting { .. } | Phase::Stopped => None,
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        matches!(self.boot.phase, Phase::Stopping { .. } | Phase::Stopped)
    }

    /// A disk of an old release waits for a map of a level that still runs. Storing that map upgrades the store.
    fn may_boot(&self) -> bool {
        self.maps.current().is_some_and(|map| !map.levels.cluster.is_retired())
    }

    pub(super) fn boot_wake_at(&self) -> Option<Steady> {
        match self.boot.phase {
            Phase::Booting { ask_at, .. } => {
                let ask_at = self.may_boot().then_some(ask_at);
                ask_at.into_iter().chain(self.measures.wake_at()).min()
            }
            Phase::Up { beacon_at, .. } => Some(beacon_at),
            Phase::Stopping { until, .. } => Some(until),
            Phase::Stopped => None,
        }
    }

    /// Updates the phase after a new map.
    pub(super) fn boot_on_map(&mut self) {
        let up = self.up_in_map();
        match (self.boot.phase, up) {
            (Phase::Booting { .. }, Some(up_from)) => {
                self.boot.phase = Phase::Up { up_from, beacon_at: self.now.steady };
                let before = self.superblock;
                self.superblock.incarnations.settle();
                // Any earlier owner of this OSD number was gone when this store booted.
                self.superblock.born.get_or_insert(Epoch(up_from.0.saturating_sub(1)));
                self.measures.stop();
                if self.superblock != before {
                    self.save_superblock();
                }
            }
            (Phase::Booting { ask_at, wait_for }, None) => {
                if wait_for > Epoch(0) && self.maps.epoch() >= wait_for {
                    self.boot.phase =
                        Phase::Booting { ask_at: self.now.steady.min(ask_at), wait_for: Epoch(0) };
                }
            }
            (Phase::Up { beacon_at, .. }, Some(up_from)) => {
                self.boot.phase = Phase::Up { up_from, beacon_at }
            }
            (Phase::Up { .. }, None) => {
                let ours = self.me().is_some_and(|me| me.uuid == Some(self.superblock.uuid));
                if !ours {
                    return self.stop(StopReason::NotOurs { osd: self.whoami() });
                }
                self.reach.doubt(self.now.steady);
                self.suspect_all(Suspicion::Failed);
                self.boot.phase = Phase::Booting { ask_at: self.now.steady, wait_for: Epoch(0) };
            }
            (Phase::Stopping { up_from: Some(from), .. }, None) => self.stopped_cleanly(Some(from)),
            (Phase::Stopping { .. } | Phase::Stopped, _) => {}
        }
    }

    /// Handles timers that are due.
    pub(super) fn tick_boot(&mut self) {
        self.tick_measures();
        match self.boot.phase {
            Phase::Booting { ask_at, wait_for } if ask_at <= self.now.steady && self.may_boot() => {
                let has_probed = self.has_probed_other_room();
                let retry_ms = if has_probed { self.config.boot_retry_ms } else { PROBES_AWAITED_MS };
                self.boot.phase = Phase::Booting { ask_at: self.now.steady.plus_ms(retry_ms), wait_for };
                if !has_probed {
                    return;
                }
                let (now, map) = (self.now.steady, self.maps.current());
                let is_reached =
                    map.is_none_or(|map| self.reach.is_proved(now, self.boot.cluster, map, &mut self.out));
                // Only the monitors can tell whether that machine serves anything without this OSD.
                let may_take_over = map.is_some_and(|map| self.paths.is_cut_from_last_machine(map));
                if self.store_hangs() || !(is_reached || may_take_over) {
                    return;
                }
                let ready = Readiness {
                    commit_us: self.measures.mean_us(self.now.steady.0),
                    is_needed: self.is_needed(),
                };
                let command = OsdCommand::Boot {
                    osd: self.whoami(),
                    uuid: self.superblock.uuid,
                    public: self.boot.public,
                    cluster: self.boot.cluster,
                    clean: self.boot.clean,
                    incarnations: self.superblock.incarnations.iter().collect(),
                    ready,
                };
                self.boot.asked = Some(self.ask_monitors(Request::Osd(command)));
            }
            Phase::Up { up_from, beacon_at } if beacon_at <= self.now.steady => {
                let beacon_at = self.now.steady.next_round_ms(self.config.beacon_interval_ms);
                self.boot.phase = Phase::Up { up_from, beacon_at };
                if !self.store_hangs() {
                    self.out.push(Effect::Tell(DaemonNews::OsdBeacon { osd: self.whoami(), up_from }));
                }
            }
            Phase::Stopping { up_from, until } if until <= self.now.steady => self.stopped_cleanly(up_from),
            _ => {}
        }
    }

    pub(super) fn ask_monitors(&mut self, request: Request) -> MonitorTag {
        self.boot.last_tag += 1;
        let tag = MonitorTag(self.boot.last_tag);
        self.out.push(Effect::AskMonitors { tag, request });
        tag
    }

    /// Handles an answer of the monitors. Only answers to boot requests matter; the map shows everything
    /// else.
    pub(super) fn monitors_said(&mut self, tag: MonitorTag, answer: MonitorAnswer) {
        if self.boot.asked != Some(tag) {
            return;
        }
        self.boot.asked = None;
        let Phase::Booting { ask_at, .. } = self.boot.phase else { return };
        match answer {
            MonitorAnswer::Done(Reply::BootLater { epoch }) => {
                let ask_at = if self.maps.epoch() >= epoch { self.now.steady } else { ask_at };
                self.boot.phase = Phase::Booting { ask_at, wait_for: epoch };
            }
            // The OSD number is unknown or belongs to another store, or this incarnation is outdated or
            // blocklisted.
            MonitorAnswer::Refused { code, why }
                if [ErrorCode::INVAL, ErrorCode::NOENT, ErrorCode::STALE, ErrorCode::BLOCKLISTED]
                    .contains(&code) =>
            {
                self.stop(StopReason::Refused { why });
            }
            // The monitors keep this OSD down for now, perhaps because of its disk or its network.
            MonitorAnswer::Refused { code: ErrorCode::AGAIN, .. } => {
                self.measures.go_on(self.now.steady);
                self.suspect_all(Suspicion::Late);
            }
            MonitorAnswer::Done(_) | MonitorAnswer::Refused { .. } | MonitorAnswer::Failed => {}
        }
    }

    /// Begins a clean shutdown. OSDs that wait for this one are told before it is gone.
    pub(super) fn begin_stop(&mut self) {
        match self.boot.phase {
            Phase::Up { up_from, .. } => {
                let until = self.now.steady.plus_ms(self.config.stop_timeout_ms);
                self.boot.phase = Phase::Stopping { up_from: Some(up_from), until };
                let command = OsdCommand::Stopping { osd: self.whoami(), public: self.boot.public };
                self.ask_monitors(Request::Osd(command));
            }
            Phase::Booting { .. } => self.stopped_cleanly(None),
            Phase::Stopping { .. } | Phase::Stopped => {}
        }
    }

    /// Records a clean stop. The store makes all earlier writes durable before this one.
    fn stopped_cleanly(&mut self, up_from: Option<Epoch>) {
        if let Some(up_from) = up_from {
            let clean = Some((up_from, self.maps.epoch()));
            self.superblock = Superblock { clean, ..self.superblock };
            self.save_superblock();
        }
        self.stop(StopReason::Clean);
    }

    pub(super) fn stop(&mut self, reason: StopReason) {
        if self.boot.phase != Phase::Stopped {
            self.boot.phase = Phase::Stopped;
            self.out.push(Effect::Stopped(reason));
        }
    }
}
