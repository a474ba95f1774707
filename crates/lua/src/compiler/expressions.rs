//! Compiles expressions. A value moves into a register as late as possible.
//!
//! A *cell* holds a variable that an inner function captures. The variable's register refers to the cell.

use super::{Compiled, Compiler, Scope};
use crate::lexer::Token;
use crate::opcode::{ALL, CONSTANT, Op, Operand};

/// The most list elements that are collected in registers before they are put into the table.
const LIST_PART: usize = 50;
const UNARY: u8 = 8;

/// The location of a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expression {
    Nil,
    Bool(bool),
    Number(f64),
    /// A string, given by its index among the constants.
    Text(u32),
    Register(u8),
    /// The value is in the cell that this register holds.
    Cell(u8),
    Captured(u8),
    Global(u32),
    /// The value is an element of a table: the table, and the key.
    Index(Part, Part),
    /// The results of the call at this instruction.
    Call(usize),
    /// `...`
    Others,
}

/// The table or the key of an element. Both are read only when the element is used, because a function that
/// is called in between can replace them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    At(Operand),
    /// The table or key is in the cell that this register holds.
    Cell(u8),
}

impl Part {
    /// Whether this part is the variable in this register.
    pub(super) fn is_in(self, register: u8) -> bool {
        self == Self::Cell(register) || self == Self::At(register.into())
    }
}

/// The priority of an operator for the value on its left and on its right.
fn priority(token: &Token<'_>) -> Option<(&'static str, u8, u8)> {
    let Token::Word(word) = token else { return None };
    let (left, right) = match *word {
        "or" => (1, 1),
        "and" => (2, 2),
        "<" | ">" | "<=" | ">=" | "~=" | "==" => (3, 3),
        ".." => (5, 4),
        "+" | "-" => (6, 6),
        "*" | "/" | "%" => (7, 7),
        "^" => (10, 9),
        _ => return None,
    };
    Some((word, left, right))
}

/// The room that a table constructor with `count` elements reserves: `count` rounded up to four significant
/// bits. The iteration order of the table depends on this size.
fn room(count: usize) -> u16 {
    let (mut rest, mut exponent) = (count, 0);
    while rest >= 16 {
        (rest, exponent) = (rest.div_ceil(2), exponent + 1);
    }
    u16::try_from(rest << exponent).unwrap_or(u16::MAX)
}

impl<'a> Compiler<'a> {
    // --- where values are ---

    /// Whether no variable is in this register.
    fn is_temporary(&mut self, register: u8) -> bool {
        self.scope().locals.last().is_none_or(|local| register > local.register)
    }

    /// Frees the registers that only this value uses.
    fn release(&mut self, expression: Expression) {
        let registers = match expression {
            Expression::Register(register) => [Some(register), None],
            Expression::Index(table, key) => [key, table].map(|part| match part {
                Part::At(operand) => u8::try_from(operand).ok(),
                Part::Cell(_) => None,
            }),
            Expression::Call(at) => match self.scope().function.code[at] {
                Op::Call(register, ..) => [Some(register), None],
                _ => [None, None],
            },
            _ => [None, None],
        };
        for register in registers.into_iter().flatten() {
            if self.is_temporary(register) && usize::from(register) + 1 == self.scope().free {
                self.scope().free -= 1;
            }
        }
    }

    pub(super) fn put_into(&mut self, expression: Expression, to: u8) {
        let op = match expression {
            Expression::Nil => Op::Nil(to, 1),
            Expression::Bool(bit) => Op::Bool(to, bit),
            Expression::Number(number) => Op::Constant(to, self.number(number)),
            Expression::Text(text) => Op::Constant(to, text),
            Expression::Register(from) => return self.move_register(from, to),
            Expression::Cell(cell) => Op::GetCell(to, cell),
            Expression::Captured(number) => Op::Captured(to, number),
            Expression::Global(name) => Op::Global(to, name),
            Expression::Index(table, key) => {
                let (table, key) = self.read_parts(table, key);
                Op::Index(to, table, key)
            }
            Expression::Call(at) => {
                if let Op::Call(from, ..) = self.scope().function.code[at] {
                    self.move_register(from, to);
                }
                return;
            }
            Expression::Others => Op::Others(to, 1),
        };
        self.emit(op);
    }

