//! Starts real servers on free ports and talks to them over raw sockets. Tests wait for conditions, never for
//! time.

pub(crate) mod disguised_redis;
pub(crate) mod greetings;
pub(crate) mod peer_tls;
pub(crate) mod ports;
pub(crate) mod scripted_source;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::ports::free_port;

/// The longest wait for a condition. The machine may be busy with other tests.
pub(crate) const SOON: Duration = Duration::from_secs(30);

pub(crate) const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// The binary. The servers on this machine share a key in this directory instead of the user's own.
pub(crate) fn quorate() -> Command {
    let mut command = Command::new(QUORATE);
    command.env("XDG_STATE_HOME", state_folder());
    // Variables such as QUORATE_SEEDS are meant for the tests, and the binary would warn about them.
    for (name, _) in std::env::vars_os() {
        let is_for_tests = |name: &str| {
            name.starts_with("QUORATE_") && !["QUORATE_LOG", "QUORATE_SOCKET_THREADS"].contains(&name)
        };
        if name.to_str().is_some_and(is_for_tests) {
            command.env_remove(name);
        }
    }
    command
}

pub(crate) fn state_folder() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR"))
}

/// Polls until the condition returns a value.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_at_most(SOON, what, condition)
}

/// Like [`wait_for`], for something that the product itself delays by ten seconds or more, and may put off.
#[track_caller]
pub(crate) fn wait_long<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_at_most(4 * SOON, what, condition)
}

#[track_caller]
fn wait_at_most<T>(time: Duration, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + time;
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(Instant::now() < deadline, "timeout while waiting for {what}");
        pause();
    }
}

#[expect(clippy::disallowed_methods, reason = "the one place where a test yields between two looks")]
pub(crate) fn pause() {
    std::thread::sleep(Duration::from_millis(5));
}

/// A server as a child process. Dropping this kills it.
pub(crate) struct Server {
    child: Child,
    pub(crate) port: u16,
    log: Arc<Mutex<String>>,
}

/// How to start a server.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) id: u64,
    pub(crate) port: u16,
    pub(crate) peer_port: u16,
    pub(crate) peers: String,
    pub(crate) data: PathBuf,
    pub(crate) flags: Vec<String>,
}

