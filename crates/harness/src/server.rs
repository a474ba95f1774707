//! One server or proxy, and how to start it.

use std::io::{self, BufRead as _, BufReader};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_SERVED_MIN};
use quorate_resp::Frame;
use tempfile::TempDir;

use crate::waits::LATE;
use crate::{
    Client, Preload, Process, binary, eventually, free_port, quorate, quorate_at, text, wait_closely,
    wait_for,
};

/// How to start a server.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Its node id.
    pub id: u64,
    /// The port for clients.
    pub port: u16,
    /// The port for other servers.
    pub peer_port: u16,
    /// The value of `--peers`. If it is empty, the flag is left out.
    pub peers: String,
    /// The data directory.
    pub data: PathBuf,
    /// Further arguments of `quorate serve`.
    pub flags: Vec<String>,
}

impl Plan {
    /// A cluster of one server.
    pub fn alone(data: &Path) -> Self {
        let (port, peer_port) = (free_port(), free_port());
        let peers = format!("1=127.0.0.1:{peer_port}");
        Self { id: 1, port, peer_port, peers, data: data.to_owned(), flags: Vec::new() }
    }

    /// A cluster of one server, and the directory that holds its data.
    pub fn temporary() -> (TempDir, Self) {
        let directory = TempDir::new().unwrap();
        let plan = Self::alone(directory.path());
        (directory, plan)
    }

    /// A new server that looks for its cluster at these addresses for servers.
    pub fn joining(id: u64, data: &Path, addresses: &str) -> Self {
        let plan = Self { id, peers: String::new(), ..Self::alone(data) };
        let own = plan.peer_address();
        plan.with_flags(&["--join", addresses, "--peer-listen", &own])
    }

    /// The servers of a group, with their data below this directory. `free_port` chooses each port.
    pub(crate) fn group(count: usize, directory: &Path, free_port: impl Fn() -> u16) -> Vec<Self> {
        let plan = |id: u64| {
            let (port, peer_port, data) = (free_port(), free_port(), directory.join(id.to_string()));
            Self { id, port, peer_port, peers: String::new(), data, flags: Vec::new() }
        };
        let plans: Vec<Self> = (1..).take(count).map(plan).collect();
        let peers: Vec<String> =
            plans.iter().map(|plan| format!("{}={}", plan.id, plan.peer_address())).collect();
        plans.into_iter().map(|plan| Self { peers: peers.join(","), ..plan }).collect()
    }

    /// This plan with more flags.
    pub fn with_flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Gives the server a further port with this flag, such as `--http-listen`. Returns that port.
    pub fn add_port(&mut self, flag: &str) -> u16 {
        let port = free_port();
        self.flags.push(format!("{flag}=127.0.0.1:{port}"));
        port
    }

    /// The server's address for clients.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The server's address for the other servers.
    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer_port)
    }

    /// The command that starts the server.
    pub fn command(&self) -> Command {
        self.command_of(binary())
    }

    /// The command that starts the server with another binary.
    pub fn command_of(&self, program: &Path) -> Command {
        let mut command = quorate_at(program);
        command
            .arg("serve")
            .args(["--id", &self.id.to_string()])
            .arg("--data")
            .arg(&self.data)
            .args(["--listen", &self.address()])
            .args((!self.peers.is_empty()).then(|| ["--peers", &self.peers]).into_iter().flatten())
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Starts the server and waits until it is ready.
    #[track_caller]
    pub fn start(&self) -> Server {
        self.start_as(&mut self.command())
    }

    /// Starts the server and waits until it answers reads, and has raised an old format level.
    #[track_caller]
    pub fn start_serving(&self) -> Server {
        let server = self.start();
        server.serving();
        eventually("a served level", || server.number("quorate_level") >= u64::from(LEVEL_SERVED_MIN));
        server
    }

    /// Starts the server with a modified [`Plan::command`], and waits until it is ready.
    #[track_caller]
    pub fn start_as(&self, command: &mut Command) -> Server {
        let mut server = self.spawn_as(command);
        server.ready(self.id);
        server
    }

    /// Starts the server with a preloaded library, and waits until it is ready.
    #[track_caller]
    pub fn start_with(&self, preload: Preload<'_>) -> Server {
        self.start_program_with(binary(), preload)
    }

    /// Like [`Plan::start_with`], with another binary.
    #[track_caller]
    pub fn start_program_with(&self, program: &Path, preload: Preload<'_>) -> Server {
        let mut command = self.command_of(program);
        let library = preload.add_to(&mut command);
        let server = self.start_as(&mut command);
        let maps = std::fs::read_to_string(format!("/proc/{}/maps", server.child.id())).unwrap();
        assert!(maps.contains(&library), "{program:?} has not loaded {library}: a static binary ignores it");
        server
    }

    /// Starts the server without waiting.
    pub fn spawn(&self) -> Server {
        self.spawn_as(&mut self.command())
    }

    /// Starts the server with a modified [`Plan::command`], without waiting.
    pub fn spawn_as(&self, command: &mut Command) -> Server {
        Server { process: Process::spawn_as(command), port: self.port, _directory: None }
    }

    /// Expects that the server refuses to start. Returns its exit code and log.
    #[track_caller]
    pub fn refused(&self) -> (i32, String) {
        let mut process = Process::spawn(&mut self.command());
        process.wait(LATE);
        let out = io::read_to_string(process.child.stdout.take().unwrap()).unwrap();
        assert_eq!(out, "", "it must not get ready");
        let (code, log) = process.ended();
        (code.unwrap(), log)
    }
}

