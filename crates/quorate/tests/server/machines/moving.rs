//! Machines come and go while an application writes.

use std::time::{Duration, Instant};

use quorate_harness::{Fleet, Outcome, eventually, ok};

use super::{Shop, payments};

#[test]
fn a_cluster_moves_to_other_machines_and_its_founders_do_not_create_it_again() {
    let mut fleet = Fleet::bootstrap(2);
    assert!(fleet.succeeds(2, "status").starts_with("Healthy: all 2 groups."));
    assert!(fleet.succeeds(3, "machines bootstrap").contains("exists already"));
    let shop = Shop::open(fleet.proxy(1, &[]));

    fleet.start([4, 5, 6]);
    let (code, said) = fleet.run(1, "machines add #4 #5 #6");
    assert!(code == 1 && said.contains("The plan has 3 steps") && said.contains("--yes"), "{said}");
    fleet.succeeds(1, "machines add #4 #5 #6 --yes");
    assert_eq!(fleet.counts(4, "groups"), (1..=6).map(|number| (number, 1)).collect());
    shop.goes_on();

    fleet.kill(3);
    fleet.says(
        4,
        "status",
        "127.0.1.3 is down: start it, or run `quorate machines replace 127.0.1.3 NEW-HOST`",
    );
    fleet.start([7]);
    fleet.succeeds(7, "machines replace #3 #7 --yes");
    assert!(fleet.succeeds(7, "machines replace #3 #7").contains("done"), "it can be repeated");
    assert!(fleet.succeeds(4, "machines remove #1 #2 --yes").contains("127.0.1.2 holds no group any more"));
    assert!(fleet.data(1).join("set-aside").is_dir(), "only the operator deletes data");
    fleet.succeeds(4, "machines balance --yes");
    assert_eq!((fleet.counts(4, "groups")[&1], fleet.counts(4, "groups")[&2]), (0, 0), "they are leaving");
    fleet.says(5, "status", "Healthy: all 2 groups.");

    [1, 2].into_iter().for_each(|number| fleet.wipe(number));
    std::fs::remove_dir_all(fleet.data(3)).unwrap();
    shop.goes_on();
    fleet.start([1, 2, 3]);
    assert!(fleet.succeeds(1, "machines bootstrap").contains("exists already"));
    assert!((1..=3).all(|number| fleet.children(number).keys().eq([&0])), "only their proxies run");
    let paid = shop.close().to_string();
    assert_eq!(payments(&mut fleet.client(1)), [paid.clone(), paid]);
}

#[test]
fn one_group_moves_between_machines_in_a_single_process_each() {
    let mut fleet = Fleet::bootstrap(1);
    assert!(fleet.succeeds(2, "status").starts_with("Healthy: 3 of 3 servers are up"));
    assert!(fleet.children(1).is_empty());
    let shop = Shop::open(fleet.proxy(1, &[]));
    fleet.start([4, 5]);
    // An empty machine is ready as soon as a machine with data has answered.
    eventually("readiness", || fleet.http(4, "/readyz").0 == 200);
    assert!(fleet.succeeds(1, "machines add #4").contains("127.0.1.4 stays empty"));
    fleet.kill(1);
    fleet.succeeds(2, "machines replace #1 #4 --yes");
    shop.goes_on();
    fleet.succeeds(2, "machines remove #2 --yes");
    fleet.wipe(3);
    fleet.start([3]);
    fleet.succeeds(4, "machines rebuild #3 --yes");
    assert_eq!(fleet.counts(5, "groups"), [(2, 0), (3, 1), (4, 1), (5, 1)].into());
    fleet.says(2, "status", "Healthy: 3 of 3 servers are up");
    fleet.run(4, "machines remove #3").failed_with("no machine is left for a copy of group 1");
    let paid = shop.close().to_string();
    assert_eq!(payments(&mut fleet.client(5)), [paid.clone(), paid]);
}

#[test]
fn a_replacement_waits_for_a_long_replay_that_advances() {
    const SLOW: &str = "for i = 1, 1000000 do end return redis.call('set', 'k', 'v')";
    let mut fleet = Fleet::bootstrap(1);
    let (mut client, begun) = (fleet.client(1), Instant::now());
    while begun.elapsed() < Duration::from_secs(12) {
        assert_eq!(client.call(&["EVAL", SLOW, "0"]), ok());
    }
    fleet.start([4]);
    let said = fleet.succeeds(1, "machines replace #3 #4 --yes --timeout 3s");
    assert!(said.contains("done: the groups are on 3 machines"), "{said}");
}

#[test]
fn leaders_spread_by_themselves_and_memory_follows_the_number_of_groups() {
    let mut fleet = Fleet::bootstrap(3);
    for number in [2, 3] {
        assert!(fleet.running.remove(&number).unwrap().stop().success());
        fleet.start([number]);
    }
    eventually("one leader on each machine", || fleet.counts(1, "leads").values().all(|count| *count == 1));

    let limits = |fleet: &Fleet| {
        let status: serde_json::Value = serde_json::from_str(&fleet.succeeds(1, "status --json")).unwrap();
        let limit = |machine: &serde_json::Value| machine["memory_bytes_max"].as_u64().unwrap() >> 20;
        status["machines"].as_array().unwrap().iter().map(limit).collect::<Vec<_>>()
    };
    let before = limits(&fleet)[0];
    fleet.start([4]);
    fleet.succeeds(1, "machines add #4 --yes");
    let is_whole = |limit: &u64| limit.abs_diff(before) <= 1;
    eventually("the same memory on each machine", || limits(&fleet).iter().all(is_whole));
    fleet.says(1, "status", "Healthy: all 3 groups.");

    // A limit that the operator has set survives the next move.
    fleet.succeeds(1, "config set maxmemory 1gb");
    fleet.start([5]);
    fleet.succeeds(1, "machines add #5 --yes");
    let groups = fleet.counts(1, "groups");
    let kept = |number: usize| limits(&fleet)[number - 1] == 1_024 * groups[&number] as u64;
    eventually("the operator's limits", || (1..=4).all(kept));
}
