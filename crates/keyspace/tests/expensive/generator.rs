//! Random programs: library functions and commands with arguments of all sizes.
//!
//! The arguments of a command follow from its documentation in the command table, so a new command takes part
//! without a line here.

use std::sync::Arc;

use quorate_keyspace::command::Call;
use quorate_keyspace::{Command, Flags, Spec, commands, mix};

use crate::issue::library;
use crate::store::{KeysLike, Store, command, compressed, compressed_list, script, transaction, words};

const MIB: usize = 1 << 20;
/// The most words of a command in a script.
const UNPACKED_MAX: usize = 7_900;
/// The most bytes of a command, as the servers limit them.
const COMMAND_BYTES_MAX: usize = 9 * MIB;
/// Library functions with the kinds of their arguments: `t` text, `n` number, `l` table, `f` function, `v`
/// any of them.
const FUNCTIONS: &str = "assert vt error vn getmetatable v ipairs l load f loadstring tt next lv pairs l pcall fv rawequal vv \
rawget lv rawset lvv select nvv setmetatable ll tonumber v tonumber tn tostring v type v unpack lnn xpcall ff coroutine.create f \
coroutine.wrap f string.byte tnn string.char nn string.find tt string.find ttn string.find ttnv string.format tv string.gmatch tt \
string.gsub ttv string.gsub ttvn string.len t string.lower t string.match ttn string.rep tn string.reverse t string.sub tnn \
string.upper t table.concat ltnn table.foreach lf table.foreachi lf table.getn l table.insert lv table.insert lnv table.maxn l \
table.remove ln table.sort l table.sort lf math.abs n math.fmod nn math.frexp n math.ldexp nn math.pow nn math.sin n math.tan n \
math.log n math.exp n math.max nnn math.random nn math.floor n cjson.encode v cjson.decode t cmsgpack.pack vv cmsgpack.unpack t \
struct.pack tvv struct.size t struct.unpack ttn bit.tohex nn bit.bxor nnn redis.sha1hex t redis.error_reply t redis.status_reply t \
redis.log nt redis.acl_check_cmd tt redis.pcall tv redis.pcall tvv op.add vv op.index lv op.less tt op.equal vv op.length v op.join vv";
const TEXTS: [&str; 16] = [
    "''",
    "'x'",
    "'%s'",
    "'%.1s'",
    "'s'",
    "'%.99f'",
    "'%d'",
    "'get'",
    "'.-.-b'",
    "'(a*)%1b'",
    "letters",
    "digits",
    "controls",
    "brackets",
    "class",
    "escapes",
];
const NUMBERS: [&str; 9] = ["0", "1", "-1", "16", "1e5", "1e6", "1e308", "2^31", "1/3"];
const TABLES: [&str; 8] = ["{}", "list", "map", "emptied", "texts", "nested", "colliding", "powers"];
/// The Lua expressions that the names above stand for.
const VALUES: [(&str, &str); 13] = [
    ("letters", "('a'):rep(1e6)"),
    ("digits", "('1'):rep(1e6)"),
    ("controls", "('\\1'):rep(1e5)"),
    ("brackets", "('['):rep(1e3) .. (']'):rep(1e3)"),
    ("class", "'[' .. ('b'):rep(1e5) .. ']'"),
    ("escapes", "'\"' .. ('\\\\n'):rep(1e5) .. '\"'"),
    ("list", "{} for i = 1, 1e4 do list[i] = i end"),
    ("map", "{} for i = 1, 1e4 do map['k' .. i] = i + 0.1 end"),
    (
        "emptied",
        "{} for i = 1, 2^16 do emptied['k' .. i] = i end for i = 1, 2^16 do emptied['k' .. i] = nil end",
    ),
    ("texts", "{} for i = 1, 1e3 do texts[i] = ('a'):rep(1e3) .. i end"),
    (
        "colliding",
        "{} for i = 1, 2e4 do colliding[struct.unpack('<d', struct.pack('<I4I4', i, 2^30 - i))] = i end",
    ),
    ("powers", "{} for i = 0, 63 do powers[2 ^ i] = 1 end"),
    ("nested", "{1} for i = 1, 90 do nested = {nested, nested} end"),
];

