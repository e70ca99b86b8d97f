//! Internal to cairn's daemons and commands, except for the items that `docs/reference/libraries.md` covers.
//!
//! Requests to the monitors, their replies, and the maps that they publish.
//!
//! A [`Call`] is a [`Request`] to change the cluster state or a [`Query`] to read it. Its [`Answer`] contains
//! a [`Reply`], a [`Reading`] or a rejection. Subscribers receive a [`Publication`] for each new map, and
//! daemons send [`DaemonNews`]. [`message`] puts all of them into frames. This is plain data: `cairn-mon`
//! decides, and `cairn-mon-client` keeps the connection.

pub mod activity;
mod auth;
mod call;
pub mod ceph;
mod cluster;
mod config;
mod crush;
pub mod firewall;
pub mod guest;
pub mod hardware;
pub mod history;
pub mod iscsi;
mod keep;
pub mod keys;
pub mod limits;
pub mod load;
pub mod log;
mod maps;
pub mod message;
mod mon;
pub mod network;
pub mod network_edit;
mod node_report;
mod nodes;
pub mod notices;
mod osd;
mod pg;
mod pool;
pub mod power;
pub mod provider;
mod request;
pub mod rights;
pub mod schedules;
mod sites;
mod smart;
mod status;
mod stop;
mod tasks;
pub mod timing;
pub mod users;
mod versions;
pub mod vm_schedules;
mod vms;

pub use auth::{AuthCommand, AuthList, Hypervisor, NamespaceGrants, PoolGrant};
pub use call::{Answer, Call, CallTag, DaemonNews, Query, Reading};
pub use cluster::{ClusterCommand, LockOwner};
pub use config::{Config, ConfigCommand, ConfigSection, OPTIONS, OptionKind, OptionSpec};
pub use crush::{CrushChange, CrushEdit, RuleSpec, StretchSpec};
pub use hardware::{Hardware, HardwareError};
pub use maps::{MapBatch, Need, Publication};
pub use mon::MonCommand;
pub use node_report::{
    Content, DISK_OSDS_MAX, DISKS_MAX, Disk, FileSystem, NodeReport, NodeStatus, REPORT_INTERVAL,
    REPORT_TEXT_LEN_MAX, REPORTS_PER_ANSWER, SILENT_MAX,
};
pub use nodes::{Crash, CrashRecord, NodeCommand, NodeId, NodeInfo, NodeMap};
pub use notices::{NoticeCommand, NoticeMap};
pub use osd::{Adoption, Evidence, FailureReport, Location, OsdCommand, PathReport, Readiness, TreeNode};
pub use pg::{LossCommand, PgCommand, ShardsDone, ShardsUsed, UpmapPlan};
pub use pool::{NamedImage, PoolCommand, PoolSetting, ScaleStep};
pub use request::{LeaderCommand, Once, Reply, Request};
pub use schedules::{ScheduleCommand, ScheduleMap};
pub use sites::Sites;
pub use smart::Smart;
pub use status::{MgrStatus, MonStatus, OsdStatus, PgStatus, PoolStatus, Status, Usage};
pub use stop::{LeaseCommand, StopCheck, StopLease, StopRisk};
pub use tasks::{
    BLINK_MAX_S, Blink, LogDisk, LoggedDisk, NewDisk, Outcome, Output, Progress, SharedDisk,
    TASK_TEXT_LEN_MAX, Task, TaskCommand, TaskId, TaskMap, TaskState, VmAction, Work,
};
pub use versions::{Process, Versions};
pub use vms::{
    Dangling, ImageCheck, MovedDisk, Running, VmCommand, VmMap, VmOutline, VmPatch, WhatIf, WholeVm,
};
