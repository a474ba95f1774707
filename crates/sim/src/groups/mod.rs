//! Simulates a sharded cluster, with its proxies, routers and client libraries. Each seed runs five
//! *scenarios*, which are separate simulations:
//!
//! | module | what happens | real code | modelled |
//! |---|---|---|---|
//! | `outages` | servers and proxies are killed and frozen, sometimes for longer than every time limit, and disks are damaged; in a second run, shared connections also break and stall | for each group a world of the main simulation, with its disks; the logic of proxies and client libraries; multiplexers | sockets, the table of commands |
//! | `scenario` | applications use two proxies, while groups crash and return | routers, the keyspaces of the groups | the servers with their relays |
//! | `packages` | a client library uses sessions, while groups and proxies crash | the library's relay, routers, state machines | how a server numbers commands |
//! | `restores` | backups are restored beside running groups | the decisions of servers and proxies | everything else |
//! | `import` | another cluster is migrated into two groups | the order of steps, state machines | the copying of data |
//!
//! Only `outages` has real groups. In the other scenarios, a group is one server that never loses data, so
//! these scenarios try many more orders of events in the same time.
//!
//! A [`Setup`] chooses the settings of the cluster, and the scenarios that depend on them.

mod application;
mod group;
pub(crate) mod import;
pub(crate) mod outages;
pub(crate) mod packages;
pub(crate) mod restores;
mod scenario;

use std::panic::catch_unwind;

use bytes::BytesMut;
use quorate_resp::{CommandDecoder, CommandLimits, Incoming};

use crate::invariants::Violation;
use crate::world::prng::Prng;

/// A scenario is a function that simulates one seed. It returns the number of writes that have run, or the
/// violated property.
pub type Scenario = fn(u64) -> Result<u64, String>;

/// The settings of a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// The default settings, in all scenarios.
    Default,
    /// The proxies have `--parallel-groups`, in the first three scenarios.
    ParallelGroups,
    /// In the first two scenarios, most clusters have `--whole-database-0`, and half have
    /// `--parallel-groups`. In `outages`, the proxies accept clients before they know the sharding.
    WholeDatabase0,
    /// Only `outages`, in a cluster of one to three groups that grows by one to three splits. The servers
    /// take snapshots. A third of the runs has no faults, and no command may fail in them.
    Splits,
}

impl Setup {
    /// Whether the proxies have `--parallel-groups`, and whether the servers have `--whole-database-0`.
    fn choose(self, prng: &mut Prng) -> (bool, bool) {
        match self {
            Self::Default => (false, false),
            Self::ParallelGroups => (true, false),
            Self::WholeDatabase0 => (prng.chance(0.5), prng.chance(0.8)),
            Self::Splits => (prng.chance(0.5), prng.chance(0.15)),
        }
    }
}

pub(crate) const ROUTING: Scenario = |seed| scenario::Scenario::new(seed, Setup::Default).run();
pub(crate) const PARALLEL_ROUTING: Scenario =
    |seed| scenario::Scenario::new(seed, Setup::ParallelGroups).run();
const WHOLE_ROUTING: Scenario = |seed| scenario::Scenario::new(seed, Setup::WholeDatabase0).run();
const SCENARIOS: [Scenario; 7] = [
    outages::run,
    outages::run_shared,
    ROUTING,
    packages::run,
    restores::run,
    import::run,
    outages::run_balanced,
];
const PARALLEL_SCENARIOS: [Scenario; 4] =
    [outages::run_parallel, outages::run_parallel_and_shared, PARALLEL_ROUTING, packages::run_parallel];
const WHOLE_SCENARIOS: [Scenario; 3] = [outages::run_whole, outages::run_whole_and_shared, WHOLE_ROUTING];

/// Runs one seed. Returns the number of writes that have run in each scenario.
///
/// # Errors
/// The violated property.
pub fn run(seed: u64, setup: Setup) -> Result<Vec<u64>, String> {
    let scenarios: &[Scenario] = match setup {
        Setup::Default => &SCENARIOS,
        Setup::ParallelGroups => &PARALLEL_SCENARIOS,
        Setup::WholeDatabase0 => &WHOLE_SCENARIOS,
        Setup::Splits => &[outages::run_splits],
    };
    // A panic counts as a violation, so that it is reported with its seed.
    let run = |scenario: &Scenario| {
        catch_unwind(|| scenario(seed)).unwrap_or_else(|panic| Err(Violation::of_panic(&*panic).to_string()))
    };
    scenarios.iter().map(run).collect()
}

/// The trace of the scenario `outages` for this seed: what its processes send each other.
pub fn trace(seed: u64, setup: Setup) -> String {
    outages::trace(seed, setup)
}

pub(crate) fn text(word: &[u8]) -> String {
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
