//! `quorate import` with a Redis that runs and is used meanwhile.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use quorate_harness::{
    Client, Cluster, Outcome, Process, Redis, bulk, eventually, free_port, ok, pause, quorate, run, succeeds,
    text, wait_long,
};
use quorate_resp::Frame;
use tempfile::TempDir;

use crate::commands::dumps::assert_equal;
use crate::migration::files::directory_of;
use crate::migration::older_sources::certify;
use crate::support::scripted_source::{OldServer, list, string};

/// The payload of a value that belongs to a module.
const FOREIGN: [u8; 12] = [7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// What applications do. `K` is one of a few keys, `N` a number.
const CHANGES: &str = "SET sK N|SET sK N PX 1|SET sK N EX 5000|PEXPIRE sK 2|PEXPIRE sK 5000000|PERSIST sK|APPEND sK N|INCRBYFLOAT fK 0.1|SETBIT bK K 1|\
    HSET hK fN N|HDEL hK fN|HINCRBY hK n 3|PEXPIRE hK 1|RPUSH lK N N|LPOP lK|RPOPLPUSH lK lK|SADD SK N|SPOP SK|ZADD zK N mN|ZINCRBY zK 0.5 mN|\
    ZPOPMIN zK|XADD xK MAXLEN 5 * f N|DEL sK hK|GETDEL sK|RENAME sK s0|SINTERSTORE SK SK SK|LINSERT lK BEFORE N q|\
    EVAL redis.call('SET',KEYS[1],ARGV[1])redis.call('INCR',KEYS[1]) 1 eK N|MULTI|EXEC|SELECT 3|SELECT 0";

/// Writes until it is told to stop, or refused, or disconnected. Returns how often `INCR sum` was
/// acknowledged.
pub(crate) fn write(port: u16, seed: u64, stops: &AtomicBool) -> i64 {
    let changes: Vec<&str> = CHANGES.split('|').collect();
    let mut client = Client::connect(port);
    let (mut random, mut sum) = (seed, 0);
    while !stops.load(Ordering::Relaxed) {
        for _ in 0..5 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let change = changes[(random >> 40) as usize % changes.len()];
            let (key, number) = ((random >> 33) % 20, (random >> 20) % 1_000);
            let words = change.split(' ').map(|word| {
                if word.starts_with("redis.call") {
                    return word.to_owned();
                }
                let is_command = word.len() > 2 && word.chars().all(|letter| letter.is_ascii_uppercase());
                if is_command {
                    word.to_owned()
                } else {
                    word.replace('K', &key.to_string()).replace('N', &number.to_string())
                }
            });
            if client.try_call(&words.collect::<Vec<_>>()).is_none() {
                return sum;
            }
        }
        pause();
        // Whatever is open ends here.
        client.try_call(&["EXEC"]);
        client.try_call(&["SELECT", "0"]);
        match client.try_call(&["INCR", &format!("sum{seed}")]) {
            Some(Frame::Integer(number)) => sum = number,
            _ => break,
        }
    }
    sum
}

/// Runs [`write`] in this many threads. Returns each thread with its seed.
pub(crate) fn start_writers(port: u16, count: u64, stops: &Arc<AtomicBool>) -> Vec<(u64, JoinHandle<i64>)> {
    let start = |seed| {
        let stops = Arc::clone(stops);
        (seed, thread::spawn(move || write(port, seed, &stops)))
    };
    (1..=count).map(start).collect()
}

/// The databases that [`write`] uses have more than 20 keys then, whatever it chooses.
pub(crate) fn fill(client: &mut Client) {
    for database in ["3", "0"] {
        assert_eq!(client.call(&["SELECT", database]), ok());
        (0..=20).for_each(|number| assert_eq!(client.call(&["SET", &format!("fixed{number}"), "x"]), ok()));
    }
}

/// Both sides have the same keys and values.
#[track_caller]
pub(crate) fn assert_same(theirs: &mut Client, ours: &mut Client) {
    for database in ["3", "0"] {
        [&mut *theirs, &mut *ours].into_iter().for_each(|client| drop(client.call(&["SELECT", database])));
        let Frame::Array(keys) = theirs.call(&["KEYS", "*"]) else { panic!("no keys") };
        assert!(keys.len() > 20);
        keys.iter().filter_map(Frame::as_text).for_each(|key| assert_equal(key, theirs, ours));
        // The source's `DBSIZE` may count keys that have expired, because a closed source removes none.
        let Frame::Array(copied) = ours.call(&["KEYS", "*"]) else { panic!("no keys") };
        assert_eq!(copied.iter().find(|key| !keys.contains(key)), None);
    }
}

