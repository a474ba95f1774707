//! Simulates a sharded cluster, with its proxies, routers and client libraries. Each seed runs five
//! *scenarios*, which are separate simulations:
//!
//! | module | what happens | real code | modelled |
//! |---|---|---|---|
//! | `outages` | servers and proxies are killed and frozen, sometimes for longer than every time limit | groups of three replicas, `Clients`, routers, relays, time limits | sockets, health checks, the table of commands |
//! | `scenario` | applications use two proxies, while groups crash and return | routers, the keyspaces of the groups | the servers with their relays |
//! | `packages` | a client library uses sessions, while groups and proxies crash | the library's relay, routers, state machines | how a server numbers commands |
//! | `restores` | backups are restored beside running groups | the decisions of servers and proxies | everything else |
//! | `import` | another cluster is migrated into two groups | the order of steps, state machines | the copying of data |
//!
//! Only `outages` has real groups. In the other scenarios, a group is one server that never loses data, so
//! these scenarios try many more orders of events in the same time.
//!
//! [`run_parallel`] runs the first three scenarios with proxies that have the setting `--parallel-groups`.

mod application;
mod group;
mod import;
mod outages;
mod packages;
mod restores;
mod scenario;

use std::panic::catch_unwind;

use bytes::BytesMut;
use quorate_resp::{CommandDecoder, CommandLimits, Incoming};

use crate::invariants::Violation;
use crate::sabotage::SEEDS;

/// A scenario is a function that simulates one seed. It returns the number of writes that have run, or the
/// violated property.
type Scenario = fn(u64) -> Result<u64, String>;

const ROUTING: Scenario = |seed| scenario::Scenario::new(seed, false).run();
const PARALLEL_ROUTING: Scenario = |seed| scenario::Scenario::new(seed, true).run();
const SCENARIOS: [Scenario; 5] = [outages::run, ROUTING, packages::run, restores::run, import::run];
const PARALLEL_SCENARIOS: [Scenario; 3] = [outages::run_parallel, PARALLEL_ROUTING, packages::run_parallel];

/// The deliberate bugs that these runs must find, what they cause, and the scenario that finds them.
pub const BUGS: [(&str, &str, Scenario); 56] = [
    ("subscription-kinds-mixed", "SUBSCRIBE and SUNSUBSCRIBE hang the connection", outages::run),
    ("silence-is-no-failure", "a time limit never ends while servers are frozen", outages::run),
    ("proxy-waits-for-frozen-servers", "--wait never ends while servers are frozen", outages::run),
    ("package-waits-for-frozen-servers", "retry_for never ends while servers are frozen", outages::run),
    ("idle-connection-trusted", "a write gets SESSIONEXPIRED although it was never sent", outages::run),
    ("old-session-kept", "a retry finds that its session had expired before the first attempt", outages::run),
    ("health-check-names-key", "one failed group makes all proxies look dead", outages::run),
    ("once-exec-ends-nothing", "after an outage, a write is answered with QUEUED", outages::run),
    ("closed-session-resent", "ONCE with a closed session is sent until the time ends", outages::run),
    ("given-up-setting-forgotten", "after an outage, writes land in database 0", outages::run),
    ("round-waits-for-failed-group", "a write for a healthy group waits behind SESSION OPEN", outages::run),
    ("flush-without-a-part", "FLUSHALL runs in some groups, although all are healthy", outages::run),
    ("script-in-one-group", "EVALSHA fails in another group than EVAL", outages::run),
    ("script-missed-for-good", "EVALSHA fails in a group that was down during EVAL", outages::run),
    ("group-of-settings", "a restored group answers for the wrong keys", restores::run),
    ("declared-keys-only", "a script writes a key in a group in which no client reads it", ROUTING),
    ("script-counts-one-group", "a script takes the keys of its group for all keys", ROUTING),
    ("next-group-at-once", "a worker finds a job without its data", ROUTING),
    ("login-in-one-group", "a command runs with the permissions of another user", ROUTING),
    ("database-in-one-group", "a command runs in another database", ROUTING),
    ("transaction-without-multi", "the commands of a transaction run one by one", ROUTING),
    ("on-after-given-up-setting", "after an outage, commands run in another database", ROUTING),
    ("numbers-of-one-group", "a retried write has another number, and runs twice", packages::run),
    ("on-after-expiry", "a later write runs, and again in the next session", packages::run),
    ("on-after-refusal", "a write behind a refused login runs, and again in the next session", packages::run),
    ("used-session-extended", "a retry finds no session, and the application gets an error", packages::run),
    ("lost-watch-untold", "a transaction runs although no one has watched its keys", packages::run),
    ("unsent-is-an-answer", "a write runs on a connection that has missed its login", packages::run),
    ("repeat-called-unsent", "a write that has run is reported as not sent", packages::run),
    ("retry-called-refused", "a write that has run gets WRONGPASS", packages::run),
    ("first-subscription-counts", "a subscriber misses the messages of a group", ROUTING),
    ("returned-group-unheard", "a subscriber misses the messages of a group that was down", ROUTING),
    ("first-change-counts", "a revoked user still writes in another group", ROUTING),
    ("change-without-a-group", "a revoked user still writes in a group that was down", ROUTING),
    ("slots-left-to-the-group", "MSET works or fails depending on the number of groups", ROUTING),
    ("publish-overtakes", "a message is published before the write that it announces", PARALLEL_ROUTING),
    ("transaction-overtaken", "a write runs before the transaction that was sent first", PARALLEL_ROUTING),
    ("answers-as-they-come", "a command gets the answer of another command", PARALLEL_ROUTING),
    ("invalidation-overtakes", "a client caches an old value for good", PARALLEL_ROUTING),
    ("part-without-settings", "a part of MSET runs as another user", PARALLEL_ROUTING),
    ("partial-called-refused", "an MSET that has run in one group is reported as refused", PARALLEL_ROUTING),
    ("first-error-counts", "an MSET that may have run is reported as refused", PARALLEL_ROUTING),
    ("split-before-upgrade", "during an upgrade, healthy groups run half of an MSET", PARALLEL_ROUTING),
    ("answers-after-a-gap", "a write that has not run gets the next answer", packages::run_parallel),
    (
        "parallel-unannounced",
        "the writes of an older client library run out of order",
        packages::run_parallel,
    ),
    ("retry-not-split", "a DEL that has run gets CROSSSLOT from another proxy", packages::run_parallel),
    ("overtaking-untold", "a write runs in one group, and again in the next session", packages::run_parallel),
    ("overtaken-resent", "a write runs in one group, and again in the next session", packages::run_parallel),
    ("split-command-probed", "a DEL gets the count of only one group", packages::run_parallel),
    ("any-cluster-accepted", "writes go to a group and to its restored copy", restores::run),
    ("first-claim-counts", "two proxies write to different copies of a group", restores::run),
    ("one-position", "an import that is started again skips changes", import::run),
    ("one-server-paused", "the source confirms a write that is not copied", import::run),
    ("old-run-connected", "a run that has slept opens the source again", import::run),
    ("group-opens-first", "a group accepts writes, and then the source does again", import::run),
    (
        "other-groups-left-closed",
        "a cutover that was interrupted leaves a group closed for good",
        import::run,
    ),
];

