//! One child process of the supervisor, and the pause before its restart.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use quorate::{Assignment, LAST_SNAPSHOT_WAIT};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tracing::warn;

/// Precedes the last argument of a child.
pub(crate) const ASSIGNMENT_FLAG: &str = "--assignment";
/// How long a child may take to stop before it is killed. A server needs up to 2 s, and a proxy up to 10 s.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(12);
/// A child that has run this long has started successfully, so its end does not count as a failed start.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// The pause before the second restart in a row. Each further pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A child is failing after it has ended this often in a row.
const FAILING_AFTER: u32 = 3;

/// A command that runs the supervisor's own binary. If a package manager has replaced the file, the link in
/// `/proc` still leads to the running version.
pub(crate) fn own_binary() -> Command {
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    command.arg0(std::env::args_os().next().unwrap_or_default());
    command
}

/// A running child. It stops when its standard input ends, so it does not outlive the supervisor.
pub(crate) struct Process {
    pid: Option<Pid>,
    started: Instant,
    has_ended: watch::Receiver<bool>,
    is_stopping: Rc<Cell<bool>>,
}

impl Process {
    /// Starts this binary with the supervisor's arguments and this assignment. `ended` is notified when the
    /// child ends. Returns the pipes to the child, too.
    pub(crate) fn start(
        assignment: &Assignment,
        ended: Rc<Notify>,
    ) -> io::Result<(Self, ChildStdin, ChildStdout)> {
        let mut command = own_binary();
        command
            .args(std::env::args_os().skip(1))
            .arg(ASSIGNMENT_FLAG)
            .arg(serde_json::to_string(assignment)?);
        // With a process group of its own, the child does not get the terminal's Ctrl-C before its turn.
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let ((tell, has_ended), is_stopping) = (watch::channel(false), Rc::new(Cell::new(false)));
        let (name, is_expected) = (name_of(assignment.group), Rc::clone(&is_stopping));
        tokio::task::spawn_local(async move {
            let how = child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string());
            if !is_expected.get() {
                warn!("the process of {name} has ended ({how}), and is started again");
            }
            tell.send_replace(true);
            ended.notify_one();
        });
        Ok((Self { pid, started: Instant::now(), has_ended, is_stopping }, input, output))
    }

    pub(crate) fn has_ended(&self) -> bool {
        *self.has_ended.borrow()
    }

    /// Tells the child to stop without a last snapshot, and waits for its end.
    pub(crate) async fn stop(&self) {
        self.stop_by(Signal::INT, STOP_WAIT).await;
    }

    /// Like [`Self::stop`], but a server may write a snapshot for its next start.
    pub(crate) async fn stop_for_restart(&self) {
        self.stop_by(Signal::TERM, STOP_WAIT + LAST_SNAPSHOT_WAIT).await;
    }

    async fn stop_by(&self, signal: Signal, wait: Duration) {
        let mut has_ended = self.has_ended.clone();
        self.is_stopping.set(true);
        self.signal(signal);
        if timeout(wait, has_ended.wait_for(|has_ended| *has_ended)).await.is_err() {
            self.kill();
            // The sender sets the value before it is dropped.
            let _ = has_ended.wait_for(|has_ended| *has_ended).await;
        }
    }

    pub(crate) fn kill(&self) {
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        // Once the child has ended, its process id may belong to another process.
        if let Some(pid) = self.pid.filter(|_| !self.has_ended()) {
            // This fails only if the child is ending anyway.
            let _ = kill_process(pid, signal);
        }
    }
}

/// The name of a child in the log output: `group 2`, or `proxy` for the group 0.
pub(crate) fn name_of(group: u8) -> String {
    if group == 0 { "proxy".to_owned() } else { format!("group {group}") }
}

/// How often a child has ended by itself, and when it may start again.
#[derive(Default)]
pub(crate) struct Restarts {
    pub(crate) total: u64,
    in_a_row: u32,
    not_before: Option<Instant>,
}

impl Restarts {
    /// Notes that a child has ended, or could not be started (`None`).
    pub(crate) fn note_end(&mut self, process: Option<&Process>) {
        if process.is_some_and(|process| process.is_stopping.get()) {
            return;
        }
        self.note_running(process);
        let pause = self.in_a_row.checked_sub(1).map(|doublings| PAUSE_MIN * (1 << doublings.min(8)));
        self.not_before = pause.map(|pause| Instant::now() + pause.min(PAUSE_MAX));
        (self.total, self.in_a_row) = (self.total + 1, self.in_a_row.saturating_add(1));
    }

    /// Forgets the failed starts once a child has run for some time.
    pub(crate) fn note_running(&mut self, process: Option<&Process>) {
        if process.is_some_and(|process| process.started.elapsed() >= STABLE_AFTER) {
            self.forgive();
        }
    }

    /// Forgets the failed starts, because their cause is gone.
    pub(crate) fn forgive(&mut self) {
        (self.in_a_row, self.not_before) = (0, None);
    }

    pub(crate) fn may_start(&self) -> bool {
        self.not_before.is_none_or(|not_before| Instant::now() >= not_before)
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.in_a_row >= FAILING_AFTER
    }
}
