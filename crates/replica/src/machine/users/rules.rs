//! The rules of `ACL SETUSER`, and the text of `ACL LIST`. Passwords have been hashed before: a rule that
//! begins with `$` adds such a hash, and one with `!$` removes it.

use std::fmt;
use std::sync::Arc;

use quorate_keyspace::commands::is_word;
use quorate_keyspace::levels::LEVEL_OF_EXTENSIONS;
use quorate_keyspace::{Categories, DatabaseSet};

use super::User;
use super::selector::Selector;

/// The most bytes of a hashed password as text.
const HASH_BYTES_MAX: usize = 256;

/// Why a user was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// This cannot be the name of a user.
    Name,
    /// The user would have too many rules.
    TooLong,
    /// The users would need too much memory.
    TooMany,
    /// There is no such rule.
    Syntax,
    /// There is no such command or category.
    UnknownCommand,
    /// All keys are allowed already.
    AfterAllKeys,
    /// All channels are allowed already.
    AfterAllChannels,
    /// The password to remove does not exist.
    NoSuchPassword,
    /// This is not a SHA-256 in hexadecimal digits.
    InvalidHash,
    /// Only commands without subcommands can be allowed with one first argument.
    FirstArgumentOfSubcommand,
    /// There is no database with this number.
    NoSuchDatabase,
}

/// Uses the error text of Redis for the errors that Redis also has.
impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Name => "the name of a user has 1 to 255 bytes, without spaces and null characters",
            Self::TooLong => "a user can have 16 KiB of rules; use patterns, categories, or several users",
            Self::TooMany => "all users together need more than 4 MiB; delete some, or use fewer rules",
            Self::Syntax => "Syntax error",
            Self::UnknownCommand => "Unknown command or category name in ACL",
            Self::AfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. \
                 Try 'resetkeys' to start with an empty list of patterns"
            }
            Self::AfterAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
                 effect. Try 'resetchannels' to start with an empty list of channels"
            }
            Self::NoSuchPassword => "The password you are trying to remove from the user does not exist",
            Self::InvalidHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            Self::FirstArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            Self::NoSuchDatabase => "The provided database ID is out of range: the databases are 0 to 15",
        })
    }
}

impl std::error::Error for RuleError {}

/// Whether a name or pattern contains white space or a null byte. Such a word could not be parsed back from
/// the text of the rules.
pub(super) fn has_spaces(text: &[u8]) -> bool {
    // Unlike `is_ascii_whitespace`, this includes the vertical tab.
    text.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r'))
}

/// Joins the rules of a selector that a client has sent as several arguments: `(+get ~a)`. Returns `None` if
/// a selector lacks its closing parenthesis.
pub fn joined(rules: &[impl AsRef<[u8]>]) -> Option<Vec<Vec<u8>>> {
    let mut whole: Vec<Vec<u8>> = Vec::new();
    let mut is_open = false;
    for rule in rules.iter().map(AsRef::as_ref) {
        match whole.last_mut() {
            Some(selector) if is_open => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
            }
            _ => whole.push(rule.to_vec()),
        }
        is_open = (is_open || rule.starts_with(b"(")) && !rule.ends_with(b")");
    }
    (!is_open).then_some(whole)
}

/// The rules inside a selector; `None` if `rule` is not a selector.
pub fn inside(rule: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let rules = rule.strip_prefix(b"(")?.strip_suffix(b")")?;
    Some(rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()))
}

/// The lowest format level at which all servers know the categories in these rules.
pub(crate) fn level_of_categories(rules: &[impl AsRef<[u8]>]) -> u16 {
    let level = |rule: &[u8]| match rule {
        [b'+' | b'-', b'@', name @ ..] => Categories::named(name).map(Categories::level),
        _ => None,
    };
    let with_selectors =
        |rule| inside(rule).map_or_else(|| level(rule), |inside| inside.filter_map(level).max());
    rules.iter().map(AsRef::as_ref).filter_map(with_selectors).max().unwrap_or(0)
}

/// The lowest format level at which a cluster accepts these rules.
pub(crate) fn level_of_rules(rules: &[impl AsRef<[u8]>]) -> u16 {
    level_of_categories(rules).max(if has_database_rule(rules) { LEVEL_OF_EXTENSIONS } else { 0 })
}

