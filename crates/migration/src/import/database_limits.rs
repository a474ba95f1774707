//! Compares the data of a source with the memory limits of the cluster's databases. An import evicts no key,
//! so the data must fit whatever the policy is.

use anyhow::bail;
use quorate_basis::wording::Bytes;
use quorate_resp::Frame;

use crate::databases::sizes;
use crate::server_connection::Info;
use crate::source::server::Questions;

/// The number of keys from which the size of a database is estimated.
const SAMPLED_KEYS: usize = 1_000;

/// Fails if the data of these shards does not fit into a database of the groups with these `INFO`s.
pub(super) fn check(shards: &mut [(&mut Questions, &Info)], groups: &[Info]) -> anyhow::Result<()> {
    let mut limits: Vec<(u8, u64)> =
        groups.iter().flat_map(Info::databases).map(|it| (it.number, it.memory_bytes_max)).collect();
    limits.retain(|(_, limit)| *limit > 0);
    limits.sort_unstable();
    limits.dedup_by_key(|(database, _)| *database);
    for (database, limit) in limits {
        let of_shard = |(shard, info): &mut (&mut Questions, &Info)| bytes_of(shard, info, database);
        let needed = shards.iter_mut().map(of_shard).sum::<anyhow::Result<u64>>()?;
        if needed > limit {
            bail!(
                "database {database} has about {} of data, and its limit in the cluster is {}. Raise the \
                 limit: see `quorate databases set --help`",
                Bytes(needed),
                Bytes(limit)
            );
        }
    }
    Ok(())
}

/// The memory of one database in one shard. Redis reports only that of all databases together.
fn bytes_of(shard: &mut Questions, info: &Info, database: u8) -> anyhow::Result<u64> {
    if let Some(figures) = info.databases().find(|it| it.number == database) {
        return Ok(figures.memory_bytes);
    }
    let (keys, _) = sizes(info, database);
    if keys == 0 {
        return Ok(0);
    }
    // The user of the import may lack the permission for `MEMORY USAGE`.
    let average = average_bytes(shard, database)?;
    Ok(keys.saturating_mul(average.unwrap_or(info.number("used_memory_dataset") / info.keys().max(1))))
}

/// The average memory of some keys of this database. `None` if the source does not tell.
fn average_bytes(shard: &mut Questions, database: u8) -> anyhow::Result<Option<u64>> {
    let (number, count) = (database.to_string(), SAMPLED_KEYS.to_string());
    let scan = [vec!["SELECT", &number], vec!["SCAN", "0", "COUNT", &count]];
    let Some(Frame::Array(page)) = shard.try_all(&scan)?.pop() else { return Ok(None) };
    let names = if let Some(Frame::Array(names)) = page.get(1) { &names[..] } else { &[] };
    let usage = names.iter().filter_map(Frame::as_text).map(|name| vec![&b"MEMORY"[..], b"USAGE", name]);
    let answers = shard.try_all(&Vec::from_iter(usage.chain([vec![&b"SELECT"[..], b"0"]])))?;
    let bytes =
        |answer: &Frame| if let Frame::Integer(bytes) = answer { u64::try_from(*bytes).ok() } else { None };
    let sampled: Vec<u64> = answers.iter().filter_map(bytes).collect();
    Ok(sampled.iter().fold(0_u64, |sum, bytes| sum.saturating_add(*bytes)).checked_div(sampled.len() as u64))
}
