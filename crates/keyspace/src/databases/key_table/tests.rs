use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::values::value::Meta;

type Model = BTreeMap<Vec<u8>, (Vec<u8>, Meta)>;

#[derive(Clone, Debug)]
enum Step {
    Set(usize, Meta),
    Write(usize, usize),
    SetMeta(Meta),
    Remove,
    Snapshot,
}

/// Short lengths, and lengths around those at which a text leaves its page or gets chunks.
fn any_length() -> impl Strategy<Value = usize> {
    prop_oneof![8 => 0..20usize, 3 => 195..205usize, 1 => 4_090..4_100usize, 1 => 30_000..70_000usize]
}

fn any_step() -> impl Strategy<Value = Step> {
    let number = || (any::<u64>(), 0..=64u32).prop_map(|(bits, shift)| bits.checked_shr(shift).unwrap_or(0));
    let meta = || (number(), number()).prop_map(|(version, deadline_ms)| Meta { version, deadline_ms });
    prop_oneof![
        12 => (any_length(), meta()).prop_map(|(length, meta)| Step::Set(length, meta)),
        4 => (any_length(), any_length()).prop_map(|(offset, length)| Step::Write(offset, length)),
        4 => meta().prop_map(Step::SetMeta),
        6 => Just(Step::Remove),
        1 => Just(Step::Snapshot),
    ]
}

fn key_of(number: u8) -> Vec<u8> {
    vec![number; [0, 1, 13, 13, 13, 200, 201, 5_000][usize::from(number) % 8]]
}

fn content(key_table: &KeyTable) -> Model {
    key_table
        .iter()
        .map(|record| (record.key.to_vec(), (record.to_bytes().into_owned(), record.meta)))
        .collect()
}

fn apply(step: &Step, byte: u8, slot: &mut Slot<'_>, model: &mut Model, key: &[u8]) {
    match *step {
        Step::Set(length, meta) => {
            slot.set_bytes(None, &vec![byte; length], meta);
            model.insert(key.to_vec(), (vec![byte; length], meta));
        }
        Step::Write(offset, length) => {
            slot.write(None, offset, &vec![byte; length], 7);
            let (bytes, meta) = model.entry(key.to_vec()).or_default();
            bytes.resize(bytes.len().max(offset + length), 0);
            bytes[offset..offset + length].fill(byte);
            meta.version = 7;
        }
        Step::SetMeta(meta) => {
            slot.set_meta(meta);
            model.entry(key.to_vec()).and_modify(|(_, old)| *old = meta);
        }
        Step::Remove => {
            slot.remove();
            model.remove(key);
        }
        Step::Snapshot => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Clones keep what they saw, and a digest depends only on the content.
    #[test]
    fn a_shard_is_a_map(steps in proptest::collection::vec((0..120u8, any::<u8>(), any_step()), 1..400)) {
        let hasher = Hasher::new(7);
        let (mut key_table, mut model, mut clones) = (KeyTable::default(), Model::new(), Vec::new());
        for (number, byte, step) in steps {
            let key = key_of(number);
            key_table.change((hasher, hasher.hash(&key)), &key, |slot| apply(&step, byte, slot, &mut model, &key));
            if let Step::Snapshot = step {
                clones.push((key_table.clone(), model.clone()));
            }
        }
        clones.push((key_table.clone(), model.clone()));
        for (clone, seen) in &clones {
            prop_assert!(content(clone) == *seen && clone.len() == seen.len());
            prop_assert!(clone.iter_from(5).map(Record::key).eq(clone.iter().map(Record::key).skip(5)));
            prop_assert_eq!(clone.weight, clone.pages.iter().map(Page::weight).sum::<usize>());
        }
        for (key, (bytes, meta)) in &model {
            let found = key_table.find(hasher.hash(key), |record| record.key == key).unwrap();
            let value = crate::values::value::Value::copy_from(bytes);
            prop_assert_eq!(found.digest(1), Record { meta: *meta, ..value.record() }.digest(1));
            key_table.change((hasher, hasher.hash(key)), key, |slot| {
                slot.remove();
            });
        }
        prop_assert!(key_table.is_empty() && key_table.pages.len() <= 1);
    }
}

fn filled(hasher: Hasher, keys: u32) -> KeyTable {
    let mut key_table = KeyTable::default();
    for key in (0..keys).map(u32::to_be_bytes) {
        key_table
            .change((hasher, hasher.hash(&key)), &key, |slot| slot.set_bytes(None, b"old", Meta::default()));
    }
    key_table
}

#[test]
fn a_change_under_a_snapshot_copies_one_page_and_the_next_one_none() {
    let (hasher, key) = (Hasher::new(7), 5u32.to_be_bytes());
    let mut key_table = filled(hasher, 1_000);
    let addresses = |key_table: &KeyTable| key_table.pages.iter().map(Page::address).collect::<Vec<_>>();
    let snapshot = key_table.clone();
    key_table.change((hasher, hasher.hash(&key)), &key, |slot| slot.set_bytes(None, b"new", Meta::default()));
    let after = addresses(&key_table);
    assert_eq!(addresses(&snapshot).iter().zip(&after).filter(|(old, new)| old != new).count(), 1);
    key_table.change((hasher, hasher.hash(&key)), &key, |slot| slot.set_bytes(None, b"end", Meta::default()));
    assert_eq!(addresses(&key_table), after);
}

/// A snapshot can contain such keys, if it was made with knowledge of the seed.
#[test]
fn any_number_of_keys_can_share_a_page() {
    let mut page = PageBuilder::default().finish();
    for key in (0..1_000u32).map(u32::to_be_bytes) {
        Slot::new(&mut page, 1, &key).set_bytes(None, &[key[3]; 200], Meta::default());
    }
    for key in (0..1_000u32).map(u32::to_be_bytes) {
        assert!(Slot::new(&mut page, 1, &key).get().unwrap().is(&[key[3]; 200]));
    }
}

/// Servers with the same keys can have different numbers of pages.
#[test]
fn the_order_of_the_positions_does_not_depend_on_the_pages() {
    let hasher = Hasher::new(7);
    for keys in (0..400).step_by(7) {
        let key_table = filled(hasher, keys);
        let mut all: Vec<_> = key_table.iter().map(|it| (reversed(hasher.hash(it.key)), it.key)).collect();
        all.sort_unstable();
        for start in [0, 1, POSITIONS / 3, POSITIONS / 2, POSITIONS - 1] {
            let found =
                key_table.ordered_from(hasher, start).map(|(position, record)| (position, record.key));
            assert!(found.eq(all.iter().copied().filter(|(position, _)| *position >= start)), "{keys} keys");
        }
    }
}
