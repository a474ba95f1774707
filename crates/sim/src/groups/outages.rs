//! Applications use one to three real groups, while servers and proxies are killed and frozen. Some outages
//! are longer than every time limit: `--wait` of the proxies, `retry_for` of the client libraries, and the
//! TTL of a session.
//!
//! | module | content |
//! |---|---|
//! | `network` | the clock and the connections |
//! | `sharing` | shared connections, with the real multiplexers |
//! | `faults` | the outages, and what "healthy" means |
//! | `group` | a world of the main simulation as one group |
//! | `splits::states` | checks what machines and restores conclude from old states of the groups |
//! | `splits::repairs` | checks what each repair would make of the data in each stage of a split |
//! | `splits` | the operator who splits groups, and the invariants of a split |
//! | `courier` | the promise that a blocked client misses nothing in a split |
//! | `scout` | how a proxy hears of a split |
//! | `health` | sends the health checks of a real chooser |
//! | `proxy`, `wiring` | the sockets and timers around the real logic of a proxy |
//! | `package` | a client library of Quorate |
//! | `application` | the promises about time limits and healthy groups |
//! | `impatient` | the promise that an unchanged library's retry runs no write twice |
//! | `balancer` | the promise that a load balancer cannot hide a frozen server from a client library |
//! | `deserter` | the promise that a worker which has left takes no job |
//! | `leftovers` | the promise that clients leave nothing behind |
//! | `workload` | the commands, and the check that each write runs once, in order and in the right database |

mod application;
mod balancer;
mod courier;
mod deserter;
mod faults;
mod group;
mod health;
mod impatient;
mod leftovers;
mod network;
mod package;
mod proxy;
mod scout;
mod sharing;
mod splits;
mod wiring;
mod workload;

use quorate_client::relay::SESSION_TTL_MS;
use quorate_keyspace::Sharding;
use quorate_raft::Index;

use super::Setup;
use crate::migrations::cluster::numbers_in;
use crate::world::SimEvent;
use crate::world::outside::SESSION_FACTOR;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};
use application::Application;
pub(crate) use balancer::run as run_balanced;
use courier::Courier;
use deserter::Deserter;
use faults::{BREAKS_FOR, Damage, Fault, Record, State};
use group::{GROUP_SIZE, Group, TICK, servers_of};
use impatient::{Impatient, SharedCounter};
use network::{Happening, Network, Process};
use proxy::Proxy;
use splits::{Order, Splitter};

/// In runs without faults, the wall clocks jump ahead at this time. The replicated time must not follow them.
const CLOCKS_JUMP_AT: Micros = 4 * SECOND;
const JUMP_MS: i64 = 3_600_000;
const APPLICATIONS: usize = 8;
/// The number of applications with a library that gives up and retries.
const IMPATIENT: usize = 3;
const PROXIES: usize = 2;
/// The applications continue for this time after the last repair.
const LAST_COMMANDS: Micros = 7 * SECOND;
/// All splits must have ended within this time after the last commands.
const LAST_SPLITS: Micros = 120 * SECOND;

/// The configuration that the operator has chosen for this run.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
struct Settings {
    /// The number of groups at the end of the run.
    groups: u8,
    /// How many of those groups come from splits.
    splits: u8,
    /// Nothing fails in this run.
    is_calm: bool,
    /// The applications send nothing during the only split, so they may leave before a proxy has heard of it.
    ends_quietly: bool,
    /// At the commit of the last split, the supervisor beside the child's leader hangs forever.
    has_hung_supervisor: bool,
    /// Most applications use database 1 and search in it, and each search counts as a long read.
    has_searches: bool,
    /// `--whole-database-0` of the servers.
    is_whole: bool,
    /// A proxy knows the sharding only after a group has served, as a real proxy does.
    learns_sharding: bool,
    /// `--wait` of the proxies.
    wait: Micros,
    /// `retry_for` of the client libraries.
    retry_for: Micros,
    /// `--parallel-groups` of the proxies.
    is_parallel: bool,
    /// The servers of the last group share no connections.
    has_unshared_group: bool,
    /// The most bytes of replies that a router holds before it stops reading.
    held_bytes_max: usize,
}

impl Settings {
    const SESSION_LIFE: Micros = SESSION_TTL_MS * MS / SESSION_FACTOR;

