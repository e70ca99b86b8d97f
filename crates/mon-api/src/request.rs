//! Requests to change the cluster state, and their replies.

use crate::activity::ActivityCommand;
use crate::ceph::CephCommand;
use crate::keys::KeyCommand;
use crate::provider::ProviderCommand;
use crate::users::UserCommand;
use crate::{
    AuthCommand, ClusterCommand, ConfigCommand, MonCommand, NodeCommand, NodeId, NoticeCommand, OsdCommand,
    PgCommand, PoolCommand, ScheduleCommand, TaskCommand, TaskId, VmCommand,
};
use cairn_types::{
    EntityAddr, Epoch, Fenced, MonChange, MonId, OsdId, PoolId, SnapId, SocketAddrs, VariantSince,
};
use cairn_wire::RequestId;
use serde::{Deserialize, Serialize};

/// A requested change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// A change to OSDs or the CRUSH map.
    Osd(OsdCommand),
    /// A change to pools.
    Pool(PoolCommand),
    /// A change to placement groups.
    Pg(PgCommand),
    /// A change to flags, ratios or the blocklist.
    Cluster(ClusterCommand),
    /// A change to settings.
    Config(ConfigCommand),
    /// A change to the set of monitors.
    Mon(MonCommand),
    /// A change to the entities that may connect.
    Auth(AuthCommand),
    /// Assigns a unique session number to a client.
    Session,
    /// A change made by the leader itself. The daemon rejects it if it arrives over the network.
    Leader(LeaderCommand),
    /// A change to the list of machines.
    Node(NodeCommand),
    /// A change to the machines' tasks.
    Task(TaskCommand),
    /// A change to VMs.
    Vm(VmCommand),
    /// A change to notices and their targets.
    Notice(NoticeCommand),
    /// A change to the schedules of snapshots.
    Schedule(ScheduleCommand),
    /// A change to users, groups and tokens.
    User(UserCommand),
    /// An entry in the log of changes that were made by the API.
    Activity(ActivityCommand),
    /// A change to the provider of identities.
    Provider(ProviderCommand),
    /// A change to the Ceph protocol.
    #[serde(with = "VariantSince::<2>")]
    Ceph(CephCommand),
    /// A change to iSCSI targets.
    #[serde(with = "VariantSince::<4>")]
    Iscsi(crate::iscsi::IscsiCommand),
}

impl Request {
    /// Checks whether repeating the request is harmless. Daemons repeat such requests until the map shows the
    /// result. All other requests need a [`Once`].
    pub fn is_repeatable(&self) -> bool {
        match self {
            Request::Osd(command) => {
                matches!(
                    command,
                    OsdCommand::Create { .. } | OsdCommand::Boot { .. } | OsdCommand::Stopping { .. }
                )
            }
            Request::Pg(command) => {
                matches!(
                    command,
                    PgCommand::Temp { .. }
                        | PgCommand::UpThru { .. }
                        | PgCommand::Shards(_)
                        | PgCommand::UseShards(_)
                )
            }
            Request::Node(NodeCommand::Keys(KeyCommand::Report(..) | KeyCommand::Stored(_))) => true,
            Request::Session | Request::Leader(_) | Request::Ceph(CephCommand::UsualPort(_)) => true,
            _ => false,
        }
    }

    /// Returns what the request does, for messages such as "osd.0 may not change pools".
    pub fn action(&self) -> &'static str {
        match self {
            Request::Osd(_) => "change OSDs",
            Request::Pool(_) => "change pools",
            Request::Pg(_) => "change where groups are",
            Request::Cluster(_) => "change flags or the blocklist",
            Request::Config(_) => "change settings",
            Request::Mon(_) => "change the monitors",
            Request::Auth(_) => "change who may connect",
            Request::Session => "open a session",
            Request::Leader(_) => "decide for the leader",
            Request::Node(_) => "change nodes",
            Request::Task(_) => "change tasks",
            Request::Vm(_) => "change VMs",
            Request::Notice(_) => "change notices",
            Request::Schedule(_) => "change schedules",
            Request::User(_) => "change users",
            Request::Activity(_) => "write the audit log",
            Request::Provider(_) => "change the identity provider",
            Request::Ceph(_) => "change the Ceph protocol",
            Request::Iscsi(_) => "change iSCSI targets",
        }
    }
}

/// Identifies a request, so that it takes effect only once even if it is sent several times and to different
/// monitors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Once {
    /// Unique identifier of the request.
    pub id: RequestId,
    /// A version of the cluster state that the sender knew when it first sent the request. Resends repeat the
    /// same value.
    pub born: u64,
}

