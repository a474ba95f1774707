//! Carries the log of the parent to the child, on the machine that leads the child. The split is committed
//! when all servers of the child are close behind the parent, and the digests of both groups have matched.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use quorate_layout::map::GroupMap;
use quorate_layout::splits::Split;
use quorate_resp::Frame;
use tokio::time::{Instant, sleep};

use super::{adopt, complain, connect, item, tell};
use crate::neighbours;
use crate::servers::{self, Owner, STEP_WAIT};
use crate::supervisor::Supervisor;

/// The clients of the child wait while it applies its last entries. So the split is committed only after a
/// piece that has reached the end of the parent's log within this time.
const LAG_MAX: Duration = Duration::from_millis(100);
/// That time grows by this fraction (1/n) of the wait for it, because distant machines may never reach it.
const WAIT_PART: u32 = 100;
/// Time between two questions while the child applies a piece.
const APPLYING_ASK_EVERY: Duration = Duration::from_millis(1);
/// The pause at the end of the parent's log, and after a failure.
const PAUSE: Duration = Duration::from_millis(20);
/// The most bytes of entries in one command to the child.
const PART_BYTES: usize = 8 << 20;
/// The child's leader may take no entry for this long, for example because its disk is full.
const STALL_MAX: Duration = Duration::from_secs(10);

/// How far the child's leader has come in the log of the parent.
#[derive(Clone, Copy)]
struct Followed {
    /// The index and the term of the last entry that it has proposed.
    proposed: [u64; 2],
    applied: u64,
    /// The digest of its state after `applied`.
    digest: u64,
}

struct Carrier {
    supervisor: Rc<Supervisor>,
    split: Split,
    members: GroupMap,
    /// The number of failures so far, which chooses the server of the parent.
    turn: usize,
    /// How many servers of the parent in a row have lacked the next entry.
    lacking: usize,
    /// The index at which the digests have first matched.
    matched: Option<u64>,
}

/// Runs until the child has taken over, or this machine no longer leads it.
pub(super) async fn carry(supervisor: Rc<Supervisor>, split: Split, members: GroupMap) {
    let mut carrier = Carrier { supervisor, split, members, turn: 0, lacking: 0, matched: None };
    while carrier.leads() {
        let Err(error) = carrier.run().await else { return };
        // The servers of a child lead in turns while their parent is idle, and that is no failure.
        servers::ask(&carrier.supervisor).await;
        if carrier.leads() {
            complain(&carrier.supervisor, &carrier.split, &error);
        }
        carrier.turn += 1;
        sleep(PAUSE * carrier.turn.min(10) as u32).await;
    }
}

impl Carrier {
    fn leads(&self) -> bool {
        let slot = self.supervisor.slots[&self.split.child].borrow();
        slot.report().is_some_and(|report| report.leads_in.is_some() && report.splitting.followed.is_some())
    }

    fn is_committed(&self) -> bool {
        self.supervisor.state().map.cluster_of(self.split.child) == Some(&self.members.cluster)
    }

    async fn run(&mut self) -> anyhow::Result<()> {
        let child = &mut Owner::connect(&self.supervisor.store.directory(self.split.child)).await?;
        let Some(mut followed) = self.follow(child, 0, &[]).await? else { return Ok(()) };
        let parent = &mut connect(&self.supervisor, &self.split, self.turn).await?;
        loop {
            let (begun, [index, term]) = (Instant::now(), followed.proposed);
            // The largest entry may need longer on a slow network.
            let wait = STEP_WAIT * (1 + self.turn.min(30) as u32 / 3);
            let piece = parent.run_with(&format!("GROUP SPLIT LOG {index} {term}"), None, wait).await?;
            let last: u64 = item(&piece, 1)?;
            let Some(entries) = entries_of(&piece) else { return self.miss(parent, last > index).await };
            self.lacking = 0;
            // A server sends its digest only at the end of its log. Before that, the child applies one piece
            // while it gets the next.
            let digest = u64::from_str_radix(&item::<String>(&piece, 5)?, 16).ok();
            let awaited = if digest.is_some() { last } else { index };
            let Some(next) = self.deliver(child, (item(&piece, 4)?, entries), awaited).await? else {
                return Ok(());
            };
            followed = next;
            match digest.filter(|_| followed.applied == last) {
                _ if self.is_committed() && last == index => {
                    bail!("a server of the parent has not applied the split yet")
                }
                _ if self.is_committed() => {}
                Some(digest) if digest != followed.digest => {
                    return self.cancel(parent, "the copy differs from its group").await;
                }
                Some(_) if self.may_commit(last, begun.elapsed()) => self.commit(parent, last).await?,
                Some(_) => sleep(PAUSE).await,
                None => {}
            }
        }
    }

