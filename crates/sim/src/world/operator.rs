//! The operator: creates the cluster, carries out the plan's actions, and undoes their changes at the end.

use super::osd::uuid;
use super::session::MonSession;
use super::{Kind, OPERATOR, World};
use crate::canary::Canary;
use crate::network::HostId;
use crate::plan::{Deed, Planned, Proc, Step, WhichMon};
use cairn_mon_api::{
    ClusterCommand, ConfigCommand, ConfigSection, OsdCommand, PoolCommand, PoolSetting, Query, Reading,
    Reply, Request,
};
use cairn_mon_client::{
    CallError,
    core::{Event, Outcome, Ticket},
};
use cairn_types::{Fenced, MonId, OsdId, Weight};
use cairn_wire::ErrorCode;
use std::collections::VecDeque;
use std::time::Duration;

/// Time after which the operator repeats an unanswered request.
const PATIENCE: Duration = Duration::from_secs(30);
/// Duration of a blocklist entry.
const BLOCK_MS: u64 = 86_400_000;
pub(super) const POOL: &str = "vms";

/// A task of the operator, which may need several requests.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all are changes")]
pub(super) enum Demand {
    Change(Request),
    /// `cairn mon add`: requests a number for the monitor, then starts it from the map that has it.
    AddMon(HostId),
    StartMon(MonId),
    /// `cairn mon rm`: removes the monitor from the map, then ends it when its vote is no longer needed.
    RemoveMon(WhichMon),
    EndMon(u16),
}

#[derive(Default)]
pub(super) struct Operator {
    pub session: Option<MonSession>,
    /// Open tasks. The first is being carried out.
    queue: VecDeque<Demand>,
    tickets: u64,
    /// Version of the CRUSH map when the current request was sent.
    crush_version: u32,
}

impl World {
    pub(super) fn begin_operator(&mut self) {
        let session = self.new_session(OPERATOR, 0);
        self.operator.session = Some(session);
        self.create_osds(0..self.shape.osds - self.shape.late_osds);
        if self.shape.grows {
            let (name, application) = ("second".to_owned(), "rbd".to_owned());
            let (size, min_size, pg_num) = (Some(2), Some(2), Some(1));
            self.demand(Request::Pool(PoolCommand::Create {
                name,
                size,
                min_size,
                pg_num,
                rule: None,
                application,
            }));
        }
        self.demand(Request::Pool(PoolCommand::Create {
            name: POOL.to_owned(),
            size: Some(self.shape.size as u8),
            min_size: Some(self.shape.min_size as u8),
            pg_num: Some(self.shape.pg_num),
            rule: None,
            application: "rbd".to_owned(),
        }));
        self.number_snapshots();
        self.tell_session(OPERATOR, Event::Tick);
    }

    fn create_osds(&mut self, numbers: std::ops::Range<u16>) {
        numbers.for_each(|number| self.create_osd(OsdId(number.into())));
    }

    fn create_osd(&mut self, osd: OsdId) {
        let Some((host, incarnation)) =
            self.shape.host_of(osd).zip(self.osds.get(&osd).map(|node| node.disks))
        else {
            return;
        };
        let location = [
            ("root", "default".to_owned()),
            ("rack", format!("r{}", host.rack)),
            ("host", format!("h{}", host.id.0)),
        ];
        // As with `cairn osd replace`, a new disk does not take a class away from a pool.
        let is_new = self.checks.newest_map().is_none_or(|map| !map.osds.contains_key(&osd));
        self.demand(Request::Osd(OsdCommand::Create {
            uuid: uuid(osd, incarnation),
            id: Some(osd),
            class: (self.shape.grows && is_new).then(|| ["ssd", "ssd", "hdd"][osd.0 as usize % 3].to_owned()),
            weight: match self.shape.disk_bytes.get(osd.0 as usize) {
                Some(bytes) => Weight((bytes >> 8) as u32),
                None => Weight(Weight::ONE.0 / 8 * if self.shape.grows { 12 - osd.0 as u32 } else { 8 }),
            },
            location: location.map(|(kind, name)| (kind.to_owned(), name)).into(),
        }));
    }

    /// Replaces an OSD's disk by an empty one and keeps the OSD's number.
    pub(super) fn replace_disk(&mut self, osd: OsdId) {
        // Not while the OSD is being created or replaced.
        if !self.osds.get(&osd).is_some_and(|node| node.known) {
            return;
        }
        self.stop(Proc::Osd(osd), true);
        self.new_disk(osd);
        self.demand(Request::Osd(OsdCommand::Down { osds: vec![osd] }));
        self.demand(Request::Osd(OsdCommand::Destroy { osd, confirmed: true }));
        self.create_osd(osd);
    }

