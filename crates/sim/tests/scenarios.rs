//! Scenarios of single faults and of combinations. Each runs with several seeds: the scenario sets the
//! faults, the seed everything else.

use cairn_pg::Canary as Group;
use sim::canary::Canary;
use sim::network::{HostId, Weather};
use sim::plan::{Ambush, Damage, Deed, DiskFault, Partial, Phase, Planned, Proc, Side, Step, WhichMon};
use sim::run::run_story;
use sim::shape::{BALLAST_BYTES, DATA_BYTES, Host, INDEX_BYTES, LOG_BYTES, Shape};
use sim::timeline::Instant;
use sim::world::Figures;

/// Seeds of each scenario.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=6;

/// Three monitors on hosts 0 to 2, four OSDs on hosts 3 to 6, two clients on hosts 7 and 8; one group.
fn cluster() -> Shape {
    cluster_with(3)
}

/// The same cluster with another number of monitors, on the first hosts.
fn cluster_with(mons: u16) -> Shape {
    let host = |n: u16| Host {
        id: HostId(n),
        rack: n % 3,
        mon: n < mons,
        osds: if n < 3 { Vec::new() } else { vec![osd(n - 3)] },
    };
    Shape {
        late_osds: 0,
        hosts: (0..7).map(host).collect(),
        mons,
        osds: 4,
        size: 3,
        min_size: 2,
        pg_num: 1,
        clients: 2,
        lockers: 0,
        readers: 0,
        objects: 6,
        blocks: 2,
        log_bytes: LOG_BYTES,
        data_bytes: DATA_BYTES,
        uneven_bytes: 0,
        disk_bytes: Vec::new(),
        ballast: 0,
        index_bytes: INDEX_BYTES,
        bulk: None,
        hard_disks: None,
        rooms: None,
        floods: false,
        ageing: None,
        grows: false,
        verifies: false,
        mgr: false,
        scrubs: true,
        level: cairn_types::Level::NEWEST,
        serves_iscsi: false,
        encrypts: false,
        busy_ms: 25_000,
    }
}

fn osd(n: u16) -> cairn_types::OsdId {
    cairn_types::OsdId(n.into())
}

fn hosts(numbers: std::ops::Range<u16>) -> Vec<HostId> {
    numbers.map(HostId).collect()
}

/// A scenario: a cluster and its faults.
struct Story {
    shape: Shape,
    plan: Vec<Planned>,
}

impl Story {
    fn of(shape: Shape) -> Story {
        Story { shape, plan: Vec::new() }
    }

    fn at(mut self, ms: u64, step: Step) -> Story {
        self.plan.push(Planned { at: Instant(ms * 1_000), step });
        self
    }

    /// Checks that no data is lost, no answer is wrong, and the cluster recovers in the end.
    fn ends_well(self) {
        let monitors = u64::from(self.shape.mons);
        self.ends_well_with(monitors);
    }

    /// Checks the same, and the number of monitors at the end.
    fn ends_well_with(self, monitors: u64) {
        self.ends_well_after(|figures| assert_eq!(figures.monitors, monitors));
    }

    fn ends_well_after(self, look: impl Fn(&Figures)) {
        self.ends_well_of(crate::seeds::selected(SEEDS), look);
    }

    fn ends_well_of(self, seeds: std::ops::RangeInclusive<u64>, look: impl Fn(&Figures)) {
        let steps = self.plan.len() as u64;
        for seed in seeds {
            let outcome = run_story(seed, self.shape.clone(), self.plan.clone(), None, None);
            if let Some(failure) = outcome.failure {
                panic!("seed {seed}: {failure}");
            }
            assert_eq!(outcome.figures.faults.values().sum::<u64>(), steps, "the whole story is told");
            look(&outcome.figures);
            assert!(outcome.figures.operations > 300, "{} operations", outcome.figures.operations);
        }
    }
}

/// Links that lose, duplicate and reorder datagrams.
const SLOW: Weather = Weather {
    delay_min_us: 500,
    delay_max_us: 60_000,
    loss_permille: 100,
    duplication_permille: 50,
    reordering_permille: 200,
};

