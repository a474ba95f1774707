//! etcd's gRPC calls `Put`, `Range` (linearizable) and `Txn`, with the few parts of HTTP/2 and protobuf that
//! they need.

use anyhow::{Result, bail};
use bytes::{BufMut, BytesMut};

use super::{Codec, Reply};
use crate::workload::{Command, Kind};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;
/// The most bytes in a batch. etcd's HTTP/2 flow-control window is 64 KiB, and etcd may delay the window
/// update for a quarter of it.
const BATCH_BYTES_MAX: usize = 48 << 10;
/// The most operations in a transaction, with etcd's default settings.
const OPERATIONS_MAX: usize = 128;
/// Bytes of an operation besides its value.
const OPERATION_BYTES: usize = 64;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// Flag of `SETTINGS` and `PING`.
const ACK: u8 = 1;
/// Flag of `DATA` and `HEADERS`.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The most commands in a batch; 0 if not even one command fits.
pub(crate) fn batch_max(value_bytes: usize) -> usize {
    (BATCH_BYTES_MAX / (value_bytes + OPERATION_BYTES)).min(OPERATIONS_MAX)
}

pub(crate) struct Etcd {
    authority: String,
    /// The number of the next HTTP/2 stream. Each call has its own stream, with an odd number.
    stream: u32,
    /// The operations of the batch, as protobuf messages.
    operations: Vec<(Kind, Vec<u8>)>,
    /// The number of commands in the call that is in flight.
    called: usize,
    reads: bool,
    /// The bytes of the response that have arrived.
    response: BytesMut,
    /// Bytes received since the last `WINDOW_UPDATE`.
    received: u32,
}

impl Etcd {
    /// Writes the HTTP/2 preface and the settings, which open the connection, into `out`.
    pub(crate) fn new(authority: String, out: &mut BytesMut) -> Self {
        out.put_slice(PREFACE);
        // Set the largest window for streams (SETTINGS_INITIAL_WINDOW_SIZE) and for the connection, so that
        // the server never waits for us.
        let mut settings = [0, 4, 0, 0, 0, 0];
        settings[2..].copy_from_slice(&WINDOW_BYTES_MAX.to_be_bytes());
        frame(SETTINGS, 0, 0, &settings, out);
        frame(WINDOW_UPDATE, 0, 0, &(WINDOW_BYTES_MAX - 65_535).to_be_bytes(), out);
        let (operations, response) = (Vec::new(), BytesMut::new());
        Self { authority, stream: 1, operations, called: 0, reads: false, response, received: 0 }
    }

    fn call(&mut self, method: &str, message: &[u8], out: &mut BytesMut) {
        // HPACK: two headers of the static table, then literals.
        let mut headers = vec![0x83, 0x86];
        let path = format!("/etcdserverpb.KV/{method}");
        for (name, value) in
            [(&[0x04][..], path.as_str()), (&[0x01], &self.authority), (&[0x0f, 0x10], "application/grpc")]
        {
            headers.extend_from_slice(name);
            headers.push(value.len() as u8);
            headers.extend_from_slice(value.as_bytes());
        }
        headers.extend_from_slice(b"\x00\x02te\x08trailers");
        frame(HEADERS, END_HEADERS, self.stream, &headers, out);
        let mut body = vec![0];
        body.extend_from_slice(&(message.len() as u32).to_be_bytes());
        body.extend_from_slice(message);
        frame(DATA, END_STREAM, self.stream, &body, out);
        self.stream += 2;
    }

    /// The reply of a call that has ended. A refused call has no message.
    fn reply(&mut self) -> Reply {
        if self.response.is_empty() {
            return Reply::Error("REFUSED etcd refused the call".to_owned());
        }
        // The response consists of a gRPC prefix of five bytes, the header (field 1), and then the values
        // that were found (field 2).
        let header_bytes = self.response.get(6).copied().unwrap_or(0);
        let is_found = self.response.get(7 + usize::from(header_bytes)) == Some(&0x12);
        if self.reads && !is_found { Reply::NotFound } else { Reply::Done }
    }
}

