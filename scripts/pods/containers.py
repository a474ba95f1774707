"""Images, and the process of a container in its own namespaces."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from harness.steps import Failed, attempt, run

from pods.steps import Json


class Image:
    """The unpacked files and the settings of an image."""

    def __init__(self, archive: Path, folder: Path) -> None:
        self.files = folder
        with tarfile.open(archive) as image:

            def member(name: str) -> IO[bytes]:
                file = image.extractfile(name)
                if file is None:
                    raise Failed(f"{archive} is not an image: {name} is not a file")
                return file

            def blob(described: Json) -> IO[bytes]:
                return member("blobs/sha256/" + described["digest"].removeprefix("sha256:"))

            manifest = json.load(blob(json.load(member("index.json"))["manifests"][0]))
            for layer in manifest["layers"]:
                with tarfile.open(fileobj=blob(layer), mode="r:gz") as files:
                    files.extractall(folder, numeric_owner=True)
            self.settings: Json = json.load(blob(manifest["config"]))["config"]
        self.version: str = self.settings["Labels"]["org.opencontainers.image.version"]


@dataclass
class Mount:
    source: Path
    target: str
    is_read_only: bool


@dataclass
class Launch:
    """Everything that is needed to start a container."""

    image: Image
    command: list[str]
    environment: dict[str, str]
    mounts: list[Mount]
    host_name: str
    network: str
    user: int
    group: int


class Process:
    """The first process of a container. Its root is read-only, and it has no privileges."""

    def __init__(self, launch: Launch, root: Path, log: Path) -> None:
        self.launch = launch
        self.identity = [f"--setuid={launch.user}", f"--setgid={launch.group}"]
        if not root.exists():
            run("cp", "--archive", "--link", launch.image.files, root)
        (root / "proc").mkdir(exist_ok=True)
        devices = [Mount(Path(f"/dev/{name}"), f"/dev/{name}", False) for name in ("null", "random", "urandom")]
        commands = [["mount", "--bind", "-o", "ro", str(root), str(root)], ["mount", "-t", "proc", "proc", f"{root}/proc"]]
        for mount in [*devices, *launch.mounts]:
            target = root / mount.target.lstrip("/")
            (target if mount.source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            target.touch()
            commands.append(["mount", "--bind", "-o", "ro" if mount.is_read_only else "rw", str(mount.source), str(target)])
        commands.append(["hostname", launch.host_name])
        variables = [f"{name}={value}" for name, value in launch.environment.items()]
        enter = ["unshare", f"--root={root}", f"--wd={launch.image.settings['WorkingDir']}", *self.identity]
        commands.append(["exec", "setpriv", "--no-new-privs", "env", "-i", *variables, *enter, *launch.command])
        isolate = ["nsenter", f"--net={launch.network}", "unshare", "--mount", "--uts", "--pid", "--fork"]
        with open(log, "ab") as output:
            command = [*isolate, "sh", "-c", " && ".join(map(shlex.join, commands))]
            self.parent = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def exit_code(self) -> int | None:
        return self.parent.poll()

    def pid(self) -> int | None:
        """`None` shortly after the start, and after the end."""
        found = attempt("pgrep", "-P", self.parent.pid).stdout
        return int(found) if found and self.exit_code() is None else None

    def send(self, number: signal.Signals) -> None:
        if pid := self.pid():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def execute(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        """Does what `kubectl exec` does."""
        enter = ["nsenter", f"--target={self.pid()}", "--mount", "--uts", "--net", "--pid", "--root", "--wd"]
        return attempt(*enter, *self.identity, *command, env=self.launch.environment)
