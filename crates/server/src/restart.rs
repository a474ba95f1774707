//! A process that restarts itself with `exec`, and what must not collide with that: its `ready` line, and its
//! exit after a failure. With one group, the supervisor's thread can restart the process at any time.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_basis::log_output;
use tracing::{error, info, warn};

use crate::replica::running_write;

/// Exit code: the server cannot start, or cannot continue.
pub(crate) const EXIT_REFUSED: u8 = 1;
/// An environment variable. It tells a restarted process that its predecessor has already printed `ready`.
const READY_PRINTED: &str = "QUORATE_READY_SAID";
/// `QUORATE_LOG` and JSON logs know these lines by this name.
const LOG_TARGET: &str = "quorate::serve";

/// How long a restart waits for the line `ready` to be written. Standard output may be blocked.
const PRINT_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadyLine {
    NotDue,
    Printing,
    Printed,
}

/// Locked during `exec`, so the process does not begin to print the line then.
static READY_LINE: Mutex<ReadyLine> = Mutex::new(ReadyLine::NotDue);
static HAS_PRINTED: Condvar = Condvar::new();

fn ready_line() -> MutexGuard<'static, ReadyLine> {
    READY_LINE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Set when the server has stopped for good.
static HAS_STOPPED: AtomicBool = AtomicBool::new(false);

/// From now on, the supervisor's thread cannot restart the process.
pub(crate) fn forbid_restart() {
    HAS_STOPPED.store(true, Ordering::Relaxed);
}

/// Restarts the server: replaces this process by the same command (`exec`). If the server has been stopped,
/// waits for the end of the process instead.
pub fn replace_process(why: &str) -> ExitCode {
    while HAS_STOPPED.load(Ordering::Relaxed) {
        std::thread::park();
    }
    info!(target: LOG_TARGET, "this server restarts {why}");
    log_output::finish();
    // If a package manager has replaced the binary, its old path ends with " (deleted)". The link in `/proc`
    // still leads to the running binary, but would change the name of the process.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let error = {
        // A line that is being written could arrive just before `exec`, and would be printed again after it.
        let waited =
            HAS_PRINTED.wait_timeout_while(ready_line(), PRINT_WAIT, |it| *it == ReadyLine::Printing);
        let (line, _) = waited.unwrap_or_else(PoisonError::into_inner);
        command.envs((*line == ReadyLine::Printed).then_some((READY_PRINTED, "1")));
        command.exec()
    };
    error!(target: LOG_TARGET, "this server stops, because it could not restart ({error}): start it again");
    ExitCode::from(EXIT_REFUSED)
}

/// Does not return if another thread is restarting the process. Linux starts no thread during `exec`, so a
/// failure at that time may be caused by the restart, and an exit would cancel the restart.
pub(crate) fn wait_for_restart() {
    drop(ready_line());
}

/// Makes every panic exit the process, because the memory of the process can no longer be trusted.
pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        wait_for_restart();
        // The message goes through the log output. A direct write to standard error would block if nothing
        // reads it, and this process would not end.
        error!(target: LOG_TARGET, "{panic}");
        running_write::note_panic();
        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            error!(target: LOG_TARGET, "{trace}");
        }
        log_output::finish();
        std::process::exit(i32::from(EXIT_REFUSED));
    }));
}

/// Prints the line `ready`, unless this process has printed it before it restarted itself.
pub fn print_ready_line(line: String) {
    if std::env::var_os(READY_PRINTED).is_some() {
        return;
    }
    *ready_line() = ReadyLine::Printing;
    // A separate thread prints the line, so that the server does not block if nothing reads standard output.
    std::thread::spawn(move || {
        let mut out = io::stdout().lock();
        if let Err(error) = writeln!(out, "{line}").and_then(|()| out.flush()) {
            warn!(target: LOG_TARGET, "standard output cannot be written: {error}");
        }
        // If this were set earlier, a restart could end this thread, and the line would never be printed.
        *ready_line() = ReadyLine::Printed;
        HAS_PRINTED.notify_all();
    });
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;

    /// The test runs itself as a child process, which adds a byte to a file at each of its starts.
    #[test]
    fn a_thread_that_cannot_start_during_a_restart_does_not_end_the_process() {
        const STARTS: u64 = 100;
        let Some(path) = std::env::var_os("FILE_OF_STARTS") else {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.arg("restart::tests::").env("FILE_OF_STARTS", file.path()).output().unwrap();
            return assert_eq!(file.as_file().metadata().unwrap().len(), STARTS);
        };
        let mut file = File::options().append(true).open(path).unwrap();
        file.write_all(b".").unwrap();
        if file.metadata().unwrap().len() < STARTS {
            exit_on_panic();
            let (started, has_started) = channel();
            thread::spawn(move || while started.send(thread::spawn(|| ()).join()).is_ok() {});
            has_started.recv().unwrap().unwrap();
            replace_process("for a test");
        }
    }
}
