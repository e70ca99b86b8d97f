//! `cairn osd tree`.

use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json};
use cairn_api::document::osds::state;
use cairn_mon_api::TreeNode;
use cairn_types::{OsdId, OsdMap};
use serde_json::{Value, json};
use std::fmt::Write;

pub fn run(context: &Context) -> anyhow::Result<()> {
    let (nodes, map) = block_on(async {
        let session = context.session().await?;
        anyhow::Ok((session.mon.osd_tree().await?, session.mon.osd_map().await?))
    })?;
    match context.format {
        Format::Json => print_json(&nodes.iter().map(|node| document(node, &map)).collect::<Vec<_>>()),
        Format::Text => print(&text(&nodes, &map)),
    }
}

fn document(node: &TreeNode, map: &OsdMap) -> Value {
    let mut document = json!({
        "id": node.id,
        "depth": node.depth,
        "type": node.kind,
        "name": node.name,
        "class": node.class,
        "crush_weight": node.weight.as_f64(),
    });
    if let Some(info) = map.osds.get(&OsdId(node.id)) {
        document["state"] = state(info).into();
        document["in"] = info.is_in().into();
        document["reweight"] = info.weight.as_f64().into();
        document["primary_affinity"] = info.primary_affinity.as_f64().into();
    }
    document
}

fn text(nodes: &[TreeNode], map: &OsdMap) -> String {
    let names = nodes.iter().map(|node| 4 * node.depth + node.kind.len() + 1 + node.name.len());
    let width = names.max().unwrap_or(0).max("TYPE NAME".len());
    let mut out = format!("ID   CLASS  WEIGHT   {:<width$}  STATUS     REWEIGHT  PRI-AFF\n", "TYPE NAME");
    for node in nodes {
        let indent = "    ".repeat(node.depth);
        let label = match node.id {
            ..0 => format!("{indent}{} {}", node.kind, node.name),
            0.. => format!("{indent}{}", node.name),
        };
        let class = node.class.as_deref().unwrap_or("");
        let line = format!("{:>3}  {class:<5}  {}  {label:<width$}", node.id, node.weight);
        let info = map.osds.get(&OsdId(node.id));
        let state = info.map_or(String::new(), |info| {
            format!("  {:<9}   {}  {}", state(info), info.weight, info.primary_affinity)
        });
        let _ = writeln!(out, "{}", format!("{line}{state}").trim_end());
    }
    out
}
