//! `cairn auth ls`.

use crate::cmd::output::columns;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json};
use cairn_types::{AuthEntity, OsdMap, PoolAccess, Rights};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub fn run(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { Ok(context.session().await?.mon.osd_map().await?) })?;
    match context.format {
        Format::Json => print_json(
            &map.auth
                .iter()
                .map(|(name, entity)| {
                    let expires = entity.keys.last().map(|key| key.expires);
                    json!({
                        "name": name,
                        "kind": kind(&entity.rights),
                        "state": state(entity),
                        "pools": pools(&map, &entity.rights),
                        "expires": expires,
                        "keys": entity.keys.iter().map(|key| key.hash).collect::<Vec<_>>(),
                    })
                })
                .collect::<Vec<Value>>(),
        ),
        Format::Text => print(&columns(
            ["NAME", "KIND", "MAY USE", "EXPIRES", "STATE"],
            map.auth.iter().map(|(name, entity)| {
                let pools = pools(&map, &entity.rights);
                let pools = pools.iter().map(|(pool, access)| match access {
                    PoolAccess::Read => format!("{pool} (read)"),
                    PoolAccess::Write => pool.clone(),
                });
                let may_use = match &entity.rights {
                    Rights::Machine | Rights::Operator => "everything".to_owned(),
                    Rights::Hypervisor { .. } => pools.collect::<Vec<_>>().join(", "),
                    Rights::Monitoring | Rights::Daemon { .. } => "-".to_owned(),
                };
                let expires = entity.keys.last().map_or("-".to_owned(), |key| key.expires.to_string());
                [
                    name.to_string(),
                    kind(&entity.rights).to_owned(),
                    may_use,
                    expires,
                    state(entity).to_owned(),
                ]
            }),
        )),
    }
}

fn kind(rights: &Rights) -> &'static str {
    match rights {
        Rights::Daemon { .. } => "daemon",
        Rights::Machine => "machine",
        Rights::Operator => "operator",
        Rights::Monitoring => "monitoring",
        Rights::Hypervisor { .. } => "hypervisor",
    }
}

fn state(entity: &AuthEntity) -> &'static str {
    if entity.is_revoked() { "revoked" } else { "allowed" }
}

/// The pools that an entity may use, by name. Those that were removed are left out.
fn pools(map: &OsdMap, rights: &Rights) -> BTreeMap<String, PoolAccess> {
    let Rights::Hypervisor { pools } = rights else { return BTreeMap::new() };
    pools.iter().filter_map(|(pool, access)| Some((map.pools.get(pool)?.name.clone(), *access))).collect()
}
