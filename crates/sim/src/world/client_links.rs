//! Connections between clients and servers. They deliver bytes in order until they break. Each end notices a
//! break at a different time, so a reply can get lost after its request took effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_keyspace::{CommandError, Reply as Data};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::{Caller, Login, Users};
use quorate_replica::replica::{ConnectionId, Event, Request};

use crate::invariants::Violation;
use crate::world::host::Accepted;
use crate::world::network::HostIndex;
use crate::world::outside::Outgoing;
use crate::world::schedule::{MS, Micros};
use crate::world::{ClientIndex, SimEvent, World};

/// What a client sends.
#[derive(Debug)]
pub enum Sent {
    /// A request that goes directly to the replica.
    Request(Request),
    /// A command as a Redis client sends it, for the frontend of the server.
    Words(ConnectionId, Vec<Bytes>),
}

/// What a client receives.
#[derive(Debug)]
pub enum Received {
    /// The answer to the request with this tag. A tag is the number of a request on its connection.
    Reply(u64, Reply),
    /// A part of the replies to Redis commands (`Sent::Words`).
    Bytes(Vec<u8>),
}

impl Sent {
    pub(super) fn connection(&self) -> u64 {
        match self {
            Self::Request(Request { connection, .. }) | Self::Words(connection, _) => connection.0,
        }
    }
}

#[derive(Debug, Default)]
pub struct Connection {
    pub client: ClientIndex,
    pub host: HostIndex,
    /// The process that accepted the connection.
    life: Option<u64>,
    client_open: bool,
    server_open: bool,
    /// Requests that wait until the connection is established.
    waiting: Vec<Sent>,
    is_established: bool,
    /// Nothing that is sent from now on arrives, but neither end may know it yet.
    is_broken: bool,
    /// The server knows that this client from the outside has left, although its commands may still run.
    has_left: bool,
    asked: u64,
    latest_up: Micros,
    latest_down: Micros,
}

/// All connections that at least one end considers open.
#[derive(Debug, Default)]
pub struct ClientLinks {
    connections: BTreeMap<u64, Connection>,
    last: u64,
}

impl ClientLinks {
    /// The connections that a client considers open.
    pub fn of_client(&self, client: ClientIndex) -> Vec<u64> {
        let open = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.client == client && connection.client_open);
        open.map(|(number, _)| *number).collect()
    }

    /// Whether the server considers the connection open.
    pub(super) fn is_open(&self, connection: u64) -> bool {
        self.connections
            .get(&connection)
            .is_some_and(|connection| connection.server_open && !connection.has_left)
    }

    /// The server and the number of its process (`Host::life`), if the process considers the connection open.
    pub(super) fn server_of(&self, connection: u64) -> Option<(HostIndex, u64)> {
        let connection = self.connections.get(&connection).filter(|connection| connection.server_open)?;
        Some((connection.host, connection.life?))
    }

    fn get(&mut self, connection: u64) -> Option<&mut Connection> {
        self.connections.get_mut(&connection)
    }

    fn forget_if_closed(&mut self, connection: u64) {
        if self.get(connection).is_some_and(|connection| {
            !connection.client_open && !connection.server_open && connection.waiting.is_empty()
        }) {
            self.connections.remove(&connection);
        }
    }
}

impl World {
    fn way(&mut self) -> Micros {
        let options = &self.options.workload;
        self.random.client_links.between(options.delay_min, options.delay_max)
    }

    /// A client connects to a server. It may send requests at once; they wait until the connection is
    /// established.
    pub(crate) fn dial(&mut self, client: ClientIndex, host: HostIndex) -> u64 {
        self.client_links.last += 1;
        let number = self.client_links.last;
        let connection = Connection { client, host, client_open: true, ..Connection::default() };
        self.client_links.connections.insert(number, connection);
        let delay = self.way();
        self.schedule.after(delay, SimEvent::Dialled { connection: number });
        number
    }

    /// A running server accepts a connection from the outside, and gives it a number.
    pub(crate) fn accept(&mut self, host: HostIndex) -> u64 {
        self.client_links.last += 1;
        let (number, life) = (self.client_links.last, Some(self.hosts[host].life));
        let connection = Connection { host, life, server_open: true, ..Connection::default() };
        self.client_links.connections.insert(number, connection);
        self.hosts[host]
            .process
            .iter_mut()
            .for_each(|it| _ = it.accepted.insert(number, Accepted::default()));
        number
    }

    pub(crate) fn client_has_left(&mut self, number: u64) {
        self.client_links.get(number).into_iter().for_each(|connection| connection.has_left = true);
    }

