//! A dashboard for Grafana, made from the list of metrics.

use super::list::*;
use cairn_types::PgState;
use serde_json::{Value, json};

/// Columns of a dashboard in Grafana.
const COLUMNS: usize = 24;
/// Height of a panel, in the rows of Grafana.
const HEIGHT: usize = 7;

/// A panel of the dashboard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Panel {
    pub title: &'static str,
    /// Type of Grafana.
    pub kind: &'static str,
    /// Unit of Grafana.
    pub unit: &'static str,
    /// What it shows: expressions in PromQL, each with the text of its legend.
    pub queries: Vec<(String, &'static str)>,
}

/// All panels in their order.
pub fn panels() -> Vec<Panel> {
    let one = |title, unit, expression: String| Panel {
        title,
        kind: "stat",
        unit,
        queries: vec![(expression, "")],
    };
    let lines = |title, unit, queries: Vec<(String, &'static str)>| Panel {
        title,
        kind: "timeseries",
        unit,
        queries,
    };
    let rate = |metric: Metric| format!("sum(rate({metric}[$__rate_interval]))");
    let quantile = |share: &str, metric: Metric| {
        format!("histogram_quantile({share}, sum by (le) (rate({metric}[$__rate_interval])))")
    };
    let by_pool = |metric: Metric| {
        format!("sum by (name) ({metric} * on (pool_id, instance) group_left (name) {POOL_METADATA})")
    };
    let clean = format!("{PREFIX}_{}", pg_state(PgState::CLEAN));
    let used = format!("sum({CLUSTER_TOTAL_USED_BYTES})");
    vec![
        one("Health: 0 is well, 1 a warning, 2 an error", "none", format!("max({HEALTH_STATUS})")),
        one("Machines up", "none", format!("sum({NODE_UP})")),
        one("Monitors in the quorum", "none", format!("sum({MON_QUORUM_STATUS})")),
        one("OSDs down", "none", format!("count({OSD_UP}) - sum({OSD_UP})")),
        one(
            "VMs that should run and do not",
            "none",
            format!("sum({VM_WANTED}) - sum({VM_WANTED} * {VM_RUNNING})"),
        ),
        one("Space in use", "percentunit", format!("{used} / sum({CLUSTER_TOTAL_BYTES})")),
        lines(
            "Health checks that fail",
            "none",
            vec![(format!("max by (name) ({HEALTH_DETAIL})"), "{{name}}")],
        ),
        lines("Operations of clients", "ops", vec![(rate(OSD_OP_R), "reads"), (rate(OSD_OP_W), "writes")]),
        lines(
            "Throughput",
            "Bps",
            vec![
                (rate(OSD_OP_R_OUT_BYTES), "read"),
                (rate(OSD_OP_W_IN_BYTES), "written"),
                (rate(OSD_RECOVERY_BYTES), "recovered"),
            ],
        ),
        lines(
            "Latency",
            "s",
            vec![
                (quantile("0.5", OSD_OP_R_LATENCY), "reads, median"),
                (quantile("0.99", OSD_OP_R_LATENCY), "reads, 99 %"),
                (quantile("0.5", OSD_OP_W_LATENCY), "writes, median"),
                (quantile("0.99", OSD_OP_W_LATENCY), "writes, 99 %"),
            ],
        ),
        lines(
            "Busiest images",
            "ops",
            vec![(format!("topk(10, sum by (pool, image) ({IMAGE_OPS_RATE}))"), "{{pool}}/{{image}}")],
        ),
        lines(
            "Space",
            "bytes",
            vec![(used, "in use, with all copies"), (format!("sum({CLUSTER_TOTAL_BYTES})"), "size")],
        ),
        lines("Stored in pools", "bytes", vec![(by_pool(POOL_STORED), "{{name}}")]),
        lines(
            "OSDs: space in use",
            "percentunit",
            vec![(format!("{OSD_STAT_BYTES_USED} / {OSD_STAT_BYTES}"), "{{cairn_daemon}}")],
        ),
        lines("OSDs: time of a commit", "ms", vec![(OSD_COMMIT_LATENCY_MS.to_string(), "{{cairn_daemon}}")]),
        lines(
            "Slow operations",
            "none",
            vec![(format!("sum by (cairn_daemon) ({OSD_SLOW_OPS})"), "{{cairn_daemon}}")],
        ),
        lines(
            "Placement groups that are not clean",
            "none",
            vec![
                (format!("sum({PG_TOTAL}) - sum({clean})"), "not clean"),
                (format!("sum({PG_UNKNOWN})"), "unknown"),
            ],
        ),
        lines(
            "Copies of objects",
            "none",
            vec![
                (format!("sum({NUM_OBJECTS_DEGRADED})"), "missing"),
                (format!("sum({NUM_OBJECTS_MISPLACED})"), "misplaced"),
                (format!("sum({NUM_OBJECTS_UNFOUND})"), "unfound"),
            ],
        ),
        lines(
            "Load for each processor",
            "none",
            vec![(format!("{NODE_LOAD} / {NODE_PROCESSORS}"), "{{node}}")],
        ),
        lines(
            "Memory in use",
            "percentunit",
            vec![(format!("1 - {NODE_MEMORY_AVAILABLE_BYTES} / {NODE_MEMORY_BYTES}"), "{{node}}")],
        ),
        lines("Clocks", "s", vec![(NODE_CLOCK_AHEAD.to_string(), "{{node}}")]),
        lines("VMs: CPU", "percentunit", vec![(format!("topk(10, {VM_CPU})"), "{{vm}}")]),
        lines("VMs: disks", "Bps", vec![(format!("topk(10, {VM_DISK_RATE})"), "{{vm}} {{direction}}")]),
        lines("VMs: network", "Bps", vec![(format!("topk(10, {VM_NETWORK_RATE})"), "{{vm}} {{direction}}")]),
        lines("VMs by state", "none", vec![(format!("count by (state) ({VM_STATUS})"), "{{state}}")]),
        lines(
            "Failovers: time until the VM ran again",
            "s",
            vec![(VM_FAILOVER_DURATION.to_string(), "{{vm}} on {{node}}")],
        ),
        lines(
            "Certificates: time left",
            "s",
            vec![(format!("min by (name) ({CERTIFICATE_EXPIRY_TIME}) - time()"), "{{name}}")],
        ),
    ]
}

/// The dashboard as a document that Grafana imports.
pub fn dashboard() -> Value {
    let source = json!({"type": "prometheus", "uid": "${datasource}"});
    let (mut x, mut y, mut placed) = (0, 0, Vec::new());
    for (id, Panel { title, kind, unit, queries }) in (1..).zip(panels()) {
        let width = if kind == "stat" { COLUMNS / 6 } else { COLUMNS / 3 };
        if x + width > COLUMNS {
            (x, y) = (0, y + HEIGHT);
        }
        let targets = queries.iter().zip('A'..).map(|((expression, legend), letter)| {
            json!({"refId": letter.to_string(), "datasource": source, "expr": expression, "legendFormat": legend})
        });
        placed.push(json!({
            "id": id,
            "title": title,
            "type": kind,
            "datasource": source,
            "gridPos": {"x": x, "y": y, "w": width, "h": HEIGHT},
            "fieldConfig": {"defaults": {"unit": unit}, "overrides": []},
            "targets": targets.collect::<Vec<_>>(),
        }));
        x += width;
    }
    json!({
        "title": "cairn",
        "uid": "cairn",
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "templating": {"list": [{"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"}]},
        "panels": placed,
    })
}
