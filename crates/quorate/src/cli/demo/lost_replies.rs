//! Finds the reply that a test wants to lose, among the bytes of a connection. The command has then run, the
//! commands before it have received their replies, and the commands behind it have not reached the server.

use std::collections::BTreeSet;

use anyhow::bail;
use bytes::{Bytes, BytesMut};
use quorate_resp::{CommandDecoder, CommandLimits, Frame, Incoming, ReplyDecoder, ReplyLimits};

/// The most faults that may wait for their commands.
const FAULTS_MAX: usize = 1_000;
/// The most names of commands in the error about a fault that has not fired, and the most bytes of each.
const NAMES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 32;
/// The most bytes that are read from a client behind a command whose reply may be lost.
const HELD_BYTES_MAX: usize = 1 << 20;
/// After these commands, a connection gets more or fewer than one reply for each command.
const UNPAIRED: [&[&str]; 8] = [
    &["SUBSCRIBE"],
    &["PSUBSCRIBE"],
    &["SSUBSCRIBE"],
    &["UNSUBSCRIBE"],
    &["PUNSUBSCRIBE"],
    &["SUNSUBSCRIBE"],
    &["MONITOR"],
    &["CLIENT", "REPLY"],
];

/// The request to lose the reply to one command.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Fault {
    command: String,
    /// The command must have this argument.
    key: Option<String>,
}

/// The faults that have not fired yet.
#[derive(Default)]
pub(super) struct Faults {
    waiting: Vec<Fault>,
    /// The names of the commands that clients have sent while a fault was waiting.
    seen: BTreeSet<String>,
}

impl Fault {
    pub(super) fn new(command: &str, key: Option<String>) -> anyhow::Result<Self> {
        if command.is_empty() || command.contains(char::is_whitespace) {
            bail!("{command:?} is not the name of a command: give one word, such as INCRBY");
        }
        Ok(Self { command: command.to_ascii_uppercase(), key })
    }

    fn matches(&self, words: &[Bytes]) -> bool {
        let has_key = |key: &String| words[1..].iter().any(|word| word == key);
        begins_with(words, &[&self.command]) && self.key.as_ref().is_none_or(has_key)
    }
}

impl Faults {
    pub(super) fn add(&mut self, fault: Fault) -> anyhow::Result<()> {
        if self.waiting.len() >= FAULTS_MAX {
            bail!("{FAULTS_MAX} replies are already waiting to be lost: send their commands first");
        }
        self.waiting.push(fault);
        Ok(())
    }

    /// Fails if a fault has not fired.
    pub(super) fn check_fired(self) -> anyhow::Result<()> {
        let Some(Fault { command, key }) = self.waiting.first() else { return Ok(()) };
        let key = key.as_ref().map(|key| format!(" with the key {key:?}")).unwrap_or_default();
        let advice = match self.seen.is_empty() {
            true => "No command has passed the URL since the request".to_owned(),
            false => {
                format!("Name a command as the library sends it: {}", Vec::from_iter(self.seen).join(", "))
            }
        };
        bail!("no reply to {command}{key} was lost, because no such command has succeeded. {advice}")
    }

    /// A waiting fault for this command.
    fn find(&mut self, words: &[Bytes]) -> Option<Fault> {
        if !self.waiting.is_empty() && self.seen.len() < NAMES_MAX {
            let name = &words[0][..words[0].len().min(NAME_BYTES_MAX)];
            self.seen.insert(name.to_ascii_uppercase().escape_ascii().to_string());
        }
        self.waiting.iter().find(|fault| fault.matches(words)).cloned()
    }

    /// Returns false if this fault has already fired on another connection.
    fn fire(&mut self, fault: &Fault) -> bool {
        self.waiting.iter().position(|waiting| waiting == fault).map(|at| self.waiting.remove(at)).is_some()
    }
}

/// One direction of a connection. The bytes are kept twice, because a decoder consumes its input.
#[derive(Default)]
struct Stream {
    unsent: BytesMut,
    /// The end of `unsent`.
    undecoded: BytesMut,
}

impl Stream {
    fn add(&mut self, bytes: &[u8]) {
        self.unsent.extend_from_slice(bytes);
        self.undecoded.extend_from_slice(bytes);
    }

    fn take_decoded(&mut self) -> BytesMut {
        self.unsent.split_to(self.unsent.len() - self.undecoded.len())
    }
}