    /// The registers of a table and a key. A part in a cell is read into the spare registers after those in
    /// use.
    pub(super) fn read_parts(&mut self, table: Part, key: Part) -> (u8, Operand) {
        let free = self.scope().free as u8;
        let [table, key] = [(table, free), (key, free + 1)].map(|(part, to)| match part {
            Part::At(operand) => operand,
            Part::Cell(cell) => {
                self.emit(Op::GetCell(to, cell));
                to.into()
            }
        });
        (table as u8, key)
    }

    /// The location of a table that is indexed. A variable is not read yet, because it can still change.
    fn table_part(&mut self, table: Expression) -> Compiled<Part> {
        match table {
            Expression::Cell(cell) if self.program.edition.is_exact() => Ok(Part::Cell(cell)),
            _ => self.register_of(table).map(|register| Part::At(register.into())),
        }
    }

    /// The location of a key. A variable is not read yet, because it can still change.
    fn key_part(&mut self, key: Expression) -> Compiled<Part> {
        match key {
            Expression::Cell(cell) if self.program.edition.is_exact() => Ok(Part::Cell(cell)),
            _ => self.operand(key).map(Part::At),
        }
    }

    fn move_register(&mut self, from: u8, to: u8) {
        if from == to {
            return;
        }
        if self.is_temporary(from)
            && let Some(latest) = self.latest()
            && latest.writes(from)
            && let Some(op) = latest.into(to)
        {
            return self.replace_latest(op);
        }
        self.emit(Op::Move(to, from));
    }

    /// Puts a value into the next free register.
    pub(super) fn put_next(&mut self, expression: Expression) -> Compiled<u8> {
        self.release(expression);
        let register = self.take_registers(1)?;
        self.put_into(expression, register);
        Ok(register)
    }

    pub(super) fn register_of(&mut self, expression: Expression) -> Compiled<u8> {
        if let Expression::Register(register) = expression { Ok(register) } else { self.put_next(expression) }
    }

    pub(super) fn operand(&mut self, expression: Expression) -> Compiled<Operand> {
        let constant = match expression {
            Expression::Number(number) => Some(self.number(number)),
            Expression::Text(text) => Some(text),
            _ => None,
        };
        let constant = constant.and_then(|constant| u16::try_from(constant).ok()?.checked_add(CONSTANT));
        match constant {
            Some(constant) => Ok(constant),
            None => self.register_of(expression).map(Operand::from),
        }
    }

    /// If this expression can have several values, puts all values into the registers from the next free
    /// register on, and returns true.
    pub(super) fn open(&mut self, expression: Expression) -> bool {
        match expression {
            Expression::Call(at) => {
                if let Op::Call(register, arguments, _) = self.scope().function.code[at] {
                    self.scope().function.code[at] = Op::Call(register, arguments, ALL);
                }
                true
            }
            Expression::Others => {
                let register = self.scope().free as u8;
                self.emit(Op::Others(register, ALL));
                true
            }
            _ => false,
        }
    }

    // --- operators ---

    pub(super) fn expression(&mut self) -> Compiled<Expression> {
        self.operation(0)
    }

