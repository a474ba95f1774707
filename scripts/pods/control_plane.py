"""A real API server with its controllers and its scheduler, on loopback."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
from pathlib import Path

from harness.steps import Failed, require, run, wait_until

from pods.steps import Json, in_background

PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm"]
NAMESPACE = "shop"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
PORT = 6443
# The controller that watches the nodes is left out, because no kubelet reports for the nodes.
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,disruption,endpointslice,garbagecollector,serviceaccount,"
    "persistentvolume-binder,pvc-protection,pv-protection,ephemeral-volume,podgc"
)
NODES = 6
ZONES = ["a", "b", "c"]


class ControlPlane:
    """Afterwards, `kubectl` and `helm` use one namespace, in which the policy `restricted` is enforced."""

    def __init__(self, folder: Path, loopback: str, services: str, copies_zones: bool) -> None:
        """With `copies_zones`, a pod gets the zone of its node as a label."""
        self.folder, self.loopback, self.token = folder, loopback, secrets.token_hex(16)
        folder.mkdir()
        self.authority = folder / "apiserver.crt"
        self.start_server(services, copies_zones)
        settings = self.write_settings()
        common = [f"--kubeconfig={settings}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *common, f"--controllers={CONTROLLERS}", "--pvclaimbinder-sync-period=2s")
        # The scheduler can miss that a pod's volume was bound. By default, it then looks again only after five minutes.
        self.start("kube-scheduler", *common, "--pod-max-in-unschedulable-pods-duration=10s")
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.ask("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
        storage = {"metadata": {"name": "test", "annotations": annotations}, "provisioner": "test", "allowVolumeExpansion": True}
        self.ask("POST", "/apis/storage.k8s.io/v1/storageclasses", storage)
        for number in range(NODES):
            self.add_node(f"node-{number + 1}", ZONES[number % len(ZONES)])
        wait_until("the controllers run", lambda: self.ask("GET", f"{CORE}/serviceaccounts/default"))

    def start(self, *command: str) -> None:
        with open(self.folder / f"{command[0]}.log", "wb") as log:
            subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def start_server(self, services: str, copies_zones: bool) -> None:
        (self.folder / "tokens").write_text(f"{self.token},operator,1,system:masters\n")
        run("openssl", "genrsa", "-out", self.folder / "accounts.key", "2048")
        self.start("etcd", "--data-dir=etcd", "--unsafe-no-fsync")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--advertise-address={self.loopback}",
            f"--secure-port={PORT}",
            "--endpoint-reconciler-type=none",
            "--cert-dir=.",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            "--service-account-issuer=test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            f"--service-cluster-ip-range={services}",
            "--disable-admission-plugins=TaintNodesByCondition",
            f"--feature-gates=PodTopologyLabelsAdmission={str(copies_zones).lower()}",
        )
        wait_until("the API server is ready", lambda: self.send("GET", "/readyz").status == http.HTTPStatus.OK, every=0.5)

    def write_settings(self) -> Path:
        server = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(self.authority)}
        settings = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        path = self.folder / "kubeconfig"
        path.touch(0o600)
        path.write_text(json.dumps(settings))
        os.environ["KUBECONFIG"] = str(path)
        return path

    def add_node(self, name: str, zone: str) -> None:
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "100"}, "conditions": [{"type": "Ready", "status": "True"}]}
        self.ask("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})

    def send(self, method: str, path: str, body: Json | None = None) -> http.client.HTTPResponse:
        context = ssl.create_default_context(cafile=self.authority)
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=context)
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind, "Connection": "close"}
        connection.request(method, path, json.dumps(body) if body else None, headers)
        return connection.getresponse()

    def ask(self, method: str, path: str, body: Json | None = None) -> Json:
        """Returns the object of the answer. It is empty if the object does not exist, or was replaced."""
        with self.send(method, path, body) as response:
            answer: Json = json.load(response)
        if response.status in (http.HTTPStatus.NOT_FOUND, http.HTTPStatus.CONFLICT):
            return {}
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise Failed(f"{method} {path}: {answer['message']}")
        return answer

    def watch(self, path: str) -> dict[str, Json]:
        """Returns the objects at this path by their names. A thread keeps them current."""
        objects: dict[str, Json] = {}

        def follow() -> None:
            for line in self.send("GET", f"{path}?watch=true&resourceVersion=0&timeoutSeconds=86400"):
                event = json.loads(line)
                require(event["type"] != "ERROR", f"the watch of {path} has failed: {event}")
                name = event["object"]["metadata"]["name"]
                if event["type"] == "DELETED":
                    del objects[name]
                else:
                    objects[name] = event["object"]
            raise Failed(f"the API server has ended the watch of {path}")

        in_background(follow)
        return objects
