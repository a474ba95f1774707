//! Compares a large value in parts. The source (`old`) and the cluster (`new`) are both in use, and `DUMP`
//! would block each of them for seconds.

use anyhow::{Context as _, bail};
use quorate_keyspace::Kind;
use quorate_resp::Frame;

use crate::cluster::writer::Writer;
use crate::keys::Name;
use crate::source::server::{Questions, text, time_ms};
use crate::values::{are_equal_documents, has_same_deadline};

/// The approximate size of a part in bytes, and the most elements in a part.
const PART_BYTES: u64 = 256 << 10;
const ELEMENTS_MAX: u64 = 1_000;

/// One key that is compared between the source and the cluster.
pub(super) struct Large<'a> {
    pub(super) old: &'a mut Questions,
    pub(super) writer: &'a Writer,
    pub(super) name: &'a [u8],
    /// The number of elements that are read at once.
    count: String,
}

/// What the comparison has found.
pub(super) struct Compared {
    pub(super) is_same: bool,
    /// The value is a Bloom filter or a stream with consumer groups, which change without notifications.
    pub(super) is_silent: bool,
}

impl<'a> Large<'a> {
    /// Compares a key of about this size. The result is valid only if the key has not changed meanwhile.
    pub(super) fn compare(
        old: &'a mut Questions,
        writer: &'a Writer,
        (database, name): &'a Name,
        bytes: u64,
    ) -> anyhow::Result<Compared> {
        old.ask(&["SELECT", &database.to_string()])?;
        writer.select(*database)?;
        let mut large = Self { old, writer, name, count: String::new() };
        let compared = large.compare_all(bytes)?;
        writer.select(writer.home())?;
        Ok(compared)
    }

    fn compare_all(&mut self, bytes: u64) -> anyhow::Result<Compared> {
        let mut compared = Compared { is_same: false, is_silent: false };
        let kind = text(&self.ask_old(&["TYPE"])?);
        let length = match &*kind {
            "string" => "STRLEN",
            "list" => "LLEN",
            "set" => "SCARD",
            "zset" => "ZCARD",
            "hash" => "HLEN",
            "stream" => "XLEN",
            name if name == Kind::Json.name() => {
                let (old, new) = (self.try_old(&["JSON.GET"])?, self.ask_new(&["JSON.GET"])?);
                compared.is_same = are_equal_documents(&old, &new) && self.has_same_deadline()?;
                return Ok(compared);
            }
            name if name == Kind::Bloom.name() => {
                let is_same = self.has_same_chunks()? && self.has_same_deadline()?;
                return Ok(Compared { is_same, is_silent: true });
            }
            // The key belongs to another module, or has just disappeared.
            _ => return Ok(compared),
        };
        let answer = self.ask_old(&[length])?;
        let Frame::Integer(elements) = answer else { bail!("no answer to {length}: {answer:?}") };
        if !self.has_same_deadline()? || self.ask_new(&[length])? != answer {
            return Ok(compared);
        }
        let elements = elements as u64;
        let count = (PART_BYTES * elements / bytes.max(1)).clamp(2, ELEMENTS_MAX);
        self.count = count.to_string();
        compared.is_same = match &*kind {
            "string" => self.has_same_ranges("GETRANGE", elements, PART_BYTES)?,
            "list" => self.has_same_ranges("LRANGE", elements, count)?,
            "stream" => {
                let groups = groups(&self.ask_old(&["XINFO", "GROUPS"])?);
                compared.is_silent = !groups.is_empty();
                groups == self::groups(&self.ask_new(&["XINFO", "GROUPS"])?) && self.has_same_entries()?
            }
            kind => self.has_same_elements(kind)?,
        };
        Ok(compared)
    }

    /// Inserts the key after the command name. The name `XINFO GROUPS` has two words.
    fn command(&self, words: &[&str]) -> Vec<Vec<u8>> {
        let (name, rest) = words.split_at(if words[0] == "XINFO" { 2 } else { 1 });
        let word = |word: &&str| word.as_bytes().to_vec();
        name.iter().map(word).chain([self.name.to_vec()]).chain(rest.iter().map(word)).collect()
    }

    fn ask_old(&mut self, words: &[&str]) -> anyhow::Result<Frame> {
        let command = self.command(words);
        self.old.ask(&command)
    }

    /// Asks the source, and returns an error reply like any other. The key may just have been removed.
    fn try_old(&mut self, words: &[&str]) -> anyhow::Result<Frame> {
        let command = self.command(words);
        self.old.try_all(&[command])?.pop().context("the source has not answered")
    }

    /// Asks the cluster. An error reply is returned like any other, and then differs from the reply of the
    /// source.
    fn ask_new(&self, words: &[&str]) -> anyhow::Result<Frame> {
        self.writer.send(&[self.command(words)])?.pop().context("the cluster has not answered")
    }

