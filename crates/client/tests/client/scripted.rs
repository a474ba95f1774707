//! The pure Clerk with scripted servers and a simulated clock: every possible course of a call.

use bytes::Bytes;
use quorate_client::{
    Action, AttemptId, CallId, Clerk, Command, Config, Event, Failure, Operation, Query, Refusal, Reply,
    Request, Response, SessionId, Unsent, Why,
};

/// A Clerk and a log of its actions, one line each.
struct Stage {
    clerk: Clerk,
    now_ms: u64,
    wake_at_ms: Option<u64>,
    calls: u64,
    sends: Vec<AttemptId>,
    outcomes: Vec<(u64, Result<Reply, Failure>)>,
    story: Vec<String>,
}

impl Stage {
    fn new(config: Config) -> Self {
        Self {
            clerk: Clerk::new(config, 1),
            now_ms: 0,
            wake_at_ms: None,
            calls: 0,
            sends: Vec::new(),
            outcomes: Vec::new(),
            story: Vec::new(),
        }
    }

    fn three() -> Self {
        Self::new(Config::new(["a:1", "b:1", "c:1"]))
    }

    /// The first server has opened session `s`.
    fn with_session() -> Self {
        let mut stage = Self::three();
        stage.put("warm", "up", 10_000);
        stage.expect(&["→ a:1 open"]);
        stage.session(1, "s");
        stage.expect(&["→ a:1 once s 1/0 put warm"]);
        stage.reply(2, Reply::Ok);
        stage.expect(&["call 1: Ok(Ok)"]);
        stage
    }

    fn step(&mut self, event: Event) {
        let actions = self.clerk.step(self.now_ms, event);
        self.wake_at_ms = actions.wake_at_ms;
        for action in actions.list {
            match action {
                Action::Send { attempt, server, request } => {
                    self.sends.push(attempt);
                    self.story.push(format!("→ {server} {}", describe(&request)));
                }
                Action::Suspect { server, .. } => self.story.push(format!("{server} is silent")),
                Action::Finish { call, outcome } => {
                    let CallId(number) = call;
                    self.story.push(match &outcome {
                        Ok(reply) => format!("call {number}: Ok({reply:?})"),
                        Err(failure) => format!("call {number}: {failure}"),
                    });
                    self.outcomes.push((number, outcome));
                }
            }
        }
    }

    #[track_caller]
    fn expect(&mut self, story: &[&str]) {
        assert_eq!(std::mem::take(&mut self.story), story, "at {} ms", self.now_ms);
    }

    fn call(&mut self, operation: Operation, within_ms: u64) {
        self.calls += 1;
        let deadline_ms = self.now_ms + within_ms;
        self.step(Event::Call { call: CallId(self.calls), operation, deadline_ms });
    }

    fn put(&mut self, key: &'static str, value: &'static str, within_ms: u64) {
        let command = Command::Put { key: Bytes::from(key), value: Bytes::from(value) };
        self.call(Operation::Write(command), within_ms);
    }

    fn get(&mut self, key: &'static str, within_ms: u64) {
        self.call(Operation::Read(Query::Get { key: Bytes::from(key) }), within_ms);
    }

    /// The `number`th send, counted from 1.
    fn send(&self, number: usize) -> AttemptId {
        self.sends[number - 1]
    }

    fn answer(&mut self, number: usize, response: Response) {
        let attempt = self.send(number);
        self.step(Event::Answered { attempt, response });
    }

    fn session(&mut self, number: usize, id: &'static str) {
        self.answer(number, Response::Session(SessionId(Bytes::from(id))));
    }

    fn reply(&mut self, number: usize, reply: Reply) {
        self.answer(number, Response::Reply(reply));
    }

    fn refuse(&mut self, number: usize, text: &str) {
        self.answer(number, Response::Refused(Refusal::parse(text)));
    }

    fn lose(&mut self, number: usize) {
        let attempt = self.send(number);
        self.step(Event::Lost { attempt });
    }

    fn unsent(&mut self, number: usize, reason: Unsent) {
        let attempt = self.send(number);
        self.step(Event::Unsent { attempt, reason });
    }

    /// Advances the clock to the Clerk's next timer.
    fn sleep(&mut self) {
        self.now_ms = self.wake_at_ms.expect("something to wait for");
        self.step(Event::Tick);
    }

    /// Advances the clock until every call has ended, without answering anything.
    fn sleep_to_the_end(&mut self) {
        while self.clerk.unfinished() > 0 {
            self.sleep();
        }
    }

    fn last_outcome(&self) -> &Result<Reply, Failure> {
        &self.outcomes.last().expect("an outcome").1
    }
}

