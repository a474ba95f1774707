//! Faults that happen on their own, each kind at its own rate: crashes, pauses, partitions, clock jumps, slow
//! disks, broken connections. The seed decides all of them, and none starts after the fault phase.

use quorate_raft::Role;

use crate::clients::Client;
use crate::invariants::{Invariants, Violation};
use crate::report::timeline::Kind;
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{Phase, SimEvent, World};

/// How long a peer can be silent before its link is closed, as in `peers/dialler.rs` of the server.
const SILENCE_MAX: Micros = 5 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    ProcessCrash,
    PowerCrash,
    /// All servers crash at once.
    AllCrash,
    LeaderCrash,
    /// A server is asked to shut down.
    Leave,
    /// A server that has just started crashes again.
    CrashAgain {
        host: HostIndex,
        life: u64,
    },
    /// A process does not run for a while.
    Pause,
    Partition,
    /// A partition that comes and goes.
    Flap {
        /// How many more times the partition returns.
        left: u64,
    },
    /// A link breaks and works again.
    LinkReset,
    ClockJump,
    SlowDisk,
    SlowNode,
    FullDisk,
    /// A full disk has space again.
    FreeDisk {
        host: HostIndex,
        /// The value of `Host::full_times` when the disk became full. The event is ignored if the disk has
        /// been filled again since.
        time: u64,
    },
    /// A bit flips on a disk.
    Rot,
    ConnectionCut,
    /// A client dies and is replaced.
    ClientDeath,
    SyncFailure,
    /// A server loses its data directory.
    Wipe,
    /// A server starts on an older copy of its data directory.
    PutBack,
    /// The operator changes the members.
    Change,
    /// The operator transfers leadership.
    Transfer,
}

impl World {
    /// The mean time between two faults of each kind. The missing kinds have no rate, because other faults
    /// schedule them.
    fn rates(&self) -> [(Fault, Option<Micros>); 20] {
        let faults = &self.options.faults;
        [
            (Fault::ProcessCrash, faults.process_crash),
            (Fault::PowerCrash, faults.power_crash),
            (Fault::AllCrash, faults.all_crash),
            (Fault::LeaderCrash, faults.leader_crash),
            (Fault::Leave, faults.leave),
            (Fault::Pause, faults.pause),
            (Fault::Partition, faults.partition),
            (Fault::LinkReset, faults.link_reset),
            (Fault::ClockJump, faults.clock_jump),
            (Fault::SlowDisk, faults.slow_disk),
            (Fault::SlowNode, faults.slow_node),
            (Fault::FullDisk, faults.full_disk),
            (Fault::Rot, faults.rot),
            (Fault::ConnectionCut, self.options.workload.connection_cut),
            (Fault::ClientDeath, self.options.workload.death),
            (Fault::SyncFailure, faults.sync_failure),
            (Fault::Wipe, faults.wipe),
            (Fault::PutBack, faults.put_back),
            (Fault::Change, faults.change),
            (Fault::Transfer, faults.transfer),
        ]
    }

    pub(crate) fn schedule_faults(&mut self) {
        for (fault, _) in self.rates() {
            self.schedule_fault(fault);
        }
    }

    fn schedule_fault(&mut self, fault: Fault) {
        if let Some((_, Some(every))) = self.rates().into_iter().find(|(kind, _)| *kind == fault) {
            let delay = self.random.faults.between(every / 4, every * 7 / 4);
            self.schedule.after(delay, SimEvent::Fault(fault));
        }
    }

    pub(crate) fn strike(&mut self, fault: Fault) -> Result<(), Violation> {
        if self.phase != Phase::Faulty {
            return Ok(());
        }
        self.schedule_fault(fault);
        self.counts.faults += 1;
        let host = self.random.faults.index(self.hosts.len());
        match fault {
            Fault::ProcessCrash => self.crash_for_a_while(host, false),
            Fault::PowerCrash => self.crash_for_a_while(host, true),
            Fault::AllCrash => self.crash_all(),
            Fault::LeaderCrash => self.crash_leader(),
            Fault::Leave => self.tell_to_stop(host),
            Fault::CrashAgain { host, life } if self.hosts[host].life == life => {
                let power = self.random.faults.chance(0.5);
                self.crash_for_a_while(host, power);
            }
            Fault::CrashAgain { .. } => {}
            Fault::Pause => self.pause(host),
            Fault::Partition => self.begin_partition(),
            Fault::Flap { left } => self.flap(left),
            Fault::LinkReset => self.reset_link(host),
            Fault::ClockJump => self.jump(host),
            Fault::SlowDisk => {
                let until = self.now() + self.down_for();
                self.hosts[host].slow_until = until;
                self.band(
                    Kind::SlowDisk,
                    Some(host),
                    format!("the disk of n{} is slow", host + 1),
                    Some(until),
                );
            }
            Fault::SlowNode => {
                self.hosts[host].slow_steps_until = self.now() + self.down_for();
                self.mark(Some(host), format!("the processor of n{} is slow", host + 1));
            }
            Fault::FullDisk => self.fill_disk(host),
            Fault::FreeDisk { host, time } => self.free_disk(host, time),
            Fault::Rot => {
                let leader = self.leading().filter(|_| self.options.faults.flags.rot_hits_leader);
                self.flip_bit(leader.unwrap_or(host));
            }
            Fault::ConnectionCut => self.cut_connection(),
            Fault::ClientDeath => self.kill_client(),
            Fault::SyncFailure => self.fail_sync(host),
            Fault::Wipe => self.wipe(host),
            Fault::PutBack => self.put_back(host),
            Fault::Change => self.operator_changes()?,
            Fault::Transfer => self.operator_transfers()?,
        }
        Ok(())
    }

