//! Decodes commands and replies.

pub(crate) mod command;
pub(crate) mod inline;
mod line;
pub(crate) mod reply;
mod whole;