    /// The sharding at the end of the run.
    fn sharding(self) -> Sharding {
        let founding = match self.groups - self.splits {
            1 if self.splits > 0 => Some(Sharding::chosen(self.is_whole)),
            groups => Sharding::new(groups, self.is_whole),
        };
        founding.and_then(|sharding| sharding.grown_to(self.groups)).expect("few groups")
    }
}

fn proxies() -> Vec<Process> {
    (0..PROXIES).map(Process::Proxy).collect()
}

struct Scenario {
    settings: Settings,
    network: Network,
    record: Record,
    /// The groups that exist, in the order of their numbers.
    groups: Vec<Group>,
    proxies: [Option<Proxy>; PROXIES],
    applications: Vec<Application>,
    impatient: Vec<Impatient>,
    shared_counter: SharedCounter,
    /// Only in runs with shared connections.
    deserter: Option<Deserter>,
    /// Only in runs with splits.
    splitter: Option<Splitter>,
    /// Only in runs with splits and without faults.
    couriers: Vec<Courier>,
    /// The applications send nothing after this time.
    end: Micros,
}

/// Each client of a proxy has its own connections to the servers, as with a machine's proxy.
pub(crate) fn run(seed: u64) -> Result<u64, String> {
    Scenario::new(seed, Setup::Default, false, false).run()
}

pub(super) fn run_parallel(seed: u64) -> Result<u64, String> {
    Scenario::new(seed, Setup::ParallelGroups, false, false).run()
}

/// The clients of a proxy share its connections to the servers.
pub(crate) fn run_shared(seed: u64) -> Result<u64, String> {
    Scenario::new(seed, Setup::Default, true, false).run()
}

pub(crate) fn run_parallel_and_shared(seed: u64) -> Result<u64, String> {
    Scenario::new(seed, Setup::ParallelGroups, true, false).run()
}

pub(crate) fn run_whole(seed: u64) -> Result<u64, String> {
    Scenario::new(seed, Setup::WholeDatabase0, false, false).run()
}

pub(super) fn run_whole_and_shared(seed: u64) -> Result<u64, String> {
    Scenario::new(seed, Setup::WholeDatabase0, true, false).run()
}

/// Half of these runs have shared connections.
pub(crate) fn run_splits(seed: u64) -> Result<u64, String> {
    Scenario::new(seed, Setup::Splits, seed.is_multiple_of(2), false).run()
}

/// Everything that the processes send each other during this seed, except health checks and messages between
/// servers. The run with shared connections comes second, unless the first run fails.
pub(super) fn trace(seed: u64, setup: Setup) -> String {
    let mut trace = String::new();
    for is_shared in
        [false, true].into_iter().filter(|it| setup != Setup::Splits || *it == seed.is_multiple_of(2))
    {
        let mut scenario = Scenario::new(seed, setup, is_shared, true);
        // To learn why the seed fails, the caller runs it without a trace.
        let has_failed = scenario.run().is_err();
        trace.extend(scenario.network.trace);
        if has_failed {
            break;
        }
    }
    trace
}