    /// Draws how long a fault lasts.
    pub(crate) fn down_for(&mut self) -> Micros {
        self.random.faults.between(self.options.faults.lasts_min, self.options.faults.lasts_max)
    }

    // --- crashes ---

    /// The process of a server dies, with or without a power loss.
    pub(crate) fn crash(&mut self, host: HostIndex, power: bool) {
        let had_process = self.hosts[host].process.take().is_some();
        self.invariants.steady.disturbed();
        if power {
            self.hosts[host].machine_starts += 1;
            let seed = self.random.disks.draw();
            // The extremes are tried more often: nothing survives, or everything does.
            let seed = if self.random.disks.chance(0.3) { seed % 2 } else { seed };
            self.hosts[host].disk.crash_power(seed);
        } else {
            self.hosts[host].disk.crash_process();
        }
        self.hosts[host].announced = None;
        self.hosts[host].lost_power = power;
        self.hosts[host].sync_fails = false;
        self.hosts[host].life += 1;
        let Invariants { replicated_time, time_handover, members, .. } = &mut self.invariants;
        time_handover.knows(host, false, self.schedule.now());
        replicated_time.knows(host, false, self.schedule.now(), members);
        self.counts.crashes += u64::from(had_process);
        self.break_connections_of(host, power);
        if had_process && !power {
            self.close_links(host);
        } else {
            self.end_silent_links(host);
        }
        let what = if power { "power" } else { "its process" };
        let now = self.now();
        self.timeline.end(Kind::Leader, Some(host), now);
        self.timeline.end(Kind::Paused, Some(host), now);
        self.band(Kind::Down, Some(host), format!("n{} loses {what}", host + 1), None);
    }

