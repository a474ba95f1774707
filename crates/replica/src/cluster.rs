//! The decisions of one server about the other servers: founding a cluster, changing its members, comparing
//! the servers' states, choosing a format level, and recovering after the loss of a majority.

pub mod checks;
pub mod force_recover;
pub(crate) mod founding;
pub mod member_info;
pub mod members;
mod recovery_marks;
pub mod versions;
