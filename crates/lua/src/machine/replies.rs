//! Converts the replies of commands to Lua values, and the result of a script to a reply.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::{Fail, Machine, Outcome, Result};
use crate::value::{Text, Value, to_integer};

/// The deepest nesting of lists in a result. Deeper lists are cut off.
const DEPTH_MAX: usize = 100;

/// The reply of a command or of a script.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The null value or the null array.
    Nil,
    /// A whole number.
    Integer(i64),
    /// Bytes.
    Text(Vec<u8>),
    /// A status, for example `OK`.
    Status(Vec<u8>),
    /// An error, which begins with its class, such as `ERR`.
    Error(Vec<u8>),
    /// Several replies.
    Array(Vec<Reply>),
    /// Several replies, which are a set in RESP3.
    Set(Vec<Reply>),
    /// Alternating names and values, which are a map in RESP3.
    Map(Vec<Reply>),
    /// A floating-point number. Only for RESP3.
    Double(f64),
    /// A boolean, which is a number in RESP2.
    Bool(bool),
}

impl Machine {
    /// A reply as the value that `redis.call` returns.
    pub(crate) fn value_of(&mut self, reply: Reply) -> Result<Value> {
        let is_newer = self.protocol >= 3;
        match reply {
            Reply::Nil => Ok(if is_newer { Value::Nil } else { Value::Bool(false) }),
            Reply::Integer(number) => Ok(Value::Number(number as f64)),
            Reply::Text(text) => self.text(&text),
            Reply::Status(text) => self.named(b"ok", &text),
            Reply::Error(text) => self.named(b"err", &text),
            Reply::Set(replies) if is_newer => {
                let set = self.new_table(0, replies.len())?;
                for reply in replies {
                    let member = self.value_of(reply)?;
                    self.raw_set(set, member, Value::Bool(true))?;
                }
                self.wrapped(b"set", Value::Table(set))
            }
            Reply::Map(replies) if is_newer => {
                let map = self.new_table(0, replies.len() / 2)?;
                let mut replies = replies.into_iter();
                while let (Some(name), Some(value)) = (replies.next(), replies.next()) {
                    let (name, value) = (self.value_of(name)?, self.value_of(value)?);
                    self.raw_set(map, name, value)?;
                }
                self.wrapped(b"map", Value::Table(map))
            }
            Reply::Array(replies) | Reply::Set(replies) | Reply::Map(replies) => {
                let list = self.new_table(replies.len(), 0)?;
                for (reply, index) in replies.into_iter().zip(1..) {
                    let value = self.value_of(reply)?;
                    self.tables[list as usize].set(Value::Number(f64::from(index)), value, &self.strings)?;
                }
                Ok(Value::Table(list))
            }
            Reply::Double(number) => self.wrapped(b"double", Value::Number(number)),
            Reply::Bool(bit) if is_newer => Ok(Value::Bool(bit)),
            Reply::Bool(bit) => Ok(Value::Number(f64::from(u8::from(bit)))),
        }
    }

    fn wrapped(&mut self, name: &[u8], value: Value) -> Result<Value> {
        let table = self.new_table(0, 1)?;
        self.set_field(table, name, value)?;
        Ok(Value::Table(table))
    }

    /// Creates a table with the one field `name`, such as `{ok = text}` or `{err = text}`.
    pub(crate) fn named(&mut self, name: &[u8], text: &[u8]) -> Result<Value> {
        let text = self.text(text)?;
        self.wrapped(name, text)
    }

    pub(super) fn outcome(&mut self, result: Result<Value>) -> Outcome {
        let reply = result.and_then(|value| self.reply_of(value, 0));
        match reply {
            Ok(reply) => Outcome::Reply(reply),
            Err(Fail::Raised(error)) => {
                let line = self.error_line.unwrap_or(0);
                match self.error_text(error) {
                    Ok(text) => Outcome::Error { text, line },
                    Err(fail) => Outcome::Stopped(fail.reason()),
                }
            }
            Err(fail) => Outcome::Stopped(fail.reason()),
        }
    }

