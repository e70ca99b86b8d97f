//! Tests of scheduled snapshots under virtual time.

mod vms;

use super::*;
use cairn_core::kit::{Driver, Rng};
use cairn_mon_api::schedules::ImageCopy;
use std::collections::{BTreeSet, VecDeque};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

fn image(n: usize) -> ImagePath {
    ImagePath { pool: "vms".to_owned(), image: format!("disk{n}") }
}

fn schedule(every_ms: u64, last: Option<Timestamp>) -> Schedule {
    let keep = Keep { all_ms: HOUR_MS, days: 1, weeks: 0, months: 0 };
    Schedule {
        every_ms,
        keep,
        since: Timestamp(every_ms),
        last,
        newest: last,
        failure: None,
        copy: None,
        id: None,
    }
}

fn of_images(schedules: SharedMap<ImagePath, Schedule>) -> Event {
    Event::Schedules(schedules, SharedMap::new())
}

fn schedules(count: usize, every_ms: u64, last: Option<Timestamp>) -> Event {
    of_images((0..count).map(|n| (image(n), schedule(every_ms, last))).collect())
}

/// Images and times of the runs that begin.
fn runs(effects: Vec<Effect>) -> Vec<(ImagePath, Timestamp)> {
    let run = |effect| match effect {
        Effect::Run(run) => (run.image, run.at),
        other => panic!("{other:?}"),
    };
    effects.into_iter().map(run).collect()
}

fn ended(n: usize, at: Option<Timestamp>) -> Event {
    Event::Ended { image: image(n), done: at.map(|at| Done { at, newest: Some(at) }) }
}

#[test]
fn a_snapshot_is_made_at_the_beginning_of_each_interval() {
    let mut scheduler = Driver::new(Scheduler::default());
    let begun = scheduler.now().wall;
    assert_eq!(runs(scheduler.handle(schedules(1, 15 * MINUTE_MS, None))), [(image(0), begun)]);
    assert_eq!(scheduler.sleep(Duration::from_secs(3600)), [], "it runs");
    // What was missed meanwhile is not made up for.
    let now = scheduler.now().wall;
    assert_eq!(runs(scheduler.handle(ended(0, Some(begun)))), [(image(0), now)]);
    assert_eq!(scheduler.handle(ended(0, Some(now))), []);
    let next = runs(scheduler.sleep(Duration::from_secs(900)));
    assert!(matches!(next[..], [(_, at)] if at.0 % (15 * MINUTE_MS) == 0), "{next:?}");
    assert_eq!(scheduler.handle(of_images(SharedMap::new())), []);
    assert!(!scheduler.core.is_idle());
    assert_eq!(scheduler.handle(ended(0, None)), []);
    assert!(scheduler.core.is_idle() && scheduler.core.next_wakeup().is_none());
}

#[test]
fn another_mgr_goes_on_where_the_first_one_stopped() {
    let mut scheduler = Driver::new(Scheduler::default());
    let now = scheduler.now().wall;
    assert_eq!(scheduler.handle(schedules(1, HOUR_MS, Some(now))), [], "this interval has its snapshot");
    assert_eq!(scheduler.handle(schedules(1, HOUR_MS, None)), [], "it knows more than the monitors");
    // Whoever changes a schedule gets a snapshot at once.
    assert_eq!(scheduler.handle(schedules(1, 5_000, None)).len(), 1);
    assert_eq!(scheduler.handle(ended(0, Some(now))), []);
    assert_eq!(runs(scheduler.sleep(Duration::from_secs(5))).len(), 1);
}

/// `cairn image demote` asks for a run, and waits for it.
#[test]
fn a_run_that_began_before_does_not_count_for_one_that_is_asked_for() {
    let mut scheduler = Driver::new(Scheduler::default());
    let now = scheduler.now().wall;
    assert_eq!(scheduler.handle(schedules(1, HOUR_MS, None)).len(), 1);
    let asked = Schedule { since: now, ..schedule(HOUR_MS, None) };
    assert_eq!(scheduler.handle(of_images([(image(0), asked)].into_iter().collect())), []);
    // Names of snapshots have whole seconds.
    assert_eq!(scheduler.handle(ended(0, Some(now))), []);
    let next = now.plus_ms(1_000);
    assert_eq!(runs(scheduler.sleep(Duration::from_secs(1))), [(image(0), next)]);
    assert_eq!(scheduler.handle(ended(0, Some(next))), []);
    assert_eq!(scheduler.sleep(Duration::from_secs(60)), []);
}

