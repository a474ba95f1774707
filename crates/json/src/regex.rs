//! Regular expressions for the operator `=~` in filters.
//!
//! An expression is compiled to a nondeterministic automaton, all of whose states are followed at once
//! (Thompson's construction). So the time is at most the product of the lengths of expression and string.
//! `\d`, `\w`, `\s` and `\b` know only ASCII, because the tables of Unicode change. In the first edition, so
//! does the flag `i`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::cases::next_case;
use crate::error::JsonError;
use crate::meter::Meter;
use crate::node::Node;
use crate::{NESTING_MAX, REGEX_INSTRUCTIONS_MAX};

/// The memory that is charged for a class and for an instruction. Both numbers are part of the log format.
const CLASS_BYTES: usize = 32;
const INSTRUCTION_BYTES: usize = 16;

/// The costs of compiling a byte, and of visiting an instruction or a range of characters.
const BYTE_NS: u64 = 100;
const VISIT_NS: u64 = 8;
/// The cost of finding the cases of a character beyond ASCII.
const CASES_NS: u64 = 100;

const DIGITS: &[(char, char)] = &[('0', '9')];
const WORD: &[(char, char)] = &[('0', '9'), ('A', 'Z'), ('_', '_'), ('a', 'z')];
const SPACES: &[(char, char)] = &[('\t', '\r'), (' ', ' ')];

/// A compiled expression. It matches if the automaton gets past the last instruction.
#[derive(Debug)]
pub(crate) struct Regex {
    program: Vec<Instruction>,
    classes: Vec<Class>,
    /// Some class ignores the case, and not only that of ASCII.
    needs_cases: bool,
}

/// Targets are distances, so that a part of a program can be copied.
#[derive(Clone, Copy, Debug)]
enum Instruction {
    /// Takes a character of the class with this index.
    Take(usize),
    /// Goes on both with the next instruction and at the target.
    Fork(isize),
    Jump(isize),
    /// Goes on if this holds for the characters before and after the position.
    Require(fn(Option<char>, Option<char>) -> bool),
}

#[derive(Debug)]
struct Class {
    ranges: Vec<(char, char)>,
    is_negated: bool,
    ignores_case: bool,
}

fn is_in(ranges: &[(char, char)], character: char) -> bool {
    ranges.iter().any(|(first, last)| (*first..=*last).contains(&character))
}

fn is_boundary(before: Option<char>, after: Option<char>) -> bool {
    before.is_some_and(|it| is_in(WORD, it)) != after.is_some_and(|it| is_in(WORD, it))
}

impl Class {
    /// `cases` has a character, followed by its other cases.
    fn contains(&self, cases: &[char]) -> bool {
        let cases = if self.ignores_case { cases } else { &cases[..1] };
        cases.iter().any(|it| is_in(&self.ranges, *it)) != self.is_negated
    }
}

impl Regex {
    /// Compiles a value. `None` if it is not a string.
    pub(crate) fn of(value: Node<'_>, meter: Meter) -> Result<Option<Self>, JsonError> {
        let Some(text) = value.string(meter)? else { return Ok(None) };
        meter.charge((text.len() as u64 + 1) * BYTE_NS)?;
        meter.allocate(text.len() * 2 * CLASS_BYTES)?;
        let rest = std::str::from_utf8(&text).map_err(|_| JsonError::Damaged)?;
        let mut compiler = Compiler { rest, classes: Vec::new(), flags: [false; 3], meter };
        let program = compiler.alternatives(0)?;
        if !compiler.rest.is_empty() {
            return Err(JsonError::RegexSyntax);
        }
        let needs_cases =
            !meter.is_first_edition() && compiler.classes.iter().any(|class| class.ignores_case);
        Ok(Some(Self { program, classes: compiler.classes, needs_cases }))
    }

    /// A character and its other cases, and how many these are.
    fn cases(&self, character: char, meter: Meter) -> Result<([char; 4], usize), JsonError> {
        let mut cases = [character; 4];
        if !self.needs_cases || character.is_ascii() {
            // The two cases of a letter of ASCII differ in one bit. A branch would be hard to predict.
            let other = u32::from(character) ^ (u32::from(character.is_ascii_alphabetic()) << 5);
            cases[1] = char::from_u32(other).unwrap_or(character);
            return Ok((cases, 2));
        }
        meter.charge(CASES_NS)?;
        for count in 1..cases.len() {
            cases[count] = next_case(cases[count - 1]);
            if cases[count] == character {
                return Ok((cases, count));
            }
        }
        Ok((cases, cases.len()))
    }

