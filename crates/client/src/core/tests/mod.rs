//! Tests of the core: single rules here, random sequences of events in `random`.

mod local;
mod random;
mod world;

use super::limits::*;
use super::*;
use crate::fixture::{CLIENT, POOL, map, object};
use crate::io::OpAnswer;
use bytes::Bytes;
use cairn_core::{Core, Now};
use cairn_types::{BlocklistEntry, EntityAddr, Fenced, OsdFlag, SessionId, Timestamp};
use cairn_wire::op::{
    Backoff, NotifyAck, OpFlags, OpKind, OpOutput, OpReply, OpRequest, OpResult, WatchAction, WatchEvent,
    WatchNews,
};
use cairn_wire::{ErrorCode, Frame, Payload};
use std::time::Duration;

fn ms(length: Duration) -> u64 {
    length.as_millis() as u64
}

type Outcome = (u64, Result<OpAnswer, OpError>);

/// A core with everything that it has done.
struct Bench {
    core: Objecter<u64>,
    now_ms: u64,
    map: OsdMap,
    /// What [`Bench::submit`] asks for.
    op: OpKind,
    connects: Vec<(ConnId, OsdId, EntityAddr)>,
    sent: Vec<(ConnId, Frame)>,
    done: Vec<Outcome>,
    news: Vec<String>,
}

fn addr(osd: i32, run: u64) -> EntityAddr {
    EntityAddr { socket: ([10, 0, 0, osd as u8 + 1], 6800).into(), nonce: run }
}

impl Bench {
    /// Starts with three OSDs and the first map.
    fn new() -> Self {
        let addrs: Vec<_> = (0..3).map(|osd| addr(osd, 1)).collect();
        let mut bench = Bench {
            core: Objecter::new(CLIENT, None),
            now_ms: 1_000,
            map: map(&addrs, 8, 2),
            op: OpKind::Stat,
            connects: Vec::new(),
            sent: Vec::new(),
            done: Vec::new(),
            news: Vec::new(),
        };
        let full = Some(Box::new(bench.map.clone()));
        bench.event(Event::Maps { full, increments: Vec::new() });
        bench
    }

    fn event(&mut self, event: Event<u64>) {
        let wall = Timestamp(1_700_000_000_000 + self.now_ms);
        let now = Now { steady: Steady(self.now_ms * 1_000), wall };
        let mut effects = Vec::new();
        self.core.handle(now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Connect { conn, osd, addr } => self.connects.push((conn, osd, addr)),
                Effect::Send(conn, frame) => self.sent.push((conn, frame)),
                Effect::Done(token, result) => self.done.push((token, result)),
                Effect::Notified { id, notice } => {
                    self.news.push(format!("notified {} {:?}", id.id, notice.payload));
                }
                Effect::NewMap(_) => {}
                other => self.news.push(format!("{other:?}")),
            }
        }
    }

    fn change(&mut self, change: impl FnOnce(&mut OsdMapIncremental)) {
        let mut next = OsdMapIncremental::empty(self.map.epoch.next(), self.map.fsid, Timestamp(0));
        change(&mut next);
        self.map = self.map.apply(&next).unwrap();
        self.event(Event::Maps { full: None, increments: vec![next] });
    }

    fn submit(&mut self, token: u64, name: &str, timeout: Option<Duration>) {
        let submit = Submit {
            object: object(name),
            snaps: None,
            ops: vec![self.op.clone().into()],
            data: Payload::default(),
            flags: OpFlags::default(),
            timeout,
            done: token,
        };
        self.event(Event::Submit(submit));
    }

    fn connect_all(&mut self) {
        for (conn, _, _) in std::mem::take(&mut self.connects) {
            self.event(Event::Connected(conn));
        }
    }

    fn requests(&mut self) -> Vec<(ConnId, OpRequest)> {
        let sent = std::mem::take(&mut self.sent);
        sent.into_iter().map(|(conn, frame)| (conn, frame.message().unwrap())).collect()
    }

    fn request(&mut self) -> (ConnId, OpRequest) {
        let mut requests = self.requests();
        assert_eq!(requests.len(), 1, "{requests:?}");
        requests.remove(0)
    }

    fn answer(&mut self, conn: ConnId, request: &OpRequest, code: ErrorCode, results: Vec<OpResult>) {
        let epoch = self.map.epoch;
        let reply =
            OpReply { request: request.request, epoch, code, user_version: 5, results: results.into() };
        self.event(Event::Reply { conn, reply, data: Payload::default() });
    }

    fn answer_ok(&mut self, conn: ConnId, request: &OpRequest) {
        let results = request.ops.iter().map(|_| ok()).collect();
        self.answer(conn, request, ErrorCode::OK, results);
    }

    /// The next wake-up, unless it is only for idle connections.
    fn wakeup_ms(&self) -> Option<u64> {
        self.core.next_wakeup().filter(|at| Some(*at) != self.core.idle_check_due).map(|at| at.0 / 1_000)
    }

    fn tick_to(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.event(Event::Tick);
    }

    fn take_down(&mut self, osd: OsdId) {
        let mut info = self.map.osds[&osd];
        info.up = false;
        self.change(|next| {
            next.osds.insert(osd, info);
        });
    }
}

