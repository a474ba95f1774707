//! `quorate status`: whether the cluster serves, in one sentence, then one line for each server.

mod indexes;
pub(super) mod overview;
mod sharded;
mod supervisors;
mod users;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use quorate::{Kind, degrades, with_host_names};
use quorate_basis::address::Address;
use quorate_basis::backup_ages::BackupAges;
use quorate_basis::verdict::{Condition, ServingGroup, Verdict};
use quorate_basis::wording;
use quorate_supervisor::diagnosis::Diagnosis;
use quorate_tool::groups::expected::WRONG_GROUP;
use serde_json::{Value, json};

use super::databases;
use super::members::{Leader, Member, Report};
use super::user_list::UserList;
use super::{
    DEMO_SERVERS, EXIT_NOT_EXECUTED, Failed, Info, STATUS_WAIT_MAX, Target, ask, exit, machines, pause,
    print, table,
};

/// The longest wait for a new leader to learn how much of the log its followers have.
const SETTLING_MAX: Duration = Duration::from_secs(1);

/// The longest wait for servers to stop reporting a problem that is over.
const REPORTS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The time between two looks while the supervisors report a problem that no server sees.
const SUPERVISORS_ASK_EVERY: Duration = Duration::from_millis(500);

/// Problems of the cluster as a whole. A server may still report them when the cluster serves again.
const OF_CLUSTER: [Kind; 4] = [Kind::NoMajority, Kind::NoLeader, Kind::ServersMissing, Kind::ServersApart];

/// The beginning of the error if this client does not trust the certificate of a server.
const BAD_CERTIFICATE: &str = "invalid peer certificate";

/// The time between two updates of `--watch`.
pub(super) const WATCH_EVERY: Duration = Duration::from_secs(1);
/// Moves the cursor of a terminal to the top left corner, and deletes everything after it.
pub(super) const CLEAR: &str = "\x1b[H\x1b[J";

/// The heading of each column, and the field of `INFO` that it shows.
const COLUMNS: [(&str, &str); 12] = [
    ("ID", "raft_id"),
    ("ROLE", "raft_role"),
    ("TERM", "raft_term"),
    ("LEADER", "raft_leader"),
    ("COMMIT", "raft_commit"),
    ("APPLIED", "raft_applied"),
    ("SNAPSHOT", "raft_snapshot"),
    ("KEYS", "quorate_keys"),
    ("SESSIONS", "quorate_sessions"),
    ("DISK-FREE", "quorate_disk_free_human"),
    ("DIGEST", "quorate_digest"),
    ("STANDING", "quorate_standing"),
];

/// The arguments of `quorate status`.
#[derive(Args, Debug)]
#[command(mut_arg("servers", |servers| servers.help("Client addresses of the servers to show")))]
#[command(mut_arg("timeout", |timeout| timeout.help("How long to wait for each server. Capped at 2s")))]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    target: Target,
    /// Shows the status again every second, until Ctrl-C
    #[arg(long)]
    watch: bool,
    /// Prints one JSON object, with all fields of INFO for each server
    #[arg(long)]
    json: bool,
    /// The settings of this machine, if the addresses of the servers come from them.
    #[arg(skip)]
    pub(crate) settings: Option<PathBuf>,
}

/// Succeeds if the cluster serves.
pub(crate) fn status(args: &StatusArgs) -> ExitCode {
    if let Err(error) = args.target.read_secrets() {
        return exit(Err(error.into()));
    }
    let wait = args.target.timeout.min(STATUS_WAIT_MAX);
    loop {
        let Outcome { text, is_serving, .. } = look_until_settled(args, wait);
        // On a terminal, the new text replaces the old one.
        let clear = if args.watch && !args.json && std::io::stdout().is_terminal() { CLEAR } else { "" };
        let is_printed = print(format!("{clear}{text}")).is_ok();
        if !args.watch || !is_printed {
            return if is_printed && is_serving {
                ExitCode::SUCCESS
            } else {
                ExitCode::from(EXIT_NOT_EXECUTED)
            };
        }
        super::wait(WATCH_EVERY);
    }
}

/// The outer result says whether the cluster serves. The inner result is the leader's report on the members,
/// which fails if the leader has no free connection.
type Serving = Result<Result<Report, Failed>, Failed>;

