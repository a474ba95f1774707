//! Writes the keys of an RDB file or a scan into the cluster. One thread reads, and several connections
//! write. Each key is written exactly once.

use std::io::Read;
use std::thread;

use anyhow::{Context as _, anyhow, bail};
use bytes::BytesMut;
use quorate_keyspace::{DATABASES, ErrorText, Sharding};
use quorate_rdb::{Item, Key, Reader};
use quorate_resp::{Frame, encode_command};
use tokio::runtime::Builder;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinSet;

use super::connection::{Cluster, TEMPORARY_LOST};
use super::file_summary::Found;
use super::large_collection::{Building, Part};
use super::migrations::{Membership, join_run};
use super::record::PART;
use super::route::group_of;
use crate::keys::{PIECE_BYTES, Pieces, Value, restore};
use crate::{OUTAGE_MAX, Target};

/// The number of connections that write to one group at the same time.
const CONNECTIONS: usize = 4;
/// The most batches in flight for each connection.
const BATCHES_EACH: usize = 4;
/// A batch is sent once it has this many bytes.
const BATCH_BYTES: usize = 128 << 10;

/// A message from the thread that reads the file.
enum Message {
    Batch(Box<Batch>),
    /// A key or a library cannot be imported, for this reason.
    LeftOut(Vec<u8>, String),
    Note(Vec<u8>, Vec<u8>),
    ModuleData(String),
}

/// Commands that are sent together.
#[derive(Default)]
struct Batch {
    /// The group that receives the batch, counted from 0.
    group: usize,
    database: u64,
    /// Temporary keys get a TTL. Under an import they get none, because its user may lack the permissions.
    has_expiring_parts: bool,
    /// `request` begins with the command that replaces the TTL of a temporary key.
    ends_ttl: bool,
    /// A large value, which is built before `request` is sent. It is the only key of its batch.
    pieces: Option<Pieces>,
    /// One part of a large collection. Only the last part has a `request` and a subject.
    part: Option<Part>,
    /// Why the parts could not be written, so that `request` must not be sent.
    refusal: Option<String>,
    request: BytesMut,
    /// The *subject* of each command: the key, library or script that it writes. All commands for a large
    /// value share one subject.
    subjects: Vec<Subject>,
    /// How much of the file was read.
    position: u64,
}

/// The batches in flight.
type Sent = JoinSet<(Batch, anyhow::Result<Vec<Frame>>)>;

/// The connections to one group.
#[derive(Clone, Default)]
struct GroupConnections {
    database: Option<u64>,
    connections: Vec<Cluster>,
    /// The number of batches sent, which selects the next connection.
    next: usize,
}

enum Subject {
    Key { name: Vec<u8>, deadline_ms: Option<u64> },
    Library,
    Script,
}

/// Returns the next thing to write, and a position that tells how much was read.
pub(crate) type Items = Box<dyn FnMut() -> anyhow::Result<Option<(Item, u64)>> + Send>;

/// The items of the RDB file in `input`.
pub(crate) fn items_of(input: impl Read + Send + 'static) -> Items {
    let (mut input, mut reader) = (Some(input), None);
    Box::new(move || {
        if let Some(input) = input.take() {
            reader = Some(Reader::new(input)?);
        }
        let Some(reader) = &mut reader else { return Ok(None) };
        Ok(reader.read()?.map(|item| (item, reader.position())))
    })
}

/// Writes all items. Returns a summary of what was written, and the error if the load ended early.
pub(crate) fn load(
    items: Items,
    groups: &[Target],
    import: Option<Membership>,
    replaces: bool,
    show: &mut dyn FnMut(u64),
) -> (Found, anyhow::Result<()>) {
    let mut found = Found::default();
    let result = run(items, (groups, import), replaces, false, &mut found, show);
    (found, result)
}

/// Writes all items into one group that applications may be using. Fails if a key is left out.
pub(crate) fn put_back(items: Items, group: &Target, replaces: bool) -> anyhow::Result<()> {
    let mut found = Found::default();
    let result = run(items, (std::slice::from_ref(group), None), replaces, true, &mut found, &mut |_| {});
    result.map_err(|error| anyhow!("{error:#}; {} keys are done. Run the same command again", found.keys))?;
    // An application has created the key meanwhile, so it is no longer missing.
    found.left_out.retain(|reason, _| !reason.ends_with(ErrorText::BusyKey.text()));
    anyhow::ensure!(found.left_out.is_empty(), "{}", found.to_string().trim_end());
    Ok(())
}