enum State {
    Following,
    /// The last command that was sent to the server fits a fault. Later commands wait for its reply.
    Holding {
        fault: Fault,
        is_transaction: bool,
    },
    /// Replies cannot be paired with commands any more, so all bytes pass.
    Unpaired,
    ReplyLost,
}

/// What a client and a server send each other.
pub(super) struct Conversation {
    pub(super) to_server: BytesMut,
    pub(super) to_client: BytesMut,
    state: State,
    commands: Stream,
    command_decoder: CommandDecoder,
    replies: Stream,
    reply_decoder: ReplyDecoder,
    /// The number of commands that were sent to the server, and have no reply yet.
    unanswered: usize,
    is_in_transaction: bool,
    /// The fault that fits a command of the open transaction. That command runs with the `EXEC`.
    queued: Option<Fault>,
}

impl Conversation {
    pub(super) fn new() -> Self {
        Self {
            to_server: BytesMut::new(),
            to_client: BytesMut::new(),
            state: State::Following,
            commands: Stream::default(),
            command_decoder: CommandDecoder::new(CommandLimits::DEFAULT),
            replies: Stream::default(),
            reply_decoder: ReplyDecoder::new(ReplyLimits::DEFAULT),
            unanswered: 0,
            is_in_transaction: false,
            queued: None,
        }
    }

    /// If so, the connection must be closed as soon as `to_client` is empty.
    pub(super) fn has_lost_reply(&self) -> bool {
        matches!(self.state, State::ReplyLost)
    }

    pub(super) fn wants_commands(&self) -> bool {
        self.to_server.is_empty()
            && (matches!(self.state, State::Following) || self.commands.unsent.len() < HELD_BYTES_MAX)
    }

    pub(super) fn client_sends(&mut self, bytes: &[u8], faults: &mut Faults) {
        if matches!(self.state, State::Unpaired) {
            return self.to_server.extend_from_slice(bytes);
        }
        self.commands.add(bytes);
        while matches!(self.state, State::Following) {
            let decoded = self.command_decoder.decode(&mut self.commands.undecoded);
            self.to_server.extend_from_slice(&self.commands.take_decoded());
            match decoded {
                Ok(None) => break,
                Ok(Some(Incoming::Command(words))) => self.follow(words.arguments(), faults),
                Ok(Some(Incoming::TooLarge(_))) => self.unanswered += 1,
                Err(_) => self.stop_pairing(),
            }
        }
    }

    fn follow(&mut self, mut words: &[Bytes], faults: &mut Faults) {
        self.unanswered += 1;
        if begins_with(words, &["ONCE"]) && words.len() > 4 {
            words = &words[4..];
        }
        let fault = faults.find(words);
        let is_transaction = begins_with(words, &["EXEC"]);
        if UNPAIRED.iter().any(|name| begins_with(words, name)) {
            self.stop_pairing();
        } else if begins_with(words, &["MULTI"]) {
            self.is_in_transaction = true;
        } else if begins_with(words, &["DISCARD"]) || begins_with(words, &["RESET"]) {
            self.is_in_transaction = false;
            self.queued = None;
        } else if self.is_in_transaction && !is_transaction {
            self.queued = self.queued.take().or(fault);
        } else {
            self.is_in_transaction = false;
            if let Some(fault) = self.queued.take().or(fault) {
                self.state = State::Holding { fault, is_transaction };
            }
        }
    }

    pub(super) fn server_sends(&mut self, bytes: &[u8], faults: &mut Faults) {
        if matches!(self.state, State::Unpaired) {
            return self.to_client.extend_from_slice(bytes);
        }
        self.replies.add(bytes);
        while matches!(self.state, State::Following | State::Holding { .. }) {
            let reply = match self.reply_decoder.decode(&mut self.replies.undecoded) {
                Ok(Some(reply)) => reply,
                Ok(None) => break,
                Err(_) => return self.stop_pairing(),
            };
            let encoded = self.replies.take_decoded();
            let is_answer = !matches!(reply, Frame::Push(_));
            self.unanswered = self.unanswered.saturating_sub(usize::from(is_answer));
            if let (State::Holding { fault, is_transaction }, true) =
                (&self.state, is_answer && self.unanswered == 0)
            {
                // After an error such as NOSCRIPT, or a transaction that `WATCH` has aborted, nothing has
                // run.
                let has_run = !(matches!(reply, Frame::Error(_)) || *is_transaction && reply == Frame::Null);
                if has_run && faults.fire(fault) {
                    self.state = State::ReplyLost;
                    return;
                }
                self.state = State::Following;
                self.to_client.extend_from_slice(&encoded);
                self.client_sends(&[], faults);
            } else {
                self.to_client.extend_from_slice(&encoded);
            }
        }
    }

