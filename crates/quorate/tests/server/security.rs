//! TLS, users, and servers that do not belong to the cluster.

mod certificate_logins;
pub(crate) mod client_tls;
pub(crate) mod impostors;
mod local_clients;
pub(crate) mod peer_certificates;
pub(crate) mod users;
mod wrong_passwords;
