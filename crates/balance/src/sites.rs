//! The OSDs that may hold the shards of a pool, and the codes that they can carry.

use cairn_crush::layout::Layout;
use cairn_types::{Code, Level, OsdId, OsdMap, PgId, PoolId, ShardSet};
use std::collections::{BTreeMap, BTreeSet};

/// Share of a pool that stays replicated under writes, besides its stale shards.
pub const REPLICATED_SHARE: f64 = 0.05;
/// Factor by which an OSD must exceed the load of another before a position moves.
const TOLERANCE: f64 = 1.02;
/// Least gain of space for which a code is chosen automatically.
const GAIN_MIN: f64 = 0.05;
/// Halvings by which a capacity is approximated.
const CAPACITY_STEPS: usize = 40;

#[derive(Clone, Debug)]
struct Site {
    domain: i32,
    /// See [`cairn_crush::legal::RuleCheck::enclosures`].
    enclosures: Vec<(i32, usize)>,
    /// The first OSD on the same disk.
    disk: OsdId,
    weight: f64,
    /// Sum of the shares of the pool that it has or gets.
    load: f64,
}

/// The OSDs that may hold the shards of a pool.
#[derive(Clone, Debug)]
pub struct Sites {
    sites: BTreeMap<OsdId, Site>,
    /// Codes in use that cannot survive the loss of each enclosure. Their shards must still be rebuilt somewhere.
    crowded: Vec<Code>,
    replicas: u8,
}

/// The codes of a pool: the wanted one, and those of its shards.
pub fn codes_in_use(map: &OsdMap, pool: PoolId) -> Vec<Code> {
    let sets = map.shards.iter().filter(|(pg, _)| pg.pool == pool).flat_map(|(_, sets)| sets);
    let codes = sets.map(|set| set.code).chain(map.pools.get(&pool).and_then(|pool| pool.coding.code));
    BTreeMap::from_iter(codes.map(|code| (code.id, code))).into_values().collect()
}

impl Sites {
    /// `disk` gives one name to all OSDs that share a disk.
    pub fn of(map: &OsdMap, layout: &Layout, pool: PoolId, disk: impl Fn(OsdId) -> OsdId) -> Sites {
        let items = layout
            .crush()
            .buckets
            .iter()
            .flatten()
            .flat_map(|bucket| bucket.items.iter().zip(bucket.item_weights()));
        let site = |(&item, weight): (&i32, u32)| {
            let (osd, rule) = (OsdId(item), layout.rule(pool)?);
            let info = map.osds.get(&osd).filter(|info| !info.is_destroyed())?;
            let site = Site {
                domain: rule.domain(item)?,
                // Monitors of level 3 must come to the same plan.
                enclosures: if map.levels.cluster >= Level(4) { rule.enclosures(item) } else { Vec::new() },
                disk: disk(osd),
                weight: f64::from(weight) * info.weight.as_f64(),
                load: 0.0,
            };
            (site.weight > 0.0).then_some((osd, site))
        };
        let replicas = map.pools.get(&pool).map_or(1, |pool| pool.size);
        let mut sites = Sites { sites: items.filter_map(site).collect(), crowded: Vec::new(), replicas };
        if !sites.enclosures().is_empty() {
            sites.crowded = codes_in_use(map, pool).into_iter().filter(|code| !sites.holds(*code)).collect();
        }
        sites
    }

    /// The OSDs.
    pub fn osds(&self) -> impl Iterator<Item = OsdId> {
        self.sites.keys().copied()
    }

    pub(crate) fn contains(&self, osd: OsdId) -> bool {
        self.sites.contains_key(&osd)
    }

    pub(crate) fn remove(&mut self, gone: &[OsdId]) {
        self.sites.retain(|osd, _| !gone.contains(osd));
    }

    /// The buckets above the failure domains whose loss the pool's replicas survive.
    pub fn enclosures(&self) -> BTreeSet<i32> {
        self.sites.values().flat_map(|site| &site.enclosures).map(|(bucket, _)| *bucket).collect()
    }

    /// Number of disks in each failure domain.
    pub fn disks(&self) -> Vec<usize> {
        let disks = BTreeMap::from_iter(self.sites.values().map(|site| (site.disk, site.domain)));
        let mut domains = BTreeMap::new();
        disks.into_values().for_each(|domain| *domains.entry(domain).or_default() += 1);
        domains.into_values().collect()
    }

    /// The code with the fewest shards in a failure domain that these OSDs can hold; `None` if the loss of one domain
    /// or enclosure would then lose data.
    pub fn fit(&self, data: u8, parity: u8) -> Option<Code> {
        (1..=parity)
            .map(|per_domain| Code::new(0, data, parity, per_domain))
            .find(|code| code.is_valid() && self.holds(*code))
    }

    /// Whether there are enough disks and failure domains for a code. The limits are nested, so any order finds out.
    pub fn holds(&self, code: Code) -> bool {
        let mut chosen = Vec::new();
        for osd in self.osds() {
            if chosen.len() < code.width() && self.admits(code, &chosen, osd) {
                chosen.push(osd);
            }
        }
        chosen.len() == code.width()
    }

    /// Whether a code that the pool uses fits, and survives all that the replicas do.
    pub fn spreads(&self, code: Code) -> bool {
        !self.crowded.contains(&code) && self.holds(code)
    }

