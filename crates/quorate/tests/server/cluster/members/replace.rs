//! One command replaces a dead server of a cluster with many keys, and shows its progress on a terminal.
//!
//! `QUORATE_TEST_KEYS=1000000 cargo test --release -p quorate --test server -- --nocapture
//! replaced_on_a_terminal` is the full size.

use std::fs::File;
use std::io::Read;
use std::process::Stdio;
use std::time::Instant;

use quorate_harness::{Cluster, in_namespaces, quorate, run, succeeds};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::cases::{VOTE, column, holds_all, join};
use crate::limits::capacity::Mounted;

/// Keys, unless `QUORATE_TEST_KEYS` says otherwise.
const KEYS_DEFAULT: usize = 50_000;
/// Bytes of a value.
const VALUE_BYTES: usize = 100;
/// Commands sent before their replies are read.
const PIPELINE: usize = 1_000;

#[test]
fn a_dead_server_is_replaced_on_a_terminal() {
    let keys = std::env::var("QUORATE_TEST_KEYS").map_or(KEYS_DEFAULT, |keys| keys.parse().unwrap());
    // With a short log, the new server needs a snapshot.
    let mut cluster = Cluster::start_with(3, &["--log-tail", "0"]);
    let leader = cluster.leader();
    let pairs = (0..keys).map(|key| (format!("key:{key}"), "v".repeat(VALUE_BYTES)));
    cluster.server(leader).client().set_in_pipelines(PIPELINE, pairs);
    succeeds(&["snapshot", "--servers", &cluster.addresses(), "--timeout", "60s"]);
    let dead = cluster.other(leader);
    cluster.take(dead).kill();
    let new = join(&mut cluster, 4);
    let begun = Instant::now();
    let (old, address) = ((dead + 1).to_string(), cluster.plans[new].peer_address());
    let servers = cluster.addresses();
    let (status, shown) = on_a_terminal(&["members", "replace", &old, "4", &address, "--servers", &servers]);
    println!("{keys} keys: replaced in {} ms", begun.elapsed().as_millis());
    println!("{}", shown.escape_debug());
    assert_eq!(status, 0, "{shown}");
    assert!(shown.contains("server 4 receives the snapshot (MiB): "), "{shown}");
    assert!(shown.contains(" %, "), "{shown}");
    assert!(shown.ends_with("done\r\n"), "{shown}");
    assert_eq!(column(&cluster, VOTE).get(&4).map(String::as_str), Some("voter"));
    let (status, shown, _) = run(&["status", "--servers", &servers], b"");
    let (gone, new_client) = (&cluster.plans[dead].port, &cluster.plans[new].port);
    assert!(status == 0 && shown.contains(&format!("\n127.0.0.1:{new_client} ")), "{shown}");
    let note = shown.lines().find(|line| line.starts_with(&format!("127.0.0.1:{gone}: ")));
    assert!(note.is_some_and(|note| note.contains("leave this address out of --servers")), "{shown}");
    holds_all(&cluster, new, keys);
}

/// Runs the binary on a terminal. Returns its exit code and output.
fn on_a_terminal(arguments: &[&str]) -> (i32, String) {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    let other_end = File::options().read(true).write(true).open(name.to_str().unwrap()).unwrap();
    let mut command = quorate();
    command.args(arguments).stdin(Stdio::null());
    command.stdout(other_end.try_clone().unwrap()).stderr(other_end);
    let mut child = command.spawn().unwrap();
    // The terminal ends once all its other ends are closed, this one too.
    drop(command);
    let mut shown = Vec::new();
    // A read at the end of a terminal is an error.
    let _ = File::from(terminal).read_to_end(&mut shown);
    let status = child.wait().unwrap().code().unwrap();
    (status, String::from_utf8_lossy(&shown).into_owned())
}

#[test]
fn a_new_server_whose_disk_is_too_small_is_named_with_the_cause_needs_namespaces() {
    in_namespaces(|| {
        let flags = ["--log-tail", "0", "--disk-reserve", "1MiB", "--log-max", "4MiB"];
        let mut cluster = Cluster::start_with(3, &flags);
        let leader = cluster.leader();
        let mut client = cluster.server(leader).client();
        let value = "x".repeat(1 << 20);
        client.set_keys(24, &value);
        let servers = cluster.addresses();
        succeeds(&["snapshot", "--servers", &servers, "--timeout", "60s"]);
        // The directory of the new server.
        let directory = cluster.plans[0].data.with_file_name("joined-4");
        let disk = Mounted::new(&directory, 16 << 20);
        let new = join(&mut cluster, 4);
        let (old, address) = ((cluster.other(leader) + 1).to_string(), cluster.plans[new].peer_address());
        let (code, out, err) = run(&["members", "replace", &old, "4", &address, "--servers", &servers], b"");
        cluster.take(new).kill();
        drop(disk);
        assert!(code == 3 && err.contains("server 4 cannot store the data: "), "{code} {out}{err}");
        assert!(err.contains("No space left on device"), "{err}");
    });
}
