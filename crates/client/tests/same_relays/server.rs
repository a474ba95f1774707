//! A model of the cluster, as far as a relay can see it. It also checks that no write runs twice. In replies,
//! `^` stands for a line end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::dice::Dice;

const OK: &str = "+OK^";
const EXPIRED: &str = "-SESSIONEXPIRED the session has ended^";
const NEVER_RUN: &str = "-SESSIONEXPIRED nothing has run from this command on^";
const OVERTAKEN: &str = "-SESSIONEXPIRED later commands may have run in other groups^";
const NOT_STORED: &str = "-TRYAGAIN the reply cannot be stored^";
/// Every third session offers parallel groups.
const OFFER: &str = ",parallel";
const UNSENT: &str = "-ERR the command was not sent: no server has answered^";
/// After these errors, nothing more runs on the connection.
const TEMPORARY: [&str; 5] =
    ["-TRYAGAIN later^", "-CLUSTERDOWN no majority^", "-LOADING 5%^", "-INDOUBT perhaps^", UNSENT];
/// The cluster stores no replies to these commands.
const WITHOUT_KEYS: [&str; 4] = ["select", "ping", "client", "unwatch"];

/// A session, and a sequence number in that session.
type Number = (String, u64);

/// The replicated state, which all servers share.
#[derive(Default)]
pub(crate) struct Cluster {
    opened: u64,
    /// The sessions up to this one have ended.
    expired: u64,
    replies: BTreeMap<Number, String>,
    written: BTreeSet<String>,
    /// The percentage of commands that fail for reasons of their own.
    pub(crate) failures: u64,
}

/// The state of a connection on one server.
#[derive(Default)]
pub(crate) struct Connection {
    /// Commands that have not run yet, in lower case.
    pub(crate) commands: VecDeque<Vec<String>>,
    /// Replies and messages that the relay has not read yet.
    pub(crate) replies: VecDeque<String>,
    is_resp3: bool,
    is_tracking: bool,
    /// The number of the last command.
    number: Option<Number>,
    /// The commands up to this number were sent before.
    repeated: u64,
    has_lost_watch: bool,
    stores_reads: bool,
    transaction: Option<Vec<Vec<String>>>,
    has_refused: bool,
    /// The first letter of the command, if it is `p` or `s`, and the name.
    subscriptions: BTreeSet<(String, String)>,
    halt: Option<&'static str>,
}

fn bulk(text: &str) -> String {
    format!("${}^{text}^", text.len())
}

impl Cluster {
    pub(crate) fn expire_sessions(&mut self) {
        self.expired = self.opened;
    }

    fn has_ended(&self, session: &str) -> bool {
        session == "closed"
            || session[1..].trim_end_matches(OFFER).parse().is_ok_and(|number: u64| number <= self.expired)
    }

    /// Runs a write unless its number has a reply already.
    fn once(&mut self, number: Option<Number>, run: impl FnOnce(&mut Self) -> String) -> String {
        let Some(number) = number else { return run(self) };
        if self.has_ended(&number.0) {
            return EXPIRED.to_owned();
        }
        if !self.replies.contains_key(&number) {
            let reply = run(self);
            self.replies.insert(number.clone(), reply);
        }
        self.replies[&number].clone()
    }

    fn execute(&mut self, words: &[String]) -> String {
        match &*words[0] {
            "incr" => {
                assert!(self.written.insert(words[1].clone()), "INCR {} runs twice", words[1]);
                format!(":{}^", self.written.len())
            }
            "get" => bulk(&"v".repeat(self.written.len() * 20)),
            "ttl" => ":-1^".to_owned(),
            "blpop" | "brpop" => format!("*2^{}{}", bulk("jobs"), bulk("1")),
            "xread" => format!("*1^*2^{}*1^*2^{}*0^", bulk("a"), bulk("7-0")),
            "flushall" => "-PARTIAL this has run in group 1^".to_owned(),
            _ => OK.to_owned(),
        }
    }
}

impl Connection {
    /// Runs the oldest command.
    pub(crate) fn run_next(&mut self, cluster: &mut Cluster, dice: &mut Dice) {
        let Some(words) = self.commands.pop_front() else { return };
        if let Some((_, number)) = &mut self.number {
            *number += 1;
        }
        if dice.percent(cluster.failures) {
            self.halt.get_or_insert(dice.pick(&TEMPORARY));
        }
        let refusals = if self.is_retry() { 8 * cluster.failures } else { cluster.failures };
        let reply = match self.halt {
            Some(error) => error.to_owned(),
            None if self.transaction.is_some() && words[0] == "incr" && dice.percent(refusals) => {
                self.has_refused = true;
                "-NOPERM no incr^".to_owned()
            }
            None if self.transaction.is_some() => self.collect(&words, cluster),
            None => self.answer(&words, cluster, dice),
        };
        self.replies.push_back(reply);
    }

