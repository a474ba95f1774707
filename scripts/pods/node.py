"""Runs the pods that the scheduler has placed, and reports their state to the API server, in the place of a kubelet.

It knows only what the files in deploy/ use. It enforces no limits of memory, and does not update mounted secrets.
"""

import base64
import contextlib
import functools
import http.client
import os
import re
import signal
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

from harness.steps import Failed, require, run

from pods.containers import Image, Launch, Mount, Process
from pods.control_plane import CORE, ControlPlane
from pods.network import Family, PodNetwork
from pods.steps import Json, in_background

LOOK_EVERY = 0.1
# The image of the application in deploy/kubernetes-sidecar.yaml. The test itself plays that application.
APPLICATION = "shop:1.0"
# OpenShift gives such a number to a pod that chooses no user.
ASSIGNED_USER = 1000680000


class Nodes:
    """All nodes, and the provider of their volumes."""

    def __init__(self, plane: ControlPlane, folder: Path, images: dict[str, Image], family: Family) -> None:
        self.plane, self.folder, self.images, self.family = plane, folder, images, family
        # The nodes that have lost power, and so report nothing.
        self.dead: set[str] = set()
        self.wanted = plane.watch(f"{CORE}/pods")
        self.claims = plane.watch(f"{CORE}/persistentvolumeclaims")
        # All pods that have ever run, by their uids.
        self.pods: dict[str, Pod] = {}
        in_background(self.follow)

    def follow(self) -> None:
        while True:
            for claim in list(self.claims.values()):
                if not self.volume_of(claim).exists():
                    self.provide(claim)
            for wanted in list(self.wanted.values()):
                if "nodeName" in wanted["spec"] and wanted["metadata"]["uid"] not in self.pods:
                    pod = self.pods[wanted["metadata"]["uid"]] = Pod(self, wanted)
                    in_background(pod.live)
            time.sleep(LOOK_EVERY)

    def volume_of(self, claim: Json) -> Path:
        return self.folder / "volumes" / str(claim["metadata"]["uid"])

    def provide(self, claim: Json) -> None:
        self.volume_of(claim).mkdir(parents=True)
        specification = {
            "capacity": claim["spec"]["resources"]["requests"],
            "accessModes": claim["spec"]["accessModes"],
            "storageClassName": claim["spec"]["storageClassName"],
            "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
            "hostPath": {"path": str(self.volume_of(claim))},
        }
        volume = {"metadata": {"name": claim["metadata"]["uid"]}, "spec": specification}
        self.plane.ask("POST", "/api/v1/persistentvolumes", volume)

    def lose_power(self, node: str) -> None:
        """Kills the pods of a node. Kubernetes does not notice that before `notice_loss`."""
        self.dead.add(node)
        for pod in self.without_power():
            run("ip", "link", "set", pod.network.name, "down")
            for container in pod.containers:
                container.stop(time.monotonic())

    def without_power(self) -> "list[Pod]":
        """The pods that ran on the dead nodes. The pod of a finished job still exists, but has no network any more."""
        return [pod for pod in list(self.pods.values()) if pod.is_dead() and not pod.is_deleted() and not pod.has_ended]

    def notice_loss(self, node: str) -> None:
        """Does what the controller for nodes does when a node has been silent for a while."""
        self.plane.ask("PATCH", f"/api/v1/nodes/{node}/status", {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}})
        self.plane.ask("PATCH", f"/api/v1/nodes/{node}", {"spec": {"unschedulable": True}})
        for pod in self.without_power():
            pod.report("Running", False)

    def data(self, kind: str, name: str) -> dict[str, str]:
        """The content of one of the `secrets` or `configmaps`."""
        found = self.plane.ask("GET", f"{CORE}/{kind}/{name}")
        require(found, f"a pod needs {kind}/{name}, which does not exist")
        return {key: base64.b64decode(text).decode() if kind == "secrets" else text for key, text in found["data"].items()}

    def pod(self, name: str) -> "Pod | None":
        """The pod that has this name at present, once it has been started."""
        return self.pods.get(self.wanted.get(name, {}).get("metadata", {}).get("uid"))


