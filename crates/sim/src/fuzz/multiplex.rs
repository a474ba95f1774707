//! Fuzzes the two ends of a shared connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use bytes::{BufMut as _, BytesMut};
use quorate_multiplex::{Ending, Multiplexer, Side, VirtualId};

const WINDOW_BYTES: usize = 32;
const OUTPUT_BYTES_MAX: usize = 48;

/// The first byte selects what the others mean: bytes from a hostile proxy, bytes from a hostile server, or
/// the actions of two correct ends.
pub fn multiplex(data: &[u8]) {
    let Some((&control, rest)) = data.split_first() else { return };
    let Some(victim) = [Side::Server, Side::Proxy].get(usize::from(control % 4)) else {
        return correct(rest);
    };
    let whole = hostile(*victim, rest, rest.len());
    assert_eq!(
        whole,
        hostile(*victim, rest, 1 + usize::from(control >> 2)),
        "the result depends on the pieces"
    );
}

fn greeted_pair() -> [Multiplexer; 2] {
    let mut ends =
        [Side::Proxy, Side::Server].map(|it| Multiplexer::with_limits(it, WINDOW_BYTES, OUTPUT_BYTES_MAX));
    (0..2).for_each(|from| carry(&mut ends, from, usize::MAX));
    ends
}

/// Moves at most this many bytes from one end to the other.
fn carry(ends: &mut [Multiplexer; 2], from: usize, count: usize) {
    let bytes = ends[from].output()[..count.min(ends[from].output().len())].to_vec();
    ends[from].sent(bytes.len());
    ends[1 - from].receive(&bytes).expect("a correct end breaks no rule");
}

/// Returns what each virtual connection has received, or `None` after a violation.
fn hostile(victim: Side, wire: &[u8], piece_bytes: usize) -> Option<Vec<BytesMut>> {
    let [proxy, server] = greeted_pair();
    let mut end = if victim == Side::Proxy { proxy } else { server };
    let mut ids: Vec<VirtualId> =
        (0..3).filter(|_| victim == Side::Proxy).filter_map(|_| end.open()).collect();
    for piece in wire.chunks(piece_bytes.max(1)) {
        end.receive(piece).ok()?;
        ids.extend(std::iter::from_fn(|| end.accept()));
    }
    let received = |id| {
        let mut bytes = BytesMut::new();
        let _ = (end.take(id, &mut bytes), end.write(id, b"first", b"second"));
        assert!(bytes.len() <= WINDOW_BYTES, "a virtual connection holds more than its window");
        end.close(id);
        bytes
    };
    Some(ids.into_iter().map(received).collect())
}

/// The owner of a virtual connection at one end. Like a task, it acts only if it was woken.
#[derive(Default)]
struct Owner {
    is_woken: Arc<Flag>,
    /// How many bytes it wants to have written in all, has written, and has read.
    wanted: usize,
    written: usize,
    read: usize,
    /// It reads nothing, like a slow client.
    is_paused: bool,
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The byte at this offset of a stream. Each virtual connection has other bytes.
fn byte_at(id: VirtualId, offset: usize) -> u8 {
    (format!("{id:?}").bytes().map(usize::from).sum::<usize>() * 31 + offset) as u8
}

impl Owner {
    fn new(end: &mut Multiplexer, id: VirtualId) -> Self {
        let owner = Self::default();
        end.wake_for(id, &Waker::from(Arc::clone(&owner.is_woken)));
        owner.wake();
        owner
    }

    fn wake(&self) {
        self.is_woken.0.store(true, Ordering::Relaxed);
    }

    fn work(&mut self, end: &mut Multiplexer, id: VirtualId) {
        if !self.is_woken.0.swap(false, Ordering::Relaxed) {
            return;
        }
        let mut bytes = Vec::new();
        while !self.is_paused && matches!(end.read(id, &mut (&mut bytes).limit(5)), Ok(1..)) {}
        let expected = (self.read..).map(|offset| byte_at(id, offset));
        assert!(bytes.iter().copied().eq(expected.take(bytes.len())), "{id:?} has read other bytes");
        self.read += bytes.len();
        while self.written < self.wanted {
            let bytes: Vec<u8> =
                (self.written..self.wanted).take(20).map(|offset| byte_at(id, offset)).collect();
            let (first, second) = bytes.split_at(bytes.len() / 2);
            match end.write(id, first, second) {
                Ok(0) | Err(Ending::Closed) => return,
                Ok(count) => self.written += count,
                Err(Ending::Lost) => panic!("{id:?} is lost"),
            }
        }
    }
}

/// In the end, each owner that reads must have all bytes, whatever the owners of other virtual connections
/// do. And the server must know of each client that has left.
fn correct(actions: &[u8]) {
    let (mut ends, mut owners) = (greeted_pair(), [BTreeMap::new(), BTreeMap::new()]);
    let mut left = Vec::new();
    for pair in actions.chunks_exact(2).take(200) {
        let (side, amount) = (usize::from(pair[0] & 1), usize::from(pair[1]));
        let chosen = owners[side].keys().nth(amount % owners[side].len().max(1)).copied();
        match (pair[0] >> 1 & 7, chosen) {
            (0, _) | (_, None) => {
                let id = ends[0].open().expect("there are ids left");
                owners[0].insert(id, Owner::new(&mut ends[0], id));
            }
            (1 | 2, _) => carry(&mut ends, side, amount),
            (3, Some(id)) if pair[0] & 16 == 0 => {
                owners[side].remove(&id);
                ends[side].close(id);
            }
            (3, Some(id)) if side == 0 => {
                ends[0].leave(id);
                left.push(id);
            }
            (action, Some(id)) => {
                let owner: &mut Owner = owners[side].get_mut(&id).expect("it was chosen");
                owner.is_paused ^= action == 4;
                owner.wanted += amount;
                owner.wake();
            }
        }
        work(&mut ends, &mut owners);
    }
    while ends.iter().any(|end| !end.output().is_empty()) {
        (0..2).for_each(|from| carry(&mut ends, from, usize::MAX));
        work(&mut ends, &mut owners);
    }
    for (id, at_server) in &owners[1] {
        let at_proxy = owners[0].get(id);
        assert_eq!(ends[1].has_left(*id), at_proxy.is_none() || left.contains(id), "{id:?}");
        for (reader, writer) in at_proxy.into_iter().flat_map(|it| [(it, at_server), (at_server, it)]) {
            assert!(reader.is_paused || reader.read == writer.wanted, "{id:?} hangs");
        }
    }
}

fn work(ends: &mut [Multiplexer; 2], owners: &mut [BTreeMap<VirtualId, Owner>; 2]) {
    while let Some(id) = ends[1].accept() {
        owners[1].insert(id, Owner::new(&mut ends[1], id));
    }
    for (end, owners) in ends.iter_mut().zip(owners) {
        owners.iter_mut().for_each(|(id, owner)| owner.work(end, *id));
    }
}
