//! The replica of this server. Only the main loop steps it; all tasks of the main thread may look at it, but
//! nothing may stay borrowed across an `await`.

pub(crate) mod inbox;
mod keepalive;
mod leaving;
mod load_workers;
pub(crate) mod loading;
mod lookout;
pub(crate) mod running_write;

use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use quorate_raft::{Keepalive, NodeId};
use quorate_replica::command::SessionKey;
use quorate_replica::replica::{Actions, Now};
use quorate_replica::{Event, Machine, Replica, Status};

use keepalive::KeepaliveSlot;
use leaving::Leaving;
use loading::LoadProgress;
use running_write::RunningWrite;

use crate::figures::log_times::LogTimes;

pub(crate) struct OwnReplica {
    id: NodeId,
    /// `None` while the data directory is being read.
    replica: RefCell<Option<Replica>>,
    running_write: OnceCell<Arc<RunningWrite>>,
    pub(crate) keepalive: Arc<KeepaliveSlot>,
    /// The keepalive state that the keepalive thread was last given, see [`KeepaliveSlot::follow`].
    signs: RefCell<Keepalive>,
    pub(crate) load_progress: Arc<LoadProgress>,
    /// Bytes written so far of the current snapshot.
    pub(crate) snapshot_written: Arc<AtomicU64>,
    pub(crate) leaving: Leaving,
    /// The group is idle, and the server wakes up less often to save processor time.
    pub(crate) is_resting: Cell<bool>,
}

impl OwnReplica {
    /// Starts without a replica, because the data directory has not been loaded yet.
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            replica: RefCell::new(None),
            running_write: OnceCell::new(),
            keepalive: Arc::default(),
            signs: RefCell::default(),
            load_progress: Arc::new(LoadProgress::begin()),
            snapshot_written: Arc::default(),
            leaving: Leaving::default(),
            is_resting: Cell::default(),
        }
    }

    /// Installs the replica, after the data directory has been loaded.
    pub(crate) fn serve(&self, replica: Replica, running_write: Arc<RunningWrite>) {
        let _ = self.running_write.set(running_write);
        let before = self.replica.borrow_mut().replace(replica);
        assert!(before.is_none(), "a server has one replica");
    }

    /// `None` while the data directory is being read.
    pub(crate) fn get(&self) -> Ref<'_, Option<Replica>> {
        self.replica.borrow()
    }

    /// The progress of loading the data directory; `None` when loading has finished.
    pub(crate) fn loading(&self) -> Option<&LoadProgress> {
        self.get().is_none().then_some(&*self.load_progress)
    }

    /// Whether this server knows the current users, see [`Replica::knows_users`].
    pub(crate) fn knows_users(&self) -> bool {
        self.get().as_ref().is_some_and(Replica::knows_users)
    }

    /// See [`Replica::awaits_founding`].
    pub(crate) fn awaits_founding(&self) -> bool {
        self.get().as_ref().is_some_and(Replica::awaits_founding)
    }

    /// Whether this server has applied its log since its start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.get().as_ref().is_some_and(Replica::has_caught_up)
    }

    /// Whether the replica takes more requests. While the data directory is being read, every request is
    /// answered at once.
    pub(crate) fn has_room(&self) -> bool {
        self.get().as_ref().is_none_or(Replica::has_room)
    }

    pub(crate) fn status(&self) -> Status {
        self.get().as_ref().map_or_else(|| Status::loading(self.id), Replica::status)
    }

    /// Whether this server has applied the first entries of its cluster. Unlike the whole status, it is cheap
    /// enough to ask for each command.
    pub(crate) fn is_founded(&self) -> bool {
        self.get().as_ref().and_then(Replica::machine).is_some_and(Machine::is_founded)
    }

    /// Whether this client session exists, as far as this server has applied the log.
    pub(crate) fn has_session(&self, key: SessionKey) -> bool {
        let replica = self.get();
        let machine = replica.as_ref().and_then(Replica::machine);
        machine.is_some_and(|machine| machine.sessions().ttl_ms(key).is_some())
    }

    /// How many entries each follower lacks, if this server leads.
    pub(crate) fn lags(&self) -> Vec<(NodeId, u64)> {
        let replica = self.get();
        let Some(node) = replica.as_ref().and_then(Replica::raft) else { return Vec::new() };
        let followers = node.progress().into_iter().flatten();
        followers.map(|(id, progress)| (*id, node.commit().distance_from(progress.match_index()))).collect()
    }

    /// Steps the replica. Only the main loop may call this.
    pub(crate) fn step(&self, now: Now, events: &mut Vec<Event>, log_times: &LogTimes) -> Actions {
        let mut replica = self.replica.borrow_mut();
        let replica = replica.as_mut().expect("the loop starts after the data directory was read");
        let begun = Instant::now();
        let actions = replica.step(now, events);
        if let (Some(running_write), Some(machine)) = (self.running_write.get(), replica.machine()) {
            running_write.settle(machine.applied(), replica.is_current());
        }
        self.keepalive.follow(&mut self.signs.borrow_mut(), replica);
        if let Some(node) = replica.raft() {
            log_times.note(node, begun, Instant::now());
        }
        actions
    }

    /// Records a clean shutdown for the next process (see `running_write.rs`).
    pub(crate) fn finish_record(&self) {
        let replica = self.get();
        let machine = replica.as_ref().and_then(Replica::machine);
        if let (Some(running_write), Some(machine)) = (self.running_write.get(), machine) {
            running_write.finish(machine.applied());
        }
    }
}