fn describe(request: &Request) -> String {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match request {
        Request::OpenSession { .. } => "open".to_owned(),
        Request::Once { session: SessionId(session), sequence, acknowledged, command } => {
            let command = match command {
                Command::Put { key, .. } => format!("put {}", text(key)),
                Command::Append { key, .. } => format!("append {}", text(key)),
                Command::Delete { key } => format!("delete {}", text(key)),
            };
            format!("once {} {sequence}/{acknowledged} {command}", text(session))
        }
        Request::Read(Query::Get { key }) => format!("get {}", text(key)),
        Request::CloseSession { session: SessionId(session) } => format!("close {}", text(session)),
    }
}

fn is_in_doubt(outcome: &Result<Reply, Failure>) -> bool {
    matches!(outcome, Err(Failure::InDoubt { .. }))
}

fn is_not_executed(outcome: &Result<Reply, Failure>) -> bool {
    matches!(outcome, Err(Failure::NotExecuted { .. }))
}

#[test]
fn the_first_write_opens_a_session_and_later_ones_reuse_it() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 1_000);
    stage.expect(&["→ a:1 once s 2/1 put k"]);
    stage.reply(3, Reply::Ok);
    stage.expect(&["call 2: Ok(Ok)"]);
    assert_eq!(stage.wake_at_ms, None, "nothing is left to wait for");
}

#[test]
fn a_read_needs_no_session() {
    let mut stage = Stage::three();
    stage.get("k", 1_000);
    stage.expect(&["→ a:1 get k"]);
    stage.reply(1, Reply::Value(None));
    stage.expect(&["call 1: Ok(Value(None))"]);
}

#[test]
fn after_a_lost_reply_the_same_sequence_is_sent_again() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 5_000);
    stage.lose(3);
    stage.sleep();
    stage.expect(&["→ a:1 once s 2/1 put k", "→ b:1 once s 2/1 put k"]);
    stage.reply(4, Reply::Ok);
    stage.expect(&["call 2: Ok(Ok)"]);
}

#[test]
fn a_late_answer_of_a_silent_server_still_counts() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 60_000);
    stage.sleep();
    stage.expect(&["→ a:1 once s 2/1 put k", "a:1 is silent", "→ b:1 once s 2/1 put k"]);
    assert_eq!(stage.now_ms, 1_000);
    stage.sleep();
    stage.expect(&["b:1 is silent", "→ c:1 once s 2/1 put k"]);
    assert_eq!(stage.now_ms, 3_000, "the timeout doubles");
    stage.reply(3, Reply::Ok);
    stage.expect(&["call 2: Ok(Ok)"]);
    stage.reply(4, Reply::Ok);
    stage.reply(5, Reply::Ok);
    stage.expect(&[]);
}

#[test]
fn a_redirect_is_followed_at_once_and_remembered() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 5_000);
    stage.refuse(3, "MOVED 0 d:1");
    stage.expect(&["→ a:1 once s 2/1 put k", "→ d:1 once s 2/1 put k"]);
    stage.reply(4, Reply::Ok);
    stage.get("k", 5_000);
    stage.expect(&["call 2: Ok(Ok)", "→ d:1 get k"]);
    // If the new server fails, the Clerk returns to the configured ones.
    stage.unsent(5, Unsent::ConnectionRefused);
    stage.sleep();
    stage.expect(&["→ a:1 get k"]);
}

#[test]
fn two_servers_that_redirect_to_each_other_cause_no_tight_loop() {
    let mut stage = Stage::with_session();
    stage.get("k", 1_000);
    for hop in 0..10 {
        let sends = stage.sends.len();
        stage.refuse(sends, if hop % 2 == 0 { "MOVED 0 b:1" } else { "MOVED 0 a:1" });
        if stage.sends.len() == sends {
            assert!(hop >= 3);
            stage.sleep();
        }
        assert_eq!(stage.sends.len(), sends + 1);
    }
    assert!(stage.now_ms > 0);
}

#[test]
fn a_write_survives_a_change_of_leader() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 5_000);
    stage.lose(3);
    stage.sleep();
    stage.refuse(4, "CLUSTERDOWN no leader");
    stage.sleep();
    stage.refuse(5, "MOVED 0 b:1");
    stage.reply(6, Reply::Ok);
    stage.expect(&[
        "→ a:1 once s 2/1 put k",
        "→ b:1 once s 2/1 put k",
        "→ c:1 once s 2/1 put k",
        "→ b:1 once s 2/1 put k",
        "call 2: Ok(Ok)",
    ]);
    stage.put("k", "w", 5_000);
    stage.expect(&["→ b:1 once s 3/2 put k"]);
}

