//! What a router keeps of a command in flight.

use bytes::Bytes;
use quorate_keyspace::commands::is_word;

use crate::target::WRAPPED_AT;

/// A command on keys that is in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentCommand {
    /// For reporting a `CROSSSLOT` error to the operator.
    pub(crate) name: CommandName,
    /// The encoded command, for sending it again after a split. Empty if the router would not do that.
    pub(crate) copy: Bytes,
}

/// The beginning of a command's first word, padded with zeros. It is a copy, because the word itself would
/// keep a whole buffer in memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommandName([u8; 24]);

impl CommandName {
    /// The name of this command. For `ONCE`, the name of the wrapped command.
    pub(crate) fn of(words: &[Bytes]) -> Self {
        let is_wrapped = words.len() > WRAPPED_AT && is_word(&words[0], "once");
        let mut name = Self::default();
        let word = words.get(if is_wrapped { WRAPPED_AT } else { 0 });
        name.0.iter_mut().zip(word.into_iter().flatten()).for_each(|(own, byte)| *own = *byte);
        name
    }

    /// The name in upper case, if this answer refuses the command because of the slots of its keys.
    pub(crate) fn if_cross_slot(self, answer: &[u8]) -> Option<String> {
        let is_refused = answer.starts_with(b"-CROSSSLOT") || answer.starts_with(b"-WRONGGROUP");
        let letters = self.0.iter().take_while(|byte| byte.is_ascii_alphabetic() || **byte == b'_');
        is_refused.then(|| letters.map(|byte| char::from(byte.to_ascii_uppercase())).collect())
    }
}