    /// Compiles an expression, up to the first operator whose priority is not above `limit`.
    fn operation(&mut self, limit: u8) -> Compiled<Expression> {
        self.enter()?;
        let mark = self.scope().free;
        let mut left = if self.is("not") || self.is("-") || self.is("#") {
            let Token::Word(word) = self.advance()? else { unreachable!("it is one of these") };
            let value = self.operation(UNARY)?;
            self.unary(word, value, mark)?
        } else {
            self.simple()?
        };
        while let Some((word, _, right)) = priority(&self.token).filter(|(_, left, _)| *left > limit) {
            self.advance()?;
            left = match word {
                "and" | "or" => self.choice(word, left, right, mark)?,
                ".." => self.concat(left, right)?,
                _ => self.binary(word, left, right, mark)?,
            };
        }
        self.depth -= 1;
        Ok(left)
    }

    fn unary(&mut self, word: &str, value: Expression, mark: usize) -> Compiled<Expression> {
        if let ("-", Expression::Number(number)) = (word, value) {
            return Ok(Expression::Number(-number));
        }
        let value = self.operand(value)?;
        self.scope().free = mark;
        let to = self.take_registers(1)?;
        self.emit(match word {
            "-" => Op::Negate(to, value),
            "not" => Op::Not(to, value),
            _ => Op::Length(to, value),
        });
        Ok(Expression::Register(to))
    }

    /// Compiles `and` and `or`. The result is in the register of the left value.
    fn choice(&mut self, word: &str, left: Expression, right: u8, mark: usize) -> Compiled<Expression> {
        let to = self.put_next(left)?;
        debug_assert_eq!(usize::from(to), mark);
        let jump = self.emit(if word == "and" { Op::JumpUnless(to, 0) } else { Op::JumpIf(to, 0) });
        self.scope().free = mark;
        let value = self.operation(right)?;
        let same = self.put_next(value)?;
        debug_assert_eq!(same, to);
        self.patch(jump);
        Ok(Expression::Register(to))
    }

    fn concat(&mut self, left: Expression, right: u8) -> Compiled<Expression> {
        let to = self.put_next(left)?;
        let value = self.operation(right)?;
        let value = self.put_next(value)?;
        match self.latest() {
            Some(Op::Concat(result, from, count)) if result == value && from == value && count < u8::MAX => {
                self.replace_latest(Op::Concat(to, to, count + 1));
            }
            _ => {
                self.emit(Op::Concat(to, to, 2));
            }
        }
        self.scope().free = usize::from(to) + 1;
        Ok(Expression::Register(to))
    }

    fn binary(&mut self, word: &str, left: Expression, right: u8, mark: usize) -> Compiled<Expression> {
        // Variables are read only when the operator runs, as in Lua.
        let is_late = matches!(
            left,
            Expression::Register(_) | Expression::Cell(_) | Expression::Number(_) | Expression::Text(_)
        );
        let left = if is_late { left } else { Expression::Register(self.put_next(left)?) };
        let value = self.operation(right)?;
        let right = self.operand(value)?;
        let left = self.operand(left)?;
        self.scope().free = mark;
        let to = self.take_registers(1)?;
        self.emit(match word {
            "+" => Op::Add(to, left, right),
            "-" => Op::Subtract(to, left, right),
            "*" => Op::Multiply(to, left, right),
            "/" => Op::Divide(to, left, right),
            "%" => Op::Modulo(to, left, right),
            "^" => Op::Power(to, left, right),
            "==" => Op::Equal(to, left, right),
            "~=" => Op::Differ(to, left, right),
            "<" => Op::Less(to, left, right),
            "<=" => Op::LessEqual(to, left, right),
            ">" => Op::Less(to, right, left),
            _ => Op::LessEqual(to, right, left),
        });
        Ok(Expression::Register(to))
    }

    // --- values ---

    fn simple(&mut self) -> Compiled<Expression> {
        let value = match &self.token {
            Token::Number(number) => Expression::Number(*number),
            Token::Text(text) => {
                let text = text.clone();
                Expression::Text(self.text(&text))
            }
            Token::Word("nil") => Expression::Nil,
            Token::Word("true") => Expression::Bool(true),
            Token::Word("false") => Expression::Bool(false),
            Token::Word("...") if self.scopes.last().is_some_and(|scope| scope.function.takes_others) => {
                Expression::Others
            }
            Token::Word("...") => return self.fail("cannot use '...' outside a vararg function"),
            Token::Word("{") => return self.table(),
            Token::Word("function") => {
                let line = self.line;
                self.advance()?;
                return self.function(false, line);
            }
            Token::Name(_) | Token::Word(_) | Token::Other(_) | Token::End => return self.suffixed(),
        };
        self.advance()?;
        Ok(value)
    }

