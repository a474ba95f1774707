"""A Kubernetes cluster without a kubelet, and what an operator does with it."""

import contextlib
import json
import math
import re
import shlex
import socket
import string
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from harness.client import Client
from harness.script import ROOT
from harness.steps import Failed, require, run, wait_until

from pods.clients import Writer, encrypt
from pods.containers import Image, Process
from pods.control_plane import NAMESPACE, ControlPlane
from pods.network import DOMAIN, Family, Services
from pods.node import Nodes, Pod
from pods.steps import Json

GUIDE = "docs/guides/kubernetes.md"
INSTALL = "helm install quorate deploy/helm --wait --wait-for-jobs"
UPGRADE = "helm upgrade quorate deploy/helm --reset-then-reuse-values --wait --wait-for-jobs --timeout 2h"
SERVICE_NAME = f"quorate.{NAMESPACE}.svc"


class Cluster:
    def __init__(self, folder: Path, image: Path, before: Path, family: Family, copies_zones: bool) -> None:
        self.folder = folder
        self.image = Image(image, folder / "image")
        images = {f"quorate:{self.image.version}": self.image, "quorate:before": Image(before, folder / "before")}
        family.create_switch()
        self.plane = ControlPlane(folder / "kubernetes", family.loopback, family.services, copies_zones)
        self.services = Services(self.plane, family)
        self.nodes = Nodes(self.plane, folder, images, family)
        self.writers: list[Writer] = []
        self.longest_pauses: dict[str, float] = {}
        self.authority = self.password = ""
        # The directory with the certificate that the clients of the test show.
        self.certificate: Path | None = None

    @contextlib.contextmanager
    def step(self, what: str) -> Iterator[None]:
        """Prints the time of a step, and how long the writers had to wait in it."""
        began = time.monotonic()
        yield
        pauses = []
        for writer in self.writers:
            writer.wait_for_writes()
            pause = writer.take_pause()
            self.longest_pauses[writer.name] = max(pause, self.longest_pauses.get(writer.name, 0))
            pauses.append(f"{pause:.2f} s at the {writer.name}")
        suffix = f" (longest pause: {', '.join(pauses)})" if pauses else ""
        print(f"{time.monotonic() - began:6.1f} s  {what}{suffix}", flush=True)

    def follow_guide(self, command: str, *more: str, **variables: str) -> str:
        """Runs a command that must be in the guide, with these further arguments and values of its variables."""
        guide = re.sub(r" \\\n +", " ", (ROOT / GUIDE).read_text())
        require(command in guide, f"{GUIDE} lacks the command: {command}")
        words = [*shlex.split(string.Template(command).substitute(variables)), *more]
        return self.execute(words[2], *words[4:]) if words[:2] == ["kubectl", "exec"] else run(*words)

    def pod(self, name: str) -> Pod:
        """The pod with this name, or the pod of `deployment/NAME`."""
        if name.startswith("deployment/"):
            name = next(it for it in list(self.nodes.wanted) if it.startswith(name.removeprefix("deployment/")))
        pod = self.nodes.pod(name)
        if pod is None:
            raise Failed(f"there is no pod {name}")
        return pod

    def process(self, name: str) -> Process:
        process = self.pod(name).containers[-1].process
        if process is None:
            raise Failed(f"the pod {name} has not started")
        return process

    def wait_for_successor(self, earlier: Pod) -> Pod:
        wait_until(f"{earlier.name} is created again", lambda: self.nodes.pod(earlier.name) not in (None, earlier))
        pod = self.pod(earlier.name)
        wait_until(f"{pod.name} starts", lambda: pod.containers and pod.containers[0].has_started)
        return pod

    def execute(self, pod: str, *command: str) -> str:
        """`kubectl exec` needs a kubelet, so the test enters the container itself."""
        done = self.process(pod).execute(list(command))
        require(done.returncode == 0, f"{shlex.join(command)} failed in {pod}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def status(self) -> str:
        return self.process("quorate-1").execute(["quorate", "status"]).stdout

    def wait_until_healthy(self, machines: int) -> None:
        def are_ready() -> bool:
            names = [name for name in list(self.nodes.wanted) if re.fullmatch(r"quorate-\d+", name)]
            pods = [self.nodes.pod(name) for name in names]
            return len(pods) == machines and all(pod and pod.is_ready and not pod.is_deleted() for pod in pods)

        wait_until(f"{machines} machines are ready", are_ready)
        try:
            wait_until("the cluster is healthy", lambda: self.status().startswith("Healthy"), every=0.5)
        except Failed as failure:
            raise Failed(f"{failure}\n{self.status()}") from None

    def leader(self) -> str:
        """The name of a pod that leads a group."""
        lines = [line for line in self.status().splitlines() if " leader " in line]
        return str(re.findall(r"quorate-\d+", lines[0])[0])

    def get(self, name: str) -> Json:
        found: Json = json.loads(run("kubectl", "get", name, "--output=json"))
        return found

    def create(self, described: Json) -> None:
        run("kubectl", "create", "--filename=-", text=json.dumps(described))

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        self.create({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})

    def create_keys(self) -> None:
        """Creates the secret `keys`, for the value `existingSecret`."""
        files = self.folder / "files"
        run(self.image.files / "usr/bin/quorate", "init", "unused", "--out", files)
        self.create_secret("keys", {name: (files / name).read_text() for name in ("cluster.key", "ca.crt", "admin-password")})

    def use_secret(self, name: str, password: str = "admin-password") -> None:
        """Takes the authority and the password of `admin` from this secret."""
        data = self.nodes.data("secrets", name)
        self.authority, self.password = data["ca.crt"], data[password].strip()

    def connect(self, address: str | None = None, name: str = SERVICE_NAME) -> Client:
        """Logs in as `admin`, at the service unless an address is given."""
        address = address or self.services.address_of(f"quorate.{DOMAIN}")
        if address is None:
            raise OSError("the service has no address")
        client = Client(encrypt(socket.create_connection((address, 6379), timeout=10), self.authority, name, self.certificate))
        client.ask(f"AUTH admin {self.password}")
        return client

    def start_sidecar(self) -> Writer:
        """Starts the example pod, and writes in the place of its application."""
        self.connect().ask("ACL SETUSER shop on >secret ~* &* +@all -@dangerous +info +client|list")
        self.create_secret("shop-quorate", {"ca.crt": self.authority, "password": "secret"})
        self.follow_guide("kubectl apply -f deploy/kubernetes-sidecar.yaml")
        wait_until("the pod with the sidecar is ready", lambda: (pod := self.nodes.pod("shop")) and pod.is_ready)
        network = self.pod("shop").network.path
        return Writer("sidecar", lambda: Client(socket.create_connection(("127.0.0.1", 6379), timeout=60)), network)

    def archived_point(self) -> tuple[float, str]:
        """Returns the next full second, also as text, once the archive has later writes of all groups."""
        point = math.ceil(time.time())

        def is_archived() -> bool:
            asked, status = time.time(), self.execute("quorate-1", "quorate", "status", "--json")
            ages = [int(age) / 1000 for age in re.findall(r'"quorate_archive_age_ms": ?"?(\d+)', status)]
            # The age is 0 without an archive.
            return min(ages, default=0) > 0 and asked - max(ages) > point + 3

        wait_until("the archive has the latest writes", is_archived, every=1)
        return point, datetime.fromtimestamp(point, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    def show_logs(self) -> None:
        """Prints what helps to understand a failure."""
        for log in sorted(self.folder.glob("pods/*/*.log"), key=lambda log: log.stat().st_mtime)[-10:]:
            print(f"--- {log.parent.name}, {log.stem}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n")
        print(run("kubectl", "get", "pods,jobs,persistentvolumeclaims"))
        print(run("kubectl", "get", "events", "--field-selector=type=Warning"))
