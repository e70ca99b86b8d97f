//! The plan of a run: the faults, their times, and the operator's actions. It is drawn from the seed before
//! the run, as data, so that it can be shortened and printed.

mod coding;
mod growth;
mod mixed;
mod monitors;
mod partial;
mod rooms;

use crate::network::{HostId, Weather};
use crate::rng::Rng;
use crate::shape::{Profile, Shape};
use crate::timeline::Instant;
use cairn_types::OsdId;
pub use growth::{Edit, Growth};
pub use monitors::{Ambush, WhichMon};
pub use partial::{Damage, Partial};
use std::fmt;

/// A process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Proc {
    /// A monitor, by its number. A plan may name one that does not exist; an existing one takes its place.
    Mon(u16),
    Osd(OsdId),
    Client(u16),
}

impl fmt::Display for Proc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Proc::Mon(n) => write!(f, "mon.{n}"),
            Proc::Osd(osd) => write!(f, "{osd}"),
            Proc::Client(n) => write!(f, "client.{n}"),
        }
    }
}

/// A fault of an OSD's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// The next write fails.
    WriteError,
    /// The next read fails.
    ReadError,
    /// One stored bit flips.
    BitRot,
    /// Every operation takes this much longer, in microseconds.
    Slow(u64),
    /// Every operation takes many times as long, for a while.
    Slower {
        /// The factor.
        times: u64,
        /// Duration in milliseconds.
        for_ms: u64,
        /// Whether the monitors hold the OSD down at once, even if the cluster needs it.
        held: bool,
    },
    /// The disk answers nothing for a while and reports no error.
    Hang {
        /// Duration in milliseconds.
        for_ms: u64,
    },
    /// From now on the disk confirms flushes and durable writes without doing them. A power cut reveals it.
    Lie,
    /// One sector gets wrong bytes. Unlike other damage, it excuses no failure of a running OSD.
    BadSector {
        /// Whether reads of it also fail until it is written.
        is_unreadable: bool,
        /// Whether it is one of those that were ever written.
        is_written: bool,
    },
}

/// A phase of the monitors' agreement by Paxos.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// A candidate has asked for promises.
    Prepare,
    /// A candidate has received the first promise.
    Promise,
    /// A leader has sent a value.
    Accept,
    /// The first follower has stored the value durably.
    Accepted,
}

/// The hosts from which a primary is cut off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// Hosts of clients.
    Clients,
    /// Hosts of monitors.
    Monitors,
    /// Hosts of other OSDs.
    Osds,
    /// All hosts.
    Everyone,
    /// All hosts but that of the first client, which is cut off together with the primary.
    EveryoneButAClient,
}

