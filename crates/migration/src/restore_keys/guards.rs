//! What the restore of a database tests before its first write.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use quorate_basis::address::Address;
use quorate_basis::wording::Bytes;
use quorate_replica::Machine;
use quorate_resp::Frame;
use quorate_tool::discovery::is_member;
use quorate_tool::{Info, STATUS_WAIT_MAX, ServerConnection};

use super::differences::Differences;
use super::selection::{OneDatabase, RunningGroup, Selection};
use crate::cluster::writer::Writer;
use crate::feed::{self, Position};
use crate::{Target, pause};

/// A database counts as unused if nothing changes it for this long.
const QUIET: Duration = Duration::from_secs(2);
/// The last writes of an interrupted run may arrive for this long.
const SETTLING: Duration = Duration::from_secs(2);

pub(super) fn check_state(
    selection: &Selection<'_>,
    now: &Machine,
    group: &RunningGroup,
) -> anyhow::Result<()> {
    let placement = now.keyspace().placement();
    ensure!(
        placement.slots() == group.placement.slots(),
        "{placement} was split meanwhile: run the command again"
    );
    if let Some(OneDatabase { into, .. }) = selection.database {
        ensure!(
            !now.is_splitting(),
            "{placement} is being split: wait until `quorate status` shows no split"
        );
        let is_imported = now.keyspace().imported().numbers().any(|database| database == into);
        ensure!(!is_imported, "an import into database {into} is under way: finish it or cancel it first");
    }
    Ok(())
}

/// The target of `--into` may have only what an interrupted run has put there.
pub(super) fn check_target(
    database: OneDatabase,
    found: &Differences,
    group: &RunningGroup,
) -> anyhow::Result<()> {
    let into = database.into;
    ensure!(
        !database.is_copy() || !found.loses_data(),
        "database {into} has other data, so nothing was changed: give --into an empty database"
    );
    ensure!(
        found.created_indexes.is_empty() || group.placement.sharding().allows_indexes(into),
        "database {into} is spread over the groups, so it cannot have search indexes. Give --into another database, \
         or restore only the keys with --only '*'"
    );
    Ok(())
}

/// A connection to one server of the group, with its `INFO`.
pub(super) fn connect(group: &Target) -> anyhow::Result<(ServerConnection, Info)> {
    let ask = |server: &Address| {
        let mut connection = ServerConnection::open(server, group.timeout)?;
        connection.info(group.timeout).map(|info| (connection, info))
    };
    let mut failure = anyhow!("no servers are given");
    for server in &group.access.servers {
        match ask(server) {
            Ok(found) => return Ok(found),
            Err(error) => failure = anyhow!("{server}: {error}"),
        }
    }
    Err(failure)
}

pub(super) fn check_memory(database: u8, found: &Differences, group: &RunningGroup) -> anyhow::Result<()> {
    let (_, info) = connect(&group.target)?;
    let needed = found.added_bytes.saturating_sub(found.freed_bytes);
    if let Some(own) = info.databases().find(|it| it.number == database && it.share_bytes > 0) {
        let free = own.share_bytes.saturating_sub(own.memory_bytes);
        ensure!(
            needed <= free,
            "nothing was changed: the restore needs {} more in database {database}, whose limit leaves {}. Raise the \
             limit: see `quorate databases set --help`",
            Bytes(needed),
            Bytes(free)
        );
    }
    check_room(&info, needed).context("nothing was changed")
}

/// A full group would evict the keys of other databases, or refuse their writes.
pub(super) fn check_room(info: &Info, needed: u64) -> anyhow::Result<()> {
    let used = info.number("used_memory").saturating_sub(info.number("mem_clients_normal"));
    let free = info.number("maxmemory").saturating_sub(used);
    ensure!(
        needed <= free || info.number("maxmemory") == 0,
        "the restore needs {} more, and the memory limit of the servers leaves {}. Raise --memory-max, or delete keys",
        Bytes(needed),
        Bytes(free)
    );
    Ok(())
}

/// Looks for applications that write to a database, in its change feed and among the blocked clients.
pub(super) struct WriterWatch {
    database: u8,
    groups: Vec<Target>,
    connections: Writer,
    /// How far the feed of each group was read.
    positions: Vec<Position>,
}

