//! Scripts, sessions and commands for all groups on the plain port of a proxy. The key `b` is in group 1, and
//! `a` in group 2.

use quorate_harness::{Machines, Server, eventually, text, wait_for};
use rustix::process::Signal;

use super::{answers, call};

/// The SHA-1 of a script, which no server learns by this.
fn sha_of(proxy: &Server, script: &str) -> String {
    text(&proxy.client().call(&["EVAL_RO", "return redis.sha1hex(ARGV[1])", "1", "b", script]))
}

fn open_session(proxy: &Server) -> String {
    text(&proxy.client().call(&["SESSION", "OPEN"]))
}

#[test]
fn a_script_that_a_client_has_sent_works_in_every_group() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxies = [machines.proxy(&[]), machines.proxy(&[])];
    let [one, two, three, four, five] =
        [1, 2, 3, 4, 5].map(|number| sha_of(&proxies[0], &format!("return({number})")));
    let (mut client, mut other) = (proxies[0].client(), proxies[1].client());
    let in_transaction = |client: &mut _, sha: &str, result: &str| {
        let evalsha = format!("evalsha {sha} 1 a");
        answers(
            client,
            &[("multi", "+OK"), ("exists a", "+QUEUED"), (&evalsha, "+QUEUED"), ("exec", result)],
        );
    };
    answers(&mut client, &[("eval return(1) 1 b", ":1")]);
    in_transaction(&mut other, &one, "*2 :0 :1");
    let exists = format!("script exists {one} {two}");
    answers(
        &mut other,
        &[(&exists, "*2 :1 :0"), ("select 1", "+OK"), (&exists, "*2 :1 :0"), ("select 0", "+OK")],
    );

    // A script also reaches all groups from inside a transaction, for a user who may not load scripts, and in
    // a session, whose numbers the proxy must leave alone.
    answers(
        &mut other,
        &[("acl setuser app on >secret ~* +eval +evalsha +@transaction +@string +exists +session", "+OK")],
    );
    let mut app = proxies[0].client();
    answers(&mut app, &[("auth app secret", "+OK")]);
    let session = format!("session use {} 1 0", text(&call(&mut app, "session open")));
    #[rustfmt::skip]
    answers(&mut app, &[
        (&session, "+OK"), ("incr {a}n", ":1"), ("multi", "+OK"), ("incr b", "+QUEUED"), ("eval return(2) 1 b", "+QUEUED"), ("exec", "*2 :1 :2"),
        ("incr {a}n", ":2"), ("eval return(3) 1 b", ":3"), ("incr {a}n", ":3"),
    ]);
    in_transaction(&mut other, &two, "*2 :0 :2");
    in_transaction(&mut app, &three, "*2 :0 :3");
    answers(&mut app, &[(&session, "+OK"), ("incr {a}n", ":1")]);

    // The first proxy does not know that the groups have forgotten the script.
    answers(&mut other, &[("script flush", "+OK")]);
    let mut later = proxies[0].client();
    answers(&mut later, &[("eval return(1) 1 b", ":1")]);
    in_transaction(&mut later, &one, "*2 :0 :1");

    machines.kill_group(2);
    answers(&mut client, &[("eval return(4) 1 b", ":4"), ("script load return(5)", "$40")]);
    machines.start_group(2);
    in_transaction(&mut client, &four, "*2 :0 :4");
    in_transaction(&mut client, &five, "*2 :0 :5");
}

#[test]
fn a_change_that_only_some_groups_have_made_is_partial() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let session = open_session(&proxy);
    let second_part = session.split(',').nth(1).unwrap();
    answers(&mut machines.groups[1][0].client(), &[(&format!("session close {second_part}"), "+OK")]);
    // The last answer makes a relay open another session, in which the next attempt reaches both groups.
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        (&format!("session use {session} 1 0"), "+OK"), ("flushall", "-PARTIAL this has run in group 1"), ("flushall", "-SESSIONEXPIRED"),
    ]);

    answers(&mut machines.groups[1][0].client(), &[("acl setuser default -flushall -acl|setuser", "+OK")]);
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        ("set a 1", "+OK"), ("set b 1", "+OK"), ("flushall", "-PARTIAL this has run in group 1, and perhaps not in group 2"), ("keys *", "*1 $1 a"),
        ("acl setuser shop", "-PARTIAL"), ("flushall nonsense", "-ERR"),
    ]);
}

#[test]
fn a_relay_finds_out_whether_a_number_is_free_in_all_groups() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let session = open_session(&proxy);
    let once = |number: u64, command: &str| format!("once {session} {number} 0 {command}");
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        (&format!("session use {session} 1 0"), "+OK"), ("set a 1", "+OK"), ("incr a", ":2"), ("select 1", "+OK"), ("incr n", ":1"),
    ]);
    // A relay asks with the second word of a command, which need not be its key.
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        (&once(1, "exists b"), "-ERR sequence 1"), (&once(1, "discard"), "+OK"),
        (&once(2, "exists a"), "-ERR sequence 2"), (&once(2, "discard"), ":2"),
        (&once(5, "exists a"), ":1"), (&once(5, "incr a"), "-ERR sequence 5"), (&once(5, "incr b"), "-ERR sequence 5"),
        (&once(6, "exists quorate"), "-ERR with sharding"),
        ("select 1", "+OK"), (&once(4, "exists n"), "-ERR sequence 4"), (&once(4, "discard"), ":1"), (&once(7, "exists n"), ":1"),
    ]);
}

