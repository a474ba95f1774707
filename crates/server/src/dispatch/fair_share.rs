//! Runs the commands of clients. A command runs at once if possible. Otherwise it is queued, and the clients
//! with queued commands get their fair share, one client after the other.

use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_frontend::{self as clients, Input, SentCommand, Then, bytes_of, up_to_date};
use quorate_replica::Event as ReplicaEvent;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::ConnectionId;
use quorate_sockets::{Closed, Pace, Reading, Receiver};
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::effects::{note_error, take_answered, tell, warn_of_unread};
use crate::clients::client::Client;
use crate::clients::connection::{Connection, Known};
use crate::commands::{self, Call, CommandError, Outcome, Wait, identity};
use crate::figures::counters::Counters;
use crate::server::Server;

/// The fair share: the maximum number of queued commands of one client that run before those of the next
/// client.
const COMMANDS_PER_TURN: usize = 16;
/// The longest time for writing answers to sockets in one go. The tasks of the sockets write the rest.
const FLUSH_MAX: Duration = Duration::from_millis(10);
/// The number of sockets that are written to between two readings of the clock.
const FLUSHES_PER_LOOK: usize = 8;

const TOO_MANY_LOGINS: &str =
    "TRYAGAIN too many wrong passwords for this user came from your address; wait a few seconds";
/// The longest time for which a login waits for the hash of its password.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(10);
const LOGIN_TOO_LATE: &str = "TRYAGAIN the password was not checked in time, because too many logins wait";

/// Receives the commands and events of one client's socket.
pub(super) struct ServedClient {
    pub(super) server: Rc<Server>,
    pub(super) connection: Rc<Connection>,
}

impl Receiver for ServedClient {
    fn command(&self, command: SentCommand) {
        let Self { server, connection } = self;
        if connection.is_killed() {
            return;
        }
        let mut states = server.clients.states();
        if !can_run(server) {
            return states.keep(connection.id, command);
        }
        let now = states.arrive(connection.id, command);
        drop(states);
        if let Some(command) = now {
            run_command(server, connection, command);
        }
    }

    fn turn_ends(&self) {
        let Self { server, connection } = self;
        end_turn(server, connection);
        send(server, connection);
    }

    fn ended(&self) {
        if self.server.clients.states().end(self.connection.id) {
            self.connection.socket.end();
        } else if self.server.replica.loading().is_none() {
            self.server.inbox.event(ReplicaEvent::InputEnded(self.connection.id));
        }
    }

    fn reads(&self, pace: Pace) {
        reads(&self.server, &self.connection, pace);
        serve_waiting(&self.server);
    }

    fn grows(&self) {
        limit_memory(&self.server);
    }
}

/// Whether commands of clients may run in this loop iteration.
fn can_run(server: &Server) -> bool {
    server.inbox.takes_requests() && !server.clients.sockets.must_wait()
}

fn end_turn(server: &Server, connection: &Connection) {
    let backlog = {
        let mut states = server.clients.states();
        connection.measure(&states);
        states.end_turn(connection.id)
    };
    connection.limit_reading(backlog, |client| reading(server, client));
}

/// What the client's socket may read. Until a client has logged in, the socket reads one small command at a
/// time.
pub(super) fn reading(server: &Server, client: &mut Client) -> Reading {
    if identity::is_known(server, client) { Reading::All } else { Reading::One }
}

/// Hands the answers that are ready to the client's socket.
fn send(server: &Server, connection: &Connection) {
    if connection.is_killed() {
        return;
    }
    let is_last = server.clients.states().send(connection.id, |part| connection.socket.give(part));
    if is_last {
        connection.socket.end();
    }
    let states = server.clients.states();
    server.clients.connections.note_growth(
        connection.take_growth(&states),
        &states,
        &server.figures.counters,
    );
}

fn reads(server: &Server, connection: &Connection, pace: Pace) {
    let leaves_answers = match pace {
        Pace::Fast => false,
        Pace::Slow => true,
        // A client with `CLIENT NO-EVICT` is never disconnected, so nothing else would limit its answers.
        Pace::Never => connection.is_protected(),
    };
    server.clients.states().leaves_answers(connection.id, leaves_answers);
}

/// Counts the memory that sockets have gained.
pub(crate) fn limit_memory(server: &Server) {
    let (growth, states) = (server.clients.sockets.take_growth(), server.clients.states());
    server.clients.connections.note_growth(growth, &states, &server.figures.counters);
}

/// Cleans up after the connection of a client has ended.
pub(super) fn closed(server: &Server, connection: &Connection, why: Closed) {
    match why {
        Closed::Regularly => {}
        Closed::IsBrowser => warn_of_browser(server, connection),
        Closed::LeavesMessages(bytes) => warn_of_unread(server, connection, bytes),
    }
    if let Some(period) = &mut *server.figures.work.period.borrow_mut() {
        period.count_connection(connection.client().host());
    }
    let has_leader = server.replica.status().leader.is_some();
    server.clients.session_shares.disconnected(connection.id, has_leader, Instant::now());
    tell(server, Input::Disconnected(connection.id));
    server.clients.connections.remove(connection.id);
    if server.replica.loading().is_none() {
        server.inbox.event(ReplicaEvent::Disconnected(connection.id));
    }
}

/// Runs the queued commands that can run now, a fair share for each client. Returns whether more are ready.
pub(crate) fn serve_waiting(server: &Rc<Server>) -> bool {
    if !server.clients.states().has_turns() {
        return false;
    }
    while can_run(server) {
        let Some(id) = server.clients.states().begin_turn() else { break };
        let Some(connection) = server.clients.connections.get(id) else { continue };
        for _ in 0..COMMANDS_PER_TURN {
            if connection.is_killed() {
                server.clients.states().ignore(id);
            }
            let Some(command) = server.clients.states().next_command(id) else { break };
            run_command(server, &connection, command);
            if !can_run(server) {
                break;
            }
        }
        end_turn(server, &connection);
    }
    send_answers(server, Instant::now());
    server.inbox.takes_requests() && server.clients.states().has_turns()
}

