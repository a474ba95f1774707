//! Whole machines: `quorate init`, `serve` with a supervisor, and `quorate machines`. Each machine has an
//! address of its own on the loopback network, and all machines use the same ports.

mod console;
mod discovery;
mod interrupted;
mod moving;
mod repair;
mod service;
mod zones;

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use quorate_harness::{Client, Plan, SOON, Server, free_ports, ok, pause, quorate, run, wait_for};
use quorate_resp::Frame;
use rustix::process::Pid;
use serde_json::Value;
use tempfile::TempDir;

/// A database in each of the first two groups.
const DATABASES: [&str; 2] = ["2", "1"];

/// The host name of the machine with this number.
fn host(number: usize) -> String {
    format!("127.0.1.{number}")
}

/// Machines with the files of one `quorate init`. The first three machines are those in the settings.
pub(crate) struct Fleet {
    groups: u8,
    /// The ports for clients, for other servers, and for HTTP.
    ports: [u16; 3],
    /// Lines that replace those of `init` about TLS and the first password. `{half}` stands for half of the
    /// machine's number.
    settings: String,
    running: BTreeMap<usize, Server>,
    folder: TempDir,
}

impl Fleet {
    /// Machines without TLS and passwords, of which none runs yet.
    fn plan(groups: u8) -> Self {
        let folder = TempDir::new().unwrap();
        let out = folder.path().join("etc").display().to_string();
        let (code, _, err) =
            run(&["init", &host(1), &host(2), &host(3), "--groups", &groups.to_string(), "--out", &out], b"");
        assert_eq!(code, 0, "{err}");
        let ports = [(); 3].map(|()| free_ports((0..=u16::from(groups)).map(|group| 10 * group).chain([1])));
        Self { groups, ports, settings: String::new(), running: BTreeMap::new(), folder }
    }

    /// A cluster on three machines.
    pub(crate) fn bootstrap(groups: u8) -> Self {
        Self::plan(groups).founded()
    }

