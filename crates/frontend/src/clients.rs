//! [`Clients`], the state of all clients, and [`Clients::step`], which applies one input to it.

mod answers;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use quorate_keyspace::{self as keyspace, DATABASES, Events, Flags, Spec, Wanted};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::replica::{Answer, ConnectionId};
use quorate_resp::{Encoder, parse_integer};

use self::answers::finish;
use crate::arrived::FairShare;
use crate::channels::{Channels, Kind, SEARCH_STEPS_MAX};
use crate::client::{Client, OK, Replies};
use crate::message::Message;
use crate::messages::{ClientCommand, ClientRequest, Closed, Exec, Input, Output, Then};
use crate::notices::Notices;
use crate::offered::{Around, Offered};
use crate::outbox::QUEUED;
use crate::pause::Pause;
use crate::tracking::Tracking;
use crate::transaction::Queued;
use crate::waiting::{Block, Look, Waiting};

const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// Memory that an argument uses besides its bytes.
const ARGUMENT_BYTES: usize = 64;

pub(crate) type ById = HashMap<ConnectionId, Client, FixedState>;

/// All clients of one server.
#[derive(Debug)]
pub struct Clients {
    pub(crate) by_id: ById,
    /// Clients whose next command has arrived.
    pub(crate) turns: FairShare,
    waiting: Waiting,
    channels: Channels,
    tracking: Tracking,
    offered: Offered,
    pause: Pause,
    /// The clients that have sent `MONITOR`.
    monitors: BTreeSet<ConnectionId>,
    /// `notify-keyspace-events`.
    events: Events,
    /// The changes and events that the replica was last told to report.
    wanted: Wanted,
    /// A buffer that the arguments of the commands for the replica share, to save allocations.
    room: BytesMut,
    message_bytes_max: usize,
}

impl Default for Clients {
    fn default() -> Self {
        Self {
            by_id: ById::default(),
            turns: FairShare::default(),
            waiting: Waiting::default(),
            channels: Channels::default(),
            tracking: Tracking::default(),
            offered: Offered::default(),
            pause: Pause::default(),
            monitors: BTreeSet::new(),
            events: Events::DEFAULT,
            wanted: Wanted::default(),
            room: BytesMut::new(),
            message_bytes_max: MESSAGE_BYTES_MAX,
        }
    }
}

/// Memory of the arguments of a command.
pub fn bytes_of(arguments: &[Bytes]) -> usize {
    arguments.iter().map(|argument| ARGUMENT_BYTES + argument.len()).sum()
}

impl Clients {
    /// Applies one input, and adds the effects to `out`.
    pub fn step(&mut self, input: Input<'_>, out: &mut Output) {
        let before = out.requests.len();
        let begins_pause = self.pause.is_begun_by(&input);
        let keyspace = if let Input::Look(look) = &input { look.keyspace } else { None };
        self.take(input, out);
        let around = Around { waiting: &self.waiting, clients: &self.by_id, is_paused: self.pause.is_on() };
        self.offered.hold(before, &around, out);
        if !begins_pause {
            self.pause.hold(before, out);
        }
        if let Some(keyspace) = keyspace {
            self.pause.send_reads(keyspace, out);
        }
    }

