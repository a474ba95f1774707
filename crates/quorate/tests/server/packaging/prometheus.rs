//! A real Prometheus reads the metrics, checks the alert rules, and runs every query of the dashboard.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_harness::{Fleet, Process, ask, eventually, free_port, ok, wait_for};
use tempfile::TempDir;

use crate::support::programs::run;

/// All values of this field in the dashboard.
fn values<'a>(value: &'a serde_json::Value, field: &str, found: &mut Vec<&'a str>) {
    match value {
        serde_json::Value::Object(fields) => {
            found.extend(fields.get(field).and_then(|text| text.as_str()));
            fields.values().for_each(|inner| values(inner, field, found));
        }
        serde_json::Value::Array(items) => items.iter().for_each(|item| values(item, field, found)),
        serde_json::Value::String(_)
        | serde_json::Value::Number(_)
        | serde_json::Value::Bool(_)
        | serde_json::Value::Null => {}
    }
}

#[test]
fn prometheus_understands_metrics_alerts_and_the_dashboard() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
    let alerts = deploy.join("alerts.yml").canonicalize().unwrap();
    run(Command::new("promtool").args(["check", "rules"]).arg(&alerts));

    let directory = TempDir::new().unwrap();
    // A machine has the metrics of its servers, of its proxy, and its own.
    let (fleet, prometheus) = (Fleet::bootstrap(2), free_port());
    let (host, http) = fleet.http_address(1);
    assert_eq!(fleet.client(1).call(&["SET", "k", "v"]), ok());
    let settings = format!(
        "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\nrule_files: [{}]\nscrape_configs: [{{ job_name: quorate, \
         static_configs: [{{ targets: ['{host}:{http}'] }}] }}]\n",
        alerts.display()
    );
    std::fs::write(directory.path().join("prometheus.yml"), settings).unwrap();
    let mut command = Command::new("prometheus");
    command
        .arg(format!("--config.file={}", directory.path().join("prometheus.yml").display()))
        .arg(format!("--storage.tsdb.path={}", directory.path().join("tsdb").display()))
        .arg(format!("--web.listen-address=127.0.0.1:{prometheus}"));
    let _process = Process::spawn(&mut command);
    let query = |text: &str| {
        let encoded: String = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
        ask(prometheus, &format!("/api/v1/query?query={encoded}"))
    };
    wait_for("Prometheus", || std::net::TcpStream::connect(("127.0.0.1", prometheus)).ok());
    eventually("the first metrics", || query("quorate_keys == 1").1.contains(&host));

    let dashboard = std::fs::read_to_string(deploy.join("grafana.json")).unwrap();
    let dashboard: serde_json::Value = serde_json::from_str(&dashboard).unwrap();
    let mut queries = Vec::new();
    values(&dashboard, "expr", &mut queries);
    assert!(queries.len() > 10);
    let metrics = wait_for("the metrics of a leader", || {
        (1..=3)
            .map(|number| fleet.http(number, "/metrics").1)
            .find(|page| page.contains("quorate_follower_lag_entries{"))
    });
    let mut check =
        Command::new("promtool").args(["check", "metrics"]).stdin(Stdio::piped()).spawn().unwrap();
    check.stdin.take().unwrap().write_all(metrics.as_bytes()).unwrap();
    assert!(check.wait().unwrap().success());
    for text in &queries {
        let text = text.replace("$__rate_interval", "10s").replace("$server", ".*");
        let (status, answer) = query(&text);
        assert!(status == 200 && answer.contains(r#""status":"success""#), "{text}: {answer}");
    }
    let used = queries.join(" ") + &std::fs::read_to_string(alerts).unwrap();
    let names = used.split(|letter: char| letter != '_' && !letter.is_ascii_lowercase());
    for name in names.filter(|name| name.starts_with("quorate_")) {
        assert!(metrics.contains(name), "{name} does not exist");
    }
}

/// Runs one of Prometheus's tests for rules on our alerts.
fn test_alerts(test: &str) {
    let alerts =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/alerts.yml").canonicalize().unwrap();
    let tests = format!("rule_files: [\"{}\"]\nevaluation_interval: 10m\ntests:{test}", alerts.display());
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("tests.yml");
    std::fs::write(&file, tests).unwrap();
    run(Command::new("promtool").args(["test", "rules"]).arg(&file));
}

#[test]
fn only_a_scheduled_backup_can_be_late() {
    test_alerts(
        r#"
  - interval: 10m
    input_series:
      - { series: 'quorate_backup_age_seconds{job="quorate",instance="a"}', values: "0+600x600" }
      - { series: 'quorate_backup_age_max_seconds{job="quorate",instance="a"}', values: "172800x600" }
      - { series: 'quorate_verification_age_seconds{job="quorate",instance="a"}', values: "0+600x600" }
      - { series: 'quorate_verification_age_max_seconds{job="quorate",instance="a"}', values: "0x600" }
    alert_rule_test:
      - { eval_time: 1d, alertname: QuorateBackupLate, exp_alerts: [] }
      - { eval_time: 3d, alertname: QuorateVerificationLate, exp_alerts: [] }
      - eval_time: 3d
        alertname: QuorateBackupLate
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "The last complete backup is 3d 0h 0m 0s old: look at the job that takes the backups"
"#,
    );
}

#[test]
fn an_alert_comes_days_before_the_disk_is_full() {
    // The disk loses 10 GB of free space a day. On the first day, it has room for ten days.
    test_alerts(
        r#"
  - interval: 10m
    input_series:
      - { series: 'quorate_disk_free_bytes{job="quorate",instance="a"}', values: "100000000000-69444444x1440" }
      - { series: 'quorate_disk_reserve_bytes{job="quorate",instance="a"}', values: "268435456x1440" }
    alert_rule_test:
      - { eval_time: 5d, alertname: QuorateDiskFillsUp, exp_alerts: [] }
      - eval_time: 7d
        alertname: QuorateDiskFillsUp
        exp_alerts:
          - exp_labels: { job: quorate, instance: a, severity: warning }
            exp_annotations:
              summary: "The disk of a will be full within four days, and then writes are refused"
"#,
    );
}

#[test]
fn an_alert_names_a_full_database_unless_it_evicts_keys() {
    // Database 1 is a cache, database 2 has no limit, and database 5 is a queue.
    test_alerts(
        r#"
  - interval: 10m
    input_series:
      - { series: 'quorate_database_memory_bytes{job="quorate",database="1"}', values: "100x3" }
      - { series: 'quorate_database_memory_max_bytes{job="quorate",database="1"}', values: "100x3" }
      - { series: 'quorate_database_evicts{job="quorate",database="1"}', values: "1x3" }
      - { series: 'quorate_database_memory_bytes{job="quorate",database="2"}', values: "100x3" }
      - { series: 'quorate_database_memory_max_bytes{job="quorate",database="2"}', values: "0x3" }
      - { series: 'quorate_database_evicts{job="quorate",database="2"}', values: "0x3" }
      - { series: 'quorate_database_memory_bytes{job="quorate",database="5"}', values: "90x3" }
      - { series: 'quorate_database_memory_max_bytes{job="quorate",database="5"}', values: "100x3" }
      - { series: 'quorate_database_evicts{job="quorate",database="5"}', values: "0x3" }
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateDatabaseFillsUp
        exp_alerts:
          - exp_labels: { database: "5", severity: warning }
            exp_annotations:
              summary: "Database 5 uses 90% of its memory limit, at which writes are refused"
"#,
    );
}