fn kill(process: Proc, down_ms: u64) -> Step {
    Step::Kill { process, down_ms }
}

#[test]
fn split_brain() {
    // Each side has two OSDs and a client; the left has one monitor, the right two.
    let left = [hosts(0..1), hosts(3..5), hosts(7..8)].concat();
    let right = [hosts(1..3), hosts(5..7), hosts(8..9)].concat();
    let cut = Step::Cut { from: left, to: right, both_ways: true, for_ms: 9_000 };
    Story::of(cluster()).at(5_000, cut).ends_well();
}

#[test]
fn a_primary_that_clients_do_not_reach_and_monitors_do() {
    let cut = Step::CutPrimary { from: Side::Clients, for_ms: 8_000 };
    Story::of(cluster()).at(5_000, cut).ends_well();
}

#[test]
fn a_primary_that_monitors_do_not_reach_and_clients_do() {
    let cut = Step::CutPrimary { from: Side::Monitors, for_ms: 8_000 };
    Story::of(cluster()).at(5_000, cut).ends_well();
}

#[test]
fn a_primary_that_other_osds_do_not_reach_and_clients_do() {
    // The primary and its clients still reach each other. Only the end of its lease tells the primary to
    // stop.
    let cut = Step::CutPrimary { from: Side::Osds, for_ms: 8_000 };
    Story::of(cluster()).at(5_000, cut).ends_well();
}

#[test]
fn an_interrupted_backfill() {
    // An empty disk is backfilled. The primary dies during the backfill, then the OSD that is being filled.
    Story::of(Shape { objects: 12, blocks: 4, ..cluster() })
        .at(5_000, Step::Operator(Deed::Replace(osd(0))))
        .at(5_060, Step::KillPrimary { down_ms: 1_500 })
        .at(7_500, kill(Proc::Osd(osd(0)), 900))
        .at(9_000, Step::Operator(Deed::Out(osd(1))))
        .at(9_040, kill(Proc::Osd(osd(1)), 2_000))
        .ends_well();
}

#[test]
fn a_replica_that_comes_back_with_divergent_writes() {
    // The primary loses its replicas while writes are in flight, then dies. The replicas continue without it.
    Story::of(cluster())
        .at(5_000, Step::CutPrimary { from: Side::Osds, for_ms: 4_000 })
        .at(5_020, Step::KillPrimary { down_ms: 5_000 })
        .at(12_000, Step::CutPrimary { from: Side::Everyone, for_ms: 3_000 })
        .at(12_010, Step::KillPrimary { down_ms: 4_000 })
        .ends_well();
}

#[test]
fn death_of_the_leader_in_each_phase_of_paxos() {
    // Each leader's death leads to the next election. Changes of the map keep the log busy.
    let mut story = Story::of(cluster());
    let phases = [Phase::Accept, Phase::Prepare, Phase::Promise, Phase::Accepted];
    for (n, phase) in phases.into_iter().enumerate() {
        let ms = 4_000 + 4_000 * n as u64;
        story = story
            .at(ms, Step::KillLeader { phase, down_ms: 1_500 })
            .at(ms + 10, Step::Operator(Deed::Down(osd(n as u16))))
            .at(ms + 400, kill(Proc::Mon(n as u16 % 3), 1_000));
    }
    story.ends_well();
}

#[test]
fn a_disk_that_hangs_without_an_error_holds_up_nobody_for_long() {
    // One hang lasts long enough for the OSD's process to end. During the other, the process survives.
    for for_ms in [75_000, 30_000] {
        let hang = |n| Step::Disk { osd: osd(n), fault: DiskFault::Hang { for_ms } };
        for n in 0..2 {
            Story::of(Shape { busy_ms: 100_000, ..cluster() }).at(5_000, hang(n)).ends_well_after(
                |figures| {
                    let waited_ms = figures.longest_wait_us / 1_000;
                    assert!(waited_ms < 12_000, "an operation waited for {waited_ms} ms");
                },
            );
        }
    }
}

