//! Runs the scripts of `clients/rules`. With `QUORATE_WRITE_RULES=1`, the test rewrites the scripts with the
//! relay's actual output.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use quorate_resp::{CommandDecoder, CommandLimits, Encoder, Frame, Incoming, Protocol, encode_command};

use super::*;

fn scripts() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients/rules");
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let mut scripts: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    scripts.sort();
    scripts
}

/// Splits at spaces, but not in quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let (mut is_quoted, mut is_escaped) = (false, false);
    for letter in line.chars() {
        match letter {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            letter => words.last_mut().unwrap().push(letter),
        }
        is_escaped = letter == '\\' && !is_escaped;
    }
    assert!(!is_quoted && !is_escaped, "{line}");
    words
}

/// Parses `+OK`, `-ERR text`, `1`, `"text"`, `nil`, `[1, "a"]`, and `>["a"]` for a push message.
fn parse(text: &mut &str) -> Frame {
    *text = text.trim_start();
    let (first, rest) = text.split_at(1);
    match first {
        "+" | "-" => {
            let line = Bytes::from(std::mem::take(text)[1..].to_owned());
            if first == "+" { Frame::Simple(line) } else { Frame::Error(line) }
        }
        "\"" => {
            let (content, rest) = rest.split_once('"').unwrap();
            *text = rest;
            Frame::bulk(content.to_owned())
        }
        ">" => {
            *text = rest;
            let Frame::Array(items) = parse(text) else { panic!("{text}") };
            Frame::Push(items)
        }
        "[" => {
            *text = rest;
            let mut items = Vec::new();
            while !text.trim_start().starts_with(']') {
                items.push(parse(text));
                *text = text.trim_start().strip_prefix(',').unwrap_or(text);
            }
            *text = &text.trim_start()[1..];
            Frame::Array(items)
        }
        _ => {
            let end = text.find([',', ']']).unwrap_or(text.len());
            let word;
            (word, *text) = text.split_at(end);
            if word == "nil" { Frame::Null } else { Frame::Integer(word.parse().unwrap()) }
        }
    }
}

fn show(frame: &Frame) -> String {
    let list = |items: &[Frame]| items.iter().map(show).collect::<Vec<_>>().join(", ");
    match frame {
        Frame::Simple(text) => format!("+{}", text.escape_ascii()),
        Frame::Error(text) => format!("-{}", text.escape_ascii()),
        Frame::Bulk(text) => format!("\"{}\"", text.escape_ascii()),
        Frame::Integer(number) => number.to_string(),
        Frame::Null => "nil".to_owned(),
        Frame::Array(items) => format!("[{}]", list(items)),
        Frame::Push(items) => format!(">[{}]", list(items)),
        Frame::Map(_)
        | Frame::Set(_)
        | Frame::Double(_)
        | Frame::Boolean(_)
        | Frame::Verbatim { .. }
        | Frame::BigNumber(_) => panic!("{frame:?}"),
    }
}

/// A relay, and the state of its caller.
struct Run {
    relay: Relay,
    login: Vec<Bytes>,
    is_connecting: bool,
}

impl Run {
    /// Executes a line of a script, and returns the lines with the relay's reaction.
    fn execute(&mut self, line: &str) -> String {
        let mut out: Output<Frame> = Output::default();
        let mut lines = String::new();
        match line.split_once(": ") {
            Some(("window", count)) => self.relay = Relay::new(count.parse().unwrap()),
            Some(("retry for", text)) => {
                self.relay.retry_for(1_000 * text.trim_end_matches(" s").parse::<u64>().unwrap());
            }
            Some(("login", command)) => self.login = vec![encoded(command)],
            Some(("client", command)) => self.relay.command(encoded(command), &mut out),
            Some(("pipeline", commands)) => self.relay.pipeline(commands.split(", ").map(encoded), &mut out),
            Some(("application", "leaves")) => self.relay.close_session(&mut out),
            Some(("server", "connected")) => {
                self.is_connecting = false;
                self.relay.connected(&self.login, &mut out);
            }
            Some(("server", "closed")) => self.relay.lost(false, &mut out),
            Some(("server", "closed, but alive")) => self.relay.lost(true, &mut out),
            Some(("server", "crashed")) => self.relay.crashed(true, &mut out),
            Some(("server", "crashed after a while")) => self.relay.crashed(false, &mut out),
            Some(("server", mut reply)) => {
                if let Err(Leave(_)) = self.relay.received(parse(&mut reply), &mut out) {
                    writeln!(lines, "→ leave the server").unwrap();
                    self.relay.lost(false, &mut out);
                }
            }
            Some(("time", "idle")) => self.relay.was_idle(),
            Some(("time", text)) if let Some(seconds) = text.strip_suffix(" s") => {
                self.relay.set_time(1_000 * seconds.parse::<u64>().unwrap());
            }
            Some(("time", "over")) => self.relay.give_up(&mut out),
            _ => panic!("{line}"),
        }
        let mut decoder = CommandDecoder::new(CommandLimits::default());
        while let Some(Incoming::Command(command)) = decoder.decode(&mut out.server).unwrap() {
            let words = command.arguments().iter().map(|word| {
                let text = word.escape_ascii().to_string();
                if text.contains(' ') { format!("\"{text}\"") } else { text }
            });
            writeln!(lines, "→ server: {}", words.collect::<Vec<_>>().join(" ")).unwrap();
        }
        while let Some(ReleasedSession { id, login, .. }) = self.relay.take_released_session() {
            let login = login.join(&b' ');
            let separator = if login.is_empty() { "" } else { ", " };
            let (login, id) = (login.escape_ascii(), id.escape_ascii());
            writeln!(lines, "→ another connection: {login}{separator}SESSION CLOSE {id}").unwrap();
        }
        for answer in out.client {
            let text = match answer {
                Answer::Reply(reply) => show(&reply),
                Answer::Status(text) => format!("+{text}"),
                Answer::Refused(text) => format!("-{}", text.escape_ascii()),
                Answer::Forget => "forget all keys".to_owned(),
                Answer::Unknown => "no answer, may have run".to_owned(),
                Answer::Unsent => "no answer, has not run".to_owned(),
            };
            writeln!(lines, "→ client: {text}").unwrap();
        }
        if self.relay.is_over() {
            writeln!(lines, "→ client: closed").unwrap();
        }
        if self.relay.needs_connection() && !self.is_connecting {
            self.is_connecting = true;
            writeln!(lines, "→ connect").unwrap();
        }
        lines
    }
}

