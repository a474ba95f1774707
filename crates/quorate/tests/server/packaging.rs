//! The files that Quorate is installed and run with: on a bare Debian, behind `HAProxy`, and in Prometheus. Only
//! `./check --long` runs these tests.

mod bare_machines;
mod load_balancer;
mod prometheus;
