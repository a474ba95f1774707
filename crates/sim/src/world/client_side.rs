//! Connects the frontend of a server, [`Clients`], with simulated connections and with the replica, as the
//! real server does.
//!
//! Also checks that blocked clients are served in the order of their arrival. That order is well defined
//! for the clients that wait for the lists of jobs, because each of them waits for all these lists.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_frontend::{
    Client, ClientCommand, ClientRequest, Clients, Exec, Input, Look, Numbering, Once, Output, Page,
    SentCommand, Then, bytes_of,
};
use quorate_keyspace::{Call, Command, Published, Spec, commands};
use quorate_replica::command::{Operation, Seq};
use quorate_replica::event::ChangedKey;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{ConnectionId, Event, Request};
use quorate_replica::{Machine, Standing};
use quorate_resp::Protocol;

use super::World;
use super::claimers::Claimers;
use super::client_links::Received;
use super::network::HostIndex;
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

fn continues_session(words: &[Bytes]) -> bool {
    words.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"use"))
}

/// Whether this `SESSION USE` has the option.
fn has_option(words: &[Bytes], option: &str) -> bool {
    words.iter().skip(5).any(|word| word == option)
}

/// `SESSION OPEN TTL <milliseconds>` or `SESSION USE`.
fn session_command(words: &[Bytes]) -> ClientRequest {
    let text = |at: usize| String::from_utf8_lossy(&words[at]).into_owned();
    let number = |at: usize| text(at).parse().expect("a number");
    if continues_session(words) {
        let session = text(2).parse().expect("a session");
        let numbering = Numbering::new(session, Seq(number(3)), Seq(number(4)));
        let numbering = numbering.storing_reads(has_option(words, "STORED"));
        return ClientRequest::Continue(Box::new(numbering), has_option(words, "WATCHED"));
    }
    let open = Operation::Write(LoggedWrite::OpenSession { ttl_ms: Some(number(3)) });
    ClientRequest::Ask(Box::new((open, Then::OpenSession)))
}

/// `ONCE <session> <sequence> <acknowledged> DISCARD`, or a command on the data.
fn once_command(words: &[Bytes]) -> ClientRequest {
    let text = |at: usize| String::from_utf8_lossy(&words[at]).into_owned();
    let number = |at: usize| Seq(text(at).parse().expect("a number"));
    let session = text(1).parse().expect("a session");
    let once = Once { session, seq: number(2), acknowledged: number(3), is_counted: false };
    let operation = if words[4].eq_ignore_ascii_case(b"discard") {
        once.discard()
    } else {
        let spec = commands::find(&words[4..]).expect("a command on the data");
        once.run(Command::Single(Call::new(0, spec, &words[5..])))
    };
    ClientRequest::Ask(Box::new((operation, Then::Send)))
}

fn command_of(words: &[Bytes]) -> (ClientRequest, Option<&'static Spec>) {
    let once = Ok(None);
    let command = match &words[0].to_ascii_lowercase()[..] {
        b"multi" => ClientRequest::Multi,
        b"exec" => ClientRequest::Exec(Box::new(Exec { once, own: Vec::new() })),
        b"select" => ClientRequest::Select,
        b"client" => ClientRequest::Track,
        b"session" => session_command(words),
        b"once" => once_command(words),
        b"subscribe" => ClientRequest::Subscribe(quorate_frontend::Kind::Channel),
        b"unsubscribe" => ClientRequest::Unsubscribe(quorate_frontend::Kind::Channel),
        _ => {
            let spec = commands::find(words).expect("a command on the data");
            return (ClientRequest::Data(spec), Some(spec));
        }
    };
    (command, None)
}

impl World {
    /// Handles a Redis command that has arrived from a client.
    pub(super) fn words_arrive(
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
            Some(command) => self.execute(host, from, &command.words.expect("it was made here")),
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
                self.execute(host, from, &command.words.expect("the simulator sends no faulty commands"))?;
            }
            if let Some(clients) = clients(self, host) {
                // The result is ignored, because the simulator never stops reading from a client.
                clients.end_turn(from);
            }
        }
        Ok(())
    }

    fn execute(&mut self, host: HostIndex, from: ConnectionId, words: &[Bytes]) -> Result<(), Violation> {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let side = &mut process.client_side;
        if words.get(1).is_some_and(|word| word == "pause") {
            let length_ms = String::from_utf8_lossy(&words[2]).parse().expect("a number");
            let until = Duration::from_micros(self.schedule.now()) + Duration::from_millis(length_ms);
            side.clients.step(Input::Pause(Some((until, false))), &mut Output::default());
            side.clients.step(Input::Answered(from, b"+OK\r\n"), &mut Output::default());
            self.write_answers(host, from);
            return Ok(());
        }
        if words[0] == "hello" {
            side.clients.get_mut(from).into_iter().for_each(|client| client.protocol = Protocol::Resp3);
            side.clients.step(Input::Answered(from, b"+OK\r\n"), &mut Output::default());
            self.write_answers(host, from);
            return Ok(());
        }
        if continues_session(words) && !process.replica.machine().is_some_and(Machine::is_founded) {
            let error = "TRYAGAIN this server does not know the data yet";
            side.clients.step(Input::Refused(from, error), &mut Output::default());
            self.write_answers(host, from);
            return Ok(());
        }
        let is_revoked =
            from.0.is_multiple_of(4) && words.get(1).is_some_and(|key| key.starts_with(COUNTERS.as_bytes()));
        if is_revoked && side.clients.get(from).is_some_and(Client::repeats) {
            side.clients
                .step(Input::Refused(from, "NOPERM the permission was revoked"), &mut Output::default());
            self.write_answers(host, from);
            return Ok(());
        }
        let (order, spec) = command_of(words);
        if matches!(order, ClientRequest::Track)
            && let Some(client) = side.clients.get_mut(from)
        {
            client.protocol = Protocol::Resp3;
        }
        if spec.is_some_and(Spec::is_blocking) && words[1] == LISTS[0] {
            side.arrivals += 1;
            // A retry does not queue behind other waiting clients, because it may have a stored reply.
            let is_over = side.clients.get(from).is_some_and(Client::repeats);
            side.turns.insert(from, Turn { arrival: side.arrivals, is_asking: false, is_over });
        }
        if words.iter().any(|word| word == "claim") {
            side.claimers.connections.insert(from);
        }
        let (bytes, caller) = (bytes_of(words), &Caller::owner());
        let call =
            ClientCommand { from, order, name: "", arguments: words, bytes, caller, arrived: Duration::ZERO };
        self.step_clients(host, Input::Command(call))?;
        self.write_answers(host, from);
        self.look_for_elements(host, Some(&[]))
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
        // The result matters only for a client that has closed one direction of its connection. Here a client
        // that has gone is forgotten at once.
        let _ = process.client_side.clients.send(to, |part| page.put(part));
        let bytes = page.read();
        if !bytes.is_empty() {
            self.answer_leaves(to.0, Received::Bytes(bytes));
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