fn run(
    items: Items,
    target: (&[Target], Option<Membership>),
    replaces: bool,
    has_expiring_parts: bool,
    found: &mut Found,
    show: &mut dyn FnMut(u64),
) -> anyhow::Result<()> {
    // The channel holds only one message, because a value can have hundreds of megabytes.
    let (messages, inbox) = channel(1);
    let runtime = Builder::new_current_thread().enable_all().build().context("the runtime")?;
    let first = &target.0[0];
    let sharding =
        async { Cluster::open(first, first.timeout.max(OUTAGE_MAX))?.sharding(target.0.len()).await };
    let sharding = runtime.block_on(sharding)?;
    let thread = thread::Builder::new()
        .name("rdb".to_owned())
        .spawn(move || read(items, (sharding, replaces), has_expiring_parts, &messages))
        .context("the thread that reads the file")?;
    runtime.block_on(write(inbox, target, found, show))?;
    // Everything that was read before an error is in the cluster.
    thread.join().map_err(|_| anyhow!("the thread that reads the file has ended"))?
}

/// Reads all items, and sends them in batches. Ends early if the writer has stopped.
fn read(
    mut items: Items,
    (sharding, replaces): (Sharding, bool),
    has_expiring_parts: bool,
    messages: &Sender<Message>,
) -> anyhow::Result<()> {
    let mut batches: Vec<Batch> = (0..sharding.groups().into())
        .map(|group| Batch { group, has_expiring_parts, ..Batch::default() })
        .collect();
    let send = |batch: &mut Batch, database, position| {
        messages.blocking_send(Message::Batch(Box::new(batch.take(database, position)))).is_ok()
    };
    let mut position = 0;
    while let Some((item, end)) = items()? {
        position = end;
        let message = match item {
            Item::Key(Key { name, value: Err(foreign), .. }) => Message::LeftOut(name, foreign.to_string()),
            Item::Part { key, is_last: false, .. } if key.database >= DATABASES as u64 => continue,
            Item::Key(Key { name, database, .. }) | Item::Part { key: Key { name, database, .. }, .. }
                if database >= DATABASES as u64 =>
            {
                Message::LeftOut(name, format!("a database above {}", DATABASES - 1))
            }
            Item::Key(Key { name, database, deadline_ms, value: Ok(payload) }) => {
                let value = Value { payload: payload.into(), due_ms: deadline_ms.unwrap_or(0) };
                let batch = &mut batches[group_of(database as u8, &name, sharding)];
                if (batch.database != database || value.payload.len() > PIECE_BYTES)
                    && !send(batch, database, position)
                {
                    return Ok(());
                }
                match batch.put(&name, value, replaces) {
                    Err(why) => Message::LeftOut(name, why.to_owned()),
                    Ok(()) => {
                        batch.subjects.push(Subject::Key { name, deadline_ms });
                        if batch.pieces.is_none() && batch.request.len() < BATCH_BYTES {
                            continue;
                        }
                        Message::Batch(Box::new(batch.take(database, position)))
                    }
                }
            }
            Item::Part { key, is_first, is_last } => {
                let group = group_of(key.database as u8, &key.name, sharding);
                let batch = Batch { group, position, has_expiring_parts, ..Batch::default() };
                Message::Batch(Box::new(batch.with_part(key, (is_first, is_last), replaces)))
            }
            Item::Library(text) => {
                batches.iter_mut().for_each(|batch| batch.put_library(&text, replaces));
                continue;
            }
            Item::Script(text) => {
                for batch in &mut batches {
                    batch.add(&[b"SCRIPT", b"LOAD", &text]);
                    batch.subjects.push(Subject::Script);
                }
                continue;
            }
            Item::Note(name, value) => Message::Note(name, value),
            Item::ModuleData(description) => Message::ModuleData(description),
            Item::Count(_) => continue,
        };
        if messages.blocking_send(message).is_err() {
            return Ok(());
        }
    }
    let _ = batches.iter_mut().all(|batch| send(batch, 0, position));
    Ok(())
}

