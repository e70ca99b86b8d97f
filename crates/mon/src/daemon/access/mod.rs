//! Access control: which peer may send which message. A peer is identified by the name and the key in its
//! certificate, and the OSD map has its rights. This module checks only the sender; the core checks the request
//! itself. It is a pure function of its inputs. `docs/guide/rights.md` has the table for operators.
//!
//! | peer | may |
//! |---|---|
//! | any client that the OSD map lists, and any daemon that it has not revoked | read maps, status and health; subscribe; open a session |
//! | monitoring, and daemons | read everything but users and secrets |
//! | hypervisor | number snapshots and name images of pools that it may write; fence clients that are silent or can reach nothing beyond its own pools; write the activity log as itself |
//! | operator, machine | make all changes |
//! | `client.NODE`, a machine | report the state of machine NODE; claim and end its tasks; renew its lease for VMs, register their sessions, and move them |
//! | `osd.N` | boot, stop, create, report and request changes for placement groups as OSD N; read the keys of cephx tickets |
//! | `mgr.*` | send beacons and statistics as itself; send plans of upmaps; raise `pg_num` and `pgp_num`; while it is the active one, send notices |
//! | `mon.*` that is in a monitor map known here | send the messages of monitors |
//! | any other `mon.*` | send a monitor map |

use crate::service::Refusal;
use crate::service::osd::OsdState;
use crate::service::sessions::UNLOCK_ADVICE;
use cairn_ceph::namespaces::{access, grants_of, is_tenant, shares_objects, widest_access};
use cairn_mon_api::activity::ActivityCommand;
use cairn_mon_api::ceph::{CephCommand, Service};
use cairn_mon_api::keys::KeyCommand;
use cairn_mon_api::{
    Answer, Call, ClusterCommand, DaemonNews, LeaseCommand, LockOwner, NamedImage, NodeInfo, NoticeCommand,
    OsdCommand, PgCommand, PoolCommand, PoolGrant, Query, Reading, Reply, Request, TaskCommand, VmCommand,
    timing::LOCK_FENCE_MS,
};
use cairn_types::{
    EntityKind, EntityName, Fenced, HostName, KeyHash, OsdId, OsdMap, PoolAccess, PoolId, Rights, SessionId,
};
use std::collections::BTreeMap;

/// The reason a message was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Denied {
    /// Only the leader itself may create this request.
    #[error(transparent)]
    OfTheLeader(Refusal),
    /// The sender acts for another entity.
    #[error("{who} may not speak for {whom}")]
    InOthersName {
        /// The sender, by its certificate.
        who: EntityName,
        /// The entity it acts for.
        whom: String,
    },
    /// The request uses a session of another entity or no session.
    #[error("{who} does not own session {session}; open one with these monitors")]
    OthersSession {
        /// The sender, by its certificate.
        who: EntityName,
        /// Session in the request's id.
        session: SessionId,
    },
    /// The sender's rights do not include the request.
    #[error("{who} may not {what}: ask an operator; `cairn auth ls` lists the permissions")]
    NoRight {
        /// The sender, by its certificate.
        who: EntityName,
        /// The rejected action.
        what: String,
    },
    /// The owner of a lock has more rights than the sender.
    #[error("{who} may not fence session {session}: {UNLOCK_ADVICE}")]
    NoFence {
        /// The sender, by its certificate.
        who: EntityName,
        /// The owner of the lock.
        session: SessionId,
    },
    /// Only monitors may send this message.
    #[error("{who} is no monitor and may not send messages of monitors")]
    NoMonitor {
        /// The sender, by its certificate.
        who: EntityName,
    },
    /// The sender's key was revoked or replaced.
    #[error("the certificate of {who} is revoked: an operator makes another one with `cairn auth rotate`")]
    Revoked {
        /// The sender, by its certificate.
        who: EntityName,
    },
    /// Nobody has given the client any rights.
    #[error("{who} has no rights in this cluster: an operator gives it some with `cairn auth create`")]
    Unknown {
        /// The sender, by its certificate.
        who: EntityName,
    },
}

