"""The life of a Helm release, with the commands of the guide. Two clients write throughout."""

import json
import signal
import socket
import time

from harness.steps import require, run, wait_until

from pods.clients import Writer, encrypt
from pods.cluster import INSTALL, SERVICE_NAME, UPGRADE, Cluster
from pods.control_plane import CORE, ZONES
from pods.node import Pod
from pods.steps import refused

RESTORE = (
    f'{UPGRADE} --set restore.from="$ARCHIVE" --set restore.at="$TIME" --set archive.to="$NEW_ARCHIVE"'
    " --set restore.oldMachinesAreOff=false"
)
DELETE_VOLUME = "kubectl delete pvc/data-quorate-2 pod/quorate-2 --timeout 2m"
REBUILD = "kubectl exec quorate-1 -- quorate machines rebuild quorate-2.quorate-servers --yes --timeout 10m"
# A machine without its data is watched for this number of readiness probes, which is longer than minReadySeconds.
PROBES_WATCHED = 8


def machines(cluster: Cluster, count: int = 3) -> list[Pod]:
    return [cluster.pod(f"quorate-{number}") for number in range(1, count + 1)]


def allowed_disruptions(cluster: Cluster) -> int:
    return int(cluster.get("poddisruptionbudget/quorate")["status"]["disruptionsAllowed"])


