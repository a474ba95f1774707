//! The types of values, and the parts (numbers, strings and lists) that encode each type.

use std::io::Read;

use quorate_keyspace::Kind;
use quorate_keyspace::dump::{FOOTER_BYTES, ModuleType, listpack, put_length, put_text, seal};

use crate::parts::Items;
use crate::source::Source;
use crate::{Foreign, RdbError, Reader};

/// The RDB version in the `DUMP` payload of most values.
const VERSION: u16 = 12;
/// The RDB version in the payload of a stream that remembers its producers.
const VERSION_OF_PRODUCERS: u16 = 13;
/// The RDB version in the payload of a Valkey hash whose fields expire.
pub(crate) const VERSION_OF_VALKEY: u16 = 80;
/// From this version on, type 33 is a bitmap. Before, it was a rate limiter.
const VERSION_OF_BITMAPS: u16 = 17;
/// The type of a hash with its fields and values one after the other.
const HASH: u8 = 4;
/// The description of a hash whose fields expire, in a form that Redis still reads but does not write.
const OLD_HASH: &str = "a hash of a release candidate of Redis 7.4 (load the data into Redis 7.4 or later, and import it from there)";
/// The types under which Redis and Valkey store their search indexes.
const SEARCH_MODULES: [&str; 2] = ["ft_index0", "Vk-Search"];
/// The [`Item::ModuleData`](crate::Item::ModuleData) of a file with search indexes.
pub const SEARCH_INDEXES: &str = "search indexes (a file does not bring them: run FT.CREATE again, or import from the running server; the keys are not affected)";

/// A part of a value.
pub(crate) enum Part {
    Number,
    Text,
    Bytes(u64),
    /// A count, and then these parts that many times.
    Each(&'static [Self]),
    /// A score as text, with its length in one byte.
    OldScore,
    /// The elements of an array, each with its index and its kind.
    Array,
}

use Part::{Array, Bytes, Each, Number, OldScore, Text};

/// A stream: its entries, its length, and its last id.
const STREAM: &[Part] = &[Each(&[Text, Text]), Number, Number, Number];
/// A stream's first id, its last deleted id, and the number of all its entries.
const COUNTS: &[Part] = &[Number, Number, Number, Number, Number];
/// Pending entries: id, delivery time, delivery count.
const PENDING: Part = Each(&[Bytes(16), Bytes(8), Number]);
/// The ids of pending entries.
const IDS: Part = Each(&[Bytes(16)]);
/// The consumers of a stream, each with one timestamp here, and with two timestamps in `CONSUMERS`.
const OLD_CONSUMERS: Part = Each(&[Text, Bytes(8), IDS]);
const CONSUMERS: Part = Each(&[Text, Bytes(16), IDS]);
/// The consumer groups of a stream: name, last id, number of read entries.
const OLD_GROUPS: &[Part] = &[Each(&[Text, Number, Number, PENDING, OLD_CONSUMERS])];
const COUNTED_GROUPS: &[Part] = &[Each(&[Text, Number, Number, Number, PENDING, OLD_CONSUMERS])];
const GROUPS: &[Part] = &[Each(&[Text, Number, Number, Number, PENDING, CONSUMERS])];
const GROUPS_WITH_REFUSALS: &[Part] = &[Each(&[Text, Number, Number, Number, PENDING, CONSUMERS, IDS])];
/// The producers of a stream: how long their ids are remembered, how many ids are remembered, those ids, and
/// two counts.
const PRODUCERS: &[Part] = &[Number, Number, Each(&[Text, Each(&[Text, Number, Number])]), Number, Number];

/// The parts of a value of this type, and a description of the type if Quorate does not support it.
fn layout(
    kind: u8,
    is_valkey: bool,
    version: u16,
) -> Option<(&'static [&'static [Part]], Option<&'static str>)> {
    Some(match (kind, is_valkey) {
        // Strings, and collections that are packed into one string.
        (0 | 9..=13 | 16 | 17 | 20, _) => (&[&[Text]], None),
        // Lists and sets.
        (1 | 2 | 14, _) => (&[&[Each(&[Text])]], None),
        (18, _) => (&[&[Each(&[Number, Text])]], None),
        // Sorted sets.
        (3, _) => (&[&[Each(&[Text, OldScore])]], None),
        (5, _) => (&[&[Each(&[Text, Bytes(8)])]], None),
        // Hashes.
        (HASH, _) => (&[&[Each(&[Text, Text])]], None),
        (22, true) => (&[&[Each(&[Text, Text, Bytes(8)])]], None),
        (24, false) => (&[&[Bytes(8), Each(&[Number, Text, Text])]], None),
        (25, false) => (&[&[Bytes(8), Text]], None),
        // Streams.
        (15, _) => (&[STREAM, OLD_GROUPS], None),
        (19, _) => (&[STREAM, COUNTS, COUNTED_GROUPS], None),
        (21, _) => (&[STREAM, COUNTS, GROUPS], None),
        (26, false) => (&[STREAM, COUNTS, GROUPS, PRODUCERS], None),
        (27, false) => (&[STREAM, COUNTS, GROUPS_WITH_REFUSALS, PRODUCERS], None),
        // Types that Quorate does not support.
        (22, false) => (&[&[Each(&[Number, Text, Text])]], Some(OLD_HASH)),
        (23, false) => (&[&[Text]], Some(OLD_HASH)),
        (23, true) => (&[&[Each(&[Text, Each(&[Text, Text])])]], Some("a hash with paths")),
        (28, false) => (&[&[Array]], Some("an array")),
        (33, false) if version >= VERSION_OF_BITMAPS => (&[&[Number, Text]], Some("a compressed bitmap")),
        (33 | 36, false) => (&[&[Number]], Some("a rate limiter")),
        (34, false) => (&[&[Bytes(8), Text]], Some("a set whose members expire")),
        (35, false) => (&[&[Bytes(8), Each(&[Number, Text])]], Some("a set whose members expire")),
        _ => return None,
    })
}

