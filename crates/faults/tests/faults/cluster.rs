//! Real servers as child processes.

use std::fmt::Write as _;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use quorate_faults::connection::Connection;
use quorate_harness::free_port;
use quorate_resp::Frame;
use rustix::process::{Pid, Signal, kill_process};

use crate::Violation;

/// Time limit for everything that should be quick. Other tests may keep the machine busy.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// How long a server gets to reply during the faults. It may be paused.
const GLANCE: Duration = Duration::from_millis(150);

/// How many lines of each log are printed after a failure.
const LOG_LINES_SHOWN: usize = 60;

/// A server with its settings, and its process if it is up.
pub(crate) struct Server {
    /// Counted from 1.
    pub(crate) id: usize,
    /// The client port, without a relay.
    pub(crate) port: u16,
    command: Vec<String>,
    log: PathBuf,
    process: Option<Process>,
    pub(crate) starts: u32,
}

struct Process {
    child: Child,
    is_paused: bool,
}

pub(crate) struct Cluster {
    product: PathBuf,
    pub(crate) servers: Vec<Server>,
}

impl Cluster {
    /// Servers that are not started yet. `way` returns the port on which one server reaches another, given
    /// its real port.
    pub(crate) fn new(
        product: &Path,
        folder: &Path,
        request_timeouts_ms: &[u64],
        mut way: impl FnMut(usize, usize, u16) -> u16,
    ) -> Self {
        let count = request_timeouts_ms.len();
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let server = |at: usize| {
            let (port, peer_port) = ports[at];
            let mut peers = String::new();
            for (to, (_, to_port)) in ports.iter().enumerate() {
                let dialled = if to == at { peer_port } else { way(at, to, *to_port) };
                let _ = write!(peers, "{}=127.0.0.1:{dialled},", to + 1);
            }
            let data = folder.join(format!("server-{}", at + 1));
            let command = vec![
                "serve".to_owned(),
                format!("--id={}", at + 1),
                format!("--data={}", data.display()),
                format!("--listen=127.0.0.1:{port}"),
                format!("--peer-listen=127.0.0.1:{peer_port}"),
                format!("--peers={peers}"),
                format!("--request-timeout={}ms", request_timeouts_ms[at]),
                // The smallest limits, so that the servers take many snapshots.
                "--log-max=1MiB".to_owned(),
                "--log-tail=16KiB".to_owned(),
                // The server stops with the test, even if the test crashes.
                "--exit-on-stdin-close".to_owned(),
            ];
            let log = folder.join(format!("server-{}.log", at + 1));
            Server { id: at + 1, port, command, log, process: None, starts: 0 }
        };
        Self { product: product.to_owned(), servers: (0..count).map(server).collect() }
    }

    /// Starts all servers that are down.
    pub(crate) fn start_all(&mut self) {
        for server in &mut self.servers {
            if server.process.is_none() {
                server.start(&self.product);
            }
        }
    }

    pub(crate) fn start(&mut self, at: usize) {
        self.servers[at].start(&self.product);
    }

    /// No server may have stopped on its own.
    pub(crate) fn no_server_has_stopped(&mut self) -> Result<(), Violation> {
        self.servers.iter_mut().try_for_each(Server::has_not_stopped)
    }

    /// The index of a server that reports itself as leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        let is_leader =
            |server: &Server| server.info(GLANCE).is_ok_and(|info| field(&info, "raft_role") == "leader");
        self.servers.iter().position(|server| server.is_running() && is_leader(server))
    }

    /// Whether there is one leader and all servers have the same log and state. Otherwise returns their
    /// status.
    pub(crate) fn has_converged(&self) -> Result<(), String> {
        let mut seen = Vec::new();
        for server in &self.servers {
            let info = server.info(SOON).map_err(|error| format!("server {}: {error}", server.id))?;
            let fields =
                ["raft_role", "raft_term", "raft_commit", "raft_applied", "raft_last", "quorate_digest"];
            seen.push(fields.map(|name| field(&info, name)));
        }
        let leaders = seen.iter().filter(|fields| fields[0] == "leader").count();
        let is_same = seen.windows(2).all(|pair| pair[0][1..] == pair[1][1..]);
        if leaders == 1 && is_same { Ok(()) } else { Err(format!("{seen:?}")) }
    }

    /// The last lines of all logs.
    pub(crate) fn logs(&self) -> String {
        let mut text = String::new();
        for server in &self.servers {
            let log = std::fs::read(&server.log).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().collect();
            let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
            let _ = writeln!(text, "--- server {}: the last of {} lines", server.id, lines.len());
            for line in shown {
                let _ = writeln!(text, "{line}");
            }
        }
        text
    }

    /// No log may contain a panic.
    pub(crate) fn logs_are_sane(&self) -> Result<(), Violation> {
        for server in &self.servers {
            let log = std::fs::read(&server.log).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
                return Err(Violation::new("no panic", format!("server {}: {line}", server.id)));
            }
        }
        Ok(())
    }
}

