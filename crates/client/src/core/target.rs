//! The current map, and the mapping from objects to the OSDs that serve them.

use cairn_crush::placement::{self, Osds, Overrides, PgMapping, Placement};
use cairn_crush::{Placer, Scratch, binary};
use cairn_types::{
    CrushBlob, EntityAddr, Epoch, MapFault, OsdFlag, OsdId, OsdMap, OsdMapIncremental, PgId, PgPlacement,
    PoolId, SortedMap,
};
use std::sync::Arc;

/// The OSD that serves a group, in one interval.
///
/// While it stays equal, requests sent under an earlier map are still valid.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Target {
    /// Id of the group.
    pub(super) pg: PgId,
    /// Acting primary and its address for clients; `None` if there is no primary or clients are paused.
    pub(super) primary: Option<(OsdId, EntityAddr)>,
    placement: PgPlacement,
}

impl Target {
    /// The acting set, if it has all replicas. Otherwise the group cannot be clean.
    pub(super) fn full_acting_set(&self) -> Option<&[OsdId]> {
        Some(&self.placement.acting[..]).filter(|acting| acting.len() >= self.placement.size)
    }

    /// Whether a split has given the group the objects with this pool and hash.
    pub(super) fn has_inherited(&self, (pool, hash): (PoolId, u32)) -> bool {
        let bits = self.placement.split_bits;
        bits > 0 && pool == self.pg.pool && self.pg.contains(bits, hash)
    }
}

/// Error for maps from the monitors that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum MapError {
    /// An increment does not fit the current map.
    #[error(transparent)]
    Fault(#[from] MapFault),
    /// Increments arrived before any full map.
    #[error("the monitors sent an incremental map before a full one")]
    NoMap,
    /// The CRUSH map inside cannot be decoded.
    #[error("cannot decode the CRUSH map of {epoch}: {source}")]
    CrushBinary {
        /// Epoch of the OSD map.
        epoch: Epoch,
        /// Error of the decoder.
        source: binary::BinaryError,
    },
    /// The CRUSH map inside is invalid.
    #[error("invalid CRUSH map of {epoch}: {source}")]
    Crush {
        /// Epoch of the OSD map.
        epoch: Epoch,
        /// Error found in it.
        source: cairn_crush::MapError,
    },
}

struct PlacedPool {
    pool: placement::Pool,
    /// Those that were computed, by seed.
    targets: Vec<Option<Arc<Target>>>,
}

/// An OSD map, prepared for computing placements.
pub(super) struct Maps {
    map: Arc<OsdMap>,
    placer: Placer,
    osds: Osds,
    overrides: Overrides,
    pools: SortedMap<PoolId, PlacedPool>,
    scratch: Scratch,
    mapping: PgMapping,
}

impl Maps {
    pub(super) fn new(map: OsdMap) -> Result<Self, MapError> {
        let placer = placer_of(&map.crush, map.epoch)?;
        let mut maps = Maps {
            map: Arc::new(map),
            placer,
            osds: Osds::default(),
            overrides: Overrides::default(),
            pools: SortedMap::default(),
            scratch: Scratch::new(),
            mapping: PgMapping::default(),
        };
        maps.prepare();
        Ok(maps)
    }

    pub(super) fn map(&self) -> &Arc<OsdMap> {
        &self.map
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.map.epoch
    }

    /// Applies an increment. After an error nothing has changed.
    pub(super) fn apply(&mut self, change: &OsdMapIncremental) -> Result<(), MapError> {
        let map = self.map.apply(change)?;
        if map.crush != self.map.crush {
            self.placer = placer_of(&map.crush, map.epoch)?;
        }
        self.map = Arc::new(map);
        self.prepare();
        Ok(())
    }

    fn prepare(&mut self) {
        let map = &self.map;
        self.osds = Osds::from(&**map);
        self.overrides = Overrides::from(&**map);
        self.pools = SortedMap::default();
        // A map that passes its own check never has 0 groups, but placement divides by both numbers.
        for (&id, pool) in map.pools.iter().filter(|(_, pool)| pool.pg_num > 0 && pool.pgp_num > 0) {
            self.pools
                .insert(id, PlacedPool { pool: placement::Pool::of_map(id, pool), targets: Vec::new() });
        }
    }

    /// Returns the target for objects with this hash, or `None` if the pool does not exist.
    #[inline(always)]
    pub(super) fn target(&mut self, pool: PoolId, hash: u32) -> Option<Arc<Target>> {
        let placed = self.pools.get(&pool)?;
        let pg = placed.pool.pg_of_hash(hash);
        match placed.targets.get(pg.seed as usize) {
            Some(Some(target)) => Some(Arc::clone(target)),
            _ => self.place(pg),
        }
    }

    #[inline(never)]
    fn place(&mut self, pg: PgId) -> Option<Arc<Target>> {
        let (pool, PlacedPool { pool: placed, targets }) = (pg.pool, self.pools.get_mut(&pg.pool)?);
        let info = self.map.pools.get(&pool)?;
        let placement = Placement { placer: &self.placer, osds: &self.osds, overrides: &self.overrides };
        placement.map(placed, pg.seed, &mut self.scratch, &mut self.mapping);
        let PgMapping { up_primary, acting_primary, .. } = &self.mapping;
        let (up, acting) = self.mapping.sets();
        let paused = self.map.flags.has(OsdFlag::Pause);
        let primary = acting_primary.filter(|_| !paused).and_then(|osd| {
            let info = self.map.osds.get(&osd).filter(|info| info.up)?;
            Some((osd, info.public?))
        });
        let up_from = |osd| self.map.osds.get(osd).map_or(Epoch(0), |info| info.up_from);
        let placement = PgPlacement {
            up_from: up.iter().chain(&acting).map(up_from).collect(),
            acting,
            up,
            primary: *acting_primary,
            up_primary: *up_primary,
            size: info.size.into(),
            min_size: info.min_size.into(),
            split_bits: pg.split_bits(info.first_pg_num, info.pg_num),
        };
        let target = Arc::new(Target { pg, primary, placement });
        targets.resize(placed.pg_num as usize, None);
        targets[pg.seed as usize] = Some(target.clone());
        Some(target)
    }
}

fn placer_of(crush: &CrushBlob, epoch: Epoch) -> Result<Placer, MapError> {
    let map = binary::decode(crush.bytes()).map_err(|source| MapError::CrushBinary { epoch, source })?;
    Placer::new(&map).map_err(|source| MapError::Crush { epoch, source })
}
