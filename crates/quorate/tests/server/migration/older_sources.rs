//! `quorate import` with the servers and files that people have.

use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use quorate_harness::{
    Client, Cluster, Outcome, Redis, bulk, eventually, free_port, ok, quorate, run, succeeds, text,
    wait_closely, wait_for,
};
use quorate_resp::Frame;
use rustix::process::{Signal, kill_process};
use tempfile::TempDir;

use crate::commands::dumps::assert_equal;
use crate::migration::files::{Target, directory_of, saved};
use crate::migration::live::{start_import, take_over};
use crate::migration::redis_cluster::RedisCluster;
use crate::support::scripted_source::{OldServer, list};

/// Everything after the last rewrite stands behind the RDB, or in another file.
#[test]
fn the_beginning_of_an_append_only_file_is_refused() {
    let target = Target::start();
    let redis = Redis::start_as("appendonly yes\n");
    let mut theirs = redis.client();
    theirs.call(&["SET", "a", "1"]);
    theirs.call(&["BGREWRITEAOF"]);
    let base = directory_of(&mut theirs).join("appendonlydir/appendonly.aof.2.base.rdb");
    let base = wait_for("the rewrite", || fs::read(&base).ok());
    let old = [&b"REDIS0009\xfa\x0caof-preamble\xc0\x01\x00\x01a\x011\xff"[..], &[0; 8]].concat();
    let with_rest = [&saved(&mut theirs)[..], b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"].concat();
    for (name, bytes) in [("new.base.rdb", &base), ("old.aof", &old), ("older.aof", &with_rest)] {
        let file = target.write(name, bytes);
        for arguments in [&[&*file][..], &["--check", &file]] {
            let (status, said) = target.import(arguments, b"");
            assert!(status == 1 && said.contains("redis-cli --rdb dump.rdb"), "{name}: {said}");
        }
        assert_eq!(target.keys(), Frame::Integer(0));
    }
    assert_eq!(target.import(&["-"], &base).0, 1);
    assert_eq!(target.keys(), Frame::Integer(0));
}

/// The output ends with a mark that is not part of the file.
#[test]
fn the_output_of_redis_cli_can_be_piped() {
    let (target, redis) = (Target::start(), Redis::start_as("repl-diskless-sync-delay 0\n"));
    redis.client().call(&["SET", "a", "1"]);
    let dump =
        Command::new("redis-cli").args(["-p", &redis.port.to_string(), "--rdb", "-"]).output().unwrap();
    target.import(&["-"], &dump.stdout).succeeded_with("imported 1 key");
}

/// Redis skips them, too.
#[test]
fn an_empty_collection_is_skipped() {
    let target = Target::start();
    let file = [
        // A list, a set, a sorted set and a hash.
        &b"REDIS0009\x01\x01a\0\x02\x01b\0\x05\x01c\0\xfc\x01\0\0\0\0\0\0\0\x04\x01d\0"[..],
        // Packed: a set of numbers, a hash, a list, and one with two empty parts.
        b"\x0b\x01e\x08\x02\0\0\0\0\0\0\0",
        b"\x0d\x01f\x0b\x0b\0\0\0\x0a\0\0\0\0\0\xff",
        b"\x0e\x01g\0",
        b"\x0e\x01h\x02\x0b\x0b\0\0\0\x0a\0\0\0\0\0\xff\x0b\x0b\0\0\0\x0a\0\0\0\0\0\xff",
        b"\x00\x01z\x011\xff",
        &[0; 8],
    ];
    target.import(&["-"], &file.concat()).succeeded_with("imported 1 key\n");
    assert_eq!(target.keys(), Frame::Integer(1));
    // The deadline belonged to one of them.
    assert_eq!(Client::connect(target.port).call(&["TTL", "z"]), Frame::Integer(-1));
}

#[test]
fn an_empty_collection_of_a_running_server_is_skipped() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    old.alter("empty", Some(list(&[])));
    old.set("a", "1");
    let arguments = ["import", "--switch", "--accept-differences", &source, "--servers", &servers];
    let (status, out, err) = run(&arguments, b"");
    assert!(status == 0 && out.contains("copied 1 key\n"), "{out}{err}");
    assert!(!out.contains("not possible"), "{out}");
    assert_eq!(cluster.server(0).client().call(&["KEYS", "*"]), Frame::Array(vec![bulk("a")]));
}

#[test]
fn a_redis_without_users_accepts_its_password() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    old.requires("secret");
    old.set("a", "1");
    let source = format!("redis://:secret@127.0.0.1:{}", old.port);
    let _import = start_import(&[&source, "--servers", &cluster.addresses()]);
    assert_eq!(cluster.server(0).client().call(&["GET", "a"]), bulk("1"));
}

