//! The arguments of `FT.SEARCH`.

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_json::Meter;

use crate::RESULTS_MAX;
use crate::condition::Condition;
use crate::definition::{Definition, KeyType};
use crate::error::{SearchError, allocate, charge, lack, refuse, shown};
use crate::field::Source;
use crate::query::{Query, QueryOptions};
use crate::tally::Needs;
use crate::text::COMPARISON_NS;
use crate::words::{Words, upper};

/// The memory of an argument in the sets and lists of a search.
pub(crate) const ARGUMENT_BYTES: usize = 256;
/// An estimate of the work for one document, and of the further work for its texts.
const DOCUMENT_NS: usize = 100;
const TEXT_NS: usize = 1_000;
/// An estimate of the further work for a document that becomes a row.
const ROW_NS: usize = 400;

/// A query with its options.
#[derive(Debug)]
pub struct Search<'a> {
    pub(crate) definition: &'a Definition,
    pub(crate) query: Query<'a>,
    pub(crate) order: Order,
    pub(crate) is_descending: bool,
    /// The places of the hits in the reply.
    pub(crate) page: Range<usize>,
    /// With `INKEYS`: the only keys that can match.
    pub(crate) keys: Option<BTreeSet<&'a [u8]>>,
    /// Each hit keeps its document.
    pub(crate) keeps_documents: bool,
    /// Set if one hit may stand for all documents that are equal in these respects.
    pub(crate) needs: Option<Needs>,
    /// What the reply has between the key and the content of each hit.
    pub extras: Extras,
    /// What the reply has for each hit. `None` if it has only the keys.
    pub content: Option<Vec<Returned<'a>>>,
}

/// The options `WITHSCORES` and `WITHSORTKEYS`.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs, reason = "the names are those of Redis")]
pub struct Extras {
    pub has_scores: bool,
    pub has_sort_keys: bool,
}

/// What the hits are sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The time of the last write.
    Version,
    Score,
    /// The distance at this place among those of the query.
    Distance(usize),
    Field(u8),
}

/// A part of a hit in the reply, with its name there.
#[derive(Debug)]
pub enum Returned<'a> {
    /// All fields of a hash, or a whole JSON document.
    All,
    /// The distance at this place among those of the query.
    Distance(Vec<u8>, usize),
    /// The key.
    Key(&'a [u8]),
    /// A field of the index.
    Field(&'a [u8], &'a Source),
    /// A value outside of the index.
    Other(&'a [u8], Source),
}

/// The options as they were given.
#[derive(Default)]
struct Options<'a> {
    query: QueryOptions<'a>,
    sort_by: Option<&'a [u8]>,
    is_descending: bool,
    page: Option<Range<usize>>,
    keys: Option<&'a [&'a [u8]]>,
    returned: Option<Vec<&'a [u8]>>,
    extras: Extras,
    has_no_content: bool,
}

impl<'a> Options<'a> {
    fn read(&mut self, option: &str, words: &mut Words<'a, 'a>) -> Result<(), SearchError> {
        match option {
            "NOCONTENT" => self.has_no_content = true,
            "WITHSORTKEYS" => self.extras.has_sort_keys = true,
            "WITHSCORES" => self.extras.has_scores = true,
            "RETURN" => self.returned.get_or_insert_default().extend(words.list(option)?),
            "INKEYS" => self.keys = Some(words.list(option)?),
            "SORTBY" if self.sort_by.is_some() => return lack("SORTBY with several fields"),
            "SORTBY" => {
                self.sort_by = Some(words.value(option)?);
                self.is_descending = !words.takes("ASC") && words.takes("DESC");
            }
            "LIMIT" => {
                let offset = words.count(option)?;
                let end = offset.saturating_add(words.count(option)?);
                if end > RESULTS_MAX {
                    return refuse(format_args!(
                        "LIMIT exceeds maximum of {RESULTS_MAX}: page by a numeric range instead"
                    ));
                }
                self.page = Some(offset..end);
            }
            "SCORER" => check_scorer(words.value(option)?)?,
            "FILTER" => self.query.ranges.push(words.values(option)?),
            "GEOFILTER" => self.query.circles.push(words.values(option)?),
            _ => self.query.read(option, words)?,
        }
        Ok(())
    }
}

pub(crate) fn check_scorer(name: &[u8]) -> Result<(), SearchError> {
    match &*upper(name) {
        "BM25" | "BM25STD" => Ok(()),
        other => lack(format_args!("the SCORER {other}, only BM25")),
    }
}

impl<'a> QueryOptions<'a> {
    /// Reads an option that `FT.SEARCH` and `FT.AGGREGATE` share.
    pub(crate) fn read(&mut self, option: &str, words: &mut Words<'a, 'a>) -> Result<(), SearchError> {
        match option {
            "VERBATIM" => self.is_verbatim = true,
            "PARAMS" => match words.list(option)?.as_chunks() {
                (pairs, []) => {
                    for [name, value] in pairs {
                        if self.parameters.insert(name, value).is_some_and(|earlier| earlier != *value) {
                            return refuse(format_args!(
                                "Duplicate parameter `{}`: give each value its own name",
                                shown(name)
                            ));
                        }
                    }
                }
                _ => return refuse("PARAMS needs a value for each name"),
            },
            "DIALECT" => match words.count(option)? {
                dialect @ (1 | 2) => self.is_dialect_2 = dialect == 2,
                other => return lack(format_args!("DIALECT {other}, only 1 and 2")),
            },
            "LANGUAGE" => words.language()?,
            // A result is always complete and counted, and the budget limits its time.
            "TIMEOUT" => drop(words.count(option)?),
            "WITHCOUNT" => {}
            "EXPANDER" | "EXPLAINSCORE" | "FORMAT" | "HIGHLIGHT" | "INFIELDS" | "INORDER" | "NOSTOPWORDS"
            | "PAYLOAD" | "SLOP" | "SUMMARIZE" | "WITHOUTCOUNT" | "WITHPAYLOADS" | "WITHRAWIDS" => {
                return lack(format_args!("the option {option}"));
            }
            _ => return refuse(format_args!("Unknown argument `{option}` after the query")),
        }
        Ok(())
    }
}

