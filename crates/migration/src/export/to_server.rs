//! `quorate export --to`: writes the data of all groups into a running Redis or Valkey, the *destination*.
//!
//! The applications must be stopped, because nothing follows their writes. To notice a write all the same,
//! the destination is compared with a second backup, which is taken after the copy.

use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::{DATABASES, dump};
use quorate_resp::Frame;

use super::args::ExportArgs;
use super::backups::{Backups, Survey};
use super::destination::{Batch, Destination, Master, is_large};
use super::verify::Differences;
use crate::indexes::{Indexes, described, to_create};
use crate::keys::{self, PIECE_BYTES, Value, Words, error_in, restore, select, words};
use crate::source::server::text;
use crate::{Failed, complain, print};

/// The most commands for a large value that are sent at once.
const PIECES_MAX: usize = 1_000;
/// The longest time for which the export waits until the replicas of a master have all keys.
const REPLICAS_WAIT_MAX: Duration = Duration::from_secs(5);

/// Runs the command.
pub(super) fn export(url: &str, args: &ExportArgs) -> Result<(), Failed> {
    let mut url = args.connecting.source(url)?;
    url.timeout = args.target.timeout;
    let mut destination = Destination::open(url.clone())?;
    if !args.replace {
        refuse_keys(&mut destination)?;
    }
    let mut backups = Backups::open(args)?;
    let survey = backups.survey(destination.dialect)?;
    check_data(&survey, &destination)?;
    check_types(&survey, &mut destination)?;
    let databases = usize::from(destination.databases);
    let left_out = survey.keys_in(databases..DATABASES).map(|keys| {
        let remedy = match destination.is_clustered {
            true => "A Redis Cluster has only database 0, and a Valkey 9 cluster as many as its setting cluster-databases says",
            false => "Raise its setting databases",
        };
        format!("left out, because {url} has only {}: {keys}. {remedy}", plural(databases as u64, "database"))
    });
    left_out.iter().for_each(|text| complain(text));

    let again = |Failed { text, code }| Failed {
        text: format!("{text}. Do not use the data in {url}: run the same command again with --replace"),
        code,
    };
    let digests =
        copy(&mut backups, &survey, &mut destination, args.replace).map_err(|why| again(why.into()))?;
    backups.renew().map_err(again)?;
    let keys = verify(&mut backups, &digests, &mut destination).map_err(|why| again(why.into()))?;
    create_indexes(survey.indexes, &mut destination).map_err(|why| again(why.into()))?;
    let masters = match destination.is_clustered {
        true => format!(" on {}", plural(destination.masters.len() as u64, "master")),
        false => String::new(),
    };
    print(format!("{url}: {}{masters}, written and compared\n", plural(keys, "key")))?;
    match left_out {
        Some(_) => Err(Failed::not_executed(format!("the databases above {} were left out", databases - 1))),
        None => Ok(()),
    }
}

/// Creates the search indexes, and names those that the destination refuses. A Redis Cluster passes a
/// definition on to all its masters.
fn create_indexes(indexes: Indexes, destination: &mut Destination) -> anyhow::Result<()> {
    let (questions, mut refused) = (&mut destination.masters[0].questions, Indexes::new());
    for (place, index) in indexes {
        let mut answers = questions.try_all(&[select(place.0)])?;
        if error_in(&answers).is_none() {
            answers = questions.try_all(&index.commands(&place.1))?;
        }
        if let Some(why) = error_in(&answers) {
            complain(&format!("{} refuses {}: {why}", destination.url, described(&place)));
            refused.insert(place, index);
        }
    }
    to_create(&refused, "some search indexes are left out").inspect(|text| complain(text));
    Ok(())
}

fn refuse_keys(destination: &mut Destination) -> anyhow::Result<()> {
    let keys = destination.masters.iter_mut().map(|master| Ok(master.questions.info("keyspace")?.keys()));
    match keys.sum::<anyhow::Result<u64>>()? {
        0 => Ok(()),
        keys => bail!(
            "{} has {} already. With --replace, all its keys and functions are deleted first",
            destination.url,
            plural(keys, "key")
        ),
    }
}

/// Fails if this data must not be written, or cannot be written.
fn check_data(survey: &Survey, destination: &Destination) -> anyhow::Result<()> {
    let url = &destination.url;
    // The destination may be the source of that import. Emptying it would then empty the cluster, too.
    if survey.has_import {
        bail!(
            "the cluster is in the middle of an import, so its data may be incomplete. Nothing was changed in \
             {url}. End the import with --switch or --abort first"
        );
    }
    if let Some(key) = survey.expiring_hash.as_ref().filter(|_| !destination.has_field_ttls) {
        bail!(
            "the hash {} has fields with a TTL, which need Redis 7.4 or Valkey 9. Nothing was changed in {url}. \
             Upgrade it, or remove such TTLs with HPERSIST",
            key.escape_ascii()
        );
    }
    Ok(())
}

/// Fails if a master lacks the module for a type that the data has.
fn check_types(survey: &Survey, destination: &mut Destination) -> anyhow::Result<()> {
    for (kind, key) in &survey.of_modules {
        for Master { url, questions, .. } in &mut destination.masters {
            if let Some((_, description)) =
                questions.missing_types()?.iter().find(|(missing, _)| missing == kind)
            {
                bail!(
                    "the key {} is a {description}, and {url} has no module for this type. Nothing was changed \
                     there. Load the module, or delete such keys",
                    key.escape_ascii()
                );
            }
        }
    }
    Ok(())
}

