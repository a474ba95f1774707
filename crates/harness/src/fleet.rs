//! Whole machines with supervisors, as `quorate init` sets them up. Each machine has an address of its own on
//! the loopback network, and all machines use the same ports.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{Client, SOON, Server, ask_at, free_ports, quorate, succeeds, try_for, wait_for};

/// The host name of the machine with this number.
pub fn host(number: usize) -> String {
    format!("127.0.1.{number}")
}

/// Machines with the files of one `quorate init`. The first three machines are those in the settings.
pub struct Fleet {
    groups: u8,
    /// The ports for clients, for other servers, and for HTTP.
    pub ports: [u16; 3],
    /// Lines that replace those of `init` about TLS and the first password. `{half}` stands for half of the
    /// machine's number.
    pub settings: String,
    /// The machines whose settings name each other instead of the first three machines.
    pub apart: Vec<usize>,
    /// The machines that listen for servers on another address than that of their name, as behind a firewall.
    pub hidden: Vec<usize>,
    /// The supervisors, by the numbers of their machines.
    pub running: BTreeMap<usize, Server>,
    directory: TempDir,
}

impl Fleet {
    /// Machines without TLS and passwords, of which none runs yet.
    pub fn plan(groups: u8) -> Self {
        Self::plan_for_splits(groups, groups)
    }

    /// Like [`Self::plan`], with free ports for up to `groups_max` groups.
    pub fn plan_for_splits(groups: u8, groups_max: u8) -> Self {
        let directory = TempDir::new().unwrap();
        let out = directory.path().join("etc").display().to_string();
        succeeds(&["init", &host(1), &host(2), &host(3), "--groups", &groups.to_string(), "--out", &out]);
        let ports =
            [(); 3].map(|()| free_ports((0..=u16::from(groups_max)).map(|group| 10 * group).chain([1])));
        let (apart, hidden) = Default::default();
        Self { groups, ports, settings: String::new(), apart, hidden, running: BTreeMap::new(), directory }
    }

    /// A cluster on three machines.
    pub fn bootstrap(groups: u8) -> Self {
        Self::plan(groups).founded()
    }

    /// Starts the first three machines, and creates the cluster on them.
    pub fn founded(mut self) -> Self {
        self.start([1, 2, 3]);
        self.succeeds(1, "machines bootstrap");
        self
    }

    /// The path of a file in the directory in which commands run.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The data directory of a machine.
    pub fn data(&self, number: usize) -> PathBuf {
        self.path(&format!("data-{number}"))
    }

    /// Writes the settings of one machine: those of `init`, with the machine's own address and directory.
    pub fn write_settings(&self, number: usize) -> PathBuf {
        let written = std::fs::read_to_string(self.path("etc/quorate.toml")).unwrap();
        let kept = written
            .lines()
            .filter(|line| ["machines", "groups", "cluster-key"].iter().any(|name| line.starts_with(name)));
        let kept =
            kept.filter(|line| !(line.starts_with("cluster-key") && self.settings.contains("peer-certs")));
        let own =
            format!("machines = \"{}\"", Vec::from_iter(self.apart.iter().copied().map(host)).join(", "));
        let kept =
            kept.map(
                |line| if line.starts_with("machines") && self.apart.contains(&number) { &own } else { line },
            );
        let (host, [listen, peer, http]) = (host(number), self.ports);
        let peer = match self.hidden.contains(&number) {
            true => format!("127.0.2.{number}:{peer}\"\nmachine-name = \"{host}"),
            false => format!("{host}:{peer}"),
        };
        let text = format!(
            "{}\ndata = {:?}\nlisten = \"{host}:{listen}\"\npeer-listen = \"{peer}\"\nhttp-listen = \"{host}:{http}\"\n\
             disk-reserve = \"0\"\n{}",
            kept.collect::<Vec<_>>().join("\n"),
            self.data(number),
            self.settings.replace("{host}", &host).replace("{half}", &(number / 2).to_string()),
        );
        let file = self.path(&format!("etc/{number}.toml"));
        std::fs::write(&file, text).unwrap();
        file
    }

    /// Starts a command that may listen on the port for clients, without waiting.
    pub fn spawn(&self, command: &mut Command) -> Server {
        Server::spawn(command, self.ports[0])
    }

    /// Starts these machines, and waits until they are ready.
    pub fn start(&mut self, numbers: impl IntoIterator<Item = usize>) {
        let serve = |number| {
            (number, self.spawn(quorate().args(["serve", "--config"]).arg(self.write_settings(number))))
        };
        for (number, mut machine) in numbers.into_iter().map(serve).collect::<Vec<_>>() {
            assert!(machine.ready_line().starts_with("ready id="), "{}", machine.log());
            self.running.insert(number, machine);
        }
    }

