//! The OSDs of placement groups, computed from the map as every client does, and the groups' state from the
//! mgr's digest.

use anyhow::anyhow;
use cairn_crush::placement::{self, Osds, Overrides, PgMapping, Placement};
use cairn_crush::{NO_ITEM, Placer, Scratch, binary};
use cairn_types::{Digest, OsdId, OsdMap, PgId, PgState, Pool, PoolId};
use serde::Serialize;

/// A placement group with its OSDs and its state.
#[derive(Serialize)]
pub struct Placed {
    /// The group's id.
    pub pg: PgId,
    /// The group's state; `None` if no report covers it.
    pub state: Option<PgState>,
    /// Time since the group entered its state, in milliseconds, for the worst groups that are not `active+clean`.
    pub for_ms: Option<u64>,
    /// The up set: the OSDs that should have the group, by the map.
    pub up: Vec<OsdId>,
    /// The primary of the up set.
    pub up_primary: Option<OsdId>,
    /// The acting set: the OSDs that serve the group now.
    pub acting: Vec<OsdId>,
    /// The primary of the acting set.
    pub acting_primary: Option<OsdId>,
    /// The OSDs whose answers it waits for, if it is among the worst PGs.
    pub blocked_by: Vec<OsdId>,
    /// The holders of its shards in each erasure code.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<cairn_types::ShardSet>,
}

/// Computes the OSDs of groups.
pub struct Places<'a> {
    map: &'a OsdMap,
    digest: Option<&'a Digest>,
    placer: Placer,
    osds: Osds,
    overrides: Overrides,
    /// Whether the digest lists every group that is not `active+clean`. All groups that it does not list are
    /// then.
    is_digest_whole: bool,
}

impl<'a> Places<'a> {
    /// Prepares an OSD map, with the mgr's digest if there is one.
    pub fn new(map: &'a OsdMap, digest: Option<&'a Digest>) -> anyhow::Result<Self> {
        let unusable = |error: &dyn std::fmt::Display| anyhow!("invalid CRUSH map: {error}");
        let crush = binary::decode(map.crush.bytes()).map_err(|error| unusable(&error))?;
        let placer = Placer::new(&crush).map_err(|error| unusable(&error))?;
        let (osds, overrides) = (Osds::from(map), Overrides::from(map));
        let well = PgState::ACTIVE | PgState::CLEAN;
        let is_digest_whole = digest.is_some_and(|digest| {
            let groups: u64 = map.pools.values().map(|pool| u64::from(pool.pg_num)).sum();
            let unwell = digest.pgs_where(|state| !state.has(well));
            digest.pg_total() == groups && unwell <= digest.problems.len() as u64
        });
        Ok(Places { map, digest, placer, osds, overrides, is_digest_whole })
    }

    /// All groups of a pool.
    pub fn of_pool(&self, id: PoolId, pool: &Pool) -> Vec<Placed> {
        let rules = placement::Pool::of_map(id, pool);
        let placement = Placement { placer: &self.placer, osds: &self.osds, overrides: &self.overrides };
        let (mut scratch, mut found) = (Scratch::new(), PgMapping::default());
        let all = 0..pool.pg_num;
        all.map(|seed| {
            placement.map(&rules, seed, &mut scratch, &mut found);
            let pg = PgId { pool: id, seed };
            let (state, for_ms) = self.state(pg);
            let problem = self.digest.and_then(|digest| digest.problems.iter().find(|it| it.pg == pg));
            Placed {
                pg,
                state,
                for_ms,
                up: ids(&found.up),
                up_primary: found.up_primary,
                acting: ids(&found.acting),
                acting_primary: found.acting_primary,
                blocked_by: problem.map(|it| it.blocked_by.clone()).unwrap_or_default(),
                shards: self.map.shard_sets(pg).to_vec(),
            }
        })
        .collect()
    }

    /// The group with this id, if it exists.
    pub fn one(&self, pg: PgId) -> Option<Placed> {
        let pool = self.map.pools.get(&pg.pool)?;
        self.of_pool(pg.pool, pool).into_iter().nth(pg.seed as usize)
    }

    fn state(&self, pg: PgId) -> (Option<PgState>, Option<u64>) {
        let Some(digest) = self.digest else { return (None, None) };
        match digest.problems.iter().find(|problem| problem.pg == pg) {
            Some(problem) => (Some(problem.state), Some(problem.for_ms)),
            None => (
                digest.state_of(pg).or(self.is_digest_whole.then_some(PgState::ACTIVE | PgState::CLEAN)),
                None,
            ),
        }
    }
}

fn ids(osds: &[i32]) -> Vec<OsdId> {
    osds.iter().filter(|osd| **osd != NO_ITEM).map(|osd| OsdId(*osd)).collect()
}