    /// Compiles a variable or an expression in parentheses, followed by fields and calls.
    pub(super) fn suffixed(&mut self) -> Compiled<Expression> {
        let mut value = self.primary()?;
        loop {
            let is_call = matches!(self.token, Token::Text(_) | Token::Word("(" | "{"));
            if is_call {
                let function = self.put_next(value)?;
                value = self.call(function, 0)?;
            } else if self.is(".") {
                self.advance()?;
                value = self.field(value)?;
            } else if self.is("[") {
                self.advance()?;
                let table = self.table_part(value)?;
                let key = self.expression()?;
                let key = self.key_part(key)?;
                self.expect("]")?;
                value = Expression::Index(table, key);
            } else if self.is(":") {
                self.advance()?;
                let name = self.name()?;
                let object = self.register_of(value)?;
                let name = Expression::Text(self.text(name));
                let key = self.operand(name)?;
                self.release(Expression::Index(Part::At(object.into()), Part::At(key)));
                let function = self.take_registers(2)?;
                self.emit(Op::Method(function, object, key));
                value = self.call(function, 1)?;
            } else {
                return Ok(value);
            }
        }
    }

    fn primary(&mut self) -> Compiled<Expression> {
        if let Token::Name(name) = self.token {
            self.advance()?;
            return self.variable(name);
        }
        let line = self.line;
        if !self.accept("(")? {
            return self.fail("unexpected symbol");
        }
        let value = self.expression()?;
        self.expect_end(")", "(", line)?;
        // Parentheses reduce several values to one.
        Ok(match value {
            Expression::Call(_) | Expression::Others => Expression::Register(self.put_next(value)?),
            _ => value,
        })
    }

    /// Compiles the access to a field, `.name`.
    pub(super) fn field(&mut self, value: Expression) -> Compiled<Expression> {
        let table = self.table_part(value)?;
        let name = self.name()?;
        let name = Expression::Text(self.text(name));
        Ok(Expression::Index(table, self.key_part(name)?))
    }

    /// Compiles the arguments and the call. The function and `given` arguments are already in registers.
    fn call(&mut self, function: u8, given: u16) -> Compiled<Expression> {
        let line = self.line;
        let mut count = given;
        let mut is_open = false;
        if let Token::Text(text) = &self.token {
            let text = text.clone();
            self.advance()?;
            let text = Expression::Text(self.text(&text));
            self.put_next(text)?;
            count += 1;
        } else if self.is("{") {
            let table = self.table()?;
            self.put_next(table)?;
            count += 1;
        } else {
            if self.is("(") && line != self.last_line {
                return self.fail("ambiguous syntax (function call x new statement)");
            }
            self.expect("(")?;
            if !self.is(")") {
                let values;
                (values, is_open) = self.list()?;
                count += values;
            }
            self.expect_end(")", "(", line)?;
        }
        let at = self.emit(Op::Call(function, if is_open { ALL } else { count }, 1));
        self.scope().function.lines[at] = line;
        self.scope().free = usize::from(function) + 1;
        Ok(Expression::Call(at))
    }

    /// Puts the values of a list into the next registers. Returns their number, and whether more may follow
    /// at run time.
    pub(super) fn list(&mut self) -> Compiled<(u16, bool)> {
        let mut count = 0;
        loop {
            let value = self.expression()?;
            if !self.is(",") {
                self.release(value);
                if self.open(value) {
                    return Ok((count, true));
                }
                self.put_next(value)?;
                return Ok((count + 1, false));
            }
            self.advance()?;
            self.put_next(value)?;
            count += 1;
        }
    }

