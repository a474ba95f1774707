//! Connects the frontend of a server, [`Clients`], with simulated connections and with the replica, as the
//! real server does.
//!
//! Also checks that blocked clients are served in the order of their arrival. That order is well defined
//! for the clients that wait for the lists of jobs, because each of them waits for all these lists.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_frontend::{
    Client, ClientCommand, ClientRequest, Clients, Input, Look, Output, Page, SentCommand, bytes_of,
};
use quorate_keyspace::Published;
use quorate_replica::event::ChangedKey;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{ConnectionId, Event, Request};
use quorate_replica::{Machine, Standing};
use quorate_resp::Protocol;

use super::World;
use super::claimers::Claimers;
use super::client_links::Received;
use super::dispatch::{Handling, handling_of};
use super::network::HostIndex;
use super::outside::SESSION_FACTOR;
use super::socket_thread::{Mailbox, check_gone};
use crate::checks::jobs::LISTS;
use crate::clients::passers_by::COUNTERS;
use crate::invariants::{Violation, violation};

/// The frontend of a simulated server, and the order in which its clients began to wait.
#[derive(Debug, Default)]
pub struct ClientSide {
    pub clients: Clients,
    pub(super) mailbox: Mailbox,
    /// The connections that wait for an element.
    turns: BTreeMap<ConnectionId, Turn>,
    arrivals: u64,
    claimers: Claimers,
}

#[derive(Debug)]
struct Turn {
    arrival: u64,
    /// The replica is running this client's command.
    is_asking: bool,
    /// The client is exempt from the check of the order: its command is a retry, or its timeout has passed.
    /// Even after the timeout, the client may take an element that this server had not seen yet.
    is_over: bool,
}

impl ClientSide {
    pub(super) fn disconnected(&mut self, connection: ConnectionId) -> Output {
        self.turns.remove(&connection);
        self.claimers.connections.remove(&connection);
        let mut output = Output::default();
        self.clients.step(Input::Disconnected(connection), &mut output);
        output
    }

    /// Checks that the frontend's requests to the replica serve the waiting clients in order.
    fn check_order(&mut self, host: HostIndex, output: &Output) -> Result<(), Violation> {
        // With a socket thread, the frontend can notice a closed connection before the thread has reported
        // it.
        for (connection, _) in &output.closed {
            self.turns.remove(connection);
        }
        for Request { connection, operation, .. } in &output.requests {
            let Some(turn) = self.turns.get(connection) else { continue };
            let is_over = turn.is_over || operation.read().is_some();
            if !is_over {
                let earlier = |(_, other): &(&ConnectionId, &Turn)| {
                    other.arrival < turn.arrival && !other.is_asking && !other.is_over
                };
                if let Some((first, _)) = self.turns.iter().find(earlier) {
                    let details = format!(
                        "n{} takes an element for connection {}, but {} has waited longer",
                        host + 1,
                        connection.0,
                        first.0
                    );
                    return violation("first come, first served", details);
                }
            }
            self.turns.insert(*connection, Turn { is_asking: true, is_over, ..*turn });
        }
        Ok(())
    }
}

impl World {
    /// Handles a Redis command that has arrived from a client.
    pub(crate) fn words_arrive(
        &mut self,
        host: HostIndex,
        from: ConnectionId,
        words: Vec<Bytes>,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let side = &mut process.client_side;
        if process.accepted.remove(&from.0).is_some() {
            side.clients.step(Input::Connected(from), &mut Output::default());
        }
        let arrived = Duration::from_micros(self.schedule.now());
        match side.clients.arrive(from, SentCommand { words: Ok(words), arrived }) {
            Some(command) => self.execute(host, from, command),
            None => self.run_commands(host),
        }
    }

    /// Runs the commands of the clients that are due for their fair share.
    fn run_commands(&mut self, host: HostIndex) -> Result<(), Violation> {
        fn clients(world: &mut World, host: HostIndex) -> Option<&mut Clients> {
            Some(&mut world.hosts[host].process.as_mut()?.client_side.clients)
        }
        while let Some(from) = clients(self, host).and_then(Clients::begin_turn) {
            if let Some(command) = clients(self, host).and_then(|clients| clients.next_command(from)) {
                self.execute(host, from, command)?;
            }
            if let Some(clients) = clients(self, host) {
                // The result is ignored, because the simulator never stops reading from a client.
                clients.end_turn(from);
            }
        }
        Ok(())
    }

