//! Tests of the metrics, the dashboard and the alert rules.

mod promtool;

use super::*;
use crate::core::Event;
use crate::core::tests::{active, group, mgr_map, osd_map, overview, report, tell};
use cairn_core::Steady;
use cairn_types::{
    AuthEntity, AuthKey, Epoch, Health, HealthCheck, HealthCode, KeyHash, OsdFlag, PgState, Rights, Severity,
    Timestamp,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::STATE_WORDS;

/// The metrics of a cluster that has one of everything.
fn page() -> String {
    let mut mgr = active();
    let mut map = osd_map();
    map.epoch = Epoch(11);
    map.flags = map.flags.with(OsdFlag::NoOut, true);
    let key = AuthKey { hash: KeyHash([7; 32]), expires: Timestamp(1_800_000_000_000) };
    map.auth.insert("client.hv1".parse().unwrap(), AuthEntity::new(key, Rights::Operator));
    map.levels.cluster = cairn_types::Level::NEWEST;
    tell(&mut mgr, 0, Event::OsdMaps { full: Some(map), increments: Vec::new() });
    let clean = PgState::ACTIVE | PgState::CLEAN;
    let Event::Report { from, mut report } =
        report(0, 3, vec![group(0, 10, clean), group(1, 10, PgState::PEERING)])
    else {
        unreachable!()
    };
    report.load = crate::core::load::tests::writes(2_000, [(1, 100)]);
    tell(&mut mgr, 0, Event::Report { from, report });
    crate::core::tests::handle(&mut mgr, 0, Event::Tick);
    let image = mgr.load().images[0].key.clone();
    tell(&mut mgr, 0, Event::ImageNames(vec![(image, "db".into())]));
    let mut health = Health::default();
    let check = HealthCheck {
        severity: Severity::Warning,
        summary: "one is down".into(),
        count: 1,
        detail: Vec::new(),
        next_step: String::new(),
    };
    health.add(HealthCode::OsdDown, check);
    tell(&mut mgr, 0, Event::Overview(Arc::new(overview(health))));
    render(&mgr, Now::default())
}

#[test]
fn health_is_an_error_while_the_monitors_do_not_answer() {
    let mut mgr = active();
    let at =
        |mgr: &Mgr, seconds: u64| render(mgr, Now { steady: Steady(seconds * 1_000_000), ..Now::default() });
    let answer = || Event::Overview(Arc::new(overview(Health::default())));
    assert!(!at(&mgr, 15).contains("\ncairn_health_status"), "nothing is known yet");
    assert!(at(&mgr, 16).contains("\ncairn_health_status 2.0"));
    tell(&mut mgr, 20_000, answer());
    assert!(at(&mgr, 35).contains("\ncairn_health_status 0.0"));
    let later = at(&mgr, 36);
    assert!(
        later.contains("\ncairn_health_status 2.0") && !later.contains("\ncairn_mon_quorum_status"),
        "{later}"
    );
    tell(&mut mgr, 40_000, answer());
    assert!(at(&mgr, 40).contains("\ncairn_health_status 0.0"));
}

#[test]
fn names_and_labels_are_those_that_operators_know() {
    let text = page();
    for line in [
        "cairn_mgr_status{cairn_daemon=\"mgr.a\"} 1.0",
        "# TYPE cairn_health_status gauge",
        "cairn_health_status 1.0",
        "cairn_health_detail{name=\"OSD_DOWN\",severity=\"HEALTH_WARN\"} 1.0",
        "cairn_osd_up{cairn_daemon=\"osd.2\"} 1.0",
        "cairn_osd_in{cairn_daemon=\"osd.0\"} 1.0",
        "cairn_osd_stat_bytes{cairn_daemon=\"osd.0\"} 100.0",
        "cairn_osd_stat_bytes_used{cairn_daemon=\"osd.0\"} 10.0",
        "# TYPE cairn_osd_op_w counter",
        "cairn_osd_op_w_total{cairn_daemon=\"osd.0\"} 3",
        "cairn_osd_op_w_in_bytes_total{cairn_daemon=\"osd.0\"} 12288",
        "cairn_osd_apply_latency_ms{cairn_daemon=\"osd.0\"} 0.7",
        "# TYPE cairn_osd_op_w_latency_seconds histogram",
        "cairn_osd_op_w_latency_seconds_sum{cairn_daemon=\"osd.0\"} 0.0021",
        "cairn_osd_op_w_latency_seconds_count{cairn_daemon=\"osd.0\"} 3",
        "cairn_osd_op_w_latency_seconds_bucket{le=\"0.000512\",cairn_daemon=\"osd.0\"} 0",
        "cairn_osd_op_w_latency_seconds_bucket{le=\"0.001024\",cairn_daemon=\"osd.0\"} 3",
        "cairn_osd_op_w_latency_seconds_bucket{le=\"+Inf\",cairn_daemon=\"osd.0\"} 3",
        "cairn_pg_total{pool_id=\"1\"} 4.0",
        "cairn_pg_active{pool_id=\"1\"} 1.0",
        "cairn_pg_clean{pool_id=\"1\"} 1.0",
        "cairn_pg_peering{pool_id=\"1\"} 1.0",
        "cairn_pg_unknown{pool_id=\"1\"} 2.0",
        "cairn_pg_degraded{pool_id=\"1\"} 0.0",
        "cairn_pg_unfound{pool_id=\"1\"} 0.0",
        "cairn_pool_metadata{pool_id=\"1\",name=\"vms\",type=\"replicated\",application=\"\"} 1.0",
        "cairn_pool_stored{pool_id=\"1\"} 2000.0",
        "cairn_pool_objects{pool_id=\"1\"} 20.0",
        "cairn_pool_ops_per_second{pool_id=\"1\",direction=\"write\"} 50.0",
        "cairn_image_ops_per_second{pool=\"vms\",namespace=\"\",image=\"db\",direction=\"write\"} 50.0",
        "cairn_client_bytes_per_second{key=\"client.hv\",host=\"h\",direction=\"write\"} 204800.0",
        "cairn_cluster_total_bytes 100.0",
        "cairn_num_objects_degraded 2.0",
        "cairn_osd_flag{flag=\"noout\"} 1.0",
        "cairn_mon_quorum_status{cairn_daemon=\"mon.n1\"} 0.0",
        "cairn_mon_leader{cairn_daemon=\"mon.n2\"} 1.0",
        "cairn_node_up{node=\"n1\"} 0.0",
        "cairn_node_up{node=\"n2\"} 1.0",
        "cairn_node_load{node=\"n2\"} 1.5",
        "cairn_node_disk_bytes{node=\"n2\",device=\"/dev/sdb\",state=\"empty\"} 1099511627776.0",
        "cairn_vm_status{vm=\"web0\",node=\"n2\",state=\"started\"} 1.0",
        "cairn_vm_failover_time_seconds{vm=\"web0\",node=\"n2\"} 14.5",
        "cairn_vm_failover_duration_seconds{vm=\"web0\",node=\"n2\"} 4.5",
        "cairn_certificate_expiry_time_seconds{name=\"client.hv1\"} 1800000000.0",
        "cairn_node_cpu_usage_ratio{node=\"n2\"} 0.25",
        "cairn_vm_disk_bytes_per_second{vm=\"web0\",direction=\"write\"} 4096.0",
        "cairn_vm_availability_ratio{vm=\"web0\",last=\"day\"} 0.99",
        "# EOF",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\nis not in\n{text}");
    }
    // Prometheus rejects a page that has a series twice.
    let mut series: Vec<&str> = text.lines().filter_map(|line| Some(line.rsplit_once(' ')?.0)).collect();
    series.sort_unstable();
    let twice = series.windows(2).find(|pair| pair[0] == pair[1]);
    assert_eq!(twice, None);
}

#[test]
fn a_standby_exports_only_its_own_status() {
    let mut mgr = active();
    tell(&mut mgr, 0, Event::MgrMap(mgr_map(2, "b", 1)));
    let text = render(&mgr, Now::default());
    let figures: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(figures, ["cairn_mgr_status{cairn_daemon=\"mgr.a\"} 0.0"]);
}

#[test]
fn every_state_flag_has_its_own_metric() {
    let mut words: Vec<String> = (0..STATE_WORDS).map(|bit| PgState(1 << bit).to_string()).collect();
    words.sort();
    words.dedup();
    assert_eq!(words.len(), STATE_WORDS as usize);
    assert!(!words.contains(&"unknown".to_owned()));
    assert_eq!(PgState(1 << STATE_WORDS).to_string(), "unknown", "there is a new word");
}

/// Names of the values on a page.
fn names(page: &str) -> BTreeSet<&str> {
    let values = page.lines().filter(|line| !line.starts_with('#'));
    values.map(|line| line.split(['{', ' ']).next().unwrap_or_default()).collect()
}

/// The words of an expression. Labels and metrics are among them.
fn words(expression: &str) -> impl Iterator<Item = &str> {
    expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

/// All expressions, each with the labels that its texts name.
fn expressions() -> Vec<(String, Vec<&'static str>)> {
    let named = |text: &'static str| {
        let ends = text.split("{{").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0.trim()));
        ends.filter(|label| *label != "$value" && !label.starts_with("$value "))
            .map(|label| label.strip_prefix("$labels.").unwrap_or(label))
            .collect::<Vec<_>>()
    };
    let alerts = alerts::alerts().into_iter();
    let alerts =
        alerts.map(|alert| (alert.expression, [named(alert.summary), named(alert.next_step)].concat()));
    let panels = grafana::panels().into_iter().flat_map(|panel| panel.queries);
    alerts.chain(panels.map(|(expression, legend)| (expression, named(legend)))).collect()
}

