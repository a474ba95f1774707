//! Logs each problem of the cluster when it begins and when it ends, and tells the servers of this machine
//! the diagnosis. They pass it on in `INFO machines`, so `quorate status` needs only the port for clients.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::stalls::StallTimers;
use super::{Diagnosis, OUTDATED_AFTER};
use crate::servers::Owner;
use crate::supervisor::Supervisor;

/// Time between two diagnoses.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time after which a server is told the same diagnosis again, as a sign that its supervisor runs.
const REPEAT_AFTER: Duration = Duration::from_secs(3);
const _: () = assert!(3 * REPEAT_AFTER.as_secs() <= OUTDATED_AFTER.as_secs());
/// After its start, a supervisor needs this long to hear from its servers and from the other machines. Until
/// then, it would report them as down.
const STARTING_LASTS: Duration = Duration::from_secs(3);
/// A problem is logged when this many diagnoses in a row have it, so that a restart logs nothing.
const LOGGED_AFTER: u32 = 3;

/// What one server was told last, when, and on which connection.
struct Told {
    owner: Owner,
    json: String,
    at: Instant,
}

/// Runs as long as the supervisor does.
pub(crate) async fn watch(supervisor: Rc<Supervisor>) {
    let (mut seen, mut told) = (BTreeMap::new(), BTreeMap::new());
    let mut timers = StallTimers::default();
    loop {
        sleep(LOOK_EVERY).await;
        let view = supervisor.view();
        supervisor.stalls.set(timers.observe(&view, supervisor.own.id, Instant::now()));
        let mut diagnosis = Diagnosis::of(&view);
        if supervisor.started.elapsed() < STARTING_LASTS {
            diagnosis =
                Diagnosis { names: diagnosis.names, groups: diagnosis.groups, ..Diagnosis::default() };
        }
        if !supervisor.is_stopping.get() {
            log_changes(&mut seen, &diagnosis.problems);
        }
        let json = serde_json::to_string(&diagnosis).expect("a diagnosis is valid JSON");
        for (group, slot) in &supervisor.slots {
            let (before, answers) = (told.remove(group), slot.borrow().report().is_some());
            if answers && let Some(now) = tell(&supervisor, *group, before, &json).await {
                told.insert(*group, now);
            }
        }
    }
}

/// `seen` has the causes in the last diagnosis, each with the number of diagnoses in a row that had it.
fn log_changes(seen: &mut BTreeMap<String, u32>, problems: &[String]) {
    // The name and the first clause are the cause. The advice after them may change while the problem lasts.
    let cause = |problem: &str| problem.split(": ").take(2).collect::<Vec<_>>().join(": ");
    let problems: BTreeMap<String, &String> = problems.iter().map(|it| (cause(it), it)).collect();
    for (cause, count) in seen.extract_if(.., |cause, _| !problems.contains_key(cause)) {
        if count >= LOGGED_AFTER {
            info!(name: "problem-ended", "solved: {cause}");
        }
    }
    for (cause, problem) in problems {
        let count = seen.entry(cause).or_default();
        *count = count.saturating_add(1);
        if *count == LOGGED_AFTER {
            warn!(name: "problem-began", "problem {problem}");
        }
    }
}

/// `None` if the server does not answer.
async fn tell(supervisor: &Supervisor, group: u8, before: Option<Told>, json: &str) -> Option<Told> {
    let mut owner = match before {
        Some(told) if told.json == json && told.at.elapsed() < REPEAT_AFTER => return Some(told),
        Some(told) => told.owner,
        None => Owner::connect(&supervisor.store.directory(group)).await.ok()?,
    };
    owner.call(&["GROUP", "DIAGNOSIS", json]).await.ok()?;
    Some(Told { owner, json: json.to_owned(), at: Instant::now() })
}
