//! The mgr core. It receives the OSDs' reports without delay and talks to the leading monitor directly, since
//! its connections are not tested here.

use super::{Ev, Kind, World};
use crate::plan::Proc;
use cairn_core::{Core, Now};
use cairn_mgr::core::{Balancing, Effect, Event, Mgr};
use cairn_mon::monitor::{Event as MonEvent, Monitor};
use cairn_mon_api::DaemonNews;
use cairn_types::{EntityAddr, OsdReport};
use std::time::Duration;

/// Time between two ticks.
const TICK_MS: u64 = 1_000;
/// Most requests of the mgr after the last fault: several for each group that a run can have.
const CALM_PLANS_MAX: u32 = 80;
pub(super) const NAME: &str = "x";

impl World {
    pub(super) fn begin_mgr(&mut self) {
        if self.shape.mgr {
            let addr = EntityAddr { socket: ([10, 0, 0, 0], 9_000).into(), nonce: 1 };
            let balancing = Balancing {
                is_enabled: self.shape.grows,
                interval: Duration::from_secs(1),
                steady_for: Duration::from_secs(2),
                pgs_per_osd: 4,
                ..Balancing::default()
            };
            self.mgr = Some(Mgr::new(NAME, addr).with_balancing(balancing));
            self.line.after_us(TICK_MS * 1_000, Ev::MgrTick);
        }
    }

    fn mgr_now(&self) -> Now {
        // The mgr runs on the host of the first monitor.
        Now { steady: self.now(), wall: self.wall(Proc::Mon(0)) }
    }

    /// Passes an OSD's report to the mgr. The mgr rejects reports of earlier incarnations, which is right.
    pub(super) fn mgr_report(&mut self, report: Box<OsdReport>) {
        let now = self.mgr_now();
        if let Some(mgr) = &mut self.mgr {
            mgr.handle(now, Event::Report { from: report.osd, report }, &mut Vec::new());
        }
    }

    /// Gives the mgr the leader's maps, and the leader the mgr's statistics.
    pub(super) fn mgr_tick(&mut self) {
        self.line.after_us(TICK_MS * 1_000, Ev::MgrTick);
        let now = self.mgr_now();
        let Some(leader) = self.leading_mon() else { return };
        let monitor = self.mons.get(&leader).and_then(|mon| mon.monitor.as_ref());
        let (Some(state), Some(mgr)) = (monitor.and_then(Monitor::state), &mut self.mgr) else { return };
        let addr = mgr.addr();
        let maps = Event::OsdMaps { full: Some(state.osd_map().clone()), increments: Vec::new() };
        let events = [Event::MgrMap(state.mgr_map().clone()), maps, Event::Tick];
        let mut effects = Vec::new();
        events.into_iter().for_each(|event| mgr.handle(now, event, &mut effects));
        // A round takes no virtual time.
        for effect in std::mem::take(&mut effects) {
            match effect {
                Effect::Plan(round) => mgr.handle(now, Event::Planned(Box::new(round.run())), &mut effects),
                other => effects.push(other),
            }
        }
        for effect in effects {
            let news = match effect {
                Effect::Beacon => DaemonNews::MgrBeacon { name: NAME.to_owned(), addr },
                Effect::Digest(digest) => {
                    if self.verifier.is_scripted {
                        self.verifier.digest.clone_from(&digest);
                    }
                    DaemonNews::Digest { mgr: NAME.to_owned(), digest }
                }
                Effect::AskOverview
                | Effect::AskOsdMap
                | Effect::Rejected(_)
                | Effect::Plan(_)
                | Effect::NameImages(_) => continue,
                Effect::Request(request) => {
                    self.calm_plans += u32::from(self.calm);
                    if self.calm_plans > CALM_PLANS_MAX {
                        return self.fail(
                            Kind::Liveness,
                            format!("the mgr has not come to rest after {CALM_PLANS_MAX} plans"),
                        );
                    }
                    self.demand(request);
                    continue;
                }
            };
            self.tell_mon(leader, MonEvent::News(news));
        }
    }
}
