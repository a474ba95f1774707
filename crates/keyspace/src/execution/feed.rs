//! Feeds: the changes of a key, of all keys with a prefix, or of a database, in the order of the log. Clients
//! read them with `XREAD`, as streams whose names begin with `__changes@`.

use crate::cluster::DATABASES;
use crate::databases::history::Change;
use crate::execution::spec::Access;

/// The most bytes of a value that a feed delivers together with the change. For a larger value, the reader
/// has to read the key.
pub const CHANGE_VALUE_BYTES_MAX: usize = 1 << 20;

/// A feed, parsed from its name. `__changes@0__:user:*` stands for all keys of database 0 that begin with
/// `user:`. A name without the star stands for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feed<'a> {
    database: u8,
    /// The key, or the prefix.
    key: &'a [u8],
    has_all: bool,
}

impl<'a> Feed<'a> {
    /// Parses the name of a feed. `None` if the name is that of an ordinary key.
    pub fn of(name: &'a [u8]) -> Option<Self> {
        let rest = name.strip_prefix(b"__changes@")?;
        let end = rest.iter().position(|byte| !byte.is_ascii_digit())?;
        let (number, rest) = rest.split_at(end);
        let key = rest.strip_prefix(b"__:")?;
        let database = std::str::from_utf8(number).ok()?.parse().ok();
        let database = database.filter(|number| usize::from(*number) < DATABASES)?;
        let prefix = key.strip_suffix(b"*");
        Some(Self { database, key: prefix.unwrap_or(key), has_all: prefix.is_some() })
    }

    /// The number of the database, the key or prefix, and whether it is a prefix.
    pub(crate) fn parts(self) -> (u8, &'a [u8], bool) {
        (self.database, self.key, self.has_all)
    }

    /// The keys for which a reader of this feed needs permission.
    pub fn access(self) -> (&'a [u8], Access) {
        (self.key, Access { begins: self.has_all, ..Access::READ })
    }

    pub(crate) fn has(self, change: &Change<'_>) -> bool {
        let is_named = |key: &[u8]| if self.has_all { key.starts_with(self.key) } else { key == self.key };
        change.database == self.database && change.key.is_none_or(is_named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_feeds() {
        let feed = |name: &'static str| {
            Feed::of(name.as_bytes()).map(|feed| (feed.database, feed.key, feed.has_all))
        };
        assert_eq!(feed("__changes@0__:user:*"), Some((0, &b"user:"[..], true)));
        assert_eq!(feed("__changes@15__:*"), Some((15, &b""[..], true)));
        assert_eq!(feed("__changes@3__:a"), Some((3, &b"a"[..], false)));
        for key in
            ["__changes@16__:a", "__changes@0__", "__changes@__:a", "__changes:a", "__changes@0_:a", "a"]
        {
            assert_eq!(feed(key), None);
        }
    }
}
