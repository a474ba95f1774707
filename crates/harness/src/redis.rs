//! Redis, as a server or as a Sentinel. Unless a test names a program, it is the `redis-server` in `PATH`.

use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::{Client, Process, free_port, wait_for};

const PROGRAM: &str = "redis-server";

/// Redis on a free port, with a directory of its own. Dropping this kills it.
pub struct Redis {
    /// For signals.
    pub process: Process,
    /// The port for clients.
    pub port: u16,
    _directory: TempDir,
}

impl Redis {
    /// Starts an empty server, and waits until it listens.
    pub fn start() -> Self {
        Self::start_as("")
    }

    /// Like [`Self::start`], with another program, such as Valkey.
    pub fn start_program(program: &str) -> Self {
        Self::start_in(program, TempDir::new().unwrap(), "", &["--save", ""])
    }

    /// Starts a server with these lines in its file for settings, which it can change.
    pub fn start_as(settings: &str) -> Self {
        Self::start_in(PROGRAM, TempDir::new().unwrap(), settings, &["--save", ""])
    }

    /// Starts a server that begins with the data of this file.
    pub fn start_with(dump: &[u8]) -> Self {
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("dump.rdb"), dump).unwrap();
        Self::start_in(PROGRAM, directory, "", &["--save", ""])
    }

    /// Starts a Sentinel with these lines in its file for settings.
    pub fn sentinel(settings: &str) -> Self {
        Self::start_in(PROGRAM, TempDir::new().unwrap(), settings, &["--sentinel"])
    }

    fn start_in(program: &str, directory: TempDir, settings: &str, flags: &[&str]) -> Self {
        let (port, file) = (free_port(), directory.path().join("redis.conf"));
        std::fs::write(&file, settings).unwrap();
        let mut command = Command::new(program);
        command.arg(file).args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"]);
        let process = Process::spawn_as(command.arg(directory.path()).args(flags).stdout(Stdio::null()));
        wait_for(program, || Client::try_connect(port));
        Self { process, port, _directory: directory }
    }

    /// Opens a connection.
    #[track_caller]
    pub fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// The address as `quorate import` takes it.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }
}
