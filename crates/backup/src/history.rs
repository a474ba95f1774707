//! `quorate history`: shows what has changed, when, and by whom. The command replays the log of an archive,
//! because the log alone only records attempts. The log includes commands that were duplicates, were refused
//! or changed nothing. The log also includes scripts, whose keys are known only when they run.

use std::collections::VecDeque;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use clap::Args;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use quorate_keyspace::collection::Id;
use quorate_keyspace::{Call, DATABASES, Placement, matches};
use quorate_raft::{Entry, Index, Payload};
use quorate_replica::Machine;
use quorate_replica::command::{Reply, Seq, SessionKey};
use quorate_replica::machine::ApplyObserver;
use quorate_replica::machine::entry::{self, UserWrite};
use quorate_storage::WritePlace;
use quorate_tool::groups::for_each;

use super::archive::replay::{PointInTime, Replay, Watcher, stamp_ms};
use super::archive::splits::Archives;
use super::archive::time_of;
use super::{Failed, complain, groups, print};

/// The maximum number of changed keys that are shown for one command, unless `--values` asks for everything.
const KEYS_SHOWN_MAX: usize = 4;

/// The arguments of `quorate history`.
#[derive(Args, Debug)]
pub struct HistoryArgs {
    /// The archive, as written by `quorate backup --continuous`: a directory, or `s3://BUCKET/FOLDER`
    #[arg(value_name = "DIR")]
    place: String,
    /// Shows only writes from this time on, such as "2026-12-22 10:15:03". The time is in UTC unless a zone
    /// follows
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<u64>,
    /// Shows only writes up to this time, in UTC unless a zone follows
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<u64>,
    /// Shows only writes to keys that match this pattern, such as `user:*`
    #[arg(long, value_name = "PATTERN")]
    key: Option<String>,
    /// Shows only the writes to this database
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..DATABASES as i64))]
    database: Option<u8>,
    /// Shows only the writes of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Shows only this command, such as FLUSHALL
    #[arg(long, value_name = "NAME")]
    command: Option<String>,
    /// The command that decrypts the archive, such as "age --decrypt --identity backup.key"
    #[arg(long, value_name = "COMMAND")]
    decrypt: Option<String>,
    /// Shows all arguments of each command, including the values, and all changed keys
    #[arg(long)]
    values: bool,
}

/// Parses a time into milliseconds since 1970. A time without a zone is in UTC.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let in_utc = || TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let time = text.parse::<Timestamp>().ok().or_else(in_utc);
    let ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    ms.ok_or_else(|| {
        "write it as 2026-12-22 10:15:03, or with a zone as 2026-12-22T10:15:03+01:00".to_owned()
    })
}

/// Parses the position of a write: `4711.2` is the second write of entry 4711.
pub fn parse_position(text: &str) -> Result<WritePlace, String> {
    let (index, ordinal) = text.split_once('.').unwrap_or((text, "1"));
    match (index.parse(), ordinal.parse()) {
        (Ok(index), Ok(ordinal)) if index > 0 && ordinal > 0 => {
            Ok(WritePlace { index: Index(index), ordinal })
        }
        _ => Err("write it as `quorate history DIR` shows it, such as 4711.2".to_owned()),
    }
}

/// Runs `quorate history`.
pub fn history(args: &HistoryArgs) -> Result<(), Failed> {
    let count = groups::count_in(Path::new(&args.place));
    let archives = Archives::new(&args.place, args.decrypt.as_ref(), count > 1);
    let show_group = |group: u8| {
        let placement = show(args, archives.begin_history(group, args.from)?)?;
        let is_whole = count > 1 || placement.began_alone();
        match placement.groups() {
            last if is_whole && last > count => Err(Failed::not_executed(format!(
                "group {group} was split, and the archive {} is missing, so some writes are not shown",
                groups::place_of(last, &args.place)
            ))),
            _ => Ok(()),
        }
    };
    match count {
        1 => show_group(1),
        _ => for_each(1..=count, |group| {
            // The reader of the output may have closed the pipe.
            let _ = print(format!("group {group}:\n"));
            show_group(group)
        }),
    }
}