/// Starts a `quorate import` that runs until it is killed. Returns when everything is copied.
#[track_caller]
pub(crate) fn start_import(arguments: &[&str]) -> Process {
    let mut command = quorate();
    command.arg("import").args(arguments).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut import = Process::spawn_as(&mut command);
    wait_long("the end of the copy", || {
        assert!(import.status().is_none(), "the copy has ended early: {}", import.log());
        import.log().contains("changes follow").then_some(())
    });
    import
}

/// Runs the cutover, which must succeed.
#[track_caller]
pub(crate) fn take_over(arguments: &[&str]) {
    run(&[&["import", "--switch"], arguments].concat(), b"").succeeded_with("the cluster has taken over");
}

#[test]
fn a_redis_moves_while_it_is_used() {
    let (redis, mut cluster) = (Redis::start(), Cluster::start(3));
    let (source, servers) = (redis.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let stops = Arc::new(AtomicBool::new(false));
    let writers = start_writers(redis.port, 3, &stops);
    let mut theirs = redis.client();
    theirs.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    fill(&mut theirs);
    let first = start_import(&arguments);
    // No one else changes the copy.
    let mut ours = cluster.server(0).client();
    ours.is_refused(&["SET", "intruder", "x"], "READONLY ");
    drop(first);
    // The import continues where it was, also when the connection breaks and the leader dies.
    let second = start_import(&arguments);
    let leader = cluster.leader();
    cluster.kill_and_restart(leader);
    theirs.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    drop(second);
    take_over(&arguments);
    theirs.is_refused(&["SET", "a", "b"], "NOREPLICAS ");
    stops.store(true, Ordering::Relaxed);
    let mut ours = cluster.server(cluster.leader()).client();
    for (seed, writer) in writers {
        // The writer's last write may have been refused.
        let sum = writer.join().unwrap();
        assert_eq!(ours.call(&["GET", &format!("sum{seed}")]), theirs.call(&["GET", &format!("sum{seed}")]));
        assert_eq!(text(&ours.call(&["GET", &format!("sum{seed}")])), sum.to_string());
    }
    // The source counts some commands of the comparison as writes.
    theirs.call(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    assert_same(&mut theirs, &mut ours);
    assert_eq!(ours.call(&["SET", "a", "b"]), ok());
}

#[test]
fn an_import_that_is_aborted_leaves_both_sides_as_they_were() {
    let (redis, cluster) = (Redis::start_as("repl-diskless-sync-delay 0"), Cluster::start(1));
    let (source, servers) = (redis.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let (mut theirs, mut ours) = (redis.client(), cluster.server(0).client());
    theirs.call(&["SET", "a", "1"]);
    ours.call(&["SET", "mine", "x"]);
    run(&[&["import"], &arguments[..]].concat(), b"")
        .failed_with("database 0 of the cluster has 1 keys already");
    ours.call(&["FLUSHALL"]);
    let import = start_import(&arguments);
    cluster.server(0).has_problem("import-open", "into database 0,");
    succeeds(&[&["import", "--abort"], &arguments[..]].concat());
    drop(import);
    assert_eq!(ours.call(&["DBSIZE"]), Frame::Integer(0));
    assert_eq!(ours.call(&["SET", "a", "b"]), ok());
    assert_eq!(theirs.call(&["SET", "a", "b"]), ok());
}

/// After a restart, it would accept writes that the cluster never gets.
#[test]
fn a_redis_that_cannot_keep_its_settings_is_not_switched_off() {
    let (redis, cluster) = (Redis::start_as("repl-diskless-sync-delay 0"), Cluster::start(1));
    let (source, servers) = (redis.url(), cluster.addresses());
    let mut theirs = redis.client();
    theirs.call(&["SET", "a", "1"]);
    let file = directory_of(&mut theirs).join("redis.conf");
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    let (status, _, err) = run(&["import", "--switch", &source, "--servers", &servers], b"");
    assert!(status == 1 && err.contains("accept writes again after a restart"), "{err}");
    assert!(err.contains("continues as before"), "{err}");
    assert_eq!(theirs.call(&["SET", "a", "b"]), ok());
    let abort = ["import", "--abort", &source, "--servers", &servers];
    succeeds(&abort);
    assert_eq!(cluster.server(0).client().call(&["SET", "a", "b"]), ok());
}

#[test]
fn a_source_that_does_not_answer_is_named() {
    let (redis, cluster) = (Redis::start(), Cluster::start(1));
    let servers = cluster.addresses();
    let mut theirs = redis.client();
    theirs.call(&["CONFIG", "SET", "requirepass", "secret"]);
    for (login, error) in [("", "NOAUTH"), (":wrong@", "WRONGPASS")] {
        let source = format!("redis://{login}127.0.0.1:{}", redis.port);
        let (status, _, err) = run(&["import", &source, "--servers", &servers], b"");
        assert!(status == 1 && err.contains(error) && !err.contains("wrong"), "{err}");
    }
    let port = redis.port;
    drop(redis);
    run(&["import", &format!("redis://127.0.0.1:{port}"), "--servers", &servers], b"")
        .failed_with(&format!("redis://127.0.0.1:{port}: "));
}

/// Waits until everything that has happened to the source has reached the cluster.
#[track_caller]
pub(crate) fn catch_up(old: &OldServer, ours: &mut Client) {
    let end = format!("end{}", old.heard("").len());
    old.set("end", &end);
    let position = format!("\"to\":{},", old.position());
    eventually("the last change", || {
        let record = ours.call(&["GET", "quorate:import"]);
        record != Frame::Null && text(&record).contains(&position)
    });
}

/// Keys that were read again contain later changes, which must not run once more.
#[test]
fn an_import_that_dies_between_two_steps_applies_each_change_once() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    old.set("n000", "1");
    let first = start_import(&arguments);
    // More keys than are read at once, in a command that the cluster does not know.
    let names: Vec<String> = (0..150).map(|number| format!("n{number:03}")).collect();
    let keys: Vec<_> = names.iter().map(|name| (&**name, Some(string("10")))).collect();
    old.hold("COMMAND GETKEYS", 0);
    old.change(0, &keys, &[&format!("FUTURE {}", names.join(" "))]);
    old.is_held();
    old.change(0, &[("n000", Some(string("11"))), ("n149", Some(string("11")))], &["INCR n000", "INCR n149"]);
    old.hold("EXEC", 1);
    old.release();
    old.is_held();
    let mut ours = cluster.server(0).client();
    assert_eq!(ours.call(&["GET", "n000"]), bulk("11"));
    assert_eq!(ours.call(&["EXISTS", "n149"]), Frame::Integer(0));
    drop(first);
    old.release();
    let _second = start_import(&arguments);
    catch_up(&old, &mut ours);
    for (key, value) in [("n000", "11"), ("n001", "10"), ("n149", "11")] {
        assert_eq!(ours.call(&["GET", key]), bulk(value), "{key}");
    }
}

/// Otherwise, an import that is far behind would never catch up.
#[test]
fn a_key_is_read_again_only_once() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let mut ours = cluster.server(0).client();
    let _import = start_import(&[&source, "--servers", &servers]);
    old.hold("COMMAND GETKEYS", 0);
    old.change(0, &[("a", Some(string("0")))], &["FUTURE a"]);
    old.is_held();
    for number in 1..=100 {
        old.change(0, &[("a", Some(string(&number.to_string())))], &["INCR a"]);
    }
    old.release();
    catch_up(&old, &mut ours);
    assert_eq!(ours.call(&["GET", "a"]), bulk("100"));
    assert_eq!(old.heard("DUMP a").len(), 1);
}

/// Until the source refuses writes, it can accept some more.
#[test]
fn writes_after_an_early_end_of_the_pause_come_along() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    old.set("a", "1");
    old.hold("CONFIG SET min-replicas-to-write", 0);
    let switch = thread::spawn(move || run(&["import", "--switch", &source, "--servers", &servers], b""));
    old.is_held();
    old.set("late", "x");
    old.release();
    switch.join().unwrap().succeeded();
    assert_eq!(old.setting("min-replicas-to-write"), "99");
    assert_eq!(cluster.server(0).client().call(&["GET", "late"]), bulk("x"));
}

