//! One field of a definition.

use std::borrow::Cow;

use quorate_json::{Meter, Path};

use crate::definition::KeyType;
use crate::error::{SearchError, lack, refuse, shown};
use crate::text::folded;
use crate::vector::VectorType;
use crate::words::Words;

/// A value that an index takes from each key.
#[derive(Debug)]
pub struct Field {
    /// The name in queries.
    pub name: Box<[u8]>,
    /// The place of the value in its key.
    pub source: Source,
    /// How the value is searched.
    pub field_type: FieldType,
    flags: u8,
}

/// The place of a value in a key.
#[derive(Debug)]
pub struct Source {
    /// The name of a hash's field, or the text of a path.
    pub identifier: Box<[u8]>,
    /// `None` in an index of hashes.
    pub path: Option<Path>,
}

/// How the values of a field are searched.
#[derive(Debug)]
pub enum FieldType {
    /// Whole strings. With a separator, one string can have several tags.
    Tag(Option<u8>),
    /// Numbers.
    Numeric,
    /// Words, with their weight in a score.
    Text(f64),
    /// Vectors.
    Vector(VectorType),
    /// Coordinates.
    Geo,
}

/// An option of a field that has no argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of Redis")]
pub enum FieldFlag {
    CaseSensitive,
    Sortable,
    Unf,
    NoStem,
    NoIndex,
    WithSuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// In the order of `FT.INFO`.
const FLAGS: [(FieldFlag, &str); 8] = [
    (FieldFlag::CaseSensitive, "CASESENSITIVE"),
    (FieldFlag::Sortable, "SORTABLE"),
    (FieldFlag::Unf, "UNF"),
    (FieldFlag::NoStem, "NOSTEM"),
    (FieldFlag::NoIndex, "NOINDEX"),
    (FieldFlag::WithSuffixTrie, "WITHSUFFIXTRIE"),
    (FieldFlag::IndexEmpty, "INDEXEMPTY"),
    (FieldFlag::IndexMissing, "INDEXMISSING"),
];

impl FieldType {
    /// The word for this type in a definition.
    pub fn keyword(&self) -> &'static str {
        match self {
            Self::Tag(_) => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Text(_) => "TEXT",
            Self::Vector(_) => "VECTOR",
            Self::Geo => "GEO",
        }
    }
}

impl Source {
    pub(crate) fn parse(identifier: &[u8], key_type: KeyType, meter: Meter) -> Result<Self, SearchError> {
        let path = (key_type == KeyType::Json).then(|| Path::parse(identifier, meter)).transpose();
        match path.map_err(SearchError::from) {
            Err(SearchError::Refused(why)) => {
                refuse(format_args!("Invalid JSONPath `{}`: {why}", shown(identifier)))
            }
            path => Ok(Self { identifier: identifier.into(), path: path? }),
        }
    }

    /// A place that a search or an aggregation names.
    pub(crate) fn of_query(identifier: &[u8], key_type: KeyType, meter: Meter) -> Result<Self, SearchError> {
        let mut source = Self::parse(identifier, key_type, meter)?;
        source.add_missing_dot();
        Ok(source)
    }

    /// Whether this is a path such as `$t`.
    pub fn lacks_dot(&self) -> bool {
        self.path.as_ref().is_some_and(Path::is_legacy) && self.identifier.starts_with(b"$")
    }

    /// Lets the path `$t` find the member `t`, as it does in an index of Redis. It still finds a member with
    /// the name `$t`, as it does in the commands `JSON.*`.
    pub fn add_missing_dot(&mut self) {
        if !self.lacks_dot() {
            return;
        }
        let text = &self.identifier[1..];
        let (name, rest) = text.split_at(text.iter().take_while(|byte| !b".[ ".contains(byte)).count());
        // The first path was charged, and this one is at most about twice as long.
        if let Ok(path) = Path::parse(&[b"$['", name, b"','$", name, b"']", rest].concat(), Meter::FREE) {
            self.path = Some(path);
        }
    }
}