    fn take(&mut self, input: Input<'_>, out: &mut Output) {
        match input {
            Input::Connected(id) => drop(self.by_id.insert(id, Client::default())),
            Input::Disconnected(id) => {
                self.by_id.remove(&id);
                self.waiting.forget(id);
                self.offered.forget(id);
                self.pause.forget(id);
                self.forget(id, out);
            }
            Input::Reset(id) => {
                self.forget(id, out);
                if let Some(client) = self.by_id.get_mut(&id) {
                    client.reset();
                }
            }
            Input::KeyEvents(events) => {
                self.events = events;
                self.want(out);
            }
            Input::Heard(heard) => {
                self.channels.heard(heard, out);
                self.begin_subscriptions(out);
            }
            Input::Scripted(all) => self.track(out, |tracking, notices| tracking.scripted(all, notices)),
            Input::Changed(changed, answers) => {
                self.track(out, |tracking, notices| tracking.changed(changed, answers, notices));
            }
            Input::Command(call) => self.command(call, out),
            Input::Answered(id, answer) => {
                if let Some(client) = self.by_id.get_mut(&id) {
                    client.answer(Bytes::copy_from_slice(answer));
                }
                out.answered.push(id);
            }
            Input::Refused(id, error) => {
                if let Some(client) = self.by_id.get_mut(&id) {
                    client.fail_transaction();
                    client.refuse(error);
                }
                out.answered.push(id);
            }
            Input::Answer(answer) => self.answer(answer, out),
            Input::Published(published) => {
                self.channels.deliver(published, (&mut self.by_id, self.message_bytes_max), out);
                if published.has_gap {
                    out.closed.extend(self.tracking.clients().map(|(id, _)| (id, Closed::MissesMessages)));
                }
            }
            Input::Unblock(id, reply) => {
                if let Some(tag) = self.waiting.idle_tag(id) {
                    self.answer(Answer { connection: id, tag, reply: Reply::Data(reply) }, out);
                }
            }
            Input::Pause(Some((until, is_for_reads))) => self.pause.begin(until, is_for_reads),
            Input::Pause(None) => self.pause.pass(Duration::MAX, out),
            Input::Monitor(id) => {
                self.monitors.insert(id);
                self.want(out);
            }
            Input::Monitored(line) => {
                let line = Message::encoded(line);
                self.monitors.iter().for_each(|id| line.clone().push_to(*id, &mut self.by_id, out));
            }
            Input::Push(id, message) => message.push_to(id, &mut self.by_id, out),
            Input::Look(look) => self.look(&look, out),
        }
    }

    /// Continues the commands that no longer have to wait.
    fn look(&mut self, look: &Look<'_>, out: &mut Output) {
        self.pause.pass(if look.is_leaving { Duration::MAX } else { look.now }, out);
        let is_paused = self.pause.is_on();
        self.waiting.look(look, is_paused, out);
        self.offered.send(&Around { waiting: &self.waiting, clients: &self.by_id, is_paused }, out);
        self.channels.tell_others(Some(look.now), out);
        self.begin_subscriptions(out);
        if self.wanted.changes && look.changed.is_none() && look.keyspace.is_some() {
            // The replica may not have been told yet to report changes, so the request is made again.
            self.wanted = Wanted::default();
        }
        self.want(out);
    }

