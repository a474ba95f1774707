//! `ROLE`, `TIME`, `WAIT`, `WAITAOF`, `BGSAVE`, `LASTSAVE` and `SLOWLOG`.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_raft::Role;
use quorate_replica::cluster::members::quorum;
use quorate_replica::command::ReplyError;
use quorate_replica::{Event, Standing};

use super::{Call, CommandError, Outcome, cluster, integer, is_word, watcher};
use crate::config::PortKind;
use crate::figures::slow_commands::SlowCommand;
use crate::server::Server;

/// `ROLE`. Some clients of Sentinels accept only a master, and others only a replica. Every server accepts
/// every command, so the port decides the role. The plain port says master, unless Redis Sentinels have
/// assigned another role. The port of `--sentinel-listen` says replica.
pub(super) fn role(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    if call.client.port == PortKind::Cluster
        && let Ok(map) = cluster::map(call.server)
    {
        map.role(&mut call.reply());
        return Ok(Outcome::Answered);
    }
    let status = call.server.replica.status();
    let offset = i64::try_from(status.applied).unwrap_or(i64::MAX);
    let leader = status.leader.filter(|leader| *leader != status.id);
    let leader = leader.and_then(|leader| call.server.peers.client_address(leader));
    let replicas = call.server.peers.client_addresses();
    let (is_master, master) = match call.client.port {
        PortKind::Plain if call.server.replica.loading().is_none() => {
            let named = watcher::master(call.server);
            (named.is_none(), named)
        }
        PortKind::Cluster => (status.role == Role::Leader, leader),
        PortKind::Plain | PortKind::Sentinel => (false, leader),
    };
    let mut reply = call.reply();
    if is_master {
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(offset);
        reply.array(replicas.len());
        for address in replicas {
            reply.array(3);
            reply.bulk(address.host.as_bytes());
            reply.bulk(address.port.to_string().as_bytes());
            reply.bulk(offset.to_string().as_bytes());
        }
        return Ok(Outcome::Answered);
    }
    reply.array(5);
    reply.bulk(b"slave");
    match master {
        Some(address) => {
            reply.bulk(address.host.as_bytes());
            reply.integer(i64::from(address.port));
            reply.bulk(b"connected");
            reply.integer(offset);
        }
        None => {
            reply.bulk(b"");
            reply.integer(0);
            reply.bulk(b"connect");
            reply.integer(-1);
        }
    }
    Ok(Outcome::Answered)
}

/// `BGSAVE [SCHEDULE]`: takes a snapshot of this server's state. A snapshot that is in progress is finished
/// first. `INFO persistence` shows its progress.
pub(super) fn bgsave(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let is_plain = match &call.arguments[1..] {
        [] => true,
        [word] => is_word(word, "schedule"),
        _ => false,
    };
    if !is_plain {
        return Err(CommandError::Syntax);
    }
    call.check_loaded()?;
    let status = call.server.replica.status();
    if status.standing != Standing::Member {
        let why = "this server is not a member of a cluster; see quorate_notice in INFO".to_owned();
        return Err(CommandError::Reply(ReplyError::NotServing(why)));
    }
    call.server.inbox.event(Event::TakeSnapshot);
    let is_taking = status.snapshots.taking.is_some();
    call.reply().simple(if is_taking { "Background saving scheduled" } else { "Background saving started" });
    Ok(Outcome::Answered)
}

/// `LASTSAVE`: the replicated time in the newest snapshot of this server, in seconds since 1970.
pub(super) fn lastsave(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.check_loaded()?;
    let seconds = last_save_seconds(call.server, call.server.replica.status().snapshots.time_ms);
    call.reply().integer(i64::try_from(seconds).unwrap_or(i64::MAX));
    Ok(Outcome::Answered)
}

/// The time of the newest snapshot in seconds. Before the first snapshot, this is the start time of the
/// process, as in Redis.
pub(super) fn last_save_seconds(server: &Server, snapshot_ms: u64) -> u64 {
    match snapshot_ms {
        0 => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            now.saturating_sub(server.process.started.elapsed()).as_secs()
        }
        time_ms => time_ms / 1_000,
    }
}

/// `TIME`: this server's clock.
pub(super) fn time(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(now.as_secs().to_string().as_bytes());
    reply.bulk(now.subsec_micros().to_string().as_bytes());
    Ok(Outcome::Answered)
}

/// The number of servers that have stored a write before its client gets the answer.
fn durable_copies(call: &Call<'_>) -> i64 {
    let members = call.server.replica.status().members.len();
    i64::try_from(quorum(members)).unwrap_or(i64::MAX)
}

/// `WAIT numreplicas timeout`. Every acknowledged write is on a majority of the servers already, so there is
/// nothing to wait for.
pub(super) fn wait(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    integer(call.argument(1))?;
    check_timeout(call.argument(2))?;
    let others = durable_copies(call) - 1;
    call.reply().integer(others);
    Ok(Outcome::Answered)
}

/// `WAITAOF numlocal numreplicas timeout`. One disk of the majority counts as the local disk.
pub(super) fn waitaof(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let local = integer(call.argument(1))?;
    integer(call.argument(2))?;
    check_timeout(call.argument(3))?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::err("value is out of range, must be between 0 and 1"));
    }
    let copies = durable_copies(call);
    let mut reply = call.reply();
    reply.array(2);
    reply.integer(1);
    reply.integer(copies - 1);
    Ok(Outcome::Answered)
}

fn check_timeout(argument: &[u8]) -> Result<(), CommandError> {
    let timeout = quorate_resp::parse_integer(argument)
        .ok_or_else(|| CommandError::err("timeout is not an integer or out of range"))?;
    if timeout < 0 { Err(CommandError::err("timeout is negative")) } else { Ok(()) }
}

/// `SLOWLOG GET [count]`.
pub(super) fn slowlog_get(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let count = match &call.arguments[2..] {
        [] => 10,
        [count] => quorate_resp::parse_integer(count).unwrap_or(i64::MIN),
        _ => return Err(CommandError::Syntax),
    };
    if count < -1 {
        return Err(CommandError::err("count should be greater than or equal to -1"));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let commands: Vec<SlowCommand> = call.server.figures.slow_commands.latest(count);
    let mut reply = call.reply();
    reply.array(commands.len());
    for command in commands {
        reply.array(6);
        reply.integer(command.id);
        reply.integer(command.unix_s);
        reply.integer(command.took_us);
        reply.array(command.words.len());
        command.words.iter().for_each(|word| reply.bulk(word));
        reply.bulk(command.address.as_bytes());
        reply.bulk(&command.client);
    }
    Ok(Outcome::Answered)
}

/// `SLOWLOG LEN`.
pub(super) fn slowlog_len(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let count = i64::try_from(call.server.figures.slow_commands.latest(usize::MAX).len()).unwrap_or(i64::MAX);
    call.reply().integer(count);
    Ok(Outcome::Answered)
}

/// `SLOWLOG RESET`.
pub(super) fn slowlog_reset(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.server.figures.slow_commands.clear();
    call.ok()
}
