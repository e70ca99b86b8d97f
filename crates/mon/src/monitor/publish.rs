//! Distribution of decided maps to subscribers. Any monitor can serve them from its applied state. Maps carry
//! their epoch, so a late map does no harm.

use super::{Effect, Monitor, Subscriber, Subscription};
use crate::service::ClusterState;
use crate::service::osd::OsdMapHistory;
use crate::service::osd::subscription::next_maps;
use cairn_mon_api::{MapBatch, Need, Publication, limits::MAX_MAPS_PER_MESSAGE};
use cairn_types::{EntityKind, Epoch, HostName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Subscribers that one monitor accepts.
pub const MAX_SUBSCRIBERS: usize = 1 << 14;

/// OSD map epochs that may be sent beyond the newest one the subscriber has confirmed. This allows two full
/// messages in transit.
pub const MAX_UNACKNOWLEDGED_EPOCHS: u32 = 2 * MAX_MAPS_PER_MESSAGE;

/// Batches kept for subscribers that have the same epoch. Daemons that start together request the same
/// batches.
const BATCHES_KEPT_MAX: usize = 64;

#[derive(Clone, Debug)]
struct Entry {
    wants: Subscription,
    /// Newest OSD map epoch sent to the subscriber.
    sent: Epoch,
}

/// The subscribers and the versions they have.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscribers {
    entries: BTreeMap<Subscriber, Entry>,
    /// The subscribers that get the leases of machines, by the machine's name.
    leases: BTreeMap<String, BTreeSet<Subscriber>>,
    /// Subscribers to check although the state did not change.
    news: Vec<Subscriber>,
    /// Version of the state for which all subscribers were last checked.
    version: Option<u64>,
    batches: Batches,
}

/// Batches of OSD maps for one version of the state. Thousands of subscribers share them.
#[derive(Clone, Debug, Default)]
struct Batches {
    made: BTreeMap<(Epoch, Need), Arc<MapBatch>>,
}

impl Batches {
    fn next(&mut self, history: &OsdMapHistory, have: Epoch, need: Need) -> Arc<MapBatch> {
        if self.made.len() >= BATCHES_KEPT_MAX {
            self.made.clear();
        }
        let made = self.made.entry((have, need));
        made.or_insert_with(|| next_maps(history, have, need).into()).clone()
    }
}

impl Subscribers {
    pub fn set(&mut self, subscriber: Subscriber, wants: Subscription, out: &mut Vec<Effect>) {
        if self.entries.len() >= MAX_SUBSCRIBERS && !self.entries.contains_key(&subscriber) {
            return out.push(Effect::Publish(subscriber, Publication::Refused));
        }
        let has = wants.maps.osd_map.map_or(Epoch(0), |(have, _)| have);
        // Maps in transit need not be sent again. A subscriber that lost them reconnects.
        let sent = self.entries.get(&subscriber).map_or(has, |known| known.sent.max(has));
        if wants.maps.lease && wants.who.kind() == EntityKind::Client {
            self.leases.entry(wants.who.id().to_owned()).or_default().insert(subscriber);
        }
        self.entries.insert(subscriber, Entry { wants, sent });
        self.news.push(subscriber);
    }

    pub fn remove(&mut self, subscriber: Subscriber) {
        if let Some(entry) = self.entries.remove(&subscriber)
            && let Some(others) = self.leases.get_mut(entry.wants.who.id())
        {
            others.remove(&subscriber);
            if others.is_empty() {
                self.leases.remove(entry.wants.who.id());
            }
        }
    }

    /// The subscribers that get the leases of a machine.
    pub fn of_machine(&self, name: &HostName) -> impl Iterator<Item = Subscriber> {
        self.leases.get(name.as_str()).into_iter().flatten().copied()
    }
}

impl Monitor {
    /// Sends new maps and settings to subscribers.
    pub(super) fn publish(&mut self, out: &mut Vec<Effect>) {
        // The leader is about to raise a retired level, at which no subscriber works.
        let Some(state) = self.state.as_ref().filter(|state| !state.level().is_retired()) else { return };
        let is_moved = self.moved.is_moved();
        let Subscribers { entries, news, version, batches, .. } = &mut self.subscribers;
        if *version != Some(state.version()) {
            *version = Some(state.version());
            news.clear();
            batches.made.clear();
            for (&subscriber, entry) in entries.iter_mut() {
                entry.publish(subscriber, (state, is_moved), batches, out);
            }
        }
        for subscriber in news.drain(..) {
            if let Some(entry) = entries.get_mut(&subscriber) {
                entry.publish(subscriber, (state, is_moved), batches, out);
            }
        }
    }
}

impl Entry {
    fn publish(
        &mut self,
        subscriber: Subscriber,
        (state, is_moved): (&ClusterState, bool),
        batches: &mut Batches,
        out: &mut Vec<Effect>,
    ) {
        let mut send = |publication| out.push(Effect::Publish(subscriber, publication));
        let Subscription { who, maps: wants } = &mut self.wants;
        if let Some((have, need)) = wants.osd_map {
            while self.sent.0.saturating_sub(have.0) < MAX_UNACKNOWLEDGED_EPOCHS {
                let batch = batches.next(state.osd_maps(), self.sent, need);
                let Some(last) = batch.last() else { break };
                self.sent = last;
                send(Publication::OsdMaps(batch));
            }
        }
        // A monitor map without this monitor's address would lead them away, perhaps for good. The right one
        // follows.
        let later = wants.mon_map.take_if(|_| is_moved);
        // These are small and always sent as a whole. A sent version counts as received until the connection
        // ends.
        state.services.publish(who, wants).into_iter().for_each(send);
        wants.mon_map = wants.mon_map.or(later);
    }
}
