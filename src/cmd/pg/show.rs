//! `cairn pg show`.

use super::parse_pg;
use super::placed::{Places, set, state};
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json, table};
use cairn_types::{Holder, OsdMap, PgId, PgState};

/// Show OSDs and state of a placement group
#[derive(clap::Args)]
pub struct Args {
    /// Id of the placement group, such as 1.1f
    #[arg(value_parser = parse_pg)]
    pg: PgId,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let (map, digest) = block_on(async {
        let session = context.session().await?;
        anyhow::Ok((session.mon.osd_map().await?, session.mon.digest().await?))
    })?;
    let places = Places::new(&map, digest.as_ref())?;
    let pg = args.pg;
    let placed = places.one(pg).ok_or_else(|| {
        cairn_admin::missing(format!("there is no placement group {pg}; `cairn pg ls` lists them"))
    })?;
    if context.format == Format::Json {
        return print_json(&placed);
    }
    let since = placed.for_ms.map_or_else(String::new, |ms| format!(", for {:.1} s", ms as f64 / 1000.0));
    let pool = map.pools.get(&pg.pool).map_or_else(String::new, |pool| pool.name.clone());
    let has_unfound = placed
        .state
        .is_some_and(|state| state.has_any(PgState::RECOVERY_UNFOUND | PgState::BACKFILL_UNFOUND));
    let mut rows = vec![
        ("pg", pg.to_string()),
        ("pool", pool),
        ("state", format!("{}{since}", state(&placed))),
        ("up", set(&placed.up, placed.up_primary)),
        ("acting", set(&placed.acting, placed.acting_primary)),
    ];
    for set in &placed.shards {
        let holders: Vec<_> = set.holders.iter().map(|one| holder(&map, one)).collect();
        rows.push(("shards", format!("{} on {}", set.code, holders.join(", "))));
    }
    let awaited = placed
        .blocked_by
        .iter()
        .map(|osd| format!("{osd} ({})", if map.is_up(*osd) { "up" } else { "down" }));
    if !placed.blocked_by.is_empty() {
        rows.push(("waits for", awaited.collect::<Vec<_>>().join(", ")));
    } else if placed.state.is_some_and(|state| state.has(PgState::PEERED)) {
        rows.push(("waits for", "more replicas: it has fewer than min_size".to_owned()));
    }
    if has_unfound {
        rows.push(("unfound", format!("`cairn pg ls-unfound {pg}` lists objects without a known copy")));
    }
    print(&table(&rows))
}

fn holder(map: &OsdMap, holder: &Holder) -> String {
    let mut text = match holder.osd {
        None => "none".to_owned(),
        Some(osd) if !map.is_up(osd) => format!("{osd} (down)"),
        Some(osd) if !holder.is_complete => format!("{osd} (incomplete)"),
        Some(osd) => osd.to_string(),
    };
    text.extend(holder.target.map(|(osd, _)| format!(" -> {osd}")));
    text
}
