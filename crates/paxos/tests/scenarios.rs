//! Specific failure scenarios, one per test.

use crate::harness::world::{Setup, World};
use cairn_paxos::{
    Accepted, Ballot, Canary, Change, ChangeRefused, Command, DurableState, Effects, Event, Message, MonId,
    Node, Notice, Outcome, Params, Payload, Poison, Proposal, ProposalId, Record, Refused, Request, RoleName,
    Slot, Standing, Steady, Timing,
};

const A: MonId = MonId(1);
const B: MonId = MonId(2);
const C: MonId = MonId(3);
const D: MonId = MonId(4);
const E: MonId = MonId(5);

/// Time within which a lost leader must be replaced, in milliseconds.
const FAILOVER_MS: u64 = 1_500;

fn cluster(founders: u32) -> World {
    let mut world = World::new(Setup::calm(founders));
    led(&mut world, FAILOVER_MS);
    world
}

fn sound(world: &World) {
    assert_eq!(world.failure, None);
}

/// Waits for a leader that may answer reads.
fn led(world: &mut World, within_ms: u64) -> MonId {
    assert!(
        world.run_until_true(within_ms, |world| world.leader().is_some()),
        "no leader within {within_ms} ms"
    );
    sound(world);
    world.leader().expect("a leader")
}

fn written(world: &mut World, at: MonId, within_ms: u64) -> ProposalId {
    let id = world.write(at);
    assert!(world.run_until_true(within_ms, |world| world.decided(id)), "{:?}", world.check.outcome_of(id));
    sound(world);
    id
}

fn writes(world: &mut World, at: MonId, count: usize) {
    for _ in 0..count {
        written(world, at, 500);
    }
}

fn changed(world: &mut World, at: MonId, change: Change) {
    let id = world.change(at, change);
    assert!(
        world.run_until_true(3_000, |world| world.decided(id)),
        "{change:?}: {:?}",
        world.check.outcome_of(id)
    );
    sound(world);
}

fn settles(world: &mut World) {
    assert!(world.run_until_true(5_000, World::settled), "{:?}", world.failure);
    sound(world);
}

#[test]
fn the_lowest_monitor_leads_and_followers_forward() {
    let mut world = cluster(3);
    assert_eq!(world.leader(), Some(A));
    for mon in [A, B, C] {
        written(&mut world, mon, 50);
    }
    assert_eq!(world.node(A).responsive(), [A, B, C].into());
    settles(&mut world);
}

#[test]
fn a_cluster_of_one_works() {
    let mut world = cluster(1);
    writes(&mut world, A, 10);
    world.crash(A);
    world.start(A);
    assert_eq!(led(&mut world, FAILOVER_MS), A);
    assert!(world.node(A).decided() >= Slot(10));
}

#[test]
fn the_leader_dies_with_no_command_under_way() {
    let mut world = cluster(3);
    world.crash(A);
    assert_ne!(led(&mut world, FAILOVER_MS), A);
    written(&mut world, B, 100);
    world.start(A);
    settles(&mut world);
}

#[test]
fn the_leader_dies_before_its_accept_leaves_and_the_command_is_proposed_again() {
    let mut world = cluster(3);
    world.isolate(A);
    let id = world.write(A);
    let (_, _, born, request) = world.proposals[&id].clone();
    world.crash(A);
    world.heal();
    led(&mut world, FAILOVER_MS);
    world.propose_as(B, id, born, request);
    assert!(world.run_until_true(500, |world| world.decided(id)));
    world.start(A);
    settles(&mut world);
}

#[test]
fn the_leader_dies_after_one_follower_accepted() {
    let mut world = cluster(3);
    // Only B receives the accept. Its reply is lost with the leader.
    world.cut_both(A, C);
    world.cut_one_way(B, A);
    world.write(A);
    world.run_ms(5);
    world.crash(A);
    world.heal();
    led(&mut world, FAILOVER_MS);
    // The new leader found the command in B's promise and decided it.
    assert!(world.check.last() >= Slot(1));
    world.start(A);
    settles(&mut world);
}

