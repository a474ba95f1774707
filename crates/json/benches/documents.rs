//! The time to parse a small document, and to read or change one value at the end of a document of 1 MB.

#![allow(clippy::unwrap_used, reason = "a benchmark that cannot go on panics")]

use divan::{Bencher, black_box};
use quorate_json::{Change, Meter, Path, array_of, parse};

fn main() {
    divan::main();
}

fn meter() -> Meter {
    black_box(Meter::FREE)
}

fn joined(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

/// About 125 bytes for each record.
fn records(count: usize) -> String {
    let record = |id| {
        format!(
            r#"{{"id":{id},"name":"Customer {id}","email":"customer{id}@example.com","active":true,"balance":12.5,"tags":["new","web"]}}"#
        )
    };
    format!(r#"{{"items":[{}],"total":1}}"#, joined(count, record))
}

const SHAPES: [&str; 5] = ["after records", "last record", "last record by -1", "last member", "last number"];

/// A document of 1 MB, and a path to its end.
fn large(shape: &str) -> (String, &'static [u8]) {
    match shape {
        "after records" => (records(8_200), b"$.total"),
        "last record" => (records(8_200), b"$.items[8199].balance"),
        "last record by -1" => (records(8_200), b"$.items[-1].balance"),
        "last member" => {
            (format!("{{{}}}", joined(50_000, |it| format!("\"field{it:06}\":{it}"))), b"$.field049999")
        }
        _ => (format!("[{}]", joined(250_000, |it| (100 + it % 900).to_string())), b"$[249999]"),
    }
}

#[divan::bench(args = ["compact", "with spaces"])]
fn parse_1_kb(bencher: Bencher<'_, '_>, form: &str) {
    let text = if form == "compact" { records(9) } else { records(8).replace(':', ": ").replace(',', ", ") };
    bencher.bench(|| parse(black_box(text.as_bytes()), meter()).unwrap());
}

#[divan::bench(args = [".", "$", "$.total"])]
fn read_1_kb(bencher: Bencher<'_, '_>, path: &str) {
    let document = records(9);
    bencher.bench(|| read(document.as_bytes(), path.as_bytes()));
}

fn read(document: &[u8], path: &[u8]) -> Vec<u8> {
    let nodes = Path::parse(path, meter()).unwrap().select(black_box(document), meter()).unwrap();
    assert_eq!(nodes.len(), 1);
    array_of(&nodes, meter()).unwrap()
}

#[divan::bench(args = SHAPES)]
fn read_1_mb(bencher: Bencher<'_, '_>, shape: &str) {
    let (document, path) = large(shape);
    bencher.bench(|| read(document.as_bytes(), path));
}

#[divan::bench(args = SHAPES)]
fn change_1_mb(bencher: Bencher<'_, '_>, shape: &str) {
    let ((document, path), value) = (large(shape), parse(b"1234567", meter()).unwrap());
    bencher.bench(|| {
        let nodes = Path::parse(path, meter()).unwrap().select(document.as_bytes(), meter()).unwrap();
        Change::Set(&value).apply(document.as_bytes(), &nodes, usize::MAX, meter()).unwrap()
    });
}