#[test]
fn a_write_that_was_never_sent_did_not_run() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 3_000);
    for number in 3.. {
        if stage.clerk.unfinished() == 0 {
            break;
        }
        stage.unsent(number, Unsent::ConnectionRefused);
        stage.sleep();
    }
    assert!(is_not_executed(stage.last_outcome()), "{:?}", stage.last_outcome());
    assert_eq!(stage.now_ms, 3_000);
}

#[test]
fn a_write_without_a_session_did_not_run() {
    let mut stage = Stage::three();
    stage.put("k", "v", 3_000);
    stage.sleep_to_the_end();
    assert!(is_not_executed(stage.last_outcome()));
    assert_eq!(stage.story.last().unwrap(), "call 1: not executed: timeout (no answer from a:1, b:1, c:1)");
}

#[test]
fn a_write_that_was_sent_once_and_refused_did_not_run() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 1_000);
    stage.refuse(3, "OOM the memory limit of 1 GiB is reached");
    assert!(is_not_executed(stage.last_outcome()));
    stage.put("k", "v", 1_000);
    stage.refuse(4, "ERR value of 9 bytes exceeds the limit of 8 bytes");
    assert!(is_not_executed(stage.last_outcome()));
    // The deadline comes during the pause, and the only send was refused.
    stage.put("k", "v", 1);
    stage.refuse(5, "TRYAGAIN too many waiting clients");
    stage.sleep_to_the_end();
    assert_eq!(stage.sends.len(), 5);
    assert!(is_not_executed(stage.last_outcome()));
}

#[test]
fn a_write_without_an_answer_is_in_doubt_at_the_deadline() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 500);
    stage.sleep();
    assert_eq!(stage.sends.len(), 3);
    assert!(is_in_doubt(stage.last_outcome()));
}

/// A refusal proves nothing about earlier sends.
#[test]
fn a_refusal_after_a_lost_reply_leaves_the_write_in_doubt() {
    for refusal in
        ["TRYAGAIN x", "CLUSTERDOWN x", "OOM x", "ERR x", "NOAUTH x", "INDOUBT x", "WRONGTYPE x", "HUH x"]
    {
        let mut stage = Stage::with_session();
        stage.put("k", "v", 3_000);
        stage.lose(3);
        stage.sleep();
        let mut number = 4;
        while stage.clerk.unfinished() > 0 {
            stage.refuse(number, refusal);
            number += 1;
            if stage.clerk.unfinished() > 0 {
                stage.sleep();
            }
        }
        assert!(is_in_doubt(stage.last_outcome()), "{refusal}");
        assert_eq!(stage.now_ms, 3_000, "{refusal}: the Clerk tries until the deadline");
        assert!(number > 6, "{refusal}: {number} sends");
    }
}

#[test]
fn a_refusal_after_two_sends_does_not_end_the_write() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 1_000);
    stage.refuse(3, "MOVED 0 b:1");
    stage.refuse(4, "OOM x");
    assert_eq!(stage.clerk.unfinished(), 1);
    stage.sleep();
    stage.reply(5, Reply::Ok);
    assert_eq!(stage.last_outcome(), &Ok(Reply::Ok), "the recorded reply counts");
}

#[test]
fn an_indoubt_reply_is_followed_by_another_attempt() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 5_000);
    stage.refuse(3, "INDOUBT no answer within 5 s");
    stage.sleep();
    stage.reply(4, Reply::Ok);
    stage.expect(&["→ a:1 once s 2/1 put k", "→ b:1 once s 2/1 put k", "call 2: Ok(Ok)"]);
}

#[test]
fn a_write_that_did_not_run_moves_from_an_expired_session_to_a_new_one() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 5_000);
    stage.refuse(3, "SESSIONEXPIRED s");
    stage.expect(&["→ a:1 once s 2/1 put k", "→ a:1 open"]);
    stage.session(4, "t");
    stage.expect(&["→ a:1 once t 1/0 put k"]);
    stage.reply(5, Reply::Ok);
    stage.expect(&["call 2: Ok(Ok)"]);
}

#[test]
fn a_session_that_expires_after_a_lost_reply_leaves_the_write_in_doubt() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 5_000);
    stage.lose(3);
    stage.sleep();
    stage.refuse(4, "SESSIONEXPIRED s");
    assert!(is_in_doubt(stage.last_outcome()));
    stage.put("k", "w", 5_000);
    assert_eq!(stage.story.last().unwrap(), "→ b:1 open", "the next call begins a new session");
}

