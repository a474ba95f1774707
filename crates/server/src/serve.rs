//! One server process: opens its ports, loads the data directory, and runs until it is told to stop or cannot
//! continue.

use std::convert::Infallible;
use std::io;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use quorate_basis::address::Address;
use quorate_basis::wording::shell_word;
use quorate_basis::{log_output, open_files};
use quorate_replica::Standing;
use quorate_replica::cluster::members::quorum;
use quorate_replica::replica::{Config, OwnLimit, Replica};
use quorate_replica::write_marks::WriteMarks;
use quorate_sockets::listener;
use quorate_storage::{DataDirectory, DirectoryError, Disk, Identity, QuarantinedWrites};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, LocalOptions};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::commands::acl;
use crate::config::machine::Assignment;
use crate::config::{PortKind, ServeConfig};
use crate::dispatch::{self, announcements, owner_socket};
use crate::main_loop::disk_thread::DiskThread;
use crate::main_loop::last_snapshot::LastWork;
use crate::main_loop::read_thread::ReadThread;
use crate::main_loop::replica_loop::{Ended, ReplicaLoop, now, steady_us};
use crate::main_loop::shutdown::{self, StopKind, StopRequests};
use crate::main_loop::snapshot_thread::SnapshotThread;
use crate::replica::loading::{self, Loaded};
use crate::replica::running_write::RunningWrite;
use crate::restart::{
    EXIT_REFUSED, exit_on_panic, forbid_restart, print_ready_line, replace_process, wait_for_restart,
};
use crate::server::Server;
use crate::tls::{self, Tls};
use crate::users::first_user;
use crate::users::passwords::PasswordThread;
use crate::watch::{self, monitor};
use crate::{http, peers, system_memory};

/// The history of changes, which clients can follow, may use this fraction (1/n) of `--log-max` as memory.
const HISTORY_PART: u64 = 64;
/// The most bytes of the history of changes, however large `--log-max` is.
const HISTORY_BYTES_MAX: u64 = 256 << 20;

/// How long to wait for the other servers before the line `ready` is printed: they may say that this data
/// directory does not belong to their cluster.
const READY_WAIT: Duration = Duration::from_secs(1);
/// Time between two checks whether a member has answered a server that wants to join.
const ANSWER_LOOK_EVERY: Duration = Duration::from_millis(20);
/// The number of polls of tasks between two checks of timers and sockets. Each poll is short, but a busy
/// server must not miss its ticks, because they tell it whether it is still the leader.
const TURNS_PER_LOOK: u32 = 16;
/// Exit code: the disk failed.
const EXIT_DISK_FAILED: u8 = 4;

/// Why a server that has started ends.
enum Outcome {
    /// It was told to stop.
    Stopped(Option<Box<LastWork>>),
    Ended(Ended),
}

impl Outcome {
    fn after_last_work(self) -> Self {
        let Self::Stopped(Some(work)) = self else { return self };
        Self::of_last_writes(work.run())
    }

    fn of_last_writes(written: Result<(), String>) -> Self {
        written.map_or_else(|why| Self::Ended(Ended::DiskFailed(why)), |()| Self::Stopped(None))
    }
}

/// Runs the server until it is told to stop, or cannot continue.
pub fn serve(config: ServeConfig) -> ExitCode {
    exit_on_panic();
    config.log_warnings();
    let notes = config.notes.clone();
    let code = match run(config).map(Outcome::after_last_work) {
        Ok(Outcome::Stopped(_)) => {
            info!(name: "stopped", "stopped");
            ExitCode::SUCCESS
        }
        Ok(Outcome::Ended(Ended::Halted(reason))) => {
            error!("this server stops: {reason}");
            ExitCode::from(EXIT_REFUSED)
        }
        Ok(Outcome::Ended(Ended::MustReinitialize)) => replace_process("with its new data folder"),
        Ok(Outcome::Ended(Ended::LacksRoom)) => replace_process(
            "to load a snapshot from another server: it has no memory for the old and the new data together",
        ),
        Ok(Outcome::Ended(Ended::DiskFailed(reason))) => {
            error!("this server stops because its disk failed: {reason}");
            ExitCode::from(EXIT_DISK_FAILED)
        }
        Err(reason) => {
            wait_for_restart();
            error!("this server does not start: {}", notes.locate(&format!("{reason:#}")));
            ExitCode::from(EXIT_REFUSED)
        }
    };
    log_output::finish();
    code
}

