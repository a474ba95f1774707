//! The settings of `quorate serve`. A setting is one field of [`ServeConfig`]: its flag, its environment
//! variable, its key in the file of `--config` and its name in `CONFIG GET` follow from that field.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command};
use quorate_basis::address::{Address, parse_id, parse_peers};
use quorate_basis::certificates::PEER_NAME;
use quorate_basis::log_output::LogFormat;
use quorate_basis::settings::{Notes, is_in_file};
use quorate_basis::units::{parse_bytes, parse_delay, parse_duration};
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_raft::NodeId;
use quorate_replica::EvictionPolicy;
use quorate_replica::config::{LOG_BYTES_MAX, LOG_TAIL_BYTES};

mod advice;
mod groups;
mod memory;
mod threads;

/// The smallest `--log-max`: with less, a server does little but take snapshots.
const LOG_MAX_BYTES_MIN: u64 = 1 << 20;
/// `--log-tail` is this part of `--log-max` by default.
const LOG_TAIL_PART: u64 = 32;
/// Addresses of `--join` at most.
const JOIN_MAX: usize = 16;

const _: () = assert!(LOG_BYTES_MAX == 1 << 30 && LOG_BYTES_MAX / LOG_TAIL_PART == LOG_TAIL_BYTES);

/// The settings of a server. Flags win over environment variables, and those over the file of `--config`.
#[derive(Args, Clone, Debug)]
pub struct ServeConfig {
    /// Number of this server: 1 or more, and different for each server
    #[arg(long, value_name = "N", env = "QUORATE_ID", value_parser = parse_id)]
    pub(crate) id: NodeId,
    /// Data folder, created if missing
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA")]
    pub(crate) data: PathBuf,
    /// Address for clients
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_LISTEN", default_value = "127.0.0.1:6379")]
    pub(crate) listen: Address,
    /// Another address for clients. There, this server answers like a member of a Redis Cluster [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_CLUSTER_LISTEN")]
    pub(crate) cluster_listen: Option<Address>,
    /// Another address for clients. There, this server answers like a Redis Sentinel [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_SENTINEL_LISTEN")]
    pub(crate) sentinel_listen: Option<Address>,
    /// Names of the master for which clients ask on that address
    #[arg(
        long,
        value_name = "NAME,…",
        env = "QUORATE_SENTINEL_NAMES",
        value_parser = parse_name,
        value_delimiter = ',',
        default_value = "mymaster"
    )]
    pub(crate) sentinel_names: Vec<String>,
    /// Address for the other servers [default: the address of this server in --peers]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PEER_LISTEN")]
    peer_listen: Option<Address>,
    /// All founding servers with their addresses for other servers: 1=HOST:PORT,2=HOST:PORT,…
    #[arg(
        long,
        value_name = "ID=HOST:PORT,…",
        env = "QUORATE_PEERS",
        value_parser = parse_peers,
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) peers: BTreeMap<NodeId, Address>,
    /// Joins a running cluster: addresses for other servers (as in --peers) of some members. The server waits
    /// until `quorate members add` lets it in. Ignored once the server has joined a cluster
    #[arg(long, value_name = "HOST:PORT,…", env = "QUORATE_JOIN", value_delimiter = ',')]
    pub(crate) join: Vec<Address>,
    /// Number of groups that share the keys. It cannot change later
    #[arg(long, value_name = "N", env = "QUORATE_GROUPS", value_parser = clap::value_parser!(u8).range(1..=i64::from(GROUPS_MAX)), default_value = "1")]
    groups: u8,
    /// With --groups, the group of this server. It adds 10 times N to each port of these settings, and has the folder group-N in --data
    #[arg(long, value_name = "N", env = "QUORATE_GROUP", value_parser = clap::value_parser!(u8).range(1..))]
    group: Option<u8>,
    /// Address that the other servers use for this one, if it differs from --peer-listen and --peers
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PEER_ADVERTISE")]
    peer_advertise: Option<Address>,
    /// Key file of the cluster, from `quorate certs init`: with it, the servers recognise each other. Not needed if all
    /// servers run on this machine
    #[arg(long, value_name = "FILE", env = "QUORATE_CLUSTER_KEY", conflicts_with = "peer_certs")]
    pub(crate) cluster_key: Option<PathBuf>,
    /// Instead of --cluster-key: folder with this server's certificate (tls.crt, tls.key) and the authorities that it
    /// trusts (ca.crt), from `quorate certs issue`, cert-manager or your own authority
    #[arg(long, value_name = "DIR", env = "QUORATE_PEER_CERTS")]
    pub(crate) peer_certs: Option<PathBuf>,
    /// Name that the certificates of all servers of this cluster contain
    #[arg(long, value_name = "NAME", env = "QUORATE_PEER_NAME", default_value = PEER_NAME)]
    pub(crate) peer_name: String,
    /// Folder with the certificate for clients (tls.crt, tls.key) [default: that for the other servers]
    #[arg(long, value_name = "DIR", env = "QUORATE_CLIENT_CERTS")]
    pub(crate) client_certs: Option<PathBuf>,
    /// More names and addresses by which clients find this server. They become part of the certificate that it issues
    /// with --cluster-key
    #[arg(long, value_name = "HOST,…", env = "QUORATE_TLS_NAMES", value_delimiter = ',')]
    pub(crate) tls_names: Vec<String>,
    /// Refuses clients that do not encrypt their connection
    #[arg(
        long,
        value_name = "true|false",
        env = "QUORATE_REQUIRE_TLS",
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true",
        hide_default_value = true
    )]
    pub(crate) require_tls: bool,
    /// Refuses clients without a certificate that one of the authorities in this file has signed
    #[arg(long, value_name = "FILE", env = "QUORATE_CLIENT_CA")]
    pub(crate) client_ca: Option<PathBuf>,
    /// Also accepts clients on other machines that do not encrypt their connection. Their passwords can be read on the way
    #[arg(
        long,
        value_name = "true|false",
        env = "QUORATE_PLAIN_CLIENTS",
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true",
        hide_default_value = true
    )]
    pub(crate) plain_clients: bool,
    /// Also answers clients on other machines while the default user needs no password
    #[arg(
        long,
        value_name = "true|false",
        env = "QUORATE_NO_PASSWORDS",
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true",
        hide_default_value = true
    )]
    pub(crate) no_passwords: bool,
    /// File with the first password of the user admin. It counts only until users are changed for the first time; from then on,
    /// the default user cannot log in
    #[arg(long, value_name = "FILE", env = "QUORATE_ADMIN_PASSWORD_FILE")]
    pub(crate) admin_password_file: Option<PathBuf>,
    /// Address for the console, health checks and metrics over HTTP, such as 127.0.0.1:8080 [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_HTTP_LISTEN")]
    pub(crate) http_listen: Option<Address>,
    /// Another address that serves only /metrics, for a network of its own [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_METRICS_LISTEN")]
    pub(crate) metrics_listen: Option<Address>,
    /// Time between the signal to stop and the end of connections. /readyz answers 503 meanwhile, so that load balancers notice
    #[arg(long, value_name = "DURATION", env = "QUORATE_STOP_DELAY", value_parser = parse_delay, default_value = "0s")]
    pub(crate) stop_delay: Duration,
    /// During --stop-delay, sends clients that understand it to the other servers (`CLIENT MAINT_NOTIFICATIONS`). Only for clients
    /// that connect to the servers themselves, not through a load balancer
    #[arg(
        long,
        value_name = "true|false",
        env = "QUORATE_ANNOUNCE_STOPS",
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true",
        hide_default_value = true
    )]
    pub(crate) announce_stops: bool,
    /// Address that clients are told for this server, if it differs from --listen
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_ADVERTISE")]
    pub(crate) advertise: Option<Address>,
    /// How long a request waits for a leader before it fails
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_HOLD", value_parser = parse_duration, default_value = "3s")]
    pub(crate) election_hold: Duration,
    /// How long a request may take before it is answered INDOUBT (it may have been executed)
    #[arg(long, value_name = "DURATION", env = "QUORATE_REQUEST_TIMEOUT", value_parser = parse_duration, default_value = "4s")]
    pub(crate) request_timeout: Duration,
    /// Maximum number of client connections
    #[arg(
        long,
        value_name = "N",
        env = "QUORATE_MAX_CONNECTIONS",
        value_parser = RangedU64ValueParser::<usize>::new().range(1..),
        default_value = "20000"
    )]
    pub(crate) max_connections: usize,
    /// Threads that read from clients and write to them, so that the main thread has more time for commands. They help with hundreds
    /// of clients, if each has a core of its own. auto: none below 4 cores, otherwise half of the cores minus one, at most 8
    #[arg(long, value_name = "N", env = "QUORATE_SOCKET_THREADS", value_parser = threads::parse, default_value = "0")]
    pub(crate) socket_threads: usize,
    /// Maximum memory for keys, values and sessions, such as 8GiB. Beyond it, --memory-policy decides. 0: no limit
    /// [default: half of this machine's memory, divided by --groups]
    #[arg(long, value_name = "BYTES", env = "QUORATE_MEMORY_MAX", value_parser = parse_bytes)]
    memory_max: Option<u64>,
    /// What happens beyond --memory-max: commands that may add data fail with OOM (noeviction), or keys are
    /// removed (allkeys-lru, volatile-lru, allkeys-random, volatile-random, volatile-ttl)
    #[arg(long, value_name = "POLICY", env = "QUORATE_MEMORY_POLICY", default_value = "noeviction")]
    pub(crate) memory_policy: EvictionPolicy,
    /// Maximum memory for all client connections together. Beyond it, the largest clients are disconnected.
    /// 0: no limit [default: an eighth of this machine's memory, at most 1GiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_CLIENT_MEMORY_MAX", value_parser = parse_bytes)]
    client_memory_max: Option<u64>,
    /// Disk space to keep free. With less, writes that add data fail with OOM. 0: none
    #[arg(long, value_name = "BYTES", env = "QUORATE_DISK_RESERVE", value_parser = parse_bytes, default_value = "256MiB")]
    pub(crate) disk_reserve: u64,
    /// Size of the log at which a snapshot replaces it; at least 1MiB [default: a 16th of this machine's memory, at most 1GiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_LOG_MAX", value_parser = parse_bytes)]
    log_max: Option<u64>,
    /// Part of the log to keep after a snapshot, for servers that are slightly behind [default: a 32nd of
    /// --log-max]
    #[arg(long, value_name = "BYTES", env = "QUORATE_LOG_TAIL", value_parser = parse_bytes)]
    log_tail: Option<u64>,
    /// Format of the log on standard error
    #[arg(long, value_name = "FORMAT", env = "QUORATE_LOG_FORMAT", default_value = "text")]
    pub log_format: LogFormat,
    /// Tests the settings, certificates, ports, the disk and the clock, and does not start the server
    #[arg(long)]
    pub check: bool,
    /// With --check, also fails if there are warnings
    #[arg(long, requires = "check")]
    pub strict: bool,
    /// TOML file with these settings, named like the flags: log-max = "1GiB"
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Stops when standard input ends: `demo` uses it so that its servers never outlive it
    #[arg(long, hide = true)]
    pub(crate) exit_on_stdin_close: bool,
    /// Every setting as text, for `CONFIG GET`.
    #[arg(skip)]
    pub(crate) texts: Vec<(String, String)>,
    /// The origins of the settings, and the warnings about them.
    #[arg(skip)]
    pub notes: Notes,
}

