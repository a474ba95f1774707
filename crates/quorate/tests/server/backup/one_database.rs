//! `quorate restore --database`: one application gets its data back, and the others notice nothing.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use quorate_harness::{Client, Cluster, Over, Process, assert_says, eventually, quorate, wait_closely};
use quorate_resp::Frame;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::lines::{answers, call};

const RESTORE: &str = "restore --from backup.snap --database 1";

/// A cluster without the default user, as after an installation.
struct Shop {
    cluster: Cluster,
    directory: TempDir,
}

impl Shop {
    fn open(servers: usize) -> Self {
        let cluster = Cluster::start(servers);
        cluster.server(0).serving_at_newest_level();
        cluster.server(0).client().call_all(&[
            "acl setuser admin on nopass ~* &* +@all",
            "auth admin x",
            "acl setuser default off",
        ]);
        Self { cluster, directory: TempDir::new().unwrap() }
    }

    fn client(&self, server: usize, database: u8) -> Client {
        let mut client = self.cluster.server(server).client();
        run_all(&mut client, &["auth admin x", &format!("select {database}")]);
        client
    }

    fn command(&self, line: &str) -> Command {
        let mut command = quorate();
        command.args(line.split(' ')).current_dir(self.directory.path());
        command.env("QUORATE_SERVERS", self.cluster.server(0).address()).env("QUORATE_USER", "admin");
        command
    }

    #[track_caller]
    fn ends_with(&self, code: i32, line: &str, parts: &[&str]) -> String {
        let output = self.command(line).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {said}");
        assert_says(&said, parts);
        said
    }
}

/// Sends these lines one after the other. None may get an error.
#[track_caller]
pub(super) fn run_all(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = call(client, line);
        assert!(!matches!(reply, Frame::Error(_)), "{line}: {reply:?}");
    }
}

/// Adds a hash that needs several commands for each MiB.
fn add_large_hash(client: &mut Client, mebibytes: usize) {
    for field in 0..4 * mebibytes {
        client.call(&["HSET", "large", &field.to_string(), &"v".repeat(1 << 18)]);
    }
}

fn add_all_types(client: &mut Client) {
    add_large_hash(client, 3);
    for at in 0..300 {
        run_all(client, &[&format!("sadd set m{at}"), &format!("zadd ranks {} m{at}", at % 7)]);
        client.call(&["XADD", "events", &format!("1-{at}"), "f", &"v".repeat(5_000)]);
    }
    run_all(
        client,
        &[
            "set text v ex 9000",
            "rpush list a b",
            "hset p:1 t a u b",
            "hexpire p:1 9000 fields 1 u",
            "hexpire p:1 8000 fields 1 t",
            "expire large 9000",
        ],
    );
    run_all(
        client,
        &["json.set doc $ [1.5,2]", "bf.add seen a", "pfadd count a", "xgroup create events g 0"],
    );
    run_all(client, &["xreadgroup group g c count 3 streams events >", "xdel events 1-1 1-150"]);
    run_all(client, &["ft.create products prefix 1 p: schema t tag", "ft.aliasadd shelf products"]);
}

fn number(client: &mut Client, line: &str) -> i64 {
    let Frame::Integer(number) = call(client, line) else { panic!("{line} gives no number") };
    number
}

#[test]
fn a_flushed_database_returns_with_its_indexes_and_can_be_undone() {
    let shop = Shop::open(1);
    let [mut own, mut neighbour] = [1, 5].map(|database| shop.client(0, database));
    add_all_types(&mut own);
    run_all(&mut neighbour, &["rpush jobs pay"]);
    let deadline_ms = number(&mut own, "pexpiretime text");
    shop.ends_with(0, "backup --out backup.snap", &[]);
    run_all(&mut own, &["flushdb", "set newer 1", "rpush list c", "ft.create other schema n numeric"]);
    run_all(&mut neighbour, &["lpop jobs"]);

    let preview = [
        "9 keys missing",
        "then: 1:list",
        "to be deleted: 1:newer",
        "dropped: other",
        "created: products",
        "fencing",
    ];
    shop.ends_with(0, RESTORE, &preview);
    answers(&mut own, &[("dbsize", ":2")]);
    let said = shop.ends_with(0, &format!("{RESTORE} --yes"), &["10 keys restored, 1 deleted"]);
    answers(
        &mut own,
        &[
            ("dbsize", ":10"),
            ("ft.search shelf @t:{a} nocontent", "*2 :1"),
            ("hlen large", ":12"),
            ("ttl events", ":-1"),
        ],
    );
    assert!(number(&mut own, "pexpiretime text") > deadline_ms && number(&mut own, "ttl large") > 8_000);
    answers(&mut neighbour, &[("dbsize", ":0")]);
    assert_eq!(own.number("quorate_sessions"), 0);
    shop.ends_with(0, RESTORE, &["nothing is to be done"]);

    run_all(&mut own, &["expire text 500", "hexpire p:1 8500 fields 1 u"]);
    shop.ends_with(0, &format!("{RESTORE} --yes"), &["2 keys changed since then", "To undo only this run"]);
    let undo = said.split('`').nth(1).unwrap().strip_prefix("quorate ").unwrap();
    assert_eq!(fs::metadata(undo.split(' ').nth(2).unwrap()).unwrap().permissions().mode() & 0o777, 0o600);
    shop.ends_with(0, undo, &["2 keys restored, 9 deleted"]);
    answers(&mut own, &[("lrange list 0 -1", "*1 $1 c"), ("ft.search other * nocontent", "*1 :0")]);

    // Another cluster orders sets and hashes differently.
    let other = Shop { directory: shop.directory, ..Shop::open(1) };
    let mut look = other.client(0, 9);
    other.ends_with(0, &format!("{RESTORE} --into 9 --yes"), &["10 keys restored", "FLUSHDB in database 9"]);
    run_all(&mut look, &["del set"]);
    other.ends_with(0, &format!("{RESTORE} --into 9 --yes"), &["1 key restored"]);
    run_all(&mut look, &["set foreign 1"]);
    other.ends_with(1, &format!("{RESTORE} --into 9"), &["database 9 has other data"]);
    answers(&mut other.client(0, 1), &[("dbsize", ":0")]);
}

