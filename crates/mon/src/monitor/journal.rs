//! What the leader contributes to the cluster log: its observations, and the reasons for its decisions.

use super::Monitor;
use crate::service::ClusterState;
use crate::service::log::{self, Observation};
use crate::service::nodes::health::duration;
use crate::service::osd::Watch;
use crate::service::paths::Paths;
use cairn_core::{Now, Steady};
use cairn_mon_api::log::{Entry, Importance, LOG_LEVEL, Reasons, Source};
use cairn_mon_api::{ClusterCommand, LeaderCommand, OsdCommand, Request};
use cairn_types::{Fenced, Timestamp};

/// Milliseconds between two observations, in all and for each OSD. Each computes the health.
const INTERVAL_MS: (u64, u64) = (500, 2);
/// Time that the other monitors get to answer a new leader, milliseconds.
const ANSWER_MS: u64 = 1_500;
/// Time until machines and mgrs have reported to a new leader, milliseconds.
const SETTLE_MS: u64 = 6_000;
/// Time without a leader from which on that was more than an election, milliseconds.
const ELECTION_MAX_MS: u64 = 5_000;

/// Time for which a leader must last to end a gap, milliseconds.
const STABLE_MS: u64 = 2_000;

/// A time in which this monitor knew no leader that lasted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    since: Steady,
    led_since: Option<Steady>,
}

impl Gap {
    pub fn new(since: Steady) -> Gap {
        Gap { since, led_since: None }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Journal {
    election: (Timestamp, Entry),
    elected: Steady,
    observe_at: Steady,
    /// An observation for the next transaction.
    pub news: Option<Observation>,
}

impl Monitor {
    /// Keeps the gap up to date before an event. A monitor that stood still knows nothing of that time.
    pub(super) fn follow_gap(&mut self, now: Steady) {
        let last = self.now.steady;
        if self.node.leader().is_none() || now.ms_since(last) >= ELECTION_MAX_MS {
            self.gap = Some(Gap::new(self.gap.map_or(last, |gap| gap.since)));
        } else {
            self.gap.take_if(|gap| now.ms_since(*gap.led_since.get_or_insert(last)) >= STABLE_MS);
        }
    }

    /// The journal of a monitor that has just been elected.
    pub(super) fn new_journal(&self, state: &ClusterState) -> Journal {
        let name = state.mon_map().name_of(self.node.id()).unwrap_or_default();
        let leaderless_ms = self.gap.map_or(0, |gap| self.now.steady.ms_since(gap.since));
        let (importance, why) = if self.gap.is_some_and(|gap| gap.since == self.started) {
            let last = log::last_sign_of_life(state);
            (
                Importance::Warning,
                format!("it started {} ago, and knows of no leader after {last}", duration(leaderless_ms)),
            )
        } else if leaderless_ms >= ELECTION_MAX_MS {
            (
                Importance::Error,
                format!(
                    "it had no quorum for {}, in which a majority of the monitors did not answer",
                    duration(leaderless_ms)
                ),
            )
        } else {
            let last = self.last_leader.and_then(|id| state.mon_map().name_of(id));
            let last = last.map_or("the last leader".to_owned(), |name| format!("mon.{name}"));
            (Importance::Info, format!("{last} has resigned, or no longer answers"))
        };
        let importance = if state.version() == 0 { Importance::Info } else { importance };
        let why = if state.version() == 0 { "the cluster is new" } else { &why };
        let entry = Entry::new(importance, Source::Mon, "", &format!("mon.{name} is the leader: {why}"));
        let (elected, election) = (self.now.steady, (self.now.wall, entry));
        Journal { election, elected, observe_at: elected, news: None }
    }

    /// Compares the log with the present, if that is due. It needs no timer: the leader's heartbeats keep waking it.
    pub(super) fn observe(&mut self) {
        let (Some(lead), Some(state), now) = (&self.lead, &self.state, self.now.steady) else { return };
        if now < lead.journal.observe_at || state.level() < LOG_LEVEL {
            return;
        }
        let (leads_ms, members) = (now.ms_since(lead.journal.elected), self.quorum().members);
        let absent = state.mon_map().mons.keys().filter(|name| !members.contains(name));
        let damaged =
            self.fresh_digest().map(|digest| digest.osds.iter().map(|(osd, it)| (*osd, it.damaged_objects)));
        let seen = Observation {
            election: lead.journal.election.clone(),
            absent: (leads_ms >= ANSWER_MS).then(|| absent.cloned().collect()),
            health: self.health().unwrap_or_default(),
            is_settled: leads_ms >= SETTLE_MS,
            damaged: damaged.map(Iterator::collect),
        };
        let observe_at = now.plus_ms(INTERVAL_MS.0 + INTERVAL_MS.1 * state.osd_map().osds.len() as u64);
        let news = log::is_news(state, &seen).then_some(seen);
        if let Some(lead) = &mut self.lead {
            (lead.journal.observe_at, lead.journal.news) = (observe_at, news);
        }
    }
}

/// Notes why a request takes an OSD down or out, or fences a client.
pub(super) fn explain(
    request: &Request,
    (state, osds, paths): (&ClusterState, &Watch, &Paths),
    now: Now,
    reasons: &mut Reasons,
) {
    let Reasons { down, out, fenced } = reasons;
    match request {
        Request::Leader(LeaderCommand::OsdFailed { osd, .. }) => {
            let evidence =
                [paths.evidence_against(*osd, now.steady), osds.evidence_against(*osd, now.steady)];
            down.insert(*osd, evidence.into_iter().flatten().collect::<Vec<_>>().join("; "));
        }
        Request::Leader(LeaderCommand::OsdQuarantine { osd, own_us, others_us, .. }) => {
            let [own, others] = [own_us, others_us].map(|us| f64::from(*us) / 1e3);
            down.insert(
                *osd,
                format!("its disk takes {own:.1} ms for a write, and those like it {others:.1} ms"),
            );
        }
        Request::Leader(LeaderCommand::OsdAutoOut { osd }) => {
            let interval = duration(state.config().of_monitors("mon_osd_down_out_interval_ms"));
            out.insert(*osd, format!("it has been down for {interval}, so its data is rebuilt elsewhere"));
        }
        Request::Osd(OsdCommand::Stopping { osd, .. }) => {
            drop(down.insert(*osd, "it was stopped".to_owned()))
        }
        Request::Osd(OsdCommand::Boot { osd, .. }) => {
            down.entry(*osd).or_insert_with(|| "its process ended, and has started again".to_owned());
        }
        Request::Osd(OsdCommand::Down { osds }) => {
            down.extend(osds.iter().map(|osd| (*osd, "requested".to_owned())))
        }
        Request::Osd(OsdCommand::Out { osds }) => {
            out.extend(osds.iter().map(|osd| (*osd, "requested".to_owned())))
        }
        Request::Cluster(ClusterCommand::Block { who, .. }) => {
            fenced.insert(
                who.clone(),
                "requested by an operator, or by a client that takes its lock".to_owned(),
            );
        }
        Request::Cluster(ClusterCommand::BlockSilent(owner)) => {
            fenced.insert(
                Fenced::Session(owner.session),
                "it is silent, and a client takes its lock".to_owned(),
            );
        }
        _ => {}
    }
}