impl Server {
    fn start(&mut self, product: &Path) {
        assert!(self.process.is_none(), "it is up");
        let log = File::options().create(true).append(true).open(&self.log).expect("its log can be written");
        let out = log.try_clone().expect("one more file");
        let mut command = Command::new(product);
        command.args(&self.command).stdin(Stdio::piped()).stdout(out).stderr(log);
        let child = command.spawn().expect("the product can be started");
        self.process = Some(Process { child, is_paused: false });
        self.starts += 1;
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(|process| !process.is_paused)
    }

    /// `kill -9`, also for a paused server.
    pub(crate) fn kill(&mut self) {
        let mut process = self.process.take().expect("it is up");
        process.child.kill().expect("our own child");
        process.child.wait().expect("our own child");
    }

    pub(crate) fn pause(&mut self) {
        let process = self.process.as_mut().expect("it is up");
        kill_process(Pid::from_child(&process.child), Signal::STOP).expect("our own child");
        process.is_paused = true;
    }

    pub(crate) fn resume(&mut self) {
        let process = self.process.as_mut().expect("it is up");
        kill_process(Pid::from_child(&process.child), Signal::CONT).expect("our own child");
        process.is_paused = false;
    }

    /// SIGTERM.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        let mut process = self.process.take().expect("it is up");
        kill_process(Pid::from_child(&process.child), Signal::TERM).expect("our own child");
        process.child.wait().expect("our own child")
    }

    fn has_not_stopped(&mut self) -> Result<(), Violation> {
        let Some(process) = &mut self.process else { return Ok(()) };
        match process.child.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                let details = format!("server {} has stopped on its own: {status}", self.id);
                Err(Violation::new("a server runs until it is killed", details))
            }
            Err(error) => panic!("our own child: {error}"),
        }
    }

    fn info(&self, within: Duration) -> io::Result<String> {
        let frame = self.ask(&["INFO"], within)?;
        let text = frame.as_text().ok_or_else(|| io::Error::other(format!("no text: {frame:?}")))?;
        Ok(String::from_utf8_lossy(text).into_owned())
    }

    /// Waits for a snapshot. Returns false if there is none in time.
    pub(crate) fn has_snapshot_within(&self, limit: Duration) -> bool {
        let begun = Instant::now();
        while begun.elapsed() < limit {
            if self.info(limit).is_ok_and(|info| field(&info, "raft_snapshot") != "0") {
                return true;
            }
            look_again();
        }
        false
    }

    /// Sends one command on a new connection, without a relay.
    pub(crate) fn ask(&self, command: &[&str], within: Duration) -> io::Result<Frame> {
        Connection::open(self.port, within)?.ask(command)
    }

    /// Waits until the server answers a read. Returns how long it took.
    pub(crate) fn serves_within(&self, limit: Duration) -> Result<Duration, Violation> {
        let begun = Instant::now();
        let mut last = String::new();
        while begun.elapsed() < limit {
            match self.ask(&["DBSIZE"], limit) {
                Ok(Frame::Integer(_)) => return Ok(begun.elapsed()),
                Ok(other) => last = format!("{other:?}"),
                Err(error) => last = error.to_string(),
            }
            look_again();
        }
        let details = format!("server {} answers no read within {limit:?}; last reply: {last}", self.id);
        Err(Violation::new("service", details))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // The process may have ended already.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }
}

fn field(info: &str, name: &str) -> String {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().trim_end().to_owned()
}

/// The pause between two checks of a condition.
pub(crate) fn look_again() {
    std::thread::sleep(Duration::from_millis(10));
}
