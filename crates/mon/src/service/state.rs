//! The state that all monitors agree on.

use super::canonical;
use super::osd::{Block, HistoryPart, OsdMapHistory, OsdRecord, OsdState};
use super::services::Services;
use super::{ApplyError, Remembered, Transaction};
use cairn_mon_api::{AuthList, Config};
use cairn_types::{EntityAddr, Fenced, Fsid, Level, MapFault, MgrMap, MonMap, OsdId, OsdMap, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Initial data of a new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Genesis {
    /// Random identifier of the cluster.
    pub fsid: Fsid,
    /// Time of creation.
    pub now: Timestamp,
    /// The first monitors with their addresses. They are numbered from 0 in the order of their names.
    pub mons: BTreeMap<String, Vec<EntityAddr>>,
    /// The first entities that may connect: at least one operator or machine.
    pub auth: AuthList,
}

/// State of all cluster services. It is identical on every monitor that has applied the same transactions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterState {
    /// Number of transactions applied so far.
    pub(super) version: u64,
    pub services: Services,
    /// Number of the newest client session.
    pub(super) last_client: u64,
    pub(super) remembered: Remembered,
}

impl ClusterState {
    /// Returns the state of a new cluster: its monitors, one CRUSH root and rule, no OSDs and no pools.
    pub fn new(genesis: Genesis) -> Self {
        let services = Services::new(&genesis);
        ClusterState { version: 0, services, last_client: 0, remembered: Remembered::default() }
    }

    /// Like [`ClusterState::new`], for a cluster that has an older level than the newest.
    pub fn at_level(genesis: Genesis, level: Level) -> Self {
        let osd = OsdState::at_level(&genesis, level);
        let mut state = ClusterState::new(genesis);
        state.services.osd = osd;
        state
    }

    /// The highest level of anything that the cluster may store.
    pub fn level(&self) -> Level {
        self.osd_map().levels.cluster
    }

    /// The number of transactions applied so far.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Answers a query that needs only the stored state of one service.
    pub fn read(&self, query: cairn_mon_api::Query) -> Result<cairn_mon_api::Reading, super::Refusal> {
        self.services.read(query)
    }

    /// The monitor map.
    pub fn mon_map(&self) -> &MonMap {
        &self.services.mon
    }

    pub fn mgr_map(&self) -> &MgrMap {
        &self.services.mgr
    }

    /// The newest OSD map.
    pub fn osd_map(&self) -> &OsdMap {
        self.services.osd.maps.current()
    }

    /// The stored epochs of the OSD map.
    pub fn osd_maps(&self) -> &OsdMapHistory {
        &self.services.osd.maps
    }

    /// Splits off the parts of the OSD map history that can no longer change. Returns them and the remaining
    /// state.
    pub fn split_history(&self) -> (Vec<HistoryPart>, ClusterState) {
        let mut rest = self.clone();
        let (parts, maps) = self.osd_maps().split();
        rest.services.osd.maps = maps;
        (parts, rest)
    }

    /// Adds the parts back that [`ClusterState::split_history`] has split off.
    pub fn with_history(mut self, parts: Vec<HistoryPart>) -> Result<ClusterState, MapFault> {
        self.services.osd.maps = OsdMapHistory::join(parts, self.services.osd.maps)?;
        Ok(self)
    }

    /// The settings of the cluster.
    pub fn config(&self) -> &Config {
        &self.services.config
    }

    /// The entities that may connect.
    pub fn auth(&self) -> &AuthList {
        &self.osd_map().auth
    }

    /// Replies to recently completed requests.
    pub fn remembered(&self) -> &Remembered {
        &self.remembered
    }

    /// The monitors' own data about an OSD.
    pub fn osd_record(&self, osd: OsdId) -> Option<&OsdRecord> {
        self.services.osd.records.get(&osd)
    }

    /// The duration of a client's blocklist entry.
    pub fn block(&self, who: &Fenced) -> Option<&Block> {
        self.services.osd.blocks.get(who)
    }

    /// Applies a transaction as a whole, or not at all. The result is the same on every monitor and does not
    /// depend on its clock. A transaction based on another version of the state is rejected, and the leader
    /// tries again.
    pub fn apply(&mut self, transaction: &Transaction) -> Result<(), ApplyError> {
        let Transaction { version, changes, last_client, remember, rejected, .. } = transaction;
        if *version != self.version + 1 {
            return Err(ApplyError::Stale { made_for: *version, have: self.version });
        }
        // The clone shares its memory with the current state.
        let mut services = self.services.clone();
        services.apply(changes)?;
        self.services = services;
        self.version = *version;
        self.last_client = last_client.unwrap_or(self.last_client);
        for (id, reply) in remember {
            self.remembered.push(*version, *id, reply.clone());
        }
        for (id, rejection) in rejected {
            self.remembered.push_rejection(*version, *id, rejection.clone());
        }
        Ok(())
    }

    /// Returns a hash of the whole state, for comparing monitors.
    pub fn hash(&self) -> u64 {
        self.level().or_higher(|_| canonical::hash(self))
    }
}