impl Field {
    pub(crate) fn parse(
        words: &mut Words<'_, '_>,
        key_type: KeyType,
        meter: Meter,
    ) -> Result<Self, SearchError> {
        let identifier = words.value("SCHEMA")?;
        let name = if words.takes("AS") { words.value("AS")? } else { identifier };
        let field_type = match words.keyword().as_deref() {
            Some("TAG") => FieldType::Tag((key_type == KeyType::Hash).then_some(b',')),
            Some("NUMERIC") => FieldType::Numeric,
            Some("TEXT") => FieldType::Text(1.0),
            Some("VECTOR") => FieldType::Vector(VectorType::parse(words)?),
            Some("GEO") => FieldType::Geo,
            Some("GEOSHAPE") => return lack("GEOSHAPE"),
            Some(_) | None => {
                let name = shown(name);
                return refuse(format_args!(
                    "Invalid field type for field `{name}`: write TAG, NUMERIC, TEXT or VECTOR"
                ));
            }
        };
        let source = Source::parse(identifier, key_type, meter)?;
        let mut field = Self { name: name.into(), source, field_type, flags: 0 };
        while field.read_option(words)? {}
        let keeps_case = key_type == KeyType::Json
            || field.has(FieldFlag::CaseSensitive)
            || matches!(field.field_type, FieldType::Numeric);
        if field.has(FieldFlag::Sortable) && keeps_case {
            field.flags |= 1 << FieldFlag::Unf as u8;
        }
        Ok(field)
    }

    /// Returns false if the next argument begins another field.
    fn read_option(&mut self, words: &mut Words<'_, '_>) -> Result<bool, SearchError> {
        // A field of a hash can have a name such as `weight`.
        if words.0.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"AS")) {
            return Ok(false);
        }
        if let Some((flag, _)) = FLAGS.iter().find(|(_, keyword)| words.takes(keyword)) {
            self.flags |= 1 << *flag as u8;
            return Ok(true);
        }
        match &mut self.field_type {
            FieldType::Tag(separator) if words.takes("SEPARATOR") => match words.value("SEPARATOR")? {
                [byte] => *separator = Some(*byte),
                other => {
                    return refuse(format_args!(
                        "SEPARATOR needs a single character, not `{}`",
                        shown(other)
                    ));
                }
            },
            FieldType::Text(weight) if words.takes("WEIGHT") => *weight = words.amount("WEIGHT")?,
            FieldType::Text(_) if words.takes("PHONETIC") => return lack("PHONETIC"),
            FieldType::Tag(_)
            | FieldType::Numeric
            | FieldType::Text(_)
            | FieldType::Vector(_)
            | FieldType::Geo => {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the field has this option.
    pub fn has(&self, flag: FieldFlag) -> bool {
        self.flags >> flag as u8 & 1 == 1
    }

    /// The keywords of the field's flags.
    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        FLAGS.into_iter().filter(|(flag, _)| self.has(*flag)).map(|(_, keyword)| keyword)
    }

    /// The tags in one value of this field.
    pub(crate) fn tags<'a>(&self, value: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let separator = if let FieldType::Tag(separator) = self.field_type { separator } else { None };
        let parts = value.split(move |byte| Some(*byte) == separator);
        let tags = parts.map(move |tag| if separator.is_some() { tag.trim_ascii() } else { tag });
        tags.filter(|tag| !tag.is_empty() || self.has(FieldFlag::IndexEmpty))
    }

    /// The form in which a text of this field is sorted and grouped.
    pub(crate) fn sortable<'a>(&self, text: &'a [u8]) -> Cow<'a, [u8]> {
        if self.has(FieldFlag::Sortable) && !self.has(FieldFlag::Unf) { folded(text) } else { text.into() }
    }

    /// The form in which the tags of this field are compared.
    pub fn comparable<'a>(&self, tag: &'a [u8]) -> Cow<'a, [u8]> {
        if self.has(FieldFlag::CaseSensitive) { tag.into() } else { folded(tag) }
    }
}
