//! The answers to `MEMBERS`.

use quorate_raft::NodeId;
use quorate_replica::cluster::members::{MemberRow, MembersReply, MembersReport, WaitingRow};
use quorate_resp::Encoder;

/// Encodes the answer.
pub(crate) fn put(reply: &mut Encoder<'_>, members: &MembersReply) {
    match members {
        MembersReply::Report(report) => put_report(reply, report),
        MembersReply::Change { stage, index, says } => {
            reply.map(3);
            text(reply, "state", &stage.to_string());
            number(reply, "index", *index);
            texts(reply, "says", says);
        }
    }
}

fn put_report(reply: &mut Encoder<'_>, report: &MembersReport) {
    let MembersReport { leader, term, commit, index, quorum, voters, faults, .. } = report;
    reply.map(12);
    number(reply, "leader", leader.get());
    number(reply, "term", *term);
    number(reply, "commit", *commit);
    number(reply, "index", *index);
    number(reply, "voters", *voters);
    number(reply, "quorum", *quorum);
    number(reply, "faults", *faults);
    text(reply, "change", &report.change);
    number(reply, "transfer", report.transfer.map_or(0, NodeId::get));
    reply.bulk(b"members");
    reply.array(report.members.len());
    for row in &report.members {
        put_member(reply, row);
    }
    reply.bulk(b"waiting");
    reply.array(report.waiting.len());
    for row in &report.waiting {
        put_waiting(reply, row);
    }
    texts(reply, "notes", &report.notes);
}

fn put_member(reply: &mut Encoder<'_>, row: &MemberRow) {
    let (sent, total) = row.snapshot.unwrap_or_default();
    reply.map(15);
    number(reply, "id", row.id.get());
    text(reply, "role", if row.is_leader { "leader" } else { "follower" });
    text(reply, "standing", &row.standing.to_string());
    text(reply, "health", &row.health.to_string());
    number(reply, "replaces", row.replaces.map_or(0, NodeId::get));
    number(reply, "match", row.matched);
    number(reply, "lag", row.lag);
    number(reply, "seen-ms", row.seen_ms);
    number(reply, "snapshot-sent", sent);
    number(reply, "snapshot-bytes", total);
    text(reply, "address", &row.address);
    text(reply, "client", &row.client);
    text(reply, "version", &row.version);
    text(reply, "incarnation", &row.incarnation.to_string());
    number(reply, "level-max", row.level_max.into());
}

fn put_waiting(reply: &mut Encoder<'_>, row: &WaitingRow) {
    reply.map(5);
    number(reply, "id", row.id.get());
    text(reply, "incarnation", &row.incarnation.to_string());
    text(reply, "address", &row.address);
    number(reply, "seen-ms", row.seen_ms);
    text(reply, "command", &row.command);
}

fn number(reply: &mut Encoder<'_>, name: &str, value: u64) {
    reply.bulk(name.as_bytes());
    reply.integer(i64::try_from(value).unwrap_or(i64::MAX));
}

fn text(reply: &mut Encoder<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn texts(reply: &mut Encoder<'_>, name: &str, values: &[String]) {
    reply.bulk(name.as_bytes());
    reply.array(values.len());
    for value in values {
        reply.bulk(value.as_bytes());
    }
}
