//! Inputs that once crashed servers or kept them busy for too long.

use quorate_keyspace::Command;

use crate::store::{Case, KeysLike, Store, command, compressed_list, script, transaction, words};

/// A text of 1 MB in a script, and a loop.
fn with_long_text(body: &str) -> Command {
    script(&format!("local s = ('1'):rep(1e6) for i = 1, 1e6 do {body} end"))
}

/// A table that was large and is empty, and a loop.
fn with_emptied_table(body: &str) -> Command {
    let fill = "local t = {} for i = 1, 2^17 do t['k' .. i] = i end for i = 1, 2^17 do t['k' .. i] = nil end";
    script(&format!("{fill} for i = 1, 1e6 do {body} end"))
}

/// The text of a library with this many functions.
pub(crate) fn library(functions: usize) -> Vec<u8> {
    let lines = (0..functions).map(|number| format!("r('f{number}',f)\n"));
    let head = "#!lua name=l\nlocal r,f=redis.register_function,function() end\n".to_owned();
    [head].into_iter().chain(lines).collect::<String>().into_bytes()
}

fn load(functions: usize) -> Command {
    command(&["function".as_bytes(), b"load", &library(functions)])
}

fn long_set(store: &mut Store) {
    store.run(&["sadd", "k", &"x".repeat(4 << 20)]);
}

fn restore(payload: &[u8]) -> Command {
    command(&["restore".as_bytes(), b"l", b"0", payload])
}

pub(crate) const CASES: &[Case] = &[
    Case("an ordinary script", |_| script("return redis.call('set', 'a', 1)")),
    Case("the length of a table from 2^0 to 2^63", |_| {
        script(
            "local s = 'local t = {' for i = 0, 63 do s = s .. '[2^' .. i .. ']=1,' end return loadstring(s .. '} return #t')()",
        )
    }),
    Case("names of chunks", |_| with_long_text("loadstring('', s)")),
    Case("30,000 times SCRIPT LOAD in a transaction", |_| {
        transaction((0..30_000).map(|number| command(&["script", "load", &format!("return {number}")])))
    }),
    Case("30,000 times FLUSHDB in a script", |_| {
        script("for i = 1, 30000 do redis.call('set', 'a', 1) redis.call('flushdb') end")
    }),
    Case("tonumber of a long text", |_| with_long_text("tonumber(s)")),
    Case("arithmetic with a long text", |_| with_long_text("local n = s + 1")),
    Case("tonumber of a long text in another base", |_| with_long_text("tonumber(s, 16)")),
    Case("finding a long text", |_| with_long_text("('x'):find(s, 1, true)")),
    Case("the first byte of a long text in string.format", |_| with_long_text("string.format('%.1s', s)")),
    Case("struct.unpack of a long text", |_| with_long_text("pcall(struct.unpack, 's', s)")),
    Case("a long text as a key", |_| {
        with_long_text("local t = {[s .. ''] = 1} for j = 1, 1e6 do local v = t[s] end")
    }),
    Case("next of an emptied table", |_| with_emptied_table("next(t)")),
    Case("cjson.encode of an emptied table", |_| with_emptied_table("cjson.encode(t)")),
    Case("table.maxn of an emptied table", |_| with_emptied_table("table.maxn(t)")),
    Case("keys that collide", |_| {
        let key = "struct.unpack('<d', struct.pack('<I4I4', i, 2^30 - i))";
        script(&format!("local t = {{}} for i = 1, 1e5 do t[{key}] = i end"))
    }),
    Case("a long class in a pattern", |_| script("('a'):rep(1e5):find('[' .. ('b'):rep(1e5) .. ']')")),
    Case("a long key that the user may not read", |store| {
        store.keys = Some(KeysLike::one());
        script("local k = ('x'):rep(1e6) for i = 1, 1e6 do redis.pcall('get', k) end")
    }),
    Case("a library with 20,000 functions", |_| load(20_000)),
    Case("a library with 50,000 functions", |_| load(50_000)),
    Case("SORT BY a pattern of 1 MiB", |store| {
        store.run(&words(&["rpush", "l"], (0..2_000).map(|number| number.to_string())));
        command(&["sort", "l", "by", &format!("{}*", "x".repeat(1 << 20)), "store", "d"])
    }),
    Case("SINTERSTORE of a long member with itself", |store| {
        long_set(store);
        command(&words(&["sinterstore", "d"], vec!["k".to_owned(); 1_000]))
    }),
    Case("RESTORE of 1.5 million numbers", |_| restore(&compressed_list(34_000))),
    Case("RESTORE of 20 million numbers", |_| restore(&compressed_list(450_000))),
    Case("150,000 times PFCOUNT in a script", |store| {
        store.run(&words(&["pfadd", "m"], (0..10_000).map(|number| number.to_string())));
        script("for i = 1, 150000 do redis.call('pfcount', 'm') end")
    }),
    Case("MSET of 480,000 keys", |_| {
        command(&words(&["mset"], (0..480_000).flat_map(|number| [format!("{number:x}"), String::new()])))
    }),
];
