//! Placement groups: creation and removal, delivery of maps and messages, and their effects.

use super::effect::Query;
use super::execute::Asked;
use super::hosted_pg::HostedPg;
use super::pace::Piece;
use super::peers::Incoming;
use super::space::credit::Price;
use super::space::fullness::LogPressure;
use super::view::Moved;
use super::{Amount, Config, Effect, Osd};
use super::{ConnId, Durable};
use cairn_core::{Core, Steady};
use cairn_mon_api::{PgCommand, Request, limits::MAX_PGS_PER_REQUEST};
use cairn_pg::PersistToken;
use cairn_pg::{
    Body, Effect as PgEffect, Event as PgEvent, Message, MonitorRequest, ObjectKey, PersistedPg, Pg, PgInfo,
    Reply, Reservation, SlotKind, SlotPriority,
};
use cairn_types::{Epoch, OsdFlag, OsdId, PgId, Ratio};
use cairn_wire::Lane;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Entries of a log that has to yield to a full index.
const SHORT_LOG_ENTRIES: usize = 256;

/// Requests of groups to the monitors, sent together.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingRequests {
    up_thru: Option<Epoch>,
    pg_temp: BTreeMap<PgId, Vec<OsdId>>,
}

impl Osd {
    /// Queues an event for a group.
    pub(super) fn tell(&mut self, pgid: PgId, event: PgEvent) {
        self.todo.push_back((pgid, event));
    }

    /// Delivers queued events until there are none.
    #[inline]
    pub(super) fn settle(&mut self) {
        if !self.todo.is_empty() || !self.reserver.is_idle() {
            self.deliver_queued();
        }
    }

    #[inline(never)]
    fn deliver_queued(&mut self) {
        loop {
            while let Some((pgid, event)) = self.todo.pop_front() {
                self.drive(pgid, event);
            }
            if !self.grant_slots() {
                return;
            }
        }
    }

    pub(super) fn drive(&mut self, pgid: PgId, event: PgEvent) {
        if let PgEvent::Executed { op, .. } = &event {
            self.is_handed_in(*op);
        }
        let Some(group) = self.pgs.get_mut(&pgid) else {
            // The group was removed meanwhile.
            if let PgEvent::Op(op)
            | PgEvent::ReplicaRead(op)
            | PgEvent::DeleteUnfound { op, .. }
            | PgEvent::RevertUnfound { op, .. } = event
            {
                self.pg_replied(op.id, Reply::NotPrimary(self.maps.epoch()));
            }
            return;
        };
        if let (PgEvent::ActOnMap, Some(map)) = (&event, self.maps.current()) {
            group.pg.set_level(map.levels.cluster);
            let given_up = map.pools.get(&pgid.pool).and_then(|pool| pool.loss.as_ref()?.pgs.get(&pgid.seed));
            group.pg.set_given_up(given_up.map_or(Epoch(0), |(epoch, _)| *epoch));
        }
        self.executing = match &event {
            PgEvent::Executed { op, .. } => Some(*op),
            _ => None,
        };
        let mut effects = std::mem::take(&mut self.pg_effects);
        group.pg.handle(self.now, event, &mut effects);
        group.reschedule(&mut self.pg_wakeups);
        self.carry_out_all(pgid, effects);
    }

    pub(super) fn carry_out_all(&mut self, pgid: PgId, mut effects: Vec<PgEffect>) {
        for effect in effects.drain(..) {
            self.carry_out(pgid, effect);
        }
        self.pg_effects = effects;
        self.executing = None;
        self.end_backoffs(pgid);
    }

