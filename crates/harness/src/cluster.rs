//! The servers of one group.

use quorate_resp::Frame;
use tempfile::TempDir;

use crate::{Plan, Server, free_port, wait_for};

/// The servers of one group. Their directories are removed with it.
pub struct Cluster {
    /// The server with id 1 comes first.
    pub plans: Vec<Plan>,
    /// In the order of `plans`; `None` while it is down.
    pub servers: Vec<Option<Server>>,
    _directory: TempDir,
}

impl Cluster {
    /// Starts this many servers, and waits until they serve at the newest format level.
    pub fn start(count: usize) -> Self {
        Self::start_with(count, &[])
    }

    /// Like [`Cluster::start`], with these flags for each server.
    pub fn start_with(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::plan(count, flags);
        cluster.start_all();
        cluster.servers.iter().flatten().for_each(Server::serving_at_newest_level);
        cluster
    }

    /// A cluster whose servers are not started.
    pub fn plan(count: usize, flags: &[&str]) -> Self {
        let directory = TempDir::new().unwrap();
        let plans = Plan::group(count, directory.path(), free_port);
        let plans: Vec<Plan> = plans.into_iter().map(|plan| plan.with_flags(flags)).collect();
        let servers = plans.iter().map(|_| None).collect();
        Self { plans, servers, _directory: directory }
    }

    /// Gives each server a further port with this flag, such as `--http-listen`. Returns these ports.
    pub fn add_ports(&mut self, flag: &str) -> Vec<u16> {
        self.plans.iter_mut().map(|plan| plan.add_port(flag)).collect()
    }

    /// Starts all servers, which must be down, and waits until they are ready.
    #[track_caller]
    pub fn start_all(&mut self) {
        for at in 0..self.plans.len() {
            self.restart(at);
        }
    }

    /// Kills all servers, which must be up.
    pub fn kill_all(&mut self) {
        (0..self.plans.len()).for_each(|at| self.take(at).kill());
    }

    /// Waits until all servers that are up answer reads.
    #[track_caller]
    pub fn serving(&self) {
        self.servers.iter().flatten().for_each(Server::serving);
    }

    /// The highest term among the servers that are up.
    pub fn term(&self) -> u64 {
        self.servers.iter().flatten().map(|server| server.number("raft_term")).max().expect("one is up")
    }

    /// The server with this index, which must be up.
    #[track_caller]
    pub fn server(&self, at: usize) -> &Server {
        self.servers[at].as_ref().expect("it is up")
    }

    /// Takes a server out of the cluster, to stop or kill it.
    pub fn take(&mut self, at: usize) -> Server {
        self.servers[at].take().expect("it is up")
    }

    /// Starts a server that is down, and waits until it is ready.
    #[track_caller]
    pub fn restart(&mut self, at: usize) {
        assert!(self.servers[at].is_none(), "it is up");
        self.servers[at] = Some(self.plans[at].start());
    }

    /// Kills a server, starts it again, and waits until it is ready.
    #[track_caller]
    pub fn kill_and_restart(&mut self, at: usize) {
        self.take(at).kill();
        self.restart(at);
    }

    /// Waits for a leader that serves, and returns its index.
    #[track_caller]
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            let up: Vec<usize> = (0..self.servers.len()).filter(|at| self.servers[*at].is_some()).collect();
            up.into_iter().find(|at| {
                let mut client = self.server(*at).client();
                client.info("raft_role") == "leader" && matches!(client.call(&["DBSIZE"]), Frame::Integer(_))
            })
        })
    }

    /// The index of another server that is up.
    pub fn other(&self, than: usize) -> usize {
        (0..self.servers.len()).find(|at| *at != than && self.servers[*at].is_some()).expect("another server")
    }

    /// The addresses for clients, as `--servers` takes them.
    pub fn addresses(&self) -> String {
        self.plans.iter().map(Plan::address).collect::<Vec<_>>().join(",")
    }
}
