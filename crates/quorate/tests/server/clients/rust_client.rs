//! The Rust client with the interface of the crate `redis`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_client::{Config, blocking, tcp};
use quorate_harness::{Cluster, Plan, Server, eventually};
use redis::{AsyncCommands, Commands, RedisResult, Script};

const ORDERS: u64 = 3_000;
const WORKERS: u64 = 6;

/// Decrements the stock and adds to the log, in one of four ways.
fn order(db: &mut blocking::Redis, name: u64) -> RedisResult<()> {
    match name % 4 {
        0 => redis::pipe().atomic().decr("stock", 1).rpush("log", name).exec(db),
        1 => redis::pipe().decr("stock", 1).rpush("log", name).exec(db),
        2 => {
            let _: i64 = db.decr("stock", 1)?;
            Script::new("return redis.call('rpush', KEYS[1], ARGV[1])").key("log").arg(name).invoke(db)
        }
        _ => redis::transaction(db, &["stock"], |db, pipe| {
            let stock: i64 = db.get("stock")?;
            pipe.set("stock", stock - 1).ignore().rpush("log", name).query::<Option<(u64,)>>(db)
        })
        .map(drop),
    }
}

#[test]
fn every_order_counts_once_while_all_servers_die() {
    let mut cluster = Cluster::start(3);
    let servers: Vec<String> = cluster.plans.iter().map(Plan::address).collect();
    let mut db = blocking::Redis::connect(servers.clone()).unwrap();
    let _: () = db.set("stock", ORDERS).unwrap();
    let done = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for worker in 0..WORKERS {
            let (servers, done) = (servers.clone(), &done);
            scope.spawn(move || {
                let mut db = blocking::Redis::connect(servers).unwrap();
                for name in (worker..ORDERS).step_by(usize::try_from(WORKERS).unwrap()) {
                    order(&mut db, name).unwrap();
                    let job: String =
                        db.rpush("jobs", name).and_then(|_: u64| db.lpop("jobs", None)).unwrap();
                    assert!(!job.is_empty());
                    done.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        for round in 0..6 {
            let so_far = done.load(Ordering::SeqCst);
            eventually("more orders", || {
                let now = done.load(Ordering::SeqCst);
                now >= (so_far + ORDERS / 20).min(ORDERS)
            });
            cluster.kill_and_restart(round % 3);
        }
    });
    let mut log: Vec<u64> = db.lrange("log", 0, -1).unwrap();
    log.sort_unstable();
    assert!(log.into_iter().eq(0..ORDERS), "an order is missing or doubled");
    assert_eq!(db.get::<_, i64>("stock").unwrap(), 0);
}

#[tokio::test]
async fn clones_share_a_connection_that_survives_its_server() {
    let mut cluster = Cluster::start(3);
    let servers: Vec<String> = cluster.plans.iter().map(Plan::address).collect();
    let mut db = tcp::Redis::connect(servers.clone()).unwrap();
    let mut news = tcp::Subscription::new(Config::new(servers)).unwrap().channel("news").pattern("n*s");
    let _: () = redis::cmd("SELECT").arg(3).exec_async(&mut db).await.unwrap();
    for round in 1..=3_u64 {
        let calls = (0..300).map(|_| {
            let mut db = db.clone();
            tokio::spawn(async move { db.incr::<_, _, u64>("count", 1).await })
        });
        for call in calls.collect::<Vec<_>>() {
            call.await.unwrap().unwrap();
        }
        assert_eq!(db.get::<_, u64>("count").await.unwrap(), 300 * round);

        // Both subscriptions are there again, whichever server has died.
        let mut publisher = tokio::spawn({
            let mut db = db.clone();
            async move {
                while db.publish::<_, _, u64>("news", round).await.unwrap() < 2 {
                    tokio::task::yield_now().await;
                }
            }
        });
        let (mut is_published, mut has_message, mut gaps) = (false, false, 0);
        while !(is_published && has_message) {
            tokio::select! {
                published = &mut publisher, if !is_published => {
                    published.unwrap();
                    is_published = true;
                }
                notice = news.receive() => match notice.unwrap() {
                    tcp::Notice::Message(message) => has_message |= message.get_payload::<u64>().unwrap() == round,
                    tcp::Notice::Gap => gaps += 1,
                },
            }
        }
        assert!(gaps <= 1, "{gaps} gaps");
        let server = usize::try_from(round - 1).unwrap();
        cluster.kill_and_restart(server);
    }
    assert!(db.blpop::<_, Option<(String, String)>>("nothing", 0.1).await.unwrap().is_none());
}

/// A new cluster reaches its format level shortly after it is founded.
#[test]
fn a_session_can_begin_as_soon_as_the_cluster_does() {
    for _ in 0..3 {
        let cluster = Cluster::plan(3, &[]);
        let _servers: Vec<_> = cluster.plans.iter().map(Plan::spawn).collect();
        for (plan, expected) in cluster.plans.iter().zip(1..) {
            let mut db = blocking::Redis::connect([plan.address()]).unwrap();
            assert_eq!(db.incr::<_, _, u64>("a", 1).unwrap(), expected);
        }
    }
}

#[test]
fn errors_say_what_to_do() {
    let (_directory, plan) = Plan::temporary();
    let address = plan.address();
    let mut db = blocking::Redis::connect([address.clone()]).unwrap().retry_for(Duration::from_millis(200));
    let error = db.get::<_, Option<u64>>("a").unwrap_err();
    assert!(error.is_timeout(), "{error:?}");
    let text = error.to_string();
    assert!(text.contains(&format!("no answer from {address} in time")), "{text}");

    let _server = plan.start_serving();
    let mut db = db.retry_for(Duration::from_secs(30));
    assert_eq!(db.set::<_, _, String>("a", "text").unwrap(), "OK");
    assert_eq!(db.incr::<_, _, u64>("a", 1).unwrap_err().code(), Some("ERR"));
    let aborted = redis::pipe().atomic().cmd("NO").query::<()>(&mut db).unwrap_err().to_string();
    assert!(aborted.to_lowercase().contains("unknown command"), "{aborted}");
    let refused = redis::cmd("MULTI").exec(&mut db).unwrap_err().to_string();
    assert!(refused.contains("send a transaction as one pipeline, from MULTI to EXEC"), "{refused}");
    assert_eq!(db.get::<_, String>("a").unwrap(), "text");
    // These commands end the connection, but not the client.
    for (command, answer) in [("QUIT", "OK"), ("RESET", "RESET")] {
        assert_eq!(redis::cmd(command).query::<String>(&mut db).unwrap(), answer);
        assert_eq!(db.get::<_, String>("a").unwrap(), "text");
    }
}

#[test]
fn the_largest_value_and_a_long_transaction_pass() {
    let cluster = Cluster::start(1);
    let mut db = blocking::Redis::connect([cluster.plans[0].address()]).unwrap();
    let value = vec![b'x'; 30 << 20];
    let _: () = db.set("value", &value).unwrap();
    assert!(db.get_del::<_, Vec<u8>>("value").unwrap() == value);
    let mut transaction = redis::pipe();
    for number in 0..100_000 {
        transaction.set(number, number);
    }
    transaction.atomic().exec(&mut db).unwrap();
    assert_eq!(redis::cmd("DBSIZE").query(&mut db), Ok(100_000));
}

#[test]
fn the_deepest_document_arrives_as_nested_arrays() {
    const LEVELS: usize = 128;
    let cluster = Cluster::start(1);
    let mut db = blocking::Redis::connect([cluster.plans[0].address()]).unwrap();
    let document = ["[".repeat(LEVELS), "]".repeat(LEVELS)].concat();
    let mut transaction = redis::pipe();
    transaction.atomic().cmd("JSON.SET").arg(&["k", "$", &document]).ignore().cmd("JSON.RESP").arg("k");
    let (reply,): (redis::Value,) = transaction.query(&mut db).unwrap();
    let levels = std::iter::successors(reply.as_sequence(), |items| items.last()?.as_sequence());
    assert_eq!(levels.count(), LEVELS);
}

#[test]
fn clients_for_rust_leave_no_sessions_behind() {
    let server = Server::alone(&[]);
    server.client().call_all(&["ACL SETUSER app on >secret ~* +@all"]);
    let sessions = || server.number("quorate_sessions");
    for last in ["PING", "WATCH n", "AUTH app secret", "RESET"] {
        let mut db = blocking::Redis::connect([server.address()]).unwrap();
        for command in ["AUTH app secret", "INCR n", last] {
            let (name, arguments) = command.split_once(' ').unwrap_or((command, ""));
            redis::cmd(name).arg(Vec::from_iter(arguments.split_terminator(' '))).exec(&mut db).unwrap();
        }
        drop(db);
        assert_eq!(sessions(), 0, "{last}");
    }
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let mut db = tcp::Redis::connect([server.address()]).unwrap();
        let is_blocked = async {
            while server.number("blocked_clients") == 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            reply = db.blpop::<_, ()>("jobs", 0.0) => panic!("{reply:?}"),
            () = is_blocked => assert_eq!(sessions(), 1),
        }
        db.close().await;
    });
    assert_eq!(sessions(), 0);
}
