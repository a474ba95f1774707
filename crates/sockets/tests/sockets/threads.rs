//! Socket threads with a main loop that does nothing else. While a test does not `await`, that loop is stuck.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_frontend::{Part, SentCommand};
use quorate_sockets::{ClientSocket, ClientStream, Pace, Reading, Receiver, Sockets, Transport};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{spawn_local, yield_now};
use tokio::time::timeout;

/// More than the buffers of the kernel and all reports together.
const FLOOD_BYTES: usize = 256 << 20;
/// A socket that takes nothing for this long is no longer read. If the thread is only slow, a test sends
/// less, and still passes.
const FULL_AFTER: Duration = Duration::from_millis(50);

/// Tells the number of the client for each command.
struct Listener(usize, UnboundedSender<usize>);

impl Receiver for Listener {
    fn command(&self, _: SentCommand) {
        let _ = self.1.send(self.0);
    }
    fn turn_ends(&self) {}
    fn ended(&self) {}
    fn reads(&self, _: Pace) {}
    fn grows(&self) {}
}

struct Clients {
    sockets: Rc<Sockets>,
    all: Vec<(TcpStream, ClientSocket)>,
    commands: UnboundedReceiver<usize>,
}

fn with_clients(count: usize, test: impl AsyncFnOnce(Clients)) {
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default()).unwrap();
    runtime.block_on(async {
        let (sockets, port) = (Sockets::new(Instant::now()), TcpListener::bind("127.0.0.1:0").unwrap());
        sockets.start_threads(1).unwrap();
        let (heard, commands) = unbounded_channel();
        let connect = |number| {
            let client = TcpStream::connect(port.local_addr().unwrap()).unwrap();
            let (accepted, _) = port.accept().unwrap();
            accepted.set_nonblocking(true).unwrap();
            let stream = ClientStream::new(accepted.try_into().unwrap(), None);
            let socket = sockets.open(Transport::Own(sockets.assign(stream).unwrap()), Reading::All);
            let (served, listener) = (socket.clone(), Listener(number, heard.clone()));
            spawn_local(async move { served.serve(listener).await });
            (client, socket)
        };
        let mut all = Vec::new();
        for number in 0..count {
            all.push(connect(number));
            yield_now().await;
        }
        test(Clients { sockets, all, commands }).await;
    });
}

fn command(bytes: usize) -> Vec<u8> {
    format!("*1\r\n${bytes}\r\n{}\r\n", "x".repeat(bytes)).into_bytes()
}

/// Sends until the socket is full. Returns the number of whole commands.
fn flood(client: &mut TcpStream, command: &[u8]) -> usize {
    client.set_write_timeout(Some(FULL_AFTER)).unwrap();
    let most = FLOOD_BYTES / command.len();
    (0..most).find(|_| client.write_all(command).is_err()).expect("the thread reads without end")
}

#[test]
fn a_client_that_floods_does_not_keep_others_waiting() {
    with_clients(2, async |Clients { mut all, mut commands, .. }| {
        let sent = flood(&mut all[0].0, &command(1_000));
        all[1].0.write_all(&command(1)).unwrap();
        let mut order = Vec::new();
        while order.len() <= sent {
            order.push(commands.recv().await.unwrap());
        }
        let before = order.iter().position(|client| *client == 1).unwrap();
        assert!(before < 1_000, "{before} of {sent} commands came first");
    });
}

#[test]
fn a_thread_stops_reading_while_the_main_loop_is_stuck() {
    const COMMAND_BYTES: usize = 1 << 20;
    with_clients(16, async |Clients { sockets, mut all, mut commands }| {
        let command = command(COMMAND_BYTES);
        let sent: usize = all.iter_mut().map(|(client, _)| flood(client, &command)).sum();
        let (received, _) = sockets.counts();
        assert!(received < 8 * COMMAND_BYTES as u64, "{received} bytes were read");
        for _ in 0..sent {
            commands.recv().await.unwrap();
        }
    });
}

/// An answer that blocks its socket thread until the sender is dropped.
struct Stuck(mpsc::Receiver<()>);

impl AsRef<[u8]> for Stuck {
    fn as_ref(&self) -> &[u8] {
        b"+OK\r\n"
    }
}

impl Drop for Stuck {
    fn drop(&mut self) {
        let _ = self.0.recv();
    }
}

/// A thread takes no answers while hundreds of clients read large values. If the main loop waited for it, the
/// leader would lose its leadership.
#[test]
fn the_main_loop_goes_on_while_a_thread_takes_no_answers() {
    with_clients(1, async |Clients { sockets, all, .. }| {
        let ((_release, stuck), large) = (mpsc::channel(), Bytes::from(vec![0; 8 << 20]));
        all[0].1.give(Part::Encoded(Bytes::from_owner(Stuck(stuck))));
        (0..3).for_each(|_| all[0].1.give(Part::Encoded(large.clone())));
        for _ in 0..2 {
            let begun = Instant::now();
            sockets.turned(begun);
            timeout(Duration::from_secs(10), sockets.wait_for_threads()).await.expect("it waits without end");
            assert!(begun.elapsed() >= Duration::from_millis(10), "nothing slows down the answers");
        }
    });
}

#[test]
fn an_answer_for_a_client_that_has_gone_reaches_no_one() {
    with_clients(2, async |Clients { sockets, mut all, .. }| {
        let ((mut other, own), (mut gone, socket)) = (all.remove(0), all.remove(0));
        socket.close();
        socket.linger().await;
        assert!(socket.is_gone() && !own.is_gone());
        socket.give(Part::Encoded("late".into()));
        own.give(Part::Encoded("own".into()));
        own.end();
        sockets.turned(Instant::now());
        let texts = [&mut gone, &mut other].map(|client| {
            let mut text = String::new();
            client.read_to_string(&mut text).unwrap();
            text
        });
        assert_eq!(texts, ["", "own"]);
    });
}
