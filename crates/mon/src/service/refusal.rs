//! Reasons for rejecting a request. Each message states what failed, on what, and what to do next.

use cairn_crush::build::EditError;
use cairn_mon_api::{Answer, ConfigSection, Query};
use cairn_types::{
    EntityName, Epoch, Fenced, Level, MapFault, OsdFlag, OsdId, OsdUuid, PgId, PoolFlag, Ratio, SnapId,
    Weight,
};
use cairn_wire::ErrorCode;
use thiserror::Error;

/// The reason a request was rejected. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Refusal {
    #[error("{osd} does not exist; `cairn osd ls` lists those that do")]
    NoOsd { osd: OsdId },
    #[error("{osd} exists already; destroy it first, or leave the number out to get a free one")]
    OsdExists { osd: OsdId },
    #[error("the store is {osd} already and cannot be {wanted} too; start it as {osd}")]
    StoreHasNumber { osd: OsdId, wanted: OsdId },
    #[error("{osd} was destroyed; make a store for it with `cairn osd create --id {}`", .osd.0)]
    OsdDestroyed { osd: OsdId },
    #[error(
        "{osd} has store {known}, but the one that starts is {found}; check which disk is which, or destroy {osd} and create it anew"
    )]
    OtherStore { osd: OsdId, known: OsdUuid, found: OsdUuid },
    #[error(
        "the store of {osd} lacks the last run of {osd}: it is an old copy, or was restored from a backup; start {osd} on \
         the store that ran last, or give its data up with `cairn osd destroy {} --yes`", .osd.0
    )]
    OtherRun { osd: OsdId },
    #[error("{osd} stays as it is while flag '{flag}' is set; clear it with `cairn osd unset {flag}`")]
    FlagSet { flag: OsdFlag, osd: OsdId },
    #[error("{osd} went down too often lately and is kept down for another {} s; check its disk, its network and its log", .for_ms.div_ceil(1000))]
    Flapping { osd: OsdId, for_ms: u64 },
    #[error(
        "{osd} is kept down because its disk is slow: {} ms for a change, others of its kind {} ms; it boots when the disk is fast again or its copies are \
         needed, and at once after `cairn osd in {}`", .own_us.div_ceil(1000), .others_us.div_ceil(1000), .osd.0
    )]
    SlowDisk { osd: OsdId, own_us: u32, others_us: u32 },
    #[error("{osd} is being changed by another request; retry")]
    Busy { osd: OsdId },
    #[error("{osd} is not up in the map; it must boot first")]
    OsdNotUp { osd: OsdId },
    #[error("cannot {what} {osd} while it is up; stop it first")]
    OsdUp { osd: OsdId, what: &'static str },
    #[error("to {what} {on} cannot be undone; confirm it")]
    Unconfirmed { what: &'static str, on: String },
    #[error("invalid weight {found}: must be 0 to 1")]
    NoShare { found: Weight },
    #[error("invalid location: give type=name for each level, each type once, such as root=default host=n1")]
    BadLocation,
    #[error("'{name}' exists and is not a {kind}; choose another name")]
    NotThatType { name: String, kind: String },
    #[error("the CRUSH map is not changed: {0}")]
    Crush(#[from] EditError),
    #[error("the CRUSH map cannot be used: {why}")]
    BadCrush { why: String },
    #[error("there is no CRUSH rule '{rule}'; there are: {known}")]
    NoRule { rule: String, known: String },
    #[error("pool '{pool}' does not exist; `cairn pool ls` lists those that do")]
    NoPool { pool: String },
    #[error("pool '{pool}' has had no snapshot {snap}; `cairn image snap ls` lists those of an image", snap = .snap.0)]
    NoSnap { pool: String, snap: SnapId },
    #[error(
        "no new snapshot: the cluster is full, and its OSDs keep {epochs} old maps until all placement groups are clean; remove snapshots or add OSDs"
    )]
    MapsFillOsds { epochs: u32 },
    #[error("pool '{pool}' exists already; choose another name")]
    PoolExists { pool: String },
    #[error("pool '{pool}' has flag '{flag}' set; clear it first with `cairn pool set {pool} {flag} false`")]
    PoolFlagSet { pool: String, flag: PoolFlag },
    #[error("invalid size {size} with min_size {min_size}: need 1 <= min_size <= size <= 10")]
    BadSizes { size: u8, min_size: u8 },
    #[error("invalid number of placement groups {found}: must be 1 to 65536")]
    BadPgNum { found: u32 },
    #[error(
        "{pg_num} placement groups would make {per_osd} on each of {osds} OSDs, more than 250; give fewer or add OSDs"
    )]
    TooManyPgs { pg_num: u32, per_osd: u64, osds: u64 },
    #[error(
        "pool '{pool}' has {have} placement groups, and their number cannot be lowered; make another pool with `cairn pool create --pg-num N` and copy the data"
    )]
    PgNumFixed { pool: String, have: u32 },
    #[error("flag '{flag}' is set and cleared by the monitors themselves")]
    FlagOfTheMonitors { flag: &'static str },
    #[error(
        "invalid name '{name}': use letters, digits, '-', '_' and '.', at most 64 for daemons and 128 for pools; must not start with '.' or '-'"
    )]
    BadName { name: String },
    #[error("there is no placement group {pg}; `cairn pg ls` lists them")]
    NoPg { pg: PgId },
    #[error("a set for {pg} names 1 to {size} different OSDs")]
    BadSet { pg: PgId, size: u8 },
    #[error("{found} does not exist yet: the newest is {have}; wait for it")]
    FutureEpoch { found: Epoch, have: Epoch },
    #[error(
        "invalid ratios nearfull {nearfull}, backfillfull {backfillfull}, full {full}: each must be at least the one before, and at most 1"
    )]
    BadRatios { nearfull: Ratio, backfillfull: Ratio, full: Ratio },
    #[error("invalid duration {found_ms} ms: a blocklist entry lasts 1 to {most_ms} ms")]
    BadDuration { found_ms: u64, most_ms: u64 },
    #[error("{who} is not in the blocklist; `cairn osd blocklist ls` shows it")]
    NotBlocked { who: Fenced },
    #[error("the monitors' leader does not know the machines for VMs yet; try again in some seconds")]
    MachinesUnknown,
    #[error("there is no option '{option}'; there are: {known}")]
    NoOption { option: String, known: String },
    #[error("invalid value '{value}' for option {option}: give {wanted}")]
    BadValue { option: &'static str, value: String, wanted: String },
    #[error("option '{option}' is not set for {section}; nothing to remove")]
    NotSet { option: String, section: ConfigSection },
    #[error("mon.{name} does not exist; `cairn mon ls` lists those that do")]
    NoMon { name: String },
    #[error("mon.{name} exists at other addresses; remove it first")]
    MonExists { name: String },
    #[error("mon.{name} is the last monitor; add another one first")]
    LastMon { name: String },
    #[error(
        "the quorum needs mon.{name}: without it, {up} monitors would run and at least {needed} have to; start the others \
         first, `cairn mon ls` lists them"
    )]
    LosesQuorum { name: String, up: usize, needed: usize },
    #[error("mon.{name} has one of these addresses; give another port or host")]
    AddrTaken { name: String },
    #[error("a monitor has 1 to {most} addresses, not {found}")]
    BadAddrs { found: usize, most: usize },
    #[error(
        "mon.{name} is joining, and monitors change one at a time; retry when `cairn mon ls` shows it as a member, or cancel it with `cairn mon rm {name}`"
    )]
    MonJoins { name: String },
    #[error(
        "mon.{name} is leaving, and monitors change one at a time; retry when `cairn mon ls` no longer shows it"
    )]
    MonLeaves { name: String },
    #[error("{name} has no entry; `cairn auth ls` lists all")]
    NoEntity { name: EntityName },
    #[error("too many {what}: at most {limit}")]
    TooMany { what: &'static str, limit: usize },
    #[error(
        "{osd} stays up in the map: only {up} of {of} OSDs are up, below mon_osd_min_up_ratio, so the network is the likelier fault; check it first"
    )]
    TooFewUp { osd: OsdId, up: u64, of: u64 },
    #[error("{osd} stays in: only {still_in} of {of} OSDs are in, below mon_osd_min_in_ratio; take it out by hand with `cairn osd out {}` if its data is to be copied", .osd.0)]
    TooFewIn { osd: OsdId, still_in: u64, of: u64 },
    #[error(
        "the request was first sent at version {born}, and results from before version {oldest} are no longer stored; check whether it was carried out, then send it again"
    )]
    TooOld { born: u64, oldest: u64 },
    #[error(
        "the request says it was first sent at version {born}, but the cluster is at {have}; is it meant for another cluster?"
    )]
    BornInFuture { born: u64, have: u64 },
    #[error("{epoch} of the OSD map is not kept; those from {first} to {last} are")]
    NoEpoch { epoch: Epoch, first: Epoch, last: Epoch },
    #[error("the request carries no id, so it could be done twice; send it with one")]
    NoId,
    #[error("only the leading monitor decides this, by itself")]
    NotYours,
    #[error("the change takes {len_bytes} bytes, more than {most_bytes}; split it")]
    TooLarge { len_bytes: usize, most_bytes: usize },
    #[error("mgr.{mgr} is not the active mgr")]
    StandbyMgr { mgr: String },
    #[error("no service of this monitor answers {query:?}; is the monitor older than the one that asks?")]
    UnknownQuery { query: Query },
    /// A reason that a service defines itself.
    #[error("{why}")]
    OfService { code: ErrorCode, why: String },
    #[error("the change would make the map invalid: {0}")]
    Map(#[from] MapFault),
    #[error("this needs level {needed}, but the cluster has level {has}: `cairn upgrade finish` raises it")]
    NeedsLevel { needed: Level, has: Level },
    #[error("there is no level {level} in this release, whose newest is {}", Level::NEWEST)]
    NoLevel { level: Level },
    #[error("level {level} is too new for {who}: install the new cairn there, and run `cairn upgrade`")]
    StillOld { level: Level, who: String },
    #[error(
        "it is unknown whether {who} can read level {level}: start what is down, or remove it from the cluster"
    )]
    BuildUnknown { level: Level, who: String },
    #[error("the program on {on} was replaced, perhaps by an older one: run `systemctl reload cairn` there")]
    ProgramReplaced { on: String },
}

