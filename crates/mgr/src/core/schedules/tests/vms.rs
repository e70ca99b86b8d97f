//! The schedules of VMs.

use super::*;

const AT_MS: u64 = 150 * 60_000;

fn job(vm: &str, backup: Option<&str>) -> VmJob {
    VmJob::own(vm.parse().unwrap(), backup.map(str::to_owned))
}

fn nightly(jobs: &[VmJob], requests: u32) -> Event {
    let plan = Plan { every_ms: DAY_MS, at_ms: AT_MS, keep: Keep::USUAL, ..Plan::default() };
    let schedule = VmSchedule { requests, ..VmSchedule::new(plan, Timestamp(1)) };
    Event::Schedules(SharedMap::new(), jobs.iter().map(|job| (job.clone(), schedule.clone())).collect())
}

fn names(runs: Vec<Effect>) -> String {
    let name = |effect| match effect {
        Effect::RunVm(run) => run.job.vm.to_string(),
        other => panic!("{other:?}"),
    };
    runs.into_iter().map(name).collect()
}

#[test]
fn a_nightly_backup_runs_at_its_time_and_on_request() {
    let (mut scheduler, jobs) = (Driver::new(Scheduler::default()), [job("a", Some("nas"))]);
    assert_eq!(names(scheduler.handle(nightly(&jobs, 0))), "a");
    assert_eq!(scheduler.handle(nightly(&jobs, 1)), [], "it runs");
    scheduler.handle(Event::VmEnded(jobs[0].clone(), true));
    assert_eq!(names(scheduler.sleep(Duration::from_secs(2))), "a", "the request came after its start");
    scheduler.handle(Event::VmEnded(jobs[0].clone(), true));
    assert_eq!(scheduler.handle(nightly(&jobs, 1)), []);
    let next = scheduler.sleep(Duration::from_millis(DAY_MS));
    assert!(matches!(&next[..], [Effect::RunVm(run)] if run.turn.at.0 % DAY_MS == AT_MS), "{next:?}");
}

#[test]
fn a_target_that_hangs_or_fails_delays_no_other_work() {
    let mut scheduler = Driver::new(Scheduler::default());
    let nas = Some("nas");
    let jobs = [job("a", nas), job("b", nas), job("c", nas), job("d", Some("usb")), job("e", None)];
    assert_eq!(names(scheduler.handle(nightly(&jobs, 0))), "abde");
    assert_eq!(names(scheduler.handle(Event::VmEnded(jobs[0].clone(), false))), "c");
}

#[test]
fn the_jobs_of_a_vm_take_turns_in_a_target() {
    let mut scheduler = Driver::new(Scheduler::default());
    let jobs = [None, Some(1), Some(2)].map(|number| VmJob { job: number, ..job("a", Some("nas")) });
    let mut runs = scheduler.handle(nightly(&jobs, 0));
    for job in &jobs {
        assert!(matches!(&runs[..], [Effect::RunVm(run)] if run.job == *job), "{runs:?}");
        runs = scheduler.handle(Event::VmEnded(job.clone(), true));
    }
    assert_eq!(runs, []);
}

#[test]
fn attempts_share_a_snapshot_and_become_rare() {
    let (mut scheduler, jobs) = (Driver::new(Scheduler::default()), [job("a", Some("nas"))]);
    let first = scheduler.handle(nightly(&jobs, 0));
    for seconds in [5, 20, 80] {
        scheduler.handle(Event::VmEnded(jobs[0].clone(), false));
        assert_eq!(scheduler.sleep(Duration::from_secs(seconds - 1)), []);
        assert_eq!(scheduler.sleep(Duration::from_secs(2)), first);
    }
    scheduler.handle(Event::VmEnded(jobs[0].clone(), false));
    assert_eq!(names(scheduler.handle(nightly(&jobs, 1))), "a", "a request does not wait");
}

#[test]
fn a_mgr_that_becomes_a_standby_begins_nothing_that_was_due() {
    let Event::Schedules(_, vms) = nightly(&[job("a", None)], 0) else { unreachable!() };
    let images = [(image(0), schedule(DAY_MS, None))].into_iter().collect();
    let (mut core, mut effects) = (Scheduler::default(), Vec::new());
    let now = Now { steady: Steady(1), wall: Timestamp(1 << 40) };
    core.handle(now, Event::Schedules(images, vms), &mut effects);
    core.handle(now, ended(0, Some(now.wall)), &mut effects);
    core.handle(now, Event::VmEnded(job("a", None), true), &mut effects);
    assert_eq!(effects.drain(..).count(), 2);
    let later = Now { steady: now.steady.plus_ms(DAY_MS), wall: now.wall.plus_ms(DAY_MS) };
    core.handle(later, of_images(SharedMap::new()), &mut effects);
    assert_eq!(effects, []);
}