    pub(super) fn carry_out(&mut self, pgid: PgId, effect: PgEffect) {
        match effect {
            PgEffect::Persist(mut txn) => {
                self.index_clones(pgid, &mut txn);
                self.handed_in(pgid, &txn);
                self.store_waits.handed_in(self.now.steady.0);
                self.fullness.handed_in(Amount::of_transaction(&txn));
                // The work of the other copies includes the round trip.
                let is_message = |effect: &Effect| matches!(effect, Effect::Send { lane: Lane::Client, .. });
                let after_messages = self.out.iter().any(is_message);
                self.out.push(Effect::Persist { pgid, txn, after_messages });
            }
            PgEffect::Send { to, message } => match &message.body {
                Body::Pull { object, .. } => {
                    let object = object.clone();
                    self.wait_for_turn(pgid, object, Piece::Pull { to, message: Box::new(message) });
                }
                _ => self.send_to_pg(pgid, to, message),
            },
            PgEffect::Execute(op) => self.execute(op.id, op.reach),
            PgEffect::Reply { op, reply } => self.pg_replied(op, reply),
            PgEffect::Monitor(MonitorRequest::UpThru(epoch)) => {
                self.pending_requests.up_thru = self.pending_requests.up_thru.max(Some(epoch));
            }
            PgEffect::Monitor(MonitorRequest::PgTemp(acting)) => {
                self.pending_requests.pg_temp.insert(pgid, acting);
            }
            PgEffect::ReadObject { token, object, from, step_bytes, lost, is_delta, patch } => {
                let query = if is_delta {
                    Query::Delta { object: object.clone(), from, step_bytes, patch }
                } else {
                    Query::Object { object: object.clone(), from, step_bytes, lost }
                };
                if self.is_pushed_from_here(pgid, &object) {
                    self.wait_for_turn(pgid, object, Piece::Read { token, query });
                } else {
                    self.ask(pgid, query, Asked::Object { pgid, token });
                }
            }
            PgEffect::CheckBases { token, object, bases, reads_data } => {
                self.ask(pgid, Query::Bases { object, bases, reads_data }, Asked::Bases { pgid, token });
            }
            PgEffect::List { token, range } => {
                self.ask(pgid, Query::List { range }, Asked::Objects { pgid, token });
            }
            PgEffect::ScrubObject { token, object } => {
                self.ask(pgid, Query::Scrub { object }, Asked::Scrub { pgid, token });
            }
            PgEffect::Revert(reversion) => self.read_base(pgid, reversion),
            PgEffect::Scrubbed(scrubbed) => self.scrubbed(pgid, scrubbed),
            PgEffect::Damaged(_) => self.damaged_objects += 1,
            PgEffect::Reserve { reservation, priority } => self.reserver.ask(reservation, pgid, priority),
            PgEffect::Release(what) => self.reserver.release(what, pgid),
            PgEffect::NewInterval => {
                self.new_interval(pgid);
                self.pace.forget(pgid);
                self.drop_old_pushes(pgid);
            }
            PgEffect::Stats(stats) => {
                if let Some(group) = self.pgs.get_mut(&pgid) {
                    group.stats = Some(stats);
                }
            }
            PgEffect::Contradiction { from, why } => {
                self.peers.contradicted(from, &mut self.out);
                self.out.push(Effect::PeerFault { osd: from, pgid, why });
            }
            PgEffect::Remove => self.remove_pg(pgid),
        }
    }

    pub(super) fn send_to_pg(&mut self, pgid: PgId, to: OsdId, message: Message) {
        self.count_recovery(&message.body);
        if let Some(map) = self.maps.current() {
            self.peers.send(self.now.steady, to, pgid, message, map, &mut self.out);
        }
    }

    /// Sends the groups' requests to the monitors in as few messages as possible.
    pub(super) fn send_pending_requests(&mut self) {
        if self.pending_requests.up_thru.is_none() && self.pending_requests.pg_temp.is_empty() {
            return;
        }
        let PendingRequests { up_thru, pg_temp: sets } = std::mem::take(&mut self.pending_requests);
        let Some(up_from) = self.up_from() else { return };
        let osd = self.whoami();
        if let Some(want) = up_thru {
            self.ask_monitors(Request::Pg(PgCommand::UpThru { osd, up_from, want }));
        }
        let mut sets = sets.into_iter().peekable();
        while sets.peek().is_some() {
            let sets = sets.by_ref().take(MAX_PGS_PER_REQUEST).collect();
            self.ask_monitors(Request::Pg(PgCommand::Temp { from: osd, sets }));
        }
    }

    /// Returns whether this OSD leads the group and sends the object to other copies.
    fn is_pushed_from_here(&self, pgid: PgId, object: &ObjectKey) -> bool {
        self.pgs.get(&pgid).is_some_and(|group| group.pg.is_being_pushed(object))
    }

    fn count_recovery(&mut self, body: &Body) {
        if let Body::Push { piece, .. } = body {
            self.counters.recovered_objects += u64::from(piece.next.is_none());
            self.counters.recovered_bytes += piece.data.data.len() as u64;
        }
    }

