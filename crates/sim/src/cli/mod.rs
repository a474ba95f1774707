//! The subcommands of `quorate-sim`, such as the tools for a failing seed. They write files and start
//! threads, which a simulated run must not do, so they are not part of the library.

pub(crate) mod determinism;
pub(crate) mod parallel;
pub(crate) mod report;
pub(crate) mod sabotage;
pub(crate) mod scenarios;
pub(crate) mod show;
pub(crate) mod shrink;
