//! Serves a replica of the cluster: a Redis or Valkey server that has run `REPLICAOF`. The replica gets an
//! RDB file, and then each key that changes.
//!
//! Every version since Redis 5.0 must understand the whole file, because a server exits if it meets an
//! unknown type. Newer features of a value, such as the TTLs of hash fields, therefore follow as commands
//! whose errors the replica ignores.
//!
//! A *position* is an offset in bytes in the replication stream.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use quorate_keyspace::DATABASES;
use quorate_keyspace::dump::{Dialect, FOOTER_BYTES, converted, details};
use quorate_rdb::Writer;
use quorate_resp::{CommandDecoder, CommandWords, Incoming};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::changes::{Change, Changes};
use crate::cluster::connection::Cluster;
use crate::complain;
use crate::keys::{Content, Name, Scan, Value, Words, encoded, restore, select, words};

/// A replica sends something every second, even while it loads the file. After this much silence, the replica
/// counts as gone.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The time between pings. By default, a replica closes the connection after 60 seconds of silence.
const PING_EVERY: Duration = Duration::from_secs(5);
/// The most bytes of input that are buffered. A replica sends only short commands.
pub(super) const INPUT_BYTES_MAX: usize = 64 << 10;
/// The most keys that are read and sent together.
const KEYS_MAX: usize = 1_000;
/// The RDB version that all servers since Redis 5.0 load.
const RDB_VERSION: u16 = 9;
/// The length of the random marker at the end of the file, and of the replication id.
const MARK_BYTES: usize = 40;

/// A script that runs a command and ignores its error, because an older replica may not know the command.
const TRY: &str = "return redis.pcall(unpack(ARGV)) and 1";

/// What the replica is known to have received. This state outlives the connection.
#[derive(Default)]
pub(super) struct Progress {
    /// The replication id: a random name for the stream since the last full copy.
    history: String,
    /// How often changes had been lost when the last full copy began.
    losses: u64,
    /// The position after the last byte that was sent.
    sent: u64,
    /// The last position that the replica has confirmed. `unconfirmed` has the later batches of changes, each
    /// with its end position.
    confirmed: u64,
    unconfirmed: VecDeque<(u64, Vec<Change>)>,
    /// The function libraries of the replica, if they are known.
    functions: Option<Bytes>,
}

impl Progress {
    /// Whether a replica at this replication id and position can continue without a full copy. If so, the
    /// changes that it lacks are queued again.
    fn continues(&mut self, history: &[u8], position: u64, changes: &Changes) -> bool {
        let is_known = *history == *self.history.as_bytes()
            && self.losses == changes.losses()
            && (self.confirmed..=self.sent).contains(&position);
        if is_known {
            self.confirm(position);
            changes.put_back(self.unconfirmed.drain(..).flat_map(|(_, changes)| changes));
            self.sent = position;
            self.functions = self.functions.take().filter(is_empty);
        }
        is_known
    }

    fn confirm(&mut self, position: u64) {
        self.confirmed = self.confirmed.max(position);
        while self.unconfirmed.pop_front_if(|(end, _)| *end <= position).is_some() {}
    }
}

/// Whether this reply to `FUNCTION DUMP` contains no library.
fn is_empty(functions: &Bytes) -> bool {
    functions.len() <= FOOTER_BYTES
}

fn random_text() -> anyhow::Result<String> {
    let mut bytes = [0; MARK_BYTES / 2];
    getrandom::fill(&mut bytes).context("the operating system gives no random numbers")?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// The last position that the replica has confirmed, and when the replica last sent something.
type Heard = (Option<u64>, Instant);

/// Reads confirmations until the connection ends.
async fn listen(
    mut reader: ReadHalf<TcpStream>,
    mut decoder: CommandDecoder,
    mut buffer: BytesMut,
    heard: watch::Sender<Heard>,
) {
    let mut confirmed = None;
    loop {
        while let Ok(Some(Incoming::Command(command))) = decoder.decode(&mut buffer) {
            let words = CommandWords::into_arguments(command);
            if let [name, ack, position, ..] = &words[..]
                && name.eq_ignore_ascii_case(b"replconf")
                && ack.eq_ignore_ascii_case(b"ack")
            {
                confirmed = std::str::from_utf8(position).ok().and_then(|text| text.parse().ok());
            }
        }
        heard.send_replace((confirmed, Instant::now()));
        match reader.read_buf(&mut buffer).await {
            Ok(1..) if buffer.len() < INPUT_BYTES_MAX => {}
            _ => return,
        }
    }
}

/// A connection to the replica.
pub(super) struct ReplicaConnection<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) changes: &'a Changes,
    writer: WriteHalf<TcpStream>,
    heard: watch::Receiver<Heard>,
    /// The database that is selected on the replica.
    database: Option<u8>,
    name: String,
}

