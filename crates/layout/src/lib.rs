//! Decides which machines hold which groups. This crate has no socket, no file and no clock: the supervisor,
//! the proxy and `quorate machines` act on its decisions, and so does the simulator.
//!
//! There is no controller. The membership in a group's own log is the only truth about where that group is.
//! Everything here is derived from these memberships, so every decision can be made again at any time.
//!
//! | module | decides |
//! |---|---|
//! | [`map`] | which report about a group's members is the newer one |
//! | [`addresses`] | at which addresses a proxy looks for a group |
//! | [`founding`] | which groups may be created, and on which machines |
//! | [`plan`] | the changes of members that reach an operator's goal |
//! | [`succession`] | which cluster is a group after a restore or a recovery, and when that cluster may start |
//! | [`splits`] | where the child of a split is founded, and whether its machines keep it |
//! | [`splits::takeover`] | when a parent gives up its child's keys, and which repairs a split allows |
//! | [`holding`] | whether a machine takes a group, and when it gives a group up |
//! | [`leaders`] | which leadership to transfer, so that all machines have about the same work |
//! | [`health`] | whether the cluster is healthy |
//! | [`service`] | when a machine is alive and ready, and the order in which its processes stop |
//!
//! A machine has the same node id in every group, so that id also identifies the machine.

#![forbid(unsafe_code)]

/// Lets a deliberate bug replace the result of a function. Without the feature `sabotage`, it does nothing.
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {
        #[cfg(feature = "sabotage")]
        if let Some(wrong) = crate::sabotage::$wrong($($argument),*) {
            return wrong;
        }
    };
}

pub mod addresses;
pub mod founding;
pub mod health;
pub mod holding;
pub mod leaders;
pub mod map;
pub mod plan;
#[cfg(feature = "sabotage")]
mod sabotage;
pub mod service;
pub mod splits;
pub mod succession;

/// The number of copies of each group, unless the operator asks for another number.
pub const COPIES: usize = 3;
/// The most machines of a cluster.
pub const MACHINES_MAX: usize = 128;

/// The most groups of a cluster.
pub const GROUPS_MAX: u8 = 16;
