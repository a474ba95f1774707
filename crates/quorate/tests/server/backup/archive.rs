//! `quorate backup --continuous`, and point-in-time recovery.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use quorate_client::blocking::Clerk;
use quorate_harness::{
    Client, Cluster, Outcome, Over, Process, assert_says, bulk, eventually, ok, quorate, run, succeeds,
    wait_for, words,
};
use quorate_resp::Frame;
use tempfile::TempDir;

/// How long a write may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// A `quorate backup --continuous` that runs until it is killed.
pub(crate) struct Keeper {
    _process: Process,
}

impl Keeper {
    pub(crate) fn start(directory: &Path, servers: &str) -> Self {
        Self::start_with(directory, servers, &[])
    }

    pub(crate) fn start_with(directory: &Path, servers: &str, flags: &[&str]) -> Self {
        let archive = directory.join("archive").display().to_string();
        Self::start_as(
            &mut quorate(),
            directory,
            &[&["--servers", servers, "--to", &archive], flags].concat(),
        )
    }

    /// Starts the archiver. Its messages go to the file `said`.
    pub(crate) fn start_as(command: &mut Command, directory: &Path, flags: &[&str]) -> Self {
        let said = fs::File::options().create(true).append(true).open(directory.join("said")).unwrap();
        command.args(["backup", "--continuous", "--spool"]).arg(directory.join("spool")).args(flags);
        Self::spawn(command.stderr(said))
    }

    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self { _process: Process::spawn_as(command.stdout(Stdio::null())) }
    }
}

/// A directory for an archive, and its path.
pub(crate) fn directory() -> (TempDir, String) {
    let directory = TempDir::new().unwrap();
    fs::create_dir(directory.path().join("archive")).unwrap();
    let archive = directory.path().join("archive").to_str().unwrap().to_owned();
    (directory, archive)
}

/// The files in an archive with this ending, the oldest first.
pub(crate) fn files(archive: &str, ending: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(archive).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|end| end == ending));
    files.sort();
    files
}

/// What `quorate history` shows, as soon as it shows something.
pub(crate) fn history(archive: &str, flags: &[&str]) -> String {
    wait_for("a line of the history", || {
        let (_, out, _) = run(&[&["history", archive], flags].concat(), b"");
        (!out.is_empty()).then_some(out)
    })
}

/// The position in a line of the history.
pub(crate) fn position(line: &str) -> String {
    line.split("  ").nth(1).unwrap().to_owned()
}

/// A cluster that is restored to a point in time.
fn restored(archive: &str, directory: &TempDir, point: &[&str]) -> Cluster {
    let backup = directory.path().join("backup");
    let backup = backup.to_str().unwrap();
    succeeds(&[&["restore", "--from", archive, "--out", backup], point].concat());
    let mut cluster = Cluster::plan(3, &[]);
    for at in 0..3 {
        let (id, data) =
            (cluster.plans[at].id.to_string(), cluster.plans[at].data.to_str().unwrap().to_owned());
        succeeds(&["restore", "--from", backup, "--data", &data, "--id", &id]);
        cluster.restart(at);
    }
    cluster.serving();
    cluster
}