/// What clients expect of a port. Each port has all limits and permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortKind {
    /// A Redis server.
    Plain,
    /// A Redis Sentinel, which tells them where that is.
    Sentinel,
    /// A member of a Redis Cluster.
    Cluster,
}

impl ServeConfig {
    /// Adds what no setting can know alone, and checks it. `matches` are the arguments of `cli`, which has the command `serve`.
    ///
    /// # Errors
    /// Settings that do not fit together.
    pub fn complete(
        &mut self,
        cli: &mut Command,
        matches: &ArgMatches,
        notes: Notes,
    ) -> Result<(), clap::Error> {
        self.notes = notes;
        // The usage in an error needs the name of the program.
        cli.build();
        let names = cli.find_subcommand_mut("serve").zip(matches.subcommand_matches("serve"));
        let (serve, given) = names.expect("the command that was parsed");
        self.check(serve, given).map_err(|problem| {
            self.notes.add_warnings(serve.error(ErrorKind::ValueValidation, self.notes.locate(&problem)))
        })
    }

    /// `serve` and `given` are the command and what it was called with.
    fn check(&mut self, serve: &Command, given: &ArgMatches) -> Result<(), String> {
        self.enter_group()?;
        let own = self.peers.get(&self.id);
        if own.is_none() && self.join.is_empty() {
            return Err("--peers must name all founding servers, this one among them. A new server for a running cluster is \
                        started with --join instead"
                .to_owned());
        }
        if self.join.len() > JOIN_MAX {
            return Err(format!(
                "--join names {} servers; one is enough, {JOIN_MAX} are the most",
                self.join.len()
            ));
        }
        if self.peer_advertise.as_ref().is_some_and(Address::is_unspecified) {
            return Err("--peer-advertise must be an address that other servers can connect to".to_owned());
        }
        if own.is_none() && self.peer_advertise.is_none() {
            match &self.peer_listen {
                None => return Err("--peer-listen is missing".to_owned()),
                Some(address) if address.is_unspecified() => {
                    return Err(format!(
                        "--peer-listen {address} stands for all addresses of this machine: say with --peer-advertise HOST:PORT \
                         which one the other servers should use"
                    ));
                }
                Some(_) => {}
            }
        }
        if self.cluster_key.is_none()
            && self.peer_certs.is_none()
            && let Some(address) = self.server_addresses().find(|address| !address.is_loopback())
        {
            return Err(format!(
                "--cluster-key is missing: other machines can reach {address}, so the servers must prove that they belong \
                 to the same cluster. Run `quorate certs init cluster.key` once, copy the file to each server, and start \
                 them with `--cluster-key cluster.key`"
            ));
        }
        if self.announce_stops && self.stop_delay.is_zero() {
            return Err(
                "--announce-stops needs time in which clients can leave: add --stop-delay 3s".to_owned()
            );
        }
        if self.log_max() < LOG_MAX_BYTES_MIN {
            return Err("--log-max must be at least 1MiB".to_owned());
        }
        if self.log_tail() >= self.log_max() {
            return Err(
                "--log-tail must be smaller than --log-max, because it is a part of that log".to_owned()
            );
        }
        let text = |setting: &Arg| {
            let values = given.get_raw(setting.get_id().as_str())?.map(OsStr::to_string_lossy);
            Some((setting.get_long()?.to_owned(), values.collect::<Vec<_>>().join(",")))
        };
        self.texts = serve.get_arguments().filter(|setting| is_in_file(setting)).filter_map(text).collect();
        Ok(())
    }