#[test]
fn an_address_can_end_with_a_database() {
    let (redis, cluster) = (Redis::start(), Cluster::start(1));
    redis.client().call(&["SET", "a", "1"]);
    let check = |end: &str| {
        let source = format!("redis://127.0.0.1:{}{end}", redis.port);
        run(&["import", "--check", &source, "--servers", &cluster.addresses()], b"")
    };
    for (end, warns) in [("/0", false), ("/", false), ("/3", true)] {
        let (status, out, err) = check(end);
        assert!(status == 0 && out.contains("keys           ok: 1 key\n"), "{out}{err}");
        assert_eq!(err.contains("copies all databases, not only 3"), warns, "{err}");
    }
    check("/x").failed_with("x is not a database number");
}

/// Writes an authority (`NAME.crt`, `NAME.key`) and a certificate of it for a server (`NAME-server.crt`,
/// `NAME-server.key`).
pub(crate) fn certify(directory: &Path, name: &str, hosts: &[&str]) {
    let write = |file: &str, text: String| fs::write(directory.join(format!("{name}{file}")), text).unwrap();
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, name);
    let key = rcgen::KeyPair::generate().unwrap();
    write(".crt", authority.self_signed(&key).unwrap().pem());
    write(".key", key.serialize_pem());
    let (issuer, key) = (rcgen::Issuer::new(authority, key), rcgen::KeyPair::generate().unwrap());
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let own = rcgen::CertificateParams::new(hosts).unwrap().signed_by(&key, &issuer).unwrap();
    write("-server.crt", own.pem());
    write("-server.key", key.serialize_pem());
}

#[test]
fn the_name_in_a_certificate_need_not_count() {
    let (directory, cluster) = (TempDir::new().unwrap(), Cluster::start(1));
    let path = |name: &str| directory.path().join(name).display().to_string();
    certify(directory.path(), "other", &[]);
    // The last one has signed its own certificate.
    for (name, hosts, end) in
        [("nameless", &[][..], "-server"), ("elsewhere", &["elsewhere.example"], "-server"), ("own", &[], "")]
    {
        certify(directory.path(), name, hosts);
        let (port, file) = (free_port(), |end: &str| path(&format!("{name}{end}")));
        let (certificate, key) = (file(&format!("{end}.crt")), file(&format!("{end}.key")));
        let authority = file(".crt");
        let redis = Redis::start_as(&format!(
            "tls-port {port}\ntls-cert-file {certificate}\ntls-key-file {key}\ntls-ca-cert-file {authority}\ntls-auth-clients no\n"
        ));
        redis.client().call(&["SET", "a", "1"]);
        let check = |more: &[&str]| {
            let (source, servers) = (format!("rediss://127.0.0.1:{port}"), cluster.addresses());
            run(&[&["import", "--check", &source, "--servers", &servers], more].concat(), b"")
        };
        check(&["--source-ca", &authority]).failed_with("--source-any-name");
        check(&["--source-ca", &authority, "--source-any-name"]).succeeded_with("keys           ok: 1 key\n");
        check(&["--source-ca", &path("other.crt"), "--source-any-name"])
            .failed_with("invalid peer certificate");
    }
}

/// In the address, other users of the machine could see it.
#[test]
fn the_password_can_be_in_the_environment_or_in_a_file() {
    let (redis, cluster, directory) = (Redis::start(), Cluster::start(1), TempDir::new().unwrap());
    let mut theirs = redis.client();
    theirs.call(&["CONFIG", "SET", "requirepass", "secret"]);
    theirs.call(&["AUTH", "secret"]);
    theirs.call(&["ACL", "SETUSER", "bob", "on", ">builder", "~*", "&*", "+@all"]);
    let path = directory.path().join("password");
    fs::write(&path, "secret\n").unwrap();
    let check = |user: &str, variable: &str, value: &str| {
        let source = format!("redis://{user}127.0.0.1:{}", redis.port);
        let arguments = ["import", "--check", &source, "--servers", &cluster.addresses()];
        let output = quorate().args(arguments).env(variable, value).output().unwrap();
        String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap()
    };
    for (user, variable, value) in [
        ("", "QUORATE_SOURCE_PASSWORD", "secret"),
        ("bob@", "QUORATE_SOURCE_PASSWORD", "builder"),
        ("bob:@", "QUORATE_SOURCE_PASSWORD", "builder"),
        ("bob:builder@", "QUORATE_SOURCE_PASSWORD", "secret"),
        ("", "QUORATE_SOURCE_PASSWORD_FILE", path.to_str().unwrap()),
    ] {
        let said = check(user, variable, value);
        assert!(said.contains("server         ok: Redis"), "{user} {variable}: {said}");
    }
}

