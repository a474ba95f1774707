//! The values of keys, and the replies that contain values.
//!
//! | module | what it holds |
//! |---|---|
//! | `record`, `value` | A key that is read, and a value outside of a page |
//! | `collection` | Hashes, sets, sorted sets, lists and streams |
//! | `bloom`, `hyperloglog` | The layout and the mathematics of Bloom filters and of `HyperLogLog` |
//! | `sizes` | The formulas of accounted memory |
//! | `dump` | The payloads of `DUMP` and `RESTORE` |
//! | `reply` | Replies, and their stored encoding |
//! | `encoded_list` | The reply to a read of a collection, encoded for the client at once |
//! | `hits` | The reply to a search, before its protocol is known |

pub(crate) mod bloom;
pub mod collection;
pub mod dump;
pub mod encoded_list;
pub mod hits;
pub(crate) mod hyperloglog;
pub(crate) mod record;
pub mod reply;
pub(crate) mod sizes;
pub mod value;
