//! Several groups, whose servers and proxies the test starts itself.

use tempfile::TempDir;

use crate::{Outcome as _, Plan, Server, port_for, run_merged};

/// Machines that each run one server of every group.
pub struct Machines {
    /// For each machine.
    pub plans: Vec<Plan>,
    /// For each group, its servers; none while it is down.
    pub groups: Vec<Vec<Server>>,
    /// Holds the data directory of each machine.
    pub directory: TempDir,
}

impl Machines {
    /// Starts the servers of all groups with these flags, and waits until they serve. No proxy runs yet.
    pub fn start(machines: usize, groups: u8, flags: &[&str]) -> Self {
        let mut all = Self::plan(machines, groups, flags);
        (1..=groups).for_each(|group| all.start_group(group));
        all
    }

    /// Machines on which nothing runs yet. `{port}` in a flag stands for another address on each machine.
    pub fn plan(machines: usize, groups: u8, flags: &[&str]) -> Self {
        let directory = TempDir::new().unwrap();
        let own = |flag: &&str| {
            if *flag == "{port}" { format!("127.0.0.1:{}", port_for(groups)) } else { (*flag).to_owned() }
        };
        let mut plans = Plan::group(machines, directory.path(), || port_for(groups));
        for plan in &mut plans {
            plan.flags = ["--groups", &groups.to_string()].iter().chain(flags).map(own).collect();
        }
        Self { plans, groups: (0..groups).map(|_| Vec::new()).collect(), directory }
    }

    /// The proxy of a machine, on the port of its settings.
    pub fn proxy_of(&self, machine: usize, flags: &[&str]) -> Server {
        let groups = self.groups.len().to_string();
        let flags = [&["--groups", &groups], flags].concat();
        let proxy = Server::proxy_on(self.plans[machine].port, &self.addresses(), &flags);
        proxy.has_logged("serving on");
        proxy
    }

    /// Runs a command for all groups. Returns its exit status, and all its output.
    pub fn run(&self, words: &[&str]) -> (i32, String) {
        let (groups, servers) = (self.groups.len().to_string(), self.addresses());
        run_merged(&[words, &["--groups", &groups, "--servers", &servers]].concat(), b"")
    }

    /// Runs a command for all groups, which must succeed. Returns its output.
    #[track_caller]
    pub fn succeeds(&self, words: &[&str]) -> String {
        self.run(words).succeeded()
    }

    /// The path of a file that is removed with these machines.
    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Starts the server of a group on this machine, without waiting.
    pub fn server(&self, machine: usize, group: u8) -> Server {
        let plan = &self.plans[machine];
        let mut server = plan.spawn_as(plan.command().args(["--group", &group.to_string()]));
        if self.groups.len() > 1 {
            server.port += 10 * u16::from(group);
        }
        server
    }

    /// Starts the servers of a group, and waits until they serve at the newest format level.
    pub fn start_group(&mut self, group: u8) {
        let servers: Vec<Server> = (0..self.plans.len()).map(|machine| self.server(machine, group)).collect();
        for server in &servers {
            server.listening();
            server.serving_at_newest_level();
        }
        self.groups[usize::from(group - 1)] = servers;
    }

    /// Kills the servers of a group.
    pub fn kill_group(&mut self, group: u8) {
        self.groups[usize::from(group - 1)].drain(..).for_each(Server::kill);
    }

    /// Kills one server, and starts it again.
    pub fn restart(&mut self, machine: usize, group: u8) {
        let at = usize::from(group - 1);
        self.groups[at].remove(machine).kill();
        let server = self.server(machine, group);
        server.listening();
        server.serving();
        self.groups[at].insert(machine, server);
    }

    /// The addresses of the machines, as `--servers` takes them.
    pub fn addresses(&self) -> String {
        self.plans.iter().map(Plan::address).collect::<Vec<_>>().join(",")
    }

    /// A proxy beside an application, on a port of its own.
    pub fn proxy(&self, flags: &[&str]) -> Server {
        Server::proxy(&self.addresses(), &[&["--groups", &self.groups.len().to_string()], flags].concat())
    }
}
