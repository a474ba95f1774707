//! Redis libraries with their default settings call the proxy during outages. No call may take effect twice.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_harness::{Client, Dialogue, Machines, Server, eventually, text, wait_until};
use quorate_resp::Frame;
use rustix::process::Signal;

use super::python_library::VERSIONS;
use crate::support::programs::python;

pub(crate) const KINDS: [&str; 5] = ["single", "pop", "pipeline", "transaction", "script"];
/// The length of a list from which callers pop. Each element is its own position, counted from 1.
const ELEMENTS: i64 = 1_000;

/// What happens to the servers of each group.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outage {
    /// The leader stores writes, but cannot commit them.
    FrozenFollowers,
    FrozenLeader,
    Frozen,
    KilledFollowers,
    Killed,
}

impl Outage {
    /// Calls `meanwhile` while the servers are away.
    fn cause(self, machines: &mut Machines, meanwhile: impl FnOnce()) {
        let is_hit = |server: &Server| match self {
            Self::FrozenFollowers | Self::KilledFollowers => server.info("raft_role") != "leader",
            Self::FrozenLeader => server.info("raft_role") == "leader",
            Self::Frozen | Self::Killed => true,
        };
        let mut hit = Vec::new();
        for (group, servers) in machines.groups.iter().enumerate() {
            hit.extend((0..servers.len()).filter(|at| is_hit(&servers[*at])).map(|at| (group, at)));
        }
        let kills = matches!(self, Self::KilledFollowers | Self::Killed);
        for &(group, at) in &hit {
            machines.groups[group][at].signal(if kills { Signal::KILL } else { Signal::STOP });
        }
        meanwhile();
        for (group, at) in hit {
            if kills {
                machines.groups[group][at] = machines.server(at, group as u8 + 1);
            } else {
                machines.groups[group][at].signal(Signal::CONT);
            }
        }
        for server in machines.groups.iter().flatten() {
            server.listening();
            server.serving();
        }
    }
}

/// A program of `tests/clients/defaults`.
pub(crate) struct Caller {
    /// Callers with the same name use the same key.
    name: String,
    program: Dialogue,
}

impl Caller {
    pub(crate) fn start(library: &str, mut command: Command, proxy: &Server, kind: &str) -> Self {
        let program = Dialogue::start(command.args([&proxy.port.to_string(), kind]));
        Self { name: format!("{library}:{kind}"), program }
    }
}

pub(crate) fn redis_py() -> Command {
    python(&[VERSIONS[2]], "defaults/caller.py")
}

/// What the callers of each key have printed.
type Results = BTreeMap<String, Vec<String>>;

fn is_list(key: &str) -> bool {
    key.ends_with(":pop")
}

/// Lets each caller make one call, within `around`.
fn call(
    callers: &mut [Caller],
    db: &mut Client,
    round: &str,
    around: impl FnOnce(&mut dyn FnMut()),
) -> Results {
    let key = |caller: &Caller| format!("{round}:{}", caller.name);
    for list in callers.iter().map(key).filter(|key| is_list(key)).collect::<BTreeSet<_>>() {
        let elements = (1..=ELEMENTS).map(|element| element.to_string());
        let words: Vec<_> = ["RPUSH".to_owned(), list].into_iter().chain(elements).collect();
        assert_eq!(db.call(&words), Frame::Integer(ELEMENTS));
    }
    around(&mut || {
        for caller in &mut *callers {
            let key = key(caller);
            caller.program.say(&key);
        }
    });
    let mut results = Results::new();
    for caller in callers {
        results.entry(key(caller)).or_default().push(caller.program.line());
    }
    results
}

/// Each call has had at most one effect, and each result belongs to an effect of its own.
#[allow(clippy::print_stdout, reason = "`--no-capture` shows how each library has fared")]
fn check(db: &mut Client, key: &str, lines: &[String]) {
    let reply = db.call(&[if is_list(key) { "LLEN" } else { "GET" }, key]);
    let effects = if let Frame::Integer(length) = reply {
        ELEMENTS - length
    } else if reply == Frame::Null {
        0
    } else {
        text(&reply).parse().unwrap()
    };
    println!("{key}: {effects} effects, {lines:?}");
    assert!(effects <= lines.len() as i64, "{key} has {effects} effects after {lines:?}");
    let mut unclaimed: BTreeSet<_> = (1..=effects).map(|number| number.to_string()).collect();
    for line in lines.iter().filter(|line| !line.starts_with("error ")) {
        assert!(unclaimed.remove(line), "{key} has {effects} effects after {lines:?}");
    }
}

/// Runs the callers through outages of these seconds, on three machines.
pub(crate) fn run(groups: u8, outages: &[(Outage, u64)], start: impl FnOnce(&Server) -> Vec<Caller>) {
    let mut machines = Machines::start(3, groups, &[]);
    let proxy = machines.proxy(&[]);
    let (mut callers, mut db) = (start(&proxy), proxy.client());
    let mut results = Results::new();
    for (outage, seconds) in outages {
        let round = format!("{outage:?}-{seconds}");
        eventually("all groups", || matches!(db.call(&["DBSIZE"]), Frame::Integer(_)));
        // This call also connects the library.
        let calm = call(&mut callers, &mut db, &format!("before-{round}"), |begin| begin());
        assert!(calm.values().flatten().all(|line| line.parse::<i64>().is_ok()), "{round}: {calm:#?}");
        results.extend(call(&mut callers, &mut db, &round, |begin| {
            outage.cause(&mut machines, || {
                begin();
                wait_until(Instant::now() + Duration::from_secs(*seconds));
            });
        }));
    }
    // After that, no write is on its way any more.
    drop((callers, db));
    assert!(proxy.stop().success());
    let proxy = machines.proxy(&[]);
    results.iter().for_each(|(key, lines)| check(&mut proxy.client(), key, lines));
}

/// redis-py retries after five seconds. `frameworks::default_settings` has more libraries and outages.
#[test]
fn redis_py_runs_no_write_twice_with_its_default_settings() {
    run(1, &[(Outage::FrozenFollowers, 7)], |proxy| {
        KINDS.map(|kind| Caller::start("redis-py", redis_py(), proxy, kind)).into()
    });
}
