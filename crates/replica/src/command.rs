//! The operations that a client can request, and their replies and errors. This module does not deal with
//! protocol frames or sockets.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use quorate_keyspace::{Command, CommandError};
use quorate_raft::Entry;
use quorate_resp::phrases::{NOT_STORED, SPLIT_REFUSAL, TAKEN};
use quorate_storage::ClusterId;

use crate::cluster::members::{MembersCall, MembersReply};
use crate::machine::disk_shortage::DiskShortage;
use crate::machine::entry::LoggedWrite;
use crate::machine::users::RuleError;
use crate::transfer::backup::{BACKUP_IDLE_MS, BackupCall};

/// Identifies a session by its cluster, the index of the entry that opened it, and its ordinal among the
/// sessions that this entry opened. An id is never reused, not even after a recovery that lost a suffix of
/// the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// The cluster to which the session belongs.
    pub cluster: ClusterId,
    /// The place in the log at which the session was opened.
    pub key: SessionKey,
}

/// A session within its cluster: (index, ordinal), in the order of opening.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionKey {
    /// The index of the entry that opened the session.
    pub index: u64,
    /// The session's ordinal among the sessions that this entry opened, from 0.
    pub ordinal: u32,
}

/// The number of a command within its session, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

/// What a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A write, which goes through the log.
    Write(LoggedWrite),
    /// A write in a client's session, with the cluster that opened the session. Other clusters do not know
    /// the session.
    InSession(ClusterId, LoggedWrite),
    /// A command that changes nothing: answered from a confirmed read index.
    Read(Command),
    /// A read that the client may have sent before, on another connection of its session.
    Reread(Box<Reread>),
    /// A `BACKUP` command, which concerns this server's backups.
    Backup(BackupCall),
    /// A `MEMBERS` command, which the leader answers.
    Members(Box<MembersCall>),
    /// Entries of the parent for the leader of a child that follows. The reply is an array of two positions
    /// in the parent's log, each as index and term: the last entry that this leader has proposed, and the
    /// last one that it has applied. It is nil if the group does not follow.
    Follow(Box<ParentEntries>),
}

/// A piece of the parent's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParentEntries {
    /// The cluster id of the parent.
    pub parent: ClusterId,
    /// The parent's replicated time when it handed the entries out.
    pub clock_ms: u64,
    /// Entries that the parent has applied, in their order.
    pub entries: Vec<Entry>,
}

/// A retried read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reread {
    /// The client's session.
    pub session: SessionId,
    /// The sequence number of the read.
    pub seq: Seq,
    /// The read.
    pub command: Command,
}

impl Operation {
    /// The command, if it only reads. That includes a read whose reply a session stores.
    pub fn read(&self) -> Option<&Command> {
        match self {
            Self::Read(command) => Some(command),
            Self::Reread(read) => Some(&read.command),
            Self::InSession(_, LoggedWrite::Once { is_counted: true, command, .. }) => {
                Some(command).filter(|command| !command.is_write())
            }
            Self::Write(_) | Self::InSession(..) | Self::Backup(_) | Self::Members(_) | Self::Follow(_) => {
                None
            }
        }
    }

    /// The command on the data.
    pub fn command(&self) -> Option<&Command> {
        match self {
            Self::Read(command) => Some(command),
            Self::Reread(read) => Some(&read.command),
            Self::Write(write) | Self::InSession(_, write) => write.command(),
            Self::Backup(_) | Self::Members(_) | Self::Follow(_) => None,
        }
    }

    /// Whether the operation goes through the log.
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Write(_) | Self::InSession(..))
    }
}

/// The answer to one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The reply of a command of the command table.
    Data(quorate_keyspace::Reply),
    /// The session that was opened.
    Session(SessionId),
    /// The list of members, or the progress of a change to it.
    Members(Box<MembersReply>),
    /// The request was refused, or its outcome is not known.
    Error(ReplyError),
}

impl Reply {
    /// `OK`.
    pub const OK: Self = Self::Data(quorate_keyspace::Reply::Ok);
    /// There is no value.
    pub const NIL: Self = Self::Data(quorate_keyspace::Reply::Nil);

    /// A number.
    pub const fn integer(number: i64) -> Self {
        Self::Data(quorate_keyspace::Reply::Integer(number))
    }

    /// Bytes of all values in the reply.
    pub(crate) fn value_bytes(&self) -> usize {
        if let Self::Data(data) = self { data.value_bytes() } else { 0 }
    }
}

impl From<quorate_keyspace::Reply> for Reply {
    fn from(reply: quorate_keyspace::Reply) -> Self {
        Self::Data(reply)
    }
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Self {
        Self::Data(quorate_keyspace::Reply::Error(error))
    }
}

