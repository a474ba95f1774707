//! Sets of databases, and the sizes that `INFO` gives for a database.

use crate::server_connection::Info;

/// The set that contains only `database`. A set of databases has one bit for each database.
pub(crate) fn bit(database: u8) -> u16 {
    1u16.checked_shl(database.into()).unwrap_or(0)
}

/// The numbers of the databases whose bits are set in `set`.
pub(crate) fn databases_in(set: u16) -> impl Iterator<Item = u8> {
    (0..16).filter(move |database| set & bit(*database) != 0)
}

/// Formats a set of databases for a message, such as "database 0" or "databases 0, 3".
pub(crate) fn named(databases: u16) -> String {
    let numbers: Vec<String> = databases_in(databases).map(|database| database.to_string()).collect();
    format!("database{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}

/// The number of keys in a database, and the number of its keys with a TTL.
pub(crate) fn sizes(info: &Info, database: u8) -> (u64, u64) {
    let text = info.text(&format!("db{database}")).to_owned();
    let number =
        |name: &str| text.split(',').find_map(|part| part.strip_prefix(name)?.parse().ok()).unwrap_or(0);
    (number("keys="), number("expires="))
}
