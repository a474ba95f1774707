//! What happens to the data of older versions when this version goes on with it. `tests/data/make.sh` wrote
//! it. That it opens whole is the subject of `fixtures`.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::{Client, Outcome, Plan, Redis, Server, bulk, eventually, ok, run, succeeds, text};
use quorate_resp::Frame;
use tempfile::TempDir;

pub(crate) fn unpacked(version: &str) -> (TempDir, PathBuf) {
    let directory = TempDir::new().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(format!("{version}.tar.gz"));
    let status = Command::new("tar").arg("-xzf").arg(packed).arg("-C").arg(directory.path()).status();
    assert!(status.unwrap().success());
    let path = directory.path().to_owned();
    (directory, path)
}

fn check(client: &mut Client, text_value: &str) {
    assert_eq!(client.call(&["GET", "text"]), bulk(text_value));
    let replies = [
        (&["HGET", "hash", "b"][..], "2"),
        (&["LINDEX", "list", "-1"], "3"),
        (&["ZSCORE", "sorted", "two"], "inf"),
        (&["GETRANGE", "bits", "0", "0"], "\u{1}"),
    ];
    for (command, reply) in replies {
        assert_eq!(client.call(command), bulk(reply), "{command:?}");
    }
    assert_eq!(client.call(&["SISMEMBER", "set", "x"]), Frame::Integer(1));
    assert!(has_user(client, "alice"));
    client.call(&["SELECT", "5"]);
    assert_eq!(client.call(&["GET", "other"]), bulk("5"));
    client.call(&["SELECT", "0"]);
}

/// Runs `quorate upgrade finish`, and waits for the newest format level.
#[track_caller]
fn finish_upgrade(server: &Server) {
    succeeds(&["upgrade", "finish", "--servers", &server.address()]);
    server.serving_at_newest_level();
}

/// Restores this backup into a directory beside it, and waits until a server on that directory serves.
#[track_caller]
fn restored(backup: &Path) -> Server {
    let plan = Plan::alone(&backup.with_extension("restored"));
    let [from, data] = [backup, &plan.data].map(|path| path.to_str().unwrap());
    succeeds(&["restore", "--from", from, "--id", "1", "--data", data]);
    plan.start_serving()
}

fn has_user(client: &mut Client, name: &str) -> bool {
    let Frame::Array(users) = client.call(&["ACL", "USERS"]) else { return false };
    users.iter().any(|user| text(user) == name)
}

#[test]
fn a_directory_and_a_backup_of_766b211_open() {
    let (_directory, path) = unpacked("766b211");
    let plan = Plan::alone(&path.join("data"));
    let server = plan.start_serving();
    check(&mut server.client(), "hello after the snapshot");
    assert_eq!(server.info("quorate_level"), "14", "the previous release can still come back");
    let name = text(&server.client().call(&["SCRIPT", "LOAD", "return 1"]));
    server.kill();
    let server = plan.start_serving();
    check(&mut server.client(), "hello after the snapshot");
    assert_eq!(server.client().call(&["EVALSHA", &name, "0"]), Frame::Integer(1));

    let backup = path.join("backup.snap").display().to_string();
    succeeds(&["verify", &backup]);
    let server = restored(Path::new(&backup));
    check(&mut server.client(), "hello");
}

fn check_newer_types(client: &mut Client) {
    assert_eq!(client.call(&["XLEN", "stream"]), Frame::Integer(1));
    let pending = client.call(&["XPENDING", "stream", "workers"]);
    assert!(matches!(&pending, Frame::Array(fields) if fields[0] == Frame::Integer(1)), "{pending:?}");
    assert_eq!(client.call(&["PFCOUNT", "visitors"]), Frame::Integer(3));
    assert_eq!(client.call(&["HTTL", "fields", "FIELDS", "1", "b"]), Frame::Array(vec![Frame::Integer(-1)]));
    assert_eq!(client.call(&["FCALL", "double", "1", "counter"]), Frame::Integer(2));
}

