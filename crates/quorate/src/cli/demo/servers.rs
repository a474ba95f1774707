//! The processes of a demo.

#![expect(
    clippy::disallowed_methods,
    reason = "a question to a server blocks, and must not stall the forwarder"
)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, bail};
use quorate_basis::address::Address;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_resp::Frame;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::HOST;
use super::site::Site;
use crate::cli::{ServerConnection, ask};

/// How long the cluster may take to serve: the servers may have to read much data.
const SERVING_WAIT: Duration = Duration::from_secs(120);
/// How long one question to a server may take while the demo waits for it.
const ANSWER_WAIT: Duration = Duration::from_millis(500);
/// The pause between two such questions. It is short, because tests wait for their servers.
const ASK_EVERY: Duration = Duration::from_millis(10);
/// How long a server may take to stop.
const STOP_WAIT: Duration = Duration::from_secs(5);
/// The defaults of a server assume a machine of its own. A temporary server shares its machine, so it takes
/// little disk space, and refuses no writes when other programs fill the memory or the disk.
const TEMPORARY_SETTINGS: [&str; 6] = ["--log-max", "64MiB", "--disk-reserve", "0", "--memory-max", "0"];

pub(super) struct Servers {
    /// The servers that are not dead, by node id.
    living: BTreeMap<u16, Server>,
    log: Arc<Mutex<Log>>,
    pub(super) binary: PathBuf,
    pub(super) site: Site,
}

struct Server {
    processes: Vec<Child>,
    /// The tasks that copy the log output of the processes.
    copying: Vec<JoinHandle<()>>,
    is_frozen: bool,
}

enum Log {
    /// The lines until the cluster serves. Until then, the file may belong to another demo.
    Held(String),
    File(File),
}

impl Servers {
    /// Starts no server yet.
    pub(super) fn new(site: Site) -> anyhow::Result<Self> {
        let binary = std::env::current_exe().context("the path of this binary")?;
        Ok(Self {
            living: BTreeMap::new(),
            log: Arc::new(Mutex::new(Log::Held(String::new()))),
            binary,
            site,
        })
    }

    /// Starts all servers, and waits until they serve. If that fails, shows their log output.
    pub(super) async fn start_all(&mut self) -> anyhow::Result<()> {
        self.site.ids().try_for_each(|id| self.start(id))?;
        let served = self.wait_until_ready().await;
        let mut log = self.log.lock().expect("no thread panics with the log");
        let Log::Held(lines) = &*log else { return served };
        if served.is_err() {
            // A failure is ignored, because it cannot be reported.
            let _ = io::stderr().write_all(lines.as_bytes());
            return served;
        }
        let mut file = File::create(self.site.log()).context("the log of the servers")?;
        file.write_all(lines.as_bytes()).context("the log of the servers")?;
        *log = Log::File(file);
        Ok(())
    }

    /// Starts a server that is dead, or lets a frozen server continue.
    pub(super) fn start(&mut self, id: u16) -> anyhow::Result<()> {
        if let Some(server) = self.living.get_mut(&id) {
            server.is_frozen = false;
            return Ok(server.pids().try_for_each(|pid| kill_process(pid, Signal::CONT))?);
        }
        let mut server = Server { processes: Vec::new(), copying: Vec::new(), is_frozen: false };
        for command in self.commands(id) {
            let mut process = self.spawn(command).with_context(|| format!("server {id}"))?;
            let copy = |output| tokio::spawn(copy_log(id, output, Arc::clone(&self.log)));
            server.copying.extend(process.stderr.take().map(copy));
            server.processes.push(process);
        }
        self.living.insert(id, server);
        Ok(())
    }