    pub(crate) fn dialled(&mut self, number: u64) {
        let delay = self.way();
        let Some(connection) = self.client_links.get(number) else { return };
        let host = &mut self.hosts[connection.host];
        let Some(process) = &mut host.process else {
            // A machine without power does not answer. A machine without the process refuses the connection.
            let silence = if host.lost_power { self.random.client_links.between(200, 2_000) * MS } else { 0 };
            self.schedule.after(delay + silence, SimEvent::DialAnswered { connection: number, life: None });
            return;
        };
        process.accepted.insert(number, Accepted::default());
        connection.server_open = true;
        connection.life = Some(host.life);
        self.schedule.after(delay, SimEvent::DialAnswered { connection: number, life: Some(host.life) });
    }

    pub(crate) fn dial_answered(&mut self, number: u64, life: Option<u64>) {
        let Some(connection) = self.client_links.get(number) else { return };
        let waiting = std::mem::take(&mut connection.waiting);
        if life.is_some() {
            connection.is_established = true;
            for sent in waiting {
                self.request_leaves(sent);
            }
        } else if connection.client_open {
            connection.client_open = false;
            let client = connection.client;
            self.with_client(client, |client, world| client.refused(world, number));
        }
        self.client_links.forget_if_closed(number);
    }

    /// Sends a request of the default user, and returns its tag.
    pub(crate) fn ask(&mut self, number: u64, operation: Operation) -> Option<u64> {
        self.ask_as(number, Caller::default(), operation)
    }

    pub(crate) fn ask_as(&mut self, number: u64, caller: Caller, operation: Operation) -> Option<u64> {
        let connection = self.client_links.get(number).filter(|connection| connection.client_open)?;
        connection.asked += 1;
        let tag = connection.asked;
        let request = Request { connection: ConnectionId(number), tag, caller, operation };
        self.send_when_established(Sent::Request(request));
        Some(tag)
    }

    /// Sends a command as a Redis client does.
    pub(crate) fn say(&mut self, client: ClientIndex, number: u64, words: &[&str]) {
        if self.trace.is_on() {
            self.line(format_args!("c{client} says {}", words.join(" ")));
        }
        let words = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        if self.client_links.get(number).is_some_and(|connection| connection.client_open) {
            self.send_when_established(Sent::Words(ConnectionId(number), words));
        }
    }

    fn send_when_established(&mut self, sent: Sent) {
        match self.client_links.get(sent.connection()) {
            Some(connection) if !connection.is_established => connection.waiting.push(sent),
            Some(_) | None => self.request_leaves(sent),
        }
    }

    fn request_leaves(&mut self, sent: Sent) {
        if self.random.client_links.chance(self.options.workload.request_loss) {
            return self.break_connection(sent.connection());
        }
        let at = self.now() + self.way();
        let Some(connection) =
            self.client_links.get(sent.connection()).filter(|connection| !connection.is_broken)
        else {
            return;
        };
        connection.latest_up = connection.latest_up.max(at);
        self.schedule.at(connection.latest_up, SimEvent::ToServer { sent });
    }

    pub(crate) fn request_arrives(&mut self, sent: Sent) -> Result<(), Violation> {
        let number = sent.connection();
        let Some(connection) = self.client_links.get(number).filter(|connection| connection.server_open)
        else {
            return Ok(());
        };
        let host = connection.host;
        let life = connection.life.unwrap_or_default();
        let Some(process) = self.hosts[host].alive(life) else { return Ok(()) };
        let mut request = match sent {
            Sent::Request(request) => request,
            Sent::Words(from, words) => return self.words_arrive(host, from, words),
        };
        let Some(accepted) = process.accepted.get_mut(&number) else { return Ok(()) };
        if let Some(machine) = process.replica.machine() {
            request.caller = checked(machine.users(), &request);
        }
        accepted.asked = request.tag;
        accepted.asked_ticks.push_back(process.ticks);
        self.give_request(host, request);
        Ok(())
    }

    pub(crate) fn answer_leaves(&mut self, number: u64, received: Received) {
        let received = match (&mut self.outside, received) {
            (Some(outside), Received::Bytes(bytes)) => {
                return outside.outgoing.push(Outgoing::Bytes(number, bytes));
            }
            (_, received) => received,
        };
        if self.random.client_links.chance(self.options.workload.answer_loss) {
            return self.break_connection(number);
        }
        let at = self.now() + self.way();
        let Some(connection) = self.client_links.get(number).filter(|connection| !connection.is_broken)
        else {
            return;
        };
        connection.latest_down = connection.latest_down.max(at);
        self.schedule.at(connection.latest_down, SimEvent::ToClient { connection: number, received });
    }

