//! Commands that show OSDs and placement groups.

use super::commands::{Arguments, Outcome, Output};
use super::reports::{gib, usage_text};
use super::{Facts, Stop, refuse};
use crate::service::osd::crush;
use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_crush::placement::{self, PgMapping, object_hash, stable_mod};
use cairn_mon_api::{Status, TreeNode};
use cairn_types::{OsdId, PgId};
use cairn_wire::ErrorCode;
use serde_json::{Value, json};

fn nodes(facts: Facts<'_>) -> Result<Vec<TreeNode>, Stop> {
    crush::tree(facts.map()).map_err(|refusal| refuse(refusal.code(), refusal.to_string()))
}

/// The columns that the tree and the list of usage share, and an OSD's status and reweight.
fn describe(facts: Facts<'_>, node: &TreeNode) -> (String, String, Value) {
    let (TreeNode { id, name, kind, depth, .. }, weight) = (node, node.weight.as_f64());
    let class = node.class.as_deref().unwrap_or_default();
    let first = format!("{id:>4}  {class:<5} {weight:>9.5}");
    let Some(osd) = facts.map().osds.get(&OsdId(*id)) else {
        return (first, String::new(), json!({ "id": id, "name": name, "type": kind }));
    };
    let (status, reweight) = (if osd.up { "up" } else { "down" }, osd.weight.as_f64());
    let json = json!({
        "id": id, "name": name, "type": kind, "type_id": 0, "device_class": class, "crush_weight": weight,
        "depth": depth, "exists": 1, "status": status, "reweight": reweight,
        "primary_affinity": osd.primary_affinity.as_f64(),
    });
    (first, format!("{status:>6} {reweight:>9.5}"), json)
}

pub fn tree(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let (all, mut placed, mut stray) = (nodes(facts)?, Vec::new(), Vec::new());
    let mut text = format!("  ID  CLASS    WEIGHT  {:<28} STATUS  REWEIGHT\n", "TYPE NAME");
    for (at, node) in all.iter().enumerate() {
        let (first, last, mut json) = describe(facts, node);
        let mut name = "    ".repeat(node.depth);
        if node.id < 0 {
            let below = all[at + 1..].iter().take_while(|other| other.depth > node.depth);
            json["children"] = below.filter(|other| other.depth == node.depth + 1).map(|it| it.id).collect();
            name += &format!("{} ", node.kind);
        }
        text += format!("{first}  {:<28} {last}", name + &node.name).trim_end();
        text.push('\n');
        if node.id >= 0 && node.depth == 0 { stray.push(json) } else { placed.push(json) }
    }
    Ok(Output::Print(text, json!({ "nodes": placed, "stray": stray })))
}

pub fn df(facts: Facts<'_>, _: &Arguments) -> Outcome {
    facts.may_read_statistics()?;
    let (figures, mut osds) = (facts.figures()?, nodes(facts)?);
    osds.retain(|node| node.id >= 0);
    osds.sort_by_key(|node| node.id);
    osds.dedup_by_key(|node| node.id);
    let (usage, percent) =
        (&figures.status.usage, |part: u64, whole: u64| 100.0 * part as f64 / whole.max(1) as f64);
    let average = percent(usage.used_bytes, usage.total_bytes);
    let shown = osds.iter().map(|node| {
        let (first, last, mut json) = describe(facts, node);
        let stat = figures.osds.get(&OsdId(node.id)).copied().unwrap_or_default();
        let bytes = [stat.total_bytes, stat.used_bytes, stat.total_bytes.saturating_sub(stat.used_bytes)];
        let (used, pgs) = (percent(stat.used_bytes, stat.total_bytes), stat.pgs);
        let var = if average > 0.0 { used / average } else { 0.0 };
        [json["kb"], json["kb_used"], json["kb_avail"]] = bytes.map(|bytes| (bytes >> 10).into());
        [json["utilization"], json["var"], json["pgs"]] = [used.into(), var.into(), pgs.into()];
        let sizes = bytes.map(|bytes| format!("{:>12}", gib(bytes))).concat();
        (format!("{first}{sizes} {used:>6.2} {var:>5.2} {pgs:>4} {last}\n"), json)
    });
    let (lines, nodes): (String, Vec<_>) = shown.unzip();
    let summary = json!({
        "total_kb": usage.total_bytes >> 10, "total_kb_used": usage.used_bytes >> 10,
        "total_kb_avail": usage.avail_bytes >> 10, "average_utilization": average,
    });
    let head = "  ID  CLASS    WEIGHT        SIZE     RAW USE       AVAIL   %USE   VAR  PGS STATUS  REWEIGHT";
    let text = format!("{head}\n{lines}TOTAL {}\n", usage_text(usage));
    Ok(Output::Print(text, json!({ "nodes": nodes, "stray": [], "summary": summary })))
}

pub fn map_object(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let (map, (id, pool)) = (facts.map(), facts.pool(arguments.text("pool")?)?);
    let (object, namespace) = (arguments.text("object")?, arguments.text("nspace").unwrap_or_default());
    let raw = PgId { pool: id, seed: object_hash(namespace, "", object) };
    let pg = PgId { seed: stable_mod(raw.seed, pool.pg_num), ..raw };
    let layout = Layout::of(map).map_err(|error| refuse(ErrorCode::IO, error.to_string()))?;
    let mut place = PgMapping::default();
    layout.placement().map(&placement::Pool::of_map(id, pool), pg.seed, &mut Scratch::new(), &mut place);
    let (up, acting, epoch) = (json!(place.up), json!(place.acting), map.epoch.0);
    let [up_primary, primary] =
        [place.up_primary, place.acting_primary].map(|osd| osd.map_or(-1, |osd| osd.0));
    let name = if namespace.is_empty() { object.to_owned() } else { format!("{namespace}/{object}") };
    let text = format!(
        "osdmap e{epoch} pool '{}' ({id}) object '{name}' -> pg {raw} ({pg}) -> up ({up}, p{up_primary}) acting \
         ({acting}, p{primary})\n",
        pool.name
    );
    let json = json!({
        "epoch": epoch, "pool": pool.name, "pool_id": id.0, "objname": name, "raw_pgid": raw.to_string(),
        "pgid": pg.to_string(), "up": up, "up_primary": up_primary, "acting": acting, "acting_primary": primary,
    });
    Ok(Output::Print(text, json))
}

pub fn pg_stat(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let Status { pg, pool, usage, mgr, .. } = &facts.figures()?.status;
    let each = pg.states.iter().map(|(state, count)| {
        (format!("{count} {state}"), json!({ "name": state.to_string(), "num": count }))
    });
    let (words, states): (Vec<_>, Vec<_>) = each.unzip();
    let text = format!(
        "{} pgs: {}; {} data, {}\n",
        pg.total,
        words.join(", "),
        gib(pool.stored_bytes),
        usage_text(usage)
    );
    let summary = json!({
        "num_pg_by_state": states, "num_pgs": pg.total, "num_bytes": pool.stored_bytes,
        "total_bytes": usage.total_bytes, "total_avail_bytes": usage.avail_bytes,
        "total_used_bytes": usage.used_bytes, "total_used_raw_bytes": usage.used_bytes,
    });
    Ok(Output::Print(text, json!({ "pg_ready": mgr.active.is_some(), "pg_summary": summary })))
}