/// Runs one seed. Returns the number of writes that have run in each scenario.
///
/// # Errors
/// The violated property.
pub fn run(seed: u64) -> Result<Vec<u64>, String> {
    run_all(&SCENARIOS, seed)
}

/// A panic counts as a violation, so that it is reported with its seed.
fn run_all(scenarios: &[Scenario], seed: u64) -> Result<Vec<u64>, String> {
    let run = |scenario: &Scenario| {
        catch_unwind(|| scenario(seed)).unwrap_or_else(|panic| Err(Violation::of_panic(&*panic).to_string()))
    };
    scenarios.iter().map(run).collect()
}

/// Like [`run`], but the proxies have the setting `--parallel-groups`.
///
/// # Errors
/// The violated property.
pub fn run_parallel(seed: u64) -> Result<Vec<u64>, String> {
    run_all(&PARALLEL_SCENARIOS, seed)
}

/// The trace of the scenario `outages` for this seed: what its processes send each other.
pub fn trace(seed: u64, is_parallel: bool) -> String {
    outages::trace(seed, is_parallel)
}

/// Tries seeds until a seed fails with the deliberate bug and passes without it.
pub fn hunt(bug: &'static str, from: u64) -> Option<u64> {
    let (_, _, scenario) = BUGS.iter().find(|(name, ..)| *name == bug)?;
    (from..from + SEEDS).find(|seed| {
        quorate_raft::sabotage::turn_on(Some(bug));
        let with = scenario(*seed);
        quorate_raft::sabotage::turn_on(None);
        with.is_err() && scenario(*seed).is_ok()
    })
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// Decodes the commands in `bytes` into words, with the command names in lower case.
fn commands_in(bytes: &mut BytesMut) -> Vec<Vec<String>> {
    let (mut decoder, mut commands) = (CommandDecoder::new(CommandLimits::default()), Vec::new());
    while let Some(Incoming::Command(command)) =
        decoder.decode(bytes).expect("routers and relays send valid commands")
    {
        let mut words: Vec<String> = command.arguments().iter().map(|word| text(word)).collect();
        let names = if words[0].eq_ignore_ascii_case("session") { 2 } else { 1 };
        words[..names].iter_mut().for_each(|word| word.make_ascii_lowercase());
        commands.push(words);
    }
    commands
}
