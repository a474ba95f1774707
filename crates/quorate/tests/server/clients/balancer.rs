//! The client libraries behind a load balancer, which leads their health checks to another server.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use quorate_client::blocking;
use quorate_harness::{Cluster, Dialogue};
use redis::Commands as _;
use rustix::process::Signal;

use super::outages::start_waiting;
use crate::support::programs::{IOREDIS, REDIS_PY, node_with_library, python};

/// Leads each new connection to the port that `target` has then, and closes no connection by itself.
fn balance(target: Arc<AtomicU16>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let copy = |from: &TcpStream, to: &TcpStream| {
        let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().unwrap());
        std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Write)));
    };
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            if let Ok(server) = TcpStream::connect(("127.0.0.1", target.load(Ordering::Relaxed))) {
                copy(&client, &server);
                copy(&server, &client);
            }
        }
    });
    address
}

/// Regression: the health checks passed, so the libraries waited forever.
#[test]
fn the_libraries_leave_a_frozen_server_behind_a_load_balancer() {
    let cluster = Cluster::start(3);
    let (healthy, frozen) =
        (cluster.server(cluster.leader()), cluster.server(cluster.other(cluster.leader())));
    let target = Arc::new(AtomicU16::new(frozen.port));
    let addresses = [balance(Arc::clone(&target)), healthy.address()];
    let mut programs = [python(&[REDIS_PY], "balancer.py"), node_with_library(&[IOREDIS], "balancer.cjs")]
        .map(|mut program| start_waiting(program.args(&addresses)));
    let mut db = blocking::Redis::connect([&addresses[0]]).unwrap();
    assert_eq!(db.incr("rust", 1), Ok(1));

    frozen.signal(Signal::STOP);
    target.store(healthy.port, Ordering::Relaxed);
    programs.iter_mut().for_each(|program| program.say(""));
    assert_eq!(db.incr("rust", 1), Ok(2));
    let mut impatient = blocking::Redis::connect([&addresses[1]]).unwrap().retry_for(Duration::ZERO);
    assert_eq!(impatient.blpop("jobs", 33.0), Ok(redis::Value::Nil));
    let [python, javascript] = programs.each_mut().map(Dialogue::line);
    assert_eq!(python, "[2, 2, None, 'subscribe', None, None, None, None, None, None]");
    assert_eq!(javascript, r#"[2,null,"ready",null]"#);
    frozen.signal(Signal::CONT);
}
