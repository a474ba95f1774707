//! Finds the writes that change nothing, and so need no log entry.

use quorate_lua::Edition;

use super::by_number;
use crate::databases::keyspace::Keyspace;
use crate::databases::scripts::split_head;
use crate::execution::command::Call;
use crate::execution::flags::Flags;

impl Keyspace {
    /// The read-only form of a write, if the write changes nothing: it stores no result, or runs a known
    /// script that has the flag `no-writes`.
    pub fn as_read(&self, call: &Call) -> Option<Call> {
        let (number, changes_nothing) = call.spec.read_form?;
        if !changes_nothing(self, &call.arguments()) {
            return None;
        }
        let mut read = call.clone();
        read.spec = by_number(number)?;
        Some(read)
    }

    /// Whether this command is known to change no key: it has a read-only form, or its script declares
    /// `no-writes`. The script need not be stored yet.
    pub fn changes_no_key(&self, call: &Call) -> bool {
        let is_plain = |text| {
            split_head(text, Edition::Exact).is_ok_and(|(flags, _)| flags.is_some_and(|it| it.no_writes))
        };
        self.as_read(call).is_some()
            || call.spec.has(Flags::HAS_SCRIPT) && call.first_argument().is_some_and(is_plain)
    }
}
