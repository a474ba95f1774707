//! `./check` installs nothing unasked, and never a service. It runs here among mocks of all installers.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use super::root;

/// The only real programs that the check finds.
const PROGRAMS: [&str; 11] =
    ["awk", "bash", "cat", "dirname", "echo", "ln", "mkdir", "nproc", "realpath", "rm", "xargs"];

/// A user without root, whose installers only print their arguments. Pauses would make the tests slow.
const MOCKS: &str = r#"
    id() { echo 1000; }
    sleep() { :; }
    sudo() { echo "RUN sudo $*"; }
    apt-get() { echo "RUN apt-get $*"; }
    dpkg-deb() { echo libraries; }
    cargo() { echo "RUN cargo $*"; [ "$2" != --version ]; }
    export -f id sleep sudo apt-get dpkg-deb cargo
"#;

const FUNCTIONS: &str = "source checks/steps.sh; source checks/programs.sh";

/// Returns the exit code of a script, and all its output.
fn run(script: &str) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    let bin = directory.path().join("bin");
    let paths = std::env::var_os("PATH").unwrap();
    fs::create_dir(&bin).unwrap();
    for name in PROGRAMS {
        let real = std::env::split_paths(&paths).map(|path| path.join(name)).find(|path| path.is_file());
        symlink(real.expect(name), bin.join(name)).unwrap();
    }
    let mut bash = Command::new(bin.join("bash"));
    bash.env_clear().env("PATH", bin).env("CARGO_TARGET_DIR", directory.path()).current_dir(root());
    let output = bash.args(["-euc", &format!("exec 2>&1 {MOCKS}{script}")]).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn a_tier_names_what_is_missing_and_installs_nothing() {
    for (tier, missing) in [("--all", "cargo-nextest"), ("--lint", "eslint"), ("--long", "valkey-server")] {
        let (status, said) = run(&format!("./check {tier}"));
        assert_eq!(status, Some(1), "{said}");
        assert!(said.contains(missing) && said.contains("--install") && !said.contains("RUN"), "{said}");
    }
}

#[test]
fn the_flag_and_ci_allow_the_installation() {
    for command in ["./check --long licenses --install", "CI=true ./check --long licenses"] {
        let (status, said) = run(command);
        assert!(status == Some(0) && said.contains("RUN cargo install --quiet --locked --root"), "{said}");
    }
}

#[test]
fn the_package_of_a_service_is_only_unpacked() {
    let services = ["redis-server", "haproxy", "prometheus", "nutcracker"];
    let (status, said) = run(&format!("{FUNCTIONS}; install_programs valgrind {}", services.join(" ")));
    assert_eq!(status, Some(0), "{said}");
    let as_root: String = said.lines().filter(|line| line.starts_with("RUN sudo")).collect();
    assert!(as_root.contains("install valgrind"), "{said}");
    for service in services {
        assert!(said.contains(&format!("download -qq {service}")) && !as_root.contains(service), "{said}");
    }
}

#[test]
fn without_apt_get_the_installation_ends_before_it_changes_anything() {
    let (status, said) = run(&format!("unset -f apt-get; {FUNCTIONS}; install_programs cargo-deny valgrind"));
    assert!(
        status == Some(1) && said.contains("package manager: valgrind") && !said.contains("RUN"),
        "{said}"
    );
}

#[test]
fn a_filter_of_the_essential_tests_must_match_a_test() {
    for word in ["renamed", "-renamed"] {
        let (status, said) = run(&format!("{FUNCTIONS}; source checks/essential.sh; run_row raft {word}"));
        assert!(status == Some(1) && said.contains("no such test"), "{said}");
    }
}

#[test]
fn a_download_that_fails_is_tried_again_and_named() {
    let flaky = "left=2; flaky() { [ $((left--)) = 0 ]; }";
    let (status, said) = run(&format!("{FUNCTIONS}; {flaky}; download flaky package"));
    assert_eq!((status, said.matches("flaky package").count()), (Some(0), 2), "{said}");
    let (status, said) = run(&format!("{FUNCTIONS}; download false package"));
    assert_eq!((status, said.matches("false package").count()), (Some(1), 4), "{said}");
}