fn ok() -> OpResult {
    OpResult { code: ErrorCode::OK, output: OpOutput::None }
}

#[test]
fn a_split_causes_a_resend_to_parent_and_child_only() {
    let mut bench = Bench::new();
    for (token, seed) in [(1, 0), (2, 8), (3, 1)] {
        let name = (0..).map(|n| format!("o{n}")).find(|name| object(name).hash % 16 == seed).unwrap();
        bench.submit(token, &name, None);
    }
    bench.connect_all();
    assert_eq!(bench.requests().len(), 3);
    let mut pool = bench.map.pools.get(&POOL).unwrap().clone();
    pool.split_to(9);
    bench.change(|next| drop(next.pools.insert(POOL, pool)));
    let resent: Vec<_> =
        bench.requests().iter().map(|(_, request)| (request.request.tid, request.pg.seed)).collect();
    assert_eq!(resent, [(1, 0), (2, 8)]);
}

#[test]
fn an_operation_goes_to_the_primary_and_its_reply_to_the_caller() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    let (_, osd, to) = bench.connects[0];
    assert_eq!(to, addr(osd.0, 1));
    assert!(bench.sent.is_empty());
    bench.connect_all();
    let (conn, request) = bench.request();
    assert_eq!((request.epoch, request.object.name.as_str()), (Epoch(1), "a"));
    assert_eq!(request.mtime, Timestamp(1_700_000_001_000));
    bench.answer_ok(conn, &request);
    // A duplicate of the reply is ignored.
    bench.answer_ok(conn, &request);
    assert_eq!(bench.done.len(), 1);
    assert_eq!(bench.done[0].1.as_ref().unwrap().user_version, 5);
    assert_eq!((bench.core.ops_in_flight(), bench.wakeup_ms()), (0, None));
}

#[test]
fn an_error_busy_of_an_operation_is_returned_and_not_retried() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.connect_all();
    let (conn, request) = bench.request();
    let failed = OpResult { code: ErrorCode::BUSY, output: OpOutput::None };
    bench.answer(conn, &request, ErrorCode::BUSY, vec![failed]);
    assert_eq!(bench.done[0].1.as_ref().unwrap_err().code(), Some(ErrorCode::BUSY));
}

#[test]
fn rejected_operations_are_retried_in_order_with_growing_delays() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.connect_all();
    let (conn, mut refused) = bench.request();
    let mut delay_ms = ms(BUSY_DELAY_MIN);
    for _ in 0..12 {
        bench.answer(conn, &refused, ErrorCode::BUSY, vec![]);
        assert_eq!(bench.wakeup_ms(), Some(bench.now_ms + delay_ms));
        bench.tick_to(bench.now_ms + delay_ms);
        let again = bench.request().1;
        // The OSD did not execute it and may treat it as a new request.
        assert!(again.request.tid > refused.request.tid && again.age_ms == 0);
        assert_eq!((&again.object, &again.ops), (&refused.object, &refused.ops));
        refused = again;
        delay_ms = (2 * delay_ms).min(ms(BUSY_DELAY_MAX));
    }
    bench.answer(conn, &refused, ErrorCode::BUSY, vec![]);
    // A later request to the same object waits behind it.
    bench.submit(2, "a", None);
    assert!(bench.sent.is_empty());
    bench.tick_to(bench.now_ms + delay_ms);
    let again = bench.requests();
    assert_eq!(again.iter().map(|(_, request)| request.request.tid).collect::<Vec<_>>(), [14, 15]);
}

