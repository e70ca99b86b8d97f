//! Alert rules for Prometheus, made from the list of metrics.

use super::list::*;
use cairn_types::PgState;
use std::fmt::Write as _;

/// An alert rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Alert {
    pub name: &'static str,
    /// The condition in PromQL.
    pub expression: String,
    /// Time for which the condition has to hold.
    pub lasts: &'static str,
    /// `critical` if somebody has to act now, otherwise `warning`.
    pub severity: &'static str,
    /// What is wrong, as a template of Prometheus.
    pub summary: &'static str,
    /// What to do next.
    pub next_step: &'static str,
}

/// Joins the values of all mgrs. Otherwise an alert would end and begin anew when another mgr becomes active.
fn any(expression: &str) -> String {
    format!("max without (instance) ({expression})")
}

/// All rules.
pub fn alerts() -> Vec<Alert> {
    let alert = |name, severity, lasts, expression: String, summary, next_step| Alert {
        name,
        expression,
        lasts,
        severity,
        summary,
        next_step,
    };
    let (critical, warning) = ("critical", "warning");
    let active = format!("{PREFIX}_{}", pg_state(PgState::ACTIVE));
    let used = any(&CLUSTER_TOTAL_USED_BYTES.to_string());
    let size = any(&CLUSTER_TOTAL_BYTES.to_string());
    vec![
        alert(
            "CairnNoActiveMgr",
            critical,
            "1m",
            format!("absent({MGR_STATUS} == 1)"),
            "No mgr is active, or Prometheus does not reach it",
            "Look at `cairn status`, and at the targets of Prometheus. No other alert of cairn works until then.",
        ),
        alert(
            "CairnHealthError",
            critical,
            "1m",
            any(&format!("{HEALTH_STATUS} == 2")),
            "The cluster is HEALTH_ERR: some I/O waits, or data is at risk",
            "`cairn health` says what is wrong and what to do.",
        ),
        alert(
            "CairnHealthWarning",
            warning,
            "15m",
            any(&format!("{HEALTH_STATUS} == 1")),
            "The cluster has been HEALTH_WARN for 15 minutes",
            "`cairn health` says what is wrong and what to do.",
        ),
        alert(
            "CairnNodeDown",
            warning,
            "1m",
            any(&format!("{NODE_UP} == 0 unless {NODE_MAINTENANCE} == 1")),
            "Machine {{ $labels.node }} does not answer",
            "Look at its power and its network.",
        ),
        alert(
            "CairnMonitorDown",
            warning,
            "2m",
            any(&format!("{MON_QUORUM_STATUS} == 0")),
            "{{ $labels.cairn_daemon }} is not in the quorum",
            "Start it: the cluster needs more than half of its monitors.",
        ),
        alert(
            "CairnOsdDown",
            warning,
            "2m",
            any(&format!("{OSD_UP} == 0 and {OSD_IN} == 1")),
            "{{ $labels.cairn_daemon }} is down",
            "Look at its log and its disk. `cairn osd replace` replaces a disk.",
        ),
        alert(
            "CairnDataUnavailable",
            critical,
            "1m",
            any(&format!("{PG_TOTAL} - {active} > 0")),
            "{{ $value }} placement groups of pool {{ $labels.pool_id }} do not serve",
            "Start the OSDs that `cairn health` names.",
        ),
        alert(
            "CairnObjectsUnfound",
            critical,
            "1m",
            any(&format!("{NUM_OBJECTS_UNFOUND} > 0")),
            "{{ $value }} objects have no known copy",
            "Start the OSDs that may have them: `cairn pg ls --state recovery_unfound`.",
        ),
        alert(
            "CairnOsdNearFull",
            warning,
            "5m",
            any(&format!("{OSD_STAT_BYTES_USED} / {OSD_STAT_BYTES} > 0.85")),
            "{{ $labels.cairn_daemon }} is {{ $value | humanizePercentage }} full",
            "Add OSDs or delete data. At 95 % all writes fail.",
        ),
        alert(
            "CairnFullWithinAWeek",
            warning,
            "1h",
            // A sub-query, because each mgr has a series of its own.
            format!("predict_linear({used}[1d:10m], 7 * 86400) > 0.85 * {size}"),
            "The cluster will be 85 % full within a week",
            "Add OSDs or delete data.",
        ),
        alert(
            "CairnVmDown",
            critical,
            "1m",
            any(&format!("{VM_WANTED} == 1 and {VM_RUNNING} == 0")),
            "VM {{ $labels.vm }} does not run although it should",
            "`cairn vm why NAME` shows what happened.",
        ),
        alert(
            "CairnVmFailover",
            warning,
            "0m",
            any(&format!("time() - {VM_FAILOVER_TIME} < 900")),
            "VM {{ $labels.vm }} failed, and runs again on {{ $labels.node }}",
            "`cairn vm why NAME` shows what happened. This alert ends after 15 minutes.",
        ),
        alert(
            "CairnCertificateExpires",
            warning,
            "1h",
            any(&format!("{CERTIFICATE_EXPIRY_TIME} - time() < 30 * 86400")),
            "The certificate of {{ $labels.name }} expires in {{ $value | humanizeDuration }}",
            "`cairn auth rotate NAME` makes another one.",
        ),
    ]
}

/// The file with all rules. Strings in YAML may be written as in JSON.
pub fn file() -> String {
    let mut text = "# Made by `cairn metrics alerts`.\ngroups:\n  - name: cairn\n    rules:\n".to_owned();
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    for Alert { name, expression, lasts, severity, summary, next_step } in alerts() {
        let _ = write!(
            text,
            "      - alert: {name}\n        expr: {}\n        for: {lasts}\n        labels:\n          severity: {severity}\n        \
             annotations:\n          summary: {}\n          description: {}\n",
            quoted(&expression),
            quoted(summary),
            quoted(next_step),
        );
    }
    text
}
