//! Follows a source that allows no replica, such as many managed services. Keyspace notifications report
//! which keys have changed, and the import then reads their values. Each notification becomes a `TOUCH`
//! command in the *spool*, the buffer on disk that otherwise holds the replication stream.

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::BytesMut;
use quorate_keyspace::DATABASES;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use super::replication_spool::{ReplicationConnection, ReplicationSpool};
use super::server::{COPY_ONCE, Questions, Source, text};
use super::share::Share;
use crate::feed::{self, Change, Position};
use crate::server_connection::Info;

/// The replication id of a stream that consists of notifications.
pub(crate) const HISTORY: &str = "key-events";
/// The channels with the notifications of all databases.
pub(crate) const CHANNELS: &str = "__keyevent@*__:*";
/// The longest delay before the receiving thread sends the `PING` that [`Events::arrived`] waits for.
const WAIT: Duration = Duration::from_millis(5);
/// The time between two reads of a Quorate cluster's change feed, unless [`Events::arrived`] waits. Each read
/// that finds a change causes transactions in all groups of the destination.
const FEED_EVERY: Duration = Duration::from_millis(100);
/// The time between pings. Without pings, a dead connection would look like a source without changes.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// A key that is written and deleted at once, to test whether the source reports all kinds of changes.
pub(crate) const PROBE: &str = "quorate:import:probe";
const CHANGES: [&str; 6] = ["SET k 1", "HSET k f 1", "RPUSH k 1", "SADD k 1", "ZADD k 1 m", "XADD k 1 f 1"];
/// For the types of modules: how their commands begin, a command that creates a key, and whether the event
/// `new` is enough. Redis reports no other change of a Bloom filter, so each comparison covers all filters.
const OF_MODULES: [(&str, &str, bool); 2] = [("json.", "JSON.SET k $ 1", false), ("bf.", "BF.ADD k 1", true)];
/// Commands that cause no notification.
const SILENT: [&str; 7] = [
    "flushall",
    "flushdb",
    "swapdb",
    "function|load",
    "function|delete",
    "function|flush",
    "function|restore",
];

/// The subscription to the changes of the source. A thread receives them.
#[derive(Clone)]
pub(crate) struct Events {
    inflow: Arc<ReplicationSpool>,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    counts: Mutex<Counts>,
    changed: Condvar,
}

#[derive(Default)]
struct Counts {
    /// The number of calls of [`Events::arrived`]. `answered` is the number of the last call for which all
    /// notifications have arrived.
    asked: u64,
    answered: u64,
    /// The number of notifications about [`PROBE`]: of its changes, and of the optional event `new`.
    probed: usize,
    created: usize,
    /// Why the subscription has ended.
    ended: Option<String>,
}

impl Events {
    /// Subscribes. Every later change appears in the stream of the returned [`ReplicationSpool`].
    pub(crate) fn begin(source: &Source, directory: &Path) -> anyhow::Result<(Self, Arc<ReplicationSpool>)> {
        let mut questions = Questions::open(source)?;
        if questions.is_quorate {
            let position = feed::end(questions.ask(&feed::question_for_end(source.share.first_database()))?)?;
            return Self::receiving(directory, move |state, inflow| {
                state.follow(inflow, questions, position).map_err(io::Error::other)
            });
        }
        let mut link = ReplicationConnection::open(source)?;
        if let Some(why) = link.refusal_of(&["PSUBSCRIBE", CHANNELS])? {
            bail!(
                "{source} refuses PSUBSCRIBE {CHANNELS}, which --scan needs to follow changes: {why}. Allow that \
                 command and that pattern there. If that is not possible: {COPY_ONCE}"
            );
        }
        let (events, inflow) = Self::receiving(directory, move |state, inflow| state.receive(inflow, link))?;
        events.check(source)?;
        Ok((events, inflow))
    }

    fn receiving(
        directory: &Path,
        receive: impl FnOnce(&State, &Arc<ReplicationSpool>) -> io::Result<()> + Send + 'static,
    ) -> anyhow::Result<(Self, Arc<ReplicationSpool>)> {
        let inflow = ReplicationSpool::at(0, true, directory)?;
        let events = Self { inflow: Arc::clone(&inflow), state: Arc::default() };
        let state = Arc::clone(&events.state);
        inflow.receive_with(move |inflow| {
            let result = receive(&state, inflow);
            state.lock().ended = Some(result.as_ref().err().map_or_else(String::new, ToString::to_string));
            state.changed.notify_all();
            result
        })?;
        Ok((events, inflow))
    }