/// Returns the names of objects in two different groups with the same primary.
fn two_groups_of_one_primary(bench: &Bench) -> [String; 2] {
    let mut maps = Maps::new(bench.map.clone()).unwrap();
    let mut target = |name: &str| maps.target(POOL, object(name).hash).unwrap();
    let first = target("a");
    let mut names = (0..100).map(|n| format!("b{n}"));
    let other = names.find(|name| target(name).primary == first.primary && target(name).pg != first.pg);
    ["a".into(), other.expect("another group there")]
}

#[test]
fn a_backoff_delays_only_its_group() {
    let mut bench = Bench { op: OpKind::Delete, ..Bench::new() };
    let [blocked, other] = two_groups_of_one_primary(&bench);
    bench.submit(1, &blocked, None);
    bench.connect_all();
    let (conn, request) = bench.request();
    let backoff = |is_over| Backoff { pg: request.pg, object: None, is_over };
    bench.event(Event::Backoff { conn, backoff: backoff(false) });
    bench.answer(conn, &request, ErrorCode::AGAIN, vec![]);
    for token in 2..100 {
        bench.submit(token, &blocked, None);
        bench.submit(100 + token, &other, None);
        let (conn, sent) = bench.request();
        assert_eq!((&sent.object.name, sent.answered_below), (&other, sent.request.tid));
        bench.answer_ok(conn, &sent);
    }
    // There is no timer, and a map that keeps the interval must not cause a resend.
    assert_eq!(bench.wakeup_ms(), None);
    bench.change(|next| next.flags = Some(OsdFlag::NoOut.into_set()));
    assert!(bench.sent.is_empty());
    bench.event(Event::Backoff { conn, backoff: backoff(true) });
    let sent = bench.requests();
    assert!(sent.len() == 99 && sent.iter().all(|(_, request)| request.object.name == blocked));
}

/// The backoff may arrive after the map that moves the group to another primary. Its end would then never be
/// announced.
#[test]
fn a_backoff_from_a_former_primary_is_ignored() {
    let mut bench = Bench::new();
    let [first, _] = two_groups_of_one_primary(&bench);
    let mut maps = Maps::new(bench.map.clone()).unwrap();
    let mut target = |name: &str| maps.target(POOL, object(name).hash).unwrap();
    let leader = target(&first).primary;
    let elsewhere = (0..100).map(|n| format!("c{n}")).find(|name| target(name).primary != leader).unwrap();
    let pg = target(&elsewhere).pg;
    bench.submit(1, &first, None);
    bench.connect_all();
    let (conn, _) = bench.request();
    bench.event(Event::Backoff { conn, backoff: Backoff { pg, object: None, is_over: false } });
    bench.submit(2, &elsewhere, None);
    bench.connect_all();
    assert_eq!(bench.request().1.object.name, elsewhere);
}

#[test]
fn a_backoff_ends_with_its_connection() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.connect_all();
    let (conn, request) = bench.request();
    let object = Some(Box::new(request.object.clone()));
    let backoff = Backoff { pg: request.pg, object, is_over: false };
    bench.event(Event::Backoff { conn, backoff });
    bench.answer(conn, &request, ErrorCode::AGAIN, vec![]);
    assert!(bench.sent.is_empty());
    bench.event(Event::Closed(conn));
    bench.connect_all();
    assert_eq!(bench.request().1.object, request.object);
}

#[test]
fn a_request_reports_its_age_and_confirms_earlier_replies() {
    let mut bench = Bench { op: OpKind::Delete, ..Bench::new() };
    bench.submit(1, "a", None);
    bench.submit(2, "a", None);
    bench.connect_all();
    let sent = bench.requests();
    let claims = |sent: &[(ConnId, OpRequest)]| {
        sent.iter().map(|(_, request)| (request.answered_below, request.age_ms)).collect::<Vec<_>>()
    };
    assert_eq!(claims(&sent), [(1, 0), (1, 0)]);
    bench.answer_ok(sent[0].0, &sent[0].1);
    bench.submit(3, "a", None);
    assert_eq!(claims(&bench.requests()), [(2, 0)]);
    bench.now_ms += 700;
    bench.event(Event::Closed(sent[0].0));
    bench.connect_all();
    assert_eq!(claims(&bench.requests()), [(2, 700), (2, 700)]);
}

