//! Connects `quorate-frontend`, the state of all clients, with their sockets and with the replica.

use std::time::Instant;

use quorate_frontend::{Closed, Done, Input, Look, News, Output};
use quorate_keyspace::Published;
use quorate_keyspace::scripts::trace::Trace;
use quorate_replica::event::{ChangedKey, Heard};
use quorate_replica::replica::{Answer, ConnectionId};
use quorate_replica::{Event, Machine, Replica, Standing};

use crate::clients::connection::Connection;
use crate::commands::identity;
use crate::commands::monitor::line_of_script;
use crate::figures::counters::Counters;
use crate::server::Server;

/// Gives an input to the frontend and performs the effects, but writes no answers to sockets. Returns whether
/// requests were queued for the replica.
pub(super) fn tell(server: &Server, input: Input<'_>) -> bool {
    let (asks, looks) = {
        let output = &mut *server.clients.output.borrow_mut();
        server.clients.states().step(input, output);
        follow(server, output)
    };
    if looks {
        // A client has begun to block. No key has changed since the last step of the replica.
        look_for_elements(server, Some(&[]));
    }
    asks || looks
}

/// Gives the results of one step of the replica to the frontend.
pub(crate) fn tell_answers(
    server: &Server,
    heard: Vec<Heard>,
    scripted: &[(ConnectionId, u64, Trace)],
    published: &Published,
    changed: Option<&[ChangedKey]>,
    answers: Vec<Answer>,
) {
    let output = &mut *server.clients.output.borrow_mut();
    let mut clients = server.clients.states();
    for heard in heard {
        clients.step(Input::Heard(heard), output);
    }
    clients.step(Input::Published(published), output);
    if !clients.monitors().is_empty() {
        for call in scripted.iter().flat_map(|(_, _, trace)| &trace.calls) {
            clients.step(Input::Monitored(line_of_script(call).as_bytes()), output);
        }
    }
    clients.step(Input::Scripted(scripted), output);
    clients.step(Input::Changed(changed, &answers), output);
    for answer in answers {
        clients.step(Input::Answer(answer), output);
    }
    drop(clients);
    follow(server, output);
}

/// Performs the effects in `output`. Returns whether requests were queued for the replica, and whether a
/// client has begun to wait in a blocking command.
fn follow(server: &Server, output: &mut Output) -> (bool, bool) {
    let asks = !output.requests.is_empty();
    if asks {
        server.inbox.requests(output.requests.drain(..), std::mem::take(&mut output.request_bytes));
    }
    if !output.told.is_empty() {
        output.told.drain(..).for_each(|(to, message)| server.inbox.event(Event::Tell(to, message)));
    }
    if let Some(wanted) = output.wanted.take() {
        server.inbox.event(Event::Want(wanted));
    }
    if !output.refused.is_empty() || !output.closed.is_empty() || !output.news.is_empty() {
        report(server, output);
    }
    (asks, std::mem::take(&mut output.looks))
}

/// Counts an error that a client gets.
pub(super) fn note_error(server: &Server, error: &str) {
    Counters::count(&server.figures.counters.errors);
    server.figures.failures.count(error);
}

fn report(server: &Server, output: &mut Output) {
    for (name, error) in output.refused.drain(..) {
        note_error(server, &error);
        if !name.is_empty() {
            server.figures.failures.ends(name, false);
        }
    }
    for (id, why) in output.closed.drain(..) {
        let Some(connection) = server.clients.connections.get(id) else { continue };
        if let Closed::LeavesMessages(bytes) = why {
            warn_of_unread(server, &connection, bytes);
        }
        connection.kill();
    }
    for (id, news) in output.news.drain(..) {
        let Some(connection) = server.clients.connections.get(id) else { continue };
        match news {
            News::UpToDate(result) => {
                // The waiting command can continue. `result` is `Ok` if this server has seen all changes to
                // users that were acknowledged before that command, and an error if it cannot know.
                connection.known.borrow_mut().has_latest_users = Some(result);
                server.clients.states().release(id);
            }
            News::Subscribed => identity::check_subscribers(server, Some(id)),
            News::SessionOpened(session) => server.clients.session_shares.answered(id, session),
        }
    }
}

pub(super) fn warn_of_unread(server: &Server, connection: &Connection, bytes: usize) {
    let address = connection.client().address;
    server.clients.log.warn(format_args!(
        "closed the connection of client {address}: it has not read {bytes} bytes of messages"
    ));
}

/// Moves the clients that have something to read into `answered`, and counts the commands that the replica
/// has answered.
pub(super) fn take_answered(server: &Server, answered: &mut Vec<ConnectionId>, now: Instant) {
    let output = &mut *server.clients.output.borrow_mut();
    let now_since = now.saturating_duration_since(server.process.started);
    answered.append(&mut output.answered);
    let time_of = |done: &Done| now_since.saturating_sub(done.asked.arrived);
    let displaced = server.figures.slow_commands.skip_displaced(output.done.iter().map(time_of));
    for alike in output.done.chunk_by(|one, next| std::ptr::eq(one.asked.name, next.asked.name)) {
        server.figures.latencies.note(alike[0].asked.name, alike.iter().map(time_of));
    }
    for (place, Done { from, asked, is_error, errors, is_hit }) in output.done.drain(..).enumerate() {
        if asked.looks_up {
            Counters::count(if is_hit {
                &server.figures.counters.hits
            } else {
                &server.figures.counters.misses
            });
        }
        if let [first, ..] = &errors[..] {
            errors.iter().for_each(|error| note_error(server, error));
            server.figures.failures.ends(asked.name, first.starts_with("OOM "));
        }
        if place < displaced {
            continue;
        }
        let took = now_since.saturating_sub(asked.arrived);
        // The duration of a failed command is not split into stages, such as disk and replication.
        let log = Some(&server.figures.log_times).filter(|_| !is_error);
        server.figures.slow_commands.note(&asked, (took, now), log, || {
            let connection = server.clients.connections.get(from)?;
            let client = connection.client();
            Some((client.address.to_string(), client.name.clone()))
        });
    }
}

/// Lets blocked clients take the elements that have arrived. `changed` has the keys that have changed since
/// the last call, or is `None` if any key may have changed.
pub(crate) fn look_for_elements(server: &Server, changed: Option<&[ChangedKey]>) {
    let (wants_look, has_subscribers) = {
        let clients = server.clients.states();
        (clients.wants_look(), clients.has_subscribers())
    };
    if !wants_look && !has_subscribers {
        return;
    }
    let replica = server.replica.get();
    // The data of a removed server does not change any more.
    let replica = replica.as_ref().filter(|replica| replica.standing() == Standing::Member);
    if replica.is_none() && has_subscribers {
        tell(server, Input::Published(&Published { has_gap: true, ..Published::default() }));
    }
    if wants_look {
        let machine = replica.and_then(Replica::machine);
        tell(
            server,
            Input::Look(Look {
                keyspace: machine.map(Machine::keyspace),
                sessions: machine.map(Machine::sessions),
                changed,
                now: server.process.started.elapsed(),
                is_leaving: server.inbox.is_closed(),
                is_connected: &|id| {
                    server.clients.connections.get(id).is_some_and(|connection| !connection.socket.is_gone())
                },
            }),
        );
    }
}
