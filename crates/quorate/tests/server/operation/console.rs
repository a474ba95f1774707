//! The console in a real browser.

use quorate_harness::{Cluster, Plan, ok};

use crate::support::programs::{node, run};

pub(crate) const BROWSER_PACKAGES: [&str; 2] = ["playwright-core@1.64.1", "axe-core@4.11.0"];
/// Names of the browser on different systems.
const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// Runs a script that drives a browser.
pub(crate) fn browse(name: &str, arguments: &[String]) -> String {
    let paths = std::env::var_os("PATH").unwrap();
    let mut programs = std::env::split_paths(&paths).flat_map(|path| BROWSERS.map(|name| path.join(name)));
    let browser =
        programs.find(|program| program.is_file()).expect("a browser; ./check --all --install installs one");
    run(node(&BROWSER_PACKAGES, name).arg(browser).args(arguments))
}

#[test]
fn people_log_in_to_the_console() {
    let (_directory, mut plan) = Plan::temporary();
    let port = plan.add_port("--http-listen");
    let server = plan.start_serving();
    let mut admin = server.client();
    let password = "päss:wörd";
    assert_eq!(admin.call(&["ACL", "SETUSER", "bob", "on", &format!(">{password}"), "~*", "+@all"]), ok());
    assert_eq!(admin.call(&["ACL", "SETUSER", "default", "off"]), ok());
    let arguments = [&port.to_string(), "bob", password].map(str::to_owned);
    assert_eq!(browse("console_login.cjs", &arguments), "login ok\n");
}

#[test]
fn the_console_shows_a_cluster_that_falls_apart() {
    let mut cluster = Cluster::plan(3, &[]);
    let ports = cluster.add_ports("--http-listen");
    cluster.start_all();
    cluster.serving();
    let leader = cluster.leader();
    assert_eq!(cluster.server(leader).client().call(&["SET", "test:key", "v"]), ok());
    cluster.server(leader).serving_at_newest_level();
    cluster.server(leader).client().call_all(&[
        "DATABASE SETLIMITS 5 MAXMEMORY 1mb POLICY allkeys-lfu",
        "FT.CREATE <b>books</b> SCHEMA n NUMERIC",
    ]);
    let servers = [leader, (leader + 1) % 3, (leader + 2) % 3];
    let arguments = servers.map(|at| format!("{},{}", ports[at], cluster.server(at).pid().as_raw_pid()));
    assert_eq!(browse("console.cjs", &arguments), "console ok\n");
}