/// A fault, or an action of the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// A process dies and is restarted.
    Kill {
        process: Proc,
        /// Time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// A process is paused, then resumed.
    Pause {
        process: Proc,
        /// Duration of the pause, in milliseconds.
        for_ms: u64,
    },
    /// Hosts lose power. Writes that their disks had not flushed are lost, torn or kept.
    PowerOff {
        hosts: Vec<HostId>,
        /// Time until power is back, in milliseconds.
        down_ms: u64,
    },
    /// The network between some hosts is cut.
    Cut {
        /// Hosts whose messages are dropped.
        from: Vec<HostId>,
        /// Hosts that these messages are for.
        to: Vec<HostId>,
        /// Whether the opposite direction is cut too.
        both_ways: bool,
        /// Duration in milliseconds.
        for_ms: u64,
    },
    /// The links from one host get bad weather.
    Rough {
        host: HostId,
        weather: Weather,
        /// Duration in milliseconds.
        for_ms: u64,
    },
    /// Nothing arrives from a host for a while, then everything at once.
    Clog {
        host: HostId,
        /// Duration in milliseconds.
        for_ms: u64,
    },
    /// The wall clock of a host jumps.
    ClockJump {
        host: HostId,
        /// The jump in milliseconds; negative is backwards.
        by_ms: i64,
    },
    /// A disk fault.
    Disk {
        /// The OSD whose disk it is.
        osd: OsdId,
        fault: DiskFault,
    },
    /// The next leading monitor that reaches a phase dies at once.
    KillLeader {
        phase: Phase,
        /// Time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// The host of the first group's primary is cut off. The primary is looked up when the fault happens.
    CutPrimary {
        /// The hosts it is cut off from.
        from: Side,
        /// Duration in milliseconds.
        for_ms: u64,
    },
    /// The first group's primary is killed. The primary is looked up when the fault happens.
    KillPrimary {
        /// Time until the restart, in milliseconds.
        down_ms: u64,
    },
    /// The leading monitor is paused, then resumed.
    PauseLeader {
        /// Duration of the pause, in milliseconds.
        for_ms: u64,
    },
    /// A fault that waits for a certain moment in the monitors' agreement.
    Ambush(Ambush),
    /// An action of the operator.
    Operator(Deed),
    /// A fault that lasts, and during which the cluster must serve.
    Partial(Partial),
}

/// An action of the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Deed {
    /// Takes an OSD out.
    Out(OsdId),
    /// Takes an OSD in.
    In(OsdId),
    /// Sets an OSD's weight, in thousandths.
    Reweight(OsdId, u32),
    /// Marks a running OSD down.
    Down(OsdId),
    /// Kills an OSD, destroys its store, and creates a new OSD with the same number.
    Replace(OsdId),
    /// Fences a client, which then restarts with a new session.
    Block(u16),
    /// Changes the pool's `min_size`.
    MinSize(u32),
    /// Changes the pool's `size`.
    Size(u32),
    /// Adds a monitor on a host, unless the host has one or there are already five.
    AddMon(HostId),
    /// Removes a monitor, unless it is the last.
    RemoveMon(WhichMon),
    /// Changes a setting this many times in a row. Each change takes a slot of the monitors' log.
    Configure(u32),
    /// Splits or moves groups.
    Grow(Growth),
    /// Creates the OSDs that are no founders.
    AddOsds,
    /// Numbers so many snapshots. Each makes an epoch, which later OSDs have to catch up with.
    NumberSnapshots(u32),
    /// Gives the pool an erasure code or none, and says whether it compresses.
    Code(Option<(u8, u8)>, bool),
    /// Raises the pool's `pg_num`.
    Split(u32),
    /// Stretches the cluster over the rooms of its shape, and starts VMs.
    Stretch,
    /// Raises the cluster to the newest level.
    FinishUpgrade,
}

/// The kind of [`Deed::FinishUpgrade`].
pub const UPGRADE: &str = "upgrade finished";

/// A step and its time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Planned {
    /// When the step happens.
    pub at: Instant,
    /// The fault or action.
    pub step: Step,
}

impl Step {
    /// The name of the step's kind, for counts.
    pub fn kind(&self) -> &'static str {
        match self {
            Step::Kill { .. } => "kill",
            Step::Pause { .. } => "pause",
            Step::PowerOff { .. } => "power off",
            Step::Cut { .. } => "cut",
            Step::Rough { .. } => "rough links",
            Step::Clog { .. } => "clog",
            Step::ClockJump { .. } => "clock jump",
            Step::Disk { fault: DiskFault::WriteError, .. } => "write error",
            Step::Disk { fault: DiskFault::ReadError, .. } => "read error",
            Step::Disk { fault: DiskFault::BitRot, .. } => "bit rot",
            Step::Disk { fault: DiskFault::Slow(_), .. } => "slow disk",
            Step::Disk { fault: DiskFault::Slower { held: false, .. }, .. } => "slower disk",
            Step::Disk { fault: DiskFault::Slower { held: true, .. }, .. } => "slower disk, OSD held",
            Step::Disk { fault: DiskFault::Hang { .. }, .. } => "hanging disk",
            Step::Disk { fault: DiskFault::Lie, .. } => "lying disk",
            Step::Disk { fault: DiskFault::BadSector { .. }, .. } => "bad sector",
            Step::KillLeader { .. } => "leader killed in a phase",
            Step::CutPrimary { .. } => "primary cut off",
            Step::KillPrimary { .. } => "primary killed",
            Step::Operator(Deed::Block(_)) => "client fenced",
            Step::Operator(Deed::Out(_) | Deed::In(_)) => "out and in",
            Step::Operator(Deed::Reweight(..)) => "reweight",
            Step::Operator(Deed::Down(_)) => "marked down",
            Step::Operator(Deed::Replace(_)) => "replaced disk",
            Step::Operator(Deed::MinSize(_) | Deed::Size(_)) => "pool size",
            Step::Operator(Deed::AddMon(_)) => "monitor added",
            Step::Operator(Deed::RemoveMon(_)) => "monitor removed",
            Step::Operator(Deed::Configure(_)) => "settings",
            Step::Operator(Deed::Grow(growth)) => growth.kind(),
            Step::Operator(Deed::Code(..)) => "erasure code",
            Step::Operator(Deed::Split(_)) => "split of shards",
            Step::Operator(Deed::Stretch) => "stretched",
            Step::Operator(Deed::FinishUpgrade) => UPGRADE,
            Step::Operator(Deed::AddOsds) => "OSDs added",
            Step::Operator(Deed::NumberSnapshots(_)) => "snapshots numbered",
            Step::Partial(fault) => fault.kind(),
            Step::PauseLeader { .. } => "leader paused",
            Step::Ambush(ambush) => ambush.kind(),
        }
    }
}