#[test]
fn a_failure_is_tried_again_with_growing_pauses() {
    let mut scheduler = Driver::new(Scheduler::default());
    scheduler.handle(schedules(1, DAY_MS, None));
    let mut pauses = Vec::new();
    for _ in 0..9 {
        assert_eq!(scheduler.handle(ended(0, None)), []);
        let before = scheduler.now().steady;
        let at = scheduler.core.timetable.retry_at(&Subject::Image(image(0)));
        assert_eq!(scheduler.sleep_until(at).len(), 1);
        pauses.push(at.since(before).as_secs());
    }
    assert_eq!(pauses, [5, 10, 20, 40, 80, 160, 300, 300, 300]);
}

#[test]
fn many_schedules_take_turns() {
    let mut scheduler = Driver::new(Scheduler::default());
    let begun = scheduler.handle(schedules(RUNNING_MAX + 2, HOUR_MS, None));
    assert_eq!(begun.len(), RUNNING_MAX);
    let now = scheduler.now().wall;
    assert_eq!(runs(scheduler.handle(ended(0, Some(now)))), [(image(RUNNING_MAX), now)]);
    assert_eq!(runs(scheduler.handle(ended(1, None))), [(image(RUNNING_MAX + 1), now)]);
    assert_eq!(scheduler.handle(ended(2, Some(now))), []);
}

/// The wall clock jumps, runs fail, and another mgr takes over. Whenever that ends, each image has a snapshot of the
/// current interval soon.
#[test]
fn whatever_happens_each_image_gets_its_snapshots() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let every_ms = [5_000, MINUTE_MS, 7 * MINUTE_MS, HOUR_MS][rng.below(4) as usize];
        let count = rng.between(1, 12) as usize;
        let mut last: BTreeMap<ImagePath, Option<Timestamp>> = (0..count).map(|n| (image(n), None)).collect();
        let (mut core, mut now) = (Scheduler::default(), Now { steady: Steady(1), wall: Timestamp(1 << 40) });
        let mut running: BTreeMap<ImagePath, Timestamp> = BTreeMap::new();
        let mut event = Some(schedules(count, every_ms, None));
        for step in 0..600 {
            let is_calm = step >= 400;
            let mut effects = Vec::new();
            core.handle(now, event.take().unwrap_or_else(Scheduler::tick), &mut effects);
            for effect in effects {
                let Effect::Run(run) = effect else { panic!("{effect:?}") };
                assert_eq!(run.at.0, now.wall.0 / 1_000 * 1_000);
                assert!(running.insert(run.image, run.at).is_none(), "seed {seed}: two runs of an image");
            }
            assert!(running.len() <= RUNNING_MAX, "seed {seed}: {} runs", running.len());
            assert!(core.next_wakeup().is_none_or(|at| at > now.steady), "seed {seed}: it would spin");
            if !is_calm && rng.one_in(20) {
                now.wall = Timestamp((now.wall.0 + rng.below(2 * DAY_MS)).saturating_sub(DAY_MS));
            }
            if !is_calm && rng.one_in(40) {
                // What the one before has begun ends without anybody who cares.
                (core, running) = (Scheduler::default(), BTreeMap::new());
                let known = last.iter().map(|(image, last)| (image.clone(), schedule(every_ms, *last)));
                event = Some(of_images(known.collect()));
            } else if let Some((image, at)) = running.pop_first() {
                let made = (is_calm || rng.percent(70)).then_some(at);
                if made.is_some() {
                    last.insert(image.clone(), made);
                }
                event = Some(Event::Ended { image, done: made.map(|at| Done { at, newest: None }) });
            } else {
                let wake_at = core.next_wakeup().expect("there are schedules");
                let slept_ms = wake_at.ms_since(now.steady) + 1;
                now = Now { steady: now.steady.plus_ms(slept_ms), wall: now.wall.plus_ms(slept_ms) };
            }
        }
        for (image, last) in last {
            let age_ms = last.map(|last| now.wall.since_ms(last));
            assert!(
                age_ms.is_some_and(|age_ms| age_ms <= every_ms + MINUTE_MS),
                "seed {seed}: {image} {age_ms:?}"
            );
        }
    }
}

