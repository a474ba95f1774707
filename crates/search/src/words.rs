//! Reads the arguments of a command one after the other.

use std::str::FromStr;

use crate::error::{SearchError, lack, refuse, shown};

/// No number has a longer text, and no keyword either.
const WORD_BYTES_MAX: usize = 400;

/// The arguments that are left.
pub(crate) struct Words<'a, 'b>(pub(crate) &'b [&'a [u8]]);

impl<'a, 'b> Words<'a, 'b> {
    /// The next argument, which belongs to this option.
    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8], SearchError> {
        self.0
            .split_off_first()
            .copied()
            .map_or_else(|| refuse(format_args!("{option} lacks an argument")), Ok)
    }

    /// The next arguments, which belong to this option.
    pub(crate) fn values<const COUNT: usize>(
        &mut self,
        option: &str,
    ) -> Result<[&'a [u8]; COUNT], SearchError> {
        let values = self.0.split_off(..COUNT).and_then(<[_]>::as_array).copied();
        values.map_or_else(|| refuse(format_args!("{option} needs {COUNT} arguments")), Ok)
    }

    /// The next argument in upper case.
    pub(crate) fn keyword(&mut self) -> Option<String> {
        self.0.split_off_first().map(|word| upper(word))
    }

    /// Skips the next argument if it is this keyword.
    pub(crate) fn takes(&mut self, keyword: &str) -> bool {
        let is_next = self.0.first().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()));
        self.0 = &self.0[usize::from(is_next)..];
        is_next
    }

    pub(crate) fn count(&mut self, option: &str) -> Result<usize, SearchError> {
        count(self.value(option)?, option)
    }

    pub(crate) fn amount(&mut self, option: &str) -> Result<f64, SearchError> {
        amount(self.value(option)?, option)
    }

    /// A count, and as many arguments.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'b [&'a [u8]], SearchError> {
        let count = self.count(option)?;
        let list = self.0.split_off(..count);
        list.map_or_else(
            || refuse(format_args!("{option} announces {count} arguments, but fewer follow")),
            Ok,
        )
    }

    pub(crate) fn language(&mut self) -> Result<(), SearchError> {
        match self.takes("ENGLISH") {
            true => Ok(()),
            false => lack(format_args!("stems for the LANGUAGE {}", shown(self.value("LANGUAGE")?))),
        }
    }
}

pub(crate) fn upper(word: &[u8]) -> String {
    shown(word).to_ascii_uppercase()
}

fn parsed<T: FromStr>(word: &[u8]) -> Option<T> {
    (word.len() <= WORD_BYTES_MAX).then(|| str::from_utf8(word).ok()?.parse().ok())?
}

/// A number or an infinity. Zero has no sign, so that equal numbers have equal bits.
pub(crate) fn number(word: &[u8]) -> Option<f64> {
    parsed::<f64>(word).filter(|number| !number.is_nan()).map(|number| number + 0.0)
}

pub(crate) fn count(word: &[u8], option: &str) -> Result<usize, SearchError> {
    let wrong = || refuse(format_args!("{option} needs an integer of at least 0, not `{}`", shown(word)));
    parsed(word).map_or_else(wrong, Ok)
}

pub(crate) fn amount(word: &[u8], option: &str) -> Result<f64, SearchError> {
    let wrong = || refuse(format_args!("{option} needs a number of at least 0, not `{}`", shown(word)));
    number(word).filter(|number| *number >= 0.0 && number.is_finite()).map_or_else(wrong, Ok)
}
