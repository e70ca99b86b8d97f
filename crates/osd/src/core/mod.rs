//! One OSD without I/O: its placement groups, the OSD maps, clients, and the other OSDs.
//!
//! It keeps the contract of all cores, [`cairn_core::Core`].
//!
//! | behaviour | file |
//! |---|---|
//! | input and output; order of work within one event | `event`, `effect`, here |
//! | messages between OSDs; heartbeats | `message`, `peers` |
//! | links that lose no message; faults of the network | `network` |
//! | all epochs of the map, the placement of groups in them, and their delivery to groups | `maps`, `view`, `past` |
//! | creation, loading and removal of groups; their effects | `pgs`, `hosted_pg` |
//! | splits of groups | `split` |
//! | clients' operations: admission and replies | `client`, `rights` |
//! | turns of clients under overload | `queue` |
//! | load by client and image; the slowest operations | `meters`; `slow_ops` |
//! | clients of the Ceph protocol | `ceph` |
//! | the fast path for simple reads and writes | `fast_path` |
//! | clients that wait until a group can take more | `backoff` |
//! | execution of operations, and the data it needs from the store | `execute`, `cache` |
//! | watches and notifications | `watch` |
//! | boot and shutdown; speed of the store while down | `boot`; `measure` |
//! | slots for recovery and backfill; reports to the mgr | `reserve`, `report` |
//! | pauses in recovery while clients are active | `pace` |
//! | comparison of all copies | `scrub` |
//! | erasure coding | `coding` |
//! | read leases | `lease` |
//! | a disk that hangs | `stall` |
//! | objects that no known copy has | `unfound` |
//! | clones that removed snapshots leave; their index | `trim`, `backlog`; `clones` |
//! | free space in this store and in those of other OSDs | `space` |

mod backlog;
mod backoff;
mod boot;
mod cache;
mod ceph;
mod client;
mod clones;
mod coding;
mod config;
mod effect;
mod event;
mod execute;
mod fast_path;
mod hosted_pg;
mod lease;
mod maps;
mod measure;
mod message;
mod meters;
mod network;
mod pace;
mod past;
mod peers;
mod pgs;
mod queue;
mod reach;
mod report;
mod reserve;
mod rights;
mod scrub;
mod slow_ops;
mod space;
mod split;
mod stall;
mod superblock;
mod trim;
mod unfound;
mod view;
mod watch;

#[cfg(test)]
pub(crate) use client::Remembered;
pub use clones::{ClonePage, CloneSearch, CloneUse, FoundClone};
pub(crate) use coding::keeps_shard;
pub use coding::{CodingAnswer, CodingQuery, Handover, HandoverMessage, HandoverStep, ShelfChange};
pub use config::{Config, LOG_BYTES_MIN};
pub use effect::{Effect, KEEP_MAPS_STEP, Query, StopReason};
pub use event::{Event, Growth, MonitorAnswer, QueryAnswer, Setup, Space, Usage};
pub use fast_path::{Declined, DeclinedCounts, Inline, LoggedWrite, PathCounts, WriteHeader};
pub use message::{Durable, Durables, Lease, PeerMessage, Received, ShelfMessage, ShelfTag};
pub use scrub::ScrubPlace;
pub(crate) use space::admission::IMAGE_HEADER_PREFIX;
pub use space::amount::Amount;
pub use space::credit::Credit;
pub use superblock::{Incarnations, Superblock};