/// An error reply to a client. The first word of its text is the error class, which tells the client whether
/// the command may have run (`docs/guides/guarantees.md`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyError {
    /// Not executed: no leader is known, and none was found in time.
    ClusterDown,
    /// Not executed: this server does not serve (yet); the text says why.
    NotServing(String),
    /// Not executed: this server has started and reads its data; the text gives the progress.
    Loading(String),
    /// Not executed: the sequence number is too far above the last one that the client has acknowledged.
    WindowFull {
        /// The limit, in commands.
        limit: u64,
    },
    /// Not executed: the replies kept in the session are at their limit.
    RepliesFull {
        /// The limit, in bytes.
        limit: u64,
    },
    /// Not executed: a duplicate of this command was refused, and the client may already know that.
    RefusedBefore,
    /// The previous command of the connection has no final answer, so this command must not run yet.
    OutOfOrder,
    /// A read in the log is too long, or its session has no room for the reply.
    ReadNotStored,
    /// A retried read has no stored reply, and could see a later write of its connection.
    ReadOvertaken,
    /// Not executed: the cluster holds as many sessions as it may.
    SessionsFull {
        /// The limit, in sessions.
        limit: u64,
    },
    /// Not executed: the requested TTL of the session is above the limit.
    TtlTooLong {
        /// The requested value, in milliseconds.
        ttl_ms: u64,
        /// The limit, in milliseconds.
        limit_ms: u64,
    },
    /// Not executed: a leader is known, but the request timed out while it waited.
    TooSlow {
        /// The limit, in milliseconds.
        limit_ms: u64,
    },
    /// Not executed: a disk is full, and the command may add data.
    DiskFull(Box<DiskShortage>),
    /// There is no such backup at this server.
    NoBackup,
    /// The snapshot of a backup could not be taken or read; the text says why.
    BackupFailed(String),
    /// Not executed: only the leader answers this request.
    Moved {
        /// The leader's address for clients.
        leader: Box<str>,
    },
    /// Not executed: this change of the members is not allowed in the current situation; the text says why.
    MembersRefused(String),
    /// The command may or may not take effect, now or later.
    InDoubt,
    /// This attempt was not executed, because the session is gone. Whether an earlier attempt ran is no
    /// longer known.
    SessionExpired,
    /// Not executed: the user lacks the permission, or has lost it meanwhile.
    Denied {
        /// The name of the user.
        user: Arc<[u8]>,
    },
    /// Not executed: the session belongs to another user.
    OtherUser,
    /// Not executed: the databases of an import are in use; the text says which.
    ImportRefused(String),
    /// Not executed: the command was routed before this group was split.
    Split {
        /// The number of groups after that split.
        groups: u8,
    },
    /// A `DEL` or `UNLINK` has run before this group was split, and a retry has only some of its keys.
    CountLost,
    /// Not executed: this step of a split is not possible; the text says why.
    SplitRefused(String),
    /// Not executed: the name or the database of an application is taken; the text says how.
    ApplicationRefused(String),
    /// An ACL rule is wrong, so the users were not changed.
    WrongRule(RuleError),
    /// Not executed: the cluster's format level is too low for this command, so servers of an older version
    /// would not understand it.
    NeedsUpgrade {
        /// The name of the command.
        command: &'static str,
        /// The cluster is just being created. It will soon know what all its servers support.
        is_new: bool,
    },
    /// The client has already acknowledged this sequence number, so the reply is no longer stored.
    StaleSequence {
        /// The sequence number of the request.
        seq: Seq,
    },
    /// Not executed: the same sequence number was used for another command.
    SequenceReused {
        /// The sequence number of the request.
        seq: Seq,
    },
}

const NO_LEADER: &str =
    "CLUSTERDOWN no leader: too few servers are alive or connected; not executed, try again";
const BEING_CREATED: &str = "TRYAGAIN starting: the cluster is being created; not executed";
const IN_DOUBT: &str =
    "INDOUBT no confirmation in time: the command may or may not take effect, now or later";
const SESSION_EXPIRED: &str =
    "SESSIONEXPIRED the session is unknown, closed or expired; open a new one and decide";
const REFUSED_BEFORE: &str = "OOM not executed: there was no memory or disk space for this command, or no permission, when another copy of it arrived; \
     make room and send it as a new command";
const OUT_OF_ORDER: &str = "TRYAGAIN an earlier command of this connection must be sent again first; not executed: continue the \
     session with SESSION USE";
/// Relays recognize the beginning of this text.
const READ_NOT_STORED: &str = "this read is too long, or there is no room; not executed: continue \
     the session without STORED";
const COUNT_LOST: &str = "PARTIAL these keys were deleted before their group was split, and the number of deleted keys \
     was lost with a connection";
