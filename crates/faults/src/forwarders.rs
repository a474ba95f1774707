//! Faults of single connections. A forwarder stands on each path from a machine or a client to a machine. It
//! can cut the connections, and delay or hold back each direction. It delivers bytes complete and in order.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use quorate_sim::world::prng::Prng;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::network::address;
use crate::setup::Setup;

/// The most bytes of one read. Messages can be split anywhere.
const CHUNK_BYTES_MAX: u64 = 16 << 10;
/// The most pieces in transit per direction; then the sender must wait.
const CHUNKS_MAX: usize = 4_096;
/// The third byte in the addresses of client 0. Lower numbers stand for machines.
const FIRST_CLIENT: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Direction {
    /// From the side that opened the connection.
    Forward,
    /// To the side that opened the connection.
    Back,
}

/// One fault of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Trouble {
    /// Connections break, and cannot be opened again.
    Cut,
    /// Connections break, but can be opened again at once.
    Break,
    /// Bytes are held back. At the end they are delivered, or lost with their connections.
    Hold { directions: &'static [Direction], loses: bool },
    /// Bytes arrive late, by at least half of this time.
    Delay { directions: &'static [Direction], by_ms: u64 },
}

/// The paths that a fault affects, relative to the machine that it hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Paths {
    /// From the machine to a second machine.
    Link,
    /// From the machine to all other machines.
    From,
    /// From all other machines to the machine.
    To,
    /// Between the machine and all other machines.
    Around,
    /// All paths of the machine, including those of clients.
    All,
    /// From all clients to the machine.
    FromClients,
    /// From one client to the machine.
    FromClient(u32),
    /// From one client to all machines.
    OfClient(u32),
}

/// The side of a path that opens the connections.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    Machine(usize),
    Client(u32),
}

impl Source {
    /// The address of the forwarder from this source to a machine.
    pub(crate) fn forwarder(self, to: usize) -> Ipv4Addr {
        let from = match self {
            Self::Machine(machine) => machine,
            Self::Client(client) => FIRST_CLIENT + client as usize,
        };
        let byte = |number| u8::try_from(number).expect("a set-up has few machines and clients");
        Ipv4Addr::new(10, 78, byte(from), byte(to))
    }
}

struct Path {
    from: Source,
    to: usize,
    state: watch::Sender<PathState>,
    is_used: AtomicBool,
}

#[derive(Default)]
struct PathState {
    /// Several faults can overlap; then the worst applies.
    troubles: Vec<Trouble>,
    /// Counts breaks, because a connection sees only the latest value.
    breaks: u64,
}

impl Path {
    fn is_among(&self, paths: Paths, machines: &[usize]) -> bool {
        let is_to = machines.contains(&self.to);
        match (paths, self.from) {
            (Paths::Link, Source::Machine(from)) => machines == [from, self.to],
            (Paths::From, Source::Machine(from)) => machines.contains(&from),
            (Paths::Around | Paths::All, Source::Machine(from)) => machines.contains(&from) || is_to,
            (Paths::To, Source::Machine(_)) | (Paths::All | Paths::FromClients, Source::Client(_)) => is_to,
            (Paths::FromClient(client), Source::Client(from)) => client == from && is_to,
            (Paths::OfClient(client), Source::Client(from)) => client == from,
            _ => false,
        }
    }
}

impl PathState {
    fn holds(&self, direction: Direction) -> bool {
        let holds =
            |it: &Trouble| matches!(it, Trouble::Hold { directions, .. } if directions.contains(&direction));
        self.troubles.iter().any(holds)
    }

    fn delay_ms(&self, direction: Direction) -> u64 {
        let delay = |trouble: &Trouble| match *trouble {
            Trouble::Delay { directions, by_ms } if directions.contains(&direction) => by_ms,
            Trouble::Cut | Trouble::Break | Trouble::Hold { .. } | Trouble::Delay { .. } => 0,
        };
        self.troubles.iter().map(delay).max().unwrap_or(0)
    }
}

/// All forwarders of a run, in one thread.
pub(crate) struct Forwarders {
    paths: Vec<Arc<Path>>,
    _runtime: Runtime,
}

