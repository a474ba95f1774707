//! Exit code 0 means all of the data: each tool at each port, before, during and after a split.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use quorate_harness::{
    Client, Fleet, Machines, Process, Redis, assert_says, eventually, free_port, host, ok, text, wait_for,
};

use super::archive::{Keeper, files, position};
use super::one_database::run_all;
use super::series::Store;
use crate::support::lines::{answers, call};
use crate::support::splits::HeldSplit;

const KEYS: usize = 40;

/// One machine with a proxy, and with one group that can be split.
fn splittable() -> Fleet {
    let mut fleet = Fleet::plan_for_splits(1, 4);
    "sharded = true\n".clone_into(&mut fleet.settings);
    fleet.apart = vec![1];
    fleet.start([1]);
    fleet.succeeds(1, "machines bootstrap");
    fleet
}

/// The address of the proxy (group 0), or of the server of a group.
fn address(fleet: &Fleet, group: u16) -> String {
    format!("{}:{}", host(1), fleet.ports[0] + 10 * group)
}

struct Trial {
    fleet: Fleet,
    store: Store,
}

impl Trial {
    fn command(&self, line: &str) -> Command {
        let mut command = self.store.command();
        command.args(line.split(' ')).current_dir(self.fleet.path(""));
        command
    }

    fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(said) } else { Err(format!("{line}: {said}")) }
    }

    #[track_caller]
    fn has_all_keys(&self, backup: &str) {
        let said = self.run(&format!("export --from {backup} --out check.rdb")).unwrap();
        assert_says(&said, &[&format!(": {KEYS} keys")]);
    }

    /// The directory and the bucket for one kind of files, for the tools at the port of this group.
    fn places(&self, kind: &str, port: u16) -> [String; 2] {
        fs::create_dir_all(self.fleet.path(&format!("{kind}-{port}"))).unwrap();
        [format!("{kind}-{port}"), format!("s3://backups/{kind}-{port}")]
    }

    /// Runs each tool that ends by itself. Only the restore of a database may refuse, and only during a
    /// split. Returns the paths of the backups.
    fn run_tools(&self, port: u16, groups: u16, is_splitting: bool) -> Vec<String> {
        let mut backups = vec!["all.snap".to_owned()];
        let run = |line: &str| self.run(&format!("{line} --servers {}", address(&self.fleet, port)));
        let mut writers =
            vec!["import all.rdb".to_owned(), "restore --from all.snap --only * --yes".to_owned()];
        run("backup --out all.snap").unwrap();
        self.has_all_keys("all.snap");
        assert_says(&run("export --out all.rdb").unwrap(), &[&format!(": {KEYS} keys")]);
        for place in self.places("series", port) {
            let said = run(&format!("backup --to {place} --keep 1")).unwrap();
            let path = said.lines().next().unwrap();
            self.has_all_keys(path);
            backups.push(path.to_owned());
            let verified = run(&format!("verify {place} --latest --record")).unwrap();
            assert_eq!(verified.matches(": intact").count(), usize::from(groups));
            writers.push(format!("restore --from {path} --database 0 --missing --yes"));
        }
        let mut client = self.fleet.client(1);
        for line in writers {
            if is_splitting && line.contains("--database") {
                assert_says(&run(&line).unwrap_err(), &["is being split"]);
                continue;
            }
            answers(&mut client, &[("flushall", "+OK")]);
            run(&line).unwrap();
            answers(&mut client, &[("dbsize", &format!(":{KEYS} "))]);
        }
        let limit = (900_000_000 + u64::from(10 * groups + port) + 100 * u64::from(is_splitting)).to_string();
        run(&format!("config set maxmemory {limit}")).unwrap();
        run(&format!("databases set 0 --memory-max {limit}")).unwrap();
        for group in 1..=groups {
            let mut server = Client::of(TcpStream::connect(address(&self.fleet, group)).unwrap());
            assert_eq!(server.info("maxmemory"), limit);
            assert_says(&server.info("database0"), &[&limit]);
        }
        backups
    }

    /// No tool succeeds while the child's keys are unavailable, and none replaces a complete backup.
    fn fail_in_takeover(&self, port: u16, backups: &[String]) {
        let series = self.places("series", port).map(|place| format!("backup --to {place} --keep 1"));
        let others = [
            "backup --out all.snap",
            "export --out all.rdb",
            "import all.rdb",
            "restore --from all.snap --only * --yes",
            "restore --from all.snap --database 0 --yes",
            "config set maxmemory 1gb",
            "databases set 0 --memory-max 1gb",
        ];
        for line in series.iter().map(String::as_str).chain(others) {
            let line = format!("{line} --timeout 1s --servers {}", address(&self.fleet, port));
            assert_says(&self.run(&line).unwrap_err(), &["quorate: "]);
        }
        backups.iter().for_each(|path| self.has_all_keys(path));
        for place in self.places("archive", port) {
            // The archiver may not have stored the commit yet.
            if self.run(&format!("restore --from {place} --out point.snap")).is_ok() {
                self.has_all_keys("point.snap");
            }
        }
    }

    /// Each archive has the last write to each key.
    fn check_archives(&self, port: u16) {
        for place in self.places("archive", port) {
            let history = format!("history {place} --command SETRANGE");
            eventually(&history, || {
                self.run(&history).is_ok_and(|it| it.matches("SETRANGE").count() == KEYS)
            });
            eventually("the child's snapshot", || self.run(&format!("verify {place} --latest")).is_ok());
            assert_says(&self.run(&format!("verify {place}")).unwrap(), &["group 2:"]);
            self.run(&format!("restore --from {place} --out point.snap")).unwrap();
            self.has_all_keys("point.snap");
        }
    }
}

