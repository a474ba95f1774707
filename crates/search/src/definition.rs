//! The definition of an index: which keys it has, and which of their values.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeSet;

use quorate_json::Meter;

use crate::error::{SearchError, allocate, charge, lack, refuse, shown};
use crate::field::Field;
use crate::text::folded;
use crate::words::{Words, upper};
use crate::{DEFINITION_BYTES_MAX, FIELDS_MAX, PREFIXES_MAX};

/// The stop words of an index without `STOPWORDS`, as in Redis.
const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their \
                          then there these they this to was will with";
/// The memory of a definition besides its arguments, and that of an argument besides its bytes.
const DEFINITION_BYTES: usize = 2_048;
const WORD_BYTES: usize = 64;
const WORD_NS: usize = 300;

/// The type of the keys in an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum KeyType {
    Hash,
    Json,
}

/// The arguments of `FT.CREATE` after the name of the index.
#[derive(Debug)]
pub struct Definition {
    /// The arguments as they were given. Snapshots store these.
    pub words: Vec<Box<[u8]>>,
    /// Keys of other types are not in the index.
    pub key_type: KeyType,
    /// A key is in the index if it begins with one of these. There is at least one.
    pub prefixes: Vec<Box<[u8]>>,
    /// The factor of each score.
    pub score: f64,
    /// The words that queries and texts ignore, in lower case.
    pub stop_words: BTreeSet<Box<[u8]>>,
    /// The stop words come from `STOPWORDS`.
    pub has_own_stop_words: bool,
    /// The place of a field in this list is its number.
    pub fields: Vec<Field>,
}

impl Definition {
    /// Reads a definition.
    ///
    /// # Errors
    /// If the arguments are wrong, exceed a limit, or have an option that Quorate lacks.
    pub fn parse(arguments: &[&[u8]], meter: Meter) -> Result<Self, SearchError> {
        let bytes: usize = arguments.iter().map(|word| word.len() + 1).sum();
        if bytes > DEFINITION_BYTES_MAX {
            return refuse(format_args!(
                "the definition has {bytes} bytes, the limit is {DEFINITION_BYTES_MAX}"
            ));
        }
        charge(meter, arguments.len() * WORD_NS)?;
        allocate(meter, DEFINITION_BYTES + 3 * bytes + arguments.len() * WORD_BYTES)?;
        let mut definition = Self {
            words: arguments.iter().copied().map(Box::from).collect(),
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            score: 1.0,
            stop_words: STOP_WORDS.split(' ').map(|word| word.as_bytes().into()).collect(),
            has_own_stop_words: false,
            fields: Vec::new(),
        };
        let words = &mut Words(arguments);
        while !words.takes("SCHEMA") {
            definition.read_option(words)?;
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Box::default());
        }
        while definition.fields.is_empty() || !words.0.is_empty() {
            let field = Field::parse(words, definition.key_type, meter)?;
            if definition.field(&field.name).is_some() {
                return refuse(format_args!("Duplicate field in schema - {}", shown(&field.name)));
            }
            if definition.fields.len() == FIELDS_MAX {
                return refuse(format_args!("an index can have {FIELDS_MAX} fields: use several indexes"));
            }
            definition.fields.push(field);
        }
        Ok(definition)
    }

    fn read_option(&mut self, words: &mut Words<'_, '_>) -> Result<(), SearchError> {
        let Some(option) = words.keyword() else {
            return refuse("the definition lacks SCHEMA and its fields");
        };
        match &*option {
            "ON" => {
                self.key_type = match &*upper(words.value("ON")?) {
                    "HASH" => KeyType::Hash,
                    "JSON" => KeyType::Json,
                    other => return refuse(format_args!("an index is ON HASH or ON JSON, not ON {other}")),
                };
            }
            "PREFIX" => match words.list("PREFIX")? {
                many if many.len() > PREFIXES_MAX => {
                    return refuse(format_args!(
                        "an index can have {PREFIXES_MAX} prefixes: use shorter ones"
                    ));
                }
                prefixes => self.prefixes = prefixes.iter().copied().map(Box::from).collect(),
            },
            "SCORE" => self.score = words.amount("SCORE")?,
            "STOPWORDS" => {
                self.stop_words = words.list("STOPWORDS")?.iter().map(|word| folded(word).into()).collect();
                self.has_own_stop_words = true;
            }
            "LANGUAGE" => words.language()?,
            // These change only how Redis stores an index.
            "MAXTEXTFIELDS" | "NOHL" => {}
            "FILTER" | "LANGUAGE_FIELD" | "SCORE_FIELD" | "PAYLOAD_FIELD" | "TEMPORARY" | "NOOFFSETS"
            | "NOFIELDS" | "NOFREQS" | "SKIPINITIALSCAN" | "INDEXALL" => {
                return lack(format_args!("{option} in a definition"));
            }
            _ => return refuse(format_args!("Unknown argument `{option}` before SCHEMA")),
        }
        Ok(())
    }

    /// Whether this key has one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The field with this name in queries, and its number.
    pub fn field(&self, name: &[u8]) -> Option<(u8, &Field)> {
        self.numbered().find(|(_, field)| *field.name == *name)
    }

    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u8, &Field)> {
        (0..).zip(&self.fields)
    }

    /// The field with this number.
    pub fn at(&self, number: u8) -> &Field {
        &self.fields[usize::from(number)]
    }
}