impl Codec for Etcd {
    fn add(&mut self, command: &Command<'_>, _: &mut BytesMut) {
        let mut operation = Vec::new();
        field(1, command.key, &mut operation);
        if command.kind != Kind::Get {
            field(2, command.value, &mut operation);
        }
        self.operations.push((command.kind, operation));
    }

    fn end_batch(&mut self, out: &mut BytesMut) {
        let operations = std::mem::take(&mut self.operations);
        self.called = operations.len();
        self.reads = false;
        match &operations[..] {
            [(Kind::Get, range)] => {
                self.reads = true;
                self.call("Range", range, out);
            }
            [(_, put)] => self.call("Put", put, out),
            _ => {
                let mut transaction = Vec::new();
                for (_, put) in &operations {
                    let mut operation = Vec::new();
                    field(2, put, &mut operation);
                    field(2, &operation, &mut transaction);
                }
                self.call("Txn", &transaction, out);
            }
        }
    }

    fn receive(&mut self, input: &mut BytesMut, out: &mut BytesMut, replies: &mut Vec<Reply>) -> Result<()> {
        while let Some(&[a, b, c, kind, flags, _, _, _, _]) = input.first_chunk() {
            let length = u32::from_be_bytes([0, a, b, c]);
            if input.len() < 9 + length as usize {
                break;
            }
            let payload = input.split_to(9 + length as usize).split_off(9);
            match kind {
                DATA => {
                    self.response.extend_from_slice(&payload);
                    self.received += length;
                }
                HEADERS if flags & END_STREAM != 0 => {
                    let reply = self.reply();
                    replies.extend(std::iter::repeat_n(reply, self.called));
                    self.response.clear();
                }
                SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[], out),
                PING if flags & ACK == 0 => frame(PING, ACK, 0, &payload, out),
                RST_STREAM | GOAWAY => bail!("etcd ended the connection"),
                _ => {}
            }
        }
        if self.received > WINDOW_BYTES_MAX / 2 {
            frame(WINDOW_UPDATE, 0, 0, &self.received.to_be_bytes(), out);
            self.received = 0;
        }
        Ok(())
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8], out: &mut BytesMut) {
    out.put_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.put_slice(&[kind, flags]);
    out.put_u32(stream);
    out.put_slice(payload);
}

/// A length-delimited field of a protobuf message.
fn field(number: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(number << 3 | 2);
    let mut length = bytes.len();
    while length > 0x7f {
        out.push(0x80 | length as u8);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reply to a `GET` that etcd answers with this message, or refuses.
    fn reply(message: Option<&[u8]>) -> Reply {
        let (mut out, mut input, mut replies) = (BytesMut::new(), BytesMut::new(), Vec::new());
        let mut etcd = Etcd::new("127.0.0.1:2379".to_owned(), &mut out);
        etcd.add(&Command { kind: Kind::Get, key: b"a", value: b"" }, &mut out);
        etcd.end_batch(&mut out);
        frame(SETTINGS, 0, 0, &[], &mut input);
        if let Some(message) = message {
            frame(HEADERS, END_HEADERS, 1, b"\x88", &mut input);
            frame(DATA, 0, 1, &[&[0, 0, 0, 0, message.len() as u8], message].concat(), &mut input);
        }
        frame(HEADERS, END_HEADERS | END_STREAM, 1, b"", &mut input);
        // Deliver one byte at a time: the result must not depend on how the stream is split.
        let mut part = BytesMut::new();
        for byte in input {
            part.put_u8(byte);
            etcd.receive(&mut part, &mut out, &mut replies).unwrap();
        }
        assert!(out.ends_with(&[0, 0, 0, SETTINGS, ACK, 0, 0, 0, 0]));
        assert_eq!(replies.len(), 1);
        replies.remove(0)
    }

    #[test]
    fn a_value_a_missing_key_and_a_refusal_are_told_apart() {
        assert_eq!(reply(Some(b"\x0a\x02\x10\x01\x12\x03\x0a\x01a")), Reply::Done);
        assert_eq!(reply(Some(b"\x0a\x02\x10\x01")), Reply::NotFound);
        assert!(matches!(reply(None), Reply::Error(_)));
    }
}
