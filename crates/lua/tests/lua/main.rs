//! The interpreter against its budgets, and against recorded replies of Redis.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod budget;
mod common;
mod data_budget;
mod generator;
mod nans;
mod redis;
