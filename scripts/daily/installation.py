"""Three secured machines with the users, databases and proxies of the applications."""

import json
import secrets
from pathlib import Path
from urllib.parse import urlsplit

from harness.processes import Process, Scope
from harness.servers import Server, addresses
from splitting.fleet import Fleet, children

from daily.applications import (
    APPLICATIONS,
    CACHE,
    CACHE_BYTES_MAX,
    LEDGERS,
    USUAL_RULES,
    Application,
)
from daily.backups import Backups

GROUPS_AT_FIRST = 2
GROUPS_AFTER_SPLIT = 3
MACHINES = 3
# With this `retry_for`, the sessions of the client libraries have the TTL of a proxy's sessions, ten minutes. With the
# default, a session that was left behind would expire before it is counted.
RETRY_SECONDS = 270
# A database can exceed its limit by one command.
CACHE_EXCESS_MAX = 1.1


def overwrite(path: Path, text: str) -> None:
    """A running program never reads half of the file."""
    draft = path.with_suffix(".new")
    draft.write_text(text)
    draft.replace(path)


class Installation:
    def __init__(self, scope: Scope, groups: int, spare: int = 0) -> None:
        self.scope = scope
        self.fleet = Fleet(scope, groups, size=MACHINES, spare=spare, is_secured=True)
        self.fleet.await_health()
        for machine in self.machines():
            machine.await_reply()
        self.rules: dict[str, str] = {}
        self.passwords: dict[str, str] = {}
        # The passwords that still work beside the current ones, by their users, and the time of that change.
        self.former_passwords: dict[str, str] = {}
        self.passwords_changed = 0.0
        # The users of proxies that were killed. No running process logs in as one of them.
        self.orphaned_users: list[str] = []
        self.create_user("backup", "+backup +info")
        for application in APPLICATIONS:
            if application.database == 0:
                self.create_user(application.name, f"db=0 {USUAL_RULES}")
            else:
                self.add_application(application)
            for user, rules in application.further_users.items():
                self.create_user(user, f"db={application.database} {rules}")
        cluster = ["--groups", groups, "--ca", self.fleet.authority]
        self.shared_proxy = self.fleet.sidecar(*cluster)
        self.own_proxies = {it.name: self.fleet.sidecar(*cluster, *self.login_flags(it.name)) for it in APPLICATIONS if it.has_own_proxy}
        self.backups = Backups(self.fleet, groups, ["--servers", addresses(self.machines()), *cluster, *self.login_flags("backup")])
        self.write_settings()

    def machines(self) -> list[Server]:
        """The machines that hold groups."""
        return list(self.fleet.servers[:MACHINES])

    def servers(self) -> list[Server]:
        return [server for machine in self.machines() for server in self.servers_of(machine).values()]

    def servers_of(self, machine: Server) -> dict[int, Server]:
        """The running servers of a machine, by their groups."""
        return {group: self.fleet.server(machine, group) for group in children(machine) if group}

    def separate_proxies(self) -> list[Server]:
        return [self.shared_proxy, *self.own_proxies.values()]

    def processes(self) -> list[Process]:
        """All of Quorate's processes except the children of the supervisors."""
        return [*self.machines(), *self.separate_proxies(), self.backups.archiver]

    def add_application(self, application: Application) -> None:
        name = application.name
        url = urlsplit(self.fleet.tool("databases", "add", name, "--database", application.database, *application.limits).strip())
        self.passwords[name] = url.password or ""
        overwrite(self.password_file(name), self.passwords[name])
        listed = next(line.split() for line in self.fleet.first.call("ACL", "LIST") if line.split()[1] == name)
        self.rules[name] = " ".join(rule for rule in listed[2:] if not rule.startswith("$"))

    def create_user(self, user: str, rules: str) -> None:
        self.rules[user] = rules
        self.add_password(user)

    def add_password(self, user: str) -> None:
        """Gives the user another current password. Earlier passwords still work."""
        self.passwords[user] = secrets.token_hex(16)
        self.fleet.first.call(*self.user_command(user))
        overwrite(self.password_file(user), self.passwords[user])

    def user_command(self, user: str) -> list[str]:
        return ["ACL", "SETUSER", user, "on", f">{self.passwords[user]}", *self.rules[user].split()]

    def password_file(self, user: str) -> Path:
        return self.scope.directory / f"{user}.password"

    def login_flags(self, user: str) -> list[object]:
        return ["--user", user, "--password-file", self.password_file(user)]

    def settings_file(self, application: Application) -> Path:
        return self.scope.directory / f"{application.name}.json"

    def write_settings(self) -> None:
        """Gives the applications the current addresses and passwords. The PHP sites read them for each request."""
        for application in APPLICATIONS:
            settings = {
                "machines": [machine.address for machine in self.machines()],
                "proxy": self.own_proxies.get(application.name, self.shared_proxy).address,
                "authority": str(self.fleet.authority),
                "database": application.database,
                "user": application.name,
                "passwords": {user: self.passwords[user] for user in [application.name, *application.further_users]},
                "retry_seconds": RETRY_SECONDS,
                "ledgers": LEDGERS,
            }
            overwrite(self.settings_file(application), json.dumps(settings))

    def check(self) -> list[str]:
        """Checks the health of the cluster, the limit of the cache, the logs and the backups."""
        self.fleet.await_health()
        for process in self.processes():
            process.check_running()
        complaints = [f"{log.name} reports a panic" for log in self.scope.logs.iterdir() if "panicked" in log.read_text(errors="replace")]
        lines = [server.info("databases").get(f"database{CACHE.database}") for server in self.servers()]
        caches = [dict(part.split("=") for part in line.split(",")) for line in lines if line]
        if not any(int(cache["evicted_keys"]) for cache in caches):
            complaints.append("the cache has evicted no key")
        if (largest := max((int(cache["used_memory"]) for cache in caches), default=0)) > CACHE_EXCESS_MAX * CACHE_BYTES_MAX:
            complaints.append(f"the cache has {largest:,} bytes, but its limit is {CACHE_BYTES_MAX:,}")
        return complaints + self.backups.check()
