//! An upgrade with `quorate upgrade`, server by server, and back.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_harness::{Cluster, Outcome, binary, ok, quorate, run};
use tempfile::TempDir;

use crate::cluster::snapshots::same_digests;

const OLD: &str = env!("CARGO_PKG_VERSION");

/// A copy of the binary whose version begins with these letters. Returns the version, too.
fn program_called(new: [u8; 4], directory: &Path) -> (PathBuf, String) {
    // The compiler may put the first four letters and the rest in different places.
    let (old, rest) = OLD.as_bytes().split_first_chunk::<4>().unwrap();
    let mut bytes = std::fs::read(binary()).unwrap();
    let found: Vec<usize> = memchr::memmem::find_iter(&bytes, old).collect();
    for at in found {
        bytes[at..at + 4].copy_from_slice(&new);
    }
    let path = directory.join("quorate");
    std::fs::write(&path, bytes).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
    let version = String::from_utf8([&new, rest].concat()).unwrap();
    let says = Command::new(&path).arg("--version").output().unwrap().stdout;
    assert_eq!(String::from_utf8(says).unwrap(), format!("quorate {version}\n"));
    (path, version)
}

/// Stops a server, and starts it with another binary.
fn install(cluster: &mut Cluster, at: usize, program: &Path) {
    assert!(cluster.take(at).stop().success());
    let plan = &cluster.plans[at];
    cluster.servers[at] = Some(plan.start_as(&mut plan.command_of(program)));
}

/// Follows `quorate upgrade next` once. Returns the index of the server that it named.
#[track_caller]
fn upgrade_next(cluster: &mut Cluster, to: &str, program: &Path) -> usize {
    let mut command = quorate();
    command.args(["upgrade", "next", "--to", to, "--servers", &cluster.addresses()]);
    let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines().map_while(Result::ok);
    // The command may report a change of leader first.
    let line = lines.find(|line| line.starts_with("Server ")).expect("the name of a server");
    let at = (0..3).find(|at| line.starts_with(&format!("Server {} (127.0.0.1:", at + 1)));
    let at = at.unwrap_or_else(|| panic!("no server: {line}"));
    assert!(line.contains(&format!("Install quorate {to} there")), "{line}");
    assert_eq!(cluster.server(at).info("raft_role"), "follower", "leadership has moved away");
    assert!(cluster.server(at).number("quorate_log_bytes") < 1 << 20, "a long log would delay the start");
    install(cluster, at, program);
    let line = lines.next().expect("the result");
    assert!(line.starts_with(&format!("Server {} runs quorate {to} and has caught up", at + 1)), "{line}");
    assert!(process.wait().unwrap().success());
    at
}

#[test]
fn an_upgrade_server_by_server_and_back() {
    let directory = TempDir::new().unwrap();
    let (program, new) = program_called(*b"9.9.", directory.path());
    let new = &*new;
    let mut cluster = Cluster::start(3);
    cluster.server(0).client().set_keys(60, &"v".repeat(100_000));
    same_digests(&cluster);
    let servers = cluster.addresses();
    let finish = ["upgrade", "finish", "--servers", &servers];
    let first = upgrade_next(&mut cluster, new, &program);
    run(&finish, b"").failed_with("upgrade all servers first");
    assert_eq!(upgrade_next(&mut cluster, OLD, binary()), first, "the way back");
    assert_eq!(upgrade_next(&mut cluster, new, &program), first);
    let second = upgrade_next(&mut cluster, new, &program);
    let third = upgrade_next(&mut cluster, new, &program);
    assert_eq!(first + second + third, 3, "each server once: {first} {second} {third}");
    let (status, out, err) = run(&["upgrade", "next", "--to", new, "--servers", &servers], b"");
    assert!(status == 0 && out.starts_with(&format!("All servers run quorate {new}")), "{out}{err}");
    let (status, out, err) = run(&finish, b"");
    assert!(status == 0 && out.starts_with("done: the servers use format level "), "{out}{err}");
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    cluster.take(first).kill();
    run(&["upgrade", "next", "--to", OLD, "--servers", &servers], b"").failed_with(" is ");
}
