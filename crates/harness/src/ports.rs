//! Ports for servers under test. All test programs of the workspace get their ports here, so that they
//! never use the same port.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicU16, Ordering};

/// A free port that no other test uses.
///
/// It is below the range that the system uses for outgoing connections. A lock keeps it from other tests
/// until this test ends.
pub fn free_port() -> u16 {
    free_ports([0])
}

/// A free port to which each of these groups can add its step.
pub fn port_for(groups: u8) -> u16 {
    free_ports((0..=u16::from(groups)).map(|group| 10 * group))
}

/// A free port, above which the ports at these distances are free, too. All of them are below the range for
/// outgoing connections, because any connection could take such a port before its server listens.
pub fn free_ports(distances: impl IntoIterator<Item = u16>) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    const FIRST: u16 = 21_000;
    const COUNT_MAX: u16 = 9_000;
    const FIRST_OUTGOING: u16 = 32_768;
    let distances = Vec::from_iter(distances);
    let count = COUNT_MAX.min(FIRST_OUTGOING - FIRST - distances.iter().max().unwrap());
    let seed = u16::try_from(std::process::id() * 37 % u32::from(count)).unwrap();
    for _ in 0..count {
        let port = FIRST + (seed + NEXT.fetch_add(1, Ordering::Relaxed)) % count;
        if let Some(locks) = distances.iter().map(|more| lock(port + more)).collect::<Option<Vec<_>>>() {
            hold(locks);
            return port;
        }
    }
    panic!("no port is free");
}

/// The lock is a socket with an abstract name. Like the port, that name belongs to the network namespace and
/// to no user, and it leaves no file behind.
fn lock(port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("quorate-test-port-{port}")).unwrap();
    match UnixDatagram::bind_addr(&name) {
        // The servers of an earlier test may still be stopping, on any address of the loopback network.
        Ok(lock) => TcpListener::bind(("0.0.0.0", port)).is_ok().then_some(lock),
        Err(error) if error.kind() == ErrorKind::AddrInUse => None,
        Err(error) => panic!("port {port} cannot be locked: {error}"),
    }
}

/// `cargo test` runs all tests in one process, whose limit of open files is too low for the locks of all
/// tests. So a lock ends with the thread of its test.
fn hold(locks: Vec<UnixDatagram>) {
    thread_local! {
        static HELD: RefCell<Vec<UnixDatagram>> = const { RefCell::new(Vec::new()) };
    }
    if std::thread::current().name().is_some() {
        HELD.with_borrow_mut(|held| held.extend(locks));
    } else {
        // A test has started this thread, and may use the port after the thread has ended.
        std::mem::forget(locks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_holds_its_ports_until_it_ends() {
        let open_files = || std::fs::read_dir("/proc/self/fd").unwrap().count();
        let before = open_files();
        let test = std::thread::Builder::new().name("a test".to_owned());
        test.spawn(|| assert!(lock(free_port()).is_none())).unwrap().join().unwrap();
        assert_eq!(open_files(), before);

        let of_helper_thread = std::thread::spawn(free_port).join().unwrap();
        assert!(lock(of_helper_thread).is_none());
    }
}
