//! The names of the files in an archive, such as `quorate-20261220T073000Z-000000000120-000000004711.log` for
//! the entries after 120 up to 4711, and `quorate-20261220T073000Z-000000000120.snap` for the state at
//! entry 120.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use quorate_raft::Index;

const PREFIX: &str = "quorate-";
const TIME: &str = "%Y%m%dT%H%M%SZ";

/// A file with entries of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogName {
    pub(crate) name: String,
    /// Seconds since 1970. Everything before this time is in this file or in earlier files.
    pub(crate) until_s: i64,
    pub(crate) after: Index,
    pub(crate) last: Index,
}

/// A file with the state at one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotName {
    pub(crate) name: String,
    /// Seconds since 1970. The state in the snapshot is older than this time.
    pub(crate) taken_s: i64,
    pub(crate) index: Index,
}

impl LogName {
    pub(crate) fn new(until: Timestamp, after: Index, last: Index) -> Self {
        let name = format!("{PREFIX}{}-{:012}-{:012}.log", until.strftime(TIME), after.0, last.0);
        Self { name, until_s: until.as_second(), after, last }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (time, numbers) = name.strip_prefix(PREFIX)?.strip_suffix(".log")?.split_once('-')?;
        let (after, last) = numbers.split_once('-')?;
        let parsed = Self::new(parse_time(time)?, Index(after.parse().ok()?), Index(last.parse().ok()?));
        (parsed.name == name).then_some(parsed)
    }
}

impl SnapshotName {
    pub(crate) fn new(taken: Timestamp, index: Index) -> Self {
        let taken_s = taken.as_second();
        Self { name: format!("{PREFIX}{}-{:012}.snap", taken.strftime(TIME), index.0), taken_s, index }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (time, index) = name.strip_prefix(PREFIX)?.strip_suffix(".snap")?.split_once('-')?;
        let parsed = Self::new(parse_time(time)?, Index(index.parse().ok()?));
        (parsed.name == name).then_some(parsed)
    }
}

pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    let time = DateTime::strptime("%Y%m%dT%H%M%S", text.strip_suffix('Z')?).ok()?;
    TimeZone::UTC.to_timestamp(time).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_this_module_are_recognised() {
        let time: Timestamp = "2026-12-20T07:30:00Z".parse().unwrap();
        let (log, snapshot) =
            (LogName::new(time, Index(120), Index(4711)), SnapshotName::new(time, Index(120)));
        assert_eq!(log.name, "quorate-20261220T073000Z-000000000120-000000004711.log");
        assert_eq!(LogName::parse(&log.name), Some(log));
        assert_eq!(snapshot.name, "quorate-20261220T073000Z-000000000120.snap");
        assert_eq!(SnapshotName::parse(&snapshot.name), Some(snapshot));
        for other in [
            "quorate-20261220T073000Z.snap",
            "quorate-20261220T073000Z-120.snap",
            "quorate-20261220T073000Z-000000000120-000000004711.log.part",
            "quorate-20261320T073000Z-000000000120.snap",
            "backup.snap",
            "",
        ] {
            assert_eq!((LogName::parse(other), SnapshotName::parse(other)), (None, None), "{other}");
        }
    }
}