    fn track(&mut self, out: &mut Output, run: impl FnOnce(&mut Tracking, Notices<'_>)) {
        let Self { by_id, channels, tracking, message_bytes_max, .. } = self;
        run(tracking, Notices::new(by_id, channels, *message_bytes_max, out));
    }

    /// Tells the replica which changes and events the clients need reported.
    fn want(&mut self, out: &mut Output) {
        let changes = self.waiting.wants_changes() || !self.tracking.is_empty();
        let events = if self.channels.want_events() { self.events } else { Events::default() };
        let scripts = !self.monitors.is_empty() || self.tracking.follows_reads();
        let wanted = Wanted { changes, scripts, events };
        if std::mem::replace(&mut self.wanted, wanted) != wanted {
            out.wanted = Some(wanted);
        }
    }

    fn forget(&mut self, id: ConnectionId, out: &mut Output) {
        self.monitors.remove(&id);
        self.channels.forget(id);
        self.channels.tell_others(None, out);
        self.tracking.forget(id);
        self.want(out);
    }

    /// Limits the memory of one step's messages, not counting shared payloads. Above the limit, tracking
    /// clients are told that any key may have changed, and subscribers are disconnected.
    pub fn limit_messages(&mut self, bytes_max: usize) {
        self.message_bytes_max = bytes_max;
    }

    /// The connection state of this client.
    pub fn get(&self, id: ConnectionId) -> Option<&Client> {
        self.by_id.get(&id)
    }

    /// The connection state of this client, for changing its settings or writing its answers.
    pub fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Client> {
        self.by_id.get_mut(&id)
    }

    /// The subscriptions to channels.
    pub fn channels(&self) -> &Channels {
        &self.channels
    }

    /// The clients that are told when keys change.
    pub fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    /// Whether any client subscribes to channels or tracks keys.
    pub fn has_subscribers(&self) -> bool {
        self.channels.clients() > 0 || !self.tracking.is_empty()
    }

    /// The clients that get [`Input::Monitored`].
    pub fn monitors(&self) -> &BTreeSet<ConnectionId> {
        &self.monitors
    }

    /// `notify-keyspace-events`.
    pub fn events(&self) -> Events {
        self.events
    }

    /// Memory of the state of a client besides its answers.
    pub fn state_bytes(&self, id: ConnectionId) -> usize {
        let own = self.by_id.get(&id).map_or(0, |client| client.transaction_bytes() + client.arrived_bytes());
        own + self.channels.bytes(id) + self.waiting.bytes(id) + self.tracking.bytes(id)
    }

    /// Whether this client waits in a blocking command.
    pub fn is_waiting(&self, id: ConnectionId) -> bool {
        self.waiting.idle_tag(id).is_some()
    }

    /// How many clients wait in a blocking command, or for the end of `CLIENT PAUSE`.
    pub fn waiting(&self) -> usize {
        let paused = self.pause.clients().iter().filter(|id| !self.waiting.has_client(**id));
        self.waiting.count() + paused.count()
    }

    /// Whether [`Input::Look`] has an effect.
    pub fn wants_look(&self) -> bool {
        self.waiting.wants_look()
            || !self.offered.is_empty()
            || self.channels.is_waiting()
            || self.pause.is_on()
    }

    fn command(&mut self, call: ClientCommand<'_>, out: &mut Output) {
        let (from, name) = (call.from, call.name);
        let result = if let ClientRequest::Data(spec) = call.order {
            self.data(&call, spec, out)
        } else {
            self.run(call, out)
        };
        let answer = match result {
            Ok(None) => return,
            Ok(Some(answer)) => Ok(answer),
            Err(error) => Err(error),
        };
        let Some(client) = self.by_id.get_mut(&from) else { return };
        out.answered.push(from);
        match answer {
            Ok(answer) => client.answer(answer),
            Err(error) => {
                client.refuse(&error);
                out.refused.push((name, error));
            }
        }
    }

    /// Handles a command on the data. Returns the answer if it is known already.
    fn data(
        &mut self,
        call: &ClientCommand<'_>,
        spec: &'static Spec,
        out: &mut Output,
    ) -> Result<Option<Bytes>, String> {
        let Some(client) = self.by_id.get_mut(&call.from) else { return Ok(None) };
        let arguments = &call.arguments[spec.names()..];
        if let Some(multi) = &client.multi {
            if spec.has(Flags::WATCHES) {
                return Err("ERR WATCH inside MULTI is not allowed".to_owned());
            }
            return queue(client, Queued::Data(keyspace::Call::new(multi.database, spec, arguments)));
        }
        let database = client.database;
        let run = keyspace::Call::new_in(&mut self.room, database, spec, arguments);
        let mut then = Then::Send;
        if spec.has(Flags::WATCHES) {
            let keys: Vec<_> = arguments.iter().map(|key| (database, Bytes::copy_from_slice(key))).collect();
            client.watched.check(&keys)?;
            if client.numbering.is_some_and(|numbering| numbering.is_overtaken()) {
                // A later read may repeat its stored reply, and this `WATCH` would miss the changes since.
                client.watched.lose();
            }
            then = Then::Watch(keys);
        } else if let Some(route) = spec.sends {
            let channel = run.first_argument().unwrap_or_default();
            then = Then::Count(self.channels.receivers(route, channel, &mut { SEARCH_STEPS_MAX }));
        } else if spec.is_blocking()
            && let Some(block) = self.waiting.block(&run, client.numbering.as_ref())?
        {
            let command = keyspace::Command::Single(run);
            let once = client.once(&command);
            let request = client.expect(call, client.operation(command, once), Then::Take);
            self.waiting.add(request, block);
            out.looks = true;
            return Ok(None);
        }
        if !self.tracking.is_empty() {
            self.tracking.asks(call.from, &client.outbox, std::iter::once(&run));
        }
        let command = keyspace::Command::Single(run);
        let once = client.once(&command);
        client.ask(call, client.operation(command, once), then, out);
        Ok(None)
    }

    fn ask(&mut self, call: &ClientCommand<'_>, (operation, then): (Operation, Then), out: &mut Output) {
        let Some(client) = self.by_id.get_mut(&call.from) else { return };
        if matches!(then, Then::Take) {
            self.waiting.add(client.expect(call, operation, then), Block::of_once());
            out.looks = true;
        } else {
            client.ask(call, operation, then, out);
        }
    }

    /// Handles a command that does not run on the data. Returns the answer if it is known already.
    fn run(&mut self, call: ClientCommand<'_>, out: &mut Output) -> Result<Option<Bytes>, String> {
        let Some(client) = self.by_id.get_mut(&call.from) else { return Ok(None) };
        let ClientCommand { order, arguments, .. } = call;
        let call = ClientCommand { order: ClientRequest::Later, ..call };
        match order {
            ClientRequest::Data(spec) => self.data(&call, spec, out),
            ClientRequest::Later => {
                queue(client, Queued::Own(arguments.iter().map(|it| Bytes::copy_from_slice(it)).collect()))
            }
            ClientRequest::Ask(ask) => {
                self.ask(&call, *ask, out);
                Ok(None)
            }
            ClientRequest::Multi if client.multi.is_some() => {
                Err("ERR MULTI calls can not be nested".to_owned())
            }
            ClientRequest::Multi => {
                client.begin_transaction();
                Ok(Some(Bytes::from_static(OK)))
            }
            ClientRequest::Exec(exec) => self.exec(&call, *exec, out),
            ClientRequest::Discard if client.multi.is_none() => Err("ERR DISCARD without MULTI".to_owned()),
            ClientRequest::Discard => {
                client.end_transaction();
                Ok(Some(Bytes::from_static(OK)))
            }
            // `EXEC` unwatches the keys anyway.
            ClientRequest::Unwatch if client.multi.is_some() => {
                queue(client, Queued::Answered(Bytes::from_static(OK)))
            }
            ClientRequest::Unwatch => {
                client.watched.take();
                client.has_unseen_refusal = false;
                Ok(Some(Bytes::from_static(OK)))
            }
            ClientRequest::Select => select(client, &arguments[1]),
            ClientRequest::Replies(replies) => {
                if replies != Replies::SkipNext || client.replies != Replies::Off {
                    client.replies = replies;
                }
                // Only `CLIENT REPLY ON` is answered.
                Ok(Some(Bytes::from_static(OK)))
            }
            ClientRequest::Continue(numbering, watched) => {
                Ok(Some(client.continue_session(*numbering, watched)))
            }
            ClientRequest::Subscribe(kind) => {
                let names = &arguments[1..];
                self.channels.check(call.from, kind, names).map_err(|why| format!("ERR {why}"))?;
                let names = names.iter().map(|name| Bytes::copy_from_slice(name)).collect();
                client.ask(&call, up_to_date(), Then::Subscribe(kind, names), out);
                Ok(None)
            }
            ClientRequest::Unsubscribe(kind) => {
                self.unsubscribe(call.from, kind, &arguments[1..], out);
                Ok(None)
            }
            ClientRequest::Track => {
                self.tracking.set(call.from, &arguments[2..], &self.by_id, self.wanted.changes)?;
                self.want(out);
                Ok(Some(Bytes::from_static(OK)))
            }
            ClientRequest::Answer(answer) => {
                client.answer_shared(answer);
                out.answered.push(call.from);
                Ok(None)
            }
            ClientRequest::Cache(is_on) => {
                self.tracking.set_caching(call.from, is_on)?;
                Ok(Some(Bytes::from_static(OK)))
            }
        }
    }

    fn unsubscribe(&mut self, from: ConnectionId, kind: Kind, names: &[Bytes], out: &mut Output) {
        let Some(client) = self.by_id.get_mut(&from) else { return };
        let answer = self.channels.end(from, client.protocol, kind, names);
        self.channels.tell_others(None, out);
        self.want(out);
        if let Some(client) = self.by_id.get_mut(&from) {
            client.confirm(answer);
        }
        out.answered.push(from);
    }

    fn exec(
        &mut self,
        call: &ClientCommand<'_>,
        exec: Exec,
        out: &mut Output,
    ) -> Result<Option<Bytes>, String> {
        let Some(client) = self.by_id.get_mut(&call.from) else { return Ok(None) };
        self.tracking.asks(call.from, &client.outbox, client.queued());
        let mut left = SEARCH_STEPS_MAX;
        let counts = client.queued().enumerate().filter_map(|(at, call)| {
            let channel = call.first_argument().unwrap_or_default();
            Some((at, self.channels.receivers(call.spec.sends?, channel, &mut left)))
        });
        let counts = counts.collect();
        client.exec(call, exec, counts, out)
    }

    fn answer(&mut self, answer: Answer, out: &mut Output) {
        let Answer { connection: id, tag, mut reply } = answer;
        let Some(client) = self.by_id.get_mut(&id) else { return };
        let expected = client.outbox.take(tag);
        if matches!(expected.then, Then::Take) {
            match self.waiting.answered(id, reply, out) {
                Some(last) => reply = last,
                None => return client.outbox.put_back(tag, expected),
            }
        } else if let Then::Subscribe(kind, names) = &expected.then
            && !matches!(reply, Reply::Error(_))
        {
            self.channels.announce((id, tag), *kind, names);
            client.outbox.put_back(tag, expected);
            self.channels.tell_others(None, out);
            return self.begin_subscriptions(out);
        }
        finish(client, &mut self.channels, (id, tag), expected, reply, out);
    }

    /// Begins the subscriptions that the other servers have confirmed.
    fn begin_subscriptions(&mut self, out: &mut Output) {
        while let Some((id, tag)) = self.channels.take_ready() {
            self.finish(id, tag, Reply::OK, out);
        }
    }

    /// Gives a client the answer to its command.
    fn finish(&mut self, id: ConnectionId, tag: u64, reply: Reply, out: &mut Output) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        let expected = client.outbox.take(tag);
        if finish(client, &mut self.channels, (id, tag), expected, reply, out) {
            self.want(out);
        }
    }
}

