//! The words of replies on which relays depend. Released proxies and client libraries match them, so they
//! must never change, although they look like messages. A test compares the libraries for Python and
//! JavaScript with this table.

macro_rules! phrases {
    ($($(#[doc = $about:literal])+ $name:ident = $text:literal;)+) => {
        $($(#[doc = $about])+ pub const $name: &str = $text;)+
        /// All phrases.
        pub const ALL: &[&str] = &[$($name),+];
    };
}

phrases! {
    /// Begins a proxy's error for a command that it has given up without sending it.
    UNSENT = "ERR the command was not sent";
    /// Begins a proxy's error if the session was not opened in the command's group, so that no attempt can
    /// have run. The relay retries in a new session, even commands that it has sent more than once.
    NEVER_RUN = "SESSIONEXPIRED nothing has run from this command on";
    /// Begins a proxy's error if the session has ended in the command's group, after later commands have gone
    /// to other groups. In a new session, those commands would run again.
    OVERTAKEN = "SESSIONEXPIRED later commands may have run";
    /// Begins the error for a read whose reply is not stored. The relay continues without `STORED`.
    NOT_STORED = "TRYAGAIN the reply cannot be stored";
    /// Ends the error for a sequence number that another command has used.
    TAKEN = "used for another command";
    /// Begins the error with which a group refuses commands after its split. The number of groups follows.
    SPLIT_REFUSAL = "TRYAGAIN the number of groups has grown to ";
    /// Begins a proxy's answer to `DBSIZE` while one of its groups is down.
    NEEDS_ALL_GROUPS = "CLUSTERDOWN this command needs all groups";
    /// The answer of a server without a majority to `GROUP VERDICT`.
    NOT_SERVING = "Not serving";
    /// Begins the answer to `SESSION USE … PARALLEL` from a machine that runs no proxy yet.
    UNKNOWN_WORD = "ERR syntax error";
    /// Ends the id of a session in which a proxy offers to use the groups in parallel.
    PARALLEL_OFFER = ",parallel";
    /// Is part of the error for a connection that must be encrypted. No password may follow.
    DEMANDS_TLS = "use TLS";
}
