//! Finds the commands of a client that will get `CROSSSLOT` once its cluster has more than one group. It sees
//! only the words of a command, and not the keys that a script uses without declaring them.

use bytes::Bytes;
use quorate_keyspace::{Home, Sharding, commands};
use quorate_resp::parse_integer;

/// The rule of sharding that a command breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BrokenRule {
    /// It uses several slots of database 0, which matters only if that database is spread.
    OneSlot,
    /// It uses two databases.
    OneDatabase,
}

/// Watches the commands of one client.
#[derive(Debug, Default)]
pub struct Forecast {
    database: u8,
    is_in_transaction: bool,
    /// The keys of the next transaction, including its watched keys.
    transaction: Homes,
}

#[derive(Clone, Copy, Debug, Default)]
struct Homes {
    first: Option<Home>,
    broken: Option<BrokenRule>,
}

impl Homes {
    fn add(&mut self, home: Home) {
        self.broken = self.broken.max(match (*self.first.get_or_insert(home), home) {
            (first, _) if first == home => None,
            (Home::Slot(_), Home::Slot(_)) => Some(BrokenRule::OneSlot),
            _ => Some(BrokenRule::OneDatabase),
        });
    }
}

impl Forecast {
    /// Returns the name of the command and the rule, if it breaks one. `is_parallel` is the proxy's setting.
    pub fn see(&mut self, words: &[Bytes], is_parallel: bool) -> Option<(&'static str, BrokenRule)> {
        let Some(spec) = commands::find(words).filter(|spec| spec.takes_words(words.len())) else {
            return self.see_other(words);
        };
        let (arguments, spread) = (&words[spec.names()..], Sharding::chosen(false));
        let joins = self.is_in_transaction || spec.name == "watch";
        let mut homes = if joins { self.transaction } else { Homes::default() };
        if joins || !is_parallel || spec.words_per_key().is_none() {
            spec.keys_in(arguments).for_each(|key| homes.add(spread.home(self.database, key)));
        }
        let is_other_database = |pair: &[Bytes]| {
            pair[0].eq_ignore_ascii_case(b"db") && parse_integer(&pair[1]) != Some(self.database.into())
        };
        if matches!(spec.name, "move" | "swapdb")
            || spec.name == "copy" && arguments[2..].windows(2).any(is_other_database)
        {
            homes.broken = Some(BrokenRule::OneDatabase);
        }
        if joins {
            self.transaction = homes;
            return None;
        }
        homes.broken.map(|rule| (spec.name, rule))
    }

    fn see_other(&mut self, words: &[Bytes]) -> Option<(&'static str, BrokenRule)> {
        let is = |name: &str| words.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        if is("select") {
            self.database = parse_integer(words.get(1)?)?.try_into().ok()?;
        } else if is("reset") {
            *self = Self::default();
        } else if is("multi") {
            self.is_in_transaction = true;
        } else if is("exec") || is("discard") || is("unwatch") && !self.is_in_transaction {
            self.is_in_transaction = false;
            return std::mem::take(&mut self.transaction)
                .broken
                .filter(|_| is("exec"))
                .map(|rule| ("exec", rule));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::BrokenRule::{OneDatabase, OneSlot};
    use super::*;

    fn found(commands: &str, is_parallel: bool) -> Vec<(&'static str, BrokenRule)> {
        let mut forecast = Forecast::default();
        let words = |line: &str| Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())));
        commands.split("; ").filter_map(|line| forecast.see(&words(line), is_parallel)).collect()
    }

    #[test]
    fn only_commands_that_break_a_rule_are_found() {
        assert_eq!(
            found("mget a b; mget {a}1 {a}2; select 1; mget a b; copy a b db 1; copy", false),
            [("mget", OneSlot)]
        );
        assert_eq!(found("mget a b; rename a b", true), [("rename", OneSlot)]);
        assert_eq!(
            found("watch a; get c; multi; set b 1; exec; multi; set b 1; exec", false),
            [("exec", OneSlot)]
        );
        assert_eq!(
            found("multi; get a; select 1; get a; exec; move a 2", false),
            [("exec", OneDatabase), ("move", OneDatabase)]
        );
    }
}
