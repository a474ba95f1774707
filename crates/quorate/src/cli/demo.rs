//! `quorate demo`: a cluster of three servers on this machine, each a child process. With sharding, each
//! "server" of the demo stands for a whole machine: one process for each group, and a proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use quorate_basis::address::Address;
use quorate_basis::wording::shell_word;
use quorate_resp::Frame;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::runtime::LocalRuntime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{sleep, timeout};

use super::{Failed, LOOK_EVERY, ask, complain, groups, print};

const HOST: &str = "127.0.0.1";
const SERVERS: u16 = 3;
const PORT_DEFAULT: u16 = 6379;
/// A server's peer port is its client port plus this distance, or minus it if the sum would exceed 65535.
const PEER_PORT_DISTANCE: u16 = 10_000;
/// The distance from a server's client port to the port of its console.
const HTTP_PORT_DISTANCE: u16 = 11_000;
/// How long the cluster may take to serve: the servers may have to read much data.
const SERVING_WAIT: Duration = Duration::from_secs(120);
/// How long a server may take to stop.
const STOP_WAIT: Duration = Duration::from_secs(5);
/// The most events, such as lines of the servers' log output, that wait to be handled.
const LINES_WAITING_MAX: usize = 1_024;

/// The arguments of `quorate demo`.
#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// The servers accept clients on the ports N, N+1 and N+2. They use the ports that are 10000 higher among
    /// themselves, and those that are 11000 higher for the console (lower instead, if a port would exceed
    /// 65535)
    #[arg(long, value_name = "N", default_value_t = PORT_DEFAULT, value_parser = clap::value_parser!(u16).range(1..=65_533))]
    port: u16,
    /// Directory for the data of all servers, created if missing
    #[arg(long, value_name = "DIR", default_value = "./quorate-demo")]
    data: PathBuf,
    /// Number of groups (shards). With more than one, proxies listen on the ports of --port, and each group
    /// adds 10 times its number to all ports
    #[arg(long, value_name = "N", value_parser = groups::parser(), default_value = "1")]
    groups: u8,
}

/// An event while the demo runs.
enum News {
    /// This server has written a line of log output.
    Line(u16, String),
    /// A process has ended: the node id of its server, and its process id.
    Ended(u16, Option<u32>),
    /// The user has typed this line.
    Typed(String),
}

/// Runs the cluster until Ctrl-C.
pub(crate) fn demo(args: &DemoArgs) -> Result<(), Failed> {
    let runtime = LocalRuntime::new().context("the runtime")?;
    Ok(runtime.block_on(async { Demo::start(args)?.run().await })?)
}

struct Demo {
    port: u16,
    data: PathBuf,
    binary: PathBuf,
    groups: u8,
    servers: BTreeMap<u16, Vec<Child>>,
    /// The servers that the user has killed.
    killed: BTreeSet<u16>,
    news: Receiver<News>,
    report: Sender<News>,
}

impl Demo {
    /// Starts the servers. Starts none if a port is in use.
    fn start(args: &DemoArgs) -> anyhow::Result<Self> {
        let binary = std::env::current_exe().context("the path of this binary")?;
        let ports = (0..SERVERS).map(|at| args.port + at);
        for port in ports.clone().chain(ports.clone().map(peer_port)).chain(ports.map(http_port)) {
            for group in 0..=if args.groups > 1 { args.groups } else { 0 } {
                let address =
                    Address { host: HOST.to_owned(), port }.of_group(group).map_err(anyhow::Error::msg)?;
                check_free(address.port, args.port, &binary)?;
            }
        }
        let (report, news) = channel(LINES_WAITING_MAX);
        let mut demo = Self {
            port: args.port,
            // The number of groups of a cluster cannot change, so each number gets its own directory.
            data: if args.groups > 1 {
                args.data.join(format!("{}-groups", args.groups))
            } else {
                args.data.clone()
            },
            groups: args.groups,
            binary,
            servers: BTreeMap::new(),
            killed: BTreeSet::new(),
            news,
            report,
        };
        for id in 1..=SERVERS {
            let children = demo.spawn(id)?;
            demo.servers.insert(id, children);
        }
        Ok(demo)
    }