/// Draws the plan of a seed.
pub fn draw(seed: u64, profile: Profile, shape: &Shape) -> Vec<Planned> {
    let mut plan = draw_faults(seed, profile, shape);
    coding::add(seed, profile, shape, &mut plan);
    plan
}

fn draw_faults(seed: u64, profile: Profile, shape: &Shape) -> Vec<Planned> {
    let rng = &mut Rng::fork(seed, "plan");
    let per_minute = match profile {
        Profile::Partial | Profile::PartialWide => {
            return partial::draw(rng, shape, shape.osds - shape.late_osds);
        }
        Profile::Rooms => return rooms::draw(rng, shape),
        Profile::Narrow | Profile::Growth | Profile::HardDisks => rng.between(30, 90),
        Profile::Monitors => rng.between(60, 150),
        Profile::Light => rng.between(6, 20),
        Profile::Heavy => rng.between(15, 60),
        Profile::Images | Profile::Full | Profile::Ageing => rng.between(6, 20),
        Profile::Coded | Profile::Wide | Profile::Mixed => rng.between(15, 40),
    };
    let count = (per_minute * shape.busy_ms).div_ceil(60_000);
    let mut plan: Vec<Planned> = (0..count)
        .map(|_| {
            // The cluster starts in the first seconds: no faults then.
            let at = Instant(rng.between(3_000, shape.busy_ms) * 1_000);
            Planned { at, step: draw_step(rng, profile, shape) }
        })
        .collect();
    if profile == Profile::Growth {
        growth::add_splits(rng, &mut plan);
    }
    if profile == Profile::Mixed {
        mixed::add(rng, shape, &mut plan);
    }
    if profile == Profile::Narrow && seed % 20 == 3 {
        cut_local_reader(&mut plan, shape);
    }
    plan.sort_by_key(|planned| planned.at);
    keep_what_is_survivable(&mut plan, shape);
    plan
}

/// Begins a plan by cutting off the first client together with the host from which it reads. Writers rest before
/// that: reads of an unconfirmed change would wait for the primary, and fill the client's window.
fn cut_local_reader(plan: &mut Vec<Planned>, shape: &Shape) {
    plan.retain(|planned| planned.at > Instant(10_000_000));
    for writer in shape.readers..shape.clients {
        let step = Step::Pause { process: Proc::Client(writer), for_ms: 1_000 };
        plan.push(Planned { at: Instant(2_200_000), step });
    }
    let (from, to) = shape.all_hosts().partition(|host| [HostId(0), shape.client_host(0)].contains(host));
    let step = Step::Cut { from, to, both_ways: true, for_ms: 8_000 };
    plan.push(Planned { at: Instant(3_000_000), step });
}

/// Removes from a plan what no cluster survives. Losing two disks in one run may destroy all copies of an
/// object. So may losing one, if one copy is enough to acknowledge a write. Neither is a bug.
fn keep_what_is_survivable(plan: &mut Vec<Planned>, shape: &Shape) {
    let mut lost = None;
    plan.retain(|planned| match &planned.step {
        Step::Operator(Deed::Replace(osd))
        | Step::Disk {
            osd,
            fault: DiskFault::BitRot | DiskFault::WriteError | DiskFault::ReadError | DiskFault::Lie,
        } => shape.min_size >= 2 && *lost.get_or_insert(*osd) == *osd,
        _ => true,
    });
    if lost.is_some() {
        plan.retain(|planned| !matches!(planned.step, Step::Operator(Deed::MinSize(1))));
    }
}

