//! Search indexes with real servers: failovers, users, caches, groups and migrations.

use quorate_harness::{
    Client, Cluster, Machines, Redis, Server, assert_says, bulk, eventually, run_merged, words,
};
use quorate_resp::Frame;

use crate::migration::live::start_import;
use crate::support::lines::answers;

const CREATE: (&str, &str) = ("ft.create i prefix 1 d: schema g tag n numeric", "+OK");

fn server(flags: &[&str]) -> Server {
    let server = Server::alone(flags);
    server.serving_at_newest_level();
    server
}

/// Adds documents with these numbers, none of which may be refused.
fn add(client: &mut Client, numbers: std::ops::Range<usize>) {
    let commands = Vec::from_iter(numbers.map(|at| format!("hset d:{at} g g{} n {at}", at % 10)));
    for pipeline in commands.chunks(100) {
        answers(client, &Vec::from_iter(pipeline.iter().map(|it| (it.as_str(), ":2"))));
    }
}

fn info(client: &mut Client, name: &str) -> Frame {
    let Frame::Array(fields) = client.call(&["FT.INFO", "i"]) else { panic!("there is no index") };
    fields.chunks(2).find(|pair| pair[0].as_text().is_some_and(|it| it == name)).unwrap()[1].clone()
}

fn await_build(client: &mut Client) {
    eventually("the end of the build", || info(client, "indexing") == Frame::Integer(0));
}

#[test]
fn the_commands_of_the_guide_have_their_replies() {
    let (server, guide) = (server(&[]), include_str!("../../../../../docs/guides/search.md"));
    let commands = Vec::from_iter(guide.lines().filter_map(|line| line.strip_prefix("> ")));
    let replies = [
        "+OK",
        ":3",
        ":3",
        "*3 :1 $6 book:1 *2 $5 title $16 The Time Machine",
        "*2 :1 $6 book:2",
        "+OK",
        "+OK",
        "*3 :1 $6 note:1 *2 $8 distance $1 1",
        "*3 :2 *4 $4 kind $7 science $5 books $1 2 *4 $4 kind $7 fiction $5 books $1 1",
        "+OK",
    ];
    assert_eq!(commands.len(), replies.len());
    answers(&mut server.client(), &Vec::from_iter(commands.into_iter().zip(replies)));
    let mut reader = server.client();
    answers(
        &mut reader,
        &[("auth reports password", "+OK"), ("ft.tagvals books genre", "*2 $7 fiction $7 science")],
    );
    let changes = [
        "ft.create i prefix 1 book: schema n numeric",
        "ft.alter books schema add n numeric",
        "ft.dropindex books",
        "ft.aliasadd a books",
        "ft.aliasupdate a books",
        "ft.aliasdel a",
    ];
    answers(&mut reader, &changes.map(|line| (line, "-NOPERM")));
}

#[test]
fn a_search_is_complete_at_once_and_after_a_failover_and_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    cluster.server(leader).serving_at_newest_level();
    let (mut client, count) =
        (cluster.server(leader).client(), ("ft.search i @g:{g3} limit 0 0", "*1 :2000 "));
    add(&mut client, 0..20_000);
    answers(&mut client, &[CREATE, count]);
    client.call_all(&["select 1", CREATE.0, "multi"]);
    answers(
        &mut client,
        &[
            ("hset d:z n 1", "+QUEUED"),
            ("hset d:y n 1", "+QUEUED"),
            ("exec", "*2 :1 :1"),
            ("expire d:z 900", ":1"),
        ],
    );
    answers(&mut client, &[("bgsave", "+")]);
    eventually("the snapshot", || client.number("quorate_snapshot_index") > 0);
    cluster.kill_and_restart(leader);
    cluster.serving();
    for mut client in (0..3).map(|at| cluster.server(at).client()) {
        answers(&mut client, &[count]);
        await_build(&mut client);
        assert_eq!(info(&mut client, "num_docs"), Frame::Integer(20_000));
        answers(&mut client, &[("select 1", "+OK"), ("ft.search i * nocontent", "*3 :2 $3 d:z $3 d:y")]);
    }
}

