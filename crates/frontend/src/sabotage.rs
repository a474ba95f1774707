//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work.

use std::collections::BTreeSet;

use quorate_keyspace::{Kind, Reply as Data, WatchedKey};
use quorate_raft::sabotage::{correctly, is_on};
use quorate_replica::command::{Reply, Seq, SessionId};
use quorate_replica::replica::{ConnectionId, Request};

use crate::arrived::{Arrived, SentCommand};
use crate::channels::Name;
use crate::messages::Output;
use crate::outbox::Outbox;
use crate::transaction::{Once, Watched};
use crate::waiting::Waiting;

/// The client that came last gets the first element.
pub(crate) fn first(waiting: &Waiting, numbers: &BTreeSet<u64>, kind: Kind) -> Option<Option<u64>> {
    let last = || numbers.iter().rev().copied().find(|number| waiting.is_for(*number, kind));
    is_on("last-waiter-first").then(last)
}

/// A disconnected client gets elements until its socket thread has reported the disconnect.
pub(crate) fn is_connected() -> Option<bool> {
    is_on("element-for-the-gone").then_some(true)
}

/// Nothing wakes a consumer when a pending entry becomes idle.
pub(crate) fn set_timer() -> Option<()> {
    is_on("claim-without-timer").then_some(())
}

/// The last command of a client that had to wait runs first.
pub(crate) fn next(arrived: &mut Arrived) -> Option<Option<SentCommand>> {
    is_on("last-command-first").then(|| arrived.commands.pop_back())
}

/// A client continues to wait although it was given an element.
pub(crate) fn answered(
    waiting: &mut Waiting,
    client: ConnectionId,
    reply: &Reply,
    out: &mut Output,
) -> Option<Option<Reply>> {
    let is_element = matches!(reply, Reply::Data(Data::Array(_)));
    (is_on("element-dropped") && is_element).then(|| correctly(|| waiting.answered(client, Reply::NIL, out)))
}

/// A client that has unread answers misses a message.
pub(crate) fn push_message(outbox: &Outbox) -> Option<()> {
    (is_on("message-dropped") && outbox.held_bytes() > 0).then_some(())
}

/// The other servers are not told of about one in ten subscriptions, chosen by the length of the name.
pub(crate) fn changes(name: &Name) -> Option<()> {
    (is_on("subscription-untold") && name.1.len() % 10 == 4).then_some(())
}

/// A caching client gets the invalidation of a key before the answer with the old value.
pub(crate) fn tag_of_read() -> Option<u64> {
    is_on("told-too-early").then_some(0)
}

/// A client that has sent a command is believed to have all earlier answers.
pub(crate) fn once(session: SessionId, next: Seq) -> Option<Once> {
    let acknowledged = Seq(next.0.saturating_sub(1));
    (is_on("answers-presumed") && next.0 > 0).then_some(Once {
        session,
        seq: next,
        acknowledged,
        is_counted: true,
    })
}

/// After its timeout, a blocking command that was also sent through another server can still take an element
/// there.
pub(crate) fn give_up(waiting: &mut Waiting, number: u64, nothing: &Reply) -> Option<Option<Reply>> {
    is_on("wait-not-ended").then(|| {
        waiting.remove(number);
        Some(nothing.clone())
    })
}

/// During a pause, a client's reads do not wait for its writes.
pub(crate) fn holds(request: &Request) -> Option<bool> {
    is_on("paused-write-overtaken").then_some(request.operation.is_write())
}

/// A transaction does not know what its client has watched.
pub(crate) fn take(watched: &mut Watched) -> Option<Option<Vec<WatchedKey>>> {
    is_on("watch-forgotten").then(|| {
        *watched = Watched::default();
        Some(Vec::new())
    })
}

/// A blocked client keeps waiting in a group that was split.
pub(crate) fn end_moved() -> Option<()> {
    is_on("blocked-through-split").then_some(())
}

/// A retried `WATCH` counts, although the commands behind it have run before it.
pub(crate) fn is_overtaken() -> Option<bool> {
    is_on("retried-watch-counts").then_some(false)
}
