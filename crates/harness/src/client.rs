//! A raw connection, without a client library.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use bytes::BytesMut;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use crate::SOON;

/// A connection that waits at most [`SOON`] for each read.
pub struct Client {
    stream: TcpStream,
    decoder: ReplyDecoder,
    buffer: BytesMut,
}

impl Client {
    /// Connects to this port of 127.0.0.1.
    #[track_caller]
    pub fn connect(port: u16) -> Self {
        Self::try_connect(port).expect("a server that listens")
    }

    /// `None` if no server listens.
    pub fn try_connect(port: u16) -> Option<Self> {
        TcpStream::connect(("127.0.0.1", port)).ok().map(Self::of)
    }

    /// Uses a connection that is open already.
    pub fn of(stream: TcpStream) -> Self {
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        Self { stream, decoder: ReplyDecoder::new(ReplyLimits::default()), buffer: BytesMut::new() }
    }

    /// Sends these bytes as they are.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Returns false if the connection is closed.
    pub fn try_send_raw(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).is_ok()
    }

    /// Sends a command without waiting for its reply.
    pub fn send<A: AsRef<[u8]>>(&mut self, command: &[A]) {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, command);
        self.send_raw(&bytes);
    }

    /// The next reply, or `None` if the connection is closed.
    #[track_caller]
    pub fn receive(&mut self) -> Option<Frame> {
        self.receive_and_copy(|_| {})
    }

    /// The next reply together with its bytes, or `None` if the connection is closed.
    #[track_caller]
    pub fn receive_raw(&mut self) -> Option<(Frame, Vec<u8>)> {
        let mut raw = self.buffer.to_vec();
        let frame = self.receive_and_copy(|bytes| raw.extend_from_slice(bytes))?;
        raw.truncate(raw.len() - self.buffer.len());
        Some((frame, raw))
    }

    /// `copy` gets all bytes that arrive meanwhile.
    #[track_caller]
    fn receive_and_copy(&mut self, mut copy: impl FnMut(&[u8])) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.buffer).expect("a well-formed reply") {
                return Some(frame);
            }
            let mut scrap = [0; 64 << 10];
            let count = match self.stream.read(&mut scrap) {
                Ok(0) => return None,
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no reply: {error}"),
            };
            copy(&scrap[..count]);
            self.buffer.extend_from_slice(&scrap[..count]);
        }
    }

    /// Everything until the connection is closed.
    pub fn receive_raw_bytes(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.stream.read_to_end(&mut bytes) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
            Err(error) => panic!("the connection stays open: {error}"),
        }
        bytes
    }

    /// A second handle of this connection, for another thread.
    pub fn sender(&self) -> TcpStream {
        self.stream.try_clone().unwrap()
    }

    /// Sends a command, and returns the next reply.
    #[track_caller]
    pub fn call<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Frame {
        self.send(command);
        self.receive().expect("a reply, not the end of the connection")
    }

    /// As [`Client::call`], but `None` if the connection is closed.
    pub fn try_call<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Option<Frame> {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, command);
        self.stream.write_all(&bytes).ok()?;
        self.receive()
    }

    /// Calls these commands, whose words have no quotes. Each reply must be `OK`.
    #[track_caller]
    pub fn call_all(&mut self, commands: &[&str]) {
        for command in commands {
            assert_eq!(self.call(&words(command)), ok(), "{command}");
        }
    }

    /// Sets this many keys, from `k0` on, to the same value.
    #[track_caller]
    pub fn set_keys(&mut self, count: usize, value: &str) {
        for key in 0..count {
            assert_eq!(self.call(&["SET", &format!("k{key}"), value]), ok());
        }
    }

    /// Sets these keys to their values, in pipelines of `depth` commands.
    #[track_caller]
    pub fn set_in_pipelines(&mut self, depth: usize, pairs: impl Iterator<Item = (String, String)>) {
        let mut pairs = pairs.peekable();
        while pairs.peek().is_some() {
            let batch: Vec<_> = pairs.by_ref().take(depth).collect();
            batch.iter().for_each(|(key, value)| self.send(&["SET", key, value]));
            batch.iter().for_each(|_| assert_eq!(self.receive(), Some(ok())));
        }
    }

    /// Sends a command, whose reply must be an error that begins with this text.
    #[track_caller]
    pub fn is_refused<A: AsRef<[u8]>>(&mut self, command: &[A], beginning: &str) {
        let reply = self.call(command);
        assert!(matches!(reply, Frame::Error(_)) && text(&reply).starts_with(beginning), "{reply:?}");
    }

    /// The value of a field of `INFO`.
    #[track_caller]
    pub fn info(&mut self, field: &str) -> String {
        let info = text(&self.call(&["INFO"]));
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("INFO has no {field}:\n{info}")).to_owned()
    }

    /// The value of a field of `INFO` that is a number.
    #[track_caller]
    pub fn number(&mut self, field: &str) -> u64 {
        self.info(field).parse().unwrap()
    }
}

/// The text of a string or an error.
#[track_caller]
pub fn text(frame: &Frame) -> String {
    let bytes = if let Frame::Error(text) = frame { Some(text) } else { frame.as_text() };
    let bytes = bytes.unwrap_or_else(|| panic!("no text: {frame:?}"));
    String::from_utf8_lossy(bytes).into_owned()
}

/// The words of a command, which has no quotes.
pub fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

/// A bulk string.
pub fn bulk(text: &str) -> Frame {
    Frame::bulk(text.to_owned())
}

/// The reply `OK`.
pub fn ok() -> Frame {
    Frame::simple("OK")
}
