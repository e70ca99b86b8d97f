//! Commands that show what the cluster does and has done.

use super::commands::{Arguments, Outcome, Output};
use super::{Facts, refuse};
use cairn_mon_api::log::{Importance, LogQuery};
use cairn_types::{Load, PgCounts};
use cairn_wire::ErrorCode;
use serde_json::{Map, Value, json};

/// Entries that `ceph log last` shows without a number.
const LOG_LINES: u64 = 20;

pub fn log(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    facts.may_read_statistics()?;
    if arguments.text("channel").is_ok_and(|channel| !["*", "cluster"].contains(&channel)) {
        return Err(refuse(
            ErrorCode::INVAL,
            "cairn has only the channel cluster: use `cairn user log` for the audit log",
        ));
    }
    let least = match arguments.text("level") {
        Ok("error") => Importance::Error,
        Ok("warn" | "sec") => Importance::Warning,
        _ => Importance::Info,
    };
    let count = arguments.get("num").as_u64().unwrap_or(LOG_LINES).try_into().unwrap_or(u32::MAX);
    let lines = facts.services.log.page(LogQuery { least, count, ..LogQuery::ALL }).into_iter().map(|(seq, entry)| {
        let (stamp, message) = (entry.at.to_string().replace('Z', "000+0000"), entry.message());
        let priority = format!("[{}]", entry.importance.mark());
        let json = json!({
            "name": "mon", "rank": "mon", "addrs": { "addrvec": [] }, "stamp": stamp, "seq": seq, "channel": "cluster",
            "priority": priority, "message": message,
        });
        (format!("{stamp} mon (mon) {seq} : cluster {priority} {message}\n"), json)
    });
    let (text, json): (String, Vec<_>) = lines.unzip();
    Ok(Output::Print(text, json.into()))
}

pub fn pool_stats(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let only = arguments.text("pool_name").ok().map(|name| facts.pool(name)).transpose()?.map(|(id, _)| id);
    let (figures, mut text, mut all) = (facts.figures()?, String::new(), Vec::new());
    for (id, pool) in
        facts.map().pools.iter().filter(|(id, _)| facts.sees(**id) && only.is_none_or(|it| it == **id))
    {
        let (mut lines, mut recovery, mut rates) = (Vec::new(), Map::new(), Map::new());
        let PgCounts { copies, degraded, misplaced, .. } = figures.of_pool(*id).0.counts;
        for (word, count) in
            [("degraded", degraded), ("misplaced", misplaced)].into_iter().filter(|(_, n)| *n > 0)
        {
            let ratio = count as f64 / copies.max(1) as f64;
            lines.push(format!("{count}/{copies} objects {word} ({:.3}%)", 100.0 * ratio));
            let fields = [("objects", json!(count)), ("total", json!(copies)), ("ratio", json!(ratio))];
            recovery.extend(fields.map(|(name, value)| (format!("{word}_{name}"), value)));
        }
        if let Some(Load { read, write }) = figures.loads.get(id) {
            let [reads, writes] = [read, write].map(|rate| rate.ops_per_s().round() as u64);
            let [read_kib, write_kib] = [read, write].map(|rate| rate.bytes_per_s >> 10);
            lines.push(format!(
                "client io {read_kib} KiB/s rd, {write_kib} KiB/s wr, {reads} op/s rd, {writes} op/s wr"
            ));
            let fields = [
                ("read_bytes_sec", read.bytes_per_s),
                ("write_bytes_sec", write.bytes_per_s),
                ("read_op_per_sec", reads),
                ("write_op_per_sec", writes),
            ];
            rates.extend(fields.map(|(name, value)| (name.to_owned(), Value::from(value))));
        }
        let lines = if lines.is_empty() { "nothing is going on".to_owned() } else { lines.join("\n  ") };
        text += &format!("pool {} id {id}\n  {lines}\n\n", pool.name);
        all.push(json!({
            "pool_name": pool.name, "pool_id": id.0, "recovery": recovery, "recovery_rate": {}, "client_io_rate": rates,
        }));
    }
    Ok(Output::Print(text, all.into()))
}

pub fn osd_perf(facts: Facts<'_>, _: &Arguments) -> Outcome {
    facts.may_read_statistics()?;
    let each = facts.figures()?.osds.iter().map(|(osd, stat)| {
        let (ms, ns) = (stat.commit_us / 1_000, u64::from(stat.commit_us) * 1_000);
        let stats = json!({ "commit_latency_ms": ms, "apply_latency_ms": ms, "commit_latency_ns": ns, "apply_latency_ns": ns });
        (format!("{:>3}  {ms:>18}  {ms:>17}\n", osd.0), json!({ "id": osd.0, "perf_stats": stats }))
    });
    let (lines, infos): (String, Vec<_>) = each.unzip();
    let text = format!("osd  commit_latency(ms)  apply_latency(ms)\n{lines}");
    Ok(Output::Print(text, json!({ "pg_ready": true, "osdstats": { "osd_perf_infos": infos } })))
}