/// The last entry of its log is a script that no server of that commit could finish: `#t`, with numbers up to
/// 2^63 in `t`.
#[test]
fn a_directory_and_a_backup_of_186eaae_open() {
    let (_directory, path) = unpacked("186eaae");
    let plan = Plan::alone(&path.join("data"));
    let server = plan.start_serving();
    check(&mut server.client(), "hello after the snapshot");
    check_newer_types(&mut server.client());
    finish_upgrade(&server);
    assert_eq!(server.client().call(&["INCR", "counter"]), Frame::Integer(2));
    server.kill();
    let server = plan.start_serving();
    check(&mut server.client(), "hello after the snapshot");
    assert_eq!(server.client().call(&["FCALL", "double", "1", "counter"]), Frame::Integer(4));

    let server = restored(&path.join("backup.snap"));
    check(&mut server.client(), "hello");
    check_newer_types(&mut server.client());
}

/// That commit has run `SETRANGE k0 4199 x` for the keys `k0` to `k39`. They need 167 KiB by its formula, and
/// 208 KiB from format level 11 on.
#[test]
fn data_that_would_exceed_the_memory_at_level_14_can_be_read_and_deleted() {
    let (_directory, path) = unpacked("bcc8f6d5-cache");
    let flags = ["--memory-max", "180KiB", "--memory-policy", "allkeys-lru"];
    let server = Plan::alone(&path.join("data")).with_flags(&flags).start();
    server.serving();
    let proxy = Server::proxy(&server.address(), &[]);
    for (mut client, key) in [(server.client(), "k1"), (proxy.client(), "k2")] {
        assert_eq!(client.call(&["STRLEN", key]), Frame::Integer(4_200));
        assert_eq!(client.call(&["DEL", key]), Frame::Integer(1));
    }
    let refusal = text(&server.client().call(&["SET", "a", "b"]));
    assert!(refusal.starts_with("TRYAGAIN ") && refusal.contains("CONFIG SET maxmemory"), "{refusal}");
    server.has_problem("data-refused", "the data has format level 10");
    assert_eq!(server.client().call(&["CONFIG", "SET", "maxmemory", "1mb"]), ok());
    eventually("the raise", || server.info("quorate_level") == "14");
    assert_eq!(proxy.client().call(&["DBSIZE"]), Frame::Integer(38));
    assert_eq!(proxy.client().call(&["SET", "a", "b"]), ok());
}

/// The log after the snapshot has JSON writes with filters, whose results format level 13 has changed.
#[test]
fn only_the_stored_json_filters_of_0c807959_keep_their_old_results() {
    let numbers = |server: &Server| server.client().call(&["JSON.GET", "numbers", "a"]);
    let (_directory, path) = unpacked("0c807959");
    let plan = Plan::alone(&path.join("data"));
    let server = plan.start_serving();
    assert_eq!(numbers(&server), bulk("[24,25]"));
    assert_eq!(server.client().call(&["JSON.NUMINCRBY", "numbers", "$..[?(@>0)]", "10"]), bulk("[34,35]"));
    // The restarted server replays each write at its own level.
    server.kill();
    assert_eq!(numbers(&plan.start_serving()), bulk("[34,35]"));
}

/// An older binary copied a Redis into this data directory, and guessed how far the import was. The Redis
/// still has everything.
#[test]
fn an_import_that_bcc8f6d5_has_begun_starts_again() {
    let redis = Redis::start_as("repl-diskless-sync-delay 0");
    let mut theirs = redis.client();
    ["copied", "followed"].iter().for_each(|key| drop(theirs.call(&["SET", key, "1"])));
    theirs.call(&["CONFIG", "SET", "min-replicas-to-write", "99"]);
    let source = redis.url();
    for command in ["--switch", "--abort"] {
        let (_directory, path) = unpacked("bcc8f6d5-import");
        let plan = Plan::alone(&path.join("data"));
        let server = plan.start_serving();
        let mut ours = server.client();
        ours.is_refused(&["SET", "a", "b"], "READONLY ");
        let address = plan.address();
        let import = ["import", command, &source, "--servers", &address];
        eventually("the move", || server.info("quorate_moves") == "another server=given-back");
        assert_eq!(ours.call(&["GET", "followed"]), bulk("1"));
        succeeds(&import);
        assert_eq!(ours.call(&["SET", "a", "b"]), ok());
        let (copied, is_open) = (ours.call(&["GET", "copied"]), theirs.call(&["SET", "a", "1"]) == ok());
        assert_eq!((copied == bulk("1"), is_open), (command == "--switch", command == "--abort"));
    }
}

