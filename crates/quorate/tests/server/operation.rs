//! Installation, settings, monitoring and the console.

pub(crate) mod console;
pub(crate) mod demo;
pub(crate) mod http;
pub(crate) mod installed;
pub(crate) mod settings;
pub(crate) mod setup_mistakes;
pub(crate) mod top;
