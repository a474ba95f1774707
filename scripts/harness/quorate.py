"""Quorate's servers, proxies and supervisors on loopback."""

from collections.abc import Sequence

from harness.client import SLOTS, key_in, slot
from harness.processes import BLOCK, HOST, Scope
from harness.script import BINARY
from harness.servers import Cluster, Server
from harness.steps import run, wait_until

# What a machine adds to its port for clients. Behind a relay, a server accepts the other servers at the hidden port.
OFFSETS = {"peer": 1, "cluster": 2, "sentinel": 3, "http": 4, "hidden": 5}


def beside(server: Server, kind: str) -> str:
    """Another address of this server or proxy, by its name in `OFFSETS`."""
    return f"{server.host}:{server.port + OFFSETS[kind]}"


class Member(Server):
    """The server of one group on one machine. `port` is that of the machine."""

    def __init__(self, cluster: "Quorate", node_id: int, group: int, host: str, port: int, flags: Sequence[object]) -> None:
        machine = f"{cluster.name}-{node_id}"
        data = cluster.scope.directory / machine
        command = [cluster.program, "serve", "--id", node_id, "--data", data / "data", "--listen", f"{host}:{port}"]
        name, port = (f"{machine}-group-{group}", port + BLOCK * group) if cluster.groups > 1 else (machine, port)
        super().__init__(cluster.scope, name, [*command, *cluster.sharding(group), *flags], port, host)
        self.node_id, self.group, self.data = node_id, group, data


