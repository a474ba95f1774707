//! A virtual directory inside a data directory: all its file names have a prefix. So the code that creates a
//! normal data directory can also prepare a replacement.

use std::sync::Arc;

use crate::disk::{DirectoryLock, Disk, DiskError, DiskFile};

/// The files of a directory whose names begin with `prefix`. The caller must hold the lock of the real
/// directory.
pub(crate) struct PrefixedDisk {
    disk: Arc<dyn Disk>,
    prefix: &'static str,
}

impl PrefixedDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>, prefix: &'static str) -> Self {
        Self { disk, prefix }
    }

    fn full_name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

struct HeldByCaller;

impl DirectoryLock for HeldByCaller {}

impl Disk for PrefixedDisk {
    fn create(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.create(&self.full_name(name))
    }

    fn open(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.open(&self.full_name(name))
    }

    fn open_to_read(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.open_to_read(&self.full_name(name))
    }

    fn exists(&self, name: &str) -> Result<bool, DiskError> {
        self.disk.exists(&self.full_name(name))
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let names = self.disk.list()?.into_iter();
        Ok(names.filter_map(|name| Some(name.strip_prefix(self.prefix)?.to_owned())).collect())
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(&self.full_name(name))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.disk.rename(&self.full_name(from), &self.full_name(to))
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        self.disk.sync_directory()
    }

    fn lock(&self) -> Result<Box<dyn DirectoryLock>, DiskError> {
        Ok(Box::new(HeldByCaller))
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        self.disk.free_bytes()
    }
}
