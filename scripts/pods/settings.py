"""Every setting of the server, given to the chart in `settings`."""

import json
import re
import shlex
from pathlib import Path

from harness.steps import attempt, require, run

from pods.cluster import INSTALL, UPGRADE, Cluster
from pods.containers import Process
from pods.control_plane import CORE, NAMESPACE, ZONES
from pods.node import Pod
from pods.steps import Json, refused

# For each setting that the chart accepts, a value other than its default. The chart must refuse all other settings.
EXAMPLES: dict[str, str | int | bool] = {
    "announce-stops": True,
    "client-memory-max": "64MiB",
    "cluster-listen": "0.0.0.0:7000",
    "disk-reserve": 0,
    "election-hold": "5s",
    "election-timeout": "500ms",
    "leader-zone": ZONES[0],
    "log-format": "json",
    "log-max": "64MiB",
    "log-tail": "1MiB",
    "max-connections": 1000,
    # Helm reads a number in a file as a float, and would print this one with an exponent.
    "memory-max": 1 << 30,
    "memory-policy": "allkeys-lru",
    "metrics-listen": "0.0.0.0:9100",
    "no-passwords": True,
    "pace-writes": False,
    "parallel-groups": True,
    "plain-clients": True,
    "proxy-threads": 2,
    "request-timeout": "8s",
    "require-tls": True,
    "scrub-interval": "12h",
    "sentinel-listen": "0.0.0.0:26379",
    "sentinel-names": "shop,cache",
    "socket-threads": "auto",
    "spread-leaders": False,
    "whole-database-0": True,
}
# The kinds of clusters, in which the server checks its settings by different rules.
KINDS = ["groups=1", "database0=spread,existingSecret=keys", "groups=2,existingSecret=keys"]
TEMPLATE = ["helm", "template", "quorate", "deploy/helm", "--no-hooks"]
# Values, and the number of threads that the chart gives to the proxy.
THREADS = {"cpu=500m": 1, "cpu=5999m": 1, "cpu=6": 2, "cpu=9.5": 3, "cpu=12000m": 4, "cpu=500": 64, "settings.proxy-threads=7": None}


def settings_of_binary(cluster: Cluster) -> list[str]:
    text = run(cluster.image.files / "usr/bin/quorate", "serve", "--help")
    names = re.findall(r"^ +--([a-z0-9-]+)", text, re.MULTILINE)
    require(set(EXAMPLES) <= set(names), f"the server lacks the settings {set(EXAMPLES) - set(names)}")
    return names


def validate(manifests: str) -> list[Json]:
    """The objects as the API server would store them."""
    text = run("kubectl", "create", "--dry-run=server", "--output=json", "--filename=-", text=manifests)
    return [json.loads(one) for one in re.split(r"(?<=\n}\n)", text) if one]


def check_in_pod(cluster: Cluster, objects: list[Json]) -> tuple[int, str]:
    """Runs the command of the first machine with `--check`, in its container. Returns the exit code and the output."""
    stored = [(f"{CORE}/{it['kind'].lower()}s", it) for it in objects if it["kind"] in ("ConfigMap", "Secret")]
    for path, described in stored:
        cluster.plane.ask("POST", path, described)
    template = next(it for it in objects if it["kind"] == "StatefulSet")["spec"]["template"]
    labels = {"apps.kubernetes.io/pod-index": "1", "topology.kubernetes.io/zone": ZONES[0]}
    pod = Pod(cluster.nodes, {"metadata": {"name": "quorate-1", "labels": labels}, "spec": template["spec"]})
    pod.volumes = {volume["name"]: pod.prepare(volume) for volume in pod.spec["volumes"]} | {"data": pod.share(pod.folder / "data")}
    # No service exists, so the DNS server does not know the machines.
    names = " ".join(f"quorate-{number}.quorate-servers.{NAMESPACE}.svc" for number in (1, 2, 3))
    (pod.folder / "hosts").write_text(f"{pod.network.address} {names}\n")
    (container,) = pod.spec["containers"]
    log = pod.folder / "check.log"
    code = Process(pod.launch(container | {"args": [*container["args"], "--check"]}), pod.folder / "root", log).parent.wait()
    pod.network.remove()
    for path, described in stored:
        cluster.plane.ask("DELETE", f"{path}/{described['metadata']['name']}")
    return code, log.read_text()


def is_accepted(cluster: Cluster, kind: str, name: str) -> bool:
    """Fails unless the server accepts this setting, or the chart says why it refuses the setting."""
    value = EXAMPLES.get(name, True)
    done = attempt(*TEMPLATE, f"--set={kind}", "--values=-", text=json.dumps({"settings": {name: value}}))
    if done.returncode:
        require(re.search(rf"refusals\.yaml.*: settings\.{name} ", done.stderr), f"settings.{name} is refused without a reason:\n{done.stderr}")
        return False
    require(name in EXAMPLES, f"the chart accepts settings.{name}. Refuse it in refusals.yaml, or add it to EXAMPLES in {__file__}")
    require(f"    {name} = {json.dumps(value)}\n" in done.stdout, f"settings.{name} does not reach the file of settings")
    code, said = check_in_pod(cluster, validate(done.stdout))
    require(code == 0, f"with {kind}, the chart accepts settings.{name}, but the server does not:\n{said}")
    return True


def check_derived_threads() -> None:
    for values, expected in THREADS.items():
        found = re.findall(r'QUORATE_PROXY_THREADS, value: "(\d+)"', run(*TEMPLATE, f"--set={KINDS[-1]},{values}"))
        require(found == ([str(expected)] if expected else []), f"with {values}, the proxy gets {found} threads")


def proxy_threads(cluster: Cluster) -> int:
    """The main thread of the proxy serves clients too, but has another name."""
    processes = Path(f"/proc/{cluster.process('quorate-1').pid()}/root/proc")
    names = attempt("cat", *processes.glob("[0-9]*/task/*/comm")).stdout.split()
    return names.count("clients") + 1


def test(cluster: Cluster) -> None:
    cluster.create_keys()
    names = settings_of_binary(cluster)
    accepted: set[str] = set()
    for kind in KINDS:
        with cluster.step(f"with {kind}, each of {len(names)} settings passes serve --check, or is refused with a reason"):
            accepted |= {name for name in names if is_accepted(cluster, kind, name)}
    require(accepted == set(EXAMPLES), f"the chart always refuses {set(EXAMPLES) - accepted}")
    with cluster.step("the threads of the proxy follow cpu"):
        check_derived_threads()
    with cluster.step("install two groups with a whole database 0, and six cores"):
        cluster.follow_guide(INSTALL, "--set=groups=2,settings.whole-database-0=true,cpu=6")
        cluster.use_secret("quorate")
        cluster.wait_until_healthy(3)
        # If database 0 were spread, these keys would be in different groups.
        cluster.connect().expect([], "SUNION", "a", "b")
        require(proxy_threads(cluster) == 2, f"the proxy has {proxy_threads(cluster)} threads")
        cluster.follow_guide("helm test quorate")
    with cluster.step("settings with which these machines would not start again are refused"):
        refused("that setting cannot change", *shlex.split(UPGRADE), "--set=settings.whole-database-0=false")
        refused("lacks the label", *shlex.split(UPGRADE), f"--set=settings.leader-zone={ZONES[0]}")