    pub(crate) fn answer_arrives(&mut self, number: u64, received: &Received) -> Result<(), Violation> {
        let Some(connection) = self.client_links.get(number).filter(|connection| connection.client_open)
        else {
            return Ok(());
        };
        let client = connection.client;
        match received {
            Received::Reply(tag, reply) => {
                self.is_short_of_memory |= is_short_of_memory(reply);
                self.with_client(client, |client, world| client.answered(world, number, *tag, reply))
            }
            Received::Bytes(bytes) => {
                self.with_client(client, |client, world| client.reads(world, number, bytes))
            }
        }
    }

    /// A client closes a connection.
    pub(crate) fn hang_up(&mut self, number: u64) {
        let delay = self.way();
        if let Some(connection) = self.client_links.get(number) {
            connection.client_open = false;
            connection.waiting.clear();
            self.schedule.after(delay, SimEvent::ServerSeesEnd { connection: number });
        }
    }

    /// A connection breaks. One end may notice it much later than the other.
    pub(crate) fn break_connection(&mut self, number: u64) {
        if let Some(outside) = &mut self.outside {
            outside.outgoing.push(Outgoing::Closed(number));
            return self.schedule.after(0, SimEvent::ServerSeesEnd { connection: number });
        }
        if let Some(connection) = self.client_links.get(number) {
            connection.is_broken = true;
        }
        let (near, far) = (self.way(), self.random.client_links.between(0, 300) * MS);
        let client_is_first = self.random.client_links.chance(0.7);
        let (client, server) = if client_is_first { (near, far) } else { (far, near) };
        self.schedule.after(client, SimEvent::ClientSeesEnd { connection: number });
        self.schedule.after(server, SimEvent::ServerSeesEnd { connection: number });
    }

    /// Breaks all client connections of a server whose process has died.
    pub(crate) fn break_connections_of(&mut self, host: HostIndex, power: bool) {
        let open = self
            .client_links
            .connections
            .iter()
            .filter(|(_, connection)| connection.host == host && connection.server_open);
        let open: Vec<u64> = open.map(|(number, _)| *number).collect();
        for number in open {
            // After a power loss the client hears nothing until it contacts the restarted machine.
            let silence = if power { self.random.client_links.between(100, 3_000) * MS } else { self.way() };
            self.schedule.after(silence, SimEvent::ClientSeesEnd { connection: number });
            if let Some(connection) = self.client_links.get(number) {
                connection.server_open = false;
            }
        }
    }

    pub(crate) fn server_sees_end(&mut self, number: u64) {
        let Some(connection) = self.client_links.get(number) else { return };
        let (host, life) = (connection.host, connection.life);
        let was_open = std::mem::take(&mut connection.server_open);
        self.client_links.forget_if_closed(number);
        if !was_open {
            return;
        }
        let Some(process) = self.hosts[host].alive(life.unwrap_or_default()) else { return };
        process.accepted.remove(&number);
        let output = process.client_side.disconnected(ConnectionId(number));
        // Requests that the replica has not read are lost with the connection.
        process.backlog.retain(|request| request.connection.0 != number);
        self.carry_out(host, output);
        self.give(host, Event::Disconnected(ConnectionId(number)));
    }

    pub(crate) fn client_sees_end(&mut self, number: u64) {
        let Some(connection) = self.client_links.get(number) else { return };
        let client = connection.client;
        let was_open = std::mem::take(&mut connection.client_open);
        connection.waiting.clear();
        self.client_links.forget_if_closed(number);
        if was_open {
            self.with_client(client, |client, world| client.lost(world, number));
        }
    }
}

fn is_short_of_memory(reply: &Reply) -> bool {
    matches!(reply, Reply::Data(Data::Error(CommandError::OutOfMemory { .. })))
}

/// Checks the permissions as a server does. If a permission is missing, the replica refuses the request
/// later, so that the answers keep their order.
fn checked(users: &Users, request: &Request) -> Caller {
    let is_plain = matches!(
        request.operation,
        Operation::Read(_) | Operation::Reread(_) | Operation::Write(LoggedWrite::Plain(_))
    );
    let Some(command) = request.operation.command().filter(|_| is_plain) else {
        return request.caller.clone();
    };
    let Login { user, password, .. } = request.caller.login();
    let is_allowed = users.get(user).is_some_and(|user| {
        user.accepts(*password) && command.calls().iter().all(|call| user.check_call(call).is_ok())
    });
    let checked = if is_allowed { users.changes() } else { 0 };
    Caller::new(Login { user: Arc::clone(user), password: *password, checked })
}
