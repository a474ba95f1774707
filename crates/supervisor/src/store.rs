//! What a supervisor keeps in the data directory.
//!
//! | path inside `--data` | content |
//! |---|---|
//! | `machine/state.json` | the [`State`] |
//! | `machine/name` | the host name under which the data was written |
//! | `machine/restore/` | backups that were received, and that no group uses yet |
//! | `group-N/` | the data directory of group N. If the cluster began with one group, `--data` itself is that of group 1 |
//! | `machine/split/` | the backup for the child of a split, until that child is founded |
//! | `set-aside/group-N-TIME/` | a directory that its group no longer uses. Only the operator deletes it |

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::net::ToSocketAddrs as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate::MachineSettings;
use quorate_basis::clock::now_ms;
use quorate_basis::file_disk::FileDisk;
use quorate_basis::groups::directory_of;
use quorate_basis::owner_path;
use quorate_layout::GROUPS_MAX;
use quorate_layout::map::Map;
use quorate_storage::Identity;
use quorate_storage::disk::LOCK_FILE;
use quorate_storage::identity::{self, IDENTITY_FILE};
use quorate_storage::known_boots::BOOTS_FILE;
use quorate_storage::process_record::PROCESS_FILE;
use serde::{Deserialize, Serialize};

use crate::protocol::Founders;
use crate::splits::Child;

const OWN_DIRECTORY: &str = "machine";
const STATE_FILE: &str = "state.json";
const NAME_FILE: &str = "name";
const SET_ASIDE_DIRECTORY: &str = "set-aside";
/// The files of a server that waits to join, besides its log. Any other file may be data, or belong to the
/// operator.
const FILES_WITHOUT_DATA: [&str; 6] =
    [IDENTITY_FILE, LOCK_FILE, BOOTS_FILE, PROCESS_FILE, owner_path::NAME, "start-reserve"];