/// Asks all of these servers at the same time.
fn ask_infos(servers: &[Address], wait: Duration) -> Vec<Result<Info, String>> {
    let ask_info = |server| Info::parse(&ask(server, &["INFO", "default", "machines", "indexes"], wait)?);
    std::thread::scope(|scope| {
        let ask = |server| scope.spawn(move || ask_info(server).map_err(|error| error.to_string()));
        let asked: Vec<_> = servers.iter().map(ask).collect();
        asked.into_iter().map(|asked| asked.join().expect("asking does not panic")).collect()
    })
}

/// Collects the `INFO` of each server, and the leader's report. `infos` are the first replies to `INFO`.
fn ask_all(
    servers: &[Address],
    mut infos: Vec<Result<Info, String>>,
    wait: Duration,
) -> (Vec<Result<Info, String>>, Serving) {
    let begun = Instant::now();
    loop {
        if !infos.iter().any(Result::is_ok) {
            return (infos, Err(Failed::not_executed("")));
        }
        // Begin with the servers that have answered `INFO`. A silent server would use up the time for all.
        let mut order: Vec<(&Address, &Result<Info, String>)> = servers.iter().zip(&infos).collect();
        order.sort_by_key(|(_, info)| info.is_err());
        let serving = read(Leader::new(order.into_iter().map(|(server, _)| server.clone()).collect(), wait));
        // After a restart, the cluster may serve while some servers still report a missing leader or missing
        // servers. Ask again until those reports have ended.
        let is_past = |(name, _): (&str, &str)| OF_CLUSTER.iter().any(|kind| kind.name() == name);
        let is_contradicted = infos.iter().flatten().any(|info| info.problems().any(is_past));
        let report = serving.iter().flatten().next();
        let are_up = report.is_some_and(|report| report.members.iter().all(|member| member.health == "up"));
        if !(is_contradicted && are_up) || begun.elapsed() >= REPORTS_WAIT_MAX {
            return (infos, serving);
        }
        pause();
        infos = ask_infos(servers, wait);
    }
}

/// Asks the members that are up but have not been asked yet. Returns the `INFO` of those that answer.
fn unasked(report: &Report, infos: &[Result<Info, String>], wait: Duration) -> Vec<(Address, Info)> {
    let members = report.members.iter().filter(|member| member.health == "up");
    let servers: Vec<Address> =
        members.filter(|member| !has_answered(infos, member.id)).filter_map(Member::client).collect();
    let infos = ask_infos(&servers, wait);
    servers.into_iter().zip(infos).filter_map(|(server, info)| Some((server, info.ok()?))).collect()
}

fn has_answered(infos: &[Result<Info, String>], id: u64) -> bool {
    infos.iter().flatten().any(|info| info.text("raft_id") == id.to_string())
}

/// The result of one look at the cluster.
struct Outcome {
    text: String,
    is_serving: bool,
    /// All groups are healthy, but the supervisors report a problem. They may not know yet that it is over.
    is_contradicted: bool,
}

fn look_until_settled(args: &StatusArgs, wait: Duration) -> Outcome {
    let begun = Instant::now();
    loop {
        let outcome = std::thread::scope(|scope| {
            let asked = scope.spawn(|| machines::diagnose(args.settings.as_deref()?));
            look(args, wait, || asked.join().expect("asking does not panic"))
        });
        if !outcome.is_contradicted || args.watch || begun.elapsed() >= REPORTS_WAIT_MAX {
            return outcome;
        }
        super::wait(SUPERVISORS_ASK_EVERY);
    }
}

