//! The one port of a temporary cluster. Each connection is passed on to a running server, and ends when that
//! server dies. The forwarder never retries a command, because that would hide the duplicates that a test
//! looks for.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context as _;
use bytes::BytesMut;
use quorate_basis::open_files;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::HOST;
use super::lost_replies::{Conversation, Faults};
use super::servers::Servers;
use crate::cli::LOOK_EVERY;

/// The number of clients for which the forwarder asks for file descriptors. Each client needs two.
const CONNECTIONS: usize = 20_000;
/// The most connections that wait to be accepted.
const BACKLOG: u32 = 4_096;
/// How long the connections of a frozen server stay open while another server runs.
const FROZEN_WAIT: Duration = Duration::from_secs(2);
/// The most bytes of one read.
const READ_BYTES: usize = 16 << 10;

/// Forwards until the process ends, also if this handle is dropped.
#[derive(Clone)]
pub(super) struct Forwarder {
    port: u16,
    targets: watch::Sender<Targets>,
    faults: Arc<Mutex<Faults>>,
}

/// The client ports of the servers that are not dead.
#[derive(Clone, Default)]
struct Targets {
    /// The leader comes first.
    running: Vec<u16>,
    frozen: Vec<u16>,
}

impl Forwarder {
    pub(super) fn start() -> anyhow::Result<Self> {
        open_files::raise_limit(2 * CONNECTIONS);
        let socket = TcpSocket::new_v4()?;
        socket.bind(format!("{HOST}:0").parse()?).context("cannot find a free port")?;
        let forwarder = Self {
            port: socket.local_addr()?.port(),
            targets: watch::Sender::default(),
            faults: Arc::default(),
        };
        tokio::spawn(forwarder.clone().accept(socket.listen(BACKLOG)?));
        Ok(forwarder)
    }

    pub(super) fn url(&self) -> String {
        format!("redis://{HOST}:{}", self.port)
    }

    pub(super) fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().expect("no task panics with the faults")
    }

    /// Lets new connections go to the leader, or else to another running server. They go to a frozen server
    /// only if no server runs, and then hang as they would without the forwarder.
    pub(super) fn route(&self, servers: &Servers, leader: u16) {
        let mut ids = servers.running();
        ids.sort_by_key(|id| *id != leader);
        let ports = |ids: Vec<u16>| ids.into_iter().map(|id| servers.site.ports_of(id).client).collect();
        self.targets.send_replace(Targets { running: ports(ids), frozen: ports(servers.frozen()) });
    }

    async fn accept(self, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((client, _)) => drop(tokio::spawn(self.clone().connect(client))),
                // The process has no file descriptor left, until a connection ends.
                Err(_) => sleep(LOOK_EVERY).await,
            }
        }
    }

    /// An error closes both connections, which is all that the client would see without the forwarder.
    async fn connect(self, client: TcpStream) -> io::Result<()> {
        let Targets { running, frozen } = self.targets.borrow().clone();
        for port in running.into_iter().chain(frozen) {
            if let Ok(server) = TcpStream::connect((HOST, port)).await {
                return tokio::select! {
                    result = self.forward(client, server) => result,
                    () = self.give_up(port) => Ok(()),
                };
            }
        }
        Ok(())
    }

    /// Returns when a load balancer would close the connections of this server. Otherwise, a plain client
    /// would wait forever, and Quorate's client libraries for ten seconds.
    async fn give_up(&self, port: u16) {
        let is_replaced = |targets: &Targets| targets.frozen.contains(&port) && !targets.running.is_empty();
        let mut targets = self.targets.subscribe();
        while targets.wait_for(is_replaced).await.is_ok() {
            if timeout(FROZEN_WAIT, targets.wait_for(|targets| !is_replaced(targets))).await.is_err() {
                return;
            }
        }
    }

    async fn forward(&self, mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (mut client_reader, mut client_writer) = client.split();
        let (mut server_reader, mut server_writer) = server.split();
        let mut conversation = Conversation::new();
        let mut commands = BytesMut::with_capacity(READ_BYTES);
        let mut replies = BytesMut::with_capacity(READ_BYTES);
        let mut is_client_sending = true;
        while !(conversation.has_lost_reply() && conversation.to_client.is_empty()) {
            let wants_commands = is_client_sending && conversation.wants_commands();
            let wants_replies = conversation.to_client.is_empty();
            let Conversation { to_client, to_server, .. } = &mut conversation;
            tokio::select! {
                read = client_reader.read_buf(&mut commands), if wants_commands => {
                    if read? == 0 {
                        is_client_sending = false;
                        server_writer.shutdown().await?;
                    }
                    conversation.client_sends(&commands, &mut self.faults());
                    commands.clear();
                }
                read = server_reader.read_buf(&mut replies), if wants_replies => {
                    if read? == 0 {
                        break;
                    }
                    conversation.server_sends(&replies, &mut self.faults());
                    replies.clear();
                }
                written = server_writer.write_buf(to_server), if !to_server.is_empty() => {
                    // The server may have sent an error before it has closed, so its replies are still read.
                    if written.is_err() {
                        to_server.clear();
                        is_client_sending = false;
                    }
                }
                written = client_writer.write_buf(to_client), if !to_client.is_empty() => {
                    written?;
                }
            }
        }
        Ok(())
    }
}