#[test]
fn writes_keep_their_order_when_they_move_to_a_new_session() {
    let mut stage = Stage::with_session();
    stage.put("a", "", 5_000);
    stage.put("b", "", 5_000);
    stage.refuse(3, "SESSIONEXPIRED s");
    stage.refuse(4, "SESSIONEXPIRED s");
    stage.put("c", "", 5_000);
    stage.story.clear();
    stage.session(5, "t");
    stage.expect(&["→ a:1 once t 1/0 put a", "→ a:1 once t 2/0 put b", "→ a:1 once t 3/0 put c"]);
}

#[test]
fn a_cluster_that_forgets_every_session_causes_no_tight_loop() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 60_000);
    for round in 0..8 {
        let sends = stage.sends.len();
        stage.refuse(sends, "SESSIONEXPIRED s");
        if stage.sends.len() == sends {
            assert!(round > 0);
            stage.sleep();
        }
        stage.session(sends + 1, "t");
    }
    assert!(stage.now_ms > 100, "{} ms", stage.now_ms);
}

#[test]
fn after_a_lost_reply_to_an_open_another_session_is_opened() {
    let mut stage = Stage::three();
    stage.put("k", "v", 5_000);
    stage.lose(1);
    stage.sleep();
    stage.expect(&["→ a:1 open", "→ b:1 open"]);
    stage.session(2, "t");
    stage.reply(3, Reply::Ok);
    stage.expect(&["→ b:1 once t 1/0 put k", "call 1: Ok(Ok)"]);
}

#[test]
fn a_refused_open_ends_all_waiting_writes() {
    let mut stage = Stage::three();
    stage.put("a", "", 5_000);
    stage.put("b", "", 5_000);
    stage.refuse(1, "NOAUTH Authentication required.");
    stage.expect(&[
        "→ a:1 open",
        "call 1: not executed: a:1 answered: NOAUTH Authentication required.",
        "call 2: not executed: a:1 answered: NOAUTH Authentication required.",
    ]);
}

#[test]
fn no_session_is_opened_for_writes_that_have_ended() {
    let mut stage = Stage::three();
    stage.put("k", "v", 100);
    stage.lose(1);
    stage.sleep_to_the_end();
    while stage.wake_at_ms.is_some() {
        stage.sleep();
    }
    assert_eq!(stage.sends.len(), 2, "no further attempt follows the one in flight");
    stage.put("k", "v", 100);
    assert!(stage.story.last().unwrap().ends_with("open"));
}

#[test]
fn a_session_without_writes_in_flight_is_closed() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 5_000);
    stage.call(Operation::Close, 5_000);
    stage.expect(&["→ a:1 once s 2/1 put k", "call 3: Ok(Ok)"]);
    stage.reply(3, Reply::Ok);
    stage.call(Operation::Close, 5_000);
    stage.expect(&["call 2: Ok(Ok)", "→ a:1 close s"]);
    // The next write opens a new session without waiting for the close.
    stage.put("k", "w", 5_000);
    stage.expect(&["→ a:1 open"]);
    stage.lose(4);
    stage.sleep();
    stage.reply(6, Reply::Ok);
    stage.expect(&["→ b:1 close s", "call 4: Ok(Ok)"]);
    let mut stage = Stage::three();
    stage.call(Operation::Close, 5_000);
    stage.expect(&["call 1: Ok(Ok)"]);
}

/// The close could be lost, and the write in doubt could then run after writes of the next session.
#[test]
fn a_session_with_a_write_in_doubt_is_not_closed() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 50);
    stage.lose(3);
    stage.sleep_to_the_end();
    assert!(is_in_doubt(stage.last_outcome()));
    stage.story.clear();
    stage.call(Operation::Close, 5_000);
    stage.put("k", "w", 5_000);
    assert_eq!(stage.story[0], "call 3: Ok(Ok)");
    assert!(stage.story[1].ends_with("once s 3/2 put k"), "{}", stage.story[1]);
}

#[test]
fn writes_beyond_the_window_wait() {
    let mut stage = Stage::new(Config { window: 2, ..Config::new(["a:1"]) });
    for key in ["a", "b", "c", "d"] {
        stage.put(key, "", 5_000);
    }
    stage.session(1, "s");
    stage.expect(&["→ a:1 open", "→ a:1 once s 1/0 put a", "→ a:1 once s 2/0 put b"]);
    stage.reply(3, Reply::Ok);
    stage.expect(&["call 2: Ok(Ok)"]);
    stage.reply(2, Reply::Ok);
    stage.expect(&["call 1: Ok(Ok)", "→ a:1 once s 3/2 put c", "→ a:1 once s 4/2 put d"]);
}

