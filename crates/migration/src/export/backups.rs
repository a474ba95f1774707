//! The data that `--out` and `--to` export: a backup of each group. Only one group is in memory at a time.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use anyhow::Context as _;
use quorate_backup::groups::{count_in, narrow, sharding_in};
use quorate_basis::groups::file_of;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::dump::{self, Dialect};
use quorate_keyspace::slots::{IMPORT_RECORD, is_in_each_group};
use quorate_keyspace::{DATABASES, Keyspace, Kind, Placement, Record, Sharding};
use quorate_replica::Machine;
use quorate_storage::SnapshotFile;
use quorate_tool::Access;
use quorate_tool::groups::of_group;

use super::args::ExportArgs;
use crate::indexes::{Indexes, of_keyspace};
use crate::{Failed, Target, backup, backup_file, complain, old_backup};

/// The oldest RDB version that can hold function libraries and streams.
pub(super) const VERSION_OF_LIBRARIES: u16 = 10;

/// The name of a backup for messages, and its file. The file is `None` after it has failed to load.
type Backup = (String, Option<SnapshotFile>);

/// The backups of all groups. Groups are counted from 0 here.
pub(super) struct Backups {
    files: Vec<Backup>,
    /// The running cluster. `None` if the backups come from `--from`.
    cluster: Option<Target>,
    /// The backups must be those of all groups of one cluster.
    is_whole: bool,
    loaded: Option<(usize, Machine)>,
}

/// What an export must know about all groups before it writes the first key.
#[derive(Default)]
pub(super) struct Survey {
    /// The number of keys in each database.
    pub(super) keys: [u64; DATABASES],
    /// The size of all keys and values, in bytes.
    pub(super) bytes: u64,
    /// The RDB version that the values need. `None` if there are no keys.
    pub(super) version: Option<u16>,
    /// The name of a hash whose fields expire, if there is one.
    pub(super) expiring_hash: Option<Vec<u8>>,
    /// For each type that Redis has as a module: the name of one key, if there is any.
    pub(super) of_modules: Vec<(Kind, Vec<u8>)>,
    /// The texts of the first group's function libraries.
    pub(super) libraries: BTreeSet<Vec<u8>>,
    pub(super) indexes: Indexes,
    /// An import is copying a running source into the cluster.
    pub(super) has_import: bool,
}

impl Backups {
    /// Opens the backup of `--from`, or takes a backup of each group.
    pub(super) fn open(args: &ExportArgs) -> Result<Self, Failed> {
        let (files, cluster) = match &args.from {
            Some(from) => (open_all(from, &args.target.access)?, None),
            None => {
                args.target.read_secrets()?;
                (take(&args.target)?, Some(args.target.clone()))
            }
        };
        Ok(Self { is_whole: files.len() > 1 || args.to.is_some(), files, cluster, loaded: None })
    }

    /// Replaces the backups of a running cluster with new ones.
    pub(super) fn renew(&mut self) -> Result<(), Failed> {
        if let Some(cluster) = &self.cluster {
            (self.files, self.loaded) = (Vec::new(), None);
            self.files = take(cluster)?;
        }
        Ok(())
    }

    /// The number of groups.
    pub(super) fn count(&self) -> usize {
        self.files.len()
    }

    /// The data of one group. The data of the previous group is dropped first.
    pub(super) fn load(&mut self, group: usize) -> anyhow::Result<&Keyspace> {
        let count = self.count() as u8;
        let machine = match self.loaded.take().filter(|(loaded, _)| *loaded == group) {
            Some((_, machine)) => machine,
            None => {
                let (name, place) = &mut self.files[group];
                let mut progress = Progress::new(format!("reading {name}"), &complain);
                let file = place.take().with_context(|| format!("{name} cannot be read"))?;
                let (file, mut machine) = old_backup::load(file, &mut progress).context(name.clone())?;
                *place = Some(file);
                if self.is_whole {
                    narrow(&mut machine, (group as u8 + 1, count)).context(name.clone())?;
                } else {
                    machine.narrow_to(machine.keyspace().placement()).map_err(anyhow::Error::msg)?;
                }
                machine
            }
        };
        Ok(self.loaded.insert((group, machine)).1.keyspace())
    }

