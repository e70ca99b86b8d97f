//! `cairn osd ls`.

use crate::cmd::output::columns;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json};
use cairn_admin::document::disks::DiskHealth;
use cairn_api::document::osds::state;
use cairn_types::{EntityAddr, OsdId, OsdInfo, OsdMap};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub fn run(context: &Context) -> anyhow::Result<()> {
    let (map, nodes) = block_on(async {
        let session = context.session().await?;
        // A hypervisor may read the map, but not the reports.
        Ok((session.mon.osd_map().await?, session.mon.node_reports().await.unwrap_or_default()))
    })?;
    let disks = nodes.iter().flat_map(|node| &node.report).flat_map(|report| &report.disks);
    let health: BTreeMap<OsdId, DiskHealth> = disks
        .flat_map(|disk| disk.osds.iter().filter_map(|(osd, _)| Some((*osd, disk.smart?.into()))))
        .collect();
    match context.format {
        Format::Json => {
            let osds: Vec<_> =
                map.osds.iter().map(|(osd, info)| document(*osd, info, health.get(osd))).collect();
            print_json(&json!({"epoch": map.epoch, "osds": osds}))
        }
        Format::Text => print(&text(&map, &health)),
    }
}

fn text(map: &OsdMap, health: &BTreeMap<OsdId, DiskHealth>) -> String {
    let rows = map.osds.iter().map(|(osd, info)| {
        [
            osd.to_string(),
            state(info).to_owned(),
            if info.is_in() { "in" } else { "out" }.to_owned(),
            info.weight.to_string(),
            info.up_from.to_string(),
            addr(info.public),
            addr(info.cluster),
            health.get(osd).map_or_else(|| "-".to_owned(), summary),
        ]
    });
    columns(["OSD", "STATE", "", ">REWEIGHT", "UP SINCE", "CLIENTS", "OSDS", "DISK"], rows)
}

fn addr(addr: Option<EntityAddr>) -> String {
    addr.map_or_else(|| "-".to_owned(), |addr| addr.socket.to_string())
}

fn summary(disk: &DiskHealth) -> String {
    let parts = [
        Some(if disk.problems.is_empty() { "good" } else { "BAD" }.to_owned()),
        disk.wear_percent.map(|wear| format!("{wear}% worn")),
        disk.media_errors.map(|count| format!("{count} media errors")),
        disk.reallocated_sectors.filter(|count| *count > 0).map(|count| format!("{count} reallocated")),
        disk.temperature_celsius.map(|degrees| format!("{degrees} °C")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn document(osd: OsdId, info: &OsdInfo, smart: Option<&DiskHealth>) -> Value {
    json!({
        "id": osd,
        "uuid": info.uuid,
        "state": state(info),
        "up": info.up,
        "in": info.is_in(),
        "reweight": info.weight.as_f64(),
        "primary_affinity": info.primary_affinity.as_f64(),
        "up_from": info.up_from,
        "up_thru": info.up_thru,
        "down_at": info.down_at,
        "public_addr": info.public,
        "cluster_addr": info.cluster,
        "smart": smart,
    })
}
