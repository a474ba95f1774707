//! The names of backups in a directory or a bucket, and which backups are outdated.

use jiff::Timestamp;

pub(super) const PREFIX: &str = "quorate-";
const SUFFIX: &str = ".snap";
/// The length of `20261220T073000Z`.
const TIME_BYTES: usize = 16;

/// The name for a backup that begins at the current time, such as `quorate-20261220T073000Z.snap`. Names sort
/// by time.
pub(super) fn new_name() -> String {
    format!("{PREFIX}{}{SUFFIX}", Timestamp::now().strftime("%Y%m%dT%H%M%SZ"))
}

/// Whether this is the name of a backup. Only such files are deleted when they are old, because no other
/// program uses these names.
pub(super) fn is_name(name: &str) -> bool {
    let time = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(SUFFIX));
    time.is_some_and(|time| {
        time.len() == TIME_BYTES
            && time.bytes().enumerate().all(|(at, byte)| match at {
                8 => byte == b'T',
                15 => byte == b'Z',
                _ => byte.is_ascii_digit(),
            })
    })
}

/// The backups to delete so that the newest `keep` stay. `newest` was just written and is never deleted, even
/// if its name sorts earlier because the clock was set back.
pub(super) fn outdated(mut names: Vec<String>, keep: usize, newest: &str) -> Vec<String> {
    names.retain(|name| is_name(name));
    names.sort_unstable_by(|a, b| b.cmp(a));
    names.into_iter().skip(keep).filter(|name| name != newest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_this_module_are_recognised() {
        assert!(is_name(&new_name()));
        for other in [
            "quorate-20261220T073000Z.snap.part",
            "quorate-20261220.snap",
            "quorate-20261220T073000Z-before-the-move.snap",
            "quorate-2026122007300000.snap",
            "quorate-2026122é073000Z.snap",
            "backup.snap",
            "",
        ] {
            assert!(!is_name(other), "{other}");
        }
    }

    #[test]
    fn the_newest_backups_stay_and_so_does_the_one_just_written() {
        let name = |day: u32| format!("quorate-202612{day:02}T073000Z.snap");
        let all = || vec![name(3), "notes".to_owned(), name(1), name(4), name(2)];
        assert_eq!(outdated(all(), 2, &name(4)), [name(2), name(1)]);
        assert_eq!(outdated(all(), 2, &name(1)), [name(2)], "the clock was set back");
        assert!(outdated(all(), 4, &name(4)).is_empty());
    }
}
