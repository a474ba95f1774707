"""A cluster with only IPv6 that looks like OpenShift, with the connections of Istio, further ports and larger disks."""

import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.steps import require, run, wait_until

from pods.chart import define_foreign_kinds
from pods.clients import Writer, encrypt, enter_network
from pods.cluster import SERVICE_NAME, UPGRADE, Cluster
from pods.life import DELETE_VOLUME, REBUILD, install_with_archive, machines, restore
from pods.network import DOMAIN
from pods.node import ASSIGNED_USER

GROUPS = 2
PORTS = {"cluster": 7000, "sentinel": 26379, "metrics": 9121}
# The HTTP ports of the single groups. The HTTP ports of the machine have the same figures.
UNLISTED = {port + 10 * group for port in (8080, PORTS["metrics"]) for group in range(1, GROUPS + 1)}
SIZE = "20Gi"
ENLARGE = [
    (
        "kubectl patch pvc data-quorate-1 data-quorate-2 data-quorate-3"
        """ --patch '{"spec": {"resources": {"requests": {"storage": "20Gi"}}}}'"""
    ),
    "kubectl delete statefulset quorate --cascade=orphan",
]


def install(cluster: Cluster) -> None:
    define_foreign_kinds(cluster, {"SecurityContextConstraint": "security.openshift.io"})
    settings = [f"--set=settings.{name}-listen=[::]:{port}" for name, port in PORTS.items()]
    install_with_archive(cluster, GROUPS, "--set=ipv6=true,podLabels.a=b", *settings)


def check_ports(cluster: Cluster) -> None:
    """Compares the services and the network policy with the ports on which a machine really listens."""
    table = Path(f"/proc/{cluster.process('quorate-1').pid()}/net/tcp6").read_text()
    listening = {int(port, 16) for port in re.findall(r":(\w{4}) 0{32}:0000 0A", table)} - UNLISTED
    service, servers = (cluster.get(f"service/{name}")["spec"]["ports"] for name in ("quorate", "quorate-servers"))
    require({it["port"] for it in servers} == listening, f"a machine listens on {sorted(listening)}, but its service has {servers}")
    require(all(it["appProtocol"] == "tcp" for it in service + servers), "Istio would guess the protocol of a port")
    _, clients, monitoring = ({it["port"] for it in rule.get("ports", [])} for rule in cluster.get("networkpolicy/quorate")["spec"]["ingress"])
    require(monitoring == {8080, PORTS["metrics"]}, f"monitoring may reach {monitoring}")
    require(listening - clients - monitoring == {7380, 7389, 7399}, f"clients may reach {clients}")
    address = cluster.services.address_of(f"quorate.{DOMAIN}")
    for port in (PORTS["cluster"], PORTS["sentinel"]):
        with encrypt(socket.create_connection((address, port), timeout=10), cluster.authority, SERVICE_NAME) as stream:
            stream.sendall(f"AUTH admin {cluster.password}\r\n".encode())
            require(stream.recv(1024) == b"+OK\r\n", f"the port {port} of the service does not answer")


def check_mesh(cluster: Cluster) -> None:
    """Connects from within a pod, and from the address of Istio's sidecar."""

    def ask(port: int, request: str, is_encrypted: bool) -> str:
        enter_network(cluster.pod("quorate-1").network.path)
        plain = socket.create_connection(("127.0.0.1", port), timeout=10, source_address=("127.0.0.6", 0))
        with encrypt(plain, cluster.authority, SERVICE_NAME) if is_encrypted else plain as stream:
            stream.sendall(request.encode())
            return stream.recv(1024).decode()

    get = "GET {} HTTP/1.1\r\nHost: localhost\r\n\r\n".format
    with ThreadPoolExecutor(1) as inside:
        for port, request, is_encrypted, expected in (
            (6379, "PING\r\n", False, "TLS"),
            (8080, get("/metrics"), False, "HTTP/1.1 403"),
            (8080, get("/metrics"), True, "HTTP/1.1 401"),
            (PORTS["metrics"], get("/metrics"), True, "HTTP/1.1 401"),
            (8080, get("/readyz"), False, "HTTP/1.1 200"),
        ):
            answer = inside.submit(ask, port, request, is_encrypted).result()
            require(expected in answer, f"{request!r} at the port {port} must get {expected}, but gets {answer!r}")


def enlarge_disks(cluster: Cluster) -> None:
    before = machines(cluster)
    for command in ENLARGE:
        cluster.follow_guide(command)
    # Without a StatefulSet, the chart must still know that it would delete a pod.
    stray = {**cluster.get("pod/quorate-3"), "metadata": {"name": "quorate-4"}}
    stray["spec"] |= {"nodeName": None, "schedulerName": "none"}
    cluster.create(stray)
    require("name: quorate-shrink" in run(*UPGRADE.split(), "--dry-run=server"), "a pod would be deleted with its groups")
    run("kubectl", "delete", "pod/quorate-4")
    cluster.follow_guide(f"{UPGRADE} --set disk.size={SIZE}")
    # The default must keep a size that differs from that of a new cluster, as after an upgrade from an earlier chart.
    cluster.follow_guide(UPGRADE, "--set=disk.size=auto")
    cluster.wait_until_healthy(3)
    require(before == machines(cluster), "the machines were restarted")


def check_new_volumes(cluster: Cluster) -> None:
    earlier = cluster.pod("quorate-2")
    cluster.follow_guide(DELETE_VOLUME)
    cluster.wait_for_successor(earlier)
    cluster.follow_guide(REBUILD)
    cluster.wait_until_healthy(3)
    restore(cluster, "first", "second")
    cluster.follow_guide(UPGRADE, "--set=machines=4")

    def sizes() -> set[str]:
        claims = json.loads(run("kubectl", "get", "pvc", "--output=json"))["items"]
        return {claim["spec"]["resources"]["requests"]["storage"] for claim in claims if claim["metadata"]["name"] != "archives"}

    wait_until(f"all claims have {SIZE}", lambda: sizes() == {SIZE}, every=1)
    (job,) = (pod for pod in list(cluster.nodes.pods.values()) if pod.name.startswith("quorate-restore"))
    scratch = next(volume["ephemeral"] for volume in job.spec["volumes"] if volume["name"] == "scratch")
    require(scratch["volumeClaimTemplate"]["spec"]["resources"]["requests"]["storage"] == SIZE, "the restore has the old size")


def check_pods(cluster: Cluster) -> None:
    for pod in list(cluster.nodes.pods.values()):
        require(pod.security["runAsUser"] == pod.security["fsGroup"] == ASSIGNED_USER, f"OpenShift would refuse {pod.name}")
        require(pod.metadata["annotations"]["sidecar.istio.io/nativeSidecar"] == "true", f"{pod.name} would start before Istio")
        require(pod.metadata["labels"]["a"] == "b", f"{pod.name} lacks podLabels")


def test(cluster: Cluster) -> None:
    with cluster.step("install with IPv6 and the user that OpenShift assigns, and helm test"):
        install(cluster)
    with cluster.step("the services and the network policy have all ports"):
        check_ports(cluster)
    with cluster.step("a client behind Istio needs TLS and a login"):
        check_mesh(cluster)
    cluster.writers = [writer := Writer("service", cluster.connect)]
    with cluster.step("larger disks"):
        enlarge_disks(cluster)
    with cluster.step("a rebuilt pod, a restore, the archiver and an added pod get the larger disks"):
        check_new_volumes(cluster)
    writer.stop()
    check_pods(cluster)
