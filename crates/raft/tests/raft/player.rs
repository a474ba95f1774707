//! The commands of the golden scripts, which drive a cluster of the test harness.

mod reports;
mod snapshots;

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Command, Context};
use quorate_raft::{
    Body, Entry, HardState, Index, Input, LogSlice, Message, NodeId, Payload, Position, ReadToken, Reader,
    Role, Term,
};

use crate::harness::{Cluster, Flight, show, test_limits};

type Outcome = Result<(), Box<dyn Error>>;

/// With this seed, no timeout in the scripts is the shortest possible one. A node can therefore be ticked
/// until it forgets its leader without campaigning.
const SEED: u64 = 2;

/// Runs one script.
struct Player {
    cluster: Cluster,
}

/// Selects messages.
#[derive(Default)]
struct Filter {
    kinds: Vec<String>,
    from: Option<NodeId>,
    to: Option<NodeId>,
}

impl Filter {
    fn matches(&self, flight: &Flight) -> bool {
        (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == show::kind(&flight.message.body)))
            && self.from.is_none_or(|from| from == flight.from)
            && self.to.is_none_or(|to| to == flight.to)
    }

    /// `append appended from=n1 to=n2`: all optional.
    fn parse(args: &mut ArgumentConsumer<'_>) -> Result<Self, Box<dyn Error>> {
        let from = args.take_key("from").map(parse_node).transpose()?;
        let to = args.take_key("to").map(parse_node).transpose()?;
        let mut kinds = Vec::new();
        while let Some(kind) = args.next_pos() {
            kinds.push(kind.to_owned());
        }
        args.reject_next()?;
        Ok(Self { kinds, from, to })
    }
}

fn parse_node(text: &str) -> Result<NodeId, Box<dyn Error>> {
    let number = text.strip_prefix('n').ok_or_else(|| format!("{text} is no node"))?.parse()?;
    NodeId::new(number).ok_or_else(|| "nodes count from 1".into())
}

/// `3@1`.
fn parse_position(text: &str) -> Result<Position, Box<dyn Error>> {
    let (index, term) = text.split_once('@').ok_or_else(|| format!("{text} is no position"))?;
    Ok(Position::new(Term(term.parse()?), Index(index.parse()?)))
}

fn next_node(args: &mut ArgumentConsumer<'_>) -> Result<NodeId, Box<dyn Error>> {
    parse_node(args.next_pos().ok_or("which node?")?)
}

/// The node named, after which no argument may follow.
fn last_node(args: &mut ArgumentConsumer<'_>) -> Result<NodeId, Box<dyn Error>> {
    let id = next_node(args)?;
    args.reject_next()?;
    Ok(id)
}

fn number<T: std::str::FromStr>(
    args: &mut ArgumentConsumer<'_>,
    key: &str,
    default: T,
) -> Result<T, Box<dyn Error>>
where
    T::Err: Error + 'static,
{
    Ok(args.take_key(key).map(str::parse).transpose()?.unwrap_or(default))
}

/// The nodes named, or all.
fn nodes(cluster: &Cluster, args: &mut ArgumentConsumer<'_>) -> Result<Vec<NodeId>, Box<dyn Error>> {
    let mut ids = Vec::new();
    while let Some(text) = args.next_pos() {
        ids.push(parse_node(text)?);
    }
    args.reject_next()?;
    Ok(if ids.is_empty() { cluster.ids() } else { ids })
}