/// An empty read. Its answer proves that this server has applied everything that was acknowledged before.
pub fn up_to_date() -> Operation {
    Operation::Read(keyspace::Command::Transaction(Box::default()))
}

/// Queues a command between `MULTI` and `EXEC`.
fn queue(client: &mut Client, queued: Queued) -> Result<Option<Bytes>, String> {
    let Some(multi) = &mut client.multi else { return Ok(None) };
    multi.push(queued).inspect_err(|_| client.fail_transaction())?;
    Ok(Some(Bytes::from_static(QUEUED)))
}

fn select(client: &mut Client, argument: &[u8]) -> Result<Option<Bytes>, String> {
    let number = parse_integer(argument).ok_or("ERR value is not an integer or out of range");
    let database = number.and_then(|number| {
        let database = u8::try_from(number).ok().filter(|number| usize::from(*number) < DATABASES);
        database.ok_or("ERR DB index is out of range")
    });
    match (&mut client.multi, database) {
        (Some(multi), Ok(database)) => {
            multi.database = database;
            queue(client, Queued::Answered(Bytes::from_static(OK)))
        }
        // The answer of EXEC contains the error.
        (Some(_), Err(error)) => {
            let mut answer = BytesMut::new();
            Encoder::new(&mut answer, client.protocol).error(error);
            queue(client, Queued::Answered(answer.freeze()))
        }
        (None, database) => {
            client.database = database?;
            Ok(Some(Bytes::from_static(OK)))
        }
    }
}