    fn founded(mut self) -> Self {
        self.start([1, 2, 3]);
        self.succeeds(1, "machines bootstrap");
        self
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn data(&self, number: usize) -> PathBuf {
        self.path(&format!("data-{number}"))
    }

    /// Writes the settings of one machine: those of `init`, with the machine's own address and directory.
    fn write_settings(&self, number: usize) -> PathBuf {
        let written = std::fs::read_to_string(self.path("etc/quorate.toml")).unwrap();
        let kept = written
            .lines()
            .filter(|line| ["machines", "groups", "cluster-key"].iter().any(|name| line.starts_with(name)));
        let (host, [listen, peer, http]) = (host(number), self.ports);
        let text = format!(
            "{}\ndata = {:?}\nlisten = \"{host}:{listen}\"\npeer-listen = \"{host}:{peer}\"\nhttp-listen = \"{host}:{http}\"\n\
             disk-reserve = \"0\"\n{}",
            kept.collect::<Vec<_>>().join("\n"),
            self.data(number),
            self.settings.replace("{host}", &host).replace("{half}", &(number / 2).to_string()),
        );
        let file = self.path(&format!("etc/{number}.toml"));
        std::fs::write(&file, text).unwrap();
        file
    }

    fn spawn(&self, command: &mut Command) -> Server {
        let plan = Plan { port: self.ports[0], ..Plan::alone(self.folder.path()) };
        plan.spawn_as(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Starts these machines, and waits until they are ready.
    fn start(&mut self, numbers: impl IntoIterator<Item = usize>) {
        let serve = |number| {
            (number, self.spawn(quorate().args(["serve", "--config"]).arg(self.write_settings(number))))
        };
        for (number, mut machine) in numbers.into_iter().map(serve).collect::<Vec<_>>() {
            assert!(machine.ready_line().starts_with("ready id="), "{}", machine.log());
            self.running.insert(number, machine);
        }
    }

    /// The processes that the supervisor of this machine has started, by their groups. The proxy is group 0.
    fn children(&self, number: usize) -> BTreeMap<u8, Pid> {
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
    fn kill(&mut self, number: usize) {
        let children = self.children(number);
        self.running[&number].signal(rustix::process::Signal::STOP);
        for child in children.values() {
            // The child may have ended by itself.
            let _ = rustix::process::kill_process(*child, rustix::process::Signal::KILL);
        }
        self.running.remove(&number).unwrap().kill();
    }

    fn wipe(&mut self, number: usize) {
        self.kill(number);
        wait_for("the empty disk", || std::fs::remove_dir_all(self.data(number)).ok());
    }

    /// A command as an operator types it on this machine. `#3` stands for the name of machine 3.
    fn command(&self, on: usize, line: &str) -> Command {
        let word = |word: &str| {
            word.strip_prefix('#').map_or(word.to_owned(), |number| host(number.parse().unwrap()))
        };
        let mut command = quorate();
        command.args(line.split(' ').map(word)).env("QUORATE_CONFIG", self.path(&format!("etc/{on}.toml")));
        command.current_dir(self.folder.path()).stdin(Stdio::null());
        command
    }

    /// Returns the exit code of a command, and all its output.
    fn run(&self, on: usize, line: &str) -> (i32, String) {
        let output = self.command(on, line).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn succeeds(&self, on: usize, line: &str) -> String {
        let (code, said) = self.run(on, line);
        assert_eq!(code, 0, "{line}: {said}\n{}", self.logs());
        said
    }

    /// Waits until the output of a command contains this text, and returns the output.
    #[track_caller]
    fn says(&self, on: usize, line: &str, text: &str) -> String {
        let deadline = std::time::Instant::now() + SOON;
        loop {
            let (_, said) = self.run(on, line);
            if said.contains(text) {
                return said;
            }
            assert!(
                std::time::Instant::now() < deadline,
                "{line} does not say '{text}':\n{said}\n{}",
                self.logs()
            );
            pause();
        }
    }

    /// The end of the log of each running machine.
    fn logs(&self) -> String {
        let end = |(number, machine): (&usize, &Server)| {
            let log = machine.log();
            let lines: Vec<&str> = log.lines().collect();
            format!("--- machine {number}\n{}\n", lines[lines.len().saturating_sub(25)..].join("\n"))
        };
        self.running.iter().map(end).collect()
    }

    /// For each listed machine, how many groups it holds or leads. `field` is `groups` or `leads`.
    fn counts(&self, on: usize, field: &str) -> BTreeMap<usize, usize> {
        let list: Value = serde_json::from_str(&self.succeeds(on, "machines list --json")).unwrap();
        let count = |machine: &Value| {
            let number = machine["name"].as_str().unwrap().rsplit('.').next().unwrap().parse().unwrap();
            (number, machine[field].as_array().unwrap().len())
        };
        list["machines"].as_array().unwrap().iter().map(count).collect()
    }

    pub(crate) fn client(&self, number: usize) -> Client {
        Client::of(TcpStream::connect((host(number), self.ports[0])).unwrap())
    }

    /// A proxy beside an application, which is given the address of only one machine.
    fn proxy(&self, number: usize, flags: &[&str]) -> Server {
        let servers = format!("{}:{}", host(number), self.ports[0]);
        crate::clients::proxy::start(&servers, &[&["--groups", &self.groups.to_string()], flags].concat())
    }

    pub(crate) fn http_address(&self, number: usize) -> (String, u16) {
        (host(number), self.ports[2])
    }

    /// Asks the HTTP port of a machine.
    pub(crate) fn http(&self, number: usize, path: &str) -> (u16, String) {
        crate::operation::http::ask_at(&host(number), self.ports[2], path)
    }
}

/// An application that counts in two databases through one proxy. Each answer must be the next number.
struct Shop {
    paid: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<()>,
    proxy: Server,
}

impl Shop {
    fn open(proxy: Server) -> Self {
        let (paid, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, ends, mut client) = (Arc::clone(&paid), Arc::clone(&is_over), proxy.client());
        let thread = std::thread::spawn(move || {
            while !ends.load(Ordering::Relaxed) {
                let next = count.load(Ordering::Relaxed) + 1;
                for database in DATABASES {
                    assert_eq!(client.call(&["SELECT", database]), ok());
                    assert_eq!(client.call(&["INCR", "paid"]), Frame::Integer(next.cast_signed()));
                }
                count.store(next, Ordering::Relaxed);
                pause();
            }
        });
        let shop = Self { paid, is_over, thread, proxy };
        shop.goes_on();
        shop
    }

    #[track_caller]
    fn goes_on(&self) {
        let enough = self.paid.load(Ordering::Relaxed) + 5;
        wait_for("more payments", || {
            assert!(!self.thread.is_finished(), "the shop has failed. Its proxy says:\n{}", self.proxy.log());
            (self.paid.load(Ordering::Relaxed) >= enough).then_some(())
        });
    }

    /// Returns the number of payments.
    #[track_caller]
    fn close(self) -> u64 {
        self.goes_on();
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        self.paid.load(Ordering::Relaxed)
    }
}

/// The number of payments in each database.
fn payments(client: &mut Client) -> [String; 2] {
    DATABASES.map(|database| {
        assert_eq!(client.call(&["SELECT", database]), ok());
        quorate_harness::text(&client.call(&["GET", "paid"]))
    })
}
