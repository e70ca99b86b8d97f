//! Writes an OSD map in Ceph's format, because `osdmaptool` has no options for most of what decides placement.

use cairn_types::{OsdId, OsdInfo, OsdMap, PgId, Pool, SharedMap};

#[derive(Default)]
struct Writer(Vec<u8>);

impl Writer {
    fn words(&mut self, words: impl IntoIterator<Item = u32>) {
        self.0.extend(words.into_iter().flat_map(u32::to_le_bytes));
    }

    /// Fields that are 0 or empty.
    fn zeros(&mut self, bytes: usize) {
        self.0.resize(self.0.len() + bytes, 0);
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, write: impl Fn(&mut Writer, T)) {
        let items = Vec::from_iter(items);
        self.words([items.len() as u32]);
        items.into_iter().for_each(|item| write(self, item));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.list(bytes, |out, byte| out.0.push(*byte));
    }

    fn versioned(&mut self, version: u8, oldest_reader: u8, write: impl FnOnce(&mut Writer)) {
        let mut inner = Writer::default();
        write(&mut inner);
        self.0.extend([version, oldest_reader]);
        self.bytes(&inner.0);
    }

    fn by_pg<V>(&mut self, entries: &SharedMap<PgId, V>, write: impl Fn(&mut Writer, &V)) {
        self.list(entries, |out, (pg, value)| {
            out.0.push(1);
            out.words([pg.pool.0 as u32, 0, pg.seed, u32::MAX]);
            write(out, value);
        });
    }

    fn osds(&mut self, osds: &[OsdId]) {
        self.list(osds, |out, osd| out.words([osd.0 as u32]));
    }

    fn pool(&mut self, pool: &Pool) {
        const REPLICATED: u8 = 1;
        const RJENKINS: u8 = 2;
        const HASHPSPOOL: u32 = 1;
        self.versioned(5, 5, |out| {
            out.0.extend([REPLICATED, pool.size, pool.crush_rule as u8, RJENKINS]);
            out.words([pool.pg_num, pool.pgp_num]);
            // Localized groups, last change, snapshots, owner.
            out.zeros(8 + 4 + 20 + 8);
            out.words([HASHPSPOOL, 0, 0]);
        });
    }
}

/// Uses the oldest version that has upmaps.
pub fn encode(map: &OsdMap) -> Vec<u8> {
    const ADDRESS_BYTES: usize = 136;
    let count = map.osds.keys().next_back().map_or(0, |last| last.0 + 1);
    let each =
        |field: fn(&OsdInfo) -> u32| (0..count).map(move |osd| map.osds.get(&OsdId(osd)).map_or(0, field));
    let of_clients = |out: &mut Writer| {
        out.zeros(16);
        out.words([map.epoch.0, 0, 0, 0, 0]);
        out.list(&map.pools, |out, (id, pool)| {
            out.words([id.0 as u32, 0]);
            out.pool(pool);
        });
        out.list(&map.pools, |out, (id, pool)| {
            out.words([id.0 as u32, 0]);
            out.bytes(pool.name.as_bytes());
        });
        out.words([map.pool_max.0 as u32, 0, count as u32]);
        out.list(each(|osd| 1 + 2 * u32::from(osd.up)), |out, state| out.0.push(state as u8));
        out.list(each(|osd| osd.weight.0), |out, weight| out.words([weight]));
        out.list(0..count, |out, _| out.zeros(ADDRESS_BYTES));
        out.by_pg(&map.pg_temp, |out, set| out.osds(set));
        out.by_pg(&map.primary_temp, |out, osd| out.words([osd.0 as u32]));
        out.list(each(|osd| osd.primary_affinity.0), |out, affinity| out.words([affinity]));
        out.bytes(map.crush.bytes());
        // Erasure code profiles.
        out.zeros(4);
        out.by_pg(&map.upmap, |out, set| out.osds(set));
        out.by_pg(&map.upmap_items, |out, pairs| {
            out.list(pairs, |out, (from, to)| out.words([from.0 as u32, to.0 as u32]))
        });
    };
    let mut out = Writer::default();
    out.versioned(7, 7, |out| {
        out.versioned(4, 1, of_clients);
        // Of the nine fields that only OSDs need, the tool reads the extended information of each OSD.
        out.versioned(1, 1, |out| {
            out.zeros(7 * 4);
            out.list(0..count, |out, _| out.versioned(1, 1, |out| out.zeros(16)));
            out.zeros(4);
        });
    });
    out.0
}
