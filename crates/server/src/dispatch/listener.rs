//! Accepts client connections, up to `--max-connections`.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use quorate_basis::certificate_users::Bearer;
use quorate_basis::open_files::{self, Purpose};
use quorate_resp::phrases::DEMANDS_TLS;
use quorate_sockets::listener::{ACCEPT_PAUSE, is_local, prepare};
use quorate_sockets::{ClientStream, FIRST_BYTE, Transport};
use tokio::net::{TcpListener, TcpStream};
use tracing::warn;

use super::{serve_at_port, shared_connection};
use crate::commands::identity::is_trusted;
use crate::config::PortKind;
use crate::figures::counters::Counters;
use crate::server::Server;

/// How long a refused client may take to close its side. Closing before that could discard the answer.
const REFUSED_WAIT: Duration = Duration::from_secs(1);

/// The answer to a client beyond `--max-connections`.
pub(super) const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// Whether another client with these addresses may connect. The clients of any single remote address get at
/// most three quarters of the connections.
pub(super) fn has_place(server: &Server, (address, reached): (SocketAddr, SocketAddr)) -> bool {
    let (places, most) = (&server.clients.places, server.config.max_connections);
    // Clients on this machine are exempt, because a local load balancer may need all connections.
    let is_greedy = places.of_address(address.ip()) >= (3 * most).div_ceil(4) && !is_local(address, reached);
    places.taken() < most && !is_greedy
}

/// Accepts clients as long as the server runs.
pub(crate) async fn accept(server: Rc<Server>, (kind, listener): (PortKind, TcpListener)) {
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!("cannot accept a client connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(reached) = stream.local_addr() else { continue };
        let places = &server.clients.places;
        let is_kept = open_files::is_kept(&stream, places.files(), Purpose::Client);
        if !has_place(&server, (address, reached)) || is_kept {
            Counters::count(&server.figures.counters.rejected_connections);
            // If this fails, the client is gone already.
            let _ = stream.try_write(TOO_MANY);
            continue;
        }
        Counters::count(&server.figures.counters.connections);
        if prepare(&stream).is_ok() {
            let (server, place) = (Rc::clone(&server), places.take(Some(address.ip())));
            tokio::task::spawn_local(async move {
                welcome(server, stream, (address, reached), kind).await;
                drop(place);
            });
        }
    }
}

/// Serves a client. Its first byte says whether it uses TLS, and its first byte after decryption says whether
/// it is a proxy that shares the connection among its clients.
async fn welcome(server: Rc<Server>, stream: TcpStream, addresses: (SocketAddr, SocketAddr), kind: PortKind) {
    let (address, _) = addresses;
    let mut first = [0];
    let peeked = stream.peek(&mut first).await;
    let is_encrypted = matches!(peeked, Ok(1)) && first == [FIRST_BYTE];
    let secured = match is_encrypted {
        true => server.tls.thread.handshake(server.tls.clients(), stream).await,
        false => peeked.map(|_| ClientStream::new(stream, None)),
    };
    let must_encrypt =
        server.config.requires_tls() || !server.config.plain_clients && !is_trusted(&server, addresses);
    if let (Ok(stream), true) = (&secured, must_encrypt && !is_encrypted) {
        // If this fails, the client is gone already.
        let refusal =
            format!("-ERR this server accepts only encrypted connections: {DEMANDS_TLS} (rediss://)\r\n");
        let _ = stream.try_write(refusal.as_bytes(), &[]);
        return;
    }
    let stream = match secured {
        Ok(stream) => stream,
        Err(error) => return warn_of_failure(&server, address, &error),
    };
    // After an error, the client is served as usual, and its first read fails too.
    let first =
        if is_encrypted { stream.first_decrypted_byte().await.ok().flatten() } else { Some(first[0]) };
    let bearer = match server.tls.bearer(&stream.certificates()) {
        Ok(bearer) => bearer,
        Err(refusal) => return Box::pin(refuse(&server, stream, address, &refusal)).await,
    };
    if first == Some(quorate_multiplex::FIRST_BYTE) {
        return Box::pin(shared_connection::serve(server, (stream, bearer), addresses, kind, is_encrypted))
            .await;
    }
    let user = bearer.and_then(Bearer::into_user);
    match server.clients.sockets.assign(stream) {
        Ok(stream) => {
            serve_at_port(server, (Transport::Own(stream), user), addresses, kind, is_encrypted).await;
        }
        Err(error) => warn_of_failure(&server, address, &error),
    }
}

/// Answers a client whose certificate names no user.
async fn refuse(server: &Server, stream: ClientStream, address: SocketAddr, refusal: &str) {
    server.clients.log.warn(format_args!("refused client {address}: {refusal}"));
    let answer = async {
        // After the handshake on another thread, this runtime may not know yet that the socket has room.
        stream.socket().writable().await?;
        stream.try_write(format!("-{refusal}\r\n").as_bytes(), &[])?;
        stream.say_goodbye();
        stream.linger().await
    };
    // If this fails, the client is gone already.
    let _ = tokio::time::timeout(REFUSED_WAIT, answer).await;
}

fn warn_of_failure(server: &Server, address: SocketAddr, error: &io::Error) {
    server.clients.log.warn(format_args!("no connection to client {address}: {error}"));
}