impl Batch {
    /// Ends this batch, and begins the next one for this database.
    fn take(&mut self, database: u64, position: u64) -> Self {
        let Self { group, has_expiring_parts, .. } = *self;
        let full = std::mem::replace(self, Self { group, has_expiring_parts, database, ..Self::default() });
        Self { position, ..full }
    }

    fn add(&mut self, words: &[&[u8]]) {
        encode_command(&mut self.request, words);
    }

    /// Adds a key. Fails with the reason if the cluster cannot hold the value.
    fn put(&mut self, name: &[u8], value: Value, replaces: bool) -> Result<(), &'static str> {
        if value.payload.len() <= PIECE_BYTES {
            encode_command(&mut self.request, &restore(name, value, replaces));
            return Ok(());
        }
        let part = [PART.as_bytes(), name].concat();
        let due_ms = value.due_ms;
        let mut pieces = Pieces::of(&self.for_temporary_key(value), &part)?;
        pieces.expires = self.has_expiring_parts;
        self.pieces = Some(pieces);
        self.rename(&part, name, due_ms, replaces);
        Ok(())
    }

    /// A temporary key with a TTL of its own gets the value's deadline only together with its name.
    fn for_temporary_key(&self, value: Value) -> Value {
        Value { due_ms: if self.has_expiring_parts { 0 } else { value.due_ms }, ..value }
    }

    /// This empty batch with one part of a large collection.
    fn with_part(mut self, key: Key, (is_first, is_last): (bool, bool), replaces: bool) -> Self {
        let Key { database, name, deadline_ms, value } = key;
        let part = [PART.as_bytes(), &name].concat();
        let due_ms = deadline_ms.unwrap_or(0);
        let pieces = value.map_err(|foreign| foreign.to_string()).and_then(|payload| {
            let value = self.for_temporary_key(Value { payload: payload.into(), due_ms });
            let mut pieces = Pieces::of_part(&value, &part, is_first, is_last)?;
            pieces.expires = self.has_expiring_parts;
            Ok(pieces)
        });
        if is_last {
            self.rename(&part, &name, due_ms, replaces);
            self.subjects.push(Subject::Key { name, deadline_ms });
        }
        Self { database, part: Some(Part { name: part, pieces, is_last }), ..self }
    }

    /// Gives a large value its real name.
    fn rename(&mut self, part: &[u8], name: &[u8], due_ms: u64, replaces: bool) {
        self.ends_ttl = self.has_expiring_parts;
        match due_ms {
            _ if !self.ends_ttl => {}
            0 => self.add(&[b"PERSIST", part]),
            _ => self.add(&[b"PEXPIREAT", part, due_ms.to_string().as_bytes()]),
        }
        let rename: &[u8] = if replaces { b"RENAME" } else { b"RENAMENX" };
        self.add(&[rename, part, name]);
        // Delete the temporary key, in case it was not renamed.
        self.add(&[b"DEL", part]);
    }

    fn put_library(&mut self, text: &[u8], replaces: bool) {
        match replaces {
            true => self.add(&[b"FUNCTION", b"LOAD", b"REPLACE", text]),
            false => self.add(&[b"FUNCTION", b"LOAD", text]),
        }
        self.subjects.push(Subject::Library);
    }

    /// Sends the batch. Returns a reply for each subject.
    async fn send(&mut self, cluster: &Cluster) -> anyhow::Result<Vec<Frame>> {
        if let Some(pieces) = self.pieces.take() {
            self.refusal = cluster.build(pieces).await?.err();
        }
        if let Some(text) = self.refusal.take() {
            return Ok(vec![Frame::Error(text.into())]);
        }
        let mut answers = cluster.send_encoded(std::mem::take(&mut self.request)).await?;
        Ok(match self.ends_ttl.then(|| answers.remove(0)) {
            Some(Frame::Integer(0)) => vec![Frame::Error(TEMPORARY_LOST.into())],
            Some(error @ Frame::Error(_)) => vec![error],
            Some(_) | None => answers,
        })
    }
}

/// The error, if this reply means that its subject was not written.
fn error_of(answer: &Frame) -> Option<String> {
    // `RENAMENX` has found another key with the name of a large value.
    if *answer == Frame::Integer(0) {
        return Some(ErrorText::BusyKey.text().to_owned());
    }
    let Frame::Error(text) = answer else { return None };
    // A missing key is no error: a large value can expire before it is renamed.
    (text != ErrorText::NoSuchKey.text()).then(|| String::from_utf8_lossy(text).into_owned())
}