/// Chooses at random, from a seed.
struct Choice(u64);

impl Choice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(1);
        (mix(self.0) % limit as u64) as usize
    }

    fn of<'a, T: ?Sized>(&mut self, all: &[&'a T]) -> &'a T {
        all[self.below(all.len())]
    }
}

/// The key of a hash with a few fields.
fn long_key() -> String {
    "k".repeat(60_000)
}

/// Data for all programs.
pub(crate) fn store() -> Store {
    let mut store = Store::new();
    store.run(&["set", "string", &"a".repeat(8 * MIB)]);
    let numbers = || (0..50_000).map(|number| number.to_string());
    let pairs = || numbers().flat_map(|number| [number.clone(), number]);
    store.run(&words(&["rpush", "list"], numbers()));
    store.run(&words(&["sadd", "set"], numbers()));
    store.run(&words(&["pfadd", "hyperloglog"], numbers()));
    store.run(&["bf.reserve", "long bloom", "0.0001", "10000000"]);
    store.run(&["bf.add", "small bloom", "a"]);
    store.run(&words(&["bf.madd", "bloom"], numbers().take(20_000)));
    store.run(&words(&["hset", "hash"], pairs()));
    store.run(&words(&["zadd", "sorted set"], pairs()));
    store.run(&words(&["xadd", "stream", "1-1"], pairs()));
    store.run(&["hset", &long_key(), "a", "1", "b", "2"]);
    store.run(&["set", "small string", "7"]);
    for (key, count) in [("small json", 5), ("json", 5_000)] {
        store.run(&["json.set", key, "$", &crate::json::records(count)]);
    }
    for (name, key) in [("rpush", "small list"), ("sadd", "small set")] {
        store.run(&words(&[name, key], numbers().take(50)));
    }
    for (name, key) in [("hset", "small hash"), ("zadd", "small sorted set")] {
        store.run(&words(&[name, key], pairs().take(100)));
    }
    for number in 0..100 {
        store.run(&["xadd", "small stream", &format!("{}-1", number + 1), "a", "b"]);
    }
    for key in ["stream", "small stream"] {
        store.run(&["xgroup", "create", key, "a", "0"]);
        store.run(&["xreadgroup", "group", "a", "a", "streams", key, ">"]);
    }
    for number in 0..50 {
        let long = format!("{}{number}", "a".repeat(100_000));
        store.run(&["sadd", "long set", &long]);
        store.run(&["rpush", "long list", &long]);
        store.run(&["zadd", "long sorted set", "0", &long]);
    }
    store
}

/// The command or script that a seed generates.
pub(crate) struct Program {
    pub(crate) text: String,
    pub(crate) command: Command,
    /// The keys that the user may use, if not all.
    pub(crate) keys: Option<Arc<KeysLike>>,
}

impl Program {
    pub(crate) fn of(seed: u64) -> Self {
        let mut choice = Choice(mix(seed));
        let keys = (choice.below(4) == 0).then(KeysLike::one);
        let (text, command) = if choice.below(2) == 0 {
            let text = random_script(&mut choice);
            (text.clone(), script(&text))
        } else {
            random_command(&mut choice)
        };
        Self { text, command, keys }
    }

