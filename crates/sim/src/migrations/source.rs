//! A simulated source: a Redis master with a replica, and a Sentinel that promotes the better of the two. The
//! model has only as much of Redis as a migration needs.

use quorate_raft::sabotage::is_on;

/// For how long a server pauses writes when the cutover closes it. After the pause, the setting
/// `min-replicas-to-write` refuses them.
const PAUSE_MS: u64 = 20_000;

/// Names a connection over which a run changes a server.
pub(super) type ConnectionId = u64;

#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    /// All numbers that were written, in their order.
    pub(super) log: Vec<u64>,
    /// The name of the history, like the replication id of Redis. It changes when another server continues
    /// without the end of the log, or when the data is lost.
    pub(super) history: u64,
    /// The previous name of the history, and the length of the log that both histories share.
    pub(super) before: Option<(u64, usize)>,
    pub(super) is_up: bool,
    pub(super) is_replica: bool,
    /// The server has followed its master since it became a replica. Otherwise, no Sentinel promotes it.
    has_followed: bool,
    pub(super) process: u64,
    paused_until_ms: u64,
    /// Whether `min-replicas-to-write 99` is set, in the running server and in its configuration file.
    refuses: bool,
    stored: bool,
    pub(super) connections: Vec<ConnectionId>,
    /// Writes that wait for the end of a pause.
    pub(super) waiting: Vec<u64>,
}

impl Server {
    pub(super) fn accepts(&self, now_ms: u64) -> bool {
        self.is_up && !self.is_replica && !self.refuses && now_ms >= self.paused_until_ms
    }

    pub(super) fn is_paused(&self, now_ms: u64) -> bool {
        self.is_up && now_ms < self.paused_until_ms
    }

    pub(super) fn is_closed(&self) -> bool {
        self.refuses || self.paused_until_ms == u64::MAX
    }

    /// Stops accepting writes. With `can_refuse`, the server has a setting that refuses them. Otherwise,
    /// writes wait in a pause that never ends.
    pub(super) fn close(&mut self, now_ms: u64, can_refuse: bool) {
        self.paused_until_ms = if can_refuse { now_ms + PAUSE_MS } else { u64::MAX };
        (self.refuses, self.stored) = (can_refuse, can_refuse);
    }

    /// Makes a replica refuse writes, without a pause.
    pub(super) fn close_replica(&mut self) {
        (self.refuses, self.stored) = (true, true);
    }

    pub(super) fn unpause(&mut self) {
        self.paused_until_ms = 0;
    }

    pub(super) fn open(&mut self) {
        (self.refuses, self.stored) = (false, false);
    }

    /// Restarts the server: the pause ends, and the settings come from its configuration file.
    pub(super) fn restart(&mut self) {
        self.process += 1;
        self.refuses = self.stored;
        self.paused_until_ms = 0;
        self.connections.clear();
        self.waiting.clear();
        self.is_up = true;
    }

    /// The writes that have waited run now, or are refused.
    pub(super) fn resume(&mut self, now_ms: u64) -> Vec<u64> {
        if self.waiting.is_empty() || self.is_paused(now_ms) {
            return Vec::new();
        }
        let waiting = std::mem::take(&mut self.waiting);
        if !self.accepts(now_ms) {
            return Vec::new();
        }
        self.log.extend(&waiting);
        waiting
    }
}

/// The two servers of the source. `master` is the index of the server to which applications write.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) servers: [Server; 2],
    pub(super) master: usize,
    histories: u64,
}

impl Pair {
    pub(super) fn new() -> Self {
        let server = Server { is_up: true, history: 1, ..Server::default() };
        let replica = Server { is_replica: true, ..server.clone() };
        Self { servers: [server, replica], master: 0, histories: 1 }
    }

    pub(super) fn master(&mut self) -> &mut Server {
        &mut self.servers[self.master]
    }

    pub(super) fn replica(&mut self) -> &mut Server {
        &mut self.servers[1 - self.master]
    }

    /// Copies the master's log to the replica.
    pub(super) fn replicate(&mut self) {
        let master = self.servers[self.master].clone();
        let replica = self.replica();
        if replica.is_up && replica.is_replica && master.is_up {
            (replica.log, replica.history, replica.before) = (master.log, master.history, master.before);
            replica.has_followed = true;
        }
    }

    /// The position up to which `WAIT 1` confirms writes. `imported` is the position that an import has
    /// reached. Only a deliberate bug counts the import as a replica.
    pub(super) fn confirmed(&self, imported: usize) -> usize {
        let replicated = self.servers[1 - self.master].log.len();
        if is_on("counted-by-wait") { replicated.max(imported) } else { replicated }
    }

    fn new_history(&mut self, shared: usize) {
        self.histories += 1;
        let history = self.histories;
        let master = self.master();
        master.before = Some((master.history, shared));
        master.history = history;
    }

    /// The master dies, the replica takes its place, and the old master follows it later.
    pub(super) fn fail_over(&mut self) {
        if !self.replica().has_followed {
            return;
        }
        self.servers[self.master].restart();
        self.servers[self.master].is_replica = true;
        self.servers[self.master].has_followed = false;
        self.master = 1 - self.master;
        self.servers[self.master].is_replica = false;
        let shared = self.servers[self.master].log.len();
        self.new_history(shared);
    }

    /// Both servers come back without data.
    pub(super) fn lose(&mut self) {
        self.servers.iter_mut().for_each(|server| {
            server.restart();
            server.log.clear();
        });
        self.new_history(0);
        self.master().before = None;
    }
}
