//! The bodies of the fuzz targets. Each accepts any bytes and must not panic. `fuzz/` runs them under
//! libFuzzer; the test `fuzz_smoke` runs them on the committed corpus and on random changes of it.

#[cfg(feature = "fuzz-archive")]
mod archive;
mod database;
mod frames;
mod input;
mod json;
mod lua;
mod multiplex;
mod peer;
mod rdb;
mod recovery;
mod restore;
mod search;
mod state;
mod users;

#[cfg(feature = "fuzz-archive")]
pub use archive::archive;
pub use frames::frames;
pub use json::json;
pub use lua::lua;
pub use multiplex::multiplex;
pub use peer::peer;
pub use rdb::rdb;
pub use recovery::recovery;
pub use restore::restore;
pub use search::search;
pub use state::state;
pub use users::users;
