//! Runs every fuzz target without a fuzzer, on its committed corpus and on random changes of it. Inputs that
//! a longer run finds are added to the corpus. `QUORATE_FUZZ_SECONDS=600` tries other changes for ten
//! minutes.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the corpus consists of files, and a run takes real time"
)]
#![allow(clippy::print_stdout, reason = "a failing input is printed")]

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_sim::fuzz;
use quorate_sim::world::prng::Prng;

fn fuzz_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz")
}

/// The inputs of a target, sorted by file name.
fn corpus(target: &str) -> Vec<Vec<u8>> {
    let directory = fuzz_directory().join("corpus").join(target);
    let files = std::fs::read_dir(&directory).expect("a corpus");
    let mut paths: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    paths.sort();
    let corpus: Vec<Vec<u8>> =
        paths.iter().map(|path| std::fs::read(path).expect("a readable file")).collect();
    assert!(!corpus.is_empty(), "{} is empty", directory.display());
    corpus
}

/// Changes, removes, inserts or repeats a few bytes, or joins two inputs.
fn changed(prng: &mut Prng, corpus: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = prng.pick(corpus).cloned().unwrap_or_default();
    for _ in 0..prng.between(1, 6) {
        let at = prng.below(bytes.len() as u64 + 1) as usize;
        let end = (at + prng.between(1, 9) as usize).min(bytes.len());
        match prng.below(7) {
            0 => bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << prng.below(8)),
            1 => bytes.get_mut(at).into_iter().for_each(|byte| *byte = prng.draw() as u8),
            2 => drop(bytes.drain(at..end)),
            3 => bytes.insert(at, prng.draw() as u8),
            4 => bytes.extend_from_within(at..end),
            5 => bytes[at..end].fill(*prng.pick(&[0, 0x7F, 0x80, 0xFF]).unwrap_or(&0)),
            _ => {
                let other = prng.pick(corpus).cloned().unwrap_or_default();
                bytes.truncate(at);
                bytes.extend(other.into_iter().skip(at));
            }
        }
    }
    bytes
}

/// `./check --all` does not compile `fuzz/`, so this checks that libFuzzer runs the same body as the test.
fn check_registration(target: &str) {
    let read = |path: &str| std::fs::read_to_string(fuzz_directory().join(path)).expect(path);
    let path = format!("fuzz_targets/{target}.rs");
    assert!(read("Cargo.toml").contains(&path), "add {path} to fuzz/Cargo.toml");
    assert!(read(&path).contains(&format!("quorate_sim::fuzz::{target}(data)")), "{path} has another body");
}

fn smoke(target: &str, body: fn(&[u8]), count: usize) {
    check_registration(target);
    let corpus = corpus(target);
    corpus.iter().for_each(|input| body(input));
    let seconds =
        std::env::var("QUORATE_FUZZ_SECONDS").ok().map(|seconds| seconds.parse().expect("a number"));
    let end = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let mut prng = Prng::new(if end.is_some() { u64::from(std::process::id()) } else { 1 });
    let mut done = 0;
    while end.map_or(done < count, |end| Instant::now() < end) {
        let input = changed(&mut prng, &corpus);
        let input_shown = Shown(&input);
        body(input_shown.0);
        done += 1;
    }
    println!("{target}: {done} inputs");
}

/// Prints the input if the target panics, so that it can be added to the corpus.
struct Shown<'a>(&'a [u8]);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let hex: String = self.0.iter().map(|byte| format!("{byte:02x}")).collect();
            println!("input: {hex}");
        }
    }
}

#[test]
fn frames() {
    smoke("frames", fuzz::frames, 20_000);
}

#[test]
fn recovery() {
    smoke("recovery", fuzz::recovery, 3_000);
}

#[test]
fn peer() {
    smoke("peer", fuzz::peer, 3_000);
}

#[test]
fn state() {
    smoke("state", fuzz::state, 20_000);
}

#[test]
fn users() {
    smoke("users", fuzz::users, 3_000);
}

#[test]
fn rdb() {
    smoke("rdb", fuzz::rdb, 300);
}

#[test]
fn restore() {
    smoke("restore", fuzz::restore, 10_000);
}

#[test]
fn lua() {
    smoke("lua", fuzz::lua, 10_000);
}

#[test]
fn json() {
    smoke("json", fuzz::json, 3_000);
}

#[test]
fn search() {
    smoke("search", fuzz::search, 3_000);
}

#[test]
fn archive() {
    smoke("archive", fuzz::archive, 300);
}

#[test]
fn multiplex() {
    smoke("multiplex", fuzz::multiplex, 2_000);
}
