//! A blocking command keeps its deadline across retries: each retry names the time that is left.
//!
//! The relay never answers nil itself, because an earlier attempt may have taken an element. A server takes
//! a command with another timeout for another command, and refuses the retry if such an attempt has run. The
//! relay then sends the earlier timeouts, one after the other, until it gets the stored reply.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_resp::phrases::TAKEN;

use super::effect::Effect;
use super::request::{Request, Role, words};
use super::{Command, Relay};

/// A timeout is not shortened by fewer milliseconds than this.
const SHORTENING_MS_MIN: u64 = 100;
/// The most timeouts with which a write is sent. Later retries keep the last timeout.
const ATTEMPTS_MAX: usize = 16;
/// The most digits of a timeout that is shortened, before the decimal point.
const DIGITS_MAX: usize = 9;

/// The timeout of a blocking command in the queue.
#[derive(Debug, Clone)]
pub(super) struct Timeout {
    /// The index of the timeout among the words of the command.
    place: usize,
    is_in_seconds: bool,
    /// The timeout that the client has named.
    length_ms: u64,
    /// The timeout that the command names now.
    left_ms: u64,
    /// When the wait began. Unknown while the command stands behind another blocking command.
    since_ms: Option<u64>,
    /// The command was sent with its present timeout.
    pub(super) is_sent: bool,
    /// The other timeouts with which the command may have run, oldest first.
    earlier: VecDeque<Bytes>,
    /// An earlier attempt has run, so the timeout is no longer shortened.
    has_run: bool,
}

impl Timeout {
    /// The time that is left. It is at least 1, because a timeout of 0 would never end.
    fn rest_ms(&mut self, now_ms: u64) -> u64 {
        let waited_ms = now_ms.saturating_sub(*self.since_ms.get_or_insert(now_ms));
        self.length_ms.saturating_sub(waited_ms).max(1)
    }

    /// This time, in the unit of the command.
    fn word(&self, ms: u64) -> String {
        if self.is_in_seconds { format!("{}.{:03}", ms / 1_000, ms % 1_000) } else { ms.to_string() }
    }

    /// This error, followed by ` TIMEOUT`, the index of the timeout among the words, and the time that is
    /// left.
    pub(super) fn append_to(&mut self, error: &[u8], now_ms: u64) -> Bytes {
        let rest_ms = self.rest_ms(now_ms);
        [error, format!(" TIMEOUT {} {}", self.place, self.word(rest_ms)).as_bytes()].concat().into()
    }
}

impl Request {
    /// Whether the command may wait for an element or an entry. Nothing blocks in a transaction.
    pub(super) fn blocks(&self) -> bool {
        self.effect == Effect::BlockingWrite || self.role == Role::ReadNew && self.effect != Effect::Neither
    }

    /// The index of the timeout among the words of a blocking command, and whether its unit is the second.
    fn place_of_timeout(&self) -> Option<(usize, bool)> {
        let words: Vec<&[u8]> = words(&self.bytes).collect();
        let first_option = match &*words.first()?.to_ascii_lowercase() {
            b"xread" => 1,
            b"xreadgroup" => 4,
            b"blmpop" | b"bzmpop" => return Some((1, true)),
            _ => return Some((words.len() - 1, true)),
        };
        let is = |place: &usize, word: &[u8]| words[*place].eq_ignore_ascii_case(word);
        let mut options = (first_option..words.len()).take_while(|place| !is(place, b"streams"));
        options.find(|place| is(place, b"block")).map(|place| (place + 1, false))
    }
}

/// Parses a timeout such as `5` or `0.25`. Fractions of a millisecond are left out.
fn milliseconds(word: &[u8], is_in_seconds: bool) -> Option<u64> {
    let word = std::str::from_utf8(word).ok()?;
    let (whole, fraction) = word.split_once('.').filter(|_| is_in_seconds).unwrap_or((word, ""));
    let is_number = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    if !is_number || !(1..=DIGITS_MAX).contains(&whole.len()) {
        return None;
    }
    if is_in_seconds { format!("{whole}{fraction:0<3.3}").parse().ok() } else { whole.parse().ok() }
}

impl Relay {
    /// The timeout of a blocking command that enters the queue now. `None` if it has no deadline.
    pub(super) fn timeout_of(&self, request: &Request) -> Option<Box<Timeout>> {
        let (place, is_in_seconds) = request.place_of_timeout()?;
        let length_ms =
            milliseconds(words(&request.bytes).nth(place)?, is_in_seconds).filter(|ms| *ms > 0)?;
        let is_first = !self.commands.iter().rev().any(|command| command.request.blocks());
        Some(Box::new(Timeout {
            place,
            is_in_seconds,
            length_ms,
            left_ms: length_ms,
            since_ms: is_first.then_some(self.now_ms),
            is_sent: false,
            earlier: VecDeque::new(),
            has_run: false,
        }))
    }

    /// Begins the timeout of the first blocking command in the queue, because an earlier one has ended.
    pub(super) fn begin_next_timeout(&mut self) {
        let next = self.commands.iter_mut().find(|command| command.request.blocks());
        if let Some(timeout) = next.and_then(|command| command.timeout.as_mut()) {
            timeout.since_ms.get_or_insert(self.now_ms);
        }
    }

    /// Gives the first blocking command in the queue the time that is left, because a connection begins.
    pub(super) fn shorten_timeout(&mut self) {
        let Some(Command { request, timeout: Some(timeout), .. }) =
            self.commands.iter_mut().find(|command| command.request.blocks())
        else {
            return;
        };
        let left_ms = timeout.rest_ms(self.now_ms);
        let is_shorter = left_ms + SHORTENING_MS_MIN <= timeout.left_ms;
        if !is_shorter || timeout.has_run || timeout.earlier.len() + 1 == ATTEMPTS_MAX {
            return;
        }
        if timeout.is_sent && request.effect.writes() {
            timeout.earlier.extend(words(&request.bytes).nth(timeout.place).map(Bytes::copy_from_slice));
        }
        request.replace_word(timeout.place, timeout.word(left_ms).as_bytes());
        (timeout.left_ms, timeout.is_sent) = (left_ms, false);
    }
}

impl Command {
    /// If this error says that an earlier attempt has run, gives the command the timeout of the next such
    /// attempt. Returns whether the command must be sent again.
    pub(super) fn try_earlier_timeout(&mut self, error: &[u8]) -> bool {
        sabotage!(try_earlier_timeout());
        let Some(timeout) = self.timeout.as_mut().filter(|_| error.ends_with(TAKEN.as_bytes())) else {
            return false;
        };
        let Some(word) = timeout.earlier.pop_front() else { return false };
        timeout.has_run = true;
        self.request.replace_word(timeout.place, &word);
        true
    }
}