    /// A command in a script that never ends. Consecutive seeds take consecutive commands of the table.
    pub(crate) fn of_command(seed: u64) -> Self {
        let specs: Vec<&Spec> = commands::all().filter(|spec| !spec.has(Flags::NOT_IN_SCRIPTS)).collect();
        let spec = specs[seed as usize % specs.len()];
        let mut choice = Choice(mix(seed ^ mix(1)));
        let keys = (choice.below(4) == 0).then(KeysLike::many);
        // Some are too few for the command, or too many for `unpack`.
        let is_possible = |words: &Vec<Vec<u8>>| spec.takes(words.len()) && words.len() < UNPACKED_MAX;
        let arguments = (0..100).map(|_| Arguments::of(spec, &mut choice).words).find(is_possible);
        let arguments = arguments.unwrap_or_default();
        let (text, command) = in_script(&mut choice, spec, arguments);
        let user = if keys.is_some() { "with many patterns, " } else { "" };
        Self { text: format!("{user}{text}"), command, keys }
    }
}

/// Calls a command again and again. A 7 at the end of an argument stands for the number of the call.
fn in_script(choice: &mut Choice, spec: &Spec, arguments: Vec<Vec<u8>>) -> (String, Command) {
    let set = ["", "redis.pcall('set', 'a', 1) ", "redis.pcall('copy', 'string', 'd', 'replace') "]
        [choice.below(3)];
    let names = spec.name.split('|').count();
    let numbered = arguments.iter().enumerate().filter(|(_, word)| word.ends_with(b"7")).take(20);
    let numbered: String = numbered
        .map(|(at, word)| {
            let rest = word[..word.len() - 1].escape_ascii().to_string();
            let at = at + names + 1;
            if word.len() < 30 { format!("ARGV[{at}] = '{rest}' .. i ") } else { String::new() }
        })
        .collect();
    let body = format!("local i = 0 while true do i = i + 1 {numbered}{set}redis.pcall(unpack(ARGV)) end");
    let text = format!("in a script, {numbered}{set}: {}", shown(spec, &arguments));
    let first = ["eval", &body, "0"].map(|word| word.as_bytes().to_vec()).into_iter();
    let name = spec.name.split('|').map(|name| name.as_bytes().to_vec());
    (text, command(&first.chain(name).chain(arguments).collect::<Vec<_>>()))
}

/// A command alone, many times in a transaction, or in a script that never ends.
fn random_command(choice: &mut Choice) -> (String, Command) {
    let specs: Vec<&Spec> = commands::all().collect();
    let spec = choice.of(&specs);
    let arguments = Arguments::of(spec, choice).words;
    let text = shown(spec, &arguments);
    if !spec.takes(arguments.len()) {
        return (text, command(&["get", "a"]));
    }
    let call = Call::new(0, spec, &arguments);
    let follows_set = choice.below(2) == 0;
    let after = if follows_set { ", each after a SET" } else { "" };
    match choice.below(3) {
        0 => (text, Command::Single(call)),
        1 => {
            let count =
                [10, 1_000, 30_000, 1_000_000][choice.below(4)].min(COMMAND_BYTES_MAX / (call.bytes() + 30));
            let set = command(&["set", "a", "1"]);
            let numbered = |number: usize| Command::Single(Call::new(0, spec, &numbered(&arguments, number)));
            let calls = (0..count)
                .flat_map(|number| follows_set.then(|| set.clone()).into_iter().chain([numbered(number)]));
            (format!("{count} times in a transaction{after}: {text}"), transaction(calls))
        }
        _ => in_script(choice, spec, arguments),
    }
}

/// A 7 at the end of an argument stands for the number of the command.
fn numbered(arguments: &[Vec<u8>], number: usize) -> Vec<Vec<u8>> {
    let word = |word: &Vec<u8>| match word.strip_suffix(b"7") {
        Some(word) => [word, number.to_string().as_bytes()].concat(),
        None => word.clone(),
    };
    arguments.iter().map(word).collect()
}

