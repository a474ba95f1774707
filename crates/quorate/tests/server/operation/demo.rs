//! `quorate demo`: its printed commands work, its data is kept, and its servers never outlive it.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Stdio};

use quorate_harness::{
    Client, Dialogue, Process, assert_says, binary, bulk, eventually, free_ports, quorate, quorate_at, run,
    wait_for,
};
use rustix::process::Signal;
use tempfile::TempDir;

struct Demo {
    process: Process,
    out: BufReader<ChildStdout>,
    port: u16,
}

impl Demo {
    fn start(directory: &Path, port: u16) -> Self {
        Self::start_with(directory, port, &[])
    }

    fn start_with(directory: &Path, port: u16, flags: &[&str]) -> Self {
        let mut command = quorate();
        command.args(["demo", "--port", &port.to_string()]).args(flags).current_dir(directory);
        let mut process =
            Process::spawn_as(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()));
        let out = BufReader::new(process.child.stdout.take().unwrap());
        Self { process, out, port }
    }

    /// The commands that it prints.
    fn commands(&mut self) -> Vec<String> {
        let mut commands = Vec::new();
        let mut line = String::new();
        while !line.contains("Ctrl-C") {
            line.clear();
            if self.out.read_line(&mut line).unwrap() == 0 {
                self.process.has_logged("quorate: ");
                panic!("it has ended:\n{}", self.process.log());
            }
            if let Some(command) = line.strip_prefix("  ") {
                commands.push(command.trim_end().to_owned());
            }
        }
        commands
    }

    fn wait_until_no_server_is_left(&self) {
        eventually("the end of all servers", || {
            (0..3).all(|at| std::net::TcpStream::connect(("127.0.0.1", self.port + at)).is_err())
        });
    }
}

/// The first of three consecutive ports, which no other test uses, like their ports for peers and consoles.
fn free_row() -> u16 {
    free_ports((0..3).flat_map(|at| [at, at + 10_000, at + 11_000]))
}

fn shell(command: &str) -> String {
    let output = quorate_at("sh").args(["-c", command]).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_printed_commands_work_and_the_data_is_kept() {
    let directory = TempDir::new().unwrap();
    let port = free_row();
    let mut demo = Demo::start(directory.path(), port);
    let commands = demo.commands();
    let quorate: Vec<&String> =
        commands.iter().filter(|command| command.starts_with(binary().to_str().unwrap())).collect();
    let outputs: Vec<String> = quorate.iter().map(|command| shell(command)).collect();
    assert_eq!(outputs[..3], ["OK\n", "11\n", "hello world\n"]);
    assert!(outputs[3].contains("leader"), "{}", outputs[3]);
    // With redis-cli installed, its commands do the same.
    let redis: Vec<String> = commands
        .iter()
        .filter(|command| command.starts_with("redis-cli"))
        .map(|command| shell(command))
        .collect();
    assert_eq!(redis, ["OK\n", "11\n", "hello world\n"], "this test needs redis-cli");
    demo.process.signal(Signal::INT);
    assert_eq!(demo.process.child.wait().unwrap().code(), Some(0));
    demo.wait_until_no_server_is_left();
    assert!(directory.path().join("quorate-demo/3/identity").exists());
    let log = std::fs::read_to_string(directory.path().join("quorate-demo/log")).unwrap();
    assert!(log.contains("[3] ") && log.contains("leads"), "{log}");

    let mut again = Demo::start(directory.path(), port);
    again.commands();
    let mut client = Client::connect(port + 2);
    assert_eq!(client.call(&["GET", "greeting"]), bulk("hello world"));
    // Even if the demo is killed.
    again.process.child.kill().unwrap();
    again.wait_until_no_server_is_left();
}

#[test]
fn the_same_commands_work_with_two_groups() {
    let directory = TempDir::new().unwrap();
    let row = [0, 1, 2, 10, 11, 12, 20, 21, 22].into_iter();
    let port = free_ports(row.flat_map(|at| [at, at + 10_000, at + 11_000]));
    let mut demo = Demo::start_with(directory.path(), port, &["--groups", "2"]);
    let outputs: Vec<String> = demo.commands().iter().map(|command| shell(command)).collect();
    let (status, others) = outputs.split_last().unwrap();
    assert!(
        !others.is_empty() && others.chunks(3).all(|it| it == ["OK\n", "11\n", "hello world\n"]),
        "{others:?}"
    );
    assert!(status.contains("\nGroup 2: ") && status.matches("leader").count() >= 2, "{status}");
    let mut input = demo.process.child.stdin.take().unwrap();
    input.write_all(b"2\n").unwrap();
    eventually("the end of machine 2", || {
        [1, 11, 21].iter().all(|at| Client::try_connect(port + at).is_none())
    });
    assert_eq!(Client::connect(port).call(&["GET", "greeting"]), bulk("hello world"));
    demo.process.child.kill().unwrap();
    demo.wait_until_no_server_is_left();
}

#[test]
fn the_user_can_kill_a_server_and_start_it_again() {
    let directory = TempDir::new().unwrap();
    let mut demo = Demo::start(directory.path(), free_row());
    demo.commands();
    let mut input = demo.process.child.stdin.take().unwrap();
    let port = demo.port + 1;
    input.write_all(b"2\n").unwrap();
    eventually("the end of server 2", || Client::try_connect(port).is_none());
    assert_eq!(shell(&format!("{} put k v --servers 127.0.0.1:{}", binary().display(), demo.port)), "OK\n");
    input.write_all(b"4\n2\n").unwrap();
    wait_for("server 2", || {
        let answer = Client::try_connect(port)?.try_call(&["GET", "k"])?;
        (answer == bulk("v")).then_some(())
    });
}

#[test]
fn a_temporary_demo_prints_its_url_and_deletes_its_data() {
    let directory = TempDir::new().unwrap();
    let mut command = quorate();
    command.args(["demo", "--temporary", "--size", "1"]).env("TMPDIR", directory.path());
    let mut demo = Dialogue::start(command.current_dir(directory.path()));
    assert_says(&demo.line(), &["Starting one server"]);
    let port = demo.line().split_once(" redis://127.0.0.1:").unwrap().1.parse().unwrap();
    let put = (0..10).map(|_| demo.line()).find(|line| line.contains(" put ")).unwrap();
    assert_eq!(shell(&put), "OK\n");
    assert_eq!(Client::connect(port).call(&["GET", "greeting"]), bulk("hello"));
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    demo.process.signal(Signal::TERM);
    assert_eq!(demo.process.child.wait().unwrap().code(), Some(0));
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    for wrong in
        [&["demo", "--size", "1"][..], &["demo", "--json"], &["demo", "--temporary", "--data", "kept"]]
    {
        assert_eq!(run(wrong, b"").0, 2, "{wrong:?}");
    }
}

#[test]
fn a_port_in_use_is_an_error_before_anything_starts() {
    let directory = TempDir::new().unwrap();
    let port = free_row();
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port + 1)).unwrap();
    let output =
        quorate().args(["demo", "--port", &port.to_string()]).current_dir(directory.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let err = String::from_utf8(output.stderr).unwrap();
    assert!(err.contains(&format!("port {} is in use", port + 1)) && err.contains(" demo --port "), "{err}");
    assert!(!directory.path().join("quorate-demo").exists());
}

#[test]
fn the_help_names_all_ports() {
    let (code, help, _) = run(&["demo", "--help"], b"");
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(code, 0);
    assert_says(&help, &["N, N+1 and N+2", "10000 higher among themselves", "11000 higher for the console"]);
}