use backoff::Backoffs;
use boot::{Boot, Phase};
use cache::Cache;
use cairn_core::RingMap;
use cairn_core::{Core, Now, Steady};
use cairn_mon_api::MapBatch;
use cairn_pg::{Effect as PgEffect, Event as PgEvent, OpId, Pg};
use cairn_types::{Epoch, Network, OsdCounters, OsdId, OsdMap, PgId, SortedMap, Unheard};
use cairn_wire::Lane;
use ceph::CephClients;
use client::{Clients, Op};
use execute::Asked;
use hosted_pg::HostedPg;
use maps::{Maps, MapsError};
use measure::Measures;
use network::paths::{Paths, Suspicion};
use network::public::PublicPings;
use network::reach::Reach;
use pace::Pace;
use peers::{Here, Incoming, Peers};
use pgs::PendingRequests;
use reserve::Reserver;
use scrub::Scrubs;
use space::admission::Admission;
use space::fullness::Fullness;
use stall::StoreWaits;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use trim::Trims;
use view::{Moved, Places, View};
use watch::Watches;

/// Name of a connection with a client or an OSD. The driver chooses it and never reuses it within an
/// incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId(pub u64);

impl cairn_types::Numbered for ConnId {
    #[inline]
    fn number(self) -> usize {
        self.0 as usize
    }
}

/// Token of an attempt to connect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Attempt(pub u64);

/// Token of a query to the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct QueryToken(pub u64);

impl From<QueryToken> for u64 {
    fn from(token: QueryToken) -> u64 {
        token.0
    }
}

/// Token of a request to the monitors.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MonitorTag(pub u64);

/// State machine of one OSD.
///
/// An incarnation boots, is up, boots again whenever it is marked down, and stops for good (`boot::Phase`). Each PG
/// in the store is in `pgs` or in `removing`. Groups never call each other or the OSD: their events wait in
/// `todo`, and their effects are carried out one group at a time.
///
/// Debug builds assert the invariants between the fields after each event.
#[derive(Clone, Debug)]
pub struct Osd {
    config: Config,
    superblock: Superblock,
    now: Now,
    fullness: Fullness,
    store_waits: StoreWaits,

    boot: Boot,
    measures: Measures,
    /// Whether this incarnation has been up.
    was_up: bool,

    maps: Maps,
    /// Oldest epoch that may still be needed.
    oldest_needed: Epoch,
    /// Newest map in the form that groups use.
    view: Option<View>,
    /// Groups that may have moved to this OSD since it last looked for new ones.
    to_place: Moved,
    places: Places,

    pgs: SortedMap<PgId, HostedPg>,
    /// Limits for each group: least and most log entries, and bytes per step.
    log_bounds: (usize, usize, usize),
    removing: BTreeSet<PgId>,
    /// Events for groups, in order.
    todo: VecDeque<(PgId, PgEvent)>,
    pg_effects: Vec<PgEffect>,
    /// Next wake-up of each group that has one.
    pg_wakeups: BTreeSet<(Steady, PgId)>,
    reserver: Reserver,
    pace: Pace,
    pending_requests: PendingRequests,

    peers: Peers,
    public_pings: PublicPings,
    reach: Reach,
    paths: Paths,
    /// OSDs that were silent on one of two networks when they were marked down, until they are up again.
    lost_on: Vec<Unheard>,
    /// Messages that wait for a map or for a removal.
    held: VecDeque<Incoming>,
    admission: Admission,

    clients: Clients,
    queue: queue::OpQueue,
    ceph: CephClients,
    backoffs: Backoffs,
    ops: RingMap<OpId, Op>,
    next_op: u64,
    /// Operation whose outcome is being handed to its group.
    executing: Option<OpId>,
    cache: Cache,
    watches: Watches,
    trims: Trims,
    scrubs: Scrubs,
    coding: coding::Coding,
    /// Whether a [`Query::Sizes`] is unanswered.
    is_counting: bool,
    /// Damaged objects found in the store since the start.
    damaged_objects: u64,
    read_errors: report::ReadErrors,

    counters: OsdCounters,
    meters: meters::Meters,
    slow_ops: slow_ops::SlowOps,
    /// The connection of the OSD whose message is being handled.
    event_from: Option<ConnId>,
    has_fast_path: bool,
    path_counts: PathCounts,
    report_at: Option<Steady>,
    out: Vec<Effect>,
}

