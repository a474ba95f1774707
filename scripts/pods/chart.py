"""The values of the chart: what it refuses, its secret, and its objects for Prometheus and cert-manager."""

import base64
import hashlib
import http.client
import json
import re
import shlex
import socket
from pathlib import Path

from harness.script import ROOT
from harness.steps import require, run, wait_until

from pods.clients import encrypt
from pods.cluster import INSTALL, UPGRADE, Cluster
from pods.steps import Json, refused

# Values, and a part of the message that refuses them.
WRONG_VALUES = {
    "machine=5": "machine",
    "machines=2": "machines",
    "machines=8": "at most 7 machines",
    "groups=17": "groups",
    "splitTo=2": "database0 is empty",
    "groups=2,database0=whole": "begins with one group",
    "groups=2,copies=4": "copies",
    "groups=2,copies=5": "only 3 machines",
    "memory=4GB": "memory",
    "placement.nodes=never": "nodes",
    "settings.listen=0.0.0.0:1": "settings.listen would conflict",
    "settings.cluster-listen=7000": "settings.cluster-listen has no port",
    "settings.client-cert-user=cn": "Use the value tls.clients.user",
    "settings.whole-database-0=true": "database0 decides",
    "tls.clients.user=cn": "tls.clients.existingSecret is empty",
    "tls.clients.existingSecret=a,monitoring.enabled=true,monitoring.existingSecret=b": "monitoring.existingCertificate is empty",
    "user=0": "user",
    "archive.to=/archive": "archive",
    "archive.to=s3://bucket/folder": "archive.existingSecret is empty",
    "archive.to=folder": "archive.existingClaim is empty",
    "verification.schedule=@weekly": "needs an archive",
    "monitoring.enabled=true": "monitoring.existingSecret is empty",
    "restore.at=2026-12-22T10:15:03Z": "restore.from is empty",
    "restore.from=old,archive.existingClaim=archives": "A restore needs a cluster",
}
WRONG_CHANGES = {
    "groups=4": "that value cannot change",
    "disk.size=20Gi": "--cascade=orphan",
    "existingSecret=keys": "could not reach the other machines",
    "restore.from=old,archive.existingClaim=archives,archive.to=old": "needs a new archive",
    "restore.from=old,archive.existingClaim=archives,machines=5": "A restore needs a cluster",
}
# The kinds of other projects. Their operators do not run, and their schemas are not checked.
FOREIGN_KINDS = {"ServiceMonitor": "monitoring.coreos.com", "PrometheusRule": "monitoring.coreos.com", "Certificate": "cert-manager.io"}


