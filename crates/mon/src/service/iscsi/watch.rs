//! The leader's choice of owners. A wrong one costs a pause and no data: fences and leases need none of these times.

use super::owners::in_maintenance;
use crate::service::ClusterState;
use crate::service::watch::{Due, Observe, ms};
use cairn_core::Steady;
use cairn_mon_api::LeaderCommand;
use cairn_mon_api::iscsi::{Beacon, Decision, IscsiMap, IscsiStatus, Served, Target};
use cairn_types::{Digest, HostName, PgState, PoolId};
use std::collections::BTreeMap;

const TICK_MS: u64 = 250;
/// Silence after which a gateway loses its targets.
const SILENCE_MS: u64 = 3_000;
/// Time for an owner to release a target.
const HANDOVER_MS: u64 = 10_000;
/// Time without progress after which an owner loses a target whose pools serve.
pub(super) const STALL_MS: u64 = 10_000;
/// Time for which pools must have served before a stall counts against the owner.
const SERVING_MS: u64 = 5_000;
/// Time after a redirect within which the owner must have heard some initiator.
const ARRIVAL_MS: u64 = 5_000;
/// Least time between two moves of a target whose owner half works. The next one may be no better.
const RETRY_MS: u64 = 60_000;
/// Time for which a gateway must have run before it gets targets only to even them out.
const STEADY_MS: u64 = 60_000;
/// The same after it has half worked. Only a target shows whether it still does, by a pause.
const SUSPECT_MS: u64 = 86_400_000;

/// Times are milliseconds of the leader's clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Gateway {
    pub beacon: Beacon,
    pub heard_at: u64,
    steady_at: u64,
    suspect_until: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tracked {
    term: u64,
    /// When its owner last said that it is ready.
    pub ready_at: u64,
    handover_since: Option<u64>,
    /// The gateway that has sent an initiator to the owner, where none has arrived since.
    redirected: Option<(HostName, u64)>,
    retry_at: u64,
}

/// Memory of the leader about gateways.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// Since when this leader has listened without a gap.
    pub(super) since: u64,
    ticked_at: Option<u64>,
    pub(super) gateways: BTreeMap<HostName, Gateway>,
    pub(super) targets: BTreeMap<String, Tracked>,
    /// For each pool that serves: since when, and when that was last seen.
    serving: BTreeMap<PoolId, (u64, u64)>,
}

/// A reason to take a target from its owner.
struct Verdict {
    why: String,
    is_forced: bool,
    /// Whether the owner still runs, so that a gateway in maintenance is no gain.
    is_optional: bool,
    wanted: Option<HostName>,
}

impl Watch {
    pub fn beacon(&mut self, state: &ClusterState, name: HostName, beacon: Beacon, now: Steady) {
        let (map, now) = (&state.services.iscsi, ms(now));
        if !map.portals.contains_key(&name) && !map.fenced.values().any(|other| *other == name) {
            self.gateways.remove(&name);
            return;
        }
        for target in &beacon.redirected {
            if let Some(tracked) = self.targets.get_mut(target) {
                tracked.redirected.get_or_insert((name.clone(), now));
            }
        }
        for (target, served) in &beacon.targets {
            let is_owner =
                map.targets.get(target).is_some_and(|it| it.ownership.owner.as_ref() == Some(&name));
            if let Some(tracked) = self.targets.get_mut(target).filter(|_| is_owner) {
                tracked.redirected.take_if(|_| served.is_used || !served.is_ready);
                tracked.ready_at = if served.is_ready { now } else { tracked.ready_at };
            }
        }
        let gateway = self.gateways.entry(name).or_default();
        if !gateway.beacon.listens() || now >= gateway.heard_at + SILENCE_MS {
            gateway.steady_at = now + STEADY_MS;
        }
        (gateway.beacon, gateway.heard_at) = (beacon, now);
    }

    pub fn status(&self, map: &IscsiMap, now: Steady) -> IscsiStatus {
        let heard =
            map.portals.keys().filter_map(|name| Some((name.clone(), self.heard(name, ms(now))?.clone())));
        IscsiStatus {
            map: IscsiMap { initiators: Default::default(), ..map.clone() },
            beacons: heard.collect(),
        }
    }

