//! The table of all commands. It joins the commands on keys, whose table is in `quorate-keyspace`, and the
//! commands that this server answers itself.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use quorate_keyspace::commands::{self, ByName};
use quorate_keyspace::{Categories, Flags, Spec};

use super::{Handler, is_word};

mod rows;

/// A command that was found in the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) spec: &'static Spec,
    /// The function that runs the command; `None` if the replica answers the command.
    pub(crate) run: Option<Handler>,
}

const fn first_word(name: &'static str, group: &'static str, summary: &'static str) -> Spec {
    Spec::server(name, -2).group(group).about("", summary).with(Flags::CONTAINER)
}

/// The *containers*: commands that have subcommands, such as `CLIENT` in `CLIENT LIST`.
pub(crate) static CONTAINERS: [Spec; 19] = [
    first_word("acl", "server", "Contains the commands about users."),
    first_word("backup", "server", "Contains the commands about backups."),
    first_word("client", "connection", "Contains the commands about connections."),
    first_word("config", "server", "Contains the commands about settings."),
    first_word("database", "server", "Contains the commands about the settings of databases."),
    first_word("import", "server", "Contains the commands for migrations."),
    first_word("latency", "server", "Contains the commands about slow commands."),
    first_word("members", "server", "Contains the commands about the servers of the cluster."),
    first_word("memory", "server", "Contains the commands about memory."),
    first_word("module", "server", "Contains the commands about modules."),
    first_word("pubsub", "pubsub", "Contains the commands about channels."),
    first_word("object", "generic", "Contains the commands about how keys are stored."),
    first_word("function", "scripting", "Contains the commands about function libraries."),
    first_word("script", "scripting", "Contains the commands about scripts."),
    first_word("session", "session", "Contains the commands about sessions."),
    first_word("slowlog", "server", "Contains the commands about slow commands."),
    first_word("xgroup", "stream", "Contains the commands about consumer groups."),
    first_word("xinfo", "stream", "Contains the commands about the state of streams."),
    // `COMMAND` also works without a subcommand.
    first_word("command", "server", "Describes all commands."),
];

static BY_NAME: LazyLock<ByName<Found>> =
    LazyLock::new(|| ByName::new(unsorted().map(|command| (command.spec.name, command))));

/// Finds a command by its name in upper or lower case; a subcommand as `container|name`.
pub(crate) fn command(name: &[u8]) -> Option<Found> {
    BY_NAME.get(name)
}

/// Whether there is a command or a container with this name.
pub fn has(name: &str) -> bool {
    command(name.as_bytes()).is_some() || container(name.as_bytes()).is_some()
}

/// Finds a subcommand by its name in upper or lower case.
pub(crate) fn subcommand(container: &[u8], name: &[u8]) -> Option<Found> {
    BY_NAME.subcommand(container, name)
}

pub(crate) fn container(name: &[u8]) -> Option<&'static Spec> {
    CONTAINERS.iter().find(|container| is_word(name, container.name))
}

fn unsorted() -> impl Iterator<Item = Found> {
    let data = commands::all().map(|spec| Found { spec, run: None });
    data.chain(rows::ROWS.iter().map(|row| Found { spec: &row.spec, run: Some(row.run) }))
}

fn sorted(all: impl Iterator<Item = &'static Spec>) -> impl Iterator<Item = &'static Spec> {
    all.map(|spec| (spec.name, spec)).collect::<BTreeMap<_, _>>().into_values()
}

/// A command that exists only on the port for clients of Redis Sentinel or Redis Cluster.
pub(super) const fn port_spec(group: &'static str, name: &'static str, arity: i32) -> Spec {
    let flags = Flags::LOADING.and(Flags::STALE).and(Flags::NOT_IN_MULTI).and(Flags::NOT_IN_SCRIPTS);
    Spec::server(name, arity).group(group).with(flags).also(Categories::CONNECTION)
}

/// All commands in the order of their names.
pub(crate) fn all() -> impl Iterator<Item = &'static Spec> {
    static ALL: LazyLock<Vec<&'static Spec>> =
        LazyLock::new(|| sorted(unsorted().map(|command| command.spec)).collect());
    ALL.iter().copied()
}

/// All commands and containers, without subcommands.
pub(crate) fn top_level() -> impl Iterator<Item = &'static Spec> {
    sorted(CONTAINERS.iter().chain(all().filter(|spec| spec.names() == 1)))
}

#[cfg(test)]
mod tests {
    use quorate_replica::machine::users::Action;

    use super::*;

    #[test]
    fn every_name_is_unique_and_every_subcommand_has_a_container() {
        let count = unsorted().count();
        assert_eq!(all().count(), count, "two commands have the same name");
        for command in all() {
            assert!(command.summary.ends_with('.'), "{command:?}");
            if let Some((name, _)) = command.name.split_once('|') {
                assert!(container(name.as_bytes()).is_some(), "{command:?}");
            }
        }
    }

    /// The replica checks these permissions without this table.
    #[test]
    fn the_replica_knows_the_categories_of_its_own_commands() {
        let all = [
            Action::OPEN_SESSION,
            Action::CLOSE_SESSION,
            Action::ONCE,
            Action::SET_USER,
            Action::DELETE_USERS,
            Action::BEGIN_BACKUP,
            Action::FORGET_ARCHIVE,
            Action::NOTE_BACKUP,
        ];
        for action in all {
            let command = command(action.name.as_bytes()).unwrap().spec;
            assert_eq!(command.categories(), action.categories, "{command:?}");
        }
    }

    #[test]
    fn scripts_know_the_names_of_all_commands() {
        let mut keyspace = quorate_keyspace::Keyspace::new(1);
        let limits = quorate_keyspace::Limits {
            key_bytes_max: 100,
            value_bytes_max: 100,
            memory_bytes_max: 0,
            other_bytes: 0,
        };
        for Spec { name, .. } in top_level() {
            let script = format!(
                "local reply = redis.pcall('{name}') \
                 local error = type(reply) == 'table' and reply.err or '' \
                 return string.find(error, 'Unknown') and 1 or 0"
            );
            let command = quorate_keyspace::Command::of(&[b"eval", script.as_bytes(), b"0"]).unwrap();
            let reply = keyspace.write(&command, &quorate_keyspace::Context::new(limits, 0, 1));
            let is_container =
                ["database", "function", "memory", "object", "script", "xgroup", "xinfo"].contains(name);
            assert_eq!(reply, quorate_keyspace::Reply::Integer(is_container.into()), "{name}");
        }
    }

    #[test]
    fn names_are_found_in_any_case() {
        assert_eq!(command(b"gEt").unwrap().spec.name, "get");
        assert_eq!(subcommand(b"CLIENT", b"SetName").unwrap().spec.name, "client|setname");
        assert_eq!(subcommand(b"Object", b"ENCODING").unwrap().spec.name, "object|encoding");
        assert!([&b"gett"[..], b"", b"client"].iter().all(|name| command(name).is_none()));
    }

    #[test]
    fn arity_counts_the_name() {
        let takes = |name: &[u8], counts: [usize; 3]| {
            let spec = command(name).unwrap().spec;
            counts.map(|count| spec.takes_words(count))
        };
        assert_eq!(takes(b"get", [1, 2, 3]), [false, true, false]);
        assert_eq!(takes(b"del", [1, 2, 9]), [false, true, true]);
    }
}
