//! Requests to an HTTP port. Each function returns the status and the text of the answer.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::waits::LATE;

/// Asks a port of 127.0.0.1 for a path.
pub fn ask(port: u16, path: &str) -> (u16, String) {
    ask_at("127.0.0.1", port, path)
}

/// Asks a port of this host for a path.
pub fn ask_at(host: &str, port: u16, path: &str) -> (u16, String) {
    request(host, port, path, &format!("Host: localhost:{port}\r\n"))
}

/// Asks a port of 127.0.0.1 for a path, with these header lines instead of the usual `Host`.
pub fn ask_with(port: u16, path: &str, headers: &str) -> (u16, String) {
    request("127.0.0.1", port, path, headers)
}

fn request(host: &str, port: u16, path: &str, headers: &str) -> (u16, String) {
    let mut stream = TcpStream::connect((host, port)).unwrap();
    stream.set_read_timeout(Some(LATE)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nConnection: close\r\n{headers}\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let (_, text) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{answer}"));
    (status.unwrap_or_else(|| panic!("{answer}")), text.to_owned())
}
