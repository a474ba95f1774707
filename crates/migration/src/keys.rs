//! Builds the commands that find, read and write keys, and parses their replies. The commands work for the
//! cluster and for a source. The caller sends them over its own connection.

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use quorate_keyspace::dump::{self, Receiver};
use quorate_rdb::Key;
use quorate_resp::{Frame, encode_command};

/// The `COUNT` of each `SCAN`.
const SCAN_COUNT: &[u8] = b"1000";
/// Larger values are written in pieces of this size.
pub(crate) const PIECE_BYTES: usize = 1 << 20;
/// Why a value is left out if its payload cannot be decoded.
const MALFORMED: &str = "a malformed value, or one whose compressed texts have more than 256 MiB";

/// A database number and a key.
pub(crate) type Name = (u8, Vec<u8>);

/// A command with its arguments.
pub(crate) type Words = Vec<Bytes>;

pub(crate) fn words<const N: usize>(words: [&[u8]; N]) -> Words {
    words.map(Bytes::copy_from_slice).to_vec()
}

pub(crate) fn select(database: u8) -> Words {
    words([b"SELECT", database.to_string().as_bytes()])
}

pub(crate) fn encoded<A: AsRef<[u8]>>(commands: &[Vec<A>]) -> BytesMut {
    let mut bytes = BytesMut::new();
    commands.iter().for_each(|command| encode_command(&mut bytes, command));
    bytes
}

/// The first error among these answers.
pub(crate) fn error_in(answers: &[Frame]) -> Option<String> {
    answers.iter().find_map(|answer| {
        let Frame::Error(text) = answer else { return None };
        Some(String::from_utf8_lossy(text).into_owned())
    })
}

/// A scan of all keys of a database.
pub(crate) struct Scan {
    database: u8,
    /// `None` at the end.
    cursor: Option<Bytes>,
}

impl Scan {
    pub(crate) fn new(database: u8) -> Self {
        Self { database, cursor: Some(Bytes::from_static(b"0")) }
    }

    /// The commands that ask for the next names. `None` if the scan has ended.
    pub(crate) fn question(&self) -> Option<[Words; 2]> {
        let cursor = self.cursor.as_ref()?;
        Some([select(self.database), words([b"SCAN", cursor, b"COUNT", SCAN_COUNT])])
    }

    pub(crate) fn database(&self) -> u8 {
        self.database
    }

    /// The names in the answers to [`Self::question`].
    pub(crate) fn names(&mut self, answers: Vec<Frame>) -> anyhow::Result<Vec<Name>> {
        // Only errors of the cluster get here. An error of a source has already made the query fail.
        if let Some(text) = error_in(&answers) {
            bail!("the cluster refuses SCAN: {text}");
        }
        let answer = answers.into_iter().nth(1);
        let Some(Frame::Array(answer)) = answer else { bail!("no answer to SCAN: {answer:?}") };
        let [cursor, Frame::Array(names)] = &answer[..] else { bail!("no answer to SCAN") };
        let cursor = cursor.as_text().context("no answer to SCAN")?;
        self.cursor = Some(cursor.clone()).filter(|cursor| **cursor != *b"0");
        let names = names.iter().map(|name| Some((self.database, name.as_text()?.to_vec())));
        names.collect::<Option<_>>().context("no answer to SCAN")
    }
}

/// What a key contains.
pub(crate) struct Value {
    /// What `DUMP` returns.
    pub(crate) payload: Bytes,
    /// When the key expires, in milliseconds since 1970; 0 if never.
    pub(crate) due_ms: u64,
}

impl Value {
    /// The key with this value, for an RDB file.
    pub(crate) fn for_file(self, (database, name): Name) -> Key {
        let deadline_ms = Some(self.due_ms).filter(|due_ms| *due_ms > 0);
        Key { database: database.into(), name, deadline_ms, value: Ok(self.payload.into()) }
    }
}

/// The value of a key, `None` if the key does not exist, or the reason why it cannot be read.
pub(crate) type Content = Result<Option<Value>, String>;

/// Parses the replies to `DUMP` and `PTTL`. `now_ms` is the time of the server, or 0 if the second reply is
/// to `PEXPIRETIME`.
pub(crate) fn value(answers: &[Frame], now_ms: u64) -> Content {
    match answers {
        [Frame::Error(text), _] => Err(String::from_utf8_lossy(text).into_owned()),
        [Frame::Bulk(payload), Frame::Integer(due @ -1..)] => {
            let due_ms = u64::try_from(*due).map_or(0, |due| now_ms + due);
            Ok(Some(Value { payload: payload.clone(), due_ms }))
        }
        // The key has just been removed.
        _ => Ok(None),
    }
}

/// The commands that read these keys from the cluster.
pub(crate) fn read<'n>(names: impl IntoIterator<Item = &'n Name>) -> Vec<Words> {
    about(names, &["DUMP", "PEXPIRETIME"])
}

/// Parses the replies to the commands of [`read`].
pub(crate) fn values(questions: &[Words], answers: Vec<Frame>) -> anyhow::Result<Vec<Content>> {
    Ok(self::answers(questions, answers)?.chunks_exact(2).map(|answers| value(answers, 0)).collect())
}

