//! The log output of a server (not the Raft log): on standard error as text or JSON, and the latest lines in
//! memory for `LOG`.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use clap::ValueEnum;
use serde_json::json;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber, warn};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

use crate::clock::now_ms;
use crate::settings::unquoted;
use crate::wording::utc;

/// The most lines that are kept in memory.
const LINES_MAX: usize = 1_000;
/// The most lines that wait for standard error. Further lines are kept only in memory.
const WAITING_MAX: usize = 1_000;
/// The longest time that an exiting process waits until the waiting lines are written.
const END_WAIT: Duration = Duration::from_secs(1);

static WAITING: OnceLock<SyncSender<Waiting>> = OnceLock::new();
/// The number of lines that were dropped because the queue was full.
static MISSING: AtomicUsize = AtomicUsize::new(0);
/// The part of a machine that this process is, such as `group 2`.
static PART: OnceLock<String> = OnceLock::new();
static LATEST: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// `--log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One line of text for each message.
    Text,
    /// One JSON object on each line.
    Json,
}

/// Names this process in each line on standard error, because the processes of a machine share that stream.
pub fn name_part(part: String) {
    let _ = PART.set(part);
}

/// Starts the log output. `QUORATE_LOG` sets the log level, as `RUST_LOG` does elsewhere: `debug`, or
/// `info,quorate::peers=debug`.
pub fn start(format: LogFormat) {
    write_on_thread();
    let (levels, _) = levels();
    let lines = tracing_subscriber::fmt::layer().with_writer(|| StandardError).with_target(false);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(io::stderr().is_terminal()).map_event_format(WithPart).boxed(),
        LogFormat::Json => lines.event_format(JsonLines).boxed(),
    };
    let latest = tracing_subscriber::fmt::layer().with_writer(|| Latest).with_ansi(false).with_target(false);
    tracing_subscriber::registry().with(lines.and_then(latest).with_filter(levels)).init();
}

/// The log levels that `QUORATE_LOG` sets, and a warning if its value is invalid.
pub(crate) fn levels() -> (Targets, Option<String>) {
    let usual = Targets::new().with_default(tracing::Level::INFO);
    let text = std::env::var("QUORATE_LOG").unwrap_or_default();
    let parts: Vec<&str> =
        unquoted(&text).split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    if parts.is_empty() {
        return (usual, None);
    }
    // The parser would take an unknown word, such as `verbose`, as a module name, and log only that module.
    let is_valid = |part: &&str| {
        part.contains('=') || part.starts_with("quorate") || part.parse::<LevelFilter>().is_ok()
    };
    match parts.join(",").parse() {
        Ok(levels) if parts.iter().any(is_valid) => (levels, None),
        Ok(_) | Err(_) => {
            let warning = format!(
                "QUORATE_LOG: {text:?} is not a log level, so info is used. Write error, warn, info, debug \
                 or trace"
            );
            (usual, Some(warning))
        }
    }
}

/// Moves the writing of standard error to a thread, so that a command continues even if nothing reads
/// standard error. Does nothing on a terminal, where messages and the progress bar must stay in order.
pub fn write_aside() {
    if !io::stderr().is_terminal() {
        write_on_thread();
    }
}

fn write_on_thread() {
    let (waiting, for_writing) = sync_channel(WAITING_MAX);
    if WAITING.set(waiting).is_ok() {
        std::thread::spawn(move || write_lines(&for_writing));
    }
}

/// Writes a plain line, which is not a log event, to standard error. A failure is ignored.
pub fn say(line: &str) {
    let _ = match WAITING.get() {
        Some(_) => StandardError.write_all(line.as_bytes()),
        None => io::stderr().lock().write_all(line.as_bytes()),
    };
}

/// Waits until all lines are written, for at most `END_WAIT`. Call this function before the process exits.
pub fn finish() {
    let (written, are_written) = sync_channel(1);
    let is_asked = WAITING.get().is_some_and(|waiting| waiting.try_send(Waiting::Asks(written)).is_ok());
    if is_asked {
        // If nothing reads standard error, the lines are lost.
        let _ = are_written.recv_timeout(END_WAIT);
    }
}

/// An item for the thread that writes to standard error.
enum Waiting {
    Line(Vec<u8>),
    /// A request to report when all earlier lines are written.
    Asks(SyncSender<()>),
}

/// Writes the lines to standard error. This function runs in its own thread, because the server must not
/// block if nothing reads its log output.
fn write_lines(lines: &Receiver<Waiting>) {
    loop {
        let next = lines.try_recv().or_else(|_| {
            let missing = MISSING.swap(0, Ordering::Relaxed);
            if missing > 0 {
                warn!("{missing} lines of the log are missing here, because nothing read them. `LOG` shows the latest ones");
            }
            lines.recv()
        });
        match next {
            // Without standard error, there are still the lines in memory.
            Ok(Waiting::Line(line)) => drop(io::stderr().write_all(&line)),
            Ok(Waiting::Asks(written)) => drop(written.send(())),
            Err(_) => return,
        }
    }
}

struct StandardError;

impl io::Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_taken =
            WAITING.get().is_some_and(|waiting| waiting.try_send(Waiting::Line(line.to_vec())).is_ok());
        if !is_taken {
            MISSING.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The latest lines, the oldest first.
pub fn latest(count: usize) -> Vec<String> {
    let lines = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    lines.iter().skip(lines.len().saturating_sub(count)).cloned().collect()
}

/// A writer that keeps the latest lines in memory.
struct Latest;

impl io::Write for Latest {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut lines = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.len() >= LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(line).trim_end().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A format for text that begins each line with [`PART`].
struct WithPart<F>(F);

impl<S, N, F> FormatEvent<S, N> for WithPart<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        PART.get().iter().try_for_each(|part| write!(out, "[{part}] "))?;
        self.0.format_event(context, out, event)
    }
}

struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut message = Message(String::new());
        event.record(&mut message);
        let metadata = event.metadata();
        // An event without a name is named after its place in the code, which is not stable. Use its target
        // instead.
        let name = metadata.name().split(' ').next().filter(|name| *name != "event");
        let mut line = json!({
            "time": utc(now_ms()),
            "level": metadata.level().as_str(),
            "event": name.unwrap_or_else(|| metadata.target()),
            "message": message.0,
        });
        if let Some(part) = PART.get() {
            line["part"] = json!(part);
        }
        writeln!(out, "{line}")
    }
}

struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            // Writing to a string does not fail.
            let _ = write!(self.0, "{value:?}");
        }
    }
}