impl goldenscript::Runner for Player {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> Result<String, Box<dyn Error>> {
        self.cluster.trace = Some(String::new());
        let mut args = command.consume_args();
        match command.name.as_str() {
            "cluster" => self.found(&mut args)?,
            "disk" => self.disk(&mut args)?,
            "tick" => self.tick(&mut args)?,
            "clock" => self.clock(&mut args)?,
            "forget-time" => self.forget_time(&mut args)?,
            "campaign" => self.campaign(last_node(&mut args)?)?,
            "elect" => self.elect(&mut args)?,
            "deliver" => self.deliver(&mut args, true)?,
            "hop" => self.deliver(&mut args, false)?,
            "forge" => self.forge(&mut args)?,
            "drop" => self.lose(&mut args)?,
            "cut" => self.cut(&mut args)?,
            "heal" => self.cluster.cut.clear(),
            "auto" => self.auto(&mut args)?,
            "persist" => self.persist(&mut args)?,
            "propose" => self.propose(&mut args)?,
            "compact" => self.compact(&mut args)?,
            "install" => self.install(&mut args)?,
            "reconfigure" => self.reconfigure(&mut args)?,
            "members" => self.members(&mut args)?,
            "transfer" => self.transfer(&mut args)?,
            "unreachable" => self.unreachable(&mut args)?,
            "withdraw" => self.withdraw(&mut args)?,
            "apply_until" => self.apply_until(&mut args)?,
            "client_waiting" => self.client_waiting(&mut args)?,
            "forget" => self.forget(&mut args)?,
            "unreadable" => self.unreadable(&mut args)?,
            "loaded" => self.loaded(&mut args)?,
            "own" => self.own(&mut args)?,
            "offer" => self.offer(&mut args)?,
            "read" => self.read(&mut args)?,
            "apply" => self.apply_more(&mut args)?,
            "apply_later" => self.apply_later(&mut args)?,
            "crash" => self.crash(&mut args)?,
            "start" => self.start(&mut args)?,
            "state" => self.state(&mut args)?,
            "progress" => self.progress(&mut args)?,
            "log" => self.log(&mut args)?,
            "network" => self.network(),
            "sent" => self.sent(),
            other => return Err(format!("no command {other}").into()),
        }
        self.cluster.check_log_matching();
        Ok(self.cluster.trace.take().unwrap_or_default())
    }
}

impl Player {
    /// `cluster nodes=3 auto=true`: a new cluster with empty disks. Limits can be set by name.
    fn found(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let count = number(args, "nodes", 3)?;
        let spares = number(args, "spares", 0)?;
        let mut limits = test_limits();
        limits.append_bytes_max = number(args, "append_bytes_max", limits.append_bytes_max)?;
        limits.inflight_bytes_max = number(args, "inflight_bytes_max", limits.inflight_bytes_max)?;
        limits.inflight_messages_max = number(args, "inflight_messages_max", limits.inflight_messages_max)?;
        limits.uncommitted_bytes_max = number(args, "uncommitted_bytes_max", limits.uncommitted_bytes_max)?;
        limits.apply_bytes_max = number(args, "apply_bytes_max", limits.apply_bytes_max)?;
        limits.election_backoff_max = number(args, "election_backoff_max", limits.election_backoff_max)?;
        limits.reads_waiting_max = number(args, "reads_waiting_max", limits.reads_waiting_max)?;
        limits.notice_ticks = number(args, "notice_ticks", limits.notice_ticks)?;
        limits.defers_entries = number(args, "defers_entries", limits.defers_entries)?;
        let auto_persist = number(args, "auto", true)?;
        let auto_load = number(args, "auto_load", true)?;
        let in_memory = number(args, "in_memory", usize::MAX)?;
        args.reject_next()?;
        let trace = self.cluster.trace.take();
        self.cluster = Cluster::with_spares(count, spares, SEED, limits);
        self.cluster.auto_persist = auto_persist;
        (self.cluster.auto_load, self.cluster.in_memory) = (auto_load, in_memory);
        self.cluster.trace = trace;
        Ok(())
    }