/// The times that `docs/benchmarks.md` promises, for each OSD of a group in turn.
#[test]
fn an_osd_that_is_lost_holds_up_clients_for_seconds_only() {
    for n in 0..3 {
        let (process, host, for_ms) = (Proc::Osd(osd(n)), hosts(3 + n..4 + n), 15_000);
        let others = (0..8).map(HostId).filter(|other| !host.contains(other)).collect();
        let faults = [
            (kill(process, for_ms), 2_000),
            (Step::PowerOff { hosts: host.clone(), down_ms: for_ms }, 2_500),
            (Step::Pause { process, for_ms }, 5_000),
            (Step::Cut { from: host, to: others, both_ways: true, for_ms }, 8_000),
        ];
        for (fault, most_ms) in faults {
            let shape = Shape { osds: 3, hosts: cluster().hosts[..6].to_vec(), ..cluster() };
            Story::of(shape).at(5_000, fault.clone()).ends_well_of(1..=2, |figures| {
                let waited_ms = figures.longest_wait_us / 1_000;
                assert!(waited_ms < most_ms, "{fault:?}: an operation waited for {waited_ms} ms");
            });
        }
    }
}

#[test]
fn a_monitor_that_is_lost_holds_up_no_client() {
    for n in 0..3 {
        let process = Proc::Mon(n);
        for fault in [kill(process, 10_000), Step::Pause { process, for_ms: 10_000 }] {
            Story::of(cluster()).at(5_000, fault.clone()).ends_well_of(1..=1, |figures| {
                let after = figures.waits.iter().filter(|wait| wait.sent >= Instant(5_000_000));
                let waited_ms = after.map(|wait| wait.us / 1_000).max().unwrap();
                assert!(waited_ms < 500, "{fault:?}: an operation waited for {waited_ms} ms");
            });
        }
    }
}

#[test]
fn min_size_broken_and_mended() {
    // Two of three copies fail. The remaining one serves nothing until another is back.
    Story::of(Shape { osds: 3, hosts: cluster().hosts[..6].to_vec(), ..cluster() })
        .at(5_000, Step::KillPrimary { down_ms: 7_000 })
        .at(6_500, Step::KillPrimary { down_ms: 7_000 })
        .at(9_000, Step::Operator(Deed::MinSize(1)))
        .at(11_000, Step::Operator(Deed::MinSize(2)))
        .ends_well();
}

#[test]
fn total_power_loss() {
    Story::of(cluster())
        .at(6_000, Step::PowerOff { hosts: hosts(0..7), down_ms: 2_000 })
        .at(12_000, Step::PowerOff { hosts: hosts(0..7), down_ms: 2_000 })
        .ends_well();
}

#[test]
fn a_disk_that_lies_as_long_as_it_has_power() {
    // The host keeps its power, so the disk keeps all that it confirmed.
    Story::of(cluster())
        .at(4_000, Step::Disk { osd: osd(0), fault: DiskFault::Lie })
        .at(9_000, kill(Proc::Osd(osd(1)), 3_000))
        .ends_well();
}

#[test]
fn disks_that_are_full() {
    // Three disks hold three copies of everything, and clients write more than fits. One OSD restarts and
    // must recover, then everything loses power. Deletes by clients free space again.
    let data_bytes = 6 << 20;
    let ballast = (2 * data_bytes / BALLAST_BYTES) as u32;
    Story::of(Shape {
        osds: 3,
        hosts: cluster().hosts[..6].to_vec(),
        data_bytes,
        ballast,
        busy_ms: 60_000,
        ..cluster()
    })
    .at(9_000, Step::KillPrimary { down_ms: 4_000 })
    .at(16_000, Step::PowerOff { hosts: hosts(0..6), down_ms: 1_500 })
    .at(20_000, kill(Proc::Osd(osd(1)), 1_500))
    .ends_well_after(|figures| {
        assert!(figures.refused_full > 20, "{} writes found no room", figures.refused_full);
    });
}