#[test]
fn the_leader_dies_after_deciding_and_before_telling() {
    let mut world = cluster(3);
    let id = world.write(A);
    assert!(world.run_until_true(100, |world| world.decided(id)));
    world.crash(A);
    led(&mut world, FAILOVER_MS);
    assert_eq!(world.check.last(), Slot(1));
    settles_without(&mut world, A);
}

fn settles_without(world: &mut World, gone: MonId) {
    world.run_ms(500);
    let last = world.check.last();
    for host in world.hosts.values().filter(|host| host.id != gone) {
        assert_eq!(host.node.as_ref().map(Node::decided), Some(last));
    }
    sound(world);
}

#[test]
fn the_candidate_dies_between_promise_and_first_accept() {
    let mut world = cluster(3);
    writes(&mut world, A, 3);
    world.crash(A);
    let mut candidate = None;
    for _ in 0..FAILOVER_MS * 20 {
        world.run_until(world.now_us + 50);
        candidate = [B, C].into_iter().find(|mon| world.node(*mon).role() == RoleName::Candidate);
        let promised = |mon: &MonId| Some(world.node(*mon).promised().leader) == candidate;
        if candidate.is_some() && [B, C].iter().all(promised) {
            break;
        }
    }
    let candidate = candidate.expect("a candidate with a promise");
    world.crash(candidate);
    world.start(A);
    led(&mut world, 2 * FAILOVER_MS);
    world.start(candidate);
    settles(&mut world);
}

#[test]
fn everybody_dies_at_once_and_nothing_decided_is_lost() {
    let mut world = cluster(3);
    writes(&mut world, B, 20);
    let last = world.check.last();
    for mon in [A, B, C] {
        world.crash(mon);
    }
    for mon in [A, B, C] {
        world.start(mon);
    }
    settles(&mut world);
    assert!(world.check.last() >= last);
}

#[test]
fn a_leader_that_resigns_is_followed_at_once() {
    let mut world = cluster(3);
    world.handle(A, Event::Resign);
    // There is no lease to wait for, only a rank step or two and one round trip.
    assert!(world.run_until_true(250, |world| world.leader().is_some_and(|leader| leader != A)));
    sound(&world);
}

#[test]
fn a_leader_whose_resignation_is_lost_is_not_elected_again() {
    let mut world = cluster(3);
    writes(&mut world, A, 1);
    world.isolate(A);
    world.handle(A, Event::Resign);
    world.run_ms(100);
    world.heal();
    assert_eq!(led(&mut world, FAILOVER_MS), B);
}

#[test]
fn a_follower_away_past_the_trim_gets_the_full_state() {
    let mut setup = Setup::calm(3);
    // Large enough for more than two chunks.
    setup.padding = 600 << 10;
    let mut world = World::new(setup);
    led(&mut world, FAILOVER_MS);
    writes(&mut world, A, 5);
    world.crash(C);
    writes(&mut world, A, 20);
    // Trim without waiting for C.
    world.run_ms(200);
    for mon in [A, B] {
        world.handle(mon, Event::Trim { upto: Slot(22) });
        assert_eq!(world.node(mon).trimmed(), Slot(22));
    }
    world.weather.loss_permille = 100;
    world.weather.dup_permille = 100;
    world.start(C);
    assert!(world.run_until_true(10_000, |world| world.node(C).decided() == world.check.last()));
    assert!(world.node(C).trimmed() > Slot(5), "C learnt by entries what is not held as entries");
    world.weather = Default::default();
    writes(&mut world, C, 3);
    settles(&mut world);
}

#[test]
fn a_follower_away_for_less_catches_up_by_entries() {
    let mut world = cluster(3);
    world.crash(C);
    writes(&mut world, A, 30);
    world.start(C);
    settles(&mut world);
    assert_eq!(world.node(C).trimmed(), Slot::ZERO);
}

