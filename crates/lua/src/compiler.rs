//! Compiles source text to instructions, in one pass without a syntax tree.
//!
//! A variable that an inner function captures must live in a *cell*: a value outside the stack, which the
//! functions share. The compiler learns this only after it has emitted the declaration, so a script with
//! captured variables is compiled twice.
//!
//! **The emitted code is part of the log format.** Each instruction costs one step of the script's budget, so
//! even an optimisation changes which scripts exceed their budget.

mod expressions;
mod statements;

use std::collections::BTreeMap;

use crate::edition::Edition;
use crate::lexer::{Lexer, Token};
use crate::opcode::{Capture, Op, Program, Prototype, Variable};
use expressions::Expression;

/// The deepest nesting of blocks, functions and expressions.
const DEPTH_MAX: usize = 200;
const VARIABLES_MAX: usize = 200;
const CAPTURES_MAX: usize = 60;
/// The most registers of a function.
const REGISTERS_MAX: usize = 250;

/// Compiles a script.
///
/// # Errors
/// If the source is not Lua 5.1. The error text begins with the name and the line.
pub fn compile(source: &[u8], name: &str, edition: Edition) -> Result<Program, String> {
    compile_chunk(source, edition).map_err(|Problem { line, text }| format!("{name}:{line}: {text}"))
}

/// A syntax error.
pub(crate) struct Problem {
    pub(crate) line: u32,
    pub(crate) text: String,
}

/// Compiles a text, and returns a syntax error without the name of the script. So the caller computes that
/// name only after an error.
pub(crate) fn compile_chunk(source: &[u8], edition: Edition) -> Compiled<Program> {
    let mut captured = Vec::new();
    loop {
        let mut compiler = Compiler::new(source, captured);
        compiler.program.edition = edition;
        compiler.script()?;
        if !compiler.has_missed_capture {
            return Ok(compiler.program);
        }
        captured = compiler.captured;
    }
}

/// A local variable that is in scope.
struct Local<'a> {
    name: &'a [u8],
    /// The result of [`key_of`] for the name.
    key: u64,
    register: u8,
    /// The number of its declaration in the source.
    declaration: usize,
    /// The variable's index in [`Prototype::variables`].
    variable: usize,
}

/// Packs the length and the beginning of a name into a number. Comparing these numbers is much faster than
/// comparing names.
fn key_of(name: &[u8]) -> u64 {
    name.iter().take(7).fold(name.len() as u64, |key, byte| key << 8 | u64::from(*byte))
}

/// A function that is being compiled.
struct Scope<'a> {
    function: Prototype,
    locals: Vec<Local<'a>>,
    /// The first register that is not in use.
    free: usize,
    /// The index of the instruction that the latest jump targets. No earlier instruction may be replaced.
    landed: usize,
    /// The jumps of `break`, for each loop.
    breaks: Vec<Vec<usize>>,
    captured: Vec<&'a [u8]>,
}

impl<'a> Scope<'a> {
    /// The latest variable with this name.
    fn local(&self, name: &[u8]) -> Option<&Local<'a>> {
        let key = key_of(name);
        self.locals.iter().rev().find(|local| local.key == key && local.name == name)
    }

    fn new() -> Self {
        Self {
            function: Prototype::default(),
            locals: Vec::new(),
            free: 0,
            landed: 0,
            breaks: Vec::new(),
            captured: Vec::new(),
        }
    }
}

struct Compiler<'a> {
    lexer: Lexer<'a>,
    token: Token<'a>,
    /// The token after the current one, if it was already scanned.
    next: Option<(Token<'a>, u32)>,
    /// The line of [`Compiler::token`], and that of the previous token.
    line: u32,
    last_line: u32,
    scopes: Vec<Scope<'a>>,
    /// How many variables with each name are in scope, in all enclosing functions. Without this, each global
    /// name would be searched in all those functions.
    visible: BTreeMap<&'a [u8], usize>,
    program: Program,
    texts: BTreeMap<Vec<u8>, u32>,
    numbers: BTreeMap<u64, u32>,
    depth: usize,
    /// For each declaration, whether an inner function captures it.
    captured: Vec<bool>,
    declarations: usize,
    /// A capture was found that was unknown at the declaration, so another pass is needed.
    has_missed_capture: bool,
}

pub(crate) type Compiled<T> = Result<T, Problem>;

impl<'a> Compiler<'a> {
    fn new(source: &'a [u8], captured: Vec<bool>) -> Self {
        Self {
            lexer: Lexer::new(source),
            token: Token::End,
            next: None,
            line: 1,
            last_line: 1,
            scopes: Vec::new(),
            visible: BTreeMap::new(),
            program: Program::default(),
            texts: BTreeMap::new(),
            numbers: BTreeMap::new(),
            depth: 0,
            captured,
            declarations: 0,
            has_missed_capture: false,
        }
    }