#[test]
fn a_primary_that_comes_back_to_copies_that_are_fuller_than_itself() {
    // The other disks fill up while the primary is down. The primary has space for objects that it has not
    // recovered yet, but its clients' writes find none in the other stores. One of these is slow to report
    // it.
    let data_bytes = 6 << 20;
    let ballast = (2 * data_bytes / BALLAST_BYTES) as u32;
    for slow in 0..3 {
        let shape = Shape {
            osds: 3,
            hosts: cluster().hosts[..6].to_vec(),
            clients: 3,
            data_bytes,
            ballast,
            log_bytes: 8 * LOG_BYTES,
            busy_ms: 40_000,
            ..cluster()
        };
        Story::of(shape)
            .at(6_000, Step::KillPrimary { down_ms: 10_000 })
            .at(15_500, Step::Disk { osd: osd(slow), fault: DiskFault::Slow(50_000) })
            .at(19_000, Step::KillPrimary { down_ms: 8_000 })
            .at(29_000, kill(Proc::Osd(osd((slow + 1) % 3)), 6_000))
            .ends_well_of(1..=8, |figures| {
                assert!(figures.refused_full > 20, "{} writes found no room", figures.refused_full);
            });
    }
}

/// One of three disks loses data that it had confirmed.
fn a_lie_that_comes_out(down_ms: u64) -> Story {
    Story::of(cluster())
        .at(4_000, Step::Disk { osd: osd(0), fault: DiskFault::Lie })
        .at(10_000, Step::PowerOff { hosts: hosts(3..4), down_ms })
}

#[test]
fn a_disk_that_lies_across_a_power_cut() {
    for down_ms in [300, 1_500] {
        a_lie_that_comes_out(down_ms).ends_well_of(1..=20, |_| {});
    }
}

#[test]
fn a_group_that_follows_the_oldest_log_is_found_by_a_disk_that_lies() {
    // The disk must return before the others have peered without it.
    let Story { shape, plan } = a_lie_that_comes_out(300);
    let canary = Some(Canary::Pg(Group::TakeOldestLog));
    let fails = |seed: &u64| run_story(*seed, shape.clone(), plan.clone(), canary, None).failure.is_some();
    assert!((1..=20).any(|seed| fails(&seed)), "what has been lost is not seen");
}

/// The last OSD is up, and gets links from the one before it, while it still takes maps that have neither.
fn growth_after_many_epochs() -> Story {
    let weather = Weather { delay_min_us: 20_000, delay_max_us: 30_000, loss_permille: 0, ..SLOW };
    Story::of(Shape {
        late_osds: 2,
        pg_num: 4,
        clients: 1,
        scrubs: false,
        index_bytes: 16 << 20,
        ..cluster()
    })
    .at(1_000, Step::Operator(Deed::NumberSnapshots(360)))
    .at(2_000, Step::Rough { host: HostId(6), weather, for_ms: 20_000 })
    .at(3_000, Step::Operator(Deed::AddOsds))
    // This never happens, and demands that all PGs serve ten seconds later.
    .at(10_000, Step::Partial(Partial::Stall { after: 1 << 40, is_acknowledged: false }))
}

#[test]
fn new_osds_peer_while_they_catch_up_with_old_maps() {
    let Story { shape, plan } = growth_after_many_epochs();
    let failure =
        |seed, bug| run_story(seed, shape.clone(), plan.clone(), Some(Canary::Pg(bug)), None).failure;
    let seed = SEEDS.into_iter().find(|seed| failure(*seed, Group::KeepForgottenLink).is_some());
    let seed = seed.expect("stuck peering is not seen");
    // Keeping the link suffices, and so does its deadline.
    for bug in [Group::KeepStalledLink, Group::ForgetEarlyLink] {
        assert_eq!(failure(seed, bug).map(|failure| failure.to_string()), None, "{bug:?}");
    }
    growth_after_many_epochs().ends_well_of(seed..=seed, |_| {});
}

