//! Which commands on whole databases a script may run in a sharded cluster.
//!
//! A script runs in one group. In a spread database 0, `KEYS`, `SCAN`, `RANDOMKEY`, `DBSIZE` and `FLUSHDB`
//! see only the keys of that group, and so does `FLUSHALL` in every database. These commands would report
//! success although they have missed the keys of other groups. So they fail, unless the caller has limited
//! the script to one slot or one group.

use crate::basics::arguments::is_word;
use crate::cluster::slots::tag_of;
use crate::execution::flags::Flags;
use crate::execution::spec::{Args, Spec};

/// In place of the number of keys, this word says that a script has no keys, and is meant for all keys of the
/// group that runs it. A proxy sends this word for clients of Redis Cluster, which run such a script on each
/// master.
pub const WHOLE_GROUP: &str = "group";

/// Whether these arguments (without the name of the command) run a script with [`WHOLE_GROUP`].
pub fn is_for_whole_group(spec: &Spec, arguments: &[impl AsRef<[u8]>]) -> bool {
    spec.runs_script() && arguments.get(1).is_some_and(|count| is_word(count.as_ref(), WHOLE_GROUP))
}

/// The part of database 0 that the caller of a script has chosen.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// The script has no keys, or its keys are in another database.
    Unnamed,
    /// The slot of this key, which is the first key of the script.
    SlotOf(&'a [u8]),
    /// All keys of the group that runs the script, see [`WHOLE_GROUP`].
    Group,
}

impl Scope<'_> {
    /// Whether the script may run this command in this database.
    pub(super) fn allows(self, spec: &Spec, database: u8, arguments: &Args<'_>) -> bool {
        let is_partial = database == 0 && spec.has(Flags::WHOLE_DATABASE);
        match self {
            Self::Group => true,
            Self::Unnamed | Self::SlotOf(_) if spec.has(Flags::ALL_DATABASES) => false,
            Self::Unnamed => !is_partial,
            Self::SlotOf(key) => !is_partial || !arguments.iter().any(|word| is_pattern_from(key, word)),
        }
    }
}

/// Whether an argument is a pattern that begins with the script's key. Applications often pass a pattern such
/// as `cache:*`, or a prefix such as `cache:`, in place of a key. Unless it has a hash tag, such a pattern
/// matches keys in all slots, so it does not limit the script to one slot.
fn is_pattern_from(key: &[u8], argument: &[u8]) -> bool {
    argument.starts_with(key) && argument.contains(&b'*') && tag_of(key).is_none()
}