    pub(super) fn heard(&self, name: &HostName, now: u64) -> Option<&Beacon> {
        self.gateways.get(name).filter(|it| now < it.heard_at + SILENCE_MS).map(|it| &it.beacon)
    }

    pub(super) fn served(&self, name: &str, target: &Target, now: u64) -> Option<&Served> {
        self.heard(target.ownership.owner.as_ref()?, now)?.targets.get(name)
    }

    fn note_pools(&mut self, digest: &Digest, now: u64) {
        let serves = |state: &PgState| state.has(PgState::ACTIVE) && !state.has(PgState::STALE);
        let pools = digest.state_runs.iter().filter(|(_, runs)| runs.values().all(serves));
        let since = |pool| self.serving.get(pool).map_or(now, |(since, _)| *since);
        self.serving = pools.map(|(pool, _)| (*pool, (since(pool), now))).collect();
    }

    fn judge(&self, state: &ClusterState, name: &str, target: &Target, now: u64) -> Option<Verdict> {
        let (ownership, tracked) = (&target.ownership, &self.targets[name]);
        let needed = |is_forced, why| Some(Verdict { why, is_forced, is_optional: false, wanted: None });
        let Some(owner) = &ownership.owner else {
            // The first gateway that a new leader hears would get all targets.
            return needed(false, ownership.why.clone()).filter(|_| now >= self.since + SILENCE_MS / 2);
        };
        if let Some(since) = tracked.handover_since.filter(|since| now >= since + HANDOVER_MS) {
            return needed(true, format!("{owner} has not handed it over in {} s", (now - since) / 1_000));
        }
        let is_enabled = state.services.iscsi.portals.contains_key(owner);
        let Some(beacon) = self.heard(owner, now) else {
            let why = format!("{owner} has been silent for {} s", SILENCE_MS / 1_000);
            return match is_enabled {
                _ if now < self.since + SILENCE_MS => None,
                false if ownership.next.is_some() => None,
                false => needed(false, format!("iSCSI is disabled on {owner}")),
                _ => needed(true, why),
            };
        };
        if ownership.next.is_some() {
            return None;
        }
        if !beacon.listens() || !is_enabled {
            return needed(false, format!("{owner} no longer listens"));
        }
        let optional = |is_forced, why, wanted| Some(Verdict { why, is_forced, is_optional: true, wanted });
        if in_maintenance(state, owner) {
            return optional(false, format!("{owner} is in maintenance"), None);
        }
        if now < tracked.retry_at {
            return None;
        }
        let serves = |pool| {
            self.serving
                .get(pool)
                .is_some_and(|(since, seen)| seen - since >= SERVING_MS && now < seen + SERVING_MS)
        };
        if beacon.targets.get(name).is_some_and(|served| served.stalled_ms >= STALL_MS)
            && target.luns.values().all(|lun| serves(&lun.image.pool))
        {
            return optional(true, format!("its I/O stalls on {owner}, although its pools serve"), None);
        }
        let (by, _) = tracked.redirected.as_ref().filter(|(_, at)| now >= at + ARRIVAL_MS)?;
        optional(true, format!("initiators reach {by}, but not {owner}"), Some(by.clone()))
    }
}