fn draw_step(rng: &mut Rng, profile: Profile, shape: &Shape) -> Step {
    let osd = OsdId(rng.below(u64::from(shape.osds)) as i32);
    let host = HostId(rng.below(shape.hosts.len() as u64) as u16);
    let any_host = HostId(rng.below(shape.hosts.len() as u64 + u64::from(shape.clients)) as u16);
    let process = match rng.below(10) {
        0..=2 => Proc::Mon(rng.below(u64::from(shape.mons)) as u16),
        3 => Proc::Client(rng.below(u64::from(shape.clients)) as u16),
        _ => Proc::Osd(osd),
    };
    let spell_ms = [rng.between(10, 400), rng.between(400, 3_000), rng.between(3_000, 12_000)];
    let for_ms = spell_ms[rng.below(3) as usize];
    match profile {
        Profile::Narrow | Profile::HardDisks => return draw_narrow(rng, shape, osd, process, for_ms),
        Profile::Monitors => return monitors::draw_all(rng, shape, for_ms),
        Profile::Images => return draw_images(rng, shape, process, for_ms),
        Profile::Full | Profile::Ageing => return draw_full(rng, shape, osd, process, for_ms),
        Profile::Wide => return draw_wide(rng, shape, osd, process, for_ms),
        Profile::Coded => return coding::draw(rng, shape, osd, for_ms),
        Profile::Mixed => return mixed::draw(rng, shape, osd, for_ms),
        Profile::Growth if rng.permille(550) => return growth::draw(rng, shape, osd),
        Profile::Growth => return draw_narrow(rng, shape, osd, process, for_ms),
        Profile::Light | Profile::Heavy | Profile::Rooms | Profile::Partial | Profile::PartialWide => {}
    }
    match rng.below(if profile == Profile::Light { 90 } else { 124 }) {
        0..=17 => Step::Kill { process, down_ms: for_ms },
        18..=25 => Step::Pause { process, for_ms },
        26..=33 => draw_cut(rng, shape, any_host, for_ms),
        34..=39 => Step::Rough { host: any_host, weather: draw_weather(rng), for_ms },
        40..=43 => Step::PowerOff { hosts: vec![host], down_ms: for_ms },
        44..=49 => Step::Operator(if rng.permille(500) { Deed::Out(osd) } else { Deed::In(osd) }),
        50..=53 => Step::Operator(Deed::Down(osd)),
        54..=59 => Step::Clog { host: any_host, for_ms },
        60..=63 => Step::KillPrimary { down_ms: for_ms },
        64..=67 => {
            let sides = [Side::Clients, Side::Monitors, Side::Osds, Side::Everyone];
            Step::CutPrimary { from: sides[rng.below(4) as usize], for_ms }
        }
        68..=71 => {
            let phases = [Phase::Prepare, Phase::Promise, Phase::Accept, Phase::Accepted];
            Step::KillLeader { phase: phases[rng.below(4) as usize], down_ms: for_ms }
        }
        72..=73 => Step::Operator(Deed::Block(rng.below(u64::from(shape.clients)) as u16)),
        74..=75 => Step::Disk { osd, fault: DiskFault::BitRot },
        76..=79 => {
            let rack = rng.below(3) as u16;
            let hosts = shape.hosts.iter().filter(|host| host.rack == rack).map(|host| host.id).collect();
            Step::PowerOff { hosts, down_ms: for_ms }
        }
        80..=84 => {
            Step::PowerOff { hosts: shape.hosts.iter().map(|host| host.id).collect(), down_ms: for_ms }
        }
        85..=86 => Step::Disk { osd, fault: DiskFault::Slow(rng.between(1_000, 100_000)) },
        87..=88 => Step::Disk { osd, fault: draw_slower(rng, for_ms) },
        89 => Step::Disk { osd, fault: DiskFault::Hang { for_ms: 6 * for_ms } },
        90..=95 => Step::ClockJump { host, by_ms: rng.between(0, 7_200_000) as i64 - 3_600_000 },
        96..=97 => Step::Disk { osd, fault: DiskFault::WriteError },
        98..=99 => Step::Disk { osd, fault: DiskFault::ReadError },
        100..=105 => Step::Operator(Deed::Reweight(osd, rng.between(0, 1_000) as u32)),
        106..=109 => Step::Operator(Deed::Replace(osd)),
        110..=113 => Step::Operator(Deed::MinSize(rng.between(1, 2) as u32)),
        114..=115 => Step::Operator(Deed::Size(rng.between(2, 3) as u32)),
        _ => monitors::draw_some(rng, shape, for_ms),
    }
}

