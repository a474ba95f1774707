use std::time::Duration;

use proptest::prelude::*;
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_EXTENSIONS};
use quorate_keyspace::{Context, ErrorText, Keyspace, Limits, Reply};
use rustix::time::{ClockId, clock_gettime};

use super::*;

fn user(rules: &str) -> User {
    let mut users = Users::default();
    let rules: Vec<&str> = rules.split(' ').collect();
    users.set(b"u", &joined(&rules).unwrap()).unwrap();
    User::clone(users.get(b"u").unwrap())
}

fn call(words: &str) -> Command {
    Command::of(&words.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
}

#[test]
fn the_last_rule_for_a_command_decides() {
    let may = |rules: &str, command: &str| user(&format!("~* {rules}")).allows(&call(command));
    assert!(!may("on", "get k") && may("+@all", "get k"));
    assert!(may("+@read", "get k") && !may("+@read", "set k v"));
    assert!(!may("+@read -get", "get k") && may("+@read -get +@string", "get k"));
    assert!(may("+object", "object encoding k") && !may("+object -object|encoding", "object encoding k"));
    assert!(!may("-object|encoding +@read -object", "object encoding k"));
    // A rule for one command does not match other commands that begin with its name.
    assert!(!may("+get", "getdel k") && !may("+getdel", "get k"));
}

#[test]
fn keys_need_the_permission_to_read_or_to_write() {
    let may = |rules: &str, command: &str| user(&format!("+@all {rules}")).allows(&call(command));
    assert!(may("%R~r* %W~w*", "copy r1 w1") && !may("%R~r* %W~w*", "copy w1 r1"));
    assert!(may("%W~w*", "set w v") && !may("%W~w*", "set w v get") && may("~w*", "set w v get"));
    assert!(may("%W~w*", "exists w") && !may("%W~w*", "exists other"));
    assert!(!may("~a", "mset a 1 b 2") && may("~a ~b", "mset a 1 b 2"));
    // One selector must allow all keys.
    assert!(!may("~a (+@all ~b)", "mset a 1 b 2") && may("~a (+@all ~b)", "get b"));
}

/// The processor time of this thread, which other tests do not change.
fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(time.tv_sec).unwrap(), u32::try_from(time.tv_nsec).unwrap())
}

/// Comparing each name with each pattern would take ten to a hundred times as long.
#[test]
fn many_names_are_compared_with_many_patterns_at_once() {
    // Only the last pattern matches.
    let [of_keys, of_channels] = ["~", "&"].map(|sign| {
        let rules: String = (0..2_000).map(|number| format!("{sign}*?{number:x}* ")).collect();
        user(&format!("on +@all {rules}{sign}*zz"))
    });
    let names = vec![&[b'z'; 50][..]; 5_000];
    let exists = Command::of(&[&[&b"exists"[..]], &names[..]].concat()).unwrap();
    let publish = Action { channels: &names, ..Action::OPEN_SESSION };
    let patterns = vec![&b"*zz"[..]; 2_000_000];
    let subscribe = Action { channels: &patterns, has_patterns: true, ..Action::OPEN_SESSION };
    for (what, check) in [
        ("keys", &(|| of_keys.allows(&exists)) as &dyn Fn() -> bool),
        ("channels", &|| of_channels.check(&publish, &[]).is_ok()),
        ("patterns of channels", &|| of_channels.check(&subscribe, &[]).is_ok()),
    ] {
        let begun = cpu();
        assert!(check(), "{what}");
        let took = cpu() - begun;
        assert!(took < Duration::from_secs(1), "{what} took {took:?}");
    }
}

/// If these comparisons were not charged, such a script would take down one server after the other.
#[test]
fn a_script_is_charged_for_the_comparison_with_each_pattern_of_its_user() {
    let many: Vec<String> = (0..3_800).map(|number| format!("~{number:x}")).collect();
    let script = "local t = {} for i = 1, 7000 do t[i] = ('k'):rep(100) end \
                  for i = 1, 20 do redis.pcall('exists', unpack(t)) end return 1";
    let command = Command::of(&["eval", script, "0"].map(str::as_bytes)).unwrap();
    let limits = Limits { key_bytes_max: 1_000, value_bytes_max: 1_000, memory_bytes_max: 0, other_bytes: 0 };
    let too_much = Reply::Error(ErrorText::ScriptSteps.into());
    for (rules, expected) in [("~a", Reply::Integer(1)), (&many.join(" "), too_much)] {
        let user = Arc::new(user(&format!("on +@all {rules}")));
        let context = Context::new(limits, 0, 1).at_level(LEVEL_MAX).permitted(Some(user));
        assert_eq!(Keyspace::new(1).write(&command, &context), expected);
    }
}

#[test]
fn a_change_after_the_check_counts() {
    let mut users = Users::default();
    users.set(b"u", &["on", "nopass", "~*", "+@all"]).unwrap();
    let caller = Caller::new(Login { user: b"u"[..].into(), checked: users.changes(), password: 0 });
    let may = |users: &Users| users.still_allow(&caller, |user| user.allows(&call("set k v")));
    users.set(b"other", &["on"]).unwrap();
    assert!(may(&users));
    users.set(b"u", &["-set"]).unwrap();
    assert!(!may(&users));
    users.set(b"u", &["+set", "$hash"]).unwrap();
    assert!(!may(&users), "the login was without a password");
    users.set(b"u", &["nopass"]).unwrap();
    assert!(may(&users));
    assert_eq!(users.delete(&["u", "u", "default"]), 1);
    assert!(!may(&users) && users.get(DEFAULT_USER).is_some());
}

