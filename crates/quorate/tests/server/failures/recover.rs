//! `quorate recover`: one server of three is left and becomes a new cluster, which the other two can never
//! join by accident.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use quorate_harness::{Cluster, Outcome, Plan, Server, bulk, eventually, ok, quorate, run, text};
use quorate_resp::Frame;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tempfile::TempDir;

use crate::backup::archive_remembered::add;

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The word after `before`.
#[track_caller]
fn word<'a>(text: &'a str, before: &str) -> &'a str {
    let from = text.find(before).unwrap_or_else(|| panic!("no {before:?} in:\n{text}")) + before.len();
    text[from..].split([' ', ',', '\n', '"']).next().unwrap()
}

/// Three killed servers with the same data and a session, and a command of that session.
fn lost() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.server(0).client();
    for number in 0..100 {
        assert_eq!(client.call(&["SET", &format!("k{number}"), &number.to_string()]), ok());
    }
    let session = text(&client.call(&["SESSION", "OPEN"]));
    let once = ["ONCE", &session, "1", "0", "APPEND", "log", "entry"].map(str::to_owned).to_vec();
    assert_eq!(client.call(&once), Frame::Integer(5));
    let digest = client.info("quorate_data_digest");
    for at in 0..3 {
        eventually("the same state everywhere", || cluster.server(at).info("quorate_data_digest") == digest);
    }
    cluster.kill_all();
    (cluster, once)
}

/// The plan of this server as a cluster of one.
fn alone(plan: &Plan) -> Plan {
    Plan { peers: format!("{}=127.0.0.1:{}", plan.id, plan.peer_port), ..plan.clone() }
}

/// Adds two servers with empty directories and the old ids.
fn make_three_of_it(plan: &Plan, survivor: Server, new_cluster: &str) {
    let directory = TempDir::new().unwrap();
    let others = [2, 3].map(|id| add(plan, id, directory.path()).1);
    for server in &others {
        server.serving();
        assert_eq!(server.info("quorate_cluster"), new_cluster);
        assert_eq!(server.client().call(&["GET", "side"]), bulk("new"));
    }
    survivor.kill();
    eventually("service without the survivor", || others[0].client().call(&["SET", "side", "newer"]) == ok());
    assert_eq!(others[1].client().call(&["GET", "side"]), bulk("newer"));
}

#[test]
fn a_survivor_goes_on_alone_and_the_old_members_never_mix_with_it() {
    let (mut cluster, once) = lost();
    let data = cluster.plans[0].data.clone();
    let (status, shown, err) = run(&["recover", "--data", path(&data), "--show"], b"");
    assert_eq!((status, err.as_str()), (0, ""), "{shown}");
    let old_cluster = word(&shown, "server 1 of cluster ").to_owned();
    assert!(shown.contains("founded by servers 1, 2 and 3"), "{shown}");
    assert!(shown.contains("101 keys") && shown.contains("This can lose acknowledged writes"), "{shown}");
    assert!(word(&shown, "time of the last entry ").starts_with("20"), "{shown}");

    let (status, said, err) = run(&["recover", "--data", path(&data), "--yes-lose-data"], b"");
    assert_eq!((status, err.as_str()), (0, ""), "{said}");
    assert!(said.starts_with(&shown), "it says what it has before:\n{said}");
    let new_cluster = word(&said, "alone in the new cluster ").to_owned();
    assert_ne!(old_cluster, new_cluster);
    run(&["verify", path(&data)], b"").succeeded_with(&new_cluster);

    let survivor = alone(&cluster.plans[0]).start_serving();
    let mut client = survivor.client();
    assert_eq!(client.info("quorate_cluster"), new_cluster);
    assert_eq!(client.info("quorate_data_digest"), word(&shown, "data digest "));
    assert_eq!(client.call(&["GET", "log"]), bulk("entry"));
    client.is_refused(&once, "SESSIONEXPIRED");
    assert_eq!(client.call(&["SET", "side", "new"]), ok());

    // The other two come back after all. They are the old cluster, and do not mix with the new one.
    cluster.restart(1);
    cluster.restart(2);
    cluster.server(1).serving();
    let mut other = cluster.server(1).client();
    assert_eq!(other.info("quorate_cluster"), old_cluster);
    assert_eq!(other.call(&["SET", "side", "old"]), ok());
    survivor.has_logged("closed a connection to the peer port");
    assert_eq!(client.call(&["GET", "side"]), bulk("new"));
    assert_eq!(client.call(&["DBSIZE"]), Frame::Integer(102));
    assert_eq!(other.call(&["GET", "side"]), bulk("old"));
    assert_eq!(cluster.server(2).client().call(&["GET", "side"]), bulk("old"));

    // With its old --peers, the survivor is still the new cluster.
    survivor.kill();
    let survivor = cluster.plans[0].start_serving();
    assert_eq!(survivor.info("quorate_cluster"), new_cluster);
    assert_eq!(survivor.client().call(&["GET", "side"]), bulk("new"));
    assert_eq!(other.call(&["APPEND", "side", "er"]), Frame::Integer(5));

    survivor.kill();
    // The old files are not needed.
    let old_files = word(&said, "are kept as ").rsplit('/').next().unwrap().trim_end_matches(['*', ';']);
    let mut removed = 0;
    for file in std::fs::read_dir(&data).unwrap().map(|file| file.unwrap().path()) {
        if file.file_name().unwrap().to_str().unwrap().starts_with(old_files) {
            std::fs::remove_file(file).unwrap();
            removed += 1;
        }
    }
    assert!(removed >= 2, "identity and log, at least");
    let plan = alone(&cluster.plans[0]);
    let survivor = plan.start_serving();
    assert_eq!(survivor.client().call(&["GET", "side"]), bulk("new"));

    make_three_of_it(&plan, survivor, &new_cluster);
}

