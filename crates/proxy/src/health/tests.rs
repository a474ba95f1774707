//! Tests of the health checks that need no real server.

use std::io::{Read as _, Write as _};

use quorate_layout::map::Place;

use super::*;
use crate::known_sharding::KnownSharding;

#[tokio::test]
async fn during_an_outage_a_silent_server_does_not_delay_the_check_of_another() {
    let [silent, other] = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let servers = [&silent, &other].map(|server| server.local_addr().unwrap().to_string().into());
    let health = Health::new(Upstream::new(servers.into(), None, None), None);
    health.choice.send_replace(Choice { server: 0, is_well: false });
    *health.down_since() = Some(Instant::now());
    // A busy machine must not make the other server late.
    health.patience().fastest_took(Duration::from_secs(1));
    std::thread::spawn(move || {
        let mut socket = other.accept().unwrap().0;
        socket.read_exact(&mut [0; b"*1\r\n$6\r\nDBSIZE\r\n".len()]).unwrap();
        socket.write_all(b":0\r\n").unwrap();
    });

    let reason = health.ask().await;
    assert_eq!(health.chosen(), Choice { server: 1, is_well: true });
    assert!(reason.starts_with(&*health.server(0)), "{reason}");
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.incoming().map_while(Result::ok).count(), 1, "checks of the silent server");
}

#[tokio::test]
async fn a_check_is_due_as_soon_as_the_server_closes_the_kept_connection() {
    let health = Health::new(Upstream::new(vec!["host1:6389".into()], None, None), None);
    let (near, far) = tokio::io::duplex(1);
    *health.kept() = Some((0, Box::new(near)));
    health.rest(Duration::ZERO).await;
    assert!(health.kept().is_some(), "an open connection is kept");

    drop(far);
    timeout(Duration::from_secs(10), health.rest(Duration::from_secs(3_600))).await.unwrap();
    assert!(health.kept().is_none());
}

#[tokio::test]
async fn a_proxy_that_is_open_to_other_machines_uses_no_learned_loopback_address() {
    let upstream = Upstream::new(vec!["host1:6389".into()], None, None);
    let mut health = Health::new(upstream, Some(KnownGroup::new([1, 2], Arc::new(KnownSharding::new(2)))));
    health.avoids_loopback = true;
    let place = Place { client: "localhost:1".to_owned(), ..Place::default() };
    health.follow(&GroupMap { members: [(1, place)].into(), ..GroupMap::default() });
    let refusal = health.identify(1).await.unwrap_err().to_string();
    assert!(refusal.contains("loopback address"), "{refusal}");
}