impl Drop for WriterWatch {
    fn drop(&mut self) {
        self.connections.close();
    }
}

impl WriterWatch {
    /// Fails unless the database is quiet for a moment. Without groups, it watches nothing.
    pub(super) fn begin(database: u8, groups: &[&RunningGroup]) -> anyhow::Result<Self> {
        let groups = Vec::from_iter(groups.iter().map(|group| group.target.clone()));
        let connections = Writer::open(&groups, groups.first().map_or(QUIET, |it| it.timeout))?;
        let mut watch = Self { database, groups, connections, positions: Vec::new() };
        watch.positions = watch.ends()?;
        let begun = Instant::now();
        let mut quiet_since = begun;
        while !watch.groups.is_empty() && quiet_since.elapsed() < QUIET {
            pause();
            if watch.has_writes()? {
                ensure!(begun.elapsed() < SETTLING, watch.refusal("an application writes to"));
                quiet_since = Instant::now();
            }
        }
        Ok(watch)
    }

    /// Fails if an application has written since, or would write as soon as the restore wakes it.
    pub(super) fn confirm(&mut self) -> anyhow::Result<()> {
        ensure!(!self.has_writes()?, self.refusal("an application writes to"));
        for group in &self.groups {
            if let Some(client) = blocked_client(group, self.database)? {
                bail!(self.refusal(&format!("a worker ({client}) waits for jobs in")));
            }
        }
        Ok(())
    }

    fn refusal(&self, who: &str) -> String {
        format!(
            "{who} database {}, so nothing was changed. Stop the applications of that database. To bring back only the \
             keys that are gone while they run, use --missing",
            self.database
        )
    }

    fn ask(&self, group: usize, question: Vec<String>) -> anyhow::Result<Frame> {
        let reply = self
            .connections
            .send_to(group, &[question])?
            .pop()
            .context("the cluster has not answered XREAD")?;
        let Frame::Error(text) = reply else { return Ok(reply) };
        // Other databases may have pushed the changes out of the feed. The last comparison still finds a
        // writer.
        ensure!(
            text.starts_with(b"CHANGESLOST"),
            "the cluster refuses XREAD: {}",
            String::from_utf8_lossy(&text)
        );
        Ok(Frame::Null)
    }

    fn ends(&self) -> anyhow::Result<Vec<Position>> {
        (0..self.groups.len())
            .map(|group| feed::end(self.ask(group, feed::question_for_end(self.database))?))
            .collect()
    }

    /// Whether a client has changed the database since the last call.
    fn has_writes(&mut self) -> anyhow::Result<bool> {
        let ends = self.ends()?;
        for (group, position) in std::mem::replace(&mut self.positions, ends).into_iter().enumerate() {
            if feed::has_write(self.ask(group, feed::question_about(&[self.database], position, None))?) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Describes a client that is blocked in this database, on any server of the group that answers.
fn blocked_client(group: &Target, database: u8) -> anyhow::Result<Option<String>> {
    let (_, info) = connect(group)?;
    let members = info.text("quorate_client_addresses").split(',').filter_map(|it| it.parse().ok());
    let members = members.filter(|it| group.access.discovers && is_member(it, info.text("quorate_cluster")));
    for server in BTreeSet::from_iter(members.chain(group.access.servers.iter().cloned())) {
        let list = match quorate_tool::ask(&server, &["CLIENT", "LIST"], STATUS_WAIT_MAX) {
            Ok(Frame::Error(text)) => {
                bail!("{server} refuses CLIENT LIST: {}", String::from_utf8_lossy(&text))
            }
            Ok(reply) => reply.as_text().cloned().unwrap_or_default(),
            Err(_) => continue,
        };
        for line in String::from_utf8_lossy(&list).lines() {
            let field = |name: &str| line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
            // `XREAD` takes nothing. An export waits in it, for example.
            let is_worker = field("flags=").contains('b') && field("cmd=") != "xread";
            if is_worker && field("db=") == database.to_string() {
                return Ok(Some(
                    format!("{} of user {}", field("cmd="), field("user=")).escape_debug().to_string(),
                ));
            }
        }
    }
    Ok(None)
}