    /// Whether the expression matches a part of the string.
    pub(crate) fn is_found_in(&self, string: &[u8], meter: Meter) -> Result<bool, JsonError> {
        meter.charge(BYTE_NS + (self.program.len() + string.len()) as u64)?;
        let characters = std::str::from_utf8(string).map_err(|_| JsonError::Damaged)?.chars();
        // For each instruction, the last position at which it was visited.
        let mut visited = vec![usize::MAX; self.program.len()];
        let (mut current, mut next, mut before) = (Vec::new(), Vec::new(), None);
        for (position, after) in characters.map(Some).chain([None]).enumerate() {
            let (mut visits, cases) = (1, after.map(|it| self.cases(it, meter)).transpose()?);
            current.push(0);
            while let Some(at) = current.pop() {
                visits += 1;
                let Some(instruction) = self.program.get(at) else {
                    return meter.charge(visits * VISIT_NS).map(|()| true);
                };
                if std::mem::replace(&mut visited[at], position) == position {
                    continue;
                }
                match *instruction {
                    Instruction::Take(class) => {
                        let class = &self.classes[class];
                        visits += class.ranges.len() as u64 / 2;
                        let is_taken =
                            cases.as_ref().is_some_and(|(cases, count)| class.contains(&cases[..*count]));
                        next.extend(is_taken.then_some(at + 1));
                    }
                    Instruction::Fork(distance) => current.extend([at + 1, at.wrapping_add_signed(distance)]),
                    Instruction::Jump(distance) => current.push(at.wrapping_add_signed(distance)),
                    Instruction::Require(holds) => current.extend(holds(before, after).then_some(at + 1)),
                }
                // Many instructions can share one large class.
                if visits > REGEX_INSTRUCTIONS_MAX as u64 {
                    meter.charge(std::mem::take(&mut visits) * VISIT_NS)?;
                }
            }
            meter.charge(visits * VISIT_NS)?;
            (current, next, before) = (next, current, after);
        }
        Ok(false)
    }
}

struct Compiler<'a> {
    rest: &'a str,
    classes: Vec<Class>,
    /// The flags `i`, `m` and `s`.
    flags: [bool; 3],
    meter: Meter,
}

type Program = Vec<Instruction>;

