//! Commands that a test writes as lines of text, and their replies.

use quorate_harness::{Client, words};
use quorate_resp::Frame;

pub(crate) fn call(client: &mut Client, line: &str) -> Frame {
    client.call(&words(line))
}

/// Sends lines at once, and compares the beginning of each answer as it is sent.
#[track_caller]
pub(crate) fn answers(client: &mut Client, lines: &[(&str, &str)]) {
    client.send_raw(lines.iter().flat_map(|(line, _)| [line, "\r\n"]).collect::<String>().as_bytes());
    for (line, expected) in lines {
        let answer = String::from_utf8(client.receive_raw().unwrap().1).unwrap().replace("\r\n", " ");
        assert!(answer.starts_with(expected), "{line}: {answer}");
    }
}

pub(crate) fn items(frame: Frame) -> Vec<Frame> {
    let (Frame::Array(items) | Frame::Push(items)) = frame else { panic!("no list: {frame:?}") };
    items
}
