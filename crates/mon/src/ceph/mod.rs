//! What a monitor answers to clients of the Ceph protocol, as pure functions. `daemon::ceph` drives them.
//!
//! A change becomes ordinary requests, which are checked against the client's rights like those of any other client.
//!
//! | what | file |
//! |---|---|
//! | messages other than commands | here |
//! | the table of commands, and their arguments | `commands` |
//! | commands that read; that concern pools; the blocklist | `reports`; `pools`; `blocklist` |
//! | commands about keys; about OSDs and PGs | `auth`; `osds` |
//! | commands that cairn lacks; output as XML | `hints`; `xml` |
//! | maps for a subscriber | `subscription` |

mod activity;
mod auth;
mod blocklist;
mod commands;
mod hints;
mod osds;
mod pools;
mod reports;
mod subscription;
#[cfg(test)]
mod tests;
mod xml;

pub use subscription::Subscription;

use crate::service::Services;
use cairn_ceph::Message;
use cairn_ceph::handshake::Peer;
use cairn_ceph::monitor::{self as reply, Ask, PoolOp};
use cairn_ceph::namespaces::widest_access;
use cairn_mon_api::ceph::Key;
use cairn_mon_api::{PoolCommand, Reply, Request, Status, Versions};
use cairn_types::{Digest, HostName, OsdId, OsdMap, OsdStat, Pool, PoolId, PoolStat, Rights};
use cairn_wire::ErrorCode;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// What the leader alone knows. It is costly, so all clients share it for some seconds.
#[derive(Clone, Debug)]
pub struct Figures {
    pub status: Status,
    versions: Versions,
    osds: BTreeMap<OsdId, OsdStat>,
    pools: BTreeMap<PoolId, PoolStat>,
    loads: BTreeMap<PoolId, cairn_types::Load>,
    writable_bytes: BTreeMap<PoolId, u64>,
}

impl Figures {
    /// Without a mgr the `last` sizes stay: a storage that seems full would stop hypervisors from creating disks.
    pub fn new(
        map: &OsdMap,
        mut status: Status,
        versions: Versions,
        digest: Option<Digest>,
        last: Option<&Figures>,
    ) -> Figures {
        if let (None, Some(last)) = (&digest, last) {
            status.usage = last.status.usage.clone();
            return Figures { status, versions, loads: BTreeMap::new(), ..last.clone() };
        }
        let digest = digest.unwrap_or_default();
        let spaces = cairn_balance::space::of_pools(map, &digest).unwrap_or_default();
        let writable_bytes = spaces.into_iter().map(|(pool, space)| (pool, space.writable_bytes)).collect();
        Figures {
            status,
            versions,
            osds: digest.osds,
            pools: digest.pools,
            loads: digest.load.pools,
            writable_bytes,
        }
    }

    /// The statistics of a pool, and the bytes that can still be written to it.
    fn of_pool(&self, pool: PoolId) -> (PoolStat, u64) {
        (
            self.pools.get(&pool).copied().unwrap_or_default(),
            self.writable_bytes.get(&pool).copied().unwrap_or(0),
        )
    }
}

/// Everything that an answer depends on.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// A state that is at least as new as the question.
    pub services: &'a Services,
    pub peer: &'a Peer,
    pub rights: &'a Rights,
    pub figures: Option<&'a Figures>,
    /// Random values for a new client: the name of its key, and its secret.
    pub entropy: ([u8; 32], Key),
}

impl<'a> Facts<'a> {
    fn map(&self) -> &'a OsdMap {
        self.services.osd.maps.current()
    }

    fn figures(&self) -> Result<&'a Figures, Stop> {
        self.figures.ok_or(Stop::NeedsFigures)
    }

    fn pool(&self, name: &str) -> Result<(PoolId, &'a Pool), Stop> {
        let missing = || refuse(ErrorCode::NOENT, format!("unrecognized pool '{}'", name.escape_debug()));
        self.map().pool_by_name(name).ok_or_else(missing)
    }

    /// Whether the client may see the statistics of a pool.
    fn sees(&self, pool: PoolId) -> bool {
        *self.rights == Rights::Monitoring || widest_access(self.rights, pool).is_some()
    }

    fn may_read_statistics(&self) -> Result<(), Stop> {
        match self.rights {
            Rights::Hypervisor { .. } => {
                Err(refuse(ErrorCode::ACCES, "this needs a key of the kind monitoring or operator"))
            }
            _ => Ok(()),
        }
    }
}