#[test]
fn the_password_of_sentinels_can_be_in_the_environment() {
    let (old, cluster, sentinel) = (OldServer::start(), Cluster::start(1), OldServer::start());
    sentinel.requires("guarded");
    let [source, sentinel] = [&old, &sentinel].map(OldServer::url);
    let arguments =
        ["import", "--switch", &source, "--sentinel", &sentinel, "--servers", &cluster.addresses()];
    let output = quorate().args(arguments).env("QUORATE_SENTINEL_PASSWORD", "guarded").output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("refuses SENTINEL: ERR unknown command"), "{said}");
}

/// The cutover asks nothing while it waits for the copy.
#[test]
fn a_redis_that_closes_idle_connections_can_be_switched_off() {
    let settings = "timeout 1\nrepl-diskless-sync yes\nrepl-diskless-sync-delay 4\n";
    let (redis, cluster) = (Redis::start_as(settings), Cluster::start(1));
    let source = redis.url();
    redis.client().call(&["SET", "a", "1"]);
    take_over(&[&source, "--servers", &cluster.addresses()]);
}

/// As Ctrl-Z and `fg` do it.
#[test]
fn an_import_that_was_stopped_goes_on() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    old.set("a", "1");
    let mut import = start_import(&[&source, "--servers", &servers]);
    let pid = import.pid();
    let state = || {
        let line = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap();
        line.rsplit(") ").next().unwrap().chars().next().unwrap()
    };
    kill_process(pid, Signal::TSTP).unwrap();
    eventually("the stop", || state() == 'T');
    old.set("b", "2");
    kill_process(pid, Signal::CONT).unwrap();
    let mut ours = cluster.server(0).client();
    eventually("the change", || {
        assert!(import.status().is_none(), "the import has ended");
        ours.call(&["GET", "b"]) == bulk("2")
    });
}

#[test]
fn a_limit_for_replicas_that_is_too_small_is_named() {
    for diskless in ["no", "yes"] {
        a_small_limit_for_replicas_is_named(diskless);
    }
}

fn a_small_limit_for_replicas_is_named(diskless: &str) {
    // The source writes its copy slowly.
    let settings = format!(
        "client-output-buffer-limit replica 1mb 1mb 1\nrepl-backlog-size 16kb\nrepl-diskless-sync {diskless}\n\
         repl-diskless-sync-delay 0\nrdb-key-save-delay 3000\n"
    );
    let (redis, cluster) = (Redis::start_as(&settings), Cluster::start(1));
    let source = redis.url();
    let mut theirs = redis.client();
    theirs.call(&["EVAL", "for i = 1, 1000 do redis.call('SET', 'key' .. i, i) end", "0"]);
    let servers = cluster.addresses();
    let import = thread::spawn(move || run(&["import", &source, "--servers", &servers], b""));
    wait_closely("the copy", || (theirs.info("rdb_bgsave_in_progress") == "1").then_some(()));
    let value = "x".repeat(1 << 20);
    (0..5).for_each(|_| assert_eq!(theirs.call(&["SET", "large", &value]), ok()));
    import.join().unwrap().failed_with("CONFIG SET client-output-buffer-limit");
}

#[test]
fn a_redis_that_cannot_write_its_dump_is_named() {
    let (redis, cluster) = (Redis::start_as("repl-diskless-sync no\n"), Cluster::start(1));
    let source = redis.url();
    let mut theirs = redis.client();
    theirs.call(&["SET", "a", "1"]);
    // Root may write into any directory, but not into one that is gone.
    fs::remove_dir_all(directory_of(&mut theirs)).unwrap();
    run(&["import", &source, "--servers", &cluster.addresses()], b"")
        .failed_with("CONFIG SET repl-diskless-sync yes");
    // With --scan, the import writes a key there.
    theirs.call(&["CONFIG", "SET", "save", "3600 1"]);
    run(&["import", "--scan", &source, "--servers", &cluster.addresses()], b"")
        .failed_with("CONFIG SET stop-writes-on-bgsave-error no");
    theirs.call(&["CONFIG", "SET", "repl-diskless-sync", "yes", "repl-diskless-sync-delay", "0"]);
    let _import = start_import(&[&source, "--servers", &cluster.addresses()]);
}

/// The cluster does not have a write yet when the import has received it.
#[test]
fn an_import_does_not_count_for_wait() {
    for diskless in ["yes", "no"] {
        let settings = format!("repl-diskless-sync {diskless}\nrepl-diskless-sync-delay 0\n");
        let (redis, cluster) = (Redis::start_as(&settings), Cluster::start(1));
        let source = redis.url();
        let (mut theirs, mut ours) = (redis.client(), cluster.server(0).client());
        theirs.call(&["SET", "a", "1"]);
        let _import = start_import(&[&source, "--servers", &cluster.addresses()]);
        for number in ["2", "3"] {
            theirs.call(&["SET", "a", number]);
            assert_eq!(theirs.call(&["WAIT", "1", "1500"]), Frame::Integer(0));
            eventually("the change", || ours.call(&["GET", "a"]) == bulk(number));
        }
    }
}