impl Core for Osd {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        if self.boot.phase == Phase::Stopped {
            return;
        }
        self.now = Now { steady: self.now.steady.max(now.steady), wall: now.wall };
        self.store_waits.run_until(self.now.steady);
        std::mem::swap(&mut self.out, effects);
        self.event_from = if let Event::Peer { conn, .. } = event { Some(conn) } else { None };
        self.take(event);
        self.settle();
        self.serve_queue();
        self.serve_ceph();
        self.take_turns();
        self.send_pending_requests();
        if let Some(map) = self.maps.current() {
            self.peers.tell_durable(self.now.steady, map, &mut self.out);
        }
        self.tell_room();
        self.peers.tell_leases(&mut self.out);
        // Effects after the stop are void.
        if self.boot.phase == Phase::Stopped
            && let Some(end) = self.out.iter().position(|effect| matches!(effect, Effect::Stopped(_)))
        {
            self.out.truncate(end + 1);
        }
        std::mem::swap(&mut self.out, effects);
        self.assert_invariants();
    }

    fn next_wakeup(&self) -> Option<Steady> {
        if self.boot.phase == Phase::Stopped {
            return None;
        }
        let all = [
            self.pg_wakeups.first().map(|(at, _)| *at),
            self.trims.wake_at(),
            self.scrubs.wake_at(),
            self.coding.wake_at,
            self.fullness.wake_at(),
            self.ceph.wake_at(),
            self.peers.wake_at(),
            self.public_pings.wake_at(),
            self.paths.wake_at(),
            self.watches.wake_at(),
            self.boot_wake_at(),
            self.report_at,
            self.queue.wake_at(),
            self.turn_wakes_at(),
        ];
        let at = earliest(all)?;
        // All that is due within a millisecond shares a wake-up.
        Some(Steady(at.0.div_ceil(1_000).saturating_mul(1_000)))
    }
}