impl<'a> Search<'a> {
    /// Reads the arguments after the name of the index.
    ///
    /// # Errors
    /// If the arguments are wrong, exceed a limit, or ask for something that Quorate lacks.
    pub fn parse(
        definition: &'a Definition,
        arguments: &'a [&'a [u8]],
        meter: Meter,
    ) -> Result<Self, SearchError> {
        allocate(meter, arguments.len() * ARGUMENT_BYTES)?;
        let (mut words, mut options) = (Words(arguments), Options::default());
        let text = words.value("FT.SEARCH")?;
        while let Some(option) = words.keyword() {
            options.read(&option, &mut words)?;
        }
        let mut search = Self {
            definition,
            query: Query::parse(text, definition, &options.query, meter)?,
            order: Order::Version,
            is_descending: options.is_descending,
            page: options.page.unwrap_or(0..10),
            keys: options.keys.map(|keys| keys.iter().copied().collect()),
            keeps_documents: false,
            needs: None,
            extras: options.extras,
            content: None,
        };
        search.order = search.order_by(options.sort_by)?;
        search.content = match options.returned.as_deref() {
            _ if options.has_no_content => None,
            Some([]) => None,
            Some(names) => Some(search.named_content(Words(names), meter)?),
            None => Some(search.whole_content()),
        };
        Ok(search)
    }

    /// A search for all hits with their documents, in an order that is equal on all servers.
    pub(crate) fn for_all_hits(definition: &'a Definition, query: Query<'a>) -> Self {
        Self {
            definition,
            order: if query.nearest.is_some() { Order::Distance(0) } else { Order::Version },
            query,
            is_descending: false,
            page: 0..usize::MAX,
            keys: None,
            keeps_documents: true,
            needs: None,
            extras: Extras::default(),
            content: None,
        }
    }

    /// A search whose hits are all documents, for [`Hit::tags`](crate::Hit::tags).
    ///
    /// # Errors
    /// If the budget is exhausted.
    pub fn for_tags(definition: &'a Definition, meter: Meter) -> Result<Self, SearchError> {
        Ok(Self::for_all_hits(definition, Query::parse(b"*", definition, &QueryOptions::default(), meter)?))
    }

    fn distance_named(&self, name: &[u8]) -> Option<usize> {
        self.query.distances.iter().position(|(_, own)| own == name)
    }

    fn order_by(&self, name: Option<&[u8]>) -> Result<Order, SearchError> {
        Ok(match name.map(|name| name.strip_prefix(b"@").unwrap_or(name)) {
            None if self.query.nearest.is_some() => Order::Distance(0),
            None if self.query.phrases.is_empty() => Order::Version,
            None => Order::Score,
            Some(name) if let Some(at) = self.distance_named(name) => Order::Distance(at),
            Some(name) => match self.definition.field(name) {
                Some((number, _)) => Order::Field(number),
                None => {
                    return refuse(format_args!(
                        "Property `{}` not loaded nor in schema: SORTBY needs a field of the index",
                        shown(name)
                    ));
                }
            },
        })
    }

    fn whole_content(&self) -> Vec<Returned<'a>> {
        let mut content = Vec::from_iter(
            self.query
                .distances
                .iter()
                .enumerate()
                .map(|(at, (_, name))| Returned::Distance(name.clone(), at)),
        );
        // Redis also returns the field by which it has sorted.
        if let Order::Field(number) = self.order
            && let field = self.definition.at(number)
            && (field.source.path.is_some() || field.name != field.source.identifier)
        {
            content.push(Returned::Field(&field.name, &field.source));
        }
        content.push(Returned::All);
        content
    }

    fn named_content(
        &self,
        mut words: Words<'a, '_>,
        meter: Meter,
    ) -> Result<Vec<Returned<'a>>, SearchError> {
        let (mut content, mut names, key_type) = (Vec::new(), BTreeSet::new(), self.definition.key_type);
        while let Some(&identifier) = words.0.split_off_first() {
            let name = if words.takes("AS") { words.value("AS")? } else { identifier };
            charge(meter, self.definition.fields.len() * COMPARISON_NS + identifier.len() + name.len())?;
            content.push(match self.definition.field(identifier) {
                _ if !names.insert(name) => continue,
                _ if let Some(at) = self.distance_named(identifier) => Returned::Distance(name.into(), at),
                Some((_, field)) => Returned::Field(name, &field.source),
                None if identifier == b"__key" => Returned::Key(name),
                // As in Redis, such a name is a field that no document has.
                None if key_type == KeyType::Json && !identifier.starts_with(b"$") => continue,
                None => Returned::Other(name, Source::of_query(identifier, key_type, meter)?),
            });
        }
        content.sort_by_key(|part| !matches!(part, Returned::Distance(..)));
        Ok(content)
    }

    /// The caller must pass at least the documents that match this condition to the collector.
    pub fn filter(&self) -> &Condition<'a> {
        &self.query.filter
    }

    /// An estimate of the work for each document, in nanoseconds.
    pub fn document_ns(&self) -> usize {
        let distance_ns: usize = self.query.distances.iter().map(|(probe, _)| probe.distance_ns).sum();
        let row_ns = if self.keeps_documents { ROW_NS } else { 0 };
        DOCUMENT_NS + row_ns + distance_ns + if self.query.phrases.is_empty() { 0 } else { TEXT_NS }
    }
}
