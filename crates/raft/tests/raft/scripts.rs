//! Runs the golden scripts in `tests/scripts`. Each file shows one situation of the protocol. After a change,
//! `UPDATE_GOLDENFILES=1` writes the new output; review the difference.

use crate::player::play_all;

#[test]
fn election() {
    play_all("election");
}

#[test]
fn replication() {
    play_all("replication");
}

#[test]
fn read() {
    play_all("read");
}

#[test]
fn restart() {
    play_all("restart");
}

#[test]
fn log_on_disk() {
    play_all("log_on_disk");
}

#[test]
fn snapshot() {
    play_all("snapshot");
}

#[test]
fn transfer() {
    play_all("transfer");
}

#[test]
fn membership() {
    play_all("membership");
}