    /// Schedules the timeouts after which the other servers close their connections to a silent server.
    /// Nothing else closes these connections.
    fn end_silent_links(&mut self, host: HostIndex) {
        let life = self.hosts[host].life;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.schedule.after(SILENCE_MAX, SimEvent::LinkDown { host: other, peer: host, life });
        }
    }

    pub(crate) fn crash_for_a_while(&mut self, host: HostIndex, power: bool) {
        if self.hosts[host].process.is_none() {
            return;
        }
        self.crash(host, power);
        // A server that was asked to shut down may finish only after all faults have ended.
        let down = if self.phase == Phase::Faulty { self.down_for() } else { 10 * MS };
        self.schedule.after(down, SimEvent::Start { host });
    }

    fn crash_all(&mut self) {
        let power = self.random.faults.chance(0.5);
        for host in 0..self.hosts.len() {
            self.crash_for_a_while(host, power);
        }
    }

    /// The leader of the highest term.
    pub(crate) fn leading(&self) -> Option<HostIndex> {
        let leads = |host: HostIndex| {
            let node = self.hosts[host].raft()?;
            (node.role() == Role::Leader).then(|| (node.term(), host))
        };
        (0..self.hosts.len()).filter_map(leads).max().map(|(_, leader)| leader)
    }

    fn crash_leader(&mut self) {
        if let Some(leader) = self.leading() {
            let power = self.random.faults.chance(0.5);
            self.crash_for_a_while(leader, power);
        }
    }

    /// In a crash loop a new process soon crashes again.
    pub(crate) fn may_crash_again(&mut self, host: HostIndex) {
        if self.phase == Phase::Faulty && self.random.faults.chance(self.options.faults.crash_again) {
            let delay = self.random.faults.between(1, 400_000);
            let life = self.hosts[host].life;
            self.schedule.after(delay, SimEvent::Fault(Fault::CrashAgain { host, life }));
        }
    }

    // --- time ---

    fn pause(&mut self, host: HostIndex) {
        let end = self.now() + self.random.faults.between(50, 4_000) * MS;
        let end = end.min(self.options.faults_last);
        self.hosts[host].asleep_until = end;
        self.band(Kind::Paused, Some(host), format!("n{} is paused", host + 1), Some(end));
    }

    fn jump(&mut self, host: HostIndex) {
        let most = self.options.faults.clock_jump_ms;
        let by = self.random.faults.between(0, 2 * most) as i64 - most as i64;
        self.hosts[host].clock.offset_ms += by;
        self.mark(Some(host), format!("the clock of n{} jumps by {by} ms", host + 1));
    }

    // --- network ---

    fn begin_partition(&mut self) {
        if self.hosts.len() < 2 {
            return;
        }
        if self.random.faults.chance(0.2) {
            let left = self.random.faults.between(3, 15);
            return self.flap(left);
        }
        let lasts = self.down_for();
        self.cut_somehow(lasts);
    }

    fn flap(&mut self, left: u64) {
        let lasts = self.random.faults.between(20, 400) * MS;
        self.cut_somehow(lasts);
        if left > 0 {
            let pause = self.random.faults.between(20, 400) * MS;
            self.schedule.after(lasts + pause, SimEvent::Fault(Fault::Flap { left: left - 1 }));
        }
    }

    /// Cuts links in one of several shapes: two groups, one server alone, one direction only, a ring in which
    /// each server reaches a different majority, or random links.
    fn cut_somehow(&mut self, lasts: Micros) {
        let count = self.hosts.len();
        let mut order: Vec<HostIndex> = (0..count).collect();
        self.random.faults.shuffle(&mut order);
        let place = |host: HostIndex| order.iter().position(|other| *other == host).unwrap_or_default();
        let size = self.random.faults.between(1, count as u64 - 1) as usize;
        let shape = self.random.faults.below(5);
        let is_cut = |from: HostIndex, to: HostIndex| {
            let (from, to) = (place(from), place(to));
            match shape {
                0 => (from < size) != (to < size),
                1 => from == 0 || to == 0,
                2 => from < size && to >= size,
                3 => from == 0 && to == 1,
                _ => {
                    let apart = from.abs_diff(to);
                    // Each server reaches only its neighbours in a ring. Among three servers a ring would cut
                    // nothing, so three servers form a chain.
                    if count == 3 { apart > 1 } else { apart.min(count - apart) > count / 4 }
                }
            }
        };
        let mut cut: Vec<bool> = (0..count * count).map(|link| is_cut(link / count, link % count)).collect();
        let is_odd = self.random.faults.chance(self.options.faults.odd_cuts);
        if is_odd {
            cut.iter_mut().for_each(|link| *link = self.random.faults.chance(0.5));
        }
        let opened = self.network.cut(|from, to| cut[from * count + to]);
        self.partition += 1;
        self.counts.partitions += 1;
        let partition = self.partition;
        let names = |hosts: &[HostIndex]| {
            hosts.iter().map(|host| format!("n{}", host + 1)).collect::<Vec<_>>().join(" ")
        };
        let (near, far) = order.split_at(size);
        let text = if is_odd {
            let links = (0..count * count).filter(|link| cut[*link] && link / count != link % count);
            let links = links.map(|link| format!("n{}→n{}", link / count + 1, link % count + 1));
            format!("random links, {}", links.collect::<Vec<_>>().join(" "))
        } else {
            match shape {
                0 => format!("two groups, {} | {}", names(near), names(far)),
                1 => format!("{} alone", names(&order[..1])),
                2 => format!("{} cannot send to {}", names(near), names(far)),
                3 => {
                    format!("one link, one way, {} cannot reach {}", names(&order[..1]), names(&order[1..2]))
                }
                _ => format!("a ring, each reaches its neighbours, {}", names(&order)),
            }
        };
        self.end_partition_bands();
        self.band(Kind::Partition, None, format!("partition: {text}"), None);
        self.note_cut_off(&cut);
        self.announce_links(&opened);
        self.schedule.after(lasts, SimEvent::Heal { partition });
    }

    pub(crate) fn end_partition(&mut self, partition: u64) {
        if partition == self.partition {
            let opened = self.network.cut(|_, _| false);
            self.end_partition_bands();
            self.line(format_args!("‼ the partition ends"));
            self.announce_links(&opened);
        }
    }

    pub(crate) fn announce_links(&mut self, opened: &[(HostIndex, HostIndex)]) {
        for (from, to) in opened {
            self.announce_link(*from, *to);
        }
    }

    fn reset_link(&mut self, host: HostIndex) {
        let peer = self.random.faults.index(self.hosts.len());
        if peer != host {
            self.network.reset(host, peer);
            self.link_down(host, peer);
            self.link_down(peer, host);
            self.mark(Some(host), format!("the link of n{} and n{} breaks", host + 1, peer + 1));
            self.announce_link(host, peer);
        }
    }

    fn kill_client(&mut self) {
        let client = self.random.faults.index(self.clients.len());
        self.mark(None, format!("c{client} dies and is replaced"));
        for connection in self.client_links.of_client(client) {
            self.hang_up(connection);
        }
        self.with_client(client, Client::replace);
    }

    fn cut_connection(&mut self) {
        let client = self.random.faults.index(self.clients.len());
        for connection in self.client_links.of_client(client) {
            self.mark(None, format!("connection {connection} of c{client} breaks"));
            self.break_connection(connection);
        }
    }
}
