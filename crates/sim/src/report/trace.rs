//! The trace of a run: one line per event. A line is written as soon as its event happens, and only tests
//! keep the lines in memory. Tracing does not change a run.

use std::fmt::{self, Write as _};
use std::io;
use std::ops::Range;

use crate::world::schedule::Micros;

/// Explains the trace; printed above it.
pub const LEGEND: &str = "\
# seconds.micros  event
#   n2@5 leader last=9 commit=9 …      node 2 leads term 5; printed when role or term change
#   n2 ← n1 …                          node 2 receives a message from node 1
#   n1 ⇥ n2 …                          a message is lost;  ⇉ duplicated
#   n2 ⇩ w7 2@1..4@1                   write 7 with the entries 2 to 4 of term 1 is synced
#   c3 calls a1 append …               client 3 starts a call;  c3 → n2 …  sends a request;  c3 ← …  gets the reply
#   committed 4@1 #17 a1 3.9;          entry 4 is committed; effect 17 is the write with the token 3.9
#   ‼ …                                a fault begins or ends;  ✗ …  an invariant is violated
";

/// The legend of the lines that only a complete trace has (`Trace::with_all`).
pub const LEGEND_OF_ALL: &str = "\
#   n1 → n2 …                          a message is sent
#   n2 ⇓ w7 2@1..4@1                   a write starts
#   heartbeats, and every change of last, commit or applied
";

#[derive(Default)]
enum Sink {
    #[default]
    Off,
    Kept(String),
    Streamed(Box<dyn io::Write>),
}

pub struct Trace {
    sink: Sink,
    window: Range<Micros>,
    has_all: bool,
    line: String,
}

impl Default for Trace {
    fn default() -> Self {
        Self { sink: Sink::Off, window: 0..Micros::MAX, has_all: false, line: String::new() }
    }
}

impl Trace {
    /// Keeps every line, for tests.
    pub fn kept() -> Self {
        Self { sink: Sink::Kept(String::new()), has_all: true, ..Self::default() }
    }

    /// Writes each line at once and keeps nothing. Leaves out heartbeats, and shows a delivered message only
    /// when it arrives, not when it is sent.
    pub fn streamed(to: impl io::Write + 'static) -> Self {
        Self { sink: Sink::Streamed(Box::new(to)), ..Self::default() }
    }

    /// Includes every line, also heartbeats and sent messages.
    #[must_use]
    pub fn with_all(mut self) -> Self {
        self.has_all = true;
        self
    }

    /// Limits the trace to this part of the run.
    #[must_use]
    pub fn within(mut self, window: Range<Micros>) -> Self {
        self.window = window;
        self
    }

    pub fn is_on(&self) -> bool {
        !matches!(self.sink, Sink::Off)
    }

    pub fn has_all(&self) -> bool {
        self.has_all && self.is_on()
    }

    /// Adds a line. The arguments are formatted only if the trace is on.
    pub fn line(&mut self, now: Micros, what: fmt::Arguments<'_>) {
        if !self.is_on() || !self.window.contains(&now) {
            return;
        }
        self.line.clear();
        let written = writeln!(self.line, "{:>4}.{:06} {what}", now / 1_000_000, now % 1_000_000);
        written.expect("a String takes every line");
        match &mut self.sink {
            Sink::Off => {}
            Sink::Kept(text) => text.push_str(&self.line),
            Sink::Streamed(to) => {
                // The reader has closed the pipe (`| head`); the run continues without a trace.
                if to.write_all(self.line.as_bytes()).is_err() {
                    self.sink = Sink::Off;
                }
            }
        }
    }

    pub fn into_text(self) -> String {
        match self.sink {
            Sink::Kept(text) => text,
            Sink::Off | Sink::Streamed(_) => String::new(),
        }
    }
}
