//! Plain connections with the Redis protocol, and the commands and replies of the workload.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use quorate_sim::checks::history::{Action, Condition, Outcome};

/// A connection without a client library.
pub(crate) struct Connection {
    stream: TcpStream,
    decoder: ReplyDecoder,
    buffer: BytesMut,
}

impl Connection {
    /// `patience` is the timeout of each operation.
    pub(crate) fn to(server: SocketAddr, patience: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&server, patience)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        Ok(Self { stream, decoder: ReplyDecoder::new(ReplyLimits::default()), buffer: BytesMut::new() })
    }

    /// Sends one command, and waits for its reply.
    pub(crate) fn ask<A: AsRef<[u8]>>(&mut self, command: &[A]) -> io::Result<Frame> {
        self.send(&[command])?;
        self.receive()
    }

    pub(crate) fn send<C: AsRef<[A]>, A: AsRef<[u8]>>(&mut self, commands: &[C]) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        for command in commands {
            encode_command(&mut bytes, command.as_ref());
        }
        self.stream.write_all(&bytes)
    }

    pub(crate) fn receive(&mut self) -> io::Result<Frame> {
        let mut scrap = [0; 16 << 10];
        loop {
            let malformed =
                |error| io::Error::new(io::ErrorKind::InvalidData, format!("not a reply: {error}"));
            if let Some(frame) = self.decoder.decode(&mut self.buffer).map_err(malformed)? {
                return Ok(frame);
            }
            match self.stream.read(&mut scrap)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.buffer.extend_from_slice(&scrap[..count]),
            }
        }
    }
}

pub(crate) fn words(key: &Bytes, action: &Action) -> Vec<Bytes> {
    let word = Bytes::from_static;
    let key = key.clone();
    match action.clone() {
        Action::Put { value, condition, get } => {
            let condition = match condition {
                Condition::Always => None,
                Condition::IfAbsent => Some(word(b"NX")),
                Condition::IfPresent => Some(word(b"XX")),
            };
            let get = get.then(|| word(b"GET"));
            [word(b"SET"), key, value].into_iter().chain(condition).chain(get).collect()
        }
        Action::Append { value } => vec![word(b"APPEND"), key, value],
        Action::Delete { .. } => vec![word(b"DEL"), key],
        Action::Get => vec![word(b"GET"), key],
        Action::Length => vec![word(b"STRLEN"), key],
    }
}

/// The meaning of a reply; `None` if it is impossible.
pub(crate) fn answered(action: &Action, frame: &Frame) -> Option<Outcome> {
    if let Frame::Error(text) = frame {
        let class = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        return match class {
            b"INDOUBT" => Some(Outcome::Unknown),
            b"CLUSTERDOWN" | b"TRYAGAIN" | b"LOADING" => Some(Outcome::NotExecuted),
            _ => None,
        };
    }
    let is_value = matches!(action, Action::Get | Action::Put { get: true, .. });
    match (action, frame) {
        (Action::Put { get: false, .. }, Frame::Simple(text)) if text == "OK" => Some(Outcome::Ok),
        (
            Action::Put { condition: Condition::IfAbsent | Condition::IfPresent, .. } | Action::Get,
            Frame::Null,
        )
        | (Action::Put { get: true, .. }, Frame::Null) => Some(Outcome::Nil),
        (_, Frame::Bulk(value)) if is_value => Some(Outcome::Value(value.clone())),
        (Action::Append { .. } | Action::Delete { .. } | Action::Length, Frame::Integer(number)) => {
            Some(Outcome::Integer(*number))
        }
        _ => None,
    }
}
