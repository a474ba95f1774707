//! Compiles statements and blocks.

use super::expressions::{Expression, Part};
use super::{Compiled, Compiler, Problem};
use crate::lexer::Token;
use crate::opcode::{ALL, CONSTANT, Op};

impl<'a> Compiler<'a> {
    /// Compiles the statements of a block. The word that ends the block is not consumed.
    pub(super) fn block(&mut self) -> Compiled<()> {
        self.enter()?;
        loop {
            let is_end = matches!(self.token, Token::End | Token::Word("else" | "elseif" | "end" | "until"));
            if is_end {
                break;
            }
            let is_last = self.is("return") || self.is("break");
            let mark = self.scope().free;
            if !self.statement()? {
                self.scope().free = mark;
            }
            self.accept(";")?;
            if is_last {
                break;
            }
        }
        self.depth -= 1;
        Ok(())
    }

    /// Compiles a block whose variables go out of scope at its end.
    fn inner_block(&mut self) -> Compiled<()> {
        let (count, mark) = (self.scope().locals.len(), self.scope().free);
        self.block()?;
        self.end_locals(count);
        self.scope().free = mark;
        Ok(())
    }

    /// Compiles a statement. Returns whether it declares variables.
    fn statement(&mut self) -> Compiled<bool> {
        let line = self.line;
        let word = if let Token::Word(word) = self.token { word } else { "" };
        match word {
            "if" => self.choices(line)?,
            "while" => self.while_loop(line)?,
            "do" => {
                self.advance()?;
                self.inner_block()?;
                self.expect_end("end", "do", line)?;
            }
            "for" => self.for_loop(line)?,
            "repeat" => self.repeat_loop(line)?,
            "function" => self.named_function(line)?,
            "local" => {
                self.advance()?;
                if self.accept("function")? {
                    self.local_function(line)?;
                } else {
                    self.local()?;
                }
                return Ok(true);
            }
            "return" => self.leave()?,
            "break" => {
                self.advance()?;
                let jump = self.emit(Op::Jump(0));
                match self.scope().breaks.last_mut() {
                    Some(breaks) => breaks.push(jump),
                    None => return self.fail("no loop to break"),
                }
            }
            _ => self.assign_or_call()?,
        }
        Ok(false)
    }

    /// Compiles a condition. Returns the jump that is taken if the condition is false.
    fn condition(&mut self) -> Compiled<usize> {
        let mark = self.scope().free;
        let value = self.expression()?;
        let register = self.register_of(value)?;
        self.scope().free = mark;
        let result = self.latest().filter(|op| usize::from(register) >= mark && op.writes(register));
        let test = match result {
            Some(Op::Equal(_, left, right)) => Op::IfEqual(left, right),
            Some(Op::Differ(_, left, right)) => Op::IfDiffer(left, right),
            Some(Op::Less(_, left, right)) => Op::IfLess(left, right),
            Some(Op::LessEqual(_, left, right)) => Op::IfLessEqual(left, right),
            Some(Op::Not(_, value)) if value < CONSTANT => {
                self.replace_latest(Op::JumpIf(value as u8, 0));
                return Ok(self.here() - 1);
            }
            _ => return Ok(self.emit(Op::JumpUnless(register, 0))),
        };
        self.replace_latest(test);
        Ok(self.emit(Op::Jump(0)))
    }

    fn choices(&mut self, line: u32) -> Compiled<()> {
        let mut ends = Vec::new();
        loop {
            self.advance()?;
            let jump = self.condition()?;
            self.expect("then")?;
            self.inner_block()?;
            let has_more = self.is("elseif") || self.is("else");
            if has_more {
                ends.push(self.emit(Op::Jump(0)));
            }
            self.patch(jump);
            if !self.is("elseif") {
                break;
            }
        }
        if self.accept("else")? {
            self.inner_block()?;
        }
        self.expect_end("end", "if", line)?;
        ends.into_iter().for_each(|end| self.patch(end));
        Ok(())
    }

    fn end_loop(&mut self) {
        let breaks = self.scope().breaks.pop().expect("a loop is being compiled");
        breaks.into_iter().for_each(|jump| self.patch(jump));
    }

    fn while_loop(&mut self, line: u32) -> Compiled<()> {
        self.advance()?;
        let start = self.land();
        let exit = self.condition()?;
        self.expect("do")?;
        self.scope().breaks.push(Vec::new());
        self.inner_block()?;
        self.expect_end("end", "while", line)?;
        let back = self.emit(Op::Jump(0));
        self.patch_to(back, start);
        self.patch(exit);
        self.end_loop();
        Ok(())
    }