    fn spawn(&self, id: u16) -> anyhow::Result<Vec<Child>> {
        let (port, groups) = (self.port + id - 1, self.groups.to_string());
        let peers: Vec<String> =
            (1..=SERVERS).map(|peer| format!("{peer}={HOST}:{}", peer_port(self.port + peer - 1))).collect();
        let serve = |group: u8| {
            let mut command = Command::new(&self.binary);
            command
                .arg("serve")
                .args(["--id", &id.to_string()])
                .arg("--data")
                .arg(self.data.join(id.to_string()))
                .args(["--listen", &format!("{HOST}:{port}")])
                .args(["--peer-listen", &format!("{HOST}:{}", peer_port(port))])
                .args(["--peers", &peers.join(",")])
                .args(["--http-listen", &format!("{HOST}:{}", http_port(port))])
                .args(["--groups", &groups, "--group", &group.to_string()]);
            command
        };
        let mut commands: Vec<Command> = (1..=self.groups).map(serve).collect();
        if self.groups > 1 {
            let machines: Vec<String> = (0..SERVERS).map(|at| format!("{HOST}:{}", self.port + at)).collect();
            let mut proxy = Command::new(&self.binary);
            proxy.args([
                "proxy",
                "--groups",
                &groups,
                "--servers",
                &machines.join(","),
                "--listen",
                &format!("{HOST}:{port}"),
            ]);
            proxy.args(["--http-listen", &format!("{HOST}:{}", http_port(port))]);
            commands.push(proxy);
        }
        commands.into_iter().map(|command| self.spawn_one(id, command)).collect()
    }

    fn spawn_one(&self, id: u16, mut command: Command) -> anyhow::Result<Child> {
        // The settings in the environment are meant for one server, not for three.
        for (name, _) in std::env::vars_os() {
            let is_setting = name.to_str().is_some_and(|name| name.starts_with("QUORATE_"));
            if is_setting && name != "QUORATE_LOG" {
                command.env_remove(name);
            }
        }
        let mut child = command
            .arg("--exit-on-stdin-close")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // The child gets a process group of its own, so that Ctrl-C reaches only the demo, which then
            // stops its servers.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("server {id}"))?;
        let (out, err) = (child.stdout.take(), child.stderr.take());
        if let (Some(out), Some(err)) = (out, err) {
            tokio::task::spawn_local(follow(id, err, self.report.clone(), None));
            tokio::task::spawn_local(follow(id, out, self.report.clone(), Some(News::Ended(id, child.id()))));
        }
        Ok(child)
    }

    async fn run(mut self) -> anyhow::Result<()> {
        let mut interrupt = signal(SignalKind::interrupt()).context("SIGINT")?;
        let mut terminate = signal(SignalKind::terminate()).context("SIGTERM")?;
        let result = tokio::select! {
            result = self.watch() => result,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        };
        print("\nStopping the three servers; their data is kept.\n")?;
        self.stop().await;
        result
    }