/// The databases that `db=1,2`, `alldbs` or `resetdbs` allows. `None` for any other rule.
pub(super) fn databases(rule: &[u8]) -> Option<Result<DatabaseSet, RuleError>> {
    match rule {
        _ if is_word(rule, "alldbs") => Some(Ok(DatabaseSet::ALL)),
        _ if is_word(rule, "resetdbs") => Some(Ok(DatabaseSet::NONE)),
        [b'd' | b'D', b'b' | b'B', b'=', numbers @ ..] => {
            Some(numbers.split(|byte| *byte == b',').try_fold(DatabaseSet::NONE, |all, number| {
                let number = std::str::from_utf8(number).ok().and_then(|text| text.parse::<i64>().ok());
                let number = u8::try_from(number.ok_or(RuleError::Syntax)?).ok();
                let one = number.map(DatabaseSet::of).filter(|one| *one != DatabaseSet::NONE);
                Ok(all.and(one.ok_or(RuleError::NoSuchDatabase)?))
            }))
        }
        _ => None,
    }
}

/// Whether one of these rules is about databases, also inside a selector.
fn has_database_rule(rules: &[impl AsRef<[u8]>]) -> bool {
    let is_one = |rule: &[u8]| databases(rule).is_some();
    let mut rules = rules.iter().map(AsRef::as_ref);
    rules.any(|rule| is_one(rule) || inside(rule).is_some_and(|mut rules| rules.any(is_one)))
}

impl User {
    /// Applies one rule.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match rule {
            b"" => {}
            _ if is_word(rule, "on") => self.is_on = true,
            _ if is_word(rule, "off") => self.is_on = false,
            // These flags concern the payload of `RESTORE`. They are accepted and ignored.
            _ if is_word(rule, "sanitize-payload") || is_word(rule, "skip-sanitize-payload") => {}
            _ if is_word(rule, "nopass") => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            _ if is_word(rule, "resetpass") => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            _ if is_word(rule, "clearselectors") => self.selectors.clear(),
            _ if is_word(rule, "reset") => *self = Self { changed: self.changed, ..Self::new() },
            [b'$', ..] => {
                let hash = hash(rule)?;
                if !self.passwords.contains(&hash) {
                    self.passwords.push(hash);
                }
                self.needs_no_password = false;
            }
            [b'!', rest @ ..] => {
                let hash = hash(rest)?;
                let at = self.passwords.iter().position(|known| *known == hash);
                self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
            }
            [b'(', ..] => {
                let mut selector = Selector::default();
                inside(rule).ok_or(RuleError::Syntax)?.try_for_each(|rule| selector.apply(rule))?;
                self.selectors.push(selector);
            }
            _ => self.root.apply(rule)?,
        }
        Ok(())
    }

    /// `on` or `off`, and `nopass`.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let flags = [(self.is_on, "on"), (!self.is_on, "off"), (self.needs_no_password, "nopass")];
        flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag)
    }

    /// The fields of `ACL GETUSER` for commands, keys, channels and, unless all are allowed, databases: of
    /// the user itself, then of each selector.
    pub fn permissions(&self) -> impl Iterator<Item = Vec<(&'static str, Vec<u8>)>> {
        std::iter::once(&self.root).chain(&self.selectors).map(|selector| {
            let rules = selector.rules().map(|rules| rules.join(&b' '));
            let databases = selector.database_rule().map(|rule| ("databases", rule));
            ["commands", "keys", "channels"].into_iter().zip(rules).chain(databases).collect()
        })
    }

    /// The rules that recreate this user when they are applied to a new user.
    pub fn rules(&self) -> Vec<Vec<u8>> {
        let flags = self.flags().map(|flag| flag.as_bytes().to_vec());
        let passwords = self.passwords.iter().map(|hash| hash.as_bytes().to_vec());
        let selectors = self.selectors.iter().map(|selector| {
            let rules = selector.all_rules().join(&b' ');
            [b"(", &rules[..], b")"].concat()
        });
        flags.chain(passwords).chain(self.root.all_rules()).chain(selectors).collect()
    }
}

fn hash(text: &[u8]) -> Result<Arc<str>, RuleError> {
    let is_plausible = text.starts_with(b"$") && text.len() <= HASH_BYTES_MAX && !has_spaces(text);
    let text = std::str::from_utf8(text).ok().filter(|_| is_plausible);
    text.map(Arc::from).ok_or(RuleError::InvalidHash)
}