    fn repeat_loop(&mut self, line: u32) -> Compiled<()> {
        self.advance()?;
        let start = self.land();
        self.scope().breaks.push(Vec::new());
        let count = self.scope().locals.len();
        self.block()?;
        self.expect_end("until", "repeat", line)?;
        // The condition still sees the variables of the block.
        let again = self.condition()?;
        self.patch_to(again, start);
        self.end_locals(count);
        self.end_loop();
        Ok(())
    }

    fn for_loop(&mut self, line: u32) -> Compiled<()> {
        self.advance()?;
        let mut names = vec![self.name()?];
        self.scope().breaks.push(Vec::new());
        let count = self.scope().locals.len();
        if self.accept("=")? {
            let value = self.expression()?;
            let first = self.put_next(value)?;
            self.expect(",")?;
            let value = self.expression()?;
            self.put_next(value)?;
            let step = if self.accept(",")? { self.expression()? } else { Expression::Number(1.0) };
            self.put_next(step)?;
            self.expect("do")?;
            let start = self.emit(Op::ForStart(first, 0));
            self.loop_body(&names)?;
            self.expect_end("end", "for", line)?;
            self.patch(start);
            let next = self.emit(Op::For(first, 0));
            self.scope().function.lines[next] = line;
            self.patch_to(next, start + 1);
        } else {
            while self.accept(",")? {
                names.push(self.name()?);
            }
            if !self.is("in") {
                return self.fail("'=' or 'in' expected");
            }
            self.advance()?;
            let first = self.scope().free as u8;
            self.values(3)?;
            self.expect("do")?;
            let start = self.emit(Op::Jump(0));
            self.loop_body(&names)?;
            self.expect_end("end", "for", line)?;
            self.patch(start);
            let next = self.emit(Op::ForEach(first, names.len() as u8));
            self.scope().function.lines[next] = line;
            self.emit(Op::More(first));
            let back = self.emit(Op::Jump(0));
            self.patch_to(back, start + 1);
        }
        self.end_locals(count);
        self.land();
        self.end_loop();
        Ok(())
    }

