//! The supervisor's port. Both sides prove with TLS that they belong to the cluster, as servers do. Then each
//! request gets one reply. A message is a length of 4 bytes (big-endian), and that many bytes of JSON.
//!
//! Supervisors of different versions talk to each other, so a missing field has a default, and an unknown
//! field is ignored.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate::{MachineSettings, PeerTls, ServerReport};
use quorate_basis::address::Address;
use quorate_client::upstream::Socket;
use quorate_layout::holding::Room;
use quorate_layout::map::Map;
use quorate_layout::splits::Split;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::diagnosis::stalls::Stalls;
use crate::splits::SplitReport;

/// The most bytes of one message.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// How long a supervisor may take to accept a connection, and again to answer a request.
pub const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// How long `Keep` protects a received backup that no succession names.
pub const KEPT_LASTS: Duration = Duration::from_secs(600);

/// For each group, its founders: their node ids, and their addresses for the other servers of that group.
pub type Founders = BTreeMap<u8, BTreeMap<u64, String>>;

/// A request to a supervisor. Each request can be repeated safely.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// The report of another supervisor. The reply is this machine's report.
    Exchange(Box<MachineReport>),
    /// Learn this map, ask the servers for their state, and reply with the machine's report.
    Look(Map),
    /// Start an empty server for this group, which has this size in bytes.
    Admit(u8, u64),
    /// Set the directory of this group aside if its server cannot start, and start an empty server.
    Clear(u8),
    /// Take no more groups (true), or take groups again (false).
    Leave(bool),
    /// Stop the server of this group until further notice (true), or start it again (false).
    Pause(u8, bool),
    /// Send `MEMBERS` with these arguments to the server of this group.
    Members(u8, Vec<String>),
    /// Create these groups without data.
    Found(Founders),
    /// Test the disk, and open the ports of these groups for a moment. The reply is an [`Inspection`].
    Inspect(Vec<u8>),
    /// Connect to these addresses. The reply names those that cannot be reached.
    Reach(Vec<String>),
    /// Receive a backup beside the group's data. The first reply says from which offset its bytes must
    /// follow, and a second reply names the incarnation of the new directory.
    Stage(Staging),
    /// Protect the directory that `Stage` has written for this group, and that has this incarnation, from
    /// other commands, because the succession with this time is about to name it.
    Keep(u8, u64, u64),
    /// Undo `Keep` for this group and incarnation, because the command has given up before its decision.
    Release(u8, u64),
    /// Delete the files of unfinished restores, and with `true` also the data that was set aside.
    Clean(bool),
    /// Connect to the owner's socket of this group's server, which must belong to this cluster. After the
    /// reply, the connection leads to that socket.
    Connect(u8, String),
    /// Like `Stage`, for the backup from which the child of this split is founded.
    StageChild(Split, Staging),
}

/// The reply of a supervisor.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    /// The request was carried out.
    Done,
    /// The machine's report.
    Report(Box<MachineReport>),
    /// The result of `Inspect`.
    Inspection(Box<Inspection>),
    /// The addresses that `Reach` has not reached, each with the reason.
    Unreached(BTreeMap<String, String>),
    /// The offset from which the bytes of a backup must follow.
    SendFrom(u64),
    /// The backup is verified, and lies in a directory with this incarnation.
    Staged(u64),
    /// The request may succeed shortly. The text says what the machine waits for.
    NotYet(String),
    /// The operator has to do something first.
    Refused(String),
}

impl Reply {
    /// Turns a refusal into an error.
    pub(crate) fn accepted(self) -> io::Result<Self> {
        if let Self::NotYet(why) | Self::Refused(why) = self { Err(io::Error::other(why)) } else { Ok(self) }
    }
}

/// A backup that its sender has verified.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Staging {
    /// The group that the backup restores.
    pub group: u8,
    /// The cluster id, the position and the digest of the backup, as `Origin::to_bytes` writes them.
    pub origin: Vec<u8>,
    /// The size of the file.
    pub bytes: u64,
    /// The command line that continues the restore.
    pub command: String,
}

/// What a machine has found out about its disk and its ports.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Inspection {
    /// Why the machine cannot hold the groups: its disk takes no write, or another program has a port.
    pub faults: Vec<String>,
    /// The disk takes no write because it is full. This is not among `faults`, because a command may make
    /// room.
    pub is_full: bool,
    /// The groups whose ports now accept connections. A server that loads its data has not opened them yet.
    pub listening: Vec<u8>,
    /// The bytes that are free on the disk beyond `--disk-reserve`; `None` if they are unknown.
    pub spare_bytes: Option<u64>,
    /// For each group, the bytes of its data directory.
    pub data_bytes: BTreeMap<u8, u64>,
    /// For each group, the bytes of an unfinished restore, which the next restore reuses or deletes.
    pub staged_bytes: BTreeMap<u8, u64>,
    /// The incarnations of all directories on the machine, in use or set aside.
    pub incarnations: Vec<u64>,
    /// The time on the machine's clock, in milliseconds since 1970.
    pub now_ms: u64,
}

