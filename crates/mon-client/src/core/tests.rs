use super::*;
use crate::CallError;
use cairn_mon_api::{Answer, Call, MapBatch, Need, OsdCommand, PoolCommand};
use cairn_types::{EntityAddr, Fsid, MonId, MonInfo, MonMap, OsdId, OsdMap, OsdMapIncremental, Timestamp};
use std::net::SocketAddr;

const SECOND: Duration = Duration::from_secs(1);

fn addr(n: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, n], 6789))
}

struct Bench {
    session: Session,
    now: Steady,
}

/// The effects of one event.
#[derive(Debug, Default)]
struct Effects {
    disconnect: Option<Attempt>,
    connect: Option<(Attempt, SocketAddr)>,
    send: Vec<Sent>,
    finished: Vec<(Ticket, Outcome)>,
    updates: Vec<Update>,
    look_up: bool,
}

impl Bench {
    fn new(monitors: u8) -> Bench {
        let now = Steady(1_000_000);
        Bench { session: Session::new((1..=monitors).map(addr).collect(), 0, now), now }
    }

    fn event(&mut self, event: Event) -> Effects {
        let now = Now { steady: self.now, ..Now::default() };
        let (mut effects, mut out) = (Vec::new(), Effects::default());
        self.session.handle(now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Disconnect(attempt) => out.disconnect = Some(attempt),
                Effect::Connect(attempt, addr) => out.connect = Some((attempt, addr.first)),
                Effect::Send(sent) => out.send.push(sent),
                Effect::Finished(ticket, outcome) => out.finished.push((ticket, outcome)),
                Effect::Update(update) => out.updates.push(update),
                Effect::LookUp => out.look_up = true,
            }
        }
        out
    }

    fn after(&mut self, time: Duration, event: Event) -> Effects {
        self.now += time;
        self.event(event)
    }

    /// Connects to the first monitor.
    fn up(monitors: u8) -> (Bench, Attempt) {
        let mut bench = Bench::new(monitors);
        let (attempt, _) = bench.event(Event::Tick).connect.expect("it connects");
        let out = bench.event(Event::Connected(attempt));
        assert!(matches!(out.send[..], [Sent::Subscribe(_)]));
        (bench, attempt)
    }
}

fn mon_map(epoch: u32) -> MonMap {
    let mon = |id: u32| MonInfo {
        id: MonId(id),
        addrs: vec![EntityAddr { socket: addr(id as u8).into(), nonce: 0 }],
    };
    MonMap {
        epoch: Epoch(epoch),
        fsid: Fsid([1; 16]),
        created: Timestamp(0),
        modified: Timestamp(0),
        next_id: MonId(4),
        mons: [("b".to_owned(), mon(2)), ("c".to_owned(), mon(3))].into(),
        change: None,
    }
}

fn next_snap() -> Request {
    Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() })
}

fn calls(out: &Effects) -> Vec<MonCall> {
    let call = |sent: &Sent| match sent {
        Sent::Call(call) => Some(call.clone()),
        _ => None,
    };
    out.send.iter().filter_map(call).collect()
}

fn done(attempt: Attempt, call: &MonCall, reply: Reply, version: u64) -> Event {
    Event::Answer(attempt, MonAnswer { tag: call.tag, answer: Answer::Done { reply, version } })
}

/// Returns a session with number 7 at state version 40 and a pending change.
fn change_under_way(monitors: u8) -> (Bench, Attempt, MonCall) {
    let (mut bench, attempt) = Bench::up(monitors);
    let out = bench.event(Event::Change(Ticket(1), next_snap(), SECOND * 60));
    let opening = calls(&out);
    assert!(matches!(
        opening[..],
        [MonCall { call: Call::Change { once: None, request: Request::Session }, .. }]
    ));
    let out = bench.event(done(attempt, &opening[0], Reply::Session { client: 7 }, 40));
    let [call] = &calls(&out)[..] else { panic!("the change goes out: {out:?}") };
    (bench, attempt, call.clone())
}

#[test]
fn a_change_is_the_same_however_often_it_is_sent() {
    let (mut bench, attempt, call) = change_under_way(3);
    let Call::Change { once: Some(once), .. } = &call.call else { panic!("it counts once") };
    assert_eq!((once.id.client, once.born), (7, 40));
    let out = bench.event(Event::Lost(attempt, "gone".to_owned()));
    let (next, at) = out.connect.expect("another monitor at once");
    assert_eq!(at, addr(2));
    let out = bench.event(Event::Connected(next));
    assert_eq!(calls(&out), std::slice::from_ref(&call));
    // A late answer on the first connection is ignored.
    assert!(bench.event(done(attempt, &call, Reply::Done, 41)).finished.is_empty());
    let out = bench.event(done(next, &call, Reply::Done, 41));
    assert!(matches!(out.finished[..], [(Ticket(1), Outcome::Changed(Reply::Done))]));
}

