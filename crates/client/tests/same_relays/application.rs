//! The commands of a random application. `#` stands for a number that no other command has.

use std::collections::VecDeque;

use crate::dice::Dice;

const DATA: &[&str] = &[
    "INCR n#",
    "INCR n#, INCR n#, INCR n#, INCR n#",
    "GET a",
    "get a, TTL a, INCR n#, GET a",
    "ZRANK a b, ZRANK a c, INCR n#, DBSIZE, ZRANK a b, INCR n#",
    "SCRIPT EXISTS a, SCRIPT FLUSH",
    "PING",
    "BLPOP jobs 0",
    "INCR n#, BRPOP jobs 0, INCR n#",
    "BLPOP jobs 5",
    "BZMPOP 2.5 1 jobs MIN, BRPOP jobs 700.00019",
    "SET block wait",
    "DEL a b, mset a 1 b 2, UNLINK a b",
    "FLUSHALL",
    "NOSUCH",
];
const TRANSACTIONS: &[&str] = &[
    "MULTI, INCR n#, EXEC",
    "multi, INCR n#, GET a, INCR n#, exec",
    "MULTI, SELECT 1, INCR n#, EXEC",
    "MULTI, SELECT 99, PING, INCR n#, EXEC, INCR n#",
    "MULTI, CLIENT SETNAME b, INCR n#, EXEC, GET a, INCR n#",
    "WATCH a, GET a, MULTI, INCR n#, EXEC",
    "MULTI, GET a, EXEC, INCR n#",
    "WATCH a, UNWATCH",
    "MULTI, INCR n#, DISCARD",
    "MULTI, INCR n#, ONCE own # 0 EXEC",
];
const SETTINGS: &[&str] = &[
    "SELECT 1",
    "select 2",
    "SELECT 99",
    "AUTH app secret",
    "AUTH app wrong",
    "HELLO",
    "HELLO 2",
    "HELLO 3",
    "HELLO 3 AUTH app secret",
    "CLIENT SETNAME a",
    "CLIENT SETINFO LIB-NAME x, CLIENT SETINFO LIB-VER 1",
    "HELLO 3, CLIENT TRACKING ON",
    "CLIENT TRACKING ON BCAST PREFIX a",
    "CLIENT TRACKING OFF",
    "CLIENT CACHING YES, GET a",
    "ACL SETUSER app off",
    "INCR n#, acl deluser app, ACL LIST, INCR n#",
    "RESET",
];
const SUBSCRIPTIONS: &[&str] = &[
    "SUBSCRIBE a",
    "SUBSCRIBE a b, UNSUBSCRIBE",
    "psubscribe a*, PING, punsubscribe",
    "SSUBSCRIBE a",
    "UNSUBSCRIBE a",
    "UNSUBSCRIBE, PUNSUBSCRIBE, SUNSUBSCRIBE",
    "SUNSUBSCRIBE",
    "SUBSCRIBE secret",
    "HELLO 3, SUBSCRIBE a, INCR n#, GET a, INCR n#",
    "HELLO 3, PSUBSCRIBE a* b*, MULTI, INCR n#, EXEC, HELLO 2, INCR n#",
];
const SESSIONS_AND_STREAMS: &[&str] = &[
    "ONCE own # 0 INCR n#",
    "once closed # 0 INCR n#, INCR n#",
    "INCR n#, SESSION EXTEND closed",
    "SESSION OPEN",
    "SESSION AT 5",
    "XREAD BLOCK 0 STREAMS a $",
    "xread block 0 streams a b $ $, INCR n#",
    "XREAD BLOCK 0 STREAMS __changes@0__:* $",
    "XREAD STREAMS a 0",
    "XREAD BLOCK 3000 STREAMS a $",
    "XREADGROUP GROUP block c BLOCK 900 STREAMS a >",
];
const ODDITIES: &[&str] = &[
    "MULTI",
    "MULTI extra",
    "EXEC",
    "DISCARD",
    "WATCH a",
    "UNWATCH",
    "ONCE own # 0 EXEC",
    "CLIENT REPLY SKIP",
    "CLIENT REPLY OFF, INCR n#, INCR n#, CLIENT REPLY ON",
    "CLIENT MAINT_NOTIFICATIONS ON",
    "CLIENT PAUSE 1",
    "MONITOR",
    "MULTI, ACL SETUSER app on, BLPOP jobs 5, EXEC",
    "MULTI, INCR n#, RESET",
    "MULTI, SUBSCRIBE a, EXEC",
    "INCR n#, QUIT",
];

/// A client of the relay that sends random commands.
pub(crate) struct Application {
    /// The kinds of commands that this application uses. Each application has only some kinds, so that rare
    /// combinations occur.
    kinds: Vec<&'static [&'static str]>,
    planned: VecDeque<&'static str>,
    count: u64,
}

impl Application {
    pub(crate) fn new(dice: &mut Dice) -> Self {
        let mut kinds = vec![TRANSACTIONS, SETTINGS, SUBSCRIPTIONS, SESSIONS_AND_STREAMS, ODDITIES];
        kinds.retain(|_| dice.percent(45));
        kinds.push(DATA);
        Self { kinds, planned: VecDeque::new(), count: 0 }
    }

    pub(crate) fn next_command(&mut self, dice: &mut Dice) -> Vec<String> {
        if self.planned.is_empty() {
            let kind = dice.pick(&self.kinds);
            self.planned.extend(dice.pick(kind).split(", "));
        }
        self.count += 1;
        let command = self.planned.pop_front().expect("it was just planned");
        command.replace('#', &self.count.to_string()).split(' ').map(str::to_owned).collect()
    }
}
