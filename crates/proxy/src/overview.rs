//! The status page of a sharded cluster: one verdict on the health of all groups, and a link to the console
//! of each group. The page needs no login, so it reveals no more than a health check.

use std::sync::Arc;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::verdict::{Condition, Verdict};
use quorate_basis::wording::{escaped, list};
use quorate_client::upstream::SILENCE;
use quorate_keyspace::{Placement, Sharding};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::cross_slots::ADVICE;
use crate::groups::Groups;
use crate::{Group, questions};

/// How long the page is cached, so that the servers are not asked more often.
const FRESH_FOR: Duration = Duration::from_secs(1);
const PAGE: &str = include_str!("overview.html");

/// The last page, and when it was made.
#[derive(Default)]
pub(crate) struct Overview(Mutex<Option<(Instant, String)>>);

impl Overview {
    pub(crate) async fn page(&self, groups: &Groups) -> String {
        let mut last = self.0.lock().await;
        if let Some((_, page)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
            return page.clone();
        }
        let mut asked = JoinSet::new();
        for (place, known) in groups.all().iter().cloned().enumerate() {
            asked.spawn(async move { (place, state(known).await) });
        }
        let mut states = asked.join_all().await;
        states.sort_by_key(|(place, _)| *place);
        let states: Vec<_> = states.into_iter().map(|(_, state)| state).collect();
        last.insert((Instant::now(), render(groups.likely_sharding(), &states, &groups.cross_slots.counts())))
            .1
            .clone()
    }
}

/// Returns the condition of a group, and the address of the group's console.
async fn state(known: Arc<Group>) -> (Condition, Option<Address>) {
    let (health, choice) = (&known.health, *known.health.choice().borrow());
    if !choice.is_well() {
        return (Condition::NotServing, None);
    }
    let ask = async {
        questions::verdict(
            &mut questions::connect(&health.servers.upstream(), &health.servers.name(choice.server)).await?,
        )
        .await
    };
    timeout(SILENCE, ask).await.ok().and_then(Result::ok).unwrap_or((Condition::Unknown, None))
}

/// The paragraph about the commands that were refused because of their slots; empty if there are none.
fn refusals(cross_slots: &[(String, u64)]) -> String {
    if cross_slots.is_empty() {
        return String::new();
    }
    let names: Vec<String> =
        cross_slots.iter().map(|(name, count)| format!("<code>{}</code> ({count})", escaped(name))).collect();
    format!(
        "<p class=\"warn\">Since this proxy started, these commands were refused with <code>CROSSSLOT</code> or <code>WRONGGROUP</code>, and \
         have changed nothing: {}. {ADVICE}.</p>",
        names.join(", ")
    )
}

fn render(
    sharding: Sharding,
    states: &[(Condition, Option<Address>)],
    cross_slots: &[(String, u64)],
) -> String {
    let row = |(placement, (condition, console)): (Placement, &(Condition, Option<Address>))| {
        let (first, last) = placement.slots().into_inner();
        let slots = if sharding.spreads(0) { format!("{first}–{last}") } else { "–".to_owned() };
        let databases = list(placement.whole_databases());
        let link = console.as_ref().map_or_else(String::new, |console| {
            let scheme = if console.is_loopback() { "http" } else { "https" };
            format!("<a href=\"{scheme}://{0}/\">{0}</a>", escaped(&console.to_string()))
        });
        let (group, class, word) = (placement.group(), condition.tone(), condition.words());
        format!(
            "<tr><th scope=\"row\">{group}<td class=\"{class}\">{word}<td>{slots}<td>{databases}<td>{link}\n"
        )
    };
    let rows: String = sharding.placements().zip(states).map(row).collect();
    let verdict = Verdict::of_groups(states.iter().map(|(condition, _)| *condition));
    PAGE.replace("{refusals}", &refusals(cross_slots))
        .replace("{class}", verdict.condition.tone())
        .replace("{verdict}", &verdict.to_string())
        .replace("{rows}", &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_server_says_stays_text() {
        let page = render(
            Sharding::new(2, false).unwrap(),
            &[
                (Condition::Degraded, Some(Address { host: "\"><b".to_owned(), port: 1 })),
                (Condition::Healthy, None),
            ],
            &[],
        );
        assert!(page.contains("Degraded: group 1 of 2.") && !page.contains("\"><b"), "{page}");
    }
}
