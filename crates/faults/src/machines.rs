//! The machines of a run: their processes, their directories and their logs.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use quorate_harness::try_for;
use quorate_resp::Frame;
use rustix::process::{Pid, Signal, kill_process};

use crate::clients::http_agent;
use crate::connection::Connection;
use crate::forwarders::Forwarders;
use crate::network::{Network, address};
use crate::setup::{Probe, Setup};

/// How long a machine gets to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for killed processes to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Machines<'a> {
    pub(crate) setup: &'a Setup,
    pub(crate) network: Network,
    forwarders: Option<Forwarders>,
    directory: &'a Path,
    processes: Vec<Process>,
    /// The processes that have ended although no fault has killed them.
    pub(crate) crashes: Vec<String>,
}

struct Process {
    machine: usize,
    /// An index into the set-up's `servers`.
    server: usize,
    child: Child,
}

pub(crate) fn log_file(directory: &Path, machine: usize) -> PathBuf {
    directory.join(format!("machine-{machine}.log"))
}

/// The directory that holds the directories of all machines.
pub(crate) fn data_directory(directory: &Path) -> PathBuf {
    directory.join("data")
}

impl<'a> Machines<'a> {
    /// Machines that are prepared, but not started.
    pub(crate) fn new(setup: &'a Setup, directory: &'a Path, seed: u64) -> Result<Self> {
        fs::create_dir(data_directory(directory))?;
        let network = Network::new(data_directory(directory).join("namespaces"), setup.machines)?;
        let forwarders = setup.peer_port.map(|port| Forwarders::new(setup, port, seed)).transpose()?;
        let machines =
            Self { setup, network, forwarders, directory, processes: Vec::new(), crashes: Vec::new() };
        for machine in machines.all() {
            fs::create_dir(data_directory(directory).join(machine.to_string()))?;
            if let Some(script) = &setup.prepare {
                machines.execute(machine, script).context("`prepare` failed")?;
            }
        }
        Ok(machines)
    }

    pub(crate) fn all(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.setup.machines
    }

    pub(crate) fn forwarders(&self) -> &Forwarders {
        self.forwarders.as_ref().expect("a set-up with faults of connections has forwarders")
    }

    fn command(&self, machine: usize, script: &str) -> Result<Command> {
        let mut command = self.network.shell(machine, script);
        command.env("MACHINE", machine.to_string()).env("ADDRESS", address(machine).to_string());
        let home = data_directory(self.directory).join(machine.to_string());
        self.complete(command, &home, &log_file(self.directory, machine))
    }

    fn complete(&self, mut command: Command, home: &Path, log: &Path) -> Result<Command> {
        let log = File::options().create(true).append(true).open(log)?;
        command.env("PROGRAM", &self.setup.program).env("HOME", home).current_dir(home);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok(command)
    }

    /// Runs a command on a machine, and waits for its end.
    pub(crate) fn execute(&self, machine: usize, script: &str) -> Result<()> {
        let status = self.command(machine, script)?.status()?;
        ensure!(status.success(), "{status}; see {}", log_file(self.directory, machine).display());
        Ok(())
    }

    /// Starts a process in the namespace of the clients. It ends with the run.
    pub(crate) fn start_beside_clients(&self, script: &str) -> Result<Child> {
        let mut command = Command::new("sh");
        command.args(["-ec", script]);
        let log = self.directory.join("beside-clients.log");
        Ok(self.complete(command, &data_directory(self.directory), &log)?.spawn()?)
    }

    /// Starts the servers of a machine that do not run.
    pub(crate) fn start(&mut self, machine: usize) -> Result<()> {
        self.note_crashes()?;
        for (server, script) in self.setup.servers.iter().enumerate() {
            if !self.processes.iter().any(|process| (process.machine, process.server) == (machine, server)) {
                let child = self.command(machine, script)?.spawn()?;
                self.processes.push(Process { machine, server, child });
            }
        }
        Ok(())
    }

    pub(crate) fn start_all(&mut self) -> Result<()> {
        self.all().try_for_each(|machine| self.start(machine))
    }

