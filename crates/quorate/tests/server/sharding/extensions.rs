//! The commands and ACL rules of Redis 8 and Valkey through the proxy of a sharded cluster. With two groups,
//! `b` is in group 1, and `a` is in group 2.

use quorate_harness::Machines;

use super::answers;

#[test]
fn a_proxy_routes_the_extensions_and_keeps_a_user_in_its_databases() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut client = proxy.client();
    let lines = [
        ("increx a byint 2", "*2 :2 :2"),
        ("set b 1 ifne 0", "+OK"),
        ("digest b", "$16 65cd25028f98f158"),
        ("bitop diff a a b", "-CROSSSLOT"),
        ("delex a ifeq 2", ":1"),
        ("xgroup create a g 0 mkstream", "+OK"),
        ("xadd a 1 n 1", "$3 1-0"),
        ("xnack a g fail ids 1 1 force", ":1"),
        ("xreadgroup group g c count 1 block 0 claim 9000 streams a >", "*1 *2 $1 a *1 *4 $3 1-0"),
        ("xackdel a g ids 1 1", "*1 :1"),
        ("script load return(1)", "$40"),
        ("script show 930269f31393d0be681588b6ab08dccee7d6bb67", "$9 return(1)"),
        ("client capa redirect", "+OK"),
        ("ft.spellcheck index *", "-ERR unknown command 'ft.spellcheck': Quorate does not have this command"),
        ("acl setuser u on >p ~* +@all db=1,2", "+OK"),
        ("auth u p", "+OK"),
        ("get a", "-NOPERM"),
        ("select 1", "+OK"),
        ("set k 1", "+OK"),
        ("select 2", "+OK"),
        ("set k 2", "+OK"),
        ("select 0", "-NOPERM"),
        ("get k", "$1 2"),
        ("dbsize", ":1"),
    ];
    lines.into_iter().for_each(|line| answers(&mut client, &[line]));
}

#[test]
fn a_proxy_routes_documents_and_filters() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut client = proxy.client();
    let deepest = format!("json.set {{a}}deep $ {}{}", "[".repeat(128), "]".repeat(128));
    let lines = [
        ("json.set a $ [1]", "+OK"),
        ("json.set b $ [2]", "+OK"),
        ("json.numincrby a $[0] 1", "$3 [2]"),
        ("json.mget a b $", "-CROSSSLOT"),
        ("json.mset a $ 0 b $ 0", "-CROSSSLOT"),
        ("json.mset a $[0] 3 {a}2 $ [4]", "+OK"),
        ("json.mget a {a}2 $[0]", "*2 $3 [3] $3 [4]"),
        ("json.debug memory a", ":3"),
        ("json.debug memory b", ":3"),
        ("json.debug help", "*"),
        (&deepest, "+OK"),
        ("json.resp {a}deep", "*2 +[ *2 +[ "),
        ("multi", "+OK"),
        ("json.arrappend b $ 5", "+QUEUED"),
        ("bf.add {b}seen 5", "+QUEUED"),
        ("exec", "*2 *1 :2 :1"),
        ("bf.madd {a}seen 5 5", "*2 :1 :0"),
        ("hello 3", "%"),
        ("json.numincrby b $[*] 0.5", "*2 ,2.5 ,5.5"),
        ("bf.mexists {b}seen 5 6", "*2 #t #f"),
        ("dbsize", ":6"),
    ];
    lines.into_iter().for_each(|line| answers(&mut client, &[line]));
}
