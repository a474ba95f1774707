//! Causes the problems that `quorate status` can report, follows its advice, and waits for a healthy cluster.

mod disks;
mod firewall;
mod network;
mod splits;
mod state;

use std::collections::BTreeSet;
use std::net::TcpStream;

use quorate::Kind;
use quorate_harness::{
    Client, Fleet, SOON, assert_says, eventually, host, ok, suggested, text, try_for, wait_for,
};
use quorate_resp::Frame;
use quorate_supervisor::diagnosis::MachineProblem;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The problems that one test causes.
struct Caused {
    /// The test runs the command that `status` prints.
    repaired: &'static [&'static str],
    /// No such command repairs them, so the test undoes their cause.
    undone: &'static [&'static str],
}

const BY_MISTAKES: Caused = Caused {
    repaired: &[
        "restore-unfinished",
        "foreign-disk",
        "not-created",
        "few-copies",
        "server-stopped",
        "data-lost",
        "waits-to-join",
        "server-failing",
        "machine-down",
        "other-cluster",
        "archive-late",
        "zone-indispensable",
    ],
    undone: &[],
};
const BY_HANGS_AND_LIMITS: Caused = Caused {
    repaired: &[],
    undone: &[
        "supervisor-silent",
        "proxy-down",
        "server-silent",
        "join-stuck",
        "no-majority",
        "data-refused",
        "memory-full",
        "database-full",
        "limits-differ",
        "import-open",
        "connections-full",
        "disk-low",
        "disk-full",
    ],
};
/// `backup::coverage`, `commands::search` and `security::wrong_passwords` cause these problems.
const IN_OTHER_TESTS: Caused =
    Caused { repaired: &[], undone: &["export-stopped", "index-stuck", "wrong-passwords"] };

/// An operator on machine 1, who remembers the problems that `status` has reported.
struct Operator {
    fleet: Fleet,
    seen: BTreeSet<&'static str>,
    /// The problems whose command the operator has run.
    followed: BTreeSet<&'static str>,
}

impl Operator {
    fn of(fleet: Fleet) -> Self {
        Self { fleet, seen: BTreeSet::new(), followed: BTreeSet::new() }
    }

    #[track_caller]
    fn has_met(&self, caused: &Caused) {
        assert_eq!(self.followed, caused.repaired.iter().copied().collect());
        assert_eq!(&self.seen - &self.followed, caused.undone.iter().copied().collect());
    }

    /// Waits for the line about this problem that contains `part`. No other line may have the same name.
    #[track_caller]
    fn reads(&mut self, name: &'static str, part: &str) -> String {
        self.reads_all(&[(name, part)]).remove(0)
    }