/// Draws a fault that affects the group's primary or the whole cluster.
fn draw_narrow(rng: &mut Rng, shape: &Shape, osd: OsdId, process: Proc, for_ms: u64) -> Step {
    match rng.below(100) {
        0..=13 => Step::KillPrimary { down_ms: for_ms },
        14..=23 => Step::CutPrimary { from: Side::EveryoneButAClient, for_ms: rng.between(2_000, 8_000) },
        24..=31 => {
            let sides = [Side::Clients, Side::Monitors, Side::Osds, Side::Everyone];
            Step::CutPrimary { from: sides[rng.below(4) as usize], for_ms }
        }
        32..=45 => Step::Kill { process, down_ms: for_ms },
        46..=51 => Step::Pause { process, for_ms },
        52..=60 => {
            Step::PowerOff { hosts: shape.hosts.iter().map(|host| host.id).collect(), down_ms: for_ms }
        }
        61..=64 => Step::PowerOff {
            hosts: vec![HostId(rng.below(shape.hosts.len() as u64) as u16)],
            down_ms: for_ms,
        },
        65..=71 => Step::Rough {
            host: HostId(rng.below(shape.hosts.len() as u64) as u16),
            weather: draw_weather(rng),
            for_ms,
        },
        72..=75 => Step::Disk { osd, fault: DiskFault::Slow(rng.between(2_000, 60_000)) },
        76..=77 => Step::Disk { osd, fault: draw_slower(rng, for_ms) },
        78..=79 => Step::Disk { osd, fault: DiskFault::Hang { for_ms: 6 * for_ms } },
        80..=84 => {
            let phases = [Phase::Prepare, Phase::Promise, Phase::Accept, Phase::Accepted];
            Step::KillLeader { phase: phases[rng.below(4) as usize], down_ms: for_ms }
        }
        85..=88 => Step::Operator(if rng.permille(500) { Deed::Out(osd) } else { Deed::In(osd) }),
        89..=90 => Step::Operator(Deed::Down(osd)),
        91..=94 => Step::Operator(Deed::Block(rng.below(u64::from(shape.clients)) as u16)),
        _ => Step::Disk { osd, fault: DiskFault::BitRot },
    }
}

/// Draws a fault for clients of images. Many last so long that other clients take them for dead.
fn draw_images(rng: &mut Rng, shape: &Shape, process: Proc, for_ms: u64) -> Step {
    let number = rng.below(u64::from(shape.clients)) as u16;
    let client = Proc::Client(number);
    let for_ms = if rng.permille(500) { rng.between(28_000, 45_000) } else { for_ms };
    let hosts = |wanted: &dyn Fn(&crate::shape::Host) -> bool| -> Vec<HostId> {
        shape.hosts.iter().filter(|host| wanted(host)).map(|host| host.id).collect()
    };
    match rng.below(100) {
        0..=19 => Step::Pause { process: client, for_ms },
        20..=31 => Step::Kill { process: client, down_ms: for_ms },
        32..=61 => {
            let to = match rng.below(3) {
                0 => hosts(&|_| true),
                1 => hosts(&|host| !host.osds.is_empty()),
                _ => hosts(&|host| host.mon),
            };
            let both_ways = rng.permille(600);
            Step::Cut { from: vec![shape.client_host(number)], to, both_ways, for_ms }
        }
        62..=69 => Step::Rough { host: shape.client_host(number), weather: draw_weather(rng), for_ms },
        70..=77 => Step::Clog { host: shape.client_host(number), for_ms },
        78..=83 => Step::KillPrimary { down_ms: for_ms },
        84..=89 => Step::Kill { process, down_ms: for_ms },
        90..=93 => Step::PowerOff { hosts: hosts(&|_| true), down_ms: for_ms.min(5_000) },
        94..=96 => Step::CutPrimary { from: Side::Osds, for_ms },
        _ => Step::Operator(Deed::Block(number)),
    }
}

