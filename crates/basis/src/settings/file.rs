//! The TOML file of `--config`. An error never shows a line of the file, because it may be a `redis.conf`
//! with a password.

use std::path::Path;

use clap::error::ErrorKind;
use clap::{Arg, Error};
use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use super::values::ValueKind;
use super::{Given, Origin, is_in_file, most_similar, redis_names};
use crate::text_file;

/// The similarity, from 0 to 1, above which the name of a setting is suggested for an unknown name.
const SIMILARITY_MIN: f64 = 0.7;
/// The no-break space. Text that is copied from a web page can contain it, and TOML does not accept it as
/// white space.
const NO_BREAK_SPACE: char = '\u{a0}';

/// The values in the file. `flags` are all arguments of the command.
pub(super) fn read<'a>(
    path: &Path,
    flags: &[&'a Arg],
    doubts: &mut Vec<String>,
) -> Result<Vec<Given<'a>>, Error> {
    let settings: Vec<&Arg> = flags.iter().copied().filter(|setting| is_in_file(setting)).collect();
    let wrong =
        |problem: String| Error::raw(ErrorKind::Io, format!("--config {}{problem}\n", path.display()));
    let original = text_file::read(path).map_err(|error| wrong(format!(": {error}")))?;
    let text = original.replace(NO_BREAK_SPACE, " ");
    let table = DeTable::parse(&text).map_err(|error| wrong(syntax_error(&text, &error, &settings)))?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(name, _)| name.span().start);
    let (mut values, mut unknown) = (Vec::new(), Vec::new());
    for (name, value) in entries {
        let (line, name, value) = (line_at(&text, name.span().start), name.get_ref(), value.get_ref());
        let Some(setting) = settings.iter().find(|setting| setting.get_long() == Some(name)) else {
            unknown.push(format!(
                "line {line}: there is no setting '{name}': {}",
                advice(name, value, &settings)
            ));
            continue;
        };
        let text = flag_text(value);
        let doubt = if ValueKind::of(setting) != ValueKind::Path {
            None
        } else if !value.is_str() {
            Some(format!("the value is read as the path {text:?}. Write one path, in quotes"))
        } else {
            let was_changed = text.contains(' ') && original.contains(&text.replace(' ', "\u{a0}"));
            was_changed.then(|| format!("a no-break space in the path is read as a usual space: {text:?}"))
        };
        let given = Given { setting, text: text.into(), origin: Origin::File(path.to_owned(), line) };
        doubts.extend(doubt.map(|doubt| format!("{given}: {doubt}")));
        values.push(given);
    }
    if unknown.is_empty() { Ok(values) } else { Err(wrong(format!(", {}", unknown.join("\n  ")))) }
}

/// The number of the line with this byte.
fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

fn of_redis(name: &str, settings: &[&Arg]) -> Option<String> {
    redis_names::advice(name, settings, &|setting| Some(format!("'{}'", setting.get_long()?)))
}

/// What to do about a name that is not a setting.
fn advice(name: &str, value: &DeValue<'_>, settings: &[&Arg]) -> String {
    if let Some(advice) = of_redis(name, settings) {
        return format!("that is the name in Redis; {advice}");
    }
    let name = name.to_ascii_lowercase().replace('_', "-");
    let name = name.trim().trim_start_matches('-');
    let name = name.strip_prefix("quorate-").unwrap_or(name);
    match most_similar(name, settings.iter().filter_map(|setting| setting.get_long()), SIMILARITY_MIN) {
        Some(other) if other == name || !value.is_table() => format!("do you mean '{other}'?"),
        _ if value.is_table() => "this file has no sections, so remove the line".to_owned(),
        _ => "`quorate serve --help` lists all".to_owned(),
    }
}

/// Describes a file that is not TOML, and translates the settings of Redis in it.
fn syntax_error(text: &str, error: &toml::de::Error, settings: &[&Arg]) -> String {
    let line = error.span().map(|span| format!(", line {}", line_at(text, span.start))).unwrap_or_default();
    let mut problem = format!(
        "{line}: this is not valid TOML: {}. Write each setting as name = \"value\"",
        error.message().trim_end()
    );
    for (number, line) in (1..).zip(text.lines()) {
        let name = line.trim_start().split([' ', '\t', '=', ':']).next().unwrap_or_default();
        if let Some(advice) = of_redis(name, settings) {
            problem.push_str(&format!("\n  line {number}: '{name}' is a setting of redis.conf: {advice}"));
        }
    }
    problem
}

/// Converts a TOML value to the text that a flag takes. A list becomes `a,b`, and a table becomes `1=a,2=b`.
fn flag_text(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(value) => value.to_string(),
        DeValue::Datetime(time) => time.to_string(),
        DeValue::Array(items) => {
            items.iter().map(|item| flag_text(item.get_ref())).collect::<Vec<_>>().join(",")
        }
        DeValue::Table(table) => {
            let pair = |(name, value): (&Spanned<DeString<'_>>, &Spanned<DeValue<'_>>)| {
                format!("{}={}", name.get_ref(), flag_text(value.get_ref()))
            };
            table.iter().map(pair).collect::<Vec<_>>().join(",")
        }
    }
}