/// Changes that the leader makes by itself because of reports and timeouts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum LeaderCommand {
    /// Marks an OSD down because of failure reports or missing beacons.
    OsdFailed {
        /// The failed OSD.
        osd: OsdId,
        /// Incarnation of the OSD: the epoch in which it was marked up.
        up_from: Epoch,
    },
    /// Marks an OSD out that has been down for too long.
    OsdAutoOut {
        /// The OSD to mark out.
        osd: OsdId,
    },
    /// Records that an OSD's disk is much slower than others in its device class, or no longer is.
    OsdSlow {
        /// The OSD with that disk.
        osd: OsdId,
        /// Whether the disk is slow now.
        is_slow: bool,
    },
    /// Marks an OSD down and keeps it down, because its disk stays slow and the other copies suffice.
    OsdQuarantine {
        /// The OSD with the slow disk.
        osd: OsdId,
        /// Incarnation of the OSD: the epoch in which it was marked up.
        up_from: Epoch,
        /// Mean duration of a store commit, in microseconds.
        own_us: u32,
        /// Median of the other OSDs in the same device class, in microseconds.
        others_us: u32,
    },
    /// Allows a quarantined OSD to boot, because it may have data that others lack.
    OsdRelease {
        /// The quarantined OSD.
        osd: OsdId,
    },
    /// Removes expired entries from the blocklist.
    ExpireBlocklist {
        /// The fenced clients, each with the state version in which its entry was last renewed.
        entries: Vec<(Fenced, u64)>,
    },
    /// Sets or clears the `full` flag of the cluster.
    OsdFull {
        /// Whether any OSD is full.
        full: bool,
    },
    /// Sets or clears the `full` flag of a pool.
    PoolFull {
        /// The pool with a quota.
        pool: PoolId,
        /// Whether the quota is used up.
        full: bool,
    },
    /// Registers a running mgr.
    MgrSeen {
        /// Name of the mgr without `mgr.`.
        name: String,
        /// Address and incarnation of the mgr.
        addr: EntityAddr,
    },
    /// Removes a mgr that stopped sending beacons.
    MgrLost {
        /// Name of the mgr without `mgr.`.
        name: String,
        /// Address of the incarnation that failed.
        addr: EntityAddr,
    },
    /// Drops old epochs of the OSD map. No placement group needs them, because all have been clean since.
    TrimOsdMaps {
        /// The first epoch to keep.
        first: Epoch,
    },
    /// Completes the addition or removal of a monitor. The members of the log have changed, and a removed
    /// monitor is no longer needed.
    MonChanged {
        /// The completed change.
        change: MonChange,
    },
    /// Corrects the address of a monitor.
    MonMoved {
        /// Number of the monitor.
        mon: MonId,
        /// Address on which it listens.
        addr: SocketAddrs,
    },
    /// Ends a task that no machine has claimed in time.
    TaskExpired {
        /// The task to end.
        task: TaskId,
    },
    /// Places VMs, and records what became of them.
    Vms(cairn_ha::Batch),
    /// Ends the lease of a job, if its last renewal is still that of this state version.
    #[serde(with = "VariantSince::<2>")]
    StopLeaseExpired(u64),
    /// Gives an OSD without a device class that of its disk.
    #[serde(with = "VariantSince::<2>")]
    OsdClass((OsdId, String)),
    /// Records when VMs and machines were up and down.
    #[serde(with = "VariantSince::<2>")]
    History(crate::history::Update),
    /// Records the disk of which an OSD has a partition.
    #[serde(with = "VariantSince::<3>")]
    OsdDisk((OsdId, Option<String>)),
    /// Takes the next step in the placement of shards at level 3, given how full the OSDs are.
    #[serde(with = "cairn_types::VariantSince::<3>")]
    PlaceShards(std::collections::BTreeMap<OsdId, cairn_types::Ratio>),
    /// The same, with the sizes that let it reserve room.
    #[serde(with = "VariantSince::<4>")]
    PlanShards(cairn_types::ShardLoads),
    /// Records the flash disk that has the log of an OSD.
    #[serde(with = "VariantSince::<4>")]
    OsdLogDisk((OsdId, Option<String>)),
    /// Chooses the owners of iSCSI targets.
    #[serde(with = "VariantSince::<4>")]
    Iscsi(crate::iscsi::Decision),
}

/// The result of an accepted request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The requested state is in effect, now or already before.
    Done,
    /// A client session was created.
    Session {
        /// Number of the session.
        client: u64,
    },
    /// An OSD was created, or existed for the same store.
    Osd {
        /// Number of the OSD.
        osd: OsdId,
    },
    /// A pool was created.
    Pool {
        /// Number of the pool.
        pool: PoolId,
        /// Number of placement groups in the pool.
        pg_num: u32,
    },
    /// A snapshot number was assigned.
    Snap {
        /// The snapshot number, unique within the pool.
        snap: SnapId,
    },
    /// A monitor was added and may now join.
    Mon {
        /// Number of the monitor.
        mon: MonId,
    },
    /// The OSD must boot again with the next map. Its previous incarnation was still up and has only now been
    /// marked down. Peers must see the two incarnations in different epochs.
    BootLater {
        /// Epoch of the OSD map to wait for.
        epoch: Epoch,
    },
    /// A node was added or updated.
    Node {
        /// Number of the node.
        node: NodeId,
    },
    /// A task was created.
    Task {
        /// Number of the task.
        task: TaskId,
    },
    /// A rule about VMs was added.
    Rule {
        /// Number of the rule.
        rule: cairn_ha::RuleId,
    },
    /// A notice was created.
    Notice {
        /// Number of the notice.
        id: u64,
    },
}