impl Refusal {
    /// Returns the answer for a rejected call.
    pub fn answer(&self) -> Answer {
        Answer::Refused { code: self.code(), why: self.to_string() }
    }

    /// Returns the error code for programs. The message is for people.
    pub fn code(&self) -> ErrorCode {
        match self {
            Refusal::OfService { code, .. } => *code,
            Refusal::NoOsd { .. }
            | Refusal::NoPool { .. }
            | Refusal::NoPg { .. }
            | Refusal::NoSnap { .. }
            | Refusal::NoRule { .. }
            | Refusal::NoOption { .. }
            | Refusal::NoMon { .. }
            | Refusal::NoEntity { .. }
            | Refusal::NoEpoch { .. }
            | Refusal::NotBlocked { .. }
            | Refusal::NotSet { .. } => ErrorCode::NOENT,
            Refusal::OsdExists { .. }
            | Refusal::PoolExists { .. }
            | Refusal::MonExists { .. }
            | Refusal::AddrTaken { .. }
            | Refusal::StoreHasNumber { .. } => ErrorCode::EXIST,
            Refusal::Unconfirmed { .. }
            | Refusal::NotYours
            | Refusal::StandbyMgr { .. }
            | Refusal::FlagOfTheMonitors { .. }
            | Refusal::PoolFlagSet { .. } => ErrorCode::PERM,
            Refusal::OtherRun { .. } | Refusal::TooOld { .. } => ErrorCode::STALE,
            Refusal::OsdUp { .. } | Refusal::LastMon { .. } => ErrorCode::BUSY,
            Refusal::FlagSet { .. }
            | Refusal::Flapping { .. }
            | Refusal::SlowDisk { .. }
            | Refusal::Busy { .. }
            | Refusal::OsdNotUp { .. }
            | Refusal::FutureEpoch { .. }
            | Refusal::TooFewUp { .. }
            | Refusal::TooFewIn { .. }
            | Refusal::LosesQuorum { .. }
            | Refusal::MonJoins { .. }
            | Refusal::MonLeaves { .. }
            | Refusal::BuildUnknown { .. }
            | Refusal::MachinesUnknown => ErrorCode::AGAIN,
            Refusal::StillOld { .. } | Refusal::ProgramReplaced { .. } => ErrorCode::BUSY,
            Refusal::NeedsLevel { .. } | Refusal::NoLevel { .. } => ErrorCode::OPNOTSUPP,
            Refusal::TooMany { .. } | Refusal::TooManyPgs { .. } => ErrorCode::RANGE,
            Refusal::PgNumFixed { .. } | Refusal::UnknownQuery { .. } => ErrorCode::OPNOTSUPP,
            Refusal::TooLarge { .. } => ErrorCode::OVERFLOW,
            Refusal::MapsFillOsds { .. } => ErrorCode::NOSPC,
            Refusal::OsdDestroyed { .. }
            | Refusal::OtherStore { .. }
            | Refusal::NoShare { .. }
            | Refusal::BadLocation
            | Refusal::NotThatType { .. }
            | Refusal::Crush(_)
            | Refusal::BadCrush { .. }
            | Refusal::BadSizes { .. }
            | Refusal::BadPgNum { .. }
            | Refusal::BadName { .. }
            | Refusal::BadSet { .. }
            | Refusal::BadRatios { .. }
            | Refusal::BadDuration { .. }
            | Refusal::BadValue { .. }
            | Refusal::BadAddrs { .. }
            | Refusal::BornInFuture { .. }
            | Refusal::NoId
            | Refusal::Map(_) => ErrorCode::INVAL,
        }
    }
}