    /// Grants free slots to waiting groups, and refuses those for which this store has no space. Returns
    /// whether a group was told.
    fn grant_slots(&mut self) -> bool {
        if self.reserver.is_idle() {
            return false;
        }
        let Some(map) = self.maps.current() else { return false };
        let (flags, backfillfull) = (map.flags, map.ratios.backfillfull);
        let usage = self.fullness.usage();
        let is_used_up = self.fullness.left_for_recovery(self.config.recovery_full).at_most.is_used_up();
        let is_backfillfull = backfillfull.reached_by(usage.used_bytes(), usage.total_bytes().max(1));
        // An inactive group serves no deletion, so its backfill may use what recovery may.
        let most = if is_used_up { SlotPriority::Inactive } else { SlotPriority::LastCopy };
        let is_full =
            [(Reservation::RemoteBackfill, is_backfillfull), (Reservation::RemoteRecovery, is_used_up)];
        for (reservation, _) in is_full.into_iter().filter(|(_, is_full)| *is_full) {
            for pgid in self.reserver.refuse_up_to(reservation, most) {
                self.tell(pgid, PgEvent::ReservationRefused(reservation));
            }
        }
        if self.reserver.is_held(Reservation::RemoteBackfill) {
            self.keep_room_for_clients(backfillfull);
        }
        for kind in SlotKind::ALL {
            let (slots_max, is_off) = match kind {
                SlotKind::Recovery => (self.config.recoveries_max, flags.has(OsdFlag::NoRecover)),
                SlotKind::Backfill => (self.config.backfills_max, flags.has(OsdFlag::NoBackfill)),
            };
            let least = if flags.has(OsdFlag::NoRebalance) {
                SlotPriority::Degraded
            } else {
                SlotPriority::Misplaced
            };
            for reservation in [Reservation::local(kind), Reservation::remote(kind)] {
                while !is_off && let Some(pgid) = self.reserver.grant(reservation, slots_max, least) {
                    self.tell(pgid, PgEvent::Reserved(reservation));
                }
            }
        }
        if self.is_level_4() && !flags.has(OsdFlag::NoBackfill) {
            self.grant_further_restores();
        }
        !self.todo.is_empty()
    }

    /// Lets several primaries restore lost copies here, unless they would pause for clients: turns that overlap gain
    /// nothing. Each learns of the others, for the case that clients come.
    fn grant_further_restores(&mut self) {
        let (what, restores_max) = (Reservation::RemoteBackfill, self.config.restores_max);
        let is_paced = self.has_active_clients() && self.pause_percent(true) > 0;
        let least = if is_paced { SlotPriority::LastCopy } else { SlotPriority::Degraded };
        while let Some(pgid) = self.reserver.grant(what, restores_max, least) {
            self.tell(pgid, PgEvent::Reserved(what));
        }
        let groups = self.reserver.backfilled_if_changed();
        let rivals = u8::try_from(groups.len().saturating_sub(1)).unwrap_or(u8::MAX);
        for pgid in groups {
            self.tell(pgid, PgEvent::BackfillRivals(rivals));
        }
    }

    /// Ends the backfills to this OSD whose rest would take it to `backfillfull`.
    fn keep_room_for_clients(&mut self, backfillfull: Ratio) {
        let usage = self.fullness.usage();
        let (mut used, total) = (usage.used_bytes(), usage.total_bytes().max(1));
        // Overwrites count there too, so only a reading can tell.
        if !backfillfull.reached_by(used, total)
            && backfillfull.reached_by(self.fullness.used_at_most(), total)
        {
            self.fullness.ask(&mut self.out);
        }
        for pgid in self.reserver.held_up_to(Reservation::RemoteBackfill, SlotPriority::LastCopy) {
            let rest = self.pgs.get(&pgid).and_then(|group| {
                Some(group.handover.as_ref()?.1.replica_bytes()?.saturating_sub(group.pushed_bytes?))
            });
            used = used.saturating_add(rest.unwrap_or(0));
            if backfillfull.reached_by(used, total) && self.reserver.refuse(Reservation::RemoteBackfill, pgid)
            {
                self.tell(pgid, PgEvent::ReservationRefused(Reservation::RemoteBackfill));
            }
        }
    }