    /// `disk n1 term=4 vote=n2 1 1 4`: restarts the node with entries of these terms on disk. `snapshot=3@1`
    /// adds a snapshot, and with `base=2@1` the log starts there.
    fn disk(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = next_node(args)?;
        let term = args.take_key("term").map(str::parse).transpose()?;
        let vote = args.take_key("vote").map(parse_node).transpose()?;
        let snapshot = args.take_key("snapshot").map(parse_position).transpose()?.unwrap_or(Position::ZERO);
        let base = args.take_key("base").map(parse_position).transpose()?.unwrap_or(Position::ZERO);
        let mut entries = Vec::new();
        while let Some(text) = args.next_pos() {
            let index = Index(base.index.0 + entries.len() as u64 + 1);
            let position = Position::new(Term(text.parse()?), index);
            let payload = Payload::Data(Bytes::from(format!("v{}", position.index)));
            entries.push(Entry { position, payload });
        }
        args.reject_next()?;
        let last = entries.last().map_or(Term::ZERO, |entry| entry.position.term);
        self.cluster.crash(id, 0);
        let server = self.cluster.servers.get_mut(&id).ok_or("no such node")?;
        server.disk.hard_state = HardState { term: term.map_or(last, Term), vote };
        server.disk.base = base;
        server.disk.entries = entries;
        server.disk.snapshot = snapshot;
        self.cluster.start(id);
        Ok(())
    }

    /// `tick n1 n2 count=5`; with `quiet=true` the messages are not shown.
    fn tick(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let count = number(args, "count", 1)?;
        let is_quiet = number(args, "quiet", false)?;
        let ids = nodes(&self.cluster, args)?;
        let trace = self.cluster.trace.take();
        if !is_quiet {
            self.cluster.trace.clone_from(&trace);
        }
        for _ in 0..count {
            for &id in &ids {
                self.cluster.tick(id);
            }
        }
        if is_quiet {
            self.cluster.trace = trace;
        }
        Ok(())
    }

    /// `clock n1 500`: sets the node's clock, valid from its next tick.
    fn clock(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = next_node(args)?;
        if let Some(clock) = args.next_pos() {
            self.cluster.servers.get_mut(&id).ok_or("no such node")?.clock = clock.parse()?;
        }
        args.reject_next()?;
        let clocks = self.cluster.node(id).clocks();
        let clocks = clocks
            .map_or("unknown".to_owned(), |clocks| format!("{} to {}", clocks.reached, clocks.not_passed));
        self.cluster.say(&format!("{id} clocks of a majority {clocks}"));
        Ok(())
    }

    /// `forget-time n1 n2`: from their next tick, the nodes do not know how much time has passed.
    fn forget_time(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        for id in nodes(&self.cluster, args)? {
            self.cluster.servers.get_mut(&id).ok_or("no such node")?.knows_time = false;
        }
        Ok(())
    }

    /// `campaign n2`: ticks the node until its election timer runs out.
    fn campaign(&mut self, id: NodeId) -> Outcome {
        let role = self.cluster.node(id).role();
        if role == Role::Leader {
            return Err("it leads already".into());
        }
        let asked = self.cluster.sent.get("prevote").copied();
        for _ in 0..=self.cluster.limits.election_ticks_max {
            self.cluster.tick(id);
            let node = self.cluster.node(id);
            if node.role() != role || self.cluster.sent.get("prevote").copied() != asked {
                return Ok(());
            }
        }
        Err("its timer did not run out".into())
    }

    /// `unreachable n1 n2 n3`: n2 and n3 learn that n1 has closed their connections.
    fn unreachable(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let node = next_node(args)?;
        for id in nodes(&self.cluster, args)? {
            self.cluster.step(id, Input::Unreachable { node });
        }
        Ok(())
    }

    /// `withdraw n1`: its caller no longer trusts its state machine.
    fn withdraw(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = last_node(args)?;
        self.cluster.step(id, Input::Withdraw);
        Ok(())
    }

    /// `apply_until n1 4`: its state machine must not apply later entries. Without an index, it may again.
    fn apply_until(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = next_node(args)?;
        let index = args.next_pos().map(str::parse).transpose()?.map(Index);
        args.reject_next()?;
        self.cluster.step(id, Input::ApplyUntil { index });
        Ok(())
    }

    /// `client_waiting n1 to=n2`: a client waits at `n2` for `n1` to commit entries.
    fn client_waiting(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let to = args.take_key("to").map(parse_node).transpose()?.ok_or("to whom?")?;
        let id = last_node(args)?;
        self.cluster.step(id, Input::ClientWaiting { to });
        Ok(())
    }

