//! The scripts and libraries that the servers know. Their texts are part of the replicated state, so a script
//! that was loaded through one server can run through any server.
//!
//! **The limits, sizes and costs in this file and in `scripts/` are part of the log format.** They decide
//! which scripts stay known, and whether a script exceeds its budget or the memory limit. Change them only
//! for a new format level.

pub(crate) mod dump;
pub(crate) mod interpreter;
pub(crate) mod libraries;
pub mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_lua::{Edition, Function, Program};
use quorate_resp::split_words;
use sha1::{Digest, Sha1};

use crate::basics::data_budget::{charge_ns, is_exceeded};
use crate::basics::error::{CommandError, ErrorText};
use crate::basics::hashing::mix;
use crate::cluster::levels::{LEVEL_OF_DATA_BUDGETS, LEVEL_OF_REAL_WORK};
use crate::structures::tree::Tree;
use libraries::Library;
use shares::{ScriptOwner, Shares, digest_with};

/// The most bytes of one script.
pub const SCRIPT_BYTES_MAX: u64 = 1 << 20;
/// The maximum accounted memory of all scripts and libraries.
pub const SCRIPTS_BYTES_MAX: u64 = 16 << 20;
/// The most scripts of `EVAL` that stay known. The least recently used script is forgotten first.
pub const REMEMBERED_MAX: usize = 500;
/// The answer to `SCRIPT DEBUG YES`, from a server or a proxy.
pub const DEBUGGER_REFUSED: &str =
    "ERR scripts run on all servers and cannot be stopped at a line: return values instead";
/// The answer to the first script after `SCRIPT DEBUG YES`, from a server or a proxy.
pub const SCRIPT_FOR_DEBUGGER: &str = "ERR the script was not executed: this connection has sent SCRIPT DEBUG, but there is no debugger that could \
                               roll its writes back. To run it for real, send it again without --ldb";
/// The fixed part of a script's accounted memory. The text counts twice in addition, because the compiled
/// form is about as long as the text.
const OVERHEAD_BYTES: u64 = 500;
/// The time of a script's last use is updated at most once per `USE_WRITES` write commands. Updating it at
/// each use would cost as much as running a short script.
const USE_WRITES: u64 = 1_000;
/// In a snapshot, marks a library of which only the text is stored.
const TEXT_MARK: u64 = u64::MAX;
/// In a snapshot, marks a library that is stored with its functions, from [`LEVEL_OF_DATA_BUDGETS`] on.
const LIBRARY_MARK: u64 = u64::MAX - 1;
/// In a snapshot, marks the owner of the next script or library.
const OWNER_MARK: u64 = u64::MAX - 2;
/// The number of bytes that precede each text in a snapshot.
const HEAD_BYTES: u64 = 12;
/// Nanoseconds for copying one script or library when all are copied, and for looking up a function in one
/// library.
const COPIED_NS: u64 = 40;

/// SHA-1 of the text, which is the name of the script.
pub(crate) type Name = [u8; 20];

/// A script.
pub(crate) struct Script {
    pub(crate) name: Name,
    text: Bytes,
    /// The program for each edition of Lua (version of the interpreter's behaviour), compiled on first use.
    compiled: [OnceLock<Result<Compiled, String>>; 4],
}

/// A compiled script, with the flags from its first line.
#[derive(Clone)]
pub(crate) struct Compiled {
    pub(crate) program: Arc<Program>,
    /// `None` if the script does not begin with `#!`.
    pub(crate) flags: Option<Flags>,
}

/// The flags after `#!lua`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    /// The script changes nothing.
    pub(crate) no_writes: bool,
    /// The script may add data although memory is full.
    pub(crate) allow_oom: bool,
}

/// All scripts and libraries that the servers know. Clones share the texts.
#[derive(Clone, Default)]
pub struct Scripts {
    by_name: BTreeMap<Name, Known>,
    /// The libraries, sorted by name. Each change of a library copies all of them, and copying a map takes
    /// longer than [`COPIED_NS`] allows.
    libraries: Vec<Arc<Library>>,
    /// Maps the name of each function, in lower case, to the name of its library. Cloning a `Tree` copies no
    /// data.
    functions: Tree,
    /// The number of functions, including those whose names differ only in case.
    function_count: usize,
    /// The scripts that may be forgotten, ordered by [`Known::used`], and their bytes.
    remembered: BTreeSet<(u64, Name)>,
    remembered_bytes: u64,
    shares: Shares,
    bytes: u64,
    digest: u64,
}