/// Returns after all sockets are closed.
fn run(mut config: ServeConfig) -> anyhow::Result<Outcome> {
    if let Err(error) = system_memory::disable_huge_pages() {
        warn!(
            "transparent huge pages cannot be disabled for this process ({error}), so the memory of deleted keys may not return to the \
             system. Write `madvise` to /sys/kernel/mm/transparent_hugepage/enabled"
        );
    }
    let connections = open_files::raise_limit(config.max_connections);
    if connections < config.max_connections {
        warn!(
            "the limit of open files allows {connections} client connections, not {} (--max-connections). Raise it, for example \
             with LimitNOFILE in systemd",
            config.max_connections
        );
        config.max_connections = connections;
    }
    let runtime = Builder::new_current_thread()
        .enable_all()
        .event_interval(TURNS_PER_LOOK)
        .build_local(LocalOptions::default())
        .context("the runtime")?;
    let result = runtime.block_on(async {
        // The server runs in a task of its own, so that the main loop is polled after all connections that
        // have received something.
        tokio::task::spawn_local(live(config)).await.expect("a panic ends the process")
    });
    // This shutdown does not wait for a DNS lookup in progress.
    runtime.shutdown_background();
    result
}

/// Runs the server, from opening the ports to the end. Clients can connect from the beginning, and are told
/// the progress of loading.
async fn live(config: ServeConfig) -> anyhow::Result<Outcome> {
    // The signal handlers are installed first, so that a signal after `ready` always finds its handler.
    let mut orders = StopRequests::new(config.exit_on_stdin_close)?;
    if config.exit_on_stdin_close && config.assignment.is_none() {
        // The demo can freeze this server, which could then not notice that the demo has been killed.
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT))?;
    }
    // The peer port is reserved here, so that a port in use is reported before anything is read. It listens
    // only later. Until then, the other servers consider this server down.
    let peers = listener::reserve(config.peer_listen())
        .await
        .with_context(|| flag("peer-listen", config.peer_listen()))?;
    let clients = bind_for_clients(&config).await?;
    let admin_password = first_user::read_password(&config)?;
    let tls = Tls::new(&config)?;
    let passwords = PasswordThread::start().context("the thread for passwords")?;
    let server = Rc::new(Server::new(config, random()?, tls, passwords));
    let config = &server.config;
    start_socket_threads(&server).context("--socket-threads")?;
    let accepting = accept_clients(&server, clients);
    http::start(&server).await?;
    tokio::task::spawn_local(monitor::run(Rc::clone(&server)));
    let loaded = tokio::select! {
        biased;
        _ = orders.stop() => {
            info!("stopped while loading the data folder");
            return Ok(Outcome::Stopped(None));
        }
        loaded = loading::load(config, Arc::clone(&server.replica.load_progress)) => {
            loaded.map_err(|error| with_advice(error, config))?
        }
    };
    let Loaded { disk, directory, machine } = *loaded;
    let DataDirectory { identity, boots: starts, held, wal, restored, snapshot, lock } = directory;
    // An open file would keep its disk space after the next snapshot has replaced it.
    drop(snapshot);
    let (replica_config, running_write) =
        watched(&server, replica_config(&server, random()?), &*disk, &identity, held)?;
    if let (Some(cluster), false, None) = (identity.cluster(), config.join.is_empty(), &config.assignment) {
        info!("--join is ignored: the data folder {} belongs to cluster {cluster}", config.data.display());
    }
    let mut snapshots =
        SnapshotThread::start(&server, disk.clone(), wal.reader()).context("the snapshot thread")?;
    let mut disk = DiskThread::start(&server, disk, wal).context("the disk thread")?;
    let mut reads = ReadThread::start().context("the thread for long reads")?;
    let (replica, first) = Replica::new(replica_config, identity, starts, restored, machine, now());
    server.replica.serve(replica, running_write);
    if let Some(password) = admin_password {
        tokio::task::spawn_local(acl::create_admin(Rc::clone(&server), password));
    }
    let peers = peers.listen(listener::BACKLOG).with_context(|| flag("peer-listen", config.peer_listen()))?;
    start_tasks(&server, peers);
    let mut replica_loop = ReplicaLoop::new(&server, &mut disk, &mut snapshots, &mut reads);
    // In a task of its own, the signals are not polled at each iteration of the main loop.
    let stopped = tokio::task::spawn_local(shutdown::when_requested(Rc::clone(&server), orders, accepting));
    let kind = tokio::select! {
        ended = replica_loop.run(first) => Err(ended),
        Err(error) = become_ready(&server) => return Err(error),
        kind = stopped => Ok(kind.expect("a panic ends the process")),
    };
    server.peers.finish();
    // The lock of the data directory is kept until the process has ended, because the snapshot thread may be
    // renaming a file.
    std::mem::forget(lock);
    // The state is not dropped, because the operating system frees the memory of millions of keys faster.
    std::mem::forget(Rc::clone(&server));
    Ok(kind.map_or_else(Outcome::Ended, |kind| finish(&server, kind, disk, snapshots)))
}