#[test]
fn a_full_cache_builds_an_index_and_refuses_no_write() {
    let of_group = ["--memory-max", "2mb", "--memory-policy", "allkeys-lru"];
    for (flags, limits) in [(&of_group[..], "maxmemory 0"), (&[], "maxmemory 2mb policy allkeys-lru")] {
        let server = server(flags);
        let mut client = server.client();
        answers(&mut client, &[(&format!("database setlimits 0 {limits}"), "+OK")]);
        add(&mut client, 0..50_000);
        assert!(server.number("evicted_keys") > 0);
        answers(&mut client, &[CREATE]);
        add(&mut client, 50_000..55_000);
        await_build(&mut client);
        add(&mut client, 55_000..60_000);
        assert_eq!(info(&mut client, "num_docs"), client.call(&["DBSIZE"]));
        assert!(server.number("used_memory") < (2 << 20) * 21 / 20);
    }
}

fn status(server: &Server) -> String {
    run_merged(&["status", "--servers", &server.address().to_string()], b"").1
}

#[test]
fn a_build_that_cannot_finish_evicts_nothing_and_is_a_problem() {
    for limit in ["config set maxmemory", "database setlimits 0 maxmemory"] {
        let server = server(&["--memory-policy", "volatile-lru"]);
        let mut client = server.client();
        add(&mut client, 0..10_000);
        let limit_bytes = server.number("used_memory") * 3 / 2;
        answers(&mut client, &[(&format!("{limit} {limit_bytes}"), "+OK")]);
        answers(&mut client, &[("set lock x nx ex 900", "+OK"), CREATE]);
        eventually("the problem", || status(&server).contains("the index \"i\" in database 0 lacks memory"));
        answers(&mut client, &[("set lock x nx ex 900", "$-1"), ("ft.search i * limit 0 0", "*1 :10000")]);
        answers(&mut client, &[(&format!("{limit} 64mb"), "+OK")]);
        await_build(&mut client);
        eventually("the end of the problem", || status(&server).starts_with("Healthy"));
    }
}

#[test]
fn status_shows_the_indexes_and_notes_a_reader_who_can_change_one() {
    let server = server(&[]);
    let mut client = server.client();
    add(&mut client, 0..7);
    answers(&mut client, &[("hset d:1 n wrong", ":0")]);
    client.call_all(&[
        CREATE.0,
        "ft.create \x1b[2J prefix 1 e: schema n numeric",
        "acl setuser meddler on >p %R~d:* +@all -@dangerous +info",
        "acl setuser reader on >p %R~d:* +@read",
        "acl setuser writer on >p ~d:* +@all",
    ]);
    let text = Vec::from_iter(status(&server).split_whitespace()).join(" ");
    assert_says(&text, &["Healthy", "0 i 100 %", "K 6 0 1", "\\u{1b}[2J", "user \"meddler\" may only read"]);
    assert_eq!(text.matches("may only read").count(), 1, "{text}");
    answers(&mut client, &[("auth meddler p", "+OK")]);
    assert_eq!(client.call(&["INFO", "indexes"]), bulk(""));
}

#[test]
fn a_user_needs_the_permission_for_all_keys_of_an_index() {
    let server = server(&[]);
    let mut client = server.client();
    let steps = [
        CREATE,
        ("hset d:1 g x", ":1"),
        ("ft.create all schema g tag", "+OK"),
        ("ft.aliasadd alias all", "+OK"),
        ("acl setuser reader on >p %R~d:* +@search +eval_ro", "+OK"),
        ("acl setuser some on >p ~d:1* +@all", "+OK"),
        ("acl setuser elsewhere on >p ~* +@all db=1", "+OK"),
        ("auth reader p", "+OK"),
        ("ft.search i * nocontent", "*2 :1 $3 d:1"),
        ("ft._list", "*1 $1 i"),
        ("ft.search alias *", "-NOPERM"),
        ("eval_ro \"return redis.pcall('ft.search', 'all', '*')\" 0", "-NOPERM"),
        ("ft.info all", "-NOPERM"),
        ("ft.aggregate all * load *", "-NOPERM"),
        ("ft.tagvals all g", "-NOPERM"),
        ("ft.aliasupdate alias i", "-NOPERM"),
        ("ft.create other prefix 2 d: e: schema g tag", "-NOPERM"),
        ("ft.dropindex i dd", "-NOPERM"),
        ("auth some p", "+OK"),
        ("ft.search i *", "-NOPERM"),
        ("auth elsewhere p", "+OK"),
        ("ft._list", "-NOPERM"),
    ];
    steps.into_iter().for_each(|step| answers(&mut client, &[step]));
    server.has_logged("as user reader: FT.ALIASUPDATE alias i");
}

