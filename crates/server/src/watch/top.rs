//! Collects the figures of `LATENCY TOP` for the whole group.
//!
//! A server that is asked sets a flag in its reports. All servers then sample their work, and add the result
//! to their own reports. So an operator needs only one connection, and one login.

use std::time::{Duration, Instant};

use quorate_basis::top::{ServerLoad, Top};
use quorate_replica::{Event, Status, WorkSample};

use crate::figures::work::{Origin, Period, Totals, processor_time};
use crate::server::Server;

/// The servers stop sampling this long after the last question.
const WANTED_FOR: Duration = Duration::from_secs(15);
/// A period that is shorter continues until the next look.
const PERIOD_MIN: Duration = Duration::from_millis(500);

/// Whether a client of this server has asked recently.
pub(crate) fn is_asked(server: &Server) -> bool {
    server.figures.work.asked_at.get().is_some_and(|at| at.elapsed() < WANTED_FOR)
}

/// Begins, continues or ends the sampling. Called once a second.
pub(crate) fn look(server: &Server, status: &Status) {
    let work = &server.figures.work;
    let is_wanted = is_asked(server) || server.peers.reports.want_top();
    let mut period = work.period.borrow_mut();
    if period.as_ref().map_or(!is_wanted, |it| it.began.at.elapsed() < PERIOD_MIN)
        || server.replica.loading().is_some()
    {
        return;
    }
    // The replica forgets this when it joins its cluster again.
    server.inbox.event(Event::SampleWork(is_wanted));
    let now = Totals {
        at: Instant::now(),
        processor: processor_time(),
        syncs: server.figures.disk.all(),
        connections: server.figures.counters.connections.get(),
    };
    work.latest
        .replace(period.take().filter(|_| is_wanted).map(|period| finish(server, status, period, &now)));
    *period = is_wanted.then(|| Period::new(now));
}

fn finish(server: &Server, status: &Status, mut period: Period, now: &Totals) -> Top {
    let hosts = server.clients.connections.collect(|client| Some(client.host()));
    hosts.into_iter().for_each(|host| period.count_connection(host));
    let length = now.at - period.began.at;
    let per_second = |amount: f64| (amount / length.as_secs_f64()).round() as u64;
    let load = ServerLoad {
        address: server.config.client_address().to_string(),
        processor_percent: per_second(
            100.0 * now.processor.saturating_sub(period.began.processor).as_secs_f64(),
        ),
        sync_us: now.syncs.since(&period.began.syncs).quantile_us(500),
        connections: server.clients.connections.count() as u64,
        new_connections: per_second(now.connections.saturating_sub(period.began.connections) as f64),
        busiest_host: period.busiest_host(),
        waiting: status.admission_waiting,
    };
    Top { servers: vec![load], ..period.into_top(length) }
}

/// Counts the samples of one step. Their answers must not have reached the frontend yet.
pub(crate) fn count(server: &Server, samples: &[WorkSample]) {
    let Some(period) = &mut *server.figures.work.period.borrow_mut() else { return };
    let states = server.clients.states();
    let now = server.process.started.elapsed();
    for sample in samples {
        let (id, tag) = sample.request;
        let (Some(connection), Some(state)) = (server.clients.connections.get(id), states.get(id)) else {
            continue;
        };
        let client = connection.client();
        let asked = state.outbox().asked(tag);
        let origin = Origin {
            user: client.identity.name(),
            client: &client.label(),
            command: asked.map_or(client.last, |asked| asked.name),
            call: asked.and_then(|asked| asked.call.as_ref()),
            latency: asked.map(|asked| now.saturating_sub(asked.arrived)).unwrap_or_default(),
        };
        period.add(sample, &origin);
    }
}

/// The figures of each server of the group. A voter without figures is named in `missing`.
pub(crate) fn of_servers(server: &Server, status: &Status) -> Vec<Top> {
    let missing = |name: String| Top { missing: vec![name], ..Top::default() };
    let own = server.figures.work.latest.borrow().clone();
    let mut all = vec![own.unwrap_or_else(|| missing(server.config.client_address().to_string()))];
    let heard = server.peers.reports.all();
    let unheard = status.members.iter().filter(|id| **id != status.id && !heard.contains_key(id));
    all.extend(unheard.map(|id| missing(format!("server {}", id.get()))));
    for (id, heard) in heard {
        match (heard.takes_part(), heard.top) {
            (true, Some(top)) => all.push(top),
            _ => all.extend(status.members.contains(&id).then(|| missing(heard.report.address))),
        }
    }
    all
}