/// The state of one machine.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct MachineReport {
    /// The machine's node id.
    pub id: u64,
    /// The machine's host name.
    pub name: String,
    /// The address of its supervisor.
    pub address: String,
    /// Its address for other servers, without the offset of a group.
    pub peer: String,
    /// Its address for clients.
    pub client: String,
    /// The address of its HTTP port; empty if it has none.
    pub http: String,
    /// The version of its binary.
    pub version: String,
    /// Its setting `--groups`.
    pub groups: u8,
    /// Its setting `--whole-database-0`.
    pub has_whole_database_0: bool,
    /// Its port for clients belongs to a proxy.
    pub is_sharded: bool,
    /// Its setting `--memory-max`.
    pub memory_max: Option<u64>,
    /// What it does and knows for splits.
    pub splits: SplitReport,
    /// Its setting `--machines`.
    pub in_settings: Vec<String>,
    /// Seconds since its supervisor started.
    pub uptime_s: u64,
    /// Its memory for data.
    pub room: Room,
    /// Its setting `--zone`; empty if it has none.
    pub zone: String,
    /// It is in the zone of its `--leader-zone`.
    pub is_preferred_leader: bool,
    /// An operator is emptying the machine.
    pub is_leaving: bool,
    /// The machine's service is stopping.
    pub is_stopping: bool,
    /// Its proxy does not answer.
    pub is_proxy_down: bool,
    /// The groups that its proxy serves.
    pub proxy_serves: Vec<u8>,
    /// The delays that have lasted too long, as far as this machine knows.
    pub stalls: Stalls,
    /// The servers of the groups that the machine holds.
    pub servers: BTreeMap<u8, GroupServer>,
    /// The founders of the groups that are being created.
    pub founders: Founders,
    /// The directory with data that was set aside; `None` if there is no such data.
    pub set_aside: Option<String>,
    /// The supervisor cannot store its state, because its disk is full or read-only.
    pub is_disk_broken: bool,
    /// The command of a restore whose files the machine has, and does not use yet.
    pub unfinished_restore: Option<String>,
    /// The machine does not use its data, because that data was written under this other host name.
    pub former_name: Option<String>,
    /// The members of the groups, as far as the machine knows them.
    pub map: Map,
    /// The addresses of the supervisors from which it has heard in the last seconds.
    pub neighbours: Vec<String>,
}

/// The server of one group on a machine.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct GroupServer {
    /// The state of the process.
    pub state: ProcessState,
    /// What the server says about itself. Unless it is running, only its cluster and incarnation are set.
    pub report: ServerReport,
    /// The members of the group, if this server leads.
    pub members: Option<LeaderView>,
}

impl MachineReport {
    /// Whether the machine divides the keys among its groups as these settings do.
    pub fn has_sharding_of(&self, MachineSettings { sharding, .. }: &MachineSettings) -> bool {
        (self.groups, self.has_whole_database_0) == (sharding.groups(), sharding.has_whole_database_0())
    }
}

/// The state of a server's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessState {
    /// The server answers its supervisor.
    Running,
    /// The server has ended several times in a row.
    Failing,
    /// `quorate machines stop` has stopped the server.
    Stopped,
    /// The server is loading its data, or hangs.
    #[default]
    #[serde(other)]
    Silent,
}

/// The part of a leader's reply to `MEMBERS LIST` that plans need.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[allow(missing_docs, reason = "docs/reference/quorate-commands.md describes the reply")]
pub struct LeaderView {
    pub term: u64,
    pub commit: u64,
    pub index: u64,
    pub change: String,
    pub members: Vec<MemberView>,
}

/// One member in a [`LeaderView`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "kebab-case")]
#[allow(missing_docs, reason = "docs/reference/quorate-commands.md describes the reply")]
pub struct MemberView {
    pub id: u64,
    pub standing: String,
    pub health: String,
    pub replaces: u64,
    pub lag: u64,
    pub snapshot_sent: u64,
    pub snapshot_bytes: u64,
}

/// A connection on the supervisor's port.
pub struct Connection(pub Box<dyn Socket>);

impl Connection {
    /// Connects to a supervisor.
    pub async fn open(tls: PeerTls, address: &Address) -> io::Result<Self> {
        let connect = async {
            let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
            quorate_sockets::listener::prepare(&stream)?;
            tls.connect(stream).await.map_err(io::Error::other)
        };
        Ok(Self(Box::new(timeout(ANSWER_WAIT, connect).await.map_err(|_| late())??)))
    }

    /// Sends a request, and waits for its reply.
    pub async fn ask(&mut self, request: &Request) -> io::Result<Reply> {
        let exchange = async {
            self.send(request).await?;
            self.receive().await
        };
        timeout(ANSWER_WAIT, exchange).await.map_err(|_| late())?
    }

    /// Sends a message, without a time limit.
    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let json = serde_json::to_vec(message)?;
        let length = u32::try_from(json.len()).map_err(io::Error::other)?;
        self.0.write_all(&[&length.to_be_bytes()[..], &json].concat()).await?;
        self.0.flush().await
    }

    /// Waits for the next message, without a time limit.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.0.read_u32().await? as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a message has {length} bytes; the limit is {MESSAGE_BYTES_MAX}"
            )));
        }
        let mut json = vec![0; length];
        self.0.read_exact(&mut json).await?;
        Ok(serde_json::from_slice(&json)?)
    }
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no answer in time")
}
