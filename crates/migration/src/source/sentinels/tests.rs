//! Real Sentinels lead applications from one server to another, and back. Both ask for a password.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use quorate_tool::Access;

use super::*;
use crate::pause;

/// `redis-server`, which can also be a Sentinel.
struct Redis {
    child: Child,
    source: Source,
    _directory: TempDir,
}

impl Redis {
    fn start(login: &str, settings: &str) -> Self {
        let (port, directory) = (quorate_harness::free_port(), TempDir::new().unwrap());
        let path = directory.path().join("redis.conf");
        fs::write(&path, format!("port {port}\nbind 127.0.0.1\nsave \"\"\n{settings}")).unwrap();
        let mut command = Command::new("redis-server");
        command
            .arg(path)
            .args(settings.starts_with("sentinel").then_some("--sentinel"))
            .stdout(Stdio::null());
        let child = command.spawn().expect("redis-server is installed");
        let source: Source = format!("redis://{login}127.0.0.1:{port}").parse().unwrap();
        wait_for("a server", || Questions::open(&source).is_ok());
        Self { child, source, _directory: directory }
    }

    fn ask(&self, command: &[&str]) -> Frame {
        Questions::open(&self.source).and_then(|mut questions| questions.ask(command)).unwrap()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[track_caller]
fn wait_for(what: &str, mut is_there: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_there() {
        assert!(begun.elapsed() < Duration::from_secs(30), "timeout while waiting for {what}");
        pause();
    }
}

/// All Sentinels have logged in to this server, and know each other through it.
#[track_caller]
fn all_watch(sentinels: &[Redis], server: &Redis) {
    let run_id = Questions::open(&server.source).unwrap().info("server").unwrap().text("run_id").to_owned();
    for sentinel in sentinels {
        wait_for("the server and the other Sentinels", || {
            let masters = entries(&sentinel.ask(&["SENTINEL", "MASTERS"]));
            let [master] = &masters[..] else { return false };
            let expected = [("runid", &*run_id), ("flags", "master"), ("num-other-sentinels", "2")];
            expected.iter().all(|(field, value)| master.text(field) == *value)
        });
    }
}

#[test]
fn sentinels_go_to_another_server_and_back() {
    let old = Redis::start(":one@", "requirepass one\n");
    let new = Redis::start("bob:two@", "user default off\nuser bob on >two ~* &* +@all\n");
    let port = old.source.address.port;
    let watch = format!(
        "sentinel monitor main 127.0.0.1 {port} 2\nsentinel auth-pass main one\nsentinel down-after-milliseconds main 1234\n"
    );
    let sentinels = [(); 3].map(|()| Redis::start("", &watch));
    all_watch(&sentinels, &old);
    let mut questions = Questions::open(&old.source).unwrap();
    let refused = refuse_without(&mut questions).unwrap_err().to_string();
    assert!(refused.contains("Redis Sentinels on 127.0.0.1 watch the source"), "{refused}");
    let mut others = Questions::open(&new.source).unwrap();
    refuse_without(&mut others).unwrap();
    // The connections of Sentinels may have no names.
    let mut subscriber = Questions::open(&new.source).unwrap();
    subscriber.ask(&["SUBSCRIBE", CHANNEL]).unwrap();
    let refused = refuse_without(&mut others).unwrap_err().to_string();
    assert!(refused.contains("Redis Sentinels watch the source"), "{refused}");
    drop(subscriber);

    LOGIN.set(new.source.login.clone().unwrap()).unwrap();
    let servers = vec![new.source.address.clone()];
    let access = Access::plain(servers);
    let target = Target { access, timeout: Duration::from_secs(10) };
    let there = Sentinels::find(&sentinels[1].source, &mut questions, &target).unwrap();
    there.switch(&mut questions).unwrap();
    all_watch(&sentinels, &new);
    refuse_without(&mut questions).unwrap();

    let find_back = || Sentinels::find_back(&sentinels[2].source, &old.source, &target);
    find_back().unwrap().switch_back(&target).unwrap();
    all_watch(&sentinels, &old);
    let masters = entries(&sentinels[0].ask(&["SENTINEL", "MASTERS"]));
    assert_eq!(masters[0].text("down-after-milliseconds"), "1234");
    let refused = find_back().err().unwrap().to_string();
    assert!(refused.contains("does not watch the cluster. Its masters: main"), "{refused}");
}