#[derive(Clone)]
struct Known {
    script: Arc<Script>,
    /// The number of the write command that last used the script; `None` if the script stays until
    /// `SCRIPT FLUSH`.
    used: Option<u64>,
    owner: Option<ScriptOwner>,
}

impl Script {
    /// `name` is [`name_of`] this text.
    pub(crate) fn new(name: Name, text: &[u8]) -> Self {
        Self { name, text: Bytes::copy_from_slice(text), compiled: Default::default() }
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// The program, or the error of the compiler.
    pub(crate) fn compiled(&self, edition: Edition) -> Result<&Compiled, &str> {
        let compiled = &self.compiled[edition as usize];
        compiled.get_or_init(|| compile(&self.text, edition)).as_ref().map_err(String::as_str)
    }

    fn bytes(&self) -> u64 {
        2 * self.text.len() as u64 + OVERHEAD_BYTES
    }
}

pub(crate) fn name_of(text: &[u8]) -> Name {
    Sha1::digest(text).into()
}

fn compile(text: &[u8], edition: Edition) -> Result<Compiled, String> {
    let (flags, body) = split_head(text, edition)?;
    let program = quorate_lua::compile(body, "user_script", edition);
    let program = program.map_err(|error| format!("Error compiling script (new function): {error}"))?;
    Ok(Compiled { program: Arc::new(program), flags })
}

/// The words of the first line of a script or library. In the first edition, quotes are part of the words.
fn words_of(line: &[u8], edition: Edition) -> Option<Vec<String>> {
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    match edition {
        Edition::First => Some(text(line).split_ascii_whitespace().map(str::to_owned).collect()),
        Edition::Second | Edition::Exact | Edition::Extended => {
            Some(split_words(line)?.iter().map(|word| text(word)).collect())
        }
    }
}

/// Reads the line `#!lua flags=…`. The returned body begins with the line break of that line, so that errors
/// have the right line numbers.
pub(crate) fn split_head(text: &[u8], edition: Edition) -> Result<(Option<Flags>, &[u8]), String> {
    if !text.starts_with(b"#!") {
        return Ok((None, text));
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("Invalid script shebang")?;
    let words = words_of(&text[..end], edition).ok_or("Invalid engine in script shebang")?;
    let mut words = words.iter();
    let engine = words.next().map_or("", String::as_str);
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for word in words {
        let names =
            word.strip_prefix("flags=").ok_or_else(|| format!("Unknown lua shebang option: {word}"))?;
        for name in names.split(',').filter(|name| !name.is_empty()) {
            match name {
                "no-writes" => flags.no_writes = true,
                "allow-oom" => flags.allow_oom = true,
                // These flags are about stale replicas and hash slots. They are accepted, and have no effect.
                "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("Unexpected flag in script shebang: {name}")),
            }
        }
    }
    Ok((Some(flags), &text[end..]))
}

/// Parses the name of a script, which clients write as 40 hexadecimal digits.
pub(crate) fn parse_name(text: &[u8]) -> Option<Name> {
    let mut name = [0; 20];
    if text.len() != 2 * name.len() {
        return None;
    }
    for (byte, digits) in name.iter_mut().zip(text.chunks_exact(2)) {
        let digit = |digit: u8| char::from(digit).to_digit(16);
        *byte = (digit(digits[0])? << 4 | digit(digits[1])?) as u8;
    }
    Some(name)
}

/// The name under which `EVALSHA` finds the script with this text.
pub fn sha_of(text: &[u8]) -> String {
    name_text(&name_of(text))
}

/// The name as clients see it.
pub(crate) fn name_text(name: &Name) -> String {
    name.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Scripts {
    pub(crate) fn get(&self, name: &Name) -> Option<&Arc<Script>> {
        self.by_name.get(name).map(|known| &known.script)
    }

    /// Whether this script is known and changes nothing. Such a script runs as a read, which usually has
    /// the newest edition.
    pub(crate) fn has_no_writes(&self, name: &Name) -> bool {
        let compiled = self.get(name).and_then(|script| script.compiled(Edition::Extended).ok());
        compiled.and_then(|compiled| compiled.flags).is_some_and(|flags| flags.no_writes)
    }

    /// The accounted memory of all scripts and libraries.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A digest that is equal on all servers that have applied the same entries; 0 without scripts.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// Whether noting a use of this script would change anything.
    pub(crate) fn is_use_new(&self, name: &Name, version: u64) -> bool {
        let used = self.by_name.get(name).and_then(|known| known.used);
        used.is_some_and(|used| used + USE_WRITES <= version)
    }

    /// Notes that a script was used, so that it is not forgotten soon.
    pub(crate) fn note_use(&mut self, name: &Name, version: u64) {
        if let Some(known) = self.take(name) {
            self.put(Known { used: known.used.map(|_| version), ..known });
        }
    }

    /// Keeps a script until `SCRIPT FLUSH`.
    pub(crate) fn load(
        &mut self,
        script: Arc<Script>,
        owner: Option<ScriptOwner>,
    ) -> Result<(), CommandError> {
        if self.by_name.get(&script.name).is_some_and(|known| known.used.is_none()) {
            return Ok(());
        }
        if !self.shares.allow(owner, script.bytes(), self.bytes - self.remembered_bytes) {
            return Err(ErrorText::ScriptsOfUser.into());
        }
        self.take(&script.name);
        let bytes = self.bytes - self.remembered_bytes + script.bytes();
        if bytes > SCRIPTS_BYTES_MAX {
            return Err(CommandError::TooManyScripts { bytes, limit: SCRIPTS_BYTES_MAX });
        }
        self.put(Known { script, used: None, owner });
        self.forget_some();
        Ok(())
    }

    /// All libraries of functions.
    pub(crate) fn libraries(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.libraries.iter()
    }

    /// The index of the library with this name, or else the index at which to insert it.
    fn find_library(&self, name: &str) -> Result<usize, usize> {
        self.libraries.binary_search_by(|library| library.name.as_str().cmp(name))
    }

    /// The texts of all libraries of functions.
    pub fn library_texts(&self) -> impl Iterator<Item = &[u8]> {
        self.libraries().map(|library| &library.text[..])
    }

    /// The function with this name, and its library.
    pub(crate) fn function(&self, name: &[u8]) -> Option<(&Arc<Library>, &Function)> {
        let library = std::str::from_utf8(self.functions.value(&name.to_ascii_lowercase())?).ok()?;
        let library = &self.libraries[self.find_library(library).ok()?];
        Some((library, library.function(name)?))
    }

    /// How many libraries and functions there are.
    pub(crate) fn library_counts(&self) -> [usize; 2] {
        [self.libraries.len(), self.function_count]
    }

    /// Adds a library, or replaces the library with the same name. `level` is the format level of the log.
    pub(crate) fn add_library(
        &mut self,
        mut library: Library,
        replaces: bool,
        owner: Option<ScriptOwner>,
        level: u16,
    ) -> Result<(), String> {
        let old = self.take_library(&library.name);
        if old.is_some() && !replaces {
            return Err(format!("Library '{}' already exists", library.name));
        }
        // Lower format levels charge for looking up each function in each library.
        let asked = if level >= LEVEL_OF_REAL_WORK { 1 } else { self.libraries.len() };
        charge_ns(COPIED_NS * (library.functions.len() * asked) as u64);
        for function in &library.functions {
            if is_exceeded() {
                return Err("this would keep the servers busy for too long".to_owned());
            }
            if self.function(&function.name).is_some() {
                return Err(format!("Function {} already exists", String::from_utf8_lossy(&function.name)));
            }
        }
        library.owner = owner;
        // A new version that is no larger must fit, also if other users have added scripts since.
        let grows = old.is_none_or(|old| old.bytes() < library.bytes());
        if grows && !self.shares.allow(library.owner, library.bytes(), self.bytes - self.remembered_bytes) {
            let text = CommandError::from(ErrorText::ScriptsOfUser).to_string();
            return Err(text.trim_start_matches("ERR ").to_owned());
        }
        self.put_library(library);
        self.forget_some();
        if self.bytes > SCRIPTS_BYTES_MAX {
            return Err(format!(
                "all scripts and libraries would need {} bytes, the limit is {SCRIPTS_BYTES_MAX}",
                self.bytes
            ));
        }
        Ok(())
    }

    fn put_library(&mut self, library: Library) {
        self.function_count += library.functions.len();
        self.bytes += library.bytes();
        self.shares.add(library.owner, library.bytes());
        self.digest = self.digest.wrapping_add(library.digest());
        for name in library.function_names() {
            if let Err(place) = self.functions.find(name) {
                self.functions.insert(place, (name, library.name.as_bytes()));
            }
        }
        match self.find_library(&library.name) {
            Ok(place) => self.libraries[place] = Arc::new(library),
            Err(place) => self.libraries.insert(place, Arc::new(library)),
        }
    }

    /// Removes a library.
    pub(crate) fn take_library(&mut self, name: &str) -> Option<Arc<Library>> {
        let library = self.libraries.remove(self.find_library(name).ok()?);
        for name in library.function_names() {
            if let Ok(place) = self.functions.find(name) {
                self.functions.remove(place);
            }
        }
        self.forget_sums(&library);
        Some(library)
    }

    /// Forgets all scripts, but no library.
    pub(crate) fn forget_scripts(&mut self) {
        while let Some(name) = self.by_name.first_key_value().map(|(name, _)| *name) {
            self.take(&name);
        }
    }

    /// Removes all libraries.
    pub(crate) fn forget_libraries(&mut self) {
        self.functions = Tree::default();
        for library in std::mem::take(&mut self.libraries) {
            self.forget_sums(&library);
        }
    }

    fn forget_sums(&mut self, library: &Library) {
        self.function_count -= library.functions.len();
        self.bytes -= library.bytes();
        self.shares.remove(library.owner, library.bytes());
        self.digest = self.digest.wrapping_sub(library.digest());
    }

    /// Keeps a script that `EVAL` has run, until other scripts displace it.
    pub(crate) fn remember(&mut self, script: Arc<Script>, version: u64) {
        if !self.by_name.contains_key(&script.name) {
            self.put(Known { script, used: Some(version), owner: None });
            self.forget_some();
        }
    }

    fn forget_some(&mut self) {
        while self.remembered.len() > REMEMBERED_MAX || self.bytes > SCRIPTS_BYTES_MAX {
            let Some((_, oldest)) = self.remembered.first().copied() else { return };
            self.take(&oldest);
        }
    }

    fn put(&mut self, known: Known) {
        if let Some(used) = known.used {
            self.remembered.insert((used, known.script.name));
            self.remembered_bytes += known.bytes();
        }
        self.bytes += known.bytes();
        self.shares.add(known.owner, known.bytes());
        self.digest = self.digest.wrapping_add(known.digest());
        self.by_name.insert(known.script.name, known);
    }

    fn take(&mut self, name: &Name) -> Option<Known> {
        let known = self.by_name.remove(name)?;
        if let Some(used) = known.used {
            self.remembered.remove(&(used, *name));
            self.remembered_bytes -= known.bytes();
        }
        self.bytes -= known.bytes();
        self.shares.remove(known.owner, known.bytes());
        self.digest = self.digest.wrapping_sub(known.digest());
        Some(known)
    }

    /// Charges for copying all scripts and libraries.
    pub(crate) fn charge_for_copy(&self) -> bool {
        charge_ns(COPIED_NS * (self.by_name.len() + self.libraries.len()) as u64)
    }

    /// Whether there are no scripts and no libraries.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty() && self.libraries.is_empty()
    }

    /// Encodes all scripts and libraries for a snapshot.
    ///
    /// Each script is stored as a mark (8 bytes, little-endian), the length of its text (4 bytes) and the
    /// text. The mark is 1 plus the number of the write command that last used the script, or 0 if the script
    /// stays until `SCRIPT FLUSH`. The mark of a library is one of the two highest possible numbers. From
    /// format level 10 on, the functions of a library follow its text, so that loading the snapshot does not
    /// run the library. From level 14 on, the third highest number and an owner (8 bytes) can precede a mark.
    pub fn to_bytes(&self, level: u16) -> Bytes {
        let mut out = BytesMut::new();
        let put_owner = |out: &mut BytesMut, owner: Option<ScriptOwner>| {
            owner.into_iter().flat_map(|it| [OWNER_MARK, it.0.get()]).for_each(|word| out.put_u64_le(word));
        };
        for Known { script, used, owner } in self.by_name.values() {
            put_owner(&mut out, *owner);
            out.put_u64_le(used.map_or(0, |used| used + 1));
            out.put_u32_le(script.text.len() as u32);
            out.put_slice(&script.text);
        }
        for library in self.libraries() {
            put_owner(&mut out, library.owner);
            let functions = library.functions_to_bytes().filter(|_| level >= LEVEL_OF_DATA_BUDGETS);
            out.put_u64_le(if functions.is_some() { LIBRARY_MARK } else { TEXT_MARK });
            out.put_u32_le(library.text.len() as u32);
            out.put_slice(&library.text);
            out.put_slice(&functions.unwrap_or_default());
        }
        out.freeze()
    }

    /// The inverse of [`Scripts::to_bytes`]; `None` if the bytes are malformed.
    pub fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut scripts = Self::default();
        while !bytes.is_empty() {
            let mut mark = bytes.try_get_u64_le().ok()?;
            let mut owner = None;
            if mark == OWNER_MARK {
                owner = Some(ScriptOwner(bytes.try_get_u64_le().ok()?.try_into().ok()?));
                mark = bytes.try_get_u64_le().ok().filter(|mark| *mark != OWNER_MARK)?;
            }
            let length = bytes.try_get_u32_le().ok()?;
            let (text, rest) = bytes.split_at_checked(length as usize)?;
            bytes = rest;
            if mark == LIBRARY_MARK || mark == TEXT_MARK {
                let is_known = mark == LIBRARY_MARK;
                let mut library =
                    if is_known { Library::parse(text, &mut bytes)? } else { Library::run(text)? };
                if scripts.find_library(&library.name).is_ok() {
                    return None;
                }
                library.owner = owner;
                scripts.put_library(library);
                continue;
            }
            let (script, used) = (Arc::new(Script::new(name_of(text), text)), mark.checked_sub(1));
            if scripts.get(&script.name).is_some() {
                return None;
            }
            scripts.put(Known { script, used, owner });
        }
        Some(scripts)
    }
}

impl Known {
    fn bytes(&self) -> u64 {
        self.script.bytes()
    }

