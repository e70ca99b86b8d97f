//! A cluster that is only a map and sizes.

use cairn_balance::{Limits, Model, Plan, complete_set};
use cairn_crush::layout::{Layout, write_upmap};
use cairn_crush::{Scratch, binary, text};
use cairn_types::*;
use std::collections::BTreeMap;

pub const TIB: u64 = 1 << 40;
pub const FIRST: PoolId = PoolId(1);

pub fn limits() -> Limits {
    Limits::new(Ratio::percent(5), 4096, 32_768)
}

/// Rule 0 takes all hosts, rule 1 the first three.
pub fn crush(hosts: &[&[u64]]) -> CrushBlob {
    let mut out = "tunable choose_local_tries 0\ntunable choose_local_fallback_tries 0\ntunable choose_total_tries 50\n\
                   tunable chooseleaf_descend_once 1\ntunable chooseleaf_vary_r 1\ntunable chooseleaf_stable 1\n\
                   tunable straw_calc_version 1\ntunable allowed_bucket_algs 54\n"
        .to_owned();
    out.extend((0..hosts.concat().len()).map(|osd| format!("device {osd} osd.{osd}\n")));
    out += "type 0 osd\ntype 1 host\ntype 3 rack\ntype 11 root\n";
    let mut ids = 2..;
    let mut bucket = |kind: &str, name: String, items: &[(String, u64)]| {
        let id = if name == "default" { 1 } else { ids.next().unwrap() };
        out += &format!("{kind} {name} {{\nid -{id}\nalg straw2\nhash 0\n");
        out.extend(items.iter().map(|(item, weight)| format!("item {item} weight {weight}\n")));
        out += "}\n";
        (name, items.iter().map(|(_, weight)| weight).sum::<u64>())
    };
    let (mut osds, mut items) = (0.., Vec::new());
    for (n, disks) in hosts.iter().enumerate() {
        let disks: Vec<_> =
            disks.iter().zip(&mut osds).map(|(size, osd)| (format!("osd.{osd}"), *size)).collect();
        items.push(bucket("host", format!("h{n}"), &disks));
    }
    bucket("root", "few".to_owned(), &items[..3]);
    if items.len() > 20 {
        items =
            items.chunks(20).enumerate().map(|(n, hosts)| bucket("rack", format!("r{n}"), hosts)).collect();
    }
    bucket("root", "default".to_owned(), &items);
    for (id, root) in ["default", "few"].iter().enumerate() {
        out += &format!(
            "rule in_{root} {{\nid {id}\ntype replicated\nmin_size 1\nmax_size 10\nstep take {root}\n\
             step chooseleaf firstn 0 type host\nstep emit\n}}\n"
        );
    }
    CrushBlob::new(1, binary::encode(&text::compile(&out).unwrap()).unwrap())
}

pub struct Cluster {
    pub map: OsdMap,
    pub sizes: Vec<u64>,
    pub pgs: BTreeMap<PgId, PgReport>,
    /// Bytes that were copied between OSDs.
    pub moved: u64,
}

