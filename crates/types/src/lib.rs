//! Internal to cairn's daemons and commands, except for the items that `docs/reference/libraries.md` covers.
//!
//! Ids, units and cluster maps shared by all parts of cairn, as plain data.
//!
//! Terms have their RADOS meaning. Each id has its own type, so that an OSD number cannot be passed as a pool
//! number. Nothing in this crate reads a clock, draws random numbers or does I/O.

mod addr;
mod balance;
mod build;
pub mod canary;
mod digest;
mod entity;
mod extents;
mod health;
mod ids;
mod key_recipients;
mod level;
mod load;
mod mgr_map;
mod mon_map;
mod object;
mod osd_map;
mod osd_set;
mod path;
mod pg_placement;
mod pg_state;
mod report;
mod session;
mod shared_map;
mod shell;
mod snap_ranges;
mod sorted_map;
mod space;
mod text;
mod time;
mod weight;

pub use addr::{
    EntityAddr, IpAddrs, ParseEntityAddrError, ParseIpAddrsError, ParseSocketAddrsError, SocketAddrs,
};
pub use balance::{BalancerState, Movement};
pub use build::Build;
pub use digest::{Digest, IoRates, OsdStat, PgCounts, PgProblem, PoolStat};
pub use entity::{EntityKind, EntityName, Fsid, ParseEntityNameError, ParseFsidError};
pub use extents::{intersect, subtract, union};
pub use health::{
    Health, HealthCheck, HealthCode, HealthStatus, ParseHealthCodeError, Severity, UnknownCode,
};
pub use ids::{Epoch, MonId, OsdId, ParsePgIdError, PgId, PoolId, ShardId, SnapId};
pub use key_recipients::{BasicRecipients, KeyRecipients};
pub use level::{Level, Since, UnitSince, VariantSince};
pub use load::{
    ClientKey, ClusterLoad, ImageKey, ImageLoad, Load, LoadPart, LoadReport, OP_COST_BYTES, Rate, Transfers,
};
pub use mgr_map::{MgrInfo, MgrMap};
pub use mon_map::{MonChange, MonInfo, MonMap, MonStep};
pub use object::{ObjectId, ObjectKey};
pub use osd_map::{
    AuthEntity, AuthKey, Background, BlocklistEntry, Code, Coding, CodingStat, CrushBlob, Fenced, Holder,
    Hours, KeyHash, Levels, Loss, MapFault, OsdFlag, OsdFlags, OsdInfo, OsdMap, OsdMapIncremental, OsdUuid,
    ParseFencedError, ParseKeyHashError, Pool, PoolAccess, PoolFlag, PoolFlags, PoolSnaps, Pressure, Ratio,
    Ratios, RecoveryPriority, Rights, Room, ShardLoads, ShardSet, Stretch, Subnet,
};
pub use osd_set::OsdSet;
pub use path::{PathFault, PathProbe, PathVerdict};
pub use pg_placement::PgPlacement;
pub use pg_state::{ParsePgStateError, PgState};
pub use report::{
    LATENCY_CLASSES, Latencies, Network, OsdCounters, OsdReport, PgReport, Unheard, saturating_sum,
};
pub use session::{HostName, ParseHostNameError, SessionId};
pub use shared_map::{Change, Changes, SharedMap};
pub use shell::ShellWord;
pub use snap_ranges::SnapRanges;
pub use sorted_map::{Numbered, SortedMap};
pub use space::{Shortage, SpaceStat};
pub use time::{DAY_MS, ParseTimestampError, Timestamp};
pub use weight::Weight;