    /// All addresses for servers in these settings.
    fn server_addresses(&self) -> impl Iterator<Item = &Address> {
        self.peers.values().chain(&self.join).chain(&self.peer_listen).chain(&self.peer_advertise)
    }

    /// The address that this server listens on for the others.
    pub(crate) fn peer_listen(&self) -> &Address {
        self.peer_listen.as_ref().or_else(|| self.peers.get(&self.id)).expect("checked at the start")
    }

    /// The address that the other servers use for this one.
    pub(crate) fn peer_advertise(&self) -> &Address {
        let own = self.peer_advertise.as_ref().or_else(|| self.peers.get(&self.id));
        own.unwrap_or_else(|| self.peer_listen())
    }

    /// The address that clients use for this server. If it listens on all addresses of its machine: the host
    /// that the other servers use.
    pub(crate) fn client_address(&self) -> Address {
        let mut address = self.advertise.as_ref().unwrap_or(&self.listen).clone();
        if address.is_unspecified() {
            address.host.clone_from(&self.peer_advertise().host);
        }
        address
    }

    /// All ports for clients, each with the name of its setting.
    pub(crate) fn client_ports(&self) -> impl Iterator<Item = (&'static str, PortKind, &Address)> {
        let all = [
            ("listen", PortKind::Plain, Some(&self.listen)),
            ("cluster-listen", PortKind::Cluster, self.cluster_listen.as_ref()),
            ("sentinel-listen", PortKind::Sentinel, self.sentinel_listen.as_ref()),
        ];
        all.into_iter().filter_map(|(name, kind, address)| Some((name, kind, address?)))
    }