    pub(crate) fn note_crashes(&mut self) -> Result<()> {
        for mut process in std::mem::take(&mut self.processes) {
            let Some(status) = process.child.try_wait()? else {
                self.processes.push(process);
                continue;
            };
            self.crashes.push(format!("a server of machine {} ended by itself ({status})", process.machine));
        }
        Ok(())
    }

    /// A supervisor restarts a server that has panicked, so only the log shows the crash.
    pub(crate) fn note_panics(&mut self) -> Result<()> {
        for machine in self.all() {
            let log = fs::read(log_file(self.directory, machine))?;
            if let Some(line) =
                String::from_utf8_lossy(&log).lines().find(|line| line.contains("panicked at"))
            {
                self.crashes.push(format!("machine {machine} has logged a panic: {}", line.escape_debug()));
            }
        }
        Ok(())
    }

    /// Kills all processes of these machines at once.
    pub(crate) fn kill(&mut self, machines: &[usize]) -> Result<()> {
        self.note_crashes()?;
        // A process can start another process before the signal arrives.
        try_for(KILL_TIMEOUT, || match self.signal(machines, Signal::KILL)? {
            0 => Ok(()),
            left => Err(anyhow!("{left} processes still run {KILL_TIMEOUT:?} after SIGKILL")),
        })?;
        for mut process in self.processes.extract_if(.., |process| machines.contains(&process.machine)) {
            // A process that has just been started may not have entered its machine yet.
            process.child.kill()?;
            process.child.wait()?;
        }
        Ok(())
    }

    pub(crate) fn kill_all(&mut self) -> Result<()> {
        self.kill(&self.all().collect::<Vec<_>>())
    }

    /// Sends SIGTERM to a machine, and fails unless its servers exit with success.
    pub(crate) fn shut_down(&mut self, machine: usize) -> Result<()> {
        self.note_crashes()?;
        self.signal(&[machine], Signal::TERM)?;
        for mut process in self.processes.extract_if(.., |process| process.machine == machine) {
            let status = process.child.wait()?;
            ensure!(status.success(), "a server of machine {machine} has not shut down cleanly ({status})");
        }
        Ok(())
    }

    /// Sends a signal to all processes of these machines, and returns their number. `/proc` shows only the
    /// processes of this run, and their network namespace tells the machine.
    pub(crate) fn signal(&self, machines: &[usize], signal: Signal) -> Result<usize> {
        let inodes: Vec<u64> = machines.iter().map(|it| self.network.inode(*it)).collect::<Result<_>>()?;
        let mut count = 0;
        for entry in fs::read_dir("/proc")? {
            let entry = entry?;
            let pid = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
            // A process can end at any moment, so errors mean nothing here.
            if let Some(pid) = pid
                && fs::metadata(entry.path().join("ns/net")).is_ok_and(|it| inodes.contains(&it.ino()))
                && kill_process(pid, signal).is_ok()
            {
                count += 1;
            }
        }
        Ok(count)
    }

    /// Fails with the first probe of `ready` that does not hold.
    pub(crate) fn check_ready(&self) -> Result<()> {
        for probe in &self.setup.ready {
            let wanted = probe.machines.unwrap_or(self.setup.machines);
            let count = self.all().filter(|machine| holds(probe, *machine)).count();
            let Probe { port, ask, has, .. } = probe;
            ensure!(
                count >= wanted,
                "the probe {ask} (port {port}, has {has:?}) holds on {count} machines instead of {wanted}"
            );
        }
        Ok(())
    }
}

pub(crate) fn holds(probe: &Probe, machine: usize) -> bool {
    reply(probe, machine).is_some_and(|text| text.contains(&probe.has))
}

pub(crate) fn reply(probe: &Probe, machine: usize) -> Option<String> {
    let server = SocketAddr::from((address(machine), probe.port));
    if probe.ask.starts_with('/') {
        let response = http_agent(PROBE_TIMEOUT).get(format!("http://{server}{}", probe.ask)).call();
        return response.ok()?.body_mut().read_to_string().ok();
    }
    let words: Vec<&str> = probe.ask.split_whitespace().collect();
    let frame = Connection::to(server, PROBE_TIMEOUT).ok()?.ask(&words).ok()?;
    if matches!(frame, Frame::Error(_)) {
        return None;
    }
    Some(frame.as_text().map(|text| String::from_utf8_lossy(text).into_owned()).unwrap_or_default())
}
