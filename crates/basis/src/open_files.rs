//! The limit of open files of this process. Clients cannot use all file descriptors. Some are reserved for
//! the other servers, the write-ahead log and health checks, because a server that its peers cannot reach is
//! useless.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The maximum number of open connections of an HTTP port. A further connection closes the oldest, so that
/// health checks always get in.
pub const HTTP_CONNECTIONS_MAX: u64 = 128;
/// The maximum number of open files that a server needs besides its client connections: 64 for connections to
/// the peer port whose sender is not yet known; 4 for each of 14 members and 16 other servers; 30 for the
/// outgoing connections to those servers; for each of two HTTP ports, 1 for the port and 3 for each
/// connection; and 64 for the log, snapshots, backups and the runtime.
const RESERVED: u64 = 64 + 4 * (14 + 16) + 30 + 2 * (3 * HTTP_CONNECTIONS_MAX + 1) + 64;
/// This fraction (1/n) of the limit is never given to clients, however low the limit is.
const KEPT_PART: u64 = 4;
/// The most file descriptors that `KEPT_PART` withholds from clients.
const KEPT_MAX: u64 = 256;

/// The kind of connection for which a file descriptor is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A connection to the database.
    Client,
    /// A connection to the HTTP port. Health checks must work even if clients use all their descriptors.
    Http,
}

/// Raises the limit of open files for `connections` client connections. Returns how many client connections
/// the resulting limit allows.
pub fn raise_limit(connections: usize) -> usize {
    let wanted = connections as u64 + RESERVED;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.unwrap_or(u64::MAX) >= wanted {
        return connections;
    }
    // Only a privileged process can raise the hard limit. Other processes raise the soft limit up to the hard
    // limit.
    let maximum = limit.maximum.map(|maximum| maximum.max(wanted));
    let both = Rlimit { current: Some(wanted), maximum };
    let soft = Rlimit { current: limit.maximum.map(|maximum| maximum.min(wanted)).or(Some(wanted)), ..limit };
    let _ = setrlimit(Resource::Nofile, both).or_else(|_| setrlimit(Resource::Nofile, soft));
    let got = limit_now();
    // Clients get at least half of a low limit. That is safe, because the `RESERVED` files are rarely all
    // open, and the write-ahead log waits if it gets no file descriptor.
    let room = got.saturating_sub(RESERVED).max(got / 2).min(connections as u64);
    usize::try_from(room.max(1)).unwrap_or(connections)
}

/// The current limit, which an operator can change while the server runs.
fn limit_now() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Whether `newest`, which was just opened for this purpose, uses a descriptor that is reserved for other
/// purposes. The system gives each new file the lowest free number below the limit, so that number shows how
/// many are in use. The count of `open` connections is checked too, because after the limit was lowered,
/// their descriptor numbers can be above the limit.
pub fn is_kept(newest: &impl AsRawFd, open: usize, purpose: Purpose) -> bool {
    let number = u64::try_from(newest.as_raw_fd()).unwrap_or(0);
    number.max(open as u64) >= places(limit_now(), purpose)
}

/// Whether something failed because this process or the machine has too many open files.
pub fn are_too_many(error: &io::Error) -> bool {
    [Errno::MFILE, Errno::NFILE].map(|errno| Some(errno.raw_os_error())).contains(&error.raw_os_error())
}

/// The first descriptor number that this purpose may not use.
fn places(limit: u64, purpose: Purpose) -> u64 {
    let kept = (limit / KEPT_PART).min(KEPT_MAX);
    limit
        - match purpose {
            Purpose::Client => kept,
            Purpose::Http => kept / 2,
        }
}

/// The limit of open files, if that limit is why clients are refused: no descriptor is left for another
/// client, or `connections_max` was lowered because of the limit.
pub fn shortage(connections_max: usize, open: usize, is_full: bool) -> Option<u64> {
    let limit = limit_now();
    let is_lowered = limit < connections_max as u64 + RESERVED;
    let is_used_up = || newest().is_none_or(|newest| is_kept(&newest, open, Purpose::Client));
    (is_lowered && (is_full || is_used_up())).then_some(limit)
}

/// Whether no file can be opened, not even for the write-ahead log.
pub fn are_used_up() -> bool {
    newest().is_none()
}

/// Opens the lowest free descriptor. `None` if there are too many open files.
fn newest() -> Option<OwnedFd> {
    fcntl_dupfd_cloexec(io::stderr(), 0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_files_for_others() {
        for (limit, clients, http) in [(64, 48, 56), (1_024, 768, 896), (21_048, 20_792, 20_920)] {
            assert_eq!((places(limit, Purpose::Client), places(limit, Purpose::Http)), (clients, http));
        }
    }
}