    /// The answer to a command for which the frontend has no request, or the refusal of a command.
    fn own_answer(
        &mut self,
        host: HostIndex,
        from: ConnectionId,
        words: &[Bytes],
    ) -> Option<Result<Vec<u8>, String>> {
        let process = self.hosts[host].process.as_mut()?;
        let (clients, second) = (&mut process.client_side.clients, words.get(1).map_or(&[][..], |word| word));
        let is_revoked = from.0.is_multiple_of(4) && second.starts_with(COUNTERS.as_bytes());
        let needs_data =
            second.eq_ignore_ascii_case(b"use") || self.outside.is_some() && words[0] == "SESSION";
        if second == b"pause" {
            let length_ms = String::from_utf8_lossy(&words[2]).parse().expect("a number");
            let until = Duration::from_micros(self.schedule.now()) + Duration::from_millis(length_ms);
            clients.step(Input::Pause(Some((until, false))), &mut Output::default());
        } else if words[0] == "hello" {
            clients.get_mut(from).into_iter().for_each(|client| client.protocol = Protocol::Resp3);
        } else if words[0] == "GROUP" {
            return Some(Ok(self.answer_group(host, from, words)));
        } else if needs_data && !process.replica.machine().is_some_and(Machine::is_founded) {
            return Some(Err("TRYAGAIN this server does not know the data yet".to_owned()));
        } else if is_revoked && clients.get(from).is_some_and(Client::repeats) {
            return Some(Err("NOPERM the permission was revoked".to_owned()));
        } else {
            return None;
        }
        Some(Ok(b"+OK\r\n".to_vec()))
    }

    fn execute(
        &mut self,
        host: HostIndex,
        from: ConnectionId,
        command: SentCommand,
    ) -> Result<(), Violation> {
        let words = &command.words.expect("the simulator sends no faulty commands");
        let own = self.own_answer(host, from, words).map(|answer| answer.map(Handling::Answer));
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let side = &mut process.client_side;
        let (caller, arrived, session_factor) = match self.outside {
            Some(_) => (Caller::default(), command.arrived, SESSION_FACTOR),
            None => (Caller::owner(), Duration::ZERO, 1),
        };
        let order = match own.unwrap_or_else(|| handling_of(words, &side.clients, from, session_factor)) {
            Ok(Handling::ClientRequest(order)) => order,
            Ok(Handling::Answer(answer)) => {
                return self.answer_directly(host, from, Input::Answered(from, &answer));
            }
            Err(error) => return self.answer_directly(host, from, Input::Refused(from, &error)),
        };
        if matches!(order, ClientRequest::Track)
            && let Some(client) = side.clients.get_mut(from)
        {
            client.protocol = Protocol::Resp3;
        }
        if matches!(order, ClientRequest::Data(spec) if spec.is_blocking()) && words[1] == LISTS[0] {
            side.arrivals += 1;
            // A retry does not queue behind other waiting clients, because it may have a stored reply.
            let is_over = side.clients.get(from).is_some_and(Client::repeats);
            side.turns.insert(from, Turn { arrival: side.arrivals, is_asking: false, is_over });
        }
        if words.iter().any(|word| word == "claim") {
            side.claimers.connections.insert(from);
        }
        let (bytes, caller) = (bytes_of(words), &caller);
        let call = ClientCommand { from, order, name: "", arguments: words, bytes, caller, arrived };
        self.step_clients(host, Input::Command(call))?;
        self.write_answers(host, from);
        self.look_for_elements(host, Some(&[]))
    }

    #[expect(clippy::unnecessary_wraps, reason = "it ends the handling of a command")]
    fn answer_directly(
        &mut self,
        host: HostIndex,
        to: ConnectionId,
        input: Input<'_>,
    ) -> Result<(), Violation> {
        if let Some(process) = &mut self.hosts[host].process {
            process.client_side.clients.step(input, &mut Output::default());
        }
        self.write_answers(host, to);
        Ok(())
    }

