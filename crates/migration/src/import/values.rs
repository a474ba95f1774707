//! Decides whether two `DUMP` payloads contain the same value. The bytes cannot be compared, because the
//! source and the cluster differ in their encodings and in the order of elements.

use std::collections::BTreeSet;

use quorate_keyspace::dump::{self, FOOTER_BYTES};
use quorate_resp::{Frame, double_text, parse_integer};

use crate::keys::PIECE_BYTES;

/// A list of byte strings: the words of a command, or the elements of a value.
type Words = Vec<Vec<u8>>;

/// The type bytes with which the payload of a stream begins.
const STREAMS: [u8; 5] = [15, 19, 21, 26, 27];

/// The most commands that are sent at once.
const QUESTIONS_MAX: usize = 1_000;

pub(crate) fn are_equal(one: &[u8], other: &[u8], now_ms: u64) -> bool {
    let bytes = |payload: &[u8]| payload[..payload.len().saturating_sub(FOOTER_BYTES)].to_vec();
    bytes(one) == bytes(other)
        || content(one, now_ms).is_some_and(|content_of_one| Some(content_of_one) == content(other, now_ms))
}

/// Whether the payload is a hash whose fields have all expired, so that its key no longer exists.
pub(crate) fn has_expired_fields_only(payload: &[u8], now_ms: u64) -> bool {
    content(payload, now_ms).is_some_and(|content| content == [b"HSET"])
}

/// Whether the payload is a stream with consumer groups.
pub(super) fn has_groups(payload: &[u8]) -> bool {
    payload.first().is_some_and(|kind| STREAMS.contains(kind))
        && dump::commands(b"", payload, PIECE_BYTES)
            .is_some_and(|all| all.iter().any(|words| words[0] == b"XGROUP"))
}

/// The type and the elements of a value, in a comparable form. It omits what a server does not replicate:
/// consumers without entries, the count and time of deliveries, and expired fields.
fn content(payload: &[u8], now_ms: u64) -> Option<Words> {
    let commands = dump::commands(b"", payload, PIECE_BYTES)?;
    let has_expired = |due_ms: &[u8]| parse_integer(due_ms).is_some_and(|due_ms| due_ms as u64 <= now_ms);
    let expired = commands.iter().filter(|words| words[0] == b"HPEXPIREAT" && has_expired(&words[2]));
    let expired: BTreeSet<&Vec<u8>> = expired.map(|words| &words[5]).collect();
    let mut content: Words =
        commands.iter().map(|words| words[0].clone()).find(|name| name != b"DEL").into_iter().collect();
    for words in &commands {
        match &words[0][..] {
            b"HSET" => {
                let fields = words[2..].chunks(2).filter(|field| !expired.contains(&field[0]));
                content.extend(fields.flatten().cloned());
            }
            b"DEL" => {}
            b"HPEXPIREAT" if expired.contains(&words[5]) => {}
            b"SET" | b"SADD" | b"ZADD" | b"RPUSH" => content.extend_from_slice(&words[2..]),
            // Keep the last id of the stream.
            b"XSETID" => content.extend_from_slice(&words[..3]),
            b"XGROUP" if words[1] == b"CREATECONSUMER" => {}
            // Keep a consumer group with its last id, and a pending entry with its consumer.
            b"XGROUP" => content.extend_from_slice(&words[..5]),
            b"XCLAIM" => content.extend_from_slice(&words[..6]),
            _ => content.extend_from_slice(words),
        }
    }
    Some(content)
}

/// Splits the check of a value that is too large for one reply into batches of read commands. Each batch
/// comes with the replies that a server with this value gives. `None` if the payload is malformed.
pub(crate) fn parts(key: &[u8], payload: &[u8]) -> Option<impl Iterator<Item = (Vec<Words>, Vec<Frame>)>> {
    let mut commands = dump::commands(key, payload, PIECE_BYTES)?.into_iter().peekable();
    let (key, mut length) = (key.to_vec(), None);
    Some(std::iter::from_fn(move || {
        if commands.peek().is_none() {
            // Finally check the length, so that the server has no additional elements.
            let (name, count): (&str, usize) = length.take()?;
            return Some((vec![vec![name.into(), key.clone()]], vec![Frame::Integer(count as i64)]));
        }
        let (mut questions, mut answers, mut bytes) = (Vec::new(), Vec::new(), 0);
        while questions.len() < QUESTIONS_MAX
            && bytes < PIECE_BYTES
            && let Some(words) = commands.next()
        {
            bytes += words.iter().map(Vec::len).sum::<usize>();
            if let Some((question, answer)) = part(&words, &mut length) {
                questions.push(question);
                answers.push(answer);
            }
        }
        Some((questions, answers))
    }))
}