    fn script(&mut self) -> Compiled<()> {
        self.program.functions.push(Prototype::default());
        self.scopes.push(Scope::new());
        self.scope().function.takes_others = true;
        self.advance()?;
        self.block()?;
        if self.token != Token::End {
            return self.expected("<eof>");
        }
        self.program.functions[0] = self.end_function();
        Ok(())
    }

    fn end_function(&mut self) -> Prototype {
        self.emit(Op::Return(0, 0));
        self.end_locals(0);
        self.scopes.pop().expect("a function is being compiled").function
    }

    // --- tokens ---

    fn advance(&mut self) -> Compiled<Token<'a>> {
        self.last_line = self.line;
        let (token, line) = match self.next.take() {
            Some(next) => next,
            None => self.scan()?,
        };
        self.line = line;
        Ok(std::mem::replace(&mut self.token, token))
    }

    fn scan(&mut self) -> Compiled<(Token<'a>, u32)> {
        let token = self.lexer.token();
        let token = token.map_err(|text| Problem { line: self.lexer.line, text })?;
        Ok((token, self.lexer.line))
    }

    /// The token after the current one.
    fn look_ahead(&mut self) -> Compiled<&Token<'a>> {
        if self.next.is_none() {
            self.next = Some(self.scan()?);
        }
        Ok(&self.next.as_ref().expect("it was just set").0)
    }

    fn is(&self, word: &str) -> bool {
        matches!(self.token, Token::Word(token) if token == word)
    }

    /// Consumes the current token if it is this keyword or operator. Returns whether it was consumed.
    fn accept(&mut self, word: &str) -> Compiled<bool> {
        let is_there = self.is(word);
        if is_there {
            self.advance()?;
        }
        Ok(is_there)
    }

    fn expect(&mut self, word: &str) -> Compiled<()> {
        if self.accept(word)? { Ok(()) } else { self.expected(word) }
    }

    /// Expects `word`, which closes the construct that the word `begun` has opened in line `line`.
    fn expect_end(&mut self, word: &str, begun: &str, line: u32) -> Compiled<()> {
        if self.is(word) || line == self.line {
            return self.expect(word);
        }
        self.fail(&format!("'{word}' expected (to close '{begun}' at line {line})"))
    }

    fn expected<T>(&self, word: &str) -> Compiled<T> {
        self.fail(&format!("'{word}' expected"))
    }

    /// Fails with a syntax error at the current token.
    fn fail<T>(&self, text: &str) -> Compiled<T> {
        let near = match &self.token {
            Token::End => "<eof>".to_owned(),
            Token::Word(word) => (*word).to_owned(),
            Token::Name(name) => String::from_utf8_lossy(name).into_owned(),
            Token::Other(byte) => char::from(*byte).to_string(),
            Token::Number(_) | Token::Text(_) if self.next.is_none() => self.lexer.latest(),
            Token::Number(number) => number.to_string(),
            Token::Text(text) => String::from_utf8_lossy(text).into_owned(),
        };
        self.fail_at(&format!("{text} near '{near}'"))
    }

    fn fail_at<T>(&self, text: &str) -> Compiled<T> {
        Err(Problem { line: self.line, text: text.to_owned() })
    }

    fn name(&mut self) -> Compiled<&'a [u8]> {
        if !matches!(self.token, Token::Name(_)) {
            return self.fail(if self.program.edition.is_exact() {
                "'<name>' expected"
            } else {
                "<name> expected"
            });
        }
        match self.advance()? {
            Token::Name(name) => Ok(name),
            Token::Text(_) | Token::Number(_) | Token::Word(_) | Token::Other(_) | Token::End => {
                unreachable!()
            }
        }
    }

    fn enter(&mut self) -> Compiled<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { self.fail_at("chunk has too many syntax levels") } else { Ok(()) }
    }

    // --- instructions ---

    fn scope(&mut self) -> &mut Scope<'a> {
        self.scopes.last_mut().expect("a function is being compiled")
    }

    fn emit(&mut self, op: Op) -> usize {
        let line = self.last_line;
        let function = &mut self.scope().function;
        function.code.push(op);
        function.lines.push(line);
        function.code.len() - 1
    }

    fn here(&mut self) -> usize {
        self.scope().function.code.len()
    }

    /// Marks the next instruction as the target of a jump.
    fn land(&mut self) -> usize {
        let here = self.here();
        self.scope().landed = here;
        here
    }

    /// Makes the next instruction the target of the jump at `from`.
    fn patch(&mut self, from: usize) {
        let here = self.land();
        self.patch_to(from, here);
    }

    fn patch_to(&mut self, from: usize, to: usize) {
        let distance = to as i32 - from as i32 - 1;
        let op = &mut self.scope().function.code[from];
        *op = if let Op::JumpIf(register, _) = *op {
            Op::JumpIf(register, distance)
        } else if let Op::JumpUnless(register, _) = *op {
            Op::JumpUnless(register, distance)
        } else if let Op::ForStart(register, _) = *op {
            Op::ForStart(register, distance)
        } else if let Op::For(register, _) = *op {
            Op::For(register, distance)
        } else {
            Op::Jump(distance)
        };
    }

    /// The latest instruction, unless a jump targets the instruction after it.
    fn latest(&mut self) -> Option<Op> {
        let scope = self.scope();
        if scope.landed == scope.function.code.len() { None } else { scope.function.code.last().copied() }
    }

    fn replace_latest(&mut self, op: Op) {
        *self.scope().function.code.last_mut().expect("there is one") = op;
    }

    fn take_registers(&mut self, count: usize) -> Compiled<u8> {
        let first = self.scope().free;
        let free = first + count;
        if free > REGISTERS_MAX {
            return self.fail_at("function or expression too complex");
        }
        let scope = self.scope();
        scope.free = free;
        // Method calls and loops use a few more registers.
        scope.function.registers = scope.function.registers.max(free as u8 + 4);
        Ok(first as u8)
    }

    fn text(&mut self, text: &[u8]) -> u32 {
        if let Some(number) = self.texts.get(text) {
            return *number;
        }
        let number = self.program.constants.push_text(text);
        self.texts.insert(text.to_vec(), number);
        number
    }

    fn number(&mut self, number: f64) -> u32 {
        let constants = &mut self.program.constants;
        *self.numbers.entry(number.to_bits()).or_insert_with(|| constants.push_number(number))
    }

    // --- variables ---

    /// Declares a variable whose value is already in this register.
    fn declare(&mut self, name: &'a [u8], register: u8) -> Compiled<()> {
        if self.scope().locals.len() >= VARIABLES_MAX {
            return self.fail_at(&format!("too many local variables (limit is {VARIABLES_MAX})"));
        }
        let declaration = self.declarations;
        self.declarations += 1;
        if self.captured.len() <= declaration {
            self.captured.push(false);
        }
        if self.captured[declaration] {
            self.emit(Op::Cell(register));
        }
        let (name_text, from) = (self.text(name), self.here());
        let scope = self.scope();
        scope.function.variables.push(Variable { name: name_text, register, from, to: usize::MAX });
        let variable = scope.function.variables.len() - 1;
        scope.locals.push(Local { name, key: key_of(name), register, declaration, variable });
        *self.visible.entry(name).or_default() += 1;
        Ok(())
    }

    /// Ends the scope of all variables after the first `count`.
    fn end_locals(&mut self, count: usize) {
        let here = self.here();
        let scope = self.scopes.last_mut().expect("a function is being compiled");
        for local in scope.locals.drain(count..) {
            scope.function.variables[local.variable].to = here;
            self.visible.entry(local.name).and_modify(|count| *count -= 1);
        }
    }

    fn variable(&mut self, name: &'a [u8]) -> Compiled<Expression> {
        if self.visible.get(name).is_none_or(|count| *count == 0) {
            return Ok(Expression::Global(self.text(name)));
        }
        let level = self.scopes.len() - 1;
        if let Some(local) = self.scopes[level].local(name) {
            let register = local.register;
            return Ok(match self.captured[local.declaration] {
                true => Expression::Cell(register),
                false => Expression::Register(register),
            });
        }
        match self.capture(level, name)? {
            Some(number) => Ok(Expression::Captured(number)),
            None => Ok(Expression::Global(self.text(name))),
        }
    }

    /// Finds a variable of the enclosing functions. Returns its number among the captured variables.
    fn capture(&mut self, level: usize, name: &'a [u8]) -> Compiled<Option<u8>> {
        if let Some(known) = self.scopes[level].captured.iter().position(|captured| *captured == name) {
            return Ok(Some(known as u8));
        }
        let Some(outer) = level.checked_sub(1) else { return Ok(None) };
        let local = self.scopes[outer].local(name);
        let capture = match local.map(|local| (local.register, local.declaration)) {
            Some((register, declaration)) => {
                self.has_missed_capture |= !self.captured[declaration];
                self.captured[declaration] = true;
                Capture::Register(register)
            }
            None => match self.capture(outer, name)? {
                Some(number) => Capture::Outer(number),
                None => return Ok(None),
            },
        };
        if self.scopes[level].captured.len() >= CAPTURES_MAX {
            return self.fail_at(&format!("function has more than {CAPTURES_MAX} upvalues"));
        }
        let text = self.text(name);
        let scope = &mut self.scopes[level];
        scope.captured.push(name);
        scope.function.captures.push(capture);
        scope.function.captured.push(text);
        Ok(Some(scope.captured.len() as u8 - 1))
    }
}
