//! The Unix socket in the data directory, through which the user who owns the directory reaches the server.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

/// The name of the socket in the data directory.
pub const NAME: &str = "owner.sock";
/// The longest path of a socket, in bytes.
const PATH_BYTES_MAX: usize = 107;

/// The path of the socket of a server.
pub struct OwnerPath {
    /// The path to bind or to connect to.
    pub path: PathBuf,
    /// The open data directory, if its path is too long for a socket. `path` then leads through this
    /// descriptor.
    _directory: Option<File>,
}

impl OwnerPath {
    /// The path of the socket in this data directory.
    ///
    /// # Errors
    /// If the directory does not exist, or cannot be opened.
    pub fn new(data: &Path) -> io::Result<Self> {
        let path = data.join(NAME);
        if path.as_os_str().len() <= PATH_BYTES_MAX {
            return Ok(Self { path, _directory: None });
        }
        let directory = File::open(data)?;
        let path = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(NAME);
        Ok(Self { path, _directory: Some(directory) })
    }
}
