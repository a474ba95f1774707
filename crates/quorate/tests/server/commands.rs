//! What commands do, compared with Redis.

pub(crate) mod basics;
pub(crate) mod blocking;
pub(crate) mod bloom_filters;
pub(crate) mod differential;
pub(crate) mod dumps;
pub(crate) mod extensions;
pub(crate) mod introspection;
pub(crate) mod json;
pub(crate) mod search;
pub(crate) mod small_differences;
pub(crate) mod stream_reads;
pub(crate) mod subscribers;