    /// Fails if the source does not report all kinds of changes.
    fn check(&self, source: &Source) -> anyhow::Result<()> {
        let mut questions = Questions::open(source)?;
        let probe = source.share.key_like(PROBE);
        let words = |line: &str| {
            line.split(' ').map(|word| if word == "k" { &probe } else { word }.to_owned()).collect()
        };
        let delete = "DEL k";
        let probes: Vec<Vec<String>> =
            CHANGES.iter().flat_map(|change| [delete, change]).chain([delete]).map(words).collect();
        // A server that cannot save its data refuses even `PING`. Ask on this connection first, because
        // `Questions` adds advice to that error.
        questions.ask(&["PING"])?;
        // The subscription must be in place before the first change.
        self.arrived()?;
        questions.ask_all(&probes)?;
        self.arrived()?;
        // Each change and the deletion after it cause two notifications. The first deletion finds no key, so
        // it causes none.
        if self.state.lock().probed < 2 * CHANGES.len() {
            bail!(
                "{source} does not report all changes of keys: set notify-keyspace-events to AE there (for a \
                 managed service, in its parameter group). If it has no such setting: {COPY_ONCE}"
            );
        }
        let statistics = questions.try_all(&[vec!["INFO", "commandstats"]])?.pop();
        let statistics = statistics.as_ref().map(text).unwrap_or_default().to_lowercase();
        for (start, change, is_new_enough) in
            OF_MODULES.iter().filter(|(start, ..)| statistics.contains(&format!("cmdstat_{start}")))
        {
            let (probed, created) = self.state.probes();
            questions.ask_all(&[words(change), words(delete)])?;
            self.arrived()?;
            let (probed_now, created_now) = self.state.probes();
            if probed_now < probed + 2 && !(*is_new_enough && created_now > created) {
                bail!(
                    "{source} does not report the keys that the commands {}* create: set notify-keyspace-events \
                     to AEn there. If it has no such setting: {COPY_ONCE}",
                    start.to_uppercase()
                );
            }
        }
        Ok(())
    }

    /// Waits for the notifications of all changes up to this call. Returns the end of the stream.
    pub(crate) fn arrived(&self) -> anyhow::Result<u64> {
        let mut counts = self.state.lock();
        counts.asked += 1;
        let number = counts.asked;
        self.state.changed.notify_all();
        while counts.answered < number && counts.ended.is_none() {
            counts = self.state.changed.wait(counts).unwrap_or_else(PoisonError::into_inner);
        }
        if let Some(why) = counts.ended.as_ref().filter(|_| counts.answered < number) {
            bail!("the connection to the source has ended: {why}; run the same command again");
        }
        Ok(self.inflow.end())
    }
}

