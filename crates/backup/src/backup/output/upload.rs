//! A backup in a bucket. The backup is read back as soon as the upload is complete.

use std::io;
use std::sync::Arc;

use super::super::super::s3::{Location, Upload};
use super::{Failed, Received, complain};

/// Begins the upload. This shows whether the store accepts the backup, before a server prepares it.
/// `None` if the name is taken.
pub(super) fn begin(location: &Arc<Location>, name: &str) -> anyhow::Result<Option<Upload>> {
    let is_free = location.list(name)?.iter().all(|other| other != name);
    is_free.then(|| Upload::begin(location, name.to_owned())).transpose()
}

pub(super) fn restart(upload: &mut Upload) -> anyhow::Result<()> {
    let next = Upload::begin(&upload.location, upload.name.clone())?;
    abandon(&std::mem::replace(upload, next));
    Ok(())
}

/// Completes the upload, and reads it back.
pub(super) fn finish(upload: &mut Upload, received: &Received) -> Result<(), Failed> {
    if let Err(error) = upload.put_rest() {
        abandon(upload);
        return Err(error.into());
    }
    let completed = upload.complete();
    let Upload { location, name, .. } = &*upload;
    let tag = completed.as_ref().ok().map(String::as_str);
    // If only the reply was lost, the backup is stored nevertheless.
    let mut written = match (location.read(name, tag), &completed) {
        (Ok(written), _) => written,
        (Err(_), Err(error)) => {
            abandon(upload);
            return Err(Failed::not_executed(format!("{error:#}; no backup was written")));
        }
        (Err(error), Ok(_)) => {
            return Err(Failed::unknown(format!("the backup is stored, but cannot be read back: {error:#}")));
        }
    };
    let address = format!("{location}/{name}");
    let Err(error) = received.compare(&address, &mut written) else { return Ok(()) };
    if error.is::<io::Error>() {
        return Err(Failed::unknown(format!(
            "{address} is stored, but {error:#}. Check it: `quorate verify {address}`"
        )));
    }
    let deleted = location.delete(name).map_or_else(|error| format!("{error:#}"), |()| "deleted".to_owned());
    Err(Failed::not_executed(format!("{address}: {error:#}; {deleted}")))
}

pub(super) fn abandon(upload: &Upload) {
    if let Err(error) = upload.abort() {
        complain(&format!("the uploaded parts were not deleted, and may cost money: {error:#}"));
    }
}
