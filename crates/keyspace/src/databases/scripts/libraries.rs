//! Libraries of functions: texts with a name, whose functions `FCALL` runs.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use quorate_lua::{Edition, FLAGS, Function, LIBRARY, Left, Outcome, Program};

use super::interpreter::{STEPS_MAX, functions_of};
use super::shares::{ScriptOwner, digest_with};
use super::{Flags, HEAD_BYTES, OVERHEAD_BYTES, words_of};
use crate::basics::error::{CommandError, ErrorText};
use crate::basics::hashing::mix;

/// A library: its name, its text and the functions that it registers.
pub(crate) struct Library {
    pub(crate) name: String,
    pub(crate) text: Bytes,
    pub(super) owner: Option<ScriptOwner>,
    /// The edition of Lua (the version of the interpreter's behaviour) at the time when the log accepted the
    /// library. The functions of the library keep the results of that edition.
    edition: Edition,
    /// The program, which is compiled on first use.
    program: OnceLock<Result<Arc<Program>, String>>,
    pub(crate) functions: Vec<Function>,
    /// The index in `functions` of each function, by its name in lower case.
    places: BTreeMap<Vec<u8>, usize>,
}

/// Memory of a function besides its texts.
const FUNCTION_BYTES: u64 = 200;
/// In a snapshot, this length of a description means that the function has no description.
const NO_TEXT: u32 = u32::MAX;

impl Library {
    fn of(name: String, text: &[u8], edition: Edition, functions: Vec<Function>) -> Self {
        let names = functions.iter().map(|function| function.name.to_ascii_lowercase());
        let places = names.zip(0..).collect();
        let text = Bytes::copy_from_slice(text);
        Self { name, text, owner: None, edition, program: OnceLock::new(), functions, places }
    }

    /// Runs the text, which registers the functions. `left` is its budget. Also returns the remaining budget.
    ///
    /// # Errors
    /// The error is itself a `Result`: `Err(Ok(message))` if the library is invalid, and `Err(Err(_))` if it
    /// has exceeded its budget.
    pub(crate) fn new(
        text: &[u8],
        edition: Edition,
        left: Left,
    ) -> Result<(Self, Left), Result<String, CommandError>> {
        let (name, body) = split_head(text, edition).map_err(Ok)?;
        let program = compile(body, edition).map_err(Ok)?;
        let (functions, left) = functions_of(&program, left);
        let functions = functions.map_err(|outcome| match outcome {
            Outcome::Error { text, .. } => {
                Ok(format!("Error registering functions: {}", String::from_utf8_lossy(&text)))
            }
            Outcome::Stopped(_) | Outcome::Reply(_) => Err(ErrorText::ScriptSteps.into()),
        })?;
        if functions.is_empty() {
            return Err(Ok("No functions registered".to_owned()));
        }
        let library = Self::of(name, text, edition, functions);
        // Keeps the program, which was just compiled.
        let _ = library.program.set(Ok(program));
        Ok((library, left))
    }

    /// Loads a library of which a snapshot has only the text, by running the text. `None` if that fails.
    pub(crate) fn run(text: &[u8]) -> Option<Self> {
        let left = Left { steps: STEPS_MAX, data_budget: u64::MAX };
        Self::new(text, Edition::First, left).ok().map(|(library, _)| library)
    }

    pub(crate) fn program(&self) -> Result<&Arc<Program>, &str> {
        let program = || compile(split_head(&self.text, self.edition)?.1, self.edition);
        self.program.get_or_init(program).as_ref().map_err(String::as_str)
    }

    /// The function with this name in upper or lower case.
    pub(crate) fn function(&self, name: &[u8]) -> Option<&Function> {
        self.places.get(&name.to_ascii_lowercase()).map(|place| &self.functions[*place])
    }

    /// The names of its functions in lower case.
    pub(super) fn function_names(&self) -> impl Iterator<Item = &[u8]> {
        self.places.keys().map(|name| &name[..])
    }

    /// The accounted memory of the library. In `Edition::First`, only the text counts, and not the functions.
    pub(crate) fn bytes(&self) -> u64 {
        let texts =
            |function: &Function| function.name.len() + function.description.as_ref().map_or(0, Vec::len);
        let functions =
            self.functions.iter().map(|function| 3 * texts(function) as u64 + FUNCTION_BYTES).sum();
        2 * self.text.len() as u64
            + OVERHEAD_BYTES
            + if self.edition == Edition::First { 0 } else { functions }
    }

