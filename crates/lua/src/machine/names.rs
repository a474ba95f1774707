//! The error messages of a script, with the location and the name of the variable.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::{ChunkName, Fail, Frame, Machine, Result};
use crate::opcode::{CONSTANT, Op, Operand, Prototype};
use crate::value::Value;

/// The search for a name is charged one unit of the script's data budget for this many instructions.
const OPS_PER_COST_UNIT: u64 = 8;

/// Shortens the name of a chunk (a loaded source text) as Lua does for error messages.
fn short_name(name: &[u8], length_max: usize) -> String {
    let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
    let text = match name.split_first() {
        Some((b'=', name)) => name[..name.len().min(length_max - 1)].to_vec(),
        Some((b'@', name)) if name.len() > length_max - 8 => {
            [b"...", &name[name.len() + 8 - length_max..]].concat()
        }
        Some((b'@', name)) => name.to_vec(),
        _ => {
            let line =
                name.iter().take_while(|byte| !matches!(byte, b'\n' | b'\r')).take(length_max - 17).count();
            let dots: &[u8] = if line < name.len() { b"..." } else { b"" };
            [b"[string \"", &name[..line], dots, b"\"]"].concat()
        }
    };
    String::from_utf8_lossy(&text).into_owned()
}

/// Finds the instruction that has given a register its value. As in Lua, the search follows every forward
/// jump, so the value of `a or b` has no name.
fn latest_write(code: &[Op], register: u8) -> Option<usize> {
    let (mut at, mut latest) = (0, None);
    while at < code.len() {
        let op = code[at];
        if op.writes(register) {
            latest = Some(at);
        }
        at += 1;
        if let Op::Jump(distance @ 1..)
        | Op::JumpIf(_, distance @ 1..)
        | Op::JumpUnless(_, distance @ 1..)
        | Op::ForStart(_, distance @ 1..) = op
            && at + distance as usize <= code.len()
        {
            at += distance as usize;
        }
    }
    latest
}

impl Machine {
    /// Raises an error in the current function. The text begins with the location if the script itself has
    /// called the function.
    pub(crate) fn raise<T>(&mut self, text: &str) -> Result<T> {
        self.charge(50, 0)?;
        let place = if self.is_direct { self.place(0)? } else { String::new() };
        let text = self.text(format!("{place}{text}").as_bytes())?;
        Err(Fail::Raised(text))
    }

    /// The location, such as `user_script:3: `, of the Lua function `level` calls up the stack.
    pub(crate) fn place(&self, level: usize) -> Result<String> {
        let inner = self.frames.iter().rev().take(level + 1);
        // There is no location if the stack is not that deep, or if a library function is in between.
        if inner.clone().count() <= level || inner.take(level).any(|frame| frame.is_entry) {
            return Ok(String::new());
        }
        let frame = &self.frames[self.frames.len() - 1 - level];
        let next = if level == 0 { self.next } else { frame.next };
        let closure = &self.closures[frame.function as usize];
        let chunk = &self.chunks[closure.chunk as usize];
        let lines = &chunk.program.functions[closure.prototype as usize].lines;
        Ok(format!("{}:{}: ", self.chunk_name(chunk.name, 60)?, lines[next.saturating_sub(1)]))
    }

    /// The line that runs now.
    pub(super) fn line(&self) -> u32 {
        let Some(frame) = self.frames.last() else { return 0 };
        self.prototype(frame).lines[self.next.saturating_sub(1)]
    }

    fn prototype(&self, frame: &Frame) -> &Prototype {
        let closure = &self.closures[frame.function as usize];
        &self.chunks[closure.chunk as usize].program.functions[closure.prototype as usize]
    }

    /// The name of a chunk in error messages. `length_max` is one of the two limits that Lua has for its
    /// length.
    pub(crate) fn chunk_name(&self, name: ChunkName, length_max: usize) -> Result<String> {
        match name {
            ChunkName::Known(name) => Ok(name.to_owned()),
            ChunkName::Given(text) | ChunkName::Source(text) if self.edition.is_exact() => {
                Ok(short_name(self.strings.get(text)?, length_max))
            }
            ChunkName::Given(name) => {
                let name = String::from_utf8_lossy(self.strings.get(name)?);
                Ok(name.trim_start_matches(['=', '@']).to_owned())
            }
            ChunkName::Source(source) => {
                let length = self.strings.length(source);
                // 200 bytes are enough, because the 45 characters that are shown have at most 180 bytes.
                let text = String::from_utf8_lossy(self.strings.get_part(source, 0..length.min(200))?);
                let line: String = text.lines().next().unwrap_or_default().chars().take(45).collect();
                Ok(format!("[string \"{line}{}\"]", if line.len() < text.len() { "..." } else { "" }))
            }
        }
    }