impl Plan {
    /// A cluster of one server.
    pub(crate) fn alone(data: &Path) -> Self {
        let (port, peer_port) = (free_port(), free_port());
        let peers = format!("1=127.0.0.1:{peer_port}");
        Self { id: 1, port, peer_port, peers, data: data.to_owned(), flags: Vec::new() }
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = quorate();
        command
            .arg("serve")
            .args(["--id", &self.id.to_string()])
            .arg("--data")
            .arg(&self.data)
            .args(["--listen", &format!("127.0.0.1:{}", self.port)])
            .args((!self.peers.is_empty()).then(|| ["--peers", &self.peers]).into_iter().flatten())
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Starts the server and waits until it is ready.
    #[track_caller]
    /// Starts the server with a preloaded C library from `support`, which reads the environment variable.
    pub(crate) fn start_with_library(&self, source: &str, variable: (&str, &Path)) -> Server {
        let library = variable.1.with_extension("so");
        let source = format!("{}/tests/server/support/{source}", env!("CARGO_MANIFEST_DIR"));
        // A C compiler is there, because Rust needs its linker.
        let built =
            Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(source).status();
        assert!(built.expect("a C compiler").success());
        let mut command = self.command();
        let mut server = self.spawn_as(command.env("LD_PRELOAD", &library).env(variable.0, variable.1));
        server.ready(self.id);
        server
    }

    pub(crate) fn start(&self) -> Server {
        let mut server = self.spawn();
        server.ready(self.id);
        server
    }

    /// Starts the server without waiting.
    pub(crate) fn spawn(&self) -> Server {
        self.spawn_as(&mut self.command())
    }

    /// Starts the server with a modified [`Plan::command`].
    pub(crate) fn spawn_as(&self, command: &mut Command) -> Server {
        let mut child = command.spawn().unwrap();
        let log = Arc::new(Mutex::new(String::new()));
        if let Some(err) = child.stderr.take() {
            collect(err, &log);
        }
        Server { child, port: self.port, log }
    }

    /// Expects that the server refuses to start. Returns its exit code and log.
    #[track_caller]
    pub(crate) fn refused(&self) -> (i32, String) {
        let output = self.command().output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "", "it must not get ready");
        (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Reads the log of a server until its end.
fn collect(err: impl Read + Send + 'static, log: &Arc<Mutex<String>>) {
    let into = Arc::clone(log);
    std::thread::spawn(move || {
        for line in BufReader::new(err).lines().map_while(Result::ok) {
            let mut log = into.lock().unwrap();
            log.push_str(&line);
            log.push('\n');
        }
    });
}

impl Server {
    /// Begins to read the server's log.
    pub(crate) fn read_log(&self, err: impl Read + Send + 'static) {
        collect(err, &self.log);
    }

    /// Waits until the server is ready. Call this once.
    #[track_caller]
    pub(crate) fn ready(&mut self, id: u64) {
        let line = self.ready_line();
        let expected = format!("ready id={id} listen=127.0.0.1:{}\n", self.port);
        assert_eq!(line, expected, "the log says:\n{}", self.log());
    }

    /// Waits for the `ready` line and returns it. Call it once.
    pub(crate) fn ready_line(&mut self) -> String {
        let out = self.child.stdout.take().expect("it is waited for once");
        let mut line = String::new();
        BufReader::new(out).read_line(&mut line).unwrap();
        line
    }

    pub(crate) fn log(&self) -> String {
        self.log.lock().unwrap().clone()
    }

    /// Waits until the log contains `text`: a client can see what happened before the line arrives here.
    #[track_caller]
    pub(crate) fn has_logged(&self, text: &str) {
        wait_for(&format!("'{text}' in the log"), || self.log().contains(text).then_some(()));
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.port)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGTERM and waits for the end.
    pub(crate) fn stop(mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.child.wait().unwrap()
    }

    /// Waits until the server exits. Returns its exit code and log.
    #[track_caller]
    pub(crate) fn ended(mut self) -> (Option<i32>, String) {
        let status = wait_for("the end of the server", || self.child.try_wait().unwrap());
        // The thread that reads the log holds it until the end.
        wait_for("the end of the log", || (Arc::strong_count(&self.log) == 1).then_some(()));
        (status.code(), self.log())
    }

    /// Waits until the server answers reads.
    #[track_caller]
    pub(crate) fn serving(&self) {
        wait_for("a server that serves", || {
            matches!(self.client().call(&["DBSIZE"]), Frame::Integer(_)).then_some(())
        });
    }

    #[track_caller]
    pub(crate) fn info(&self, field: &str) -> String {
        self.client().info(field)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) struct Cluster {
    pub(crate) plans: Vec<Plan>,
    /// In the order of `plans`; `None` while it is down.
    pub(crate) servers: Vec<Option<Server>>,
    _folder: TempDir,
}

impl Cluster {
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, &[])
    }

    pub(crate) fn start_with(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::plan(count, flags);
        cluster.servers = cluster.plans.iter().map(|plan| Some(plan.start())).collect();
        // Until all servers have met, they refuse what an older version would not understand.
        let level = quorate_replica::cluster::versions::LEVEL_MAX.to_string();
        for server in cluster.servers.iter().flatten() {
            server.serving();
            wait_for("the newest level", || (server.info("quorate_level") == level).then_some(()));
        }
        cluster
    }

    /// A cluster whose servers are not started.
    pub(crate) fn plan(count: usize, flags: &[&str]) -> Self {
        let folder = TempDir::new().unwrap();
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let peers: Vec<String> =
            ports.iter().enumerate().map(|(at, (_, peer))| format!("{}=127.0.0.1:{peer}", at + 1)).collect();
        let plan = |(at, (port, peer_port)): (usize, &(u16, u16))| Plan {
            id: at as u64 + 1,
            port: *port,
            peer_port: *peer_port,
            peers: peers.join(","),
            data: folder.path().join((at + 1).to_string()),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        };
        let plans: Vec<Plan> = ports.iter().enumerate().map(plan).collect();
        let servers = plans.iter().map(|_| None).collect();
        Self { plans, servers, _folder: folder }
    }

    #[track_caller]
    pub(crate) fn server(&self, at: usize) -> &Server {
        self.servers[at].as_ref().expect("it is up")
    }

    pub(crate) fn take(&mut self, at: usize) -> Server {
        self.servers[at].take().expect("it is up")
    }

    #[track_caller]
    pub(crate) fn restart(&mut self, at: usize) {
        assert!(self.servers[at].is_none(), "it is up");
        self.servers[at] = Some(self.plans[at].start());
    }

    /// Waits for a leader that serves, and returns its index.
    #[track_caller]
    pub(crate) fn leader(&self) -> usize {
        wait_for("a leader", || {
            let up: Vec<usize> = (0..self.servers.len()).filter(|at| self.servers[*at].is_some()).collect();
            up.into_iter().find(|at| {
                let mut client = self.server(*at).client();
                client.info("raft_role") == "leader" && matches!(client.call(&["DBSIZE"]), Frame::Integer(_))
            })
        })
    }

    /// The index of another server that is up.
    pub(crate) fn other(&self, than: usize) -> usize {
        (0..self.servers.len()).find(|at| *at != than && self.servers[*at].is_some()).expect("another server")
    }

    pub(crate) fn addresses(&self) -> String {
        let addresses: Vec<String> =
            self.plans.iter().map(|plan| format!("127.0.0.1:{}", plan.port)).collect();
        addresses.join(",")
    }
}

/// A raw connection, without a client library.
pub(crate) struct Client {
    stream: TcpStream,
    decoder: ReplyDecoder,
    buffer: BytesMut,
}

impl Client {
    #[track_caller]
    pub(crate) fn connect(port: u16) -> Self {
        Self::try_connect(port).expect("a server that listens")
    }

    /// `None` if no server listens.
    pub(crate) fn try_connect(port: u16) -> Option<Self> {
        TcpStream::connect(("127.0.0.1", port)).ok().map(Self::of)
    }

    pub(crate) fn of(stream: TcpStream) -> Self {
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        Self { stream, decoder: ReplyDecoder::new(ReplyLimits::default()), buffer: BytesMut::new() }
    }

    pub(crate) fn send_raw(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Returns false if the connection is closed.
    pub(crate) fn try_send_raw(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).is_ok()
    }

    pub(crate) fn send<A: AsRef<[u8]>>(&mut self, command: &[A]) {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, command);
        self.send_raw(&bytes);
    }

    /// The next reply, or `None` if the connection is closed.
    #[track_caller]
    pub(crate) fn receive(&mut self) -> Option<Frame> {
        self.receive_raw().map(|(frame, _)| frame)
    }

    /// The next reply together with its bytes, or `None` if the connection is closed.
    #[track_caller]
    pub(crate) fn receive_raw(&mut self) -> Option<(Frame, Vec<u8>)> {
        let mut raw = Vec::new();
        loop {
            let before = self.buffer.clone();
            let frame = self.decoder.decode(&mut self.buffer).expect("a well-formed reply");
            raw.extend_from_slice(&before[..before.len() - self.buffer.len()]);
            if let Some(frame) = frame {
                return Some((frame, raw));
            }
            if !self.fill() {
                return None;
            }
        }
    }

    /// Reads at least one byte. Returns false if the connection is closed.
    #[track_caller]
    fn fill(&mut self) -> bool {
        let mut scrap = vec![0; 64 << 10];
        match self.stream.read(&mut scrap) {
            Ok(0) => false,
            Ok(count) => {
                self.buffer.extend_from_slice(&scrap[..count]);
                true
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => false,
            Err(error) => panic!("no reply: {error}"),
        }
    }

    /// Everything until the connection is closed.
    pub(crate) fn receive_raw_bytes(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.stream.read_to_end(&mut bytes) {
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
            Err(error) => panic!("the connection stays open: {error}"),
        }
        bytes
    }

    /// A second handle of this connection, for another thread.
    pub(crate) fn sender(&self) -> TcpStream {
        self.stream.try_clone().unwrap()
    }

    #[track_caller]
    pub(crate) fn call<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Frame {
        self.send(command);
        self.receive().expect("a reply, not the end of the connection")
    }

    /// As [`Client::call`], but `None` if the connection is closed.
    pub(crate) fn try_call<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Option<Frame> {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, command);
        self.stream.write_all(&bytes).ok()?;
        self.receive()
    }

    #[track_caller]
    pub(crate) fn info(&mut self, field: &str) -> String {
        let info = text(&self.call(&["INFO"]));
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("INFO has no {field}:\n{info}")).to_owned()
    }
}

/// The text of a string or an error.
#[track_caller]
pub(crate) fn text(frame: &Frame) -> String {
    let bytes = if let Frame::Error(text) = frame { Some(text) } else { frame.as_text() };
    let bytes = bytes.unwrap_or_else(|| panic!("no text: {frame:?}"));
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn bulk(text: &str) -> Frame {
    Frame::bulk(text.to_owned())
}

pub(crate) fn ok() -> Frame {
    Frame::simple("OK")
}

/// Runs a command that a message suggests, without changes.
#[track_caller]
pub(crate) fn run_suggested(command: &str) {
    let arguments: Vec<&str> = command.strip_prefix("quorate ").expect("a command").split(' ').collect();
    let (status, out, err) = run(&arguments, b"");
    assert_eq!(status, 0, "{command}: {out}{err}");
}

/// The command between back quotes in a message.
#[track_caller]
pub(crate) fn suggested(message: &str) -> &str {
    message.split('`').nth(1).unwrap_or_else(|| panic!("no command in: {message}"))
}

/// Runs the binary. Returns its exit code, standard output and standard error.
pub(crate) fn run(arguments: &[&str], stdin: &[u8]) -> (i32, String, String) {
    let mut child = quorate()
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(stdin).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}