impl Scenario {
    fn new(seed: u64, setup: Setup, is_shared: bool, is_traced: bool) -> Self {
        let mut prng = Prng::new(seed);
        let (is_parallel, is_whole) = setup.choose(&mut prng);
        let counts = if setup == Setup::Default { [1, 1, 2, 2, 3] } else { [2, 2, 2, 3, 3] };
        let counts = if setup == Setup::Splits && matches!(seed % 10, 0 | 3) { [1; 5] } else { counts };
        let ends_quietly = setup == Setup::Splits && matches!(seed % 33, 9 | 20);
        let (splits, is_calm) = match setup == Setup::Splits {
            true if ends_quietly => (1, true),
            true => (prng.between(1, 3) as u8, prng.chance(0.33)),
            false => (0, false),
        };
        let settings = Settings {
            groups: counts[prng.below(5) as usize] + splits,
            splits,
            is_calm,
            ends_quietly,
            has_hung_supervisor: !is_calm && seed % 7 == 5,
            has_searches: splits > 0 && seed % 11 == 4,
            is_whole,
            learns_sharding: matches!(setup, Setup::WholeDatabase0 | Setup::Splits),
            wait: prng.between(4, 12) * SECOND,
            retry_for: prng.between(5, 10) * SECOND,
            is_parallel,
            has_unshared_group: prng.chance(0.15) && splits == 0,
            held_bytes_max: if is_shared { prng.index(300) } else { usize::MAX },
        };
        let mut network = Network::new(prng, is_traced);
        network.note(format_args!("{settings:?}"));
        let end = if is_calm { 0 } else { faults::plan(settings, &mut network) } + LAST_COMMANDS;
        if is_shared {
            network.sharing.limits = Some((64 << network.prng.below(5), 32 << network.prng.below(6)));
        }
        if is_shared && !is_calm {
            faults::plan_for_shared_connections(&mut network);
        }
        let founding = settings.sharding().at_founding().placements();
        let groups = founding.map(|placement| Group::new(placement, settings, &mut network)).collect();
        network
            .sharing
            .unshared
            .extend(servers_of(settings.groups).into_iter().filter(|_| settings.has_unshared_group));
        let applications =
            (0..APPLICATIONS).map(|place| Application::new(place, settings, &mut network)).collect();
        let impatient = (0..IMPATIENT)
            .map(|at| Impatient::new(Process::Application(APPLICATIONS + 1 + at), at, &mut network))
            .collect();
        let splitter = (splits > 0).then(|| Splitter::new(settings, &mut network));
        Self {
            settings,
            network,
            record: Record::new(settings),
            splitter,
            couriers: if is_calm && !ends_quietly {
                Courier::all(settings, Process::Application(APPLICATIONS))
            } else {
                Vec::new()
            },
            groups,
            proxies: Default::default(),
            applications,
            impatient,
            shared_counter: SharedCounter::default(),
            deserter: (is_shared && splits == 0)
                .then(|| Deserter::new(Process::Application(APPLICATIONS), Process::Proxy(0))),
            end,
        }
    }

    fn run(&mut self) -> Result<u64, String> {
        self.start();
        while self.goes_on()
            || !self.applications.iter().all(Application::is_idle)
            || !self.impatient.iter().all(Impatient::is_idle)
        {
            if self.network.now() > self.end + 2 * LAST_SPLITS {
                return Err("a command is never answered".to_owned());
            }
            self.step()?;
        }
        self.check_lists()?;
        self.splitter.iter().try_for_each(|it| it.states.check(&mut self.network.prng))?;
        self.check_leftovers()?;
        Ok(self.applications.iter().map(|application| application.workload.confirmed()).sum())
    }

    fn start(&mut self) {
        proxies().into_iter().for_each(|proxy| self.repair(proxy));
        self.network.schedule.at(0, Happening::Tick);
    }

    /// Handles the next event of a group, or of the network.
    fn step(&mut self) -> Result<(), String> {
        let own = self.network.schedule.next_at().expect("each tick schedules the next one");
        let times =
            self.groups.iter().enumerate().filter_map(|(at, it)| Some((it.world.schedule.next_at()?, at)));
        if let Some((time, at)) = times.min().filter(|(time, _)| *time <= own) {
            self.network.schedule.advance(time);
            return self
                .step_group(at)
                .map_err(|violation| format!("group {} at {} ms: {violation}", at + 1, time / MS));
        }
        self.groups.iter_mut().for_each(|group| group.world.schedule.advance(own));
        match self.network.schedule.next().expect("as above") {
            Happening::Tick => self.tick(),
            Happening::Wake(process) => self.wake(process),
            Happening::Request(server, tag, operation) => {
                self.server(server)
                    .into_iter()
                    .for_each(|(group, host)| group.world.operator_asks(host, tag, operation.clone()));
                Ok(())
            }
            Happening::Split => self.split(),
            Happening::Fault(fault) => self.strike(fault),
        }
    }

    fn step_group(&mut self, at: usize) -> Result<(), String> {
        let group = &mut self.groups[at];
        let applied = |group: &Group| -> [Option<Index>; GROUP_SIZE] {
            std::array::from_fn(|host| group.world.shown[host].map(|view| view.applied))
        };
        let (before, lives) =
            (applied(group), Vec::from_iter(group.world.hosts.iter().map(|host| host.life)));
        group.world.run_until(0, |_| true).map_err(|violation| violation.to_string())?;
        group.send(&mut self.network)?;
        let after = applied(group);
        for (host, server) in servers_of(group.number).into_iter().enumerate() {
            let (own, now) = (&self.groups[at].world.hosts[host], self.network.now());
            // A server starts or stops by itself after damage to its disk.
            if own.life != lives[host] && own.process.is_some() {
                self.record.set(server, State::Running, now);
                self.network.listen(server);
            } else if own.life != lives[host] {
                self.bury(server);
            }
            let group = &self.groups[at];
            let machine = group.machine(host).filter(|_| before[host] != after[host]);
            if let Some((splitter, machine)) = self.splitter.as_mut().zip(machine) {
                let origin = group.world.outside.as_ref().and_then(|outside| outside.origin.as_ref());
                splitter.repairs.watch(machine, &group.world.hosts[host], origin)?;
                splitter.watch(server, machine, &mut self.record, now)?;
            }
        }
        Ok(())
    }

