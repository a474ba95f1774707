//! One group is frozen. Its commands end at their time limit, and those for the other group are not
//! disturbed.

use quorate_harness::{Machines, text};
use rustix::process::Signal;

use super::{answers, call};
use crate::clients::outages::{Case, caching_client, forget_all_keys, is_given_up, run_libraries};

/// A key in each of the two groups.
const KEYS: [&str; 2] = ["b", "a"];

fn freeze(at: usize) {
    let (lost, served) = (KEYS[at], KEYS[1 - at]);
    let machines = Machines::start(1, 2, &[]);
    let [hasty, patient, other] = ["2s", "1h", "1h"].map(|wait| machines.proxy(&["--wait", wait]));
    let (mut writer, mut numbering) = (hasty.client(), hasty.client());
    let session = text(&call(&mut numbering, "session open"));
    answers(
        &mut numbering,
        &[(&format!("session use {session} 1 0"), "+OK"), (&format!("incr {lost}"), ":")],
    );
    answers(&mut writer, &[(&format!("incr {lost}"), ":")]);
    let mut caching = caching_client(&patient, &format!("{{{lost}}}cached"));

    let one = format!("127.0.0.1:{}", patient.port);
    let both = format!("{one},127.0.0.1:{}", other.port);
    let case =
        |is_served, key, servers: &String| Case { is_served, key, servers: servers.clone(), user: None };
    let cases = [case(true, served, &one), case(true, served, &both), case(false, lost, &both)];
    let meanwhile = || {
        writer.send(&["INCR", lost]);
        numbering.send(&["INCR", lost]);
        assert_eq!(caching.receive(), Some(forget_all_keys()));
        answers(&mut caching, &[(&format!("exists {served}"), ":1")]);
        is_given_up(&mut writer);
        answers(&mut writer, &[(&format!("incr {served}"), ":")]);
        assert_eq!(numbering.receive(), None, "a client with a session sends its command again by itself");
    };
    run_libraries(&cases, || machines.groups[at][0].signal(Signal::STOP), meanwhile);
}

#[test]
fn only_the_commands_for_the_first_group_fail_while_it_is_frozen() {
    freeze(0);
}

#[test]
fn only_the_commands_for_the_second_group_fail_while_it_is_frozen() {
    freeze(1);
}