class Quorate(Cluster):
    """Machines with a server of each group. With several groups, each machine also has a proxy, unless `has_proxies` is false.

    `flags` are further flags of the servers. `listens` can name the further ports `cluster` and `sentinel`. With `hosts`,
    the machines differ in their hosts instead of their ports.
    """

    servers: list[Member]

    def __init__(
        self,
        scope: Scope,
        *flags: object,
        name: str = "quorate",
        program: str = BINARY,
        size: int = 3,
        groups: int = 1,
        has_proxies: bool = True,
        listens: Sequence[str] = (),
        hosts: Sequence[str] = (),
    ) -> None:
        super().__init__(scope, name, program)
        self.flags, self.groups = flags, groups
        ports = [scope.port(groups + 1) for _ in range(1 if hosts else size)]
        machines = [(host, ports[0]) for host in hosts] or [(HOST, port) for port in ports]
        self.addresses = [f"{host}:{port}" for host, port in machines]
        peers = ",".join(f"{number}={host}:{port + OFFSETS['peer']}" for number, (host, port) in enumerate(machines, 1))
        self.servers, self.proxies = [], []
        for number, (host, port) in enumerate(machines, 1):
            further = {kind: f"--{kind}-listen={host}:{port + OFFSETS[kind]}" for kind in listens}
            if groups > 1 and has_proxies:
                self.proxies.append(self.proxy(*filter(None, [further.pop("cluster", "")]), host=host, port=port))
            own = ["--peers", peers, *further.values(), *flags]
            self.servers += [Member(self, number, group, host, port, own) for group in range(1, groups + 1)]

    def processes(self) -> list[Server]:
        return [*self.servers, *self.proxies]

    def settle(self) -> None:
        """A cluster that is being founded answers reads, but refuses newer commands until it has its format level."""
        super().settle()
        wait_until("the cluster is founded", lambda: all(it.number("quorate_level") > 1 for it in self.servers if it.is_present))

    def entrances(self) -> Sequence[Server]:
        """For each machine, the process that accepts commands for all keys."""
        return self.proxies or self.servers

    def members(self, group: int) -> list[Member]:
        return [server for server in self.servers if server.group == group]

    def leader(self, group: int = 1, every: float = 0.05) -> Member:
        """Waits for a leader among the servers that the script has not stopped or frozen."""

        def find() -> Member | None:
            for server in self.members(group):
                if server.is_present:
                    server.check_running()
                    if server.info("default").get("raft_role") == "leader":
                        return server
            return None

        return wait_until(f"group {group} of {self.name} has a leader", find, every=every)

    def group_of(self, key: str) -> int:
        return slot(key) * self.groups // SLOTS + 1

    def key_of(self, group: int) -> str:
        return key_in(lambda slot: slot * self.groups // SLOTS + 1 == group)

    def await_equal(self, digest: str = "quorate_data_digest") -> None:
        """Waits until all servers serve, and those of each group have the same digest."""
        self.settle()
        wait_until("equal digests", lambda: len({(server.group, server.info()[digest]) for server in self.servers}) == self.groups)

    def sharding(self, group: int = 0) -> list[object]:
        """The flags that name the number of groups, and one group unless `group` is 0."""
        return [] if self.groups == 1 else ["--groups", self.groups, *(["--group", group] if group else [])]

    def command(self, *words: object, group: int = 0) -> list[object]:
        """A subcommand for this cluster."""
        return [self.program, *words, "--servers", ",".join(self.addresses), *self.sharding(group)]

    def tool(self, *words: object, group: int = 0) -> str:
        """Runs a subcommand that must succeed, and returns its output. Its time can grow with the data."""
        return run(*self.command(*words, group=group), seconds=None)

    def proxy(self, *flags: object, host: str = HOST, port: int = 0, servers: str = "") -> Server:
        """A proxy that is not started yet. It looks for the cluster at `servers`, if they are given."""
        port, servers = port or self.scope.port(), servers or ",".join(self.addresses)
        command = [self.program, "proxy", "--servers", servers, "--listen", f"{host}:{port}", *self.sharding(), *flags]
        return Server(self.scope, f"{self.name}-proxy-{host}-{port}", command, port, host)

    def candidate(self, peer_port: str = "peer") -> Member:
        """A further server of a cluster with one group, which is not started yet. It listens at this port of `OFFSETS`."""
        join = ",".join(beside(server, "peer") for server in self.servers if server.is_present)
        node_id = max(server.node_id for server in self.servers) + 1
        server = Member(self, node_id, 1, HOST, self.scope.port(), ["--join", join, *self.flags])
        server.command += ["--peer-listen", beside(server, peer_port), "--peer-advertise", beside(server, "peer")]
        return server

    def admit(self, new: Member) -> None:
        """Waits until the leader knows the candidate `new`, and counts it as a server from then on."""

        def is_known() -> bool:
            reply = self.leader().call("MEMBERS", "LIST")
            return bool(reply[reply.index("waiting") + 1])

        wait_until(f"the leader knows {new.name}", is_known)
        self.servers = [*self.servers, new]
        self.addresses.append(new.address)

    def addition(self, new: Member) -> list[object]:
        """Returns the command that adds the candidate `new`."""
        command = self.command("members", "add", new.node_id, beside(new, "peer"))
        self.admit(new)
        return command

    def replacement(self, old: Server, new: Member) -> list[object]:
        """Returns the command that replaces `old` by the candidate `new`."""
        [node_id] = [server.node_id for server in self.servers if server is old]
        self.addresses.remove(old.address)
        command = self.command("members", "replace", node_id, new.node_id, beside(new, "peer"))
        self.admit(new)
        self.servers = [server for server in self.servers if server is not old]
        return command


def supervisors(
    scope: Scope, hosts: Sequence[str], groups: int, spares: Sequence[str] = (), program: str = BINARY, groups_max: int = 0, *, requires_tls: bool = False
) -> list[Server]:
    """Founds a cluster with `quorate init` and `quorate machines`. Each supervisor starts its servers and its proxy.

    The machines `spares` stay empty. The ports are free for splits up to `groups_max` groups.
    """
    run(program, "init", *hosts, "--groups", groups, "--out", scope.directory)
    port, shared = scope.port(max(groups, groups_max) + 1), (scope.directory / "quorate.toml").read_text().splitlines()
    machines = []
    for host in [*hosts, *spares]:
        own = {"data": scope.directory / host, "listen": f"{host}:{port}"}
        own |= {f"{kind}-listen": f"{host}:{port + OFFSETS[kind]}" for kind in ("peer", "http")}
        left_out = [*own] if requires_tls else [*own, "require-tls"]
        lines = [line for line in shared if line.split(" =")[0] not in left_out] + [f'{name} = "{value}"' for name, value in own.items()]
        settings = scope.directory / f"{host}.toml"
        settings.write_text("\n".join(lines))
        machines.append(Server(scope, host, [program, "serve", "--config", settings], port, host).start())
        # Unlike a killed supervisor, a stopped one waits for its servers.
        scope.callback(machines[-1].stop)
    run(program, "machines", "bootstrap", "--config", machines[0].command[-1])
    return machines