/// Regression test for a bug seen in OmniPaxos 0.2.4: a follower that returned after a snapshot lost entries
/// 1 to 5 of 8.
#[test]
fn a_follower_that_returns_after_a_snapshot_misses_nothing() {
    let mut world = cluster(3);
    world.isolate(C);
    writes(&mut world, A, 5);
    world.run_ms(200);
    world.handle(A, Event::Trim { upto: Slot(5) });
    world.handle(B, Event::Trim { upto: Slot(5) });
    writes(&mut world, A, 3);
    world.heal();
    settles(&mut world);
    let host = &world.hosts[&C];
    assert_eq!(host.app.slot, world.check.last());
    assert_eq!(Some(&host.app), world.check.log.last().map(|(_, app)| app));
}

/// Regression test for a bug seen in OmniPaxos: followers stayed stuck after promising a higher ballot that
/// the leader never learned of.
#[test]
fn a_leader_that_meets_a_higher_promise_prepares_again() {
    let mut world = cluster(3);
    let before = world.node(A).leading().expect("A leads");
    // C promised to a ballot that never won.
    let ballot = Ballot { round: 40, leader: C };
    world.hosts.get_mut(&C).expect("C").disk.absorb(&Record::Promise(ballot));
    world.crash(C);
    world.start(C);
    written(&mut world, A, 500);
    world.run_ms(1_000);
    let after = world.node(A).leading().expect("A still leads");
    assert!(after > ballot && ballot > before);
    settles(&mut world);
}

/// OmniPaxos requires connections that deliver each message once and in order. This crate does not.
#[test]
fn disorder_and_copies_are_harmless() {
    let mut world = cluster(3);
    world.weather.dup_permille = 500;
    world.weather.slow_permille = 500;
    world.weather.slow_us = 60_000;
    writes(&mut world, B, 30);
    world.weather = Default::default();
    settles(&mut world);
}

#[test]
fn a_follower_that_only_another_follower_hears_still_writes() {
    let mut world = cluster(3);
    world.cut_both(A, C);
    // C learns of the leader through its pre-vote. Its proposals then travel through B.
    written(&mut world, C, 3_000);
    assert_eq!(
        world.leader(),
        Some(A),
        "a monitor that hears nobody but a follower must not disturb the leader"
    );
    written(&mut world, C, 1_500);
    sound(&world);
}

#[test]
fn a_leader_without_a_majority_gives_way_to_the_one_all_hear() {
    let mut world = cluster(5);
    // Every other monitor can reach only C.
    for a in [A, B, D, E] {
        for b in [A, B, D, E] {
            if a < b {
                world.cut_both(a, b);
            }
        }
    }
    assert!(world.run_until_true(4_000, |world| world.leader() == Some(C)), "leader {:?}", world.leader());
    written(&mut world, C, 200);
    sound(&world);
}

#[test]
fn a_leader_that_speaks_but_hears_nothing_gives_way() {
    let mut world = cluster(3);
    world.cut_one_way(B, A);
    world.cut_one_way(C, A);
    assert!(world.run_until_true(3_000, |world| world.leader().is_some_and(|leader| leader != A)));
    world.heal();
    settles(&mut world);
}

#[test]
fn a_cut_off_member_does_not_disturb_when_it_returns() {
    let mut world = cluster(3);
    let ballot = world.node(A).leading();
    world.isolate(C);
    world.run_ms(10_000);
    world.heal();
    world.run_ms(3_000);
    assert_eq!(world.node(A).leading(), ballot);
    settles(&mut world);
}

#[test]
fn a_paused_leader_reads_nothing_old_when_it_wakes() {
    let mut world = cluster(3);
    world.pause(A);
    led(&mut world, FAILOVER_MS);
    written(&mut world, B, 500);
    // The checker verifies every read from the moment A resumes.
    world.resume(A);
    settles(&mut world);
}