/// The read command for the elements that `command` writes, and its expected reply. `length` accumulates the
/// number of elements, with the name of the command that counts them.
fn part(command: &Words, length: &mut Option<(&'static str, usize)>) -> Option<(Words, Frame)> {
    let [name, key, elements @ ..] = &command[..] else { return None };
    let bulk = |text: &Vec<u8>| Frame::bulk(text.clone());
    let every = |step: usize, from: usize| elements.iter().skip(from).step_by(step);
    let ask = |name: &str, words: Words| [vec![name.into(), key.clone()], words].concat();
    let mut count = |name, more| {
        let before = length.map_or(0, |(_, count)| count);
        *length = Some((name, before + more));
        before
    };
    Some(match &name[..] {
        b"SET" | b"APPEND" => {
            let from = count("STRLEN", elements[0].len());
            let range = [from, (from + elements[0].len()).saturating_sub(1)];
            (ask("GETRANGE", range.map(|place| place.to_string().into_bytes()).to_vec()), bulk(&elements[0]))
        }
        b"HSET" => {
            count("HLEN", elements.len() / 2);
            (ask("HMGET", every(2, 0).cloned().collect()), Frame::Array(every(2, 1).map(bulk).collect()))
        }
        b"SADD" => {
            count("SCARD", elements.len());
            (ask("SMISMEMBER", elements.to_vec()), Frame::Array(vec![Frame::Integer(1); elements.len()]))
        }
        b"ZADD" => {
            count("ZCARD", elements.len() / 2);
            let score = |text: &Vec<u8>| std::str::from_utf8(text).ok()?.parse().ok().map(double_text);
            let scores = every(2, 0).map(|text| score(text).map_or(Frame::Null, Frame::bulk));
            (ask("ZMSCORE", every(2, 1).cloned().collect()), Frame::Array(scores.collect()))
        }
        b"RPUSH" => {
            let from = count("LLEN", elements.len());
            let range = [from, from + elements.len() - 1].map(|place| place.to_string().into_bytes());
            (ask("LRANGE", range.to_vec()), Frame::Array(elements.iter().map(bulk).collect()))
        }
        b"XADD" => {
            count("XLEN", 1);
            let entry = vec![bulk(&elements[0]), Frame::Array(elements[1..].iter().map(bulk).collect())];
            let range = vec![elements[0].clone(), elements[0].clone()];
            (ask("XRANGE", range), Frame::Array(vec![Frame::Array(entry)]))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use quorate_keyspace::dump::{put_length, put_text, seal};

    use super::*;

    fn payload(kind: u8, texts: &[&str]) -> Vec<u8> {
        let mut payload = vec![kind];
        put_length(&mut payload, texts.len() as u64 / if kind == 4 { 2 } else { 1 });
        texts.iter().for_each(|text| put_text(&mut payload, text.as_bytes()));
        seal(&mut payload, 9);
        payload
    }

    #[test]
    fn the_order_counts_only_in_lists() {
        let (list, set, hash) = (1, 2, 4);
        assert!(are_equal(&payload(set, &["a", "b"]), &payload(set, &["b", "a"]), 0));
        assert!(are_equal(&payload(hash, &["a", "1", "b", "2"]), &payload(hash, &["b", "2", "a", "1"]), 0));
        assert!(!are_equal(&payload(hash, &["a", "1", "b", "2"]), &payload(hash, &["b", "1", "a", "2"]), 0));
        assert!(!are_equal(&payload(list, &["a", "b"]), &payload(list, &["b", "a"]), 0));
        assert!(!are_equal(&payload(list, &["a", "b"]), &payload(set, &["a", "b"]), 0));
        assert!(!are_equal(b"", &payload(set, &["a", "b"]), 0));
    }

    #[test]
    fn a_field_that_has_expired_does_not_count() {
        // Both fields expire, the first after 5 ms.
        let mut expiring = [&[24][..], &5u64.to_le_bytes(), b"\x02\x01\x01a\x011\x06\x01b\x012"].concat();
        seal(&mut expiring, 12);
        let mut rest = [&[24][..], &10u64.to_le_bytes(), b"\x01\x01\x01b\x012"].concat();
        seal(&mut rest, 12);
        assert!(are_equal(&expiring, &rest, 7));
        assert!(!are_equal(&expiring, &rest, 4));
        assert!(has_expired_fields_only(&expiring, 10) && !has_expired_fields_only(&expiring, 9));
    }

    #[test]
    fn a_large_value_has_questions_for_its_parts() {
        let elements = ["x".repeat(700_000), "y".repeat(700_000)];
        let payload = payload(1, &[&elements[0], &elements[1]]);
        let (questions, answers): (Vec<_>, Vec<_>) = parts(b"k", &payload).unwrap().unzip();
        let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Words>();
        assert_eq!(questions.concat(), [words("LRANGE k 0 0"), words("LRANGE k 1 1"), words("LLEN k")]);
        assert_eq!(
            answers.concat()[1..],
            [Frame::Array(vec![Frame::bulk(elements[1].clone())]), Frame::Integer(2)]
        );
    }
}
