//! The settings of `quorate serve`. A setting is one field of [`ServeConfig`]: its flag, its environment
//! variable, its key in the file of `--config` and its name in `CONFIG GET` follow from that field.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command};
use quorate_basis::address::{Address, parse_id, parse_peers, parse_zone};
use quorate_basis::certificate_users::NameField;
use quorate_basis::certificates::PEER_NAME;
use quorate_basis::log_output::LogFormat;
use quorate_basis::settings::{Notes, Switch as _, is_in_file};
use quorate_basis::units::{parse_bytes, parse_delay, parse_duration};
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_raft::NodeId;
use quorate_replica::EvictionPolicy;
use quorate_replica::config::{LOG_BYTES_MAX, LOG_TAIL_BYTES};

use self::machine::MachineSettings;

mod advice;
mod distance;
mod groups;
pub(crate) mod machine;
mod memory;
mod threads;

/// The smallest `--log-max`: with less, a server does little but take snapshots.
const LOG_MAX_BYTES_MIN: u64 = 1 << 20;
/// By default, `--log-tail` is `--log-max` divided by this number.
const LOG_TAIL_PART: u64 = 32;
/// The most addresses in `--join`.
const JOIN_MAX: usize = 16;

const _: () = assert!(LOG_BYTES_MAX == 1 << 30 && LOG_BYTES_MAX / LOG_TAIL_PART == LOG_TAIL_BYTES);