    fn table(&mut self) -> Compiled<Expression> {
        let line = self.line;
        self.enter()?;
        self.expect("{")?;
        let to = self.take_registers(1)?;
        let at = self.emit(Op::Table(to, 0, 0));
        let (mut elements, mut others, mut waiting) = (0, 0, 0);
        let mut latest = None;
        while !self.is("}") {
            if let Some(value) = latest.take() {
                self.put_next(value)?;
                waiting += 1;
                if waiting == LIST_PART {
                    self.put_list(to, waiting, elements);
                    waiting = 0;
                }
            }
            let is_named = matches!(self.token, Token::Name(_)) && *self.look_ahead()? == Token::Word("=");
            if is_named || self.is("[") {
                self.pair(to)?;
                others += 1;
            } else {
                latest = Some(self.expression()?);
                elements += 1;
            }
            if !self.accept(",")? && !self.accept(";")? {
                break;
            }
        }
        self.expect_end("}", "{", line)?;
        if let Some(value) = latest {
            self.release(value);
            if self.open(value) {
                elements -= 1;
                self.emit(Op::List(to, ALL));
                self.emit(Op::Place((elements - waiting) as u32 + 1));
                waiting = 0;
            } else {
                self.put_next(value)?;
                waiting += 1;
            }
        }
        self.put_list(to, waiting, elements);
        self.scope().function.code[at] = Op::Table(to, room(elements), room(others));
        self.scope().free = usize::from(to) + 1;
        self.depth -= 1;
        Ok(Expression::Register(to))
    }

    /// Puts the latest elements of a list into the table.
    fn put_list(&mut self, table: u8, waiting: usize, elements: usize) {
        if waiting > 0 {
            self.emit(Op::List(table, waiting as u16));
            self.emit(Op::Place((elements - waiting) as u32 + 1));
        }
        self.scope().free = usize::from(table) + 1;
    }

    /// Compiles `name = value` or `[key] = value` in a table constructor.
    fn pair(&mut self, table: u8) -> Compiled<()> {
        let mark = self.scope().free;
        let key = if self.accept("[")? {
            let key = self.expression()?;
            let key = self.key_part(key)?;
            self.expect("]")?;
            key
        } else {
            let name = self.name()?;
            let name = Expression::Text(self.text(name));
            self.key_part(name)?
        };
        self.expect("=")?;
        let value = self.expression()?;
        let value = self.operand(value)?;
        let (table, key) = self.read_parts(Part::At(table.into()), key);
        self.emit(Op::SetIndex(table, key, value));
        self.scope().free = mark;
        Ok(())
    }

    /// Compiles the parameters and the body of a function.
    pub(super) fn function(&mut self, is_method: bool, line: u32) -> Compiled<Expression> {
        self.enter()?;
        self.scopes.push(Scope::new());
        self.expect("(")?;
        let mut names: Vec<&'a [u8]> = if is_method { vec![b"self"] } else { Vec::new() };
        while !self.is(")") {
            if self.accept("...")? {
                self.scope().function.takes_others = true;
                break;
            }
            names.push(self.name()?);
            if !self.accept(",")? {
                break;
            }
            if self.is(")") {
                return self.fail("<name> or '...' expected");
            }
        }
        self.expect(")")?;
        let first = self.take_registers(names.len())?;
        self.scope().function.parameters = names.len() as u8;
        for (name, register) in names.into_iter().zip(first..) {
            self.declare(name, register)?;
        }
        self.block()?;
        self.expect_end("end", "function", line)?;
        let function = self.end_function();
        self.program.functions.push(function);
        let number = self.program.functions.len() as u32 - 1;
        let to = self.take_registers(1)?;
        self.emit(Op::Function(to, number));
        self.depth -= 1;
        Ok(Expression::Register(to))
    }
}
