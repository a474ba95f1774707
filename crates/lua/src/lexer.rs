//! Splits the source into tokens.

use crate::number;

/// The compiler treats keywords, operators and punctuation alike, as `Token::Word`.
const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil",
    "not", "or", "repeat", "return", "then", "true", "until", "while",
];
/// The operators and punctuation. Longer ones come first, so that the longest match wins.
const SIGNS: [&str; 25] = [
    "...", "..", "==", "~=", "<=", ">=", "+", "-", "*", "/", "%", "^", "#", "<", ">", "=", "(", ")", "{",
    "}", "[", "]", ";", ":", ",",
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token<'a> {
    Name(&'a [u8]),
    Text(Vec<u8>),
    Number(f64),
    Word(&'static str),
    /// A character that no token begins with.
    Other(u8),
    End,
}

pub(crate) struct Lexer<'a> {
    source: &'a [u8],
    at: usize,
    /// The beginning of the latest token.
    begin: usize,
    pub(crate) line: u32,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(source: &'a [u8]) -> Self {
        Self { source, at: 0, begin: 0, line: 1 }
    }

    fn peek(&self) -> u8 {
        self.peek_at(0)
    }

    /// The byte at this offset from the current one; 0 after the end.
    fn peek_at(&self, offset: usize) -> u8 {
        self.source.get(self.at + offset).copied().unwrap_or(0)
    }

    fn is_at_end(&self) -> bool {
        self.at >= self.source.len()
    }

    /// The latest token as the user wrote it, for error messages.
    pub(crate) fn latest(&self) -> String {
        String::from_utf8_lossy(&self.source[self.begin..self.at]).into_owned()
    }

    /// Scans the next token. The error is the text of a syntax error.
    pub(crate) fn token(&mut self) -> Result<Token<'a>, String> {
        self.skip_space()?;
        self.begin = self.at;
        if self.is_at_end() {
            return Ok(Token::End);
        }
        let byte = self.peek();
        if byte.is_ascii_alphabetic() || byte == b'_' {
            return Ok(self.name());
        }
        if byte.is_ascii_digit() || byte == b'.' && self.peek_at(1).is_ascii_digit() {
            return self.number();
        }
        if byte == b'"' || byte == b'\'' {
            return self.quoted(byte).map(Token::Text);
        }
        if byte == b'[' && matches!(self.peek_at(1), b'[' | b'=') {
            return match self.bracket() {
                Some(level) => self.long(level).map(|text| Token::Text(text.unwrap_or_default())),
                None if self.peek_at(1) == b'=' => Err("invalid long string delimiter near '['".to_owned()),
                None => Ok(self.word("[")),
            };
        }
        let rest = &self.source[self.at..];
        match SIGNS.iter().find(|sign| rest.starts_with(sign.as_bytes())) {
            Some(sign) => Ok(self.word(sign)),
            None if byte == b'.' => Ok(self.word(".")),
            None => {
                self.at += 1;
                Ok(Token::Other(byte))
            }
        }
    }

    fn word(&mut self, sign: &'static str) -> Token<'a> {
        self.at += sign.len();
        Token::Word(sign)
    }

    fn name(&mut self) -> Token<'a> {
        let length = self.source[self.at..].iter().take_while(|byte| is_of_name(**byte)).count();
        self.at += length;
        let name = &self.source[self.begin..self.at];
        match KEYWORDS.iter().find(|word| word.as_bytes() == name) {
            Some(word) => Token::Word(word),
            None => Token::Name(name),
        }
    }

    fn number(&mut self) -> Result<Token<'a>, String> {
        while self.peek().is_ascii_digit() || self.peek() == b'.' {
            self.at += 1;
        }
        if matches!(self.peek(), b'e' | b'E') {
            self.at += 1;
            if matches!(self.peek(), b'+' | b'-') {
                self.at += 1;
            }
        }
        while is_of_name(self.peek()) {
            self.at += 1;
        }
        let text = &self.source[self.begin..self.at];
        let malformed = || format!("malformed number near '{}'", String::from_utf8_lossy(text));
        number::parse(text).map(Token::Number).ok_or_else(malformed)
    }

    fn skip_space(&mut self) -> Result<(), String> {
        loop {
            match self.peek() {
                b'\n' => {
                    self.line += 1;
                    self.at += 1;
                }
                b' ' | b'\t' | b'\r' | 0x0B | 0x0C if !self.is_at_end() => self.at += 1,
                b'-' if self.peek_at(1) == b'-' => {
                    self.at += 2;
                    match self.bracket() {
                        Some(level) => {
                            self.begin = self.at;
                            self.long(level).map_err(|error| error.replace("string", "comment"))?;
                        }
                        None => {
                            let rest = &self.source[self.at..];
                            self.at += rest.iter().take_while(|byte| **byte != b'\n').count();
                        }
                    }
                }
                _ => return Ok(()),
            }
        }
    }

    /// The number of `=` signs in a long bracket that begins here.
    fn bracket(&self) -> Option<usize> {
        let level = self.source[self.at..].iter().skip(1).take_while(|byte| **byte == b'=').count();
        (self.peek() == b'[' && self.peek_at(level + 1) == b'[').then_some(level)
    }

    /// Reads a long string or comment. `level` is the number of `=` signs in its brackets.
    fn long(&mut self, level: usize) -> Result<Option<Vec<u8>>, String> {
        let mut end = vec![b'='; level + 2];
        (end[0], end[level + 1]) = (b']', b']');
        self.at += level + 2;
        let mut text = Vec::new();
        let mut is_first = true;
        while !self.source[self.at..].starts_with(&end) {
            if self.is_at_end() {
                return Err("unfinished long string near '<eof>'".to_owned());
            }
            if matches!(self.peek(), b'\n' | b'\r') {
                self.skip_line();
                if !is_first {
                    text.push(b'\n');
                }
            } else {
                text.push(self.peek());
                self.at += 1;
            }
            is_first = false;
        }
        self.at += end.len();
        Ok(Some(text))
    }

    /// Skips one line end of any operating system.
    fn skip_line(&mut self) {
        let is_pair = matches!((self.peek(), self.peek_at(1)), (b'\n', b'\r') | (b'\r', b'\n'));
        self.at += 1 + usize::from(is_pair);
        self.line += 1;
    }

    fn quoted(&mut self, quote: u8) -> Result<Vec<u8>, String> {
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let rest = &self.source[self.at..];
            let plain =
                rest.iter().take_while(|byte| !matches!(**byte, b'\\' | b'\n' | b'\r') && **byte != quote);
            let plain = plain.count();
            text.extend_from_slice(&rest[..plain]);
            self.at += plain;
            if self.is_at_end() {
                return Err("unfinished string near '<eof>'".to_owned());
            }
            match self.peek() {
                b'\\' => self.escape(&mut text)?,
                b'\n' | b'\r' => return Err(format!("unfinished string near '{}'", self.latest())),
                _ => {
                    self.at += 1;
                    return Ok(text);
                }
            }
        }
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> Result<(), String> {
        self.at += 1;
        let byte = self.peek();
        let plain = match byte {
            b'a' => 7,
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 11,
            b'\n' | b'\r' => {
                self.skip_line();
                text.push(b'\n');
                return Ok(());
            }
            b'0'..=b'9' => {
                let digits = self.source[self.at..].iter().take(3).take_while(|byte| byte.is_ascii_digit());
                let digits: Vec<u32> = digits.map(|digit| u32::from(digit - b'0')).collect();
                let code = digits.iter().fold(0, |code, digit| code * 10 + digit);
                self.at += digits.len();
                let too_large = |_| format!("escape sequence too large near '{}'", self.latest());
                text.push(u8::try_from(code).map_err(too_large)?);
                return Ok(());
            }
            // The caller notices the end of the source.
            0 if self.is_at_end() => return Ok(()),
            other => other,
        };
        text.push(plain);
        self.at += 1;
        Ok(())
    }
}

fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}