    /// Queues a request.
    pub(super) fn demand(&mut self, request: Request) {
        self.demand_all([Demand::Change(request)]);
    }

    fn demand_all(&mut self, demands: impl IntoIterator<Item = Demand>) {
        let was_idle = self.operator.queue.is_empty();
        self.operator.queue.extend(demands);
        if was_idle {
            self.ask_next();
        }
    }

    pub(super) fn ask_next(&mut self) {
        let Some(demand) = self.operator.queue.front() else { return };
        self.operator.crush_version = self.checks.newest_map().map_or(0, |map| map.crush.version);
        self.operator.tickets += 1;
        let ticket = Ticket(self.operator.tickets);
        let event = match *demand {
            Demand::Change(ref request) => Event::Change(ticket, request.clone(), PATIENCE),
            Demand::AddMon(host) if let Some(request) = self.addition(host) => {
                self.mons_made += 1;
                self.replace_demand([Demand::Change(request)]);
                return self.ask_next();
            }
            Demand::StartMon(_) => Event::Read(ticket, Query::MonMap, PATIENCE),
            Demand::RemoveMon(which) if let Some((n, request)) = self.removal(which) => {
                self.replace_demand([Demand::Change(request), Demand::EndMon(n)]);
                return self.ask_next();
            }
            Demand::AddMon(_) | Demand::RemoveMon(_) => {
                self.operator.queue.pop_front();
                return self.ask_next();
            }
            Demand::EndMon(n) if self.canary == Some(Canary::EndMonEarly) => {
                self.end_mon(n);
                self.operator.queue.pop_front();
                return self.ask_next();
            }
            Demand::EndMon(_) => Event::Read(ticket, Query::MonMap, PATIENCE),
        };
        self.tell_session(OPERATOR, event);
    }

    /// Replaces the current task by several others.
    fn replace_demand(&mut self, demands: impl IntoIterator<Item = Demand, IntoIter: DoubleEndedIterator>) {
        self.operator.queue.pop_front();
        demands.into_iter().rev().for_each(|demand| self.operator.queue.push_front(demand));
    }

    fn operator_read(&mut self, reading: Reading) {
        match (self.operator.queue.front(), reading) {
            (Some(&Demand::StartMon(mon)), Reading::MonMap(map)) => {
                self.operator.queue.pop_front();
                self.join_mon(mon, map);
            }
            (Some(&Demand::EndMon(n)), Reading::MonMap(map)) => {
                if map.change.is_some_and(|change| change.mon.id == MonId(n.into())) {
                    return self.ask_again();
                }
                self.end_mon(n);
                self.operator.queue.pop_front();
            }
            _ => {}
        }
        self.ask_next();
    }