#[test]
fn a_redis_cluster_with_one_shard_moves() {
    let (redis, cluster) = (RedisCluster::start(&[["0", "16383"]], 0), Cluster::start(1));
    let (source, servers) = (redis.url(0), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let (mut theirs, mut ours) = (Client::connect(redis.ports[0]), cluster.server(0).client());
    let count =
        |theirs: &mut Client| (0..300).for_each(|key| drop(theirs.call(&["INCR", &format!("n{key}")])));
    count(&mut theirs);
    succeeds(&[&["import", "--check"], &arguments[..]].concat());
    let import = start_import(&arguments);
    // These keys differ, and are copied again.
    let silently = "redis.set_repl(redis.REPL_NONE) return redis.call('INCR', KEYS[1])";
    (0..50).for_each(|key| drop(theirs.call(&["EVAL", silently, "1", &format!("n{key}")])));
    count(&mut theirs);
    take_over(&arguments);
    drop(import);
    for key in 0..300 {
        let key = format!("n{key}");
        assert_eq!(ours.call(&["GET", &key]), theirs.call(&["GET", &key]), "{key}");
    }
}

/// `DUMP` would block the source for seconds.
#[test]
fn large_values_are_compared_in_parts() {
    let (redis, cluster) = (Redis::start_as("repl-diskless-sync-delay 0\n"), Cluster::start(1));
    let (source, servers) = (redis.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let (mut theirs, mut ours) = (redis.client(), cluster.server(0).client());
    let fill = "for i = 1, 50000 do redis.call('SADD', 'set', 'm' .. i) redis.call('HSET', 'hash', 'f' .. i, i) \
                redis.call('ZADD', 'zset', i / 4, 'm' .. i) redis.call('RPUSH', 'list', 'element with a number ' .. i) \
                redis.call('XADD', 'stream', i .. '-1', 'field', 'value with a number ' .. i) end \
                redis.call('SET', 'string', string.rep('x', 3000000))";
    theirs.call(&["EVAL", fill, "0"]);
    let _import = start_import(&arguments);
    take_over(&arguments);
    // The only `DUMP` asks for the record of the import, which only the cluster has.
    assert!(
        text(&theirs.call(&["INFO", "commandstats"])).contains("cmdstat_dump:calls=1,"),
        "a large value was read at once"
    );
    // The source counts some commands of the comparison as writes.
    theirs.call(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    for key in ["set", "hash", "zset", "list", "stream", "string"] {
        assert_equal(key.as_bytes(), &mut theirs, &mut ours);
    }
}

/// The comparison finds what no replica has received.
#[test]
fn a_difference_in_a_large_value_is_found() {
    let (redis, cluster) = (Redis::start_as("repl-diskless-sync-delay 0\n"), Cluster::start(1));
    let (source, servers) = (redis.url(), cluster.addresses());
    let arguments = [&*source, "--servers", &servers];
    let (mut theirs, mut ours) = (redis.client(), cluster.server(0).client());
    let fill = "for i = 1, 30000 do redis.call('SADD', 'set', 'm' .. i) redis.call('HSET', 'hash', 'f' .. i, i) \
                redis.call('ZADD', 'zset', i / 4, 'm' .. i) redis.call('RPUSH', 'list', 'element with a number ' .. i .. string.rep('x', 30)) \
                redis.call('XADD', 'stream', i .. '-1', 'field', 'value with a number ' .. i .. string.rep('x', 30)) end \
                redis.call('SET', 'string', string.rep('x', 3000000))";
    theirs.call(&["EVAL", fill, "0"]);
    let _import = start_import(&arguments);
    let change = "redis.set_repl(redis.REPL_NONE) redis.call('SMOVE', 'set', 'x', 'm7') redis.call('SREM', 'set', 'm7') \
                  redis.call('SADD', 'set', 'other') redis.call('HSET', 'hash', 'f20000', 'other') \
                  redis.call('ZADD', 'zset', 7.5, 'm3') redis.call('LSET', 'list', 20000, 'other') \
                  redis.call('XDEL', 'stream', '9-1') redis.call('SETRANGE', 'string', 2000000, 'other')";
    theirs.call(&["EVAL", change, "0"]);
    take_over(&arguments);
    // The source counts some commands of the comparison as writes.
    theirs.call(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    for key in ["set", "hash", "zset", "list", "stream", "string"] {
        assert_equal(key.as_bytes(), &mut theirs, &mut ours);
    }
}