    fn digest(&self) -> u64 {
        let [first, second] = [0, 8].map(|at| {
            let bytes = self.script.name[at..at + 8].try_into().expect("8 bytes");
            u64::from_le_bytes(bytes)
        });
        digest_with(self.owner, mix(first ^ mix(second ^ mix(self.used.map_or(0, |used| used + 1)))))
    }
}

impl fmt::Debug for Scripts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} scripts, {} libraries", self.by_name.len(), self.libraries.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::levels::LEVEL_MAX;

    fn script(text: &str) -> Arc<Script> {
        Arc::new(Script::new(name_of(text.as_bytes()), text.as_bytes()))
    }

    #[test]
    fn scripts_of_eval_are_forgotten_in_the_order_of_their_use() {
        let (mut scripts, loaded, first, second) =
            (Scripts::default(), script("return 0"), script("return 1"), script("return 2"));
        scripts.load(Arc::clone(&loaded), None).unwrap();
        scripts.remember(Arc::clone(&first), 1);
        scripts.remember(Arc::clone(&second), 2);
        assert!(!scripts.is_use_new(&loaded.name, 5_000) && !scripts.is_use_new(&first.name, 900));
        assert!(scripts.is_use_new(&first.name, 5_000));
        scripts.note_use(&first.name, 5_000);
        for number in 0..REMEMBERED_MAX as u64 - 1 {
            scripts.remember(script(&format!("return 'x{number}'")), 3 + number);
        }
        assert!(scripts.get(&second.name).is_none(), "it was not used for the longest time");
        assert!(scripts.get(&first.name).is_some() && scripts.get(&loaded.name).is_some());
        let read = Scripts::parse(&scripts.to_bytes(LEVEL_OF_DATA_BUDGETS)).unwrap();
        assert_eq!((read.digest(), read.bytes()), (scripts.digest(), scripts.bytes()));
    }

    #[test]
    fn a_user_leaves_room_for_the_scripts_of_others_also_after_a_snapshot() {
        let mut scripts = Scripts::default();
        let [greedy, other] = [&b"greedy"[..], b"other"].map(|name| Some(ScriptOwner::named(name)));
        let sized =
            |number: u32| script(&format!("return {number} --{}", "x".repeat(1_000_000 >> (number / 10))));
        let loaded = (0..200).filter(|number| scripts.load(sized(*number), greedy).is_ok()).count();
        assert!(loaded > 4 && scripts.bytes() <= SCRIPTS_BYTES_MAX / 2);
        let mut read = Scripts::parse(&scripts.to_bytes(LEVEL_OF_DATA_BUDGETS)).unwrap();
        assert_eq!(read.digest(), scripts.digest());
        assert_eq!(read.load(sized(9), greedy), Err(ErrorText::ScriptsOfUser.into()));
        assert_eq!(read.load(sized(9), other), Ok(()));
        assert_eq!(read.load(sized(9), greedy), Ok(()), "a known script needs no room");
        read.forget_scripts();
        assert_eq!(read.load(sized(9), greedy), Ok(()));
    }

    #[test]
    fn all_scripts_together_have_a_limit() {
        let mut scripts = Scripts::default();
        let text = |number: u64| format!("return {number} --{}", "x".repeat(SCRIPT_BYTES_MAX as usize - 50));
        for number in 0..20 {
            scripts.remember(script(&text(number)), number);
        }
        assert!(scripts.bytes() <= SCRIPTS_BYTES_MAX && scripts.remembered.len() == 7);
        let results: Vec<bool> =
            (30..40).map(|number| scripts.load(script(&text(number)), None).is_ok()).collect();
        assert_eq!(results.iter().filter(|is_ok| **is_ok).count(), 7);
        assert_eq!(scripts.remembered.len(), 0, "they make room for loaded ones");
        assert!(scripts.bytes() <= SCRIPTS_BYTES_MAX);
    }

    #[test]
    fn scripts_of_eval_make_room_for_libraries() {
        let mut scripts = Scripts::default();
        let padded =
            |text: &str| format!("{text} --{}", "x".repeat(SCRIPT_BYTES_MAX as usize - text.len() - 3));
        for number in 0..20 {
            scripts.remember(script(&padded(&format!("return {number}"))), number);
        }
        let text = padded("#!lua name=l\nredis.register_function('f', function() end)");
        let library = Library::run(text.as_bytes()).unwrap();
        assert_eq!(scripts.add_library(library, false, None, LEVEL_MAX), Ok(()));
        assert!(scripts.bytes() <= SCRIPTS_BYTES_MAX && scripts.remembered.len() == 6);
    }

    #[test]
    fn names_have_40_digits() {
        let script = script("return 1");
        assert_eq!(name_text(&script.name), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(parse_name(b"E0E1f9fabfc9d4800c877a703b823ac0578ff8db"), Some(script.name));
        for wrong in
            ["", "x", "+0e1f9fabfc9d4800c877a703b823ac0578ff8db", "e0e1f9fabfc9d4800c877a703b823ac0578ff8d"]
        {
            assert_eq!(parse_name(wrong.as_bytes()), None);
        }
    }

    #[test]
    fn the_first_line_can_have_flags() {
        let head = |text: &str| compile(text.as_bytes(), Edition::Exact).map(|compiled| compiled.flags);
        assert_eq!(head("return 1"), Ok(None));
        assert_eq!(head("#!lua\nreturn 1"), Ok(Some(Flags::default())));
        let both = Flags { no_writes: true, allow_oom: true };
        assert_eq!(head("#!lua flags=no-writes,allow-oom\nreturn 1"), Ok(Some(both)));
        for (text, error) in [
            ("#!lua return 1", "Invalid script shebang"),
            ("#!ruby\nreturn 1", "Unexpected engine in script shebang: #!ruby"),
            ("#!lua x=1\nreturn 1", "Unknown lua shebang option: x=1"),
            ("#!lua flags=nope\nreturn 1", "Unexpected flag in script shebang: nope"),
        ] {
            assert_eq!(head(text), Err(error.to_owned()));
        }
    }
}