pub(super) fn encoded(command: &str) -> Bytes {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, &words(command));
    bytes.freeze()
}

#[test]
fn the_relay_follows_the_rules() {
    let scripts = scripts();
    assert!(!scripts.is_empty());
    for path in scripts {
        let script = std::fs::read_to_string(&path).unwrap();
        let mut run = Run { relay: Relay::default(), login: Vec::new(), is_connecting: false };
        let mut done = String::new();
        for line in script.lines().filter(|line| !line.starts_with('→')) {
            writeln!(done, "{line}").unwrap();
            if line.is_empty() {
                run = Run { relay: Relay::default(), login: Vec::new(), is_connecting: false };
            } else if !line.starts_with('#') {
                done += &run.execute(line);
            }
        }
        if std::env::var_os("QUORATE_WRITE_RULES").is_some() {
            std::fs::write(&path, &done).unwrap();
            continue;
        }
        assert_eq!(done, script, "{}", path.display());
    }
}

#[test]
fn raw_replies_are_split_as_they_are_decoded() {
    let frames = [
        Frame::simple("OK"),
        Frame::Error(Bytes::from_static(b"ERR no")),
        Frame::Null,
        Frame::bulk("a\r\nb"),
        Frame::bulk(""),
        Frame::Array(vec![Frame::Integer(-5), Frame::Array(vec![]), Frame::Null, Frame::bulk("c")]),
        Frame::Map(vec![(Frame::bulk("k"), Frame::Set(vec![Frame::Boolean(true), Frame::Double(0.5)]))]),
        Frame::Push(vec![Frame::bulk("sunsubscribe"), Frame::Null, Frame::Integer(0)]),
        Frame::Verbatim { format: *b"txt", text: Bytes::from_static(b"x") },
    ];
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut bytes = BytesMut::new();
        frames.iter().for_each(|frame| Encoder::new(&mut bytes, protocol).frame(frame));
        for chunk_bytes in [1, 2, 7, bytes.len()] {
            let (mut replies, mut buffer, mut found) =
                (RawReplies::default(), BytesMut::new(), Vec::<RawReply>::new());
            for chunk in bytes.chunks(chunk_bytes) {
                buffer.extend_from_slice(chunk);
                while let Some(reply) = replies.decode(&mut buffer).unwrap() {
                    found.push(reply);
                }
            }
            assert_eq!(found.len(), frames.len());
            assert!(buffer.is_empty());
            let whole: Vec<u8> = found.iter().flat_map(|reply| reply.0.to_vec()).collect();
            assert_eq!(whole, bytes);
            assert_eq!(found[1].error(), Some(&b"ERR no"[..]));
            assert!(found[2].is_nil() && !found[3].is_nil() && found[7].ends_listening());
            assert_eq!(found[5].second_text(), None);
            assert_eq!(found[3].text(), Some(Bytes::from_static(b"a\r\nb")));
        }
    }
    for wrong in ["HTTP/1.1 200 OK\r\n", "$x\r\n", "*-2\r\n", "+a\n"] {
        assert_eq!(RawReplies::default().decode(&mut BytesMut::from(wrong)), Err(NotRedis), "{wrong}");
    }
}
