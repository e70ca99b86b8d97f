//! A cluster state made from the OSDs' maps, after the data of the monitors was lost.
//!
//! The lost monitors gave out numbers that must not be given out again: epochs, versions, sessions, and
//! numbers of monitors. The newest ones may be unknown. The new state therefore continues far above all of
//! them.

use super::osd::{Block, OsdMapHistory, OsdRecord, OsdState};
use super::{ApplyError, ClusterState, Draft, Genesis, Refusal, Remembered, Service};
use cairn_mon_api::activity::ActivityLog;
use cairn_mon_api::{AuthCommand, NoticeMap, OsdCommand, Request, TaskMap};
use cairn_types::{
    AuthKey, EntityAddr, EntityName, Epoch, Fenced, MapFault, MgrMap, MonId, MonInfo, MonMap, OsdId, OsdMap,
    OsdMapIncremental, Timestamp, Weight,
};
use std::collections::BTreeMap;
use thiserror::Error;

/// Empty epochs after the newest known one. The lost monitors may have decided epochs that no known OSD has.
/// A client that has one of them is so far behind that it receives a whole map.
const EMPTY_EPOCHS: u32 = 1024;
/// Bits of a state's version below the epoch at which it was rebuilt.
const VERSION_BITS: u32 = 32;
/// Sessions continue from a random number: this one plus [`SESSION_RANDOM_BITS`] random bits. 2^37 numbers
/// are left above (`SessionId`).
const SESSIONS_FROM: u64 = 1 << 38;
const SESSION_RANDOM_BITS: u32 = 37;
/// Shortest time for which a blocklist entry is kept. Clocks do not tell how much of its time has passed.
const BLOCK_MIN_MS: u64 = 3_600_000;

/// What is left of the monitors' data.
#[derive(Clone, Debug)]
pub struct Remains {
    /// The oldest map that the most advanced OSD has.
    pub first: OsdMap,
    /// All later changes.
    pub increments: Vec<OsdMapIncremental>,
    /// OSDs whose maps are unknown. They count as destroyed: one that has newer maps, or newer data, would
    /// contradict what happens from now on.
    pub unknown: Vec<OsdId>,
    /// A copy of what OSDs do not have, made by [`ClusterState::backup`].
    pub backup: Option<ClusterState>,
}

/// The monitor that continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Heir {
    /// Its name, such as `n1` for `mon.n1`.
    pub name: String,
    /// Its addresses.
    pub addrs: Vec<EntityAddr>,
    /// Name and key of its certificate, if that is new.
    pub new_key: Option<(EntityName, AuthKey)>,
}