def check_placement(cluster: Cluster, count: int, groups: int) -> None:
    """Each pod has its own node, and the groups have all their copies, evenly spread."""
    cluster.wait_until_healthy(count)
    require(len({pod.spec["nodeName"] for pod in machines(cluster, count)}) == count, "two machines share a node")
    listed = json.loads(cluster.execute("quorate-1", "quorate", "machines", "list", "--json"))["machines"]
    held = [len(machine["groups"]) for machine in listed if machine["groups"]]
    require(held == [1 if groups == 1 else 3 * groups // count] * count, f"the groups are not spread: {listed}")


def check_security(cluster: Cluster) -> None:
    """A client without TLS is refused, and so is a client without a password."""
    plain, other = (socket.create_connection((cluster.pod("quorate-1").network.address, 6379), timeout=10) for _ in range(2))
    encrypted = encrypt(other, cluster.authority, SERVICE_NAME, cluster.certificate)
    for stream, command, reason in ((plain, f"AUTH admin {cluster.password}", "TLS"), (encrypted, "GET key", "NOAUTH")):
        with stream:
            stream.sendall(f"{command}\r\n".encode())
            reply = stream.recv(1024).decode()
        require(reply.startswith("-") and reason in reply, f"a client must be refused with {reason}, but gets {reply!r}")


def install_with_archive(cluster: Cluster, groups: int, *more: str, secret: str = "quorate") -> None:
    """Installs three machines with these further arguments, and an archive on a volume."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archives"}, "spec": claim})
    cluster.follow_guide(INSTALL, f"--set=groups={groups},archive.existingClaim=archives,archive.to=first", *more)
    cluster.use_secret(secret)
    check_placement(cluster, 3, groups)
    check_security(cluster)
    cluster.follow_guide("helm test quorate")


def install(cluster: Cluster, groups: int) -> None:
    install_with_archive(cluster, groups, "--set=image.tag=before")
    if groups > 1:
        zones = {cluster.process(pod.name).launch.environment["QUORATE_ZONE"] for pod in machines(cluster)}
        require(zones == set(ZONES), f"the machines are in the zones {zones}")


def upgrade(cluster: Cluster) -> None:
    before, secret = machines(cluster), cluster.nodes.data("secrets", "quorate")
    cluster.follow_guide(f'{UPGRADE} --set image.tag="$VERSION"', VERSION=cluster.image.version)
    require(not set(before) & set(machines(cluster)), "the upgrade has not replaced all pods")
    require(secret == cluster.nodes.data("secrets", "quorate"), "the upgrade has changed the secret")
    cluster.wait_until_healthy(3)
    cluster.follow_guide("kubectl exec quorate-1 -- quorate upgrade finish")


def delete_leader(cluster: Cluster) -> None:
    pod = cluster.pod(cluster.leader())
    run("kubectl", "delete", "pod", pod.name)
    cluster.wait_for_successor(pod)
    cluster.wait_until_healthy(3)


def kill_leader(cluster: Cluster) -> Pod:
    pod = cluster.pod(cluster.leader())
    cluster.process(pod.name).send(signal.SIGKILL)
    wait_until("the container starts again", lambda: pod.containers[0].restarts and pod.containers[0].is_ready)
    cluster.wait_until_healthy(3)
    return pod


def lose_volume(cluster: Cluster, groups: int) -> None:
    earlier = cluster.pod("quorate-2")
    cluster.follow_guide(DELETE_VOLUME)
    pod = cluster.wait_for_successor(earlier)
    require(pod.volumes["data"] != earlier.volumes["data"], "the pod still has its volume")
    wait_until("the empty machine has been probed", lambda: pod.containers[0].readiness_probes >= PROBES_WATCHED)
    require(not pod.has_been_ready, "a machine that has lost its volume was ready, so a second machine could be stopped")
    require(allowed_disruptions(cluster) == 0, "the disruption budget allows a second machine to stop")
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "quorate-3"}})
    refused("disruption budget", "kubectl", "create", f"--raw={CORE}/pods/quorate-3/eviction", "--filename=-", text=eviction)
    cluster.follow_guide(REBUILD)
    check_placement(cluster, 3, groups)
    wait_until("the disruption budget allows one machine to stop", lambda: allowed_disruptions(cluster) == 1, every=0.5)


def resize(cluster: Cluster, count: int, groups: int) -> None:
    before = machines(cluster)
    cluster.follow_guide(f"{UPGRADE} --set machines={count}")
    check_placement(cluster, count, groups)
    require(before == machines(cluster), "the remaining machines were restarted")
    cluster.follow_guide("helm test quorate")


def restore(cluster: Cluster, archive: str, new_archive: str, *more: str) -> tuple[float, float, float]:
    """Returns the restored point in time, and the times at which the restore began and ended."""
    point, text = cluster.archived_point()
    began = time.time()
    cluster.follow_guide(RESTORE, *more, ARCHIVE=archive, TIME=text, NEW_ARCHIVE=new_archive)
    return point, began, time.time()


def restore_lost_majority(cluster: Cluster) -> None:
    """Restores the end of the archive."""
    cluster.archived_point()
    lost = machines(cluster, 2)
    run("kubectl", "delete", *(name for pod in lost for name in (f"pvc/data-{pod.name}", f"pod/{pod.name}")))
    for pod in lost:
        cluster.wait_for_successor(pod)
    cluster.follow_guide(RESTORE, ARCHIVE="second", TIME="", NEW_ARCHIVE="third")


def check_containers(cluster: Cluster, killed: Pod) -> None:
    for pod in list(cluster.nodes.pods.values()):
        if pod.metadata.get("labels", {}).get("app.kubernetes.io/component") == "machine":
            require(pod.containers[0].restarts == (pod is killed), f"the container of {pod.name} has ended by itself")
            require(not pod.containers[0].was_killed, f"{pod.name} has not stopped within its grace period")


def test(cluster: Cluster, groups: int) -> None:
    with cluster.step("install, and helm test"):
        install(cluster, groups)
    with cluster.step("a client at the service, and a pod with the sidecar"):
        sidecar = cluster.start_sidecar()
        service = Writer("service", cluster.connect)
        cluster.writers = [service, sidecar]
    with cluster.step("an upgrade"):
        upgrade(cluster)
    with cluster.step("a deleted pod"):
        delete_leader(cluster)
    with cluster.step("a killed container"):
        killed = kill_leader(cluster)
    with cluster.step("a lost volume"):
        lose_volume(cluster, groups)
    with cluster.step("from three to six machines"):
        resize(cluster, 6, groups)
    with cluster.step("back to three machines"):
        resize(cluster, 3, groups)
    # A restore needs a restart of the sidecar.
    sidecar.stop()
    cluster.writers = [service]
    require(not sidecar.errors, f"the client at the sidecar has got errors: {sidecar.errors[:5]}")
    for writer in (service, sidecar):
        print(
            f"          {writer.name}: {writer.check(cluster.connect())} writes, none lost or duplicated, "
            f"{len(writer.errors)} errors, longest pause {cluster.longest_pauses[writer.name]:.2f} s"
        )
    with cluster.step("a restore"):
        history = cluster.follow_guide("kubectl exec deployment/quorate-archive -- quorate history /archive", "--key=sidecar:0")
        require("RPUSH" in history, f"the history lacks the writes: {history}")
        times = restore(cluster, "first", "second")
    with cluster.step("the same values restore nothing again, and the new archive works"):
        cluster.follow_guide(UPGRADE, "--set=restore.oldMachinesAreOff=true")
        cluster.archived_point()
        check_placement(cluster, 3, groups)
        cluster.follow_guide("helm test quorate")
    service.stop()
    cluster.writers = []
    kept = service.check(cluster.connect(), times) + sidecar.check(cluster.connect())
    print(f"          {kept} writes from before the restored point in time and from after the restore, none lost")
    with cluster.step("two lost volumes, and a restore of all writes"):
        restore_lost_majority(cluster)
        check_placement(cluster, 3, groups)
        service.check(cluster.connect(), times)
        sidecar.check(cluster.connect())
    check_containers(cluster, killed)


def test_split(cluster: Cluster) -> None:
    with cluster.step("install one group, with a client at the service, and a pod with the sidecar"):
        install_with_archive(cluster, 1)
        sidecar = cluster.start_sidecar()
        service = Writer("service", cluster.connect)
        cluster.writers = [service, sidecar]
    with cluster.step("the pods get their proxies"):
        cluster.follow_guide(f"{UPGRADE} --set database0=spread")
        cluster.wait_until_healthy(3)
    with cluster.step("from one to four groups"):
        before, errors = machines(cluster), len(service.errors)
        cluster.follow_guide(f"{UPGRADE} --set splitTo=4")
        check_placement(cluster, 3, 4)
        require(before == machines(cluster), "the machines were restarted")
        require(not sidecar.errors and len(service.errors) == errors, f"the clients have got errors: {sidecar.errors + service.errors}")
        cluster.follow_guide("helm test quorate")
    sidecar.stop()
    cluster.writers = [service]
    with cluster.step("from three to six machines"):
        resize(cluster, 6, 4)
    with cluster.step("a restore"):
        times = restore(cluster, "first", "second")
        check_placement(cluster, 6, 4)
    service.stop()
    cluster.writers = []
    print(f"          {service.check(cluster.connect(), times) + sidecar.check(cluster.connect())} writes, none lost or duplicated")
