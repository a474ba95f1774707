//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work.

use quorate_raft::sabotage::is_on;

use crate::basics::error::CommandError;
use crate::databases::indexes::entry::Stamp;
use crate::databases::indexes::extraction::{Cause, Extraction};
use crate::databases::indexes::index::Update;

pub(crate) fn plan(replaces_entry: bool) -> Option<Option<Update>> {
    (is_on("stale-index-entry") && replaces_entry).then_some(None)
}

pub(crate) fn stored_entry(extraction: Extraction<'_>) -> Option<Vec<u8>> {
    is_on("start-ignores-index-marks").then(|| extraction.plain_entry())
}

pub(crate) fn stamp(cause: Cause, of_version: Stamp) -> Option<Stamp> {
    (is_on("ttl-reorders-hits") && cause == Cause::Deadlines).then_some(of_version)
}

pub(crate) fn check_scope() -> Option<Result<(), CommandError>> {
    is_on("script-counts-one-group").then_some(Ok(()))
}

pub(crate) fn has_expired() -> Option<bool> {
    is_on("search-finds-expired-key").then_some(false)
}

pub(crate) fn cursor_before(position: u64) -> Option<u64> {
    is_on("index-build-skips-key").then_some(position + 1)
}

pub(crate) fn counts_deleted_entries() -> Option<bool> {
    is_on("deleted-entry-delivered").then_some(true)
}

pub(crate) fn has_version() -> Option<bool> {
    is_on("late-settings-apply").then_some(true)
}

pub(crate) fn check_hard_limit() -> Option<Result<(), CommandError>> {
    is_on("hard-limit-ignored").then_some(Ok(()))
}