/// Whether a `DUMP` payload is a collection without elements. Some versions of Redis could have such keys,
/// but Quorate cannot.
pub fn is_empty(payload: &[u8]) -> bool {
    let Some([kind, content @ ..]) = payload.get(..payload.len().saturating_sub(FOOTER_BYTES)) else {
        return false;
    };
    let Some((count, parts)) = content.split_first() else { return false };
    // Packed collections have these lengths if nothing is in them.
    let (ziplist, listpack, numbers, map) = (11, 7, 8, 2);
    let is_text_of = |bytes: u8| *count == bytes && parts.len() == usize::from(bytes);
    let has_only = |part: &[u8], bytes: usize| {
        parts.len() == usize::from(*count) * bytes && parts.chunks(bytes).all(|it| it.starts_with(part))
    };
    match kind {
        1..=5 | 22 => content == [0],
        9 => is_text_of(map),
        10 | 12 | 13 => is_text_of(ziplist),
        11 => is_text_of(numbers),
        16 | 17 | 20 => is_text_of(listpack),
        // Quicklists: lists that consist of several ziplists or listpacks.
        14 => has_only(&[ziplist], 12),
        18 => has_only(&[2, listpack], 9),
        // These hashes begin with 8 bytes for the first deadline of a field.
        24 => content.len() == 9 && content[8] == 0,
        25 => content.len() == 16 && content[8] == listpack,
        _ => false,
    }
}

/// The letters in the name of a module, six bits each.
const MODULE_LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

fn module_name(id: u64) -> String {
    let letter = |at: u32| char::from(MODULE_LETTERS[(id >> (10 + 6 * at)) as usize & 63]);
    (0..9).rev().map(letter).collect()
}

impl<R: Read> Source<R> {
    pub(crate) fn pass_all(&mut self, parts: &[Part]) -> Result<(), RdbError> {
        parts.iter().try_for_each(|part| match part {
            Number => self.length().map(drop),
            Text => self.pass_text(),
            Bytes(count) => self.pass(*count),
            Each(parts) => {
                let count = self.length()?;
                (0..count).try_for_each(|_| self.pass_all(parts))
            }
            OldScore => match self.byte()? {
                // Infinity or NaN.
                253.. => Ok(()),
                length => self.pass(length.into()),
            },
            Array => self.pass_array(),
        })
    }

    /// Skips the data of a module: numbers and strings, each preceded by its kind. Returns whether there was
    /// a string.
    pub(crate) fn pass_module(&mut self) -> Result<bool, RdbError> {
        let mut has_text = false;
        loop {
            match self.length()? {
                0 => return Ok(has_text),
                1 | 2 => drop(self.length()?),
                3 => self.pass(4)?,
                4 => self.pass(8)?,
                5 => {
                    self.pass_text()?;
                    has_text = true;
                }
                _ => return Err(self.damaged("the data of a module has an impossible form")),
            }
        }
    }

    fn pass_array(&mut self) -> Result<(), RdbError> {
        let count = self.length()?;
        let has_next_place = self.length()? == 1;
        if has_next_place {
            self.length()?;
        }
        for _ in 0..count {
            let _place = self.length()?;
            match self.length()? {
                0 | 3 => self.pass_text()?,
                1 | 2 => self.pass(8)?,
                _ => return Err(self.damaged("an array has an impossible form")),
            }
        }
        Ok(())
    }
}