#[test]
fn an_import_goes_on_with_the_server_that_takes_over() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let mut ours = cluster.server(0).client();
    old.set("lost", "x");
    old.change(3, &[("b", Some(string("1")))], &["SET b 1"]);
    let first = start_import(&arguments);
    old.fail_over(true);
    drop(first);
    // The source's replication history has another id from then on, and the database is still selected.
    old.change(3, &[("b", Some(string("2")))], &["INCR b"]);
    drop(start_import(&arguments));
    let _third = start_import(&arguments);
    catch_up(&old, &mut ours);
    ours.call(&["SELECT", "3"]);
    assert_eq!(ours.call(&["GET", "b"]), bulk("2"));
    ours.call(&["SELECT", "0"]);
    let asked = old.heard("PSYNC");
    let histories: Vec<&str> = asked.iter().filter_map(|line| line.split(' ').nth(1)).collect();
    assert_eq!(histories, ["?", &"a".repeat(40), &"b".repeat(40)]);
    // The next one has fewer changes, so everything is copied again.
    old.alter("lost", None);
    old.fail_over(false);
    let _fourth = start_import(&arguments);
    catch_up(&old, &mut ours);
    assert_eq!(ours.call(&["EXISTS", "lost"]), Frame::Integer(0));
}

/// The new source has never had the last change, but continues the replication stream.
#[test]
fn changes_that_a_new_source_has_never_had_disappear() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let mut ours = cluster.server(0).client();
    old.set("kept", "x");
    let first = start_import(&arguments);
    catch_up(&old, &mut ours);
    old.set("lost", "x");
    eventually("the change", || ours.call(&["EXISTS", "lost"]) == Frame::Integer(1));
    old.fail_over_without("lost");
    drop(first);
    old.set("other", &"x".repeat(1_000));
    let _second = start_import(&arguments);
    catch_up(&old, &mut ours);
    assert_eq!(ours.call(&["MGET", "kept", "lost"]), Frame::Array(vec![bulk("x"), Frame::Null]));
}