/// Returns the placement of the last state that was shown.
fn show(args: &HistoryArgs, mut replay: Replay<'_>) -> Result<Placement, Failed> {
    let place = replay.archive();
    let mut printer = Printer {
        args,
        out: BufWriter::new(io::stdout().lock()),
        failed: None,
        has_printed: false,
        mark: replay.machine.keyspace().history().last(),
        writes: Vec::new(),
        stamp_ms: 0,
        place: None,
    };
    let end = args.to.map_or(PointInTime::Latest, PointInTime::At);
    let mut ended = replay.go_to(end, &mut printer);
    while let Err(error) = &ended {
        // Flush first, so that the lines before the gap appear above the message about the gap.
        let is_written = printer.out.flush().is_ok();
        let gap = format!("{error:#}");
        if !is_written || !replay.skip_gap()? {
            break;
        }
        complain(&format!("{gap}. What follows begins with the next snapshot"));
        printer.mark = replay.machine.keyspace().history().last();
        ended = replay.go_to(end, &mut printer);
    }
    let failed = printer.out.flush().err().or(printer.failed);
    let placement = replay.machine.keyspace().placement();
    match failed {
        // The reader of the output has closed the pipe, as `head` does.
        Some(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(placement),
        Some(error) => Err(error.into()),
        None => match ended {
            Ok(None) if !printer.has_printed && args.to.is_none() => {
                let end = time_of(replay.until_ms());
                complain(&format!(
                    "{place} has no such write. It ends at {end}, and a running archiver adds to it every 10 seconds"
                ));
                Ok(placement)
            }
            Ok(_) => Ok(placement),
            Err(error) => {
                complain("everything until here is shown");
                Err(error.into())
            }
        },
    }
}

struct Printer<'a> {
    args: &'a HistoryArgs,
    out: BufWriter<io::StdoutLock<'a>>,
    failed: Option<io::Error>,
    has_printed: bool,
    /// The id of the last change that was handled.
    mark: Id,
    /// The writes of the current entry.
    writes: Vec<UserWrite>,
    stamp_ms: u64,
    place: Option<WritePlace>,
}

impl Printer<'_> {
    /// Prints what has changed since the last call.
    fn changes(&mut self, state: &Machine) {
        let history = state.keyspace().history();
        let last = history.last();
        let mark = std::mem::replace(&mut self.mark, last);
        if mark == last
            || self.failed.is_some()
            || self.args.from.is_some_and(|from_ms| self.stamp_ms < from_ms)
        {
            return;
        }
        let place = self.place.take();
        let write = place.and_then(|place| self.writes.get(place.ordinal as usize - 1));
        let user = write.map_or(&b"-"[..], |write| &write.caller.login().user);
        let calls = write.and_then(|write| write.write.command()).map_or(&[][..], |command| command.calls());
        let is_user = self.args.user.as_ref().is_none_or(|wanted| wanted.as_bytes() == user);
        let is_command = self
            .args
            .command
            .as_ref()
            .is_none_or(|wanted| calls.iter().any(|call| call.spec.name.eq_ignore_ascii_case(wanted)));
        if !is_user || !is_command {
            return;
        }
        let (mut shown, mut count, mut is_wanted) = (Vec::new(), 0, self.args.key.is_none());
        for change in history.after(mark).into_iter().flatten() {
            if self.args.database.is_some_and(|database| database != change.database) {
                continue;
            }
            let key = change.key.unwrap_or(b"*");
            let is_match = |pattern: &String| change.key.is_none() || matches(pattern.as_bytes(), key);
            is_wanted |= self.args.key.as_ref().is_some_and(is_match);
            count += 1;
            if shown.len() < KEYS_SHOWN_MAX || self.args.values {
                let event = change.event.escape_ascii();
                let database =
                    if change.database == 0 { String::new() } else { format!("{}:", change.database) };
                shown.push(format!("{event} {database}{}", key.escape_ascii()));
            }
        }
        if !is_wanted || count == 0 && self.args.database.is_some() {
            return;
        }
        if count > shown.len() {
            shown.push(format!("and {} more", count - shown.len()));
        }
        let name = if calls.is_empty() { "-".to_owned() } else { describe(calls, self.args.values) };
        let index = state.applied().next();
        let ordinal = place.map_or(0, |place| place.ordinal);
        let time = time_of(self.stamp_ms);
        let line = writeln!(
            self.out,
            "{time:.3}  {index}.{ordinal}  {}  {name}  {}",
            user.escape_ascii(),
            shown.join(", ")
        );
        self.failed = line.err();
        self.has_printed = true;
    }
}