#[test]
fn a_stale_client_waits_for_the_map() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.connect_all();
    let (conn, request) = bench.request();
    bench.map.epoch = Epoch(3);
    bench.answer(conn, &request, ErrorCode::STALE, vec![]);
    assert_eq!(bench.news, ["NeedMap(Epoch(3))"]);
    bench.map.epoch = Epoch(1);
    bench.submit(2, "a", None);
    bench.change(|_| {});
    assert!(bench.sent.is_empty(), "epoch 2 is not enough");
    bench.change(|_| {});
    let again = bench.requests();
    let again: Vec<_> = again.iter().map(|(_, request)| (request.request.tid, request.epoch)).collect();
    assert_eq!(again, [(1, Epoch(3)), (2, Epoch(3))]);
}

#[test]
fn only_a_new_interval_causes_a_resend() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.connect_all();
    let (conn, request) = bench.request();
    bench.change(|next| next.flags = Some(OsdFlag::NoOut.into_set()));
    assert!(bench.sent.is_empty());
    // The primary remains but the other copy goes down. The primary then forgets waiting requests.
    let primary = OsdId(bench.core.sessions.keys().next().unwrap().0);
    for osd in [0, 1, 2].map(OsdId).into_iter().filter(|osd| *osd != primary) {
        bench.take_down(osd);
    }
    let again = bench.requests();
    assert!(!again.is_empty());
    assert!(again.iter().all(|(to, again)| *to == conn && again.request == request.request));
    bench.take_down(primary);
    assert!(bench.requests().is_empty(), "nobody serves it");
    assert!(bench.news.contains(&format!("Disconnect({conn:?})")), "{:?}", bench.news);
    assert_eq!((bench.core.ops_in_flight(), bench.wakeup_ms()), (1, None));
}

#[test]
fn a_reply_from_a_former_primary_is_ignored() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    let (_, primary, _) = bench.connects[0];
    bench.connect_all();
    let (conn, request) = bench.request();
    bench.take_down(primary);
    bench.answer_ok(conn, &request);
    assert!(bench.done.is_empty());
    bench.connect_all();
    let (conn, request) = bench.request();
    bench.answer_ok(conn, &request);
    assert_eq!(bench.done.len(), 1);
}

#[test]
fn a_skipped_epoch_causes_a_resend_of_everything() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.connect_all();
    bench.request();
    bench.map.epoch = Epoch(5);
    let full = Some(Box::new(bench.map.clone()));
    bench.event(Event::Maps { full, increments: Vec::new() });
    assert_eq!(bench.request().1.epoch, Epoch(5));
}

#[test]
fn a_lost_connection_is_reopened_at_once_and_a_refused_one_later() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    let (conn, ..) = bench.connects.pop().unwrap();
    bench.event(Event::Closed(conn));
    assert!(bench.connects.is_empty());
    assert_eq!(bench.wakeup_ms(), Some(bench.now_ms + ms(RECONNECT_DELAY_MIN)));
    bench.tick_to(bench.now_ms + ms(RECONNECT_DELAY_MIN));
    let (conn, ..) = bench.connects.pop().unwrap();
    bench.event(Event::Closed(conn));
    assert_eq!(bench.wakeup_ms(), Some(bench.now_ms + 2 * ms(RECONNECT_DELAY_MIN)));
    bench.tick_to(bench.now_ms + 2 * ms(RECONNECT_DELAY_MIN));
    bench.connect_all();
    let (conn, request) = bench.request();
    bench.answer_ok(conn, &request);
    bench.submit(2, "a", None);
    let (_, request) = bench.request();
    bench.event(Event::Closed(conn));
    assert_eq!(bench.connects.len(), 1, "it stood and was of use");
    bench.connect_all();
    let (conn, again) = bench.request();
    assert_eq!(again.request, request.request);
    bench.answer_ok(conn, &again);
    bench.event(Event::Closed(conn));
    assert_eq!((bench.connects.len(), bench.wakeup_ms()), (0, None), "nobody needs it");
}

#[test]
fn a_blocklisted_client_fails_all_operations() {
    for by_map in [true, false] {
        let mut bench = Bench::new();
        bench.submit(1, "a", Some(Duration::from_secs(1)));
        bench.event(Event::Watch { cookie: 9, object: object("w") });
        bench.connect_all();
        let (conn, request) = bench.requests().remove(0);
        if by_map {
            bench.change(|next| {
                let entry = BlocklistEntry { until: Timestamp(9), addr: None };
                next.blocklist.insert(Fenced::Session(SessionId(CLIENT)), Some(entry));
            });
        } else {
            bench.answer(conn, &request, ErrorCode::BLOCKLISTED, vec![]);
        }
        bench.submit(2, "b", None);
        let error = OpError::Blocklisted { session: SessionId(CLIENT) };
        assert_eq!(bench.done, [(1, Err(error.clone())), (2, Err(error))]);
        assert!(
            bench.news.iter().any(|news| news.starts_with("Watching { cookie: 9, result: Err(Blocklisted"))
        );
        assert_eq!((bench.core.ops_in_flight(), bench.wakeup_ms()), (0, None));
    }
}

