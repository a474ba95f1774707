"""The network of the pods, with the DNS names and the addresses of the services. It has no route to anywhere else."""

import contextlib
import functools
import itertools
import random
import socket
import time

from harness.network import SWITCH, create_machine
from harness.steps import run

from pods.control_plane import CORE, NAMESPACE, ControlPlane
from pods.steps import Json, in_background

HOST = "10.88.0.1"
SERVICES = "10.88.255.0/24"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
RESOLV_CONF = f"nameserver {HOST}\nsearch {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n"


class PodNetwork:
    """A network namespace. As in Kubernetes, a new pod has a new address."""

    numbers = itertools.count(2)

    def __init__(self) -> None:
        number = next(self.numbers)
        self.name, self.address = f"pod{number}", f"10.88.{number // 256}.{number % 256}"
        self.path = create_machine(self.name, f"{self.address}/16")

    def remove(self) -> None:
        run("ip", "link", "delete", self.name)
        run("ip", "netns", "delete", self.name)


class Services:
    """Does the work of the cluster's DNS server and of kube-proxy, from the endpoints that the controllers publish."""

    def __init__(self, plane: ControlPlane) -> None:
        self.services = plane.watch(f"{CORE}/services")
        self.slices = plane.watch(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")
        self.has_names = True
        self.opened: set[str] = set()
        in_background(self.answer_queries)
        in_background(self.open_services)

    def slices_of(self, service: str) -> list[Json]:
        slices = list(self.slices.values())
        return [each for each in slices if each["metadata"]["labels"]["kubernetes.io/service-name"] == service]

    def endpoints(self, service: str) -> list[Json]:
        endpoints = [endpoint for each in self.slices_of(service) for endpoint in each.get("endpoints") or []]
        return [endpoint for endpoint in endpoints if endpoint["conditions"]["ready"]]

    def address_of(self, name: str) -> str | None:
        if not self.has_names or not name.endswith(f".{DOMAIN}"):
            return None
        host, _, service = name.removesuffix(f".{DOMAIN}").rpartition(".")
        if host:
            return next((it["addresses"][0] for it in self.endpoints(service) if it.get("hostname") == host), None)
        address = self.services.get(service, {}).get("spec", {}).get("clusterIP")
        return address if address in self.opened else None

    def answer_queries(self) -> None:
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((HOST, 53))
        while True:
            query, client = server.recvfrom(512)
            end = query.index(0, 12)
            labels, at = [], 12
            while at < end:
                labels.append(query[at + 1 : at + 1 + query[at]].decode())
                at += 1 + query[at]
            address = self.address_of(".".join(labels))
            # Only questions for IPv4 (type 1) have an answer.
            records = int(address is not None and query[end + 2] == 1)
            answer = query[:2] + (b"\x85\x80" if address else b"\x85\x83") + bytes([0, 1, 0, records, 0, 0, 0, 0])
            answer += query[12 : end + 5]
            if address and records:
                answer += b"\xc0\x0c\0\1\0\1\0\0\0\5\0\4" + socket.inet_aton(address)
            server.sendto(answer, client)

    def open_services(self) -> None:
        """Only the ports of a service are open at its address."""
        while True:
            for name, service in list(self.services.items()):
                address = service["spec"]["clusterIP"]
                if address == "None" or address in self.opened:
                    continue
                run("ip", "address", "add", f"{address}/32", "dev", SWITCH)
                for port in service["spec"]["ports"]:
                    listener = socket.create_server((address, port["port"]))
                    in_background(functools.partial(self.accept, listener, name, port["name"]))
                self.opened.add(address)
            time.sleep(0.1)

    def accept(self, listener: socket.socket, service: str, port: str) -> None:
        while True:
            in_background(functools.partial(self.forward, listener.accept()[0], service, port))

    def forward(self, client: socket.socket, service: str, port: str) -> None:
        """A connection stays with its pod, even if that pod is no longer ready."""
        endpoints = self.endpoints(service)
        numbers = [it["port"] for each in self.slices_of(service) for it in each.get("ports") or [] if it["name"] == port]
        with client, contextlib.suppress(OSError):
            if not endpoints or not numbers:
                return
            with socket.create_connection((random.choice(endpoints)["addresses"][0], numbers[0])) as pod:
                replies = in_background(lambda: copy(pod, client))
                copy(client, pod)
                replies.join()


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)
