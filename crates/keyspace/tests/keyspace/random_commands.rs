//! Random commands from the forms in `frozen_commands.txt`. Any change here changes the digests in
//! `frozen_commands.rs`.

use quorate_keyspace::{Call, Command, mix};

use crate::checked::{call, transaction};

/// How often a command is drawn, on average.
const DRAWS: usize = 40;

/// The commands below this heading of the file.
pub(crate) fn family(name: &str) -> Vec<&'static str> {
    let (_, rest) = include_str!("frozen_commands.txt").split_once(&format!("\n[{name}]\n")).unwrap();
    rest.lines().take_while(|line| !line.is_empty()).collect()
}

/// A source of commands that is the same in each run.
#[derive(Default)]
pub(crate) struct Draws {
    draws: u64,
}

impl Draws {
    /// The number of commands in a run of these forms.
    pub(crate) fn count(lines: &[&str]) -> usize {
        (1 + DRAWS) * lines.len()
    }

    /// A run has each command once, in the order of the file, and then random commands and transactions.
    pub(crate) fn command(&mut self, lines: &[&str], number: usize) -> Command {
        match lines.get(number) {
            Some(line) => Command::Single(self.call(line)),
            None if self.below(10) == 0 => transaction((0..3).map(|_| self.draw(lines)).collect()),
            None => Command::Single(self.draw(lines)),
        }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.draws += 1;
        (mix(self.draws) % end as u64) as usize
    }

    /// The head of the file explains the placeholders.
    fn word(&mut self, form: &str) -> String {
        let choices = Vec::from_iter(form.split('/'));
        let choice = choices[self.below(choices.len())];
        let expand = |character| match character {
            '§' => self.below(3).to_string(),
            '%' => self.below(20).to_string(),
            '‰' => self.below(1_000).to_string(),
            '…' => "long ".repeat([0, 1, 20, 60, 900][self.below(5)]),
            '∞' => String::from_iter((0..[3, 3, 3, 12_000][self.below(4)]).map(|at| format!("Ä{at},"))),
            '·' => " ".to_owned(),
            '¶' => "\n".to_owned(),
            other => other.to_string(),
        };
        choice.chars().map(expand).collect()
    }

    fn call(&mut self, line: &str) -> Call {
        let (first, repeated) = line.split_once(" × ").unwrap_or((line, ""));
        let count = [1, 1, 3, 10, 150][self.below(5)];
        let forms = first.split(' ').chain((0..count).flat_map(|_| repeated.split_whitespace()));
        let words = Vec::from_iter(forms.map(|form| self.word(form)).filter(|word| !word.is_empty()));
        call(&Vec::from_iter(words.iter().map(String::as_str)))
    }

    fn draw(&mut self, lines: &[&str]) -> Call {
        let line = lines[self.below(lines.len())];
        self.call(line)
    }
}