    /// The address that clients use for a port of this server, if it has one.
    pub(crate) fn port_address(&self, kind: PortKind) -> Option<Address> {
        let plain = self.client_address();
        let (_, _, address) = self.client_ports().find(|(_, other, _)| *other == kind)?;
        Some(match kind {
            PortKind::Plain => plain,
            _ if self.advertise.is_some() || address.is_unspecified() => {
                Address { host: plain.host, port: address.port }
            }
            PortKind::Cluster | PortKind::Sentinel => address.clone(),
        })
    }

    /// The address of the HTTP port as browsers on other machines need it.
    pub(crate) fn http_address(&self) -> Option<Address> {
        let mut address = self.http_listen.clone()?;
        if address.is_unspecified() {
            address.host = self.client_address().host;
        }
        Some(address)
    }

    /// Whether clients must use TLS.
    pub(crate) fn requires_tls(&self) -> bool {
        self.require_tls || self.client_ca.is_some()
    }

    /// All groups may run on this machine.
    fn defaults(&self) -> memory::Defaults {
        memory::Defaults::of(*memory::AVAILABLE_BYTES / u64::from(self.groups))
    }

    /// Bytes of memory for keys, values and sessions; 0 = no limit.
    pub(crate) fn memory_max(&self) -> u64 {
        self.memory_max.unwrap_or(self.defaults().data)
    }

