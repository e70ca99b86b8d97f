//! Tests with Prometheus' own tool, which `./test` unpacks from Debian's package.
//!
//! Needs: promtool

use super::{expressions, page};
use crate::metrics::alerts::{alerts, file};
use serde_json::{Value, json};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// Metrics with the names of Ceph, which Prometheus would name otherwise today.
const NAMES_OF_CEPH: [&str; 4] =
    ["cairn_osd_apply_latency_ms", "cairn_osd_commit_latency_ms", "cairn_osd_op_r_total", "cairn_pg_total"];

fn promtool(arguments: &[&str], folder: &Path, input: &str) -> Output {
    let tool = std::env::var_os("CAIRN_PROMTOOL").map(PathBuf::from).unwrap_or_else(|| {
        let home = || PathBuf::from(std::env::var_os("HOME").expect("HOME is set")).join(".cache");
        std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).unwrap_or_else(home).join("cairn/promtool")
    });
    assert!(tool.exists(), "this test needs {}: ./test creates it", tool.display());
    let mut command = Command::new(tool);
    let command = command.args(arguments).current_dir(folder).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

#[track_caller]
fn accepted(output: &Output) {
    let said = [&output.stdout[..], &output.stderr].map(String::from_utf8_lossy);
    assert!(output.status.success(), "{}{}", said[0], said[1]);
}

#[test]
fn prometheus_accepts_the_metrics() {
    // The tool reads the older text format. There, a counter's description has its full name.
    let mut text = String::new();
    let page = page();
    for line in page.lines().filter(|line| *line != "# EOF") {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        let is_counter =
            matches!(words[..], ["#", _, name, _] if page.contains(&format!("# TYPE {name} counter\n")));
        if is_counter {
            text += &format!("# {} {}_total {}\n", words[1], words[2], words[3]);
        } else {
            text += &format!("{line}\n");
        }
    }
    let output = promtool(&["check", "metrics"], Path::new("."), &text);
    let said = String::from_utf8(output.stderr).unwrap();
    let others: Vec<&str> = said
        .lines()
        .filter(|line| !NAMES_OF_CEPH.iter().any(|name| line.starts_with(&format!("{name} "))))
        .collect();
    assert_eq!(others, [""; 0]);
}

/// Grafana's part of an expression is filled in as it would do.
#[test]
fn prometheus_understands_all_expressions() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("alerts.yml"), file()).unwrap();
    let rules = expressions().into_iter().zip(0..).map(|((expression, _), n)| {
        json!({"record": format!("expression{n}"), "expr": expression.replace("$__rate_interval", "1m")})
    });
    let rules = json!({"groups": [{"name": "all", "rules": rules.collect::<Vec<_>>()}]});
    std::fs::write(folder.path().join("all.yml"), rules.to_string()).unwrap();
    accepted(&promtool(&["check", "rules", "alerts.yml", "all.yml"], folder.path(), ""));
}

/// Values of metrics over time, and the alert at a certain time.
struct Case {
    alert: &'static str,
    at: &'static str,
    series: &'static [(&'static str, &'static str)],
    /// The labels and the summary of the alert. `None` if there is none then.
    fires: Option<(&'static [(&'static str, &'static str)], &'static str)>,
}