#[test]
fn each_tool_covers_all_groups_at_each_port_or_fails() {
    let mut trial = Trial { fleet: splittable(), store: Store::start() };
    let fleet = &trial.fleet;
    let mut client = fleet.client(1);
    (0..KEYS).for_each(|key| assert_eq!(client.call(&["SET", &format!("key{key}"), "v"]), ok()));
    let archives = [0, 1].into_iter().flat_map(|port| trial.places("archive", port).map(|it| (port, it)));
    let archivers = Vec::from_iter(archives.map(|(port, place)| {
        Keeper::spawn(&mut trial.command(&format!(
            "backup --continuous --to {place} --spool spool --servers {}",
            address(fleet, port)
        )))
    }));
    (0..=1).for_each(|port| drop(trial.run_tools(port, 1, false)));

    let split = HeldSplit::begin(fleet, &[1]);
    let backups = [0, 1].map(|port| trial.run_tools(port, 1, true));
    // The child's server cannot start while its port is taken. The supervisor has tested that port before the
    // split, and keeps it open for some seconds.
    let taken = wait_for("the child's port", || TcpListener::bind((host(1), fleet.ports[1] + 20)).ok());
    split.remove_obstacle();
    eventually("the child's directory", || fleet.data(1).join("group-2").exists());
    split.commit(fleet);
    (0..).zip(backups).for_each(|(port, backups)| trial.fail_in_takeover(port, &backups));
    drop(taken);
    fleet.says(1, "machines split --to 2", "done: the cluster has 2 groups");
    (0..=1).for_each(|port| drop(trial.run_tools(port, 2, false)));
    (0..KEYS).for_each(|key| drop(client.call(&["SETRANGE", &format!("key{key}"), "0", "w"])));
    (0..=1).for_each(|port| trial.check_archives(port));
    drop(archivers);
    // The child's first writes may come before its first snapshot. The parent's archive has their state.
    let snapshots = files(fleet.path("archive-1/group-2").to_str().unwrap(), "snap");
    snapshots.iter().for_each(|snapshot| fs::remove_file(snapshot).unwrap());
    for line in ["history archive-1", "history archive-1 --from 2020-01-01T00:00:00Z"] {
        assert_eq!(trial.run(line).unwrap().matches("SETRANGE").count(), KEYS, "{line}");
    }

    let at_port = |port, line: &str| trial.run(&format!("{line} --servers {}", address(fleet, port)));
    assert_says(&at_port(2, "backup --out child.snap").unwrap(), &["concerns only that group"]);
    assert_says(&at_port(1, "backup --out all.snap --no-discovery").unwrap_err(), &["add --group 1"]);
    at_port(2, "backup --to series-1").unwrap();
    assert_says(&trial.run("verify series-1 --latest").unwrap_err(), &["has only one group"]);
    fs::remove_dir_all(fleet.path("archive-0/group-2")).unwrap();
    for line in ["history archive-0", "verify archive-0", "restore --from archive-0 --out point.snap"] {
        assert_says(&trial.run(line).unwrap_err(), &["group"]);
    }
    // One group's file is no complete backup, so the earlier backup stays beside it.
    let half = at_port(0, "backup --group 1 --to s3://backups/series-0 --keep 1").unwrap();
    let half = half.lines().next().unwrap();
    assert_says(&trial.run(&format!("verify {half}")).unwrap_err(), &["series-0/group-2/quorate-"]);
    let mut files = trial.store.order("list");
    files.retain(|name| name.starts_with("series-0/"));
    assert_eq!(files.len(), 3, "{files:?}");
    let said =
        trial.run(&format!("restore --from s3://backups/{} --data restored --id 1", files[1])).unwrap();
    assert_says(&said, &["restored/group-2"]);
}

#[test]
fn a_backup_that_begins_before_the_servers_puts_group_1_in_its_place() {
    let fleet = splittable();
    fleet.succeeds(1, "machines split --to 2 --database-0 spread --yes");
    (1..=2).for_each(|group| drop(fleet.succeeds(1, &format!("machines stop --group {group}"))));
    let line = format!("backup --out all.snap --timeout 60s --servers {}", address(&fleet, 0));
    let mut tool = Process::spawn(&mut fleet.command(1, &line));
    eventually("the guess", || fleet.path("group-1/all.snap.part").exists());
    (1..=2).for_each(|group| drop(fleet.succeeds(1, &format!("machines start --group {group}"))));
    assert!(tool.child.wait().unwrap().success());
    assert!(fleet.path("all.snap").exists() && !fleet.path("group-1/all.snap").exists());
}