    pub(crate) fn digest(&self) -> u64 {
        let digest = mix(u64::from(crc32c::crc32c(&self.text)) | (self.text.len() as u64) << 32);
        digest_with(self.owner, (0..self.edition as u8).fold(digest, |digest, _| mix(digest)))
    }

    /// The bytes that follow the text in a snapshot: the edition (1 byte), the number of functions (4), and
    /// for each function its name, its description and the bits of its flags (1). Texts begin with their
    /// length (4).
    ///
    /// `None` if text and functions would be longer than [`Library::bytes`], which limits the size of
    /// snapshots.
    pub(super) fn functions_to_bytes(&self) -> Option<Vec<u8>> {
        let mut out = vec![self.edition as u8];
        out.put_u32_le(self.functions.len() as u32);
        for function in &self.functions {
            out.put_u32_le(function.name.len() as u32);
            out.put_slice(&function.name);
            out.put_u32_le(function.description.as_ref().map_or(NO_TEXT, |text| text.len() as u32));
            out.put_slice(function.description.as_deref().unwrap_or_default());
            let flags = (0..).zip(FLAGS).filter(|(_, flag)| function.flags.contains(flag));
            out.put_u8(flags.fold(0, |bits, (bit, _)| bits | 1 << bit));
        }
        ((self.text.len() + out.len()) as u64 + HEAD_BYTES <= self.bytes()).then_some(out)
    }

    /// The inverse of `functions_to_bytes`. Removes what it reads from the front of `bytes`.
    pub(super) fn parse(text: &[u8], bytes: &mut &[u8]) -> Option<Self> {
        let edition = match bytes.try_get_u8().ok()? {
            0 => Edition::First,
            1 => Edition::Second,
            2 => Edition::Exact,
            3 => Edition::Extended,
            _ => return None,
        };
        let take = |bytes: &mut &[u8], length: u32| {
            let (taken, rest) = bytes.split_at_checked(length as usize)?;
            *bytes = rest;
            Some(taken.to_vec())
        };
        let mut functions = Vec::new();
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let length = bytes.try_get_u32_le().ok()?;
            let name = take(bytes, length)?;
            let description = match bytes.try_get_u32_le().ok()? {
                NO_TEXT => None,
                length => Some(take(bytes, length)?),
            };
            let bits = bytes.try_get_u8().ok()?;
            let flags =
                (0..).zip(FLAGS).filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, flag)| flag).collect();
            functions.push(Function { name, description, flags });
        }
        Some(Self::of(split_head(text, edition).ok()?.0, text, edition, functions))
    }
}

fn compile(body: &[u8], edition: Edition) -> Result<Arc<Program>, String> {
    let program = quorate_lua::compile(body, LIBRARY, edition);
    program.map(Arc::new).map_err(|error| format!("Error compiling function: {error}"))
}

/// Converts the flags of a function into the flags of a script.
pub(crate) fn flags_of(function: &Function) -> Flags {
    let has = |flag: &str| function.flags.contains(&flag);
    Flags { no_writes: has("no-writes"), allow_oom: has("allow-oom") }
}

/// Reads the line `#!lua name=…`. Returns the name, and the body, which begins with the line break of that
/// line.
fn split_head(text: &[u8], edition: Edition) -> Result<(String, &[u8]), String> {
    let end = text.iter().position(|byte| *byte == b'\n').filter(|_| text.starts_with(b"#!"));
    let end = end.ok_or("Missing library metadata")?;
    let words = words_of(&text[2..end], edition).ok_or("Invalid library metadata")?;
    let mut words = words.iter();
    let engine = words.next().map_or("", String::as_str);
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("Engine '{engine}' not found"));
    }
    let mut found = None;
    for word in words {
        let name =
            word.strip_prefix("name=").ok_or_else(|| format!("Invalid metadata value given: {word}"))?;
        if found.replace(name).is_some() {
            return Err("Invalid metadata value, name argument was given multiple times".to_owned());
        }
    }
    let name = found.ok_or("Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        let text = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";
        return Err(text.to_owned());
    }
    Ok((name.to_owned(), &text[end..]))
}
