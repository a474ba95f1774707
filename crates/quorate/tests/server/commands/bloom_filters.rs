//! Bloom filters on a real server.

use quorate_harness::{Plan, Server, ok, succeeds, text};
use quorate_resp::Frame;
use tempfile::TempDir;

#[test]
fn each_protocol_has_its_replies() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    assert_eq!(client.call(&["BF.MADD", "f", "a", "a"]), Frame::Array([1, 0].map(Frame::Integer).into()));
    assert_eq!(client.call(&["BF.INFO", "f", "SIZE"]), Frame::Array(vec![Frame::Integer(240)]));
    client.call(&["HELLO", "3"]);
    assert_eq!(client.call(&["BF.EXISTS", "f", "a"]), Frame::Boolean(true));
    assert_eq!(
        client.call(&["BF.INFO", "f", "SIZE"]),
        Frame::Map(vec![(Frame::simple("Size"), Frame::Integer(240))])
    );

    assert_eq!(client.call(&["ACL", "SETUSER", "u", "~*", "+@bloom", "-@write"]), ok());
    assert_eq!(client.call(&["ACL", "DRYRUN", "u", "BF.EXISTS", "f", "a"]), ok());
    assert!(text(&client.call(&["ACL", "DRYRUN", "u", "BF.ADD", "f", "a"])).contains("no permissions"));
}

/// The large filter spans many blocks of the snapshot, as only collections otherwise do.
#[test]
fn filters_come_back_from_a_backup() {
    let directory = TempDir::new().unwrap();
    let server = Plan::alone(&directory.path().join("first")).start_serving();
    let mut client = server.client();
    assert_eq!(client.call(&["BF.RESERVE", "large", "0.01", "10000000"]), ok());
    for key in ["small", "large"] {
        assert_eq!(client.call(&["BF.ADD", key, "a"]), Frame::Integer(1));
    }
    let (backup, second) =
        (directory.path().join("backup.snap"), Plan::alone(&directory.path().join("second")));
    let (backup, data) = (backup.to_str().unwrap(), second.data.to_str().unwrap());
    succeeds(&["backup", "--out", backup, "--servers", &server.address()]);
    succeeds(&["restore", "--from", backup, "--id", "1", "--data", data]);
    let restored = second.start_serving();
    for key in ["small", "large"] {
        let found = restored.client().call(&["BF.MEXISTS", key, "a", "b"]);
        assert_eq!(found, Frame::Array([1, 0].map(Frame::Integer).into()));
    }
}