/// Builds each command of `questions` for each key, with a `SELECT` wherever the database changes.
pub(crate) fn about<'n>(names: impl IntoIterator<Item = &'n Name>, questions: &[&'static str]) -> Vec<Words> {
    let (mut commands, mut selected) = (Vec::new(), None);
    for (database, key) in names {
        if selected.replace(*database) != Some(*database) {
            commands.push(select(*database));
        }
        commands.extend(questions.iter().map(|question| {
            let words = question.split(' ').map(|word| Bytes::from_static(word.as_bytes()));
            words.chain([Bytes::copy_from_slice(key)]).collect()
        }));
    }
    commands
}

/// The replies to the commands about keys, without the replies to `SELECT`.
pub(crate) fn answers(commands: &[Words], answers: Vec<Frame>) -> anyhow::Result<Vec<Frame>> {
    let mut about = Vec::new();
    for (command, answer) in commands.iter().zip(answers) {
        if command[0] != "SELECT" {
            about.push(answer);
        } else if let Frame::Error(text) = answer {
            // The later replies would be about keys of another database.
            bail!("{}", String::from_utf8_lossy(&text));
        }
    }
    Ok(about)
}

/// The command that gives a key this value. The command fails if the key exists, unless `replaces` is set.
pub(crate) fn restore(name: &[u8], value: Value, replaces: bool) -> Words {
    let mut command = words([b"RESTORE", name, value.due_ms.to_string().as_bytes()]);
    command.extend([value.payload, Bytes::from_static(b"ABSTTL")]);
    command.extend(replaces.then_some(Bytes::from_static(b"REPLACE")));
    command
}

/// A value that is too large for one command. It is built under the temporary name `part`, so that
/// applications never see it incomplete.
pub(crate) struct Pieces {
    pub(crate) part: Vec<u8>,
    /// The encoded pipelines that build the value. They are sent one after another.
    pub(crate) requests: Vec<BytesMut>,
    /// The first request creates the temporary key.
    pub(crate) is_first: bool,
    /// The temporary key gets a TTL, so that it does not stay if this process dies.
    pub(crate) expires: bool,
}

/// The place of a part in its collection.
#[derive(Clone, Copy)]
struct PartPlace {
    is_first: bool,
    is_last: bool,
}

impl Pieces {
    /// Splits a value into pieces. Fails with the reason if the cluster cannot hold this value.
    pub(crate) fn of(value: &Value, part: &[u8]) -> Result<Self, &'static str> {
        Self::at(value, part, None)
    }

    /// The pieces of one part of a large collection in an RDB file.
    pub(crate) fn of_part(
        value: &Value,
        part: &[u8],
        is_first: bool,
        is_last: bool,
    ) -> Result<Self, &'static str> {
        Self::at(value, part, Some(PartPlace { is_first, is_last }))
    }

    fn at(value: &Value, part: &[u8], place: Option<PartPlace>) -> Result<Self, &'static str> {
        let is_last = place.is_none_or(|place| place.is_last);
        let commands = match place {
            None => dump::pieces(part, &value.payload, PIECE_BYTES, Receiver::Merging),
            Some(_) => dump::pieces_of_part(part, &value.payload, is_last, PIECE_BYTES, Receiver::Merging),
        };
        let mut commands = commands.ok_or(MALFORMED)?;
        if place.is_some_and(|place| place.is_first) {
            commands.insert(0, vec![b"DEL".to_vec(), part.to_vec()]);
        }
        if is_last && value.due_ms > 0 {
            commands.push(vec![b"PEXPIREAT".to_vec(), part.to_vec(), value.due_ms.to_string().into_bytes()]);
        }
        let mut requests: Vec<BytesMut> = Vec::new();
        for command in commands {
            match requests.last_mut() {
                Some(request) if request.len() < PIECE_BYTES => encode_command(request, &command),
                _ => requests.push(encoded(&[command])),
            }
        }
        Ok(Self {
            part: part.to_vec(),
            requests,
            is_first: place.is_none_or(|it| it.is_first),
            expires: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_asked_for_in_its_database() {
        let names = [(0, b"a".to_vec()), (0, b"b".to_vec()), (3, b"a".to_vec())];
        let questions = about(&names, &["MEMORY USAGE"]);
        let lines: Vec<Vec<u8>> = questions.iter().map(|words| words.join(&b' ')).collect();
        assert_eq!(
            lines,
            [&b"SELECT 0"[..], b"MEMORY USAGE a", b"MEMORY USAGE b", b"SELECT 3", b"MEMORY USAGE a"]
        );
        let (ok, refused) = (Frame::simple("OK"), Frame::Error("NOPERM".into()));
        let replies = |second: &Frame| {
            vec![ok.clone(), Frame::Integer(1), Frame::Null, second.clone(), Frame::Integer(2)]
        };
        assert_eq!(
            answers(&questions, replies(&ok)).unwrap(),
            [Frame::Integer(1), Frame::Null, Frame::Integer(2)]
        );
        // The last answer would be about another key.
        answers(&questions, replies(&refused)).unwrap_err();
    }

    #[test]
    fn a_search_ends_with_the_cursor_0() {
        let mut scan = Scan::new(3);
        let page = |cursor: &'static str, name: &'static str| {
            let names = Frame::Array(vec![Frame::bulk(name)]);
            vec![Frame::simple("OK"), Frame::Array(vec![Frame::bulk(cursor), names])]
        };
        assert_eq!(scan.names(page("17", "a")).unwrap(), [(3, b"a".to_vec())]);
        assert_eq!(scan.question().unwrap()[1][1], "17");
        assert_eq!(scan.names(page("0", "b")).unwrap(), [(3, b"b".to_vec())]);
        assert!(scan.question().is_none());
    }
}
