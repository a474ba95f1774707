//! Collections that are too large for one command, and one that is larger than the limit of the lower format
//! levels. `scripts/queues` tries such a list at full size.

use std::fs;

use quorate_harness::{Client, Plan, Redis, bulk, ok, succeeds};
use quorate_resp::Frame;
use tempfile::TempDir;

use crate::commands::dumps::assert_equal;
use crate::migration::files::{Target, saved};

/// 270 MiB together.
const JOBS: usize = 4_320;
const JOB_BYTES: usize = 64 << 10;
const BATCH: usize = 60;

fn job(number: usize) -> String {
    format!("{number:08}{}", "-".repeat(JOB_BYTES - 8))
}

#[test]
fn a_list_above_256_mib_survives_a_restart_an_export_and_an_import() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let servers = plan.address();
    let server = plan.start_serving();
    let mut client = server.client();
    for first in (0..JOBS).step_by(BATCH) {
        let words = ["RPUSH", "jobs"].map(String::from).into_iter().chain((first..first + BATCH).map(job));
        assert_eq!(client.call(&words.collect::<Vec<_>>()), Frame::Integer((first + BATCH) as i64));
    }
    succeeds(&["snapshot", "--servers", &servers]);
    server.kill();
    let server = plan.start_serving();
    let mut client = server.client();
    let file = directory.path().join("dump.rdb").into_os_string().into_string().unwrap();
    succeeds(&["export", "--out", &file, "--servers", &servers]);
    assert_eq!(client.call(&["DEL", "jobs"]), Frame::Integer(1));
    succeeds(&["import", &file, "--servers", &servers]);
    for first in (0..JOBS).step_by(BATCH) {
        let jobs = (first..first + BATCH).map(|number| bulk(&job(number))).collect();
        assert!(client.call(&["LPOP", "jobs", &BATCH.to_string()]) == Frame::Array(jobs), "job {first}");
    }
    assert_eq!(client.call(&["DBSIZE"]), Frame::Integer(0));
}

/// Fills each type with several MiB. The stream has a group with pending entries.
const FILL: &str = "for i = 1, 4000 do
    local text = i .. string.rep('x', 700)
    redis.call('RPUSH', 'list', text) redis.call('SADD', 'set', text) redis.call('ZADD', 'sorted', i % 7, text)
    redis.call('HSET', 'hash', i, text) redis.call('XADD', 'stream', i .. '-1', 'job', text)
end
redis.call('XDEL', 'stream', '2000-1') redis.call('EXPIRE', 'list', 1000)
redis.call('XGROUP', 'CREATE', 'stream', 'g', '0')
redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 5, 'STREAMS', 'stream', '>')";
const KEYS: [&str; 5] = ["list", "set", "sorted", "hash", "stream"];

fn filled_redis() -> (Redis, Client) {
    let redis = Redis::start();
    let mut client = redis.client();
    assert_eq!(client.call(&["CONFIG", "SET", "rdbcompression", "no"]), ok());
    assert!(!matches!(client.call(&["EVAL", FILL, "0"]), Frame::Error(_)));
    (redis, client)
}

#[test]
fn collections_of_all_types_are_imported_and_exported_in_parts() {
    let (target, (_redis, mut theirs)) = (Target::start(), filled_redis());
    let mut ours = Client::connect(target.port);
    let (status, said) = target.import(&["-"], &saved(&mut theirs));
    assert!(status == 0 && said.starts_with("imported 5 keys"), "{said}");
    KEYS.iter().for_each(|key| assert_equal(key.as_bytes(), &mut theirs, &mut ours));
    let file = target.write("exported.rdb", b"");
    succeeds(&["export", "--out", &file, "--servers", &format!("127.0.0.1:{}", target.port)]);
    assert_eq!(ours.call(&["FLUSHALL"]), ok());
    assert_eq!(target.import(&["-"], &fs::read(file).unwrap()).0, 0);
    KEYS.iter().for_each(|key| assert_equal(key.as_bytes(), &mut theirs, &mut ours));
    assert_eq!(target.keys(), Frame::Integer(5));
}

#[test]
fn a_collection_with_a_part_that_fails_is_left_out_as_a_whole() {
    let target = Target::start();
    let element = |bytes: usize| [&[0x80][..], &(bytes as u32).to_be_bytes(), &vec![b'x'; bytes]].concat();
    let (fine, too_long) = (element(2 << 20), element(40 << 20));
    let list = [&b"\x01\x04list\x04"[..], &fine, &too_long, &fine, &fine].concat();
    let file = [&b"REDIS0009"[..], &list, b"\x00\x01k\x01v\xff", &[0; 8]].concat();
    let (status, said) = target.import(&["-"], &file);
    assert!(status != 0 && said.contains("list"), "{said}");
    assert_eq!(Client::connect(target.port).call(&["KEYS", "*"]), Frame::Array(vec![bulk("k")]));
}