    /// Of the codes that survive what three replicas do, a failure domain and another disk, the one that stores the
    /// most. From five domains on, one is spare, so that its loss can be healed.
    pub fn safest(&self) -> Option<Code> {
        let candidates: &[_] = match self.disks().len() {
            ..=3 => &[(3, 3)],
            4 | 5 => &[(2, 2), (3, 3)],
            6 => &[(3, 2), (2, 2), (3, 3)],
            _ => &[(4, 2), (3, 2), (2, 2), (3, 3)],
        };
        let codes = candidates.iter().filter_map(|(data, parity)| self.fit(*data, *parity));
        codes
            .filter(|code| code.per_domain < code.parity)
            .reduce(|best, code| if self.gain(code) > self.gain(best) + GAIN_MIN { code } else { best })
    }

    /// [`Sites::safest`], if it gains space.
    pub fn automatic(&self) -> Option<Code> {
        self.safest().filter(|code| self.gain(*code) >= GAIN_MIN)
    }

    /// How much more the pool can store with a code than with replicas, once both are balanced. 1 is twice as much.
    pub fn gain(&self, code: Code) -> f64 {
        let replicated = self.capacity(self.replicas.into(), 1, |most| most);
        let coded = f64::from(code.data)
            * self.capacity(code.width(), code.per_domain.into(), |_| code.parity.into());
        if coded > 0.0 && replicated > 0.0 {
            1.0 / (replicated / coded + REPLICATED_SHARE) - 1.0
        } else {
            0.0
        }
    }

    /// The largest size, as a weight, that each of `width` parts can have. A disk takes at most one of each PG, so a
    /// large one cannot make up for small ones.
    fn capacity(&self, width: usize, per_domain: usize, per_enclosure: impl Fn(usize) -> usize) -> f64 {
        let path = |site: &Site| {
            let enclosures = site.enclosures.iter().map(|(bucket, most)| (*bucket, per_enclosure(*most)));
            // Where OSDs are the failure domains, those of a disk are one.
            let domain = if site.domain < 0 { site.domain } else { site.disk.0 };
            Vec::from_iter(enclosures.chain([(domain, per_domain), (site.disk.0, 1)]))
        };
        let mut leaves = Vec::from_iter(self.sites.values().map(|site| (path(site), site.weight)));
        leaves.sort_by(|a, b| a.0.cmp(&b.0));
        let (mut low, mut high) = (0.0, self.sites.values().map(|site| site.weight).sum::<f64>());
        for _ in 0..CAPACITY_STEPS {
            let part = f64::midpoint(low, high);
            *if usable(&leaves, 0, part) >= part * width as f64 * (1.0 - 1e-9) {
                &mut low
            } else {
                &mut high
            } = part;
        }
        low
    }

    /// Whether an OSD may have a position beside those that have the others.
    pub(crate) fn admits(&self, code: Code, others: &[OsdId], osd: OsdId) -> bool {
        let Some(site) = self.sites.get(&osd) else { return false };
        let others = || others.iter().filter_map(|other| self.sites.get(other));
        let has_place_in = |enclosure| {
            others().filter(|other| other.enclosures.contains(enclosure)).count() < code.parity.into()
        };
        others().all(|other| other.disk != site.disk)
            && others().filter(|other| other.domain == site.domain).count() < code.per_domain.into()
            && (self.crowded.contains(&code) || site.enclosures.iter().all(has_place_in))
    }

    /// Whether a position is, or is coming, where the rule and the code allow it.
    pub fn is_placed(&self, set: &ShardSet, position: usize) -> bool {
        let others = set
            .holders
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != position)
            .filter_map(|(_, holder)| holder.osds().last());
        set.holders[position]
            .osds()
            .last()
            .is_some_and(|osd| self.admits(set.code, &others.collect::<Vec<_>>(), osd))
    }

    pub(crate) fn level(&self, osd: OsdId, more: f64) -> f64 {
        self.sites.get(&osd).map_or(f64::INFINITY, |site| (site.load + more) / site.weight)
    }

    /// The level below which another OSD must stay to get a position of this one. Positions only cross the mean, so
    /// that none moves twice.
    pub(crate) fn level_to_leave_for(&self, osd: OsdId) -> Option<f64> {
        let sum = |of: fn(&Site) -> f64| self.sites.values().map(of).sum::<f64>();
        let (own, mean) = (self.level(osd, 0.0), sum(|site| site.load) / sum(|site| site.weight));
        (own > mean).then(|| (own / TOLERANCE).min(mean.next_up()))
    }

    pub(crate) fn add(&mut self, osd: OsdId, share: f64) {
        self.sites.entry(osd).and_modify(|site| site.load += share);
    }

    /// The least loaded among some OSDs. Ties are broken anew for each PG, so that an OSD has many partners in a rebuild.
    pub(crate) fn lightest(&self, pg: PgId, share: f64, is_allowed: impl Fn(OsdId) -> bool) -> Option<OsdId> {
        let rank = |osd: &OsdId| {
            (self.level(*osd, share).to_bits(), cairn_crush::hash::hash2(pg.seed, osd.0 as u32))
        };
        self.osds().filter(|osd| is_allowed(*osd)).min_by_key(rank)
    }
}

/// What some OSDs, sorted by their paths, can store if each bucket takes a limited number of parts of this size.
fn usable(leaves: &[(Vec<(i32, usize)>, f64)], depth: usize, part: f64) -> f64 {
    let bucket = |same: &[(Vec<(i32, usize)>, f64)]| match same[0].0.get(depth) {
        Some((_, most)) => usable(same, depth + 1, part).min(part * *most as f64),
        None => same.iter().map(|(_, weight)| weight).sum(),
    };
    leaves.chunk_by(|a, b| a.0.get(depth) == b.0.get(depth)).map(bucket).sum()
}
