//! The load by pool, image and client, from the last reports of all OSDs.

use super::REPORT_LIFETIME;
use cairn_core::Steady;
use cairn_types::{
    ClientKey, ClusterLoad, ImageKey, ImageLoad, Load, LoadReport, OsdId, OsdMap, PoolId, Rate, Transfers,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// The busiest images and clients that are listed, and the clients of each image.
pub const IMAGES_MAX: usize = 200;
pub const CLIENTS_MAX: usize = 100;
const CLIENTS_OF_IMAGE_MAX: usize = 3;
/// Reports of an OSD over which rates are averaged: ten seconds, as for those of the cluster.
const REPORTS: usize = 5;
/// Time between two sums, milliseconds: that between two reports.
const SUM_INTERVAL_MS: u64 = 2_000;
/// Time after which a name is looked up again if it is known, and if not, milliseconds.
const NAME_KEPT_MS: (u64, u64) = (30_000, 6_000);
/// Counts are scaled to this time, milliseconds, so that those of reports with different spans can be added.
const SCALE_MS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Loads {
    /// The time of each OSD's newest report, and its last ones.
    reports: BTreeMap<OsdId, (Steady, VecDeque<LoadReport>)>,
    /// The names of the listed images, and when to look them up.
    names: BTreeMap<ImageKey, (Option<String>, Steady)>,
    sum: ClusterLoad,
    sum_at: Steady,
}

#[derive(Default)]
struct Sum {
    reads: Transfers,
    writes: Transfers,
}

impl Sum {
    fn cost(&self) -> u64 {
        self.reads.cost().saturating_add(self.writes.cost())
    }

    fn load(&self) -> Load {
        let rate = |Transfers { bytes, latency }: &Transfers| Rate {
            ops_per_ks: latency.count() / (SCALE_MS / 1_000_000),
            bytes_per_s: bytes / (SCALE_MS / 1_000),
            mean_us: latency.sum_us / latency.count().max(1),
            p50_us: latency.percentile_us(50),
            p99_us: latency.percentile_us(99),
        };
        Load { read: rate(&self.reads), write: rate(&self.writes) }
    }
}

fn busiest<K, V>(
    all: BTreeMap<K, V>,
    cost: impl Fn(&V) -> u64,
    count: usize,
) -> impl Iterator<Item = (K, V)> {
    let mut all = Vec::from_iter(all);
    all.sort_by_cached_key(|(_, value)| Reverse(cost(value)));
    all.into_iter().take(count)
}

impl Loads {
    pub fn take(&mut self, now: Steady, osd: OsdId, mut report: LoadReport, map: Option<&OsdMap>) {
        // An OSD may send any number. The sums for pools follow the others.
        let (osds, pools) = map.map_or((0, 0), |map| (map.osds.len(), map.pools.len()));
        report.parts.truncate(2 * LoadReport::parts_max(osds) + pools);
        let (at, last) = self.reports.entry(osd).or_default();
        if last.len() == REPORTS {
            last.pop_front();
        }
        last.push_back(report);
        *at = now;
    }

    pub fn named(&mut self, now: Steady, names: Vec<(ImageKey, String)>) {
        for (key, name) in names {
            self.names.entry(key).and_modify(|known| *known = (Some(name), now.plus_ms(NAME_KEPT_MS.0)));
        }
        for image in &mut self.sum.images {
            image.name = self.names.get(&image.key).and_then(|(name, _)| name.clone());
        }
    }

    pub fn sum(&self) -> &ClusterLoad {
        &self.sum
    }

    /// Adds the reports up if that is due. Returns the images whose names are to be looked up.
    pub fn tick(&mut self, now: Steady, map: &OsdMap) -> Vec<ImageKey> {
        if now < self.sum_at {
            return Vec::new();
        }
        self.sum_at = now.next_round_ms(SUM_INTERVAL_MS);
        self.reports.retain(|_, (at, _)| now.since(*at) < REPORT_LIFETIME);
        self.sum = self.add_up(map);
        let (mut before, mut wanted) = (std::mem::take(&mut self.names), Vec::new());
        for image in &mut self.sum.images {
            let (name, mut due) = before.remove(&image.key).unwrap_or_default();
            if due <= now {
                due = now.plus_ms(NAME_KEPT_MS.1);
                wanted.push(image.key.clone());
            }
            image.name.clone_from(&name);
            self.names.insert(image.key.clone(), (name, due));
        }
        wanted
    }

    fn add_up(&self, map: &OsdMap) -> ClusterLoad {
        let (mut pools, mut clients) = (BTreeMap::<PoolId, Sum>::new(), BTreeMap::<&ClientKey, Sum>::new());
        let mut images = BTreeMap::<_, (Sum, BTreeMap<&ClientKey, u64>)>::new();
        for (_, reports) in self.reports.values() {
            let span_ms = cairn_types::saturating_sum(reports.iter().map(|report| report.span_ms));
            let Some(times) = SCALE_MS.checked_div(span_ms) else { continue };
            let parts = reports.iter().flat_map(|report| &report.parts);
            for part in parts.filter(|part| map.pools.contains_key(&part.pool)) {
                let add = |sum: &mut Sum| {
                    sum.reads.merge(&part.reads, times);
                    sum.writes.merge(&part.writes, times);
                };
                add(pools.entry(part.pool).or_default());
                let Some(client) = &part.client else { continue };
                add(clients.entry(client).or_default());
                if let Some(image) = &part.image {
                    let (sum, users) = images.entry((part.pool, image)).or_default();
                    add(sum);
                    let cost = users.entry(client).or_default();
                    *cost = cost.saturating_add(part.reads.cost()).saturating_add(part.writes.cost());
                }
            }
        }
        let images =
            busiest(images, |(sum, _)| sum.cost(), IMAGES_MAX).map(|((pool, image), (sum, users))| {
                ImageLoad {
                    key: ImageKey { pool, namespace: image.0.clone(), id: image.1.clone() },
                    name: None,
                    load: sum.load(),
                    clients: busiest(users, |cost| *cost, CLIENTS_OF_IMAGE_MAX)
                        .map(|(client, _)| client.clone())
                        .collect(),
                }
            });
        let clients =
            busiest(clients, Sum::cost, CLIENTS_MAX).map(|(client, sum)| (client.clone(), sum.load()));
        let pools = pools.iter().map(|(pool, sum)| (*pool, sum.load())).collect();
        ClusterLoad { pools, images: images.collect(), clients: clients.collect() }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::core::tests::osd_map;
    use cairn_types::LoadPart;

    /// So many writes of 4 KiB to each image in a span.
    pub fn writes(span_ms: u64, images: impl IntoIterator<Item = (usize, u64)>) -> LoadReport {
        let part = |(image, count): (usize, u64)| {
            let mut writes = Transfers { bytes: count * 4096, ..Transfers::default() };
            (0..count).for_each(|_| writes.latency.add(700));
            let client =
                ClientKey { entity: "client.hv".parse().unwrap(), host: "h".into(), session: image as u64 };
            let image = Some((String::new(), format!("id{image}")));
            LoadPart { pool: PoolId(1), image, client: Some(client), reads: Transfers::default(), writes }
        };
        LoadReport { span_ms, parts: images.into_iter().map(part).collect() }
    }

    #[test]
    fn rates_are_sums_over_osds_whatever_reports_were_lost() {
        let (mut loads, map, at) = (Loads::default(), osd_map(), |s: u64| Steady(s * 1_000_000));
        for second in [2, 4, 6, 8, 10, 12] {
            loads.take(at(second), OsdId(0), writes(2_000, [(1, 200), (2, 1)]), Some(&map));
        }
        loads.take(at(12), OsdId(1), writes(2_500, [(1, 125)]), Some(&map));
        let wanted = loads.tick(at(12), &map);
        loads.named(at(12), vec![(wanted[0].clone(), "db".into())]);
        let rate =
            Rate { ops_per_ks: 150_000, bytes_per_s: 150 * 4096, mean_us: 700, p50_us: 768, p99_us: 1_018 };
        let [first, second] = &loads.sum().images[..] else { panic!() };
        assert_eq!(
            (first.name.as_deref(), first.load.write, second.load.write.ops_per_ks),
            (Some("db"), rate, 500)
        );
        assert_eq!(loads.sum().pools[&PoolId(1)].write.ops_per_ks, 150_500);
        assert_eq!(loads.tick(at(18), &map), wanted[1..], "only the unknown name is looked up again");
        loads.tick(at(20), &map);
        assert_eq!(*loads.sum(), ClusterLoad::default(), "the OSDs no longer report");
    }

    #[test]
    fn memory_is_bounded_with_5000_images() {
        let (mut loads, map) = (Loads::default(), osd_map());
        for round in 0..30 {
            let now = Steady(round as u64 * 2_000_000);
            let images = (0..5_000).map(|n| ((n + 700 * round) % 5_000, 1));
            (0..3).for_each(|osd| loads.take(now, OsdId(osd), writes(2_000, images.clone()), Some(&map)));
            let names = loads.tick(now, &map).into_iter().map(|key| (key, "a".to_owned()));
            loads.named(now, names.collect());
        }
        let kept: usize =
            loads.reports.values().flat_map(|(_, last)| last).map(|report| report.parts.len()).sum();
        assert!(kept < 16_000, "{kept}");
        let ClusterLoad { images, clients, .. } = loads.sum();
        assert_eq!([images.len(), loads.names.len(), clients.len()], [IMAGES_MAX, IMAGES_MAX, CLIENTS_MAX]);
    }
}