impl Cluster {
    /// Hosts with disks of these sizes, in TiB.
    pub fn new(hosts: &[&[u64]]) -> Cluster {
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), crush(hosts));
        let sizes: Vec<u64> = hosts.concat().iter().map(|size| size * TIB).collect();
        for osd in 0..sizes.len() {
            map.osds.insert(OsdId(osd as i32), OsdInfo { up: true, ..OsdInfo::new(OsdUuid([0; 16])) });
        }
        Cluster { map, sizes, pgs: BTreeMap::new(), moved: 0 }
    }

    /// Adds a pool of three replicas that takes this share of the raw space.
    pub fn with_pool(self, pg_num: u32, fill: f64) -> Cluster {
        self.with(Pool::new("pool", 3, pg_num), fill)
    }

    pub fn with(mut self, entry: Pool, fill: f64) -> Cluster {
        let pool = PoolId(self.map.pools.len() as i64 + 1);
        let stored = (self.raw() as f64 * fill) as u64 / u64::from(entry.size);
        for pg in (0..entry.pg_num).map(|seed| PgId { pool, seed }) {
            let stored_bytes = stored >> pg.hash_bits(entry.pg_num);
            let report = PgReport {
                coding: None,
                space: None,
                pg,
                epoch: Epoch(1),
                state: PgState::ACTIVE | PgState::CLEAN,
                up: Vec::new(),
                acting: Vec::new(),
                last_epoch_clean: Epoch(1),
                last_scrub: Timestamp(0),
                objects: stored_bytes >> 22,
                stored_bytes,
                counts: PgCounts::default(),
                blocked_by: Vec::new(),
            };
            self.pgs.insert(pg, report);
        }
        self.map.pools.insert(pool, entry);
        self.remap();
        self.backfill();
        self.moved = 0;
        self
    }

    pub fn raw(&self) -> u64 {
        self.sizes.iter().sum()
    }

    pub fn pool(&mut self, pool: PoolId) -> &mut Pool {
        self.map.pools.get_mut(&pool).unwrap()
    }

    pub fn remap(&mut self) {
        let (layout, mut scratch) = (Layout::of(&self.map).unwrap(), Scratch::new());
        for (pg, report) in &mut self.pgs {
            report.up = layout.set(*pg, &mut scratch).into_iter().map(OsdId).collect();
        }
    }

    pub fn misplaced(&self) -> u64 {
        let receivers = |pg: &PgReport| pg.up.iter().filter(|osd| !pg.acting.contains(osd)).count() as u64;
        self.pgs.values().map(|pg| pg.stored_bytes * receivers(pg)).sum()
    }

    pub fn backfill(&mut self) {
        self.moved += self.misplaced();
        self.pgs.values_mut().for_each(|pg| pg.acting = pg.up.clone());
    }

    pub fn digest(&self) -> Digest {
        let stat =
            |(osd, size): (i32, &u64)| (OsdId(osd), OsdStat { total_bytes: *size, ..OsdStat::default() });
        let mut digest = Digest { osds: (0..).zip(&self.sizes).map(stat).collect(), ..Digest::default() };
        for report in self.pgs.values() {
            let pool = digest.pools.entry(report.pg.pool).or_default();
            pool.stored_bytes += report.stored_bytes;
            for osd in &report.acting {
                let stat = digest.osds.get_mut(osd).unwrap();
                stat.pgs += 1;
                stat.used_bytes += report.stored_bytes;
                pool.used_bytes += report.stored_bytes;
            }
        }
        digest
    }

    pub fn fills(&self) -> Vec<f64> {
        self.digest().osds.values().map(|stat| stat.used_bytes as f64 / stat.total_bytes as f64).collect()
    }

    /// Percentage of the raw space in use when the first OSD is full, if all PGs grow in proportion.
    pub fn usable(&self) -> f64 {
        let used = self.digest().sum_of_pools(|pool| pool.used_bytes);
        100.0 * used as f64 / self.raw() as f64 / self.fills().into_iter().fold(0.0, f64::max)
    }

    pub fn ask<T>(&self, question: impl FnOnce(Model<'_>) -> T) -> T {
        let layout = Layout::of(&self.map).unwrap();
        question(Model::new(&self.map, &layout, &self.digest().osds, |pg| self.pgs.get(&pg)).unwrap())
    }

    pub fn plan(&self) -> Plan {
        self.ask(|model| model.plan(limits()))
    }

    /// Checks and stores up sets, as the monitors do.
    pub fn apply(&mut self, sets: &BTreeMap<PgId, Vec<OsdId>>) {
        let (layout, mut scratch) = (Layout::of(&self.map).unwrap(), Scratch::new());
        for (pg, set) in sets {
            let set: Vec<i32> = set.iter().map(|osd| osd.0).collect();
            layout.check(*pg, &set, &mut scratch).unwrap();
            write_upmap(&mut self.map, *pg, &layout.by_crush(*pg, &mut scratch), &set);
        }
        self.remap();
    }

    pub fn upmaps(&self) -> usize {
        self.map.upmap.len() + self.map.upmap_items.len()
    }

    /// Takes one step of the autoscaler. Only the PGs of a small pool move.
    pub fn scale(&mut self) -> bool {
        match self.ask(|model| (model.next_pg_num(100), model.next_pgp_num(limits()))) {
            (Some(split), _) => {
                let before = self.pool(split.pool).pg_num;
                self.pool(split.pool).split_to(split.to);
                for pg in (0..split.to).rev().map(|seed| PgId { pool: split.pool, seed }) {
                    let parent = self.pgs[&pg.ancestor(before)].clone();
                    let stored_bytes =
                        parent.stored_bytes >> (pg.hash_bits(split.to) - parent.pg.hash_bits(before));
                    self.pgs.insert(pg, PgReport { pg, stored_bytes, objects: stored_bytes >> 22, ..parent });
                }
            }
            (None, Some(step)) if self.ask(|model| model.is_cheap_to_move(step.pool)) => {
                let before = std::mem::replace(&mut self.pool(step.pool).pgp_num, step.to);
                for seed in before..step.to {
                    write_upmap(&mut self.map, PgId { pool: step.pool, seed }, &[], &[]);
                }
                self.remap();
                return true;
            }
            (None, Some(step)) => self.pool(step.pool).pgp_num = step.to,
            (None, None) => return false,
        }
        self.apply(&self.pgs.iter().map(|(pg, report)| (*pg, report.up.clone())).collect());
        true
    }

    /// Runs autoscaler and balancer until they rest. Returns the number of rounds.
    pub fn settle(&mut self) -> usize {
        let (layout, mut scratch) = (Layout::of(&self.map).unwrap(), Scratch::new());
        let complete = |pg: &PgId| Some((*pg, complete_set(&self.map, &layout, *pg, &mut scratch)?));
        let completed = self.pgs.keys().filter_map(complete).collect();
        self.apply(&completed);
        for round in 0..300 {
            self.backfill();
            if !self.scale() {
                let plan = self.plan();
                if plan == Plan::default() {
                    return round;
                }
                self.apply(&plan.sets);
            }
        }
        panic!("the planner does not rest");
    }
}
