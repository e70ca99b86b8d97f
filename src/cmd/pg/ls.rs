//! `cairn pg ls`.

use super::placed::{Places, has_shards_on, set, state};
use crate::cmd::output::columns;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, pool, print, print_json};
use cairn_types::{OsdId, PgState};

/// List placement groups with their OSDs
#[derive(clap::Args)]
pub struct Args {
    /// Only PGs of this pool
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
    /// Only PGs with a replica or shards on this OSD
    #[arg(long, value_name = "OSD", value_parser = crate::cmd::osd::parse_osd)]
    osd: Option<OsdId>,
    /// Only PGs in this state, such as active+clean
    #[arg(long, value_name = "STATE", value_parser = parse_state)]
    state: Option<PgState>,
}

fn parse_state(text: &str) -> Result<PgState, String> {
    text.parse::<PgState>().map_err(|error| format!("'{text}': {error}"))
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let (map, digest) = block_on(async {
        let session = context.session().await?;
        anyhow::Ok((session.mon.osd_map().await?, session.mon.digest().await?))
    })?;
    let places = Places::new(&map, digest.as_ref())?;
    let mut groups = Vec::new();
    match &args.pool {
        Some(name) => {
            let (id, pool) = pool::find(&map, name)?;
            groups.extend(places.of_pool(id, pool));
        }
        None => map.pools.iter().for_each(|(id, pool)| groups.extend(places.of_pool(*id, pool))),
    }
    groups.retain(|group| {
        args.osd.is_none_or(|osd| {
            group.acting.contains(&osd) || group.up.contains(&osd) || has_shards_on(&map, group.pg, osd)
        }) && args.state.is_none_or(|wanted| match wanted {
            PgState::UNKNOWN => group.state.is_none_or(|state| state == PgState::UNKNOWN),
            wanted => group.state.is_some_and(|state| state.has(wanted)),
        })
    });
    match context.format {
        Format::Json => print_json(&groups),
        Format::Text => print(&columns(
            ["PG", "STATE", "UP", "ACTING"],
            groups.iter().map(|group| {
                let (up, acting) =
                    (set(&group.up, group.up_primary), set(&group.acting, group.acting_primary));
                [group.pg.to_string(), state(group), up, acting]
            }),
        )),
    }
}
