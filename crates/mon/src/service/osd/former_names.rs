//! Names that pools had before a rename.
//!
//! A client of the first level asks for snapshots under the name that its pool had when it opened the image. If another
//! pool has that name by now, the request would destroy a snapshot there.

use super::limits::MAX_POOLS;
use super::{Refusal, Working};
use cairn_mon_api::{PoolCommand, Request};
use cairn_types::{Level, PoolId, SessionId};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};

/// What clients may mean by a name that a pool has given up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerName {
    /// The pool that had it. `None` if several had.
    pub pool: Option<PoolId>,
    /// Count of the newest session at the last rename.
    pub last_client: u64,
}

impl Working {
    pub(in crate::service) fn pool_name(&self, id: PoolId) -> Result<String, Refusal> {
        let gone = || Refusal::OfService {
            code: ErrorCode::NOENT,
            why: format!("pool {id} was removed; `cairn pool ls` lists those that exist"),
        };
        self.osd_map.pools.get(&id).map(|pool| pool.name.clone()).ok_or_else(gone)
    }

    fn pool_id(&self, name: &str) -> Option<PoolId> {
        self.osd_map.pool_by_name(name).map(|(id, _)| id)
    }

    pub(in crate::service) fn note_rename(&mut self, from: &str, to: &str, last_client: u64) {
        if self.osd_map.levels.cluster == Level::FIRST {
            return;
        }
        let (pool, names) = (self.pool_id(to), &mut self.former_names);
        let pool = pool.filter(|_| names.get(from).is_none_or(|earlier| earlier.pool == pool));
        names.insert(from.to_owned(), FormerName { pool, last_client });
        let oldest = names.iter().min_by_key(|(_, former)| former.last_client).map(|(name, _)| name.clone());
        if let Some(oldest) = oldest.filter(|_| names.len() > MAX_POOLS) {
            names.remove(&oldest);
        }
    }

    /// Refuses a request about snapshots if its sender may mean another pool by the name.
    pub(in crate::service) fn check_pool_name(
        &self,
        sender: SessionId,
        request: &Request,
    ) -> Result<(), Refusal> {
        let Request::Pool(PoolCommand::NextSnap { name } | PoolCommand::RemoveSnap { name, .. }) = request
        else {
            return Ok(());
        };
        let Some(former) = self.former_names.get(name) else { return Ok(()) };
        if sender.count() > former.last_client
            || former.pool.is_some_and(|pool| self.pool_id(name) == Some(pool))
        {
            return Ok(());
        }
        let why = format!(
            "pool '{name}' was renamed while an older cairn had the image open: restart that gateway, or migrate that VM"
        );
        Err(Refusal::OfService { code: ErrorCode::STALE, why })
    }
}
