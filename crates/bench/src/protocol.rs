//! The bytes of commands and replies, for each kind of server.

pub(crate) mod etcd;
mod redis;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Result;
use bytes::BytesMut;
use clap::ValueEnum;
use serde::Serialize;

use crate::workload::Command;
pub(crate) use etcd::Etcd;
pub(crate) use redis::Redis;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    /// Quorate, Redis, Valkey and others
    #[default]
    Redis,
    /// etcd's gRPC; a pipeline is a transaction
    Etcd,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Done,
    /// There is no such key.
    NotFound,
    Error(String),
}

/// The protocol state of one connection. Commands are sent in batches, and each command gets one reply, in
/// order.
pub(crate) trait Codec {
    /// Adds a command to the batch.
    fn add(&mut self, command: &Command<'_>, out: &mut BytesMut);

    /// Ends the batch: afterwards, all bytes of the batch are in `out`.
    fn end_batch(&mut self, out: &mut BytesMut);

    /// Decodes what has arrived. An error means that the connection cannot be used any more.
    fn receive(&mut self, input: &mut BytesMut, out: &mut BytesMut, replies: &mut Vec<Reply>) -> Result<()>;
}

/// The name and version that a server reports, such as `Redis 7.0.15`.
pub(crate) fn version(protocol: Protocol, server: SocketAddr) -> String {
    const ANSWER_WAIT: Duration = Duration::from_secs(2);
    const NAMES: [(&str, &str); 4] = [
        ("quorate_version:", "Quorate"),
        ("valkey_version:", "Valkey"),
        ("redis_version:", "Redis"),
        ("\"etcdserver\":\"", "etcd"),
    ];
    let question = match protocol {
        Protocol::Redis => "INFO\r\nQUIT\r\n",
        Protocol::Etcd => "GET /version HTTP/1.0\r\n\r\n",
    };
    let mut answer = Vec::new();
    if let Ok(mut stream) = TcpStream::connect(server) {
        // Whatever arrives is searched, even if the server does not close the connection.
        let _ = stream.set_read_timeout(Some(ANSWER_WAIT));
        let _ = stream.write_all(question.as_bytes()).and_then(|()| stream.read_to_end(&mut answer));
    }
    let answer = String::from_utf8_lossy(&answer);
    let found = NAMES.iter().find_map(|(field, name)| {
        let version = answer.split_once(field)?.1;
        let end = version.find(|c: char| !c.is_ascii_alphanumeric() && !"-.+".contains(c));
        Some(format!("{name} {}", &version[..end.unwrap_or(version.len())]))
    });
    found.unwrap_or_else(|| "an unknown server".to_owned())
}