#[test]
fn a_session_that_was_opened_without_a_group_says_that_nothing_has_run() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "1s"]);
    answers(&mut proxy.client(), &[("set a 1", "+OK"), ("set b 1", "+OK")]);
    answers(&mut machines.groups[0][0].client(), &[("acl setuser app on >secret ~* +@all", "+OK")]);
    machines.kill_group(2);
    proxy.has_logged("no server answers");
    let session = open_session(&proxy);
    let (first, again) = (format!("session use {session} 1 0"), format!("session use {session} 1 2"));
    answers(&mut proxy.client(), &[(&first, "+OK"), ("incr a", "-CLUSTERDOWN"), ("incr b", "-CLUSTERDOWN")]);
    machines.start_group(2);
    proxy.has_logged("answers again");
    let never_run = "-SESSIONEXPIRED nothing has run";
    answers(&mut proxy.client(), &[(&again, "+OK"), ("incr a", never_run), ("incr b", never_run)]);
    answers(&mut proxy.client(), &[(&first, "+OK"), ("flushall", never_run)]);
    // Only group 1 has this user. If the second write ran, the answer above would be wrong after a retry.
    answers(
        &mut proxy.client(),
        &[("auth app secret", "+OK"), (&first, "+OK"), ("incr a", "-WRONGPASS"), ("incr b", "-TRYAGAIN")],
    );
    answers(
        &mut proxy.client(),
        &[(&format!("once {session} 1 0 exists a"), ":1"), ("get a", "$1 1"), ("get b", "$1 1")],
    );
}

#[test]
fn the_permission_to_use_a_session_is_enough_to_extend_it() {
    let machines = Machines::start(1, 2, &[]);
    let mut client = machines.groups[0][0].client();
    #[rustfmt::skip]
    answers(&mut client, &[
        ("acl setuser app on >secret +session|open +session|use", "+OK"), ("acl setuser other on >secret +session|open", "+OK"),
    ]);
    for (user, answer) in [("app", "+OK"), ("other", "-NOPERM")] {
        answers(&mut client, &[(&format!("auth {user} secret"), "+OK")]);
        let session = text(&call(&mut client, "session open"));
        answers(&mut client, &[(&format!("session extend {session}"), answer)]);
    }
}

/// Group 1 answers only after the proxy has noticed that group 2 hangs, so these commands began while both
/// groups served.
#[test]
fn a_command_for_all_groups_goes_on_without_one_that_fails_meanwhile() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "1h"]);
    let (mut opener, mut subscriber, mut caching) = (proxy.client(), proxy.client(), proxy.client());
    answers(&mut caching, &[("hello 3", "%"), ("client tracking on", "+OK"), ("get a", "_")]);
    let mut admin = machines.groups[0][0].client();
    answers(&mut admin, &[("client pause 600000 write", "+OK")]);
    opener.send_raw(b"session open\r\n");
    machines.groups[1][0].signal(Signal::STOP);
    subscriber.send_raw(b"subscribe news\r\n");
    caching.send_raw(b"echo waiting\r\n");
    proxy.has_logged("no server answers");
    answers(&mut admin, &[("client unpause", "+OK")]);
    assert!(text(&opener.receive().unwrap()).ends_with(','));
    answers(&mut opener, &[("publish b none", ":0")]);
    assert!(subscriber.receive().is_some());
    answers(&mut subscriber, &[("ping", "*2 $4 pong")]);
    wait_for("the answer", || caching.receive().unwrap().as_text().filter(|it| *it == "waiting").map(drop));
}

/// A relay sends `SESSION` commands whenever it needs to, also between these two commands of its client.
#[test]
fn client_caching_holds_across_the_session_commands_of_a_relay() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let (mut caching, session) = (proxy.client(), format!("session use {} 1 0", open_session(&proxy)));
    answers(&mut caching, &[("hello 3", "%"), ("client tracking on optin", "+OK")]);
    answers(&mut caching, &[("client caching yes", "+OK"), (&session, "+OK"), ("get a", "_")]);
    answers(&mut proxy.client(), &[("set a 1", "+OK")]);
    answers(&mut caching, &[("dbsize", ">2 $10 invalidate *1 $1 a")]);
}

#[test]
fn channels_and_shard_channels_are_counted_separately() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        ("subscribe ch", "*3 $9 subscribe $2 ch :1"), ("ssubscribe sh", "*3 $10 ssubscribe $2 sh :1"),
        ("unsubscribe ch", "*3 $11 unsubscribe $2 ch :0"), ("ping", "*2 $4 pong"), ("subscribe ch", "*3 $9 subscribe $2 ch :1"),
        ("sunsubscribe", "*3 $12 sunsubscribe $2 sh :0"), ("sunsubscribe", "*3 $12 sunsubscribe $-1 :0"), ("ping", "*2 $4 pong"),
        ("unsubscribe", "*3 $11 unsubscribe $2 ch :0"), ("ping", "+PONG"), ("incr a", ":1"), ("incr b", ":1"),
    ]);
}

#[test]
fn the_commands_of_a_client_that_has_closed_run_and_the_client_is_not_kept() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let sets: String = (0..100).map(|number| format!("set key:{number} 1\r\n")).collect();
    proxy.client().send_raw(sets.as_bytes());
    let mut client = proxy.client();
    eventually("all keys", || call(&mut client, "dbsize") == quorate_resp::Frame::Integer(100));

    // The client closes only its own side, so it sees when the proxy closes the connection.
    answers(&mut machines.groups[1][0].client(), &[("client pause 600000 write", "+OK")]);
    client.send_raw(b"set a 1\r\n");
    client.sender().shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(client.receive(), None);
}
