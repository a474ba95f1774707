//! A connection to the cluster. Each command runs exactly once, even if servers fail.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use quorate_client::pipeline::Pipeline;
use quorate_keyspace::long_strings::STRING_BYTES_MAX;
use quorate_keyspace::{GroupReply, Placement, Sharding, dump};
use quorate_resp::{Frame, encode_command};

use crate::Target;
use crate::error_reply::ErrorReply;
use crate::keys::{self, Content, Name, Pieces, Scan, error_in, words};

/// The most bytes of one encoded reply. The longest string fits, and no `DUMP` returns more.
const REPLY_BYTES_MAX: usize = STRING_BYTES_MAX as usize + (1 << 10);
/// The most bytes of values to read at once, unless a single value is larger.
const VALUES_BYTES: u64 = 8 << 20;

/// The TTL of the temporary key of a large value, in seconds. Each piece renews it.
const TEMPORARY_TTL_S: &str = "600";
pub(super) const TEMPORARY_LOST: &str = "ERR its temporary key has expired, or was evicted or deleted";

/// A pipelined connection to one group. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Cluster(Pipeline);

impl Cluster {
    /// Opens the connection. Must be called inside a Tokio runtime. `patience` is how long a command is
    /// retried if no server answers.
    pub(crate) fn open(target: &Target, patience: Duration) -> anyhow::Result<Self> {
        let mut config = target.access.client_config();
        config.reply_bytes_max = REPLY_BYTES_MAX;
        Ok(Self(Pipeline::new(config)?.retry_for(patience)))
    }

    /// Makes all commands fail once the cluster has closed the session of this connection.
    pub(crate) fn in_one_session(self) -> Self {
        Self(self.0.in_one_session())
    }

    /// Waits until the session is closed, if this is the last clone.
    pub(crate) async fn close(self) {
        self.0.close().await;
    }

    /// Sends commands in one pipeline. Returns their replies, including error replies.
    pub(crate) async fn send<A: AsRef<[u8]>>(&self, commands: &[Vec<A>]) -> anyhow::Result<Vec<Frame>> {
        self.send_encoded(keys::encoded(commands)).await
    }

    pub(crate) async fn send_encoded(&self, commands: impl Into<Bytes>) -> anyhow::Result<Vec<Frame>> {
        let commands = commands.into();
        if commands.is_empty() { Ok(Vec::new()) } else { Ok(self.0.request(commands).await?) }
    }

    /// Sends one command, and turns an error reply into an error.
    pub(crate) async fn ask<A: AsRef<[u8]> + Clone>(&self, command: &[A]) -> anyhow::Result<Frame> {
        let name = String::from_utf8_lossy(command[0].as_ref()).into_owned();
        match self.send(&[command.to_vec()]).await?.pop() {
            Some(Frame::Error(text)) => Err(ErrorReply::new("the cluster", &name, &text).into()),
            answer => answer.with_context(|| format!("the cluster has not answered {name}")),
        }
    }

    /// The sharding of the cluster, if an import writes to this many of its groups. With one, all keys go
    /// to that group.
    pub(crate) async fn sharding(&self, groups: usize) -> anyhow::Result<Sharding> {
        if groups == 1 {
            return Ok(Placement::ALONE.sharding());
        }
        // Only some groups know of a split.
        GroupReply::parse(&self.ask(&["GROUP"]).await?)
            .and_then(|reply| reply.sharding.grown_to(groups as u8))
            .filter(|it| usize::from(it.groups()) == groups)
            .with_context(|| {
                format!("the cluster does not have {groups} groups: check --groups and --servers")
            })
    }

    /// The next key names of a scan, or `None` at its end.
    pub(crate) async fn names(&self, scan: &mut Scan) -> anyhow::Result<Option<Vec<Name>>> {
        let Some(question) = scan.question() else { return Ok(None) };
        scan.names(self.send(&question).await?).map(Some)
    }

    /// Splits keys so that the values of each part can be read at once.
    pub(crate) async fn parts<'n>(&self, names: &'n [Name]) -> anyhow::Result<Vec<&'n [Name]>> {
        let questions = keys::about(names, &["MEMORY USAGE"]);
        let answers = keys::answers(&questions, self.send(&questions).await?)?;
        let (mut parts, mut begin, mut bytes) = (Vec::new(), 0, 0);
        for (place, answer) in answers.iter().enumerate() {
            let size = if let Frame::Integer(size) = answer { size.unsigned_abs() } else { 0 };
            if bytes + size > VALUES_BYTES && place > begin {
                parts.push(&names[begin..place]);
                (begin, bytes) = (place, 0);
            }
            bytes += size;
        }
        parts.push(&names[begin..]);
        Ok(parts)
    }

    /// Reads the values and expiry times of these keys.
    pub(crate) async fn read(&self, names: &[Name]) -> anyhow::Result<Vec<Content>> {
        let questions = keys::read(names);
        let mut values = keys::values(&questions, self.send(&questions).await?)?;
        for (name, value) in names.iter().zip(&mut values).filter(|(_, value)| value.is_err()) {
            if let Some(string) = self.read_string(name).await? {
                *value = string;
            }
        }
        Ok(values)
    }

    /// Reads a string that is too long for `DUMP`, which has to copy it. `None` if the key has another type.
    async fn read_string(&self, name: &Name) -> anyhow::Result<Option<Content>> {
        let questions = keys::about([name], &["GET", "PEXPIRETIME"]);
        let mut answers = keys::answers(&questions, self.send(&questions).await?)?;
        if error_in(&answers).is_some() {
            return Ok(None);
        }
        if let Some(Frame::Bulk(text)) = answers.first_mut() {
            *text = dump::of_string(text).into();
        }
        Ok(Some(keys::value(&answers, 0)))
    }

    /// Builds a large value under its temporary name. If the cluster refuses a piece, deletes the partial
    /// value, and returns the refusal as the inner error.
    pub(crate) async fn build(&self, pieces: Pieces) -> anyhow::Result<Result<(), String>> {
        for (at, mut request) in pieces.requests.into_iter().enumerate() {
            if pieces.expires {
                // If the key has expired or was evicted, the next piece creates it without a TTL. `XX` shows
                // that.
                let mut renewal = words([b"EXPIRE", &pieces.part, TEMPORARY_TTL_S.as_bytes()]);
                renewal.extend((at > 0 || !pieces.is_first).then_some(Bytes::from_static(b"XX")));
                encode_command(&mut request, &renewal);
            }
            let answers = self.send_encoded(request).await?;
            let is_lost = pieces.expires && answers.last() == Some(&Frame::Integer(0));
            if let Some(text) = error_in(&answers).or(is_lost.then(|| TEMPORARY_LOST.to_owned())) {
                self.send(&[words([b"DEL", &pieces.part])]).await?;
                return Ok(Err(text));
            }
        }
        Ok(Ok(()))
    }
}
