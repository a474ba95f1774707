//! Cleans up a value as people type it: with spaces, quotes, a Windows line end, or in another letter case.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::builder::Str;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgAction, Command, Error};

use super::{Given, Origin, secrets, with_value};
use crate::address::Address;
use crate::units::{bytes_doubt, duration_doubt};

/// The pairs of quotes that editors and files with variables put around a value.
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// How the value of a setting is read. The kind follows from the name that the value has in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    /// `FILE` or `DIR`. A path is never changed, because every character can be a part of it.
    Path,
    /// `DURATION`.
    Duration,
    /// `BYTES` or `SIZE`.
    Size,
    /// `true|false`.
    Switch,
    /// `HOST:PORT`.
    Address,
    /// A name that ends with `,…`.
    List(ItemKind),
    /// `NAME`. A name contains no spaces.
    Name,
    /// A number, or one of some words.
    Word,
    /// Anything else, such as a key, a pattern, a command or a URL. It is never changed or shown.
    Verbatim,
}

/// The kind of the items of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ItemKind {
    /// `HOST`: a host name or an IP address, without a port.
    Host,
    /// `HOST:PORT` or `ID=HOST:PORT`.
    Address,
    /// `HOST:PORT|PATH`.
    AddressOrPath,
    Other,
}

impl ValueKind {
    pub(super) fn of(setting: &Arg) -> Self {
        let name = value_name(setting);
        match name {
            "FILE" | "DIR" => Self::Path,
            _ if setting.get_value_parser().type_id() == TypeId::of::<PathBuf>() => Self::Path,
            _ if setting.is_positional() || !setting.get_action().takes_values() => Self::Verbatim,
            "DURATION" => Self::Duration,
            "BYTES" | "SIZE" => Self::Size,
            "true|false" => Self::Switch,
            "HOST:PORT" => Self::Address,
            "HOST,…" => Self::List(ItemKind::Host),
            "HOST:PORT,…" | "ID=HOST:PORT,…" => Self::List(ItemKind::Address),
            "HOST:PORT|PATH,…" => Self::List(ItemKind::AddressOrPath),
            _ if name.ends_with(",…") => Self::List(ItemKind::Other),
            "NAME" => Self::Name,
            "N" | "COUNT" | "FORMAT" | "POLICY" => Self::Word,
            _ => Self::Verbatim,
        }
    }
}

/// Returns the text for the parser of the setting, or `None` for a list without items. Adds warnings to
/// `doubts`.
pub(super) fn read(given: &Given<'_>, doubts: &mut Vec<String>) -> Result<Option<OsString>, Error> {
    let kind = ValueKind::of(given.setting);
    let typed = given.text.to_string_lossy();
    let mut found = Vec::new();
    let text: OsString = match kind {
        ValueKind::Path => {
            found.extend(path_doubt(&typed));
            found.extend(secrets::file_doubts(given.setting, Path::new(&given.text)));
            given.text.clone()
        }
        ValueKind::Verbatim => given.text.clone(),
        _ if given.text.to_str().is_none() => given.text.clone(),
        ValueKind::List(item) => match list(&typed, item, &mut found) {
            items if !items.is_empty() => items.join(",").into(),
            _ if has_default(given.setting) => given.text.clone(),
            _ if given.origin == Origin::Flag && item != ItemKind::Host => given.text.clone(),
            _ => return Ok(None),
        },
        ValueKind::Name => unquoted(&typed).into(),
        ValueKind::Address => {
            found.extend(address_doubt(unquoted(&typed)));
            unquoted(&typed).into()
        }
        ValueKind::Switch => match &*unquoted(&typed).to_ascii_lowercase() {
            "true" | "yes" | "on" | "1" => "true".into(),
            "false" | "no" | "off" | "0" => "false".into(),
            _ => given.text.clone(),
        },
        ValueKind::Duration => {
            found.extend(duration_doubt(unquoted(&typed)));
            word(given.setting, &typed)
        }
        ValueKind::Size => {
            found.extend(bytes_doubt(unquoted(&typed)));
            word(given.setting, &typed)
        }
        ValueKind::Word => word(given.setting, &typed),
    };
    parse(given.setting, &text)?;
    doubts.extend(found.into_iter().map(|doubt| format!("{given}: {doubt}")));
    Ok(Some(text))
}