impl<'a> ReplicaConnection<'a> {
    /// Takes over the connection after the replica has sent `PSYNC`. `buffer` has the input after that
    /// command.
    pub(super) fn new(
        (cluster, changes): (&'a Cluster, &'a Changes),
        (stream, name): (TcpStream, String),
        (decoder, buffer): (CommandDecoder, BytesMut),
    ) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (sender, heard) = watch::channel((None, Instant::now()));
        tokio::spawn(listen(reader, decoder, buffer, sender));
        Self { cluster, changes, writer, heard, database: None, name }
    }

    /// Ends the connection, so that the replica tries again at once.
    pub(super) async fn close(mut self) {
        // The connection may be closed already.
        drop(self.writer.shutdown().await);
    }

    async fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        for part in bytes.chunks(1 << 20) {
            timeout(SILENCE_MAX, self.writer.write_all(part)).await.context("it does not read")??;
        }
        Ok(())
    }

    /// Sends what the replica lacks, until the connection ends. `history` and `position` are the replication
    /// id and the position up to which the replica has the stream.
    pub(super) async fn run(
        &mut self,
        progress: &mut Progress,
        (history, position): (&[u8], u64),
    ) -> anyhow::Result<()> {
        if progress.continues(history, position, self.changes) {
            complain(&format!("{} continues", self.name));
            self.write(b"+CONTINUE\r\n").await?;
        } else {
            self.copy(progress).await?;
        }
        self.follow(progress).await
    }

    /// Sends a full copy. Keys that change during the copy are sent again afterwards.
    async fn copy(&mut self, progress: &mut Progress) -> anyhow::Result<()> {
        complain(&format!("{} gets a copy of all keys", self.name));
        *progress = Progress {
            history: random_text()?,
            losses: self.changes.losses(),
            functions: Some(Bytes::new()),
            ..Progress::default()
        };
        self.changes.forget();
        let (mark, mut keys) = (random_text()?, 0u64);
        self.write(format!("+FULLRESYNC {} 0\r\n$EOF:{mark}\r\n", progress.history).as_bytes()).await?;
        let mut file = Writer::new(Vec::new(), RDB_VERSION)?;
        for database in 0..DATABASES as u8 {
            let mut scan = Scan::new(database);
            while let Some(names) = self.cluster.names(&mut scan).await? {
                for part in self.cluster.parts(&names).await? {
                    let values = self.cluster.read(part).await?;
                    for (name, value) in part.iter().zip(values) {
                        match value {
                            Ok(Some(value)) if converted(&value.payload, Dialect::Common).is_none() => {
                                file.key(&value.for_file(name.clone()))?;
                                keys += 1;
                            }
                            // This key is sent later as a change, with the features that the file cannot
                            // hold.
                            Ok(Some(_)) | Err(_) => {
                                self.changes.add([Change::Key(Arc::new(name.clone()))]);
                            }
                            Ok(None) => {}
                        }
                    }
                    let bytes = std::mem::take(file.get_mut());
                    self.write(&bytes).await?;
                }
            }
        }
        let rest = file.finish()?;
        self.write(&[&rest, mark.as_bytes()].concat()).await?;
        // Until its first confirmation, the replica would mistake changes for a part of the file.
        while self.heard.borrow_and_update().0.is_none() {
            timeout(SILENCE_MAX, self.heard.changed())
                .await
                .context("it sends nothing while it loads the keys")?
                .context("it has ended the connection while it loaded the keys. Its log says why")?;
        }
        complain(&format!("{} has {keys} keys; the rest and all changes follow", self.name));
        Ok(())
    }

    async fn follow(&mut self, progress: &mut Progress) -> anyhow::Result<()> {
        let mut ping_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                result = self.heard.changed() => {
                    result.context("it has ended the connection")?;
                    let confirmed = self.heard.borrow_and_update().0;
                    progress.confirm(confirmed.unwrap_or(0));
                }
                () = sleep_until(ping_at) => {
                    ping_at = Instant::now() + PING_EVERY;
                    if self.heard.borrow().1.elapsed() > SILENCE_MAX {
                        bail!("it says nothing");
                    }
                    self.send_functions(progress).await?;
                }
                changes = self.changes.take(KEYS_MAX, progress.losses) => {
                    if self.changes.losses() != progress.losses {
                        bail!("more has changed than the cluster or this command remembers, so it needs a new copy");
                    }
                    // Record the changes first, so that they are sent again if this attempt fails.
                    progress.unconfirmed.push_back((u64::MAX, changes.clone()));
                    self.send_changes(progress, &changes).await?;
                    if let Some((end, _)) = progress.unconfirmed.back_mut() {
                        *end = progress.sent;
                    }
                }
            }
        }
    }

    async fn send(&mut self, progress: &mut Progress, commands: &[Words]) -> anyhow::Result<()> {
        let bytes = encoded(commands);
        progress.sent += bytes.len() as u64;
        self.write(&bytes).await
    }

    /// Sends `PING`, and the function libraries if they have changed.
    async fn send_functions(&mut self, progress: &mut Progress) -> anyhow::Result<()> {
        let answer = self.cluster.ask(&["FUNCTION", "DUMP"]).await?;
        let functions = answer.as_text().cloned().context("the cluster has not returned its functions")?;
        let mut commands = vec![words([b"PING"])];
        let is_same = progress
            .functions
            .as_ref()
            .is_some_and(|old| *old == functions || is_empty(old) && is_empty(&functions));
        if !is_same {
            commands.push(words([b"FUNCTION", b"RESTORE", &functions, b"FLUSH"]));
            progress.functions = Some(functions);
        }
        self.send(progress, &commands).await
    }

    async fn send_changes(&mut self, progress: &mut Progress, mut changes: &[Change]) -> anyhow::Result<()> {
        while let Some(first) = changes.first() {
            let database = match first {
                Change::Key(name) => name.0,
                Change::Emptied(database) => *database,
            };
            if self.database.replace(database) != Some(database) {
                self.send(progress, &[select(database)]).await?;
            }
            let names = changes.iter().map_while(|change| match change {
                Change::Key(name) if name.0 == database => Some(Name::clone(name)),
                Change::Key(_) | Change::Emptied(_) => None,
            });
            let names: Vec<Name> = names.collect();
            changes = &changes[names.len().max(1)..];
            if names.is_empty() {
                self.send(progress, &[words([b"FLUSHDB"])]).await?;
                continue;
            }
            for part in self.cluster.parts(&names).await? {
                let values = self.cluster.read(part).await?;
                let commands: Vec<Words> =
                    part.iter().zip(values).flat_map(|(name, value)| restored(name, value)).collect();
                self.send(progress, &commands).await?;
            }
        }
        Ok(())
    }
}

/// The commands that give a key this value.
fn restored((database, key): &Name, content: Content) -> Vec<Words> {
    let Value { payload, due_ms } = match content {
        Ok(Some(value)) => value,
        // A replica never expires keys itself.
        Ok(None) => return vec![words([b"DEL", key])],
        Err(why) => {
            let name = String::from_utf8_lossy(key);
            complain(&format!(
                "key {name:?} of database {database} is left out, because the cluster does not return it: {why}"
            ));
            return Vec::new();
        }
    };
    let common = converted(&payload, Dialect::Common);
    let details = if common.is_some() { details(key, &payload) } else { Vec::new() };
    let payload = common.map_or(payload, Bytes::from);
    let mut commands = vec![restore(key, Value { payload, due_ms }, true)];
    commands.extend(details.into_iter().map(|command| {
        let tried = ["EVAL", TRY, "0"].into_iter().map(|word| Bytes::from_static(word.as_bytes()));
        tried.chain(command.into_iter().map(Bytes::from)).collect()
    }));
    commands
}
