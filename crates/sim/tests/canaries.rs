//! Each deliberate bug must be found; otherwise the checkers are blind.

use sim::canary::Canary;
use sim::run::{Options, run};

/// Number of seeds within which a bug must be found.
const SEEDS_MAX: u64 = 2_000;

/// Checks that some seed finds a bug. Begins with one that has found it, since most changes leave it so.
fn hunt(name: &str, first: u64) {
    let canary: Canary = name.parse().expect("a name of `Canary::ALL`");
    for seed in (first..=SEEDS_MAX).chain(1..first) {
        let outcome = run(seed, Options { profile: canary.profile(), canary: Some(canary) });
        if let Some(failure) = outcome.failure {
            eprintln!("{name}: seed {seed}: {failure}");
            return;
        }
    }
    panic!("{name} is not found within {SEEDS_MAX} seeds");
}

macro_rules! canaries {
    ($($name:ident: $canary:literal, $seed:literal;)*) => {
        $(
            #[test]
            fn $name() {
                hunt($canary, $seed);
            }
        )*

        #[test]
        fn every_canary_is_hunted() {
            let hunted = [$($canary),*];
            let all = Canary::ALL.map(|(name, _)| name);
            assert_eq!(hunted, all);
        }
    };
}

canaries! {
    acknowledge_before_persisting: "acknowledge-before-persisting", 609;
    one_replica_not_durable: "one-replica-not-durable", 7;
    forget_up_thru: "forget-up-thru", 30;
    activate_without_up_thru: "activate-without-up-thru", 2;
    read_without_lease: "read-without-lease", 2;
    skip_divergent_rollback: "skip-divergent-rollback", 5;
    apply_resend_twice: "apply-resend-twice", 2;
    forget_missing_object: "forget-missing-object", 2;
    trim_log_too_far: "trim-log-too-far", 52;
    forget_blocklist: "forget-blocklist", 4;
    take_lock_without_blocklist: "take-lock-without-blocklist", 33;
    store_record_not_durable: "store-record-not-durable", 1;
    skip_checksum: "skip-checksum", 140;
    store_reuses_early: "store-reuses-early", 1;
    accept_old_ballot: "accept-old-ballot", 4;
    count_twice_in_a_quorum: "count-twice-in-a-quorum", 122;
    log_acknowledges_before_persisting: "log-acknowledges-before-persisting", 1;
    forget_promise: "forget-promise", 28;
    trim_paxos_log_too_far: "trim-paxos-log-too-far", 1;
    spin: "spin", 1;
    end_removed_monitor_early: "end-removed-monitor-early", 16;
    free_shared_block_early: "free-shared-block-early", 1;
    wrong_overlap: "wrong-overlap", 1;
    trim_ahead_of_map: "trim-ahead-of-map", 1;
    forget_kept_clones: "forget-kept-clones", 3;
    discards_are_free: "discards-are-free", 17;
    child_starts_empty: "child-starts-empty", 1;
    stray_does_not_split: "stray-does-not-split", 1;
    parent_keeps_objects: "parent-keeps-objects", 1;
    child_lacks_past: "child-lacks-past", 1758;
    child_lacks_leases: "child-lacks-leases", 582;
    child_lacks_missing: "child-lacks-missing", 74;
    child_lacks_requests: "child-lacks-requests", 39;
    upmap_survives_move: "upmap-survives-move", 16;
    accepts_stale_plan: "accepts-stale-plan", 13;
    accepts_stale_crush: "accepts-stale-crush", 1;
    upmap_not_inherited: "upmap-not-inherited", 1;
    no_hysteresis: "no-hysteresis", 1;
    replica_outlives_lease: "replica-outlives-lease", 203;
    replica_reads_uncommitted: "replica-reads-uncommitted", 403;
    no_path_probes: "no-path-probes", 2;
    small_pings: "small-pings", 5;
    blind_monitors: "blind-monitors", 6;
    keep_stalled_link: "keep-stalled-link", 15;
    stale_handle: "stale-handle", 1;
    overlapping_read_passes: "overlapping-read-passes", 27;
    commit_after_k_shards: "commit-after-k-shards", 9;
    drop_before_commit: "drop-before-commit", 22;
    drop_what_a_clone_names: "drop-what-a-clone-names", 9;
    punch_rewritten_block: "punch-rewritten-block", 6;
    number_without_epoch: "number-without-epoch", 17;
    dead_neighbour_not_zeroed: "dead-neighbour-not-zeroed", 9;
    fold_during_move: "fold-during-move", 11;
    diff_ignores_shards: "diff-ignores-shards", 9;
    no_sweep: "no-sweep", 415;
    skip_position: "skip-position", 5;
    commit_after_rollback: "commit-after-rollback", 13;
    discard_keeps_bit: "discard-keeps-bit", 5;
    patch_in_place: "patch-in-place", 24;
    holders_not_inherited: "holders-not-inherited", 4;
    map_outlives_lock: "map-outlives-lock", 31;
    flatten_leaves_gaps: "flatten-leaves-gaps", 180;
    preferred_room_always_wins: "preferred-room-always-wins", 12;
}