    fn stop_pairing(&mut self) {
        self.state = State::Unpaired;
        self.to_server.extend_from_slice(&std::mem::take(&mut self.commands).unsent);
        self.to_client.extend_from_slice(&std::mem::take(&mut self.replies).unsent);
    }
}

fn begins_with(words: &[Bytes], names: &[&str]) -> bool {
    words.len() >= names.len()
        && names.iter().zip(words).all(|(name, word)| word.eq_ignore_ascii_case(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the server and the client get if the reply to `INCR a` is to be lost, and whether it was. Each
    /// text is sent by the client if it is a command, and otherwise by the server.
    fn pass(texts: &[&str], chunk_bytes: usize) -> (String, String, bool) {
        let mut faults = Faults::default();
        faults.add(Fault::new("incr", Some("a".to_owned())).unwrap()).unwrap();
        let mut conversation = Conversation::new();
        for text in texts {
            for chunk in text.as_bytes().chunks(chunk_bytes) {
                match text.starts_with(char::is_alphabetic) {
                    true => conversation.client_sends(chunk, &mut faults),
                    false => conversation.server_sends(chunk, &mut faults),
                }
            }
        }
        assert_eq!(conversation.has_lost_reply(), faults.check_fired().is_ok());
        let text = |bytes: &BytesMut| String::from_utf8(bytes.to_vec()).unwrap();
        (text(&conversation.to_server), text(&conversation.to_client), conversation.has_lost_reply())
    }

    #[track_caller]
    fn assert_passes(texts: &[&str], to_server: &str, to_client: &str, is_lost: bool) {
        for chunk_bytes in [1, 3, 1_000] {
            assert_eq!(pass(texts, chunk_bytes), (to_server.to_owned(), to_client.to_owned(), is_lost));
        }
    }

    #[test]
    fn a_pipeline_ends_at_the_lost_reply() {
        let texts = ["INCR b\nINCR a\nINCR c\n", ":7\r\n>1\r\n+push\r\n:1\r\n"];
        assert_passes(&texts, "INCR b\nINCR a\n", ":7\r\n>1\r\n+push\r\n", true);
    }

    #[test]
    fn an_error_passes_and_the_fault_waits_for_the_next_command() {
        let texts = ["INCR a\nPING\nONCE s 1 0 INCR a\n", "-OOM\r\n", "+PONG\r\n:1\r\n"];
        assert_passes(&texts, texts[0], "-OOM\r\n+PONG\r\n", true);
    }

    #[test]
    fn a_command_in_a_transaction_loses_the_reply_to_an_exec_that_has_run() {
        let transaction = "MULTI\nINCR a\nEXEC\n";
        assert_passes(
            &[transaction, "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n"],
            transaction,
            "+OK\r\n+QUEUED\r\n",
            true,
        );
        let aborted = "+OK\r\n+QUEUED\r\n*-1\r\n";
        assert_passes(&[transaction, aborted], transaction, aborted, false);
        let discarded = ["MULTI\nINCR a\nDISCARD\nPING\n", "+OK\r\n+QUEUED\r\n+OK\r\n+PONG\r\n"];
        assert_passes(&discarded, discarded[0], discarded[1], false);
    }

    #[test]
    fn all_bytes_pass_once_replies_cannot_be_paired_with_commands() {
        for texts in [["SUBSCRIBE x y\nINCR a\n", "*1\r\n:1\r\n*1\r\n:2\r\n"], ["INCR a\nPING\n", "?\r\n"]] {
            assert_passes(&texts, texts[0], texts[1], false);
        }
    }

    #[test]
    fn a_fault_that_has_not_fired_names_the_commands_that_were_sent() {
        let mut faults = Faults::default();
        faults.add(Fault::new("INCR", None).unwrap()).unwrap();
        Conversation::new().client_sends(b"incrby a 1\nGET a\n", &mut faults);
        assert!(faults.check_fired().unwrap_err().to_string().ends_with("sends it: GET, INCRBY"));
    }
}