#[test]
fn nothing_changes_without_a_confirmation() {
    let (mut cluster, once) = lost();
    let data = cluster.plans[2].data.clone();
    let names = || {
        let names = std::fs::read_dir(&data).unwrap().map(|file| file.unwrap().file_name());
        names.collect::<std::collections::BTreeSet<_>>()
    };
    let before = names();
    let (status, shown, err) = run(&["recover", "--data", path(&data)], b"lose data\n");
    assert!(status == 1 && shown.contains("101 keys") && err.contains("--yes-lose-data"), "{err}");
    let (status, shown, err) = run(&["recover", "--data", path(&data), "--json"], b"");
    assert!(status == 1 && err.contains("--yes-lose-data"), "{err}");
    assert!(shown.starts_with("{\"node\":3,") && shown.contains("\"keys\":101,"), "{shown}");
    assert_eq!(run(&["recover", "--data", path(&data), "--show", "--yes-lose-data"], b"").0, 2);
    assert_eq!(run(&["recover"], b"").0, 2);

    let (status, err) = recover_on_a_terminal(&data, "yes\n");
    assert!(status == 1 && err.contains("nothing was changed") && err.contains("lose data"), "{err}");
    assert_eq!(names(), before);
    cluster.start_all();
    cluster.server(2).serving();
    assert_eq!(cluster.server(2).client().call(&once), Frame::Integer(5), "the old session lives");
}

#[test]
fn the_words_on_a_terminal_confirm() {
    let (cluster, _) = lost();
    for (at, words) in [(0, "lose data\n".to_owned()), (1, String::new())] {
        let plan = alone(&cluster.plans[at]);
        let words = match words.is_empty() {
            true => {
                let (_, shown, _) = run(&["recover", "--data", path(&plan.data), "--json", "--show"], b"");
                format!("{}\n", word(&shown, "\"cluster\":\""))
            }
            false => words,
        };
        recover_on_a_terminal(&plan.data, &words).succeeded();
        let server = plan.start_serving();
        assert_eq!(server.client().call(&["DBSIZE"]), Frame::Integer(101));
    }
}

/// Types this on a terminal. Returns the exit code and standard error.
fn recover_on_a_terminal(data: &Path, typed: &str) -> (i32, String) {
    let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&keyboard).unwrap();
    unlockpt(&keyboard).unwrap();
    let name = ptsname(&keyboard, Vec::new()).unwrap();
    let terminal = File::options().read(true).write(true).open(name.to_str().unwrap()).unwrap();
    let mut keyboard = File::from(keyboard);
    keyboard.write_all(typed.as_bytes()).unwrap();
    let output =
        quorate().args(["recover", "--data", path(data)]).stdin(Stdio::from(terminal)).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_directory_that_cannot_be_recovered_is_refused() {
    let directory = TempDir::new().unwrap();
    let refused = |data: &Path, sentence: &str| {
        let (status, out, err) = run(&["recover", "--data", path(data), "--yes-lose-data"], b"");
        assert_eq!((status, out.as_str()), (1, ""), "{err}");
        assert!(err.contains(sentence) && err.contains(path(data)), "{err}");
    };
    refused(&directory.path().join("none"), "no such directory");
    refused(directory.path(), "no server was ever started on it");

    let plan = Plan::alone(&directory.path().join("running"));
    let server = plan.start_serving();
    assert_eq!(server.client().call(&["SET", "k", "v"]), ok());
    refused(&plan.data, "in use by another server");
    assert_eq!(server.stop().code(), Some(0));

    // A server that was never in a cluster.
    let waiting = Cluster::plan(3, &[]).plans.remove(0);
    let waiting = Plan { data: directory.path().join("waiting"), ..waiting };
    waiting.start().kill();
    refused(&waiting.data, "never a member of a founded cluster");

    // A damaged directory gives the same error as `verify`, and is not changed.
    let log = plan.data.join("log-0000000001");
    let whole = std::fs::read(&log).unwrap();
    let mut flipped = whole.clone();
    flipped[200] ^= 1;
    std::fs::write(&log, flipped).unwrap();
    let (_, _, verified) = run(&["verify", "--data", path(&plan.data)], b"");
    let (status, _, err) = run(&["recover", "--data", path(&plan.data), "--yes-lose-data"], b"");
    assert_eq!((status, &err), (1, &verified));
    std::fs::write(&log, whole).unwrap();
    let server = plan.start_serving();
    assert_eq!(server.client().call(&["GET", "k"]), bulk("v"));
}
