"""The servers of other projects, on loopback: Redis or Valkey, etcd, and SeaweedFS."""

import contextlib
import http.client
import json
import os
import secrets
import shutil
from collections.abc import Callable
from typing import Self

from harness.processes import HOST, Process, Scope
from harness.servers import Cluster, Server
from harness.steps import require, wait_until

# With these settings, Redis syncs a write before it answers.
DURABLE = ["appendonly yes", "appendfsync always"]
BUCKET = "backups"


class RedisServer(Server):
    """One server that is not started yet. `settings` are lines of its settings file, which a cutover needs."""

    def __init__(self, scope: Scope, name: str, *settings: str, program: str = "redis-server", master: Server | None = None) -> None:
        super().__init__(scope, name, [program, scope.directory / name / "redis.conf"], scope.port())
        self.data.mkdir()
        self.add(f"bind {HOST}", f"port {self.port}", f'dir "{self.data}"', 'save ""', "repl-diskless-sync-delay 0", *settings)
        if master:
            self.add(f"replicaof {HOST} {master.port}")

    def add(self, *settings: str) -> None:
        with (self.data / "redis.conf").open("a") as file:
            print(*settings, sep="\n", file=file)


class Redis(Cluster):
    """A master and its replicas."""

    servers: list[RedisServer]

    def __init__(self, scope: Scope, *settings: str, name: str = "redis", program: str = "redis-server", replicas: int = 0) -> None:
        super().__init__(scope, name, program)
        master = RedisServer(scope, f"{name}-1", *settings, program=program)
        self.servers = [master, *(RedisServer(scope, f"{name}-{at + 2}", *settings, program=program, master=master) for at in range(replicas))]

    def settle(self) -> None:
        super().settle()
        replicas = len(self.servers) - 1
        wait_until("the replicas are online", lambda: self.leader().call("INFO", "replication").count("state=online") == replicas)

    def leader(self) -> RedisServer:
        return self.servers[0]

    def start_sentinels(self, master_name: str) -> list[RedisServer]:
        """Starts three Sentinels, and waits until they know each other and the replicas."""
        settings = [f"sentinel monitor {master_name} {HOST} {self.leader().port} 2"]
        settings += [f"sentinel down-after-milliseconds {master_name} 2000", f"sentinel failover-timeout {master_name} 6000"]
        sentinels = [RedisServer(self.scope, f"sentinel-{number}", *settings, program=self.program) for number in (1, 2, 3)]
        for sentinel in sentinels:
            sentinel.command.append("--sentinel")
            sentinel.start()

        def all_know(kind: str, count: int) -> bool:
            return all(len(sentinel.call("SENTINEL", kind, master_name)) == count for sentinel in sentinels)

        wait_until("the Sentinels know all others", lambda: all_know("SENTINELS", 2) and all_know("REPLICAS", len(self.servers) - 1))
        return sentinels


class RedisCluster(Cluster):
    """Masters with `replicas` replicas each, without persistence. `redis-cli` must be beside the program."""

    def __init__(self, scope: Scope, *settings: str, program: str = "redis-server", masters: int = 3, replicas: int = 0) -> None:
        super().__init__(scope, "redis", program)
        self.cli, self.replicas = os.path.join(os.path.dirname(shutil.which(program) or ""), "redis-cli"), replicas
        self.servers = servers = [RedisServer(scope, f"node-{at + 1}", *settings, program=program) for at in range(masters * (1 + replicas))]
        for server in servers:
            server.add("cluster-enabled yes", f"cluster-port {server.port + 1}")

    def start(self) -> Self:
        for server in self.servers:
            server.start().await_reply()
        is_created = self.manage("create", *(server.address for server in self.servers), "--cluster-replicas", self.replicas)
        require(is_created, "the Redis Cluster cannot be created")
        self.settle()
        return self

    def settle(self) -> None:
        wait_until("the Redis Cluster is up", lambda: all("cluster_state:ok" in it.call("CLUSTER", "INFO") for it in self.servers))

    def manage(self, *words: object, is_over: Callable[[], bool] = lambda: False) -> bool:
        """Runs `redis-cli --cluster` until it ends, or until `is_over`. Returns whether it has succeeded."""
        cli = Process(self.scope, "redis-cli", [self.cli, "--cluster", *words, "--cluster-yes"]).start()
        wait_until(f"redis-cli --cluster {words[0]} ends", lambda: cli.has_ended() or is_over())
        cli.kill()
        return cli.child.returncode == 0


