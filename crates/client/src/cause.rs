//! The causes of failed attempts, and the choice of the cause that explains a timeout best.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;

use crate::message::{Class, Refusal};

/// Why one attempt failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// No process listens at the address.
    ConnectionRefused {
        /// The server.
        server: Arc<str>,
    },
    /// The server's address could not be resolved, or the connection was not established in time.
    Unreachable {
        /// The server.
        server: Arc<str>,
    },
    /// The certificate of the server is not valid for its address, or no known authority has signed it.
    Untrusted {
        /// The server.
        server: Arc<str>,
    },
    /// The connection ended before the answer.
    Lost {
        /// The server.
        server: Arc<str>,
    },
    /// The server did not answer in time.
    Silent {
        /// The server.
        server: Arc<str>,
    },
    /// The answer does not fit the request.
    Malformed {
        /// The server.
        server: Arc<str>,
    },
    /// The server answered with an error.
    Refused {
        /// The server.
        server: Arc<str>,
        /// The error.
        refusal: Refusal,
    },
}

impl Cause {
    /// The server that was asked.
    #[must_use]
    pub fn server(&self) -> &Arc<str> {
        match self {
            Self::ConnectionRefused { server }
            | Self::Unreachable { server }
            | Self::Untrusted { server }
            | Self::Lost { server }
            | Self::Silent { server }
            | Self::Malformed { server }
            | Self::Refused { server, .. } => server,
        }
    }

    /// How well this cause explains a timeout. A redirect explains least, because the answer of the
    /// redirect's target matters more.
    fn weight(&self) -> u8 {
        match self {
            Self::Refused { refusal: Refusal { class: Class::Moved { .. }, .. }, .. } => 0,
            Self::Silent { .. } => 1,
            Self::Unreachable { .. } => 2,
            Self::Lost { .. } => 3,
            Self::ConnectionRefused { .. } => 4,
            Self::Untrusted { .. } => 5,
            Self::Malformed { .. } => 6,
            Self::Refused { .. } => 7,
        }
    }

    /// Whether a server answered with an error other than a redirect, or with a malformed reply, so that this
    /// cause alone explains the timeout.
    fn is_answer(&self) -> bool {
        self.weight() >= 6
    }

    /// The text before the name of the server; `None` if the server's own words follow its name.
    fn phrase(&self) -> Option<&'static str> {
        match self {
            Self::ConnectionRefused { .. } => Some("connection refused by"),
            Self::Unreachable { .. } => Some("no connection to"),
            Self::Untrusted { .. } => Some("no valid certificate from"),
            Self::Lost { .. } => Some("connection lost to"),
            Self::Silent { .. } => Some("no answer from"),
            Self::Malformed { .. } => Some("unexpected answer from"),
            Self::Refused { .. } => None,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.phrase()) {
            (Self::Refused { server, refusal }, _) => write!(f, "{server} answered: {refusal}"),
            (cause, phrase) => write!(f, "{} {}", phrase.unwrap_or_default(), cause.server()),
        }
    }
}

/// Everything that went wrong during one call: one cause for each server, in the order in which they
/// occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Causes(Vec<Cause>);

/// The most causes that are kept for one call. A server may keep redirecting to new addresses.
const CAUSES_MAX: usize = 8;

impl Causes {
    /// Adds a cause, unless an earlier cause of the same server explains more.
    pub(crate) fn add(&mut self, cause: Cause) {
        if self.0.iter().any(|known| known.server() == cause.server() && known.weight() > cause.weight()) {
            return;
        }
        self.0.retain(|known| known.server() != cause.server());
        self.0.push(cause);
        if self.0.len() > CAUSES_MAX {
            let weakest = self.0.iter().enumerate().min_by_key(|(_, known)| known.weight());
            let (at, _) = weakest.expect("there are several");
            self.0.remove(at);
        }
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|cause| self.add(cause.clone()));
    }

    /// The cause that explains most. Among equal causes, the latest wins.
    #[must_use]
    pub fn best(&self) -> Option<&Cause> {
        self.0.iter().max_by_key(|cause| cause.weight())
    }
}

/// If the cluster has answered, shows only that answer. Otherwise, names each server with its cause.
impl fmt::Display for Causes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(answer) = self.best().filter(|cause| cause.is_answer()) {
            return answer.fmt(f);
        }
        let mut causes: Vec<&Cause> = self.0.iter().collect();
        causes.sort_by_key(|cause| Reverse(cause.weight()));
        let mut separator = "";
        for alike in causes.chunk_by(|one, other| one.phrase().is_some() && one.phrase() == other.phrase()) {
            f.write_str(separator)?;
            separator = "; ";
            for (at, cause) in alike.iter().enumerate() {
                if at == 0 { write!(f, "{cause}")? } else { write!(f, ", {}", cause.server())? }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_keeps_its_most_useful_cause_and_their_number_is_limited() {
        let mut causes = Causes::default();
        let server: Arc<str> = "a:1".into();
        causes.add(Cause::ConnectionRefused { server: server.clone() });
        causes.add(Cause::Silent { server: server.clone() });
        assert_eq!(causes.to_string(), "connection refused by a:1");
        for number in 0..100 {
            causes.add(Cause::Silent { server: format!("n{number}").into() });
        }
        assert_eq!(causes.0.len(), CAUSES_MAX);
        assert_eq!(causes.best(), Some(&Cause::ConnectionRefused { server: server.clone() }));
        let refusal = Refusal::parse("CLUSTERDOWN no leader");
        causes.add(Cause::Refused { server, refusal });
        assert_eq!(causes.to_string(), "a:1 answered: CLUSTERDOWN no leader");
    }
}