#[test]
fn a_silent_monitor_is_left_and_a_busy_one_asked_again() {
    let (mut bench, attempt, call) = change_under_way(3);
    let busy = MonAnswer { tag: call.tag, answer: Answer::Busy };
    let out = bench.event(Event::Answer(attempt, busy));
    assert!(out.send.is_empty() && out.disconnect.is_none());
    let out = bench.after(SECOND, Event::Tick);
    assert_eq!(calls(&out), [call]);
    let timer = bench.session.next_wakeup().expect("it waits for an answer");
    let out = bench.after(timer.since(bench.now), Event::Tick);
    assert_eq!(out.disconnect, Some(attempt));
    assert_eq!(out.connect.expect("another one").1, addr(2));
}

#[test]
fn a_monitor_without_a_leader_is_left() {
    let (mut bench, attempt, call) = change_under_way(2);
    let answer = MonAnswer { tag: call.tag, answer: Answer::TimedOut };
    let out = bench.event(Event::Answer(attempt, answer));
    assert_eq!((out.disconnect, out.connect.map(|to| to.1)), (Some(attempt), Some(addr(2))));
}

#[test]
fn a_call_is_born_at_a_version_seen_lately() {
    let (mut bench, attempt, call) = change_under_way(1);
    bench.event(done(attempt, &call, Reply::Done, 41));
    let out = bench.after(SECOND * 600, Event::Change(Ticket(2), next_snap(), SECOND));
    let asked = calls(&out);
    assert!(matches!(asked[..], [MonCall { call: Call::Read(Query::Version), .. }]));
    let answer = Answer::Read(Box::new(Reading::Version(900)));
    let out = bench.event(Event::Answer(attempt, MonAnswer { tag: asked[0].tag, answer }));
    let [MonCall { call: Call::Change { once: Some(once), .. }, .. }] = calls(&out)[..] else {
        panic!("the change goes out: {out:?}")
    };
    assert_eq!((once.id.tid, once.born), (2, 900));
}

#[test]
fn what_may_be_repeated_needs_no_session() {
    let (mut bench, _) = Bench::up(1);
    let stopping =
        OsdCommand::Stopping { osd: OsdId(1), public: "127.0.0.1:1/1".parse().expect("an address") };
    let out = bench.event(Event::Change(Ticket(1), Request::Osd(stopping), SECOND));
    assert!(matches!(calls(&out)[..], [MonCall { call: Call::Change { once: None, .. }, .. }]));
}

#[test]
fn who_is_turned_away_is_told_so_and_not_asked_whether_anybody_is_there() {
    let mut bench = Bench::new(1);
    let mut event = Event::Read(Ticket(1), Query::Status, SECOND);
    let error = loop {
        let out = bench.event(event);
        if let [(_, Outcome::Failed(error))] = &out.finished[..] {
            break error.clone();
        }
        event = match out.connect {
            Some((attempt, at)) => Event::TurnedAway(attempt, format!("{at} is of another cluster")),
            None => {
                bench.now = bench.session.next_wakeup().expect("it tries again");
                Event::Tick
            }
        };
    };
    assert!(matches!(error, CallError::TurnedAway { .. }), "{error:?}");
    assert!(error.to_string().contains("is of another cluster"), "{error}");
}

#[test]
fn who_waits_in_vain_is_told_why() {
    let mut bench = Bench::new(2);
    let mut tried = Vec::new();
    let mut event = Event::Read(Ticket(1), Query::Status, SECOND);
    // All monitors reject the connection immediately. The delay follows only after a full round.
    let (finished, pauses) = loop {
        let out = bench.event(event);
        if let [(_, Outcome::Failed(error))] = &out.finished[..] {
            break (error.clone(), tried.len());
        }
        event = match out.connect {
            Some((attempt, at)) => {
                tried.push(at);
                Event::Lost(attempt, format!("{at} refuses connections"))
            }
            None => {
                bench.now = bench.session.next_wakeup().expect("it tries again");
                Event::Tick
            }
        };
        assert!(tried.len() < 20, "it tries too often");
    };
    assert!(pauses >= 4);
    assert_eq!(tried[..3], [addr(1), addr(2), addr(1)]);
    let CallError::Unreachable { monitors, .. } = &finished else { panic!("{finished:?}") };
    assert_eq!(monitors.len(), 2);
    let text = finished.to_string();
    assert!(
        text.starts_with(
            "no monitor answers at 127.0.0.1:6789, 127.0.0.2:6789: is the cluster running? (127.0.0."
        ),
        "{text}"
    );
}

