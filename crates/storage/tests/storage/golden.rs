//! The formats, byte by byte. Every difference needs a new format version.

use expect_test::expect;
use quorate_raft::{Index, Position, Term};
use quorate_storage::{
    Boot, ClusterId, Disk, Founder, Identity, Incarnation, KnownBoots, Origin, SimDisk, identity,
};

use crate::support::{
    entry, hexdump, new_log, node, noop, open_directory, record_offsets, segment, store, vote,
};

#[test]
fn an_identity_before_and_after_founding() {
    let disk = SimDisk::new();
    let identity = Identity::new(node(2), Incarnation(0xaaaa_bbbb_cccc_dddd));
    identity::store(&disk, &identity).unwrap();
    expect![[r#"
        0000  51 52 54 49 44 45 4e 54 a2 54 66 21 01 00 00 00  QRTIDENT.Tf!....
        0010  02 00 00 00 00 00 00 00 dd dd cc cc bb bb aa aa  ................
        *
        0038
    "#]]
    .assert_eq(&hexdump(&disk.content("identity").unwrap()));
    let members = [
        Founder { id: node(3), incarnation: Incarnation(0x3333) },
        Founder { id: node(1), incarnation: Incarnation(0x1111) },
        Founder { id: node(2), incarnation: identity.incarnation },
    ];
    identity::store(&disk, &identity.founded(&members)).unwrap();
    expect![[r#"
        0000  51 52 54 49 44 45 4e 54 b1 6c 4b 3c 01 00 00 00  QRTIDENT.lK<....
        0010  02 00 00 00 00 00 00 00 dd dd cc cc bb bb aa aa  ................
        0020  00 00 00 00 00 00 00 00 03 00 00 00 00 00 00 00  ................
        0030  01 00 00 00 00 00 00 00 11 11 00 00 00 00 00 00  ................
        0040  02 00 00 00 00 00 00 00 dd dd cc cc bb bb aa aa  ................
        0050  03 00 00 00 00 00 00 00 33 33 00 00 00 00 00 00  ........33......
        *
        0068
    "#]]
    .assert_eq(&hexdump(&disk.content("identity").unwrap()));
    assert_eq!(disk.names(), ["identity", "start-reserve"]);
}

#[test]
fn an_identity_of_a_restored_directory() {
    let disk = SimDisk::new();
    let cluster = ClusterId::new(0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100).unwrap();
    let origin = Origin { cluster, position: Position::new(Term(7), Index(1234)), digest: 0xd1d1 };
    let identity =
        Identity { origin: Some(origin), ..Identity::new(node(2), Incarnation(0xaaaa_bbbb_cccc_dddd)) };
    identity::store(&disk, &identity).unwrap();
    expect![[r#"
        0000  51 52 54 49 44 45 4e 54 cb 8b c2 c9 01 00 00 00  QRTIDENT........
        0010  02 00 00 00 00 00 00 00 dd dd cc cc bb bb aa aa  ................
        *
        0030  00 00 00 00 00 00 00 00 00 01 02 03 04 05 06 07  ................
        0040  08 09 0a 0b 0c 0d 0e 0f 07 00 00 00 00 00 00 00  ................
        0050  d2 04 00 00 00 00 00 00 d1 d1 00 00 00 00 00 00  ................
        0060
    "#]]
    .assert_eq(&hexdump(&disk.content("identity").unwrap()));
    assert_eq!(identity::load(&disk).unwrap(), Some(identity));
}

/// A server that joined later is not in the list of founders.
#[test]
fn an_identity_of_a_node_that_has_joined() {
    let disk = SimDisk::new();
    let founders = [Founder { id: node(1), incarnation: Incarnation(0x1111) }];
    let identity = Identity::new(node(2), Incarnation(0xaaaa)).booted(0xd1).joined(&founders);
    identity::store(&disk, &identity).unwrap();
    expect![[r#"
        0000  51 52 54 49 44 45 4e 54 d2 c7 5d 3a 01 00 00 00  QRTIDENT..]:....
        0010  02 00 00 00 00 00 00 00 aa aa 00 00 00 00 00 00  ................
        0020  01 00 00 00 00 00 00 00 01 00 00 00 00 00 00 00  ................
        0030  01 00 00 00 00 00 00 00 11 11 00 00 00 00 00 00  ................
        0040  01 00 00 00 00 00 00 00 d1 00 00 00 00 00 00 00  ................
        0050
    "#]]
    .assert_eq(&hexdump(&disk.content("identity").unwrap()));
    assert_eq!(identity::load(&disk).unwrap().as_ref(), Some(&identity));
    assert!(!identity.is_founder() && identity.cluster() == Some(ClusterId::of(&founders)));
}

#[test]
fn the_known_boots() {
    let disk = SimDisk::new();
    let mut boots = KnownBoots::default();
    for (id, number) in [(3, 9), (1, 2)] {
        let start = Boot { number, nonce: 0xdddd };
        assert!(boots.add((node(id), Incarnation(0xcccc)), start, |_, _| true));
    }
    boots.store(&disk).unwrap();
    expect![[r#"
        0000  51 52 54 42 4f 4f 54 53 35 c5 b4 e2 01 00 00 00  QRTBOOTS5.......
        0010  02 00 00 00 00 00 00 00 01 00 00 00 00 00 00 00  ................
        0020  cc cc 00 00 00 00 00 00 02 00 00 00 00 00 00 00  ................
        0030  dd dd 00 00 00 00 00 00 03 00 00 00 00 00 00 00  ................
        0040  cc cc 00 00 00 00 00 00 09 00 00 00 00 00 00 00  ................
        0050  dd dd 00 00 00 00 00 00                          ........
        0058
    "#]]
    .assert_eq(&hexdump(&disk.content("boots").unwrap()));
    assert_eq!(disk.names(), ["boots", "start-reserve"]);
}

/// The boot is counted last, so that a refused directory stays unchanged.
#[test]
fn each_boot_is_counted_in_the_identity() {
    let disk = SimDisk::new();
    for number in 1..=3 {
        let directory = open_directory(&disk, 2, 0xaaaa).unwrap();
        assert_eq!(directory.identity.boot_number, number);
        drop(directory);
        disk.crash_power(0);
    }
    let file = disk.open("identity").unwrap();
    assert_eq!(file.size().unwrap(), 16 + 5 * 8 + 3 * 8);
    assert_eq!(disk.content("identity").unwrap()[32..40], 3_u64.to_le_bytes());
}

#[test]
fn a_segment_with_a_header_a_write_a_marker_and_a_seal() {
    let (disk, mut wal) = new_log();
    store(&mut wal, Some(vote(5, 2)), &[noop(1, 5), entry(2, 5, "hello")]);
    wal.mark_synced().unwrap();
    store(&mut wal, None, &[entry(3, 5, [b'x'; 800])]);
    let bytes = disk.content(&segment(1)).unwrap();
    let at = record_offsets(&bytes);
    assert_eq!(at.len(), 4);
    expect![[r#"
        0000  68 00 00 00 c1 10 db 0f 01 01 00 00 00 00 00 00  h...............
        0010  01 00 00 00 00 00 00 00 01 00 00 00 00 00 00 00  ................
        0020  01 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................
        0030  51 52 54 4c 4f 47 00 00 f0 de bc 9a 78 56 34 12  QRTLOG......xV4.
        0040  00 04 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................
        *
        0098
    "#]]
    .assert_eq(&hexdump(&bytes[at[0]..at[1]]));
    expect![[r#"
        0000  4d 00 00 00 c9 3e 19 69 02 01 00 00 c1 10 db 0f  M....>.i........
        0010  01 00 00 00 00 00 00 00 02 00 00 00 00 00 00 00  ................
        0020  01 00 00 00 00 00 00 00 98 00 00 00 00 00 00 00  ................
        0030  01 00 00 00 02 00 00 00 05 00 00 00 00 00 00 00  ................
        0040  02 00 00 00 00 00 00 00 05 00 00 00 00 00 00 00  ................
        0050  01 00 00 00 00 00 00 00 00 00 00 00 01 00 00 00  ................
        0060  05 00 00 00 00 00 00 00 02 00 00 00 00 00 00 00  ................
        0070  05 00 00 00 02 00 00 00 68 65 6c 6c 6f 00 00 00  ........hello...
        0080
    "#]]
    .assert_eq(&hexdump(&bytes[at[1]..at[2]]));
    expect![[r#"
        0000  00 00 00 00 ec 57 01 b3 03 01 00 00 c9 3e 19 69  .....W.......>.i
        0010  01 00 00 00 00 00 00 00 03 00 00 00 00 00 00 00  ................
        0020  01 00 00 00 00 00 00 00 18 01 00 00 00 00 00 00  ................
        0030
    "#]]
    .assert_eq(&hexdump(&bytes[at[2]..at[3]]));
    expect![[r#"
        0000  08 00 00 00 f9 c4 eb e7 04 01 00 00 ec 57 01 b3  .............W..
        0010  01 00 00 00 00 00 00 00 04 00 00 00 00 00 00 00  ................
        0020  01 00 00 00 00 00 00 00 48 01 00 00 00 00 00 00  ........H.......
        0030  00 06 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................
        *
        02b8
    "#]]
    .assert_eq(&hexdump(&bytes[at[3]..]));
}

#[test]
fn the_next_header_repeats_the_hard_state_and_the_last_position() {
    let (disk, mut wal) = new_log();
    wal.append(Some(vote(5, 2)), &[noop(1, 5), entry(2, 5, "hello")]).unwrap();
    store(&mut wal, None, &[entry(3, 5, [b'x'; 800])]);
    let bytes = disk.content(&segment(2)).unwrap();
    expect![[r#"
        0000  68 00 00 00 80 48 d1 f0 01 01 00 00 aa 5c 3e 7a  h....H.......\>z
        0010  02 00 00 00 00 00 00 00 04 00 00 00 00 00 00 00  ................
        0020  02 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................
        0030  51 52 54 4c 4f 47 00 00 f0 de bc 9a 78 56 34 12  QRTLOG......xV4.
        0040  00 06 00 00 00 00 00 00 05 00 00 00 00 00 00 00  ................
        0050  02 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................
        0060  00 00 00 00 00 00 00 00 05 00 00 00 00 00 00 00  ................
        0070  02 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................
        *
        0098
    "#]]
    .assert_eq(&hexdump(&bytes[..record_offsets(&bytes)[1]]));
}