/// Ends an orderly stop, or returns the work that is left.
fn finish(server: &Server, kind: StopKind, mut disk: DiskThread, thread: SnapshotThread) -> Outcome {
    forbid_restart();
    let replica = server.replica.get();
    let snapshot = replica.as_ref().filter(|_| kind == StopKind::Planned).and_then(Replica::last_snapshot);
    let written = Arc::clone(&server.replica.snapshot_written);
    let outcome = match snapshot {
        Some(snapshot) => Outcome::Stopped(Some(Box::new(LastWork { snapshot, thread, disk, written }))),
        None => Outcome::of_last_writes(disk.finish()),
    };
    server.replica.finish_record();
    outcome
}

/// Starts the tasks that need a running replica, and connects to the other servers.
fn start_tasks(server: &Rc<Server>, peers: TcpListener) {
    tokio::task::spawn_local(watch::memory::run(Rc::clone(server)));
    tokio::task::spawn_local(owner_socket::accept(Rc::clone(server)));
    tokio::task::spawn_local(peers::accept(Rc::clone(&server.peers), peers));
    tokio::task::spawn_local(keep_certificates_current(Rc::clone(server)));
    server.peers.dial();
}

fn start_socket_threads(server: &Server) -> io::Result<()> {
    let count = server.config.socket_threads;
    if count > 0 {
        server.peers.thread.start()?;
    }
    server.clients.sockets.start_threads(count)
}

async fn bind_for_clients(config: &ServeConfig) -> anyhow::Result<Vec<(PortKind, TcpListener)>> {
    let mut ports = Vec::new();
    for (name, kind, address) in config.client_ports() {
        ports.push((kind, listener::bind(address).await.with_context(|| flag(name, address))?));
    }
    Ok(ports)
}

/// Accepts clients until the tasks are aborted.
fn accept_clients(server: &Rc<Server>, ports: Vec<(PortKind, TcpListener)>) -> JoinSet<()> {
    if ports.iter().any(|(kind, _)| *kind != PortKind::Plain) {
        tokio::task::spawn_local(announcements::follow(Rc::clone(server)));
    }
    let mut accepting = JoinSet::new();
    for port in ports {
        accepting.spawn_local(dispatch::listener::accept(Rc::clone(server), port));
    }
    accepting
}

/// Starts to record which write this process is applying, so that a crash can be traced to that write. Also
/// starts the threads that act if a write takes long: the watchdog, and the sender of keepalives.
fn watched(
    server: &Server,
    config: Config,
    disk: &dyn Disk,
    identity: &Identity,
    held: QuarantinedWrites,
) -> anyhow::Result<(Config, Arc<RunningWrite>)> {
    let (running_write, past) = RunningWrite::begin(disk, identity).context("the data directory")?;
    running_write.watch().context("the watchdog")?;
    let say = server.peers.speaker();
    server.replica.keepalive.start(Arc::clone(&running_write), say).context("the keepalive thread")?;
    let marks = Arc::clone(&running_write) as Arc<dyn WriteMarks>;
    Ok((Config { marks, past, held, ..config }, running_write))
}

/// Adds advice to the error if the data directory is damaged, or belongs to another user.
fn with_advice(error: anyhow::Error, config: &ServeConfig) -> anyhow::Error {
    let is_denied = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref().is_some_and(|error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied)
    };
    if error.chain().any(is_denied) {
        let (user, directory) = (rustix::process::geteuid().as_raw(), shell_word(&config.data));
        return anyhow!(
            "{error:#}. The directory must belong to the user who runs the server: `chown -R {user} {directory}`"
        );
    }
    if !error.downcast_ref::<DirectoryError>().is_some_and(DirectoryError::is_damage) {
        return error;
    }
    let is_alone = config.join.is_empty() && config.peers.len() == 1;
    let (id, client) = (config.id.get(), config.client_address());
    let advice = match is_alone {
        _ if let Some(Assignment { name: host, .. }) = &config.assignment => format!(
            "if other machines hold this group, run `quorate machines rebuild {host}`. Otherwise restore a backup"
        ),
        true => {
            "restore a backup into an empty directory, and start the server with that directory".to_owned()
        }
        false => format!(
            "the other servers hold the data. Start this server with an empty directory, then run `quorate \
             members rebuild {id} --servers {client}`"
        ),
    };
    anyhow!("{error:#}. Keep the directory for examination. To recover: {advice}")
}

