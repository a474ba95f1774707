//! A proxy for each connection between servers and clients. It can delay, hold back and cut each direction.
//! It delivers bytes complete and in order.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_sim::world::prng::Prng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// The most bytes of one read. Messages can be split anywhere.
const CHUNK_BYTES_MAX: u64 = 16 << 10;
/// The most pieces in transit per direction; then the sender must wait.
const CHUNKS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the side that opened the connection.
    Forward,
    /// To the side that opened the connection.
    Back,
}

/// The current faults of a path. Several can overlap; then the worst applies.
#[derive(Clone, Debug, Default)]
struct PathState {
    /// The number of faults that close all connections.
    cuts: u32,
    /// Counts breaks, because a connection sees only the latest value.
    breaks: u64,
    forward: Slowness,
    back: Slowness,
}

#[derive(Clone, Debug, Default)]
struct Slowness {
    /// Bytes are held back while this is not 0.
    holds: u32,
    /// The longest of these delays applies.
    delays_ms: Vec<u64>,
}

impl PathState {
    fn of(&mut self, direction: Direction) -> &mut Slowness {
        match direction {
            Direction::Forward => &mut self.forward,
            Direction::Back => &mut self.back,
        }
    }

    fn slowness(&self, direction: Direction) -> &Slowness {
        match direction {
            Direction::Forward => &self.forward,
            Direction::Back => &self.back,
        }
    }
}

/// One fault of a path.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trouble {
    Cut,
    Hold(Direction),
    Delay(Direction, u64),
}

/// The path from one client or server to one server.
#[derive(Debug)]
pub(crate) struct Way {
    /// The port of the relay.
    pub(crate) port: u16,
    state: watch::Sender<PathState>,
    bytes: AtomicU64,
    broken: AtomicU64,
}

impl Way {
    /// A fault begins. [`Way::ends`] with the same value ends it.
    pub(crate) fn begins(&self, trouble: Trouble) {
        self.state.send_modify(|state| match trouble {
            Trouble::Cut => {
                state.cuts += 1;
                state.breaks += 1;
            }
            Trouble::Hold(direction) => state.of(direction).holds += 1,
            Trouble::Delay(direction, by_ms) => state.of(direction).delays_ms.push(by_ms),
        });
    }

    /// A fault ends. Everything that was held back is delivered.
    pub(crate) fn ends(&self, trouble: Trouble) {
        self.state.send_modify(|state| match trouble {
            Trouble::Cut => state.cuts -= 1,
            Trouble::Hold(direction) => state.of(direction).holds -= 1,
            Trouble::Delay(direction, by_ms) => {
                let delays = &mut state.of(direction).delays_ms;
                let at = delays.iter().position(|delay| *delay == by_ms).expect("a delay ends once");
                delays.swap_remove(at);
            }
        });
    }

    /// Breaks the current connections, with everything that was held back.
    pub(crate) fn breaks(&self) {
        self.state.send_modify(|state| state.breaks += 1);
    }

    /// The number of bytes delivered and of broken connections.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.bytes.load(Ordering::Relaxed), self.broken.load(Ordering::Relaxed))
    }
}

/// All relays, in one thread.
pub(crate) struct Relays {
    // An option, so that it can be shut down in the background.
    runtime: Option<Runtime>,
}

impl Relays {
    pub(crate) fn new() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().enable_time().build();
        Self { runtime: Some(runtime.expect("a thread and its files")) }
    }

    /// A new path to this port, without faults. `seed` decides its delays.
    pub(crate) fn way(&self, to: u16, seed: u64) -> Arc<Way> {
        let runtime = self.runtime.as_ref().expect("it is dropped last");
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let state = watch::Sender::new(PathState::default());
        let way = Arc::new(Way { port, state, bytes: AtomicU64::new(0), broken: AtomicU64::new(0) });
        runtime.spawn(accept(Arc::clone(&way), listener, to, Prng::new(seed)));
        way
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn accept(way: Arc<Way>, listener: TcpListener, to: u16, mut prng: Prng) {
    loop {
        // For example, out of file descriptors. The client tries again.
        let Ok((dialled, _)) = listener.accept().await else { continue };
        tokio::spawn(serve(Arc::clone(&way), dialled, to, prng.fork()));
    }
}

/// One connection from start to end.
async fn serve(way: Arc<Way>, dialled: TcpStream, to: u16, mut prng: Prng) {
    let mut state = way.state.subscribe();
    let (cuts, breaks) = {
        let now = state.borrow_and_update();
        (now.cuts, now.breaks)
    };
    if cuts > 0 {
        return;
    }
    // If the server refuses, the client sees a closed connection.
    let Ok(server) = TcpStream::connect((Ipv4Addr::LOCALHOST, to)).await else { return };
    // Half of the breaks lose the data in the socket buffers.
    if prng.chance(0.5) {
        let _ = (dialled.set_zero_linger(), server.set_zero_linger());
    }
    let _ = (dialled.set_nodelay(true), server.set_nodelay(true));
    let (from_client, to_client) = dialled.into_split();
    let (from_server, to_server) = server.into_split();
    let forward = pump(&way, Direction::Forward, from_client, to_server, prng.fork());
    let back = pump(&way, Direction::Back, from_server, to_client, prng.fork());
    tokio::select! {
        _ = async { tokio::try_join!(forward, back) } => {}
        _ = state.wait_for(|state| state.breaks != breaks) => { way.broken.fetch_add(1, Ordering::Relaxed); }
    }
}

/// Copies one direction until it ends. An error means that the receiver is gone.
async fn pump(
    way: &Way,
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
            let longest = way.state.borrow().slowness(direction).delays_ms.iter().copied().max().unwrap_or(0);
            let due = Instant::now() + Duration::from_millis(prng.between(longest / 2, longest));
            if chunks.send((due, chunk)).await.is_err() {
                return Ok(());
            }
        }
    };
    let deliver = async move {
        let mut state = way.state.subscribe();
        while let Some((due, chunk)) = arrived.recv().await {
            sleep_until(due).await;
            let is_free = |state: &PathState| state.slowness(direction).holds == 0;
            if state.wait_for(is_free).await.is_err() {
                return Ok(());
            }
            to.write_all(&chunk).await?;
            way.bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }
        // The end of the stream is held back, too.
        let _ = state.wait_for(|state| state.slowness(direction).holds == 0).await;
        to.shutdown().await
    };
    tokio::try_join!(receive, deliver).map(|_| ())
}
