//! Turns the replica's reply to a command into the answer that the client gets.

use bytes::Bytes;
use quorate_keyspace::Reply as Data;
use quorate_replica::command::Reply;
use quorate_replica::replica::ConnectionId;

use crate::channels::Channels;
use crate::client::Client;
use crate::messages::{Done, News, Output, Then};
use crate::outbox::{Content, Expected};

/// Gives a client the answer to its command. Returns whether the answer begins a subscription.
pub(super) fn finish(
    client: &mut Client,
    channels: &mut Channels,
    (id, tag): (ConnectionId, u64),
    Expected { then, asked, .. }: Expected,
    mut reply: Reply,
    out: &mut Output,
) -> bool {
    client.is_held &= !then.holds();
    let is_error = matches!(reply, Reply::Error(_));
    let errors = if asked.is_some() { errors_in(&reply, matches!(then, Then::Exec(_))) } else { Vec::new() };
    let is_hit = !is_error && !matches!(reply, Reply::Data(Data::Nil | Data::Integer(0)));
    let mut subscribes = false;
    let content = match then {
        Then::Count(receivers) if matches!(reply, Reply::Data(Data::Integer(_))) => {
            Content::Reply(Reply::Data(Data::count(receivers)))
        }
        Then::Exec(Some(executed)) if matches!(reply, Reply::Data(Data::Array(_))) => {
            client.database = executed.database;
            if let Reply::Data(Data::Array(answers)) = &mut reply {
                for (at, receivers) in executed.counts {
                    if let Some(answer @ Data::Integer(_)) = answers.get_mut(at) {
                        *answer = Data::count(receivers);
                    }
                }
            }
            match (reply, executed.answers) {
                (Reply::Data(Data::Array(answers)), Some(own)) => Content::Transaction(own, answers),
                (reply, _) => Content::Reply(reply),
            }
        }
        Then::Watch(keys) => Content::Reply(client.watched.add(keys, reply)),
        Then::Subscribe(kind, names) if !is_error => {
            out.news.push((id, News::Subscribed));
            subscribes = true;
            Content::Encoded(channels.begin(id, client.protocol, kind, &names))
        }
        // If the keys were watched on another connection, the server has discarded the transaction instead of
        // running it, and the reply is `OK`. The client gets nil, as for a changed key.
        Then::Exec(_) if reply == Reply::OK => Content::Reply(Reply::Data(Data::NilArray)),
        // For `Count` and `Exec`: the reply is an error, or the transaction has not run.
        Then::Send | Then::Take | Then::Count(_) | Then::Exec(_) | Then::Subscribe(..) => {
            Content::Reply(reply)
        }
        Then::OpenSession => {
            let key = if let Reply::Session(session) = &reply { Some(session.key) } else { None };
            out.news.push((id, News::SessionOpened(key)));
            Content::Reply(reply)
        }
        // Closing a closed session is no error.
        Then::CloseSession => Content::Reply(if reply == Reply::NIL { Reply::OK } else { reply }),
        Then::Tell => {
            let result = if let Reply::Error(error) = reply { Err(error) } else { Ok(()) };
            out.news.push((id, News::UpToDate(result)));
            Content::Encoded(Bytes::new())
        }
    };
    client.outbox.answer(tag, content);
    out.answered.push(id);
    out.done.extend(asked.map(|asked| Done { from: id, asked, is_error, errors, is_hit }));
    subscribes
}

/// The errors that a client gets with this answer.
fn errors_in(reply: &Reply, is_transaction: bool) -> Vec<String> {
    let text = |data: &Data| {
        if let Data::Error(error) = data {
            return Some(error.to_string());
        }
        let Data::OtherError(text) = data else { return None };
        Some(String::from_utf8_lossy(text).into_owned())
    };
    match reply {
        Reply::Error(error) => vec![error.to_string()],
        Reply::Data(Data::Array(answers)) if is_transaction => answers.iter().filter_map(text).collect(),
        Reply::Data(data) => text(data).into_iter().collect(),
        Reply::Session(_) | Reply::Members(_) => Vec::new(),
    }
}
