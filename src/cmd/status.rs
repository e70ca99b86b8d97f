//! `cairn status`.

use super::Context;
use super::session::block_on;
use super::text::{bytes, counted};
use crate::cmd::show;
use cairn_admin::queries::cluster::ShowStatus;
use cairn_admin::query::Query;
use cairn_api::document::balancer::progress;
use cairn_mon_api::Status;
use std::fmt::Write;

/// Prints the status summary of the cluster.
pub fn run(context: &Context) -> anyhow::Result<()> {
    let status = block_on(async {
        let reader = context.reader().await?;
        let status = ShowStatus {}.read(&reader).await?;
        context.follow_monitors(&reader.mon).await;
        Ok(status)
    })?;
    show(context.format, status, |status| text(&status))
}

fn text(status: &Status) -> String {
    let mut out = String::new();
    let Status { mon, mgr, osd, pool, pg, usage, io, .. } = status;
    // Writing to a `String` cannot fail.
    let _ = writeln!(out, "  cluster:\n    id:     {}\n    health: {}", status.fsid, status.health.status);
    for check in status.health.checks.values() {
        let _ = writeln!(out, "            {}", check.summary);
    }
    let _ = writeln!(out, "\n  services:");
    let leader = mon.leader.as_ref().map_or("no leader".to_owned(), |leader| format!("leader {leader}"));
    let _ = writeln!(
        out,
        "    mon: {}, quorum {} ({leader})",
        counted(mon.total, "daemon"),
        mon.quorum.join(",")
    );
    let active = mgr.active.as_ref().map_or("none active".to_owned(), |name| format!("{name}(active)"));
    let standbys = if mgr.standbys.is_empty() {
        String::new()
    } else {
        format!(", standbys: {}", mgr.standbys.join(", "))
    };
    let _ = writeln!(out, "    mgr: {active}{standbys}");
    let _ = writeln!(
        out,
        "    osd: {}: {} up, {} in; epoch {}",
        counted(osd.total, "osd"),
        osd.up,
        osd.r#in,
        osd.epoch
    );
    if !osd.flags.is_empty() {
        let _ = writeln!(out, "         flags {}", osd.flags.join(","));
    }
    let _ =
        writeln!(out, "\n  data:\n    pools:   {}, {}", counted(pool.total, "pool"), counted(pg.total, "pg"));
    let _ = writeln!(out, "    objects: {}, {}", counted(pool.objects, "object"), bytes(pool.stored_bytes));
    let (used, avail, total) = (usage.used_bytes, usage.avail_bytes, usage.total_bytes);
    let _ = writeln!(out, "    usage:   {} used, {} / {} avail", bytes(used), bytes(avail), bytes(total));
    for (what, count) in [("degraded", pg.degraded), ("misplaced", pg.misplaced)] {
        if count > 0 {
            let share = count as f64 * 100.0 / pg.copies.max(1) as f64;
            let _ = writeln!(out, "             {count}/{} objects {what} ({share:.3}%)", pg.copies);
        }
    }
    if pg.unfound > 0 {
        let _ = writeln!(out, "             {} unfound", counted(pg.unfound, "object"));
    }
    let mut states: Vec<_> = pg.states.iter().collect();
    states.sort_by_key(|(state, count)| (std::cmp::Reverse(**count), **state));
    let width = states.first().map_or(0, |(_, count)| count.to_string().len());
    for (n, (state, count)) in states.into_iter().enumerate() {
        let head = if n == 0 { "pgs:" } else { "" };
        let _ = writeln!(out, "    {head:<8} {count:<width$} {state}");
    }
    if let Some(movement) = &status.movement {
        let _ = writeln!(out, "    moving:  {}", progress(movement));
    }
    let client = io.read_bytes_per_s + io.write_bytes_per_s + io.read_ops_per_s + io.write_ops_per_s > 0;
    let recovery = io.recovery_bytes_per_s + io.recovery_objects_per_s > 0;
    if client || recovery {
        let _ = writeln!(out, "\n  io:");
    }
    if client {
        let (read, write) = (bytes(io.read_bytes_per_s), bytes(io.write_bytes_per_s));
        let (read_ops, write_ops) = (io.read_ops_per_s, io.write_ops_per_s);
        let _ =
            writeln!(out, "    client:   {read}/s rd, {write}/s wr, {read_ops} op/s rd, {write_ops} op/s wr");
    }
    if recovery {
        let rate = bytes(io.recovery_bytes_per_s);
        let _ = writeln!(out, "    recovery: {rate}/s, {} objects/s", io.recovery_objects_per_s);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::{MgrStatus, MonStatus, OsdStatus, PgStatus, PoolStatus, Usage};
    use cairn_types::{Epoch, Fsid, Health, IoRates, Movement, PgState, Timestamp};

    #[test]
    fn the_status_reads_as_operators_expect() {
        let clean = PgState::ACTIVE | PgState::CLEAN;
        let status = Status {
            fsid: Fsid([3; 16]),
            time: Timestamp(0),
            health: Health::default(),
            mon: MonStatus {
                epoch: Epoch(1),
                total: 3,
                quorum: vec!["a".to_owned(), "b".to_owned()],
                leader: Some("a".to_owned()),
                changing: false,
            },
            mgr: MgrStatus { active: Some("x".to_owned()), standbys: vec!["y".to_owned()] },
            osd: OsdStatus { epoch: Epoch(9), total: 3, up: 2, r#in: 3, flags: vec!["noout".to_owned()] },
            pool: PoolStatus { total: 1, objects: 4, stored_bytes: 1536 },
            pg: PgStatus {
                total: 32,
                states: [(clean, 30), (PgState::UNKNOWN, 2)].into(),
                copies: 12,
                degraded: 3,
                misplaced: 0,
                unfound: 0,
            },
            usage: Usage::default(),
            io: IoRates { write_ops_per_s: 7, ..IoRates::default() },
            movement: Some(Movement { objects_total: 12, objects_left: 3, seconds_left: Some(300) }),
        };
        let text = text(&status);
        for line in [
            "    health: HEALTH_OK\n",
            "    mon: 3 daemons, quorum a,b (leader a)\n",
            "    mgr: x(active), standbys: y\n",
            "    osd: 3 osds: 2 up, 3 in; epoch e9\n         flags noout\n",
            "    pools:   1 pool, 32 pgs\n",
            "    objects: 4 objects, 1.5 KiB\n",
            "             3/12 objects degraded (25.000%)\n",
            "    pgs:     30 active+clean\n",
            "    moving:  75% done, 3 objects to copy, about 5 min left\n",
            "    client:   0 B/s rd, 0 B/s wr, 0 op/s rd, 7 op/s wr\n",
        ] {
            assert!(text.contains(line), "{line:?} is not in\n{text}");
        }
    }
}