/// A set of OSDs and its primary, as operators write it: `[2,0,1]p2`.
pub fn set(osds: &[OsdId], primary: Option<OsdId>) -> String {
    let list = osds.iter().map(|osd| osd.0.to_string()).collect::<Vec<_>>().join(",");
    primary.map_or_else(|| format!("[{list}]"), |primary| format!("[{list}]p{}", primary.0))
}

/// The group's state, or `unknown`.
pub fn state(placed: &Placed) -> String {
    placed.state.map_or_else(|| "unknown".to_owned(), |state| state.to_string())
}

/// Whether an OSD has shards of a PG, or is getting them.
pub fn has_shards_on(map: &OsdMap, pg: PgId, osd: OsdId) -> bool {
    map.shard_sets(pg).iter().any(|set| set.osds().any(|holder| holder == osd))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon::service::{ClusterState, Draft, Genesis};
    use cairn_mon_api::{OsdCommand, PoolCommand, Request};
    use cairn_types::{EntityAddr, Fsid, OsdUuid, PgProblem, Timestamp, Weight};
    use std::collections::BTreeMap;

    /// A map with three OSDs on three hosts, all up, and a pool of eight groups.
    fn map() -> OsdMap {
        let now = Timestamp(1);
        let mut state = ClusterState::new(Genesis {
            fsid: Fsid([1; 16]),
            now,
            mons: BTreeMap::new(),
            auth: Default::default(),
        });
        let addr = |port: u16| EntityAddr { socket: ([127, 0, 0, 1], port).into(), nonce: 1 };
        let mut run = |request: Request| {
            let mut draft = Draft::new(&state, now);
            draft.run(&request).unwrap();
            let transaction = draft.finish().unwrap();
            state.apply(&transaction).unwrap();
        };
        for n in 0..3_u8 {
            let (uuid, osd) = (OsdUuid([n; 16]), OsdId(n.into()));
            let location = vec![("root".into(), "default".into()), ("host".into(), format!("n{n}"))];
            run(Request::Osd(OsdCommand::Create {
                uuid,
                id: Some(osd),
                class: None,
                weight: Weight::ONE,
                location,
            }));
            let (public, cluster) = (addr(100 + u16::from(n)), addr(200 + u16::from(n)));
            let incarnations = Vec::new();
            run(Request::Osd(OsdCommand::Boot {
                osd,
                uuid,
                public,
                cluster,
                clean: None,
                incarnations,
                ready: Default::default(),
            }));
        }
        run(Request::Pool(PoolCommand::Create {
            name: "vms".into(),
            size: Some(3),
            min_size: Some(2),
            pg_num: Some(8),
            rule: None,
            application: "rbd".into(),
        }));
        state.osd_map().clone()
    }

    #[test]
    fn groups_have_their_osds_and_the_state_from_the_mgr() {
        let map = map();
        let well = PgState::ACTIVE | PgState::CLEAN;
        let pg_states = BTreeMap::from([(well, 7), (PgState::PEERING, 1)]);
        let mut digest = Digest { pg_states, ..Digest::default() };
        let pg = PgId { pool: PoolId(1), seed: 5 };
        digest.problems.push(PgProblem {
            pg,
            state: PgState::PEERING,
            acting: vec![OsdId(0)],
            for_ms: 7,
            blocked_by: Vec::new(),
        });
        let (id, pool) = map.pool_by_name("vms").unwrap();

        let places = Places::new(&map, Some(&digest)).unwrap();
        for placed in places.of_pool(id, pool) {
            let mut acting = placed.acting.clone();
            assert_eq!(placed.acting_primary, acting.first().copied());
            acting.sort();
            assert_eq!(acting, [OsdId(0), OsdId(1), OsdId(2)]);
            let wanted = if placed.pg == pg { (PgState::PEERING, Some(7)) } else { (well, None) };
            assert_eq!((placed.state.unwrap(), placed.for_ms), wanted);
        }
        assert!(places.one(PgId { pool: id, seed: 8 }).is_none());

        // If the digest does not cover all groups, the state of those it does not list is unknown.
        digest.pg_states.insert(PgState::DOWN, 1);
        let places = Places::new(&map, Some(&digest)).unwrap();
        assert_eq!(places.one(PgId { pool: id, seed: 0 }).unwrap().state, None);
        assert_eq!(places.one(pg).unwrap().state, Some(PgState::PEERING));
        digest.state_runs.insert(id, [(0, PgState::DOWN), (1, well)].into());
        let listed = Places::new(&map, Some(&digest)).unwrap().of_pool(id, pool);
        assert_eq!([listed[0].state, listed[2].state], [Some(PgState::DOWN), Some(well)]);
    }
}