/// Two machines and a witness. The OSD that has missed writes is the first to boot during a cut.
fn the_stale_osd_boots_first(mgr: bool) -> Story {
    let host =
        |n| Host { id: HostId(n), rack: 0, mon: true, osds: (n < 2).then(|| osd(n)).into_iter().collect() };
    let cut =
        Partial::Path { host: HostId(0), peer: Some(HostId(1)), directions: [true; 2], damage: Damage::Cut };
    Story::of(Shape { hosts: (0..3).map(host).collect(), osds: 2, size: 2, min_size: 1, mgr, ..cluster() })
        .at(3_000, kill(Proc::Osd(osd(1)), 6_000))
        .at(8_000, kill(Proc::Osd(osd(0)), 2_500))
        .at(10_400, Step::Partial(cut))
}

#[test]
fn the_machine_with_the_newest_writes_takes_over_during_a_cut() {
    the_stale_osd_boots_first(true).ends_well();
    // The canary: without statistics, the monitors cannot tell who has the newest writes.
    let Story { shape, plan } = the_stale_osd_boots_first(false);
    assert!(
        SEEDS
            .into_iter()
            .any(|seed| run_story(seed, shape.clone(), plan.clone(), None, None).failure.is_some())
    );
}

#[test]
fn a_disk_that_rots() {
    let mut story = Story::of(cluster());
    for n in 0..12 {
        story = story.at(5_000 + 1_000 * n, Step::Disk { osd: osd(2), fault: DiskFault::BitRot });
    }
    story.at(18_000, Step::Operator(Deed::Replace(osd(2)))).ends_well();
}

#[test]
fn a_disk_that_fails_is_replaced() {
    Story::of(cluster())
        .at(5_000, Step::Disk { osd: osd(1), fault: DiskFault::WriteError })
        .at(8_000, Step::Operator(Deed::Replace(osd(1))))
        .ends_well();
}

#[test]
fn an_osd_that_flaps() {
    let mut story = Story::of(cluster());
    for n in 0..8 {
        story = story.at(5_000 + 1_500 * n, kill(Proc::Osd(osd(0)), 700));
    }
    story.ends_well();
}

#[test]
fn an_osd_that_is_kept_down_for_flapping_comes_back_when_it_is_needed() {
    let mut story =
        Story::of(Shape { osds: 3, hosts: cluster().hosts[..6].to_vec(), busy_ms: 70_000, ..cluster() });
    for n in 0..5 {
        story = story.at(5_000 + 4_000 * n, kill(Proc::Osd(osd(0)), 1_500));
    }
    story.at(30_000, kill(Proc::Osd(osd(1)), 35_000)).ends_well_after(|figures| {
        let came_up = |from_ms: u64, to_ms: u64| {
            let within = Instant(from_ms * 1_000)..Instant(to_ms * 1_000);
            figures.moves.iter().any(|(at, which, is_up)| *which == osd(0) && *is_up && within.contains(at))
        };
        assert!(!came_up(22_000, 30_000) && came_up(30_000, 40_000), "{:?}", figures.moves);
        let waited_ms = figures.longest_wait_us / 1_000;
        assert!(waited_ms < 12_000, "an operation waited for {waited_ms} ms");
    });
}

#[test]
fn osds_that_are_slow_on_all_machines_stay_up_and_one_that_hangs_does_not() {
    let mut story = Story::of(Shape { busy_ms: 100_000, ..cluster() });
    for n in 0..12 {
        let pause = Step::Pause { process: Proc::Osd(osd(n % 4)), for_ms: 4_000 };
        story = story.at(5_000 + 5_000 * u64::from(n), pause);
    }
    let story = story.at(70_000, Step::Pause { process: Proc::Osd(osd(0)), for_ms: 25_000 });
    let downs = |figures: &Figures, seconds: std::ops::Range<u64>| {
        figures.moves.iter().filter(|(at, _, is_up)| !is_up && seconds.contains(&(at.0 / 1_000_000))).count()
    };
    let canary = Some(Canary::Placement(cairn_mon::Canary::IgnoresOverload));
    let unaware = run_story(1, story.shape.clone(), story.plan.clone(), canary, None).figures;
    assert!(downs(&unaware, 25..70) >= 6, "{:?}", unaware.moves);
    story.ends_well_after(|figures| {
        assert_eq!((downs(figures, 25..89), downs(figures, 89..95)), (0, 1), "{:?}", figures.moves);
    });
}

