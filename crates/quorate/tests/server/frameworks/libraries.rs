//! Frameworks that use our client libraries.

use quorate_harness::Cluster;

use super::{NODE_APPLICATIONS, NODE_STREAMS, PYTHON_SCRIPTS, PYTHON_STREAMS};
use crate::clients::redis_clients::run_while_all_servers_die;
use crate::support::programs::{node_with_library, package, python, run};

#[test]
fn queues_with_our_packages_run_each_job_once() {
    run_while_all_servers_die(&mut python(&PYTHON_STREAMS, "queues.py"));
    run_while_all_servers_die(&mut node_with_library(&NODE_STREAMS, "queues.cjs"));
}

#[test]
fn the_recipe_for_express_session_works_while_servers_die() {
    let mut recipes = node_with_library(&NODE_APPLICATIONS, "recipes.cjs");
    run_while_all_servers_die(recipes.env("WITH_SESSIONS", "1").arg(package("../docs/guides/recipes.md")));
}

#[test]
fn frameworks_get_the_connections_of_the_python_package() {
    run_while_all_servers_die(&mut python(&PYTHON_SCRIPTS, "frameworks.py"));
}

/// 1,500 jobs while all servers die, and two while their workers are killed.
#[test]
fn celery_runs_each_job_as_its_settings_promise() {
    run_while_all_servers_die(&mut python(&PYTHON_SCRIPTS, "celery_jobs.py"));
}

#[test]
fn celery_takes_over_the_jobs_of_its_transport_for_redis_and_gets_results_at_once() {
    let cluster = Cluster::start(3);
    let out = run(python(&PYTHON_SCRIPTS, "celery_arrives.py").arg(cluster.addresses()));
    assert_eq!(out, "all applications ok\n");
}

/// RQ rebuilds the connection from the options of the pool, in processes of its own.
#[test]
fn the_workers_and_schedulers_of_rq_use_the_python_package() {
    let cluster = Cluster::start(3);
    let out = run(python(&PYTHON_STREAMS, "workers.py").arg(cluster.addresses()));
    assert_eq!(out, "all jobs ok\n");
}