/// Meanwhile, the leader is killed, the archive cannot be reached, and the archiver dies.
#[test]
fn a_flushall_under_load_is_undone_exactly() {
    const WRITERS: usize = 4;
    let (directory, archive) = directory();
    let mut cluster = Cluster::start(3);
    let servers = cluster.addresses();
    let keeper = Keeper::start(directory.path(), &servers);
    let (begun, done, stops) = (
        [const { AtomicU64::new(0) }; WRITERS],
        [const { AtomicU64::new(0) }; WRITERS],
        AtomicBool::new(false),
    );
    let load = |of: &[AtomicU64; WRITERS]| of.each_ref().map(|count| count.load(Ordering::SeqCst));
    let (least, most) = thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (begun, done, stops, servers) = (&begun[writer], &done[writer], &stops, &servers);
            scope.spawn(move || {
                let clerk = Clerk::connect(servers.split(',')).unwrap();
                while !stops.load(Ordering::SeqCst) {
                    begun.fetch_add(1, Ordering::SeqCst);
                    clerk.append(format!("writer{writer}"), ".", PATIENCE).unwrap();
                    done.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        let until = Over(&stops);
        let goes_on = |more: u64| {
            let before = load(&done);
            eventually("more writes", || {
                load(&done).iter().zip(before).all(|(now, before)| *now >= before + more)
            });
        };
        goes_on(300);
        // Nothing can be stored now.
        fs::rename(&archive, directory.path().join("away")).unwrap();
        let leader = cluster.leader();
        cluster.take(leader).kill();
        goes_on(300);
        drop(keeper);
        let _keeper = Keeper::start(directory.path(), &servers);
        cluster.restart(leader);
        goes_on(300);
        let least = load(&done);
        let mut client = cluster.server(cluster.leader()).client();
        assert_eq!(client.call(&["FLUSHALL"]), ok());
        let most = load(&begun);
        goes_on(100);
        drop(until);
        fs::rename(directory.path().join("away"), &archive).unwrap();
        history(&archive, &["--command", "flushall"]);
        (least, most)
    });
    let flushed = history(&archive, &["--command", "flushall"]);
    let restored = restored(&archive, &directory, &["--before", &position(&flushed)]);
    let mut client = restored.server(0).client();
    for writer in 0..WRITERS {
        let Frame::Integer(length) = client.call(&["STRLEN", &format!("writer{writer}")]) else { panic!() };
        let expected = least[writer]..=most[writer];
        assert!(expected.contains(&(length as u64)), "{length} of {expected:?}");
    }
}

#[test]
fn history_names_what_has_really_changed() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let _keeper = Keeper::start(directory.path(), &cluster.addresses());
    let mut client = cluster.server(0).client();
    let mut call = |line: &str| client.call(&words(line));
    call("SET user:1 secret");
    // These commands change nothing.
    call("SETNX user:1 other");
    call("INCR user:1");
    call("DEL missing");
    call("EVAL redis.call('SET','hidden',ARGV[1]) 0 secret");
    call("SELECT 3");
    call("SET session abc EX 1000");
    call("HSET hash field 1");
    call("HPEXPIRE hash 1000000 FIELDS 1 field");
    call("SET last 1");
    history(&archive, &["--key", "last"]);
    let all = history(&archive, &[]);
    let rest_of = |line: &str| line.split("  ").skip(2).collect::<Vec<_>>().join(" ");
    let lines: Vec<String> = all.lines().map(rest_of).collect();
    let expected = [
        "default SET set user:1",
        "default EVAL set hidden",
        "default SET set 3:session",
        "default HSET hset 3:hash",
        "default HPEXPIRE hexpire 3:hash",
        "default SET set 3:last",
    ];
    assert_eq!(lines, expected);
    let line = history(&archive, &["--key", "hid*", "--values"]);
    assert!(line.contains("\"secret\""), "{line}");

    // TTLs continue from that point in time.
    let restored = restored(&archive, &directory, &["--before", &position(all.lines().last().unwrap())]);
    let mut client = restored.server(1).client();
    client.call(&["SELECT", "3"]);
    for command in [&["PTTL", "session"][..], &["HPTTL", "hash", "FIELDS", "1", "field"]] {
        let answer = client.call(command);
        let left_ms = if let Frame::Array(all) = &answer { &all[0] } else { &answer };
        let Frame::Integer(left_ms) = left_ms else { panic!("{answer:?}") };
        assert!((900_000..=1_000_000).contains(left_ms), "{command:?}: {left_ms}");
    }
    assert_eq!(client.call(&["EXISTS", "last"]), Frame::Integer(0));
}

