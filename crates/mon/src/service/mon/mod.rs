//! The service for the monitor map. Only one monitor can join or leave at a time. The members of the
//! replicated log follow the map.

mod placement;

use super::health::{NETWORK_FIRST, View, add};
use super::limits::{MAX_ADDRS, MAX_MONITORS};
use super::nodes::health::reported;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::in_turn;
use super::{ApplyError, Genesis, Refusal, clip};
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::{LeaderCommand, MonCommand, Publication, Query, Reading, Reply};
use cairn_types::{
    EntityAddr, EntityKind, EntityName, Epoch, Health, HealthCode, MonChange, MonId, MonInfo, MonMap,
    MonStep, Severity, SocketAddrs, Timestamp,
};
use std::collections::BTreeSet;

impl Service for MonMap {
    type Draft = MonMap;
    type Change = MonMap;
    type Watch = ();

    fn new(genesis: &Genesis) -> Self {
        let Genesis { fsid, now, mons, .. } = genesis.clone();
        let next_id = MonId(mons.len() as u32);
        let numbered = (0..).map(MonId).zip(mons);
        let mons = numbered.map(|(id, (name, addrs))| (name, MonInfo { id, addrs })).collect();
        MonMap { epoch: Epoch(1), fsid, created: now, modified: now, next_id, mons, change: None }
    }

    fn draft(&self) -> MonMap {
        self.clone()
    }

    fn lead(draft: &mut ServiceDraft<'_, Self>, command: &LeaderCommand) -> Option<Result<Reply, Refusal>> {
        match command {
            LeaderCommand::MonChanged { change } => Some(changed(draft.next, change)),
            LeaderCommand::MonMoved { mon, addr } => Some(moved(draft.next, *mon, *addr)),
            _ => None,
        }
    }

    fn changes(&self, next: MonMap, now: Timestamp) -> Option<MonMap> {
        (next != *self).then(|| MonMap { epoch: self.epoch.next(), modified: now, ..next })
    }

    fn apply(&mut self, change: &MonMap) -> Result<(), ApplyError> {
        in_turn("monitor", self.epoch, change.epoch)?;
        *self = change.clone();
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        (query == Query::MonMap).then(|| Ok(Reading::MonMap(self.clone())))
    }

    fn publish(&self, _: &EntityName, wants: &mut MonSubscribe) -> Option<Publication> {
        let have = wants.mon_map.as_mut().filter(|have| **have < self.epoch)?;
        *have = self.epoch;
        Some(Publication::MonMap(self.clone()))
    }

    fn health(view: View<'_>, health: &mut Health) {
        placement::check(view, health);
        let map = view.state.mon_map();
        let members: BTreeSet<&str> = view.quorum.members.iter().map(String::as_str).collect();
        let mut down: Vec<&str> =
            map.mons.keys().map(String::as_str).filter(|name| !members.contains(name)).collect();
        if !down.is_empty() {
            let reported = reported(view);
            down.retain(|name| !reported.contains(*name));
        }
        let quorum = members.iter().copied().collect::<Vec<_>>().join(",");
        let summary = format!("{}/{} monitors down, quorum {quorum}", down.len(), map.mons.len());
        let detail = down
            .iter()
            .map(|name| {
                let addrs =
                    map.mons[*name].addrs.iter().map(|addr| addr.socket.to_string()).collect::<Vec<_>>();
                format!("mon.{name} at {} is not in the quorum", addrs.join(" "))
            })
            .collect();
        let step = "start the monitor again, or look at its log and its network to the leader; if its host is gone \
                    for good, add another one and remove this one with `cairn mon rm NAME`";
        let step = if down.iter().all(|name| view.has_network_fault(name)) { NETWORK_FIRST } else { step };
        add(health, HealthCode::MonDown, Severity::Warning, summary, detail, step);
    }
}

impl Command<MonMap> for MonCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, MonMap>) -> Result<Reply, Refusal> {
        match self {
            MonCommand::Add { name, addrs } => add_mon(draft.next, name, addrs),
            MonCommand::Remove { name } => remove_mon(draft.next, name),
        }
    }
}

