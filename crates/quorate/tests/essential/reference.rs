//! Generates `docs/reference/metrics.md` from a real server, proxy and machine, and compares `info.md` with a
//! real reply. A test in `crates/tidy` finds the metrics and fields that these states do not show.

#[path = "../../src/cli/reference/page.rs"]
mod page;

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;

use page::{assert_current, sentence, table};
use quorate_harness::{Cluster, Fleet, Server, ask, free_port, free_ports, ok, text, wait_for};
use quorate_resp::Frame;

/// The labels that always have the same values. The page lists these values.
const FIXED_LABELS: [&str; 3] = ["kind", "reason", "use"];

/// The labels in the samples of a metric, without the bucket limits of a histogram.
fn labels(samples: &str) -> String {
    let lists = samples.lines().filter_map(|line| Some(line.split_once('{')?.1.rsplit_once('}')?.0));
    let mut all: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (name, value) in lists.flat_map(|list| list.split(',')).filter_map(|label| label.split_once('=')) {
        all.entry(name).or_default().insert(value.replace('"', "`"));
    }
    all.remove("le");
    let describe = |(name, values): (&str, BTreeSet<String>)| match FIXED_LABELS.contains(&name) {
        true => format!("`{name}`: {}", Vec::from_iter(values).join(", ")),
        false => format!("`{name}`"),
    };
    all.into_iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// A table of the metrics that this HTTP port serves, sorted by name.
fn metrics(port: u16) -> String {
    wait_for("the HTTP port", || TcpStream::connect(("127.0.0.1", port)).ok());
    let (status, text) = ask(port, "/metrics");
    assert_eq!(status, 200, "{text}");
    table_of(&text, "quorate_")
}

/// A table of the metrics on this page whose names begin with `prefix`.
fn table_of(text: &str, prefix: &str) -> String {
    let row = |metric: &str| {
        let (description, rest) = metric.split_once('\n').unwrap();
        let (name, help) = description.split_once(' ').unwrap();
        let (kind, samples) = rest.split_once('\n').unwrap();
        let kind = kind.rsplit(' ').next().unwrap();
        // In the OpenMetrics format, only the samples of a counter have this ending.
        let ending = if kind == "counter" && !name.ends_with("_total") { "_total" } else { "" };
        vec![format!("`{name}{ending}`"), kind.to_owned(), labels(samples), sentence(help)]
    };
    let rows: BTreeSet<Vec<String>> =
        text.split("# HELP ").filter(|metric| metric.starts_with(prefix)).map(row).collect();
    table(&["metric", "type", "labels", "meaning"], rows)
}

/// The metrics of a leader during a migration, because that state has samples of every metric.
fn metrics_of_a_server() -> String {
    let mut cluster = Cluster::plan(2, &[]);
    let ports = cluster.add_ports("--http-listen");
    cluster.start_all();
    let leader = cluster.server(cluster.leader());
    leader.serving_at_newest_level();
    let mut client = leader.client();
    assert_eq!(client.call(&["DATABASE", "SETLIMITS", "9", "MAXMEMORY", "1mb"]), ok());
    let session = text(&client.call(&["SESSION", "OPEN"]));
    assert_eq!(client.call(&["SESSION", "USE", &session, "1", "0"]), ok());
    let begun = client.call(&["IMPORT", "MOVE", "BEGIN", "7", "test", "source", "2"]);
    assert!(matches!(begun, Frame::Array(_)), "{begun:?}");
    // A follower has no samples with the label `server`, and a failover can come at any time.
    wait_for("the metrics of a leader", || {
        let is_complete = |table: &String| {
            ["`server`", "`source`", "`command`"].iter().all(|label| table.contains(&format!("{label} |")))
        };
        Some(metrics(ports[cluster.leader()])).filter(is_complete)
    })
}

/// The metrics of a proxy for a sharded cluster, which has one metric more. No server needs to run.
fn metrics_of_a_proxy() -> String {
    let (servers, http) = (format!("127.0.0.1:{}", free_ports([10, 20])), free_port());
    let _proxy = Server::proxy(&servers, &["--groups", "2", "--http-listen", &format!("127.0.0.1:{http}")]);
    metrics(http)
}

#[test]
fn the_page_of_metrics_is_current() {
    let machine = table_of(&Fleet::bootstrap(2).http(1, "/metrics").1, "quorate_machine_");
    let text = format!(
        "## Server\n\n{}\n## Proxy\n\n{}\n## Machine\n\n{machine}",
        metrics_of_a_server(),
        metrics_of_a_proxy()
    );
    assert_current("metrics.md", &text);
}

#[test]
fn the_page_of_info_has_each_field_in_its_section() {
    let page = include_str!("../../../../docs/reference/info.md");
    let server = Server::alone(&[]);
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "k", "v"]), ok());
    for section in text(&client.call(&["INFO", "all"])).split("\r\n\r\n") {
        let mut lines = section.lines();
        let heading = format!("\n#{}\n", lines.next().unwrap());
        let (_, rest) = page.split_once(&heading).unwrap_or_else(|| panic!("info.md lacks{heading}"));
        let rows = rest.split("\n## ").next().unwrap().lines();
        let names: Vec<&str> = rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
        for field in lines.map(|line| line.split(':').next().unwrap()) {
            // A name such as `db<number>` stands for all fields with its beginning.
            let covers =
                |name: &&str| name.split_once('<').map_or(*name == field, |it| field.starts_with(it.0));
            assert!(names.iter().any(covers), "info.md lacks {field} under{heading}");
        }
    }
}