/// Whether an empty value is an error. For example, `QUORATE_SERVERS=$SERVERS` is empty if `SERVERS` is not
/// set. If that selected the default servers, a tool would write to the wrong cluster.
pub(super) fn needs_an_address(setting: &Arg) -> bool {
    has_default(setting) && ValueKind::of(setting) == ValueKind::List(ItemKind::Address)
}

fn has_default(setting: &Arg) -> bool {
    setting.get_default_values().iter().any(|default| !default.is_empty())
}

/// Runs the parser of a setting.
pub(super) fn parse(setting: &Arg, text: &OsStr) -> Result<(), Error> {
    const LONG: &str = "value";
    let Some(long) = setting.get_long().filter(|_| setting.get_action().takes_values()) else {
        return Ok(());
    };
    // Build a new argument, because a copy of the setting would bring along the rules that relate it to other
    // settings.
    let alone = Arg::new(setting.get_id()).long(LONG).value_parser(setting.get_value_parser().clone());
    let alone = alone.value_delimiter(setting.get_value_delimiter()).action(ArgAction::Append);
    let command = Command::new("quorate").no_binary_name(true).disable_help_flag(true).arg(alone);
    let parsed = command.try_get_matches_from([with_value(&format!("--{LONG}"), text)]);
    parsed.map(drop).map_err(|mut error| {
        let name = format!("--{long} <{}>", value_name(setting));
        error.insert(ContextKind::InvalidArg, ContextValue::String(name));
        error
    })
}

fn value_name(setting: &Arg) -> &str {
    setting.get_value_names().and_then(<[_]>::first).map_or("", Str::as_str)
}

/// A text without the white space and the pair of quotes around it. `docker run --env-file` and `env $(cat
/// FILE)` keep both the white space and the quotes.
pub fn unquoted(text: &str) -> &str {
    inside_quotes(text).unwrap_or(text).trim()
}

pub(super) fn inside_quotes(text: &str) -> Option<&str> {
    QUOTES.iter().find_map(|(open, close)| text.trim().strip_prefix(*open)?.strip_suffix(*close))
}

/// Cleans up a single word. The letter case changes only if the word is invalid as typed, because case can
/// matter: `--keep 1M` is a month, and `1m` a minute.
fn word(setting: &Arg, typed: &str) -> OsString {
    let word = unquoted(typed);
    let lower = word.to_ascii_lowercase();
    let needs_lower = parse(setting, word.as_ref()).is_err() && parse(setting, lower.as_ref()).is_ok();
    if needs_lower { lower.into() } else { word.into() }
}

/// Splits a list into its items, and adds warnings to `doubts`.
fn list<'a>(typed: &'a str, kind: ItemKind, doubts: &mut Vec<String>) -> Vec<&'a str> {
    // In `"a","b"`, the outer quotes are not a pair.
    let is_pair = |inside: &&str| !inside.contains(|letter| QUOTES.iter().any(|(open, _)| *open == letter));
    let typed = inside_quotes(typed).filter(is_pair).unwrap_or(typed);
    let mut items = Vec::new();
    for item in typed.split(',') {
        let is_path = kind == ItemKind::AddressOrPath && item.contains('/');
        // Spaces after the comma are not a part of a path, unless there is a directory with such a name.
        let item = match is_path {
            true if Path::new(item).parent().is_some_and(Path::is_dir) => item,
            true => item.trim_start(),
            false => unquoted(item),
        };
        doubts.extend(match kind {
            _ if item.is_empty() => Some("the list has an empty item, which is ignored".to_owned()),
            _ if is_path => path_doubt(item),
            ItemKind::Host => host_doubt(item),
            ItemKind::Address | ItemKind::AddressOrPath => {
                address_doubt(item.split_once('=').map_or(item, |(_, address)| address.trim()))
            }
            ItemKind::Other => None,
        });
        items.extend(Some(item).filter(|item| !item.is_empty()));
    }
    if items.is_empty() {
        doubts.clear();
    }
    items
}

fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    // An IPv6 address can name its interface: `fe80::1%eth0`.
    let without_interface = text.split('%').next().unwrap_or(text);
    without_interface.parse::<IpAddr>().is_ok()
        || text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}

/// Checks a name for a certificate.
fn host_doubt(name: &str) -> Option<String> {
    if is_host(name.strip_prefix("*.").unwrap_or(name)) {
        return None;
    }
    let advice = match name.parse::<Address>() {
        Ok(address) if is_host(&address.host) => format!("Write {} without the port", address.host),
        Ok(_) | Err(_) => "Write only names and IP addresses, with commas between them".to_owned(),
    };
    let shown = if name.contains('@') { "a URL".to_owned() } else { format!("{name:?}") };
    Some(format!("{shown} is not a host name, so no client will find it in the certificate. {advice}"))
}

