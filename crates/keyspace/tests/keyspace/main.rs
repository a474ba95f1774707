//! Commands on a keyspace, through the public interface of the crate. The tests that measure memory have
//! their own allocator, so they are programs of their own.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod bloom_filters;
mod cheaper_work;
mod checked;
mod common;
mod corrections;
mod data_budget;
mod database_limits;
mod extensions;
mod feeds;
mod fields;
mod frozen_commands;
mod groups;
mod growth;
mod hard_limits;
mod json;
mod json_levels;
mod keyspace;
mod long_strings;
mod module_payloads;
mod old_levels;
mod pieces;
mod random_commands;
mod scans;
mod script_limits;
mod scripts;
mod search;
mod search_aggregations;
mod search_bounds;
mod search_conditions;
mod search_model;
mod search_order;
mod streams;