/// During the swap, the copies of some keys in these databases are ahead of the stream.
#[test]
fn databases_can_be_exchanged_during_an_import() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let mut ours = cluster.server(0).client();
    old.set("a", "0");
    old.change(1, &[("a", Some(string("1")))], &["SET a 1"]);
    let first = start_import(&arguments);
    old.hold("COMMAND GETKEYS", 0);
    old.change(0, &[("a", Some(string("00")))], &["FUTURE a"]);
    old.is_held();
    old.swap(0, 1);
    old.release();
    catch_up(&old, &mut ours);
    let mut check = |database: &str, value: &str, keys: i64| {
        ours.call(&["SELECT", database]);
        assert_eq!(ours.call(&["GET", "a"]), bulk(value), "{database}");
        assert_eq!(ours.call(&["DBSIZE"]), Frame::Integer(keys), "{database}");
    };
    check("1", "00", 1);
    // With the last change and the record of the import.
    check("0", "1", 3);
    // The swap also works if the import ends before it reaches the swap.
    old.hold("EXEC", 0);
    old.change(0, &[("a", Some(string("11")))], &["FUTURE a"]);
    old.is_held();
    old.swap(0, 1);
    old.hold("COMMAND GETKEYS", 0);
    old.change(0, &[("a", Some(string("000")))], &["FUTURE a"]);
    old.release();
    old.is_held();
    drop(first);
    old.release();
    let _second = start_import(&arguments);
    let mut ours = cluster.server(0).client();
    catch_up(&old, &mut ours);
    assert_eq!(ours.call(&["GET", "a"]), bulk("000"));
    ours.call(&["SELECT", "1"]);
    assert_eq!(ours.call(&["GET", "a"]), bulk("11"));
}

