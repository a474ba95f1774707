//! `quorate upgrade`: guides a rolling upgrade. The operator restarts one server after another with the new
//! binary. This command names the next server, and waits until that server is back. In a sharded cluster, it
//! takes all servers of a machine together: they have the same node id.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use quorate::Kind;
use quorate_basis::address::Address;
use quorate_resp::Frame;
use serde_json::Value;

use super::groups::of_group;
use super::members::{Begun, Leader, Member, Report, transfer};
use super::{Failed, Target, ask_info, complain, pause, print, snapshot};

/// How long the leader may take to answer.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);

/// The longest wait for a new leader to learn how much of the log its followers have.
const SETTLING_MAX: Duration = Duration::from_secs(2);

/// The longest wait for servers to stop reporting a problem that is over.
const REPORTS_WAIT_MAX: Duration = Duration::from_secs(10);

/// A log is long if it has more than these bytes, and more than this fraction (1/n) of the data.
const LONG_LOG_BYTES_MIN: u64 = 4 << 20;
const LONG_LOG_PART: u64 = 8;

/// The arguments of `quorate upgrade`.
#[derive(Args, Debug)]
#[command(mut_arg("timeout", |timeout| {
    timeout.default_value("1h").help("How long to wait for the server that is upgraded, such as 10m")
}))]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: UpgradeCommand,
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    /// Names the next server to upgrade, transfers the leadership away from that server, and waits until the
    /// server is back. In a sharded cluster, does so for all servers of a machine
    Next {
        /// Continues with the next server until all servers are upgraded
        #[arg(long)]
        all: bool,
        /// The version to install [default: the newest version of any server or of this binary]
        #[arg(long, value_name = "VERSION")]
        to: Option<String>,
    },
    /// Raises the format level, so that the servers can use new formats. After this step, a downgrade is no
    /// longer possible
    Finish,
}

pub(crate) fn upgrade(args: UpgradeArgs) -> Result<(), Failed> {
    let UpgradeArgs { target, command } = args;
    target.read_secrets()?;
    let connect = |group: Target| Leader::new(group.access.servers, target.timeout.min(ANSWER_WAIT_MAX));
    let mut leaders: Vec<Leader> = target.named_groups()?.into_iter().map(connect).collect();
    match command {
        UpgradeCommand::Next { mut to, all } => {
            while next(&mut leaders, &mut to, all, target.timeout)? && all {}
            Ok(())
        }
        UpgradeCommand::Finish => finish_all(&mut leaders, target.timeout),
    }
}

/// Runs `work` for one group after the other. In a sharded cluster, an error names its group.
fn in_each<T>(
    leaders: &mut [Leader],
    mut work: impl FnMut(usize, &mut Leader) -> Result<T, Failed>,
) -> Result<Vec<T>, Failed> {
    let is_sharded = leaders.len() > 1;
    let name = |at: usize, failed| if is_sharded { of_group(at as u8 + 1, failed) } else { failed };
    leaders
        .iter_mut()
        .enumerate()
        .map(|(at, leader)| work(at, leader).map_err(|failed| name(at, failed)))
        .collect()
}

/// The leader's report, if all members of its group are up.
fn all_up(leader: &mut Leader) -> Result<Report, Failed> {
    let begun = Instant::now();
    loop {
        let report = leader.report()?;
        let Some(Member { id, health, .. }) = report.members.iter().find(|member| member.health != "up")
        else {
            return Ok(report);
        };
        // A new leader needs a moment to learn how much of the log its followers have.
        if health != "behind" || begun.elapsed() >= SETTLING_MAX {
            let text = format!("server {id} is {health}: upgrade another server when all are up");
            return Err(Failed::not_executed(text));
        }
        pause();
    }
}

