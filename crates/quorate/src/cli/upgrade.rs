//! `quorate upgrade`: guides a rolling upgrade. The operator installs the new binary on one server after
//! another. This command names the next server, and waits until that server is back.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use quorate::Kind;
use quorate_replica::cluster::versions::LEVEL_MAX;
use quorate_resp::Frame;
use serde_json::Value;

use super::members::{Begun, Leader, Member, Report, transfer};
use super::{Failed, Target, complain, pause, print};

/// How long the leader may take to answer.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);

/// The longest wait for servers to stop reporting a problem that is over.
const REPORTS_WAIT_MAX: Duration = Duration::from_secs(10);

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
    /// server is back
    Next {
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
    let mut leader = Leader::new(target.access.servers, target.timeout.min(ANSWER_WAIT_MAX));
    match command {
        UpgradeCommand::Next { to } => next(&mut leader, to, target.timeout),
        UpgradeCommand::Finish => finish(&mut leader, target.timeout),
    }
}

fn next(leader: &mut Leader, to: Option<String>, patience: Duration) -> Result<(), Failed> {
    let report = leader.report()?;
    if let Some(member) = report.members.iter().find(|member| member.health != "up") {
        let (id, health) = (member.id, &member.health);
        let text = format!("server {id} is {health}: upgrade another server when all are up");
        return Err(Failed::not_executed(text));
    }
    let to = to.unwrap_or_else(|| newest(&report));
    let Some(member) = choose(&report, &to) else {
        let text = "If the cluster works well, run `quorate upgrade finish`. Until then, you can go back to the \
             older version";
        return Ok(print(format!("All servers run quorate {to}. {text}\n"))?);
    };
    let id = member.id;
    let begun = Instant::now();
    // The other servers report a restarted server as missing until they have heard from it.
    let problem = loop {
        match problem_of_others(leader, id)? {
            Some(_) if begun.elapsed() < REPORTS_WAIT_MAX => pause(),
            problem => break problem,
        }
    };
    if let Some(problem) = problem {
        let text = format!(
            "{problem}. Solve this first: otherwise, the restart of server {id} could stop the cluster"
        );
        return Err(Failed::not_executed(text));
    }
    if id == report.leader && report.members.len() > 1 {
        transfer(leader, ANSWER_WAIT_MAX)?;
    }
    let address = member.client().map_or_else(String::new, |client| format!(" ({client})"));
    let older = if member.version == to { " with an older format level" } else { "" };
    print(format!(
        "Server {id}{address} is next. It runs quorate {}{older}. Install quorate {to} there and restart the service\n",
        member.version
    ))?;
    let installed = wait_for(leader, member, patience)?;
    Ok(print(format!(
        "Server {id} runs quorate {installed} and has caught up. Continue with `quorate upgrade next`\n"
    ))?)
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
fn newest(report: &Report) -> String {
    let versions = report.members.iter().map(|member| &*member.version).chain([env!("CARGO_PKG_VERSION")]);
    versions.max_by_key(|version| numbers(version)).unwrap_or_default().to_owned()
}

/// The numbers of a version, for comparisons: `0.10.2` is newer than `0.9.0`.
fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect()
}

/// The next server to upgrade: a server whose version is not `to`, or that supports a lower format level than
/// another binary of that version. The leader comes last, so that the leadership moves only once.
fn choose<'a>(report: &'a Report, to: &str) -> Option<&'a Member> {
    let own_level = (to == env!("CARGO_PKG_VERSION")).then_some(u64::from(LEVEL_MAX));
    let upgraded = report.members.iter().filter(|member| member.version == to);
    let level = upgraded.map(|member| member.level_max).fold(own_level, Option::max);
    let is_older = |member: &Member| member.level_max.is_some() && member.level_max < level;
    let others = report.members.iter().filter(|member| member.version != to || is_older(member));
    others.min_by_key(|member| (member.id == report.leader, member.id))
}

/// Waits until this server is back with another binary, and returns the version of that binary.
fn wait_for(leader: &mut Leader, before: &Member, patience: Duration) -> Result<String, Failed> {
    let begun = Instant::now();
    let mut was_down = false;
    loop {
        // While the server restarts, there may briefly be no leader.
        if let Ok(report) = leader.report()
            && let Some(now) = report.member(before.id)
        {
            let is_up = now.health == "up";
            let has_other_level =
                now.level_max.zip(before.level_max).is_some_and(|(now, before)| now != before);
            if is_up && (now.version != before.version || has_other_level) {
                return Ok(now.version.clone());
            }
            if is_up && was_down {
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

fn finish(leader: &mut Leader, patience: Duration) -> Result<(), Failed> {
    let begun = Instant::now();
    loop {
        let reply = leader.ask(&["MEMBERS", "FINISH-UPGRADE"])?;
        let Begun { state, says, .. } = Begun::parse(&reply).map_err(Failed::unknown)?;
        if state == "done" {
            return Ok(print(format!("done: {}\n", says.join("\n")))?);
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
        let next = |versions: &[&str], to: &str| choose(&report(versions), to).map(|member| member.id);
        assert_eq!(next(&["1.9.0", "1.9.0", "1.9.0"], "1.10.0"), Some(2));
        assert_eq!(next(&["1.9.0", "1.10.0", "1.9.0"], "1.10.0"), Some(3));
        assert_eq!(next(&["1.9.0", "1.10.0", "1.10.0"], "1.10.0"), Some(1));
        assert_eq!(next(&["1.10.0", "1.10.0", "1.10.0"], "1.10.0"), None);
        assert_eq!(next(&["1.10.0", "1.10.0", "1.10.0"], "1.9.0"), Some(2), "on the way back");
    }

    #[test]
    fn programs_with_the_same_version_are_told_apart_by_their_levels() {
        let next = |version: &str, levels: [Option<u64>; 3]| {
            let mut report = report(&[version; 3]);
            report.members.iter_mut().zip(levels).for_each(|(member, level)| member.level_max = level);
            choose(&report, version).map(|member| member.id)
        };
        assert_eq!(next("0.2.0", [Some(11), Some(11), Some(10)]), Some(3));
        assert_eq!(
            next("0.2.0", [Some(11), None, Some(11)]),
            None,
            "an unknown level is no reason for a restart"
        );
        assert_eq!(next(env!("CARGO_PKG_VERSION"), [Some(1); 3]), Some(2), "this program has a newer level");
        assert_eq!(next(env!("CARGO_PKG_VERSION"), [Some(LEVEL_MAX.into()); 3]), None);
    }

    #[test]
    fn the_newest_version_is_found_by_its_numbers() {
        assert_eq!(newest(&report(&["1.9.0", "1.10.0", "1.9.12"])), "1.10.0");
        assert_eq!(newest(&report(&["0.0.1"])), env!("CARGO_PKG_VERSION"));
    }
}