    /// `reconfigure n1 add n4 remove n2 replace n3 n5 rebuild n3 demote n2 info n2 text`: one change with all
    /// of these.
    fn reconfigure(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = next_node(args)?;
        let mut target = self.cluster.node(id).membership().settled();
        while let Some(what) = args.next_pos().map(str::to_owned) {
            let of = next_node(args)?;
            target = match what.as_str() {
                "add" => target.with_joining(of, None),
                "remove" => target.without(of),
                "replace" => target.with_joining(next_node(args)?, Some(of)),
                "rebuild" => {
                    target.without(of).with_joining(of, None).with_info(of, Bytes::from_static(b"new"))
                }
                "demote" => target.with_demoted(of),
                "info" => {
                    let info = args.next_pos().ok_or("which info?")?;
                    target.with_info(of, Bytes::copy_from_slice(info.as_bytes()))
                }
                other => return Err(format!("no change {other}").into()),
            };
        }
        args.reject_next()?;
        self.cluster.step(id, Input::Reconfigure { target });
        Ok(())
    }

    /// `members n1`: the current membership and its index.
    fn members(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        for id in nodes(&self.cluster, args)? {
            let node = self.cluster.node(id);
            let pending = if node.is_change_pending() { ", pending" } else { "" };
            let text = show::membership(node.membership());
            let line = format!("{id} {text} since {}{pending}", node.membership_index());
            self.cluster.say(&line);
        }
        Ok(())
    }

    /// `transfer n1 to=n2`: transfers leadership.
    fn transfer(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let to = args.take_key("to").map(parse_node).transpose()?;
        let id = last_node(args)?;
        self.cluster.step(id, Input::Transfer { to });
        let transfer = self.cluster.node(id).transfer().map_or("no node".to_owned(), |to| to.to_string());
        self.cluster.say(&format!("{id} hands over to {transfer}"));
        Ok(())
    }

    /// `elect n1`: ticks `n1` until it campaigns, and delivers all messages. Shows only the result.
    fn elect(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = last_node(args)?;
        let trace = self.cluster.trace.take();
        let auto_persist = std::mem::replace(&mut self.cluster.auto_persist, true);
        self.cluster.tick(id);
        while self.cluster.node(id).role() != Role::PreCandidate
            && self.cluster.node(id).role() != Role::Leader
        {
            self.cluster.tick(id);
        }
        self.cluster.deliver_all();
        self.cluster.auto_persist = auto_persist;
        self.cluster.trace = trace;
        if self.cluster.leader() != Some(id) {
            return Err(format!("{id} was not elected").into());
        }
        self.show_state(&[id]);
        Ok(())
    }

    /// `deliver append to=n2 count=1 last=true keep=true`: delivers matching messages one after another.
    /// `deliver` includes the messages that follow from them, `hop` does not.
    fn deliver(&mut self, args: &mut ArgumentConsumer<'_>, to_the_end: bool) -> Outcome {
        let mut count = number(args, "count", usize::MAX)?;
        let takes_last = number(args, "last", false)?;
        let keeps = number(args, "keep", false)?;
        let filter = Filter::parse(args)?;
        if !to_the_end {
            count = count.min(self.cluster.network.iter().filter(|flight| filter.matches(flight)).count());
        }
        for delivered in 0..count {
            let network = &self.cluster.network;
            let place = if takes_last {
                network.iter().rposition(|flight| filter.matches(flight))
            } else {
                network.iter().position(|flight| filter.matches(flight))
            };
            let Some(place) = place else { return Ok(()) };
            self.cluster.deliver_at(place, keeps);
            if delivered > 10_000 {
                return Err("the group talks without end".into());
            }
        }
        Ok(())
    }

    /// `forge from=n1 to=n2 term=9 base=3@1 commit=2 9`: delivers an append that no node has sent, with
    /// entries of these terms.
    fn forge(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let from = parse_node(args.take_key("from").ok_or("from whom?")?)?;
        let to = parse_node(args.take_key("to").ok_or("to whom?")?)?;
        let term = Term(number(args, "term", 0)?);
        let base = parse_position(args.take_key("base").ok_or("after what?")?)?;
        let commit = Index(number(args, "commit", 0)?);
        let mut last = base;
        let mut entries = Vec::new();
        while let Some(text) = args.next_pos() {
            last = Position::new(Term(text.parse()?), last.index.next());
            entries.push(Entry { position: last, payload: Payload::Noop });
        }
        let body = Body::Append { run: LogSlice::parse(base, entries)?, commit };
        self.cluster.step(to, Input::Message { from, message: Message { term, body } });
        Ok(())
    }

