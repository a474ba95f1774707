//! Questions about the types that Redis has as modules: JSON documents and Bloom filters.
//!
//! `DUMP` of Redis 8.8 returns a *binary document*, which Quorate cannot decode. Such a document is read with
//! `JSON.GET`, and gets the payload that an older Redis would have returned.

use anyhow::bail;
use quorate_keyspace::Kind;
use quorate_keyspace::dump::{ModuleType, of_document};
use quorate_resp::Frame;

use super::{Found, Questions, at_one_instant, text};
use crate::keys::{self, Content, Name, Value, error_in};

/// The first version of Redis with binary documents.
const VERSION_OF_BINARY_JSON: (u32, u32) = (8, 8);
/// The first version of the module `RedisJSON` that stores a document as its text, as `INFO` shows it.
const VERSION_OF_TEXT_JSON: u64 = 20_000;

/// Each type, a command that only a server with this type has, and the type in the words of a message. The
/// Bloom filters of Valkey are another type, which has no `BF.SCANDUMP`.
const TYPES: [(Kind, &str, &str); 2] =
    [(Kind::Json, "JSON.GET", "JSON document"), (Kind::Bloom, "BF.SCANDUMP", "Bloom filter of Redis")];

fn is_binary(value: &Value) -> bool {
    ModuleType::of_payload(&value.payload) == Some(ModuleType::BinaryJson)
}

impl Questions {
    /// Whether this server writes binary documents.
    pub(crate) fn has_binary_json(&self) -> bool {
        self.version >= VERSION_OF_BINARY_JSON
    }

    /// Whether the server has the module `RedisJSON` 1.
    pub(crate) fn has_old_json(&mut self) -> anyhow::Result<bool> {
        let info = self.try_all(&[vec!["INFO", "modules"]])?.pop().as_ref().map(text).unwrap_or_default();
        let version =
            |line: &str| line.strip_prefix("module:name=ReJSON,ver=")?.split(',').next()?.parse::<u64>().ok();
        Ok(info.lines().find_map(version).is_some_and(|version| version < VERSION_OF_TEXT_JSON))
    }

    /// The types that this server cannot hold, each with its description.
    pub(crate) fn missing_types(&mut self) -> anyhow::Result<Vec<(Kind, &'static str)>> {
        // The commands have no arguments, so they fail in any case.
        let answers = self.try_all(&TYPES.map(|(_, command, _)| vec![command]))?;
        let is_unknown =
            |answer: Frame| error_in(&[answer]).is_some_and(|text| text.starts_with("ERR unknown command"));
        let missing = TYPES
            .into_iter()
            .zip(answers)
            .filter_map(|((kind, _, description), answer)| is_unknown(answer).then_some((kind, description)));
        Ok(missing.collect())
    }

    /// Reads the binary documents among these keys again, each with its text and its own position in the
    /// stream. The key may have changed meanwhile, even its type, so everything about it is read again.
    pub(super) fn read_documents(&mut self, names: &[Name], found: &mut Found) -> anyhow::Result<()> {
        let places: Vec<usize> = (0..found.keys.len())
            .filter(|place| found.keys[*place].as_ref().is_some_and(is_binary))
            .collect();
        if places.is_empty() {
            return Ok(());
        }
        let transaction =
            |place: &usize| at_one_instant(&names[*place..=*place], &["DUMP", "PTTL", "JSON.GET"]);
        let commands: Vec<_> = places.iter().flat_map(transaction).collect();
        let answers =
            commands.iter().zip(self.ask_all(&commands)?).filter(|(command, _)| command[0] == "EXEC");
        for (place, (_, answers)) in places.into_iter().zip(answers) {
            let Frame::Array(mut answers) = answers else { bail!("{} did not read keys", self.source) };
            let (text, mut again) = (answers.pop(), Found::default());
            self.add(&names[place..=place], &Frame::Array(answers), &mut again)?;
            let mut value = again.keys.pop().flatten();
            if let (Some(value), Some(Frame::Bulk(text))) = (value.as_mut().filter(|it| is_binary(it)), text)
            {
                value.payload = of_document(&text).into();
            }
            (found.keys[place], found.offsets[place]) = (value, again.offset);
            found.offset = again.offset;
        }
        Ok(())
    }

    /// Gives the binary documents among these values their texts, without a transaction.
    pub(crate) fn read_documents_apart<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n Name>,
        values: &mut [Content],
    ) -> anyhow::Result<()> {
        let is_wanted = |content: &Content| matches!(content, Ok(Some(value)) if is_binary(value));
        let (names, values): (Vec<_>, Vec<_>) =
            names.into_iter().zip(values).filter(|(_, content)| is_wanted(content)).unzip();
        if names.is_empty() {
            return Ok(());
        }
        let questions = keys::about(names, &["JSON.GET"]);
        for (content, answer) in values.into_iter().zip(keys::answers(&questions, self.try_all(&questions)?)?)
        {
            if let (Ok(Some(value)), Frame::Bulk(text)) = (&mut *content, &answer) {
                value.payload = of_document(text).into();
            } else {
                // Without an error, the key has just been removed.
                *content = error_in(&[answer]).map_or(Ok(None), Err);
            }
        }
        Ok(())
    }
}
