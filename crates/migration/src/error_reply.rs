//! The error replies on which a migration decides. Their text is read only here.

use quorate_client::pipeline::Unanswered;

/// What an error reply means for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// The cluster has closed the session.
    SessionExpired,
    /// The cluster belongs to another import ([`Overtaken`]).
    Overtaken,
    /// The cluster has forgotten changes that a reader of its feed has not seen.
    ChangesLost,
    /// The user lacks a permission.
    NoPermission,
    /// The keys of a command or transaction are in several slots.
    CrossSlot,
    /// Redis cannot run `CONFIG REWRITE`, because it was started without a configuration file.
    NoConfigFile,
}

/// The words by which a reply shows its class. They need not begin the reply, because a server can put `ERR`
/// or `EXECABORT` before them.
const MARKS: [(&str, ErrorClass); 5] = [
    ("SESSIONEXPIRED", ErrorClass::SessionExpired),
    ("CHANGESLOST", ErrorClass::ChangesLost),
    ("NOPERM", ErrorClass::NoPermission),
    ("CROSSSLOT", ErrorClass::CrossSlot),
    ("without a config file", ErrorClass::NoConfigFile),
];

impl ErrorClass {
    /// The class of the error reply that has caused this error. `None` if the error has another cause, or the
    /// reply has none of the classes.
    pub(crate) fn of(error: &anyhow::Error) -> Option<Self> {
        if let Some(refusal) = error.downcast_ref::<ErrorReply>() {
            return refusal.class;
        } else if error.is::<Overtaken>() {
            return Some(Self::Overtaken);
        }
        match error.downcast_ref()? {
            Unanswered::Refused(reply) => Self::of_reply(&String::from_utf8_lossy(reply)),
            // The last attempt may have ended with an error reply.
            Unanswered::Late { cause, .. } => Self::of_reply(cause),
            Unanswered::TooMany(_) | Unanswered::Unsendable(_) | Unanswered::Closed => None,
        }
    }

    /// The first mark counts, because the rest of a reply can quote a name.
    fn of_reply(reply: &str) -> Option<Self> {
        let found = MARKS.iter().filter_map(|(mark, class)| Some((reply.find(mark)?, *class)));
        found.min_by_key(|(place, _)| *place).map(|(_, class)| class)
    }
}

/// The error when another import has superseded this import, or has ended it.
#[derive(Debug, thiserror::Error)]
#[error("another import has taken over")]
pub(crate) struct Overtaken;

/// Appends a text to an error, which keeps its class.
pub(crate) fn followed_by(error: &anyhow::Error, text: &str) -> anyhow::Error {
    ErrorReply { class: ErrorClass::of(error), message: format!("{error:#}{text}") }.into()
}

/// An error reply of the cluster or of the source.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ErrorReply {
    class: Option<ErrorClass>,
    message: String,
}

impl ErrorReply {
    /// The error for this reply of `server` to `command`.
    pub(crate) fn new(server: impl std::fmt::Display, command: &str, reply: &[u8]) -> Self {
        let reply = String::from_utf8_lossy(reply);
        Self { class: ErrorClass::of_reply(&reply), message: format!("{server} refuses {command}: {reply}") }
    }

    /// Appends a text that tells the user what to do.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        Self { message: self.message + advice, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(reply: &str) -> Option<ErrorClass> {
        let error = anyhow::Error::new(ErrorReply::new("the source", "EXEC", reply.as_bytes()));
        ErrorClass::of(&error.context("group 2"))
    }

    #[test]
    fn a_class_is_found_behind_a_general_class_and_below_a_context() {
        assert_eq!(
            class("CROSSSLOT Keys in request don't hash to the same slot"),
            Some(ErrorClass::CrossSlot)
        );
        assert_eq!(
            class("EXECABORT Transaction discarded because of: CROSSSLOT"),
            Some(ErrorClass::CrossSlot)
        );
        assert_eq!(class("ERR The server is running without a config file"), Some(ErrorClass::NoConfigFile));
        assert_eq!(class("NOPERM User SESSIONEXPIRED has no permissions"), Some(ErrorClass::NoPermission));
        assert_eq!(class("ERR syntax error"), None);
    }

    #[test]
    fn a_session_that_the_cluster_has_closed_has_its_class() {
        let error = Unanswered::Refused("SESSIONEXPIRED the session is closed".into()).into();
        assert_eq!(ErrorClass::of(&error), Some(ErrorClass::SessionExpired));
    }

    #[test]
    fn only_the_reply_decides_the_class() {
        assert_eq!(ErrorClass::of(&anyhow::anyhow!("the key CROSSSLOT is too large")), None);
        let refusal = ErrorReply::new("NOPERM:6379", "GET", b"ERR no").with_advice(". Try again");
        assert_eq!((refusal.class, &*refusal.message), (None, "NOPERM:6379 refuses GET: ERR no. Try again"));
    }

    #[test]
    fn an_import_is_overtaken_only_by_the_error_and_not_by_its_text() {
        let error = followed_by(&anyhow::Error::new(Overtaken).context("group 2"), ". Try again");
        assert_eq!(error.to_string(), "group 2: another import has taken over. Try again");
        assert_eq!(ErrorClass::of(&error), Some(ErrorClass::Overtaken));
        assert_eq!(class(&format!("ERR no key '{Overtaken}'")), None);
    }
}
