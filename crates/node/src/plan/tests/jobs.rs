//! Jobs that run at the same time, and are paused or killed, against the monitors' real service for tasks.

use super::*;
use cairn_core::Steady;
use cairn_core::kit::Rng;
use cairn_mon::service::watch::Watch;
use cairn_mon::service::{ClusterState, Draft, Genesis};
use cairn_mon_api::{LeaseCommand, Output, Reply, TaskCommand, TaskId, TaskState};

struct World {
    seen: Seen,
    state: ClusterState,
    watch: Watch,
    now: Steady,
}

/// The driver of a job. Time passes between its look at the cluster and its action.
struct Runner {
    plan: Box<dyn Peek>,
    job: Job,
    seen: Option<Seen>,
    task: Option<TaskId>,
    paused_until: Steady,
}

impl World {
    fn new() -> World {
        let genesis = Genesis {
            fsid: Fsid([1; 16]),
            now: Timestamp(0),
            mons: BTreeMap::new(),
            auth: Default::default(),
        };
        let mut world = World {
            seen: cluster(3),
            state: ClusterState::new(genesis),
            watch: Watch::default(),
            now: Steady(0),
        };
        for (name, info) in &cluster(3).nodes.nodes {
            let NodeInfo { public, cluster, authority, version, .. } = info.clone();
            let put =
                NodeCommand::Put { name: name.clone(), public, cluster, authority, version, labels: None };
            world.ask(Request::Node(put)).unwrap();
            let location = vec![("root".into(), "default".into()), ("host".into(), name.to_string())];
            let uuid = OsdUuid([info.id.0 as u8; 16]);
            let create = OsdCommand::Create { uuid, id: None, class: None, weight: Weight::ONE, location };
            world.ask(Request::Osd(create)).unwrap();
        }
        world
    }

    fn ask(&mut self, request: Request) -> Option<Reply> {
        let mut draft = Draft::new(&self.state, Timestamp(0));
        let reply = draft.run(&request).ok();
        if let Some(transaction) = draft.finish() {
            self.state.apply(&transaction).unwrap();
            self.watch.observe(&self.state, self.now);
        }
        reply
    }

    fn lease(&mut self, command: LeaseCommand) -> Option<Reply> {
        self.ask(Request::Task(TaskCommand::Lease(command)))
    }

    fn down(&self) -> Vec<OsdId> {
        (0..3).map(OsdId).filter(|osd| !self.seen.is_up(*osd)).collect()
    }

    /// Lets the machines advance the oldest open task.
    fn run_agents(&mut self) {
        let tasks = self.state.services.tasks.tasks.clone();
        let Some((&task, open)) = tasks.iter().find(|(_, task)| task.is_open()) else { return };
        let node = open.node.clone();
        if open.state == TaskState::Waiting {
            self.ask(Request::Task(TaskCommand::Claim { task, node, agent: 1, after: None })).unwrap();
            return;
        }
        if let Work::StartDaemon(name) = &open.work {
            edit(&mut self.seen.osd_map.osds, name.osd_id().unwrap(), |info| info.up = info.uuid.is_some());
        }
        work(&mut self.seen, &node, &open.work);
        self.ask(Request::Task(TaskCommand::End { task, node, agent: 1, result: Ok(Output::Nothing) }))
            .unwrap();
    }

