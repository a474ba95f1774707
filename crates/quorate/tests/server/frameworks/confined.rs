//! The libraries for search, with the permissions that `quorate databases add` gives.

use quorate_harness::{Server, succeeds};

use super::LANGGRAPH;
use crate::support::programs::{node, python, run};

#[test]
fn the_libraries_for_search_work_as_confined_users() {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    let add = |name| succeeds(&["databases", "add", name, "--servers", &server.address()]).trim().to_owned();
    assert_eq!(run(python(&LANGGRAPH, "confined_search.py").arg(add("agent"))), "ok\n");
    assert_eq!(run(node(&["redis-om@0.4.7"], "confined_search.cjs").arg(add("shop"))), "2001\n");
}