#[test]
fn an_acting_set_that_changes_under_a_write() {
    let mut story = Story::of(cluster());
    for n in 0..10 {
        let deed = if n % 2 == 0 { Deed::Out(osd(n / 2 % 4)) } else { Deed::In(osd(n / 2 % 4)) };
        story = story.at(5_000 + 900 * u64::from(n), Step::Operator(deed));
    }
    story.ends_well();
}

#[test]
fn a_client_that_is_shut_out_while_it_writes() {
    // The client's writes are delayed by a clogged link and arrive after the next client has taken over.
    Story::of(cluster())
        .at(5_000, Step::Clog { host: HostId(7), for_ms: 2_500 })
        .at(5_500, Step::Operator(Deed::Block(0)))
        .at(9_000, Step::KillPrimary { down_ms: 1_000 })
        .at(12_000, Step::Operator(Deed::Block(1)))
        .ends_well();
}

#[test]
fn clients_that_are_shut_out_while_their_primary_has_no_lease() {
    // The primary learns of the fence from the monitors and cannot reach its replicas. It must reject waiting
    // writes once, not again and again.
    Story::of(cluster())
        .at(5_000, Step::CutPrimary { from: Side::Osds, for_ms: 3_000 })
        .at(5_300, Step::Operator(Deed::Block(0)))
        .at(5_350, Step::Operator(Deed::Block(1)))
        .ends_well();
}

#[test]
fn links_that_are_rough_everywhere() {
    let mut story = Story::of(cluster());
    for host in hosts(0..7) {
        story = story.at(4_000, Step::Rough { host, weather: SLOW, for_ms: 12_000 });
    }
    story.ends_well();
}

#[test]
fn a_leader_whose_clock_is_ahead_lets_nobody_in() {
    // A client is fenced for a day, and the next leader's clock says that the day is over.
    let mut story = Story::of(cluster()).at(5_000, Step::Operator(Deed::Block(0)));
    for host in hosts(0..3) {
        story = story.at(7_000, Step::ClockJump { host, by_ms: 90_000_000 });
    }
    story.at(8_000, Step::PauseLeader { for_ms: 4_000 }).ends_well();
}

fn add(host: u16) -> Step {
    Step::Operator(Deed::AddMon(HostId(host)))
}

fn remove(which: WhichMon) -> Step {
    Step::Operator(Deed::RemoveMon(which))
}

#[test]
fn one_monitor_becomes_five() {
    // Each new monitor is needed for a majority before it has the state. One of them dies while it fetches
    // the state.
    Story::of(cluster_with(1))
        .at(5_000, add(1))
        .at(6_500, add(2))
        .at(6_502, Step::KillLeader { phase: Phase::Accepted, down_ms: 800 })
        .at(8_500, add(3))
        .at(8_510, kill(Proc::Mon(3), 1_000))
        .at(11_000, add(4))
        .at(11_005, Step::PowerOff { hosts: hosts(0..7), down_ms: 500 })
        .ends_well_with(5);
}

#[test]
fn five_monitors_become_one_and_the_leader_goes_each_time() {
    let mut story = Story::of(cluster_with(5));
    for n in 0..4 {
        story = story
            .at(5_000 + 3_000 * n, remove(WhichMon::Leader))
            .at(5_001 + 3_000 * n, Step::Operator(Deed::Configure(5)));
    }
    story.ends_well_with(1);
}

#[test]
fn the_second_of_two_monitors_goes() {
    // Both monitors must agree to the removal. The removed one must not end before they have.
    Story::of(cluster_with(2))
        .at(5_000, remove(WhichMon::Nth(1)))
        .at(5_001, Step::Rough { host: HostId(1), weather: SLOW, for_ms: 4_000 })
        .ends_well_with(1);
}