    /// The text of an error: its field `err`, or the class `ERR` and the value itself.
    fn error_text(&mut self, error: Value) -> Result<Vec<u8>> {
        if let Value::Table(table) = error {
            let text = self.field_text(table, self.libraries.error)?;
            return Ok(text.unwrap_or_else(|| b"ERR unknown error".to_vec()));
        }
        let text = self.describe(error)?;
        Ok([b"ERR ", &*text].concat())
    }

    fn field_text(&mut self, table: u32, name: Text) -> Result<Option<Vec<u8>>> {
        let Value::Text(text) = self.field(table, name)? else { return Ok(None) };
        self.charge_exact(self.strings.length(text))?;
        Ok(Some(self.strings.copied(text)?.to_vec()))
    }

    fn reply_of(&mut self, value: Value, depth: usize) -> Result<Reply> {
        self.charge(30, 64)?;
        Ok(match value {
            Value::Number(number) => Reply::Integer(to_integer(number)),
            Value::Text(text) => {
                let length = self.strings.length(text) as u64;
                self.charge(length / 64, length)?;
                Reply::Text(self.strings.copied(text)?.to_vec())
            }
            Value::Bool(bit) if self.protocol >= 3 => Reply::Bool(bit),
            Value::Bool(true) => Reply::Integer(1),
            Value::Table(table) if depth < DEPTH_MAX => self.table_reply(table, depth)?,
            Value::Bool(false)
            | Value::Table(_)
            | Value::Nil
            | Value::Null
            | Value::Function(_)
            | Value::Native(_)
            | Value::Bound(_)
            | Value::Thread(_)
            | Value::Cell(_) => Reply::Nil,
        })
    }

    /// The text of `{big_number = '…'}` or `{verbatim_string = {format = '…', string = '…'}}`.
    fn plain_text(&mut self, table: u32) -> Result<Option<Vec<u8>>> {
        let names = self.libraries.reply_names;
        if let Some(mut digits) = self.field_text(table, names.big_number)? {
            digits.iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
            return Ok(Some(digits));
        }
        let Value::Table(table) = self.field(table, names.verbatim)? else { return Ok(None) };
        let has_format = matches!(self.field(table, names.format)?, Value::Text(_));
        if has_format { self.field_text(table, names.string) } else { Ok(None) }
    }

    fn table_reply(&mut self, table: u32, depth: usize) -> Result<Reply> {
        let names = self.libraries.reply_names;
        if let Some(error) = self.field_text(table, self.libraries.error)? {
            return Ok(Reply::Error(error));
        }
        if let Some(status) = self.field_text(table, names.status)? {
            return Ok(Reply::Status(status));
        }
        if let Value::Number(number) = self.field(table, names.double)? {
            return Ok(Reply::Double(number));
        }
        for (name, is_map) in [(names.map, true), (names.set, false)] {
            let Value::Table(content) = self.field(table, name)? else { continue };
            let (mut replies, mut at) = (Vec::new(), 0);
            while let Some((key, value, after)) = self.tables[content as usize].entry(at, &self.strings)? {
                replies.push(self.reply_of(key, depth + 1)?);
                if is_map {
                    replies.push(self.reply_of(value, depth + 1)?);
                }
                at = after;
            }
            return Ok(if is_map { Reply::Map(replies) } else { Reply::Set(replies) });
        }
        if self.edition.is_exact()
            && let Some(text) = self.plain_text(table)?
        {
            return Ok(Reply::Text(text));
        }
        let mut replies = Vec::new();
        loop {
            let value = self.tables[table as usize].at(replies.len() + 1, &self.strings)?;
            if value.is_nil() {
                return Ok(Reply::Array(replies));
            }
            replies.push(self.reply_of(value, depth + 1)?);
        }
    }
}
