//! `quorate restore --database` and `--only`: restore a database, or some keys, from an earlier point in time
//! into a running cluster, and leave all other keys alone.
//!
//! The tool compares the earlier state with a fresh backup, and writes only the differences. So a run that
//! was interrupted needs no record: the next run finds what is left to do.
//!
//! Each module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `undo` | keeps the backup from which a restore can be undone |
//! | `writing` | writes and deletes keys and indexes |
//! | `guards` | tests the memory, and looks for applications that write |
//! | `differences` | compares the earlier keys with the present ones |
//! | `earlier` | the keys of the earlier point in time |
//! | `selection` | which keys are restored, and into which group |

mod differences;
mod earlier;
mod guards;
mod selection;
mod undo;
mod writing;

use std::collections::BTreeSet;

use quorate_basis::progress::Progress;
use quorate_basis::wording::{list, plural};
use quorate_keyspace::Placement;
use quorate_replica::Machine;
use quorate_storage::SnapshotFile;
use quorate_tool::groups::for_each;

use crate::{Failed, backup, backup_file, complain, print};
use differences::Differences;
use earlier::Earlier;
use guards::WriterWatch;
pub use selection::{OneDatabase, RunningGroup, Selection};
pub use undo::Undo;

/// One run of the tool.
pub struct RestoreKeys<'a> {
    /// The keys to restore.
    pub selection: Selection<'a>,
    /// Builds an earlier state that has the selected keys of this group.
    pub load: &'a dyn Fn(Placement) -> Result<Machine, Failed>,
    /// Saves the present data before a database is restored.
    pub undo: Undo,
    /// Without confirmation, the command only prints what it would do.
    pub is_confirmed: bool,
}

impl RestoreKeys<'_> {
    /// Restores the selected keys of these groups.
    pub fn run(&self, groups: &[RunningGroup]) -> Result<(), Failed> {
        let mut changing = BTreeSet::new();
        match (self.selection.database, groups) {
            (Some(database), _) => self.restore_database(database, groups),
            (None, [only]) => self.restore_keys(only, &mut changing),
            (None, _) => for_each(1..=groups.len() as u8, |it| {
                self.restore_keys(&groups[usize::from(it - 1)], &mut changing)
            }),
        }
    }

    /// Restores keys in all databases of one group. `changing` collects the databases that change.
    fn restore_keys(&self, group: &RunningGroup, changing: &mut BTreeSet<u8>) -> Result<(), Failed> {
        let earlier = self.read_earlier(&[group])?;
        let (_, found) = self.compare(&earlier, group)?;
        print(found.describe(&self.selection))?;
        let known = changing.len();
        changing.extend(found.databases(&self.selection));
        if changing.len() > known.max(1) {
            complain(&format!(
                "warning: this changes the databases {}, so it can undo the work of several applications. To restore \
                 only one of them, add --database N",
                list(changing.iter())
            ));
        }
        if self.goes_on(&[&found])? {
            writing::apply(&self.selection, &earlier, &found, group)?;
            self.report(&[&found])?;
        }
        Ok(())
    }

    /// Tests all groups before it writes to the first one.
    fn restore_database(&self, database: OneDatabase, all: &[RunningGroup]) -> Result<(), Failed> {
        let selection = &self.selection;
        let groups = RunningGroup::holding(database.into, all)?;
        let earlier = self.read_earlier(&RunningGroup::holding(database.from, all)?)?;
        let is_exclusive = selection.replaces_database() || database.is_copy();
        let watched = if self.is_confirmed && is_exclusive { &groups[..] } else { &[] };
        let mut watch = WriterWatch::begin(database.into, watched)?;
        let compared = groups.iter().map(|group| self.compare(&earlier, group));
        let (backups, found): (Vec<_>, Vec<_>) = compared.collect::<Result<_, _>>()?;
        let found = Vec::from_iter(&found);
        for (group, found) in groups.iter().zip(&found) {
            let of_group = if groups.len() > 1 {
                format!(" in group {}", group.placement.group())
            } else {
                String::new()
            };
            print(format!("database {}{of_group}:\n{}", database.into, found.describe(selection)))?;
            guards::check_target(database, found, group)?;
            guards::check_memory(database.into, found, group)?;
        }
        if !database.is_copy() && !found.iter().all(|it| it.is_empty(selection)) {
            print(
                "Jobs that were finished since then return to their queues, and counters and fencing numbers go back.\n",
            )?;
        }
        if !self.goes_on(&found)? {
            return Ok(());
        }
        watch.confirm()?;
        let loses_data = found.iter().any(|it| it.loses_data());
        print(self.undo.prepare(selection, database, &earlier.origin, &backups, loses_data)?)?;
        drop(backups);
        for (group, found) in groups.iter().zip(&found) {
            writing::apply(selection, &earlier, found, group)
                .map_err(|it| Failed::unknown(format!("{it:#}")))?;
        }
        for (group, written) in groups.iter().zip(&found).filter(|_| selection.replaces_database()) {
            let (_, mut left) = self.compare(&earlier, group).map_err(|it| Failed::unknown(it.text))?;
            left.forget_expired(&earlier, written);
            if !left.is_empty(selection) {
                return Err(Failed::unknown(format!(
                    "after the restore, database {} differs from its earlier state:\n{}An application has written to it \
                     meanwhile, or keys were evicted. Stop its applications, and run the same command again",
                    database.into,
                    left.describe(selection)
                )));
            }
        }
        self.report(&found)
    }

    fn read_earlier(&self, groups: &[&RunningGroup]) -> Result<Earlier, Failed> {
        let mut earlier = Earlier::default();
        for group in groups {
            earlier.add((self.load)(group.placement)?, group.placement, &self.selection)?;
        }
        Ok(earlier)
    }

    /// Compares with a fresh backup of the group, so that both sides are consistent states.
    fn compare(
        &self,
        earlier: &Earlier,
        group: &RunningGroup,
    ) -> Result<(SnapshotFile, Differences), Failed> {
        let file = backup::take(&group.target)?;
        let now = backup_file::load(&file, &mut Progress::new("reading the cluster".to_owned(), &complain))?;
        guards::check_state(&self.selection, &now, group)?;
        Ok((file, Differences::between(earlier, &now, &self.selection)))
    }

    /// Says why nothing is written, if that is so.
    fn goes_on(&self, found: &[&Differences]) -> Result<bool, Failed> {
        if found.iter().all(|it| it.is_empty(&self.selection)) {
            print("nothing is to be done\n")?;
            return Ok(false);
        }
        if !self.is_confirmed {
            let but = match self.selection.replaces && found.iter().any(|it| !it.changed.is_empty()) {
                true => ", and --missing to leave those alone that have changed since then",
                false => "",
            };
            print(format!("nothing was changed: add --yes to put them back{but}\n"))?;
        }
        Ok(self.is_confirmed)
    }

    fn report(&self, found: &[&Differences]) -> Result<(), Failed> {
        let restored = found.iter().map(|it| it.to_write.len() as u64).sum();
        let deleted: usize = found.iter().map(|it| it.to_delete(&self.selection).len()).sum();
        Ok(print(format!("{} restored, {deleted} deleted\n", plural(restored, "key")))?)
    }
}