#[test]
fn a_monitor_starts_again_while_another_one_is_being_removed() {
    // The first monitor was created before the second, and needs the second's vote to commit the removal. It
    // must not forget the second's address together with the map that had it.
    for down_ms in [1, 2, 3, 5, 8, 13] {
        Story::of(cluster_with(1))
            .at(5_000, add(1))
            .at(9_000, remove(WhichMon::Nth(1)))
            .at(9_000 + down_ms, kill(Proc::Mon(0), 400))
            .ends_well_with(1);
    }
}

#[test]
fn a_monitor_comes_back_to_others_that_it_has_never_heard_of() {
    // All monitors that it knew were replaced while it was down, and it is still a member.
    Story::of(Shape { busy_ms: 40_000, ..cluster() })
        .at(5_000, kill(Proc::Mon(0), 25_000))
        .at(6_000, add(3))
        .at(9_000, remove(WhichMon::Nth(1)))
        .at(12_000, add(4))
        .at(15_000, remove(WhichMon::Nth(1)))
        .ends_well();
}

#[test]
fn a_monitor_that_joins_is_down_and_another_is_asked_for() {
    // The first new monitor has a number and no process. The request for the second must wait.
    Story::of(cluster_with(1))
        .at(5_000, add(1))
        .at(5_001, Step::PowerOff { hosts: hosts(1..2), down_ms: 6_000 })
        .at(5_010, add(2))
        .ends_well_with(3);
}

#[test]
fn monitors_are_replaced_one_by_one_while_another_is_down() {
    Story::of(cluster())
        .at(5_000, kill(Proc::Mon(0), 9_000))
        .at(5_500, add(3))
        .at(7_000, remove(WhichMon::Nth(0)))
        .at(9_000, add(4))
        .at(10_000, remove(WhichMon::Leader))
        .at(11_000, Step::Operator(Deed::Down(osd(1))))
        .at(13_000, add(0))
        .at(15_000, remove(WhichMon::Nth(0)))
        .ends_well();
}

#[test]
fn a_leader_dies_with_what_it_has_decided() {
    let mut story = Story::of(cluster());
    for n in 0..4 {
        let ambush = Ambush::Untold { followers: n % 2 == 0, down_ms: 2_500 };
        story = story
            .at(5_000 + 4_000 * n, Step::Ambush(ambush))
            .at(5_001 + 4_000 * n, Step::Operator(Deed::Configure(2)));
    }
    story.ends_well();
}

#[test]
fn what_a_leader_proposed_arrives_when_another_has_decided() {
    let mut story = Story::of(cluster_with(5));
    for n in 0..3 {
        let ambush = Ambush::Late { restart: n == 1, down_ms: 3_000 };
        story = story
            .at(5_000 + 6_000 * n, Step::Ambush(ambush))
            .at(5_001 + 6_000 * n, Step::Operator(Deed::Configure(2)));
    }
    story.ends_well();
}

#[test]
fn a_leader_and_one_other_of_five_are_cut_off_and_hear_each_other_twice() {
    let mut story = Story::of(cluster_with(5));
    for n in 0..3 {
        let ambush = Ambush::Minority { for_ms: 3_000 };
        story = story
            .at(5_000 + 6_000 * n, Step::Ambush(ambush))
            .at(5_001 + 6_000 * n, Step::Operator(Deed::Configure(2)));
    }
    story.ends_well();
}

/// Time at which a disk becomes a hundred times slower. Three hosts have two OSDs each, clients are always
/// busy, and the disk belongs to the second OSD.
const SLOW_AT_MS: u64 = 40_000;
/// Latest time at which the monitors mark the slow disk's OSD down: half a minute of slowness, and the delay
/// of reports.
const HELD_AT_MS: u64 = SLOW_AT_MS + 40_000;