#[test]
fn errors_name_the_latest_point_in_time_that_can_be_restored() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let keeper = Keeper::start(directory.path(), &cluster.addresses());
    let mut client = cluster.server(0).client();
    for name in ["first", "second", "third"] {
        assert_eq!(client.call(&["SET", name, "1"]), ok());
        history(&archive, &["--key", name]);
    }
    drop(keeper);
    let out = directory.path().join("out");
    let restore = |point: &[&str]| {
        let arguments = [&["restore", "--from", &archive, "--out", out.to_str().unwrap()], point].concat();
        let (status, _, err) = run(&arguments, b"");
        assert_eq!((status, out.exists()), (1, false), "{err}");
        err
    };
    let error = restore(&["--at", "2200-01-01 00:00:00"]);
    assert!(error.contains("The latest point in time is 20"), "{error}");
    let error = restore(&["--at", "2001-01-01 00:00:00"]);
    assert!(error.contains("choose a later point in time"), "{error}");

    let (status, said, _) = run(&["verify", &archive], b"");
    assert!(status == 0 && said.contains("can be restored") && !said.contains("gap"), "{said}");

    let second = &files(&archive, "log")[1];
    let bytes = fs::read(second).unwrap();
    fs::write(second, &bytes[..bytes.len() - 1]).unwrap();
    let error = restore(&[]);
    assert!(
        error.contains(second.file_name().unwrap().to_str().unwrap()) && error.contains("truncated"),
        "{error}"
    );
    assert_eq!(run(&["verify", &archive], b"").0, 1);
    fs::remove_file(second).unwrap();
    let error = restore(&["--at", "2200-01-01 00:00:00"]);
    assert!(error.contains("are missing. The latest point in time before the gap is 20"), "{error}");

    // Another cluster cannot continue the archive of this cluster.
    let other = Cluster::start(1);
    assert_eq!(Client::connect(other.plans[0].port).call(&["SET", "a", "1"]), ok());
    let arguments = ["backup", "--continuous", "--servers", &other.addresses(), "--to", &archive];
    let spool = directory.path().join("other");
    run(&[&arguments[..], &["--spool", spool.to_str().unwrap()]].concat(), b"")
        .failed_with("use another directory");
}

#[test]
fn some_keys_come_back_into_the_cluster_that_runs() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(3);
    let servers = cluster.addresses();
    // Any command can encrypt.
    let _keeper = Keeper::start_with(directory.path(), &servers, &["--encrypt", "base64"]);
    let decrypts = ["--decrypt", "base64 --decode"];
    let mut client = cluster.server(0).client();
    let mut call = |line: &str| client.call(&words(line));
    for line in ["SET user:1 one", "RPUSH user:2 a b", "SET user:3 three", "SET order:1 x"] {
        call(line);
    }
    call("SET mistake 1");
    for line in ["DEL user:1", "RPUSH user:2 c", "SET user:4 new", "SET order:1 y"] {
        call(line);
    }
    let mistake = history(&archive, &[&["--key", "mistake"], &decrypts[..]].concat());
    run(&["history", &archive], b"").failed_with("--decrypt");
    let position = position(&mistake);
    let restore = |flags: &[&str]| {
        let point =
            ["restore", "--from", &archive, "--before", &position, "--only", "user:*", "--servers", &servers];
        succeeds(&[&point, &decrypts[..], flags].concat())
    };
    let shown = restore(&[]);
    assert_says(
        &shown,
        &[
            "1 key missing now: user:1",
            "1 key changed since then: user:2",
            "1 key created since then, to be kept: user:4",
            "nothing was changed: add --yes",
        ],
    );
    assert_eq!(call("EXISTS user:1"), Frame::Integer(0));
    let shown = restore(&["--yes", "--missing"]);
    assert!(shown.contains("1 key changed since then, to be kept: user:2"), "{shown}");
    assert_eq!(call("GET user:1"), bulk("one"));
    assert_eq!(call("LLEN user:2"), Frame::Integer(3));
    assert!(restore(&["--missing"]).contains("nothing is to be done"));
    call("DEL user:1");
    restore(&["--yes"]);
    assert_eq!(call("GET user:1"), bulk("one"));
    assert_eq!(call("LLEN user:2"), Frame::Integer(2));
    assert_eq!(call("GET order:1"), bulk("y"));
    assert_eq!(call("EXISTS user:4"), Frame::Integer(1));
    restore(&["--yes", "--delete"]);
    assert_eq!(call("EXISTS user:4"), Frame::Integer(0));
    assert!(restore(&[]).contains("nothing is to be done"));
}
