//! Client libraries, the proxy, and the ports on which clients find a server.

mod balancer;
pub(crate) mod cluster_port;
pub(crate) mod default_settings;
pub(crate) mod fixtures;
mod idle_clients;
pub(crate) mod javascript_library;
mod lost_replies;
pub(crate) mod maintenance_notices;
mod one_cluster;
pub(crate) mod outages;
mod own_retries;
pub(crate) mod proxy;
pub(crate) mod python_library;
pub(crate) mod redis_clients;
pub(crate) mod relays;
mod retried_pipelines;
pub(crate) mod rust_client;
pub(crate) mod sentinel;
mod shared_connections;
mod short_connections;
mod slow_servers;
mod unseen_sessions;