    /// Gives the child a piece, and waits until it has applied the entry `awaited`. `None` after the
    /// takeover.
    async fn deliver(
        &self,
        child: &mut Owner,
        (clock_ms, entries): (u64, &Bytes),
        awaited: u64,
    ) -> anyhow::Result<Option<Followed>> {
        let mut followed = self.follow(child, clock_ms, entries).await?;
        let mut advanced = Instant::now();
        while let Some(before) = followed.filter(|it| it.applied < awaited.min(it.proposed[0])) {
            anyhow::ensure!(
                advanced.elapsed() < STALL_MAX,
                "the new group applies no entries: see the logs of its machines"
            );
            sleep(APPLYING_ASK_EVERY).await;
            followed = self.follow(child, 0, &[]).await?;
            if followed.is_some_and(|it| it.applied > before.applied) {
                advanced = Instant::now();
            }
        }
        if followed.is_some_and(|it| it.proposed[0] == it.applied && it.applied < awaited) {
            sleep(PAUSE).await;
        }
        Ok(followed)
    }

    async fn follow(
        &self,
        child: &mut Owner,
        clock_ms: u64,
        entries: &[u8],
    ) -> anyhow::Result<Option<Followed>> {
        let mut parts = entries.chunks(PART_BYTES);
        let last = parts.next_back().unwrap_or_default();
        for part in parts {
            child.run_with("GROUP SPLIT PART", Some(part), STEP_WAIT).await?;
        }
        let command = format!("GROUP SPLIT FOLLOW {} {clock_ms}", self.split.cluster);
        let reply = child.run_with(&command, Some(last), STEP_WAIT).await.context("the new group")?;
        if reply == Frame::Null {
            return Ok(None);
        }
        Ok(Some(Followed {
            proposed: [item(&reply, 0)?, item(&reply, 1)?],
            applied: item(&reply, 2)?,
            digest: item(&reply, 4)?,
        }))
    }

    /// Whether the child may take over, after its digest has matched at this index.
    fn may_commit(&mut self, index: u64, lag: Duration) -> bool {
        let first = *self.matched.get_or_insert(index);
        let known =
            self.supervisor.splits.first_match.get().filter(|(attempt, _)| *attempt == self.split.attempt);
        let since = known.map_or_else(Instant::now, |(_, since)| since);
        self.supervisor.splits.first_match.set(Some((self.split.attempt, since)));
        let near = self.supervisor.neighbours.each(|machine| {
            let report = &machine.splits.server.as_ref()?.report;
            let is_near = report.cluster.as_ref() == Some(&self.members.cluster)
                && report.splitting.followed >= Some(first);
            (is_near && !machine.is_stopping).then_some(machine.id)
        });
        let are_all_near =
            self.split.founders.iter().all(|id| *id == self.supervisor.own.id || near.contains(&Some(*id)));
        are_all_near && !self.supervisor.is_stopping.get() && lag <= LAG_MAX + since.elapsed() / WAIT_PART
    }

    async fn commit(&self, parent: &mut Owner, followed: u64) -> anyhow::Result<()> {
        parent
            .run(&format!("GROUP SPLIT COMMIT {} {} {followed}", self.split.attempt, self.members.cluster))
            .await?;
        adopt(&self.supervisor, &self.split, &self.members);
        neighbours::announce(&self.supervisor);
        tell(&self.supervisor, &self.split, &format!("group {} takes over its keys", self.split.child));
        Ok(())
    }

    /// Fails because a server lacks the next entry. It has deleted the entry, or has not applied it yet.
    async fn miss(&mut self, parent: &mut Owner, is_deleted: bool) -> anyhow::Result<()> {
        self.lacking += usize::from(is_deleted);
        if self.lacking > self.supervisor.view().sources(&self.split).count() && !self.is_committed() {
            let why = "the disks had no room for the log until the new group had caught up. Free some space, or split while clients write less";
            return self.cancel(parent, why).await;
        }
        bail!("a server of the parent lacks the next entry")
    }

    /// Gives the attempt up, and waits until this task is stopped, so that no later failure hides the reason.
    async fn cancel(&self, parent: &mut Owner, why: &str) -> anyhow::Result<()> {
        complain(&self.supervisor, &self.split, &anyhow!("{why}"));
        parent.run(&format!("GROUP SPLIT CANCEL {}", self.split.attempt)).await?;
        std::future::pending().await
    }
}

/// The entries in a piece of the log. `None` if the server does not have them.
fn entries_of(piece: &Frame) -> Option<&Bytes> {
    if let Frame::Array(items) = piece { items.get(6)?.as_text() } else { None }
}