    /// Returns `None` when the job has ended.
    fn drive(&mut self, job: u64, runner: &mut Runner, is_canary: bool) -> Option<()> {
        self.lease(LeaseCommand::Renew { job });
        if runner.task.is_some_and(|task| self.state.services.tasks.tasks[&task].is_open()) {
            return Some(());
        }
        let Some(seen) = runner.seen.take() else {
            let risk = StopRisk::Pool { pool: "vms".to_owned(), pgs: 8, of: 8, min_size: 2 };
            let risks = self.down().iter().map(|_| risk.clone()).collect();
            runner.seen = Some(Seen { stop_check: StopCheck { is_down: false, risks }, ..self.seen.clone() });
            return Some(());
        };
        match runner.job.next(&mut *runner.plan, &seen, self.now) {
            Action::Take => {
                let asked_by = "client.admin".parse().unwrap();
                if self
                    .lease(LeaseCommand::Take { job, command: String::new(), asked_by, user: None })
                    .is_some()
                {
                    runner.job.granted();
                }
                runner.seen = is_canary.then_some(seen);
            }
            Action::Release => _ = self.lease(LeaseCommand::Release { job }),
            Action::Step(Step::Work(node, work)) if work.stops().is_some() => {
                let Reply::Task { task } = self.lease(LeaseCommand::Stop { job, node, work })? else {
                    panic!()
                };
                runner.task = Some(task);
            }
            Action::Step(Step::Work(node, order)) => _ = work(&mut self.seen, &node, &order),
            Action::Step(Step::Change(requests)) => {
                self.lease(LeaseCommand::Renew { job })?;
                change(&mut self.seen, &requests[0]);
                self.ask(requests[0].clone()).unwrap();
            }
            Action::Step(Step::Wait(_)) => {}
            Action::Step(Step::Done | Step::Blocked(_)) => return None,
        }
        Some(())
    }
}

/// Replaces all disks at once. Returns `None` if two OSDs were down together. The canary decides by what it saw before
/// it had the lease.
fn simulate(seed: u64, has_faults: bool, is_canary: bool) -> Option<World> {
    let (mut rng, mut world) = (Rng::new(seed), World::new());
    let runner = |osd| {
        let plan = Box::new(
            ReplaceOsd::new(OsdId(osd), Some(NewDisk::File { size_bytes: 1 << 30 })).allow_degraded(true),
        );
        (osd as u64, Runner { plan, job: Job::default(), seen: None, task: None, paused_until: Steady(0) })
    };
    let mut runners: BTreeMap<u64, Runner> = (0..3).map(runner).collect();
    for step in 0..400 {
        world.now = world.now.plus_ms(1_000);
        world.seen.reports.iter_mut().flat_map(|node| &mut node.report).for_each(|report| report.time.0 += 1);
        for request in world.watch.tick(&world.state, None, world.now).requests {
            world.ask(request);
        }
        if rng.percent(60) {
            world.run_agents();
        }
        let may_fail = has_faults && step < 100;
        runners.retain(|job, runner| {
            if may_fail && rng.one_in(50) {
                runner.paused_until = world.now.plus_ms(rng.below(60_000));
            }
            let rests = runner.paused_until > world.now || rng.percent(30);
            !(may_fail && rng.one_in(60)) && (rests || world.drive(*job, runner, is_canary).is_some())
        });
        if world.down().len() > 1 {
            return None;
        }
    }
    Some(world)
}

#[test]
fn jobs_stop_one_osd_at_a_time_and_leave_none_stopped() {
    let mut restarted = 0;
    for seed in 0..100 {
        let has_faults = seed >= 10;
        let world =
            simulate(seed, has_faults, false).unwrap_or_else(|| panic!("seed {seed}: two OSDs are down"));
        let tasks = &world.state.services.tasks;
        assert_eq!(tasks.lease, None, "seed {seed}");
        assert!(!world.down().iter().any(|osd| world.seen.exists(*osd)), "seed {seed}: an OSD stays stopped");
        assert!(
            has_faults || world.seen.osd_map.osds.values().all(|osd| osd.uuid == info(7).uuid),
            "seed {seed}"
        );
        restarted += tasks.tasks.values().filter(|task| matches!(task.work, Work::StartDaemon(_))).count();
    }
    assert!(restarted > 0, "no job was killed with a stopped OSD");
}

#[test]
fn a_job_that_decides_before_it_has_the_lease_is_caught() {
    assert!((0..100).any(|seed| simulate(seed, true, true).is_none()));
}

#[test]
fn a_wait_ends_only_without_progress() {
    let (mut seen, mut job, mut now) = (cluster(3), Job::default(), Steady(0));
    let mut wait = |missing| {
        (seen.status.pg.degraded, now) = (missing, now + STALLED_MAX / 2);
        job.wait(format!("filling osd.1: {missing} copies"), &seen, now)
    };
    assert!([9, 8, 7, 6, 8].map(&mut wait).iter().all(|step| matches!(step, Step::Wait(_))));
    assert!(matches!(wait(7), Step::Blocked(why) if why.contains("15 minutes (filling osd.1: 7 copies)")));
}