    /// Reads all groups. The first group comes last, so that it is still in memory for the next step.
    pub(super) fn survey(&mut self, dialect: Dialect) -> anyhow::Result<Survey> {
        let (mut survey, count) = (Survey::default(), self.count());
        for group in (0..count).rev() {
            let keyspace = self.load(group)?;
            for (database, value) in values(keyspace) {
                survey.keys[usize::from(database)] += 1;
                survey.version = survey.version.max(Some(dump::version(dialect, value, keyspace.seed())));
                if let Some(kind) = value.kind().filter(|kind| !kind.is_collection())
                    && survey.of_modules.iter().all(|(known, _)| *known != kind)
                {
                    survey.of_modules.push((kind, value.key().to_vec()));
                }
                if survey.expiring_hash.is_none()
                    && dump::version(Dialect::Redis, value, keyspace.seed()) > VERSION_OF_LIBRARIES
                {
                    survey.expiring_hash = Some(value.key().to_vec());
                }
            }
            if count == 1 && !keyspace.placement().is_alone() {
                complain(&format!("the export has only the keys of {}", keyspace.placement()));
            }
            for database in 0..DATABASES as u8 {
                survey
                    .indexes
                    .extend(of_keyspace(keyspace, database).map(|(name, index)| ((database, name), index)));
            }
            survey.bytes += keyspace.data_bytes();
            let record = IMPORT_RECORD.as_bytes();
            survey.has_import |=
                (0..DATABASES as u8).any(|database| keyspace.get(database, record).is_some());
            let libraries = keyspace.scripts().library_texts().map(<[u8]>::to_vec).collect();
            if group + 1 < count && libraries != survey.libraries {
                complain(&format!(
                    "the groups {} and {} have different functions. The export has those of group 1",
                    group + 1,
                    group + 2
                ));
            }
            survey.libraries = libraries;
        }
        Ok(survey)
    }
}

impl Survey {
    /// Describes the keys in these databases, such as "3 keys in database 1, 1 key in database 5". `None` if
    /// the databases are empty.
    pub(super) fn keys_in(&self, databases: Range<usize>) -> Option<String> {
        let used = databases.filter(|database| self.keys[*database] > 0);
        let used: Vec<String> = used
            .map(|database| format!("{} in database {database}", plural(self.keys[database], "key")))
            .collect();
        (!used.is_empty()).then(|| used.join(", "))
    }
}

/// Opens the backup with this path, or the backups of the groups in the directories beside it.
fn open_all(from: &Path, access: &Access) -> anyhow::Result<Vec<Backup>> {
    let open = |path: &Path| {
        let name = path.display().to_string();
        backup_file::open(path).context(name.clone()).map(|file| (name, Some(file)))
    };
    let count =
        access.groups.or_else(|| sharding_in(from).map(Sharding::groups)).unwrap_or_else(|| count_in(from));
    let mut files = match (open(from), access.group) {
        (Ok(only), None) if placement_of(&only).is_some_and(Placement::began_alone) => {
            vec![only]
        }
        (Ok(_), Some(group @ 2..)) if file_of(group, from).exists() => {
            return Ok(vec![open(&file_of(group, from))?]);
        }
        (Ok(only), _) => return Ok(vec![only]),
        (Err(error), _) if count == 1 || from.exists() => return Err(error),
        (Err(_), Some(group)) => return Ok(vec![open(&file_of(group, from))?]),
        (Err(_), None) => vec![open(&file_of(1, from))?],
    };
    // Each file can name further groups.
    while files.len()
        < files.iter().filter_map(placement_of).map(Placement::groups).max().unwrap_or(count).into()
    {
        files.push(open(&file_of(files.len() as u8 + 1, from))?);
    }
    Ok(files)
}

fn placement_of((_, file): &Backup) -> Option<Placement> {
    backup_file::placement(file.as_ref()?)
}

/// Takes a backup of each group, also of the groups that splits add meanwhile.
fn take(cluster: &Target) -> Result<Vec<Backup>, Failed> {
    let mut coverage = cluster.coverage()?;
    let mut files = Vec::new();
    while let Some(target) = coverage.targets.get(files.len()) {
        let group = files.len() as u8 + 1;
        files.push(match (coverage.targets.len(), backup::take(target)) {
            (1, file) => ("the backup".to_owned(), Some(file?)),
            (_, file) => {
                (format!("the backup of group {group}"), Some(file.map_err(|it| of_group(group, it))?))
            }
        });
        cluster.extend_coverage(&mut coverage, &Vec::from_iter(files.iter().map(placement_of)))?;
    }
    Ok(files)
}

/// The keys of a group, with their databases. The keys that an import keeps in every group are left out,
/// because Redis refuses a file that has a key twice.
pub(super) fn values(keyspace: &Keyspace) -> impl Iterator<Item = (u8, Record<'_>)> {
    let all = (0..DATABASES as u8)
        .flat_map(|number| keyspace.iter_with_foreign(number).map(move |(_, value)| (number, value)));
    all.filter(|(_, value)| keyspace.placement().is_alone() || !is_in_each_group(value.key()))
}