impl State {
    /// The numbers of the changes and of the events `new` that were reported for [`PROBE`].
    fn probes(&self) -> (usize, usize) {
        let counts = self.lock();
        (counts.probed, counts.created)
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the change feed of a source that is a Quorate cluster, from this position on. The feed also
    /// reports emptied databases.
    fn follow(
        &self,
        inflow: &Arc<ReplicationSpool>,
        mut old: Questions,
        position: Position,
    ) -> anyhow::Result<()> {
        let mut feeds: Vec<_> =
            readable_together(&old.source.share).into_iter().map(|databases| (databases, position)).collect();
        // The number of the last call of `arrived`, and the end of the feed after that call.
        let mut awaited = (0, position);
        let question_for_end = feed::question_for_end(old.source.share.first_database());
        while Arc::strong_count(inflow) > 1 {
            let (asked, answered) = self.questions();
            if answered >= awaited.0 && asked > answered {
                awaited = (asked, feed::end(old.ask(&question_for_end)?)?);
            }
            let questions: Vec<_> = feeds
                .iter()
                .map(|(databases, position)| feed::question_about(databases, *position, None))
                .collect();
            let (mut is_all, mut has_awaited, mut stream) = (true, true, BytesMut::new());
            for ((_, position), answer) in feeds.iter_mut().zip(old.ask_all(&questions)?) {
                let Some((changes, next)) = feed::changes(answer) else { continue };
                (is_all, has_awaited, *position) = (false, has_awaited && next >= awaited.1, next);
                for change in &changes {
                    let (database, command) = match change {
                        Change::Key(name) => (name.0, vec![&b"TOUCH"[..], &name.1]),
                        Change::Emptied(database) => (*database, vec![&b"FLUSHDB"[..]]),
                    };
                    encode_command(&mut stream, &["SELECT", &database.to_string()]);
                    encode_command(&mut stream, &command);
                }
            }
            inflow.append(&stream)?;
            let mut counts = self.lock();
            if has_awaited {
                counts.answered = counts.answered.max(if is_all { asked } else { awaited.0 });
                self.changed.notify_all();
            }
            if counts.asked == counts.answered {
                drop(self.changed.wait_timeout(counts, FEED_EVERY));
            }
        }
        Ok(())
    }

    /// The number of calls of [`Events::arrived`], and how many of them are answered.
    fn questions(&self) -> (u64, u64) {
        let counts = self.lock();
        (counts.asked, counts.answered)
    }

    /// Receives notifications until this thread is the last user of the spool.
    fn receive(&self, inflow: &Arc<ReplicationSpool>, mut link: ReplicationConnection) -> io::Result<()> {
        link.set_patience(WAIT)?;
        let mut decoder = ReplyDecoder::new(ReplyLimits::default());
        // `sent` is the number of the call of `arrived` whose `PING` has no reply yet.
        let (mut sent, mut at, mut database) = (None, Instant::now(), String::new());
        while Arc::strong_count(inflow) > 1 {
            let (asked, answered) = self.questions();
            if sent.is_none() && (asked > answered || at.elapsed() >= ASK_EVERY) {
                link.send(&["PING"])?;
                (sent, at) = (Some(asked), Instant::now());
            }
            link.read()?;
            let (mut changes, mut probed, mut created, mut has_answer) = (BytesMut::new(), 0, 0, false);
            while let Some(frame) = decoder.decode(&mut link.input).map_err(io::Error::other)? {
                match report(&frame) {
                    Some((number, event, key)) => {
                        if database != number {
                            encode_command(&mut changes, &["SELECT", number]);
                            number.clone_into(&mut database);
                        }
                        encode_command(&mut changes, &[&b"TOUCH"[..], key]);
                        let count = if event == "new" { &mut created } else { &mut probed };
                        *count += usize::from(key.starts_with(PROBE.as_bytes()));
                    }
                    None => has_answer |= is_pong(&frame)?,
                }
            }
            if !changes.is_empty() {
                inflow.append(&changes)?;
            }
            let mut counts = self.lock();
            counts.probed += probed;
            counts.created += created;
            if has_answer && let Some(number) = sent.take() {
                counts.answered = number;
                self.changed.notify_all();
            }
        }
        Ok(())
    }
}

/// The databases of a group, in sets whose feeds one command can read. In a sharded cluster, a command can
/// use only one database.
fn readable_together(share: &Share) -> Vec<Vec<u8>> {
    let all = 0..DATABASES as u8;
    if share.is_all() {
        return vec![all.collect()];
    }
    all.filter(|database| share.has_database(*database)).map(|database| vec![database]).collect()
}

/// The database, the event and the key of a notification.
fn report(frame: &Frame) -> Option<(&str, &str, &[u8])> {
    let Frame::Array(parts) = frame else { return None };
    let [kind, _, channel, key] = &parts[..] else { return None };
    let channel = std::str::from_utf8(channel.as_text()?).ok()?;
    let (database, event) = channel.strip_prefix("__keyevent@")?.split_once("__:")?;
    // The optional event `keymiss` reports a read.
    (**kind.as_text()? == *b"pmessage" && event != "keymiss").then_some((database, event, key.as_text()?))
}

/// Whether this frame answers `PING`. Redis answers a subscriber with a list, and other servers with a plain
/// status, so every frame that does not belong to the subscription counts as the answer. Fails on an error
/// reply.
fn is_pong(frame: &Frame) -> io::Result<bool> {
    if let Frame::Error(why) = frame {
        let why = String::from_utf8_lossy(why);
        return Err(io::Error::other(format!("it refuses PING, which --scan needs: {why}")));
    }
    let Frame::Array(parts) = frame else { return Ok(true) };
    Ok(!parts.first().is_some_and(|kind| ["psubscribe", "pmessage"].contains(&&*text(kind))))
}

/// How often a server has run commands that cause no notification, according to its `INFO commandstats`.
/// Unless the import `scans`, only the changes of functions count.
pub(crate) fn silent_changes(info: &Info, scans: bool) -> u64 {
    let calls = |name: &&str| {
        let text = info.text(&format!("cmdstat_{name}"));
        text.strip_prefix("calls=").and_then(|text| text.split(',').next()?.parse::<u64>().ok()).unwrap_or(0)
    };
    SILENT.iter().filter(|name| scans || name.starts_with("function")).map(calls).sum()
}