/// The settings of a server. Flags override environment variables, which override the file of `--config`.
#[derive(Args, Clone, Debug)]
pub struct ServeConfig {
    /// Node id of this server: 1 or more, and different for each server of its group [default: required,
    /// except with --machines]
    #[arg(id = "id", long = "id", value_name = "N", env = "QUORATE_ID", value_parser = parse_id, required_unless_present = "machines")]
    given_id: Option<NodeId>,
    /// The node id that applies: that of `--id`, or that which the supervisor has assigned.
    #[arg(skip = NodeId::new(1).expect("not zero"))]
    pub(crate) id: NodeId,
    /// Data directory for the log, the snapshots and the identity of this server; created if missing
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA")]
    pub(crate) data: PathBuf,
    /// Address on which this server accepts clients
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_LISTEN", default_value = "127.0.0.1:6379")]
    pub(crate) listen: Address,
    /// Additional address for clients of Redis Cluster. On this address, the server answers like a member of
    /// a Redis Cluster [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_CLUSTER_LISTEN")]
    pub(crate) cluster_listen: Option<Address>,
    /// Additional address for clients of Redis Sentinel. On this address, the server answers like a Redis
    /// Sentinel [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_SENTINEL_LISTEN")]
    pub(crate) sentinel_listen: Option<Address>,
    /// Master names that clients may ask for on the address of --sentinel-listen
    #[arg(
        long,
        value_name = "NAME,…",
        env = "QUORATE_SENTINEL_NAMES",
        value_parser = parse_name,
        value_delimiter = ',',
        default_value = "mymaster"
    )]
    pub(crate) sentinel_names: Vec<String>,
    /// Address on which this server accepts the other servers [default: the address of this server in
    /// --peers]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PEER_LISTEN")]
    peer_listen: Option<Address>,
    /// All servers that found the cluster, each with its node id and its address for other servers:
    /// 1=HOST:PORT,2=HOST:PORT,…
    #[arg(
        long,
        value_name = "ID=HOST:PORT,…",
        env = "QUORATE_PEERS",
        value_parser = parse_peers,
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) peers: BTreeMap<NodeId, Address>,
    /// Joins a running cluster through these members, given by their addresses for other servers (as in
    /// --peers). The server waits until `quorate members add` admits it. Ignored once the server has joined a
    /// cluster
    #[arg(long, value_name = "HOST:PORT,…", env = "QUORATE_JOIN", value_delimiter = ',')]
    pub(crate) join: Vec<Address>,
    /// Host names of machines through which this machine finds its cluster. All machines can then share one
    /// settings file, and `quorate machines` decides which of them hold data. The list need not be complete
    #[arg(long, value_name = "HOST,…", env = "QUORATE_MACHINES", value_delimiter = ',')]
    machines: Vec<String>,
    /// With --machines: the host name by which the other machines reach this machine [default: the entry of
    /// --machines that belongs to this machine, or else its host name]
    #[arg(long, value_name = "NAME", env = "QUORATE_MACHINE_NAME")]
    machine_name: Option<String>,
    /// Availability zone of this machine, such as eu-west-1a. Clients see it in INFO and HELLO, the copies of
    /// a group are spread over the zones, and a proxy prefers servers in its own zone [default: none]
    #[arg(long, value_name = "NAME", env = "QUORATE_ZONE", value_parser = parse_zone)]
    pub(crate) zone: Option<String>,
    /// Zone in which leaders should be, as long as a healthy server runs there [default: any zone]
    #[arg(long, value_name = "NAME", env = "QUORATE_LEADER_ZONE", value_parser = parse_zone)]
    leader_zone: Option<String>,
    /// Whether a machine that leads more groups than another machine transfers leadership to it
    #[arg(long, env = "QUORATE_SPREAD_LEADERS", switch = true)]
    spread_leaders: bool,
    /// In a sharded cluster: the proxy of the machine sends a pipeline to all its groups at once, and splits
    /// MGET, MSET, DEL, UNLINK, EXISTS and TOUCH by group. Commands for different groups then take effect in
    /// any order, and a split command is atomic only within each group
    #[arg(long, env = "QUORATE_PARALLEL_GROUPS", switch = false)]
    parallel_groups: bool,
    /// Number of groups (shards) with which the cluster is created. It stays as it is when
    /// `quorate machines split --to 8` adds groups
    #[arg(long, value_name = "N", env = "QUORATE_GROUPS", value_parser = clap::value_parser!(u8).range(1..=i64::from(GROUPS_MAX)), default_value = "1")]
    groups: u8,
    /// With --groups 1: runs a proxy on the port for clients, as with several groups, so that the group can
    /// be split. It cannot be switched off after the first split
    #[arg(long, env = "QUORATE_SHARDED", switch = false)]
    sharded: bool,
    /// In a sharded cluster: keeps all keys of database 0 in group 1, so that they need no hash tags. Only
    /// the databases 1 to 15 then use the other groups. It cannot be changed later
    #[arg(long, env = "QUORATE_WHOLE_DATABASE_0", switch = false)]
    whole_database_0: bool,
    /// In a sharded cluster (--groups), runs only the server of this group. The server adds 10 times N to the
    /// ports in its settings, and uses the directory group-N inside --data [default: all groups of this
    /// machine, and a proxy]
    #[arg(long, value_name = "N", env = "QUORATE_GROUP", value_parser = clap::value_parser!(u8).range(1..))]
    group: Option<u8>,
    /// Address that the other servers use to reach this server, if it differs from --peer-listen and --peers
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PEER_ADVERTISE")]
    peer_advertise: Option<Address>,
    /// Key file from `quorate certs init`, with which the servers of the cluster authenticate each other. Not
    /// needed if all servers run on this machine
    #[arg(long, value_name = "FILE", env = "QUORATE_CLUSTER_KEY", conflicts_with = "peer_certs")]
    pub(crate) cluster_key: Option<PathBuf>,
    /// Instead of --cluster-key: directory with this server's certificate (tls.crt, tls.key) and the
    /// certificate authorities that the server trusts (ca.crt), from `quorate certs issue`, cert-manager or
    /// your own authority
    #[arg(long, value_name = "DIR", env = "QUORATE_PEER_CERTS")]
    pub(crate) peer_certs: Option<PathBuf>,
    /// Name that the certificate of every server of this cluster must contain
    #[arg(long, value_name = "NAME", env = "QUORATE_PEER_NAME", default_value = PEER_NAME)]
    pub(crate) peer_name: String,
    /// Directory with the certificate that this server shows to clients (tls.crt, tls.key) [default: the
    /// certificate that it shows to other servers]
    #[arg(long, value_name = "DIR", env = "QUORATE_CLIENT_CERTS")]
    pub(crate) client_certs: Option<PathBuf>,
    /// Additional host names and IP addresses by which clients reach this server. They become part of the
    /// certificate that the server issues to itself with --cluster-key
    #[arg(long, value_name = "HOST,…", env = "QUORATE_TLS_NAMES", value_delimiter = ',')]
    pub(crate) tls_names: Vec<String>,
    /// Refuses all clients that do not use TLS, including clients on this machine
    #[arg(long, env = "QUORATE_REQUIRE_TLS", switch = false, hide_default_value = true)]
    pub(crate) require_tls: bool,
    /// Refuses clients without a certificate that is signed by a certificate authority in this file
    #[arg(long, value_name = "FILE", env = "QUORATE_CLIENT_CA")]
    pub(crate) client_ca: Option<PathBuf>,
    /// With --client-ca: also accepts clients without a certificate, which log in as they do without that
    /// setting. A certificate that a client shows must still be valid
    #[arg(long, env = "QUORATE_CLIENT_CERT_OPTIONAL", switch = false, hide_default_value = true)]
    pub(crate) client_cert_optional: bool,
    /// With --client-ca: logs each client in as the user that its certificate names, in its common name (cn)
    /// or its URI (uri). The client then needs no password
    #[arg(long, value_name = "FIELD", env = "QUORATE_CLIENT_CERT_USER")]
    pub(crate) client_cert_user: Option<NameField>,
    /// Also accepts clients on other machines that do not use TLS. Their passwords can then be read on the
    /// network
    #[arg(long, env = "QUORATE_PLAIN_CLIENTS", switch = false, hide_default_value = true)]
    pub(crate) plain_clients: bool,
    /// Also serves clients on other machines whose user has no password, such as the default user of a new
    /// cluster
    #[arg(long, env = "QUORATE_NO_PASSWORDS", switch = false, hide_default_value = true)]
    pub(crate) no_passwords: bool,
    /// File with the first password of the user admin. Used only until the users are changed for the first
    /// time. From then on, the default user cannot log in
    #[arg(long, value_name = "FILE", env = "QUORATE_ADMIN_PASSWORD_FILE")]
    pub(crate) admin_password_file: Option<PathBuf>,
    /// Address for the console, health checks and metrics over HTTP, such as 127.0.0.1:8080 [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_HTTP_LISTEN")]
    pub(crate) http_listen: Option<Address>,
    /// Additional HTTP address that serves only /metrics, for example on a separate network [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_METRICS_LISTEN")]
    pub(crate) metrics_listen: Option<Address>,
    /// Time that the server keeps serving after the signal to stop. Meanwhile /servez answers 503, so that
    /// load balancers can choose other servers
    #[arg(long, value_name = "DURATION", env = "QUORATE_STOP_DELAY", value_parser = parse_delay, default_value = "0s")]
    pub(crate) stop_delay: Duration,
    /// During --stop-delay, redirects clients that support `CLIENT MAINT_NOTIFICATIONS` to the other servers.
    /// Use it only if clients connect directly to the servers, not through a load balancer
    #[arg(long, env = "QUORATE_ANNOUNCE_STOPS", switch = false, hide_default_value = true)]
    pub(crate) announce_stops: bool,
    /// Address that clients are told to use for this server, if it differs from --listen
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_ADVERTISE")]
    pub(crate) advertise: Option<Address>,
    /// Shortest time without a message from the leader after which a server starts an election, from 250ms to
    /// 2s. Raise it to 2.5 round trips if the voters are more than 100ms apart
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT", value_parser = distance::parse_election_timeout, default_value = "250ms")]
    pub(crate) election_timeout: Duration,
    /// How long a request waits for a leader before it fails
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_HOLD", value_parser = parse_duration, default_value = "3s")]
    pub(crate) election_hold: Duration,
    /// How long a request may take before it fails: with INDOUBT if it may have been executed, and
    /// otherwise with TRYAGAIN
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
    /// Number of threads that read from clients and write to them, so that the main thread has more time for
    /// commands. The threads help with hundreds of clients, if each thread has its own core. auto: none below
    /// 4 cores, otherwise half of the cores minus one, at most 8
    #[arg(long, value_name = "N", env = "QUORATE_SOCKET_THREADS", value_parser = threads::parse, default_value = "0")]
    pub(crate) socket_threads: usize,
    /// In a sharded cluster: number of threads with which the proxy of the machine serves clients, from 1 to
    /// 64 [default: one for every three cores, and at least one]
    #[arg(
        long,
        value_name = "N",
        env = "QUORATE_PROXY_THREADS",
        value_parser = RangedU64ValueParser::<usize>::new().range(1..=MachineSettings::PROXY_THREADS_MAX as u64)
    )]
    proxy_threads: Option<usize>,
    /// Maximum memory for keys, values and sessions, such as 8GiB. At this limit, --memory-policy decides
    /// what happens. 0: no limit [default: two thirds of this machine's memory, but half if it has less than
    /// 2GiB or a small disk; divided by the number of groups on the machine, or by --groups if --group is
    /// set]
    #[arg(long, value_name = "BYTES", env = "QUORATE_MEMORY_MAX", value_parser = parse_bytes)]
    memory_max: Option<u64>,
    /// Behaviour when the data reaches --memory-max: commands that may add data fail with OOM (noeviction),
    /// or keys are evicted (allkeys-lru, volatile-lru, allkeys-lfu, volatile-lfu, allkeys-random,
    /// volatile-random, volatile-ttl). `quorate databases set 1 --memory-policy allkeys-lru` gives one
    /// database a policy of its own
    #[arg(long, value_name = "POLICY", env = "QUORATE_MEMORY_POLICY", default_value = "noeviction")]
    pub(crate) memory_policy: EvictionPolicy,
    /// Maximum memory for all client connections together. Above this limit, the clients that use most memory
    /// are disconnected. 0: no limit [default: an eighth of this machine's memory, at most 1GiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_CLIENT_MEMORY_MAX", value_parser = parse_bytes)]
    client_memory_max: Option<u64>,
    /// Disk space to keep free. If a majority of the servers has less, writes that add data fail with OOM.
    /// 0: no reserve
    #[arg(long, value_name = "BYTES", env = "QUORATE_DISK_RESERVE", value_parser = parse_bytes, default_value = "256MiB")]
    pub(crate) disk_reserve: u64,
    /// Pause between two passes in which the server slowly rereads its snapshot and its log, and repairs
    /// damage from memory. 0: never
    #[arg(long, value_name = "DURATION", env = "QUORATE_SCRUB_INTERVAL", value_parser = parse_delay, default_value = "24h")]
    pub(crate) scrub_interval: Duration,
    /// Slows down writers, at most to a third of their speed, while a server that has just joined or started
    /// cannot catch up otherwise. The setting of the leader applies
    #[arg(long, env = "QUORATE_PACE_WRITES", switch = true)]
    pub(crate) pace_writes: bool,
    /// Size of the Raft log at which a snapshot replaces the log; at least 1MiB. With much data, a low value
    /// causes many writes to the disk [default: a 16th of this machine's memory, at most 1GiB; or the size of
    /// the data, if that is more and the disk has room]
    #[arg(long, value_name = "BYTES", env = "QUORATE_LOG_MAX", value_parser = parse_bytes)]
    log_max: Option<u64>,
    /// Size of the Raft log that is kept although a snapshot covers it, for servers that are behind [default:
    /// a 32nd of --log-max. Without --log-max, enough to make the whole log as large as the data, if the disk
    /// has room]
    #[arg(long, value_name = "BYTES", env = "QUORATE_LOG_TAIL", value_parser = parse_bytes)]
    log_tail: Option<u64>,
    /// Format of the log messages on standard error
    #[arg(long, value_name = "FORMAT", env = "QUORATE_LOG_FORMAT", default_value = "text")]
    pub log_format: LogFormat,
    /// Tests the settings, certificates, ports, the disk and the clock, and does not start the server
    #[arg(long)]
    pub check: bool,
    /// With --check, also fails if there are warnings
    #[arg(long, requires = "check")]
    pub strict: bool,
    /// TOML file with settings, whose keys are named like the flags: log-max = "1GiB"
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Stops when standard input ends: `demo` uses it so that its servers never outlive it
    #[arg(long, hide = true)]
    pub(crate) exit_on_stdin_close: bool,
    /// The part of the machine that this process is. A supervisor sets it for each process that it starts
    #[arg(long, hide = true, value_name = "JSON", value_parser = machine::parse_assignment)]
    pub assignment: Option<machine::Assignment>,
    /// Every setting as text, for `CONFIG GET`.
    #[arg(skip)]
    pub(crate) texts: Vec<(String, String)>,
    /// For each setting, its origin, such as a flag or the file; and the warnings about the settings.
    #[arg(skip)]
    pub notes: Notes,
}