/// The reason why no state can be made.
#[derive(Debug, Error)]
pub enum RebuildError {
    /// The maps do not follow each other.
    #[error(transparent)]
    Maps(#[from] MapFault),
    /// An unknown OSD cannot be given up.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// An internal error: the change of an unknown OSD does not apply.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

impl ClusterState {
    /// Returns what only the monitors have, such as settings and machines. It differs only if one of these
    /// does.
    pub fn backup(&self) -> ClusterState {
        let MonMap { fsid, created, .. } = *self.mon_map();
        let genesis = Genesis { fsid, now: created, mons: BTreeMap::new(), auth: Default::default() };
        let empty = ClusterState::at_level(genesis, self.level());
        let mut services = self.services.clone();
        let slow = services.osd.records.iter().filter_map(|(osd, record)| {
            let affinity_before_slow = Some(record.affinity_before_slow?);
            Some((*osd, OsdRecord { affinity_before_slow, ..OsdRecord::default() }))
        });
        services.osd = OsdState {
            records: slow.collect(),
            ticket_secret: services.osd.ticket_secret,
            cephx_keys: services.osd.cephx_keys.clone(),
            namespace_grants: services.osd.namespace_grants.clone(),
            ..empty.services.osd.clone()
        };
        services.mgr = MgrMap::default();
        services.tasks = TaskMap { last_id: services.tasks.last_id, ..TaskMap::default() };
        services.vms.ha = services.vms.ha.without_placements();
        services.vms.running = Default::default();
        services.vms.history = Default::default();
        services.notices = services.notices.without_notices(0);
        services.schedules = services.schedules.without_results();
        // Another key ends all sessions, because the copy may be older than a password.
        services.users.ticket_key = None;
        services.activity = ActivityLog::default();
        services.log = Default::default();
        services.iscsi = super::iscsi::without_owners(&services.iscsi);
        ClusterState { services, ..empty }
    }

    /// Returns a state that continues where the lost monitors ended, with a single monitor. `drawn` is a
    /// random number.
    pub fn rebuild(
        remains: Remains,
        heir: Heir,
        now: Timestamp,
        drawn: u64,
    ) -> Result<ClusterState, RebuildError> {
        let Remains { first, increments, unknown, backup } = remains;
        let fences = fences(&first, &increments);
        let maps = OsdMapHistory::from_maps(first, increments)?;
        let newest = maps.current();
        let (fsid, above) = (newest.fsid, newest.epoch.0 + EMPTY_EPOCHS);
        // Tells this set of monitors from the lost one, which no longer has a say. So it must differ also if
        // the clock was set back.
        let created = now.max(newest.modified.plus_ms(1));

        let genesis = Genesis { fsid, now, mons: BTreeMap::new(), auth: Default::default() };
        let mut state = backup.unwrap_or_else(|| ClusterState::new(genesis));
        state.version = u64::from(above) << VERSION_BITS;
        state.last_client = SESSIONS_FROM + (drawn >> (u64::BITS - SESSION_RANDOM_BITS));
        state.remembered = Remembered::since(state.version);
        let blocks = newest.blocklist.keys().map(|who| {
            let for_ms = fences.get(who).copied().unwrap_or_default().max(BLOCK_MIN_MS);
            (who.clone(), Block { for_ms, since: state.version })
        });
        let blocks = blocks.collect();
        let services = &mut state.services;
        // The backup may be older than the map, and the disk fast again.
        let is_slow =
            |osd: &OsdId| newest.osds.get(osd).is_some_and(|info| info.primary_affinity == Weight::ZERO);
        services.osd.records.retain(|osd, _| is_slow(osd));
        services.osd = OsdState { maps, blocks, ..services.osd.clone() };
        services.mgr = MgrMap { epoch: Epoch(above), ..MgrMap::default() };
        services.config.version = state.version;
        services.nodes.epoch = Epoch(above);
        services.nodes.last_id = services.nodes.last_id.max(above);
        // Disks may have followed a newer policy than the backup has. Without one, its level may be too low for this.
        if services.nodes.keys.policy.version > 0 {
            services.nodes.keys.policy.version = state.version;
        }
        // What machines were doing is unknown, so their tasks are given up.
        let last_id = services.tasks.last_id + u64::from(above);
        services.tasks = TaskMap { version: state.version, last_id, ..TaskMap::default() };
        services.vms.ha = services.vms.ha.rebuilt(state.version, now);
        // Numbers of notices are never reused. What has failed before is not told again.
        services.notices = NoticeMap { since: now, ..services.notices.without_notices(state.version) };
        services.schedules.version = state.version;
        if services.iscsi.is_stored() {
            services.iscsi.version = state.version;
        }
        let mon = MonInfo { id: MonId(above), addrs: heir.addrs };
        services.mon = MonMap {
            epoch: Epoch(above),
            fsid,
            created,
            modified: now,
            next_id: MonId(above + 1),
            mons: [(heir.name, mon)].into(),
            change: None,
        };

        let mut draft = Draft::new(&state, now);
        let accept = heir.new_key.and_then(|(name, key)| accept_key(state.osd_map(), name, key));
        if let Some(command) = accept {
            draft.run(&Request::Auth(command))?;
        }
        for osd in unknown {
            draft.run(&Request::Osd(OsdCommand::Down { osds: vec![osd] }))?;
            draft.run(&Request::Osd(OsdCommand::Destroy { osd, confirmed: true }))?;
        }
        if let Some(transaction) = draft.finish() {
            state.apply(&transaction)?;
        }
        let maps = &mut state.services.osd.maps;
        for epoch in maps.current().epoch.0 + 1..=above {
            maps.push(OsdMapIncremental::empty(Epoch(epoch), fsid, now).into())?;
        }
        Ok(state)
    }
}

/// Returns the change with which the cluster accepts a new certificate of a daemon. None is needed if the
/// daemon has no entry.
fn accept_key(map: &OsdMap, name: EntityName, key: AuthKey) -> Option<AuthCommand> {
    let known = map.auth.get(&name)?;
    Some(if known.is_revoked() {
        AuthCommand::Create { name, key, rights: known.rights.clone() }
    } else {
        AuthCommand::AddKey { name, key }
    })
}

/// Returns how long each entry of the blocklist was to last when it was made or renewed, in milliseconds. For
/// entries of the first map, it is the time that was left then.
fn fences(first: &OsdMap, increments: &[OsdMapIncremental]) -> BTreeMap<Fenced, u64> {
    let old = first.blocklist.iter().map(|(who, entry)| (who.clone(), entry.until.since_ms(first.modified)));
    let mut fences: BTreeMap<Fenced, u64> = old.collect();
    for change in increments {
        let entries = change.blocklist.iter().filter_map(|(who, entry)| Some((who, entry.as_ref()?)));
        fences.extend(entries.map(|(who, entry)| (who.clone(), entry.until.since_ms(change.modified))));
    }
    fences
}
