//! A set-up: the file that says how to start a kind of server, and how its clients behave.

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};

/// The fewest and the most machines of a set-up. A partition needs a majority on one side.
const MACHINES: (usize, usize) = (3, 15);
/// The default time for which a client waits for a reply.
const TIMEOUT_MS: u64 = 2_000;
/// The longest time for which a set-up can let a client wait.
const TIMEOUT_MS_MAX: u64 = 60_000;
/// The longest schedule. The history of a run is kept in memory.
const SECONDS_MAX: u64 = 3_600;

macro_rules! built_in {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("../setups/", $name, ".toml")))),*] };
}

/// The names and the texts of the set-ups in the program.
pub const BUILT_IN: &[(&str, &str)] = built_in![
    "quorate",
    "quorate-proxy",
    "quorate-retries",
    "quorate-sharded",
    "quorate-split",
    "quorate-strict",
    "quorate-with-bug",
    "redis-sentinel",
    "redis-sentinel-wait",
    "redis-cluster",
    "valkey",
    "etcd"
];

/// All commands are lines for `sh`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    /// The name of the file, without its extension.
    pub name: String,
    pub description: String,
    /// The server's binary. Commands find it in the variable `PROGRAM`.
    pub program: String,
    pub machines: usize,
    /// Runs once on each machine, before any server starts.
    pub prepare: Option<String>,
    /// The processes of each machine. They start again after each kill.
    pub servers: Vec<String>,
    /// Runs on machine 1 after the first start, until it succeeds.
    pub bootstrap: Option<String>,
    /// A process on the machine of the clients, such as a proxy. No fault affects it.
    pub beside_clients: Option<String>,
    /// Runs on the machine of the clients during the faults. The clients work until it has succeeded.
    pub operation: Option<String>,
    /// The port on which the servers accept each other. If it is set, the run has forwarders.
    pub peer_port: Option<u16>,
    pub client: ClientSettings,
    /// Holds on a machine that leads.
    pub leader: Probe,
    /// All of these hold if the cluster is whole, and its servers agree on the leader.
    pub ready: Vec<Probe>,
    #[serde(default)]
    pub schedule: Schedule,
    /// Whether the run ends with the further checks that only Quorate must pass.
    #[serde(default)]
    pub strict: bool,
}

/// The faults of a run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Schedule {
    /// Six long faults, which suit any server.
    #[default]
    Standard,
    /// Many short faults, among them those of single connections.
    Dense { seconds: u64 },
    /// No faults.
    Calm { seconds: u64 },
}