/// What `make.sh` has done, without times and positions.
const HISTORY: [&str; 16] = [
    "default SET set text",
    "default HSET hset hash",
    "default SADD sadd set",
    "default ZADD zadd sorted",
    "default RPUSH rpush list",
    "default SETBIT setbit bits",
    "default SET set lock",
    "default SET set 5:other",
    "default XADD xadd stream",
    "default XGROUP CREATE xgroup-create stream",
    "default XREADGROUP change stream",
    "default PFADD pfadd visitors",
    "default HSET hset fields",
    "default HPEXPIRE hexpire fields",
    "default EVAL incrby counter",
    "default APPEND append text",
];

#[test]
fn an_archive_of_format_1_opens() {
    let (_directory, path) = unpacked("archive-format-1");
    let archive = path.join("archive").display().to_string();
    let (status, out, err) = run(&["verify", &archive], b"");
    assert!(
        status == 0 && out.contains(": every point in time from ") && !out.contains("missing"),
        "{out}{err}"
    );
    let history = succeeds(&["history", &archive]);
    let rest_of = |line: &str| line.split("  ").skip(2).collect::<Vec<_>>().join(" ");
    assert_eq!(history.lines().map(rest_of).collect::<Vec<_>>(), HISTORY);

    let append = history.lines().last().unwrap().split("  ").nth(1).unwrap();
    let backup = path.join("restored.snap").display().to_string();
    for (point, text) in [(&["--before", append][..], "hello"), (&[], "hello after the snapshot")] {
        run(&[&["restore", "--from", &archive, "--out", &backup], point].concat(), b"")
            .succeeded_with(": 12 keys");
        let directory = TempDir::new().unwrap();
        let plan = Plan::alone(&directory.path().join("data"));
        let data = plan.data.display().to_string();
        succeeds(&["restore", "--from", &backup, "--id", "1", "--data", &data]);
        let server = plan.start_serving();
        check(&mut server.client(), text);
        check_newer_types(&mut server.client());
    }
}

#[test]
fn keep_counts_the_complete_backups_of_all_versions() {
    let series = TempDir::new().unwrap();
    let versions =
        ["766b211", "8ad3ecf", "186eaae", "bcc8f6d5", "4d840e8c", "4d840e8c-groups", "0c807959", "01815a7e"];
    let store = |from: &Path, directory: &str, day: usize| {
        let to = series.path().join(directory).join(format!("quorate-202601{day:02}T000000Z.snap"));
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::copy(from, &to).ok().map(|_| to)
    };
    let backups = Vec::from_iter((1..).zip(versions).map(|(day, version)| {
        if version == "8ad3ecf" {
            return vec![
                store(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/8ad3ecf.snap"), "", day)
                    .unwrap(),
            ];
        }
        let (_directory, path) = unpacked(version);
        // The newest backup lacks group 2, so it must not count.
        store(&path.join("group-1/backup.snap"), "group-1", 20);
        ["", "group-1", "group-2"]
            .iter()
            .filter_map(|it| store(&path.join(it).join("backup.snap"), it, day))
            .collect()
    }));
    assert_eq!(backups.concat().len(), versions.len() + 1);
    let server = Server::alone(&[]);
    let keep = versions.len().to_string();
    for runs in 1..=versions.len() {
        succeeds(&[
            "backup",
            "--to",
            series.path().to_str().unwrap(),
            "--keep",
            &keep,
            "--servers",
            &server.address(),
        ]);
        let kept = Vec::from_iter(backups.concat().into_iter().filter(|file| file.exists()));
        assert_eq!(kept, backups[runs..].concat(), "after {runs} runs");
    }
}
