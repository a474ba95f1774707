"""deploy/kubernetes.yaml, behind HAProxy with deploy/haproxy.cfg."""

import socket
import subprocess
from http import HTTPStatus

from harness.client import Client
from harness.script import ROOT
from harness.steps import require, run, wait_until

from pods.clients import Writer
from pods.cluster import Cluster
from pods.life import kill_leader
from pods.network import DOMAIN

NAMES = ["quorate-1", "quorate-2", "quorate-3"]


def install(cluster: Cluster) -> None:
    """Follows docs/guides/without-supervisor.md. As in Kubernetes, the names of the pods appear late."""
    quorate, key = cluster.image.files / "usr/bin/quorate", cluster.folder / "cluster.key"
    run(quorate, "certs", "init", key)
    authority = run(quorate, "certs", "ca", "--cluster-key", key)
    cluster.create_secret("quorate", {"cluster.key": key.read_text(), "ca.crt": authority, "password": "secret\n"})
    cluster.use_secret("quorate", "password")
    cluster.services.has_names = False
    run("kubectl", "apply", "-f", "deploy/kubernetes.yaml")
    wait_until("all pods run", lambda: all((pod := cluster.nodes.pod(name)) and pod.containers for name in NAMES))
    containers = [cluster.pod(name).containers[0] for name in NAMES]
    wait_until("all pods are alive", lambda: all(it.probe("livenessProbe") == HTTPStatus.OK for it in containers))
    wait_until("all pods have been probed", lambda: all(it.readiness_probes >= 3 for it in containers))
    require(not any(it.pod.has_been_ready for it in containers), "a pod is ready before the others have names")
    cluster.services.has_names = True
    run("kubectl", "rollout", "status", "statefulset/quorate")
    cluster.wait_until_healthy(3)
    for name in ("quorate", f"quorate.{DOMAIN}", "quorate-1.quorate-servers", f"quorate-1.quorate-servers.{DOMAIN}"):
        cluster.connect(cluster.pod("quorate-1").network.address, name)


def start_haproxy(cluster: Cluster) -> Writer:
    cluster.connect().ask("ACL SETUSER haproxy on >password ~haproxy +exists")
    (cluster.folder / "ca.crt").write_text(cluster.authority)
    text = (ROOT / "deploy/haproxy.cfg").read_text().replace("/etc/haproxy", str(cluster.folder))
    # That user and its directory exist only if HAProxy's package is installed.
    text = "".join(line for line in text.splitlines(keepends=True) if not line.strip().startswith(("user ", "group ", "chroot ")))
    for number, name in enumerate(NAMES, 1):
        text = text.replace(f"host{number}:", f"{cluster.pod(name).network.address}:")
    (cluster.folder / "haproxy.cfg").write_text(text)
    with open(cluster.folder / "haproxy.log", "wb") as log:
        subprocess.Popen(["haproxy", "-db", "-f", cluster.folder / "haproxy.cfg"], stdout=log, stderr=log)

    def connect() -> Client:
        client = Client(socket.create_connection(("127.0.0.1", 6379), timeout=10))
        client.ask(f"AUTH admin {cluster.password}")
        return client

    wait_until("HAProxy serves clients", connect)
    return Writer("balancer", connect)


def test(cluster: Cluster) -> None:
    with cluster.step("kubectl apply"):
        install(cluster)
    with cluster.step("a client behind HAProxy, and a pod with the sidecar"):
        sidecar = cluster.start_sidecar()
        cluster.writers = [start_haproxy(cluster), sidecar]
    with cluster.step("the leader is killed"):
        kill_leader(cluster)
    with cluster.step("a deleted pod returns at another address"):
        pod = cluster.pod(cluster.leader())
        process = cluster.process(pod.name)
        run("kubectl", "delete", "pod", pod.name, "--wait=false")
        wait_until("a pod that stops is not ready", lambda: pod.containers[0].probe("readinessProbe") == HTTPStatus.SERVICE_UNAVAILABLE)
        cluster.wait_for_successor(pod)
        require(process.exit_code() == 0, f"the server has stopped with {process.exit_code()}")
        cluster.wait_until_healthy(3)
    for writer in cluster.writers:
        writer.stop()
        print(f"          {writer.name}: {writer.check(cluster.connect())} writes, none lost, {len(writer.errors)} errors")
    require(not sidecar.errors, f"the client at the sidecar has got errors: {sidecar.errors[:5]}")
