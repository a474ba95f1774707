//! What all higher layers use.
//!
//! | module | what it holds |
//! |---|---|
//! | `data_budget`, `costs` | The budget of a command, and what access to data costs |
//! | `limits` | The limits of keys, values and memory, and the unit of work |
//! | `error` | The errors of commands, and their stored encoding |
//! | `arguments` | The arguments of a command |
//! | `hashing` | The hash of a key, and the function from which digests are built |

pub(crate) mod arguments;
pub(crate) mod costs;
pub(crate) mod data_budget;
pub mod error;
pub(crate) mod hashing;
pub(crate) mod limits;