/// How to answer.
#[derive(PartialEq, Eq, Debug)]
pub enum Plan {
    Send(Message),
    /// By making these changes in order until one is refused, and then with [`conclude`].
    Change(Vec<Request>),
    /// By making these changes, and then a new plan.
    Prepare(Vec<Request>),
}

/// The reason for which there is no plan.
#[derive(PartialEq, Eq, Debug)]
pub enum Stop {
    /// It must be asked for again, with [`Facts::figures`].
    NeedsFigures,
    /// The client gets this error from [`conclude`].
    Refused(ErrorCode, String),
}

fn refuse(code: ErrorCode, why: impl Into<String>) -> Stop {
    Stop::Refused(code, why.into())
}

/// Decides how to answer a question about the cluster.
pub fn plan(facts: Facts<'_>, tid: u64, ask: &Ask) -> Result<Plan, Stop> {
    let (map, change) = (facts.map(), |command| Ok(Plan::Change(vec![Request::Pool(command)])));
    Ok(Plan::Send(match ask {
        Ask::Version(handle, what) => {
            let epoch = if what == "monmap" { facts.services.mon.epoch } else { map.epoch };
            reply::version(tid, *handle, epoch.0)
        }
        Ask::Space(Some(pool)) if facts.sees(*pool) => {
            let (stat, writable) = facts.figures()?.of_pool(*pool);
            reply::space(tid, map, stat.stored_bytes, writable, stat.objects)
        }
        Ask::Space(_) => {
            let Status { usage, pool, .. } = &facts.figures()?.status;
            reply::space(tid, map, usage.used_bytes, usage.avail_bytes, pool.objects)
        }
        Ask::PoolStats(names) => {
            let figures = facts.figures()?;
            let asked = map.pools.iter().filter(|(id, pool)| facts.sees(**id) && names.contains(&pool.name));
            let pools: Vec<_> =
                asked.map(|(id, pool)| (pool.name.as_str(), figures.of_pool(*id).0)).collect();
            reply::pool_stats(tid, map, &pools)
        }
        Ask::Pool(PoolOp::Create(name)) => return Ok(Plan::Change(pools::creation(facts, name, None))),
        Ask::Pool(PoolOp::Remove(pool)) => return pools::removal(facts, *pool).map(Plan::Change),
        Ask::Pool(PoolOp::NextSnap(pool)) => return change(PoolCommand::NextSnapIn(*pool)),
        Ask::Pool(PoolOp::RemoveSnap(pool, snap)) => {
            return change(PoolCommand::RemoveSnapIn((*pool, *snap)));
        }
        Ask::Command(json) => return commands::plan(facts, tid, json),
        _ => return Err(refuse(ErrorCode::OPNOTSUPP, "")),
    }))
}

/// Returns the reply after a refusal or the last change. `map` has the changes.
pub fn conclude(map: &OsdMap, tid: u64, ask: &Ask, outcome: Result<Reply, (ErrorCode, String)>) -> Message {
    let snap = if let Ok(Reply::Snap { snap }) = outcome { Some(snap) } else { None };
    let (code, why) = outcome.err().unwrap_or((ErrorCode::OK, String::new()));
    match ask {
        Ask::Pool(_) => reply::pool_op(tid, map, code, snap),
        _ => reply::command(tid, code, &why, String::new()),
    }
}

/// The machine of the cluster that has this address, so that fencing it also fences Ceph's clients there.
pub fn host_at(services: &Services, ip: IpAddr) -> Option<HostName> {
    let mut nodes = services.nodes.nodes.iter();
    nodes
        .find(|(_, node)| node.public.contains(&ip) || node.cluster.contains(&ip))
        .map(|(name, _)| name.clone())
}