#[test]
fn too_many_calls_are_refused_without_sending_anything() {
    let mut stage = Stage::new(Config { calls_max: 1, ..Config::new(["a:1"]) });
    stage.get("a", 5_000);
    stage.put("b", "", 5_000);
    stage.expect(&["→ a:1 get a", "call 2: not executed: 1 calls are unfinished, the limit of this Clerk"]);
}

#[test]
fn a_call_can_fail_at_once_if_the_only_server_refuses_connections() {
    let config = || Config { waits_for_lone_server: false, ..Config::new(["a:1"]) };
    for write in [true, false] {
        let mut stage = Stage::new(config());
        if write {
            stage.put("k", "v", 10_000);
        } else {
            stage.get("k", 10_000);
        }
        stage.unsent(1, Unsent::ConnectionRefused);
        let why = Why::ConnectionRefused { server: "a:1".into() };
        assert_eq!(stage.last_outcome(), &Err(Failure::NotExecuted { why }));
        assert_eq!(stage.now_ms, 0);
    }
    // A write that may have run is still retried.
    let mut stage = Stage::new(config());
    stage.put("k", "v", 10_000);
    stage.session(1, "s");
    stage.lose(2);
    stage.sleep();
    stage.unsent(3, Unsent::ConnectionRefused);
    assert_eq!(stage.clerk.unfinished(), 1);
}

#[test]
fn by_default_a_call_waits_for_the_only_server() {
    let mut stage = Stage::new(Config::new(["a:1"]));
    stage.get("k", 1_000);
    stage.unsent(1, Unsent::ConnectionRefused);
    stage.sleep();
    stage.reply(2, Reply::Value(Some(Bytes::from("v"))));
    assert_eq!(stage.last_outcome(), &Ok(Reply::Value(Some(Bytes::from("v")))));
}

#[test]
fn a_reply_that_does_not_fit_the_request_leaves_the_write_in_doubt() {
    let mut stage = Stage::with_session();
    stage.put("k", "v", 1_000);
    stage.reply(3, Reply::Length(7));
    stage.sleep();
    assert_eq!(stage.sends.len(), 4);
    stage.refuse(4, "ERR x");
    stage.sleep_to_the_end();
    assert!(is_in_doubt(stage.last_outcome()));
}

/// The error text of a call that ends at its deadline while the last server is silent.
fn timeout_after(failures: impl Fn(&mut Stage)) -> String {
    let mut stage = Stage::three();
    stage.get("k", 1_500);
    failures(&mut stage);
    stage.sleep_to_the_end();
    stage.story.pop().expect("the call has ended")
}

#[test]
fn an_answer_explains_a_timeout_better_than_a_late_silence() {
    let story = timeout_after(|stage| {
        stage.refuse(1, "CLUSTERDOWN no leader");
        stage.sleep();
    });
    assert_eq!(story, "call 1: not executed: timeout (a:1 answered: CLUSTERDOWN no leader)");
}

#[test]
fn a_timeout_names_every_server_that_refused_the_connection() {
    let story = timeout_after(|stage| {
        for number in 1..=3 {
            stage.unsent(number, Unsent::ConnectionRefused);
            stage.sleep();
        }
    });
    assert_eq!(story, "call 1: not executed: timeout (connection refused by a:1, b:1, c:1)");
}

#[test]
fn a_timeout_names_the_silent_server_behind_a_redirect() {
    let story = timeout_after(|stage| stage.refuse(1, "MOVED 0 b:1"));
    assert_eq!(story, "call 1: not executed: timeout (no answer from b:1, c:1; a:1 answered: MOVED 0 b:1)");
}

#[test]
fn a_write_without_a_session_reports_why_none_could_be_opened() {
    let mut stage = Stage::three();
    stage.put("k", "v", 1_500);
    stage.refuse(1, "CLUSTERDOWN no leader");
    stage.sleep_to_the_end();
    assert_eq!(
        stage.story.last().unwrap(),
        "call 1: not executed: timeout (a:1 answered: CLUSTERDOWN no leader)"
    );
}

#[test]
fn a_clock_that_goes_back_changes_nothing() {
    let mut stage = Stage::with_session();
    stage.now_ms = 5_000;
    stage.get("k", 1_000);
    stage.now_ms = 0;
    stage.step(Event::Tick);
    assert_eq!(stage.clerk.unfinished(), 1);
    assert_eq!(stage.wake_at_ms, Some(6_000));
}
