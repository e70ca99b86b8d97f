//! `cairn osd df`.

use crate::cmd::Context;
use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::text::bytes;
use cairn_admin::document::osds::Usage;
use cairn_admin::queries::cluster::ShowOsds;
use cairn_api::document::osds::{OsdUsage, Osds};

pub fn run(context: &Context) -> anyhow::Result<()> {
    ask(context, &ShowOsds {}, |osds| text(&osds))
}

fn share(stat: &Usage) -> f64 {
    stat.used_bytes as f64 / stat.total_bytes.max(1) as f64
}

fn text(osds: &Osds) -> String {
    let all = &osds.total;
    let row = |name: String, reweight: String, stat: Option<&Usage>, osd: Option<&OsdUsage>| {
        let figure = |figure: fn(&Usage) -> String| stat.map_or_else(|| "-".to_owned(), figure);
        let own = |cell: fn(&OsdUsage) -> Option<String>| {
            osd.map_or_else(String::new, |osd| cell(osd).unwrap_or_else(|| "-".to_owned()))
        };
        [
            name,
            reweight,
            figure(|stat| bytes(stat.total_bytes)),
            figure(|stat| bytes(stat.used_bytes)),
            figure(|stat| bytes(stat.avail_bytes)),
            figure(|stat| format!("{:.2}", 100.0 * share(stat))),
            // The fill level relative to the average; 1.00 is average.
            stat.map_or_else(
                || "-".to_owned(),
                |stat| format!("{:.2}", share(stat) / share(all).max(f64::EPSILON)),
            ),
            figure(|stat| stat.pgs.to_string()),
            osd.map_or("", |osd| osd.state).to_owned(),
            // Last, because scripts count the other columns.
            figure(|stat| if stat.metadata_bytes == 0 { "-".to_owned() } else { bytes(stat.metadata_bytes) }),
            own(|osd| osd.machine.clone()),
            own(|osd| osd.device.clone()),
            own(|osd| {
                let us = osd.usage.as_ref()?.commit_latency_us;
                (us > 0).then(|| format!("{:.2} ms", f64::from(us) / 1e3))
            }),
        ]
    };
    let osds = osds
        .osds
        .iter()
        .map(|osd| row(osd.id.to_string(), format!("{:.5}", osd.reweight), osd.usage.as_ref(), Some(osd)));
    let sum = row("TOTAL".to_owned(), String::new(), Some(all), None);
    columns(
        [
            "OSD",
            ">REWEIGHT",
            ">SIZE",
            ">USED",
            ">AVAIL",
            ">%USE",
            ">VAR",
            ">PGS",
            "STATE",
            ">META",
            "MACHINE",
            "DEVICE",
            ">LATENCY",
        ],
        osds.chain([sum]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::{Content, Disk, NodeId, NodeReport, NodeStatus};
    use cairn_types::{CrushBlob, Digest, Fsid, OsdId, OsdInfo, OsdMap, OsdStat, OsdUuid, Timestamp};

    #[test]
    fn one_that_has_not_reported_is_shown_without_figures() {
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
        map.osds.insert(OsdId(0), OsdInfo::new(OsdUuid([0; 16])));
        map.osds.insert(OsdId(1), OsdInfo::new(OsdUuid([1; 16])));
        let stat = OsdStat {
            total_bytes: 8 << 30,
            used_bytes: 2 << 30,
            pgs: 32,
            commit_us: 1250,
            metadata_bytes: 9 << 20,
            ..OsdStat::default()
        };
        let mut digest = Digest::default();
        digest.osds.insert(OsdId(0), stat);
        let disk = |path: &str, osd, device: &str| Disk {
            path: path.to_owned(),
            size_bytes: 0,
            model: None,
            serial: None,
            smart: None,
            is_rotational: false,
            logs: Vec::new(),
            content: Content::InUse(String::new()),
            osds: vec![(OsdId(osd), device.to_owned())],
        };
        let disks = vec![disk("/dev/sda", 0, "/dev/sda"), disk("/dev/sdb", 1, "/dev/sdb2")];
        let report = Some(NodeReport { disks, ..NodeReport::default() });
        let node = NodeStatus {
            id: NodeId(1),
            name: "n1".parse().unwrap(),
            silent_ms: 0,
            clock_ahead_ms: 0,
            report,
        };
        let text = text(&Osds::new(&map, &digest).with_devices(&[node]));
        let fields: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(
            fields[1],
            [
                "osd.0", "1.00000", "8", "GiB", "2", "GiB", "6", "GiB", "25.00", "1.00", "32", "down", "9",
                "MiB", "-", "/dev/sda", "1.25", "ms"
            ]
        );
        assert_eq!(
            fields[2],
            ["osd.1", "1.00000", "-", "-", "-", "-", "-", "-", "down", "-", "-", "/dev/sdb2", "-"]
        );
        assert_eq!(
            fields[3],
            ["TOTAL", "8", "GiB", "2", "GiB", "6", "GiB", "25.00", "1.00", "32", "9", "MiB"]
        );
        let document = serde_json::to_value(Osds::new(&map, &digest)).unwrap();
        assert_eq!(document["osds"][0]["avail_bytes"], 6_u64 << 30);
        assert_eq!(document["osds"][1].get("total_bytes"), None);
    }
}