    /// Bytes of memory for all client connections; 0 = no limit.
    pub(crate) fn client_memory_max(&self) -> u64 {
        self.client_memory_max.unwrap_or(self.defaults().clients)
    }

    /// Bytes of the log at which a snapshot replaces it.
    pub(crate) fn log_max(&self) -> u64 {
        // Otherwise, the same `--log-tail` would be valid on one machine and not on another.
        let is_below_tail = self.log_tail.is_some_and(|tail| tail >= self.defaults().log);
        self.log_max.unwrap_or(if is_below_tail { LOG_BYTES_MAX } else { self.defaults().log })
    }

    /// The most that [`Self::memory_max`] can be on this machine, and how much memory it has; 0 if that is unknown. Beside the data, a
    /// server needs memory for the latest part of the log: up to an eighth of the data.
    pub(crate) fn memory_room() -> (u64, u64) {
        let available = memory::available_bytes();
        (available - available / 9, available)
    }

    /// Free disk space that a server with so much data needs: for the next snapshot, and for the log until then and meanwhile.
    pub(crate) fn disk_needed(&self, data_bytes: u64) -> u64 {
        self.disk_reserve.saturating_add(self.log_max().saturating_mul(2)).saturating_add(data_bytes)
    }

    /// Bytes of the log to keep after a snapshot.
    pub(crate) fn log_tail(&self) -> u64 {
        self.log_tail.unwrap_or(self.log_max() / LOG_TAIL_PART)
    }
}

/// A name of the master for clients of Sentinel. In messages to them, a space ends it.
fn parse_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(|letter: char| letter.is_whitespace() || letter.is_control()) {
        return Err("a name contains at least one letter, and no spaces".to_owned());
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests;