/// Guides the upgrade of the next server or machine. Returns false if none is left.
fn next(
    leaders: &mut [Leader],
    to: &mut Option<String>,
    continues: bool,
    patience: Duration,
) -> Result<bool, Failed> {
    let reports = in_each(leaders, |_, leader| all_up(leader))?;
    let to = &*to.get_or_insert_with(|| newest(&reports));
    let Some(member) = choose(&reports, to) else {
        let text = "If the cluster works well, run `quorate upgrade finish`. Until then, you can go back to the \
             older version";
        print(format!("All servers run quorate {to}. {text}\n"))?;
        return Ok(false);
    };
    let id = member.id;
    reports.iter().filter_map(|report| report.member(id)?.client()).for_each(|server| shorten_log(&server));
    in_each(leaders, |at, leader| reports[at].member(id).map_or(Ok(()), |_| check_others(leader, id)))?;
    in_each(leaders, |_, leader| {
        let report = leader.report()?;
        if id == report.leader && report.members.len() > 1 {
            transfer(leader, ANSWER_WAIT_MAX)
        } else {
            Ok(())
        }
    })?;
    let (name, address) = match member.client() {
        Some(client) if leaders.len() > 1 => (format!("Machine {}", client.host), format!(" (server {id})")),
        client => (format!("Server {id}"), client.map_or_else(String::new, |client| format!(" ({client})"))),
    };
    print(format!(
        "{name}{address} is next. It runs quorate {}. Install quorate {to} there and restart the service\n",
        member.version
    ))?;
    let installed = in_each(leaders, |at, leader| {
        let before = reports[at].member(id).filter(|member| member.version != *to);
        before.map(|before| wait_for(leader, before, patience)).transpose()
    })?;
    let installed = installed.into_iter().flatten().next().unwrap_or_default();
    let advice = if continues { "" } else { ". Continue with `quorate upgrade next`" };
    print(format!("{name} runs quorate {installed} and has caught up{advice}\n"))?;
    Ok(true)
}

/// Makes a server with a long log write a snapshot, so that it is back sooner. Unlike the snapshot at a stop,
/// this one may take any time, and the server keeps serving. The upgrade also works without it.
fn shorten_log(server: &Address) {
    let is_long = ask_info(server, SETTLING_MAX).is_ok_and(|info| {
        info.number("quorate_log_bytes") > LONG_LOG_BYTES_MIN.max(info.number("used_memory") / LONG_LOG_PART)
    });
    if is_long && let Err(Failed { text, .. }) = snapshot::take(server, ANSWER_WAIT_MAX) {
        complain(&format!("{server} has written no snapshot, so its start will take longer: {text}"));
    }
}

/// Fails if the restart of server `id` could stop its group.
fn check_others(leader: &mut Leader, id: u64) -> Result<(), Failed> {
    let begun = Instant::now();
    // The other servers report a restarted server as missing until they have heard from it.
    while let Some(problem) = problem_of_others(leader, id)? {
        if begun.elapsed() >= REPORTS_WAIT_MAX {
            return Err(Failed::not_executed(format!(
                "{problem}. Solve this first: otherwise, the restart of server {id} could stop the cluster"
            )));
        }
        pause();
    }
    Ok(())
}

/// Checks whether another voter has a problem that could stop the cluster while server `id` restarts, and
/// returns that problem.
fn problem_of_others(leader: &mut Leader, id: u64) -> Result<Option<String>, Failed> {
    let Frame::Bulk(json) = leader.ask(&["SERVERS"])? else { return Ok(None) };
    let view: Value =
        serde_json::from_slice(&json).map_err(|error| Failed::not_executed(error.to_string()))?;
    let servers = view["servers"].as_array().into_iter().flatten();
    let others = servers.filter(|server| server["id"] != id && server["is_voter"] == true);
    let mut problems = others.filter_map(|server| {
        let is_dangerous = |problem: &&Value| {
            let kind = Kind::ALL.iter().find(|kind| problem["name"] == kind.name());
            kind.is_none_or(|kind| kind.endangers_restarts())
        };
        let problem = server["report"]["problems"].as_array()?.iter().find(is_dangerous)?;
        Some(format!("server {} has a problem: {}", server["id"], problem["text"].as_str()?))
    });
    Ok(problems.next())
}

/// The newest version of any server or of this binary.
fn newest(reports: &[Report]) -> String {
    let versions = members(reports).map(|member| &*member.version).chain([env!("CARGO_PKG_VERSION")]);
    versions.max_by_key(|version| numbers(version)).unwrap_or_default().to_owned()
}

fn members(reports: &[Report]) -> impl Iterator<Item = &Member> {
    reports.iter().flat_map(|report| &report.members)
}

/// The numbers of a version, for comparisons: `0.10.2` is newer than `0.9.0`.
fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect()
}

/// The next server to upgrade. Leaders come last, so that leadership moves as rarely as possible.
fn choose<'a>(reports: &'a [Report], to: &str) -> Option<&'a Member> {
    let leads = |member: &Member| reports.iter().filter(|report| report.leader == member.id).count();
    let outdated = members(reports).filter(|member| member.version != to);
    outdated.min_by_key(|member| (leads(member), member.id))
}

