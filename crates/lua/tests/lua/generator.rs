//! Random scripts. Nearly all of them are valid; many end with an error.

/// A source of random choices that can be repeated.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % limit
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

pub(crate) struct Generator {
    random: Random,
    depth: usize,
    /// Variables `n1`, `s1`, `t1`, … that exist.
    numbers: usize,
    strings: usize,
    tables: usize,
}

const NUMBERS: [&str; 19] = [
    "0",
    "1",
    "2",
    "3",
    "-1",
    "7",
    "10",
    "0.5",
    "-2.25",
    "1e3",
    "100",
    "255",
    "1e15",
    "2^31",
    "-0.1",
    "1/3",
    "1/0",
    "12345678901",
    "0x1F",
];
const STRINGS: [&str; 20] = [
    "''",
    "'a'",
    "'abc'",
    "'10'",
    "' 7 '",
    "'0x10'",
    "'hello world'",
    "'a,b,,c'",
    "'%d'",
    "'x.y'",
    "'\\n\\t'",
    "'\\0z'",
    "'key:1'",
    "'AbC'",
    "'[1,2]'",
    "'é'",
    "'f(x)[y]'",
    "'a]b)('",
    "'--[[x]]'",
    "'MY error'",
];
const PATTERNS: [&str; 28] = [
    "'%a+'",
    "'%d'",
    "'.'",
    "'(%w)(%w)'",
    "'^a'",
    "'o$'",
    "'[a-c]+'",
    "'[^,]*'",
    "'l-o'",
    "'%s*'",
    "'(.-),'",
    "'()b'",
    "','",
    "'%f[%w]%w+'",
    "'x?y'",
    "'%b()'",
    "'%('",
    "'[(]'",
    "'[%]]'",
    "'[]]'",
    "'[^%s(]+'",
    "'%)$'",
    "'()'",
    "'(())'",
    "'(%a*)%1'",
    "'[%w_.-]+'",
    "'%['",
    "'(l)(o)()'",
];

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), depth: 0, numbers: 0, strings: 0, tables: 0 }
    }

    pub(crate) fn script(&mut self) -> String {
        // The functions change variables while an expression or assignment that uses them is computed.
        let mut text = "local n1, s1, t1 = 5, 'start', {1, 2, 3, x = 'y'}
local function change(n) n1 = n return n end
local function rename(s) s1 = s return s end
local function replace(v) t1 = {7, 8, x = 'new'} return v end
local called = setmetatable({x = 5, a = 'b'}, {__call = rawget})
"
        .to_owned();
        (self.numbers, self.strings, self.tables) = (1, 1, 1);
        for _ in 0..2 + self.random.below(7) {
            text.push_str(&self.statement());
        }
        let (number, string, table) = (self.number(), self.string(), self.table());
        text.push_str(&format!("return {{{number}, {string}, #t1, tostring({}), {table}}}", self.number()));
        text
    }

    fn variable(&mut self, kind: char) -> String {
        let count = match kind {
            'n' => self.numbers,
            's' => self.strings,
            _ => self.tables,
        };
        format!("{kind}{}", 1 + self.random.below(count))
    }

    fn any(&mut self) -> String {
        match self.random.below(9) {
            0..=2 => self.number(),
            3..=5 => self.string(),
            6 => self.truth(),
            7 => "nil".to_owned(),
            _ => self.table(),
        }
    }

    /// A value that is not a table, so that no table can contain itself.
    fn plain(&mut self) -> String {
        match self.random.below(5) {
            0 | 1 => self.number(),
            2 | 3 => self.string(),
            _ => self.truth(),
        }
    }

    fn number(&mut self) -> String {
        self.depth += 1;
        let choice = if self.depth > 5 { self.random.below(4) } else { self.random.below(30) };
        let text = match choice {
            0 | 1 => self.random.one_of(&NUMBERS).to_owned(),
            2..=6 => self.variable('n'),
            7..=13 => {
                let operator = self.random.one_of(&["+", "-", "*", "/", "%", "+", "-"]);
                format!("({} {operator} {})", self.number(), self.number())
            }
            14 => format!("#{}", self.variable('s')),
            15 => format!("#{}", self.variable('t')),
            16 => format!("-{}", self.variable('n')),
            17 => format!("(tonumber({}) or {})", self.string(), self.number()),
            18 => format!("math.{}({})", self.random.one_of(&["floor", "ceil", "abs"]), self.number()),
            19 => {
                format!("math.{}({}, {})", self.random.one_of(&["max", "min"]), self.number(), self.number())
            }
            20 => format!("(({}):find({}) or -1)", self.string(), self.random.one_of(&PATTERNS)),
            21 => format!("(({}):byte({}) or 0)", self.string(), self.number()),
            22 => format!("select('#', {}, {})", self.any(), self.any()),
            23 => format!(
                "bit.{}({}, {})",
                self.random.one_of(&["band", "bor", "bxor"]),
                self.number(),
                self.number()
            ),
            24 => format!("({} and {} or {})", self.truth(), self.number(), self.number()),
            25 => format!("select(2, ('f(x)' .. {}):find({}))", self.string(), self.random.one_of(&PATTERNS)),
            26 => format!("(change({}) + n1)", self.number()),
            27 => format!("(n1 {} change({}))", self.random.one_of(&["+", "*", "-"]), self.number()),
            28 => format!("(t1[n1] or change({}))", self.number()),
            // Often an error.
            _ => format!("({} + {})", self.any(), self.number()),
        };
        self.depth -= 1;
        text
    }

    fn string(&mut self) -> String {
        self.depth += 1;
        let choice = if self.depth > 5 { self.random.below(4) } else { self.random.below(28) };
        let text = match choice {
            0 | 1 => self.random.one_of(&STRINGS).to_owned(),
            2..=5 => self.variable('s'),
            6..=9 => format!("({} .. {})", self.string(), self.string()),
            10 => format!("tostring({})", self.number()),
            11 => format!("({}):sub({}, {})", self.string(), self.number(), self.number()),
            12 => format!("({}):rep({} % 4)", self.string(), self.variable('n')),
            13 => format!("({}):{}()", self.string(), self.random.one_of(&["upper", "lower", "reverse"])),
            14 => {
                let replacement =
                    self.random.one_of(&["'<%0>'", "''", "'%1'", "{a = 'z', b = false}", "string.upper"]);
                format!("(({}):gsub({}, {replacement}))", self.string(), self.random.one_of(&PATTERNS))
            }
            15 => {
                let format = self.random.one_of(&[
                    "'%d'", "'%5.1f'", "'%g'", "'%x'", "'%-6d|'", "'%05d'", "'%.3e'", "'%+d'", "'%c'",
                    "'<%3c>'", "'%-3c'", "'%#x'", "'%.0f'", "'%#g'", "'%o'", "'% d'", "'%.3d'", "'%5.3s|'",
                    "'%i'", "'%10.4g'",
                ]);
                format!("({format}):format({})", self.number())
            }
            16 => format!("('%s:%q'):format({}, {})", self.string(), self.string()),
            17 => format!("cjson.encode({})", self.any()),
            18 => format!("(({}):match({}) or 'none')", self.string(), self.random.one_of(&PATTERNS)),
            19 => format!("type({})", self.any()),
            20 => format!("table.concat({}, {})", self.variable('t'), self.string()),
            21 => format!("({} .. {})", self.number(), self.string()),
            22 => format!("redis.sha1hex({})", self.string()),
            23 => {
                let kind = self.random.one_of(&["error_reply", "status_reply"]);
                format!(
                    "(next(redis.{kind}({})) .. cjson.encode(redis.{kind}({})))",
                    self.string(),
                    self.string()
                )
            }
            24 => format!("cjson.encode({{({}):find({})}})", self.string(), self.random.one_of(&PATTERNS)),
            25 => format!("tostring(called({}))", self.plain()),
            26 => format!("(s1 .. rename({}))", self.string()),
            _ => format!("cmsgpack.pack({})", self.any()),
        };
        self.depth -= 1;
        text
    }

    fn truth(&mut self) -> String {
        self.depth += 1;
        let choice = if self.depth > 5 { 0 } else { self.random.below(9) };
        let text = match choice {
            0 => self.random.one_of(&["true", "false"]).to_owned(),
            1..=3 => {
                let operator = self.random.one_of(&["<", "<=", ">", ">=", "==", "~="]);
                format!("({} {operator} {})", self.number(), self.number())
            }
            4 => format!("({} {} {})", self.string(), self.random.one_of(&["<", "==", ">="]), self.string()),
            5 => format!("(not {})", self.any()),
            6 => format!("({} {} {})", self.truth(), self.random.one_of(&["and", "or"]), self.truth()),
            7 => format!("({} == {})", self.any(), self.any()),
            _ => format!("({} ~= nil)", self.any()),
        };
        self.depth -= 1;
        text
    }

    fn table(&mut self) -> String {
        self.depth += 1;
        let text = match self.random.below(if self.depth > 4 { 2 } else { 8 }) {
            0 | 1 => self.variable('t'),
            2 => format!("cjson.decode(cjson.encode({}))", self.variable('t')),
            3 => format!("{{({}):match({})}}", self.string(), self.random.one_of(&PATTERNS)),
            4 => format!("{{unpack({})}}", self.variable('t')),
            _ => {
                let mut items = Vec::new();
                for _ in 0..self.random.below(7) {
                    let value = self.any();
                    items.push(match self.random.below(4) {
                        0 => {
                            format!("{} = {value}", self.random.one_of(&["a", "b", "name", "k1", "k2", "zz"]))
                        }
                        1 => format!(
                            "[{}] = {value}",
                            self.random.one_of(&["1", "2", "5", "'q'", "-1", "0.5", "30"])
                        ),
                        _ => value,
                    });
                }
                format!("{{{}}}", items.join(", "))
            }
        };
        self.depth -= 1;
        text
    }

    fn block(&mut self) -> String {
        let known = (self.numbers, self.strings, self.tables);
        self.depth += 1;
        let text = (0..1 + self.random.below(3)).map(|_| self.statement()).collect();
        self.depth -= 1;
        (self.numbers, self.strings, self.tables) = known;
        text
    }

    fn statement(&mut self) -> String {
        let choice = if self.depth > 3 { self.random.below(6) } else { self.random.below(27) };
        match choice {
            0 | 1 => format!("{} = {}\n", self.variable('n'), self.number()),
            // Otherwise, a loop could double it again and again.
            2 | 3 => format!("{} = ({}):sub(1, 300)\n", self.variable('s'), self.string()),
            4 => {
                let key = self.random.one_of(&["1", "2", "4", "'a'", "'x'", "n1", "#t1 + 1", "s1"]);
                format!("{}[{key}] = {}\n", self.variable('t'), self.plain())
            }
            5 => format!("table.insert({}, {})\n", self.variable('t'), self.plain()),
            6 => {
                let value = self.number();
                self.numbers += 1;
                format!("local n{} = {value}\n", self.numbers)
            }
            7 => {
                let value = self.string();
                self.strings += 1;
                format!("local s{} = {value}\n", self.strings)
            }
            8 => {
                let value = self.table();
                self.tables += 1;
                format!("local t{} = {value}\n", self.tables)
            }
            9 => format!("if {} then\n{}else\n{}end\n", self.truth(), self.block(), self.block()),
            10 => format!("for i = 1, {} do\n n1 = n1 + i\n{}end\n", self.random.below(5), self.block()),
            11 => {
                let table = self.variable('t');
                format!(
                    "s1 = s1:sub(1, 300) for k, v in pairs({table}) do s1 = s1 .. tostring(k) .. type(v) end\n"
                )
            }
            12 => {
                let table = self.variable('t');
                format!("for i, v in ipairs({table}) do n1 = n1 + i if i > 3 then break end end\n")
            }
            13 => format!(
                "local function f(a, ...) n1 = a return ..., {} end n1 = f({}, {}, {}) or 1\n",
                self.plain(),
                self.number(),
                self.plain(),
                self.plain()
            ),
            14 => format!(
                "do local ok, e = pcall(function() {}return {} end) s1 = tostring(ok) .. (type(e) == 'table' and 'table' or tostring(e)) end\n",
                self.block(),
                self.string()
            ),
            15 => format!(
                "table.sort({}, function(a, b) return tostring(a) < tostring(b) end)\n",
                self.variable('t')
            ),
            16 => format!(
                "table.remove({}, {})\n",
                self.variable('t'),
                self.random.one_of(&["1", "2", "n1", "#t1"])
            ),
            17 => format!(
                "s1 = s1:sub(1, 300) for w in ({}):gmatch({}) do s1 = s1 .. '|' .. w end\n",
                self.string(),
                self.random.one_of(&PATTERNS)
            ),
            19..=26 => self.special(choice),
            _ => format!(
                "do local c = 0 while c < {} do c = c + 1 {}end end\n",
                self.random.below(4),
                self.block()
            ),
        }
    }

    /// Statements that were once wrong: further arguments, variables that change while they are used, and
    /// metatables.
    fn special(&mut self, choice: usize) -> String {
        match choice {
            19 => format!(
                "do local function g(...) local a, b, c = 1, 2, 3 {} return cjson.encode({{a, b, c}}):sub(1, 300) end s1 = g({}, {}, {}) end\n",
                self.random.one_of(&[
                    "a = ...",
                    "b = ...",
                    "a, b = ...",
                    "c, a = 7, ...",
                    "a = (...)",
                    "a, b = ..., 9"
                ]),
                self.plain(),
                self.plain(),
                self.plain()
            ),
            20 | 21 => {
                let target = self.random.one_of(&[
                    "t1.x",
                    "t1[1]",
                    "t1[n1]",
                    "t1[s1]",
                    "t1.x, n1",
                    "n1, t1.x",
                    "t1[n1], n1",
                ]);
                let value = self.random.one_of(&["replace", "change", "rename"]);
                format!(
                    "do local old = t1 {target} = {value}({}), 4 s1 = cjson.encode({{old, t1}}):sub(1, 300) end\n",
                    self.number()
                )
            }
            22 => {
                let table = self.random.one_of(&[
                    "t1[replace(1)]",
                    "t1[change(2)]",
                    "({[n1] = change(2)})[2]",
                    "{t1[1], replace(2), t1[1]}",
                ]);
                format!("s1 = cjson.encode({{ {table} }}):sub(1, 300)\n")
            }
            23 => {
                let name = self.random.one_of(&[
                    "rawget",
                    "rawequal",
                    "type",
                    "select",
                    "function(o, ...) return ... end",
                ]);
                format!(
                    "do local o = setmetatable({{x = 5}}, {{__call = {name}}}) local function h() return o({}) end s1 = tostring((h())) end\n",
                    self.string()
                )
            }
            _ => self.metatable_or_coroutine(choice),
        }
    }

    fn metatable_or_coroutine(&mut self, choice: usize) -> String {
        match choice {
            24 => format!(
                "do local o = setmetatable({{}}, {{__index = function(t, k) return {} end, __newindex = function(t, k, v) rawset(t, k, v) n1 = n1 + 1 end}}) o.x = o.y s1 = tostring(o.x) end\n",
                self.string()
            ),
            25 => format!(
                "do local co = coroutine.wrap(function(...) local a, b = ... a = coroutine.yield({}, b) return a, {} end) s1 = tostring(select('#', co({}, {}))) .. tostring(co({})) end\n",
                self.plain(),
                self.plain(),
                self.plain(),
                self.plain(),
                self.plain()
            ),
            _ => format!(
                "do local f, e = loadstring({}, {}) s1 = tostring(e) end\n",
                self.random.one_of(&["'return 1'", "'x x'", "'return +'", "'\\nx = = 1'", "'for'"]),
                self.random.one_of(&[
                    "nil",
                    "'=name'",
                    "'@file'",
                    "'plain'",
                    "('y'):rep(80)",
                    "'=' .. ('z'):rep(70)",
                    "'@' .. ('w'):rep(70)"
                ])
            ),
        }
    }
}