def request(host: str, port: int, method: str, path: str, body: str | None = None) -> tuple[int, bytes]:
    """The status and the body of an answer over HTTP."""
    with contextlib.closing(http.client.HTTPConnection(host, port, timeout=5)) as connection:
        connection.request(method, path, body)
        answer = connection.getresponse()
        return answer.status, answer.read()


class Etcd(Cluster):
    """Three servers with default settings, except for more space. Each accepts the others at its port plus `peer_offset`."""

    protocol = "etcd"

    def __init__(self, scope: Scope, peer_offset: int = 1) -> None:
        super().__init__(scope, "etcd", "etcd")
        ports = {f"etcd-{number}": scope.port() for number in (1, 2, 3)}
        peers = {name: f"http://{HOST}:{port + 1}" for name, port in ports.items()}
        self.servers = servers = list[Server]()
        for name, port in ports.items():
            command = [self.program, "--name", name, "--data-dir", scope.directory / name, "--quota-backend-bytes", 8 << 30]
            command += ["--listen-client-urls", f"http://{HOST}:{port}", "--advertise-client-urls", f"http://{HOST}:{port}"]
            command += ["--listen-peer-urls", f"http://{HOST}:{port + peer_offset}", "--initial-advertise-peer-urls", peers[name]]
            command += ["--initial-cluster", ",".join(map("=".join, peers.items())), "--logger", "zap", "--log-level", "error"]
            servers.append(Server(scope, name, command, port))

    def settle(self) -> None:
        self.leader()

    def leader(self) -> Server:
        def leads(server: Server) -> bool:
            server.check_running()
            code, body = request(HOST, server.port, "POST", "/v3/maintenance/status", "{}")
            return code == http.HTTPStatus.OK and (status := json.loads(body)).get("leader") == status["header"]["member_id"]

        return wait_until("etcd has a leader", lambda: next(filter(leads, self.servers), None))


def start_s3(scope: Scope, host: str = HOST) -> dict[str, str]:
    """Starts SeaweedFS, without its telemetry, with one user and the empty `BUCKET`. Returns the variables for access."""
    directory, key, secret = scope.directory / "seaweedfs", secrets.token_hex(10), secrets.token_hex(20)
    directory.mkdir()
    user = {"name": "quorate", "credentials": [{"accessKey": key, "secretKey": secret}], "actions": ["Read", "Write", "List"]}
    (directory / "users.json").write_text(json.dumps({"identities": [user]}))
    command = [shutil.which("weed"), "server", "-s3", "-dir=.", f"-ip={host}", f"-ip.bind={host}", "-s3.config=users.json"]
    command += ["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=200", "-volume.max=32"]
    command += ["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
    ports = {part: scope.port() for part in ("master", "volume", "filer", "s3")}
    for part, port in ports.items():
        command += [f"-{part}.port={port}", f"-{part}.port.grpc={port + 1}"]
    Process(scope, "seaweedfs", command, cwd=directory, env={"HOME": directory, "TMPDIR": directory}).start()
    # A bucket is a directory of the filer.
    wait_until("the bucket exists", lambda: request(host, ports["filer"], "POST", f"/buckets/{BUCKET}/")[0] == http.HTTPStatus.CREATED)
    wait_until("the store wants signatures", lambda: request(host, ports["s3"], "GET", f"/{BUCKET}")[0] == http.HTTPStatus.FORBIDDEN)
    return {"AWS_ENDPOINT_URL": f"http://{host}:{ports['s3']}", "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}
