//! Ports for servers under test. All test programs of the workspace get their ports here, so that they
//! never use the same port.

use std::fs::File;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// A free port that no other test uses.
///
/// It is below the range that the system uses for outgoing connections. A lock on a file for each port keeps
/// it from other processes as long as this one runs.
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
    let directory = std::env::temp_dir().join("quorate-test-ports");
    std::fs::create_dir_all(&directory).unwrap();
    let seed = u16::try_from(std::process::id() * 37 % u32::from(count)).unwrap();
    let lock = |port: u16| {
        let file = File::options().create(true).append(true).open(directory.join(port.to_string())).unwrap();
        (file.try_lock().is_ok() && TcpListener::bind(("127.0.0.1", port)).is_ok()).then_some(file)
    };
    for _ in 0..count {
        let port = FIRST + (seed + NEXT.fetch_add(1, Ordering::Relaxed)) % count;
        if let Some(files) = distances.iter().map(|more| lock(port + more)).collect::<Option<Vec<_>>>() {
            // Leaked on purpose, to keep the locks until the process ends.
            std::mem::forget(files);
            return port;
        }
    }
    panic!("no port is free");
}
