//! Decides when a shared connection sends its output. Waking a server costs as much as many commands, and so
//! does a sync of its log. So while a thread still has clients to serve, their commands are collected. A
//! thread that would otherwise sleep never waits, and neither does a single client.

use std::cell::Cell;
use std::pin::pin;
use std::task::Context;

use tokio::task::yield_now;

/// The most rounds for which output waits. In one round, the thread polls its sockets and runs up to 61
/// tasks.
const ROUNDS_MAX: u32 = 8;

thread_local! {
    /// How often this thread has served a client. The number wraps around.
    static TURNS: Cell<u32> = const { Cell::new(0) };
}

/// Notes that the calling thread has served a client.
pub(crate) fn count_turn() {
    TURNS.set(TURNS.get().wrapping_add(1));
}

/// The state of one shared connection.
#[derive(Default)]
pub(crate) struct Batching {
    /// The rounds for which the output has waited.
    rounds: u32,
    /// [`TURNS`] at the beginning of the last round.
    turns: u32,
    /// The last batch had several writes, so several clients are active.
    had_company: bool,
}

impl Batching {
    /// Whether the output should wait for more. If so, the task is woken after the next round. `writes` is
    /// the result of [`Multiplexer::delayable_writes`](quorate_multiplex::Multiplexer::delayable_writes).
    pub(crate) fn waits(&mut self, writes: Option<usize>, context: &mut Context<'_>) -> bool {
        let is_busy = std::mem::replace(&mut self.turns, TURNS.get()) != TURNS.get();
        let is_worthwhile = writes.is_some_and(|writes| writes > 1 || self.had_company);
        if is_busy && is_worthwhile && self.rounds < ROUNDS_MAX {
            self.rounds += 1;
            // Unlike a plain wakeup, this one comes only after the runtime has polled the sockets.
            return pin!(yield_now()).poll(context).is_pending();
        }
        (self.rounds, self.had_company) = (0, writes.is_none_or(|writes| writes > 1));
        false
    }
}
