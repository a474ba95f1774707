//! The parser of expressions.

use std::cmp::Ordering;

use super::datum::Datum;
use super::expression::{Expression, Operator};
use super::functions::Function;
use super::plan::Plan;
use crate::QUERY_BYTES_MAX;
use crate::error::{SearchError, allocate, charge, refuse, shown};
use crate::query::QueryOptions;
use crate::text::{is_in_word, reading_ns, take_while, unescaped};
use crate::words::number;

/// The most levels of parentheses, calls, signs and powers.
const NESTING_MAX: usize = 64;
/// The memory of an operand.
const OPERAND_BYTES: usize = 512;

/// The operators that apply from left to right, from the weakest to the strongest. An operator comes before
/// those with which it begins.
const LEVELS: [&[(&str, Operator)]; 5] = [
    &[("||", Operator::Or)],
    &[("&&", Operator::And)],
    &[
        ("==", Operator::Equal),
        ("!=", Operator::Unequal),
        ("<=", Operator::Order(Ordering::is_le)),
        (">=", Operator::Order(Ordering::is_ge)),
        ("<", Operator::Order(Ordering::is_lt)),
        (">", Operator::Order(Ordering::is_gt)),
    ],
    &[("+", Operator::Arithmetic(|a, b| a + b)), ("-", Operator::Arithmetic(|a, b| a - b))],
    &[("*", TIMES), ("/", Operator::Arithmetic(|a, b| a / b)), ("%", Operator::Slow(libm::fmod))],
];
const TIMES: Operator = Operator::Arithmetic(|a, b| a * b);
/// As in Redis, `!` applies to a whole comparison.
const LEVEL_OF_COMPARISONS: usize = 2;

type Parsed = Result<Expression, SearchError>;

struct Parser<'a, 'b> {
    rest: &'b [u8],
    length: usize,
    nesting: usize,
    plan: &'b mut Plan<'a>,
    options: &'b QueryOptions<'b>,
}

pub(super) fn parse(text: &[u8], plan: &mut Plan<'_>, options: &QueryOptions<'_>) -> Parsed {
    let length = text.len();
    if length > QUERY_BYTES_MAX {
        return refuse(format_args!("an expression has {length} bytes, the limit is {QUERY_BYTES_MAX}"));
    }
    charge(plan.meter, reading_ns(text))?;
    let mut parser = Parser { rest: text, length, nesting: 0, plan, options };
    let expression = parser.chain(0)?;
    if parser.rest.is_empty() { Ok(expression) } else { parser.fail("an operator") }
}

impl Parser<'_, '_> {
    fn takes(&mut self, text: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.starts_with(text.as_bytes()) && self.rest.split_off(..text.len()).is_some()
    }

    fn expect(&mut self, text: &str) -> Result<(), SearchError> {
        if self.takes(text) { Ok(()) } else { self.fail(&format!("`{text}`")) }
    }

    fn fail<T>(&self, expected: &str) -> Result<T, SearchError> {
        let offset = self.length - self.rest.len();
        let near = shown(&self.rest[..self.rest.len().min(20)]);
        refuse(format_args!(
            "Syntax error at offset {offset} near `{near}` in an expression: expected {expected}"
        ))
    }

    /// All recursion passes through this function.
    fn nested(&mut self, parse: impl FnOnce(&mut Self) -> Parsed) -> Parsed {
        if self.nesting == NESTING_MAX {
            return refuse(format_args!(
                "an expression has more than {NESTING_MAX} levels of parentheses and operators"
            ));
        }
        self.nesting += 1;
        let inner = parse(self);
        self.nesting -= 1;
        inner
    }

    fn chain(&mut self, level: usize) -> Parsed {
        let Some(operators) = LEVELS.get(level) else { return self.power() };
        let first = self.chain(level + 1)?;
        let mut rest = Vec::new();
        while let Some((_, operator)) = operators.iter().find(|(text, _)| self.takes(text)) {
            rest.push((*operator, self.chain(level + 1)?));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(first.into(), rest) })
    }

    fn power(&mut self) -> Parsed {
        let base = self.operand()?;
        if !self.takes("^") {
            return Ok(base);
        }
        Ok(Expression::Chain(base.into(), vec![(Operator::Slow(libm::pow), self.nested(Self::power)?)]))
    }

    fn operand(&mut self) -> Parsed {
        allocate(self.plan.meter, OPERAND_BYTES)?;
        if self.takes("(") {
            let inner = self.nested(|parser| parser.chain(0))?;
            self.expect(")").map(|()| inner)
        } else if self.takes("!") {
            Ok(Expression::Not(self.nested(|parser| parser.chain(LEVEL_OF_COMPARISONS))?.into()))
        } else if let Some((_, sign)) =
            [("-", -1.0), ("+", 1.0)].into_iter().find(|(text, _)| self.takes(text))
        {
            Ok(Expression::Chain(
                self.nested(Self::operand)?.into(),
                vec![(TIMES, Expression::Constant(Datum::Number(sign)))],
            ))
        } else if self.takes("@") {
            self.plan.column(&unescaped(take_while(&mut self.rest, is_in_word))).map(Expression::Column)
        } else if self.takes("$") {
            let value = self.options.parameter(take_while(&mut self.rest, is_in_word))?;
            Datum::copy_of(value, self.plan.meter).map(Expression::Constant)
        } else if let Some(mark) = ["\"", "'"].into_iter().find(|mark| self.takes(mark)) {
            let text = unescaped(take_while(&mut self.rest, |byte| mark.as_bytes() != [byte]));
            self.expect(mark)?;
            Datum::copy_of(&text, self.plan.meter).map(Expression::Constant)
        } else if matches!(self.rest, [b'0'..=b'9' | b'.', ..]) {
            self.number()
        } else {
            self.named()
        }
    }

    fn number(&mut self) -> Parsed {
        let belongs =
            |pair: &&[u8]| matches!(pair, [_, b'0'..=b'9' | b'.' | b'e' | b'E'] | [b'e' | b'E', b'+' | b'-']);
        let (text, rest) = self.rest.split_at(1 + self.rest.windows(2).take_while(belongs).count());
        let Some(number) = number(text) else { return self.fail("a number") };
        self.rest = rest;
        Ok(Expression::Constant(Datum::Number(number)))
    }

    /// A call, or a constant with a name.
    fn named(&mut self) -> Parsed {
        let before = self.rest;
        let name = shown(take_while(&mut self.rest, is_in_word)).to_ascii_lowercase();
        match &*name {
            "null" => return Ok(Expression::Constant(Datum::Null)),
            "inf" => return Ok(Expression::Constant(Datum::Number(f64::INFINITY))),
            _ if self.takes("(") => {}
            _ => {
                self.rest = before;
                return self.fail("a value, such as @name, 'text' or a number");
            }
        }
        let mut arguments = Vec::new();
        while !self.takes(")") {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            arguments.push(self.nested(|parser| parser.chain(0))?);
        }
        match (&*name, &arguments[..]) {
            ("exists", [Expression::Column(column)]) => Ok(Expression::Exists(*column)),
            ("case", _) => arguments
                .try_into()
                .map(Expression::Case)
                .or_else(|_| refuse("the function case needs 3 arguments")),
            _ => Ok(Expression::Call(Function::named(&name, arguments.len())?, arguments)),
        }
    }
}