#[test]
fn an_attempt_that_hangs_is_given_up() {
    let mut bench = Bench::new(2);
    let (attempt, _) = bench.event(Event::Tick).connect.expect("it connects");
    let out = bench.after(CONNECT_PATIENCE, Event::Tick);
    assert_eq!((out.disconnect, out.connect.map(|to| to.1)), (Some(attempt), Some(addr(2))));
    // The attempt was already abandoned.
    assert!(bench.event(Event::Connected(attempt)).send.is_empty());
}

#[test]
fn who_gave_up_is_not_answered() {
    let (mut bench, attempt, call) = change_under_way(1);
    bench.event(Event::GiveUp(Ticket(1)));
    assert!(bench.event(done(attempt, &call, Reply::Done, 41)).finished.is_empty());
}

fn increments(epochs: std::ops::RangeInclusive<u32>) -> Publication {
    let increments = epochs
        .map(|epoch| OsdMapIncremental::empty(Epoch(epoch), Fsid([1; 16]), Default::default()))
        .collect();
    Publication::OsdMaps(MapBatch { full: None, increments, oldest: Epoch(1) }.into())
}

fn subscribed(out: &Effects) -> Option<MonSubscribe> {
    out.send.iter().find_map(|sent| match sent {
        Sent::Subscribe(subscribe) => Some(*subscribe),
        _ => None,
    })
}

#[test]
fn maps_come_once_in_order_and_are_acknowledged_when_taken() {
    let (mut bench, attempt) = Bench::up(2);
    let wants = Wants { osd_map: Some((Epoch(10), Need::EveryEpoch)), ..Wants::default() };
    let out = bench.event(Event::Subscribe(wants));
    assert_eq!(subscribed(&out).and_then(|s| s.osd_map), Some((Epoch(10), Need::EveryEpoch)));
    assert_eq!(bench.event(Event::Publication(attempt, increments(11..=29))).updates.len(), 1);
    assert!(subscribed(&bench.event(Event::Delivered(Epoch(29)))).is_none());
    // Some epochs again, and one new epoch.
    let out = bench.event(Event::Publication(attempt, increments(28..=30)));
    let [Update::OsdMaps(batch)] = &out.updates[..] else { panic!("one map: {out:?}") };
    assert_eq!(batch.increments.len(), 1);
    let out = bench.event(Event::Delivered(Epoch(30)));
    assert_eq!(subscribed(&out).and_then(|s| s.osd_map), Some((Epoch(30), Need::EveryEpoch)));
    // An epoch is missing, so the session asks another monitor for it.
    let out = bench.event(Event::Publication(attempt, increments(32..=33)));
    assert!(out.updates.is_empty());
    let (next, _) = out.connect.expect("it reconnects");
    let out = bench.event(Event::Connected(next));
    assert_eq!(subscribed(&out).and_then(|s| s.osd_map), Some((Epoch(30), Need::EveryEpoch)));
}

#[test]
fn a_full_map_starts_anew() {
    let (mut bench, attempt) = Bench::up(1);
    let wants = Wants { osd_map: Some((Epoch(0), Need::Newest)), ..Wants::default() };
    bench.event(Event::Subscribe(wants));
    let mut full = OsdMap::new(Fsid([1; 16]), Default::default(), cairn_types::CrushBlob::new(1, vec![]));
    full.epoch = Epoch(5_000);
    let batch = MapBatch { full: Some(full), increments: Vec::new(), oldest: Epoch(1) };
    let out = bench.event(Event::Publication(attempt, Publication::OsdMaps(batch.into())));
    assert_eq!(out.updates.len(), 1);
    let out = bench.event(Event::Delivered(Epoch(5_000)));
    assert_eq!(subscribed(&out).and_then(|s| s.osd_map), Some((Epoch(5_000), Need::Newest)));
}