class Pod:
    def __init__(self, nodes: Nodes, wanted: Json) -> None:
        self.nodes, self.metadata, self.spec = nodes, wanted["metadata"], wanted["spec"]
        self.name: str = self.metadata["name"]
        self.network = PodNetwork(nodes.family)
        self.folder = nodes.folder / "pods" / f"{self.name}.{self.network.name}"
        self.folder.mkdir(parents=True)
        (self.folder / "resolv.conf").write_text(nodes.family.resolv_conf())
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{self.network.address} {self.name}\n")
        self.security: Json = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), ASSIGNED_USER) | self.spec["securityContext"]
        require(self.security["fsGroup"] == self.security["runAsGroup"], "this test gives a process only one group")
        self.volumes: dict[str, Path] = {}
        self.containers: list[Container] = []
        self.reported: tuple[str, bool] | None = None
        self.is_ready = self.has_been_ready = self.has_ended = False

    def is_deleted(self) -> bool:
        metadata = self.nodes.wanted.get(self.name, {}).get("metadata", {})
        return metadata.get("uid") != self.metadata["uid"] or "deletionTimestamp" in metadata

    def is_dead(self) -> bool:
        return self.spec["nodeName"] in self.nodes.dead

    def live(self) -> None:
        self.volumes = {volume["name"]: self.prepare(volume) for volume in self.spec.get("volumes", [])}
        waiting = [Container(self, spec) for spec in self.spec.get("initContainers", [])]
        main = [Container(self, spec) for spec in self.spec["containers"] if spec["image"] != APPLICATION]
        phase = "Pending"
        while phase in ("Pending", "Running") and not self.is_deleted():
            if self.is_dead():
                return
            if phase == "Pending" and all(container.lets_next_start() for container in self.containers):
                phase = "Pending" if waiting else "Running"
                for container in [waiting.pop(0)] if waiting else main:
                    self.containers.append(container)
                    in_background(container.live)
            if any(container.result for container in self.containers):
                phase = "Failed"
            elif main and all(container.result == 0 for container in main):
                phase = "Succeeded"
            self.report(phase, phase == "Running" and all(it.is_ready or it.result == 0 for it in self.containers))
            time.sleep(LOOK_EVERY)
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        for container in reversed(self.containers):
            container.stop(deadline)
        self.has_ended = True
        self.report(phase if phase == "Succeeded" else "Failed", False)
        self.network.remove()
        while not self.is_deleted():
            time.sleep(LOOK_EVERY)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.nodes.plane.ask("DELETE", f"{CORE}/pods/{self.name}", options)

    def report(self, phase: str, is_ready: bool) -> None:
        if self.reported == (phase, is_ready):
            return
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
        status = {"phase": phase, "podIP": self.network.address, "conditions": conditions}
        self.nodes.plane.ask("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})
        self.reported, self.is_ready = (phase, is_ready), is_ready
        self.has_been_ready |= is_ready

    def prepare(self, volume: Json) -> Path:
        """Returns the directory of a volume. It belongs to root, and to the group of the pod."""
        if "persistentVolumeClaim" in volume or "ephemeral" in volume:
            name = volume.get("persistentVolumeClaim", {}).get("claimName", f"{self.name}-{volume['name']}")
            return self.share(self.nodes.volume_of(self.nodes.claims[name]))
        folder = self.folder / f"volume-{volume['name']}"
        folder.mkdir()
        described = volume.get("projected") or volume["secret"]
        for source in described.get("sources") or [{"secret": {**described, "name": described["secretName"]}}]:
            ((kind, reference),) = source.items()
            data = self.nodes.data(f"{kind.lower()}s", reference["name"])
            for item in reference.get("items") or [{"key": key, "path": key} for key in data]:
                require(item["key"] in data, f"{kind} {reference['name']} lacks {item['key']}")
                (folder / item["path"]).write_text(data[item["key"]])
                (folder / item["path"]).chmod(described["defaultMode"])
                os.chown(folder / item["path"], 0, self.security["fsGroup"])
        return folder

    def share(self, folder: Path) -> Path:
        folder.mkdir(exist_ok=True)
        os.chown(folder, 0, self.security["fsGroup"])
        folder.chmod(0o2775)
        return folder

    def value_of(self, source: Json) -> str:
        if reference := source.get("configMapKeyRef"):
            return self.nodes.data("configmaps", reference["name"])[reference["key"]]
        field = source["fieldRef"]["fieldPath"].removeprefix("metadata.")
        label = re.fullmatch(r"labels\['(.*)'\]", field)
        return str(self.metadata["labels"].get(label[1], "") if label else self.metadata[field])

    def launch(self, container: Json) -> Launch:
        image = self.nodes.images.get(container["image"])
        if image is None:
            raise Failed(f"{self.name} needs the image {container['image']}, but there are only {list(self.nodes.images)}")
        given: dict[str, str] = {}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda name: given.get(name[1], name[0]), text)

        for source in container.get("envFrom", []):
            given |= self.nodes.data("secrets", source["secretRef"]["name"])
        for entry in container.get("env", []):
            given[entry["name"]] = self.value_of(entry["valueFrom"]) if "valueFrom" in entry else expand(entry["value"])
        mounts = [Mount(self.folder / name, f"/etc/{name}", True) for name in ("resolv.conf", "hosts")]
        for mount in container.get("volumeMounts", []):
            folder = self.volumes[mount["name"]]
            source = self.share(folder / mount["subPath"]) if "subPath" in mount else folder
            mounts.append(Mount(source, mount["mountPath"], mount.get("readOnly", False)))
        return Launch(
            image=image,
            command=[*image.settings["Entrypoint"], *map(expand, container["args"])],
            environment=dict(entry.split("=", 1) for entry in image.settings["Env"]) | given,
            mounts=mounts,
            host_name=self.name,
            network=self.network.path,
            user=self.security["runAsUser"],
            group=self.security["runAsGroup"],
        )