/// Draws a fault that makes copies fall behind or interrupts writes.
fn draw_full(rng: &mut Rng, shape: &Shape, osd: OsdId, process: Proc, for_ms: u64) -> Step {
    let host = HostId(rng.below(shape.hosts.len() as u64) as u16);
    let for_ms = if rng.permille(300) { rng.between(6_000, 12_000) } else { for_ms };
    match rng.below(100) {
        0..=24 => Step::KillPrimary { down_ms: for_ms },
        25..=44 => Step::Kill { process, down_ms: for_ms },
        45..=54 => Step::PowerOff {
            hosts: shape.hosts.iter().map(|host| host.id).collect(),
            down_ms: for_ms.min(5_000),
        },
        55..=64 => Step::PowerOff { hosts: vec![host], down_ms: for_ms },
        65..=74 => {
            let sides = [Side::Clients, Side::Monitors, Side::Osds, Side::Everyone];
            Step::CutPrimary { from: sides[rng.below(4) as usize], for_ms }
        }
        75..=82 => Step::Pause { process, for_ms },
        83..=88 => Step::Rough { host, weather: draw_weather(rng), for_ms },
        89..=92 => Step::Disk { osd, fault: DiskFault::Slow(rng.between(2_000, 60_000)) },
        93..=96 => Step::Operator(Deed::Replace(osd)),
        _ => Step::Operator(Deed::Down(osd)),
    }
}

/// Draws a fault that moves many groups or makes copies fall far behind.
fn draw_wide(rng: &mut Rng, shape: &Shape, osd: OsdId, process: Proc, for_ms: u64) -> Step {
    let host = HostId(rng.below(shape.hosts.len() as u64) as u16);
    let long_ms = rng.between(4_000, 15_000);
    match rng.below(100) {
        0..=29 => Step::KillPrimary { down_ms: long_ms },
        30..=44 => Step::Kill { process: Proc::Osd(osd), down_ms: long_ms },
        45..=54 => Step::Kill { process, down_ms: for_ms },
        55..=64 => Step::PowerOff { hosts: vec![host], down_ms: for_ms },
        65..=67 => Step::PowerOff {
            hosts: shape.hosts.iter().map(|host| host.id).collect(),
            down_ms: for_ms.min(5_000),
        },
        68..=73 => Step::Pause { process, for_ms },
        74..=78 => Step::Rough { host, weather: draw_weather(rng), for_ms },
        79..=84 => Step::Operator(if rng.permille(500) { Deed::Out(osd) } else { Deed::In(osd) }),
        85..=89 => Step::Operator(Deed::Replace(osd)),
        90..=94 => Step::Disk { osd, fault: DiskFault::Slow(rng.between(2_000, 60_000)) },
        _ => Step::Operator(Deed::Reweight(osd, rng.between(0, 1_000) as u32)),
    }
}

fn draw_slower(rng: &mut Rng, for_ms: u64) -> DiskFault {
    DiskFault::Slower { times: rng.between(2, 100), for_ms: 3 * for_ms, held: rng.permille(750) }
}

fn draw_cut(rng: &mut Rng, shape: &Shape, host: HostId, for_ms: u64) -> Step {
    let mut hosts: Vec<HostId> = shape.all_hosts().collect();
    rng.shuffle(&mut hosts);
    let (from, to) = if rng.permille(500) {
        // One host is cut off from all others.
        (vec![host], hosts.into_iter().filter(|other| *other != host).collect())
    } else {
        // Two parts; at most one host may still see both.
        let cut = rng.between(1, hosts.len() as u64 - 1) as usize;
        let seen_by_both = rng.below(2) as usize;
        (hosts[..cut].to_vec(), hosts[(cut + seen_by_both).min(hosts.len())..].to_vec())
    };
    Step::Cut { from, to, both_ways: rng.permille(600), for_ms }
}

fn draw_weather(rng: &mut Rng) -> Weather {
    Weather {
        delay_min_us: rng.between(40, 2_000),
        delay_max_us: rng.between(2_000, 150_000),
        loss_permille: rng.below(200),
        duplication_permille: rng.below(100),
        reordering_permille: rng.below(300),
    }
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.at, self.step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_seed_has_one_plan_and_all_kinds_come_up() {
        let mut kinds = BTreeSet::new();
        for seed in 0..200 {
            let shape = Shape::draw(seed, Profile::Heavy);
            let plan = draw(seed, Profile::Heavy, &shape);
            assert_eq!(plan, draw(seed, Profile::Heavy, &shape));
            assert!(plan.is_sorted_by_key(|planned| planned.at));
            kinds.extend(plan.iter().map(|planned| planned.step.kind()));
        }
        assert_eq!(kinds.len(), 29, "{kinds:?}");
    }
}
