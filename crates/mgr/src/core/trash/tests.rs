use super::*;
use cairn_core::kit::Rng;
use serde_json::json;

const HOUR_MS: u64 = 3_600_000;

fn entry() -> Trashed {
    let removed = Timestamp(HOUR_MS / 2);
    Trashed { source: 0, name: "a".into(), removed, kept_until: removed, state: Trashed::KEPT }
}

fn verdict(entry: &Trashed, has_task: bool, interval: &str) -> Verdict {
    let schedules = Vec::from_iter(Schedule::parse(interval, None));
    judge(entry, has_task, &schedules, Duration::ZERO, Timestamp(HOUR_MS))
}

#[test]
fn an_image_without_a_time_needs_a_task_or_a_run_of_a_schedule() {
    assert_eq!(verdict(&entry(), false, ""), Verdict::Keep);
    assert_eq!(verdict(&entry(), true, ""), Verdict::Purge);
    assert_eq!(verdict(&entry(), false, "1h"), Verdict::Purge);
    assert_eq!(verdict(&entry(), false, "2h"), Verdict::Wait(Duration::from_millis(HOUR_MS)));
}

#[test]
fn nothing_deletes_an_image_that_is_deferred_migrated_or_restored() {
    let deferred = Trashed { kept_until: Timestamp(2 * HOUR_MS), ..entry() };
    assert_eq!(verdict(&deferred, true, "1m"), Verdict::Wait(Duration::from_millis(HOUR_MS)));
    for (source, state) in
        [(2, Trashed::KEPT), (3, Trashed::KEPT), (0, Trashed::RETURNS), (0, Trashed::MOVES)]
    {
        assert_eq!(verdict(&Trashed { source, state, ..entry() }, true, "1m"), Verdict::Keep);
    }
}

#[test]
fn a_removal_that_has_just_begun_is_left_to_its_client() {
    let marked = Trashed { source: 3, state: Trashed::IS_DELETED, ..entry() };
    assert_eq!(verdict(&marked, true, "1m"), Verdict::Wait(INTERRUPTED_AFTER));
    assert_eq!(judge(&marked, false, &[], INTERRUPTED_AFTER, Timestamp(0)), Verdict::Delete);
}

#[test]
fn a_start_time_may_have_a_zone() {
    for (start, hour) in [("14:00", 14), ("14:00:00-05:00", 19), ("01:30+02:30", 23), ("00:00Z", 24)] {
        assert_eq!(
            Schedule::parse("1d", Some(start)).unwrap().next_after(Timestamp(0)).0,
            hour * HOUR_MS,
            "{start}"
        );
    }
    for (interval, start) in [("0m", "1"), ("9999999d", "1"), ("1w", "1"), ("1d", "24:00"), ("1d", "1+")] {
        assert_eq!(Schedule::parse(interval, Some(start)), None);
    }
    assert_eq!(
        Schedule::parse("120", None).unwrap().document(),
        json!({ "interval": "2h", "start_time": null })
    );
}

#[test]
fn any_accepted_schedule_runs_within_its_interval() {
    let (mut rng, mut accepted) = (Rng::new(1), 0);
    let pieces = ["", "", "1", "23", "4294967295", "d", "m", ":", "-", "+", "/", "ä"];
    for _ in 0..5_000 {
        let [level, interval, start]: [String; 3] =
            [(); 3].map(|()| (0..3).map(|_| *rng.choose(&pieces).unwrap()).collect());
        let json = json!({
            "prefix": "rbd trash purge schedule add", "level_spec": level, "interval": interval, "start_time": start,
        });
        if let Ok(Command::AddSchedule(_, schedule)) = Command::parse(&json.to_string()) {
            let (now, period) = (Timestamp(rng.below(1 << 44)), u64::from(schedule.minutes.get()) * 60_000);
            let next = schedule.next_after(now);
            assert!((1..=period).contains(&next.since_ms(now)), "{json}");
            assert_eq!(schedule.next_after(next), next.plus_ms(period));
            accepted += 1;
        }
    }
    assert!(accepted > 10);
}

#[test]
fn a_new_schedule_deletes_nothing_before_its_first_run() {
    let added = Timestamp(47 * HOUR_MS);
    let schedule = Schedule { added, ..Schedule::parse("1d", None).unwrap() };
    assert_eq!(
        judge(&entry(), false, &[schedule], Duration::ZERO, added),
        Verdict::Wait(Duration::from_millis(HOUR_MS))
    );
}
