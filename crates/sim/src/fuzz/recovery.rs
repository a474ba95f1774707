//! Fuzzes recovery, from a data directory with arbitrary content or from a valid data directory that was
//! changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{Entry, HardState, Index, Node, NodeId, Payload, Position, Restored, Term};
use quorate_replica::replica::Config;
use quorate_storage::{
    DataDirectory, DirectoryConfig, DirectoryError, Founder, Identity, Incarnation, LogOffset, Outcome,
    SEGMENT_BYTES_MIN, SimDisk, Wal, identity,
};

use super::input::Input;

const IDENTITY_FILE: &str = "identity";
const CHANGES_MAX: usize = 8;
const STEPS_MAX: u8 = 48;

/// Opens a directory with any bytes, or a valid directory with changes, with or without correct checksums. A
/// recovered log must be usable. Unless checksums were forged, recovery must also return a state that was
/// really written, with every write that an intact record reports as synced.
pub fn recovery(data: &[u8]) {
    let mut input = Input(data);
    match input.byte() % 4 {
        0 => arbitrary(&mut input),
        1 => forged(&mut input),
        _ => changed(&mut input),
    }
}

fn node_id(number: u64) -> NodeId {
    NodeId::new(number).expect("one or more")
}

fn founding() -> [Founder; 3] {
    [1, 2, 3].map(|number| Founder { id: node_id(number), incarnation: Incarnation(0x100 + number) })
}

fn new_identity() -> Identity {
    Identity::new(node_id(1), founding()[0].incarnation)
}

fn open(disk: &SimDisk) -> Result<DataDirectory, DirectoryError> {
    let config = DirectoryConfig {
        node: node_id(1),
        fresh_incarnation: founding()[0].incarnation,
        segment_bytes: SEGMENT_BYTES_MIN,
        memory_bytes: u64::MAX,
    };
    DataDirectory::open(Arc::new(disk.clone()), &config)
}

/// A recovered log must be usable: the node accepts it, and later writes can be read again.
fn go_on(disk: &SimDisk, directory: DataDirectory) {
    let DataDirectory { mut wal, restored, lock, .. } = directory;
    let voters = founding().iter().map(|member| member.id).collect();
    let limits = Config::default_limits();
    let config = quorate_raft::Config {
        id: node_id(1),
        membership: quorate_raft::Membership::simple(voters),
        own_info: Bytes::new(),
        limits,
        seed: 1,
    };
    let node = Node::new(config, restored.clone());
    let Ok(entry) = next_entry(node.last(), restored.hard_state.term) else { return };
    let HardState { term, vote } = restored.hard_state;
    let hard_state = if entry.position.term > term {
        HardState { term: entry.position.term, vote: None }
    } else {
        HardState { term, vote }
    };
    wal.append(Some(hard_state), std::slice::from_ref(&entry)).expect("a healthy disk");
    wal.sync().expect("a healthy disk");
    drop((wal, lock));
    disk.crash_process();
    let again = open(disk).map(|directory| directory.restored).expect("what was written is readable");
    assert_eq!(again.hard_state, hard_state);
    let entries: Vec<Entry> = restored.entries.into_iter().chain([entry]).collect();
    assert_eq!(again.entries, entries);
}

/// The entry that follows `last`. Fails if the index or term would reach `u64::MAX`, which happens only with
/// forged files.
fn next_entry(last: Position, term: Term) -> Result<Entry, ()> {
    let index = last.index.0.checked_add(1).filter(|index| *index < u64::MAX).ok_or(())?;
    let term = term.max(last.term).max(Term(1));
    if term > last.term && term.0 == u64::MAX {
        return Err(());
    }
    Ok(Entry { position: Position::new(term, Index(index)), payload: Payload::Noop })
}

/// Files with any bytes. A correct identity lets recovery get further.
fn arbitrary(input: &mut Input<'_>) {
    let disk = SimDisk::new();
    let kind = input.byte();
    if kind & 1 != 0 {
        let identity = if kind & 2 != 0 { new_identity().founded(&founding()) } else { new_identity() };
        identity::store(&disk, &identity).expect("a healthy disk");
    } else {
        let length = usize::from(input.byte());
        disk.plant(IDENTITY_FILE, Some(input.take(length).to_vec()));
    }
    let count = u64::from(kind >> 6) + 1;
    for segment in 1..=count {
        let length = usize::from(input.number()) % 4_096;
        let mut bytes = input.take(length).to_vec();
        // A file that is shorter than a segment would be refused for its length alone.
        bytes.resize(bytes.len().max(SEGMENT_BYTES_MIN as usize).next_multiple_of(512), 0);
        if kind & 4 != 0 {
            repair(&mut bytes);
        }
        disk.plant(&LogOffset { segment, offset: 0 }.file(), Some(bytes));
    }
    if let Ok(directory) = open(&disk) {
        go_on(&disk, directory);
    }
}