    fn constant_text(&self, frame: &Frame, constant: u32) -> Result<String> {
        let chunk = &self.chunks[self.closures[frame.function as usize].chunk as usize];
        Ok(match self.constants[chunk.constants + constant as usize] {
            Value::Text(text) => String::from_utf8_lossy(self.strings.get(text)?).into_owned(),
            _ => "?".to_owned(),
        })
    }

    /// The name that the source has for the value in a register: `local 'a'`, `field 'b'`.
    fn name_of(&self, register: u8) -> Result<Option<(&'static str, String)>> {
        let Some(frame) = self.frames.last() else { return Ok(None) };
        let prototype = self.prototype(frame);
        let mut register = register;
        let mut at = self.next.saturating_sub(1);
        loop {
            self.burn((at + prototype.variables.len()) as u64 / OPS_PER_COST_UNIT)?;
            let exists = |from: usize, to: usize| (from..to).contains(&at);
            let mut variables = prototype.variables.iter().rev();
            let local = variables.find(|it| it.register == register && exists(it.from, it.to));
            if let Some(local) = local {
                return Ok(Some(("local", self.constant_text(frame, local.name)?)));
            }
            let Some(latest) = latest_write(&prototype.code[..at], register) else { return Ok(None) };
            at = latest;
            let (kind, name) = match prototype.code[at] {
                Op::Move(_, from) if from < register => {
                    register = from;
                    continue;
                }
                Op::GetCell(_, cell) => {
                    register = cell;
                    continue;
                }
                Op::Global(_, name) => ("global", name),
                Op::Captured(_, number) => ("upvalue", prototype.captured[usize::from(number)]),
                Op::Index(_, _, key) if key >= CONSTANT => ("field", u32::from(key - CONSTANT)),
                Op::Method(_, _, key) if key >= CONSTANT => ("method", u32::from(key - CONSTANT)),
                _ => return Ok(None),
            };
            return Ok(Some((kind, self.constant_text(frame, name)?)));
        }
    }

    /// Raises an error such as `attempt to index local 'a' (a nil value)`.
    pub(super) fn wrong_type<T>(&mut self, what: &str, value: Value, operand: Option<Operand>) -> Result<T> {
        // The cost of finding the name grows with the length of the function.
        let length = self.frames.last().map_or(0, |frame| self.prototype(frame).code.len());
        self.charge(length as u64 / 4, 0)?;
        let register = operand.and_then(|operand| u8::try_from(operand).ok()).filter(|_| self.is_direct);
        let kind = value.type_name();
        let name = if let Some(register) = register { self.name_of(register)? } else { None };
        match name {
            Some((place, name)) => {
                self.raise(&format!("attempt to {what} {place} '{name}' (a {kind} value)"))
            }
            None => self.raise(&format!("attempt to {what} a {kind} value")),
        }
    }

    /// Raises the error that the value at this stack index cannot be called.
    pub(super) fn wrong_call<T>(&mut self, value: Value, at: usize) -> Result<T> {
        let base = self.frames.last().map_or(0, |frame| frame.base);
        let register = at.checked_sub(base).and_then(|register| u16::try_from(register).ok());
        self.wrong_type("call", value, register.filter(|register| *register < CONSTANT))
    }

    /// How the script has called the library function that runs: its name, and whether as a method.
    pub(crate) fn called_as(&self) -> Result<Option<(String, bool)>> {
        let Some(frame) = self.frames.last().filter(|_| self.is_direct) else { return Ok(None) };
        let code = &self.prototype(frame).code;
        let op = self.next.checked_sub(1).map(|at| code[at]);
        let Some(Op::Call(register, ..) | Op::TailCall(register, _)) = op else { return Ok(None) };
        Ok(self.name_of(register)?.map(|(kind, name)| (name, kind == "method")))
    }
}
