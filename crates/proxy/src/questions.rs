//! Asks servers and other proxies to describe themselves, with the command `GROUP`, which needs no login.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use quorate_basis::address::Address;
use quorate_basis::verdict::{Condition, Verdict};
use quorate_client::other_cluster;
use quorate_client::upstream::{SILENCE, Socket, Upstream};
use quorate_keyspace::GroupReply;
use quorate_layout::map::{MAP_BYTES_MAX, Map};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use quorate_routing::Claim;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::known_sharding::KnownSharding;

/// An answer to `GROUP`, and the connection on which it has come.
pub(crate) type Heard = io::Result<(GroupReply, Box<dyn Socket>)>;

/// A group of a sharded cluster, and the cluster id that the proxy accepts for that group.
#[derive(Debug)]
pub(crate) struct KnownGroup {
    /// The number of this group, and the number of groups before any split.
    pub(crate) numbers: [u8; 2],
    pub(crate) claim: Claim,
    pub(crate) sharding: Arc<KnownSharding>,
    /// Only the supervisor's map may name the cluster id. A server that answers may be of a retired cluster.
    pub(crate) awaits_supervisor: AtomicBool,
}

impl KnownGroup {
    pub(crate) fn new(numbers: [u8; 2], sharding: Arc<KnownSharding>) -> Self {
        Self { numbers, claim: Claim::default(), sharding, awaits_supervisor: AtomicBool::new(false) }
    }

    /// Learns the cluster id by asking all servers, unless the id is known. Fails if no server answers, or if
    /// the answers disagree. Returns the index of the leader, if the leader has answered.
    pub(crate) async fn learn(&self, upstream: &Upstream) -> Result<Option<usize>, String> {
        if self.claim.is_known() {
            return Ok(None);
        }
        let answers = ask_all(upstream, self.numbers).await;
        // This check comes after the answers, because a map may have arrived meanwhile.
        if self.awaits_supervisor.load(Ordering::Relaxed) {
            let reason = "the supervisor of this machine knows no cluster for this group yet";
            return if self.claim.is_known() { Ok(None) } else { Err(reason.to_owned()) };
        }
        let leader = answers.iter().position(|(_, answer)| answer.as_ref().is_ok_and(|(said, _)| said.leads));
        let (mut clusters, mut reasons) = (Vec::new(), Vec::new());
        for (server, answer) in answers {
            match answer {
                Ok((said, _)) => clusters.push((server, said.cluster)),
                Err(error) => reasons.push(format!("{server}: {error}")),
            }
        }
        self.claim.learn(&clusters).map_err(|[first, second]| {
            format!("{first} and {second} belong to different clusters, and both claim to be group {}: stop one of them", self.numbers[0])
        })?;
        if self.claim.is_known() { Ok(leader) } else { Err(reasons.join("; ")) }
    }

    /// Whether this server leads the group.
    pub(crate) async fn leads(&self, upstream: &Upstream, server: &Arc<str>) -> bool {
        ask_one(upstream, server, self.numbers).await.is_ok_and(|said| said.leads)
    }

    /// Fails unless the server of this connection belongs to the known cluster, and agrees with the other
    /// groups about the sharding.
    pub(crate) async fn verify(&self, socket: &mut dyn Socket) -> io::Result<()> {
        self.verify_for(socket, None).await
    }

    /// Like [`Self::verify`], and tells the server the address of the client that will use the connection.
    pub(crate) async fn verify_for(
        &self,
        socket: &mut dyn Socket,
        client: Option<SocketAddr>,
    ) -> io::Result<()> {
        let client = client.map(|client| client.to_string());
        let words = ["GROUP"].into_iter().chain(client.iter().flat_map(|client| ["FOR", client]));
        let reply = group_reply(socket, &Vec::from_iter(words)).await?;
        let GroupReply { cluster: name, sharding, .. } = checked(reply, self.numbers)?;
        if !self.claim.accepts(&name) {
            let Some(own) = self.claim.cluster() else {
                return Err(io::Error::other("the cluster is not known yet"));
            };
            let [own, other] = [own, &name].map(|id| String::from_utf8_lossy(id));
            return Err(io::Error::other(other_cluster("it", &self.numbers[0].to_string(), &own, &other)));
        }
        self.sharding.hear(sharding)
    }

    /// Whether the server of this verified connection has a majority. A read proves that, and fails after a
    /// split. Without the permission to read, the server is asked for its group and its verdict.
    pub(crate) async fn serves(&self, socket: &mut dyn Socket) -> bool {
        // No read shows that the only group has changed its choice for database 0.
        if self.sharding.groups_in_use() == 1 && self.verify(socket).await.is_err() {
            return false;
        }
        match reads(socket).await {
            Some(succeeds) => succeeds,
            None => {
                self.verify(socket).await.is_ok()
                    && verdict(socket).await.is_ok_and(|(condition, _)| condition != Condition::NotServing)
            }
        }
    }
}

/// Connects without a login.
pub(crate) async fn connect(upstream: &Upstream, server: &Arc<str>) -> io::Result<Box<dyn Socket>> {
    let stranger = Upstream { login: None, clusters: None, ..upstream.clone() };
    stranger.connect(server).await?.map_err(|refusal| io::Error::other(refusal.text))
}

pub(crate) async fn ask_one(
    upstream: &Upstream,
    server: &Arc<str>,
    numbers: [u8; 2],
) -> io::Result<GroupReply> {
    hear(upstream, server, numbers).await.map(|(said, _)| said)
}

