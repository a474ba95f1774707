//! The reply for a command, option or ACL rule that the format level does not have yet, see
//! [`LEVEL_OF_EXTENSIONS`].

use quorate_keyspace::levels::LEVEL_OF_EXTENSIONS;
use quorate_keyspace::{Command, Context};

use super::Machine;
use super::users::{UserChange, has_database_rule};
use crate::command::{Reply, ReplyError};

impl Machine {
    /// The error that names the remedy, if the command needs an extension that is not available yet.
    /// `context` is the one with which the command was checked or read. A script keeps its own reply, because
    /// it may have caught the error.
    #[inline]
    pub(crate) fn missing_extension(&self, command: &Command, context: &Context) -> Option<Reply> {
        if self.level >= LEVEL_OF_EXTENSIONS {
            return None;
        }
        let mut specs = command.calls().iter().map(|call| call.spec);
        let of_command = specs.find(|spec| spec.level >= LEVEL_OF_EXTENSIONS).map(|spec| spec.name);
        let name = of_command.or(context.refused_extension().filter(|_| !command.runs_script()))?;
        Some(self.needs_upgrade(name))
    }

    /// Whether the change has a rule that servers of an older version would refuse.
    pub(crate) fn lacks_rules_of(&self, change: &UserChange) -> bool {
        self.level < LEVEL_OF_EXTENSIONS
            && matches!(change, UserChange::Set { rules, .. } if has_database_rule(rules))
    }

    pub(crate) fn needs_upgrade(&self, name: &'static str) -> Reply {
        Reply::Error(ReplyError::NeedsUpgrade { command: name, is_new: self.limits().is_none() })
    }
}
