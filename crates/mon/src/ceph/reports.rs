//! Commands that read. Their JSON has the fields of Ceph's that hypervisor stacks use.

use super::commands::{Arguments, Outcome, Output};
use super::{Facts, pools, refuse};
use crate::service::osd::default_size;
use cairn_mon_api::{Status, Usage};
use cairn_types::{EntityKind, Health, HealthStatus};
use cairn_wire::ErrorCode;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

pub fn fsid(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let fsid = facts.map().fsid;
    Ok(Output::Print(format!("{fsid}\n"), json!({ "fsid": fsid })))
}

fn version_text(own: &str) -> String {
    format!("ceph version 16.2.15 (cairn-{own}) pacific (stable)")
}

pub fn version(_: Facts<'_>, _: &Arguments) -> Outcome {
    let version = version_text(env!("CARGO_PKG_VERSION"));
    Ok(Output::Print(format!("{version}\n"), json!({ "version": version })))
}

pub fn versions(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let mut json = json!({ "mon": {}, "mgr": {}, "osd": {}, "overall": {} });
    let processes = facts.figures()?.versions.processes.iter();
    let daemons: BTreeMap<_, _> = processes.map(|it| (&it.name, &it.build.version)).collect();
    for (name, version) in daemons.into_iter().filter(|(name, _)| name.kind() != EntityKind::Client) {
        for group in [name.kind().as_str(), "overall"] {
            let count = &mut json[group][version_text(version)];
            *count = (count.as_u64().unwrap_or(0) + 1).into();
        }
    }
    Ok(Output::Print(format!("{json:#}\n"), json))
}

pub fn settings(_: Facts<'_>, _: &Arguments) -> Outcome {
    Ok(Output::Print(String::new(), json!([])))
}

pub fn setting(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let size = default_size(facts.map());
    match arguments.text("key")? {
        "osd_pool_default_size" => Ok(Output::Print(format!("{size}\n"), size.into())),
        _ => Err(refuse(ErrorCode::NOENT, "cairn has no such setting of Ceph: see `cairn config ls`")),
    }
}

pub fn gib(bytes: u64) -> String {
    format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30))
}

pub fn usage_text(usage: &Usage) -> String {
    format!("{} used, {} / {} avail", gib(usage.used_bytes), gib(usage.avail_bytes), gib(usage.total_bytes))
}

pub fn df(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let figures = facts.figures()?;
    let (usage, share) = (&figures.status.usage, |part: u64, whole: u64| part as f64 / whole.max(1) as f64);
    let row = |name: &str, stored: &str, free: &str| format!("{name:<24} {stored:>12} {free:>12}\n");
    let (mut text, mut pools) =
        (format!("{}\n\n{}", usage_text(usage), row("POOL", "STORED", "MAX AVAIL")), Vec::new());
    for (id, pool) in facts.map().pools.iter().filter(|(id, _)| facts.sees(**id)) {
        let (stat, free) = figures.of_pool(*id);
        text += &row(&pool.name, &gib(stat.stored_bytes), &gib(free));
        let is_compressed = stat.space.compressed_bytes < stat.space.coded_bytes;
        let stats = json!({
            "stored": stat.stored_bytes, "objects": stat.objects, "max_avail": free,
            "bytes_used": stat.used_bytes, "kb_used": stat.used_bytes >> 10,
            "compress_under_bytes": stat.space.coded_bytes * u64::from(is_compressed),
            "compress_bytes_used": stat.space.compressed_bytes * u64::from(is_compressed),
            "percent_used": share(stat.stored_bytes, stat.stored_bytes.saturating_add(free)),
            "quota_bytes": pool.quota_bytes, "quota_objects": pool.quota_objects,
        });
        pools.push(json!({ "name": pool.name, "id": id.0, "stats": stats }));
    }
    let stats = json!({
        "total_bytes": usage.total_bytes, "total_avail_bytes": usage.avail_bytes,
        "total_used_bytes": usage.used_bytes, "total_used_raw_bytes": usage.used_bytes,
        "total_used_raw_ratio": share(usage.used_bytes, usage.total_bytes), "num_osds": facts.map().osds.len(),
    });
    Ok(Output::Print(text, json!({ "stats": stats, "pools": pools })))
}

