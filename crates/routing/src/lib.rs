//! Makes several groups of servers look like one Redis server to one client. A [`Router`] takes the commands
//! of that client, and passes each on to the group that has its keys.
//!
//! It has a *line* to each group: a connection that never fails over by itself, because a relay at its other
//! end does that. So nothing here sends a command again, and nothing has a socket or a clock. `quorate proxy`
//! connects it with real relays, and the simulator with models.
//!
//! | module | content |
//! |---|---|
//! | `router` | the order of commands and answers |
//! | `target` | where one command must go |
//! | `settings` | login, database and protocol, which each line needs |
//! | `transaction` | its first key decides the group |
//! | `round` | commands for all groups, and how their answers become one |
//! | `scripts` | a script that one group has got goes to the others |
//! | `debugger` | the script after `SCRIPT DEBUG YES` is refused |
//! | `client_ids` | one id for a client, although it has a connection to each group |
//! | `subscriptions` | subscribers listen in all groups |
//! | `session` | a client that numbers its commands itself, as the packages do |
//! | `node`, `cluster_map`, `subscriber_counts` | what clients of Redis Cluster see |
//! | `claim` | which cluster is a group |

#![forbid(unsafe_code)]

#[cfg(feature = "sabotage")]
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {
        if let Some(wrong) = crate::sabotage::$wrong($($argument),*) {
            return wrong;
        }
    };
}

#[cfg(not(feature = "sabotage"))]
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {};
}

mod claim;
mod client_ids;
mod cluster_map;
mod command_name;
mod debugger;
mod group_set;
mod node;
mod replies;
mod round;
mod router;
#[cfg(feature = "sabotage")]
mod sabotage;
mod scripts;
mod session;
mod settings;
mod subscriber_counts;
mod subscriptions;
mod target;
mod transaction;

pub use claim::Claim;
pub use client_ids::ClientIds;
pub use cluster_map::{ClusterMap, ClusterNode};
pub use group_set::GroupSet;
pub use node::Node;
pub use quorate_keyspace::scripts::scope::LEVEL_OF_SCRIPT_SCOPES;
pub use router::{Output, Router, ToGroups};
pub use scripts::SharedScripts;
pub use session::EXTEND_EVERY_MS;
pub use subscriber_counts::SubscriberCounts;
pub use target::goes_to_any_group;

/// The name and the arguments of a command.
pub type Words = Vec<bytes::Bytes>;