/// A valid directory with malicious changes: every checksum is correct.
fn forged(input: &mut Input<'_>) {
    let written = Written::by(input);
    change(&written.disk, input);
    for name in written.disk.names().iter().filter(|name| *name != IDENTITY_FILE) {
        let mut bytes = written.disk.content(name).expect("it was named");
        repair(&mut bytes);
        written.disk.plant(name, Some(bytes));
    }
    if let Ok(directory) = open(&written.disk) {
        go_on(&written.disk, directory);
    }
}

/// A valid directory with the changes that damaged media cause.
fn changed(input: &mut Input<'_>) {
    let written = Written::by(input);
    let before = contents(&written.disk);
    change(&written.disk, input);
    let after = contents(&written.disk);
    let synced_min = written.proven(&after);
    let found = open(&written.disk);
    if before == after {
        let directory = found.expect("nothing was changed");
        assert!(matches!(directory.wal.outcome(), Outcome::Clean) || written.is_cut);
        written.check(&directory.restored, written.synced);
        return go_on(&written.disk, directory);
    }
    let Ok(directory) = found else { return };
    if after.get(IDENTITY_FILE) != before.get(IDENTITY_FILE) {
        assert!(after.keys().all(|name| !name.starts_with("log-")), "a log without its identity was opened");
        return;
    }
    written.check(&directory.restored, synced_min);
    go_on(&written.disk, directory);
}

fn contents(disk: &SimDisk) -> BTreeMap<String, Vec<u8>> {
    let names = disk.names().into_iter();
    names.filter_map(|name| disk.content(&name).map(|content| (name, content))).collect()
}

