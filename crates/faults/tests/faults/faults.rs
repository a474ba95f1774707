//! Applies the faults of a plan to real processes and connections, and records what really happened.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::Violation;
use crate::cluster::Cluster;
use crate::plan::{Fault, Plan, SERVERS, Step, Target, Ways};
use crate::relay::{Trouble, Way};

pub(crate) struct Net {
    /// By source and destination.
    pub(crate) links: BTreeMap<(usize, usize), Arc<Way>>,
    /// By client, then server.
    pub(crate) clients: Vec<Vec<Arc<Way>>>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) kills: u32,
    pub(crate) pauses: u32,
    pub(crate) cuts: u32,
    pub(crate) holds: u32,
    pub(crate) delays: u32,
}

pub(crate) struct FaultRunner<'a> {
    cluster: &'a mut Cluster,
    net: &'a Net,
    begun: Instant,
    /// What ends when. The number distinguishes faults that end at the same time.
    ends: BTreeMap<(u64, usize), End>,
    counts: Counts,
    account: Vec<String>,
}

enum End {
    Start { server: usize },
    GoOn { server: usize, starts: u32 },
    Calm { ways: Vec<Arc<Way>>, troubles: Vec<Trouble>, breaks: bool },
}

impl<'a> FaultRunner<'a> {
    pub(crate) fn new(cluster: &'a mut Cluster, net: &'a Net) -> Self {
        let (counts, account) = (Counts::default(), Vec::new());
        Self { cluster, net, begun: Instant::now(), ends: BTreeMap::new(), counts, account }
    }

    /// Applies the plan, and ends all remaining faults. The account stays available after an error.
    pub(crate) fn run(&mut self, plan: &Plan, length_ms: u64) -> Result<Counts, Violation> {
        self.begun = Instant::now();
        for (number, step) in plan.steps.iter().enumerate() {
            self.end_all_until(step.at_ms)?;
            self.wait_until(step.at_ms);
            self.begin(step, number)?;
        }
        self.end_all_until(length_ms)?;
        self.wait_until(length_ms);
        // End the remaining faults in their order.
        while let Some((_, end)) = self.ends.pop_first() {
            self.end(end)?;
        }
        self.note(format_args!("all faults are over"));
        Ok(self.counts)
    }

    pub(crate) fn account(&self) -> String {
        self.account.join("\n")
    }

    fn end_all_until(&mut self, at_ms: u64) -> Result<(), Violation> {
        while let Some(entry) = self.ends.first_entry()
            && entry.key().0 <= at_ms
        {
            let ((due_ms, _), end) = entry.remove_entry();
            self.wait_until(due_ms);
            self.end(end)?;
        }
        Ok(())
    }

    /// A plan consists of times, so this sleeps instead of waiting for a condition.
    fn wait_until(&self, at_ms: u64) {
        let due = self.begun + Duration::from_millis(at_ms);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }

    fn note(&mut self, what: fmt::Arguments<'_>) {
        self.account.push(format!("{:>7} ms: {what}", self.begun.elapsed().as_millis()));
    }

    fn begin(&mut self, step: &Step, number: usize) -> Result<(), Violation> {
        self.cluster.no_server_has_stopped()?;
        let until = (step.at_ms + step.for_ms, number);
        match step.fault {
            Fault::Kill(target) => {
                let server = self.place(target);
                self.kill(server, until);
            }
            Fault::KillAll => {
                for server in 0..SERVERS {
                    // The servers return one after the other.
                    self.kill(server, (until.0 + 37 * server as u64, number));
                }
            }
            Fault::Pause(target) => self.pause(target, until),
            Fault::Cut(ways) => {
                self.counts.cuts += 1;
                self.trouble(step, ways, vec![Trouble::Cut], false, until);
            }
            Fault::Break(ways) => {
                self.counts.cuts += 1;
                self.note(format_args!("{:?}", step.fault));
                self.ways(ways).iter().for_each(|way| way.breaks());
            }
            Fault::Hold { ways, directions, loses } => {
                self.counts.holds += 1;
                let troubles = directions.iter().map(|direction| Trouble::Hold(*direction)).collect();
                self.trouble(step, ways, troubles, loses, until);
            }
            Fault::Delay { ways, directions, by_ms } => {
                self.counts.delays += 1;
                let troubles = directions.iter().map(|direction| Trouble::Delay(*direction, by_ms)).collect();
                self.trouble(step, ways, troubles, false, until);
            }
        }
        Ok(())
    }

