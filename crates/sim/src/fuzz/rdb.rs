//! Fuzzes the reader of RDB files, which `quorate import` uses.

use quorate_rdb::{Item, Key, RdbError, Reader, Writer};

use super::restore::restore_and_use;

/// The input is an RDB file. Its keys go to `RESTORE`, as in an import. They are also written to a second
/// file, which must contain the same values. If the file is damaged, the keys before the damage are still
/// used, so the fuzzer need not guess the checksum at the end.
pub fn rdb(data: &[u8]) {
    let mut keys = Vec::new();
    let _ = read(data, &mut keys);
    keys.retain(|key| key.value.as_ref().is_ok_and(|payload| restore_and_use(payload)));
    let Some(version) = keys.iter().map(|key| split(key).1).max() else { return };
    let mut writer = Writer::new(Vec::new(), version).expect("a write to memory");
    keys.iter().for_each(|key| writer.key(key).expect("a write to memory"));
    let mut again = Vec::new();
    read(&writer.finish().expect("a write to memory"), &mut again).expect("a valid file");
    assert!(keys.iter().map(|key| split(key).0).eq(again.iter().map(|key| split(key).0)));
}

fn read(file: &[u8], keys: &mut Vec<Key>) -> Result<(), RdbError> {
    let mut reader = Reader::new(file)?;
    while let Some(item) = reader.read()? {
        if let Item::Key(key) = item {
            keys.push(key);
        }
    }
    Ok(())
}

/// The content of a key's payload, and the version in its footer.
fn split(key: &Key) -> (&[u8], u16) {
    let payload = key.value.as_ref().expect("a supported value");
    let (content, footer) = payload.split_at(payload.len() - quorate_keyspace::dump::FOOTER_BYTES);
    (content, u16::from_le_bytes([footer[0], footer[1]]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpus_has_values_that_restore_accepts() {
        let mut keys = Vec::new();
        read(include_bytes!("../../../../fuzz/corpus/rdb/redis-8"), &mut keys).unwrap();
        assert!(keys.len() > 5 && keys.iter().all(|key| restore_and_use(key.value.as_ref().unwrap())));
    }
}