/// `direct` waits for the diagnosis from the supervisors themselves.
fn look(args: &StatusArgs, wait: Duration, direct: impl FnOnce() -> Option<Diagnosis>) -> Outcome {
    let access = &args.target.access.located();
    // Unless the cluster is sharded, these replies are all that is needed.
    let infos = access.groups.is_none().then(|| ask_infos(&access.servers, wait));
    let are_several = infos
        .as_ref()
        .is_none_or(|infos| infos.iter().flatten().any(|info| info.number("quorate_groups") > 1));
    let count = if are_several { args.target.count_groups() } else { 1 };
    if count > 1 {
        return sharded::look(&args.target, count, wait, args.json, direct);
    }
    let infos = infos.unwrap_or_else(|| ask_infos(&access.servers, wait));
    let group = GroupStatus::ask(access.group.unwrap_or(1), &access.servers, infos, wait);
    let answers: Vec<&Info> = group.answers().collect();
    let of_proxies = || answers.is_empty().then(|| supervisors::of_proxies(&access.ask_map(), 1)).flatten();
    let diagnosis = supervisors::diagnosis(direct(), &answers).or_else(of_proxies);
    let of_group = group.verdict(diagnosis.as_ref());
    // The problems of the machines may concern other groups than the one that was asked for.
    let verdict = match diagnosis.as_ref().filter(|_| access.group.is_none()) {
        Some(diagnosis) => supervisors::verdict(diagnosis, of_group.clone()),
        None => of_group.clone(),
    };
    let mut notes = diagnosis.as_ref().map(|it| supervisors::notes(it, &answers)).unwrap_or_default();
    notes.extend(group.ask_users(wait).as_ref().and_then(users::note_on_functions));
    let mut search = indexes::report([answers.clone()].into_iter());
    notes.append(&mut search.notes);
    let is_contradicted = of_group.is_healthy() && verdict != of_group;
    let databases = databases::figures([answers].into_iter());
    let backups = group.backups().unwrap_or_default();
    let text = match args.json {
        true => {
            let mut status = group.to_json(&verdict);
            status["databases"] = json!(databases);
            status["search"] = json!(search);
            status["backups"] = json!(backups);
            status["notes"] = notes.into();
            format!("{status}\n")
        }
        false => {
            lines([verdict.to_string()].into_iter().chain(notes))
                + &group.describe(diagnosis.as_ref())
                + &databases::describe_in_status(&databases)
                + &indexes::describe(&search)
                + &describe_backups(backups)
        }
    };
    Outcome { text, is_serving: group.serving.is_ok(), is_contradicted }
}

/// Empty if the cluster has recorded neither a backup nor a verification.
fn describe_backups(ages: BackupAges) -> String {
    if ages == BackupAges::default() { String::new() } else { format!("\n{ages}\n") }
}

fn lines(texts: impl IntoIterator<Item = String>) -> String {
    texts.into_iter().map(|line| line + "\n").collect()
}

/// What the servers of one group say. The methods take the diagnosis if supervisors run. They then leave the
/// causes and the advice to that diagnosis, which names each cause once for all groups.
struct GroupStatus {
    number: u8,
    servers: Vec<Address>,
    infos: Vec<Result<Info, String>>,
    serving: Serving,
}

impl GroupStatus {
    /// `infos` are the first replies of these servers to `INFO`.
    fn ask(number: u8, servers: &[Address], infos: Vec<Result<Info, String>>, wait: Duration) -> Self {
        let (mut infos, serving) = ask_all(servers, infos, wait);
        let mut servers = servers.to_vec();
        if let Ok(Ok(report)) = &serving {
            for (server, info) in unasked(report, &infos, wait) {
                servers.push(server);
                infos.push(Ok(info));
            }
        }
        Self { number, servers, infos, serving }
    }

    fn answers(&self) -> impl Iterator<Item = &Info> {
        self.infos.iter().flatten()
    }

    /// `None` if the group does not serve, or this client may not see its users.
    fn ask_users(&self, wait: Duration) -> Option<UserList> {
        let (server, _) = self.servers.iter().zip(&self.infos).find(|(_, info)| info.is_ok())?;
        self.serving.is_ok().then(|| users::ask_for(server, wait)).flatten()
    }

    /// What the leader, or else any server, has recorded about backups.
    fn backups(&self) -> Option<BackupAges> {
        self.answers().min_by_key(|info| info.text("raft_role") != "leader").map(Info::backup_ages)
    }

    fn verdict(&self, diagnosis: Option<&Diagnosis>) -> Verdict {
        let Self { servers, infos, serving, .. } = self;
        // A read succeeds even while all writes are refused, so look for that problem separately.
        let refusal =
            self.answers().flat_map(Info::problems).find(|(name, _)| *name == Kind::DataRefused.name());
        let Verdict { condition, reason } = match serving {
            Ok(_) if let Some((_, refusal)) = refusal => Condition::NotAcceptingData.because(refusal),
            Ok(Ok(report)) if diagnosis.is_some() => {
                let refusing = refusing(report, servers, infos);
                let behind = report.members.iter().filter(|it| it.vote == "voter" && it.health == "behind");
                let behind: String = behind.map(|it| format!(" Server {} is catching up.", it.id)).collect();
                let Verdict { condition, reason } = summary(report, infos, &refusing);
                condition.because(reason + &behind + &refusing)
            }
            Ok(Ok(report)) => health(report, infos, &refusing(report, servers, infos)),
            Ok(Err(Failed { text, .. })) => Condition::Degraded
                .because(format!("the cluster serves, but its leader does not answer: {text}")),
            Err(failed) if failed.text.starts_with("NOPERM") => Condition::Unknown.because(format!(
                "{}. `quorate status` needs a user with +info, +dbsize and +members|list",
                failed.text.trim_end_matches('.')
            )),
            Err(_) if let Some(refusal) = refusal_of_client(infos) => Condition::Unknown.because(refusal),
            Err(_) if diagnosis.is_some() && self.answers().next().is_none() => {
                Condition::NotServing.because("no server answers.")
            }
            Err(failed) => Condition::NotServing.because(reason(servers, infos, &failed.text)),
        };
        condition.because(diagnosis.map(|it| with_host_names(&reason, &it.names)).unwrap_or(reason))
    }