/// Checks the host in an address. Some settings need no port.
fn address_doubt(text: &str) -> Option<String> {
    let host =
        text.parse::<Address>().map_or_else(|_| text.trim_matches(['[', ']']).to_owned(), |it| it.host);
    let shown = if host.contains('@') { "a name with @".to_owned() } else { format!("{host:?}") };
    (!is_host(&host)).then(|| format!("{shown} is not a host name or an IP address"))
}

/// A warning about a path that contains shell syntax, such as `~` or `$HOME`, or invisible characters. The
/// warning says how the path is read.
fn path_doubt(path: &str) -> Option<String> {
    let is_in_bucket = path.starts_with("s3://");
    // The source of `import` is a file or a running server.
    let is_running_server = path.starts_with("redis://") || path.starts_with("rediss://");
    let is_quote = |letter| QUOTES.iter().any(|(open, _)| *open == letter);
    let (problem, advice) = if path.ends_with('\r') {
        ("ends with a carriage return", "Save the file that sets it with the line ends of Unix (LF)")
    } else if path.starts_with('~') {
        ("begins with ~, which only a shell replaces", "Write the full path")
    } else if path.starts_with('$') || path.contains("/$") || path.contains("${") {
        ("contains a variable, which only a shell replaces", "Write the full path")
    } else if path.starts_with(is_quote) {
        ("begins with a quote", "Remove the quotes")
    } else if path.trim() != path {
        ("begins or ends with a space", "Remove the space")
    } else if path.contains(char::is_control) {
        ("contains a control character", "Remove it; in TOML, a backslash needs single quotes")
    } else if path.contains("://") && !is_in_bucket && !is_running_server && !path.contains('@') {
        ("looks like a URL, but is a path on this machine", "Only a bucket can be a URL: s3://BUCKET")
    } else {
        return None;
    };
    let absolute = std::path::absolute(path).ok().filter(|_| !is_in_bucket).unwrap_or_else(|| path.into());
    Some(format!("the path {problem}. It is used as it is: {absolute:?}. {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(typed: &str, kind: ItemKind) -> (String, String) {
        let mut doubts = Vec::new();
        (list(typed, kind, &mut doubts).join("|"), doubts.join("\n"))
    }

    #[test]
    fn the_items_of_a_list_lose_spaces_and_quotes() {
        for typed in ["a,b", " a , b\r", "\"a, b\"\r", "\"a\", \"b\"", "'a','b'", "“a,\u{a0}b”"] {
            assert_eq!(items(typed, ItemKind::Host), ("a|b".to_owned(), String::new()), "{typed}");
        }
        assert!(items("a,,b", ItemKind::Host).1.contains("an empty item"));
        let (read, doubts) = items("a:1, /run/socket ", ItemKind::AddressOrPath);
        assert_eq!(read, "a:1|/run/socket ");
        assert!(doubts.contains("ends with a space"), "{doubts}");
    }

    #[test]
    fn only_hosts_belong_into_a_certificate() {
        for name in ["db", "db_1.example.com.", "*.example.com", "10.0.0.1", "::1"] {
            assert_eq!(host_doubt(name), None);
        }
        for name in ["a b", "a;b", "[::1]", "https://a", "a..b", "$(POD).svc"] {
            assert!(host_doubt(name).is_some(), "{name}");
        }
        assert!(host_doubt("db:6379").unwrap().ends_with("Write db without the port"));
        assert!(!host_doubt("redis://:secret@db").unwrap().contains("secret"));
        assert_eq!(["db", "db:1", "[::1]", "[fe80::1%eth0]:1"].map(address_doubt), [None, None, None, None]);
        assert!(address_doubt("a;b:1").is_some());
    }

    #[test]
    fn an_odd_path_is_named_with_its_absolute_form() {
        for path in ["data", "/a b/c", "./~x", "-", "s3://bucket/a", "redis://old:6379", "/price$"] {
            assert_eq!(path_doubt(path), None);
        }
        for path in ["~/x", "$HOME/x", "/a/${B}", "/x ", " /x", "/x\r", "\"/x\"", "C:\temp", "S3://bucket"] {
            assert!(path_doubt(path).unwrap().contains("It is used as it is: \"/"), "{path}");
        }
    }
}
