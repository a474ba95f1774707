//! The health checks of a machine: `/readyz` for rollouts, `/servez` for load balancers, and the line
//! `ready`. [`quorate_layout::service`] has the rules; this module collects their input, and words the
//! answers. Each answer has one reason on each line, and is empty if all is well.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate::ReadinessQuestions;
use quorate_layout::service::{Delay, Progress, ServerCondition, loss};

use crate::protocol::MachineReport;
use crate::servers::{self, Slot};
use crate::store::State;
use crate::supervisor::Supervisor;

/// An empty machine that does not hear from all others is ready after this time. An orchestrator may start
/// the next machine only when the first one is ready.
const NEIGHBOURS_WAIT: Duration = Duration::from_secs(60);

const STOPPING: &str = "stopping\n";
const PROXY_DOWN: &str = "the proxy does not answer\n";

/// A server for which a rollout must wait.
struct Late {
    group: u8,
    delay: Delay,
    /// The delay belongs to a normal start.
    is_starting: bool,
}

/// With one group, the server has the HTTP port. This task answers its questions for `/readyz`.
pub(crate) async fn answer_server(supervisor: Rc<Supervisor>, mut questions: ReadinessQuestions) {
    while let Some(question) = questions.recv().await {
        // The latest look at the server may be older than its line `ready`.
        if !question.is_closed() && !supervisor.why_not_ready().is_empty() {
            servers::ask(&supervisor).await;
        }
        // The server may have stopped waiting.
        let _ = question.send(supervisor.why_not_ready());
    }
}

impl Supervisor {
    /// The condition of each server on this machine.
    pub(crate) fn conditions(&self) -> BTreeMap<u8, ServerCondition> {
        let state = self.state();
        let condition = |group: u8, slot: &Slot| {
            let serves = |machine: &MachineReport| {
                machine.servers.get(&group).is_some_and(|server| {
                    server.report.progress() == Progress::Current
                        && server.report.cluster.as_deref() == slot.found.cluster()
                })
            };
            let is_served_elsewhere = self.neighbours.each(serves).contains(&true);
            slot.condition(self.own.id, state.map.groups.get(&group), is_served_elsewhere)
        };
        self.slots
            .iter()
            .filter(|(group, _)| !self.is_unborn(**group))
            .filter_map(|(group, slot)| Some((*group, condition(*group, &slot.borrow())?)))
            .collect()
    }

    /// Stores the losses of data, and advances the waits of the servers, even if no one asks for readiness.
    pub(crate) fn note_readiness(&self) {
        let lost = self.losses(&self.state());
        self.note(|state| state.lost = lost);
        self.late_servers();
    }

    fn losses(&self, state: &State) -> BTreeMap<u8, usize> {
        let lost = state.map.groups.iter().filter_map(|(group, map)| {
            let seat = self.slots.get(group)?.borrow().seat(self.own.id, map, state.is_leaving);
            Some((*group, loss(state.lost.get(group).copied(), seat)?))
        });
        lost.collect()
    }

    fn late_servers(&self) -> Vec<Late> {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let late = |(group, condition): (u8, ServerCondition)| {
            let slot = self.slots[&group].borrow();
            let mut readiness = slot.readiness.get();
            let delay = readiness.observe(&condition, now_ms);
            slot.readiness.set(readiness);
            Some(Late { group, delay: delay?, is_starting: readiness.is_starting(&condition, now_ms) })
        };
        self.conditions().into_iter().filter_map(late).collect()
    }

    /// Why a rollout must not stop the next machine yet.
    pub(crate) fn why_not_ready(&self) -> String {
        if self.is_stopping.get() {
            return STOPPING.to_owned();
        }
        let host = &self.own.name;
        let lost = self.losses(&self.state()).into_keys().map(|group| {
            match crate::succession::pending(&self.state(), group) {
                Some(_) => format!("group {group} waits for its restore: see `quorate status`\n"),
                None => {
                    format!("group {group} has lost its data here: run `quorate machines rebuild {host}`\n")
                }
            }
        });
        let unsure = self.may_have_lost_data().then(|| "no machine with data has answered yet\n".to_owned());
        let proxy = self.lacks_proxy().then(|| PROXY_DOWN.to_owned());
        let late = self.late_servers().into_iter().map(|late| self.explain(&late));
        lost.chain(unsure).chain(proxy).chain(late).collect()
    }

    fn explain(&self, Late { group, delay, .. }: &Late) -> String {
        let (host, slot) = (&self.own.name, self.slots[group].borrow());
        let network = format!("If this lasts, check the address of {host} in DNS, and the ports for servers");
        match delay {
            _ if slot.is_paused => {
                format!(
                    "group {group} is stopped here: run `quorate machines start {host} --group {group}`\n"
                )
            }
            Delay::Failing => format!("the server of group {group} keeps crashing: see the log of {host}\n"),
            Delay::Behind => format!("group {group} has not caught up\n"),
            Delay::CutOff => {
                format!("group {group} is cut off here, while other machines serve it. {network}\n")
            }
            Delay::OneWay => {
                let view = self.view();
                let others = slot.report().into_iter().flat_map(|report| &report.one_way);
                let others = others.map(|id| view.name(*id)).collect::<Vec<_>>().join(", ");
                format!("group {group} is not connected with {others} in both directions. {network}\n")
            }
        }
    }

    /// Only the other machines can tell an empty machine whether it is new, or has lost its disk. Another
    /// empty machine may have lost its disk too, so its answer alone proves nothing.
    fn may_have_lost_data(&self) -> bool {
        self.state().map.groups.is_empty()
            && self.neighbours.each(|_| ()).len() + 1 < self.own.settings.machines.len()
            && self.started.elapsed() < NEIGHBOURS_WAIT
    }

    fn lacks_proxy(&self) -> bool {
        let serving = self.proxy.borrow().serving();
        // Later on, a group that the proxy cannot reach is a problem of that group, not of this machine.
        let is_unserved = |(group, server): (&u8, &ServerCondition)| {
            !self.has_been_ready.get() && server.progress == Progress::Current && !serving.contains(group)
        };
        let is_starting = !self.proxy.borrow().has_answered() || self.conditions().iter().any(is_unserved);
        self.is_sharded() && (is_starting || self.is_proxy_down())
    }

    /// Whether the line `ready` is due. It waits only for what ends without an operator or another machine.
    pub(crate) fn has_started(&self) -> bool {
        let is_starting = self.late_servers().iter().any(|late| late.is_starting);
        !is_starting && !self.is_stopping.get() && !self.lacks_proxy()
    }

    /// Why the port for clients does not serve. One group that serves is enough: the other machines could not
    /// serve a group without a majority either, and a load balancer would be left with no machine.
    pub(crate) fn why_not_serving(&self) -> &'static str {
        let proxy = self.proxy.borrow();
        if self.is_stopping.get() {
            STOPPING
        } else if !self.is_sharded() {
            "this machine holds no data, so its port for clients is closed\n"
        } else if !proxy.has_answered() || self.is_proxy_down() {
            PROXY_DOWN
        } else if proxy.serving().is_empty() {
            "the proxy reaches no group that serves\n"
        } else {
            ""
        }
    }
}
