//! Frameworks in the tests of an application.

use quorate_harness::assert_says;

use super::{LANGGRAPH, NODE_STREAMS};
use crate::clients::fixtures::{node, pytest};
use crate::support::programs::script;

#[test]
fn rq_langgraph_and_bullmq_need_only_the_url_of_a_fixture() {
    let packages = ["rq==3.1.0", LANGGRAPH[0], LANGGRAPH[1]];
    assert_says(&pytest(&packages, &script("fixture_jobs.py")), &[" 2 passed"]);
    assert_eq!(node(&NODE_STREAMS, &script("fixture_jobs.cjs")), "5\n");
}
