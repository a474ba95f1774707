//! Accepts the virtual connections in a shared connection of a proxy.
//!
//! Anyone may open a shared connection, because it grants nothing: each virtual connection passes the checks
//! of a new TCP connection from the same address, counts towards the same limits, and must log in by itself.
//! The exception is a proxy of this cluster with `--client-cert-user`: it has verified the certificate of its
//! client, and names that client's user when it opens the virtual connection.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_basis::certificate_users::{Bearer, check_name};
use quorate_sockets::{ClientStream, SharedSocket, Transport, VirtualStream};

use super::listener::{TOO_MANY, has_place};
use super::serve_at_port;
use crate::config::PortKind;
use crate::figures::counters::Counters;
use crate::server::Server;

/// How long the certificate of a proxy counts as valid before it is verified again. Verifying takes as long
/// as many commands, and thousands of virtual connections are opened at once after a failover.
const VERIFIED_FOR: Duration = Duration::from_secs(1);

/// Serves a shared connection until it ends.
pub(super) async fn serve(
    server: Rc<Server>,
    (stream, bearer): (ClientStream, Option<Bearer>),
    addresses: (SocketAddr, SocketAddr),
    port: PortKind,
    is_encrypted: bool,
) {
    let certificates = stream.certificates();
    let mut verified_at = None::<Instant>;
    // The certificate may have expired since the handshake, or its authority may have been removed.
    let mut is_trusted = || {
        if verified_at.is_none_or(|at| at.elapsed() > VERIFIED_FOR) {
            let is_same = server.tls.bearer(&certificates).is_ok_and(|now| now == bearer);
            verified_at = (is_same && server.tls.accepts_client(&certificates)).then(Instant::now);
        }
        verified_at.is_some()
    };
    let mut is_refused = false;
    let accept = |stream: VirtualStream| {
        is_refused = is_refused || server.clients.sockets.is_leaving() || is_encrypted && !is_trusted();
        if is_refused {
            stream.refuse();
        } else {
            accept(&server, (stream, bearer.clone()), addresses, port, is_encrypted);
        }
    };
    let socket = SharedSocket::new(Rc::clone(&server.clients.sockets), stream);
    if let Err(violation) = socket.serve(accept).await {
        server.clients.log.warn(format_args!("closed the shared connection of {}: {violation}", addresses.0));
    }
}

fn accept(
    server: &Rc<Server>,
    (stream, bearer): (VirtualStream, Option<Bearer>),
    (mut address, reached): (SocketAddr, SocketAddr),
    port: PortKind,
    is_encrypted: bool,
) {
    if !has_place(server, (address, reached)) {
        Counters::count(&server.figures.counters.rejected_connections);
        // If this fails, the proxy does not read.
        let _ = stream.try_write(TOO_MANY, &[]);
        return;
    }
    Counters::count(&server.figures.counters.connections);
    let (server, place) = (Rc::clone(server), server.clients.places.take_virtual(address.ip()));
    address.set_port(place.port().unwrap_or(address.port()));
    tokio::task::spawn_local(async move {
        match user_of(stream.named_user().await, bearer) {
            Ok(user) => {
                serve_at_port(
                    server,
                    (Transport::Virtual(stream), user),
                    (address, reached),
                    port,
                    is_encrypted,
                )
                .await;
            }
            Err(refusal) => {
                server.clients.log.warn(format_args!("refused a client of {address}: {refusal}"));
                // If this fails, the other end does not read.
                let _ = stream.try_write(format!("-ERR {refusal}\r\n").as_bytes(), &[]);
            }
        }
        drop(place);
    });
}

/// The user of a virtual connection. `named` is the name with which it was opened, and `bearer` is the other
/// end of the shared connection.
fn user_of(named: Option<Vec<u8>>, bearer: Option<Bearer>) -> Result<Option<Arc<[u8]>>, &'static str> {
    match (named, bearer) {
        // Without the setting or a certificate, no client is logged in, here as on a direct connection.
        (_, None) => Ok(None),
        (None, Some(bearer)) => Ok(bearer.into_user()),
        (Some(name), Some(Bearer::Proxy)) if check_name(&name).is_ok() => Ok(Some(name.into())),
        (Some(_), Some(Bearer::Proxy)) => Err("the proxy has sent an invalid name of a user"),
        (Some(_), Some(Bearer::User(_))) => Err("only a proxy of this cluster can name the user of a client"),
    }
}
