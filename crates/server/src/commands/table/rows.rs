//! The rows of the command table for the commands that this server answers itself, and for the commands about
//! the cluster.

use quorate_frontend::Kind;
use quorate_keyspace::{Categories, DatabaseSet, Flags, Spec};

use super::Handler;
use crate::commands::{
    acl, applications, backup, channels, configuration, connection, diagnostics, documentation, import, info,
    maintenance_notices, members, monitor, scripting, server, servers, session, top, tracking, transaction,
};

/// A command with the function that runs it.
pub(super) struct Row {
    pub(super) spec: Spec,
    pub(super) run: Handler,
    /// Whether the answer of any one group is right in a sharded cluster. The router cannot read this table,
    /// so a test compares the router's rules with this field.
    #[cfg_attr(not(test), expect(dead_code, reason = "only that test reads it"))]
    is_for_any_group: bool,
}

/// The flags of a command that Redis does not call fast.
const SLOW: Flags = Flags::LOADING.and(Flags::STALE);
const FAST: Flags = SLOW.and(Flags::FAST);
const NO_LOGIN: Flags = FAST.and(Flags::NO_LOGIN);
const ADMIN: Flags = SLOW.and(Flags::ADMIN);
/// The flags of a command that changes this server.
const CHANGES: Flags = ADMIN.and(AUDITED).and(NOT_IN_MULTI);
/// The flags of a command that changes the members.
const MEMBERS: Flags = CHANGES.and(Flags::BY_LEADER);
const AUDITED: Flags = Flags::AUDITED;
const NOT_IN_MULTI: Flags = Flags::NOT_IN_MULTI;
const AT_ONCE: Flags = Flags::IN_MULTI_AT_ONCE;
const FOR_SUBSCRIBERS: Flags = Flags::FOR_SUBSCRIBERS;
const OF_SUBSCRIBERS: Flags = SLOW.and(NOT_IN_MULTI).and(FOR_SUBSCRIBERS);
const RECEIVES: Flags = OF_SUBSCRIBERS.and(Flags::RECEIVES);
const TAKES_COMMAND: Flags = Flags::TAKES_COMMAND;

/// The version that `COMMAND DOCS` reports for commands that Redis does not have.
const OURS: &str = "quorate 0.1.0";

const fn row(
    group: &'static str,
    flags: Flags,
    name: &'static str,
    arity: i32,
    since: &'static str,
    run: Handler,
) -> Row {
    Row {
        spec: Spec::server(name, arity).group(group).since(since).with(flags.and(Flags::NOT_IN_SCRIPTS)),
        run,
        is_for_any_group: false,
    }
}

impl Row {
    /// Sets the syntax of the arguments, and a summary of one sentence for the documentation.
    const fn about(self, syntax: &'static str, summary: &'static str) -> Self {
        Self { spec: self.spec.about(syntax, summary), ..self }
    }

    /// Declares that a proxy may send the command to any one group of a sharded cluster.
    const fn in_any_group(self) -> Self {
        Self { is_for_any_group: true, ..self }
    }

    /// Declares that the argument is the number of a database.
    const fn names_database(self) -> Self {
        Self { spec: self.spec.names_databases(DatabaseSet::named), ..self }
    }

    /// Adds ACL categories that also grant the permission to run the command.
    const fn also(self, categories: Categories) -> Self {
        Self { spec: self.spec.also(categories), ..self }
    }
}