/// What a supervisor remembers across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct State {
    /// An operator is emptying this machine, so it takes no group.
    pub(crate) is_leaving: bool,
    /// With the map, the machine finds its cluster when all of `--machines` are gone.
    pub(crate) map: Map,
    /// The founders of the groups that are being created.
    pub(crate) founders: Founders,
    /// The groups that this machine has admitted, and that have not accepted its server yet.
    pub(crate) admitted: BTreeSet<u8>,
    /// For each group, a committed membership that has named the directory here.
    pub(crate) named: BTreeMap<u8, Named>,
    /// The groups whose data this machine has lost, each with the number of voters that it had before.
    pub(crate) lost: BTreeMap<u8, usize>,
    /// The directories that are being set aside. A restart finishes the job.
    pub(crate) discarding: BTreeMap<u8, Discard>,
    /// The directories whose files are being moved into the directory of a group. A restart finishes the job.
    pub(crate) installing: BTreeMap<u8, PathBuf>,
    /// For each group, the rank of the latest succession in which this machine has done its part.
    pub(crate) settled: BTreeMap<u8, (u64, Option<String>)>,
    /// The hosts that the settings or the map name, each with the time since which they do.
    pub(crate) known_since_ms: BTreeMap<String, u64>,
    /// The command of the latest restore that has sent files to this machine.
    pub(crate) restore_command: String,
    /// The child of a split that this machine founds, until its fate is known.
    pub(crate) child: Option<Child>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Named {
    pub(crate) incarnation: u64,
    pub(crate) index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Discard {
    /// The directory for which the decision was made: its incarnation, and whether a cluster had accepted it.
    /// `None` if the decision holds for any directory.
    pub(crate) only: Option<(u64, bool)>,
    /// The time of the decision in milliseconds since 1970, which names the new directory.
    pub(crate) time_ms: u64,
    /// The directory is the child of a cancelled split, so it is deleted.
    #[serde(default)]
    pub(crate) is_copy: bool,
}

impl Discard {
    /// The decision to set any directory of a group aside.
    pub(crate) fn now() -> Self {
        Self { only: None, time_ms: now_ms(), is_copy: false }
    }
}

/// The data directory of a machine.
pub(crate) struct Store {
    data: PathBuf,
    groups: u8,
    /// The directories of the groups belong to the machine with this name, so they count as missing.
    former_name: RefCell<Option<String>>,
}

impl Store {
    /// The data directory of the machine with this name. A copy of another machine's disk must not take that
    /// machine's place: the copy may lack writes that the original has acknowledged. An operator who sets
    /// `--id` has said which machine this is.
    pub(crate) fn new(settings: &MachineSettings, name: &str) -> Self {
        let store = Self { data: settings.data.clone(), groups: settings.groups, former_name: None.into() };
        let written = fs::read_to_string(store.name_file()).unwrap_or_default();
        let is_other = settings.id.is_none() && !written.is_empty() && !is_same_host(written.trim(), name);
        let has_data = |group| !matches!(store.identity(group), Ok(None));
        let former_name = (is_other && (1..=GROUPS_MAX).any(has_data)).then(|| written.trim().to_owned());
        Self { former_name: former_name.into(), ..store }
    }

    pub(crate) fn name_file(&self) -> PathBuf {
        self.own_directory().join(NAME_FILE)
    }

    pub(crate) fn former_name(&self) -> Option<String> {
        self.former_name.borrow().clone()
    }

    /// Records that this machine has this name. The data that was written under a former name is set aside.
    pub(crate) fn claim(&self, name: &str, time_ms: u64) -> anyhow::Result<()> {
        for group in (1..=GROUPS_MAX).filter(|_| self.former_name().is_some()) {
            self.set_aside(group, time_ms).context("the data of its former name cannot be set aside")?;
        }
        if !fs::read(self.name_file()).is_ok_and(|written| written == name.as_bytes()) {
            self.replace(NAME_FILE, name.as_bytes())?;
        }
        self.former_name.take();
        Ok(())
    }

    pub(crate) fn own_directory(&self) -> PathBuf {
        self.data.join(OWN_DIRECTORY)
    }

    pub(crate) fn directory(&self, group: u8) -> PathBuf {
        if self.groups > 1 || group > 1 { self.data.join(directory_of(group)) } else { self.data.clone() }
    }

    pub(crate) fn set_aside_directory(&self) -> PathBuf {
        self.data.join(SET_ASIDE_DIRECTORY)
    }

    pub(crate) fn load(&self) -> anyhow::Result<State> {
        let path = self.own_directory().join(STATE_FILE);
        let state = match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map_err(anyhow::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(State::default()),
            Err(error) => Err(error.into()),
        };
        state.with_context(|| {
            format!("{} cannot be read. It holds no data of clients, so you can delete it", path.display())
        })
    }

    pub(crate) fn save(&self, state: &State) -> anyhow::Result<()> {
        self.replace(STATE_FILE, &serde_json::to_vec_pretty(state)?)
    }

    /// Replaces a file of the supervisor, durably and all at once.
    fn replace(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let directory = self.own_directory();
        let (draft, path) = (directory.join(format!("{name}.new")), directory.join(name));
        let write = || {
            create(&directory)?;
            let mut file = File::create(&draft)?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&draft, &path)?;
            sync(&directory).and_then(|()| sync(&self.data))
        };
        write().with_context(|| format!("{} cannot be written", path.display()))
    }

    /// The owner of a group's directory; `None` if there is no such directory.
    pub(crate) fn identity(&self, group: u8) -> anyhow::Result<Option<Identity>> {
        if self.former_name.borrow().is_some() { Ok(None) } else { identity_in(&self.directory(group)) }
    }

    /// Locks a group's directory. Fails if a server or a tool is using the directory.
    pub(crate) fn lock(&self, group: u8) -> Result<Option<File>, TryLockError> {
        let Ok(file) = File::open(self.directory(group).join(LOCK_FILE)) else { return Ok(None) };
        file.try_lock().map(|()| Some(file))
    }

    /// Moves the files of a group out of the way, and returns their new place. A directory that has never had
    /// data is deleted instead. Can be repeated after a crash.
    pub(crate) fn set_aside(&self, group: u8, time_ms: u64) -> io::Result<Option<PathBuf>> {
        let directory = self.directory(group);
        if !directory.is_dir() {
            return Ok(None);
        }
        let names = files_in(&directory)?;
        let is_new = |identity: Identity| identity.cluster().is_none() && identity.origin.is_none();
        let is_empty = identity_in(&directory).ok().flatten().is_some_and(is_new)
            && names.iter().all(|name| is_of_empty_server(&name.to_string_lossy()));
        let target = self.set_aside_directory().join(format!("{}-{time_ms}", directory_of(group)));
        let target = Some(target).filter(|_| !is_empty && !names.is_empty());
        target.as_deref().map(create).transpose()?;
        for name in names {
            match &target {
                Some(target) => fs::rename(directory.join(&name), target.join(&name))?,
                None => fs::remove_file(directory.join(&name))?,
            }
        }
        target.as_deref().map(sync).transpose()?;
        sync(&directory)?;
        if directory != self.data {
            // This fails if the operator keeps something of their own there, which does no harm.
            let _ = fs::remove_dir(&directory);
        }
        Ok(target)
    }

    /// Deletes the data of a group, and leaves the files that may be the operator's. That needs no room on
    /// the disk. The identity goes first, so that no server takes part with the rest of the data.
    pub(crate) fn delete(&self, group: u8) -> io::Result<()> {
        let directory = self.directory(group);
        let names = if directory.is_dir() { files_in(&directory)? } else { Vec::new() };
        let is_snapshot = |name: &str| {
            let index = name.strip_prefix("snapshot-").and_then(|rest| rest.split_once('-'));
            index.is_some_and(|(index, _)| index.len() == 20 && index.parse::<u64>().is_ok())
        };
        for name in names.iter().rev().filter_map(|name| name.to_str()) {
            if is_of_empty_server(name) || is_snapshot(name) {
                fs::remove_file(directory.join(name))?;
                sync(&directory)?;
            }
        }
        Ok(())
    }

    /// The number of directories that were set aside, and that the operator has not deleted yet.
    pub(crate) fn count_set_aside(&self) -> usize {
        fs::read_dir(self.set_aside_directory()).map_or(0, Iterator::count)
    }

    /// The free bytes on the disk; `None` if they are unknown.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        quorate_basis::file_disk::free_bytes_for(&self.data)
    }
}

