//! Calls, queries and notifications from clients and daemons, with their answers.

use crate::activity::ActivityLog;
use crate::ceph::{Service, TicketKeys};
use crate::hardware::ImageId;
use crate::provider::ProviderMap;
use crate::users::UserMap;
use crate::{
    AuthList, Config, FailureReport, NodeId, NodeMap, NodeReport, NodeStatus, NoticeMap, Once, Reply,
    Request, ScheduleMap, Status, StopCheck, Task, TaskId, TreeNode, Versions, VmOutline, WhatIf, WholeVm,
};
use cairn_ha::NoPlace;
use cairn_types::{
    Build, Digest, EntityAddr, EntityName, Epoch, Health, HostName, MgrMap, MonMap, OsdId, OsdMap, SessionId,
    UnitSince, VariantSince,
};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The driver's identifier of a call, unique within one incarnation of a monitor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct CallTag(pub u64);

/// A request to the monitors.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "calls are few, and live briefly")]
pub enum Call {
    /// A change to the cluster state.
    Change {
        /// Identifier that makes the change take effect only once. Required unless
        /// [`Request::is_repeatable`].
        once: Option<Once>,
        /// The requested change.
        request: Request,
    },
    /// A query that changes nothing.
    Read(Query),
}

/// The result of a call.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The change is decided.
    Done {
        /// The change's result.
        reply: Reply,
        /// First version of the cluster state that contains the change.
        version: u64,
    },
    /// The request was rejected. Nothing changed.
    Refused {
        /// Reason for programs.
        code: ErrorCode,
        /// Reason for people, with the next step.
        why: String,
    },
    /// The result of a query.
    Read(Box<Reading>),
    /// No leader handled the call in time. A change may still take effect. Retry at any monitor with the same
    /// [`Once`].
    TimedOut,
    /// Too many calls are waiting. Retry shortly or try another monitor.
    Busy,
}

impl Answer {
    /// The answer to a call that a monitor with this build cannot read.
    pub fn too_new_for(mon: &impl std::fmt::Display, build: &Build) -> Answer {
        let why = format!(
            "{mon} runs cairn {}, which does not have this request: install the new cairn on all machines, and run \
             `cairn upgrade`",
            build.version
        );
        Answer::Refused { code: ErrorCode::OPNOTSUPP, why }
    }
}

/// A read query.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Version of the cluster state.
    Version,
    /// Cluster status in brief.
    Status,
    /// Results of the health checks.
    Health,
    /// The tree of CRUSH buckets and OSDs.
    OsdTree,
    /// The OSD map of an epoch that is still stored, or the newest one if none is given.
    OsdMap(Option<Epoch>),
    /// The monitor map.
    MonMap,
    MgrMap,
    /// All settings with their sections.
    Config,
    /// The entities that may connect, with their rights.
    Auth,
    /// The mgr statistics, unless they are outdated.
    Digest,
    /// The machines of the cluster.
    Nodes,
    /// One task, or all.
    Tasks(Option<TaskId>),
    /// Whether each machine may be stopped now, by name.
    NodeStopChecks,
    /// Whether these OSDs may be stopped now, all at once.
    OsdStopCheck(Vec<OsdId>),
    /// What the machines with numbers above this one have reported. There are at most
    /// [`REPORTS_PER_ANSWER`](crate::REPORTS_PER_ANSWER) in an answer.
    NodeStatus(NodeId),
    /// A copy of what only the monitors have, for `cairn mon rebuild`.
    Backup,
    /// All VMs and rules, without the VMs' hardware.
    Vms,
    /// One VM with its hardware.
    Vm(cairn_ha::VmName),
    /// Where the VMs of a machine or a room would go if it were lost now.
    VmWhatIf(HostName),
    /// The targets of notices without their secrets, and what they have been told.
    Notices,
    /// The same with the secrets, for a mgr. It gives its name without `mgr.`. A standby gets only the targets.
    NoticesToSend(String),
    /// The machine to which a running VM can move, or whether it can move to this one.
    VmDestination(cairn_ha::VmName, Option<HostName>),
    /// All schedules with their results, and the other clusters without their secrets.
    Schedules,
    /// The same with the secrets, for those who carry the schedules out.
    SchedulesToRun,
    /// All users, groups and tokens, without secrets.
    Users,
    /// The same with the hashes, for those who check them. Nothing if this is still the newest version.
    UsersToCheck(u64),
    /// The newest changes that were made by the API.
    Activity,
    /// The provider of identities, without its secret.
    Provider,
    /// The same with the secret, for those who ask it.
    ProviderToAsk,
    /// The builds of all processes.
    #[serde(with = "UnitSince::<2>")]
    Versions,
    /// All images that VMs name. A hypervisor gets those in its own pools.
    #[serde(with = "UnitSince::<2>")]
    VmImages,
    /// The keys that open the tickets of Ceph's clients now, for a daemon of this kind.
    #[serde(with = "VariantSince::<2>")]
    CephTicketKeys(Service),
    /// The clients that have a cephx key.
    #[serde(with = "UnitSince::<2>")]
    CephClients,
    /// The size and kind of each VM.
    #[serde(with = "UnitSince::<2>")]
    VmOutlines,
    /// The availability and the events of one VM or machine, or of all with only the newest events.
    #[serde(with = "VariantSince::<2>")]
    History(Option<crate::history::Subject>),
    /// The rights of clients on namespaces.
    #[serde(with = "UnitSince::<3>")]
    NamespaceGrants,
    /// The policy for disk keys, and the record of this OSD.
    #[serde(with = "VariantSince::<3>")]
    KeyPolicy(OsdId),
    /// The firewall rules of all tags.
    #[serde(with = "UnitSince::<4>")]
    TagRules,
    /// The snapshot ids whose release waits until no image uses them.
    #[serde(with = "UnitSince::<4>")]
    DeferredSnaps,
    /// The secret keys of basic protection.
    #[serde(with = "UnitSince::<4>")]
    ClusterKeys,
    /// Entries of the cluster log.
    #[serde(with = "VariantSince::<4>")]
    Log(crate::log::LogQuery),
    /// Like [`Query::NodeStopChecks`], for each room of a stretched cluster.
    #[serde(with = "UnitSince::<4>")]
    RoomStopChecks,
    /// The iSCSI targets without secrets, and what their gateways say.
    #[serde(with = "UnitSince::<4>")]
    Iscsi,
    /// The targets with the secrets. Nothing if this is still the newest version.
    #[serde(with = "VariantSince::<4>")]
    IscsiToServe(u64),
}

