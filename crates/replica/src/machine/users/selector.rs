//! A set of permissions: commands, keys, channels and databases.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_keyspace::commands::is_word;
use quorate_keyspace::{Access, Categories, DatabaseSet, Patterns, matches};

use super::compiled::{Compiled, Lazy, question};
use super::rules::{RuleError, databases, has_spaces};
use super::{Action, Lacks};

/// The commands, keys and channels that a user may use, as in the ACL selectors of Redis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Selector {
    has_all_keys: bool,
    pub(super) keys: Vec<KeyPattern>,
    has_all_channels: bool,
    pub(super) channels: Vec<Box<[u8]>>,
    /// Whether commands are allowed that no rule mentions.
    has_all_commands: bool,
    /// The last rule that matches decides.
    pub(super) commands: Vec<CommandRule>,
    /// The databases that the rule `db=` of Valkey does not name.
    denied_databases: DatabaseSet,
    compiled: Lazy,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyPattern {
    pub(super) access: Access,
    pub(super) pattern: Box<[u8]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommandRule {
    allows: bool,
    pub(super) commands: Commands,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Commands {
    Category(Categories),
    /// A command, a container with all its subcommands, or `command|first argument`. In lower case.
    Named(Box<str>),
}

/// The most rules that are tried one after the other. Longer lists of rules are compiled.
const FEW_RULES: usize = 8;
/// A key or channel that is longer than this is always checked with the compiled rules.
const SHORT_BYTES: usize = 256;
/// The cost in nanoseconds of finding the rule for a command, and of each key or channel besides its
/// patterns. Costs decide whether a command exceeds its budget, so they belong to the format of the log: a
/// change needs a new format level.
const COMMAND_NS: u64 = 150;
const NAME_NS: u64 = 30;

/// The prefix of a pattern that consists of a literal prefix and a star, such as `user:*`.
pub(super) fn beginning(pattern: &[u8]) -> Option<&[u8]> {
    pattern.strip_suffix(b"*").filter(|it| !it.iter().any(|byte| b"*?[\\".contains(byte)))
}

/// Whether all keys that begin with `prefix` match the pattern. For example, `user:*` covers the prefix
/// `user:42`.
fn covers(pattern: &[u8], prefix: &[u8]) -> bool {
    beginning(pattern).is_some_and(|beginning| prefix.starts_with(beginning))
}

impl CommandRule {
    fn matches(&self, action: &Action<'_>) -> bool {
        let name = match &self.commands {
            Commands::Category(category) => return category.overlaps(action.categories),
            Commands::Named(name) => name,
        };
        match (name.strip_prefix(action.name), action.name.strip_prefix(&**name)) {
            (_, Some(rest)) => rest.is_empty() || rest.starts_with('|'),
            (Some(rest), None) => {
                let first = rest.strip_prefix('|').zip(action.first_argument);
                first.is_some_and(|(allowed, argument)| is_word(argument, allowed))
            }
            (None, None) => false,
        }
    }

    /// Whether this rule makes an earlier one useless.
    fn replaces(&self, earlier: &Self) -> bool {
        match (&self.commands, &earlier.commands) {
            (Commands::Category(category), Commands::Category(other)) => category == other,
            (Commands::Named(name), Commands::Named(other)) => {
                other.strip_prefix(&**name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
            }
            (Commands::Category(_), Commands::Named(_)) | (Commands::Named(_), Commands::Category(_)) => {
                false
            }
        }
    }
}

impl Selector {
    /// All permissions.
    pub(super) fn everything() -> Self {
        Self { has_all_keys: true, has_all_channels: true, has_all_commands: true, ..Self::default() }
    }

    pub(super) fn allows_everything(&self) -> bool {
        self.has_all_keys
            && self.has_all_channels
            && self.has_all_commands
            && self.commands.is_empty()
            && self.denied_databases == DatabaseSet::NONE
    }

    pub(super) fn check(&self, action: &Action<'_>, keys: &[(&[u8], Access)]) -> Result<(), Lacks> {
        let rule = match self.commands.len() {
            ..=FEW_RULES => self.commands.iter().rfind(|rule| rule.matches(action)),
            _ => self.compiled().last_rule(action).map(|place| &self.commands[place]),
        };
        if !rule.map_or(self.has_all_commands, |rule| rule.allows) {
            return Err(Lacks::Command);
        }
        if let Some(denied) = action.databases.first_of(self.denied_databases) {
            return Err(Lacks::Database(denied));
        }
        if let Some(denied) = self.denied_key(keys) {
            return Err(Lacks::Key(denied));
        }
        self.denied_channel(action).map_or(Ok(()), |denied| Err(Lacks::Channel(denied)))
    }

    /// Whether this command is allowed, at least with a certain first argument.
    pub(super) fn allows_command(&self, action: &Action<'_>) -> bool {
        let is_for_argument = |rule: &CommandRule| matches!(&rule.commands, Commands::Named(name) if name.split_once('|').is_some_and(|it| it.0 == action.name));
        self.check(action, &[]).is_ok()
            || self.commands.iter().any(|rule| rule.allows && is_for_argument(rule))
    }

    /// The number of the first key that no pattern allows.
    fn denied_key(&self, keys: &[(&[u8], Access)]) -> Option<usize> {
        if self.has_all_keys {
            return None;
        }
        let is_much = self.keys.len() > FEW_RULES || keys.iter().any(|(key, _)| key.len() > SHORT_BYTES);
        let mut at_once = is_much.then(|| self.compiled().keys.matcher());
        keys.iter().position(|(key, access)| match &mut at_once {
            Some(allows) => !allows(key, question(*access)),
            None => !self.allows_key(key, *access),
        })
    }

    fn denied_channel(&self, action: &Action<'_>) -> Option<usize> {
        let (channels, has_many) = (action.channels, self.channels.len() > FEW_RULES);
        if self.has_all_channels {
            return None;
        }
        if action.has_patterns {
            let known = has_many.then(|| &self.compiled().channel_patterns);
            return channels.iter().position(|channel| match known {
                Some(known) => !known.contains(*channel),
                None => !self.channels.iter().any(|allowed| **allowed == **channel),
            });
        }
        let is_much = has_many || channels.iter().any(|channel| channel.len() > SHORT_BYTES);
        let mut at_once = is_much.then(|| self.compiled().channels.matcher());
        channels.iter().position(|channel| match &mut at_once {
            Some(allows) => !allows(channel, 0),
            None => !self.channels.iter().any(|allowed| matches(allowed, channel)),
        })
    }

    fn compiled(&self) -> &Compiled {
        self.compiled.get(self)
    }

    /// The cost of [`Selector::check`], in nanoseconds.
    pub(super) fn cost_ns(&self, action: &Action<'_>, keys: &[(&[u8], Access)]) -> u64 {
        let characters =
            |patterns: &mut dyn Iterator<Item = &Box<[u8]>>| patterns.map(|it| it.len() + 1).sum();
        let of_keys = match self.keys.len() {
            ..=FEW_RULES => characters(&mut self.keys.iter().map(|it| &it.pattern)),
            _ => self.compiled().keys.characters(),
        };
        let of_channels = match self.channels.len() {
            ..=FEW_RULES => characters(&mut self.channels.iter()),
            _ => self.compiled().channels.characters(),
        };
        let cost = |characters: usize, length: usize| {
            NAME_NS + if characters == 0 { 0 } else { Patterns::cost_ns(characters, length) }
        };
        let keys: u64 = keys.iter().map(|(key, _)| cost(of_keys, key.len())).sum();
        let channels: u64 = action.channels.iter().map(|channel| cost(of_channels, channel.len())).sum();
        COMMAND_NS + keys + channels
    }

    fn allows_key(&self, key: &[u8], Access { reads, writes, begins }: Access) -> bool {
        let allows = |KeyPattern { access, pattern }: &KeyPattern| {
            let is_it = if begins { covers(pattern, key) } else { matches(pattern, key) };
            access.reads >= reads && access.writes >= writes && is_it
        };
        self.has_all_keys || self.keys.iter().any(allows)
    }

    fn forget_keys(&mut self) {
        (self.has_all_keys, self.keys) = (false, Vec::new());
    }

    fn forget_channels(&mut self) {
        (self.has_all_channels, self.channels) = (false, Vec::new());
    }

    fn set_all_commands(&mut self, are_allowed: bool) {
        (self.has_all_commands, self.commands) = (are_allowed, Vec::new());
    }

    /// Applies one rule of `ACL SETUSER`.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        self.compiled = Lazy::default();
        if let Some(allowed) = databases(rule) {
            self.denied_databases = allowed?.others();
            return Ok(());
        }
        match rule {
            _ if is_word(rule, "allkeys") || rule == b"~*" => {
                (self.has_all_keys, self.keys) = (true, Vec::new());
            }
            _ if is_word(rule, "resetkeys") => self.forget_keys(),
            _ if is_word(rule, "allchannels") || rule == b"&*" => {
                (self.has_all_channels, self.channels) = (true, Vec::new());
            }
            _ if is_word(rule, "resetchannels") => self.forget_channels(),
            _ if is_word(rule, "allcommands") || is_word(rule, "+@all") => self.set_all_commands(true),
            _ if is_word(rule, "nocommands") || is_word(rule, "-@all") => self.set_all_commands(false),
            [b'~' | b'%', ..] if self.has_all_keys => return Err(RuleError::AfterAllKeys),
            [b'~', pattern @ ..] => self.add_keys(Access::BOTH, pattern)?,
            [b'%', rest @ ..] => {
                let end = rest.iter().position(|byte| *byte == b'~').ok_or(RuleError::Syntax)?;
                let access = match rest[..end].to_ascii_lowercase().as_slice() {
                    b"r" => Access::READ,
                    b"w" => Access::WRITE,
                    b"rw" | b"wr" => Access::BOTH,
                    _ => return Err(RuleError::Syntax),
                };
                self.add_keys(access, &rest[end + 1..])?;
            }
            [b'&', ..] if self.has_all_channels => return Err(RuleError::AfterAllChannels),
            [b'&', pattern @ ..] if has_spaces(pattern) => return Err(RuleError::Syntax),
            [b'&', pattern @ ..] => {
                if !self.channels.iter().any(|known| **known == *pattern) {
                    self.channels.push(pattern.into());
                }
            }
            [sign @ (b'+' | b'-'), b'@', category @ ..] => {
                let category = Categories::named(category).ok_or(RuleError::UnknownCommand)?;
                self.add_commands(*sign == b'+', Commands::Category(category));
            }
            [sign @ (b'+' | b'-'), name @ ..] if !name.is_empty() && !has_spaces(name) => {
                let name = std::str::from_utf8(name).map_err(|_| RuleError::UnknownCommand)?;
                self.add_commands(*sign == b'+', Commands::Named(name.to_ascii_lowercase().into()));
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, access: Access, pattern: &[u8]) -> Result<(), RuleError> {
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        match self.keys.iter_mut().find(|known| *known.pattern == *pattern) {
            Some(KeyPattern { access: known, .. }) => {
                known.reads |= access.reads;
                known.writes |= access.writes;
            }
            None => self.keys.push(KeyPattern { access, pattern: pattern.into() }),
        }
        Ok(())
    }

    fn add_commands(&mut self, allows: bool, commands: Commands) {
        let rule = CommandRule { allows, commands };
        self.commands.retain(|earlier| !rule.replaces(earlier));
        self.commands.push(rule);
    }

    /// The rules for commands, keys and channels that recreate this selector from an empty selector.
    pub(super) fn rules(&self) -> [Vec<Vec<u8>>; 3] {
        let first: &[u8] = if self.has_all_commands { b"+@all" } else { b"-@all" };
        let commands = self.commands.iter().map(|CommandRule { allows, commands }| {
            let sign = if *allows { "+" } else { "-" };
            match commands {
                Commands::Category(category) => format!("{sign}@{}", category.names().collect::<String>()),
                Commands::Named(name) => format!("{sign}{name}"),
            }
        });
        let commands = std::iter::once(first.to_vec()).chain(commands.map(String::into_bytes)).collect();
        let keys = self.keys.iter().map(|KeyPattern { access, pattern }| {
            let sign: &[u8] = match (access.reads, access.writes) {
                (true, false) => b"%R~",
                (false, true) => b"%W~",
                // Written as `~*`, this pattern would mean all keys, and later patterns would be refused.
                _ if **pattern == *b"*" => b"%RW~",
                _ => b"~",
            };
            [sign, pattern].concat()
        });
        let keys = if self.has_all_keys { vec![b"~*".to_vec()] } else { keys.collect() };
        let channels = self.channels.iter().map(|pattern| [b"&", &**pattern].concat());
        let channels = if self.has_all_channels { vec![b"&*".to_vec()] } else { channels.collect() };
        [commands, keys, channels]
    }

    /// The databases that this selector allows.
    pub(super) fn databases(&self) -> DatabaseSet {
        self.denied_databases.others()
    }

    /// The rule for databases. `None` if all are allowed, so that Redis and servers of an older version can
    /// read the rules of such a user.
    pub(super) fn database_rule(&self) -> Option<Vec<u8>> {
        let allowed = Some(self.databases()).filter(|it| *it != DatabaseSet::ALL)?;
        let numbers: Vec<String> = allowed.numbers().map(|number| number.to_string()).collect();
        Some(if numbers.is_empty() {
            b"resetdbs".to_vec()
        } else {
            format!("db={}", numbers.join(",")).into()
        })
    }

    /// All rules in the order of `ACL LIST`.
    pub(super) fn all_rules(&self) -> Vec<Vec<u8>> {
        let [commands, mut rules, channels] = self.rules();
        if !self.has_all_channels {
            rules.push(b"resetchannels".to_vec());
        }
        rules.into_iter().chain(channels).chain(self.database_rule()).chain(commands).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rule() -> impl Strategy<Value = String> {
        let commands = [
            "+@read",
            "-@read",
            "-@write",
            "+get",
            "-get|a",
            "+object",
            "-object|encoding",
            "+config|get",
            "-set",
            "+set|a",
        ];
        prop_oneof![2 => "[~&][a-c*]{1,3}", 1 => "%[RW]~[a-c*]{1,3}", 2 => prop::sample::select(commands.to_vec()).prop_map(str::to_owned)]
    }

    proptest! {
        #[test]
        fn many_rules_decide_as_each_of_them(
            rules in prop::collection::vec(rule(), 0..30), names in prop::collection::vec("[a-c*]{1,3}", 4), access in any::<[bool; 3]>()
        ) {
            let mut selector = Selector::default();
            for rule in &rules {
                let _ = selector.apply(rule.as_bytes());
            }
            let (compiled, [reads, writes, begins]) = (selector.compiled(), access);
            let (mut allows_key, mut allows_channel) = (compiled.keys.matcher(), compiled.channels.matcher());
            for name in &names {
                let (name, access) = (name.as_bytes(), Access { reads, writes, begins });
                prop_assert_eq!(selector.has_all_keys || allows_key(name, question(access)), selector.allows_key(name, access));
                prop_assert_eq!(allows_channel(name, 0), selector.channels.iter().any(|it| matches(it, name)));
            }
            for (command, categories) in [("get", Categories::READ), ("set", Categories::WRITE), ("object|encoding", Categories::READ)] {
                let first_argument = Some(names[0].as_bytes());
                let action = Action { name: command, categories, first_argument, ..Action::ONCE };
                prop_assert_eq!(compiled.last_rule(&action), selector.commands.iter().rposition(|rule| rule.matches(&action)));
            }
        }
    }
}