    fn loop_body(&mut self, names: &[&'a [u8]]) -> Compiled<()> {
        self.land();
        let count = self.scope().locals.len();
        let first = self.take_registers(names.len())?;
        for (name, register) in names.iter().zip(first..) {
            self.declare(name, register)?;
        }
        self.inner_block()?;
        self.end_locals(count);
        Ok(())
    }

    /// Puts exactly `count` values of a list into the next registers.
    fn values(&mut self, count: usize) -> Compiled<()> {
        let first = self.scope().free;
        let (values, is_open) = self.list()?;
        let given = usize::from(values);
        if is_open {
            let wanted = count.saturating_sub(given) as u16;
            let at = self.here() - 1;
            let op = &mut self.scope().function.code[at];
            *op = match *op {
                Op::Call(function, arguments, _) => Op::Call(function, arguments, wanted),
                Op::Others(register, _) => Op::Others(register, wanted),
                other => other,
            };
        } else if given < count {
            let register = self.take_registers(count - given)?;
            self.emit(Op::Nil(register, (count - given) as u8));
        }
        self.scope().free = first;
        self.take_registers(count)?;
        Ok(())
    }

    fn local(&mut self) -> Compiled<()> {
        let mut names = vec![self.name()?];
        while self.accept(",")? {
            names.push(self.name()?);
        }
        let first = self.scope().free as u8;
        if self.accept("=")? {
            self.values(names.len())?;
        } else {
            self.take_registers(names.len())?;
            self.emit(Op::Nil(first, names.len() as u8));
        }
        for (name, register) in names.into_iter().zip(first..) {
            self.declare(name, register)?;
        }
        Ok(())
    }

    fn local_function(&mut self, line: u32) -> Compiled<()> {
        let name = self.name()?;
        let register = self.take_registers(1)?;
        // The variable is declared before the body is compiled, so that the function can call itself.
        self.declare(name, register)?;
        let variable = self.variable(name)?;
        let function = self.function(false, line)?;
        self.store(variable, function)?;
        self.scope().free = usize::from(register) + 1;
        Ok(())
    }

    fn named_function(&mut self, line: u32) -> Compiled<()> {
        self.advance()?;
        let name = self.name()?;
        let mut target = self.variable(name)?;
        let mut is_method = false;
        while !is_method && (self.is(".") || self.is(":")) {
            is_method = self.is(":");
            self.advance()?;
            target = self.field(target)?;
        }
        let function = self.function(is_method, line)?;
        self.store(target, function)
    }

    fn leave(&mut self) -> Compiled<()> {
        self.advance()?;
        if matches!(self.token, Token::End | Token::Word("else" | "elseif" | "end" | "until" | ";")) {
            self.emit(Op::Return(0, 0));
            return Ok(());
        }
        let value = self.expression()?;
        if !self.is(",") {
            if let Expression::Call(at) = value
                && let Op::Call(function, arguments, _) = self.scope().function.code[at]
            {
                self.scope().function.code[at] = Op::TailCall(function, arguments);
                // Only reached if the tail call goes to a library function.
                self.emit(Op::Return(function, ALL));
                return Ok(());
            }
            if !matches!(value, Expression::Others) {
                let register = self.register_of(value)?;
                self.emit(Op::Return(register, 1));
                return Ok(());
            }
        }
        let mut first = self.scope().free as u8;
        let (mut count, mut is_open) = (0, false);
        if self.accept(",")? {
            first = self.put_next(value)?;
            (count, is_open) = self.list()?;
            count += 1;
        } else if self.open(value) {
            is_open = true;
        }
        self.emit(Op::Return(first, if is_open { ALL } else { count }));
        Ok(())
    }

    // --- assignments ---

    fn assign_or_call(&mut self) -> Compiled<()> {
        let first = self.suffixed()?;
        if !self.is("=") && !self.is(",") {
            if let Expression::Call(at) = first
                && let Op::Call(function, arguments, _) = self.scope().function.code[at]
            {
                self.scope().function.code[at] = Op::Call(function, arguments, 0);
                return Ok(());
            }
            return self.fail("'=' expected").map_err(|Problem { line, text }| match first {
                Expression::Call(_) => Problem { line, text: text.replace("'=' expected", "syntax error") },
                _ => Problem { line, text },
            });
        }
        let mut targets = vec![first];
        while self.accept(",")? {
            let target = self.suffixed()?;
            match target {
                Expression::Register(register) => {
                    self.protect(register, Op::Move, &mut targets)?;
                }
                Expression::Cell(cell) => self.protect(cell, Op::GetCell, &mut targets)?,
                _ => {}
            }
            targets.push(target);
        }
        self.expect("=")?;
        let is_assignable = |target: &Expression| {
            matches!(
                target,
                Expression::Register(_)
                    | Expression::Cell(_)
                    | Expression::Captured(_)
                    | Expression::Global(_)
                    | Expression::Index(..)
            )
        };
        if !targets.iter().all(is_assignable) {
            return self.fail("syntax error");
        }
        if let [target] = targets[..] {
            let value = self.expression()?;
            if !self.is(",") {
                return self.store(target, value);
            }
            // Surplus values, such as the 2 in `a = 1, 2`, are evaluated and discarded.
            let value = self.put_next(value)?;
            self.advance()?;
            self.list()?;
            return self.store(target, Expression::Register(value));
        }
        let from = self.scope().free as u8;
        self.values(targets.len())?;
        for (target, number) in targets.into_iter().zip(0..255).rev() {
            self.store(target, Expression::Register(from + number))?;
        }
        Ok(())
    }

    /// Protects earlier targets of a multiple assignment. The variable in `register` is assigned before those
    /// targets are used, so each target that uses the variable as table or key gets a copy of it.
    fn protect(&mut self, register: u8, read: fn(u8, u8) -> Op, targets: &mut [Expression]) -> Compiled<()> {
        let mut copy = None;
        for target in targets {
            let Expression::Index(table, key) = target else { continue };
            for part in [table, key].into_iter().filter(|part| part.is_in(register)) {
                let copy = match copy {
                    Some(copy) => copy,
                    None => {
                        let to = self.take_registers(1)?;
                        self.emit(read(to, register));
                        *copy.insert(to)
                    }
                };
                *part = Part::At(copy.into());
            }
        }
        Ok(())
    }

    fn store(&mut self, target: Expression, value: Expression) -> Compiled<()> {
        if let Expression::Register(register) = target {
            self.put_into(value, register);
            return Ok(());
        }
        let value = self.operand(value)?;
        match target {
            Expression::Cell(cell) => self.emit(Op::SetCell(cell, value)),
            Expression::Captured(number) => self.emit(Op::SetCaptured(number, value)),
            Expression::Global(_) => self.emit(Op::SetGlobal),
            Expression::Index(table, key) => {
                let (table, key) = self.read_parts(table, key);
                self.emit(Op::SetIndex(table, key, value))
            }
            Expression::Register(_)
            | Expression::Nil
            | Expression::Bool(_)
            | Expression::Number(_)
            | Expression::Text(_)
            | Expression::Call(_)
            | Expression::Others => return self.fail("syntax error"),
        };
        Ok(())
    }
}