#[test]
fn a_restore_refuses_without_memory_and_while_applications_write() {
    let shop = Shop::open(3);
    let mut own = shop.client(0, 1);
    add_large_hash(&mut own, 2);
    shop.ends_with(0, "backup --out backup.snap", &[]);
    run_all(&mut own, &["flushdb", "database setlimits 1 maxmemory 1mb"]);
    shop.ends_with(1, RESTORE, &["whose limit leaves 1"]);
    run_all(&mut own, &["database setlimits 1 maxmemory 0", "config set maxmemory 2mb"]);
    shop.ends_with(1, RESTORE, &["the memory limit of the servers"]);
    run_all(&mut own, &["config set maxmemory 0"]);

    // The tool is not given the server of this worker.
    let mut worker = shop.client(2, 1);
    worker.send(&["BLPOP", "jobs", "0"]);
    shop.ends_with(1, &format!("{RESTORE} --yes"), &["a worker (blpop of user admin) waits"]);
    drop(worker);
    let is_over = AtomicBool::new(false);
    let mut application = shop.client(1, 1);
    thread::scope(|scope| {
        let _over = Over(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                run_all(&mut application, &["incr visits"]);
            }
        });
        shop.ends_with(1, &format!("{RESTORE} --yes"), &["an application writes to database 1"]);
        shop.ends_with(1, &format!("{RESTORE} --missing --yes --undo-dir nowhere"), &["cannot be saved"]);
        answers(&mut own, &[("exists large", ":0")]);
        shop.ends_with(0, &format!("{RESTORE} --missing --yes"), &["1 key restored, 0 deleted"]);
    });
}

#[test]
fn a_temporary_key_expires_and_is_neither_found_nor_renamed_with_half_of_its_value() {
    let shop = Shop::open(1);
    let mut own = shop.client(0, 1);
    add_large_hash(&mut own, 40);
    run_all(&mut own, &["ft.create all schema t tag"]);
    shop.ends_with(0, "backup --out backup.snap", &[]);
    run_all(&mut own, &["del large"]);
    let line = format!("{RESTORE} --missing --yes");
    let tool = Process::spawn(&mut shop.command(&line));
    wait_closely("a TTL", || (number(&mut own, "ttl quorate:import:large") > 0).then_some(()));
    tool.signal(Signal::STOP);
    answers(&mut own, &[("ft.search all * nocontent", "*1 :0"), ("del quorate:import:large", ":1")]);
    tool.signal(Signal::CONT);
    eventually("the failure", || tool.log().contains("temporary key has expired"));
    answers(&mut own, &[("dbsize", ":0")]);
    shop.ends_with(0, &line, &["1 key restored"]);
    answers(&mut own, &[("hlen large", ":160"), ("ttl large", ":-1")]);
}

#[test]
fn a_key_that_an_application_creates_meanwhile_is_no_longer_missing() {
    let shop = Shop::open(1);
    let mut own = shop.client(0, 1);
    add_large_hash(&mut own, 40);
    shop.ends_with(0, "backup --out backup.snap", &[]);
    run_all(&mut own, &["flushdb"]);
    let mut tool = Process::spawn(&mut shop.command(&format!("{RESTORE} --missing --yes")));
    wait_closely("the first piece", || (number(&mut own, "dbsize") > 0).then_some(()));
    run_all(&mut own, &["set large newer"]);
    assert!(tool.child.wait().unwrap().success());
    answers(&mut own, &[("get large", "$5 newer"), ("dbsize", ":1")]);
}

#[test]
fn each_restore_has_its_own_undo_or_deletes_nothing_if_it_fails() {
    let shop = Shop::open(1);
    let mut own = shop.client(0, 1);
    for night in ["set a 1", "set a 2"] {
        run_all(&mut own, &[night]);
        shop.ends_with(0, "backup --out backup.snap", &[]);
        run_all(&mut own, &["del a"]);
        shop.ends_with(0, &format!("{RESTORE} --missing --yes"), &["To undo this: `", "--database 1`"]);
    }
    run_all(&mut own, &["rename a newer", "acl setuser admin -restore"]);
    shop.ends_with(1, "restore --from backup.snap --only * --delete --yes", &["NOPERM"]);
    answers(&mut own, &[("exists newer", ":1")]);
}
