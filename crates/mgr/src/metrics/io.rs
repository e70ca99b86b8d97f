//! Metrics of the I/O of pools, and of the busiest images and clients.

use super::list::*;
use super::page::Page;
use cairn_types::{ClusterLoad, Load, OsdMap, Rate};
use std::collections::BTreeSet;

pub(super) fn add(page: &mut Page, map: &OsdMap, load: &ClusterLoad) {
    for id in map.pools.keys() {
        for (direction, rate) in directions(load.pools.get(id).copied().unwrap_or_default()) {
            let id = &id.to_string();
            page.add(&POOL_OPS_RATE, [id, direction], rate.ops_per_s());
            page.add(&POOL_BYTES_RATE, [id, direction], rate.bytes_per_s);
            quantiles(rate).for_each(|(quantile, s)| page.add(&POOL_LATENCY, [id, direction, quantile], s));
        }
    }
    // For some seconds, a removed image and its successor may have the same name.
    let mut named = BTreeSet::new();
    for image in &load.images {
        let (Some(pool), Some(name)) = (map.pools.get(&image.key.pool), &image.name) else { continue };
        let (pool, namespace) = (&pool.name, &image.key.namespace);
        if !named.insert((pool, namespace, name)) {
            continue;
        }
        for (direction, rate) in directions(image.load) {
            page.add(&IMAGE_OPS_RATE, [pool, namespace, name, direction], rate.ops_per_s());
            page.add(&IMAGE_BYTES_RATE, [pool, namespace, name, direction], rate.bytes_per_s);
            for (quantile, seconds) in quantiles(rate) {
                page.add(&IMAGE_LATENCY, [pool, namespace, name, direction, quantile], seconds);
            }
        }
    }
    // Sessions come and go, and each would be a series of its own.
    let mut hosts = std::collections::BTreeMap::<_, (f64, f64)>::new();
    for (client, load) in &load.clients {
        for (direction, rate) in directions(*load) {
            let (ops, bytes) = hosts.entry((client.entity.to_string(), &client.host, direction)).or_default();
            (*ops, *bytes) = (*ops + rate.ops_per_s(), *bytes + rate.bytes_per_s as f64);
        }
    }
    for ((key, host, direction), (ops, bytes)) in hosts {
        page.add(&CLIENT_OPS_RATE, [&key, host, direction], ops);
        page.add(&CLIENT_BYTES_RATE, [&key, host, direction], bytes);
    }
}

fn directions(load: Load) -> [(&'static str, Rate); 2] {
    [("read", load.read), ("write", load.write)]
}

fn quantiles(rate: Rate) -> impl Iterator<Item = (&'static str, f64)> {
    let all = [("50", rate.p50_us), ("99", rate.p99_us)].into_iter().filter(move |_| rate.ops_per_ks > 0);
    all.map(|(percentile, us)| (percentile, us as f64 / 1e6))
}