impl ApplyObserver for Printer<'_> {
    fn runs(&mut self, place: WritePlace) {
        self.place = Some(place);
    }

    fn before(&mut self, _: SessionKey, _: Seq, state: &Machine) {
        self.changes(state);
    }

    fn after(&mut self, _: SessionKey, _: Seq, _: &Reply, state: &Machine) {
        self.changes(state);
        self.place = None;
    }
}

impl Watcher for Printer<'_> {
    fn begins(&mut self, entry: &Entry, _: &Machine) {
        self.stamp_ms = stamp_ms(entry).unwrap_or(self.stamp_ms);
        self.writes = writes(entry);
    }

    fn goes_on(&self) -> bool {
        self.failed.is_none()
    }
}

fn writes(entry: &Entry) -> Vec<UserWrite> {
    let Payload::Data(payload) = &entry.payload else { return Vec::new() };
    entry::writes_of(payload)
}

/// The names of these commands, with their arguments if `has_values` is set.
pub fn describe(calls: &[Call], has_values: bool) -> String {
    let one = |call: &Call| {
        let mut text = call.spec.name.replace('|', " ").to_uppercase();
        if has_values {
            call.arguments().iter().for_each(|word| text.push_str(&format!(" \"{}\"", word.escape_ascii())));
        }
        text
    };
    calls.iter().map(one).collect::<Vec<_>>().join("; ")
}

/// The most entries that `LatestWrite` keeps. One entry is not enough, because the latest command can be
/// followed by entries that only open and close sessions.
const LATEST_ENTRIES: usize = 100;

/// Remembers the latest write command that a replay has applied.
#[derive(Default)]
pub struct LatestWrite {
    /// The last write that has run in the current entry.
    place: Option<WritePlace>,
    /// The latest entries, with the last write that has run in each.
    entries: VecDeque<(Entry, WritePlace)>,
}

impl LatestWrite {
    /// Names the command and its place; `None` if there was no write.
    pub fn describe(&self) -> Option<String> {
        self.entries.iter().rev().find_map(|(entry, last)| {
            let numbered = (1..=last.ordinal).zip(writes(entry));
            let (ordinal, write) = numbered.filter(|(_, write)| write.write.command().is_some()).last()?;
            Some(line(WritePlace { ordinal, ..*last }, stamp_ms(entry)?, &write))
        })
    }
}

impl ApplyObserver for LatestWrite {
    fn runs(&mut self, place: WritePlace) {
        self.place = Some(place);
    }
}

impl Watcher for LatestWrite {
    fn ended(&mut self, entry: &Entry, _: &Machine) {
        let Some(place) = self.place.take() else { return };
        if self.entries.len() == LATEST_ENTRIES {
            self.entries.pop_front();
        }
        self.entries.push_back((entry.clone(), place));
    }
}

/// Describes the first command that a restore to `point` leaves out.
pub fn first_write(entry: &Entry, point: PointInTime) -> Option<String> {
    let first = match point {
        PointInTime::Before(place) => place.ordinal,
        PointInTime::At(_) | PointInTime::Latest => 1,
    };
    let numbered = (1..).zip(writes(entry)).skip_while(|(ordinal, _)| *ordinal < first);
    let (ordinal, write) = numbered.into_iter().find(|(_, write)| write.write.command().is_some())?;
    let place = WritePlace { index: entry.position.index, ordinal };
    Some(line(place, stamp_ms(entry)?, &write))
}

fn line(place: WritePlace, stamp_ms: u64, write: &UserWrite) -> String {
    let calls = write.write.command().map_or(&[][..], |command| command.calls());
    let key =
        calls.first().and_then(|call| call.spec.keys_in(&call.arguments()).next().map(|key| key.to_vec()));
    let key = key.map_or_else(String::new, |key| format!(" {}", key.escape_ascii()));
    let WritePlace { index, ordinal } = place;
    let (time, user) = (time_of(stamp_ms), write.caller.login().user.escape_ascii());
    format!("{time:.3}  {index}.{ordinal}  {user}  {}{key}", describe(calls, false))
}
