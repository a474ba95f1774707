//! Gives the cluster the search indexes of the source. Their changes are not followed. Instead, both sides
//! are compared after the copy, before the cutover, and again in its pause.

use anyhow::bail;
use quorate_keyspace::{DATABASES, Home};

use crate::cluster::writer::Writer;
use crate::databases::{bit, databases_in};
use crate::indexes::{self, Indexes, described};
use crate::keys::{Words, error_in, select, words};
use crate::source::server::{Questions, Source, text};

/// The indexes of all these shards.
pub(crate) fn indexes_of(shards: &[Source]) -> anyhow::Result<Indexes> {
    let mut all = Indexes::new();
    for shard in shards {
        let mut questions = Questions::open_to_any(shard)?;
        // The user needs the permission for `FT._LIST` only if there are indexes.
        let modules = questions.try_all(&[vec!["INFO", "modules"]])?;
        let modules = modules.first().map(text).unwrap_or_default();
        if modules.contains("search_number_of_indexes:0") {
            continue;
        }
        // Redis has indexes only in database 0, but lists them in every database.
        let info = questions.info("server")?;
        let is_redis = ["quorate_version", "valkey_version"].iter().all(|name| info.text(name).is_empty());
        let databases = 0..if is_redis { 1 } else { DATABASES as u8 };
        let listed = indexes::read(&mut |it| questions.try_all(it), databases)?;
        if listed.is_empty() && modules.contains("search_number_of_indexes:") {
            bail!("the source has search indexes, but FT._LIST names none. Enable that command there");
        }
        all.extend(listed);
    }
    Ok(all)
}

/// One bit for each database with one of these indexes.
pub(super) fn databases_of(indexes: &Indexes) -> u16 {
    indexes.keys().fold(0, |all, (database, _)| all | bit(*database))
}

/// Creates the `wanted` indexes, and drops all others in the databases `owned`. An index that is already
/// right stays, and is not built again. Fails at the end if the cluster has refused some.
pub(crate) fn copy_indexes(wanted: &Indexes, writer: &Writer, owned: u16) -> anyhow::Result<()> {
    let mut problems = Vec::new();
    for database in databases_in(owned | databases_of(wanted)) {
        let group = usize::from(Home::Database(database).group(writer.sharding()?) - 1);
        let mut ask = |commands: &[Words]| {
            let mut answers = writer.send_to(group, &[commands, &[select(writer.home())]].concat())?;
            answers.pop();
            Ok(answers)
        };
        let mut present = indexes::read(&mut ask, std::iter::once(database))?;
        let mut run = |place, commands: &[Words]| {
            let answers = ask(&[&[select(database)], commands].concat())?;
            problems.extend(
                error_in(&answers).map(|why| format!("the cluster refuses {}: {why}", described(&place))),
            );
            anyhow::Ok(())
        };
        let outdated = present.extract_if(.., |place, index| {
            wanted.get(place).map_or(owned & bit(database) != 0, |it| it != index)
        });
        for (place, _) in outdated {
            run(place.clone(), &[words([b"FT.DROPINDEX", &place.1])])?;
        }
        for (place, index) in
            wanted.iter().filter(|(place, _)| place.0 == database && !present.contains_key(place))
        {
            run(place.clone(), &index.commands(&place.1))?;
        }
    }
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.join("; ")) }
}