    /// The processes that the supervisor of this machine has started, by their groups. The proxy is group 0.
    pub fn children(&self, number: usize) -> BTreeMap<u8, Pid> {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.running[&number].pid().as_raw_nonzero()))
            .unwrap();
        let pids: String = tasks
            .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("children")).ok())
            .collect();
        let child = |pid: &str| {
            let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            let group = arguments.split_once("{\"group\":")?.1.split(',').next()?.parse().ok()?;
            Some((group, Pid::from_raw(pid.parse().ok()?)?))
        };
        pids.split_whitespace().filter_map(child).collect()
    }

    /// Kills all processes of a machine at once.
    pub fn kill(&mut self, number: usize) {
        let children = self.children(number);
        self.running[&number].signal(Signal::STOP);
        for child in children.values() {
            // The child may have ended by itself.
            let _ = kill_process(*child, Signal::KILL);
        }
        self.running.remove(&number).unwrap().kill();
    }

    /// Kills a machine, and deletes its data.
    pub fn wipe(&mut self, number: usize) {
        self.kill(number);
        wait_for("the empty disk", || std::fs::remove_dir_all(self.data(number)).ok());
    }

    /// A command as an operator types it on this machine. `#3` stands for the name of machine 3.
    pub fn command(&self, on: usize, line: &str) -> Command {
        let word = |word: &str| {
            word.strip_prefix('#').map_or(word.to_owned(), |number| host(number.parse().unwrap()))
        };
        let mut command = quorate();
        command.args(line.split(' ').map(word)).env("QUORATE_CONFIG", self.path(&format!("etc/{on}.toml")));
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        command
    }

    /// Returns the exit code of a command, and all its output.
    pub fn run(&self, on: usize, line: &str) -> (i32, String) {
        let output = self.command(on, line).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Runs a command, which must succeed. Returns all its output.
    #[track_caller]
    pub fn succeeds(&self, on: usize, line: &str) -> String {
        let (code, said) = self.run(on, line);
        assert_eq!(code, 0, "{line}: {said}\n{}", self.logs());
        said
    }

    /// Waits until the output of a command contains this text, and returns the output.
    #[track_caller]
    pub fn says(&self, on: usize, line: &str, text: &str) -> String {
        let said = try_for(SOON, || {
            let (_, said) = self.run(on, line);
            if said.contains(text) { Ok(said) } else { Err(said) }
        });
        match said {
            Ok(said) => said,
            Err(said) => panic!("{line} does not say '{text}':\n{said}\n{}", self.logs()),
        }
    }

    /// The end of the log of each running machine.
    pub fn logs(&self) -> String {
        let end = |(number, machine): (&usize, &Server)| {
            let log = machine.log();
            let lines: Vec<&str> = log.lines().collect();
            format!("--- machine {number}\n{}\n", lines[lines.len().saturating_sub(25)..].join("\n"))
        };
        self.running.iter().map(end).collect()
    }

    /// For each listed machine, how many groups it holds or leads. `field` is `groups` or `leads`.
    pub fn counts(&self, on: usize, field: &str) -> BTreeMap<usize, usize> {
        let list: Value = serde_json::from_str(&self.succeeds(on, "machines list --json")).unwrap();
        let count = |machine: &Value| {
            let number = machine["name"].as_str().unwrap().rsplit('.').next().unwrap().parse().unwrap();
            (number, machine[field].as_array().unwrap().len())
        };
        list["machines"].as_array().unwrap().iter().map(count).collect()
    }

    /// Opens a connection to the proxy of a machine.
    pub fn client(&self, number: usize) -> Client {
        Client::of(TcpStream::connect((host(number), self.ports[0])).unwrap())
    }

    /// A proxy beside an application, which is given the address of only one machine.
    pub fn proxy(&self, number: usize, flags: &[&str]) -> Server {
        let servers = format!("{}:{}", host(number), self.ports[0]);
        Server::proxy(&servers, &[&["--groups", &self.groups.to_string()], flags].concat())
    }

    /// The host and the HTTP port of a machine.
    pub fn http_address(&self, number: usize) -> (String, u16) {
        (host(number), self.ports[2])
    }

    /// Asks the HTTP port of a machine.
    pub fn http(&self, number: usize, path: &str) -> (u16, String) {
        ask_at(&host(number), self.ports[2], path)
    }
}