/// The version in the payload of a value of this type.
pub(crate) fn version_of(kind: u8) -> u16 {
    match kind {
        22 => VERSION_OF_VALKEY,
        26 | 27 => VERSION_OF_PRODUCERS,
        _ => VERSION,
    }
}

impl<R: Read> Reader<R> {
    /// Begins a value of this type, if it is a collection that can be read in parts.
    pub(crate) fn items(&mut self, kind: u8) -> Result<Option<Items>, RdbError> {
        match layout(kind, self.is_valkey, self.version) {
            Some((parts, None)) => self.begin_items(kind, parts),
            Some((_, Some(_))) | None => Ok(None),
        }
    }

    /// Reads a whole value of this type.
    pub(crate) fn value(&mut self, kind: u8) -> Result<Result<Vec<u8>, Foreign>, RdbError> {
        let mut payload = match (kind, self.is_valkey) {
            (6, _) => return Err(RdbError::OldModule),
            (7, _) => match self.module_value(kind)? {
                Ok(value) => value,
                foreign => return Ok(foreign),
            },
            (30 | 32, false) => self.hash_of_template(kind)?,
            _ => {
                let at = self.source.position();
                let layout = layout(kind, self.is_valkey, self.version);
                let (parts, foreign) = layout.ok_or(RdbError::Unknown { version: self.version, kind, at })?;
                self.source.begin_value(kind);
                parts.iter().try_for_each(|parts| self.source.pass_all(parts))?;
                match (foreign, self.source.end_value()) {
                    (Some(name), _) => return Ok(Err(Foreign::Type(name))),
                    (None, Err(bytes)) => return Ok(Err(Foreign::TooLarge(bytes))),
                    (None, Ok(value)) => value,
                }
            }
        };
        seal(&mut payload, version_of(kind));
        Ok(Ok(payload))
    }

    /// Reads the value of a module. Returns its payload without the footer, if Quorate has this type.
    fn module_value(&mut self, kind: u8) -> Result<Result<Vec<u8>, Foreign>, RdbError> {
        self.source.begin_value(kind);
        let id = self.source.length()?;
        self.source.pass_module()?;
        Ok(match ModuleType::of_id(id) {
            Some(ModuleType::Json | ModuleType::Bloom) => self.source.end_value().map_err(Foreign::TooLarge),
            Some(ModuleType::BinaryJson) => Err(Foreign::BinaryJson),
            Some(ModuleType::ValkeyBloom) => Err(Foreign::ValkeyBloom),
            None if module_name(id) == Kind::Json.name() => Err(Foreign::OldJson),
            None => Err(Foreign::Module(module_name(id))),
        })
    }

    /// Skips what a module has stored outside of keys, and describes it. `None` if there are only numbers:
    /// some modules write a count of 0 into every file.
    pub(crate) fn module_data(&mut self) -> Result<Option<String>, RdbError> {
        let name = module_name(self.source.length()?);
        // Two numbers say when the module loads this data.
        self.source.length()?;
        self.source.length()?;
        Ok(self.source.pass_module()?.then(|| match SEARCH_MODULES.contains(&&*name) {
            true => SEARCH_INDEXES.to_owned(),
            false => format!("data of the module {name}"),
        }))
    }

    /// Reads a hash that shares its field names with other hashes: the number of a template, and the values.
    /// Returns it as a plain hash.
    fn hash_of_template(&mut self, kind: u8) -> Result<Vec<u8>, RdbError> {
        let (number, values) = if kind == 32 {
            let number = self.source.length()?;
            let count = self.templates.get(&number).map_or(0, Vec::len);
            (Some(number), (0..count).map(|_| self.source.text()).collect::<Result<Vec<_>, _>>()?)
        } else {
            let mut values = listpack(&self.source.text()?).unwrap_or_default().into_iter();
            let number = values.next().and_then(|number| std::str::from_utf8(&number).ok()?.parse().ok());
            (number, values.collect())
        };
        let fields = number.and_then(|number| self.templates.get(&number));
        let hash = fields.and_then(|fields| plain_hash(fields, &values));
        hash.ok_or_else(|| self.source.damaged("a hash does not fit to its template"))
    }
}

fn plain_hash(fields: &[Vec<u8>], values: &[Vec<u8>]) -> Option<Vec<u8>> {
    let mut hash = vec![HASH];
    put_length(&mut hash, fields.len() as u64);
    for word in fields.iter().zip(values).flat_map(|(field, value)| [field, value]) {
        put_text(&mut hash, word);
    }
    (fields.len() == values.len()).then_some(hash)
}
