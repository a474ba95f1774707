//! Reads the definitions of search indexes from a running server. No server returns the arguments of
//! `FT.CREATE`, so they are put together again from `FT.INFO`.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quorate_keyspace::Keyspace;
use quorate_resp::Frame;

use crate::keys::{Words, select, words};

/// Indexes by their database and name.
pub(crate) type Indexes = BTreeMap<(u8, Bytes), SearchIndex>;

/// Sends commands in one pipeline, and returns their replies.
pub(crate) type Ask<'a> = &'a mut dyn FnMut(&[Words]) -> anyhow::Result<Vec<Frame>>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SearchIndex {
    /// The arguments of `FT.CREATE` after the name.
    pub(crate) definition: Words,
    /// Only Quorate reports aliases.
    pub(crate) aliases: Words,
}

impl SearchIndex {
    /// The commands that create the index under this name, and then its aliases.
    pub(crate) fn commands(&self, name: &[u8]) -> Vec<Words> {
        let aliases = self.aliases.iter().map(|alias| words([b"FT.ALIASUPDATE", alias, name]));
        std::iter::once([words([b"FT.CREATE", name]), self.definition.clone()].concat())
            .chain(aliases)
            .collect()
    }
}

/// The indexes of one database of a state, by their names.
pub(crate) fn of_keyspace(keyspace: &Keyspace, database: u8) -> impl Iterator<Item = (Bytes, SearchIndex)> {
    keyspace.index_definitions(database).map(|lists| {
        let [mut aliases, definition] =
            lists.map(|list| Vec::from_iter(list.iter().cloned().map(Bytes::from)));
        (aliases.remove(0), SearchIndex { definition, aliases })
    })
}

pub(crate) fn described((database, name): &(u8, Bytes)) -> String {
    format!("the search index {} in database {database}", name.escape_ascii())
}

/// A message for indexes that the operator has to create, with the commands for `redis-cli`.
pub(crate) fn to_create(indexes: &Indexes, reason: &str) -> Option<String> {
    let quoted = |command: &Words| {
        Vec::from_iter(command.iter().map(|it| format!("\"{}\"", it.escape_ascii()))).join(" ")
    };
    let commands = indexes
        .iter()
        .flat_map(|((database, name), index)| [vec![select(*database)], index.commands(name)].concat());
    let commands = Vec::from_iter(commands.map(|command| quoted(&command))).join("\n  ");
    (!indexes.is_empty())
        .then(|| format!("{reason}. To create them, type these commands into redis-cli:\n  {commands}"))
}

/// The indexes that one server has in these databases. The selected database is not restored.
pub(crate) fn read(ask: Ask<'_>, databases: impl Iterator<Item = u8>) -> anyhow::Result<Indexes> {
    let databases = Vec::from_iter(databases);
    let lists = ask(&Vec::from_iter(databases.iter().flat_map(|it| [select(*it), words([b"FT._LIST"])])))?;
    let mut indexes = Indexes::new();
    for (database, answers) in databases.into_iter().zip(lists.chunks(2)) {
        let names = match answers {
            // The server has no such database, or no search in it.
            [Frame::Error(_), _] => continue,
            [_, Frame::Error(why)] if why.starts_with(b"ERR") || why.starts_with(b"WRONGGROUP") => continue,
            [_, Frame::Error(why)] => bail!("FT._LIST was refused: {}", why.escape_ascii()),
            _ => texts(answers.last()),
        };
        for name in names {
            let (info, place) =
                (ask(&[select(database), words([b"FT.INFO", &name])])?.pop(), (database, name));
            let index = info
                .as_ref()
                .and_then(of_info)
                .with_context(|| format!("FT.INFO does not describe {}", described(&place)))?;
            indexes.insert(place, index);
        }
    }
    Ok(indexes)
}

fn items(frame: Option<&Frame>) -> &[Frame] {
    if let Some(Frame::Array(items)) = frame { items } else { &[] }
}

/// A nested list becomes an empty word, which no definition accepts in the place of an option.
fn text(frame: &Frame) -> Bytes {
    if let Frame::Integer(number) = frame {
        number.to_string().into()
    } else {
        frame.as_text().cloned().unwrap_or_default()
    }
}

fn texts(list: Option<&Frame>) -> Words {
    items(list).iter().map(text).collect()
}

fn counted(option: &[u8], list: Words) -> Words {
    [words([option, list.len().to_string().as_bytes()]), list].concat()
}

/// Unknown options are passed on, so that the cluster refuses the index instead of creating another one.
fn of_info(info: &Frame) -> Option<SearchIndex> {
    let field = |name: &str| items(Some(info)).chunks(2).find(|pair| text(&pair[0]) == name)?.get(1);
    let mut definition = texts(field("index_options"));
    definition.retain(|option| option != "NOHL" && option != "MAXTEXTFIELDS");
    for [name, value] in items(Some(field("index_definition")?)).as_chunks().0 {
        definition.extend(match (&text(name)[..], &text(value)[..]) {
            (b"key_type", value) => words([b"ON", value]),
            (b"prefixes", _) => counted(b"PREFIX", texts(Some(value))),
            (b"indexes_all", b"false") | (b"default_language", b"english") => Vec::new(),
            (name, value) => words([name.strip_prefix(b"default_").unwrap_or(name), value]),
        });
    }
    if let Some(list) = field("stopwords_list") {
        let mut stop_words = texts(Some(list));
        stop_words.sort();
        definition.extend(counted(b"STOPWORDS", stop_words));
    }
    definition.extend(words([b"SCHEMA"]));
    for attribute in items(field("attributes")) {
        definition.extend(of_attribute(&texts(Some(attribute)))?);
    }
    Some(SearchIndex { definition, aliases: texts(field("aliases")) })
}

fn of_attribute(attribute: &[Bytes]) -> Option<Words> {
    let ([_, identifier, _, name, _, field_type], options) = attribute.split_first_chunk()?;
    let mut options = match options {
        [option, separator, flags @ ..] if option == "SEPARATOR" && separator.is_empty() => flags.to_vec(),
        [option, algorithm, rest @ ..] if option == "algorithm" => {
            // The only flag of a vector, `INDEXMISSING`, follows the pairs.
            let (pairs, flag) = rest.split_at(rest.len() / 2 * 2);
            let pairs =
                pairs.iter().map(|word| if word == "data_type" { "TYPE".into() } else { word.clone() });
            [counted(algorithm, pairs.collect()), flag.to_vec()].concat()
        }
        _ => options.to_vec(),
    };
    // Redis accepts these flags only after all other options.
    options.sort_by_key(|word| matches!(&word[..], b"SORTABLE" | b"UNF" | b"NOINDEX"));
    Some([words([identifier, b"AS", name, field_type]), options].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_get_the_order_that_redis_accepts() {
        let split = |text: &'static str| Vec::from_iter(text.split(' ').map(Bytes::from));
        let attribute = split("identifier a attribute b type TEXT WEIGHT 2 SORTABLE UNF NOSTEM INDEXMISSING");
        assert_eq!(
            of_attribute(&attribute),
            Some(split("a AS b TEXT WEIGHT 2 NOSTEM INDEXMISSING SORTABLE UNF"))
        );
    }
}