impl Compiler<'_> {
    fn take(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn character(&mut self) -> Result<char, JsonError> {
        let character = self.rest.chars().next().ok_or(JsonError::RegexSyntax)?;
        self.rest = &self.rest[character.len_utf8()..];
        Ok(character)
    }

    fn append(&self, program: &mut Program, parts: &[&[Instruction]]) -> Result<(), JsonError> {
        for part in parts {
            if program.len() + part.len() > REGEX_INSTRUCTIONS_MAX {
                return Err(JsonError::RegexTooLarge);
            }
            self.meter.allocate((1 + part.len()) * 2 * INSTRUCTION_BYTES)?;
            program.extend_from_slice(part);
        }
        Ok(())
    }

    /// Compiles up to the end of the expression, or of the current group.
    fn alternatives(&mut self, nesting: usize) -> Result<Program, JsonError> {
        let (mut program, mut jumps) = (Vec::new(), Vec::new());
        loop {
            let mut sequence = Vec::new();
            while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
                let mut part = self.atom(nesting)?;
                while let Some((least, most)) = self.quantifier()? {
                    part = self.repeated(&part, least, most)?;
                }
                self.append(&mut sequence, &[&part])?;
            }
            if !self.take("|") {
                self.append(&mut program, &[&sequence])?;
                break;
            }
            let fork = Instruction::Fork(sequence.len().cast_signed() + 2);
            self.append(&mut program, &[&[fork], &sequence, &[Instruction::Jump(0)]])?;
            jumps.push(program.len() - 1);
        }
        for at in jumps {
            program[at] = Instruction::Jump((program.len() - at).cast_signed());
        }
        Ok(program)
    }

    /// Reads the least and the most repetitions, if a quantifier follows.
    fn quantifier(&mut self) -> Result<Option<(usize, Option<usize>)>, JsonError> {
        let counts = if self.take("{") {
            let (inside, rest) = self.rest.split_once('}').ok_or(JsonError::RegexSyntax)?;
            self.rest = rest;
            let count =
                |text: &str| text.parse::<u32>().map(|it| it as usize).map_err(|_| JsonError::RegexSyntax);
            let (least, most) = inside.split_once(',').unwrap_or((inside, inside));
            Some((count(least)?, if most.is_empty() { None } else { Some(count(most)?) }))
        } else {
            let short = [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))];
            short.into_iter().find(|(token, _)| self.take(token)).map(|(_, counts)| counts)
        };
        // A lazy quantifier changes where a match ends, but not whether there is one.
        Ok(counts.inspect(|_| _ = self.take("?")))
    }

    fn repeated(
        &self,
        part: &[Instruction],
        least: usize,
        most: Option<usize>,
    ) -> Result<Program, JsonError> {
        let (mut program, length) = (Vec::new(), part.len().cast_signed());
        // An empty part never reaches the limit of `append`.
        if least > REGEX_INSTRUCTIONS_MAX {
            return Err(JsonError::RegexTooLarge);
        }
        for _ in 0..least {
            self.append(&mut program, &[part])?;
        }
        let Some(most) = most else {
            self.append(
                &mut program,
                &[&[Instruction::Fork(length + 2)], part, &[Instruction::Jump(-length - 1)]],
            )?;
            return Ok(program);
        };
        for _ in 0..most.checked_sub(least).ok_or(JsonError::RegexSyntax)? {
            self.append(&mut program, &[&[Instruction::Fork(length + 1)], part])?;
        }
        Ok(program)
    }

    fn atom(&mut self, nesting: usize) -> Result<Program, JsonError> {
        let [ignores_case, has_lines, dot_is_any] = self.flags;
        let require = |holds| Ok(vec![Instruction::Require(holds)]);
        let (ranges, is_negated) = match self.character()? {
            '(' => return self.group(nesting),
            '*' | '+' | '?' | '{' => return Err(JsonError::RegexSyntax),
            '^' if has_lines => return require(|before, _| before.is_none_or(|it| it == '\n')),
            '$' if has_lines => return require(|_, after| after.is_none_or(|it| it == '\n')),
            '^' => return require(|before, _| before.is_none()),
            '$' => return require(|_, after| after.is_none()),
            '\\' if self.take("A") => return require(|before, _| before.is_none()),
            '\\' if self.take("z") => return require(|_, after| after.is_none()),
            '\\' if self.take("b") => return require(is_boundary),
            '\\' if self.take("B") => return require(|before, after| !is_boundary(before, after)),
            '\\' => (self.escape()?, false),
            '.' => (if dot_is_any { Vec::new() } else { vec![('\n', '\n')] }, true),
            '[' => self.class()?,
            character => (vec![(character, character)], false),
        };
        self.classes.push(Class { ranges, is_negated, ignores_case });
        Ok(vec![Instruction::Take(self.classes.len() - 1)])
    }

    fn group(&mut self, nesting: usize) -> Result<Program, JsonError> {
        if nesting == NESTING_MAX {
            return Err(JsonError::RegexTooLarge);
        }
        let (outer, mut is_set) = (self.flags, true);
        if self.take("?") {
            while !self.take(":") {
                match self.character()? {
                    // Without a colon, the flags hold for the rest of the surrounding group.
                    ')' => return Ok(Vec::new()),
                    '-' => is_set = false,
                    flag => self.flags["ims".find(flag).ok_or(JsonError::RegexSyntax)?] = is_set,
                }
            }
        }
        let program = self.alternatives(nesting + 1)?;
        self.flags = outer;
        if self.take(")") { Ok(program) } else { Err(JsonError::RegexSyntax) }
    }

    /// Reads the rest of `[…]`: its ranges, and whether it is negated.
    fn class(&mut self) -> Result<(Vec<(char, char)>, bool), JsonError> {
        let (mut ranges, is_negated) = (Vec::new(), self.take("^"));
        while ranges.is_empty() || !self.take("]") {
            let first = self.class_item()?;
            if self.rest.starts_with("-]") || !self.take("-") {
                ranges.extend(first);
                continue;
            }
            match (&first[..], &self.class_item()?[..]) {
                ([(a, b)], [(y, z)]) if a == b && b <= y && y == z => ranges.push((*a, *z)),
                _ => return Err(JsonError::RegexSyntax),
            }
        }
        Ok((ranges, is_negated))
    }

    fn class_item(&mut self) -> Result<Vec<(char, char)>, JsonError> {
        match self.character()? {
            '\\' => self.escape(),
            // In Redis, these begin nested classes and intersections, so they must not count as characters.
            '[' => Err(JsonError::RegexSyntax),
            '&' if self.take("&") => Err(JsonError::RegexSyntax),
            character => Ok(vec![(character, character)]),
        }
    }

    /// Reads what follows a backslash, as ranges of characters.
    fn escape(&mut self) -> Result<Vec<(char, char)>, JsonError> {
        let letter = self.character()?;
        let named = [('d', DIGITS), ('w', WORD), ('s', SPACES)];
        if let Some((name, ranges)) = named.into_iter().find(|(name, _)| letter.eq_ignore_ascii_case(name)) {
            return Ok(if letter == name { ranges.to_vec() } else { gaps(ranges) });
        }
        let character = match letter {
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            _ if letter.is_ascii_punctuation() || letter == ' ' => letter,
            _ => return Err(JsonError::RegexSyntax),
        };
        Ok(vec![(character, character)])
    }
}