#[test]
fn an_operation_fails_after_its_timeout() {
    let mut bench = Bench::new();
    bench.submit(1, "a", Some(Duration::from_millis(500)));
    bench.submit(2, "a", None);
    bench.tick_to(bench.now_ms + 499);
    assert!(bench.done.is_empty());
    bench.tick_to(bench.now_ms + 1);
    assert_eq!(bench.done, [(1, Err(OpError::TimedOut { object: "a".to_owned(), after_ms: 500 }))]);
    assert_eq!(bench.core.ops_in_flight(), 1);
}

#[test]
fn removing_a_pool_fails_its_operations() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.change(|next| {
        next.removed_pools.insert(POOL);
    });
    bench.submit(2, "a", None);
    let gone = Err(OpError::NoPool { pool: POOL });
    assert_eq!(bench.done, [(1, gone.clone()), (2, gone)]);
}

#[test]
fn nothing_is_sent_while_clients_are_paused() {
    let mut bench = Bench::new();
    bench.change(|next| next.flags = Some(OsdFlag::Pause.into_set()));
    bench.submit(1, "a", None);
    assert!(bench.connects.is_empty() && bench.sent.is_empty());
    bench.change(|next| next.flags = Some(Default::default()));
    bench.connect_all();
    assert_eq!(bench.requests().len(), 1);
}

trait IntoSet {
    fn into_set(self) -> cairn_types::OsdFlags;
}

impl IntoSet for OsdFlag {
    fn into_set(self) -> cairn_types::OsdFlags {
        cairn_types::OsdFlags::default().with(self, true)
    }
}

fn action_of(request: &OpRequest) -> WatchAction {
    match request.ops[0].kind {
        OpKind::Watch { cookie: 9, action } => action,
        ref other => panic!("{other:?}"),
    }
}

fn watching() -> (Bench, ConnId, OsdId) {
    let mut bench = Bench::new();
    bench.event(Event::Watch { cookie: 9, object: object("w") });
    let (_, primary, _) = bench.connects[0];
    bench.connect_all();
    let (conn, request) = bench.request();
    assert_eq!(action_of(&request), WatchAction::Watch { timeout_ms: WATCH_TIMEOUT_MS });
    bench.answer_ok(conn, &request);
    assert_eq!(bench.news, ["Watching { cookie: 9, result: Ok(()) }"]);
    bench.news.clear();
    (bench, conn, primary)
}

#[test]
fn a_watch_sends_pings_and_is_registered_again_when_lost() {
    let (mut bench, _, _) = watching();
    for _ in 0..3 {
        bench.tick_to(bench.wakeup_ms().unwrap());
        let (conn, ping) = bench.request();
        assert_eq!(action_of(&ping), WatchAction::Ping);
        assert_eq!(bench.wakeup_ms(), None, "one at a time");
        bench.answer_ok(conn, &ping);
        assert_eq!(bench.wakeup_ms(), Some(bench.now_ms + ms(WATCH_PING_INTERVAL)));
    }
    bench.tick_to(bench.wakeup_ms().unwrap());
    let (conn, ping) = bench.request();
    let gone = vec![OpResult { code: ErrorCode::NOENT, output: OpOutput::None }];
    bench.answer(conn, &ping, ErrorCode::NOENT, gone.clone());
    let (conn, again) = bench.request();
    assert!(matches!(action_of(&again), WatchAction::Watch { .. }));
    bench.answer_ok(conn, &again);
    assert_eq!(bench.news, ["WatchRenewed(9)"]);
    // The object was removed.
    let event = WatchEvent { object: object("w"), cookie: 9, what: WatchNews::Ended };
    bench.event(Event::WatchEvent { conn, event });
    let (conn, again) = bench.request();
    bench.answer(conn, &again, ErrorCode::NOENT, gone);
    assert!(bench.news[1].starts_with("WatchEnded(9, Code"), "{:?}", bench.news);
    assert_eq!((bench.core.ops_in_flight(), bench.wakeup_ms()), (0, None));
}