#[test]
fn dashboard_and_alerts_use_metrics_and_labels_that_exist() {
    let page = page();
    let exported = names(&page);
    for metric in list::ALL {
        assert!(exported.contains(metric.to_string().as_str()), "{metric} is in the list, but has no value");
    }
    let expressions = expressions();
    assert!(expressions.len() > 30);
    for (expression, labels) in &expressions {
        let is_metric = |word: &&str| word.starts_with("cairn_") && *word != "cairn_daemon";
        let used: Vec<&str> = words(expression).filter(is_metric).collect();
        assert!(!used.is_empty(), "{expression}");
        for name in &used {
            assert!(exported.contains(name), "{expression}: there is no {name}");
        }
        let has_label = |label: &str| {
            let metrics = list::ALL.iter().filter(|metric| used.contains(&metric.to_string().as_str()));
            let is_pool = label == "pool_id" && used.iter().any(|name| name.starts_with("cairn_pg_"));
            is_pool || metrics.flat_map(|metric| metric.labels).any(|known| *known == label)
        };
        for label in labels {
            assert!(has_label(label), "{expression} has no label {label}");
        }
        // Lists of labels follow these words.
        for list in [" by (", " on (", " group_left ("].iter().flat_map(|word| expression.split(word).skip(1))
        {
            for label in words(list.split(')').next().unwrap_or_default()).filter(|word| !word.is_empty()) {
                assert!(["le", "instance"].contains(&label) || has_label(label), "{expression}: {label}");
            }
        }
    }
}