    /// Releases the slots of a group that cannot store a recovered object for lack of space.
    pub(super) fn lacks_room_to_recover(&mut self, pgid: PgId) {
        for reservation in
            [Reservation::LocalRecovery, Reservation::RemoteRecovery, Reservation::RemoteBackfill]
        {
            if self.reserver.refuse(reservation, pgid) {
                self.tell(pgid, PgEvent::ReservationRefused(reservation));
            }
        }
    }

    /// Limits every group's log so that all of them fit into the store.
    pub(super) fn share_log_room(&mut self) {
        let Config { pg: wanted, log_entries_least, .. } = self.config;
        let share = self.fullness.usage().log_entries_max / (self.pgs.len() as u64).max(1);
        let share = usize::try_from(share).unwrap_or(usize::MAX);
        // A group trims its log only when it is a sixteenth too long. The requests it remembers beyond the
        // log are at most half as many as its entries, and half as long.
        let share = (share - share / 4).max(log_entries_least);
        let bytes = usize::try_from(self.fullness.usage().step_bytes).unwrap_or(usize::MAX);
        let bytes = wanted.step_bytes.min(bytes);
        let (pressure, short) = (self.fullness.log_pressure(), share.min(SHORT_LOG_ENTRIES));
        let (least, most) = match pressure {
            LogPressure::None => (share, share),
            LogPressure::Clean => (short, share),
            LogPressure::All => (short, short),
        };
        let bounds = (wanted.log_min_entries.min(least), wanted.log_max_entries.min(most), bytes);
        // A primary with a larger store makes the logs longer again.
        if self.log_bounds != bounds || pressure != LogPressure::None {
            self.log_bounds = bounds;
            for (pgid, group) in self.pgs.iter_mut() {
                if group.pg.bound_log(bounds.0, bounds.1, bounds.2) {
                    self.todo.push_back((*pgid, PgEvent::Tick));
                }
            }
        }
    }

    /// Settings for a new group.
    fn pg_config(&self) -> cairn_pg::Config {
        let (log_min_entries, log_max_entries, step_bytes) = self.log_bounds;
        cairn_pg::Config { log_min_entries, log_max_entries, step_bytes, ..self.config.pg }
    }

    /// Wakes the groups that are due.
    pub(super) fn tick_pgs(&mut self) {
        let due = self.pg_wakeups.iter().take_while(|(at, _)| *at <= self.now.steady);
        self.todo.extend(due.map(|(_, pgid)| (*pgid, PgEvent::Tick)));
    }

    /// Loads the stored groups. The start then gives them the maps.
    pub(super) fn load_pgs(&mut self, groups: Vec<PersistedPg>) {
        for persisted in groups {
            let pgid = persisted.info.pgid;
            let pg = Pg::load(self.now.steady, self.whoami(), persisted, self.pg_config());
            self.pgs.insert(pgid, HostedPg::new(pg));
        }
        self.share_log_room();
    }

    /// Creates groups of which this OSD has no data.
    fn make(&mut self, new: BTreeSet<PgId>) {
        let Some(born) = self.superblock.born else { return };
        for &pgid in &new {
            let created = self.maps.pool_created(pgid.pool);
            let pool = self.maps.current().and_then(|map| map.pools.get(&pgid.pool));
            let split_bits = pool.map_or(0, |pool| pgid.split_bits(pool.first_pg_num, pool.pg_num));
            let empty = PersistedPg::new(PgInfo { split_bits, ..PgInfo::new(pgid, created, born) });
            let pg = Pg::load(Steady::default(), self.whoami(), empty, self.pg_config());
            let mut group = HostedPg::new(pg);
            group.pushed_bytes = Some(0);
            self.pgs.insert(pgid, group);
        }
        self.share_log_room();
        self.catch_up(new.iter().copied());
        new.iter().for_each(|pgid| self.tell(*pgid, PgEvent::ActOnMap));
        // Messages that had to wait for these groups are older than all that follow.
        let held = std::mem::take(&mut self.held);
        let (ours, others) = held.into_iter().partition(|held| new.contains(&held.pgid));
        self.held = others;
        for Incoming { from, pgid, message } in ours {
            self.tell(pgid, PgEvent::Message { from, message });
        }
    }