fn add_mon(map: &mut MonMap, name: &str, addrs: &[EntityAddr]) -> Result<Reply, Refusal> {
    if EntityName::new(EntityKind::Mon, name).is_err() {
        return Err(Refusal::BadName { name: clip(name) });
    }
    let joins = map.change.as_ref().filter(|change| change.step == MonStep::Joins && change.name == name);
    if let Some(known) = joins.map(|change| &change.mon).or(map.mons.get(name)) {
        return if known.addrs == addrs {
            Ok(Reply::Mon { mon: known.id })
        } else {
            Err(Refusal::MonExists { name: name.to_owned() })
        };
    }
    one_at_a_time(map)?;
    if addrs.is_empty() || addrs.len() > MAX_ADDRS {
        return Err(Refusal::BadAddrs { found: addrs.len(), most: MAX_ADDRS });
    }
    if map.mons.len() >= MAX_MONITORS {
        return Err(Refusal::TooMany { what: "monitors", limit: MAX_MONITORS });
    }
    check_free(map, addrs)?;
    let mon = map.next_id;
    map.next_id = MonId(mon.0 + 1);
    let info = MonInfo { id: mon, addrs: addrs.to_vec() };
    map.change = Some(MonChange { step: MonStep::Joins, name: name.to_owned(), mon: info });
    Ok(Reply::Mon { mon })
}

fn check_free(map: &MonMap, addrs: &[EntityAddr]) -> Result<(), Refusal> {
    let sockets = |addrs: &[EntityAddr]| addrs.iter().flat_map(|addr| addr.socket.all()).collect::<Vec<_>>();
    let wanted = sockets(addrs);
    let taken = |mon: &MonInfo| sockets(&mon.addrs).iter().any(|known| wanted.contains(known));
    match map.peers().find(|(_, mon)| taken(mon)) {
        Some((other, _)) => Err(Refusal::AddrTaken { name: other.to_owned() }),
        None => Ok(()),
    }
}

fn remove_mon(map: &mut MonMap, name: &str) -> Result<Reply, Refusal> {
    if let Some(change) = map.change.as_mut().filter(|change| change.name == name) {
        // This cancels the addition of a joining monitor. Its number stays used.
        change.step = MonStep::Leaves;
        return Ok(Reply::Done);
    }
    if !map.mons.contains_key(name) {
        return Err(Refusal::NoMon { name: name.to_owned() });
    }
    one_at_a_time(map)?;
    if map.mons.len() == 1 {
        return Err(Refusal::LastMon { name: name.to_owned() });
    }
    if let Some(mon) = map.mons.remove(name) {
        map.change = Some(MonChange { step: MonStep::Leaves, name: name.to_owned(), mon });
    }
    Ok(Reply::Done)
}

fn one_at_a_time(map: &MonMap) -> Result<(), Refusal> {
    match &map.change {
        Some(MonChange { step: MonStep::Joins, name, .. }) => Err(Refusal::MonJoins { name: name.clone() }),
        Some(MonChange { step: MonStep::Leaves, name, .. }) => Err(Refusal::MonLeaves { name: name.clone() }),
        None => Ok(()),
    }
}

/// Completes a change of the monitors after the members of the log have followed.
fn changed(map: &mut MonMap, done: &MonChange) -> Result<Reply, Refusal> {
    // An operator may have cancelled the addition in the meantime.
    if let Some(change) = map.change.take_if(|change| change == done)
        && change.step == MonStep::Joins
    {
        map.mons.insert(change.name, change.mon);
    }
    Ok(Reply::Done)
}

/// Corrects the address of a monitor that listens elsewhere now.
fn moved(map: &mut MonMap, mon: MonId, addr: SocketAddrs) -> Result<Reply, Refusal> {
    let addrs = vec![EntityAddr { socket: addr, nonce: 0 }];
    if map.peers().any(|(_, known)| known.id == mon && known.addrs.iter().any(|known| known.socket == addr)) {
        return Ok(Reply::Done);
    }
    check_free(map, &addrs)?;
    let joining = map.change.as_mut().map(|change| &mut change.mon);
    match map.mons.values_mut().chain(joining).find(|known| known.id == mon) {
        Some(known) => known.addrs = addrs,
        None => return Err(Refusal::NoMon { name: mon.0.to_string() }),
    }
    Ok(Reply::Done)
}
