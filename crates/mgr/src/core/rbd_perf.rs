//! The answer to `rbd perf image iostat` and `iotop`.

use cairn_ceph::namespaces::access;
use cairn_types::{ClusterLoad, ImageLoad, Load, OsdMap, Rights};
use serde_json::{Map, Value, json};

/// The figures of an image, in this order. Latencies are means in nanoseconds.
const FIGURES: [&str; 6] =
    ["write_ops", "read_ops", "write_bytes", "read_bytes", "write_latency", "read_latency"];

/// The arguments of a command, if it is that one. Its text ends with a stray quote.
pub fn parse(json: &str) -> Option<Value> {
    let arguments = serde_json::Deserializer::from_str(json).into_iter::<Value>().next()?.ok()?;
    (arguments["prefix"] == "rbd perf image stats").then_some(arguments)
}

/// The busiest images that a client with these rights may read.
pub fn answer(arguments: &Value, map: &OsdMap, load: &ClusterLoad, rights: &Rights) -> String {
    let wanted = arguments["pool_spec"].as_str().unwrap_or_default();
    let order = FIGURES.iter().position(|name| arguments["sort_by"] == *name).unwrap_or(0);
    let (mut places, mut rows) = (Vec::new(), Vec::new());
    for ImageLoad { key, name, load: Load { read, write }, .. } in &load.images {
        let Some(pool) = map.pools.get(&key.pool) else { continue };
        let place = if key.namespace.is_empty() {
            pool.name.clone()
        } else {
            format!("{}/{}", pool.name, key.namespace)
        };
        let may_read = *rights == Rights::Monitoring || access(rights, key.pool, &key.namespace).is_some();
        if !may_read || ![&place, &pool.name, ""].contains(&wanted) {
            continue;
        }
        if !places.contains(&place) {
            places.push(place.clone());
        }
        let number = places.iter().position(|known| *known == place).unwrap_or_default();
        let [a, b, c, d] =
            [write.bytes_per_s, read.bytes_per_s, write.mean_us, read.mean_us].map(|it| it as f64);
        let figures = [write.ops_per_s(), read.ops_per_s(), a, b, c * 1e3, d * 1e3];
        rows.push((format!("{number}/{}", name.as_ref().unwrap_or(&key.id)), figures));
    }
    rows.sort_by(|(_, one), (_, other)| other[order].total_cmp(&one[order]));
    let stats: Vec<_> = rows.into_iter().map(|(image, figures)| json!({ image: figures })).collect();
    let places: Map<_, _> =
        places.into_iter().enumerate().map(|(at, place)| (at.to_string(), place.into())).collect();
    json!({ "stat_descriptors": FIGURES, "pool_descriptors": places, "stats": stats }).to_string()
}