/// The kind of server that clients expect on a port. All limits and permissions apply on every port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortKind {
    /// A Redis server.
    Plain,
    /// A Redis Sentinel, which tells clients the address of the master.
    Sentinel,
    /// A member of a Redis Cluster.
    Cluster,
}

impl ServeConfig {
    /// Fills in the values that depend on several settings, and checks the settings against each other.
    /// `matches` are the arguments of `cli`, which has the command `serve`.
    ///
    /// # Errors
    /// If the settings do not fit together.
    pub fn complete(
        &mut self,
        cli: &mut Command,
        matches: &ArgMatches,
        notes: Notes,
    ) -> Result<(), clap::Error> {
        self.notes = notes;
        // The usage text in an error needs the name of the binary.
        cli.build();
        let names = cli.find_subcommand_mut("serve").zip(matches.subcommand_matches("serve"));
        let (serve, given) = names.expect("the command that was parsed");
        let text = |setting: &Arg| {
            let values = given.get_raw(setting.get_id().as_str())?.map(OsStr::to_string_lossy);
            Some((setting.get_long()?.to_owned(), values.collect::<Vec<_>>().join(",")))
        };
        self.texts = serve.get_arguments().filter(|setting| is_in_file(setting)).filter_map(text).collect();
        let checked = if self.is_whole_machine() { self.check_machine() } else { self.check() };
        checked.map_err(|problem| {
            self.notes.add_warnings(serve.error(ErrorKind::ValueValidation, self.notes.locate(&problem)))
        })
    }

