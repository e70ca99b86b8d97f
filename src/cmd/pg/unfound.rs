//! `cairn pg ls-unfound`: objects without a known copy.

use super::parse_pg;
use crate::cmd::output::columns;
use crate::cmd::pool_client;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json};
use cairn_admin::actions::pg::{explain, pool_of, still_searched};
use cairn_types::PgId;
use cairn_wire::op::{UnfoundObject, WitnessState};
use serde_json::json;

/// List unfound objects, and the OSDs that may have them
#[derive(clap::Args)]
pub struct Ls {
    /// Id of the placement group, such as 1.1f
    #[arg(value_parser = parse_pg)]
    pg: PgId,
    /// Maximum number of objects to list
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: u32,
}

fn state_name(state: WitnessState) -> &'static str {
    match state {
        WitnessState::Asked => "asked",
        WitnessState::Silent => "not asked yet",
        WitnessState::Down => "down",
    }
}

pub fn ls(context: &Context, args: &Ls) -> anyhow::Result<()> {
    let pg = args.pg;
    let (unfound, objects) = block_on(async {
        let pool = pool_of(&pool_client::client(context).await?, pg).await?;
        let mut objects: Vec<UnfoundObject> = Vec::new();
        let mut after = None;
        loop {
            let room = args.limit.saturating_sub(objects.len() as u32);
            let page = pool.unfound(pg.seed, after.take(), room.max(1)).await;
            let mut page = page.map_err(|error| explain(pg, error))?;
            objects.extend(std::mem::take(&mut page.objects).into_vec());
            after = page.next.take().map(|next| *next);
            if after.is_none() || objects.len() >= args.limit as usize {
                objects.truncate(args.limit as usize);
                return Ok((page, objects));
            }
        }
    })?;
    let version = |object: &UnfoundObject| format!("{}'{}", object.need.0.0, object.need.1);
    if context.format == Format::Json {
        let osds = unfound.witnesses.iter().map(|witness| {
            let state = state_name(witness.state);
            json!({"osd": witness.osd, "state": state})
        });
        let listed = objects.iter().map(|object| {
            let id = &object.object;
            json!({"namespace": id.namespace, "name": id.name, "version": version(object)})
        });
        return print_json(&json!({
            "pg": pg,
            "unfound": unfound.total,
            "searched": unfound.searched,
            "osds": osds.collect::<Vec<_>>(),
            "objects": listed.collect::<Vec<_>>(),
        }));
    }
    if unfound.total == 0 {
        return print(&format!("{pg} has no unfound objects.{}\n", still_searched(&unfound)));
    }
    let mut text = columns(
        ["NAME", "NAMESPACE", "VERSION"],
        objects
            .iter()
            .map(|object| [object.object.name.clone(), object.object.namespace.clone(), version(object)]),
    );
    let rest = unfound.total.saturating_sub(objects.len() as u64);
    if rest > 0 {
        text += &format!("and {rest} more\n");
    }
    text += "\n";
    let osds =
        unfound.witnesses.iter().map(|witness| [witness.osd.to_string(), state_name(witness.state).into()]);
    text += &columns(["OSD", "STATE"], osds);
    print(&text)
}
