//! `DUMP` and `RESTORE` of JSON documents and Bloom filters. The payloads are as Redis writes them with
//! `RedisJSON` 2.8.3 and `RedisBloom` 2.8.2.

use proptest::prelude::*;
use quorate_keyspace::dump::{self, Dialect, FOOTER_BYTES, ModuleType};
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_MODULE_TYPES};
use quorate_keyspace::{Command, Context, ErrorText, Keyspace, Kind, Limits, Reply};

const LIMITS: Limits =
    Limits { key_bytes_max: 100, value_bytes_max: 1 << 20, memory_bytes_max: 0, other_bytes: 0 };

const JSON_ID: &[u8] = b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03";
/// A filter with two layers, and with the items `x` and 1 to 6.
const FILTER: &[u8] = b"\x07\x81\x30\x16\xe5\xa2\x89\xbe\xf8\x04\x02\x07\x02\x02\x02\x05\x02\x02\
    \x02\x04\x04\x7b\x14\xae\x47\xe1\x7a\x74\x3f\x02\x08\x04\xe9\x86\x2f\xb2\x35\x0e\x26\x40\x02\x40\x40\x02\x00\
    \x05\x08\x54\xc2\x49\x50\x70\x45\x71\xce\x02\x04\
    \x02\x08\x04\x7b\x14\xae\x47\xe1\x7a\x64\x3f\x02\x09\x04\x4a\xf7\xd4\x9e\xde\xf0\x28\x40\x02\x40\x80\x02\x00\
    \x05\x10\x01\x00\x01\x00\x39\x08\x41\x00\x03\xd0\x81\x00\x05\x20\x01\x0f\x02\x03\x00";

fn document(text: &[u8]) -> Vec<u8> {
    [JSON_ID, &[5, text.len() as u8], text, &[0]].concat()
}

fn sealed(content: &[u8]) -> Vec<u8> {
    let mut payload = content.to_vec();
    dump::seal(&mut payload, 12);
    payload
}

fn send(keyspace: &mut Keyspace, words: &[&[u8]]) -> Reply {
    keyspace.write(&Command::of(words).unwrap(), &Context::new(LIMITS, 1, 1).at_level(LEVEL_MAX))
}

fn restored(content: &[u8]) -> Result<Keyspace, Reply> {
    let mut keyspace = Keyspace::new(7);
    let reply = send(&mut keyspace, &[b"restore", b"k", b"0", &sealed(content)]);
    if reply == Reply::Ok { Ok(keyspace) } else { Err(reply) }
}

/// The payload of the key `k` without its footer.
fn dumped(keyspace: &Keyspace) -> Vec<u8> {
    let (value, mut in_pieces) = (keyspace.get(0, b"k").unwrap(), Vec::new());
    dump::write_in_pieces(Dialect::Redis, value, 7, |piece| in_pieces.extend_from_slice(piece));
    let payload = dump::dump(value, 7);
    assert!(in_pieces == payload[..payload.len() - FOOTER_BYTES]);
    in_pieces
}

#[test]
fn the_payloads_of_redis_come_back_unchanged() {
    for (content, kind) in [(document(br#"{"a":[1,2.5,"x"]}"#), Kind::Json), (FILTER.to_vec(), Kind::Bloom)] {
        let keyspace = restored(&content).unwrap();
        assert_eq!((keyspace.get(0, b"k").unwrap().kind(), dumped(&keyspace)), (Some(kind), content));
    }
    let found = send(&mut restored(FILTER).unwrap(), &[b"bf.mexists", b"k", b"x", b"6", b"y"]);
    assert_eq!(found, Reply::Array([true, true, false].map(Reply::Bool).into()));
}

#[test]
fn a_document_gets_its_canonical_text() {
    assert_eq!(dumped(&restored(&document(b"[ 2.50, \"\\u0041\" ]")).unwrap()), document(br#"[2.5,"A"]"#));
    // Redis encodes a text that consists of digits as a number.
    assert_eq!(dumped(&restored(&[JSON_ID, b"\x05\xc0\x0c\x00"].concat()).unwrap()), document(b"12"));
}

#[test]
fn what_the_commands_could_not_use_is_refused() {
    let changed =
        |content: &[u8], at: usize, byte: u8| [&content[..at], &[byte], &content[at + 1..]].concat();
    let binary = changed(&document(b"1"), 9, 4);
    assert_eq!(ModuleType::of_payload(&binary), Some(ModuleType::BinaryJson));
    let (hashes_of_32_bits, too_many_bits) = (changed(FILTER, 15, 1), changed(FILTER, 42, 0x41));
    let too_deep = dump::of_document(&[[b'['; 200], [b']'; 200]].concat());
    let too_deep = too_deep[..too_deep.len() - FOOTER_BYTES].to_vec();
    for content in
        [binary, hashes_of_32_bits, too_many_bits, too_deep, document(b"{"), [FILTER, &[0]].concat()]
    {
        assert_eq!(restored(&content).err(), Some(Reply::Error(ErrorText::DumpContent.into())));
    }
}

#[test]
fn a_large_filter_can_be_built_in_pieces() {
    let (mut keyspace, mut copy) = (Keyspace::new(7), Keyspace::new(7));
    send(&mut keyspace, &[b"bf.reserve", b"k", b"0.01", b"10", b"expansion", b"30000"]);
    (0..20).for_each(|item| drop(send(&mut keyspace, &[b"bf.add", b"k", &[item]])));
    let content = dumped(&keyspace);
    for words in dump::commands(b"k", &sealed(&content), 1_000).unwrap() {
        send(&mut copy, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
    assert!(content.len() > 400_000 && dumped(&copy) == content);
    assert!(dumped(&restored(&content).unwrap()) == content);
}

/// At lower format levels, these payloads fail and cost like those of any other module.
#[test]
fn lower_format_levels_know_no_modules() {
    for level in 9..LEVEL_OF_MODULE_TYPES {
        let outcome = |content: &[u8]| {
            let (mut keyspace, context) = (Keyspace::new(7), Context::new(LIMITS, 1, 1).at_level(level));
            let command = Command::of(&[b"restore", b"k", b"0", &sealed(content)]).unwrap();
            (keyspace.write(&command, &context), context.charged(), keyspace.keys())
        };
        for content in [document(b"[1]"), FILTER.to_vec()] {
            let mut of_other_module = content.clone();
            of_other_module[2] += 1;
            let found = outcome(&content);
            assert_eq!(found.0, Reply::Error(ErrorText::DumpContent.into()));
            assert_eq!(found, outcome(&of_other_module));
        }
    }
}

proptest! {
    #[test]
    fn a_damaged_filter_is_refused_or_works(changes in prop::collection::vec((10..FILTER.len(), any::<u8>()), 1..3)) {
        let mut content = FILTER.to_vec();
        changes.into_iter().for_each(|(at, byte)| content[at] = byte);
        if let Ok(mut keyspace) = restored(&content) {
            for item in 0..20 {
                let is_added = matches!(send(&mut keyspace, &[b"bf.add", b"k", &[item]]), Reply::Bool(_));
                prop_assert_eq!(send(&mut keyspace, &[b"bf.exists", b"k", &[item]]), Reply::Bool(is_added));
            }
            prop_assert!(restored(&dumped(&keyspace)).is_ok());
        }
    }
}
