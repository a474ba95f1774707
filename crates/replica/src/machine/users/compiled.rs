//! The rules of a selector (one set of ACL permissions), compiled so that checking many rules is as fast as
//! checking a few.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use quorate_keyspace::{Access, Categories, Patterns};

use super::Action;
use super::selector::{CommandRule, Commands, KeyPattern, Selector};

/// The key patterns, channel patterns and command rules of one selector, indexed for lookup.
#[derive(Debug)]
pub(super) struct Compiled {
    pub(super) keys: Patterns,
    pub(super) channels: Patterns,
    /// The channel patterns as plain strings, for a client that subscribes to a pattern.
    pub(super) channel_patterns: BTreeSet<Box<[u8]>>,
    /// The index of each command rule in the selector's list, by name and by category.
    names: BTreeMap<Box<str>, usize>,
    categories: Vec<(Categories, usize)>,
}

/// The compiled rules, built on first use. A selector is cloned only to be changed, so a clone starts without
/// them.
#[derive(Debug, Default)]
pub(super) struct Lazy(OnceLock<Box<Compiled>>);

impl Clone for Lazy {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// Always equal: the compiled form follows from the rules, which the selector compares itself.
impl PartialEq for Lazy {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Lazy {}

impl Lazy {
    pub(super) fn get(&self, selector: &Selector) -> &Compiled {
        self.0.get_or_init(|| Box::new(Compiled::of(selector)))
    }
}

/// Encodes a kind of access as a number from 0 to 7: the *question* that [`Compiled::keys`] answers.
pub(super) fn question(Access { reads, writes, begins }: Access) -> usize {
    usize::from(reads) | usize::from(writes) << 1 | usize::from(begins) << 2
}

/// The kinds of access that a pattern grants, with one bit for each [`question`].
fn questions(KeyPattern { access, pattern }: &KeyPattern) -> u8 {
    let can_cover = super::selector::beginning(pattern).is_some();
    let all = [false, true].map(|reads| {
        [false, true].map(|writes| [false, true].map(|begins| Access { reads, writes, begins }))
    });
    let counts = |wanted: &Access| {
        access.reads >= wanted.reads && access.writes >= wanted.writes && can_cover >= wanted.begins
    };
    all.into_iter().flatten().flatten().filter(counts).fold(0, |bits, wanted| bits | 1 << question(wanted))
}

impl Compiled {
    fn of(selector: &Selector) -> Self {
        let keys = selector.keys.iter().map(|it| (&*it.pattern, questions(it)));
        let channels = selector.channels.iter().map(|pattern| (&**pattern, 1));
        let (mut names, mut categories) = (BTreeMap::new(), Vec::new());
        for (place, CommandRule { commands, .. }) in selector.commands.iter().enumerate() {
            match commands {
                Commands::Category(category) => categories.push((*category, place)),
                Commands::Named(name) => {
                    names.insert(name.clone(), place);
                }
            }
        }
        Self {
            keys: Patterns::of(keys),
            channels: Patterns::of(channels),
            channel_patterns: selector.channels.iter().cloned().collect(),
            names,
            categories,
        }
    }

    /// The index of the last command rule that matches.
    pub(super) fn last_rule(&self, action: &Action<'_>) -> Option<usize> {
        let categories = self.categories.iter().filter(|(it, _)| it.overlaps(action.categories));
        let container = action.name.split_once('|').map(|(container, _)| container);
        let with_argument = action.first_argument.and_then(|argument| {
            let argument =
                std::str::from_utf8(argument).ok().filter(|it| it.len() <= super::USER_BYTES_MAX)?;
            Some([action.name, "|", &argument.to_ascii_lowercase()].concat())
        });
        let names = [Some(action.name), container, with_argument.as_deref()].into_iter().flatten();
        let places = names.filter_map(|name| self.names.get(name).copied());
        categories.map(|(_, place)| *place).chain(places).max()
    }
}