    /// Sends a message, if the client has asked for any.
    pub(crate) fn publish(&mut self) {
        if !self.subscriptions.is_empty() {
            self.replies.push_back(self.message("message", &bulk("a"), &bulk("news")));
        } else if self.is_tracking && self.is_resp3 {
            self.replies.push_back(format!(">2^{}*1^{}", bulk("invalidate"), bulk("a")));
        }
    }

    fn message(&self, kind: &str, channel: &str, last: &str) -> String {
        format!("{}3^{}{channel}{last}", if self.is_resp3 { '>' } else { '*' }, bulk(kind))
    }

    fn nil(&self, in_resp2: &'static str) -> String {
        if self.is_resp3 { "_^" } else { in_resp2 }.to_owned()
    }

    fn answer(&mut self, words: &[String], cluster: &mut Cluster, dice: &mut Dice) -> String {
        let texts: Vec<&str> = words.iter().map(|word| &**word).collect();
        let is_limited = !self.is_resp3 && !self.subscriptions.is_empty();
        let fails = dice.percent(2 * cluster.failures);
        match texts[..] {
            ["subscribe", "secret"] => return "-NOPERM no such channel^".to_owned(),
            [name, ..] if name.ends_with("subscribe") => return self.subscribe(name, &texts[1..]),
            ["ping", ..] if is_limited => return format!("*2^$4^pong^{}", bulk(texts.get(1).unwrap_or(&""))),
            ["ping", text] => return bulk(text),
            ["reset"] => self.subscriptions.clear(),
            _ if is_limited => return "-ERR only subscriptions are allowed^".to_owned(),
            ["nosuch" | "exec" | "discard"] | ["multi", _] | ["select", "99"] | ["once", _, _, _, "exec"] => {
                return "-ERR not possible^".to_owned();
            }
            ["auth", _, "wrong"] => return "-WRONGPASS wrong password^".to_owned(),
            ["hello", ..] => {
                self.is_resp3 = texts.get(1).map_or(self.is_resp3, |version| *version == "3");
                return format!("{}^$5^proto^:2^", if self.is_resp3 { "%1" } else { "*2" });
            }
            ["client", "tracking", mode, ..] => self.is_tracking = mode == "on",
            ["multi"] if fails && self.is_retry() => return "-NOPERM no multi^".to_owned(),
            ["multi"] => (self.transaction, self.has_refused) = (Some(Vec::new()), false),
            ["session", "open" | "use", ..] | ["once", _, _, _, "discard"] if fails => {
                return "-OOM no memory^".to_owned();
            }
            ["session", "open", ..] => {
                cluster.opened += 1;
                let offer = if cluster.opened.is_multiple_of(3) { OFFER } else { "" };
                return bulk(&format!("s{}{offer}", cluster.opened));
            }
            // A user who may only read.
            ["session", "use", ..]
                if texts.contains(&"stored") && self.number.is_none() && dice.percent(10) =>
            {
                return "-ERR the session of a user who may only read stores no replies^".to_owned();
            }
            // A machine that runs no proxy yet.
            ["session", "use", .., "parallel"] if dice.percent(10) => return "-ERR syntax error^".to_owned(),
            // Only a proxy notices an expired session as early as `SESSION USE`.
            ["session", _, id, ..] if cluster.has_ended(id) && dice.percent(50) => return EXPIRED.to_owned(),
            ["session", "use", id, first, latest, ..] => {
                self.repeated = latest.parse().expect("a number");
                self.number = Some((id.to_owned(), first.parse::<u64>().expect("a number") - 1));
                self.has_lost_watch |= texts.contains(&"watched");
                self.stores_reads = texts.contains(&"stored");
            }
            ["once", _, _, _, "exists", _] if dice.percent(20) => return "-NOPERM no exists^".to_owned(),
            ["once", id, number, ..] => return once(id, number, &words[4..], cluster),
            ["xread", "count", ..] if dice.percent(30) => {
                return if fails { "-WRONGTYPE no stream^".to_owned() } else { self.nil("*-1^") };
            }
            ["get", _] if self.stores_reads && fails => return (*self.halt.insert(NOT_STORED)).to_owned(),
            ["get", _] if dice.percent(30) => return self.nil("$-1^"),
            ["get" | "ttl" | "xread", ..] => return cluster.execute(words),
            ["incr", _] if fails && dice.percent(50) && self.has_never_run(cluster) => {
                return (*self.halt.insert(NEVER_RUN)).to_owned();
            }
            ["incr", _] if fails && dice.percent(30) => return "-NOPERM no incr^".to_owned(),
            ["blpop" | "brpop" | "bzmpop" | "xreadgroup", ..] if dice.percent(30) => {
                return "-ERR it was used for another command^".to_owned();
            }
            ["incr", _] if fails => return (*self.halt.insert(UNSENT)).to_owned(),
            ["incr" | "set" | "del" | "mset" | "unlink" | "blpop" | "brpop" | "flushall", ..] => {
                let reply = cluster.once(self.number.clone(), |cluster| cluster.execute(words));
                let is_parallel = self.number.as_ref().is_some_and(|(id, _)| id.ends_with(OFFER));
                return if reply == EXPIRED && is_parallel && dice.percent(50) {
                    OVERTAKEN.to_owned()
                } else {
                    reply
                };
            }
            _ => {}
        }
        OK.to_owned()
    }