#[test]
fn when_all_monitors_of_the_map_are_gone_those_of_the_configuration_are_tried() {
    let (mut bench, attempt) = Bench::up(1);
    bench.event(Event::Publication(attempt, Publication::MonMap(mon_map(2))));
    let out = bench.event(Event::Lost(attempt, "gone".to_owned()));
    let mut tried = vec![out.connect.expect("another monitor").1];
    let (mut last, mut looked_up) = (Attempt(attempt.0 + 1), 0);
    for _ in 0..9 {
        let mut out = bench.event(Event::Lost(last, "nobody is there".to_owned()));
        looked_up += u32::from(out.look_up);
        if out.look_up {
            // The configuration has changed since the process started.
            bench.event(Event::Configured(vec![addr(3).into(), addr(9).into()]));
        }
        if out.connect.is_none() {
            out = bench.after(SECOND * 2, Event::Tick);
        }
        let (attempt, at) = out.connect.expect("another attempt");
        (last, tried) = (attempt, [tried, vec![at]].concat());
    }
    assert!(looked_up >= 2, "{looked_up}");
    assert!(tried.contains(&addr(9)), "{tried:?}");
    assert!(tried.contains(&addr(2)) && tried.contains(&addr(3)), "{tried:?}");
    assert!(!tried.contains(&addr(1)), "what the configuration said before is over: {tried:?}");
}

#[test]
fn a_monitor_that_was_replaced_is_left() {
    let (mut bench, attempt) = Bench::up(1);
    bench.event(Event::Publication(attempt, Publication::MonMap(mon_map(1_000))));
    let out = bench.event(Event::Lost(attempt, "gone".to_owned()));
    let (next, _) = out.connect.expect("another monitor");
    let out = bench.event(Event::Connected(next));
    let [Sent::Subscribe(wants)] = out.send[..] else { panic!("{out:?}") };
    assert_eq!(wants.mon_map, Some(Epoch(0)), "it has to show its map");
    // One that only lags behind is as good as any.
    bench.event(Event::Publication(next, Publication::MonMap(mon_map(999))));
    assert_eq!(bench.session.up(), Some(next));
    let former = MonMap { created: Timestamp(9), ..mon_map(3) };
    let out = bench.event(Event::Publication(next, Publication::MonMap(former)));
    assert_eq!(out.disconnect, Some(next));
}

#[test]
fn the_monitor_of_its_own_machine_is_preferred() {
    let mut bench = Bench::new(3);
    bench.session = bench.session.with_own_addresses(vec![addr(3).ip()]);
    let (own, at) = bench.event(Event::Tick).connect.expect("it connects");
    assert_eq!(at, addr(3));
    bench.event(Event::Connected(own));
    let lost = bench.event(Event::Lost(own, "gone".to_owned()));
    let (other, at) = lost.connect.expect("another monitor at once");
    assert_eq!(at, addr(1));
    bench.event(Event::Connected(other));
    bench.event(Event::Publication(other, Publication::MonMap(mon_map(1))));
    // It goes back later, without a pause if its own monitor is still gone.
    assert_eq!(bench.after(RETURN_AFTER - SECOND, Event::Tick).disconnect, None);
    let back = bench.after(SECOND, Event::Tick);
    assert_eq!(back.disconnect, Some(other));
    let (own, at) = back.connect.expect("its own again");
    assert_eq!(at, addr(3));
    let lost = bench.event(Event::Lost(own, "refused".to_owned()));
    assert_eq!(lost.connect.expect("another one").1, addr(2));
}

#[test]
fn a_session_moves_to_a_monitor_that_comes_to_its_machine() {
    let mut bench = Bench::new(1);
    bench.session = bench.session.with_own_addresses(vec![addr(2).ip()]);
    let (first, at) = bench.event(Event::Tick).connect.expect("it connects");
    assert_eq!(at, addr(1));
    bench.event(Event::Connected(first));
    let out = bench.event(Event::Publication(first, Publication::MonMap(mon_map(1))));
    assert_eq!((out.disconnect, out.connect.map(|(_, at)| at)), (Some(first), Some(addr(2))));
}

#[test]
fn a_monitor_within_reach_is_tried_again_after_each_silent_one() {
    let mut bench = Bench::new(5);
    let (mut next, mut tried) = (bench.event(Event::Tick), Vec::new());
    while tried.len() < 10 {
        let Some((attempt, at)) = next.connect else {
            next = bench.after(PAUSE_MAX, Event::Tick);
            continue;
        };
        tried.push(at);
        next = if at == addr(1) {
            bench.event(Event::Busy(attempt, "no quorum".to_owned()))
        } else {
            bench.after(CONNECT_PATIENCE, Event::Tick)
        };
    }
    assert_eq!(tried, [1, 2, 1, 3, 1, 4, 1, 5, 1, 1].map(addr));
}
