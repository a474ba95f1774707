//! Accepts clients, runs their commands, and sends the answers. Each client gets its fair share: a limited
//! number of commands before the other clients run theirs.
//!
//! `quorate-frontend` decides how an answer changes the connection state. `effects` carries the messages
//! between that crate and the replica.

pub(crate) mod announcements;
pub(crate) mod effects;
pub(crate) mod fair_share;
pub(crate) mod listener;
pub(crate) mod owner_socket;
mod shared_connection;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use effects::tell;
use fair_share::ServedClient;
use quorate_frontend::Input;
use quorate_sockets::{ClientStream, Transport};

use crate::clients::client::Client;
use crate::clients::connection::Connection;
use crate::config::PortKind;
use crate::server::Server;
use crate::users::identity::Identity;

/// Serves one client until its connection ends.
async fn serve(
    server: Rc<Server>,
    transport: Transport,
    identity: Identity,
    addresses: (SocketAddr, SocketAddr),
    port: PortKind,
) {
    let id = server.clients.connections.next_id();
    let mut client = Client::new(id, identity, addresses, port, Instant::now());
    let reading = fair_share::reading(&server, &mut client);
    let socket = server.clients.sockets.open(transport, reading);
    let connection = Rc::new(Connection::new(client, socket.clone(), reading));
    server.clients.connections.add(Rc::clone(&connection));
    tell(&server, Input::Connected(id));
    let client = ServedClient { server: Rc::clone(&server), connection: Rc::clone(&connection) };
    let why = socket.serve(client).await;
    fair_share::closed(&server, &connection, why);
    drop(connection);
    socket.linger().await;
}

/// Serves a client that has come through a port. `user` is set if its certificate logs it in.
async fn serve_at_port(
    server: Rc<Server>,
    (transport, user): (Transport, Option<Arc<[u8]>>),
    addresses: (SocketAddr, SocketAddr),
    port: PortKind,
    is_encrypted: bool,
) {
    if is_encrypted {
        server.clients.connections.count_encrypted(true);
    }
    let identity = user.map_or_else(Identity::stranger, Identity::certified);
    serve(Rc::clone(&server), transport, identity, addresses, port).await;
    if is_encrypted {
        server.clients.connections.count_encrypted(false);
    }
}

/// Serves a client on this machine in a task of its own.
pub(crate) fn serve_here(
    server: &Rc<Server>,
    stream: ClientStream,
    identity: Identity,
    addresses: (SocketAddr, SocketAddr),
) {
    let place = server.clients.places.take(None);
    let client = serve(Rc::clone(server), Transport::Own(stream), identity, addresses, PortKind::Plain);
    tokio::task::spawn_local(async move {
        client.await;
        drop(place);
    });
}