    /// The command of each process of this server.
    fn commands(&self, id: u16) -> Vec<Command> {
        let site = &self.site;
        let ports = site.ports_of(id);
        let groups = site.groups.to_string();
        let peers = Vec::from_iter(site.ids().map(|id| format!("{id}={HOST}:{}", site.ports_of(id).peer)));
        let subcommand = |name: &str| {
            let mut command = Command::new(&self.binary);
            command
                .args([name, "--groups", &groups])
                .args(["--listen", &format!("{HOST}:{}", ports.client)])
                .args(["--http-listen", &format!("{HOST}:{}", ports.http)]);
            command
        };
        let serve = |group: u8| {
            let mut command = subcommand("serve");
            command
                .args(["--id", &id.to_string(), "--group", &group.to_string()])
                .arg("--data")
                .arg(site.data_of(id))
                .args(["--peer-listen", &format!("{HOST}:{}", ports.peer)])
                .args(["--peers", &peers.join(",")]);
            command
        };
        let mut commands: Vec<Command> = (1..=site.groups).map(serve).collect();
        if site.groups > 1 {
            let mut proxy = subcommand("proxy");
            proxy.args(["--servers", &site.addresses().join(",")]);
            commands.push(proxy);
        }
        commands
    }

    fn spawn(&self, mut command: Command) -> io::Result<Child> {
        // The settings in the environment are meant for one server, not for three.
        for (name, _) in std::env::vars_os() {
            let is_setting = name.to_str().is_some_and(|name| name.starts_with("QUORATE_"));
            if is_setting && name != "QUORATE_LOG" {
                command.env_remove(name);
            }
        }
        if self.site.is_temporary() {
            // The servers keep their cluster key there, so they need no home directory.
            command.args(TEMPORARY_SETTINGS).env("XDG_STATE_HOME", &self.site.directory);
        }
        command
            .arg("--exit-on-stdin-close")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            // The child gets a process group of its own, so that Ctrl-C reaches only the demo, which then
            // stops its servers.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
    }

    pub(super) fn is_dead(&self, id: u16) -> bool {
        !self.living.contains_key(&id)
    }

    /// The servers that are neither dead nor frozen.
    pub(super) fn running(&self) -> Vec<u16> {
        self.living.iter().filter(|(_, server)| !server.is_frozen).map(|(id, _)| *id).collect()
    }

    pub(super) fn frozen(&self) -> Vec<u16> {
        self.living.iter().filter(|(_, server)| server.is_frozen).map(|(id, _)| *id).collect()
    }

    pub(super) fn has_majority(&self) -> bool {
        2 * self.running().len() > self.site.ports.len()
    }

    /// Returns when all processes of this server have ended, and their last lines are in the log.
    pub(super) async fn kill(&mut self, id: u16) {
        let Some(server) = self.living.remove(&id) else { return };
        for mut process in server.processes {
            // If this fails, the process has already ended.
            let _ = process.kill().await;
        }
        for copying in server.copying {
            let _ = copying.await;
        }
    }

    /// Returns when all processes of this server are stopped, or have ended.
    pub(super) fn freeze(&mut self, id: u16) -> anyhow::Result<()> {
        let Some(server) = self.living.get_mut(&id) else { bail!("server {id} is dead: restart it first") };
        server.is_frozen = true;
        for pid in server.pids() {
            kill_process(pid, Signal::STOP)?;
            waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
        }
        Ok(())
    }

    /// Finds a server of which a process has ended by itself, and kills its other processes.
    pub(super) async fn reap(&mut self) -> Option<(u16, ExitStatus)> {
        let (id, status) = self.living.iter_mut().find_map(|(id, server)| {
            Some((*id, server.processes.iter_mut().find_map(|process| process.try_wait().ok()?)?))
        })?;
        self.kill(id).await;
        Some((id, status))
    }

