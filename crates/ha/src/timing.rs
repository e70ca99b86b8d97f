//! Durations, with their reasons.

use std::time::Duration;

/// Default of the lease: how long a machine's guests run on after the last renewal that the monitors
/// answered. A machine that is off the network for longer has its guests started elsewhere.
pub const LEASE_MS_DEFAULT: u64 = 3_000;
/// Shortest lease. Below it, a pause of a busy machine or a change of the leader would freeze guests.
pub const LEASE_MS_MIN: u64 = 3_000;
/// Longest lease. Every failover takes at least that long.
pub const LEASE_MS_MAX: u64 = 30_000;

/// A lease is renewed so many times before it ends. Five renewals or answers in a row may be lost.
pub const RENEWALS_PER_LEASE: u32 = 6;

/// How long the leader waits for a lease of this length to end on the machine that holds it.
///
/// Clocks may run 1 % fast or slow, which takes 2 %. The other 3 %, 90 ms of a lease of 3 s, are for the time
/// that a machine needs to silence and freeze its guests.
pub fn lease_end(lease_ms: u64) -> Duration {
    Duration::from_millis(lease_ms + lease_ms / 20)
}

/// Renewals for which the process of a VM may leave an order unhandled, before it counts as hanging and is
/// killed: 30 s with the default lease. Until then its disks hang as well, and the guest is off the network.
pub const UNHANDLED_MAX: u32 = 60;

/// If most machines are silent at once, it is probably the network. Their guests are started elsewhere only
/// after this time: longer than a switch needs to restart.
pub const MOST_SILENT_WAIT: Duration = Duration::from_secs(120);

/// VMs that a machine starts at once. More would only make each of them slower.
pub const STARTS_AT_ONCE: usize = 4;

/// Pause before the second restart in a row of a VM that fails. It doubles up to the maximum. The first
/// restart is immediate.
pub const PAUSE_MIN: Duration = Duration::from_secs(5);
/// Longest pause before a restart.
pub const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A VM that ran for so long has overcome its failures: they are forgotten.
pub const STABLE_AFTER: Duration = Duration::from_secs(60);

/// VMs return to a machine only when it has been up for so long. Otherwise a machine that fails again and
/// again would take them along each time.
pub const RETURN_AFTER: Duration = Duration::from_secs(60);

/// Time for a guest to shut down, unless its owner sets another. Then it is killed.
pub const SHUTDOWN_MAX: Duration = Duration::from_secs(120);

/// Longest time that an owner can give a guest to shut down, in seconds.
pub const SHUTDOWN_S_MAX: u32 = 86_400;

/// Interval at which the power button is pressed again. A guest that still boots misses it.
pub const PRESS_AGAIN: Duration = Duration::from_secs(10);

/// While guests run elsewhere, a machine that is being shut down waits for so long whether others follow.
pub const LINGER: Duration = Duration::from_secs(3);
/// The same if the cluster may not serve without it. A UPS does not reach all machines in the same second.
pub const LINGER_IF_NEEDED: Duration = Duration::from_secs(30);

/// A machine that is being shut down waits for so long after the end of its lease that the monitors have its guests
/// shut down. Without monitors nobody can do that: their disks do not answer either.
pub const SHUTDOWN_ALONE_MAX: Duration = Duration::from_secs(10);

/// Guests leave a machine that is being shut down while they run, for so long. The others are shut down then: the
/// machine waits for 150 s in all.
pub const SHUTDOWN_MOVE_MAX: Duration = Duration::from_secs(60);

/// Attempts to move a guest away from a machine that is being shut down.
pub const SHUTDOWN_MOVES_MAX: u8 = 2;

/// Interval at which the leader proposes a batch again that the state does not show.
pub const PROPOSE_AGAIN: Duration = Duration::from_secs(1);

/// VMs that leave a machine at once while they run. More would only make each of them slower.
pub const MOVES_AT_ONCE: usize = 2;

/// Longest time until the process to which a VM is moving waits for the guest. It opens the disks first.
pub const LISTEN_MAX: Duration = Duration::from_secs(60);

/// Longest time that a guest stands still for a move. Then it goes on where it was. On an idle machine it takes a
/// tenth of a second.
pub const SWITCH_MAX: Duration = Duration::from_secs(5);

/// A machine that misses OSDs for so long is cut off. An OSD that has died is marked down sooner.
pub const CUT_OFF_AFTER: Duration = Duration::from_secs(3);
