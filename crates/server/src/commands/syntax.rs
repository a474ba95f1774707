//! Translates the notation of the command table, such as `key value [NX | XX]`, into the descriptions of
//! `COMMAND DOCS`. `redis-cli` makes its hints from these descriptions.

use std::iter::Peekable;
use std::str::SplitWhitespace;

use quorate_resp::Encoder;

/// One argument, or a group of arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Argument {
    name: String,
    kind: Kind,
    /// The word before the value: `EX` in `EX seconds`.
    token: Option<String>,
    is_optional: bool,
    /// The argument can be repeated.
    is_multiple: bool,
    parts: Vec<Argument>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Text,
    Integer,
    Key,
    Pattern,
    /// A word that stands for itself.
    Token,
    /// One of the parts.
    OneOf,
    /// All parts in order.
    Block,
}

/// Names of arguments that are not plain text.
const KEYS: [&str; 6] = ["key", "newkey", "source", "destination", "destkey", "key1"];
const INTEGERS: [&str; 18] = [
    "seconds",
    "milliseconds",
    "unix-time-seconds",
    "unix-time-milliseconds",
    "start",
    "end",
    "offset",
    "count",
    "index",
    "index1",
    "index2",
    "db",
    "destination-db",
    "cursor",
    "decrement",
    "sequence",
    "acknowledged",
    "timeout",
];

type Words<'a> = Peekable<SplitWhitespace<'a>>;

/// Parses the syntax of a command into its arguments.
pub(super) fn parse(syntax: &str) -> Vec<Argument> {
    // Brackets become words of their own.
    let spaced = syntax.replace('[', " [ ").replace(']', " ] ");
    alternatives(&mut spaced.split_whitespace().peekable())
}

/// Reads up to the closing bracket. Several alternatives become one argument.
fn alternatives(words: &mut Words<'_>) -> Vec<Argument> {
    let mut all = vec![sequence(words)];
    while words.next_if_eq(&"|").is_some() {
        all.push(sequence(words));
    }
    if all.len() == 1 {
        return all.remove(0);
    }
    let parts: Vec<Argument> = all.into_iter().map(block).collect();
    let name = parts[0].name.clone();
    vec![Argument { name, kind: Kind::OneOf, parts, ..Argument::default() }]
}

fn sequence(words: &mut Words<'_>) -> Vec<Argument> {
    let mut arguments: Vec<Argument> = Vec::new();
    while let Some(word) = words.next_if(|word| !["]", "|"].contains(word)) {
        if word == "[" {
            let inner = alternatives(words);
            words.next();
            if inner.last().is_some_and(|last| last.name == REPEATED) {
                // `key value [key value ...]`: the arguments before the bracket can be repeated.
                let repeated = arguments.split_off(arguments.len().saturating_sub(inner.len() - 1));
                arguments.push(Argument { is_multiple: true, ..block(repeated) });
            } else {
                arguments.push(Argument { is_optional: true, ..block(inner) });
            }
        } else {
            arguments.push(single(word, words));
        }
    }
    arguments
}

/// The word that marks a repetition. It is parsed as an argument with this name.
const REPEATED: &str = "...";

fn single(word: &str, words: &mut Words<'_>) -> Argument {
    let is_token = |word: &str| word.chars().any(|letter| letter.is_ascii_uppercase());
    if !is_token(word) {
        let kind = match word {
            "pattern" => Kind::Pattern,
            word if KEYS.contains(&word) => Kind::Key,
            word if INTEGERS.contains(&word) => Kind::Integer,
            _ => Kind::Text,
        };
        return Argument { name: word.to_owned(), kind, ..Argument::default() };
    }
    let is_value = |next: &&str| !["[", "]", "|", REPEATED].contains(next) && !is_token(next);
    match words.next_if(is_value) {
        Some(value) => Argument { token: Some(word.to_owned()), ..single(value, words) },
        None => Argument {
            name: word.to_lowercase(),
            kind: Kind::Token,
            token: Some(word.to_owned()),
            ..Argument::default()
        },
    }
}

/// Combines several arguments into one block.
fn block(mut parts: Vec<Argument>) -> Argument {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let name = parts.first().map_or_else(String::new, |first| first.name.clone());
    Argument { name, kind: Kind::Block, parts, ..Argument::default() }
}

impl Argument {
    /// Appends the description of this argument to the reply.
    pub(super) fn put(&self, reply: &mut Encoder<'_>) {
        let kind = match self.kind {
            Kind::Text => "string",
            Kind::Integer => "integer",
            Kind::Key => "key",
            Kind::Pattern => "pattern",
            Kind::Token => "pure-token",
            Kind::OneOf => "oneof",
            Kind::Block => "block",
        };
        let flags = [(self.is_optional, "optional"), (self.is_multiple, "multiple")];
        let flags: Vec<&str> =
            flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        let has = [self.token.is_some(), !flags.is_empty(), !self.parts.is_empty()];
        reply.map(2 + has.into_iter().filter(|is_there| *is_there).count());
        for (field, text) in
            [("name", Some(&*self.name)), ("type", Some(kind)), ("token", self.token.as_deref())]
        {
            if let Some(text) = text {
                reply.bulk(field.as_bytes());
                reply.bulk(text.as_bytes());
            }
        }
        if !flags.is_empty() {
            reply.bulk(b"flags");
            reply.set(flags.len());
            flags.iter().for_each(|flag| reply.simple(flag));
        }
        if !self.parts.is_empty() {
            reply.bulk(b"arguments");
            reply.array(self.parts.len());
            self.parts.iter().for_each(|part| part.put(reply));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A short text for each argument: `[…]` optional, `…*` multiple, `(…)` block, `(…|…)` one of them.
    fn text(argument: &Argument) -> String {
        let parts = |separator: &str| argument.parts.iter().map(text).collect::<Vec<_>>().join(separator);
        let mut text = match argument.kind {
            Kind::OneOf => format!("({})", parts("|")),
            Kind::Block => format!("({})", parts(" ")),
            Kind::Token => String::new(),
            Kind::Text | Kind::Integer | Kind::Key | Kind::Pattern => argument.name.clone(),
        };
        if let Some(token) = &argument.token {
            text = format!("{token} {text}").trim_end().to_owned();
        }
        if argument.is_multiple {
            text.push('*');
        }
        if argument.is_optional { format!("[{text}]") } else { text }
    }

    #[test]
    fn every_notation_is_understood() {
        for (syntax, expected) in [
            ("", ""),
            ("key", "key"),
            ("key [key ...]", "key*"),
            ("key value [key value ...]", "(key value)*"),
            (
                "key value [NX | XX | IFEQ comparison-value] [GET]",
                "key value [(NX|XX|IFEQ comparison-value)] [GET]",
            ),
            ("key [start end [BYTE | BIT]]", "key [(start end [(BYTE|BIT)])]"),
            ("cursor [MATCH pattern] [COUNT count]", "cursor [MATCH pattern] [COUNT count]"),
            ("ON | OFF", "(ON|OFF)"),
            ("[ID client-id [client-id ...]]", "[ID client-id*]"),
        ] {
            let found: Vec<String> = parse(syntax).iter().map(text).collect();
            assert_eq!(found.join(" "), expected, "{syntax}");
        }
    }
}