/// Writes all batches, several at a time.
async fn write(
    inbox: Receiver<Message>,
    target: (&[Target], Option<Membership>),
    found: &mut Found,
    show: &mut dyn FnMut(u64),
) -> anyhow::Result<()> {
    let mut sent = JoinSet::new();
    let mut all = vec![GroupConnections::default(); target.0.len()];
    let mut result = send_all(inbox, &mut sent, &mut all, target, found, show).await;
    // After an error, other batches are still in flight, and their keys belong in the summary.
    while !sent.is_empty() {
        result = result.and(settle(&mut sent, found).await.map(&mut *show));
    }
    for connection in all.into_iter().flat_map(|group| group.connections).filter(|_| result.is_ok()) {
        connection.close().await;
    }
    result
}

async fn send_all(
    mut inbox: Receiver<Message>,
    sent: &mut Sent,
    all: &mut [GroupConnections],
    (groups, import): (&[Target], Option<Membership>),
    found: &mut Found,
    show: &mut dyn FnMut(u64),
) -> anyhow::Result<()> {
    let mut building = Building::default();
    while let Some(message) = inbox.recv().await {
        let mut batch = match message {
            Message::Batch(batch) => *batch,
            Message::LeftOut(name, reason) => {
                found.leave_out(&name, reason);
                continue;
            }
            Message::Note(name, value) => {
                found.note(&name, &value);
                continue;
            }
            Message::ModuleData(description) => {
                found.module_data.insert(description);
                continue;
            }
        };
        let GroupConnections { database, connections, next } = &mut all[batch.group];
        let is_other = database.replace(batch.database) != Some(batch.database);
        let is_alone = is_other || batch.pieces.is_some() || batch.part.is_some();
        while !sent.is_empty() && (is_alone || sent.len() >= groups.len() * CONNECTIONS * BATCHES_EACH) {
            show(settle(sent, found).await?);
        }
        if is_other {
            *connections = connect(&groups[batch.group], import.as_ref(), batch.database).await?;
        }
        let cluster: Cluster = connections[*next % CONNECTIONS].clone();
        *next += 1;
        if let Some(part) = batch.part.take() {
            let Some(built) = building.add(&cluster, part).await? else {
                show(batch.position);
                continue;
            };
            batch.refusal = built.err();
        }
        sent.spawn(async move {
            let answers = batch.send(&cluster).await;
            (batch, answers)
        });
    }
    // The file may have ended in the middle of a collection.
    building.abandon().await
}

async fn connect(
    target: &Target,
    import: Option<&Membership>,
    database: u64,
) -> anyhow::Result<Vec<Cluster>> {
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(join_run(target, target.timeout.max(OUTAGE_MAX), import, database).await?);
    }
    Ok(connections)
}

/// Waits for the replies to one batch. Returns how much of the file had been read when that batch was made.
async fn settle(sent: &mut Sent, found: &mut Found) -> anyhow::Result<u64> {
    let Some(done) = sent.join_next().await else { return Ok(0) };
    let (batch, answers) = done.context("a task has ended")?;
    let answers = answers?;
    let mut concerns_all = None;
    for (subject, error) in batch.subjects.into_iter().zip(answers.iter().map(error_of)) {
        let is_about_key = |text: &String| text.starts_with("ERR ") || text.starts_with("BUSYKEY ");
        if !error.as_ref().is_none_or(is_about_key) {
            // Memory is full, or the user has no permission.
            concerns_all = error;
            continue;
        }
        match (subject, error) {
            (Subject::Key { deadline_ms, .. }, None) => found.note_key(deadline_ms),
            (Subject::Key { name, .. }, Some(text)) => {
                found.leave_out(&name, format_args!("the error {text}"));
            }
            (Subject::Library, None) => found.libraries += u64::from(batch.group == 0),
            (Subject::Library, Some(text)) => {
                found.leave_out(b"a library of functions", format_args!("the error {text}"));
            }
            // Errors are harmless here, because clients send the text of a script that the cluster does not
            // know.
            (Subject::Script, _) => {}
        }
    }
    match concerns_all {
        Some(text) => bail!("{text}"),
        None => Ok(batch.position),
    }
}
