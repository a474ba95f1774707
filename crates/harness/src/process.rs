//! Any program as a child process, with its log.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::waits::{LATE, try_closely};
use crate::{SOON, try_for, wait_for};

/// How many lines of each log a failed test shows.
const SHOWN_LINES: usize = 20;

/// A child process. Dropping this kills it, so a test that fails leaves no process behind.
pub struct Process {
    /// For its pipes and its status.
    pub child: Child,
    log: Arc<Mutex<String>>,
}

impl Process {
    /// Starts a program without input. Its standard output is a pipe, and its standard error becomes the log.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        Self::spawn_as(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Starts a program with the input and output that the command names. If its standard error is a pipe, it
    /// becomes the log.
    #[track_caller]
    pub fn spawn_as(command: &mut Command) -> Self {
        let child = command.spawn();
        let child = child.unwrap_or_else(|error| {
            panic!("{command:?}: {error}; CONTRIBUTING.md lists the programs that tests need")
        });
        let mut process = Self { child, log: Arc::default() };
        if let Some(err) = process.child.stderr.take() {
            process.read_log(err);
        }
        process
    }

    /// Begins to read the log from here, until its end.
    pub fn read_log(&self, source: impl Read + Send + 'static) {
        let into = Arc::clone(&self.log);
        std::thread::spawn(move || {
            for line in BufReader::new(source).lines().map_while(Result::ok) {
                let mut log = into.lock().unwrap();
                log.push_str(&line);
                log.push('\n');
            }
        });
    }

    /// The lines of the log that have arrived.
    pub fn log(&self) -> String {
        self.log.lock().unwrap().clone()
    }

    /// Waits until the log contains `text`: a client can see what happened before the line arrives here.
    #[track_caller]
    pub fn has_logged(&self, text: &str) {
        let found = try_for(SOON, || self.log.lock().unwrap().contains(text).then_some(()).ok_or(()));
        assert!(found.is_ok(), "timeout while waiting for '{text}' in the log:\n{}", self.log());
    }

    /// The id of the process.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// The most memory that the process has had, in bytes.
    pub fn peak_bytes(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
    }

    /// Sends a signal. The process must not have been waited for.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// The exit status, if the process has ended.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits until the process exits, and returns its status.
    #[track_caller]
    pub(crate) fn wait(&mut self, limit: Duration) -> ExitStatus {
        let Ok(status) = try_closely(limit, || self.status().ok_or(())) else {
            panic!("the process still runs after {limit:?}; the log says:\n{}", self.log())
        };
        status
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGTERM and waits for the end.
    #[track_caller]
    pub fn stop(mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait(LATE)
    }

    /// Waits until a process that says little exits. Returns its exit code, and all its output.
    #[track_caller]
    pub fn finished(mut self) -> (i32, String) {
        let out = self.child.stdout.take().expect("a pipe");
        let (code, log) = self.ended();
        (code.expect("no signal ends it"), io::read_to_string(out).unwrap() + &log)
    }

    /// Waits until the process exits. Returns its exit code and log.
    #[track_caller]
    pub fn ended(mut self) -> (Option<i32>, String) {
        let status = self.wait(SOON);
        // The thread that reads the log holds it until the end.
        wait_for("the end of the log", || (Arc::strong_count(&self.log) == 1).then_some(()));
        (status.code(), self.log())
    }
}

impl Drop for Process {
    #[allow(clippy::print_stderr, reason = "it belongs to the output of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let state =
                self.child.try_wait().ok().flatten().map_or("running".to_owned(), |it| it.to_string());
            let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
            eprintln!("process {} ({state}) has logged at last:\n{end}", self.child.id());
        }
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A program that reads lines and prints lines. Dropping this kills it.
pub struct Dialogue {
    /// For signals and its status.
    pub process: Process,
    out: BufReader<ChildStdout>,
}

impl Dialogue {
    /// Starts the program with pipes for its standard input and output.
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        let mut process = Process::spawn_as(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let out = BufReader::new(process.child.stdout.take().unwrap());
        Self { process, out }
    }

    /// Sends a line.
    pub fn say(&mut self, line: &str) {
        writeln!(self.process.child.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// The next line that the program prints, without its end. It is empty if the program has ended.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}
