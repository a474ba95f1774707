"""The number of copies at a split, and what follows a split: lower values, and rollbacks."""

import json
import shlex
from collections import Counter

from harness.steps import require, run, wait_until

from pods.clients import Writer
from pods.cluster import INSTALL, UPGRADE, Cluster
from pods.life import machines
from pods.steps import refused

# The port for the clients of group 3.
LAST_PORT = 6409


def check_copies(cluster: Cluster, expected: list[int]) -> None:
    listed = json.loads(cluster.execute("quorate-1", "quorate", "machines", "list", "--json"))["machines"]
    copies = Counter(group for machine in listed for group in machine["groups"])
    require(list(copies.values()) == expected, f"the groups must have {expected} copies: {listed}")


def is_last_port_open(cluster: Cluster) -> bool:
    return any(it["port"] == LAST_PORT for rule in cluster.get("networkpolicy/quorate")["spec"]["ingress"] for it in rule.get("ports", []))


def revision() -> int:
    return int(json.loads(run("helm", "status", "quorate", "--output=json"))["version"])


def check_rollback(cluster: Cluster, earlier: int, *repair: str) -> None:
    """Does what the guide warns of. An upgrade must repair that."""
    run("helm", "rollback", "quorate", earlier)
    require(not is_last_port_open(cluster), "the guide warns of a harm that a rollback no longer does")
    if repair:
        wait_until("a machine fails to start", lambda: (pod := cluster.nodes.pod("quorate-5")) and any(it.restarts for it in pod.containers))
        refused("Set database0 as before", *shlex.split(UPGRADE))
    cluster.follow_guide(UPGRADE, *repair)
    require(is_last_port_open(cluster), "an upgrade has not opened the ports again")
    cluster.wait_until_healthy(5)
    check_copies(cluster, [5] * 3)


def test(cluster: Cluster) -> None:
    with cluster.step("install one group on four machines, whose split needs copies"):
        cluster.follow_guide(INSTALL, "--set=machines=4,database0=spread")
        cluster.use_secret("quorate")
        for values in ("splitTo=2", "splitTo=2,machines=5"):
            refused("set copies to 3, 5 or 7", *shlex.split(UPGRADE), f"--set={values}")
        run(*shlex.split(UPGRADE), "--dry-run=server", "--set=splitTo=2,copies=3")
    writer = Writer("service", cluster.connect)
    with cluster.step("before a split, database0 can be emptied"):
        # These two revisions are only the targets of rollbacks, so nothing waits for the first.
        run("helm", "upgrade", "quorate", "deploy/helm", "--reset-then-reuse-values", "--set=machines=5,database0=")
        without_proxies = revision()
        cluster.follow_guide(f"{UPGRADE} --set database0=spread")
        with_proxies = revision()
        cluster.wait_until_healthy(5)
    with cluster.step("the first split keeps five copies, and warns of rollbacks"):
        require("Do not roll this release back" in cluster.follow_guide(UPGRADE, "--set=splitTo=3"), "Helm prints no warning")
        check_copies(cluster, [5] * 3)
    with cluster.step("a lower splitTo changes nothing, and an empty database0 is refused"):
        before = machines(cluster, 5)
        cluster.follow_guide(UPGRADE, "--set=splitTo=2")
        check_copies(cluster, [5] * 3)
        require(is_last_port_open(cluster) and before == machines(cluster, 5), "a port was closed, or a machine was restarted")
        refused("Set database0 as before", *shlex.split(UPGRADE), "--set=splitTo=0,database0=")
    with cluster.step("an upgrade repairs a rollback across the split"):
        check_rollback(cluster, with_proxies)
    with cluster.step("an upgrade repairs a rollback to a revision without database0"):
        check_rollback(cluster, without_proxies, "--set=database0=spread")
    with cluster.step("copies lowers the number, and auto keeps that number"):
        cluster.follow_guide(UPGRADE, "--set=copies=3")
        check_copies(cluster, [3] * 3)
        cluster.follow_guide(UPGRADE, "--set=splitTo=0,copies=auto")
        require(cluster.get("configmap/quorate-groups")["data"] == {"groups": "3"}, "the number of groups is forgotten")
        check_copies(cluster, [3] * 3)
    writer.stop()
    print(f"          {writer.check(cluster.connect())} writes, none lost or duplicated")
