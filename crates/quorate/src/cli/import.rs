//! `quorate import`, which compares the commands of the applications with those that the server has.

use quorate_migration::import::preflight::KnownCommands;
use quorate_migration::import::{self, ImportArgs};

use super::Failed;

pub(crate) fn import(args: &ImportArgs) -> Result<(), Failed> {
    let known = KnownCommands {
        exist: quorate::has_command,
        instead: quorate::instead_of_command,
        differences: quorate::differences_of_command,
    };
    import::import(args, &known)
}