/// What a request requires of its sender.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Required<'a> {
    /// Nothing beyond being accepted.
    Nothing,
    Osd(OsdId),
    /// It is a daemon of this kind.
    Kind(EntityKind),
    /// It may read the state of the cluster that hypervisors do not need.
    Reading,
    /// It may write this pool.
    Pool(&'a str),
    /// It may write the pool with this number.
    PoolWithId(PoolId),
    /// It may write a namespace of this pool.
    Namespace(PoolId),
    /// It may write this namespace of this pool.
    NamespaceNamed(PoolId, &'a str),
    /// It may fence this session once that is silent.
    FenceSilent(SessionId),
    /// It may write some pool.
    Writer,
    /// It may write some pool, and has this name. Operators also act for the users of the API.
    WriterNamed(&'a str),
    /// It may fence this session for as long as the owner of a lock.
    Fence(SessionId),
    Mgr(&'a str),
    Machine(&'a HostName),
    /// It is this machine, and the session is its own.
    SessionOf(&'a HostName, SessionId),
    /// It may change the cluster, and is this entity.
    OperatorNamed(&'a EntityName),
    /// It may change the cluster.
    Operator,
    /// It is the leader itself.
    Leader,
}

/// The table of requests. What is not listed takes an operator.
fn required<'a>(who: &EntityName, request: &'a Request) -> Required<'a> {
    match request {
        Request::Session => Required::Nothing,
        Request::Leader(_) => Required::Leader,
        Request::Osd(OsdCommand::Boot { osd, .. } | OsdCommand::Stopping { osd, .. })
        | Request::Pg(
            PgCommand::Temp { from: osd, .. }
            | PgCommand::UpThru { osd, .. }
            | PgCommand::Shards(cairn_mon_api::ShardsDone { from: osd, .. })
            | PgCommand::UseShards(cairn_mon_api::ShardsUsed { from: osd, .. }),
        ) => Required::Osd(*osd),
        Request::Osd(OsdCommand::Create { id: Some(osd), .. }) if who.kind() == EntityKind::Osd => {
            Required::Osd(*osd)
        }
        Request::Pg(PgCommand::Upmaps(_)) | Request::Pool(PoolCommand::Scale(_))
            if who.kind() == EntityKind::Mgr =>
        {
            Required::Nothing
        }
        Request::Pool(PoolCommand::NextSnap { name } | PoolCommand::RemoveSnap { name, .. }) => {
            Required::Pool(name)
        }
        Request::Cluster(ClusterCommand::Block { who: Fenced::Session(session), for_ms, .. })
            if *for_ms <= LOCK_FENCE_MS =>
        {
            Required::Fence(*session)
        }
        Request::Pool(PoolCommand::NextSnapIn(pool) | PoolCommand::RemoveSnapIn((pool, _))) => {
            Required::Namespace(*pool)
        }
        Request::Pool(
            PoolCommand::NextSnapOf((pool, namespace)) | PoolCommand::RemoveSnapOf((pool, namespace, _)),
        ) => Required::NamespaceNamed(*pool, namespace),
        Request::Pool(PoolCommand::NameImage(NamedImage { pool, .. })) => Required::PoolWithId(*pool),
        Request::Cluster(ClusterCommand::BlockSilent(owner)) => Required::FenceSilent(owner.session),
        Request::Ceph(CephCommand::RefreshPoolSettings) => Required::Writer,
        Request::Activity(ActivityCommand::Record { who, .. }) => Required::WriterNamed(who),
        Request::Activity(ActivityCommand::Report(report)) => Required::WriterNamed(&report.who),
        Request::Task(
            TaskCommand::Create { asked_by, .. } | TaskCommand::Lease(LeaseCommand::Take { asked_by, .. }),
        ) => Required::OperatorNamed(asked_by),
        Request::Task(
            TaskCommand::Claim { node, .. }
            | TaskCommand::Progress { node, .. }
            | TaskCommand::End { node, .. },
        ) => Required::Machine(node),
        Request::Notice(
            NoticeCommand::Record { mgr, .. }
            | NoticeCommand::Sent { mgr, .. }
            | NoticeCommand::Failed { mgr, .. },
        ) => Required::Mgr(mgr),
        Request::Notice(NoticeCommand::Test { asked_by, .. }) => Required::OperatorNamed(asked_by),
        Request::Vm(VmCommand::Ha(
            cairn_ha::Command::Register { node, session, .. }
            | cairn_ha::Command::Listen { node, session, .. },
        )) => Required::SessionOf(node, *session),
        Request::Node(cairn_mon_api::NodeCommand::Crashed(crash)) => Required::Machine(&crash.node),
        Request::Node(cairn_mon_api::NodeCommand::Keys(command)) => match command {
            KeyCommand::Hold(node, _) | KeyCommand::Release(node) | KeyCommand::Stored((node, _)) => {
                Required::Machine(node)
            }
            KeyCommand::Report(osd, _) if who.kind() == EntityKind::Osd => Required::Osd(*osd),
            _ => Required::Operator,
        },
        Request::Vm(VmCommand::Ha(cairn_ha::Command::Return { node, .. })) => Required::Machine(node),
        _ => Required::Operator,
    }
}

/// The table of queries. What is not listed takes the right to read everything.
fn required_to_read(query: &Query) -> Required<'_> {
    match query {
        Query::Version
        | Query::Status
        | Query::Health
        | Query::OsdTree
        | Query::OsdMap(_)
        | Query::MonMap
        | Query::MgrMap
        | Query::Nodes
        | Query::KeyPolicy(_)
        | Query::VmImages => Required::Nothing,
        Query::CephTicketKeys(Service::Osd) => Required::Kind(EntityKind::Osd),
        Query::CephTicketKeys(Service::Mgr) => Required::Kind(EntityKind::Mgr),
        Query::Users => Required::Operator,
        Query::NoticesToSend(mgr) => Required::Mgr(mgr),
        // They have secrets.
        Query::Backup
        | Query::ClusterKeys
        | Query::IscsiToServe(_)
        | Query::SchedulesToRun
        | Query::UsersToCheck(_)
        | Query::ProviderToAsk => Required::Operator,
        _ => Required::Reading,
    }
}

/// Returns the rights of a peer, or the reason for rejecting it.
pub(super) fn admit<'a>(map: &'a OsdMap, who: &EntityName, key: &KeyHash) -> Result<&'a Rights, Denied> {
    map.rights(who, key).ok_or_else(|| {
        if map.is_revoked(who, key) {
            Denied::Revoked { who: who.clone() }
        } else {
            Denied::Unknown { who: who.clone() }
        }
    })
}

/// Checks whether `who`, which has these rights, may make this call.
pub(super) fn call(map: &OsdMap, who: &EntityName, rights: &Rights, call: &Call) -> Result<(), Denied> {
    let (required, what) = match call {
        Call::Read(query) => (required_to_read(query), "read this"),
        Call::Change { once, request } => {
            // Answers are stored by session, so no entity may use the session of another.
            if let Some(session) = once.as_ref().map(|once| SessionId(once.id.client))
                && !session.belongs_to(who)
            {
                return Err(Denied::OthersSession { who: who.clone(), session });
            }
            (required(who, request), request.action())
        }
    };
    let no_right = |what: String| Err(Denied::NoRight { who: who.clone(), what });
    match required {
        Required::Nothing => Ok(()),
        Required::Leader => Err(Denied::OfTheLeader(Refusal::NotYours)),
        Required::Osd(osd) => as_osd(who, osd),
        Required::Kind(kind) if who.kind() == kind => Ok(()),
        Required::Kind(_) => no_right(what.to_owned()),
        Required::Mgr(mgr) => as_mgr(who, mgr),
        Required::Machine(node) => as_machine(who, rights, node),
        Required::SessionOf(node, session) => {
            as_machine(who, rights, node)?;
            let is_own = session.belongs_to(who);
            is_own.then_some(()).ok_or_else(|| Denied::OthersSession { who: who.clone(), session })
        }
        Required::OperatorNamed(name) if rights.is_operator() && name != who => {
            Err(Denied::InOthersName { who: who.clone(), whom: name.to_string() })
        }
        _ if rights.is_operator() => Ok(()),
        Required::Reading if !matches!(rights, Rights::Hypervisor { .. }) => Ok(()),
        Required::Pool(name) => match map.pool_by_name(name) {
            Some((pool, _)) if rights.on_pool(pool) == Some(PoolAccess::Write) => Ok(()),
            _ => no_right(format!("write pool '{}'", name.escape_debug())),
        },
        Required::PoolWithId(pool) if rights.on_pool(pool) == Some(PoolAccess::Write) => Ok(()),
        Required::Namespace(pool) if widest_access(rights, pool) == Some(PoolAccess::Write) => Ok(()),
        Required::NamespaceNamed(pool, name) if access(rights, pool, name) == Some(PoolAccess::Write) => {
            Ok(())
        }
        Required::PoolWithId(pool) | Required::Namespace(pool) | Required::NamespaceNamed(pool, _) => {
            match map.pools.get(&pool) {
                Some(pool) => no_right(format!("write pool '{}'", pool.name)),
                None => no_right(format!("write pool {pool}")),
            }
        }
        Required::Writer | Required::WriterNamed(_) | Required::FenceSilent(_)
            if !is_writing_hypervisor(rights) =>
        {
            no_right(what.to_owned())
        }
        Required::WriterNamed(name) if name != who.to_string() => {
            Err(Denied::InOthersName { who: who.clone(), whom: name.escape_debug().take(64).collect() })
        }
        Required::Fence(session) | Required::FenceSilent(session) if is_stranger(map, rights, session) => {
            no_right(format!("fence session {session}, which writes none of its namespaces"))
        }
        Required::Writer | Required::WriterNamed(_) | Required::FenceSilent(_) => Ok(()),
        Required::Fence(session) => {
            if may_fence(map, rights, session) {
                Ok(())
            } else {
                Err(Denied::NoFence { who: who.clone(), session })
            }
        }
        Required::Reading | Required::Operator | Required::OperatorNamed(_) => no_right(what.to_owned()),
    }
}

fn is_writing_hypervisor(rights: &Rights) -> bool {
    matches!(rights, Rights::Hypervisor { pools } if pools.values().any(|access| *access == PoolAccess::Write))
}

/// Turns a fence that a hypervisor may not ask for into one that holds only for a silent session. So older gateways
/// get their disks, too.
pub(super) fn narrow(map: &OsdMap, rights: &Rights, call: &mut Call) {
    if let Call::Change { request: Request::Cluster(command), .. } = call
        && let ClusterCommand::Block { who: Fenced::Session(session), addr, for_ms: LOCK_FENCE_MS } = *command
        && is_writing_hypervisor(rights)
        && !may_fence(map, rights, session)
    {
        *command = ClusterCommand::BlockSilent(LockOwner { session, addr });
    }
}

/// Adds the namespace to a request about snapshot ids, if the sender may write only one in that pool. Ceph's protocol
/// has no field for it.
pub(super) fn name_namespace(state: &OsdState, who: &EntityName, rights: &Rights, call: &mut Call) {
    let Call::Change { request: Request::Pool(command), .. } = call else { return };
    let (PoolCommand::NextSnapIn(pool) | PoolCommand::RemoveSnapIn((pool, _))) = *command else { return };
    if state.maps.current().levels.cluster < PoolCommand::SNAP_OWNERS_LEVEL {
        return;
    }
    let mut grants = grants_of(rights, state.namespace_grants.get(who));
    grants.retain(|grant| grant.pool == pool && grant.access == PoolAccess::Write);
    let [PoolGrant { namespace: Some(namespace), .. }] = grants.as_slice() else { return };
    *command = match *command {
        PoolCommand::RemoveSnapIn((_, snap)) => PoolCommand::RemoveSnapOf((pool, namespace.clone(), snap)),
        _ => PoolCommand::NextSnapOf((pool, namespace.clone())),
    };
}

/// Leaves out of a reading what its receiver may not see.
pub(super) fn restrict(rights: &Rights, reading: &mut Reading) {
    if let Reading::Vm(whole) = reading
        && !rights.is_operator()
    {
        whole.hardware.cloud_init.hide_password();
        if let Some(running) = &mut whole.running {
            running.hardware.cloud_init.hide_password();
        }
    }
    match reading {
        Reading::VmImages(images) if matches!(rights, Rights::Hypervisor { .. }) => {
            images.retain(|(_, image)| rights.on_pool(image.pool).is_some());
        }
        // It needs to know only where its certificate is renewed.
        Reading::Nodes(map) if matches!(rights, Rights::Hypervisor { .. }) => {
            let signers = map.nodes.iter().filter(|(_, node)| node.authority.is_some());
            let bare = |node: &NodeInfo| NodeInfo {
                cluster: Vec::new(),
                version: String::new(),
                labels: BTreeMap::new(),
                maintenance_since: None,
                ..node.clone()
            };
            map.nodes = signers.map(|(name, node)| (name.clone(), bare(node))).collect();
        }
        Reading::Activity(log) if !rights.is_operator() => {
            let is_shown =
                |command: &str| !matches!(command.split(' ').nth(1), Some("user" | "group" | "token"));
            log.entries.retain(|_, entry| is_shown(&entry.command));
            log.running.retain(|_, (_, report)| is_shown(&report.command));
        }
        _ => {}
    }
}

/// A hypervisor has to fence the dead owner of a lock before it breaks the lock. It may do so if the owner can write
/// nothing that it could not write itself.
fn may_fence(map: &OsdMap, rights: &Rights, session: SessionId) -> bool {
    let Rights::Hypervisor { pools } = rights else { return false };
    let writable = |pools: &BTreeMap<PoolId, PoolAccess>| -> Vec<PoolId> {
        pools.iter().filter(|(_, access)| **access == PoolAccess::Write).map(|(pool, _)| *pool).collect()
    };
    let own = writable(pools);
    // A session number has only a checksum of its owner's name, so there may be several.
    let mut owners = map.auth.iter().filter(|(name, _)| session.belongs_to(name)).peekable();
    owners.peek().is_some()
        && owners.all(|(_, owner)| match &owner.rights {
            Rights::Hypervisor { pools } => writable(pools).iter().all(|pool| own.contains(pool)),
            _ => false,
        })
}

/// Whether a client with rights on namespaces has no business with a session, even a dead one.
fn is_stranger(map: &OsdMap, rights: &Rights, session: SessionId) -> bool {
    let mut owners =
        map.auth.iter().filter(|(name, entity)| session.belongs_to(name) && !entity.is_revoked()).peekable();
    is_tenant(rights)
        && owners.peek().is_some()
        && !owners.any(|(_, owner)| shares_objects(rights, &owner.rights))
}

/// Adapts an answer for `who`. The log only counts sessions; the owner is added to the session id here.
pub(super) fn answer(who: &EntityName, mut answer: Answer) -> Answer {
    if let Answer::Done { reply: Reply::Session { client }, .. } = &mut answer {
        *client = SessionId::new(*client, who).0;
    }
    answer
}

/// Checks whether `who` may send messages of monitors. The driver accepts most of them only if the monitor's
/// number is known.
pub(super) fn peer(who: &EntityName) -> Result<(), Denied> {
    match who.kind() {
        EntityKind::Mon => Ok(()),
        _ => Err(Denied::NoMonitor { who: who.clone() }),
    }
}

/// Checks whether `who` may send this notification.
pub(super) fn news(who: &EntityName, rights: &Rights, news: &DaemonNews) -> Result<(), Denied> {
    match news {
        DaemonNews::Failure(report) => as_osd(who, report.reporter),
        DaemonNews::Path(report) => as_osd(who, report.reporter),
        DaemonNews::SessionBeacon(session) if session.belongs_to(who) => Ok(()),
        DaemonNews::SessionBeacon(session) => {
            Err(Denied::OthersSession { who: who.clone(), session: *session })
        }
        DaemonNews::OsdBeacon { osd, .. } => as_osd(who, *osd),
        DaemonNews::Node { name, .. } | DaemonNews::Renewal { node: name, .. } => {
            as_machine(who, rights, name)
        }
        // The gateways of `cairn up` share the operator's certificate.
        DaemonNews::Iscsi(_) if rights.is_operator() && *rights != Rights::Machine => Ok(()),
        DaemonNews::Iscsi((name, _)) => as_machine(who, rights, name),
        DaemonNews::MgrBeacon { name, .. } | DaemonNews::Digest { mgr: name, .. } => as_mgr(who, name),
    }
}

fn as_mgr(who: &EntityName, name: &str) -> Result<(), Denied> {
    if who.kind() == EntityKind::Mgr && who.id() == name {
        return Ok(());
    }
    Err(Denied::InOthersName { who: who.clone(), whom: format!("mgr.{name}") })
}

fn as_osd(who: &EntityName, osd: OsdId) -> Result<(), Denied> {
    if who.osd_id() == Some(osd) {
        return Ok(());
    }
    Err(Denied::InOthersName { who: who.clone(), whom: format!("osd.{}", osd.0) })
}

/// Checks whether `who` is the node agent of a machine. It has the name of the machine.
fn as_machine(who: &EntityName, rights: &Rights, node: &HostName) -> Result<(), Denied> {
    if *rights == Rights::Machine && who.id() == node.as_str() {
        return Ok(());
    }
    Err(Denied::InOthersName { who: who.clone(), whom: format!("machine {node}") })
}

#[cfg(test)]
mod tests;