/// A server, a supervisor or a proxy as a child process. Dropping this kills it.
pub struct Server {
    process: Process,
    /// The port for clients.
    pub port: u16,
    /// The data directory, if only this value knows it.
    _directory: Option<TempDir>,
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl Server {
    /// Starts a cluster of one server with these flags, and waits until it serves.
    #[track_caller]
    pub fn alone(flags: &[&str]) -> Self {
        let (directory, plan) = Plan::temporary();
        let server = plan.with_flags(flags).start_serving();
        Self { _directory: Some(directory), ..server }
    }

    /// Starts a command that will accept clients on this port, without waiting.
    #[track_caller]
    pub fn spawn(command: &mut Command, port: u16) -> Self {
        Self { process: Process::spawn(command), port, _directory: None }
    }

    /// Starts a proxy of these servers on a free port, and waits until it listens.
    #[track_caller]
    pub fn proxy(servers: &str, flags: &[&str]) -> Self {
        Self::proxy_on(free_port(), servers, flags)
    }

    /// Like [`Server::proxy`], on this port.
    #[track_caller]
    pub fn proxy_on(port: u16, servers: &str, flags: &[&str]) -> Self {
        let mut command = quorate();
        command.args(["proxy", "--servers", servers, "--listen", &format!("127.0.0.1:{port}")]).args(flags);
        let proxy = Self::spawn(&mut command, port);
        proxy.listening();
        proxy
    }

    /// Waits until the server is ready. Call this once.
    #[track_caller]
    pub fn ready(&mut self, id: u64) {
        let line = self.ready_line();
        let expected = format!("ready id={id} listen=127.0.0.1:{}\n", self.port);
        assert_eq!(line, expected, "the log says:\n{}", self.log());
    }

    /// Waits for the `ready` line and returns it. Call it once.
    #[track_caller]
    pub fn ready_line(&mut self) -> String {
        let out = self.process.child.stdout.take().expect("it is waited for once");
        let (sender, receiver) = mpsc::channel();
        // A read from a pipe has no time limit. The thread ends when the server is killed.
        std::thread::spawn(move || {
            let mut line = String::new();
            BufReader::new(out).read_line(&mut line).unwrap();
            sender.send(line)
        });
        let Ok(line) = receiver.recv_timeout(LATE) else {
            panic!("the server has printed no `ready` line within {LATE:?}; the log says:\n{}", self.log())
        };
        line
    }

    /// Waits until the port accepts a connection, and returns that connection.
    #[track_caller]
    pub fn listening(&self) -> Client {
        wait_closely("a server that listens", || Client::try_connect(self.port))
    }

    /// Waits until the server answers reads.
    #[track_caller]
    pub fn serving(&self) {
        eventually("a server that serves", || matches!(self.client().call(&["DBSIZE"]), Frame::Integer(_)));
    }

    /// Waits until the server answers reads, at the newest format level.
    #[track_caller]
    pub fn serving_at_newest_level(&self) {
        self.serving();
        // A test of a fault is tried with the previous release.
        let is_older = self.info("quorate_version") != env!("CARGO_PKG_VERSION");
        let least = if is_older { LEVEL_SERVED_MIN } else { LEVEL_MAX };
        eventually("the newest level", || self.number("quorate_level") >= u64::from(least));
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Opens a connection.
    #[track_caller]
    pub fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// Opens this many connections, and prepares each connection before it opens the next.
    pub fn prepared_clients(&self, count: usize, mut prepare: impl FnMut(&mut Client)) -> Vec<Client> {
        let open = |_| {
            let mut client = self.client();
            prepare(&mut client);
            client
        };
        (0..count).map(open).collect()
    }

    /// The value of a field of `INFO`.
    #[track_caller]
    pub fn info(&self, field: &str) -> String {
        self.client().info(field)
    }

    /// The value of a field of `INFO` that is a number.
    #[track_caller]
    pub fn number(&self, field: &str) -> u64 {
        self.client().number(field)
    }

    /// Waits until `INFO` shows this problem with a text that contains `part`. Returns the text.
    #[track_caller]
    pub fn has_problem(&self, name: &str, part: &str) -> String {
        let field = format!("quorate_problem_{name}:");
        wait_for(&format!("the problem {name} with '{part}'"), || {
            let info = text(&self.client().call(&["INFO"]));
            let found = info.lines().find_map(|line| line.strip_prefix(&field));
            found.filter(|found| found.contains(part)).map(str::to_owned)
        })
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(self) {
        self.process.kill();
    }

    /// Sends SIGTERM and waits for the end.
    #[track_caller]
    pub fn stop(self) -> ExitStatus {
        self.process.stop()
    }

    /// Waits until the server exits. Returns its exit code and log.
    #[track_caller]
    pub fn ended(self) -> (Option<i32>, String) {
        self.process.ended()
    }
}