impl Observe for Watch {
    fn tick(&mut self, state: &ClusterState, digest: Option<&Digest>, present: Steady, due: &mut Due) {
        let (map, now) = (&state.services.iscsi, ms(present));
        if map.portals.is_empty() && map.fenced.is_empty() {
            return;
        }
        due.reached(now - now % TICK_MS + TICK_MS, present);
        if self.ticked_at.replace(now).is_none_or(|at| now >= at + SILENCE_MS / 2) {
            self.since = now;
        }
        digest.into_iter().for_each(|digest| self.note_pools(digest, now));
        for (session, gateway) in &map.fenced {
            if self.heard(gateway, now).is_some_and(|beacon| beacon.ended.contains(session)) {
                due.ask(LeaderCommand::Iscsi(Decision::Ended(*session)));
            }
        }
        self.follow(map, now);
        let listens = |name: &&HostName| self.heard(name, now).is_some_and(Beacon::listens);
        let mut loads: BTreeMap<&HostName, usize> =
            map.portals.keys().filter(listens).map(|name| (name, 0)).collect();
        for ownership in map.targets.values().map(|target| &target.ownership) {
            let place = ownership.next.as_ref().or(ownership.owner.as_ref());
            place.and_then(|place| loads.get_mut(place)).into_iter().for_each(|load| *load += 1);
        }
        let mut is_calm = true;
        for (name, target) in &map.targets {
            is_calm &= target.ownership.next.is_none() && target.ownership.session.is_some();
            let Some(verdict) = self.judge(state, name, target, now) else { continue };
            let Some(to) = self.choose(state, target, &verdict, &loads, now) else { continue };
            loads.entry(to).and_modify(|load| *load += 1);
            is_calm = false;
            if verdict.is_optional && verdict.is_forced {
                self.targets.entry(name.clone()).and_modify(|tracked| tracked.retry_at = now + RETRY_MS);
                let owner = target.ownership.owner.as_ref().and_then(|owner| self.gateways.get_mut(owner));
                owner.into_iter().for_each(|owner| owner.suspect_until = now + SUSPECT_MS);
            }
            ask(due, name, target, to, verdict.is_forced, verdict.why);
        }
        if is_calm {
            self.even_out(state, &loads, now, due);
        }
    }
}

fn ask(due: &mut Due, name: &str, target: &Target, to: &HostName, is_forced: bool, why: String) {
    let (name, term, to) = (name.to_owned(), target.ownership.term, to.clone());
    due.ask(LeaderCommand::Iscsi(Decision::Assign { name, term, to, is_forced, why }));
}

impl Watch {
    fn follow(&mut self, map: &IscsiMap, now: u64) {
        self.targets.retain(|name, _| map.targets.contains_key(name));
        for (name, Target { ownership, .. }) in &map.targets {
            let tracked =
                self.targets.entry(name.clone()).or_insert(Tracked { ready_at: now, ..Tracked::default() });
            if std::mem::replace(&mut tracked.term, ownership.term) != ownership.term {
                (tracked.redirected, tracked.handover_since) = (None, None);
            }
            // An initiator that still tries is redirected again.
            tracked.redirected.take_if(|(_, at)| now >= *at + 2 * ARRIVAL_MS);
            tracked.handover_since = ownership.next.as_ref().map(|_| tracked.handover_since.unwrap_or(now));
        }
    }

    /// Without another place there is no fence: the owner may come back.
    fn choose<'a>(
        &self,
        state: &ClusterState,
        target: &Target,
        verdict: &Verdict,
        loads: &BTreeMap<&'a HostName, usize>,
        now: u64,
    ) -> Option<&'a HostName> {
        let wanted = verdict.wanted.as_ref().or(target.ownership.next.as_ref());
        let others = loads.iter().filter(|(name, _)| Some(**name) != target.ownership.owner.as_ref());
        let usable = others.filter(|(name, _)| !(verdict.is_optional && in_maintenance(state, name)));
        let rank = |(name, load): &(&&HostName, &usize)| {
            (
                in_maintenance(state, name),
                Some(**name) != wanted,
                now < self.gateways[**name].suspect_until,
                **load,
            )
        };
        usable.min_by_key(rank).map(|(name, _)| *name)
    }

    /// Moves one target from the gateway with the most to one with two fewer.
    fn even_out(&self, state: &ClusterState, loads: &BTreeMap<&HostName, usize>, now: u64, due: &mut Due) {
        let is_steady = |name: &HostName| {
            let gateway = &self.gateways[name];
            now >= gateway.steady_at.max(gateway.suspect_until) && !in_maintenance(state, name)
        };
        let least = loads.iter().filter(|(name, _)| is_steady(name)).min_by_key(|(_, load)| **load);
        let Some(((to, few), (from, many))) = least.zip(loads.iter().max_by_key(|(_, load)| **load)) else {
            return;
        };
        let targets = state.services.iscsi.targets.iter();
        let own = targets.filter(|(_, target)| target.ownership.owner.as_ref() == Some(from));
        let sessions =
            |(name, target): &(&String, &Target)| self.served(name, target, now).map(|it| it.sessions.len());
        if let Some((name, target)) = own.min_by_key(sessions).filter(|_| *many >= few + 2) {
            ask(due, name, target, to, false, format!("{from} has {many} targets, and {to} has {few}"));
        }
    }
}