    /// A client from the outside sends nothing more. It is disconnected when it has all its answers.
    pub(crate) fn end_input(&mut self, host: HostIndex, id: ConnectionId) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.client_side.clients.get(id).is_none() || process.client_side.clients.end(id) {
            self.break_connection(id.0);
        }
    }

    /// Tells the frontend of a server what has happened, and performs the resulting actions.
    pub(super) fn step_clients(&mut self, host: HostIndex, input: Input<'_>) -> Result<(), Violation> {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let mut output = Output::default();
        let side = &mut process.client_side;
        if let Input::Answer(answer) = &input
            && let Some(turn) = side.turns.get_mut(&answer.connection)
        {
            turn.is_asking = false;
        }
        side.clients.step(input, &mut output);
        for done in &output.answered {
            side.turns.remove(done);
            side.claimers.connections.remove(done);
        }
        side.check_order(host, &output)?;
        self.carry_out(host, output);
        self.run_commands(host)
    }

    /// Performs the actions that the frontend of a server asks for.
    pub(super) fn carry_out(&mut self, host: HostIndex, output: Output) {
        for (to, message) in output.told {
            self.give(host, Event::Tell(to, message));
        }
        if let Some(wanted) = output.wanted {
            self.give(host, Event::Want(wanted));
        }
        for request in output.requests {
            self.give_request(host, request);
        }
        for (connection, _) in output.closed {
            self.break_connection(connection.0);
        }
        for connection in output.answered {
            self.write_answers(host, connection);
        }
    }

    fn write_answers(&mut self, host: HostIndex, to: ConnectionId) {
        let Some(process) = &mut self.hosts[host].process else { return };
        let mut page = Page::default();
        let is_done = process.client_side.clients.send(to, |part| page.put(part));
        let bytes = page.read();
        if !bytes.is_empty() {
            self.answer_leaves(to.0, Received::Bytes(bytes));
        }
        // Only a client from the outside can close one direction of its connection.
        if is_done && self.outside.is_some() {
            self.break_connection(to.0);
        }
    }

    /// Gives newly arrived elements to the clients that wait for them.
    pub(super) fn look_for_elements(
        &mut self,
        host: HostIndex,
        changed: Option<&[ChangedKey]>,
    ) -> Result<(), Violation> {
        let now = Duration::from_micros(self.now());
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let replica = Some(&process.replica).filter(|replica| replica.standing() == Standing::Member);
        let machine = replica.and_then(|replica| replica.machine());
        let (keyspace, sessions) = (machine.map(Machine::keyspace), machine.map(Machine::sessions));
        let mut output = Output::default();
        let side = &mut process.client_side;
        if keyspace.is_none() {
            let published = Published { has_gap: true, ..Published::default() };
            side.clients.step(Input::Published(&published), &mut output);
        }
        let gone = side.mailbox.gone();
        let is_connected = &|it: ConnectionId| self.client_links.is_open(it.0) && !gone.contains(&it);
        // Clients that have disconnected must take no element (`check_gone`). Two cases are not checked. A
        // retry goes to the replica at once, because it may have a stored reply. A replica without a state
        // refuses all requests.
        let waits = |it: &ConnectionId| {
            side.clients.is_waiting(*it) && side.turns.get(it).is_some_and(|turn| !turn.is_over)
        };
        let idle: Vec<ConnectionId> =
            gone.iter().copied().filter(|it| waits(it) && keyspace.is_some()).collect();
        let look = Look { keyspace, sessions, changed, now, is_leaving: process.is_leaving, is_connected };
        side.clients.step(Input::Look(look), &mut output);
        check_gone(host, &idle, &output.requests)?;
        // A server that shuts down gives no entry to its clients.
        let keyspace = keyspace.filter(|_| !process.is_leaving);
        side.claimers.check(host, (&side.clients, keyspace), self.schedule.now())?;
        side.check_order(host, &output)?;
        self.carry_out(host, output);
        self.run_commands(host)
    }
}