fn run_command(server: &Rc<Server>, connection: &Connection, command: SentCommand) {
    let id = connection.id;
    let (arguments, arrived) = match &command.words {
        Ok(words) => (words, command.arrived),
        Err(why) => {
            note_error(server, why);
            tell(server, Input::Refused(id, why));
            return;
        }
    };
    let known = connection.known.borrow();
    let mut client = connection.client_mut();
    client.is_active(server.process.started, arrived);
    let mut answer = server.clients.answer_buffer();
    let call = &mut Call { server, client: &mut client, arguments, known: &known, out: &mut answer };
    let outcome = commands::run(call);
    if let Err(CommandError::Wait(wait)) = outcome {
        drop((client, known, answer));
        server.clients.states().hold(id, command);
        return look_up(server, id, wait);
    }
    let was_held = !known.is_empty();
    drop(known);
    if was_held {
        *connection.known.borrow_mut() = Known::default();
    }
    Counters::count(&server.figures.counters.commands);
    let (caller, name) = (&client.identity.caller(), client.last);
    drop(client);
    let took = || server.process.started.elapsed().saturating_sub(arrived);
    match outcome {
        Ok(Outcome::Ask(order)) => {
            let bytes = bytes_of(arguments);
            let call = clients::ClientCommand { from: id, order, name, arguments, bytes, caller, arrived };
            if tell(server, Input::Command(call)) {
                return;
            }
            server.figures.latencies.note_own(name, took());
        }
        Ok(Outcome::Answered) => {
            server.figures.latencies.note_own(name, took());
            tell(server, Input::Answered(id, &answer));
        }
        Ok(Outcome::Goodbye) => {
            tell(server, Input::Answered(id, &answer));
            server.clients.states().ignore(id);
        }
        Ok(Outcome::HangUp) => {
            warn_of_browser(server, connection);
            connection.kill();
        }
        Err(error) => {
            let text = error.to_string();
            note_error(server, &text);
            if let Some((name, is_rejected)) = commands::failed(arguments, &error, &text) {
                server.figures.failures.ends(name, is_rejected);
                if !is_rejected {
                    server.figures.latencies.note_own(name, took());
                }
            }
            arguments.first().into_iter().for_each(|name| server.clients.states().note_refusal(id, name));
            tell(server, Input::Refused(id, &text));
            if matches!(error, CommandError::LoginLost | CommandError::LoginTooEarly(_)) {
                server.clients.states().ignore(id);
            }
        }
    }
    server.clients.sockets.look_at_clock();
}

fn warn_of_browser(server: &Server, connection: &Connection) {
    server.clients.log.warn(format_args!(
        "closed the connection of client {}: it sent an HTTP request; a web page may be trying to write to this database",
        connection.client().address
    ));
}

/// Starts to fetch the result that the current command of this client waits for.
fn look_up(server: &Rc<Server>, id: ConnectionId, wait: Wait) {
    match wait {
        Wait::Hash { job, guesser } => {
            let wait_max = if guesser.is_some() { LOGIN_WAIT_MAX } else { Duration::MAX };
            let hash = server.users.passwords.hash(job.clone(), guesser);
            let server = Rc::clone(server);
            spawn_local(async move {
                let hash = timeout(wait_max, hash).await.map_err(|_| LOGIN_TOO_LATE);
                let Some(connection) = server.clients.connections.get(id) else { return };
                match hash.and_then(|hash| hash.map_err(|_| TOO_MANY_LOGINS)) {
                    Ok(hash) => connection.known.borrow_mut().hashes.push((job, hash)),
                    Err(error) => {
                        note_error(&server, error);
                        tell(&server, Input::Refused(id, error));
                        server.clients.states().ignore(id);
                    }
                }
                release(&server, id);
            });
        }
        Wait::Users => {
            tell(
                server,
                Input::Command(clients::ClientCommand {
                    from: id,
                    order: clients::ClientRequest::Ask(Box::new((up_to_date(), Then::Tell))),
                    name: "",
                    arguments: &[],
                    bytes: 0,
                    caller: &Caller::owner(),
                    arrived: Duration::ZERO,
                }),
            );
        }
    }
}

/// Resumes the commands of a client that was paused.
fn release(server: &Rc<Server>, id: ConnectionId) {
    server.clients.states().release(id);
    serve_waiting(server);
    // The client may have no command left, but its last answer or the end of its connection may have waited.
    if let Some(connection) = server.clients.connections.get(id) {
        send_now(server, &connection);
    }
}

/// Sends the answers that are ready to their clients.
pub(crate) fn send_answers(server: &Server, now: Instant) {
    let answered = &mut *server.clients.answered.borrow_mut();
    take_answered(server, answered, now);
    if answered.is_empty() {
        return;
    }
    // Answers to one client usually follow each other.
    answered.dedup();
    let (begun, mut is_over) = (Instant::now(), false);
    for (number, id) in answered.drain(..).enumerate() {
        let Some(connection) = server.clients.connections.get(id) else { continue };
        is_over |= number % FLUSHES_PER_LOOK == FLUSHES_PER_LOOK - 1 && begun.elapsed() >= FLUSH_MAX;
        if is_over {
            send(server, &connection);
            connection.socket.wake();
        } else {
            send_now(server, &connection);
        }
    }
}

fn send_now(server: &Server, connection: &Connection) {
    send(server, connection);
    if let Some(pace) = connection.socket.flush() {
        reads(server, connection, pace);
    }
}