    pub(super) fn operator_answer(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Read(reading) => return self.operator_read(*reading),
            Outcome::Changed(reply) => {
                if let Some(Demand::Change(Request::Osd(OsdCommand::CrushEdit(edit)))) =
                    self.operator.queue.pop_front()
                    && edit.version < self.operator.crush_version
                {
                    self.fail(
                        Kind::Safety,
                        format!("an edit of CRUSH version {} has overwritten a later one", edit.version),
                    );
                }
                match reply {
                    Reply::Osd { osd } => {
                        if let Some(node) = self.osds.get_mut(&osd) {
                            node.known = true;
                        }
                        self.start(Proc::Osd(osd));
                    }
                    Reply::Pool { pool, .. } if !self.shape.grows || pool.0 > 1 => {
                        self.pool = Some(pool);
                        for n in 0..self.shape.clients {
                            self.start(Proc::Client(n));
                        }
                    }
                    // The operator does not wait until the monitor votes. Another change of the monitors is
                    // rejected meanwhile and repeated.
                    Reply::Mon { mon } => self.operator.queue.push_front(Demand::StartMon(mon)),
                    _ => {}
                }
            }
            Outcome::Failed(CallError::Refused { code: ErrorCode::BUSY, .. })
                if let Some(Demand::Change(Request::Osd(OsdCommand::Destroy { osd, .. }))) =
                    self.operator.queue.front() =>
            {
                // The OSD was marked up after it had been marked down: its last boot message arrived late.
                let down = Request::Osd(OsdCommand::Down { osds: vec![*osd] });
                self.operator.queue.push_front(Demand::Change(down));
            }
            Outcome::Failed(CallError::Refused { code: ErrorCode::AGAIN, .. })
                if let Some(Demand::Change(Request::Mon(_))) = self.operator.queue.front() =>
            {
                return self.ask_again();
            }
            Outcome::Failed(CallError::Refused { why, .. }) => {
                let refused = self.operator.queue.pop_front();
                if self.pool.is_none() || matches!(refused, Some(Demand::Change(Request::Mon(_)))) {
                    self.fail(Kind::Crash, format!("{refused:?} was refused: {why}"));
                }
            }
            // The change may have been made. All these requests can be repeated.
            _ => {}
        }
        self.ask_next();
    }

    pub(super) fn deed(&mut self, deed: &Deed) {
        let thousandths = |share: u32| Weight(Weight::ONE.0 / 1_000 * share);
        let setting = |setting| Request::Pool(PoolCommand::Set { name: POOL.to_owned(), setting });
        let request = match deed {
            Deed::Out(osd) => Request::Osd(OsdCommand::Out { osds: vec![*osd] }),
            Deed::In(osd) => Request::Osd(OsdCommand::In { osds: vec![*osd] }),
            Deed::Down(osd) => Request::Osd(OsdCommand::Down { osds: vec![*osd] }),
            Deed::Reweight(osd, share) => {
                Request::Osd(OsdCommand::Reweight { osd: *osd, weight: thousandths(*share) })
            }
            Deed::MinSize(min_size) => setting(PoolSetting::MinSize(*min_size as u8)),
            Deed::Size(size) => setting(PoolSetting::Size(*size as u8)),
            Deed::Split(pg_num) => setting(PoolSetting::PgNum(*pg_num)),
            Deed::Code(code, compresses) => {
                self.demand(setting(PoolSetting::CodingEager(true)));
                self.demand(setting(PoolSetting::Compression(compresses.then_some(0))));
                setting(PoolSetting::Coding(*code))
            }
            Deed::Block(n) => {
                let Some(session) = self.clients.get(n).and_then(|client| client.id) else { return };
                let who = Fenced::Session(session);
                Request::Cluster(ClusterCommand::Block { who, addr: None, for_ms: BLOCK_MS })
            }
            Deed::Replace(osd) => return self.replace_disk(*osd),
            Deed::Stretch => return self.stretch(),
            Deed::FinishUpgrade => return self.finish_upgrade(),
            Deed::AddOsds => {
                return self.create_osds(self.shape.osds - self.shape.late_osds..self.shape.osds);
            }
            Deed::NumberSnapshots(count) => {
                let request = Request::Pool(PoolCommand::NextSnap { name: POOL.into() });
                return self.demand_all((0..*count).map(|_| Demand::Change(request.clone())));
            }
            Deed::Grow(growth) => return self.grow(growth).unwrap_or_default(),
            Deed::AddMon(host) => return self.demand_all([Demand::AddMon(*host)]),
            Deed::RemoveMon(which) => return self.demand_all([Demand::RemoveMon(*which)]),
            Deed::Configure(times) => {
                return self.demand_all((0..*times).map(setting_of).map(Demand::Change));
            }
        };
        self.demand(request);
    }

    /// Undoes the changes that the plan's actions made.
    pub(super) fn mend(&mut self) {
        let osds: Vec<OsdId> = self.osds.keys().copied().collect();
        self.demand(Request::Osd(OsdCommand::In { osds: osds.clone() }));
        for osd in osds {
            self.demand(Request::Osd(OsdCommand::Reweight { osd, weight: Weight::ONE }));
        }
        let (size, min_size) = (self.shape.size, self.shape.min_size);
        let resizes =
            |planned: &Planned| matches!(planned.step, Step::Operator(Deed::Size(_) | Deed::MinSize(_)));
        if !self.plan.iter().any(resizes) {
            return;
        }
        for deed in [Deed::MinSize(1), Deed::Size(size), Deed::MinSize(min_size)] {
            self.deed(&deed);
        }
    }

    /// Whether all tasks are done.
    pub(super) fn is_idle(&self) -> bool {
        self.operator.queue.is_empty()
    }
}

/// A request to change a setting that has no effect here. Each `number` gives another value.
fn setting_of(number: u32) -> Request {
    Request::Config(ConfigCommand::Set {
        section: ConfigSection::Global,
        option: "mon_mgr_beacon_grace_ms".to_owned(),
        value: (10_000 + number).to_string(),
    })
}
