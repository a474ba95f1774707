//! `SLOWLOG`: the latest commands that took long, from their arrival until their answer, including
//! replication.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_frontend::Asked;

use crate::figures::log_times::{LogTimes, Parts};

/// Default of `slowlog-log-slower-than`, in microseconds. It is higher than in Redis, because Redis does not
/// count the time that a write needs to become durable.
const SLOW_US: i64 = 100_000;
/// Default of `slowlog-max-len`.
const COMMANDS_MAX: usize = 128;
/// The most words of a command that are kept.
const WORDS_MAX: usize = 32;
/// The most bytes of each word that are kept.
const WORD_BYTES_MAX: usize = 128;

/// One slow command.
#[derive(Clone, Debug)]
pub(crate) struct SlowCommand {
    /// Unique in this process.
    pub(crate) id: i64,
    /// When the command was answered, in seconds since 1970.
    pub(crate) unix_s: i64,
    pub(crate) took_us: i64,
    /// The name of the command, its arguments, and for a write the time that it spent in each stage.
    pub(crate) words: Vec<Bytes>,
    pub(crate) address: String,
    /// The name of the connection.
    pub(crate) client: Bytes,
}

/// The latest slow commands.
pub(crate) struct SlowCommands {
    /// `slowlog-log-slower-than`, in microseconds. With a negative value, no command is recorded.
    pub(crate) slow_us: Cell<i64>,
    /// `slowlog-max-len`.
    pub(crate) count_max: Cell<usize>,
    latest: RefCell<VecDeque<SlowCommand>>,
    next_id: Cell<i64>,
}

impl Default for SlowCommands {
    fn default() -> Self {
        Self {
            slow_us: Cell::new(SLOW_US),
            count_max: Cell::new(COMMANDS_MAX),
            latest: RefCell::default(),
            next_id: Cell::new(0),
        }
    }
}

/// The words of a command, shortened as in Redis.
fn command_words(asked: &Asked) -> Vec<Bytes> {
    let mut words: Vec<Bytes> =
        asked.name.split('|').map(|name| Bytes::from_static(name.as_bytes())).collect();
    let Some(call) = &asked.call else { return words };
    let arguments = call.arguments();
    if call.spec.name != asked.name {
        // The first command of a transaction.
        words.push(Bytes::from_static(call.spec.name.as_bytes()));
    }
    let room =
        if words.len() + arguments.len() > WORDS_MAX { WORDS_MAX - 1 - words.len() } else { WORDS_MAX };
    for argument in arguments.iter().take(room) {
        let rest = argument.len().saturating_sub(WORD_BYTES_MAX);
        words.push(match rest {
            0 => Bytes::copy_from_slice(argument),
            _ => [&argument[..WORD_BYTES_MAX], format!("... ({rest} more bytes)").as_bytes()].concat().into(),
        });
    }
    if let Some(rest @ 1..) = arguments.len().checked_sub(room) {
        words.push(format!("... ({rest} more arguments)").into());
    }
    words
}

/// The words of a `SLOWLOG` entry. The times of a write's stages are added as one more word, because some
/// Redis clients fail if an entry has more fields than in Redis.
fn words(asked: &Asked, (began, now): (Instant, Instant), log: Option<&LogTimes>) -> Vec<Bytes> {
    let mut words = command_words(asked);
    if let Some(log) = log.filter(|_| asked.is_write) {
        let Parts { queue, disk, replication, execution } = log.split(began, now);
        let [queue, disk, replication, execution] =
            [queue, disk, replication, execution].map(|part| part.as_millis());
        let parts =
            format!("(ms: queue {queue}, disk {disk}, replication {replication}, execution {execution})");
        words.push(parts.into());
    }
    words
}

impl SlowCommands {
    fn is_slow(&self, took: Duration) -> bool {
        u64::try_from(self.slow_us.get()).is_ok_and(|slow_us| took >= Duration::from_micros(slow_us))
    }

    /// Of commands that are answered together, with these times: how many at the beginning need no
    /// [`Self::note`], because later ones would displace them. They only use up their ids. In a bulk load
    /// every command is slow, and describing all of them would take a fifth of the server's time.
    pub(crate) fn skip_displaced(
        &self,
        mut times: impl DoubleEndedIterator<Item = Duration> + ExactSizeIterator,
    ) -> usize {
        if times.len() <= self.count_max.get() {
            return 0;
        }
        times.by_ref().rev().filter(|took| self.is_slow(*took)).take(self.count_max.get()).for_each(drop);
        let skipped = times.len();
        self.next_id.update(|id| id + times.filter(|took| self.is_slow(*took)).count() as i64);
        skipped
    }

    /// Records an answered command if it was slow.
    pub(crate) fn note(
        &self,
        asked: &Asked,
        (took, now): (Duration, Instant),
        log: Option<&LogTimes>,
        client: impl FnOnce() -> Option<(String, Bytes)>,
    ) {
        if !self.is_slow(took) {
            return;
        }
        let Some((address, client)) = client() else { return };
        let words = words(asked, (now.checked_sub(took).unwrap_or(now), now), log);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        let id = self.next_id.get();
        self.next_id.set(id + 1);
        let mut latest = self.latest.borrow_mut();
        latest.push_front(SlowCommand {
            id,
            unix_s: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
            took_us: i64::try_from(took.as_micros()).unwrap_or(i64::MAX),
            words,
            address,
            client,
        });
        latest.truncate(self.count_max.get());
    }

    /// At most `count` slow commands, the latest first.
    pub(crate) fn latest(&self, count: usize) -> Vec<SlowCommand> {
        self.latest.borrow().iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.latest.borrow_mut().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_later_ones_displace_are_skipped() {
        let log = SlowCommands::default();
        log.count_max.set(2);
        let skipped = |seconds: &[u64]| log.skip_displaced(seconds.iter().copied().map(Duration::from_secs));
        assert_eq!([skipped(&[1, 1]), skipped(&[0, 1, 0, 0])], [0, 0]);
        assert_eq!(skipped(&[1, 0, 1, 1, 0, 1, 0]), 3);
        assert_eq!(log.next_id.get(), 2);
    }
}
