//! Limits the number of connections by closing the oldest.

use std::collections::VecDeque;

use tokio::task::{AbortHandle, spawn_local};

/// Tasks of which only the newest ones keep running, so that idle connections cannot lock other clients out.
#[derive(Default)]
pub struct Newest(VecDeque<AbortHandle>);

impl Newest {
    /// Starts a local task. If more than `most` tasks run then, the oldest one is aborted.
    pub fn spawn<T: 'static>(&mut self, most: usize, task: impl Future<Output = T> + 'static) {
        self.add(most, spawn_local(task).abort_handle());
    }

    /// Like [`Self::spawn`], for a task that has been started.
    pub(crate) fn add(&mut self, most: usize, task: AbortHandle) {
        self.0.push_back(task);
        if self.count_running() > most {
            self.0.pop_front().inspect(AbortHandle::abort);
        }
    }

    pub(crate) fn count_running(&mut self) -> usize {
        self.0.retain(|task| !task.is_finished());
        self.0.len()
    }
}
