//! `quorate-faults` as a user runs it. The runs need Linux namespaces, and fail without them.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// Returns the exit code and all output.
fn faults(folder: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-faults"));
    let output = command.current_dir(folder).args(arguments).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn quorate_passes_with_each_kind_of_client() {
    let folder = TempDir::new().unwrap();
    let arguments = ["run", "quorate", "quorate-proxy", "quorate-sharded", "--jobs=3", "--output=runs"];
    let (code, said) = faults(folder.path(), &arguments);
    assert_eq!((code, said.matches(", seed 1: passed").count()), (Some(0), 3), "{said}");
    assert_eq!(folder.path().join("runs").read_dir().unwrap().count(), 0, "a passed run leaves nothing");
}

/// Timing decides whether a run finds the bug of `quorate-with-bug`. These servers, which neither replicate
/// nor store their data, lose writes in every run.
#[test]
fn a_cluster_that_forgets_its_data_is_found() {
    let folder = TempDir::new().unwrap();
    let setup = r#"
        base = "quorate"
        prepare = 'echo "thread main panicked at nothing"'
        servers = ['exec redis-server --protected-mode no --save ""']
    "#;
    std::fs::write(folder.path().join("forgetful.toml"), setup).unwrap();
    let (code, said) = faults(folder.path(), &["run", "forgetful.toml", "--output=runs"]);
    assert!(code == Some(1) && said.contains("forgetful, seed 1: VIOLATION"), "{said}");
    assert!(said.contains("machine 3 has logged a panic"), "{said}");
    let run = folder.path().join("runs/forgetful-1");
    assert!(std::fs::read_to_string(run.join("report.json")).unwrap().contains("lost: "));
    let page = std::fs::read_to_string(run.join("timeline.html")).unwrap();
    for fault in ["killed", "frozen", "partitioned", "link cut"] {
        assert!(page.contains(&format!("<td>{fault}<td>")), "the page has no fault {fault}");
    }
}

#[test]
fn a_run_that_cannot_begin_is_an_error() {
    let folder = TempDir::new().unwrap();
    for (setup, named) in [
        ("program = 'no-such-server'", "needs no-such-server"),
        ("servers = ['exit 7']", "ended by itself (exit status: 7)"),
        ("prepare = 'false'", "`prepare` failed"),
    ] {
        std::fs::write(folder.path().join("broken.toml"), format!("base = 'quorate'\n{setup}")).unwrap();
        let (code, said) = faults(folder.path(), &["run", "broken.toml"]);
        assert!(code == Some(2) && said.contains(named), "{said}");
    }
}