impl Forwarders {
    /// Opens all paths, without faults. The network of the run must exist. `seed` decides the delays.
    pub(crate) fn new(setup: &Setup, peer_port: u16, seed: u64) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (mut paths, mut prng) = (Vec::new(), Prng::new(seed));
        for to in 1..=setup.machines {
            let machines = (1..=setup.machines).filter(|from| *from != to);
            let machines = machines.map(|from| (Source::Machine(from), peer_port));
            let clients = (0..setup.client.count()).map(|from| (Source::Client(from), setup.client.port));
            for (from, port) in machines.chain(clients) {
                let own = SocketAddr::from((from.forwarder(to), port));
                let listener = runtime.block_on(TcpListener::bind(own));
                let listener = listener.with_context(|| format!("a forwarder cannot listen on {own}"))?;
                let path =
                    Arc::new(Path { from, to, state: watch::Sender::default(), is_used: false.into() });
                runtime.spawn(accept(Arc::clone(&path), listener, port, prng.fork()));
                paths.push(path);
            }
        }
        Ok(Self { paths, _runtime: runtime })
    }

    pub(crate) fn begin(&self, trouble: Trouble, paths: Paths, machines: &[usize]) {
        self.change(paths, machines, |state| {
            state.troubles.push(trouble);
            state.breaks += u64::from(matches!(trouble, Trouble::Cut | Trouble::Break));
        });
    }

    /// Undoes one `begin` with the same arguments.
    pub(crate) fn end(&self, trouble: Trouble, paths: Paths, machines: &[usize]) {
        self.change(paths, machines, |state| {
            let at = state.troubles.iter().position(|it| *it == trouble).expect("a fault ends once");
            state.troubles.swap_remove(at);
            state.breaks += u64::from(matches!(trouble, Trouble::Hold { loses: true, .. }));
        });
    }

    fn change(&self, paths: Paths, machines: &[usize], change: impl Fn(&mut PathState)) {
        for path in self.paths.iter().filter(|path| path.is_among(paths, machines)) {
            path.state.send_modify(&change);
        }
    }

    /// If the servers reach each other directly, the faults between them have no effect.
    pub(crate) fn are_used_by_servers(&self) -> bool {
        let mut between_machines = self.paths.iter().filter(|path| matches!(path.from, Source::Machine(_)));
        between_machines.any(|path| path.is_used.load(Ordering::Relaxed))
    }
}

async fn accept(path: Arc<Path>, listener: TcpListener, port: u16, mut prng: Prng) {
    loop {
        // For example, out of file descriptors. The client tries again.
        let Ok((dialled, _)) = listener.accept().await else { continue };
        path.is_used.store(true, Ordering::Relaxed);
        tokio::spawn(serve(Arc::clone(&path), dialled, port, prng.fork()));
    }
}

/// One connection from start to end.
async fn serve(path: Arc<Path>, dialled: TcpStream, port: u16, mut prng: Prng) {
    let mut state = path.state.subscribe();
    let (is_cut, breaks) = {
        let now = state.borrow_and_update();
        (now.troubles.contains(&Trouble::Cut), now.breaks)
    };
    if is_cut {
        return;
    }
    // If the server refuses, the client sees a closed connection.
    let Ok(server) = TcpStream::connect((address(path.to), port)).await else { return };
    // Half of the breaks lose the data in the socket buffers.
    if prng.chance(0.5) {
        let _ = (dialled.set_zero_linger(), server.set_zero_linger());
    }
    let _ = (dialled.set_nodelay(true), server.set_nodelay(true));
    let (from_client, to_client) = dialled.into_split();
    let (from_server, to_server) = server.into_split();
    let forward = pump(&path, Direction::Forward, from_client, to_server, prng.fork());
    let back = pump(&path, Direction::Back, from_server, to_client, prng.fork());
    tokio::select! {
        // The break comes first, or a hold that loses its bytes could still deliver them.
        biased;
        _ = state.wait_for(|state| state.breaks != breaks) => {}
        _ = async { tokio::try_join!(forward, back) } => {}
    }
}

/// Copies one direction until it ends. An error means that the receiver is gone.
async fn pump(
    path: &Path,
    direction: Direction,
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut prng: Prng,
) -> io::Result<()> {
    let (chunks, mut arrived) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let receive = async move {
        loop {
            let mut chunk = vec![0; prng.between(1, CHUNK_BYTES_MAX) as usize];
            // If the sender was killed, its earlier bytes are still delivered.
            let bytes = from.read(&mut chunk).await.unwrap_or(0);
            if bytes == 0 {
                return Ok(());
            }
            chunk.truncate(bytes);
            let longest = path.state.borrow().delay_ms(direction);
            let due = Instant::now() + Duration::from_millis(prng.between(longest / 2, longest));
            if chunks.send((due, chunk)).await.is_err() {
                return Ok(());
            }
        }
    };
    let deliver = async move {
        let mut state = path.state.subscribe();
        while let Some((due, chunk)) = arrived.recv().await {
            sleep_until(due).await;
            if state.wait_for(|state| !state.holds(direction)).await.is_err() {
                return Ok(());
            }
            to.write_all(&chunk).await?;
        }
        // The end of the stream is held back, too.
        let _ = state.wait_for(|state| !state.holds(direction)).await;
        to.shutdown().await
    };
    tokio::try_join!(receive, deliver).map(|_| ())
}