    fn to_json(&self, verdict: &Verdict) -> Value {
        let describe = |(server, info): (&Address, &Result<Info, String>)| match info {
            Ok(info) => json!({ "server": server.to_string(), "info": info }),
            Err(error) => json!({ "server": server.to_string(), "error": error }),
        };
        let all: Vec<_> = self.servers.iter().zip(&self.infos).map(describe).collect();
        json!({ "serving": self.serving.is_ok(), "verdict": verdict.to_string(), "servers": all })
    }

    /// The table of the servers, and their problems.
    fn describe(&self, diagnosis: Option<&Diagnosis>) -> String {
        let is_explained = diagnosis.is_some_and(|diagnosis| diagnosis.explained.contains(&self.number));
        if is_explained && self.answers().next().is_none() {
            return String::new();
        }
        let have_all_answered = matches!(&self.serving, Ok(Ok(report))
            if report.members.iter().all(|member| has_answered(&self.infos, member.id)));
        let cell = |info: &Info, field: &str| {
            let host =
                diagnosis.filter(|_| field == "raft_leader").and_then(|it| it.names.get(&info.number(field)));
            host.map_or(info.text(field), String::as_str).to_owned()
        };
        let mut rows = vec![
            std::iter::once("SERVER").chain(COLUMNS.map(|(heading, _)| heading)).map(str::to_owned).collect(),
        ];
        let mut notes = Vec::new();
        for (server, info) in self.servers.iter().zip(&self.infos) {
            match info {
                Err(error) if have_all_answered => {
                    notes.push(format!(
                        "{server}: {error}. All members answer at other addresses: leave this address out of \
                         --servers"
                    ));
                    continue;
                }
                Err(error) if !is_explained => notes.push(format!("{server}: {error}")),
                Ok(info) if diagnosis.is_none() => {
                    notes.extend(info.problems().map(|(name, text)| format!("{server}: {name}: {text}")));
                }
                Ok(_) | Err(_) => {}
            }
            let cells =
                COLUMNS.map(|(_, field)| info.as_ref().map_or("-".to_owned(), |info| cell(info, field)));
            rows.push(std::iter::once(server.to_string()).chain(cells).collect());
        }
        table(&rows) + &lines(notes)
    }
}

/// Reads from the cluster, which proves that it serves, and returns what the leader says about the members.
fn read(mut leader: Leader) -> Serving {
    leader.ask(&["DBSIZE"])?;
    let begun = Instant::now();
    loop {
        let report = match leader.report() {
            Ok(report) => report,
            Err(failed) => return Ok(Err(failed)),
        };
        let is_settled = report.members.iter().all(|member| member.health != "behind");
        if is_settled || begun.elapsed() >= SETTLING_MAX {
            return Ok(Ok(report));
        }
        pause();
    }
}

/// Describes the members that are up but do not answer this client. The other servers cannot notice that.
fn refusing(report: &Report, servers: &[Address], infos: &[Result<Info, String>]) -> String {
    let members =
        report.members.iter().filter(|member| member.health == "up" && !has_answered(infos, member.id));
    let refusals = members.filter_map(|member| {
        let address = member.client()?;
        let error = servers.iter().zip(infos).find(|(server, _)| **server == address)?.1.as_ref().err()?;
        Some(format!(" Server {} does not answer clients: {}.", member.id, error.trim_end_matches('.')))
    });
    refusals.collect()
}

