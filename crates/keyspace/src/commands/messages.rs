//! The commands that publish messages. Every server delivers a message to its own subscribers when it applies
//! the command, so all subscribers see the same order.

use crate::basics::error::CommandError;
use crate::cluster::levels::LEVEL_OF_SHARD_CHANNELS;
use crate::databases::news::Route;
use crate::execution::edit::Edit;
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::values::reply::Reply;

/// The most bytes in the name of a channel, or in a pattern for such names.
pub const CHANNEL_BYTES_MAX: usize = 1_024;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(110, "publish", 3, Keys::NONE, |edit, args| publish(edit, args, Route::Channel))
        .fast()
        .since("2.0.0")
        .group("pubsub")
        .sends(Route::Channel)
        .about("channel message", "Sends a message to all subscribers of a channel."),
    Spec::write(111, "spublish", 3, Keys::NONE, |edit, args| publish(edit, args, Route::Shard))
        .fast()
        .since("7.0.0")
        .level(LEVEL_OF_SHARD_CHANNELS)
        .group("pubsub")
        .sends(Route::Shard)
        .about("shardchannel message", "Sends a message to all subscribers of a sharded channel."),
];

/// Replies with 0 as a placeholder, because only the server knows how many clients receive the message.
fn publish(edit: &mut Edit<'_>, args: &Args<'_>, route: Route) -> CommandResult {
    if args[0].len() > CHANNEL_BYTES_MAX {
        let (bytes, limit) = (args[0].len() as u64, CHANNEL_BYTES_MAX as u64);
        return Err(CommandError::KeyTooLarge { bytes, limit });
    }
    edit.check_value(args[1].len())?;
    edit.publish(route, args[0], args[1])?;
    Ok(Reply::Integer(0))
}
