//! The ports and directories of the groups of a sharded cluster. All groups share one set of
//! settings. Each group has its own ports, and its own directory inside every directory that the settings
//! name.

use std::path::{Path, PathBuf};

use crate::address::Address;

/// Group N adds N times this step to each port in the settings.
pub const GROUP_PORT_STEP: u16 = 10;

impl Address {
    /// The address of this group, if `self` is the address in the settings.
    ///
    /// # Errors
    /// If the port would exceed 65535.
    pub fn of_group(&self, group: u8) -> Result<Self, String> {
        let more = GROUP_PORT_STEP * u16::from(group);
        let port = self.port.checked_add(more);
        let port = port
            .ok_or_else(|| format!("group {group} adds {more} to the port of {self}: choose a lower one"))?;
        Ok(Self { host: self.host.clone(), port })
    }

    /// The reverse of [`Self::of_group`]: the address for `--servers` if this is the address of that group.
    pub fn machine_of(&self, group: u8) -> Option<Self> {
        let port = self.port.checked_sub(GROUP_PORT_STEP * u16::from(group))?;
        Some(Self { host: self.host.clone(), port })
    }
}

/// The supervisor of a machine listens on the port for other servers in the settings, plus this distance.
pub const SUPERVISOR_PORT_DISTANCE: u16 = 1;

/// The name of the directory of this group.
pub fn directory_of(group: u8) -> String {
    format!("group-{group}")
}

/// This group's version of a file: for group 2, `backups/monday.snap` becomes `backups/group-2/monday.snap`.
pub fn file_of(group: u8, file: &Path) -> PathBuf {
    file.with_file_name(directory_of(group)).join(file.file_name().unwrap_or_default())
}