#[test]
fn the_rules_are_those_of_the_document() {
    // 2026-12-24 is a Thursday.
    let now: Timestamp = "2026-12-24T12:00:00.000Z".parse().unwrap();
    let all: BTreeSet<Timestamp> = (0..60 * 24).map(|hours| Timestamp(now.0 - hours * HOUR_MS)).collect();
    let keep: Keep = "8h,7d,4w".parse().unwrap();
    let removed = surplus(&all, &keep, now);
    let left = all.iter().filter(|at| !removed.contains(at)).map(|at| at.to_string()[5..13].to_owned());
    let weeks = ["11-30T00", "12-07T00", "12-14T00"];
    let days = ["12-18T00", "12-19T00", "12-20T00", "12-21T00", "12-22T00", "12-23T00", "12-24T00"];
    let hours = (4..=12).map(|hour| format!("12-24T{hour:02}"));
    let expected = weeks.into_iter().chain(days).map(str::to_owned).chain(hours);
    assert_eq!(left.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

/// Thinning after each snapshot never removes what would stay if all had been kept until now.
#[test]
fn what_is_removed_is_not_missed_later() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let keep = Keep {
            all_ms: rng.below(10 * DAY_MS) * rng.below(2),
            days: rng.below(12) as u32,
            weeks: rng.below(8) as u32,
            months: rng.below(4) as u32,
        };
        let (mut now, mut all, mut left) = (Timestamp(1 << 40), BTreeSet::new(), BTreeSet::new());
        for _ in 0..400 {
            // Sometimes the cluster is off for days.
            let pause = if rng.one_in(10) { rng.between(1, 100) } else { 1 };
            now = now.plus_ms(rng.between(1, 4) * HOUR_MS * pause);
            all.insert(now);
            left.insert(now);
            // Not every run comes to this.
            if rng.percent(80) {
                surplus(&left, &keep, now).iter().for_each(|at| _ = left.remove(at));
            }
            let unwanted = surplus(&all, &keep, now);
            let missed = all.difference(&left).find(|at| unwanted.binary_search(at).is_err());
            assert_eq!(missed, None, "seed {seed}: {keep} at {now}");
        }
        surplus(&left, &keep, now).iter().for_each(|at| _ = left.remove(at));
        // A period of two days can touch three, and one of two weeks, too.
        let count_max = keep.count_max(HOUR_MS) as usize + 2;
        assert!(left.len() <= count_max, "seed {seed}: {} of {count_max} for {keep}", left.len());
    }
}

#[test]
fn a_copy_gets_the_newest_snapshot_when_the_one_before_has_arrived() {
    let to = Destination { peer: "away".to_owned(), pool: "copies".to_owned() };
    let copy = ImageCopy { to: to.clone(), newest: None, sending: None, failure: None, pool: None };
    let all = of_images(
        [(image(0), Schedule { copy: Some(copy), ..schedule(MINUTE_MS, None) })].into_iter().collect(),
    );
    let mut scheduler = Driver::new(Scheduler::default());
    let start = scheduler.now().wall;
    assert_eq!(scheduler.handle(all).len(), 1);
    let send = |snap| {
        Effect::Send(Transfer {
            image: image(0),
            snap,
            to: to.clone(),
            keep: schedule(1, None).keep,
            id: None,
            pool: None,
        })
    };
    let sent = |sent| Event::Sent { image: image(0), sent };
    assert_eq!(scheduler.handle(ended(0, Some(start))), [send(start)]);
    // Others are made meanwhile, and the one that is being sent stays.
    let mut last = start;
    for _ in 0..3 {
        let begun = scheduler.sleep(Duration::from_secs(60));
        let [Effect::Run(run)] = &begun[..] else { panic!("{begun:?}") };
        assert_eq!((run.has_copy, &run.needed[..]), (true, &[start][..]));
        last = run.at;
        assert_eq!(scheduler.handle(ended(0, Some(last))), []);
    }
    // After a failure, the same one is sent again.
    assert_eq!(scheduler.handle(sent(Sent::Failed)), []);
    assert_eq!(scheduler.sleep(Duration::from_secs(5)), [send(start)]);
    assert_eq!(scheduler.handle(sent(Sent::Arrived)), [send(last)]);
    assert_eq!(
        scheduler.core.jobs[&image(0)].copy.iter().flat_map(Copying::needed).collect::<Vec<_>>(),
        [start, last]
    );
    // If it is gone, the next run has another one.
    assert_eq!(scheduler.handle(sent(Sent::Outdated)), []);
    assert_eq!(scheduler.sleep(Duration::from_secs(60)).len(), 1);
    let next = last.plus_ms(MINUTE_MS);
    assert_eq!(scheduler.handle(ended(0, Some(next))), [send(next)]);
    assert_eq!(scheduler.handle(sent(Sent::Arrived)), []);
    // An image that has become a copy sends nothing.
    assert_eq!(scheduler.sleep(Duration::from_secs(60)).len(), 1);
    let done = Some(Done { at: next.plus_ms(MINUTE_MS), newest: None });
    assert_eq!(scheduler.handle(Event::Ended { image: image(0), done }), []);
}