    /// Checks the settings of one server against each other.
    fn check(&mut self) -> Result<(), String> {
        self.id = self.given_id.unwrap_or(self.id);
        match self.assignment.clone() {
            Some(assignment) => self.enter_assignment(&assignment)?,
            None if self.given_id.is_none() => return Err("--group needs --id".to_owned()),
            None => self.enter_group()?,
        }
        let own = self.peers.get(&self.id);
        if own.is_none() && !self.joins() {
            return Err(
                "--peers must name all founding servers, including this server. A new server for a running \
                 cluster is started with --join instead"
                    .to_owned(),
            );
        }
        if self.join.len() > JOIN_MAX {
            return Err(format!(
                "--join names {} servers; one is enough, and the limit is {JOIN_MAX}",
                self.join.len()
            ));
        }
        if self.client_cert_user.is_some() && self.client_ca.is_none() {
            return Err(
                "--client-cert-user needs --client-ca, the authority whose certificates count".to_owned()
            );
        }
        if self.client_cert_optional && self.client_ca.is_none() {
            return Err("--client-cert-optional needs --client-ca, or no certificate is checked".to_owned());
        }
        if self.peer_advertise.as_ref().is_some_and(Address::is_unspecified) {
            return Err("--peer-advertise must be an address that other servers can connect to".to_owned());
        }
        if own.is_none() && self.peer_advertise.is_none() {
            match &self.peer_listen {
                None => return Err("--peer-listen is missing".to_owned()),
                Some(address) if address.is_unspecified() => {
                    return Err(format!(
                        "--peer-listen {address} stands for all addresses of this machine: say with \
                         --peer-advertise HOST:PORT which address the other servers should use"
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
        if self.leader_zone.is_some() && self.zone.is_none() {
            return Err("--leader-zone needs --zone, the zone of this machine".to_owned());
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
        Ok(())
    }

    /// All addresses for servers in these settings.
    fn server_addresses(&self) -> impl Iterator<Item = &Address> {
        self.peers.values().chain(&self.join).chain(&self.peer_listen).chain(&self.peer_advertise)
    }

    /// The address that this server listens on for the other servers.
    pub(crate) fn peer_listen(&self) -> &Address {
        self.peer_listen.as_ref().or_else(|| self.peers.get(&self.id)).expect("checked at the start")
    }

    /// The address that the other servers use for this server.
    pub(crate) fn peer_advertise(&self) -> &Address {
        let own = self.peer_advertise.as_ref().or_else(|| self.peers.get(&self.id));
        own.unwrap_or_else(|| self.peer_listen())
    }

    /// The address that clients use for this server. If the server listens on all addresses of its machine,
    /// the host is the one that the other servers use.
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
        self.require_tls || self.requires_certificate()
    }

    /// Whether clients must have a certificate.
    pub(crate) fn requires_certificate(&self) -> bool {
        self.client_ca.is_some() && !self.client_cert_optional
    }

    /// The default memory limits. They are divided by the number of groups, because all groups may run on
    /// this machine.
    fn defaults(&self) -> memory::Defaults {
        memory::Defaults::of(*memory::AVAILABLE_BYTES / u64::from(self.groups.max(self.groups_here())))
    }

    /// Bytes of memory for all client connections; 0 = no limit.
    pub(crate) fn client_memory_max(&self) -> u64 {
        self.client_memory_max.unwrap_or(self.defaults().clients)
    }

    /// Bytes of the latest entries of the log that stay in memory.
    pub(crate) fn log_in_memory(&self) -> u64 {
        self.defaults().log_in_memory
    }

    /// Bytes of the log at which a snapshot replaces it.
    pub(crate) fn log_max(&self) -> u64 {
        // If the default for this machine is not above `--log-tail`, use the largest default. Otherwise, the
        // same `--log-tail` would be valid on one machine and not on another.
        let is_below_tail = self.log_tail.is_some_and(|tail| tail >= self.defaults().log);
        self.log_max.unwrap_or(if is_below_tail { LOG_BYTES_MAX } else { self.defaults().log })
    }

    /// The highest `--memory-max` that fits this machine, and the memory of the machine; 0 if that is
    /// unknown. Besides the data, a server needs memory for the latest part of the log: up to an eighth of
    /// the data.
    pub(crate) fn memory_room() -> (u64, u64) {
        let available = memory::available_bytes();
        (available - available / 9, available)
    }

    /// The free disk space that a server with `data_bytes` of data needs: for the next snapshot, and for the
    /// log until that snapshot is complete.
    pub(crate) fn disk_needed(&self, data_bytes: u64) -> u64 {
        self.disk_reserve.saturating_add(self.log_max().saturating_mul(2)).saturating_add(data_bytes)
    }

    /// Whether the log may grow beyond [`Self::log_max`] with the data.
    pub(crate) fn log_grows(&self) -> bool {
        self.log_max.is_none()
    }

    /// Whether the log may keep more than [`Self::log_tail`] before a snapshot.
    pub(crate) fn log_tail_grows(&self) -> bool {
        self.log_grows() && self.log_tail.is_none()
    }

    /// Bytes of the log that are kept although a snapshot covers them, for servers that are behind.
    pub(crate) fn log_tail(&self) -> u64 {
        self.log_tail.unwrap_or(self.log_max() / LOG_TAIL_PART)
    }
}

/// Parses a master name for clients of Sentinel. It must contain no space, because spaces separate the fields
/// of `+switch-master`.
fn parse_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(|letter: char| letter.is_whitespace() || letter.is_control()) {
        return Err("a name contains at least one letter, and no spaces".to_owned());
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests;