class Container:
    def __init__(self, pod: Pod, spec: Json) -> None:
        self.pod, self.spec = pod, spec
        self.is_sidecar = spec.get("restartPolicy") == "Always"
        self.process: Process | None = None
        # The exit code, once the container has ended and is not started again.
        self.result: int | None = None
        self.has_started = self.is_ready = self.was_killed = False
        self.restarts = self.readiness_probes = 0
        self.is_stopping, self.has_ended = threading.Event(), threading.Event()

    def lets_next_start(self) -> bool:
        return self.has_started if self.is_sidecar else self.result == 0

    def live(self) -> None:
        policy = self.spec.get("restartPolicy", self.pod.spec["restartPolicy"])
        place = self.pod.folder / self.spec["name"]
        while True:
            process = self.process = Process(self.pod.launch(self.spec), place, place.with_suffix(".log"))
            in_background(functools.partial(self.watch, process))
            code = process.parent.wait()
            self.has_started = self.is_ready = False
            if policy == "Never" or (policy == "OnFailure" and code == 0):
                self.result = code
                break
            # A kubelet starts a container again at once, and then after 10, 20, 40 … seconds.
            if self.is_stopping.wait(min(300, 5 << self.restarts) if self.restarts else 0):
                break
            self.restarts += 1
        self.has_ended.set()

    def stop(self, deadline: float) -> None:
        self.is_stopping.set()
        if self.process:
            self.process.send(signal.SIGTERM)
        while not self.has_ended.wait(max(LOOK_EVERY, deadline - time.monotonic())):
            self.was_killed = True
            if self.process:
                self.process.send(signal.SIGKILL)

    def probe(self, kind: str) -> int:
        """The status that this probe gets; 0 if there is no answer."""
        request, ports = self.spec[kind]["httpGet"], self.spec.get("ports", [])
        port = next((it["containerPort"] for it in ports if it["name"] == request["port"]), request["port"])
        connection = http.client.HTTPConnection(self.pod.network.address, port, timeout=self.spec[kind]["timeoutSeconds"])
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", request["path"])
            return connection.getresponse().status
        return 0

    def watch(self, process: Process) -> None:
        """Runs the probes, each at its own period, until the process ends."""
        kinds = ("startupProbe", "livenessProbe", "readinessProbe")
        due, failures = dict.fromkeys(kinds, 0.0), dict.fromkeys(kinds, 0)
        has_started, is_ready = "startupProbe" not in self.spec, "readinessProbe" not in self.spec
        while process.exit_code() is None:
            self.has_started, self.is_ready = has_started, has_started and is_ready
            for kind in kinds[1:] if has_started else kinds[:1]:
                if kind not in self.spec or time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + self.spec[kind]["periodSeconds"]
                failures[kind] = 0 if self.probe(kind) == http.HTTPStatus.OK else failures[kind] + 1
                has_started |= failures[kind] == 0
                has_failed = failures[kind] >= self.spec[kind]["failureThreshold"]
                if kind == "readinessProbe":
                    is_ready = failures[kind] == 0 or (is_ready and not has_failed)
                    self.readiness_probes += 1
                elif has_failed and not self.is_stopping.is_set():
                    process.send(signal.SIGKILL)
            time.sleep(LOOK_EVERY)