pub(super) static ROWS: &[Row] = &[
    row("pubsub", RECEIVES, "subscribe", -2, "2.0.0", |_| channels::subscribe(Kind::Channel))
        .about("channel [channel ...]", "Receives the messages of channels."),
    row("pubsub", RECEIVES, "ssubscribe", -2, "7.0.0", |_| channels::subscribe(Kind::Shard))
        .about("shardchannel [shardchannel ...]", "Receives the messages of sharded channels."),
    row("pubsub", RECEIVES.and(Flags::HAS_PATTERNS), "psubscribe", -2, "2.0.0", |_| {
        channels::subscribe(Kind::Pattern)
    })
    .about("pattern [pattern ...]", "Receives the messages of all channels whose names match."),
    row("pubsub", OF_SUBSCRIBERS, "unsubscribe", -1, "2.0.0", |_| channels::unsubscribe(Kind::Channel))
        .about("[channel [channel ...]]", "Ends subscriptions."),
    row("pubsub", OF_SUBSCRIBERS, "sunsubscribe", -1, "7.0.0", |_| channels::unsubscribe(Kind::Shard))
        .about("[shardchannel [shardchannel ...]]", "Ends subscriptions."),
    row("pubsub", OF_SUBSCRIBERS, "punsubscribe", -1, "2.0.0", |_| channels::unsubscribe(Kind::Pattern))
        .about("[pattern [pattern ...]]", "Ends subscriptions."),
    row("pubsub", SLOW, "pubsub|channels", -2, "2.8.0", |call| channels::names(call, Kind::Channel))
        .about("[pattern]", "Lists the channels that have subscribers.")
        .in_any_group(),
    row("pubsub", SLOW, "pubsub|shardchannels", -2, "7.0.0", |call| channels::names(call, Kind::Shard))
        .about("[pattern]", "Lists the sharded channels that have subscribers.")
        .in_any_group(),
    row("pubsub", SLOW, "pubsub|numsub", -2, "2.8.0", |call| channels::counts(call, Kind::Channel))
        .about("[channel [channel ...]]", "Returns how many clients receive the messages of channels.")
        .in_any_group(),
    row("pubsub", SLOW, "pubsub|shardnumsub", -2, "7.0.0", |call| channels::counts(call, Kind::Shard)).about(
        "[shardchannel [shardchannel ...]]",
        "Returns how many clients receive the messages of sharded channels.",
    )
    .in_any_group(),
    row("pubsub", SLOW, "pubsub|numpat", 2, "2.8.0", channels::patterns)
        .about("", "Returns the number of patterns that have subscribers.")
        .in_any_group(),
    row("connection", NO_LOGIN.and(NOT_IN_MULTI), "auth", -2, "1.0.0", acl::auth)
        .about("[username] password", "Logs in."),
    row("connection", FAST, "echo", 2, "1.0.0", connection::echo).about("message", "Returns its argument.").in_any_group(),
    row("connection", NO_LOGIN.and(NOT_IN_MULTI), "hello", -1, "6.0.0", connection::hello)
        .about("[protover [AUTH username password] [SETNAME clientname]]", "Selects the protocol version."),
    row("connection", FAST.and(FOR_SUBSCRIBERS), "ping", -1, "1.0.0", connection::ping)
        .about("[message]", "Returns PONG or its argument.")
        .in_any_group(),
    row("connection", NO_LOGIN.and(AT_ONCE).and(FOR_SUBSCRIBERS), "quit", -1, "1.0.0", connection::quit)
        .about("", "Closes the connection."),
    row("connection", NO_LOGIN.and(AT_ONCE).and(FOR_SUBSCRIBERS), "reset", 1, "6.2.0", connection::reset)
        .about("", "Resets the state of the connection."),
    row("connection", FAST.and(AT_ONCE), "select", 2, "1.0.0", connection::select)
        .about("index", "Selects a database.")
        .names_database(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|adduser", -7, "quorate 0.5.0", applications::add).about(
        "username index maxmemory policy version [rule [rule ...]]",
        "Creates a user who is confined to a free database, and sets the limits of that database.",
    ),
    row("server", SLOW.and(NOT_IN_MULTI), "acl|cat", -2, "6.0.0", acl::cat)
        .about("[category]", "Lists the categories, or the commands of a category.")
        .in_any_group(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|deluser", -3, "6.0.0", acl::deluser)
        .about("username [username ...]", "Deletes users."),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|dryrun", -4, "7.0.0", acl::dryrun).about(
        "username command [arg [arg ...]]",
        "Returns whether a user may run a command, without running it.",
    )
    .in_any_group(),
    row("server", SLOW.and(NOT_IN_MULTI), "acl|genpass", -2, "6.0.0", acl::genpass)
        .about("[bits]", "Returns a random password.")
        .in_any_group(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|getuser", 3, "6.0.0", acl::getuser)
        .about("username", "Describes a user.")
        .in_any_group(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|list", 2, "6.0.0", acl::list)
        .about("", "Lists the rules of all users.")
        .in_any_group(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|load", 2, "6.0.0", acl::no_file)
        .about("", "Always an error: there is no file.")
        .in_any_group(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|log", -2, "6.0.0", acl::log)
        .about("[count | RESET]", "Lists the latest failed logins and refused commands on this server.")
        .in_any_group(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|save", 2, "6.0.0", acl::no_file)
        .about("", "Always an error: there is no file.")
        .in_any_group(),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|setuser", -3, "6.0.0", acl::setuser)
        .about("username [rule [rule ...]]", "Creates or changes a user."),
    row("server", ADMIN.and(NOT_IN_MULTI), "acl|users", 2, "6.0.0", acl::users)
        .about("", "Lists the names of all users.")
        .in_any_group(),
    row("server", SLOW.and(NOT_IN_MULTI), "acl|whoami", 2, "6.0.0", acl::whoami)
        .about("", "Returns the user of the connection.")
        .in_any_group(),
    row("connection", SLOW.and(NOT_IN_MULTI), "client|caching", 3, "6.0.0", tracking::client_caching)
        .about("YES | NO", "Says whether the client caches the keys that its next command reads."),
    row("connection", SLOW, "client|capa", -3, "valkey 8.0.0", connection::client_capa)
        .about("capability [capability ...]", "Has no effect: no server redirects its clients.")
        .in_any_group(),
    row("connection", SLOW, "client|getname", 2, "2.6.9", connection::client_getname)
        .about("", "Returns the name of the connection.")
        .in_any_group(),
    row("connection", SLOW, "client|getredir", 2, "6.0.0", tracking::client_getredir)
        .about("", "Returns the client that receives this connection's invalidation messages.")
        .in_any_group(),
    row("connection", SLOW, "client|id", 2, "5.0.0", connection::client_id)
        .about("", "Returns the id of the connection.")
        .in_any_group(),
    row("connection", SLOW, "client|info", 2, "6.2.0", connection::client_info)
        .about("", "Describes the connection.")
        .in_any_group(),
    row("connection", CHANGES, "client|kill", -3, "2.4.0", connection::client_kill).about(
        "ip:port | [ID client-id] [TYPE type] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME \
             yes/no]",
        "Closes connections.",
    )
    .in_any_group(),
    row("connection", ADMIN, "client|list", -2, "2.4.0", connection::client_list)
        .about("[TYPE type] [ID client-id [client-id ...]]", "Describes all connections.")
        .in_any_group(),
    row("connection", ADMIN, "client|no-evict", 3, "7.0.0", connection::client_no_evict)
        .about("ON | OFF", "Protects the connection when clients use too much memory."),
    row("connection", SLOW, "client|maint_notifications", -3, OURS, maintenance_notices::client_maint_notifications)
        .about(
            "ON | OFF [moving-endpoint-type type]",
            "Before this server stops, tells the client which server to use.",
        )
        .in_any_group(),
    row("connection", SLOW, "client|no-touch", 3, "7.2.0", connection::client_no_touch)
        .about("ON | OFF", "Keeps the reads of this connection from counting for the LRU and LFU policies."),
    row("connection", ADMIN.and(AUDITED), "client|pause", -3, "3.0.0", connection::client_pause)
        .about("timeout [WRITE | ALL]", "Pauses the commands of this server's clients."),
    row("connection", SLOW.and(NOT_IN_MULTI), "client|reply", 3, "3.2.0", connection::client_reply)
        .about("ON | OFF | SKIP", "Selects which commands are answered."),
    row("connection", SLOW, "client|setinfo", 4, "7.2.0", connection::client_setinfo)
        .about("LIB-NAME libname | LIB-VER libver", "Sets the name or version of the client library."),
    row("connection", SLOW, "client|setname", 3, "2.6.9", connection::client_setname)
        .about("connection-name", "Sets the name of the connection."),
    row("connection", SLOW.and(NOT_IN_MULTI), "client|tracking", -3, "6.0.0", tracking::client_tracking)
        .about(
            "ON | OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] \
             [NOLOOP]",
            "Tells the client when keys that it has read change, for client-side caching.",
        ),
    row("connection", SLOW, "client|trackinginfo", 2, "6.2.0", tracking::client_trackinginfo)
        .about("", "Returns the tracking settings of this connection.")
        .in_any_group(),
    row("connection", CHANGES, "client|unblock", -3, "5.0.0", connection::client_unblock)
        .about("client-id [TIMEOUT | ERROR]", "Unblocks a client of this server."),
    row("connection", ADMIN.and(AUDITED), "client|unpause", 2, "6.2.0", connection::client_unpause)
        .about("", "Ends CLIENT PAUSE."),
    row("transactions", FAST.and(AT_ONCE), "discard", 1, "2.0.0", transaction::discard)
        .about("", "Ends a transaction without running it."),
    row("transactions", SLOW.and(AT_ONCE), "exec", 1, "1.2.0", transaction::exec)
        .about("", "Runs the commands of a transaction together."),
    row("transactions", FAST.and(AT_ONCE), "multi", 1, "1.2.0", transaction::multi)
        .about("", "Begins a transaction."),
    row("transactions", FAST.and(AT_ONCE), "unwatch", 1, "2.2.0", transaction::unwatch)
        .about("", "Forgets the keys of WATCH."),
    row("scripting", SLOW, "script|kill", 2, "2.6.0", scripting::kill)
        .about("", "Does nothing: every script ends by itself, or by its budget.")
        .in_any_group(),
    row("scripting", SLOW, "function|kill", 2, "7.0.0", scripting::kill)
        .about("", "Does nothing: every function ends by itself, or by its budget.")
        .in_any_group(),
    row("scripting", SLOW, "script|debug", 3, "3.2.0", scripting::debug)
        .about("<YES | SYNC | NO>", "Refuses to debug scripts.")
        .in_any_group(),
    row("server", ADMIN.and(AUDITED), "bgsave", -1, "1.0.0", server::bgsave)
        .about("[SCHEDULE]", "Takes a snapshot on this server, in the background."),
    row("server", SLOW, "history", -1, OURS, servers::history)
        .also(Categories::DANGEROUS)
        .about("[last]", "Returns the last hour of this server as JSON.")
        .in_any_group(),
    row("server", SLOW, "servers", 1, OURS, servers::servers)
        .also(Categories::DANGEROUS)
        .about("", "Returns what this server knows about all servers, as JSON.")
        .in_any_group(),
    row("server", NO_LOGIN, "group", -1, OURS, servers::group)
        .about("[VERDICT | MAP | EXPECT splits | FOR address | PROOF proof]", "Returns this server's group, the number of groups, its cluster, whether it leads, and its \
             format level. With VERDICT, returns the health of the group. With MAP, returns its members and their addresses. \
             The other options are for proxies."),
    row("server", ADMIN, "log", -1, OURS, servers::log)
        .about("[count]", "Returns the latest lines of this server's log.")
        .in_any_group(),
    row("server", SLOW, "info", -1, "1.0.0", info::info)
        .also(Categories::DANGEROUS)
        .about("[section [section ...]]", "Describes the state of the server.")
        .in_any_group(),
    row("server", FAST, "lastsave", 1, "1.0.0", server::lastsave)
        .also(Categories::FOR_ADMINS)
        .about("", "Returns the time of this server's newest snapshot.")
        .in_any_group(),
    row("server", CHANGES, "monitor", 1, "1.0.0", monitor::monitor)
        .about("", "Shows the commands of all clients of this server."),
    row("server", FAST, "role", 1, "2.8.12", server::role)
        .also(Categories::FOR_ADMINS)
        .about("", "Returns this server's role in the cluster.")
        .in_any_group(),
    row("server", FAST, "time", 1, "2.6.0", server::time)
        .about("", "Returns the time of this server's clock.")
        .in_any_group(),
    row("server", SLOW, "wait", 3, "3.0.0", server::wait)
        .also(Categories::CONNECTION)
        .about("numreplicas timeout", "Returns how many other servers have stored every acknowledged write.")
        .in_any_group(),
    row("server", SLOW, "waitaof", 4, "7.2.0", server::waitaof).also(Categories::CONNECTION).about(
        "numlocal numreplicas timeout",
        "Returns on how many disks every acknowledged write is stored.",
    )
    .in_any_group(),
    row("server", ADMIN, "slowlog|get", -2, "2.2.12", server::slowlog_get)
        .about("[count]", "Returns the latest slow commands.")
        .in_any_group(),
    row("server", ADMIN, "slowlog|len", 2, "2.2.12", server::slowlog_len)
        .about("", "Counts the stored slow commands.")
        .in_any_group(),
    row("server", CHANGES, "slowlog|reset", 2, "2.2.12", server::slowlog_reset)
        .about("", "Forgets the slow commands.")
        .in_any_group(),
    row("server", SLOW, "command", -1, "2.8.13", documentation::command)
        .also(Categories::CONNECTION)
        .about("", "Describes all commands.")
        .in_any_group(),
    row("server", SLOW, "command|count", 2, "2.8.13", documentation::count)
        .also(Categories::CONNECTION)
        .about("", "Counts the commands.")
        .in_any_group(),
    row("server", SLOW, "command|docs", -2, "7.0.0", documentation::docs)
        .also(Categories::CONNECTION)
        .about("[command-name [command-name ...]]", "Documents commands.")
        .in_any_group(),
    row("server", SLOW.and(TAKES_COMMAND), "command|getkeys", -3, "2.8.13", documentation::getkeys)
        .also(Categories::CONNECTION)
        .about("command [arg [arg ...]]", "Finds the keys of a command.")
        .in_any_group(),
    row("server", SLOW, "command|info", -2, "2.8.13", documentation::info)
        .also(Categories::CONNECTION)
        .about("[command-name [command-name ...]]", "Describes commands.")
        .in_any_group(),
    row("server", SLOW, "command|list", -2, "7.0.0", documentation::list)
        .also(Categories::CONNECTION)
        .about("[FILTERBY PATTERN pattern]", "Lists the names of all commands.")
        .in_any_group(),
    row("server", ADMIN, "config|get", -3, "2.0.0", configuration::get)
        .about("parameter [parameter ...]", "Returns the settings that match a pattern.")
        .in_any_group(),
    row("server", CHANGES, "config|resetstat", 2, "2.0.0", configuration::resetstat)
        .about("", "Sets the counters of INFO to zero.")
        .in_any_group(),
    row("server", CHANGES, "config|set", -4, "2.0.0", configuration::set)
        .about("parameter value [parameter value ...]", "Changes settings until the server restarts."),
    row("session", Flags::FAST.and(AT_ONCE).and(TAKES_COMMAND), "once", -5, OURS, session::once)
        .also(Categories::WRITE)
        .about(
            "session sequence acknowledged command [arg [arg ...]]",
            "Runs a command exactly once, even if it is sent several times.",
        ),
    // `SESSION AT` needs no permission: if it failed, the next write would get the sequence number of another
    // write.
    row("session", Flags::FAST.and(Flags::NO_LOGIN).and(AT_ONCE), "session|at", 3, OURS, session::at)
        .about("sequence", "Sets the sequence number of this connection's next command."),
    row("session", Flags::FAST.and(NOT_IN_MULTI), "session|close", 3, OURS, session::close)
        .also(Categories::WRITE)
        .about("session", "Closes a session."),
    row("session", Flags::FAST.and(NOT_IN_MULTI), "session|extend", 3, OURS, session::extend)
        .also(Categories::WRITE)
        .about("session", "Restarts the TTL of a session."),
    row("session", Flags::FAST.and(NOT_IN_MULTI), "session|open", -2, OURS, session::open)
        .also(Categories::WRITE)
        .about("[TTL milliseconds]", "Opens a session."),
    row("session", Flags::FAST.and(NOT_IN_MULTI), "session|use", -5, OURS, session::continue_on)
        .also(Categories::WRITE)
        .about(
            "session first latest [WATCHED] [STORED]",
            "Continues a session: every write of this connection runs exactly once.",
        ),
    row("server", CHANGES, "backup|begin", 2, OURS, backup::begin).about("", "Begins a backup."),
    row("server", ADMIN.and(NOT_IN_MULTI), "backup|end", 3, OURS, backup::end)
        .about("backup", "Ends a backup."),
    row("server", CHANGES, "backup|forget", 2, "quorate 0.3.0", backup::forget)
        .about("", "Makes the cluster forget that it has an archive."),
    row("server", ADMIN.and(NOT_IN_MULTI), "backup|log", 6, OURS, backup::log)
        .about("index term count stored", "Returns entries of the log after this position."),
    row("server", CHANGES, "backup|note", -3, "quorate 0.5.0", backup::note)
        .about("event [time [max-age]]", "Tells the cluster the result of a backup, verification or export."),
    row("server", ADMIN.and(NOT_IN_MULTI), "backup|read", 5, OURS, backup::read)
        .about("backup offset count", "Returns a piece of a backup."),
    row("server", ADMIN.and(NOT_IN_MULTI), "backup|state", 3, OURS, backup::state)
        .about("backup", "Returns whether a backup can be read."),
    row("server", CHANGES, "import|move", -3, OURS, import::take_step).about(
        "LOOK | BEGIN run by source databases [REPLACE] | JOIN move after run by source | CHANGE move run phase next databases [note] | EXIT after run [OPEN | CLOSED] | USER move run phase name DELETE | USER move run phase name SET version [rule ...]",
        "Takes a step of a migration, and returns the state of all migrations.",
    ),
    row("server", MEMBERS, "members|add", -4, OURS, members::add)
        .about("id address [LEARNER] [FORCE | IF-INDEX index]", "Adds a server as a voter once it has caught up, or as a learner."),
    row("server", MEMBERS, "members|demote", -3, OURS, members::demote)
        .about("id [FORCE | IF-INDEX index]", "Turns a voter into a learner."),
    row("server", MEMBERS, "members|finish-upgrade", 2, OURS, members::finish_upgrade)
        .about("", "Allows new formats, after which the older version cannot come back."),
    row("server", ADMIN.and(NOT_IN_MULTI).and(Flags::BY_LEADER), "members|list", 2, OURS, members::list)
        .about("", "Describes the members and the servers that wait to join."),
    row("server", MEMBERS, "members|promote", -3, OURS, members::promote)
        .about("id [FORCE | IF-INDEX index]", "Turns a learner into a voter once it has caught up."),
    row("server", MEMBERS, "members|rebuild", -3, OURS, members::rebuild)
        .about("id [FORCE | IF-INDEX index]", "Lets a member continue with an empty data directory."),
    row("server", MEMBERS, "members|remove", -3, OURS, members::remove)
        .about("id [FORCE | IF-INDEX index]", "Removes a server from the cluster."),
    row("server", MEMBERS, "members|replace", -5, OURS, members::replace)
        .about("old new address [FORCE | IF-INDEX index]", "Replaces a server with another one."),
    row("server", MEMBERS, "members|set-address", -4, OURS, members::set_address)
        .about("id address [FORCE | IF-INDEX index]", "Changes the address of a member."),
    row("server", MEMBERS, "members|skip-write", 4, OURS, members::skip_write).about(
        "index write",
        "Skips a write that has crashed servers, although not all servers have promised not to run it.",
    ),
    row("server", MEMBERS, "members|transfer", -2, OURS, members::transfer)
        .about("[id] [FORCE | IF-INDEX index]", "Transfers leadership to another member."),
    row("server", ADMIN, "latency|doctor", 2, "2.8.13", diagnostics::doctor)
        .about("", "Lists the problems that this server knows.")
        .in_any_group(),
    row("server", ADMIN, "latency|histogram", -2, "7.0.0", diagnostics::histogram)
        .about("[command [command ...]]", "Returns how long commands take on this server.")
        .in_any_group(),
    row("server", ADMIN, "latency|history", 3, "2.8.13", diagnostics::history)
        .about("event", "Returns when commands were slow, and how long.")
        .in_any_group(),
    row("server", ADMIN, "latency|latest", 2, "2.8.13", diagnostics::latest)
        .about("", "Returns the latest slow command.")
        .in_any_group(),
    row("server", CHANGES, "latency|reset", -2, "2.8.13", diagnostics::reset)
        .about("[event [event ...]]", "Forgets the slow commands, as SLOWLOG RESET.")
        .in_any_group(),
    row("server", ADMIN, "latency|top", 2, OURS, top::top)
        .about("", "Returns what has caused the work of all servers of this group in the last second, as JSON.")
        .in_any_group(),
    row("server", FAST, "lolwut", -1, "5.0.0", diagnostics::lolwut)
        .also(Categories::READ)
        .about("[VERSION version]", "Shows how many servers must agree.")
        .in_any_group(),
    row("server", SLOW, "memory|doctor", 2, "4.0.0", diagnostics::doctor)
        .about("", "Lists the problems that this server knows.")
        .in_any_group(),
    row("server", SLOW, "memory|purge", 2, "4.0.0", diagnostics::memory_purge)
        .about("", "Has no effect: memory is returned by itself.")
        .in_any_group(),
    row("server", SLOW, "memory|stats", 2, "4.0.0", diagnostics::memory_stats)
        .about("", "Describes how this server uses memory.")
        .in_any_group(),
    row("server", ADMIN, "module|list", 2, "4.0.0", diagnostics::modules)
        .about("", "Returns nothing: there are no modules.")
        .in_any_group(),
    row(
        "server",
        SLOW.and(TAKES_COMMAND),
        "command|getkeysandflags",
        -3,
        "7.0.0",
        documentation::getkeysandflags,
    )
    .also(Categories::CONNECTION)
    .about("command [arg [arg ...]]", "Finds the keys of a command, and what it does with them.").in_any_group(),
    row("server", ADMIN, "config|rewrite", 2, "2.8.0", configuration::no_file)
        .about("", "Always an error: there is no file.")
        .in_any_group(),
];

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// The router sends a command for which it has no rule to any one group. That must be the decision of
    /// the row, and not the result of a forgotten rule.
    #[test]
    fn the_router_has_a_rule_for_each_command_that_any_group_cannot_answer() {
        for Row { spec, is_for_any_group, .. } in ROWS {
            let least = spec.arity.unsigned_abs() as usize;
            let counts = (least..=least + 1).filter(|count| spec.takes_words(*count));
            // Some rules depend on the arguments. The last value is the id of a proxy's client.
            let arguments = ["0", "on", "yes", "1099511627777"];
            let mut examples = counts.flat_map(|count| {
                arguments.map(|argument| {
                    let words = spec.name.split('|').chain(std::iter::repeat(argument));
                    words.take(count).map(Bytes::from).collect::<Vec<_>>()
                })
            });
            assert_eq!(
                examples.all(|words| quorate_routing::goes_to_any_group(&words)),
                *is_for_any_group,
                "{}: give it either a rule in routing/src/target.rs, or in_any_group() in its row",
                spec.name
            );
        }
    }
}
