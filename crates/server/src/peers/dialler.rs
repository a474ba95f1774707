//! Connects to other servers, and connects again when a connection fails.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_basis::address::Address;
use quorate_raft::NodeId;
use quorate_replica::replica::Event;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tracing::info;

use super::Peers;
use super::acceptor::read_greeting;
use super::check::Direction;
use super::link::Link;
use crate::figures::counters::Counters;

/// How long resolving a name may take.
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
/// The most addresses of one host name that are tried.
const ADDRESSES_MAX: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other side may take to send its greeting.
pub(super) const GREETING_TIMEOUT: Duration = Duration::from_secs(3);
/// The first pause before another attempt. Each pause is twice as long as the one before.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A connection is closed after this time without an acknowledgement: a machine that loses power closes no
/// connections.
const SILENCE_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(PAUSE_MIN.as_millis() < PAUSE_MAX.as_millis());

/// Keeps this link connected until it is closed.
pub(super) async fn keep_up(peers: Rc<Peers>, link: Rc<Link>) {
    let mut pause = PAUSE_MIN;
    loop {
        let connected = connect(&peers, &link).await;
        link.is_tried.set(true);
        peers.tried.notify_one();
        match connected {
            Ok((peer, stream)) => {
                pause = PAUSE_MIN;
                info!("connected to {link}");
                link.opened(peer, stream);
                // With --join, several links may lead to the same server.
                if link.peer.is_some() {
                    peers.inbox.event(Event::LinkUp(peer));
                }
                let error = peers.thread.run(link.line.clone().carry()).await;
                peers.has_lost.notify_one();
                if link.peer.is_some() {
                    peers.inbox.event(Event::LinkDown(peer));
                }
                // The error text of the TLS library is about its protocol, and would confuse an operator.
                let is_end = error.kind() == io::ErrorKind::UnexpectedEof;
                link.report_down(&if is_end {
                    "it has closed the connection".to_owned()
                } else {
                    error.to_string()
                });
            }
            Err(error) => link.report_down(&error),
        }
        // Waits until the pause is over, or until the other server has connected to this server.
        let _ = timeout(pause, link.is_back.notified()).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Connects and exchanges greetings.
async fn connect(peers: &Rc<Peers>, link: &Link) -> Result<(NodeId, TlsStream<TcpStream>), String> {
    // Only this address is tried: a process that answers anywhere else may run on a copy of the data
    // directory.
    let stream = reach(&link.address, resolve).await?;
    let stream = prepare(peers, stream).map_err(|error| error.to_string())?;
    let heard_from = stream.peer_addr().map_err(|error| error.to_string())?.ip();
    let tls = peers.tls.peers();
    let secured = timeout(GREETING_TIMEOUT, tls.clone().connect(stream)).await;
    let mut stream = secured.map_err(|_| "it did not answer in time".to_owned())??;
    let own = peers.own_greeting(link.peer);
    let greeting = timeout(GREETING_TIMEOUT, async {
        stream.write_all(&own.encode()).await.map_err(|error| error.to_string())?;
        let mut buffer = BytesMut::new();
        read_greeting(&mut stream, &mut buffer).await
    });
    let greeting = greeting.await.map_err(|_| "it sent no greeting in time".to_owned())??;
    let direction = Direction::Dialled { looked_for: link.peer };
    peers.check(&greeting, direction, heard_from).inspect_err(|_| {
        Counters::count(&peers.figures.counters.peers_refused);
    })?;
    tls.check_node(stream.get_ref().1.peer_certificates(), greeting.from)?;
    Ok((greeting.from, stream))
}

type Addresses = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>>>>;

/// Resolves the name at every attempt, because a server may have moved.
fn resolve(address: &Address) -> Addresses {
    let Address { host, port } = address.clone();
    Box::pin(async move { Ok(lookup_host((host.as_str(), port)).await?.collect()) })
}

/// Connects to the first address of the host that accepts.
async fn reach(address: &Address, resolve: impl Fn(&Address) -> Addresses) -> Result<TcpStream, String> {
    let resolved = timeout(NAME_TIMEOUT, resolve(address)).await;
    let resolved = resolved.map_err(|_| "resolving the name takes too long".to_owned())?;
    let resolved = resolved.map_err(|error| error.to_string())?;
    let mut last = "the name has no address".to_owned();
    for candidate in resolved.into_iter().take(ADDRESSES_MAX) {
        last = match timeout(CONNECT_TIMEOUT, TcpStream::connect(candidate)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "connecting takes too long".to_owned(),
        };
    }
    Err(last)
}

pub(super) fn prepare(peers: &Peers, stream: TcpStream) -> io::Result<TcpStream> {
    use rustix::net::sockopt;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, SILENCE_MAX)?;
    sockopt::set_tcp_keepintvl(&stream, Duration::from_secs(1))?;
    sockopt::set_tcp_user_timeout(&stream, u32::try_from(SILENCE_MAX.as_millis()).expect("seconds"))?;
    peers.thread.adopt(stream)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::net::TcpListener;
    use tokio::runtime::LocalRuntime;

    use super::*;

    /// An open port and a closed one.
    async fn ports() -> (TcpListener, SocketAddr, SocketAddr) {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let address = open.local_addr().unwrap();
        (open, address, closed)
    }

    fn known(addresses: Vec<SocketAddr>) -> Addresses {
        Box::pin(std::future::ready(Ok(addresses)))
    }

    #[test]
    fn every_address_of_a_name_is_tried() {
        LocalRuntime::new().unwrap().block_on(async {
            let (_open, open, closed) = ports().await;
            let name: Address = "db.example:7".parse().unwrap();
            let reached = reach(&name, |_| known(vec![closed, open])).await.unwrap();
            assert_eq!(reached.peer_addr().unwrap(), open);
            assert!(reach(&name, |_| known(vec![closed])).await.unwrap_err().contains("refused"));
            assert_eq!(reach(&name, |_| known(Vec::new())).await.unwrap_err(), "the name has no address");
        });
    }

    #[test]
    fn a_name_is_resolved_at_every_dial() {
        LocalRuntime::new().unwrap().block_on(async {
            let (_open, open, closed) = ports().await;
            let name: Address = "db.example:7".parse().unwrap();
            let moved = Cell::new(closed);
            let resolve = |asked: &Address| {
                assert_eq!(asked.host, "db.example");
                known(vec![moved.get()])
            };
            reach(&name, resolve).await.unwrap_err();
            moved.set(open);
            assert_eq!(reach(&name, resolve).await.unwrap().peer_addr().unwrap(), open);
        });
    }
}