    /// `drop append from=n1 to=n2 count=1`.
    fn lose(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let mut count = number(args, "count", usize::MAX)?;
        let filter = Filter::parse(args)?;
        self.cluster.network.retain(|flight| {
            let is_lost = count > 0 && filter.matches(flight);
            count -= usize::from(is_lost);
            !is_lost
        });
        Ok(())
    }

    /// `cut n1`: cuts all its links; `cut from=n1 to=n2`: only this one, in one direction.
    fn cut(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        if let (Some(from), Some(to)) = (args.take_key("from"), args.take_key("to")) {
            self.cluster.cut.insert((parse_node(from)?, parse_node(to)?));
            return args.reject_next();
        }
        for id in nodes(&self.cluster, args)? {
            for other in self.cluster.ids() {
                self.cluster.cut.extend([(id, other), (other, id)]);
            }
        }
        Ok(())
    }

    /// `auto false`: from now on writes wait for `persist`.
    fn auto(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        self.cluster.auto_persist = args.next_pos().ok_or("true or false?")?.parse()?;
        args.reject_next()
    }

    /// `persist n1 count=1`: syncs the oldest write; without a count, all writes.
    fn persist(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let count = number(args, "count", usize::MAX)?;
        for id in nodes(&self.cluster, args)? {
            self.cluster.persist(id, count);
        }
        Ok(())
    }

    /// `propose n1 a b c`, or `propose n1 bytes=500`.
    fn propose(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = next_node(args)?;
        if let Some(bytes) = args.take_key("bytes") {
            let payload = Bytes::from(vec![b'.'; bytes.parse()?]);
            self.cluster.step(id, Input::Propose { payload });
        }
        while let Some(value) = args.next_pos() {
            self.cluster.step(id, Input::Propose { payload: Bytes::from(value.to_owned()) });
        }
        args.reject_next()
    }

    /// `read n1 7`: starts reads with these tokens. With `for=n2 term=1`, that follower has asked for them.
    fn read(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let (follower, term) = (args.take_key("for").map(parse_node).transpose()?, number(args, "term", 1)?);
        let id = next_node(args)?;
        while let Some(token) = args.next_pos() {
            let token = ReadToken(token.parse()?);
            let reader = follower.map(|id| Reader { id, term: Term(term), info: Bytes::new() });
            self.cluster
                .step(id, reader.map_or(Input::Read { token }, |reader| Input::ReadFor { token, reader }));
        }
        args.reject_next()
    }

    /// `apply n1`: its state machine can take more entries.
    fn apply_more(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        for id in nodes(&self.cluster, args)? {
            self.cluster.step(id, Input::ApplyMore);
        }
        Ok(())
    }

    /// `apply_later n1`: its state machine has worked for long.
    fn apply_later(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = last_node(args)?;
        self.cluster.step(id, Input::ApplyLater);
        Ok(())
    }

    /// `crash n1 survivors=1`: one of its pending writes reaches the disk.
    fn crash(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let survivors = number(args, "survivors", 0)?;
        for id in nodes(&self.cluster, args)? {
            self.cluster.crash(id, survivors);
        }
        Ok(())
    }

    fn start(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let ids = nodes(&self.cluster, args)?;
        for &id in &ids {
            self.cluster.start(id);
        }
        self.show_state(&ids);
        Ok(())
    }
}

/// Runs each script in this directory of `tests/scripts`.
pub(crate) fn play_all(directory: &str) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(directory);
    let mut paths: Vec<_> = directory
        .read_dir()
        .expect("the folder of scripts")
        .map(|file| file.expect("a file").path())
        .collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        let mut player = Player { cluster: Cluster::new(1, 1, test_limits()) };
        goldenscript::run(&mut player, &path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}
