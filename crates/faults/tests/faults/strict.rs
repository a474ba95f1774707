//! Quorate under the dense schedule, with the strict checks.

use quorate_faults::findings::Tally;

use crate::program::Program;

const SECONDS: usize = 45;

#[test]
fn histories_with_killed_disconnected_and_paused_servers_are_linearizable_needs_namespaces() {
    let mut program = Program::new();
    program.write_setup("quorate-strict", &format!("schedule = {{ kind = 'dense', seconds = {SECONDS} }}"));
    println!("{}", program.pass(&["quorate-strict.toml", "--keep", "--branches-max=5000000"]));

    // A run without faults or replies proves nothing.
    let report: serde_json::Value = program.read("quorate-strict-1/report.json").parse().unwrap();
    let tally: Tally = serde_json::from_value(report["tally"].clone()).unwrap();
    assert!(tally.answered > 20 * SECONDS, "too few answers to prove anything: {tally:?}");
    let faults = program.read("quorate-strict-1/faults.json");
    for kind in ["kill", "kill_all", "freeze", "cut", "break", "hold", "delay"] {
        assert!(faults.contains(&format!("\"{kind}\"")), "no {kind} in {faults}");
    }
}