/// This error must be final, because a retry cannot succeed.
const READ_OVERTAKEN: &str = "ERR the reply to this read was lost with a connection, and the commands behind it have run. Upgrade \
     Quorate's client library or proxy, whose later versions prevent this";

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterDown => f.write_str(NO_LEADER),
            Self::NotServing(why) => write!(f, "TRYAGAIN {why}"),
            // Redis clients know this class, and try again.
            Self::Loading(why) => write!(f, "LOADING {why}; not executed"),
            Self::WindowFull { limit } => {
                write!(
                    f,
                    "TRYAGAIN window full: a session admits {limit} sequences above the acknowledged one"
                )
            }
            Self::RepliesFull { limit } => {
                write!(f, "TRYAGAIN replies full: a session keeps {limit} bytes of replies; acknowledge some")
            }
            Self::RefusedBefore => f.write_str(REFUSED_BEFORE),
            Self::OutOfOrder => f.write_str(OUT_OF_ORDER),
            Self::ReadNotStored => write!(f, "{NOT_STORED}: {READ_NOT_STORED}"),
            Self::ReadOvertaken => f.write_str(READ_OVERTAKEN),
            Self::SessionsFull { limit } => {
                write!(
                    f,
                    "TRYAGAIN sessions full: the cluster holds {limit} sessions; close some or let them expire"
                )
            }
            Self::TtlTooLong { ttl_ms, limit_ms } => {
                write!(f, "ERR session TTL of {ttl_ms} ms is above the limit of {limit_ms} ms")
            }
            Self::TooSlow { limit_ms } => {
                write!(
                    f,
                    "TRYAGAIN overloaded: not started within --request-timeout of {limit_ms} ms; not executed"
                )
            }
            Self::DiskFull(shortage) => shortage.fmt(f),
            Self::NoBackup => write!(
                f,
                "ERR no such backup at this server: it was ended, or not asked for within {} s, or the server was started \
                 again; begin another",
                BACKUP_IDLE_MS / 1_000
            ),
            Self::BackupFailed(why) => write!(f, "ERR backup snapshot unavailable: {why}"),
            Self::Moved { leader } => write!(f, "MOVED 0 {leader}"),
            Self::MembersRefused(why)
            | Self::ApplicationRefused(why)
            | Self::ImportRefused(why)
            | Self::SplitRefused(why) => {
                write!(f, "ERR {why}")
            }
            Self::Split { groups } => {
                write!(f, "{SPLIT_REFUSAL}{groups} since this connection began; not executed: connect again")
            }
            Self::CountLost => f.write_str(COUNT_LOST),
            Self::InDoubt => f.write_str(IN_DOUBT),
            Self::SessionExpired => f.write_str(SESSION_EXPIRED),
            Self::Denied { user } => write!(
                f,
                "NOPERM user {} has no permission for this command, or not for all of its keys",
                user.escape_ascii()
            ),
            Self::NeedsUpgrade { is_new: true, .. } => f.write_str(BEING_CREATED),
            Self::NeedsUpgrade { command, is_new: false } => write!(
                f,
                "ERR '{command}' can be used when the upgrade of all servers is finished: run `quorate upgrade finish`"
            ),
            Self::OtherUser => f.write_str("NOPERM this session was opened by another user"),
            Self::WrongRule(error) => write!(f, "ERR {error}"),
            Self::StaleSequence { seq: Seq(seq) } => {
                write!(f, "STALESEQ sequence {seq} was acknowledged by the client; its reply is forgotten")
            }
            Self::SequenceReused { seq } => write!(f, "ERR sequence {} was {TAKEN}", seq.0),
        }
    }
}

/// `cluster-index-ordinal`: 32 hexadecimal digits and two decimal numbers.
impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.cluster, self.key.index, self.key.ordinal)
    }
}

/// The text is not a well-formed session id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotASession;

impl FromStr for SessionId {
    type Err = NotASession;

    fn from_str(text: &str) -> Result<Self, NotASession> {
        let mut parts = text.split('-');
        let (Some(cluster), Some(index), Some(ordinal), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(NotASession);
        };
        Ok(Self {
            cluster: parse_cluster(cluster).ok_or(NotASession)?,
            key: SessionKey {
                index: index.parse().map_err(|_| NotASession)?,
                ordinal: ordinal.parse().map_err(|_| NotASession)?,
            },
        })
    }
}

fn parse_cluster(text: &str) -> Option<ClusterId> {
    let is_canonical =
        text.len() == 32 && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    let number = is_canonical.then(|| u128::from_str_radix(text, 16).ok()).flatten()?;
    ClusterId::new(number)
}
