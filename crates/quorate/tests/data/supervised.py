"""The three machines of a fixture, for `make_machines.py` and `record.py`. They run in the current directory."""

from pathlib import Path

from harness.client import Client
from harness.processes import Scope
from harness.servers import Server
from harness.steps import run, wait_until

# A fixture stores its addresses. Its ports are above those of the scripts, and below those of the tests.
PORTS = {"listen": 20_100, "peer-listen": 20_300, "http-listen": 20_500}
NUMBERS = (1, 2, 3)
PASSWORDS = {"alice": "secret", "shop": "password-of-the-shop"}
INDEXED_DATABASES = (1, 2)


def settings_file(number: int) -> str:
    return f"machine-{number}.toml"


def settings(number: int) -> dict[str, str]:
    lines = [line.split(" = ") for line in Path(settings_file(number)).read_text().splitlines()]
    return {name: value.strip('"') for name, value in lines}


class Machines:
    """The machines have the data directories `DATA-1` to `DATA-3`."""

    def __init__(self, scope: Scope, program: str, data: str = "data") -> None:
        self.scope, self.program, self.data = scope, program, data
        self.running: dict[int, Server] = {}
        self.password = Path(settings(1)["admin-password-file"]).read_text().strip()
        # Unlike a killed supervisor, a stopped one waits for its servers.
        scope.callback(self.stop)

    def server(self, number: int, group: int = 0) -> Server:
        """The port of a group on a machine, or of the machine's proxy if `group` is 0."""
        command = [self.program, "serve", "--config", settings_file(number), "--data", f"{self.data}-{number}"]
        server = Server(self.scope, f"machine-{number}", command, PORTS["listen"] + 10 * group, settings(number)["machine-name"])
        server.login = ("admin", self.password)
        return server

    def start(self) -> None:
        self.running = {number: self.server(number).start() for number in NUMBERS}

    def stop(self) -> None:
        while self.running:
            self.running.popitem()[1].stop()

    def connect(self, number: int = 1, group: int = 0) -> Client:
        """Waits until the port serves."""
        server = self.server(number, group)
        wait_until(f"{server.address} serves", lambda: server.call("DBSIZE") is not None)
        return server.connect()

    def settle(self, groups: int) -> None:
        for number in self.running:
            for group in range(groups + 1):
                with self.connect(number, group):
                    pass

    def tool(self, *words: object) -> str:
        return run("env", f"QUORATE_CONFIG={settings_file(1)}", self.program, *words)

    def await_indexes(self, *, are_revised: bool) -> None:
        """Waits until all indexes are built. After their revision for format level 14, no vector of integers has a fraction."""

        def are_complete(client: Client) -> bool:
            infos = [client.call("FT.INFO", name) for name in client.call("FT._LIST")]
            hits = client.ask("FT.SEARCH vectors * NOCONTENT LIMIT 0 1000")[1:]
            has_fractions = any("fraction" in key for key in hits)
            return not any(int(info[info.index("indexing") + 1]) for info in infos) and has_fractions != are_revised

        for database in INDEXED_DATABASES:
            with self.connect() as client:
                client.call("SELECT", database)
                wait_until("complete indexes", lambda: are_complete(client))