fn random_script(choice: &mut Choice) -> String {
    let functions: Vec<&str> = FUNCTIONS.split_whitespace().collect();
    let functions: Vec<(&str, &str)> = functions.chunks(2).map(|pair| (pair[0], pair[1])).collect();
    let mut body = String::new();
    for _ in 0..=choice.below(2) {
        let (name, kinds) = functions[choice.below(functions.len())];
        let arguments: Vec<&str> = kinds.bytes().map(|kind| argument(choice, kind)).collect();
        body += &match (name, &arguments[..]) {
            ("op.add", [one, other]) => format!("pcall(function() return {one} + {other} end) "),
            ("op.index", [one, other]) => format!("pcall(function() return ({one})[{other}] end) "),
            ("op.less", [one, other]) => format!("pcall(function() return {one} < {other} end) "),
            ("op.equal", [one, other]) => format!("pcall(function() return {one} == {other} end) "),
            ("op.join", [one, other]) => format!("pcall(function() return {one} .. {other} end) "),
            ("op.length", [one]) => format!("pcall(function() return #{one} end) "),
            _ => format!("pcall({name}, {}) ", arguments.join(", ")),
        };
    }
    let values = VALUES.iter().filter(|(name, _)| body.contains(name));
    let values: String = values.map(|(name, value)| format!("local {name} = {value} ")).collect();
    format!("{values}while true do {body}end")
}

fn argument(choice: &mut Choice, kind: u8) -> &'static str {
    match kind {
        b't' => choice.of(&TEXTS),
        b'n' => choice.of(&NUMBERS),
        b'l' => choice.of(&TABLES),
        b'f' => "function() end",
        _ => {
            let kind = b"tnlf"[choice.below(4)];
            argument(choice, kind)
        }
    }
}

/// The arguments of a command, by its syntax in the documentation.
struct Arguments<'a> {
    choice: &'a mut Choice,
    group: &'static str,
    words: Vec<Vec<u8>>,
    bytes: usize,
    /// This many keys or fields must follow.
    counted: Option<usize>,
}

impl<'a> Arguments<'a> {
    fn of(spec: &Spec, choice: &'a mut Choice) -> Self {
        let mut arguments = Self { choice, group: spec.group, words: Vec::new(), bytes: 0, counted: None };
        let syntax = ["[", "]", "<", ">"]
            .iter()
            .fold(spec.syntax.to_owned(), |text, sign| text.replace(sign, &format!(" {sign} ")));
        arguments.add(&syntax.split_whitespace().collect::<Vec<_>>());
        arguments
    }

    fn add(&mut self, mut tokens: &[&str]) {
        while let [token, rest @ ..] = tokens {
            tokens = rest;
            if let "[" | "<" = *token {
                let end = end_of(rest);
                self.add_group(&rest[..end], *token == "[");
                tokens = rest.get(end + 1..).unwrap_or_default();
                continue;
            }
            let mut word = *token;
            while let ["|", other, more @ ..] = tokens {
                word = self.choice.of(&[word, *other]);
                tokens = more;
            }
            self.add_word(word);
        }
    }

    fn add_group(&mut self, group: &[&str], is_optional: bool) {
        if let [item @ .., "..."] = group {
            let count = [0, 1, 100, 5_000, 2_000_000][self.choice.below(5)];
            let count = self.counted.take().map_or(count, |counted| counted - 1);
            let (first, before) = (self.words.len(), self.bytes);
            for number in 0..count {
                if self.bytes + (self.bytes - before) / number.max(1) > COMMAND_BYTES_MAX {
                    return;
                }
                match self.choice.0 % 2 {
                    // Repeats the previous arguments, or generates others.
                    0 if number > 0 => {
                        let length = (self.words.len() - first) / number;
                        let again = self.words[first..first + length].to_vec();
                        again.into_iter().for_each(|word| self.push(word));
                    }
                    _ => self.add(item),
                }
            }
            return;
        }
        if is_optional && self.choice.below(2) == 0 {
            return;
        }
        let (mut depth, mut parts) = (0, vec![Vec::new()]);
        for token in group {
            match *token {
                "[" | "<" => depth += 1,
                "]" | ">" => depth -= 1,
                _ => {}
            }
            match *token {
                "|" if depth == 0 => parts.push(Vec::new()),
                token => parts.last_mut().unwrap().push(token),
            }
        }
        let part = parts.swap_remove(self.choice.below(parts.len()));
        self.add(&part);
    }

