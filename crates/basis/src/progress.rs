//! Shows the progress of a long operation: as a bar on a terminal, and otherwise as an occasional line.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// The shortest time between two updates of the bar.
const DRAW_EVERY: Duration = Duration::from_millis(100);
/// The shortest time between two progress lines, if there is no terminal.
const SAY_EVERY: Duration = Duration::from_secs(2);

/// The progress of one operation. The bar disappears when this value is dropped.
pub struct Progress<'a> {
    step: String,
    is_terminal: bool,
    shown: Instant,
    is_drawn: bool,
    say: &'a dyn Fn(&str),
}

impl<'a> Progress<'a> {
    /// Shows nothing if the operation is short. `say` gets the lines if there is no terminal.
    pub fn new(step: String, say: &'a dyn Fn(&str)) -> Self {
        let is_terminal = io::stderr().is_terminal();
        Self { step, is_terminal, shown: Instant::now(), is_drawn: false, say }
    }

    /// Sets the name of the next step.
    pub fn rename(&mut self, step: String) {
        self.step = step;
    }

    /// Reports that `done` of `total` bytes are done. The total may be an estimate, and is 0 if it is not
    /// known.
    pub fn at(&mut self, done: u64, total: u64) {
        if self.is_due() {
            self.show(&format!("{}: {}", self.step, bytes_done(done, total)), done, total);
        }
    }

    /// Shows the name of the current step, at once if it has changed. `how_far` is the amount done and the
    /// total, in any unit.
    pub fn step(&mut self, step: &str, how_far: Option<(u64, u64)>) {
        let is_new = self.step != step;
        if !is_new && (how_far.is_none() || !self.is_due()) {
            return;
        }
        self.shown = Instant::now();
        step.clone_into(&mut self.step);
        match how_far {
            Some((done, total)) => self.show(&format!("{step}: {}", percent(done, total, "")), done, total),
            None if self.is_terminal => self.draw(step),
            None => (self.say)(step),
        }
    }

    fn is_due(&mut self) -> bool {
        let is_due = self.shown.elapsed() >= if self.is_terminal { DRAW_EVERY } else { SAY_EVERY };
        if is_due {
            self.shown = Instant::now();
        }
        is_due
    }

    fn show(&mut self, line: &str, done: u64, total: u64) {
        if !self.is_terminal {
            return (self.say)(line);
        }
        let filled = done.saturating_mul(30).checked_div(total).unwrap_or(0).min(30);
        self.draw(&format!("[{:30}] {line}", "#".repeat(filled as usize)));
    }

    /// Replaces the line on the terminal.
    fn draw(&mut self, line: &str) {
        self.is_drawn = true;
        // A failure is ignored, because it cannot be reported.
        let _ = write!(io::stderr().lock(), "\r\x1b[K{line}");
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        if self.is_drawn {
            self.draw("");
        }
    }
}

/// Formats the progress in MiB. The total is left out if it is not known, or if `done` exceeds it.
fn bytes_done(done: u64, total: u64) -> String {
    if total == 0 || done > total {
        return format!("{} MiB", done >> 20);
    }
    percent(done >> 20, total >> 20, " MiB")
}

/// Formats the progress as a percentage. The result is at most 100 %, even if the total was too low.
fn percent(done: u64, total: u64, unit: &str) -> String {
    let total = if total == 0 { 0 } else { total.max(done) };
    let percent = done.saturating_mul(100).checked_div(total).unwrap_or(0);
    format!("{percent} %, {done} of {total}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_a_percentage_and_two_numbers() {
        assert_eq!(percent(0, 0, ""), "0 %, 0 of 0");
        assert_eq!(percent(5, 20, " MiB"), "25 %, 5 of 20 MiB");
    }

    #[test]
    fn progress_is_never_above_100_percent() {
        assert_eq!(bytes_done(2 << 20, 4 << 20), "50 %, 2 of 4 MiB");
        assert_eq!(bytes_done(7 << 20, 3 << 20), "7 MiB");
        assert_eq!(percent(7, 3, ""), "100 %, 7 of 7");
    }
}
