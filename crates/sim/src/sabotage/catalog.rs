//! The list of all deliberate bugs, with one file for each subject. A row has these parts:
//!
//! - The description, as a comment. If the bug has occurred in another database, the description names that
//!   database in brackets.
//! - The name, and the [`Simulation`] that must find the bug.
//! - After `disk`, the bug that the simulated disk imitates. Otherwise the code under test asks for the name.
//! - After `seed`, a seed that finds the bug; `quorate-sim sabotage NAME` prints one. The tests run these
//!   rows. They leave a row without a seed to `./check --long bugs`.

use std::sync::LazyLock;

use super::{Bug, Sabotage, Simulation};

/// The optional value if there is one, and otherwise the default.
macro_rules! or_default {
    ($default:expr) => {
        $default
    };
    ($default:expr, $value:expr) => {
        $value
    };
}

/// Defines `BUGS`, the rows of one file.
macro_rules! bugs {
    ($(
        $(#[doc = $about:literal])+
        $name:literal: $simulation:ident $(($with:expr))? $(, disk $disk:expr)?
        $(, seed $seed:literal)?;
    )*) => {
        use super::{Bug, Sabotage, Simulation};

        pub(super) const BUGS: &[Sabotage] = &[$(Sabotage {
            name: $name,
            about: concat!($($about),+).trim_ascii_start(),
            bug: or_default!(Bug::Named $(, Bug::Disk($disk))?),
            simulation: Simulation::$simulation $(($with))?,
            seed: or_default!(None $(, Some($seed))?),
        }),*];
    };
}

mod groups;
mod machines;
mod migrations;
mod protocols;
mod storage;

/// Every deliberate bug. A bug that two scenarios must find has two rows.
pub static SABOTAGES: LazyLock<Vec<Sabotage>> = LazyLock::new(|| {
    [protocols::BUGS, storage::BUGS, groups::BUGS, machines::BUGS, migrations::BUGS].concat()
});