#[test]
fn a_group_that_is_down_costs_no_complete_backup() {
    let mut machines = Machines::start(1, 2, &[]);
    let [directory, out] = ["series", "one.snap"].map(|name| machines.path(name));
    fs::create_dir(&directory).unwrap();
    let series = ["backup", "--to", &directory, "--keep", "1"];
    let first = machines.succeeds(&series);
    let complete = first.lines().next().unwrap().replace("/group-1", "");
    machines.succeeds(&["backup", "--out", &out]);
    let before = fs::read(machines.path("group-1/one.snap")).unwrap();
    answers(&mut machines.groups[0][0].client(), &[("set b 1", "+OK")]);
    machines.kill_group(2);
    for words in [&series[..], &series, &["backup", "--out", &out]] {
        assert_eq!(machines.run(&[words, &["--timeout", "2s"]].concat()).0, 1);
    }
    let subdirectory = format!("{directory}/group-1");
    machines.succeeds(&["backup", "--group", "1", "--to", &subdirectory, "--keep", "1"]);
    quorate_harness::succeeds(&["verify", &complete]);
    assert_eq!(fs::read_dir(subdirectory).unwrap().count(), 2);
    assert!(fs::read(machines.path("group-1/one.snap")).unwrap() == before);
}

#[test]
fn a_database_returns_to_an_instant_before_a_split() {
    let fleet = splittable();
    fs::create_dir(fleet.path("archive")).unwrap();
    let _archiver = Keeper::spawn(&mut fleet.command(1, "backup --continuous --to archive --spool spool"));
    let mut client = fleet.client(1);
    run_all(
        &mut client,
        &["mset a 1 b 2", "select 5", "rpush jobs pay", "select 1", "hset p:1 t a", "flushdb"],
    );
    run_all(&mut client, &["select 5", "lpop jobs", "select 0", "flushdb"]);
    fleet.says(1, "history archive --database 0", "FLUSHDB");
    let history = fleet.succeeds(1, "history archive --database 1");
    assert_eq!(history.lines().count(), 2, "{history}");
    let accident = history.lines().last().unwrap();
    let restore = format!("restore --from archive --before {}", position(accident));
    assert_says(
        &fleet.succeeds(1, &format!("{restore} --only *")),
        &["in database 5: 1 missing", "the databases 0, 1, 5,"],
    );

    fleet.succeeds(1, "backup --out empty.snap");
    fleet.succeeds(1, "machines split --to 4 --database-0 spread --yes");
    fleet.succeeds(1, &format!("{restore} --database 1 --yes"));
    answers(
        &mut client,
        &[
            ("dbsize", ":0"),
            ("select 1", "+OK"),
            ("hget p:1 t", "$1 a"),
            ("select 5", "+OK"),
            ("dbsize", ":0"),
        ],
    );
    assert_says(&fleet.run(1, &format!("{restore} --database 0 --yes")).1, &["go back to a time with --at"]);

    // A spread database has an undo file for each group, and can go into a whole database.
    run_all(&mut client, &["select 0", "set a 1", "set b 2", "set c 3", "set d 4"]);
    let said = fleet.succeeds(1, "restore --from empty.snap --database 0 --yes");
    assert_says(&said, &["0 keys restored, 4 deleted"]);
    let undo = said.split('`').nth(1).unwrap().strip_prefix("quorate ").unwrap();
    fleet.succeeds(1, &format!("{undo} --into 7"));
    answers(
        &mut client,
        &[("dbsize", ":0"), ("select 7", "+OK"), ("mget a b c d", "*4 $1 1 $1 2 $1 3 $1 4")],
    );
}

#[test]
fn an_export_that_cannot_follow_tells_its_replica_and_the_cluster() {
    let fleet = splittable();
    let redis = Redis::start();
    let port = free_port().to_string();
    let _export = Process::spawn(
        &mut fleet.command(1, &format!("export --listen 127.0.0.1:{port} --servers {}", address(&fleet, 1))),
    );
    assert_eq!(redis.client().call(&["REPLICAOF", "127.0.0.1", &port]), ok());
    let link_is = |state: &str| eventually(state, || redis.client().info("master_link_status") == state);
    link_is("up");
    fleet.succeeds(1, "machines split --try whole --yes");
    link_is("down");
    assert_says(&fleet.says(1, "status", "export-stopped"), &["Degraded"]);
    answers(&mut fleet.client(1), &[("set late 1", "+OK")]);
    fleet.succeeds(1, "machines split --cancel");
    link_is("up");
    eventually("the write", || call(&mut redis.client(), "get late").as_text().is_some());
    assert_eq!(text(&call(&mut redis.client(), "get late")), "1");
}