    fn kill(&mut self, server: usize, until: (u64, usize)) {
        if !self.cluster.servers[server].is_up() {
            return;
        }
        self.note(format_args!("kill server {}", server + 1));
        self.counts.kills += 1;
        self.cluster.servers[server].kill();
        // One fault can kill all servers, so each of its ends needs its own key.
        let name = (until.0, until.1 * SERVERS + server);
        self.ends.insert(name, End::Start { server });
    }

    fn pause(&mut self, target: Target, until: (u64, usize)) {
        let server = self.place(target);
        if !self.cluster.servers[server].is_running() {
            return;
        }
        self.note(format_args!("pause server {}", server + 1));
        self.counts.pauses += 1;
        self.cluster.servers[server].pause();
        let starts = self.cluster.servers[server].starts;
        self.ends.insert((until.0, until.1 * SERVERS), End::GoOn { server, starts });
    }

    fn trouble(&mut self, step: &Step, on: Ways, troubles: Vec<Trouble>, breaks: bool, until: (u64, usize)) {
        let ways = self.ways(on);
        self.note(format_args!("{:?}, for {} ms", step.fault, step.for_ms));
        for trouble in &troubles {
            ways.iter().for_each(|way| way.begins(*trouble));
        }
        self.ends.insert((until.0, until.1 * SERVERS), End::Calm { ways, troubles, breaks });
    }

    fn end(&mut self, end: End) -> Result<(), Violation> {
        self.cluster.no_server_has_stopped()?;
        match end {
            End::Start { server } => {
                self.note(format_args!("start server {}", server + 1));
                self.cluster.start(server);
            }
            End::GoOn { server, starts } => {
                let paused = &mut self.cluster.servers[server];
                // If the server was killed meanwhile, the current process was never paused.
                if paused.is_up() && paused.starts == starts {
                    paused.resume();
                    self.note(format_args!("server {} goes on", server + 1));
                }
            }
            End::Calm { ways, troubles, breaks } => {
                for way in &ways {
                    if breaks {
                        way.breaks();
                    }
                    troubles.iter().for_each(|trouble| way.ends(*trouble));
                }
            }
        }
        Ok(())
    }

    fn place(&self, target: Target) -> usize {
        match target {
            Target::Leader(otherwise) => self.cluster.leader().unwrap_or(otherwise),
            Target::Server(server) => server,
        }
    }

    fn ways(&self, ways: Ways) -> Vec<Arc<Way>> {
        let links = |hit: &dyn Fn(usize, usize) -> bool| {
            let hit = self.net.links.iter().filter(|((from, to), _)| hit(*from, *to));
            hit.map(|(_, way)| Arc::clone(way)).collect::<Vec<_>>()
        };
        let clients_of = |server: usize| self.net.clients.iter().map(move |ways| Arc::clone(&ways[server]));
        match ways {
            Ways::Link { from, to } => links(&|a, b| (a, b) == (from, to)),
            Ways::From(target) => {
                let place = self.place(target);
                links(&|from, _| from == place)
            }
            Ways::To(target) => {
                let place = self.place(target);
                links(&|_, to| to == place)
            }
            Ways::Around(target) => {
                let place = self.place(target);
                links(&|from, to| from == place || to == place)
            }
            Ways::All(target) => {
                let place = self.place(target);
                links(&|from, to| from == place || to == place).into_iter().chain(clients_of(place)).collect()
            }
            Ways::ClientsOf(target) => clients_of(self.place(target)).collect(),
            Ways::Client(client) => self.net.clients[client].clone(),
            Ways::ClientTo { client, server } => vec![Arc::clone(&self.net.clients[client][server])],
        }
    }
}
