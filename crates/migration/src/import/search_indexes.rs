//! `quorate import --check`: whether the cluster can create the search indexes of the source.

use anyhow::bail;
use quorate_keyspace::{Command, Context, ErrorText, Keyspace, Reply, Sharding};
use quorate_replica::machine::entry::StateLimits;

use crate::indexes::described;
use crate::source::server::Source;
use crate::steps::definitions::indexes_of;

/// `sharding` is `None` if there is no cluster yet.
pub(super) fn check(shard: &Source, sharding: Option<Sharding>) -> anyhow::Result<String> {
    let (indexes, mut keyspace) = (indexes_of(std::slice::from_ref(shard))?, Keyspace::new(0));
    for (place @ (database, name), index) in &indexes {
        let words = &index.commands(name)[0];
        let mut call = Command::of(&Vec::from_iter(words.iter().map(|word| &word[..])))?.calls()[0].clone();
        call.database = *database;
        let reply =
            keyspace.write(&Command::Single(call), &Context::new(StateLimits::default().of_commands(), 0, 0));
        if sharding.is_some_and(|sharding| !sharding.allows_indexes(*database)) {
            bail!("{} cannot be created: {}", described(place), ErrorText::IndexInSpreadDatabase.text());
        } else if let Reply::OtherError(why) = reply {
            bail!("{} cannot be created: {}", described(place), String::from_utf8_lossy(&why));
        }
    }
    Ok(match indexes.len() {
        0 => "none".to_owned(),
        count => {
            format!("{count} can be created. Redis does not report its aliases: add those after the cutover")
        }
    })
}