/// Waits until this server is back with another binary, and returns the version of that binary.
fn wait_for(leader: &mut Leader, before: &Member, patience: Duration) -> Result<String, Failed> {
    let begun = Instant::now();
    let (mut was_down, mut installed_at) = (false, None::<Instant>);
    loop {
        let installed_for = installed_at.map(|at| at.elapsed()).unwrap_or_default();
        // While the server restarts, there may briefly be no leader.
        if let Ok(report) = leader.report()
            && let Some(now) = report.member(before.id)
        {
            let is_up = now.health == "up";
            if now.version != before.version {
                if has_caught_up(now, installed_for) {
                    return Ok(now.version.clone());
                }
                installed_at.get_or_insert_with(Instant::now);
            } else if is_up && was_down {
                let (id, version) = (now.id, &now.version);
                complain(&format!(
                    "server {id} is back, but still runs quorate {version}: install the new version"
                ));
            }
            was_down = !is_up;
        }
        if begun.elapsed() >= patience {
            let text = format!("server {} is not back yet. Run this command again when it is", before.id);
            return Err(Failed::unknown(text));
        }
        pause();
    }
}

/// Whether the new process of this member has caught up. The leader learns the version when that process
/// connects. After a quick restart, the member is then still `up` because of the old process's last answer.
fn has_caught_up(member: &Member, installed_for: Duration) -> bool {
    member.health == "up" && Duration::from_millis(member.seen_ms) < installed_for
}

/// Raises the format level of all groups. In a sharded cluster, no group begins unless all servers are up and
/// run one version: otherwise a machine could neither go back nor finish.
fn finish_all(leaders: &mut [Leader], patience: Duration) -> Result<(), Failed> {
    let is_sharded = leaders.len() > 1;
    if is_sharded {
        let reports = in_each(leaders, |_, leader| all_up(leader))?;
        let newest = members(&reports).map(|member| &*member.version).max_by_key(|version| numbers(version));
        if let Some(Member { id, version, .. }) = choose(&reports, newest.unwrap_or_default()) {
            let text = format!("server {id} still runs quorate {version}: run `quorate upgrade next` first");
            return Err(Failed::not_executed(text));
        }
    }
    let name = |at: usize| if is_sharded { format!("group {}: ", at + 1) } else { String::new() };
    in_each(leaders, |at, leader| Ok(print(format!("{}done: {}\n", name(at), finish(leader, patience)?))?))
        .map(drop)
}

/// Raises the format level of one group, and returns what its leader says about that.
fn finish(leader: &mut Leader, patience: Duration) -> Result<String, Failed> {
    let begun = Instant::now();
    loop {
        let reply = leader.ask(&["MEMBERS", "FINISH-UPGRADE"])?;
        let Begun { state, says, .. } = Begun::parse(&reply).map_err(Failed::unknown)?;
        if state == "done" {
            return Ok(says.join("\n"));
        }
        if begun.elapsed() >= patience {
            return Err(Failed::unknown(
                "no majority has stored the new format level yet: run this command again",
            ));
        }
        pause();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(versions: &[&str]) -> Report {
        let member = |(at, version): (usize, &&str)| Member {
            id: at as u64 + 1,
            version: (*version).to_owned(),
            ..Member::default()
        };
        Report { leader: 1, members: versions.iter().enumerate().map(member).collect(), ..Report::default() }
    }

    #[test]
    fn the_followers_are_upgraded_first_in_their_order() {
        let next = |versions: &[&str], to: &str| choose(&[report(versions)], to).map(|member| member.id);
        assert_eq!(next(&["1.9.0", "1.9.0", "1.9.0"], "1.10.0"), Some(2));
        assert_eq!(next(&["1.9.0", "1.10.0", "1.9.0"], "1.10.0"), Some(3));
        assert_eq!(next(&["1.9.0", "1.10.0", "1.10.0"], "1.10.0"), Some(1));
        assert_eq!(next(&["1.10.0", "1.10.0", "1.10.0"], "1.10.0"), None);
        assert_eq!(next(&["1.10.0", "1.10.0", "1.10.0"], "1.9.0"), Some(2), "on the way back");
    }

    #[test]
    fn an_answer_of_the_old_process_does_not_show_that_the_new_process_has_caught_up() {
        let member =
            |health: &str, seen_ms| Member { health: health.to_owned(), seen_ms, ..Member::default() };
        let installed_for = Duration::from_millis(100);
        assert!(!has_caught_up(&member("up", 900), installed_for));
        assert!(!has_caught_up(&member("behind", 10), installed_for));
        assert!(has_caught_up(&member("up", 10), installed_for));
    }

    #[test]
    fn the_newest_version_is_found_by_its_numbers() {
        assert_eq!(newest(&[report(&["1.9.0", "1.10.0", "1.9.12"])]), "1.10.0");
        assert_eq!(newest(&[report(&["0.0.1"])]), env!("CARGO_PKG_VERSION"));
    }
}
