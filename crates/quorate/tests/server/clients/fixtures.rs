//! The packages `quorate-server` for pytest and JavaScript, which start `quorate demo --temporary --json`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use quorate_harness::{assert_says, binary, eventually};
use tempfile::TempDir;

use crate::support::programs::{IOREDIS, REDIS_PY, node_packages, package, python_packages, run, script};

const PYTEST: &str = "pytest==9.2.0";
const PAGE: &str = include_str!("../../../../../docs/guides/testing.md");

/// Runs the tests in this file, which can import these packages and ours. Returns the report of pytest.
pub(crate) fn pytest(packages: &[&str], file: &Path) -> String {
    let installed = python_packages(&[&[REDIS_PY, PYTEST], packages].concat());
    let paths = [installed, package("python/src"), package("testing/python/src")];
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", std::env::join_paths(paths).unwrap()).env("QUORATE_TEST_BINARY", binary());
    python.args(["-m", "pytest", "-p", "quorate_server.fixtures", "-p", "no:cacheprovider"]);
    // The file's directory has scripts with the names of modules.
    run(python.arg("--import-mode=importlib").arg(file))
}

/// Runs a program that can require these packages and ours, and returns its output.
pub(crate) fn node(packages: &[&str], file: &Path) -> String {
    let ours = TempDir::new().unwrap();
    symlink(package("javascript"), ours.path().join("quorate")).unwrap();
    symlink(package("testing/javascript"), ours.path().join("quorate-server")).unwrap();
    let paths = std::env::join_paths([&node_packages(packages), ours.path()]).unwrap();
    run(Command::new("node").env("NODE_PATH", paths).env("QUORATE_TEST_BINARY", binary()).arg(file))
}

#[test]
fn the_fixtures_for_pytest_fail_and_reset_their_servers() {
    assert_says(&pytest(&[], &script("fixtures.py")), &[" 14 passed"]);
}

#[test]
fn the_function_for_javascript_fails_and_resets_its_servers() {
    let forgotten = node(&[IOREDIS], &script("fixtures.cjs"));
    assert_says(&forgotten, &["/quorate-"]);
    eventually("the end of the cluster that was not closed", || !Path::new(forgotten.trim()).exists());
}

#[test]
fn the_examples_of_the_manual_pass() {
    let directory = TempDir::new().unwrap();
    let examples = |language: &str, name: &str| {
        let blocks = PAGE.split("```").filter_map(|block| block.strip_prefix(language));
        fs::write(directory.path().join(name), String::from_iter(blocks)).unwrap();
        directory.path().join(name)
    };
    assert_says(&pytest(&[], &examples("python\n", "examples.py")), &[" 4 passed"]);
    assert_says(&node(&[IOREDIS], &examples("js\n", "examples.cjs")), &["pass 1"]);
}
