//! The commands in `docs/guides/install.md` and `docs/guides/sharding.md`, as they are, on a bare Debian.

use std::path::Path;
use std::process::Command;

use quorate_harness::binary;
use tempfile::TempDir;

use crate::operation::installed::{blocks, blocks_of};
use crate::support::programs::installed;

const SECURED: &str = "A secured cluster on three machines";

/// The archive that the page names, with the binary of these tests.
fn release(directory: &Path, program: &str) {
    let name = program.split_whitespace().find_map(|word| word.strip_suffix(".tar.gz")).expect("an archive");
    let inside = directory.join("release").join(name);
    std::fs::create_dir_all(&inside).unwrap();
    std::fs::copy(binary(), inside.join("quorate")).unwrap();
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
    let copied = Command::new("cp").arg("-r").args([&deploy, &inside]).status().unwrap();
    let archive = directory.join(format!("{name}.tar.gz"));
    let packed = Command::new("tar")
        .arg("czf")
        .arg(archive)
        .arg("-C")
        .arg(directory.join("release"))
        .arg(name)
        .status();
    assert!(copied.success() && packed.unwrap().success());
}

#[test]
fn the_manual_works_word_for_word_on_bare_machines_needs_root() {
    follow_on_bare_machines(&blocks(SECURED, "sh")[0], "Healthy: 3 of 3 servers are up, 1 may fail.");
}

/// `scripts/machines` follows the rest of that page, with the Debian package.
#[test]
fn the_page_about_groups_works_word_for_word_on_bare_machines_needs_root() {
    let [commands] = &blocks_of("sharding.md", "Install three machines", "sh")[..] else {
        panic!("one block")
    };
    let (_package, commands) = commands.split_once('\n').unwrap();
    follow_on_bare_machines(commands, "Healthy: all 4 groups.");
}

/// Installs the release archive on three machines, and creates a cluster with these commands.
fn follow_on_bare_machines(create: &str, verdict: &str) {
    assert!(rustix::process::geteuid().is_root(), "debootstrap needs root; or use --skip _needs_root");
    let debian = installed("debian-with-rsync", |directory| {
        let release = std::fs::read_to_string("/etc/os-release").unwrap();
        // The binary of these tests needs the C library of this machine.
        let suite = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
        let mut command = Command::new("debootstrap");
        command.args(["--variant=minbase", "--include=systemd,rsync", suite.unwrap_or("stable")]);
        let output = command.arg(directory).output().expect("debootstrap is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    });
    let directory = TempDir::new().unwrap();
    let [program] = &blocks("Binary", "sh")[..] else { panic!("one block") };
    let [service] = &blocks("Other systems with systemd", "sh")[..] else { panic!("one block") };
    let [_, connect, elsewhere] = &blocks(SECURED, "sh")[..] else { panic!("three blocks") };
    release(directory.path(), program);
    // The demo has tests of its own.
    let program = program.lines().filter(|line| !line.starts_with("quorate demo"));
    let program = program.collect::<Vec<_>>().join("\n");
    let blocks = [
        ("program", &*program),
        ("service", service),
        ("create", create),
        ("connect", connect),
        ("elsewhere", elsewhere),
    ];
    for (name, text) in blocks {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/server/packaging/bare_machines.sh");
    let mut machines = Command::new("unshare");
    machines.args(["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"]);
    let output = machines.args([&script, &debian, directory.path()]).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && said.contains(verdict) && said.contains("hello"), "{said}");
}