    /// Waits until the cluster serves, prints instructions, and then writes the servers' log lines to a file.
    async fn watch(&mut self) -> anyhow::Result<()> {
        print(format!("Starting three servers with data in {}.\n", self.data.display()))?;
        let mut held = Vec::new();
        let served = timeout(SERVING_WAIT, self.wait_until_it_serves(&mut held)).await;
        if !matches!(served, Ok(Ok(()))) {
            held.iter().for_each(|line| show(line));
        }
        served
            .with_context(|| format!("the cluster did not serve within {} s", SERVING_WAIT.as_secs()))??;
        let mut log = File::create(self.log()).context("the log of the servers")?;
        held.iter().try_for_each(|line| log.write_all(line.as_bytes())).context("the log of the servers")?;
        print(self.instructions())?;
        let report = self.report.clone();
        // Use a thread: a runtime task that blocks on standard input would keep the process from ending.
        std::thread::spawn(move || read_lines(&report));
        while let Some(news) = self.news.recv().await {
            match news {
                News::Line(id, line) => {
                    // An error is ignored: if the disk is full, the servers report that themselves.
                    let _ = log.write_all(prefixed(id, &line).as_bytes());
                }
                News::Typed(line) => self.typed(line.trim())?,
                // Ignore a process that `reap` has killed because another process of its server had ended.
                News::Ended(id, process) if !self.has_process(id, process) => {}
                News::Ended(id, process) if self.killed.contains(&id) => {
                    self.reap(id, process).await;
                    print(format!("Server {id} is dead. To start it again, type {id} and Enter.\n"))?;
                }
                News::Ended(id, process) => {
                    let status = self.reap(id, process).await;
                    complain(&format!("server {id} ended ({status}); {} says why", self.log().display()));
                    if self.servers.is_empty() {
                        bail!("no server is left");
                    }
                }
            }
        }
        Ok(())
    }

