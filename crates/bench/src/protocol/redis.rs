//! The Redis protocol.

use std::collections::VecDeque;

use anyhow::Result;
use bytes::BytesMut;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use super::{Codec, Reply};
use crate::workload::{Command, Kind};

/// The number of replies to a transaction: one for `MULTI`, three for the queued commands, and one for
/// `EXEC`.
const TRANSACTION_REPLIES: u8 = 5;

/// Milliseconds that `WAIT` waits for replicas.
const WAIT_MS: &str = "5000";

pub(crate) struct Redis {
    decoder: ReplyDecoder,
    /// How many replies each command still gets. Only the last reply is its result.
    expected: VecDeque<u8>,
    /// Replicas that must confirm each batch before it counts as answered; 0 sends no `WAIT`.
    replicas: u32,
    /// The number of commands in this batch.
    batch: usize,
    /// The replies of the batch, held back until `WAIT` is answered.
    held: Vec<Reply>,
}

impl Redis {
    pub(crate) fn new(replicas: u32) -> Self {
        let (decoder, expected) = (ReplyDecoder::new(ReplyLimits::default()), VecDeque::new());
        Self { decoder, expected, replicas, batch: 0, held: Vec::new() }
    }
}

impl Codec for Redis {
    fn add(&mut self, command: &Command<'_>, out: &mut BytesMut) {
        self.batch += 1;
        self.expected.push_back(if command.kind == Kind::Transaction { TRANSACTION_REPLIES } else { 1 });
        match command.kind {
            Kind::Set => encode_command(out, &[b"SET", command.key, command.value]),
            Kind::Get => encode_command(out, &[b"GET", command.key]),
            Kind::Append => encode_command(out, &[b"APPEND", command.key, command.value]),
            Kind::Incr => encode_command(out, &[&b"INCR"[..], &counter(command.key)]),
            Kind::Mset => {
                // `MSET` writes the ten keys that differ from `command.key` at most in the last digit.
                let (_, tens) = command.key.split_last().expect("a key has ten digits");
                let keys = (b'0'..=b'9').map(|digit| [tens, &[digit]].concat()).collect::<Vec<_>>();
                let mut words = vec![&b"MSET"[..]];
                words.extend(keys.iter().flat_map(|key| [&key[..], command.value]));
                encode_command(out, &words);
            }
            Kind::Transaction => {
                encode_command(out, &["MULTI"]);
                encode_command(out, &[b"GET", command.key]);
                encode_command(out, &[b"SET", command.key, command.value]);
                encode_command(out, &[&b"INCR"[..], &counter(command.key)]);
                encode_command(out, &["EXEC"]);
            }
        }
    }

    fn end_batch(&mut self, out: &mut BytesMut) {
        if self.replicas > 0 {
            encode_command(out, &["WAIT", &self.replicas.to_string(), WAIT_MS]);
        }
    }

    fn receive(&mut self, input: &mut BytesMut, _: &mut BytesMut, replies: &mut Vec<Reply>) -> Result<()> {
        while let Some(frame) = self.decoder.decode(input)? {
            if self.replicas > 0 && self.held.len() == self.batch {
                if !matches!(frame, Frame::Integer(count) if count >= i64::from(self.replicas)) {
                    self.held.fill(Reply::Error(format!("WAIT was answered {frame:?}")));
                }
                replies.append(&mut self.held);
                self.batch = 0;
                continue;
            }
            if let Some(expected @ 2..) = self.expected.front_mut() {
                *expected -= 1;
                continue;
            }
            self.expected.pop_front();
            let reply = if let Frame::Error(text) = frame {
                Reply::Error(String::from_utf8_lossy(&text).into_owned())
            } else if frame == Frame::Null {
                Reply::NotFound
            } else {
                Reply::Done
            };
            if self.replicas > 0 { self.held.push(reply) } else { replies.push(reply) }
        }
        Ok(())
    }
}

/// The name of the counter that belongs to a key. `INCR` needs a separate key, because the values of the
/// other commands are not numbers.
fn counter(key: &[u8]) -> Vec<u8> {
    [key, b":counter"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_answered_once_their_replicas_have_them() {
        let (mut redis, mut out, mut replies) = (Redis::new(1), BytesMut::new(), Vec::new());
        let mut receive = |redis: &mut Redis, bytes: &[u8]| {
            redis.receive(&mut BytesMut::from(bytes), &mut BytesMut::new(), &mut replies).unwrap();
            std::mem::take(&mut replies)
        };
        for (confirmed, expected) in [(&b":2\r\n"[..], true), (b":0\r\n", false)] {
            redis.add(&Command { kind: Kind::Set, key: b"a", value: b"1" }, &mut out);
            redis.add(&Command { kind: Kind::Append, key: b"a", value: b"2" }, &mut out);
            redis.end_batch(&mut out);
            assert_eq!(receive(&mut redis, b"+OK\r\n:2\r\n"), []);
            let replies = receive(&mut redis, confirmed);
            assert_eq!((replies.len(), replies.iter().all(|reply| *reply == Reply::Done)), (2, expected));
        }
        assert!(out.ends_with(b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n5000\r\n"));
    }

    #[test]
    fn a_transaction_gets_one_reply() {
        let (mut redis, mut out, mut replies) = (Redis::new(0), BytesMut::new(), Vec::new());
        for kind in [Kind::Transaction, Kind::Set] {
            redis.add(&Command { kind, key: b"a", value: b"1" }, &mut out);
        }
        let answers = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*-1\r\n+OK\r\n";
        redis.receive(&mut BytesMut::from(&answers[..]), &mut BytesMut::new(), &mut replies).unwrap();
        assert_eq!(replies, [Reply::NotFound, Reply::Done]);
    }
}