/// One command could not contain it.
#[test]
fn a_large_value_is_read_again_in_pieces() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let mut ours = cluster.server(0).client();
    let _import = start_import(&[&source, "--servers", &servers]);
    let element = "x".repeat(1 << 20);
    let large = list(&[&*element; 12]);
    for database in [0, 3] {
        let keys = [
            ("large", Some(large.clone())),
            ("foreign", Some(FOREIGN.to_vec())),
            ("small", Some(string("x"))),
        ];
        old.change(database, &keys, &["FUTURE large foreign small"]);
    }
    catch_up(&old, &mut ours);
    for database in ["0", "3"] {
        ours.call(&["SELECT", database]);
        assert_eq!(ours.call(&["LLEN", "large"]), Frame::Integer(12));
        assert_eq!(ours.call(&["LINDEX", "large", "11"]), bulk(&element));
        assert_eq!(ours.call(&["EXISTS", "small", "foreign"]), Frame::Integer(1));
        assert_eq!(ours.call(&["KEYS", "quorate:import:"]), Frame::Array(Vec::new()));
    }
}

/// As if the stream had lost changes.
#[test]
fn both_sides_are_equal_after_the_switch() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let arguments = ["import", "--switch", &*source, "--servers", &servers];
    for name in ["same", "other", "lost", "large"] {
        old.set(name, "x");
    }
    let mut ours = cluster.server(0).client();
    let import = start_import(&arguments[2..]);
    catch_up(&old, &mut ours);
    drop(import);
    old.alter("other", Some(string("y")));
    old.alter("lost", None);
    old.alter("new", Some(string("z")));
    let elements = [&*"x".repeat(2 << 20), "y"];
    old.alter("large", Some(list(&elements)));
    old.set("module", "x");
    old.alter("module", Some(FOREIGN.to_vec()));
    run(&arguments, b"").failed_with(
        "1 key differs: module (database 0, the cluster cannot hold its value). Change or delete",
    );
    assert_eq!(old.heard("CLIENT PAUSE").len(), 0, "applications had to wait");
    let (status, out, err) = run(&[&arguments[..], &["--accept-differences"]].concat(), b"");
    assert!(status == 0 && err.contains("without them"), "{out}{err}");
    let values = ["x", "y", "z"].map(bulk).into_iter().chain([Frame::Null, Frame::Null]);
    assert_eq!(
        ours.call(&["MGET", "same", "other", "new", "lost", "module"]),
        Frame::Array(values.collect())
    );
    assert_eq!(ours.call(&["LRANGE", "large", "0", "-1"]), Frame::Array(elements.map(bulk).to_vec()));
}

/// The import holds changes that the source may have forgotten.
#[test]
fn the_switch_waits_for_an_import_that_is_behind() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let _import = start_import(&[&source, "--servers", &servers]);
    old.hold("COMMAND GETKEYS", 0);
    old.change(0, &[("a", Some(string("1")))], &["FUTURE a"]);
    old.is_held();
    old.set("b", &"x".repeat(1_000));
    let asked = old.heard("INFO replication").len();
    let switch = thread::spawn(move || run(&["import", "--switch", &source, "--servers", &servers], b""));
    eventually("several looks", || old.heard("INFO replication").len() > asked + 3);
    assert_eq!(old.heard("PSYNC").len(), 1);
    old.release();
    let (status, out, err) = switch.join().unwrap();
    assert!(status == 0 && err.contains("waiting for the import that runs"), "{out}{err}");
    assert_eq!(cluster.server(0).client().call(&["GET", "a"]), bulk("1"));
}

#[test]
fn the_check_says_what_does_not_come_along() {
    let (redis, cluster) = (Redis::start(), Cluster::start(1));
    let (address, servers) = (format!("127.0.0.1:{}", redis.port), cluster.addresses());
    let check = |login: &str| {
        let source = format!("redis://{login}{address}");
        let (status, out, err) = run(&["import", "--check", &source, "--servers", &servers], b"");
        assert!(err.is_empty() || status == 1, "{err}");
        (status, out + &err)
    };
    let mut theirs = redis.client();
    theirs.call(&["SET", "a", "1"]);
    theirs.call(&["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 7 end)"]);
    let (status, said) = check("");
    for line in
        ["server         ok: Redis ", "keys           ok: 1 key\n", "functions      ok: 1 can be loaded\n"]
    {
        assert!(status == 0 && said.contains(line), "{line} is not in: {said}");
    }
    theirs.call(&["SETRANGE", "large", "17000000", "x"]);
    theirs.call(&["SET", &"long".repeat(20_000), "x"]);
    theirs.call(&["SAVE"]);
    theirs.call(&["ACL", "SETUSER", "reader", "on", ">x", "~*", "+@all", "-psync", "-config|set"]);
    let (status, said) = check("reader:x@");
    for text in [
        "permissions    FAILED: CONFIG SET min-replicas-to-write 0: NOPERM",
        "; PSYNC: NOPERM",
        "keys           FAILED: 2 keys, and these cannot be copied: 1 key with a name of more than 64.00K: long",
        "commands       FAILED: the cluster does not have SAVE (1 calls: every write is on disk already",
        "users          ok: 1 user: to copy them, add --users",
    ] {
        assert!(status == 1 && said.contains(text), "{text} is not in: {said}");
    }
    assert_eq!(cluster.server(0).client().call(&["DBSIZE"]), Frame::Integer(0));
    assert_eq!(theirs.info("sync_full"), "0");
}