/// The characters that are not in these sorted ranges of ASCII.
fn gaps(ranges: &[(char, char)]) -> Vec<(char, char)> {
    let firsts = ['\0'].into_iter().chain(ranges.iter().map(|range| char::from(range.1 as u8 + 1)));
    firsts.zip(ranges.iter().map(|range| char::from(range.0 as u8 - 1)).chain([char::MAX])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::strings::quoted;

    fn search(expression: &str, string: &str) -> Result<bool, JsonError> {
        let regex = Regex::of(Node::root(&quoted(expression)), Meter::FREE)?;
        regex.unwrap().is_found_in(string.as_bytes(), Meter::FREE)
    }

    #[test]
    fn an_expression_finds_one_string_and_not_another() {
        let cases = [
            ("b", "abc", "B"),
            ("^a.c$", "aéc", "a\nc"),
            ("(?s)^a.c$", "a\nc", "ac"),
            ("(?m)^b$", "a\nb\nc", "ab"),
            ("(?i)a(?-i:b)c", "AbC", "ABC"),
            ("((?i)a)b", "Ab", "AB"),
            ("(?i)^müller (?-i:é)", "MÜLLER é", "MÜLLER É"),
            ("(?i)^[а-я]+σ中$", "ПРИВЕТς中", "ПРИВЕТo中"),
            ("(?i)^[^ā]", "ă", "Ā"),
            (r"(?i)\W", "é", "ks"),
            ("^(ab|c|)+d$", "abcabd", "ad"),
            ("^a{2,3}?$", "aaa", "aaaa"),
            ("^a{2,}b{2}c?$", "aaaabb", "abb"),
            ("^a+?$", "a", ""),
            (r"^[^a-c\d]+$", "xé", "x1"),
            (r"^[]a-]+$", "]-a", "b"),
            (r"^\w+\s\D\.$", "a_1 é.", "a_1 1."),
            (r"\bcat\B", "a cats", "a cat"),
            ("^(a*)*$", "aaaa", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaab"),
        ];
        for (expression, found, other) in cases {
            assert_eq!(
                [found, other].map(|it| search(expression, it)),
                [Ok(true), Ok(false)],
                "{expression}"
            );
        }
    }

    #[test]
    fn unknown_features_and_large_expressions_are_refused() {
        for expression in
            ["(", ")", "*", "a{", "a{2,1}", "[a", "[b-a]", r"\p{L}", r"\1", "(?=a)", "[[:alpha:]]"]
        {
            assert_eq!(search(expression, ""), Err(JsonError::RegexSyntax), "{expression}");
        }
        for expression in ["(a{200}){200}", "(){4000000000}", &"(".repeat(100_000)] {
            assert_eq!(search(expression, ""), Err(JsonError::RegexTooLarge));
        }
    }
}
