//! `quorate-faults` as a user runs it. The runs need Linux namespaces, and fail without them.

use crate::program::Program;

#[test]
fn quorate_passes_with_each_kind_of_client_needs_namespaces() {
    let mut program = Program::new();
    for name in ["quorate", "quorate-retries", "quorate-sharded"] {
        program.write_setup(name, "");
    }
    let said = program.pass(&["quorate.toml", "quorate-retries.toml", "quorate-sharded.toml", "--jobs=3"]);
    assert_eq!(said.matches(", seed 1: passed").count(), 3, "{said}");
    let left = program.directory.path().join("runs").read_dir().unwrap();
    assert_eq!(left.count(), 0, "a passed run leaves nothing");
}

/// Timing decides whether a run finds the bug of `quorate-with-bug`. These servers, which neither replicate
/// nor store their data, lose writes in every run.
#[test]
fn a_cluster_that_forgets_its_data_is_found_needs_namespaces() {
    let program = Program::new();
    let setup = r#"
        base = "quorate"
        prepare = 'echo "thread main panicked at nothing"'
        servers = ['exec redis-server --protected-mode no --save ""']
    "#;
    program.write("forgetful.toml", setup);
    let (code, said) = program.run(&["forgetful.toml"]);
    assert!(code == Some(1) && said.contains("forgetful, seed 1: VIOLATION"), "{said}");
    assert!(said.contains("machine 3 has logged a panic"), "{said}");
    assert!(program.read("forgetful-1/report.json").contains("lost: "));
    let page = program.read("forgetful-1/timeline.html");
    for fault in ["killed", "frozen", "partitioned", "link cut"] {
        assert!(page.contains(&format!("<td>{fault}<td>")), "the page has no fault {fault}");
    }
}

#[test]
fn a_run_that_cannot_begin_is_an_error_needs_namespaces() {
    let program = Program::new();
    for (setup, named) in [
        ("program = 'no-such-server'", "needs no-such-server"),
        ("servers = ['exit 7']", "ended by itself (exit status: 7)"),
        ("prepare = 'false'", "`prepare` failed"),
        ("peer_port = 7379", "bypass the forwarders"),
    ] {
        program.write("broken.toml", &format!("base = 'quorate'\n{setup}"));
        let (code, said) = program.run(&["broken.toml"]);
        assert!(code == Some(2) && said.contains(named), "{said}");
    }
}