    fn has_same_deadline(&mut self) -> anyhow::Result<bool> {
        let (now_ms, ttl) =
            (time_ms(&self.old.ask(&["TIME"])?).context("no time")?, self.ask_old(&["PTTL"])?);
        let due_ms = |answer: &Frame, now_ms| {
            let Frame::Integer(ms) = answer else { return 0 };
            u64::try_from(*ms).map_or(0, |ms| now_ms + ms)
        };
        Ok(has_same_deadline(due_ms(&ttl, now_ms), due_ms(&self.ask_new(&["PEXPIRETIME"])?, 0)))
    }

    /// Compares a list or a string, range by range.
    fn has_same_ranges(&mut self, command: &str, length: u64, count: u64) -> anyhow::Result<bool> {
        for from in (0..length).step_by(count as usize) {
            let words = [command, &from.to_string(), &(from + count - 1).to_string()];
            if self.ask_old(&words)? != self.ask_new(&words)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares a Bloom filter. Some versions of Redis return shorter chunks than the cluster does.
    fn has_same_chunks(&mut self) -> anyhow::Result<bool> {
        let mut iterator = 0;
        loop {
            let words = ["BF.SCANDUMP", &iterator.to_string()];
            let (old, new) = (self.try_old(&words)?, self.ask_new(&words)?);
            let (Some((old_end, old)), Some((new_end, new))) = (chunk(&old), chunk(&new)) else {
                return Ok(false);
            };
            let is_same = old.iter().zip(new).all(|(old, new)| old == new);
            if !is_same || old_end.min(new_end) <= iterator {
                return Ok(is_same && (old_end, new_end) == (0, 0));
            }
            iterator = old_end.min(new_end);
        }
    }

    /// Compares the entries of a stream. Each part begins with the last entry of the previous part.
    fn has_same_entries(&mut self) -> anyhow::Result<bool> {
        let mut from = "-".to_owned();
        loop {
            let count = self.count.clone();
            let words = ["XRANGE", &from, "+", "COUNT", &count];
            let (old, new) = (self.ask_old(&words)?, self.ask_new(&words)?);
            let Frame::Array(entries) = &old else { bail!("no answer to XRANGE: {old:?}") };
            if old != new || entries.len() < 2 {
                return Ok(old == new);
            }
            let Some(Frame::Array(last)) = entries.last() else { bail!("no answer to XRANGE") };
            from = last.first().map(text).context("no answer to XRANGE")?;
        }
    }

    /// Compares a set, a sorted set or a hash. Both sides have the same number of elements, so it is enough
    /// that the cluster has all elements of the source.
    fn has_same_elements(&mut self, kind: &str) -> anyhow::Result<bool> {
        let (scan, question, width) = match kind {
            "set" => ("SSCAN", "SMISMEMBER", 1),
            "zset" => ("ZSCAN", "ZMSCORE", 2),
            _ => ("HSCAN", "HMGET", 2),
        };
        let mut cursor = "0".to_owned();
        loop {
            let count = self.count.clone();
            let answer = self.ask_old(&[scan, &cursor, "COUNT", &count])?;
            let Frame::Array(answer) = answer else { bail!("no answer to {scan}: {answer:?}") };
            let [next, Frame::Array(elements)] = &answer[..] else { bail!("no answer to {scan}") };
            if !elements.is_empty() {
                let names = elements.iter().step_by(width).filter_map(Frame::as_text);
                let mut command = self.command(&[question]);
                command.extend(names.map(|name| name.to_vec()));
                let Some(Frame::Array(found)) = self.writer.send(&[command])?.pop() else { return Ok(false) };
                let mut pairs = elements.chunks(width).zip(&found);
                let is_same = pairs.all(|(element, found)| match (kind, element) {
                    ("set", _) => *found == Frame::Integer(1),
                    ("zset", [_, score]) => number(score).is_some_and(|score| Some(score) == number(found)),
                    (_, [_, value]) => value == found,
                    _ => false,
                });
                if !is_same {
                    return Ok(false);
                }
            }
            cursor = text(next);
            if cursor == "0" {
                return Ok(true);
            }
        }
    }
}

/// The iterator and the chunk in a reply to `BF.SCANDUMP`.
fn chunk(answer: &Frame) -> Option<(i64, &[u8])> {
    let Frame::Array(parts) = answer else { return None };
    let [Frame::Integer(iterator), Frame::Bulk(chunk)] = &parts[..] else { return None };
    Some((*iterator, chunk))
}

/// Parses a score, because each server formats scores differently.
fn number(score: &Frame) -> Option<f64> {
    std::str::from_utf8(score.as_text()?).ok()?.parse().ok()
}

/// For each consumer group of a stream: its name, its last delivered id, and its number of pending entries.
fn groups(answer: &Frame) -> Vec<[String; 3]> {
    let Frame::Array(groups) = answer else { return Vec::new() };
    let mut groups: Vec<_> = groups
        .iter()
        .filter_map(|group| {
            let Frame::Array(fields) = group else { return None };
            let field = |name: &str| fields.chunks_exact(2).find(|pair| text(&pair[0]) == name);
            Some(
                ["name", "last-delivered-id", "pending"]
                    .map(|name| field(name).map_or(String::new(), |it| text(&it[1]))),
            )
        })
        .collect();
    groups.sort_unstable();
    groups
}