#[test]
fn only_the_group_of_a_whole_database_answers() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut client = proxy.client();
    answers(
        &mut client,
        &[(CREATE.0, "-ERR database 0 is spread"), ("ft._list", "-ERR database 0 is spread")],
    );
    for select in ["select 1", "select 2"] {
        let (found, count) = (("ft.search i @g:{x} nocontent", "*2 :1 $3 d:1"), "ft.search i * limit 0 0");
        answers(
            &mut client,
            &[(select, "+OK"), CREATE, ("hset d:1 g x", ":1"), found, ("del d:1", ":1"), (count, "*1 :0")],
        );
        answers(&mut client, &[("hset d:2 n 5", ":1"), ("ft.aggregate i * load 1 n", "*2 :1 *2 $1 n $1 5")]);
    }
    // The commands of one pipeline make the proxy ask for stored reads, which a search cannot be.
    let transaction =
        [("multi", "+OK"), ("get k", "+QUEUED"), ("ft._list", "+QUEUED"), ("exec", "*2 $-1 *1 $1 i")];
    answers(
        &mut client,
        &[&[("get k", "$-1"), ("del k", ":0")], &transaction[..], &[("del k", ":0")]].concat(),
    );
    let refused =
        [CREATE.0, "ft._list", "ft.search i *", "ft.info i", "ft.dropindex i"].map(|it| (it, "-WRONGGROUP"));
    answers(&mut machines.groups[0][0].client(), &[&[("select 1", "+OK")], &refused[..]].concat());
}

#[test]
fn an_import_brings_the_definitions_and_an_export_names_them() {
    let (source, machines) = (server(&[]), Machines::start(1, 2, &[]));
    let (mut theirs, url) = (source.client(), format!("redis://{}", source.address()));
    let all_types = "ft.create j on json score 0.5 stopwords 2 b a schema $.t as t text weight 2 nostem $.g as g tag sortable $.v as v vector hnsw 8 type int8 dim 2 distance_metric ip m 4 indexmissing";
    answers(
        &mut theirs,
        &[
            ("hset d:0 g x", ":1"),
            CREATE,
            ("select 1", "+OK"),
            ("hset d:1 g x", ":1"),
            CREATE,
            ("ft.create old schema g tag", "+OK"),
        ],
    );
    assert_says(
        &machines.run(&["import", "--check", &url]).1,
        &["the search index i in database 0 cannot be created"],
    );
    let _import = start_import(&[&url, "--servers", &machines.addresses(), "--groups", "2"]);
    assert_says(
        &machines.run(&["import", "--switch", &url]).1,
        &["database 0 is spread", "--accept-differences"],
    );

    theirs.call_all(&[
        "ft.dropindex old",
        "ft.aliasadd alias i",
        "select 0",
        "ft.dropindex i",
        "select 2",
        all_types,
    ]);
    assert_says(&machines.succeeds(&["import", "--switch", &url]), &["the cluster has taken over"]);
    let proxy = machines.proxy(&[]);
    let mut ours = proxy.client();
    answers(
        &mut ours,
        &[
            ("select 1", "+OK"),
            ("ft._list", "*1 $1 i"),
            ("ft.search alias @g:{x} nocontent", "*2 :1 $3 d:1"),
            ("select 2", "+OK"),
        ],
    );
    let [Frame::Array(copied), Frame::Array(original)] =
        [&mut ours, &mut theirs].map(|it| it.call(&words("ft.info j")))
    else {
        panic!("there is no index")
    };
    assert_eq!(copied[..8], original[..8]);
    assert!(copied.contains(&Frame::Array(vec![bulk("a"), bulk("b")])));

    let redis = Redis::start();
    for way in [["--out", &machines.path("dump.rdb")], ["--to", &redis.url()]] {
        assert_says(
            &machines.run(&["export", way[0], way[1]]).1,
            &[r#""FT.CREATE" "i" "ON" "HASH" "PREFIX" "1" "d:""#],
        );
    }
}