fn health_of(health: &Health) -> (String, Value) {
    let checks = health.checks.iter().map(|(code, check)| {
        let summary = json!({ "message": check.summary, "count": check.count });
        (code.to_string(), json!({ "severity": HealthStatus::from(check.severity), "summary": summary }))
    });
    let summaries: Vec<_> = health.checks.values().map(|check| format!(" {}", check.summary)).collect();
    let text = format!("{}{}\n", health.status, summaries.join(";"));
    (text, json!({ "status": health.status, "checks": Map::from_iter(checks) }))
}

pub fn health(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let (text, json) = health_of(&facts.figures()?.status.health);
    Ok(Output::Print(text, json))
}

pub fn status(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let Status { fsid, health, mon, osd, pg, pool, usage, .. } = &facts.figures()?.status;
    let (summary, health) = health_of(health);
    let text = format!(
        "id:     {fsid}\nhealth: {summary}mon:    {} daemons, quorum {}\nosd:    {} osds: {} up, {} in\nusage:  {}\n",
        mon.total,
        mon.quorum.join(","),
        osd.total,
        osd.up,
        osd.r#in,
        usage_text(usage)
    );
    let json = json!({
        "fsid": fsid, "health": health, "quorum_names": mon.quorum,
        "monmap": { "epoch": mon.epoch.0, "num_mons": mon.total },
        "osdmap": { "epoch": osd.epoch.0, "num_osds": osd.total, "num_up_osds": osd.up, "num_in_osds": osd.r#in },
        "pgmap": {
            "num_pgs": pg.total, "num_pools": pool.total, "num_objects": pool.objects, "data_bytes": pool.stored_bytes,
            "bytes_used": usage.used_bytes, "bytes_avail": usage.avail_bytes, "bytes_total": usage.total_bytes,
        },
    });
    Ok(Output::Print(text, json))
}

pub fn monitors(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let map = &facts.services.mon;
    let shown = map.mons.iter().enumerate().filter_map(|(rank, (name, mon))| {
        let mut socket = mon.addrs.first()?.socket.first;
        // OpenStack hands these to its clients, which also try msgr1 at any other port.
        if facts.services.osd.announced.on_usual_port.contains(name) {
            socket.set_port(cairn_ceph::USUAL_PORT);
        }
        let (addr, addrs) =
            (format!("{socket}/0"), json!({ "addrvec": [{ "type": "v2", "addr": socket, "nonce": 0 }] }));
        let json =
            json!({ "rank": rank, "name": name, "public_addrs": addrs, "addr": addr, "public_addr": addr });
        Some((format!("{rank}: v2:{addr} mon.{name}\n"), json))
    });
    let (lines, mons): (String, Vec<_>) = shown.unzip();
    let (epoch, fsid) = (map.epoch.0, map.fsid);
    Ok(Output::Print(
        format!("epoch {epoch}\nfsid {fsid}\n{lines}"),
        json!({ "epoch": epoch, "fsid": fsid, "mons": mons }),
    ))
}

pub fn osd_map(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let map = facts.map();
    let mut text = format!("epoch {}\nfsid {}\n", map.epoch.0, map.fsid);
    text.extend(map.pools.iter().map(pools::line));
    let osds = map
        .osds
        .iter()
        .map(|(id, osd)| json!({ "osd": id.0, "up": u8::from(osd.up), "in": u8::from(osd.is_in()) }));
    let json = json!({
        "epoch": map.epoch.0, "fsid": map.fsid, "require_min_compat_client": "mimic", "require_osd_release": "pacific",
        "pools": Vec::from_iter(map.pools.iter().map(pools::document)), "osds": Vec::from_iter(osds),
    });
    Ok(Output::Print(text, json))
}
