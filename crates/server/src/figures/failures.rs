//! The errors that clients get: how many of each class, and how many calls of each command have failed.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// The most error classes that are counted. Scripts can invent any number of classes.
const CLASSES_MAX: usize = 128;
/// The most characters of the name of a class. Longer names are cut off.
const CLASS_BYTES_MAX: usize = 64;

/// The calls of one command that got an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Failed {
    /// Calls that did not begin, for example because the number of arguments was wrong or a permission was
    /// missing.
    pub(crate) rejected: u64,
    /// Calls that ended with an error.
    pub(crate) failed: u64,
}

/// The counts of errors, by class and by command.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    classes: RefCell<BTreeMap<String, u64>>,
    commands: RefCell<BTreeMap<&'static str, Failed>>,
}

/// The first word of an error.
fn class_of(error: &str) -> String {
    let class = error.split([' ', '\r', '\n']).next().unwrap_or_default();
    class.chars().filter(|letter| !letter.is_control() && *letter != ':').take(CLASS_BYTES_MAX).collect()
}

impl Failures {
    /// Counts an error that a client gets.
    pub(crate) fn count(&self, error: &str) {
        let mut classes = self.classes.borrow_mut();
        let class = class_of(error);
        if classes.len() < CLASSES_MAX || classes.contains_key(&class) {
            *classes.entry(class).or_default() += 1;
        }
    }

    /// Counts a call of this command that was rejected or has failed.
    pub(crate) fn ends(&self, command: &'static str, is_rejected: bool) {
        let mut commands = self.commands.borrow_mut();
        let Failed { rejected, failed } = commands.entry(command).or_default();
        *(if is_rejected { rejected } else { failed }) += 1;
    }

    /// The number of errors of each class.
    pub(crate) fn classes(&self) -> BTreeMap<String, u64> {
        self.classes.borrow().clone()
    }

    /// The commands of which calls have failed.
    pub(crate) fn commands(&self) -> BTreeMap<&'static str, Failed> {
        self.commands.borrow().clone()
    }

    pub(crate) fn reset(&self) {
        self.classes.borrow_mut().clear();
        self.commands.borrow_mut().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_their_first_word() {
        let failures = Failures::default();
        for error in ["ERR syntax error", "ERR", "WRONGTYPE Operation", "MY:\r\nclass"] {
            failures.count(error);
        }
        let classes = [("ERR", 2), ("MY", 1), ("WRONGTYPE", 1)].map(|(name, count)| (name.to_owned(), count));
        assert_eq!(failures.classes(), BTreeMap::from(classes));
        for number in 0..2 * CLASSES_MAX {
            failures.count(&format!("E{number} invented by a script"));
        }
        assert_eq!(failures.classes().len(), CLASSES_MAX);
        failures.reset();
        assert!(failures.classes().is_empty());
    }
}