#[test]
fn without_a_majority_nothing_is_decided_and_the_caller_learns_that_it_is_uncertain() {
    let mut world = cluster(3);
    world.crash(B);
    world.crash(C);
    let id = world.write(A);
    assert!(world.run_until_true(12_000, |world| world.check.outcome_of(id) == Some(Outcome::Uncertain)));
    assert_eq!(world.check.last(), Slot::ZERO);
    world.start(B);
    led(&mut world, FAILOVER_MS);
    // Proposed again under the same id, it is in the log once, whether or not the first attempt succeeded.
    let (_, _, born, request) = world.proposals[&id].clone();
    world.propose_as(B, id, born, request);
    assert!(world.run_until_true(500, |world| world.decided(id)));
    sound(&world);
}

#[test]
fn one_grows_to_three_and_five_and_shrinks_again() {
    let mut world = cluster(1);
    writes(&mut world, A, 30);
    world.run_ms(100);
    world.handle(A, Event::Trim { upto: Slot(25) });
    for new in [B, C, D, E] {
        world.add_joining(new);
        changed(&mut world, A, Change::Add(new));
        settles(&mut world);
        assert_eq!(world.node(new).standing(), Standing::Voter);
        written(&mut world, new, 200);
    }
    // Two of five monitors may fail.
    world.crash(A);
    world.crash(B);
    led(&mut world, FAILOVER_MS);
    written(&mut world, E, 500);
    world.start(A);
    world.start(B);
    settles(&mut world);
    for gone in [B, D, E, C] {
        changed(&mut world, A, Change::Remove(gone));
        settles(&mut world);
        assert!(world.hosts[&gone].retired, "{gone} was removed and runs on");
    }
    written(&mut world, A, 100);
}

#[test]
fn the_leader_removes_itself() {
    let mut world = cluster(3);
    assert_eq!(world.leader(), Some(A));
    let id = world.change(A, Change::Remove(A));
    assert!(world.run_until_true(500, |world| world.decided(id)));
    assert!(world.run_until_true(1_000, |world| world.leader().is_some_and(|leader| leader != A)));
    settles(&mut world);
    assert!(world.hosts[&A].retired);
    written(&mut world, B, 200);
}

#[test]
fn the_leader_of_two_removes_itself_and_its_last_word_is_lost() {
    let mut world = cluster(2);
    let id = world.change(A, Change::Remove(A));
    assert!(world.run_until_true(500, |world| world.check.last() >= Slot(1)));
    let _ = id;
    // B has accepted the last slot on which A votes, but may not know that it is decided. It needs A's
    // replies.
    world.cut_one_way(A, B);
    world.run_ms(3_000);
    assert!(!world.hosts[&A].retired, "A stopped while B could not go on without it");
    world.heal();
    settles(&mut world);
    assert!(world.hosts[&A].retired);
}

#[test]
fn changes_that_cannot_be_made_are_answered() {
    let mut world = cluster(3);
    let ask = |world: &mut World, change| {
        let id = world.change(A, change);
        world.run_ms(100);
        world.check.outcome_of(id)
    };
    let refused = |outcome| match outcome {
        Some(Outcome::ChangeRefused { reason, .. }) => reason,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(ask(&mut world, Change::Add(B))), ChangeRefused::NumberUsed);
    assert_eq!(refused(ask(&mut world, Change::Remove(E))), ChangeRefused::NotAMember);
    // Two changes at once: the second is rejected because the first is still pending.
    let first = world.change(A, Change::Remove(C));
    let second = world.change(A, Change::Remove(B));
    world.run_ms(300);
    assert!(world.decided(first));
    assert_eq!(refused(world.check.outcome_of(second)), ChangeRefused::Pending);
    sound(&world);
}

// The tests below drive a single monitor directly.

fn by_hand(id: MonId, founders: u32, canary: Option<Canary>) -> Node {
    let founders = (1..=founders).map(MonId).collect();
    let state = DurableState::bootstrap(founders, Params::default()).expect("founders");
    Canary::set(canary);
    Node::restore(id, Timing::default(), state, Slot::ZERO, 1, Steady(0)).expect("a new state")
}

fn tell(node: &mut Node, now: Steady, from: MonId, message: Message) -> Effects {
    node.handle(now, Event::Message { from, message });
    flush(node, now)
}