    /// Waits until each running server answers. If they are a majority, that includes reads.
    pub(super) async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + SERVING_WAIT;
        for id in self.running() {
            while !self.is_ready(id).await {
                if let Some((id, status)) = self.reap().await {
                    bail!("server {id} ended before it served ({status})");
                }
                if Instant::now() > deadline {
                    bail!("the cluster did not serve within {} s", SERVING_WAIT.as_secs());
                }
                sleep(ASK_EVERY).await;
            }
        }
        Ok(())
    }

    async fn is_ready(&self, id: u16) -> bool {
        if self.site.is_temporary() {
            let needs_leader = self.has_majority();
            // The leader founds the cluster when it has heard from all servers.
            let level = if self.running().len() == self.site.ports.len() { LEVEL_MAX } else { 0 };
            let check = move |server: &mut ServerConnection| {
                Ok((!needs_leader || answers_reads(server)?)
                    && server.info(ANSWER_WAIT)?.number("quorate_level") >= u64::from(level))
            };
            return self.as_owner(id, check).await.unwrap_or(false);
        }
        match self.as_client(id, &["DBSIZE"]).await {
            // The data may come from a cluster with passwords.
            Some(Frame::Error(error)) => error.starts_with(b"NOAUTH"),
            answer => matches!(answer, Some(Frame::Integer(_))),
        }
    }

    async fn as_client(&self, id: u16, command: &'static [&str]) -> Option<Frame> {
        let server = Address { host: HOST.to_owned(), port: self.site.ports_of(id).client };
        spawn_blocking(move || ask(&server, command, ANSWER_WAIT).ok()).await.ok()?
    }

    /// The leader of a temporary cluster. Waits for an election.
    pub(super) async fn leader(&self) -> anyhow::Result<u16> {
        if !self.has_majority() {
            bail!("there is no leader, because most servers are dead or frozen: restart them first");
        }
        let deadline = Instant::now() + SERVING_WAIT;
        while Instant::now() < deadline {
            for id in self.running() {
                if self.as_owner(id, leads).await.unwrap_or(false) {
                    return Ok(id);
                }
            }
            sleep(ASK_EVERY).await;
        }
        bail!("no server became the leader within {} s", SERVING_WAIT.as_secs())
    }

    /// Talks to a server through the socket in its data directory. That socket leads to no other cluster, and
    /// works whatever a test has done to the users.
    pub(super) async fn as_owner<T: Send + 'static>(
        &self,
        id: u16,
        talk: impl FnOnce(&mut ServerConnection) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let data = self.site.data_of(id);
        let result = spawn_blocking(move || talk(&mut ServerConnection::open_as_owner(&data)?)).await?;
        result.with_context(|| format!("server {id}"))
    }

    pub(super) async fn kill_all(&mut self) {
        for id in self.site.ids() {
            self.kill(id).await;
        }
    }

    /// Stops the servers by closing their standard input.
    pub(super) async fn stop_all(&mut self) {
        let mut processes = Vec::from_iter(self.living.values_mut().flat_map(|server| &mut server.processes));
        for process in &mut processes {
            drop(process.stdin.take());
        }
        for process in processes {
            // A process that takes too long is killed when it is dropped.
            let _ = timeout(STOP_WAIT, process.wait()).await;
        }
    }
}

impl Server {
    /// The process ids. None of them can belong to another process yet, because we have not waited for them.
    fn pids(&self) -> impl Iterator<Item = Pid> {
        self.processes.iter().filter_map(|process| Pid::from_raw(i32::try_from(process.id()?).ok()?))
    }
}

/// A read needs a leader.
fn answers_reads(server: &mut ServerConnection) -> anyhow::Result<bool> {
    Ok(matches!(server.call(&["DBSIZE"], ANSWER_WAIT)?, Frame::Integer(_)))
}

/// The read comes first, because a leader that was frozen may not know yet that it has been replaced.
fn leads(server: &mut ServerConnection) -> anyhow::Result<bool> {
    Ok(answers_reads(server)? && server.info(ANSWER_WAIT)?.text("raft_role") == "leader")
}

async fn copy_log(id: u16, output: ChildStderr, log: Arc<Mutex<Log>>) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let line = format!("[{id}] {line}\n");
        match &mut *log.lock().expect("no thread panics with the log") {
            Log::Held(lines) => lines.push_str(&line),
            // An error is ignored: if the disk is full, the servers report that themselves.
            Log::File(file) => drop(file.write_all(line.as_bytes())),
        }
    }
}