    /// The group and the index of this server, if its group exists.
    fn server(&mut self, process: Process) -> Option<(&mut Group, usize)> {
        let Process::Server(group, host) = process else { return None };
        Some((self.groups.get_mut(usize::from(group - 1))?, host))
    }

    /// Whether the applications still send commands.
    fn is_sending(&self) -> bool {
        let is_quiet = self.settings.ends_quietly && self.groups.len() == usize::from(self.settings.groups);
        self.goes_on() && !is_quiet
    }

    /// Whether faults or splits are still to come, or have just ended.
    fn goes_on(&self) -> bool {
        self.network.now() < self.end
            || self.splitter.as_ref().is_some_and(|it| it.is_busy(self.network.now()))
    }

    /// Lets the operator continue the splits.
    fn split(&mut self) -> Result<(), String> {
        let (Some(splitter), now) = (&mut self.splitter, self.network.now()) else { return Ok(()) };
        if splitter.is_busy(now) && now > self.end + LAST_SPLITS {
            return Err(format!("a split does not end: {splitter}"));
        }
        match splitter.work(&mut self.groups, &mut self.network)? {
            None => {}
            Some(Order::Found(parent)) => {
                let placement = self.settings.sharding().placement(self.groups.len() as u8 + 1);
                let placement = placement.expect("the split has this child").at_birth();
                let mut child = Group::new(placement, self.settings, &mut self.network);
                child.world.restore(&parent)?;
                child.world.hosts.iter_mut().for_each(|it| it.clock = self.groups[0].world.hosts[0].clock);
                self.groups.push(child);
            }
            Some(Order::Discard) => {
                servers_of(self.groups.len() as u8).into_iter().for_each(|server| self.bury(server));
                self.groups.pop();
            }
            Some(Order::Rush(groups)) => {
                self.couriers.iter_mut().for_each(|courier| courier.hurry(&mut self.network));
                faults::plan_for_commit(self.settings, groups, &mut self.network);
            }
            Some(Order::Settle) => self.record.end_splits(now),
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), String> {
        self.network.schedule.after(TICK, Happening::Tick);
        let (now, servers) =
            (self.network.now(), Vec::from_iter((1..=self.groups.len() as u8).flat_map(servers_of)));
        for (server, host) in servers.iter().zip(self.groups.iter_mut().flat_map(|it| &mut it.world.hosts)) {
            if self.record.state(*server) == State::Frozen {
                host.asleep_until = now + TICK + 1;
            }
            if self.settings.is_calm && now == CLOCKS_JUMP_AT {
                host.clock.offset_ms += JUMP_MS;
            }
        }
        self.deserter.iter_mut().try_for_each(|deserter| deserter.work(&self.record, &mut self.network))?;
        self.couriers.iter_mut().try_for_each(|courier| courier.work(&mut self.network))?;
        self.split()?;
        servers
            .into_iter()
            .chain(proxies())
            .chain((0..=APPLICATIONS + IMPATIENT).map(Process::Application))
            .try_for_each(|process| self.wake(process))
    }

    fn wake(&mut self, process: Process) -> Result<(), String> {
        let (is_sending, network) = (self.is_sending(), &mut self.network);
        match process {
            // The deserter and the couriers look at their connections only at their next steps.
            Process::Application(APPLICATIONS) => Ok(()),
            Process::Application(place) => {
                let result = match self.applications.get_mut(place) {
                    Some(application) => application.work(is_sending, &self.record, network),
                    None => self.impatient[place - APPLICATIONS - 1].work(
                        is_sending,
                        (&mut self.shared_counter, &self.record),
                        network,
                    ),
                };
                result.map_err(|violation| format!("{process:?} at {} ms: {violation}", network.now() / MS))
            }
            _ if self.record.state(process) != State::Running => Ok(()),
            Process::Server(group, host) => self.groups[usize::from(group - 1)].read(host, network),
            Process::Proxy(place) => {
                self.proxies[place].iter_mut().for_each(|proxy| proxy.work(network));
                Ok(())
            }
        }
    }

    fn strike(&mut self, fault: Fault) -> Result<(), String> {
        let now = self.network.now();
        self.network.note(format_args!("{fault:?}"));
        match fault {
            Fault::Kill(process) if self.record.state(process) != State::Dead => self.kill(process),
            Fault::Freeze(process) if self.record.state(process) == State::Running => {
                self.record.set(process, State::Frozen, now);
                self.server(process)
                    .into_iter()
                    .for_each(|(it, host)| it.world.hosts[host].asleep_until = now + TICK + 1);
            }
            Fault::Damage(process, damage) => match (self.server(process), damage) {
                (Some((group, host)), Damage::Rot) => group.world.flip_bit(host),
                (Some((group, host)), Damage::FailedSync) => group.world.fail_sync(host),
                (None, _) => {}
            },
            Fault::Repair(process) if self.record.state(process) != State::Running => self.repair(process),
            Fault::Rush => {
                self.applications.iter_mut().for_each(|application| application.hurry(now));
                self.impatient.iter_mut().for_each(Impatient::hurry);
                (0..=APPLICATIONS + IMPATIENT)
                    .try_for_each(|place| self.wake(Process::Application(place)))?;
            }
            Fault::Break(proxy, times) => {
                self.record.disturb(proxy, now);
                self.network.sharing.breaks.insert(proxy, (times, now + BREAKS_FOR));
            }
            Fault::Stall(proxy) => {
                self.record.disturb(proxy, now);
                self.network.stall(proxy);
            }
            // The process is already in such a state, because outages can overlap.
            Fault::Kill(_) | Fault::Freeze(_) | Fault::Repair(_) => {}
        }
        Ok(())
    }

    fn kill(&mut self, process: Process) {
        let loses_power = self.network.prng.chance(0.5);
        if let Some((group, host)) = self.server(process) {
            group.world.hosts[host].asleep_until = 0;
            group.world.crash(host, loses_power);
        }
        self.bury(process);
    }

    /// Ends the connections of a process that has died.
    fn bury(&mut self, process: Process) {
        self.record.set(process, State::Dead, self.network.now());
        self.network.close_all(process);
        self.server(process).into_iter().for_each(|(group, host)| group.forget(host));
        if let Process::Proxy(place) = process {
            self.proxies[place] = None;
        }
    }

    fn repair(&mut self, process: Process) {
        let (now, is_frozen) = (self.network.now(), self.record.state(process) == State::Frozen);
        match process {
            _ if is_frozen => {}
            Process::Proxy(place) => {
                self.proxies[place] = Some(Proxy::start(process, self.settings, &mut self.network));
            }
            Process::Server(..) => {
                let start =
                    |(group, host): (&mut Group, _)| group.world.schedule.at(now, SimEvent::Start { host });
                return self.server(process).into_iter().for_each(start);
            }
            Process::Application(_) => unreachable!("applications do not fail"),
        }
        self.record.set(process, State::Running, now);
    }

    /// Checks the lists that the applications have written. In each group, the lists are read from the server
    /// that has applied the most entries.
    fn check_lists(&self) -> Result<(), String> {
        for Application { workload, .. } in &self.applications {
            for (list, (key, group)) in workload.lists.iter().enumerate() {
                let machines = self.groups.get(usize::from(group - 1)).into_iter().flat_map(Group::machines);
                let machine = machines.max_by_key(|machine| machine.applied());
                let machine = machine.ok_or_else(|| format!("group {group} was never founded"))?;
                workload.check_list(list, &numbers_in(machine, workload.database, key))?;
                let mut others = self
                    .groups
                    .iter()
                    .flat_map(Group::machines)
                    .filter(|it| it.cluster() != machine.cluster());
                if self.settings.is_calm
                    && others.any(|it| it.keyspace().get(workload.database, key.as_bytes()).is_some())
                {
                    return Err(format!("{key} is still in another group than group {group}"));
                }
            }
            let machines = self.groups.iter().flat_map(Group::machines);
            let is_misplaced =
                |key: &str| machines.clone().any(|it| !numbers_in(it, 1 - workload.database, key).is_empty());
            if let Some((key, _)) = workload.lists.iter().find(|(key, _)| is_misplaced(key)) {
                return Err(format!(
                    "{key} was written in another database than its application has selected"
                ));
            }
        }
        Ok(())
    }
}