/// The state of a cluster that serves: `Healthy: 3 of 3 servers are up, 1 may fail.`
fn summary(report: &Report, infos: &[Result<Info, String>], refusing: &str) -> Verdict {
    let voters = report.members.iter().filter(|member| member.vote == "voter");
    let (up, others): (Vec<&Member>, Vec<&Member>) = voters.partition(|member| member.health == "up");
    let (up, all) = (up.len() as u64, (up.len() + others.len()) as u64);
    let leader = infos.iter().flatten().find(|info| info.number("raft_id") == report.leader);
    let told = leader.and_then(|info| info.text("quorate_servers_may_fail").parse().ok());
    let may_fail = up.saturating_sub(report.quorum).min(told.unwrap_or(u64::MAX));
    let is_degraded = infos.iter().flatten().flat_map(Info::problems).any(|(name, _)| degrades(name));
    Verdict::of_group(ServingGroup {
        voters: all,
        up,
        may_fail,
        has_problem: is_degraded || !refusing.is_empty(),
    })
}

/// The [`summary`], and what to do about each voter that is not up.
fn health(report: &Report, infos: &[Result<Info, String>], refusing: &str) -> Verdict {
    let others: Vec<&Member> =
        report.members.iter().filter(|it| it.vote == "voter" && it.health != "up").collect();
    let leader = infos.iter().flatten().find(|info| info.number("raft_id") == report.leader);
    let problems = problems(infos, others.is_empty());
    let Verdict { condition, reason: mut text } = summary(report, infos, refusing);
    for Member { id, health, .. } in others {
        let answers = has_answered(infos, *id);
        text.push_str(&match (health.as_str(), report.command(*id)) {
            ("down", _) if answers => {
                let told = leader
                    .and_then(|info| info.problems().find(|(name, _)| *name == Kind::ServersMissing.name()));
                let cause = told.map_or("repair the network", |(_, text)| text);
                format!(
                    " Server {id} runs, but the leader, server {}, does not hear it: {cause}.",
                    report.leader
                )
            }
            ("down", _) => format!(" Server {id} is down: start it."),
            ("refused", Some(command)) => {
                format!(" Server {id} has lost its data directory: run `{command}`.")
            }
            _ => format!(" Server {id} is catching up."),
        });
    }
    text.push_str(refusing);
    if !problems.is_empty() {
        text.push_str(&format!(" Problems: {problems}."));
    }
    condition.because(text)
}

/// Lists the problems, such as `disk-low on server 2; limits-differ on servers 1 and 3`. A missing server is
/// left out, because the verdict already names it.
fn problems(infos: &[Result<Info, String>], are_all_up: bool) -> String {
    let mut servers: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for info in infos.iter().flatten() {
        for (name, _) in
            info.problems().filter(|(name, _)| are_all_up || *name != Kind::ServersMissing.name())
        {
            servers.entry(name).or_default().push(info.number("raft_id"));
        }
    }
    let texts = servers.into_iter().map(|(name, ids)| format!("{name} on {}", wording::servers(ids)));
    texts.collect::<Vec<_>>().join("; ")
}

/// The reason if every server refuses this client: it has not logged in, does not trust their certificates,
/// or expects another group. The cluster may still serve other clients.
fn refusal_of_client(infos: &[Result<Info, String>]) -> Option<String> {
    if infos.iter().any(Result::is_ok) {
        return None;
    }
    let mut errors = infos.iter().filter_map(|info| info.as_ref().err());
    if let Some(error) = errors.clone().find(|error| error.starts_with(WRONG_GROUP)) {
        return Some(error.clone());
    }
    if let Some(error) = errors.clone().find(|error| error.starts_with(BAD_CERTIFICATE)) {
        return Some(format!(
            "this client does not accept the servers: {error}. See --ca, and --tls-names in the settings of the servers"
        ));
    }
    if let Some(error) = errors.clone().find(|error| error.contains("received fatal alert")) {
        let advice = if error.contains("--cert") { "" } else { ". See --cert" };
        return Some(format!("the servers do not accept the certificate of this client: {error}{advice}"));
    }
    let refusal = errors.find(|text| has_class(text))?.trim_end_matches('.');
    if refusal.starts_with("TRYAGAIN") {
        return Some(format!("the servers cannot check a login yet: {refusal}"));
    }
    let advice = match refusal.starts_with("WRONGPASS") {
        true => {
            "See --user and --password-file. Without them, a machine of the cluster logs in as admin: if that \
             password has changed, write it into the file admin-password"
        }
        false => "See --ca, --user and --password-file, or run this as root on a machine of the cluster",
    };
    Some(format!("the servers refuse this client: {refusal}. {advice}"))
}

