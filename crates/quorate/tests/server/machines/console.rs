//! The console of a machine in a real browser. `QUORATE_SCREENSHOTS=DIR` keeps a picture of each state.

use std::net::TcpStream;

use quorate_harness::{Client, Fleet, eventually, host, ok, text};
use rustix::process::{Signal, kill_process};

use super::Shop;
use crate::operation::console::browse;
use crate::operation::top::Repeater;

fn url(fleet: &Fleet) -> String {
    format!("http://{}:{}/", host(1), fleet.ports[2])
}

/// Waits until the browser shows this text, and checks that the page is accessible.
fn shows(fleet: &Fleet, name: &str, text: &str) {
    let picture = std::env::var("QUORATE_SCREENSHOTS").map(|directory| format!("{directory}/{name}.png"));
    assert_eq!(
        browse("machine_console.cjs", &[url(fleet), text.to_owned(), picture.unwrap_or_default()]),
        "shown\n"
    );
}

#[test]
fn the_console_shows_machines_and_groups_together() {
    let mut fleet = Fleet::bootstrap(4);
    let shop = Shop::open(fleet.proxy(1, &[]));
    let (mut client, value) = (fleet.client(1), "x".repeat(100_000));
    (0..100).for_each(|key| assert_eq!(client.call(&["SET", &key.to_string(), &value]), ok()));
    fleet.succeeds(1, "config set maxmemory 8mb");
    assert_eq!(browse("machine_overview.cjs", &[url(&fleet)]), "overview ok\n");
    shows(&fleet, "healthy", "Healthy: all 4 groups.");
    shop.close();

    fleet.succeeds(1, "config set maxmemory 2mb --group 2");
    eventually("the limit", || {
        (0..100).any(|key| text(&client.call(&["SET", &key.to_string(), &value])).starts_with("OOM"))
    });
    shows(&fleet, "full", "Not accepting data: group 2 of 4.");
    fleet.succeeds(1, "config set maxmemory 8mb --group 2");

    fleet.kill(3);
    shows(&fleet, "down", "quorate machines replace 127.0.1.3 NEW-HOST");

    fleet.start([4]);
    let command = fleet.spawn(&mut fleet.command(1, "machines replace #3 #4 --yes"));
    let (_, frozen) = super::mistakes::freeze_a_new_server(&fleet, 4, &command);
    shows(&fleet, "moving", "127.0.1.4 replaces 127.0.1.3");
    kill_process(frozen, Signal::CONT).unwrap();
    assert_eq!(command.ended().0, Some(0));
}

#[test]
fn the_console_of_one_group_shows_the_machines_and_their_problems() {
    let mut fleet = Fleet::bootstrap(1);
    fleet.says(1, "machines list", "Healthy");
    fleet.kill(3);
    shows(&fleet, "one-group", "quorate machines replace 127.0.1.3 NEW-HOST");
}

#[test]
fn each_page_shows_the_right_figures_under_traffic_during_a_split() {
    let mut fleet = Fleet::plan_for_splits(2, 3).founded();
    fleet.start([4]);
    fleet.succeeds(1, "databases set 2 --memory-max 64mb");
    fleet.succeeds(1, "config set slowlog-log-slower-than 0");
    let mut client = fleet.client(1);
    client.call_all(&["SELECT 2"]);
    client.set_keys(300, "v");
    let hot = "<img src=x>";
    let writers = [1, 2, 3].map(|machine| {
        let direct = Client::of(TcpStream::connect((host(machine), fleet.ports[0] + 10)).unwrap());
        Repeater::start(direct, &["SELECT 2", "CLIENT SETNAME direct"], &["INCRBY", hot, "1"])
    });
    let counter = Repeater::start(client, &["CLIENT SETNAME counter"], &["INCRBY", hot, "1"]);
    // This link is in the way of the child's directory, so the split waits while two of its servers follow.
    std::os::unix::fs::symlink("nowhere", fleet.data(4).join("group-3")).unwrap();
    fleet.says(1, "machines split --to 3 --yes --timeout 1s #2 #3 #4", "The machines continue a split");
    eventually("the child", || fleet.children(2).contains_key(&3));
    let pictures = std::env::var("QUORATE_SCREENSHOTS").map(|directory| format!("{directory}/split"));
    let arguments = [url(&fleet), "301".to_owned(), hot.to_owned(), pictures.unwrap_or_default()];
    assert_eq!(browse("machine_pages.cjs", &arguments), "pages ok\n");
    writers.into_iter().chain([counter]).for_each(Repeater::stop);
}