fn a_disk_a_hundred_times_slower(for_ms: u64, busy_ms: u64) -> Story {
    let host = |n: u16| Host { id: HostId(n), rack: 0, mon: true, osds: vec![osd(2 * n), osd(2 * n + 1)] };
    let shape = Shape {
        hosts: (0..3).map(host).collect(),
        osds: 6,
        pg_num: 8,
        clients: 3,
        objects: 40,
        blocks: 4,
        mgr: true,
        // An OSD is marked down when most figures of its disk are bad for a while. With a scrub every minute, many are not.
        scrubs: false,
        busy_ms,
        ..cluster()
    };
    let fault = DiskFault::Slower { times: 100, for_ms, held: false };
    Story::of(shape).at(SLOW_AT_MS, Step::Disk { osd: osd(1), fault })
}

/// The 99th percentile of the waiting times of reads or writes sent between two moments, in microseconds.
fn p99_us(figures: &Figures, is_write: bool, from_ms: u64, to_ms: u64) -> u64 {
    let (from, to) = (Instant(from_ms * 1_000), Instant(to_ms * 1_000));
    let meant =
        figures.waits.iter().filter(|wait| wait.is_write == is_write && (from..to).contains(&wait.sent));
    let mut waits: Vec<u64> = meant.map(|wait| wait.us).collect();
    assert!(waits.len() > 300, "{} operations between {from_ms} and {to_ms} ms", waits.len());
    waits.sort_unstable();
    waits[waits.len() * 99 / 100]
}

/// The times at which an OSD came up (`true`) or went down, in milliseconds.
fn moves_ms(figures: &Figures, of: cairn_types::OsdId) -> Vec<(u64, bool)> {
    let moves = figures.moves.iter().filter(|(_, osd, _)| *osd == of);
    moves.map(|(at, _, is_up)| (at.0 / 1_000, *is_up)).collect()
}

#[test]
fn a_disk_a_hundred_times_slower_than_others_is_taken_out_of_the_way() {
    let fast_at_ms = 200_000;
    a_disk_a_hundred_times_slower(fast_at_ms - SLOW_AT_MS, 260_000).ends_well_of(1..=3, |figures| {
        for is_write in [false, true] {
            let before = p99_us(figures, is_write, 10_000, SLOW_AT_MS);
            let slow = p99_us(figures, is_write, SLOW_AT_MS, SLOW_AT_MS + 30_000);
            let after = p99_us(figures, is_write, HELD_AT_MS, fast_at_ms);
            eprintln!("write: {is_write}; p99 before {before} us, not held yet {slow} us, after {after} us");
            assert!(after <= 2 * before, "write: {is_write}; p99 before {before} us, after {after} us");
            assert!(slow > 2 * before, "nobody has felt it: {before} us, {slow} us");
        }
        let moves = moves_ms(figures, osd(1));
        let &[(_, true), (down_ms, false), (up_ms, true)] = &moves[..] else { panic!("{moves:?}") };
        assert!((SLOW_AT_MS + 30_000..HELD_AT_MS).contains(&down_ms), "{moves:?}");
        assert!((fast_at_ms + 10_000..fast_at_ms + 30_000).contains(&up_ms), "{moves:?}");
    });
}

#[test]
fn an_osd_that_is_held_for_its_disk_comes_back_when_another_one_dies() {
    let dies_at_ms = 100_000;
    a_disk_a_hundred_times_slower(110_000, 150_000)
        .at(dies_at_ms, kill(Proc::Osd(osd(2)), 45_000))
        .at(dies_at_ms, kill(Proc::Osd(osd(3)), 45_000))
        .ends_well_of(1..=3, |figures| {
            let moves = moves_ms(figures, osd(1));
            let &[(_, true), (down_ms, false), (up_ms, true), ..] = &moves[..] else { panic!("{moves:?}") };
            assert!(down_ms < dies_at_ms && (dies_at_ms..dies_at_ms + 8_000).contains(&up_ms), "{moves:?}");
            let waited_ms = figures.longest_wait_us / 1_000;
            assert!(waited_ms < 15_000, "an operation waited for {waited_ms} ms");
        });
}