/// Why the cluster does not serve. Prefers the explanation of a member, then that of any other server, and
/// last the error of the read.
fn reason(servers: &[Address], infos: &[Result<Info, String>], error: &str) -> String {
    let mut answers: Vec<&Info> = infos.iter().flatten().collect();
    if answers.is_empty() {
        let asked: Vec<String> = servers.iter().map(Address::to_string).collect();
        let advice = match asked.join(",") == DEMO_SERVERS {
            true => "To start a cluster of three on this machine: `quorate demo`",
            false => "Start the servers, or check --servers",
        };
        return format!("no server answers. {advice}");
    }
    answers.sort_by_key(|info| info.text("quorate_standing") != "member");
    let mut notices =
        answers.iter().map(|info| info.text("quorate_notice")).filter(|notice| !notice.is_empty());
    notices.next().unwrap_or(error).to_owned()
}

/// Whether this text is an error reply of a server, and not an error of the connection.
fn has_class(text: &str) -> bool {
    let class = text.split(' ').next().unwrap_or_default();
    class.len() > 2 && class.bytes().all(|byte| byte.is_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(quorum: u64, health: &[&str]) -> Report {
        let member = |(at, health): (usize, &&str)| Member {
            id: at as u64 + 1,
            vote: "voter".to_owned(),
            health: (*health).to_owned(),
            ..Member::default()
        };
        Report { quorum, members: health.iter().enumerate().map(member).collect(), ..Report::default() }
    }

    #[test]
    fn the_verdict_says_how_many_servers_may_fail() {
        assert_eq!(
            health(&report(2, &["up", "up", "up"]), &[], "").to_string(),
            "Healthy: 3 of 3 servers are up, 1 may fail."
        );
        assert_eq!(
            health(&report(1, &["up"]), &[], "").to_string(),
            "Healthy: 1 of 1 servers is up, none may fail."
        );
        assert_eq!(
            health(&report(3, &["up", "up", "down", "up", "behind"]), &[], "").to_string(),
            "Degraded: 3 of 5 servers are up, none may fail. Server 3 is down: start it. Server 5 is catching up."
        );
    }

    #[test]
    fn a_cluster_with_a_problem_is_not_healthy() {
        let info = |id: u64, problem: &str| {
            let text = format!("raft_id:{id}\r\nquorate_problem_{problem}:text\r\n");
            Ok(Info::parse(&quorate_resp::Frame::bulk(text)).unwrap())
        };
        let infos = [info(1, "limits-differ"), info(2, "disk-low"), info(3, "limits-differ")];
        assert_eq!(
            health(&report(2, &["up", "up", "up"]), &infos, "").to_string(),
            "Degraded: 3 of 3 servers are up, 1 may fail. Problems: disk-low on server 2; limits-differ on servers 1 and 3."
        );
        assert_eq!(
            health(&report(2, &["up", "up", "down"]), &[info(1, "servers-missing")], "").to_string(),
            "Degraded: 2 of 3 servers are up, none may fail. Server 3 is down: start it."
        );
    }

    #[test]
    fn a_member_knows_best_why_the_cluster_does_not_serve() {
        let info = |standing: &str, notice: &str| {
            let text = format!("quorate_standing:{standing}\r\nquorate_notice:{notice}\r\n");
            Ok(Info::parse(&quorate_resp::Frame::bulk(text)).unwrap())
        };
        let infos = [Err("refused".to_owned()), info("joining", "it waits"), info("member", "no majority")];
        let servers: Vec<Address> = DEMO_SERVERS.split(',').map(|server| server.parse().unwrap()).collect();
        assert_eq!(reason(&servers, &infos, "late"), "no majority");
        assert_eq!(reason(&servers, &infos[..2], "late"), "it waits");
        assert_eq!(reason(&servers, &[info("member", "")], "late"), "late");
        assert!(reason(&servers[..1], &infos[..1], "late").ends_with("check --servers"));
        assert!(reason(&servers, &infos[..1], "late").ends_with("`quorate demo`"));
        let refused = refusal_of_client(&[Err("NOAUTH log in".to_owned())]).unwrap();
        assert!(refused.starts_with("the servers refuse this client: NOAUTH log in"), "{refused}");
    }
}