#[test]
fn wrong_rules_change_nothing() {
    let mut users = Users::default();
    let before = users.digest();
    for (rules, error) in [
        (vec!["on", "foo"], RuleError::Syntax),
        (vec!["~*", "~a"], RuleError::AfterAllKeys),
        (vec!["&*", "&a"], RuleError::AfterAllChannels),
        (vec!["+@foo"], RuleError::UnknownCommand),
        (vec!["!$hash"], RuleError::NoSuchPassword),
        (vec![">password"], RuleError::Syntax),
        (vec!["~a b"], RuleError::Syntax),
        (vec!["(+get ~a"], RuleError::Syntax),
        (vec!["%X~a"], RuleError::Syntax),
    ] {
        assert_eq!(users.set(b"u", &rules), Err(error), "{rules:?}");
    }
    assert_eq!(users.set(b"a b", &["on"]), Err(RuleError::Name));
    assert_eq!((users.digest(), users.changes()), (before, 0));
    let large = format!("~{}", "x".repeat(USER_BYTES_MAX / 2));
    assert_eq!(users.set(b"u", &[&large, &large, &large]), Err(RuleError::TooLong));
    users.set(b"u", &[&large]).unwrap();
    assert_eq!(users.set(b"u", &[format!("{large}y")]), Err(RuleError::TooLong));
    let fill = |number: u32| users.set(format!("user{number}").as_bytes(), &[&large]).err();
    assert_eq!((0..10_000).find_map(fill), Some(RuleError::TooMany));
}

fn rule() -> impl Strategy<Value = String> {
    let plain = prop::sample::select(vec![
        "on",
        "off",
        "nopass",
        "resetpass",
        "reset",
        "allkeys",
        "resetkeys",
        "~*",
        "%RW~*",
        "%R~*",
        "%W~*",
        "&*",
        "allchannels",
        "resetchannels",
        "+@all",
        "-@all",
        "+@read",
        "-@write",
        "+@fast",
        "+get",
        "-get",
        "+object",
        "-object|encoding",
        "+select|0",
        "clearselectors",
        "$hash1",
        "$hash2",
        "!$hash1",
        "(~a) +get)",
        "()",
        "(%R~x +@all)",
    ]);
    prop_oneof![4 => plain.prop_map(str::to_owned), 1 => "[~&%R(]{1,3}[a-c*)]{0,3}"]
}

proptest! {
    /// Snapshots and `ACL LIST` store users as rules.
    #[test]
    fn users_are_equal_after_a_snapshot(changes in prop::collection::vec((0..3_u8, prop::collection::vec(rule(), 0..6)), 0..12)) {
        let mut users = Users::default();
        for (name, rules) in changes {
            let _ = users.set(&[b'a' + name], &rules);
        }
        let parsed = Users::parse(&users.to_bytes()).unwrap();
        prop_assert_eq!(parsed.digest(), users.digest());
        prop_assert_eq!((parsed.changes, parsed.bytes), (users.changes, users.bytes));
        for (name, user) in users.iter() {
            prop_assert_eq!(&**parsed.get(name).unwrap(), user);
        }
    }

    #[test]
    fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Users::parse(&bytes.into());
    }
}

/// Keys that a command reads or writes through its options count too.
#[test]
fn feeds_and_patterns_need_the_permission_for_all_their_keys() {
    let may = |rules: &str, command: &str| user(&format!("+@all {rules}")).allows(&call(command));
    let follow = |key: &str| format!("xread streams __changes@0__:{key} 0");
    assert!(may("~user:*", &follow("user:*")) && may("%R~user:*", &follow("user:1:*")));
    assert!(
        !may("~user:*", &follow("us*"))
            && !may("~*:*", &follow("user:*"))
            && !may("%W~user:*", &follow("user:*"))
    );
    assert!(
        may("~user:1", &follow("user:1")) && !may("~user:1", &follow("user:1*")) && may("~*", &follow("*"))
    );
    assert!(may("~l ~weight_*", "sort l by weight_* get #") && !may("~l ~w", "sort l by weight_*"));
    assert!(!may("~l", "sort_ro l get *") && may("~*", "sort_ro l get *"));
    assert!(!may("~l", "sort l store d") && may("~l %W~d", "sort l store d"));
    assert!(!may("~g", "georadius g 1 1 1 km store d") && may("~g ~d", "georadius g 1 1 1 km store d"));
}

/// A server of an older version does not know these options, and decides by the permission to write.
#[test]
fn a_comparison_needs_the_permission_to_read_from_its_format_level_on() {
    let (user, write) = (user("+@all %W~k"), LoggedWrite::Plain(call("set k v ifne w")));
    assert!(
        user.allows_write(&write, LEVEL_OF_EXTENSIONS - 1) && !user.allows_write(&write, LEVEL_OF_EXTENSIONS)
    );
    assert!(user.allows(&call("delex k")) && !user.allows(&call("delex k ifeq v")));
}

#[test]
fn one_selector_must_allow_all_databases_of_a_command() {
    let may = |rules: &str, command: &str| user(&format!("+@all ~* {rules}")).allows(&call(command));
    assert!(may("db=0", "get k") && !may("db=1", "get k") && !may("db=0 db=1", "get k"));
    assert!(may("db=0,1", "move k 1") && !may("db=0 (+@all ~* db=1)", "move k 1"));
    assert!(may("resetdbs alldbs", "flushall") && !may("db=0,1", "flushall"));
    // Without a restriction, the rules are those that every version and Redis can read.
    assert_eq!(user("db=3 alldbs").rules(), user("off").rules());
}