/// Writes all functions and keys. Returns the digest of each group's data.
fn copy(
    backups: &mut Backups,
    survey: &Survey,
    destination: &mut Destination,
    replaces: bool,
) -> anyhow::Result<Vec<u64>> {
    for Master { questions, .. } in &mut destination.masters {
        if replaces {
            questions.ask_all(&[vec!["FLUSHALL", "ASYNC"], vec!["FUNCTION", "FLUSH"]])?;
        }
        for library in &survey.libraries {
            questions.ask(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", library])?;
        }
    }
    let mut progress = Progress::new(format!("writing to {}", destination.url), &complain);
    let (mut digests, mut done) = (Vec::new(), 0);
    for group in 0..backups.count() {
        let keyspace = backups.load(group)?;
        digests.push(keyspace.data_digest());
        destination.for_each_batch(keyspace, |master, batch| {
            done +=
                batch.iter().map(|((_, key), value)| (key.len() + value.payload.len()) as u64).sum::<u64>();
            progress.at(done, survey.bytes.max(done));
            match batch {
                [((database, key), value)] if is_large(value) => write_large(master, *database, key, value),
                batch => write(master, batch),
            }
        })?;
    }
    destination.masters.iter_mut().try_for_each(wait_for_replicas)?;
    Ok(digests)
}

fn write(master: &mut Master, batch: &Batch) -> anyhow::Result<()> {
    let mut commands = Vec::new();
    for of_one_database in batch.chunk_by(|((one, _), _), ((other, _), _)| one == other) {
        commands.push(select(of_one_database[0].0.0));
        commands.extend(of_one_database.iter().map(|((_, key), Value { payload, due_ms })| {
            restore(key, Value { payload: payload.clone(), due_ms: *due_ms }, true)
        }));
    }
    let answers = keys::answers(&commands, master.questions.try_all(&commands)?)?;
    for (((_, key), _), answer) in batch.iter().zip(answers) {
        if let Some(text) = error_in(&[answer]) {
            bail!("{} refuses the key {}: {text}", master.url, key.escape_ascii());
        }
    }
    Ok(())
}

fn write_large(master: &mut Master, database: u8, key: &[u8], value: &Value) -> anyhow::Result<()> {
    let context = || format!("the key {}", key.escape_ascii());
    let pieces = dump::pieces(key, &value.payload, PIECE_BYTES, dump::Receiver::Plain);
    let pieces = pieces.context("its value cannot be split").with_context(context)?;
    let mut pieces = pieces.into_iter().map(|piece| piece.into_iter().map(Bytes::from).collect::<Words>());
    master.questions.ask(&select(database))?;
    loop {
        let (mut commands, mut bytes) = (Vec::new(), 0);
        while commands.len() < PIECES_MAX
            && bytes < PIECE_BYTES
            && let Some(piece) = pieces.next()
        {
            bytes += piece.iter().map(Bytes::len).sum::<usize>();
            commands.push(piece);
        }
        if commands.is_empty() {
            break;
        }
        master.questions.ask_all(&commands).with_context(context)?;
    }
    if value.due_ms > 0 {
        master.questions.ask(&words([b"PEXPIREAT", key, value.due_ms.to_string().as_bytes()]))?;
    }
    Ok(())
}

/// Warns if a replica lacks keys, because a failover would lose them.
fn wait_for_replicas(master: &mut Master) -> anyhow::Result<()> {
    let replicas = master.questions.info("replication")?.number("connected_slaves");
    let wait_ms = REPLICAS_WAIT_MAX.min(master.url.timeout / 2).as_millis().max(1);
    let command = vec!["WAIT".to_owned(), replicas.to_string(), wait_ms.to_string()];
    match master.questions.try_all(&[command])?.pop() {
        Some(Frame::Integer(count)) if count.unsigned_abs() >= replicas => {}
        answer => complain(&format!(
            "not all replicas of {} have confirmed the keys (WAIT {replicas} returns {}). Let them catch up \
             before you start the applications",
            master.url,
            answer.as_ref().map(text).unwrap_or_default()
        )),
    }
    Ok(())
}

/// Compares all groups with the destination. `digests` are those of the data that was copied. Returns the
/// number of keys.
fn verify(backups: &mut Backups, digests: &[u64], destination: &mut Destination) -> anyhow::Result<u64> {
    let (mut differences, mut has_changed) = (Differences::default(), false);
    for (group, digest) in digests.iter().enumerate() {
        let keyspace = backups.load(group)?;
        // The digest also changes when a key expires, so it only explains differences.
        has_changed |= keyspace.data_digest() != *digest;
        differences.compare(keyspace, destination)?;
    }
    destination.check_layout()?;
    match differences.describe() {
        None => Ok(differences.compared),
        Some(keys) if has_changed => {
            bail!(
                "the cluster has changed during the export, and {keys}. Stop all applications that write to it"
            )
        }
        Some(keys) => {
            bail!("{keys}. Make sure that {} has no other writer, and evicts no keys", destination.url)
        }
    }
}