    fn is_retry(&self) -> bool {
        self.number.as_ref().is_some_and(|(_, number)| *number <= self.repeated)
    }

    /// Whether neither the current command nor a later one of its session has run.
    fn has_never_run(&self, cluster: &Cluster) -> bool {
        self.number.as_ref().is_some_and(|number| {
            cluster.replies.range(number..).next().is_none_or(|((session, _), _)| *session != number.0)
        })
    }

    /// Sends all confirmations but the last, and returns the last confirmation.
    fn subscribe(&mut self, command: &str, names: &[&str]) -> String {
        let begins = !command.ends_with("unsubscribe");
        let kind = command.strip_suffix(if begins { "subscribe" } else { "unsubscribe" }).unwrap_or_default();
        let mut names: Vec<Option<String>> = names.iter().map(|name| Some((*name).to_owned())).collect();
        if names.is_empty() {
            let own = self.subscriptions.iter().filter(|(other, _)| other == kind);
            names.extend(own.map(|(_, name)| Some(name.clone())));
            names.resize(names.len().max(1), None);
        }
        for name in names {
            let subscription = (kind.to_owned(), name.clone().unwrap_or_default());
            self.subscriptions.remove(&subscription);
            self.subscriptions.extend(begins.then_some(subscription));
            let count =
                self.subscriptions.iter().filter(|(other, _)| (other == "s") == (kind == "s")).count();
            let channel = name.map_or(self.nil("$-1^"), |name| bulk(&name));
            self.replies.push_back(self.message(command, &channel, &format!(":{count}^")));
        }
        self.replies.pop_back().expect("there is at least one name")
    }

    /// A command after `MULTI`.
    fn collect(&mut self, words: &[String], cluster: &mut Cluster) -> String {
        let texts: Vec<&str> = words.iter().map(|word| &**word).collect();
        match texts[..] {
            ["exec"] => self.exec(self.number.clone(), cluster),
            ["once", id, number, _, "exec"] => {
                self.exec(Some((id.to_owned(), number.parse().expect("a number"))), cluster)
            }
            ["discard" | "reset"] => {
                (self.transaction, self.has_lost_watch) = (None, false);
                OK.to_owned()
            }
            ["multi" | "watch", ..] => "-ERR not in a transaction^".to_owned(),
            [name, ..]
                if name.ends_with("subscribe")
                    || ["nosuch", "auth", "hello", "once", "session", "acl"].contains(&name) =>
            {
                self.has_refused = true;
                "-ERR not in a transaction^".to_owned()
            }
            _ => {
                self.transaction.iter_mut().for_each(|queued| queued.push(words.to_vec()));
                "+QUEUED^".to_owned()
            }
        }
    }

    fn exec(&mut self, number: Option<Number>, cluster: &mut Cluster) -> String {
        let queued = self.transaction.take().unwrap_or_default();
        let has_lost_watch = std::mem::take(&mut self.has_lost_watch);
        if self.has_refused {
            return "-EXECABORT Transaction discarded^".to_owned();
        }
        let with_keys: Vec<_> = queued.iter().filter(|words| !WITHOUT_KEYS.contains(&&*words[0])).collect();
        let stored = cluster.once(number, |cluster| {
            if has_lost_watch {
                return OK.to_owned();
            }
            let replies: String = with_keys.iter().map(|words| cluster.execute(words)).collect();
            format!("*{}^{replies}", with_keys.len())
        });
        match stored.strip_prefix(&format!("*{}^", with_keys.len())) {
            Some(replies) => {
                format!("*{}^{}{replies}", queued.len(), OK.repeat(queued.len() - with_keys.len()))
            }
            None if stored == OK => self.nil("*-1^"),
            None => stored,
        }
    }
}

fn once(session: &str, number: &str, wrapped: &[String], cluster: &mut Cluster) -> String {
    let number = (session.to_owned(), number.parse().expect("a number"));
    if wrapped[0] != "exists" {
        return cluster.once(Some(number), |cluster| cluster.execute(wrapped));
    }
    let reply = cluster.once(Some(number), |_| ":0^".to_owned());
    if reply == ":0^" || reply == EXPIRED {
        reply
    } else {
        "-ERR it was used for another command^".to_owned()
    }
}