/// The replica's master would still accept writes.
#[test]
fn a_replica_is_not_switched_off() {
    let (master, replica, cluster) = (Redis::start(), Redis::start(), Cluster::start(1));
    Client::connect(replica.port).call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    let source = format!("redis://127.0.0.1:{}", replica.port);
    let (status, _, err) = run(&["import", "--switch", &source, "--servers", &cluster.addresses()], b"");
    let master = format!("applications write to redis://127.0.0.1:{}", master.port);
    assert!(status == 1 && err.contains("is a replica") && err.contains(&master), "{err}");
}

#[test]
fn an_encrypted_redis_comes_with_its_users() {
    let directory = TempDir::new().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    certify(directory.path(), "ca", &["127.0.0.1"]);
    for end in ["crt", "key"] {
        std::fs::rename(path(&format!("ca-server.{end}")), path(&format!("tls.{end}"))).unwrap();
    }
    let (port, cluster) = (free_port(), Cluster::start(1));
    let (crt, key, ca) = (path("tls.crt"), path("tls.key"), path("ca.crt"));
    let settings = format!(
        "tls-port {port}\ntls-cert-file {crt}\ntls-key-file {key}\ntls-ca-cert-file {ca}\nrepl-diskless-sync-delay 0\n"
    );
    let redis = Redis::start_as(&settings);
    let mut theirs = redis.client();
    theirs.call(&["SET", "a", "1"]);
    theirs.call(&["ACL", "SETUSER", "bob", "on", ">secret", "~b*", "+@read", "(~c* +@write)"]);
    let (source, servers) = (format!("rediss://127.0.0.1:{port}"), cluster.addresses());
    let arguments = ["import", "--switch", "--users", &*source, "--servers", &servers];
    // The system does not trust it.
    assert_eq!(run(&arguments, b"").0, 1);
    let directory = directory.path().to_str().unwrap();
    let all = [&arguments[..], &["--source-ca", &ca, "--source-cert", directory]].concat();
    let (status, out, err) = run(&all, b"");
    assert!(status == 0 && out.contains("copied 1 user\n"), "{out}{err}");
    assert!(err.contains("the user default of the cluster stays as it is"), "{err}");
    let mut ours = cluster.server(0).client();
    assert_eq!(ours.call(&["GET", "a"]), bulk("1"));
    assert_eq!(ours.call(&["AUTH", "bob", "secret"]), ok());
    ours.is_refused(&["GET", "a"], "NOPERM ");
    assert_eq!(ours.call(&["GET", "b"]), Frame::Null);
}

/// Redis 6.2 refuses only the writes outside of them. So they wait from the beginning, however long the
/// cutover takes.
#[test]
fn scripts_of_an_old_redis_cannot_write_after_the_switch() {
    for (version, pause, ends) in [("6.2.5", "31536000000", 0), ("7.0.0", "20000", 1)] {
        let (old, cluster) = (OldServer::start(), Cluster::start(1));
        let (source, servers) = (old.url(), cluster.addresses());
        old.is_version(version);
        let (status, out, err) = run(&["import", "--switch", &source, "--servers", &servers], b"");
        assert!(status == 0 && out.contains("so stop it") == (ends == 0), "{out}{err}");
        assert_eq!(old.heard("CLIENT PAUSE"), [format!("CLIENT PAUSE {pause} WRITE")]);
        assert_eq!(old.heard("CLIENT UNPAUSE").len(), ends);
    }
}