/// The owner of a data directory; `None` if there is no such directory.
pub(crate) fn identity_in(directory: &Path) -> anyhow::Result<Option<Identity>> {
    if !directory.join(IDENTITY_FILE).try_exists()? {
        return Ok(None);
    }
    Ok(identity::load(&FileDisk::open_existing(directory)?)?)
}

/// The files of a data directory, in the order in which they are moved. The identity goes last. Without it,
/// the remaining files would look like a damaged directory.
pub(crate) fn files_in(directory: &Path) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        names.extend(Some(entry.file_name()).filter(|_| !entry.path().is_dir()));
    }
    names.sort_by_key(|name| name == IDENTITY_FILE);
    Ok(names)
}

/// Whether a server has this file even before it has any data.
fn is_of_empty_server(name: &str) -> bool {
    FILES_WITHOUT_DATA.contains(&name)
        || name.strip_prefix("log-").is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Whether two names stand for one machine, as `host1` and `host1.example.com` may.
fn is_same_host(one: &str, other: &str) -> bool {
    let addresses = |name: &str| (name, 0).to_socket_addrs().into_iter().flatten().collect::<BTreeSet<_>>();
    one.eq_ignore_ascii_case(other) || !addresses(one).is_disjoint(&addresses(other))
}

pub(crate) fn create(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

pub(crate) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_single_group_are_set_aside_without_the_supervisors_own() {
        let data = tempfile::tempdir().unwrap();
        let store = Store { data: data.path().to_owned(), groups: 1, former_name: None.into() };
        let state = State { is_leaving: true, ..State::default() };
        store.save(&state).unwrap();
        fs::write(data.path().join(IDENTITY_FILE), "damaged").unwrap();
        let target = store.set_aside(1, 7).unwrap().unwrap();
        assert_eq!(fs::read(target.join(IDENTITY_FILE)).unwrap(), b"damaged");
        assert_eq!((store.set_aside(1, 8).unwrap(), store.count_set_aside()), (None, 1));
        assert_eq!((store.load().unwrap(), store.identity(1).unwrap()), (state, None));
    }
}
