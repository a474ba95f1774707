//! Writes and deletes keys of a running cluster, outside of a migration.

use std::fs::File;

use anyhow::bail;
use bytes::Bytes;

use super::load;
use super::writer::Writer;
use crate::keys::{Name, error_in, select};
use crate::{Failed, Target};

/// The most keys that one command deletes.
const DELETED_MAX: usize = 1_000;

/// Writes the keys of an RDB file into the cluster. Existing keys are replaced if `replaces` is set, and are
/// otherwise left alone.
pub(crate) fn put(file: File, target: &Target, replaces: bool) -> Result<(), Failed> {
    let (found, ended) =
        load::load(load::items_of(file), std::slice::from_ref(target), None, replaces, &mut |_| {});
    match ended {
        Ok(()) if found.left_out.is_empty() => Ok(()),
        Ok(()) => Err(Failed::not_executed(found.to_string().trim_end())),
        Err(error) => Err(Failed::not_executed(format!(
            "{error:#}; {} keys are done. Run the same command again",
            found.keys
        ))),
    }
}

/// Deletes keys of the cluster. `is_alone` means that the cluster is not sharded, so one command can name any
/// keys.
pub(crate) fn delete(names: &[Name], target: &Target, is_alone: bool) -> anyhow::Result<()> {
    let writer = Writer::open(std::slice::from_ref(target), target.timeout)?;
    let of_one_database = names.chunk_by(|(one, _), (other, _)| one == other);
    for names in of_one_database.flat_map(|names| names.chunks(DELETED_MAX)) {
        let delete = |names: &[Name]| {
            let keys = names.iter().map(|(_, key)| Bytes::copy_from_slice(key));
            [Bytes::from_static(b"UNLINK")].into_iter().chain(keys).collect()
        };
        let deletes = names.chunks(if is_alone { DELETED_MAX } else { 1 }).map(delete);
        let commands: Vec<_> = [select(names[0].0)].into_iter().chain(deletes).collect();
        if let Some(text) = error_in(&writer.send(&commands)?) {
            bail!("{text}");
        }
    }
    Ok(())
}