def define_foreign_kinds(cluster: Cluster, kinds: dict[str, str]) -> None:
    for kind, group in kinds.items():
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        names = {"kind": kind, "plural": f"{kind.lower()}s"}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        specification = {"group": group, "scope": "Namespaced", "names": names, "versions": versions}
        definition = {"metadata": {"name": f"{names['plural']}.{group}"}, "spec": specification}
        cluster.plane.ask("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    run("kubectl", "wait", "--for=condition=Established", "customresourcedefinitions", "--all")


def check_restore_values() -> None:
    """The flag is passed only on request. It does not change the name under which a cluster has recorded a restore."""
    values = "--set=restore.from=old,archive.existingClaim=archives,disk.size=12288Mi"
    for more, has_flag in (([], False), (["--set=restore.oldMachinesAreOff=true"], True)):
        objects = run(*shlex.split(UPGRADE), "--dry-run=server", values, *more)
        require(("- --old-machines-are-off" in objects) == has_flag, f"with {more}, the restore has the wrong flags")
        record = hashlib.sha256(b'{"at":"","from":"old"}').hexdigest()[:8]
        require(f"name: quorate-restored-{record}" in objects, "a cluster would repeat its restore")


def certificate_of_prometheus(cluster: Cluster, tls: Json) -> Path | None:
    if "cert" not in tls:
        return None
    for name, reference in (("tls.crt", tls["cert"]["secret"]), ("tls.key", tls["keySecret"])):
        (cluster.folder / name).write_text(cluster.nodes.data("secrets", reference["name"])[reference["key"]])
    return cluster.folder


def check_monitoring(cluster: Cluster, *more: str) -> None:
    """Reads the metrics as the ServiceMonitor says, and lets Prometheus check the alerts."""
    cluster.connect().ask("ACL SETUSER prometheus on >secret +info")
    cluster.create_secret("prometheus", {"username": "prometheus", "password": "secret"})
    cluster.follow_guide(UPGRADE, "--set=monitoring.enabled=true,monitoring.existingSecret=prometheus", *more)
    monitor = cluster.get("servicemonitor/quorate")["spec"]
    (endpoint,) = monitor["endpoints"]
    selector = ",".join(f"{label}={value}" for label, value in monitor["selector"]["matchLabels"].items())
    (service,) = json.loads(run("kubectl", "get", "services", f"--selector={selector}", "--output=json"))["items"]
    port = next(port["port"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
    references = [endpoint["tlsConfig"]["ca"]["secret"], *(endpoint["basicAuth"][key] for key in ("username", "password"))]
    authority, user, password = (cluster.nodes.data("secrets", it["name"])[it["key"]] for it in references)
    login = {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}
    certificate = certificate_of_prometheus(cluster, endpoint["tlsConfig"])
    targets = cluster.services.endpoints(service["metadata"]["name"])
    require(len(targets) == 3, f"Prometheus would read {len(targets)} machines")
    for target in targets:
        connection = http.client.HTTPConnection(target["addresses"][0], port)
        stream = socket.create_connection((connection.host, port), timeout=10)
        connection.sock = encrypt(stream, authority, endpoint["tlsConfig"]["serverName"], certificate)
        connection.request("GET", endpoint["path"], headers=login)
        require(b"quorate_leader" in connection.getresponse().read(), f"{target['hostname']} gives no metrics")
    alerts = cluster.get("prometheusrule/quorate")["spec"]
    run("promtool", "check", "rules", "/dev/stdin", text=json.dumps(alerts))
    rules = alerts["groups"][0]["rules"]
    expected = re.findall(r"alert: (\w+)", (ROOT / "deploy/alerts.yml").read_text())
    require([rule["alert"] for rule in rules] == expected, "the chart has other alerts than deploy/alerts.yml")
    require(all(f'service="{service["metadata"]["name"]}"' in rule["expr"] for rule in rules), "an alert concerns other clusters")


def check_shrinking_by_hand(cluster: Cluster) -> None:
    """Five machines hold a copy, and a sixth finds no node."""
    cluster.follow_guide(UPGRADE, "--set=machines=5")
    used = {cluster.pod(f"quorate-{number}").spec["nodeName"] for number in range(1, 6)}
    run("kubectl", "cordon", *({node["metadata"]["name"] for node in cluster.get("nodes")["items"]} - used))
    run("helm", "upgrade", "quorate", "deploy/helm", "--reset-then-reuse-values", "--set=machines=6")
    run("kubectl", "wait", "--for=create", "pod/quorate-6")
    refused("quorate-shrink", *shlex.split(UPGRADE), "--set=machines=3")
    require(cluster.get("statefulset/quorate")["spec"]["replicas"] == 6, "Helm has deleted pods although the job has failed")
    cluster.follow_guide("kubectl exec quorate-1 -- quorate machines remove 4 5 --copies 3 --yes")
    cluster.follow_guide(UPGRADE, "--set=machines=3", "--no-hooks")
    cluster.wait_until_healthy(3)


def check_reinstall(cluster: Cluster) -> None:
    """The data, the password and the authority survive. The second installation has another name and a setting."""
    cluster.connect().ask("SET greeting hello")
    cluster.follow_guide("helm uninstall quorate")
    wait_until("the machines are gone", lambda: not any(cluster.nodes.pod(f"quorate-{number}") for number in (1, 2, 3)))
    refused("that value cannot change", *shlex.split(INSTALL), "--set=groups=2")
    cluster.follow_guide(INSTALL, "--set=tls.names={db.example.com},settings.memory-policy=allkeys-lru")
    cluster.wait_until_healthy(3)
    client = cluster.connect(name="db.example.com")
    require(client.ask("GET greeting") == "hello", "the data is gone")
    require("allkeys-lru" in client.ask("CONFIG GET maxmemory-policy"), "the setting has no effect")


def test(cluster: Cluster) -> None:
    with cluster.step(f"{len(WRONG_VALUES)} wrong values are refused"):
        run("helm", "lint", "--strict", "deploy/helm")
        for values, reason in WRONG_VALUES.items():
            refused(reason, "helm", "template", "quorate", "deploy/helm", f"--set={values}")
        refused("violates PodSecurity", "kubectl", "run", "unrestricted", "--image=quorate")
    with cluster.step("the API server accepts the objects for cert-manager and all other options"):
        define_foreign_kinds(cluster, FOREIGN_KINDS)
        options = (
            "tls.certManager.issuer=ca,placement.nodes=preferred,placement.zones=required,placement.nodeSelector.disk=ssd,"
            "placement.tolerations[0].operator=Exists,placement.priorityClassName=high,image.pullSecrets={registry},"
            "service.type=LoadBalancer,service.annotations.a=b,podAnnotations.a=b,disk.storageClass=fast,cpu=2,groups=16,"
            "user=1000680000,podLabels.a=b,settings.cluster-listen=0.0.0.0:7000,"
            "networkPolicy.clients[0].podSelector.matchLabels.a=b,networkPolicy.monitoring[0].podSelector.matchLabels.a=b"
        )
        objects = run("helm", "template", "other", "deploy/helm", "--no-hooks", f"--set={options}")
        run("kubectl", "create", "--dry-run=server", "--warnings-as-errors", "--filename=-", text=objects)
    with cluster.step("install with the default values"):
        cluster.follow_guide(INSTALL)
        cluster.use_secret("quorate")
        cluster.wait_until_healthy(3)
    with cluster.step("dangerous changes are refused"):
        for values, reason in WRONG_CHANGES.items():
            refused(reason, *shlex.split(UPGRADE), f"--set={values}")
        identity = run("helm", "template", "quorate", "deploy/helm", "--set=groups=4", "--show-only=templates/identity.yaml")
        refused("immutable", "kubectl", "apply", "--filename=-", text=identity)
    with cluster.step("a restore is told only on request that the old machines are off"):
        check_restore_values()
    with cluster.step("metrics and alerts"):
        check_monitoring(cluster)
    with cluster.step("a shrinking that fails deletes no pod, and can be done by hand"):
        check_shrinking_by_hand(cluster)
    with cluster.step("uninstall, and install again"):
        check_reinstall(cluster)
    with cluster.step("helm test fails without a majority, and a missing secret is not generated again"):
        run("kubectl", "scale", "statefulset/quorate", "--replicas=1")
        wait_until("two machines are gone", lambda: not cluster.nodes.pod("quorate-2") and not cluster.nodes.pod("quorate-3"))
        refused("quorate-test", "helm", "test", "quorate")
        run("kubectl", "delete", "secret", "quorate")
        refused("Create it again from your copy", *shlex.split(UPGRADE))
    with cluster.step("after all data is deleted, another number of groups is possible"):
        cluster.follow_guide("helm uninstall quorate")
        cluster.follow_guide("kubectl delete pvc,secret,configmap,job,pod --selector app.kubernetes.io/instance=quorate")
        require(not run("kubectl", "get", "pvc,pods", "--output=name"), "volume claims or pods are left")
        run("helm", "install", "quorate", "deploy/helm", "--set=groups=2", "--dry-run=server")
