//! The part of `quorate status` about search indexes.

use quorate_basis::index_figures::IndexReport;
use quorate_basis::wording::Bytes;

use crate::cli::{Info, table};

/// The indexes of a cluster, from the `INFO` of the servers of each group.
pub(super) fn report<'a>(groups: impl Iterator<Item = Vec<&'a Info>>) -> IndexReport {
    IndexReport::of_groups(groups.filter_map(|mut servers| {
        servers.sort_by_key(|info| info.text("raft_role") != "leader");
        servers.iter().find_map(|info| serde_json::from_str(info.text("quorate_indexes")).ok())
    }))
}

/// Empty if there is no index.
pub(super) fn describe(report: &IndexReport) -> String {
    let titles = ["DATABASE", "INDEX", "BUILT", "MEMORY", "DOCUMENTS", "OVERSIZED", "NEVER FOUND"];
    let rows = report.indexes.iter().map(|it| {
        vec![
            it.database.to_string(),
            it.name.clone(),
            format!("{} %", it.built_percent),
            Bytes(it.memory_bytes).to_string(),
            it.documents.to_string(),
            it.oversized_documents.to_string(),
            it.indexing_failures.to_string(),
        ]
    });
    let table = table(&Vec::from_iter([titles.map(str::to_owned).to_vec()].into_iter().chain(rows)));
    match report.unlisted {
        _ if report.indexes.is_empty() => String::new(),
        0 => format!("\n{table}"),
        more => format!("\n{table}and {more} more: FT._LIST names all indexes of a database\n"),
    }
}
