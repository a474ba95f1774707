//! The memory test that the MIT course added in 2025: how much memory remains in use for a client that wrote
//! once and disappeared. The test measures only the state machine, because everything else of a client ends
//! with its connection.

use std::collections::BTreeMap;
use std::fs;

use bytes::Bytes;
use quorate_keyspace::Command;
use quorate_raft::{Entry, Index, Payload, Position, Term};
use quorate_replica::command::{Seq, SessionKey};
use quorate_replica::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
use quorate_replica::machine::{Machine, NoObserver};
use quorate_storage::ClusterId;

use crate::lab::raft::checks::{demand, failed};
use crate::lab::{Figure, Figures, Verdict};
use crate::world::host::node_id;

const CLIENTS: u64 = 100_000;

/// The number of clients whose writes share one entry.
const CLIENTS_AN_ENTRY: u64 = 1_000;

/// The size of this process's heap and stack. This is a real measurement, so the same seed can give different
/// values. The resident size would also count the pages of code that runs for the first time.
fn data_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = text.split_whitespace().nth(5)?.parse().ok()?;
    Some(pages * 4_096)
}

struct Server {
    machine: Machine,
    next: Index,
    written: u64,
}

impl Server {
    fn apply(&mut self, payload: Bytes) -> Index {
        let index = self.next;
        let entry = Entry { position: Position::new(Term(1), index), payload: Payload::Data(payload) };
        self.machine.apply(&entry, &mut NoObserver).expect("entries of this version");
        self.next = index.next();
        index
    }

    /// Applies one entry whose writes all came through one gateway. The gateway acknowledges all earlier
    /// replies.
    fn write(&mut self, gateway: SessionKey, writes: &[LoggedWrite]) -> Index {
        let writes: Vec<Bytes> = writes.iter().map(entry::encode_write).collect();
        let head = BundleHead {
            session: gateway,
            attempt: 1,
            acknowledged: Seq(self.written),
            first: Seq(self.written + 1),
        };
        self.written += writes.len() as u64;
        let bundle = entry::bundle(head, writes.iter());
        self.apply(entry::batch(1, 0, &[bundle]))
    }
}

/// 100,000 Clerks open a session, write once, and disappear without closing it.
pub(crate) fn many_clients(_: u64) -> Verdict {
    let cluster = ClusterId::new(1).expect("not zero");
    let mut server = Server { machine: Machine::new(cluster), next: Index(1), written: 0 };
    // The history of recent changes needs the same memory for one client as for all, so it is left out.
    server.machine.limit_history(0);
    server.apply(entry::founding(&FoundingEntry::new(1, StateLimits::default())));
    let opened = server.apply(entry::batch(1, 0, &[entry::open_gateway(node_id(0), 1, 1)]));
    let gateway = SessionKey { index: opened.0, ordinal: 0 };
    let put = Command::of(&[b"set", b"k", b"v"]).expect("a valid command");
    let mut sessions: BTreeMap<Index, u64> = BTreeMap::new();
    let mut before = None;
    for entry in 0..CLIENTS / CLIENTS_AN_ENTRY {
        // The first entry allocates the buffers that later entries reuse.
        if entry == 1 {
            before = data_bytes();
        }
        let opens = vec![LoggedWrite::OpenSession { ttl_ms: None }; CLIENTS_AN_ENTRY as usize];
        let index = server.write(gateway, &opens);
        sessions.insert(index, CLIENTS_AN_ENTRY);
        let once = |ordinal| LoggedWrite::Once {
            session: SessionKey { index: index.0, ordinal },
            seq: Seq(1),
            acknowledged: Seq(0),
            is_counted: false,
            follows: 0,
            command: put.clone(),
        };
        let puts: Vec<LoggedWrite> = (0..CLIENTS_AN_ENTRY as u32).map(once).collect();
        server.write(gateway, &puts);
    }
    let (Some(before), Some(after)) = (before, data_bytes()) else {
        return failed("this system does not report the memory of a process".to_owned());
    };
    let open = server.machine.sessions().clients();
    demand(open == CLIENTS, || format!("{open} sessions are open"))?;
    let a_client = after.saturating_sub(before) / (CLIENTS - CLIENTS_AN_ENTRY);
    // About 195 bytes per client were measured. The session with one reply takes 80 bytes. Its item in each
    // of two B-trees takes 49 bytes, because the trees are half empty if keys come in order. The overhead of
    // the allocator differs between systems.
    Ok(Figures { list: vec![Figure::new("bytes a client", a_client, 200, 199).at_least(1)], took: 0 })
}