impl Schedule {
    /// The shortest time for which the clients work, even if the last fault ends earlier.
    pub(crate) fn seconds(self) -> u64 {
        match self {
            Self::Standard => 0,
            Self::Dense { seconds } | Self::Calm { seconds } => seconds,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientSettings {
    pub kind: ClientKind,
    pub port: u16,
    /// If not 0, a write counts as acknowledged only after `WAIT` has reported this many replicas.
    #[serde(default)]
    pub wait_replicas: u32,
    /// How often a command without a reply is sent again, on a new connection, as many Redis libraries do.
    #[serde(default)]
    pub retries: u8,
    #[serde(default = "timeout_ms")]
    pub timeout_ms: u64,
}

fn timeout_ms() -> u64 {
    TIMEOUT_MS
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientKind {
    /// Connects to any machine, and follows `MOVED`.
    Redis,
    /// Asks a Sentinel for the master `mymaster`.
    Sentinel,
    /// Quorate's client library.
    Quorate,
    /// Quorate's client library in several ways, and plain connections that pipeline.
    Mixed,
    /// etcd's JSON gateway.
    Etcd,
}

/// A question to a machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Probe {
    pub port: u16,
    /// A Redis command, or the path of an HTTP request if it begins with `/`.
    pub ask: String,
    /// Text that the reply must contain. An error never counts.
    #[serde(default)]
    pub has: String,
    /// The fewest machines on which the probe must hold. The default is all.
    pub machines: Option<usize>,
}

impl Setup {
    /// Loads a built-in set-up, or a file if `name` ends with `.toml`.
    pub fn load(name: &str) -> Result<Self> {
        let Some(path) = name.strip_suffix(".toml") else { return Self::parse(name, built_in(name)?) };
        let text = std::fs::read_to_string(name).with_context(|| format!("cannot read the set-up {name}"))?;
        let stem = path.rsplit('/').next().unwrap_or(path);
        Self::parse(stem, &text).with_context(|| format!("the set-up {name} is not valid"))
    }

    fn parse(name: &str, text: &str) -> Result<Self> {
        let mut table = with_base(text)?;
        table.insert("name".to_owned(), name.into());
        let setup: Self = table.try_into()?;
        let (min, max) = MACHINES;
        ensure!((min..=max).contains(&setup.machines), "`machines` must be from {min} to {max}");
        ensure!(!setup.servers.is_empty(), "`servers` is empty: add the command that starts a server");
        ensure!(!setup.ready.is_empty(), "`ready` is empty: add a probe that holds if the cluster serves");
        let ClientSettings { kind, wait_replicas, retries, timeout_ms, .. } = setup.client;
        ensure!(
            (1..=TIMEOUT_MS_MAX).contains(&timeout_ms),
            "`timeout_ms` must be from 1 to {TIMEOUT_MS_MAX}"
        );
        let has_wait = matches!(kind, ClientKind::Redis | ClientKind::Sentinel);
        ensure!(has_wait || wait_replicas == 0, "this kind of client has no WAIT: remove `wait_replicas`");
        ensure!(has_wait || retries == 0, "this kind of client has no setting for retries: remove `retries`");
        ensure!(setup.schedule.seconds() <= SECONDS_MAX, "`seconds` must be at most {SECONDS_MAX}");
        ensure!(
            setup.peer_port.is_some() || !matches!(setup.schedule, Schedule::Dense { .. }),
            "the dense schedule needs forwarders: add `peer_port`"
        );
        Ok(setup)
    }
}

/// The keys of a file, and the remaining keys of the built-in set-up that its key `base` names.
fn with_base(text: &str) -> Result<toml::Table> {
    let mut own: toml::Table = text.parse()?;
    let Some(base) = own.remove("base") else { return Ok(own) };
    let mut table = with_base(built_in(base.as_str().context("`base` must be the name of a set-up")?)?)?;
    table.extend(own);
    Ok(table)
}

fn built_in(name: &str) -> Result<&'static str> {
    if let Some((_, text)) = BUILT_IN.iter().find(|(known, _)| *known == name) {
        return Ok(text);
    }
    let names: Vec<&str> = BUILT_IN.iter().map(|(name, _)| *name).collect();
    bail!("there is no set-up {name}: give a file that ends with .toml, or one of {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_setup_is_valid_and_described_in_the_manual() {
        let manual = include_str!("../../../docs/reference/fault-test.md");
        for (name, _) in BUILT_IN {
            assert_eq!(Setup::load(name).unwrap().name, *name);
            assert!(manual.contains(&format!("| `{name}` |")), "the manual lacks {name}");
        }
    }

    #[test]
    fn a_file_replaces_keys_of_its_base() {
        let setup = Setup::parse("mine", "base = 'redis-sentinel-wait'\nprogram = 'my-server'").unwrap();
        assert_eq!((setup.program.as_str(), setup.machines, setup.client.wait_replicas), ("my-server", 3, 1));
    }

    #[test]
    fn a_mistake_in_a_file_is_named() {
        for (text, named) in [
            ("base = 'etcd'\nmachines = 2", "from 3 to 15"),
            ("base = 'etcd'\nmashines = 3", "mashines"),
            ("base = 'etcd'\nready = []", "`ready` is empty"),
            ("base = 'etcd'\nclient = { kind = 'etcd', port = 1, wait_replicas = 1 }", "no WAIT"),
            ("base = 'etcd'\nschedule = { kind = 'dense', seconds = 9 }", "add `peer_port`"),
            ("base = 'etcd'\nschedule = { kind = 'calm', seconds = 3601 }", "at most 3600"),
            ("base = 'ectd'", "no set-up ectd"),
            ("machines = 3", "missing field"),
        ] {
            let error = format!("{:#}", Setup::parse("mine", text).unwrap_err());
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