/// Damages the files: flips bits, zeroes or misplaces bytes, changes the length of a file, or removes it.
fn change(disk: &SimDisk, input: &mut Input<'_>) {
    for _ in 0..CHANGES_MAX {
        if input.is_empty() {
            return;
        }
        let names = disk.names();
        let kind = input.byte();
        let Some(name) = names.get(usize::from(kind >> 4) % names.len().max(1)) else { return };
        let mut bytes = disk.content(name).expect("it was named");
        let at = usize::from(input.number()) % bytes.len().max(1);
        let changed = match kind % 16 {
            0..8 => {
                let mask = input.byte();
                bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= mask);
                Some(bytes)
            }
            8..10 => {
                let end = (at + usize::from(input.byte()) * 8).min(bytes.len());
                bytes[at..end].fill(0);
                Some(bytes)
            }
            10..12 => {
                let with = input.take(8);
                bytes.iter_mut().skip(at).zip(with).for_each(|(byte, with)| *byte = *with);
                Some(bytes)
            }
            12 => {
                bytes.truncate(at);
                Some(bytes)
            }
            13 => {
                bytes.extend(vec![0; usize::from(input.byte()) * 8]);
                Some(bytes)
            }
            14 => {
                let end = (at + 512).min(bytes.len());
                let to = usize::from(input.number()) % bytes.len().max(1);
                let end = end.min(at + bytes.len() - to);
                bytes.copy_within(at..end, to);
                Some(bytes)
            }
            _ => None,
        };
        disk.plant(name, changed);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Content {
    hard_state: HardState,
    entries: Vec<Entry>,
}

/// A range of bytes in a segment file. Its last record proves that the first `writes` writes are synced.
struct Claim {
    segment: u64,
    bytes: Vec<u8>,
    from: usize,
    writes: usize,
}

/// A log that was written, and what is known about it.
struct Written {
    disk: SimDisk,
    /// The content of the log after each write, beginning with the empty log.
    states: Vec<Content>,
    /// How many writes are synced.
    synced: usize,
    claims: Vec<Claim>,
    /// The power failed during an operation.
    is_cut: bool,
}

impl Written {
    /// Writes the log of a member, in steps that the input decides.
    fn by(input: &mut Input<'_>) -> Self {
        let disk = SimDisk::new();
        let directory = open(&disk).expect("an empty folder");
        identity::store(&disk, &new_identity().founded(&founding())).expect("a healthy disk");
        let states = vec![Content::default()];
        let mut written = Self { disk, states, synced: 0, claims: Vec::new(), is_cut: false };
        let DataDirectory { wal, lock, .. } = directory;
        let mut running = Some((wal, lock));
        for _ in 0..input.byte() % STEPS_MAX {
            let Some((wal, _)) = &mut running else { break };
            let kind = input.byte();
            if kind >= 0xF0 {
                drop(running.take());
                written.disk.crash_process();
                match open(&written.disk) {
                    Ok(directory) => {
                        written.restart(&directory.restored);
                        running = Some((directory.wal, directory.lock));
                    }
                    Err(error) => assert!(written.disk.is_crashed(), "nothing was changed: {error}"),
                }
            } else if !written.step(wal, kind, input) {
                running = None;
            }
        }
        drop(running);
        written.is_cut = written.disk.is_crashed();
        written.disk.crash_power(u64::from(input.byte()));
        written
    }

    /// Returns false if the log cannot be used any more.
    fn step(&mut self, wal: &mut Wal, kind: u8, input: &mut Input<'_>) -> bool {
        let before = wal.synced();
        match kind {
            0..0x80 => {
                let (hard_state, entries) = self.next_write(kind, input);
                // Recorded before the write, because an interrupted write may still be on disk.
                let mut state = self.states.last().cloned().unwrap_or_default();
                for entry in &entries {
                    state.entries.retain(|known| known.position.index < entry.position.index);
                    state.entries.push(entry.clone());
                }
                state.hard_state = hard_state.unwrap_or(state.hard_state);
                self.states.push(state);
                return wal.append(hard_state, &entries).is_ok();
            }
            0x80..0xB0 => {
                let claimed = self.synced;
                if wal.sync().is_err() {
                    return false;
                }
                self.synced = self.states.len() - 1;
                self.claim(before, wal.synced(), claimed);
            }
            0xB0..0xC0 => {
                if wal.sync().is_err() {
                    return false;
                }
                self.synced = self.states.len() - 1;
                let before = wal.synced();
                if wal.mark_synced().is_err() {
                    return false;
                }
                self.claim(before, wal.synced(), self.synced);
            }
            0xC0..0xD0 => return wal.prepare_next().is_ok(),
            0xD0..0xE0 => return wal.prepare_step().is_ok(),
            _ => {
                let operation = self.disk.operations() + 1 + u64::from(kind % 8);
                self.disk.crash_at(operation, u64::from(input.byte()));
            }
        }
        true
    }

    fn next_write(&self, kind: u8, input: &mut Input<'_>) -> (Option<HardState>, Vec<Entry>) {
        let state = self.states.last().cloned().unwrap_or_default();
        let is_new_term = kind & 1 != 0 || state.hard_state.term == Term::ZERO;
        let term = Term(state.hard_state.term.0 + u64::from(is_new_term));
        let hard_state = is_new_term
            .then(|| HardState { term, vote: NodeId::new(u64::from(kind >> 1 & 3)) })
            .filter(|_| term > Term::ZERO);
        let back = if is_new_term { u64::from(kind >> 3 & 3) } else { 0 };
        let first = (state.entries.len() as u64).saturating_sub(back) + 1;
        let entries = (first..first + u64::from(kind >> 5 & 3)).map(|index| {
            let size = usize::from(input.byte());
            let payload = match size {
                0 => Payload::Noop,
                _ => Payload::Data(Bytes::from(vec![kind; size * 2])),
            };
            Entry { position: Position::new(term, Index(index)), payload }
        });
        (hard_state, entries.collect())
    }

    /// Notes that the records from `before` to `after` prove that the first `writes` writes are synced.
    fn claim(&mut self, before: LogOffset, after: LogOffset, writes: usize) {
        let from = if before.segment == after.segment { before.offset } else { 0 };
        if from >= after.offset {
            return;
        }
        let content = self.disk.content(&after.file()).unwrap_or_default();
        let (from, to) = (from as usize, after.offset as usize);
        let bytes = content[from..to].to_vec();
        self.claims.push(Claim { segment: after.segment, bytes, from, writes });
    }

    /// Checks the log that was recovered after a crash of the process, and forgets the writes that were lost.
    fn restart(&mut self, restored: &Restored) {
        self.check(restored, self.synced);
        let found = Content { hard_state: restored.hard_state, entries: restored.entries.clone() };
        let last = self.states.iter().rposition(|state| *state == found).unwrap_or(self.synced);
        self.states.truncate(last + 1);
        self.synced = last;
    }

    /// How many writes the undamaged records in `files` prove to be synced.
    fn proven(&self, files: &BTreeMap<String, Vec<u8>>) -> usize {
        let is_intact = |claim: &&Claim| {
            let file = LogOffset { segment: claim.segment, offset: 0 }.file();
            let range = claim.from..claim.from + claim.bytes.len();
            files.get(&file).and_then(|bytes| bytes.get(range)) == Some(&claim.bytes)
        };
        self.claims.iter().filter(is_intact).map(|claim| claim.writes).max().unwrap_or(0)
    }

    /// Asserts that the recovered state is the state after some write, and includes the first `synced_min`
    /// writes.
    fn check(&self, restored: &Restored, synced_min: usize) {
        let found = Content { hard_state: restored.hard_state, entries: restored.entries.clone() };
        let is_one = self.states.iter().skip(synced_min).any(|state| *state == found);
        assert!(
            is_one,
            "{found:?} is not a state after the first {synced_min} of {} writes",
            self.states.len() - 1
        );
    }
}

/// Corrects each record's checksum, and its copy of the previous record's checksum, as a malicious program
/// would.
fn repair(bytes: &mut [u8]) {
    let (mut at, mut previous) = (0, [0; 4]);
    while let Some(head) = bytes.get(at..at + 48).filter(|head| head[8] != 0) {
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let end = at + (48 + length.min(bytes.len())).next_multiple_of(8);
        if end > bytes.len() {
            return;
        }
        if at > 0 {
            bytes[at + 12..at + 16].copy_from_slice(&previous);
        }
        let sum = crc32c::crc32c(&founding()[0].incarnation.0.to_le_bytes());
        let sum = crc32c::crc32c_append(sum, &bytes[at..at + 4]);
        previous = crc32c::crc32c_append(sum, &bytes[at + 8..end]).to_le_bytes();
        bytes[at + 4..at + 8].copy_from_slice(&previous);
        at = end;
    }
}