impl Osd {
    /// Creates an OSD from its stored state. The first event must be [`Event::Start`].
    ///
    /// # Errors
    /// Fails if the stored maps are invalid.
    pub fn new(now: Now, setup: Setup, config: Config) -> Result<Osd, StopReason> {
        let Setup { superblock, maps, groups, removing, public, cluster, usage } = setup;
        let maps = match maps {
            Some((full, increments)) => Maps::load(full, &increments).map_err(bad_map)?,
            None => Maps::default(),
        };
        let mut osd = Osd {
            config,
            now,
            fullness: Fullness::new(usage),
            store_waits: StoreWaits::default(),
            boot: Boot::new(now.steady, superblock.clean, public, cluster),
            measures: Measures::default(),
            was_up: false,
            oldest_needed: maps.oldest(),
            maps,
            view: None,
            to_place: Moved::Everybody,
            places: Places::new(),
            pgs: SortedMap::default(),
            log_bounds: (config.log_entries_least, config.log_entries_least, config.pg.step_bytes),
            removing: removing.into_iter().collect(),
            todo: VecDeque::new(),
            pg_effects: Vec::new(),
            pg_wakeups: BTreeSet::new(),
            reserver: Reserver::default(),
            pace: Pace::default(),
            pending_requests: PendingRequests::default(),
            peers: Peers::new(superblock.whoami, cluster, config),
            public_pings: PublicPings::new(config),
            reach: Reach::default(),
            paths: Paths::default(),
            lost_on: Vec::new(),
            held: VecDeque::new(),
            admission: Admission::default(),
            clients: Clients::default(),
            queue: Default::default(),
            ceph: CephClients::default(),
            backoffs: Backoffs::default(),
            ops: RingMap::default(),
            next_op: 0,
            executing: None,
            cache: Cache::default(),
            watches: Watches::default(),
            trims: Trims::default(),
            scrubs: Scrubs::default(),
            coding: Default::default(),
            is_counting: false,
            damaged_objects: 0,
            read_errors: Default::default(),
            counters: OsdCounters::default(),
            meters: meters::Meters::new(now.steady),
            slow_ops: slow_ops::SlowOps::new(now.steady),
            event_from: None,
            has_fast_path: true,
            path_counts: PathCounts::default(),
            report_at: Some(now.steady.plus_ms(config.report_interval_ms)),
            out: Vec::new(),
            superblock,
        };
        osd.load_pgs(groups);
        Ok(osd)
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.executing.is_none() && self.pg_effects.is_empty(),
            "a group's event is unfinished"
        );
        debug_assert!(
            self.removing.iter().all(|pgid| self.pgs.get(pgid).is_none()),
            "a group is in use while it is removed"
        );
        debug_assert!(self.pg_wakeups.len() <= self.pgs.len(), "a group has several wake-ups");
        debug_assert!(
            self.pg_wakeups
                .first()
                .is_none_or(|(at, pgid)| self.pgs.get(pgid).is_some_and(|group| group.wakes_at == Some(*at))),
            "the next wake-up belongs to no group"
        );
        debug_assert!(self.was_up || !self.is_up(), "the OSD is up without a boot");
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Start => self.start(),
            Event::Tick => self.tick(),
            Event::Maps(batch) => self.take_maps(batch),
            Event::Monitors { tag, answer } => {
                self.monitors_said(tag, answer);
                self.tick_boot();
            }
            Event::ClientOpened { conn, sender } => self.client_opened(conn, sender),
            Event::ClientRequest { conn, request, payload } => self.client_request(conn, request, payload),
            Event::NotifyAck { conn, ack } => self.notify_ack(conn, ack),
            Event::CephMessage { conn, message } => {
                if let Some(connection) = self.ceph.input(conn) {
                    connection.receive(&message);
                }
            }
            Event::ClientClosed { conn } => self.client_closed(conn),
            Event::ClientSilent { conn } => {
                self.watches_silent(conn);
                self.client_closed(conn);
            }
            Event::PathProbed { addr, probe } => self.path_probed(addr, probe),
            Event::PeerAccepted { conn, osd } => self.peers.on_accepted(conn, osd, Network::Cluster),
            Event::PublicPeerAccepted { conn } => self.public_pings.on_accepted(conn, None),
            Event::PublicOsdAccepted { conn, osd } => {
                self.public_pings.on_accepted(conn, (osd != self.whoami()).then_some(osd));
            }
            Event::PeerConnected { attempt, conn } => {
                if !self.public_pings.on_connected(attempt, conn, &mut self.out)
                    && !self.reach.on_connected(attempt, conn, &mut self.out)
                {
                    self.peers.on_connected(self.now.steady, attempt, conn, &mut self.out);
                }
            }
            Event::PeerUnreachable { attempt, refused } => {
                if !self.public_pings.on_unreachable(self.now.steady, attempt)
                    && !self.reach.on_unreachable(attempt, refused)
                {
                    self.peers.on_unreachable(self.now.steady, attempt, refused, &mut self.out);
                }
            }
            Event::Peer { conn, message: PeerMessage::Leases { requests, grants } } => {
                self.heard_of_leases(conn, requests, grants);
            }
            Event::Peer { conn, message: PeerMessage::Write { seq, header, data, coded } } => {
                let numbered = (Lane::Client, seq, header.price(&data, coded.as_deref()));
                let may_come = self.may_come(header.pgid, header.order.epoch);
                if let Some(from) =
                    self.peers.receive_numbered(self.now.steady, conn, numbered, may_come, &mut self.out)
                {
                    self.replicate_fast_write(from, &header, data, coded, numbered.2);
                }
            }
            Event::Peer { conn, message: PeerMessage::Durable { seq, writes } } => {
                self.heard_of_durable(conn, seq, &writes)
            }
            Event::Peer { conn, message: PeerMessage::Shelf { seq, message } } => {
                self.shelf_message(conn, seq, message)
            }
            Event::ShelfPersisted => self.shelf_persisted(),
            Event::Peer { conn, message } => {
                if let Some(osd) = self.public_pings.release_link(conn, &message) {
                    self.peers.on_accepted(conn, osd, Network::Public);
                }
                let state = (self.maps.epoch(), !self.store_hangs());
                let message =
                    self.public_pings.on_message(self.now.steady, conn, message, state, &mut self.out);
                let Some(message) = message else { return };
                if matches!(message, PeerMessage::Heard { .. }) {
                    self.credit_returned();
                }
                let may_come = match &message {
                    PeerMessage::Pg { pgid, message, .. } => self.may_come(*pgid, message.epoch),
                    _ => true,
                };
                let here = Here { epoch: self.maps.epoch(), may_come, left: self.left() };
                let incoming = self.peers.on_message(self.now.steady, conn, message, here, &mut self.out);
                incoming.into_iter().for_each(|incoming| self.deliver(incoming));
            }
            Event::PeerClosed { conn, is_unanswered } => {
                if is_unanswered {
                    let pinged = |osd| self.public_pings.heard_at(osd);
                    self.peers.on_unanswered(self.now.steady, conn, pinged, &mut self.out);
                }
                if !self.public_pings.on_closed(self.now.steady, conn) {
                    self.peers.on_closed(self.now.steady, conn, &mut self.out);
                }
            }
            Event::Persisted { pgid, token } => self.persisted(&[(pgid, token)]),
            Event::PersistedAll(all) => self.persisted(&all),
            Event::SuperblockSaved => self.measures.saved(self.now.steady.0),
            Event::PgRemoved { pgid } => self.pg_removed(pgid),
            Event::DataRead(all) => all.into_iter().for_each(|(token, read)| self.data_read(token, read)),
            Event::Queried { token, answer } => self.queried(token, answer),
            Event::Usage(usage) => {
                let was_full = self.counts_as_full();
                self.store_waits.held(usage.holds, usage.device_progress);
                self.store_waits.progressed(usage.device_progress);
                self.fullness.told(usage);
                self.fullness.repeat_if_vague(self.now.steady, self.config.failsafe_full);
                if !was_full && self.counts_as_full() {
                    self.report_at = Some(self.now.steady);
                }
                self.share_log_room();
                self.found_room();
            }
            Event::StoreFailed => self.stop(StopReason::StoreFailed),
            Event::Stop => self.begin_stop(),
        }
    }

    fn start(&mut self) {
        self.split_pgs();
        self.catch_up(self.pgs.keys().copied().collect::<Vec<_>>());
        self.remove_pgs_without_pool();
        if self.superblock.clean.is_some() {
            // From now on the OSD may stop uncleanly.
            self.superblock = Superblock { clean: None, ..self.superblock };
            self.save_superblock();
        }
        self.out.push(Effect::Subscribe { have: self.maps.epoch() });
        self.tick_boot();
    }

    fn tick(&mut self) {
        self.tick_store();
        self.tick_pgs();
        let state = (self.maps.epoch(), self.up_from());
        self.peers.tick(self.now.steady, state, self.left(), &mut self.out);
        if self.public_pings.tick(self.now.steady, self.maps.epoch(), &mut self.out) {
            self.report_public_silence();
        }
        self.tick_paths();
        self.tick_watches();
        self.ceph.tick(self.now.steady);
        self.tick_trims();
        self.tick_scrubs();
        self.tick_coding();
        self.fullness.tick(self.now.steady, &mut self.out);
        self.tick_report();
        self.tick_boot();
    }

    fn take_maps(&mut self, batch: MapBatch) {
        self.oldest_needed = self.oldest_needed.max(batch.oldest);
        let (before, map_before) = (self.maps.epoch(), self.maps.current().cloned());
        let oldest_before = self.maps.oldest();
        let sparse = if self.fullness.is_index_half_full() { self.maps.sparse_interval() } else { 0 };
        let taken = match self.maps.take(batch, self.config.full_map_interval.max(sparse)) {
            Ok(taken) => taken,
            Err(MapsError::Gap) => return self.out.push(Effect::Subscribe { have: before }),
            Err(error) => return self.stop(bad_map(error)),
        };
        if taken.is_empty() {
            return;
        }
        let maps::Taken { restart, full, increments } = taken;
        // The store must have the map before the split that follows from it.
        let before_splits = self.out.len();
        self.split_pgs();
        let maps_at = (self.out.len() > before_splits).then_some(before_splits);
        self.pgs_on_maps(restart);
        // After a gap, older maps are useless.
        let trimmed = self.maps.trim(self.oldest_needed);
        let remove_before = trimmed.or(restart);
        self.out
            .insert(maps_at.unwrap_or(self.out.len()), Effect::KeepMaps { full, increments, remove_before });
        // Each effect removes a limited number. An epoch has a change, and may have a whole map.
        let epochs = remove_before.map_or(0, |first| first.min(before).0.saturating_sub(oldest_before.0));
        for _ in 0..2 * epochs as usize / KEEP_MAPS_STEP {
            self.out.push(Effect::KeepMaps { full: None, increments: Vec::new(), remove_before });
        }
        self.settle();
        self.boot_on_map();
        self.peers_on_map();
        self.pgs_act();
        self.settle();
        // Groups that were just created have members of their own.
        self.peers_on_map();
        self.paths_on_map(map_before.as_deref());
        self.watches_on_map();
        self.trims_on_map(map_before.as_deref());
        self.coding_on_map(map_before.as_deref());
        self.clients_on_map(map_before);
        self.scrubs_on_map();
        self.retry_waiting_requests();
        self.ceph.on_map();
        self.tick_boot();
    }

    fn peers_on_map(&mut self) {
        let (wanted, up_from) = (self.wanted_peers(), self.up_from());
        let silent = self.unheard();
        if let Some(map) = self.maps.current() {
            let is_down = |osd| map.osds.get(&osd).is_some_and(|info| !info.up && !info.is_destroyed());
            self.lost_on = silent.into_iter().filter(|one| is_down(one.osd)).collect();
            let watched = wanted.clone().unwrap_or_default();
            self.peers.up_from = up_from;
            self.peers.on_map(self.now.steady, map, wanted, &mut self.out);
            self.public_pings.on_map(self.now.steady, map, &watched, &mut self.out);
        }
    }

    /// Number of this OSD.
    pub fn whoami(&self) -> OsdId {
        self.superblock.whoami
    }

    /// Newest OSD map.
    pub fn map(&self) -> Option<&Arc<OsdMap>> {
        self.maps.current()
    }

    /// Returns whether this incarnation is up in the newest map.
    pub fn is_up(&self) -> bool {
        self.up_from().is_some()
    }

    /// Groups of this OSD, for tests and diagnostics.
    pub fn groups(&self) -> impl Iterator<Item = &Pg> {
        self.pgs.values().map(|group| &group.pg)
    }
}

fn bad_map(error: MapsError) -> StopReason {
    match error {
        MapsError::Bad { epoch, why } => StopReason::BadMap { epoch, why },
        MapsError::Gap => StopReason::BadMap { epoch: Epoch(0), why: "the stored maps have a gap".into() },
    }
}

/// Drivers ask after every event, and `flatten().min()` takes four times the instructions.
#[inline(always)]
fn earliest<const N: usize>(times: [Option<Steady>; N]) -> Option<Steady> {
    let first = times.iter().fold(u64::MAX, |first, at| first.min(at.map_or(u64::MAX, |at| at.0)));
    (first < u64::MAX).then_some(Steady(first))
}