async fn hear(upstream: &Upstream, server: &Arc<str>, numbers: [u8; 2]) -> Heard {
    let question = async {
        let mut socket = connect(upstream, server).await?;
        Ok((said_by(&mut socket, numbers).await?, socket))
    };
    timeout(SILENCE, question).await?
}

/// Sends `GROUP` to all servers of `upstream` in parallel. Returns the answers in the order of the servers.
pub(crate) async fn ask_all(upstream: &Upstream, numbers: [u8; 2]) -> Vec<(Arc<str>, Heard)> {
    let mut questions = JoinSet::new();
    for (place, server) in upstream.servers.iter().cloned().enumerate() {
        let upstream = upstream.clone();
        questions.spawn(async move {
            let answer = hear(&upstream, &server, numbers).await;
            (place, (server, answer))
        });
    }
    let mut answers = questions.join_all().await;
    answers.sort_by_key(|(place, _)| *place);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

/// Sends `GROUP`, and fails unless the server reports this group, and this number of groups before any split.
/// A proxy is group 0, and reports the number of groups that it knows.
async fn said_by(socket: &mut dyn Socket, numbers: [u8; 2]) -> io::Result<GroupReply> {
    checked(description(socket).await?, numbers)
}

/// Sends `GROUP`, and accepts the answer of any group.
pub(crate) async fn description(socket: &mut dyn Socket) -> io::Result<GroupReply> {
    group_reply(socket, &["GROUP"]).await
}

async fn group_reply(socket: &mut dyn Socket, words: &[&str]) -> io::Result<GroupReply> {
    let reply = GroupReply::parse(&Frame::Array(ask(socket, words).await?));
    reply.ok_or_else(|| io::Error::other("its answer to GROUP is not that of Quorate"))
}

fn checked(reply: GroupReply, [group, groups]: [u8; 2]) -> io::Result<GroupReply> {
    let founding = reply.sharding.founding_groups();
    if reply.group != group || founding < groups || founding > groups && group > 0 {
        return Err(io::Error::other(format!(
            "it is group {} of {founding}, not {group} of {groups}: check --groups and --servers",
            reply.group
        )));
    }
    Ok(reply)
}

/// Returns the condition of the server's group, and the address of the server's console.
pub(crate) async fn verdict(socket: &mut dyn Socket) -> io::Result<(Condition, Option<Address>)> {
    let items = ask(socket, &["GROUP", "VERDICT"]).await?;
    let text = |at: usize| Some(String::from_utf8_lossy(items.get(at)?.as_text()?).into_owned());
    let verdict = Verdict::parse(&text(0).ok_or(io::ErrorKind::InvalidData)?);
    Ok((verdict.condition, text(1).and_then(|address| address.parse().ok())))
}

/// Asks a server or a proxy where the groups are. `None` if it does not answer, or its version has no map.
pub(crate) async fn map(upstream: &Upstream, server: &Arc<str>) -> Option<Map> {
    let question = async { call(&mut connect(upstream, server).await?, &["GROUP", "MAP"]).await };
    Map::parse(timeout(SILENCE, question).await.ok()?.ok()?.as_text()?)
}

/// Whether a read succeeds or, without the permission to read, the server says that its group is healthy.
pub(crate) async fn reads_or_is_healthy(socket: &mut dyn Socket) -> bool {
    match reads(socket).await {
        Some(succeeds) => succeeds,
        None => verdict(socket).await.is_ok_and(|(condition, _)| condition == Condition::Healthy),
    }
}

/// Whether a read succeeds. `None` if the connection has no permission to read.
async fn reads(socket: &mut dyn Socket) -> Option<bool> {
    match call(socket, &["DBSIZE"]).await {
        Ok(Frame::Error(text))
            if text.starts_with(b"NOAUTH Authentication") || text.starts_with(b"NOPERM") =>
        {
            None
        }
        reply => Some(matches!(reply, Ok(Frame::Integer(_)))),
    }
}

/// Sends a command, and returns the items of the array that the server replies with.
async fn ask(socket: &mut dyn Socket, question: &[&str]) -> io::Result<Vec<Frame>> {
    let reply = call(socket, question).await?;
    if let Frame::Error(text) = &reply {
        return Err(io::Error::other(String::from_utf8_lossy(text).into_owned()));
    }
    Ok(if let Frame::Array(items) = reply { items } else { Vec::new() })
}

/// Sends a command, and returns the reply. No valid reply is larger than a map.
async fn call(socket: &mut dyn Socket, question: &[&str]) -> io::Result<Frame> {
    call_within(socket, question, MAP_BYTES_MAX).await
}

/// Sends a command, and returns the reply.
///
/// # Errors
/// If the connection fails, or the reply exceeds `bytes_max`.
pub async fn call_within(
    mut socket: &mut dyn Socket,
    question: &[impl AsRef<[u8]>],
    bytes_max: usize,
) -> io::Result<Frame> {
    let (mut bytes, mut decoder) = (BytesMut::new(), ReplyDecoder::new(ReplyLimits::default()));
    encode_command(&mut bytes, question);
    (&mut socket).write_all_buf(&mut bytes).await?;
    socket.flush().await?;
    let mut received = 0;
    while received < bytes_max {
        match (&mut socket).read_buf(&mut bytes).await? {
            0 => break,
            count => received += count,
        }
        if let Some(reply) = decoder.decode(&mut bytes).map_err(io::Error::other)? {
            return Ok(reply);
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