#[test]
fn the_first_snapshot_of_each_month_stays() {
    let now: Timestamp = "2028-04-15T12:00:00.000Z".parse().unwrap();
    let all: BTreeSet<Timestamp> = (0..800).map(|days| Timestamp(now.0 - days * DAY_MS)).collect();
    let removed = surplus(&all, &"16mo".parse().unwrap(), now);
    let left = all.iter().filter(|at| !removed.contains(at)).map(|at| at.to_string()[..10].to_owned());
    let firsts = (0..16).map(|month| format!("{}-{:02}-01", 2027 + month / 12, month % 12 + 1));
    assert_eq!(left.collect::<Vec<_>>(), firsts.chain(["2028-04-15".to_owned()]).collect::<Vec<_>>());
}

fn mirrored(newest: Option<Timestamp>) -> Schedule {
    let to = Destination { peer: "away".to_owned(), pool: "copies".to_owned() };
    let copy = ImageCopy { to, newest, sending: None, failure: None, pool: None };
    Schedule { copy: Some(copy), ..schedule(5_000, None) }
}

/// Handles an event and lets time pass. Runs succeed. Returns the images whose transfers begin.
fn transfers(scheduler: &mut Driver<Scheduler>, event: Event, time: Duration) -> Vec<ImagePath> {
    let (mut effects, mut begun) = (VecDeque::from(scheduler.handle(event)), Vec::new());
    effects.extend(scheduler.sleep(time));
    while let Some(effect) = effects.pop_front() {
        match effect {
            Effect::Run(Run { image, at, .. }) => effects
                .extend(scheduler.handle(Event::Ended { image, done: Some(Done { at, newest: Some(at) }) })),
            Effect::Send(send) => begun.push(send.image),
            Effect::RunVm(run) => panic!("{run:?}"),
        }
    }
    begun
}

#[test]
fn busy_copies_take_turns() {
    let (mut scheduler, count) = (Driver::new(Scheduler::default()), SENDING_MAX + 1);
    let mut event = of_images((0..count).map(|n| (image(n), mirrored(None))).collect());
    let mut begun = Vec::new();
    for turn in 0..3 * count {
        begun.extend(transfers(&mut scheduler, event, Duration::from_secs(5)));
        assert_eq!((&begun[turn], begun.len()), (&image(turn % count), turn + SENDING_MAX));
        event = Event::Sent { image: begun[turn].clone(), sent: Sent::Arrived };
    }
}

#[test]
fn first_copies_that_take_days_leave_room_for_changes() {
    let mut scheduler = Driver::new(Scheduler::default());
    let all = (10..40).map(|n| (image(n), mirrored((n >= 30).then_some(Timestamp(1)))));
    let mut begun = transfers(&mut scheduler, of_images(all.collect()), Duration::ZERO);
    for _ in 0..5 {
        begun.extend(transfers(&mut scheduler, Event::Tick, copying::LONG));
    }
    let first = begun.iter().filter(|begun| **begun < image(30)).count();
    assert_eq!((first, begun.len()), (copying::FIRST_MAX, copying::TRANSFERS_MAX));
}

#[test]
fn a_renamed_image_is_not_sent_twice_at_once() {
    let mut scheduler = Driver::new(Scheduler::default());
    let named = |n| {
        let id = Some(ImageId { pool: PoolId(1), name: image(n).image, id: Some("a1".to_owned()) });
        of_images([(image(n), Schedule { id, ..mirrored(None) })].into_iter().collect())
    };
    let events = [named(0), named(1), Event::Sent { image: image(0), sent: Sent::Arrived }];
    let begun = events.map(|event| transfers(&mut scheduler, event, Duration::ZERO));
    assert_eq!(begun, [vec![image(0)], vec![], vec![image(1)]]);
}