fn flag(name: &str, address: &Address) -> String {
    format!("--{name} {address}")
}

fn replica_config(server: &Server, seed: u64) -> Config {
    let config = &server.config;
    let mut replica =
        Config::new(config.id, config.peers.keys().copied().collect(), server.process.number, seed);
    replica.set_election_timeout(milliseconds(config.election_timeout));
    replica.is_preferred_leader = config.is_preferred_leader();
    replica.paces_writes = config.pace_writes;
    replica.read_clock_us = Some(steady_us);
    replica.scrub_interval_ms = milliseconds(config.scrub_interval);
    replica.election_hold_ms = milliseconds(config.election_hold);
    replica.request_timeout_ms = milliseconds(config.request_timeout);
    replica.log_bytes_max = config.log_max();
    replica.log_tail_bytes = config.log_tail();
    replica.log_memory_bytes = config.log_in_memory();
    (replica.log_grows, replica.log_tail_grows) = (config.log_grows(), config.log_tail_grows());
    replica.history_bytes_max = (config.log_max() / HISTORY_PART).min(HISTORY_BYTES_MAX) as usize;
    let OwnLimit { bytes, raise } = server.settings.memory_limit.get();
    replica.memory_bytes_max = bytes;
    replica.memory_raise = raise;
    replica.placement = config.placement();
    replica.eviction = config.memory_policy;
    replica.disk_reserve_bytes = config.disk_reserve;
    replica.joins = config.joins();
    replica.machine = config.assignment.as_ref().map(|assignment| assignment.name.as_str().into());
    replica.restore_advice = config.restore_advice().into();
    replica.address = config.peer_advertise().to_string().into();
    replica.client_address = config.client_address().to_string().into();
    replica.directory = config.data.display().to_string().into();
    replica
}

fn random() -> anyhow::Result<u64> {
    getrandom::u64().context("the operating system gives no random numbers")
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Prints `ready` as soon as this server can answer. The wait for a leader is limited, because the first
/// servers of a cluster have no leader until the other servers are started. The function returns only with an
/// error.
async fn become_ready(server: &Server) -> anyhow::Result<Infallible> {
    let _ = timeout(READY_WAIT, async {
        server.peers.all_tried().await;
        while is_unanswered(server) || is_without_leader(server) {
            sleep(ANSWER_LOOK_EVERY).await;
        }
    })
    .await;
    while is_catching_up(server) {
        sleep(ANSWER_LOOK_EVERY).await;
    }
    if !server.inbox.has_failed() {
        print_ready(server);
    }
    std::future::pending().await
}

/// Whether the server is a member of a cluster that can elect a leader, and knows none yet.
fn is_without_leader(server: &Server) -> bool {
    let status = server.replica.status();
    let connected = status.members.iter().filter(|id| **id == status.id || server.peers.is_connected(**id));
    let is_alone = server.config.peers.len() == 1 && server.config.join.is_empty();
    let is_member = status.standing == Standing::Member && connected.count() >= quorum(status.members.len());
    status.leader.is_none() && (is_member || is_alone)
}

/// Whether the server follows a leader, and has not yet applied its log.
fn is_catching_up(server: &Server) -> bool {
    let status = server.replica.status();
    let is_behind = !server.replica.has_caught_up() && !server.replica.awaits_founding();
    status.standing == Standing::Member && status.leader.is_some() && is_behind
}

/// Whether the server wants to join a cluster, and no member has answered yet.
fn is_unanswered(server: &Server) -> bool {
    !server.config.join.is_empty()
        && matches!(server.replica.status().standing, Standing::Joining { why } if why.command.is_none())
}

/// Keeps the certificates current as long as this server runs.
async fn keep_certificates_current(server: Rc<Server>) {
    loop {
        sleep(tls::LOOK_EVERY).await;
        server.tls.refresh().await;
    }
}

/// Prints the only line on standard output. If the server waits to join, the line ends with the command that
/// lets it in.
fn print_ready(server: &Server) {
    let config = &server.config;
    let id = config.id.get();
    let mut line = format!("ready id={id} listen={}", config.listen);
    let waits_for_operator = !config.join.is_empty() && config.assignment.is_none();
    if let (Standing::Joining { why }, true) = (server.replica.status().standing, waits_for_operator) {
        let (address, client) = (config.peer_advertise(), config.client_address());
        let add = || format!("quorate members add {id} {address} --servers {client}");
        line.push_str(&format!(" waits for: {}", why.command.unwrap_or_else(add)));
    }
    print_ready_line(line);
    info!(name: "ready", "server {id} listens on {} for clients and on {} for servers", config.listen, config.peer_listen());
}
