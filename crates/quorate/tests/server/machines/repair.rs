//! Lost disks, restores, and the recovery of one group.

use quorate_harness::{Client, Fleet, Outcome, eventually, host, ok, text};
use quorate_resp::Frame;

use super::{DATABASES, Shop, payments};

#[test]
fn a_machine_gets_its_groups_again_after_a_wiped_disk_and_after_damage() {
    let mut fleet = Fleet::bootstrap(2);
    let shop = Shop::open(fleet.proxy(1, &[]));
    fleet.wipe(2);
    fleet.start([2]);
    fleet.says(1, "machines list", "`quorate machines rebuild 127.0.1.2`");
    eventually("the reason why the machine is not ready", || {
        let (status, why) = fleet.http(2, "/readyz");
        assert_eq!(status, 503, "an orchestrator would stop a second machine");
        why.contains("group 2 has lost its data here: run `quorate machines rebuild 127.0.1.2`")
    });
    fleet.succeeds(2, "machines rebuild #2 --yes");
    fleet.says(1, "status", "Healthy: all 2 groups.");
    eventually("readiness", || fleet.http(2, "/readyz").0 == 200);

    std::fs::write(fleet.data(3).join("group-2/identity"), "damaged").unwrap();
    rustix::process::kill_process(fleet.children(3)[&2], rustix::process::Signal::KILL).unwrap();
    eventually("the metric", || {
        fleet.http(3, "/metrics").1.contains("quorate_machine_server_up{group=\"2\"} 0")
    });
    assert_eq!(fleet.http(3, "/livez").0, 200, "the other group must keep running");
    fleet.says(1, "machines list", "`quorate machines rebuild 127.0.1.3`");
    assert!(fleet.succeeds(1, "machines rebuild #3 --yes").contains("The plan has 1 step:"));
    assert!(fleet.says(1, "machines list", "Healthy").contains("127.0.1.3 has set data aside"));
    shop.close();
}

#[test]
fn a_machine_whose_data_is_damaged_can_be_replaced() {
    let mut fleet = Fleet::bootstrap(2);
    std::fs::write(fleet.data(3).join("group-2/identity"), "damaged").unwrap();
    rustix::process::kill_process(fleet.children(3)[&2], rustix::process::Signal::KILL).unwrap();
    fleet.start([4]);
    assert!(fleet.succeeds(1, "machines replace #3 #4 --yes").contains("127.0.1.3 holds no group any more"));
}

fn restore_undoes_later_writes(groups: u8) {
    let mut fleet = Fleet::bootstrap(groups);
    let paid = Shop::open(fleet.proxy(1, &[])).close().to_string();
    fleet.succeeds(1, "backup --out backup.snap");
    let mut client = fleet.client(2);
    assert_eq!(client.call(&["FLUSHALL"]), ok());
    fleet.run(1, "machines restore --from missing.snap --yes").failed_with("missing.snap: no such file");

    // Machine 3 misses the restore, and must not bring the earlier cluster back.
    fleet.kill(3);
    fleet.start([4]);
    fleet.says(1, "machines list", "127.0.1.4");
    let restore = "machines restore --from backup.snap --yes";
    fleet
        .run(1, restore)
        .failed_with("each group needs 3 machines, and only 2 can get it. No answer from 127.0.1.3");
    let said = fleet.succeeds(1, &format!("{restore} #1 #2 #4"));
    assert!(said.contains("These old machines do not answer: 127.0.1.3. That is no majority"), "{said}");
    fleet.start([3]);
    fleet.says(1, "machines list", "127.0.1.3 has set data aside");
    fleet.says(3, "status", "Healthy");
    assert_eq!(payments(&mut fleet.client(4)), [paid.clone(), paid.clone()]);

    // The undoing can be repeated, and can itself be reversed.
    fleet.succeeds(4, "machines restore --undo --yes");
    assert!(fleet.succeeds(4, "machines restore --undo --yes").contains("undone already"));
    fleet.says(3, "status", "Healthy");
    // With one group, the machines have restarted, and they know an empty machine only once it has greeted.
    eventually("an empty machine 4", || fleet.counts(3, "groups").get(&4) == Some(&0));
    let mut client = fleet.client(3);
    for database in DATABASES {
        assert_eq!([client.call(&["SELECT", database]), client.call(&["DBSIZE"])], [ok(), Frame::Integer(0)]);
    }
    fleet.succeeds(1, "machines restore --undo 1 --yes");
    assert_eq!(payments(&mut fleet.client(4)), [paid.clone(), paid]);

    eventually("an empty machine 3", || fleet.counts(1, "groups").get(&3) == Some(&0));
    fleet.says(1, "machines list", "Healthy");
    assert!(fleet.succeeds(1, "machines clean --yes").contains("no restore can be undone"));
    assert!(
        (1..=4).all(|number| !fleet.data(number).join("set-aside").read_dir().is_ok_and(|it| it.count() > 0))
    );
    fleet.run(1, "machines restore --undo 1 --yes").failed_with("needs its earlier data on a majority");
    fleet.says(3, "status", "Healthy");
}

#[test]
fn a_restore_replaces_all_groups() {
    restore_undoes_later_writes(2);
}

#[test]
fn a_restore_replaces_a_single_group() {
    restore_undoes_later_writes(1);
}

#[test]
fn a_group_that_has_lost_its_majority_is_recovered_beside_the_other_group() {
    let fleet = Fleet::bootstrap(2);
    let shop = Shop::open(fleet.proxy(1, &[]));
    let paid = shop.close().to_string();
    // Without discovery, a proxy asks for no map, and so does not hear of the recovery.
    let [following, stale] = [&[][..], &["--no-discovery"]].map(|flags| fleet.proxy(1, flags));
    assert_eq!(payments(&mut stale.client()), [paid.clone(), paid.clone()]);
    fleet.run(1, "machines accept #9 --group 2 --timeout 1s").failed_with("127.0.1.9 does not answer");
    // A read on the survivor proves that it has all payments.
    let mut survivor = Client::of(std::net::TcpStream::connect((host(1), fleet.ports[0] + 20)).unwrap());
    assert_eq!(
        (survivor.call(&["SELECT", "1"]), text(&survivor.call(&["GET", "paid"]))),
        (ok(), paid.clone())
    );
    for number in [2, 3] {
        fleet.succeeds(1, &format!("machines stop #{number} --group 2"));
        std::fs::remove_dir_all(fleet.data(number).join("group-2")).unwrap();
        fleet.succeeds(1, &format!("machines start #{number} --group 2"));
    }
    fleet.says(1, "machines list", "Not serving: group 2 of 2.");

    fleet.succeeds(1, "machines stop --group 2");
    fleet.succeeds(1, "recover --data data-1/group-2 --yes-lose-data");
    fleet.succeeds(1, "machines start --group 2");
    fleet.says(2, "machines list", "`quorate machines accept 127.0.1.1 --group 2`");
    fleet.succeeds(1, "machines accept --group 2 --yes");
    fleet.says(3, "status", "Healthy: all 2 groups.");
    assert_eq!(payments(&mut fleet.client(2)), [paid.clone(), paid.clone()]);
    following.has_logged("has replaced the cluster");
    eventually("the new proxy", || following.log().matches("serving on").count() > 2);
    assert_eq!(payments(&mut following.client()), [paid.clone(), paid]);

    let servers = format!("{}:{},127.0.0.1:{}", host(1), fleet.ports[0], stale.port);
    fleet.says(
        1,
        &format!("status --groups 2 --servers {servers}"),
        "The proxies use different clusters as group 2",
    );
}