    /// Like [`Self::reads`], for several problems in one output.
    #[track_caller]
    fn reads_all(&mut self, problems: &[(&'static str, &str)]) -> Vec<String> {
        let found = try_for(SOON, || {
            let (_, status) = self.fleet.run(1, "status");
            let line_of = |(name, part): &(&str, &str)| {
                let lines = status.lines().filter(|it| it.split([':', ' ']).next() == Some(name));
                match lines.collect::<Vec<_>>()[..] {
                    [line] if line.contains(part) => Ok(line.to_owned()),
                    _ => Err(format!("no single line {name} with '{part}':\n{status}")),
                }
            };
            Ok::<_, String>((problems.iter().map(line_of).collect::<Result<Vec<_>, _>>()?, status))
        });
        let (lines, status) = match found {
            Ok(found) => found,
            Err(error) => panic!("{error}\n{}", self.fleet.logs()),
        };
        assert!(
            !status.starts_with("Healthy") || matches!(problems, [("zone-indispensable", _)]),
            "{status}"
        );
        assert!(!status.contains("--peers") && !status.contains("quorate members"), "{status}");
        let is_id = |rest: &str| rest.bytes().take(6).filter(u8::is_ascii_digit).count() == 6;
        assert!(!status.replace("ervers ", "erver ").split("erver ").any(is_id), "{status}");
        self.seen.extend(problems.iter().map(|(name, _)| name));
        lines
    }

    /// Runs the last command in the line about this problem. Machine 4 is the spare machine.
    #[track_caller]
    fn follows(&mut self, name: &'static str, part: &str) {
        let line = self.reads(name, part);
        self.runs(name, &line);
    }

    /// Like [`Self::follows`], with a line that the operator has read before.
    #[track_caller]
    fn runs(&mut self, name: &'static str, line: &str) {
        let command = line.rsplit('`').find_map(|quoted| quoted.strip_prefix("quorate ")).unwrap();
        let confirmation = match command.split(' ').next() {
            Some("machines") => " --yes",
            Some("skip") => " --yes-lose-data",
            _ => "",
        };
        self.fleet.succeeds(1, &format!("{}{confirmation}", command.replace("NEW-HOST", &host(4))));
        self.followed.insert(name);
    }

    #[track_caller]
    fn sees_health(&self) {
        self.fleet.says(1, "status", "Healthy: all 2 groups.");
    }

    /// Stops a process until `status` reports this problem.
    #[track_caller]
    fn freezes(&mut self, process: Pid, name: &'static str, part: &str) {
        kill_process(process, Signal::STOP).unwrap();
        let resume = Resume(process);
        self.reads(name, part);
        drop(resume);
        self.sees_health();
    }

    /// A connection to the server of one group.
    fn server(&self, number: usize, group: u16) -> Client {
        Client::of(TcpStream::connect((host(number), self.fleet.ports[0] + 10 * group)).unwrap())
    }

    /// The names of the problems of a server, if it answers. In a long wait, this is cheaper than `status`.
    fn problems(&self, number: usize, group: u16) -> Option<String> {
        let stream = TcpStream::connect((host(number), self.fleet.ports[0] + 10 * group)).ok()?;
        let info = text(&Client::of(stream).try_call(&["INFO"])?);
        info.lines().find_map(|line| line.strip_prefix("quorate_problems:")).map(str::to_owned)
    }

    fn has(&self, number: usize, group: u16, name: &str) -> bool {
        self.problems(number, group).is_some_and(|names| names.contains(name))
    }

    #[track_caller]
    fn stops(&mut self, number: usize) {
        assert!(self.fleet.running.remove(&number).unwrap().stop().success());
    }

    /// Starts a machine that will not become ready soon.
    fn switches_on(&mut self, number: usize) {
        self.fleet.write_settings(number);
        let machine = self.fleet.spawn(&mut self.fleet.command(number, "serve"));
        self.fleet.running.insert(number, machine);
    }

    fn restarts(&mut self, number: usize, settings: &str) {
        self.stops(number);
        settings.clone_into(&mut self.fleet.settings);
        self.fleet.start([number]);
    }
}

/// Lets a frozen process continue, also if the test fails. Otherwise it would outlive its supervisor.
struct Resume(Pid);

impl Drop for Resume {
    fn drop(&mut self) {
        // The process may have been killed.
        let _ = kill_process(self.0, Signal::CONT);
    }
}

#[test]
fn the_command_that_status_prints_repairs_the_cluster() {
    let mut operator = Operator::of(Fleet::plan(2));
    operator.fleet.start([1, 2, 3]);
    operator.follows("not-created", "to create a new, empty cluster");
    operator.sees_health();

    operator.fleet.succeeds(1, "machines remove #3 --copies 2 --yes");
    operator.fleet.says(1, "status", "Healthy: 2 of 2 servers are up, none may fail.");
    operator.sees_health();
    operator.fleet.kill(3);
    operator.reads("few-copies", "groups 1, 2, so no machine may fail: start 127.0.1.3, and run");
    operator.fleet.start([3]);
    operator.fleet.succeeds(1, "machines add #3 --copies 2 --yes");
    operator.follows("few-copies", "fail: run");
    operator.sees_health();

    operator.fleet.succeeds(1, "machines stop #2 --group 2");
    operator.follows("server-stopped", "127.0.1.2");
    operator.sees_health();

    operator.fleet.wipe(2);
    operator.fleet.start([2]);
    follows_the_advice_for_an_empty_disk(&mut operator);

    std::fs::write(operator.fleet.data(3).join("group-2/identity"), "damaged").unwrap();
    kill_process(operator.fleet.children(3)[&2], Signal::KILL).unwrap();
    operator.follows("server-failing", "127.0.1.3 cannot start group 2");
    operator.sees_health();

    operator.fleet.kill(3);
    std::fs::rename(operator.fleet.data(3), operator.fleet.data(6)).unwrap();
    operator.fleet.start([6]);
    operator.follows("foreign-disk", "127.0.1.6 has the disk of 127.0.1.3");
    operator.sees_health();

    operator.fleet.kill(6);
    operator.fleet.start([4]);
    operator.follows("machine-down", "127.0.1.6 is down");
    operator.sees_health();

    follows_the_advice_after_a_recovery_and_a_restore(&mut operator);

    // Machines 2 and 4 share a zone, and the spare machine is in a third zone.
    for (number, zone) in [(2, "b"), (4, "b"), (1, "a")] {
        operator.restarts(number, &format!("zone = \"{zone}\"\n"));
    }
    "zone = \"c\"\n".clone_into(&mut operator.fleet.settings);
    operator.fleet.start([5]);
    operator.fleet.says(1, "machines list", "127.0.1.5");
    operator.follows("zone-indispensable", "(groups 1, 2)");
    eventually("the end of the warning", || {
        !operator.fleet.run(1, "status").1.contains("zone-indispensable")
    });
    operator.sees_health();
    operator.has_met(&BY_MISTAKES);
}

/// The servers on an empty disk report `waits-to-join`. `status` has that name only in its JSON, and gives
/// the same command in the line about the machine.
fn follows_the_advice_for_an_empty_disk(operator: &mut Operator) {
    let text = wait_for("a server that waits", || {
        let status: Value = serde_json::from_str(&operator.fleet.run(1, "status --json").1).ok()?;
        let mut servers = status["groups"][0]["servers"].as_array()?.iter();
        let text = servers.find_map(|server| server["info"]["quorate_problem_waits-to-join"].as_str())?;
        text.contains('`').then(|| text.to_owned())
    });
    let part = "127.0.1.2 has lost its data of groups 1, 2: if its disk is only not mounted, mount it. \
                Otherwise, run";
    let line = operator.reads("data-lost", part);
    assert_eq!(suggested(&text), suggested(&line));
    operator.runs("data-lost", &line);
    operator.followed.insert("waits-to-join");
    operator.sees_health();
}

fn follows_the_advice_after_a_recovery_and_a_restore(operator: &mut Operator) {
    for number in [2, 4, 1] {
        operator.fleet.succeeds(1, &format!("machines stop #{number} --group 2"));
    }
    for number in [2, 4] {
        std::fs::remove_dir_all(operator.fleet.data(number).join("group-2")).unwrap();
        operator.fleet.succeeds(1, &format!("machines start #{number} --group 2"));
    }
    operator.fleet.succeeds(1, "recover --data data-1/group-2 --yes-lose-data");
    operator.fleet.succeeds(1, "machines start --group 2");
    operator.follows("other-cluster", "127.0.1.1");
    operator.sees_health();

    let fleet = &operator.fleet;
    // The test reports an archiver's progress to machine 1. The other machines learn of it only through the
    // logs, and so does the backup.
    eventually("the archives in the logs", || {
        for group in [1, 2] {
            operator.server(1, group).call(&["BACKUP", "LOG", "0", "0", "1000", "9999999999999"]);
        }
        fleet.run(1, "status --json").1.matches("\"quorate_archive_expected\":\"1\"").count() == 6
    });
    fleet.succeeds(1, "backup --out backup.snap");
    super::restoring::fail_at_the_second_group(fleet, 2);
    operator.follows("restore-unfinished", "which no group uses yet");
    operator.reads("archive-late", "(groups 1, 2)");
    let status = operator.fleet.says(1, "status", "none\n2 ");
    assert!(!status.contains("s behind"), "{status}");
    operator.follows("archive-late", "(groups 1, 2)");
    operator.sees_health();
    let (_, metrics) = operator.fleet.http(1, "/metrics");
    assert_says(&metrics, &["quorate_machine_restarts_total{process=\"proxy\"} 0"]);
}

#[test]
fn the_cluster_is_healthy_again_when_the_cause_that_status_names_is_gone() {
    const SETTINGS: &str = "memory-max = \"64MiB\"\nmax-connections = 40\n";
    let mut fleet = Fleet::plan(2);
    SETTINGS.clone_into(&mut fleet.settings);
    let mut operator = Operator::of(fleet.founded());
    let children = operator.fleet.children(2);
    operator.freezes(operator.fleet.running[&2].pid(), "supervisor-silent", "127.0.1.2");
    operator.freezes(children[&0], "proxy-down", "127.0.1.2");
    operator.freezes(children[&1], "server-silent", "127.0.1.2 gets no answer from group 1");
    undoes_the_causes_in_servers(&mut operator);

    operator.restarts(3, &format!("{SETTINGS}log-max = \"4000GB\"\n"));
    operator.reads("disk-low", "on 127.0.1.3 (groups 1, 2)");
    SETTINGS.clone_into(&mut operator.fleet.settings);
    for number in [3, 2] {
        operator.fleet.kill(number);
        let file = operator.fleet.write_settings(number);
        let settings = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, settings.replace("reserve = \"0\"", "reserve = \"4000GB\"")).unwrap();
        let machine = operator.fleet.spawn(&mut operator.fleet.command(number, "serve"));
        operator.fleet.running.insert(number, machine);
        if number == 3 {
            operator.reads("disk-full", "on 127.0.1.3 (groups 1, 2)");
        }
    }
    operator.reads("data-refused", "(groups 1, 2)");
    [2, 3].into_iter().for_each(|number| operator.fleet.kill(number));
    operator.reads("no-majority", "(groups 1, 2)");
    operator.fleet.start([2, 3]);
    operator.sees_health();

    operator.fleet.start([4]);
    let fleet = &operator.fleet;
    let command = fleet.spawn(&mut fleet.command(1, "machines replace #3 #4 --yes"));
    let frozen = Resume(super::mistakes::freeze_a_new_server(fleet, 4, &command).1);
    operator.reads("join-stuck", "does not answer the leader at 127.0.1.4:");
    drop(frozen);
    assert_eq!(command.ended().0, Some(0));
    operator.sees_health();
    operator.has_met(&BY_HANGS_AND_LIMITS);
}

fn undoes_the_causes_in_servers(operator: &mut Operator) {
    assert_eq!(operator.server(2, 1).call(&["CONFIG", "SET", "maxmemory", "32mb"]), ok());
    operator.reads("limits-differ", "(group 1)");
    operator.fleet.succeeds(1, "config set maxmemory 1");
    operator.reads("memory-full", "(groups 1, 2)");
    operator.fleet.succeeds(1, "config set maxmemory 64mb");
    assert_eq!(
        operator.server(1, 2).call(&[
            "EVAL",
            "redis.call('select', 3) return redis.call('set', 'k', 'v')",
            "0"
        ]),
        ok()
    );
    operator.fleet.succeeds(1, "databases set 3 --memory-max 1B");
    operator.reads("database-full", "(group 2)");
    operator.fleet.succeeds(1, "databases set 3 --memory-max 0");
    assert_eq!(
        operator.server(1, 2).call(&["EVAL", "redis.call('select', 3) return redis.call('del', 'k')", "0"]),
        Frame::Integer(1)
    );
    operator.sees_health();

    let mut client = operator.server(1, 2);
    let session = text(&client.call(&["SESSION", "OPEN"]));
    assert_eq!(client.call(&["SESSION", "USE", &session, "1", "0"]), ok());
    assert!(matches!(client.call(&["IMPORT", "MOVE", "BEGIN", "7", "test", "source", "2"]), Frame::Array(_)));
    operator.reads("import-open", "(group 2)");
    let ended = operator.server(1, 2).call(&["IMPORT", "MOVE", "CHANGE", "7", "7", "copying", "end", "0"]);
    assert!(matches!(ended, Frame::Array(_)), "{ended:?}");
    operator.sees_health();

    // One client after the other, so that `status` still finds a free connection.
    let mut clients = Vec::new();
    while clients
        .last_mut()
        .is_none_or(|it: &mut Client| !it.info("quorate_problems").contains("connections"))
    {
        clients.push(operator.server(3, 1));
    }
    operator.reads("connections-full", "on 127.0.1.3 (group 1)");
    drop(clients);
    operator.sees_health();
}

#[test]
fn each_kind_of_problem_is_caused_by_a_test_and_the_manual_has_the_same_lists() {
    let kinds = Kind::ALL.iter().map(|it| it.name()).chain(MachineProblem::ALL.iter().map(|it| it.name()));
    let kinds: BTreeSet<&str> = kinds.collect();
    let tests = [
        BY_MISTAKES,
        BY_HANGS_AND_LIMITS,
        disks::CAUSED,
        disks::BY_FAST_WRITERS,
        network::CAUSED,
        splits::BEFORE_COMMIT,
        splits::AFTER_COMMIT,
        state::CAUSED,
        IN_OTHER_TESTS,
    ];
    let repaired: BTreeSet<&str> = tests.iter().flat_map(|test| test.repaired).copied().collect();
    let undone: BTreeSet<&str> = tests.iter().flat_map(|test| test.undone).copied().collect();
    let mut listed: Vec<&str> = repaired.iter().chain(&undone).copied().collect();
    listed.sort_unstable();
    assert_eq!(listed, Vec::from_iter(kinds.clone()));

    let reference = include_str!("../../../../../docs/reference/problems.md");
    for kind in &kinds {
        assert!(reference.contains(&format!("| `{kind}` |")), "problems.md does not explain {kind}");
    }
    let page = include_str!("../../../../../docs/guides/repair.md");
    let paragraph = |beginning: &str| -> BTreeSet<&str> {
        let found = page.split("\n\n").find(|paragraph| paragraph.starts_with(beginning)).unwrap();
        found.split('`').filter(|word| kinds.contains(word)).collect()
    };
    assert_eq!(paragraph("**A command repairs"), repaired);
    assert_eq!(paragraph("**No command repairs"), undone);
}