/// The result of a query.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Reading {
    Version(u64),
    Status(Status),
    Health(Health),
    OsdTree(Vec<TreeNode>),
    OsdMap(OsdMap),
    MonMap(MonMap),
    MgrMap(MgrMap),
    Config(Config),
    Auth(AuthList),
    Digest(Option<Digest>),
    Nodes(NodeMap),
    Tasks(Vec<(TaskId, Task)>),
    NodeStopChecks(BTreeMap<String, StopCheck>),
    OsdStopCheck(StopCheck),
    NodeStatus(Vec<NodeStatus>),
    /// A state of the monitors in its encoding on disk, without what OSDs have.
    Backup(Vec<u8>),
    Vms(cairn_ha::State),
    Vm(Box<WholeVm>),
    VmWhatIf(WhatIf),
    Notices(NoticeMap),
    VmDestination(Result<HostName, NoPlace>),
    Schedules(ScheduleMap),
    Users(Option<UserMap>),
    Activity(ActivityLog),
    Provider(ProviderMap),
    #[serde(with = "VariantSince::<2>")]
    Versions(Versions),
    #[serde(with = "VariantSince::<2>")]
    VmImages(Vec<(cairn_ha::VmName, ImageId)>),
    #[serde(with = "VariantSince::<2>")]
    CephTicketKeys(TicketKeys),
    #[serde(with = "VariantSince::<2>")]
    CephClients(Vec<EntityName>),
    #[serde(with = "VariantSince::<2>")]
    VmOutlines(Vec<VmOutline>),
    #[serde(with = "VariantSince::<2>")]
    History(Vec<crate::history::Record>),
    #[serde(with = "VariantSince::<3>")]
    NamespaceGrants(crate::NamespaceGrants),
    #[serde(with = "VariantSince::<3>")]
    KeyPolicy((crate::keys::KeyPolicy, Option<crate::keys::OsdKey>)),
    #[serde(with = "VariantSince::<4>")]
    TagRules(crate::firewall::TagRules),
    #[serde(with = "VariantSince::<4>")]
    DeferredSnaps(Vec<(cairn_types::PoolId, cairn_types::SnapId)>),
    #[serde(with = "VariantSince::<4>")]
    ClusterKeys(Vec<crate::keys::ClusterKey>),
    /// With their numbers, the oldest first.
    #[serde(with = "VariantSince::<4>")]
    Log(Vec<(u64, crate::log::Entry)>),
    #[serde(with = "VariantSince::<4>")]
    Iscsi(crate::iscsi::IscsiStatus),
    #[serde(with = "VariantSince::<4>")]
    IscsiToServe(Option<crate::iscsi::IscsiMap>),
}

/// Notifications from daemons. They get no answer. The driver has verified the sender.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum DaemonNews {
    /// An OSD reports that another one failed.
    Failure(FailureReport),
    /// An OSD is running.
    OsdBeacon {
        /// The OSD that sent the beacon.
        osd: OsdId,
        /// Epoch in which this incarnation of the OSD was marked up.
        up_from: Epoch,
    },
    /// A mgr is running.
    MgrBeacon {
        /// Name of the mgr without `mgr.`.
        name: String,
        /// Address and incarnation of the mgr.
        addr: EntityAddr,
    },
    /// Statistics from the active mgr.
    Digest {
        /// Name of the mgr without `mgr.`.
        mgr: String,
        /// The collected statistics.
        digest: Box<Digest>,
    },
    /// A machine reports its load and its disks.
    Node {
        /// Name of the machine.
        name: HostName,
        /// Its state.
        report: Box<NodeReport>,
    },
    /// A machine renews the lease for its VMs. The answer is a [`Publication::Lease`](crate::Publication).
    Renewal {
        /// Name of the machine.
        node: HostName,
        /// Its request and report.
        renewal: Box<cairn_ha::Renewal>,
    },
    /// The client with this session is running.
    #[serde(with = "VariantSince::<2>")]
    SessionBeacon(SessionId),
    /// An OSD reports a fault of the network, or its end.
    #[serde(with = "VariantSince::<3>")]
    Path(crate::PathReport),
    /// The iSCSI gateway with this name is running.
    #[serde(with = "VariantSince::<4>")]
    Iscsi((HostName, Box<crate::iscsi::Beacon>)),
}