    /// Removes a group whose pool was removed, or that is clean without this copy.
    fn remove_pg(&mut self, pgid: PgId) {
        let Some(group) = self.pgs.remove(&pgid) else { return };
        if let Some(at) = group.wakes_at {
            self.pg_wakeups.remove(&(at, pgid));
        }
        self.cache.remove_pg(pgid);
        self.admission.forget(pgid);
        self.trims.end_turn(pgid, self.now.steady);
        self.reserver.forget(pgid);
        self.pace.forget(pgid);
        let ops: Vec<_> = self.ops.iter().filter(|(_, op)| op.pgid == pgid).map(|(id, _)| *id).collect();
        for op in ops {
            self.pg_replied(op, Reply::NotPrimary(self.maps.epoch()));
        }
        self.removing.insert(pgid);
        self.out.push(Effect::RemovePg { pgid });
    }

    /// Allows a removed group to be created again, after the store has deleted all of it.
    pub(super) fn pg_removed(&mut self, pgid: PgId) {
        self.removing.remove(&pgid);
        self.to_place.add(Moved::Only(BTreeSet::from([pgid])));
        self.make_pgs();
        self.deliver_held();
    }

    pub(super) fn remove_pgs_without_pool(&mut self) {
        let Some(view) = self.view() else { return };
        let gone: Vec<PgId> = self.pgs.keys().filter(|pgid| !view.has_pg(**pgid)).copied().collect();
        gone.into_iter().for_each(|pgid| self.remove_pg(pgid));
    }

    /// Lets the groups act on the newest map after all maps were delivered. Creates new groups and delivers
    /// the messages that waited.
    pub(super) fn pgs_act(&mut self) {
        // Until a map has this incarnation up, the maps refer to an earlier one.
        if self.up_from().is_none() && !self.was_up {
            return;
        }
        self.was_up = true;
        for &pgid in self.pgs.keys() {
            self.todo.push_back((pgid, PgEvent::ActOnMap));
        }
        self.make_pgs();
        self.deliver_held();
    }

    /// Creates the groups that the newest map assigns to this OSD.
    fn make_pgs(&mut self) {
        if self.up_from().is_none() {
            return;
        }
        let Some(view) = self.view().cloned() else { return };
        let moved: Vec<PgId> = match std::mem::take(&mut self.to_place) {
            Moved::Nobody => return,
            Moved::Only(groups) => groups.into_iter().collect(),
            Moved::Everybody => view.groups().collect(),
        };
        let whoami = self.whoami();
        let mut new = BTreeSet::new();
        for pgid in moved {
            if self.pgs.contains_key(&pgid) || self.removing.contains(&pgid) {
                continue;
            }
            let map = view.group(pgid, &mut self.places);
            if map.is_some_and(|map| map.up.contains(&whoami) || map.acting.contains(&whoami)) {
                new.insert(pgid);
            }
        }
        if !new.is_empty() {
            self.make(new);
        }
    }

    /// Returns whether a message can be neither delivered nor dropped yet.
    pub(super) fn must_wait(&self, pgid: PgId, epoch: Epoch) -> bool {
        let is_new = epoch > self.maps.epoch() && !self.pgs.contains_key(&pgid);
        self.up_from().is_none() || self.removing.contains(&pgid) || is_new
    }

    /// Returns whether a message can be delivered, or there is memory for it to wait.
    pub(super) fn may_come(&self, pgid: PgId, epoch: Epoch) -> bool {
        self.held.len() < self.config.waiting_messages_max || !self.must_wait(pgid, epoch)
    }

    #[inline(never)]
    pub(super) fn persisted(&mut self, all: &[(PgId, PersistToken)]) {
        for &(pgid, token) in all {
            self.store_waits.persisted(self.now.steady.0);
            let may_be_fast = self.may_take_fast_path() && !self.trims.has_turn(pgid);
            let Some(group) = self.pgs.get_mut(&pgid) else { continue };
            let ready = group.persisted(token);
            if may_be_fast
                && ready.is_empty()
                && let Some(stored) = group.pg.end_fast_write(self.now, token)
            {
                self.end_fast_write(pgid, stored);
            } else {
                self.tell(pgid, PgEvent::Persisted(token));
                ready.into_iter().for_each(|op| self.step(op));
                self.trims_on_persisted(pgid, token);
            }
            self.settle();
        }
    }

