//! The settings of Redis, and their counterparts in Quorate.

use clap::Arg;

/// The translation of one Redis setting: its names in `redis.conf`, Quorate's flags for the same purpose (a
/// command has at most one of these flags), and a note for the user.
type Row = (&'static [&'static str], &'static [&'static str], &'static str);

const ROWS: [Row; 21] = [
    (&["dir"], &["data"], ""),
    (&["bind", "port"], &["listen"], ", with one HOST:PORT"),
    (&["maxmemory"], &["memory-max"], ""),
    (&["maxmemory-policy"], &["memory-policy"], ""),
    (&["maxmemory-clients", "client-output-buffer-limit"], &["client-memory-max"], ""),
    (&["maxclients"], &["max-connections", "clients-max"], ""),
    (&["io-threads"], &["socket-threads"], ""),
    (&["requirepass"], &["admin-password-file", "password-file"], ", which names a file with the password"),
    (&["user", "aclfile"], &["admin-password-file"], " for the first user, and ACL SETUSER for the others"),
    (&["protected-mode"], &["no-passwords"], ", which means the opposite"),
    (&["replicaof", "slaveof"], &["peers"], " to name all servers. They elect their leader"),
    (
        &["masterauth", "masteruser", "primaryauth"],
        &["cluster-key"],
        ", with which the servers recognise each other",
    ),
    (
        &["replica-announce-ip", "replica-announce-port", "cluster-announce-ip"],
        &["advertise"],
        ", with HOST:PORT",
    ),
    (&["cluster-enabled"], &["cluster-listen"], ", with another HOST:PORT for clients of Redis Cluster"),
    (&["tls-port"], &["require-tls"], ". The usual port also accepts TLS"),
    (
        &["tls-cert-file", "tls-key-file"],
        &["client-certs", "tls-certs"],
        ", a directory with tls.crt and tls.key",
    ),
    (&["tls-ca-cert-file", "tls-auth-clients"], &["client-ca"], ", if clients must have certificates"),
    (
        &["save", "appendonly", "appendfsync", "appendfilename", "dbfilename"],
        &[],
        "every write is on disk before it is answered",
    ),
    (&["loglevel", "logfile"], &[], "the log goes to standard error, and QUORATE_LOG sets its level"),
    (&["daemonize", "supervised", "pidfile"], &[], "the process stays in the foreground"),
    (&["notify-keyspace-events", "slowlog-log-slower-than", "slowlog-max-len"], &[], "CONFIG SET changes it"),
];

/// What to do instead of a setting of Redis. `None` if `name` is no such setting, or has no counterpart among
/// `settings`. `spell` writes the name of our setting in the form that the user has used: as a flag, a
/// variable or a key of the file.
pub(super) fn advice(
    name: &str,
    settings: &[&Arg],
    spell: &dyn Fn(&Arg) -> Option<String>,
) -> Option<String> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let (_, ours, note) = ROWS.iter().find(|(names, ..)| names.contains(&&*name))?;
    if ours.is_empty() {
        let is_service = settings.iter().any(|setting| setting.get_long() == Some("log-format"));
        return is_service.then(|| format!("leave it out, because {note}"));
    }
    let is_ours = |setting: &&&Arg| {
        setting.get_env().is_some() && setting.get_long().is_some_and(|long| ours.contains(&long))
    };
    Some(format!("use {}{note}", spell(settings.iter().find(is_ours)?)?))
}