/// Collects the effects of `node`, as if every flush were instant.
fn flush(node: &mut Node, now: Steady) -> Effects {
    let mut all = Effects::default();
    loop {
        let effects = node.take();
        node.handle(now, Event::Persisted { batch: effects.batch });
        let quiet = effects.persist.is_empty() && effects.early.is_empty() && effects.notices.is_empty();
        all.early.extend(effects.early);
        all.after.extend(effects.after);
        all.persist.extend(effects.persist);
        all.apply.extend(effects.apply);
        all.outcomes.extend(effects.outcomes);
        all.notices.extend(effects.notices);
        if quiet {
            return all;
        }
    }
}

/// Makes `node` the leader with the votes of `friends` and returns its ballot.
fn elect(node: &mut Node, friends: &[MonId], now: Steady) -> Ballot {
    node.handle(now, Event::Tick);
    flush(node, now);
    for friend in friends {
        for attempt in 1..3 {
            let reply = Message::PreVoteReply {
                attempt,
                granted: true,
                promised: Ballot::default(),
                decided: Slot::ZERO,
                leader: None,
            };
            tell(node, now, *friend, reply);
        }
    }
    let ballot = node.promised();
    for friend in friends {
        tell(node, now, *friend, Message::Promise { ballot, decided: Slot::ZERO, accepted: Vec::new() });
    }
    assert_eq!(node.leading(), Some(ballot));
    ballot
}

fn app(seq: u64) -> Proposal {
    let request = Request::App(Payload::from(&seq.to_le_bytes()[..]));
    Proposal { id: ProposalId { session: 9, seq }, born: Slot::ZERO, request }
}

fn propose(node: &mut Node, now: Steady, seq: u64) -> Effects {
    let Proposal { id, born, request } = app(seq);
    node.handle(now, Event::Propose { id, born, request });
    flush(node, now)
}

/// A leader of five proposed a value in slot 1 to one follower only. The other three elected another leader
/// and decided a different value there. The old leader then learns this from a reply to a much older request.
#[test]
fn an_old_leader_that_learns_of_a_newer_decision_does_not_pass_it_off_as_its_own() {
    let now = Steady(2_000_000);
    let misleads = |canary| {
        let mut node = by_hand(A, 5, canary);
        let ballot = elect(&mut node, &[B, C], now);
        propose(&mut node, now, 1);
        let newer = Ballot { round: ballot.round + 1, leader: C };
        let entry = Accepted { slot: Slot(1), ballot: newer, command: Command::Proposal(app(2)) };
        let effects = tell(&mut node, now, D, Message::Learn { entries: vec![entry], decided: Slot(1) });
        assert_eq!(node.decided(), Slot(1));
        // A follower that holds A's own proposal from this ballot would treat it as decided.
        effects.early.iter().any(|send| {
            matches!(send.message, Message::Accept { ballot: of, decided, .. } if of == ballot && decided == Slot(1))
        })
    };
    assert!(!misleads(None));
    assert!(misleads(Some(Canary::LeadPastNewerDecision)), "the scenario does not reach the place");
}

