//! Makes a sharded cluster look like one Redis server to one client. A [`Router`] takes the commands of that
//! client, and passes each command on to the group that has its keys.
//!
//! A router has a *group connection* to each group that it uses. The router never fails over by itself: the
//! relay at the other end of each group connection does that. So this crate has no socket and no clock. It
//! sends a command again only if the command's group has refused it after a split. `quorate-forwarding`
//! connects the router to its relays.
//!
//! Two more terms are used throughout:
//!
//! - A *round* is one command that goes to several groups, one after the other, such as `DBSIZE`. The replies
//!   of the groups are merged into one answer.
//! - A client's session consists of one session in each group, called the *part* of that group. The session
//!   has no part in a group that was down when the session was opened.
//!
//! | module | content |
//! |---|---|
//! | `router` | the router, which keeps commands and answers in order |
//! | `target` | decides which groups get a command |
//! | `settings` | login, database, protocol and other state that each group connection needs |
//! | `transaction` | the state between `MULTI` and `EXEC`; the first key decides the group |
//! | `round` | commands for several groups, and how their replies are merged |
//! | `divided_command` | with parallel groups, divides a command such as `MGET` by group, and joins the replies |
//! | `reply_order` | with parallel groups, puts the replies of the groups into the order of the commands |
//! | `scan` | the cursor of `SCAN`, which goes through all groups |
//! | `session` | the session of a client that numbers its own commands, as the client libraries do |
//! | `subscriptions` | the subscriptions of a client, which exist in all available groups |
//! | `scripts` | records which groups have a script, so that `EVALSHA` works in every group |
//! | `debugger` | refuses the script that follows `SCRIPT DEBUG YES` |
//! | `client_ids` | one id for a client, although the client has a connection to each group |
//! | `node` | the proxy as a node of Redis Cluster |
//! | `forecast` | finds the commands that will get `CROSSSLOT` after the first split |
//! | `cluster_map` | the replies that describe the nodes, such as `CLUSTER SLOTS` |
//! | `subscriber_counts` | the subscribers of each node, for `PUBSUB` |
//! | `claim` | ties each group to the cluster id that the proxy found first |
//! | `shared_map` | the reply to `GROUP MAP` |
//! | `group_set` | a set of group numbers |
//! | `command_name` | what is kept of a command in flight, to report `CROSSSLOT` errors and to send it again |
//! | `replies` | helpers that encode and inspect commands and replies |
//! | `sabotage` | deliberate bugs for the simulator |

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

mod claim;
mod client_ids;
mod cluster_map;
mod command_name;
mod debugger;
mod divided_command;
mod forecast;
mod group_set;
mod node;
mod replies;
mod reply_order;
mod round;
mod router;
#[cfg(feature = "sabotage")]
mod sabotage;
mod scan;
mod scripts;
mod session;
mod settings;
mod shared_map;
mod subscriber_counts;
mod subscriptions;
mod target;
mod transaction;

pub use claim::Claim;
pub use client_ids::ClientIds;
pub use cluster_map::{ClusterMap, ClusterNode};
pub use forecast::{BrokenRule, Forecast};
pub use group_set::GroupSet;
pub use node::Node;
pub use reply_order::HELD_BYTES_MAX;
pub use router::{Activity, Output, Router, ToGroups, groups_in_refusal};
pub use scripts::SharedScripts;
pub use session::EXTEND_EVERY_MS;
pub use shared_map::SharedMap;
pub use subscriber_counts::SubscriberCounts;
pub use target::goes_to_any_group;

/// The name and the arguments of a command.
pub type Words = Vec<bytes::Bytes>;
