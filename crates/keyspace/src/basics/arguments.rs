//! The arguments of a command.

/// The arguments of a command without its name (and without the name of its subcommand).
pub type Args<'a> = [&'a [u8]];

/// Compares an argument with a word in lower case, ignoring the case of the argument.
pub fn is_word(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}
