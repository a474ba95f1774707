//! Warns of the commands of a source's applications that can get `CROSSSLOT` in a spread database 0. The
//! source counts only the names of commands, so it is unknown whether their keys have tags.

use quorate_basis::wording::list;
use quorate_keyspace::{Keys, Sharding, commands};

use crate::databases::sizes;
use crate::server_connection::Info;

/// The warning for a source with this `INFO all`, if the cluster has this sharding.
pub(super) fn warning(source: &Info, sharding: Sharding) -> Option<String> {
    let is_spread = sharding.groups() > 1 && sharding.spreads(0);
    let has_slots = source.number("cluster_enabled") == 1
        || source.number("quorate_groups") > 1 && source.number("quorate_whole_database_0") == 0;
    let uses_other_databases = sizes(source, 0).0 == 0 && source.fields_after("db").next().is_some();
    if !is_spread || has_slots || uses_other_databases {
        return None;
    }
    let used = source.fields_after("cmdstat_").filter(|(_, statistics)| !statistics.starts_with("calls=0,"));
    let mut names: Vec<String> =
        used.filter(|(name, _)| takes_several_keys(name)).map(|(name, _)| name.to_uppercase()).collect();
    names.sort();
    (!names.is_empty()).then(|| {
        format!(
            "the cluster spreads database 0 over its groups. There, these commands get CROSSSLOT if their keys \
             have no common {{tag}}: {}. Test the applications first, or use a cluster with whole-database-0",
            list(&names)
        )
    })
}

fn takes_several_keys(name: &str) -> bool {
    let has_several = |Keys { first, last, counted_by, after_streams, .. }| {
        first.cast_signed() != last || counted_by > 0 || after_streams > 0
    };
    name == "exec" || commands::by_name(name.as_bytes()).is_some_and(|spec| has_several(spec.keys))
}
