//! The constants of a program. The compiler hashes their strings and adds up their charges, so that a run
//! loads all of them with one copy. A script of a job queue has hundreds of constants, and uses few in a run.
//!
//! **The charges are part of the log format**, because they decide whether a script is stopped and undone.

use crate::strings::{HashedTexts, Strings};
use crate::value::{Text, Value};

/// What loading costs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charge {
    pub(crate) steps: u64,
    pub(crate) bytes: u64,
    pub(crate) cost_units: u64,
}

impl Charge {
    fn of_text(length: usize) -> Self {
        let bytes = length as u64;
        Self { steps: 1 + bytes / 16, bytes: bytes + 16, cost_units: HashedTexts::cost_units(length) }
    }
}

/// The numbers and strings in the source of a program.
#[derive(Debug, Default)]
pub(crate) struct Constants {
    /// A [`Text`] here is an index in `texts`.
    values: Vec<Value>,
    texts: HashedTexts,
    charge: Charge,
}

impl Constants {
    /// Returns the index of the new constant.
    pub(crate) fn push_number(&mut self, number: f64) -> u32 {
        self.push(Value::Number(number))
    }

    /// Returns the index of the new constant.
    pub(crate) fn push_text(&mut self, text: &[u8]) -> u32 {
        let Charge { steps, bytes, cost_units } = Charge::of_text(text.len());
        self.charge.steps += steps;
        self.charge.bytes += bytes;
        self.charge.cost_units += cost_units;
        let text = self.texts.push(text);
        self.push(Value::Text(text))
    }

    fn push(&mut self, value: Value) -> u32 {
        self.values.push(value);
        self.values.len() as u32 - 1
    }

    /// The sum of [`Self::charges`].
    pub(crate) fn charge(&self) -> Charge {
        self.charge
    }

    /// The charge for each string, in the order of the source. Numbers are free.
    pub(crate) fn charges(&self) -> impl Iterator<Item = Charge> {
        self.texts.lengths().map(Charge::of_text)
    }

    /// Appends the constants to those of a machine. The caller has paid their charge.
    pub(crate) fn load(&self, strings: &mut Strings, loaded: &mut Vec<Value>) {
        let Text(first) = strings.add_hashed(&self.texts);
        loaded.extend(self.values.iter().map(|value| match *value {
            Value::Text(Text(index)) => Value::Text(Text(first + index)),
            number => number,
        }));
    }
}