    fn add_word(&mut self, name: &str) {
        let numbers = [
            "0",
            "1",
            "-1",
            "100",
            "40000",
            "1900000",
            "-1900000",
            "8388607",
            "9223372036854775807",
            "1e308",
        ];
        let texts = ["a", "7", "*", "*a*b*c*", "#", "-", "+", "0", "1-1"];
        let word = match name {
            _ if name.bytes().all(|byte| !byte.is_ascii_lowercase()) => name.as_bytes().to_vec(),
            "numkeys" | "numfields" | "numids" => {
                let count = [1, 2, 1_000, 500_000][self.choice.below(4)];
                self.counted = Some(count);
                count.to_string().into_bytes()
            }
            _ if ["key", "dst", "src", "source", "destination"].iter().any(|part| name.contains(part)) => {
                self.key()
            }
            "serialized-value" => {
                [compressed, compressed_list][self.choice.below(2)]([1_000, 300_000][self.choice.below(2)])
            }
            "error-rate" => self.choice.of(&["0.5", "0.01", "1e-9", "1e-300"]).as_bytes().to_vec(),
            "capacity" | "expansion" | "iterator" | "factor" | "exponent" => {
                self.choice.of(&numbers).as_bytes().to_vec()
            }
            "path" => self.choice.of(&crate::json::PATHS).as_bytes().to_vec(),
            "json" => crate::json::value(self.choice.below(6)).into_bytes(),
            "script" => b"return 7".to_vec(),
            "function-code" => library([1, 20_000, 40_000][self.choice.below(3)]),
            _ if [
                "count", "start", "stop", "end", "offset", "seconds", "ment", "index", "score", "min", "max",
                "itude", "radius",
            ]
            .iter()
            .any(|part| name.contains(part)) =>
            {
                self.choice.of(&numbers).as_bytes().to_vec()
            }
            _ if self.choice.below(3) == 0 => b"a".repeat(
                [1_000, 64 << 10, MIB, 8 * MIB][self.choice.below(4)]
                    .min(COMMAND_BYTES_MAX - self.bytes.min(COMMAND_BYTES_MAX)),
            ),
            _ => self.choice.of(&texts).as_bytes().to_vec(),
        };
        self.push(word);
    }

    fn key(&mut self) -> Vec<u8> {
        let own = match self.group {
            "string" | "bitmap" => "string",
            "geo" => "sorted set",
            "generic" | "server" => {
                self.choice.of(&["string", "list", "set", "sorted set", "hash", "stream", "hyperloglog"])
            }
            group => group,
        };
        let (long, small) = (format!("long {own}"), format!("small {own}"));
        let (number, long_key) = (self.choice.below(1_000).to_string(), long_key());
        let names = [own, own, own, &long, &small, &small, &number, "7", "set", "list", &long_key];
        self.choice.of(&names).as_bytes().to_vec()
    }

    fn push(&mut self, word: Vec<u8>) {
        self.bytes += word.len() + 4;
        self.words.push(word);
    }
}

fn shown(spec: &Spec, arguments: &[Vec<u8>]) -> String {
    let short = |word: &Vec<u8>| match word.len() {
        0..40 => word.escape_ascii().to_string(),
        length => format!("<{length} bytes>"),
    };
    let words: Vec<String> = arguments.iter().take(8).map(short).collect();
    let more =
        if arguments.len() > 8 { format!(" … ({} arguments)", arguments.len()) } else { String::new() };
    format!("{} {}{more}", spec.name, words.join(" "))
}

/// The place of the bracket that closes a group.
fn end_of(tokens: &[&str]) -> usize {
    let mut depth = 0;
    for (place, token) in tokens.iter().enumerate() {
        match *token {
            "[" | "<" => depth += 1,
            "]" | ">" if depth == 0 => return place,
            "]" | ">" => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}