/// Regression test for simulation seed 132873. The last promise arrived together with the entry that removed
/// the candidate. The candidate then led a log on which it had no vote, and never stopped.
#[test]
fn a_candidate_that_learns_of_its_own_removal_does_not_lead() {
    let now = Steady(2_000_000);
    let mut node = by_hand(A, 3, None);
    node.handle(now, Event::Tick);
    flush(&mut node, now);
    let granted = Message::PreVoteReply {
        attempt: 1,
        granted: true,
        promised: Ballot::default(),
        decided: Slot::ZERO,
        leader: None,
    };
    tell(&mut node, now, B, granted);
    let ballot = node.promised();
    assert_eq!(node.role(), RoleName::Candidate);
    let older = Ballot { round: ballot.round, leader: MonId(0) };
    let removal = Proposal { request: Request::Change(Change::Remove(A)), ..app(1) };
    let mut commands = vec![Command::Proposal(removal)];
    let last = Slot(cairn_paxos::limits::ALPHA_DEFAULT);
    commands.resize(last.0 as usize, Command::Noop);
    let entries = commands
        .into_iter()
        .zip(1..)
        .map(|(command, slot)| Accepted { slot: Slot(slot), ballot: older, command })
        .collect();
    for mon in [B, C] {
        tell(&mut node, now, mon, Message::Promise { ballot, decided: last, accepted: Vec::new() });
        assert_eq!(node.leading(), None, "the promises speak for later slots only");
    }
    tell(&mut node, now, B, Message::Learn { entries, decided: last });
    assert_eq!(node.decided(), last);
    for mon in [B, C] {
        tell(&mut node, now, mon, Message::Promise { ballot, decided: last, accepted: Vec::new() });
    }
    assert_eq!(node.leading(), None);
    assert_eq!(node.standing(), Standing::Leaving);
}

#[test]
fn a_failed_disk_silences_the_monitor_and_says_so() {
    let now = Steady(2_000_000);
    let mut node = by_hand(A, 3, None);
    elect(&mut node, &[B], now);
    propose(&mut node, now, 1);
    node.handle(now, Event::StorageFailed);
    let effects = node.take();
    assert!(effects.early.is_empty() && effects.after.is_empty() && effects.persist.is_empty());
    assert_eq!(effects.outcomes, [(app(1).id, Outcome::Uncertain)]);
    assert!(effects.notices.contains(&Notice::Poisoned(Poison::Storage)));
    assert_eq!(node.next_wakeup(), None);
    let prepare = Message::Prepare { ballot: Ballot { round: 99, leader: B }, decided: Slot::ZERO };
    let effects = tell(&mut node, Steady(9_000_000), B, prepare);
    assert!(effects.early.is_empty() && effects.after.is_empty());
    let effects = propose(&mut node, now, 2);
    assert_eq!(effects.outcomes, [(app(2).id, Outcome::Refused(Refused::NotServing))]);
}

#[test]
fn one_flush_covers_many_events() {
    let now = Steady(2_000_000);
    let mut node = by_hand(A, 3, None);
    elect(&mut node, &[B], now);
    for seq in 1..=10 {
        let Proposal { id, born, request } = app(seq);
        node.handle(now, Event::Propose { id, born, request });
    }
    let effects = node.take();
    assert_eq!(effects.persist.len(), 10);
    assert!(effects.must_flush());
    let accepts: Vec<usize> = effects
        .early
        .iter()
        .filter_map(|send| match &send.message {
            Message::Accept { entries, .. } if send.to == B => Some(entries.len()),
            _ => None,
        })
        .collect();
    assert_eq!(accepts, [10], "one message per member and batch");
}

#[test]
fn back_pressure_is_said_and_not_suffered() {
    let now = Steady(2_000_000);
    let mut node = by_hand(A, 3, None);
    elect(&mut node, &[B], now);
    let limit = cairn_paxos::limits::PENDING_ENTRIES_MAX as u64;
    for seq in 1..=limit + 5 {
        let Proposal { id, born, request } = app(seq);
        node.handle(now, Event::Propose { id, born, request });
    }
    let effects = node.take();
    assert_eq!(effects.outcomes.len(), 5);
    assert!(effects.outcomes.iter().all(|(_, outcome)| *outcome == Outcome::Refused(Refused::Busy)));
    let open = effects.persist.iter().filter(|record| matches!(record, Record::Accept(_))).count() as u64;
    assert_eq!(open, cairn_paxos::limits::ALPHA_DEFAULT);
    let large = Request::App(vec![0; cairn_paxos::limits::PAYLOAD_BYTES_MAX + 1].into());
    let id = ProposalId { session: 1, seq: 1 };
    node.handle(now, Event::Propose { id, born: Slot::ZERO, request: large });
    assert_eq!(node.take().outcomes, [(id, Outcome::Refused(Refused::TooLarge))]);
}