    async fn wait_until_it_serves(&mut self, held: &mut Vec<String>) -> anyhow::Result<()> {
        let mut waiting: Vec<u16> = (0..SERVERS).map(|at| self.port + at).collect();
        while !waiting.is_empty() {
            waiting.retain(|port| !serves(*port));
            while let Ok(news) = self.news.try_recv() {
                match news {
                    News::Line(id, line) => held.push(prefixed(id, &line)),
                    News::Typed(_) => {}
                    News::Ended(id, process) => {
                        // The last log lines of the server may not have arrived yet.
                        sleep(LOOK_EVERY).await;
                        while let Ok(News::Line(id, line)) = self.news.try_recv() {
                            held.push(prefixed(id, &line));
                        }
                        let status = self.reap(id, process).await;
                        bail!("server {id} ended before it served ({status})");
                    }
                }
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Kills the server whose id the user has typed, or restarts it if it is down.
    fn typed(&mut self, line: &str) -> anyhow::Result<()> {
        let Some(id) = line.parse().ok().filter(|id| (1..=SERVERS).contains(id)) else {
            return Ok(print(format!("Type a number from 1 to {SERVERS} to kill that server.\n"))?);
        };
        if let Some(children) = self.servers.get_mut(&id) {
            self.killed.insert(id);
            return children
                .iter_mut()
                .try_for_each(Child::start_kill)
                .with_context(|| format!("server {id}"));
        }
        let children = self.spawn(id)?;
        self.servers.insert(id, children);
        self.killed.remove(&id);
        Ok(print(format!("Server {id} starts again.\n"))?)
    }

    fn has_process(&self, id: u16, process: Option<u32>) -> bool {
        self.servers.get(&id).is_some_and(|children| children.iter().any(|child| child.id() == process))
    }

    /// Returns how this process has ended, and kills the other processes of its server.
    async fn reap(&mut self, id: u16, process: Option<u32>) -> String {
        let mut how = "gone".to_owned();
        for mut child in self.servers.remove(&id).unwrap_or_default() {
            if child.id() == process {
                how = child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string());
            } else {
                // If this fails, the process has already ended.
                let _ = child.kill().await;
            }
        }
        how
    }

    fn log(&self) -> PathBuf {
        self.data.join("log")
    }

    /// The instructions for the user. Each command in them works when it is copied.
    fn instructions(&self) -> String {
        let ports: Vec<String> = (0..SERVERS).map(|at| (self.port + at).to_string()).collect();
        let binary = shell_word(&self.binary);
        let servers = match self.port {
            PORT_DEFAULT => String::new(),
            _ => format!(" --servers {HOST}:{}", ports.join(&format!(",{HOST}:"))),
        };
        let mut text = format!(
            "The cluster is ready on {HOST}, ports {}. In another terminal, try:\n\n",
            ports.join(", ")
        );
        if is_in_path("redis-cli") {
            for (port, command) in
                ports.iter().zip(["SET greeting hello", "APPEND greeting ' world'", "GET greeting"])
            {
                text.push_str(&format!("  redis-cli -p {port} {command}\n"));
            }
            text.push('\n');
        }
        for command in ["put greeting hello", "append greeting ' world'", "get greeting", "status"] {
            text.push_str(&format!("  {binary} {command}{servers}\n"));
        }
        text.push_str(&format!(
            "\nTo see the cluster in a browser, open http://{HOST}:{}\n",
            http_port(self.port)
        ));
        text.push_str(
            "\nTo kill a server, type its number here, such as 2, and Enter. To start the server again, type \
             its number again.\n",
        );
        if cfg!(debug_assertions) {
            text.push_str(
                "\nThis binary is a debug build: quick to compile, but slow. For real use: cargo build \
                 --release\n",
            );
        }
        text.push_str(&format!(
            "\nCtrl-C stops the servers and keeps their data in {}, where {} is their log.\n\n",
            self.data.display(),
            self.log().display()
        ));
        text
    }

    /// Stops the servers by closing their standard input.
    async fn stop(&mut self) {
        for child in self.servers.values_mut().flatten() {
            drop(child.stdin.take());
        }
        for child in self.servers.values_mut().flatten() {
            if timeout(STOP_WAIT, child.wait()).await.is_err() {
                // If this fails, the process is killed when it is dropped.
                let _ = child.start_kill();
            }
        }
    }
}

/// Passes on what the user types.
fn read_lines(report: &Sender<News>) {
    for line in io::stdin().lines().map_while(Result::ok) {
        if report.blocking_send(News::Typed(line)).is_err() {
            return;
        }
    }
}

/// Without `end`, forwards the lines of a server's log output. With `end`, sends that event when the stream
/// closes.
async fn follow(id: u16, stream: impl AsyncRead + Unpin, report: Sender<News>, end: Option<News>) {
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        // Standard output is not forwarded: it only has the line `ready`, which is meant for scripts.
        if end.is_none() && report.send(News::Line(id, line)).await.is_err() {
            return;
        }
    }
    if let Some(end) = end {
        // This fails if the demo is ending.
        let _ = report.send(end).await;
    }
}

fn peer_port(port: u16) -> u16 {
    port.checked_add(PEER_PORT_DISTANCE).unwrap_or_else(|| port - PEER_PORT_DISTANCE)
}

fn http_port(port: u16) -> u16 {
    port.checked_add(HTTP_PORT_DISTANCE).unwrap_or_else(|| port - HTTP_PORT_DISTANCE)
}

fn check_free(port: u16, first: u16, binary: &Path) -> anyhow::Result<()> {
    match TcpListener::bind((HOST, port)) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let other = if first < 50_000 { first + 1_000 } else { first - 1_000 };
            bail!(
                "port {port} is in use, so no server was started. To use other ports:\n  {} demo --port {other}",
                shell_word(binary)
            )
        }
        Err(error) => Err(error).with_context(|| format!("port {port}")),
    }
}

/// Whether this server answers a read, which needs a leader. `NOAUTH` counts too, because the data may come
/// from a cluster with passwords.
fn serves(port: u16) -> bool {
    let server = Address { host: HOST.to_owned(), port };
    match ask(&server, &["DBSIZE"], Duration::from_millis(500)) {
        Ok(Frame::Error(error)) => error.starts_with(b"NOAUTH"),
        answer => matches!(answer, Ok(Frame::Integer(_))),
    }
}

fn is_in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

fn prefixed(id: u16, line: &str) -> String {
    format!("[{id}] {line}\n")
}

/// Writes to standard error. A failure is ignored, because it cannot be reported.
fn show(line: &str) {
    let _ = io::stderr().lock().write_all(line.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_ports_stay_in_range() {
        assert_eq!(peer_port(6379), 16379);
        assert_eq!(peer_port(65_535), 55_535);
    }
}