#[test]
fn a_watch_follows_its_primary_and_survives_a_lost_connection() {
    let (mut bench, conn, primary) = watching();
    bench.event(Event::Closed(conn));
    bench.connect_all();
    let (conn, again) = bench.request();
    bench.answer_ok(conn, &again);
    assert_eq!(bench.news, ["WatchRenewed(9)"]);
    bench.take_down(primary);
    bench.connect_all();
    let (other, again) = bench.request();
    assert_ne!(other, conn);
    bench.answer_ok(other, &again);
    assert_eq!(bench.news[2], "WatchRenewed(9)", "{:?}", bench.news);
    bench.event(Event::Unwatch { cookie: 9, done: 1 });
    let (conn, end) = bench.request();
    assert_eq!(action_of(&end), WatchAction::Unwatch);
    bench.answer_ok(conn, &end);
    assert!(matches!(bench.done[..], [(1, Ok(_))]));
    assert_eq!(bench.wakeup_ms(), None);
}

#[test]
fn a_repeated_notification_is_delivered_once_and_acknowledged_again() {
    let (mut bench, conn, _) = watching();
    let notify = |id: u64| WatchEvent {
        object: object("w"),
        cookie: 9,
        what: WatchNews::Notify { id, notifier: 3, payload: Bytes::from_static(b"hey") },
    };
    bench.event(Event::WatchEvent { conn, event: notify(4) });
    bench.event(Event::WatchEvent { conn, event: notify(4) });
    assert_eq!(bench.news, ["notified 4 b\"hey\""]);
    let id = NoticeId { cookie: 9, osd: bench.core.sessions.values().next().unwrap().addr, id: 4 };
    bench.event(Event::Acknowledge { notice: id, reply: Bytes::from_static(b"yes") });
    bench.event(Event::Closed(conn));
    bench.connect_all();
    bench.event(Event::Connected(ConnId(99)));
    let conn = bench.core.sessions.values().next().unwrap().conn;
    let acks = |bench: &mut Bench| -> Vec<NotifyAck> {
        let sent = std::mem::take(&mut bench.sent);
        sent.iter().filter_map(|(_, frame)| frame.message().ok()).collect()
    };
    let ack = NotifyAck { object: object("w"), cookie: 9, id: 4, reply: Bytes::from_static(b"yes") };
    assert_eq!(acks(&mut bench), std::slice::from_ref(&ack));
    bench.event(Event::WatchEvent { conn, event: notify(4) });
    assert_eq!(acks(&mut bench), [ack]);
    bench.event(Event::WatchEvent { conn, event: notify(5) });
    assert_eq!(bench.news, ["notified 4 b\"hey\"", "notified 5 b\"hey\""]);
}

#[test]
fn stopping_fails_all_pending_operations() {
    let mut bench = Bench::new();
    bench.submit(1, "a", None);
    bench.event(Event::Stop);
    bench.submit(2, "a", None);
    bench.event(Event::Unwatch { cookie: 9, done: 3 });
    assert_eq!(bench.done, [1, 2, 3].map(|token| (token, Err(OpError::Closed))));
}

#[test]
fn only_connections_that_nothing_needs_are_closed_when_idle() {
    let mut bench = Bench::new();
    for n in 0..20 {
        bench.submit(n, &format!("o{n}"), None);
    }
    bench.connect_all();
    let mut requests = bench.requests();
    let (slow, unanswered) = requests.remove(0);
    requests.iter().for_each(|(conn, request)| bench.answer_ok(*conn, request));
    let pass_minutes = |bench: &mut Bench, minutes: u64| {
        let end_ms = bench.now_ms + minutes * 60_000;
        while let Some(at) = bench.core.next_wakeup().filter(|at| at.0 / 1_000 <= end_ms) {
            bench.tick_to(at.0 / 1_000);
        }
        std::mem::take(&mut bench.news)
    };
    let closes_slow = format!("Disconnect({slow:?})");
    assert_eq!(pass_minutes(&mut bench, 1), [""; 0], "all were used in that minute");
    let closed = pass_minutes(&mut bench, 5);
    assert!(closed.len() == 2 && !closed.contains(&closes_slow), "{closed:?}");

    bench.answer_ok(slow, &unanswered);
    assert_eq!(pass_minutes(&mut bench, 1), [closes_slow]);
    assert_eq!(bench.core.next_wakeup(), None);

    bench.submit(20, "o0", None);
    bench.connect_all();
    let (conn, request) = bench.request();
    bench.answer_ok(conn, &request);
    assert!(bench.done.len() == 21 && bench.done.iter().all(|(_, result)| result.is_ok()));
}