const CASES: &[Case] = &[
    Case {
        alert: "CairnNoActiveMgr",
        at: "5m",
        series: &[("cairn_mgr_status{instance='a'}", "0x9"), ("cairn_mgr_status{instance='b'}", "1x2 _x7")],
        fires: None,
    },
    Case {
        alert: "CairnNoActiveMgr",
        at: "9m",
        series: &[("cairn_mgr_status{instance='a'}", "0x9"), ("cairn_mgr_status{instance='b'}", "1x2 0x7")],
        fires: Some((&[], "No mgr is active, or Prometheus does not reach it")),
    },
    // Another mgr takes over, and the alert goes on.
    Case {
        alert: "CairnHealthError",
        at: "4m",
        series: &[
            ("cairn_health_status{instance='a'}", "2 2 2 stale"),
            ("cairn_health_status{instance='b'}", "_ _ _ 2 2"),
        ],
        fires: Some((&[], "The cluster is HEALTH_ERR: some I/O waits, or data is at risk")),
    },
    Case {
        alert: "CairnHealthError",
        at: "4m",
        series: &[("cairn_health_status{instance='a'}", "0 2 0 2 1")],
        fires: None,
    },
    Case {
        alert: "CairnNodeDown",
        at: "4m",
        series: &[
            ("cairn_node_up{node='n1'}", "0x9"),
            ("cairn_node_maintenance{node='n1'}", "0x9"),
            ("cairn_node_up{node='n2'}", "0x9"),
            ("cairn_node_maintenance{node='n2'}", "1x9"),
        ],
        fires: Some((&[("node", "n1")], "Machine n1 does not answer")),
    },
    Case {
        alert: "CairnVmDown",
        at: "4m",
        series: &[
            ("cairn_vm_wanted{vm='web'}", "1x9"),
            ("cairn_vm_running{vm='web'}", "0x9"),
            ("cairn_vm_wanted{vm='old'}", "0x9"),
            ("cairn_vm_running{vm='old'}", "0x9"),
        ],
        fires: Some((&[("vm", "web")], "VM web does not run although it should")),
    },
    Case {
        alert: "CairnVmFailover",
        at: "10m",
        series: &[("cairn_vm_failover_time_seconds{vm='web',node='n2'}", "300x30")],
        fires: Some((&[("vm", "web"), ("node", "n2")], "VM web failed, and runs again on n2")),
    },
    Case {
        alert: "CairnVmFailover",
        at: "21m",
        series: &[("cairn_vm_failover_time_seconds{vm='web',node='n2'}", "300x30")],
        fires: None,
    },
    Case {
        alert: "CairnFullWithinAWeek",
        at: "1500m",
        series: &[
            ("cairn_cluster_total_used_bytes", "0+1x1600"),
            ("cairn_cluster_total_bytes", "10000x1600"),
        ],
        fires: Some((&[], "The cluster will be 85 % full within a week")),
    },
    Case {
        alert: "CairnFullWithinAWeek",
        at: "1500m",
        series: &[
            ("cairn_cluster_total_used_bytes", "0+1x1600"),
            ("cairn_cluster_total_bytes", "20000x1600"),
        ],
        fires: None,
    },
    Case {
        alert: "CairnCertificateExpires",
        at: "90m",
        series: &[
            ("cairn_certificate_expiry_time_seconds{name='client.hv1'}", "1733400x120"),
            ("cairn_certificate_expiry_time_seconds{name='client.hv2'}", "8640000x120"),
        ],
        fires: Some((&[("name", "client.hv1")], "The certificate of client.hv1 expires in 20d 0h 0m 0s")),
    },
];

impl Case {
    fn document(&self) -> Value {
        let series =
            |(name, values): &(&str, &str)| json!({"series": name.replace('\'', "\""), "values": values});
        let expected = self.fires.map(|(labels, summary)| {
            let alerts = alerts();
            let alert = alerts.iter().find(|alert| alert.name == self.alert).unwrap();
            let mut all = json!({"severity": alert.severity});
            labels.iter().for_each(|(name, value)| all[name] = json!(value));
            json!({"exp_labels": all, "exp_annotations": {"summary": summary, "description": alert.next_step}})
        });
        json!({
            "interval": "1m",
            "input_series": self.series.iter().map(series).collect::<Vec<_>>(),
            "alert_rule_test":
                [{"eval_time": self.at, "alertname": self.alert, "exp_alerts": Vec::from_iter(expected)}],
        })
    }
}

#[test]
fn the_important_alerts_fire_when_they_should() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("alerts.yml"), file()).unwrap();
    let cases: Vec<Value> = CASES.iter().map(Case::document).collect();
    let tests = json!({"rule_files": ["alerts.yml"], "evaluation_interval": "1m", "tests": cases});
    std::fs::write(folder.path().join("tests.yml"), tests.to_string()).unwrap();
    accepted(&promtool(&["test", "rules", "tests.yml"], folder.path(), ""));
}