    /// Delivers a replica's list of durable writes to their groups.
    pub(super) fn heard_of_durable(&mut self, conn: ConnId, seq: u64, writes: &[Durable]) {
        let may_come = writes.iter().all(|write| self.may_come(write.pgid, write.epoch));
        let numbered = (Lane::Client, seq, Price::default());
        let Some(from) =
            self.peers.receive_numbered(self.now.steady, conn, numbered, may_come, &mut self.out)
        else {
            return;
        };
        for &Durable { pgid, epoch, version } in writes {
            if self.confirm_fast_reply(from, pgid, epoch, version).is_some() {
                continue;
            }
            let message = Message { epoch, body: Body::RepOpReply { version } };
            if self.must_wait(pgid, epoch) {
                self.held.push_back(Incoming { from, pgid, message });
            } else {
                self.drive(pgid, PgEvent::Message { from, message });
            }
        }
    }

    /// Delivers a message to its group.
    pub(super) fn deliver(&mut self, incoming: Incoming) {
        if self.must_wait(incoming.pgid, incoming.message.epoch) {
            return self.held.push_back(incoming);
        }
        let Some(Incoming { from, pgid, message }) = self.unless_too_large(incoming) else { return };
        if matches!(message.body, Body::RepOp { .. }) {
            self.heard_of_client();
        }
        if self.pgs.contains_key(&pgid) {
            return self.tell(pgid, PgEvent::Message { from, message });
        }
        // A query is always answered, even if this OSD has nothing of the group. Other messages are outdated.
        let is_question = matches!(
            message.body,
            Body::QueryInfo | Body::QueryLog { .. } | Body::Activate { .. } | Body::Pull { .. }
        );
        if is_question && self.view().is_some_and(|view| view.has_pg(pgid)) {
            self.make(BTreeSet::from([pgid]));
            self.tell(pgid, PgEvent::Message { from, message });
        }
    }

    /// Retries the messages that waited for a map or a removal, in order.
    fn deliver_held(&mut self) {
        let mut held = std::mem::take(&mut self.held);
        while let Some(incoming) = held.pop_front() {
            let pgid = incoming.pgid;
            let had = self.pgs.contains_key(&pgid);
            self.deliver(incoming);
            if !had && self.pgs.contains_key(&pgid) {
                // The group was just created: its other waiting messages follow at once.
                let (ours, others): (VecDeque<_>, _) = held.into_iter().partition(|held| held.pgid == pgid);
                held = others;
                ours.into_iter().for_each(|incoming| self.deliver(incoming));
            }
        }
    }

    /// Returns whether this OSD is the group's primary.
    pub(super) fn leads(&self, pgid: PgId) -> bool {
        self.pgs.get(&pgid).is_some_and(|group| group.is_led_by(self.whoami()))
    }

    /// Returns whether this OSD is the group's primary, and no split has taken the object from the group.
    pub(super) fn leads_object(&self, pgid: PgId, object: &ObjectKey) -> bool {
        self.leads(pgid) && self.pgs.get(&pgid).is_some_and(|group| group.pg.may_have(object))
    }

    /// OSDs to ping: those that share groups with this one, and its neighbours by number if these are few.
    pub(super) fn wanted_peers(&self) -> Option<BTreeSet<OsdId>> {
        self.up_from()?;
        let map = self.maps.current()?;
        let whoami = self.whoami();
        let maps = self.pgs.values().filter_map(|group| group.map.as_ref());
        let mut wanted: BTreeSet<OsdId> =
            maps.flat_map(|map| map.up.iter().chain(&map.acting)).copied().collect();
        wanted.extend(self.shard_peers(map));
        let above = map.osds.range(OsdId(whoami.0 + 1)..);
        let others = above.chain(map.osds.range(..whoami)).filter(|(_, info)| info.up).map(|(osd, _)| *osd);
        for osd in others {
            if wanted.len() > self.config.heartbeat_peers_min {
                break;
            }
            wanted.insert(osd);
        }
        wanted.remove(&whoami);
        Some(wanted)
    }

    /// Groups whose primary is this OSD.
    pub(super) fn led(&self) -> impl Iterator<Item = &HostedPg> {
        self.pgs.iter().filter(|(pgid, _)| self.leads(**pgid)).map(|(_, group)| group)
    }
}
