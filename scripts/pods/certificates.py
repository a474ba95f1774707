"""Clients change to certificates, while the probes, the jobs and the archiver keep working."""

import re
import socket
import ssl
from pathlib import Path

from harness.client import Client
from harness.steps import require, run, wait_until

from pods.chart import FOREIGN_KINDS, check_monitoring, define_foreign_kinds
from pods.clients import Writer, encrypt
from pods.cluster import SERVICE_NAME, UPGRADE, Cluster
from pods.life import install_with_archive, restore
from pods.network import DOMAIN

OFFER = f"{UPGRADE} --set tls.clients.existingSecret=clients --set tls.clients.user=cn --set tls.clients.optional=true"
DEMAND = f"{UPGRADE} --set tls.clients.optional=false"


def issue(cluster: Cluster, user: str) -> Path:
    """A certificate from an authority that has nothing to do with the cluster."""
    quorate, key, folder = cluster.image.files / "usr/bin/quorate", cluster.folder / "foreign.key", cluster.folder / user
    if not key.exists():
        run(quorate, "certs", "init", key)
    run(quorate, "certs", "client", user, "--cluster-key", key, "--out", folder)
    return folder


def user_of(cluster: Cluster, certificate: Path | None) -> str:
    """The user of a client that sends no password, or else its error."""
    stream = socket.create_connection((cluster.services.address_of(f"quorate.{DOMAIN}"), 6379), timeout=10)
    try:
        with Client(encrypt(stream, cluster.authority, SERVICE_NAME, certificate)) as client:
            return str(client.ask("ACL WHOAMI"))
    except (ssl.SSLError, ConnectionError):
        return "no connection"
    except OSError as error:
        return str(error)


def has_key_of_machine(cluster: Cluster) -> bool:
    return any(cluster.pod("deployment/quorate-archive").volumes["files"].glob("*.key"))


def check_tools(cluster: Cluster) -> None:
    cluster.follow_guide("helm test quorate")
    cluster.archived_point()
    run("kubectl", "create", "job", "verify", "--from=cronjob/quorate-verify")
    wait_until("the verification succeeds", lambda: cluster.get("job/verify")["status"].get("succeeded"), every=1)
    wait_until("status shows it", lambda: re.search(r"Last verified data: \d", cluster.status()), every=1)


def check_jobs(cluster: Cluster) -> None:
    """Runs the jobs that grow, shrink and restore."""
    cluster.follow_guide(UPGRADE, "--set=machines=4")
    cluster.follow_guide(UPGRADE, "--set=machines=3")
    writer = Writer("service", cluster.connect)
    writer.wait_for_writes()
    times = restore(cluster, "first", "second")
    cluster.archived_point()
    writer.stop()
    writer.check(cluster.connect(), times)


def test(cluster: Cluster) -> None:
    shop, prometheus = issue(cluster, "shop"), issue(cluster, "prometheus")
    cluster.follow_guide('kubectl create secret generic clients --from-file=ca.crt="$AUTHORITY"', AUTHORITY=str(shop / "ca.crt"))
    cluster.create_secret("scraper", {name: (prometheus / name).read_text() for name in ("tls.crt", "tls.key")})
    define_foreign_kinds(cluster, FOREIGN_KINDS)
    with cluster.step("install one group with the generated secret"):
        install_with_archive(cluster, 1, "--set=verification.schedule=@yearly")
        cluster.connect().ask("ACL SETUSER shop on +acl|whoami")
    with cluster.step("certificates are optional"):
        cluster.follow_guide(OFFER)
        cluster.wait_until_healthy(3)
        require(user_of(cluster, shop) == "shop", f"a client with a certificate gets: {user_of(cluster, shop)}")
        require("NOAUTH" in user_of(cluster, None), f"a client without a certificate gets: {user_of(cluster, None)}")
        require(not has_key_of_machine(cluster), "the archiver could join the cluster")
        cluster.follow_guide("helm test quorate")
    cluster.certificate = shop
    with cluster.step("certificates are demanded"):
        cluster.follow_guide(DEMAND)
        cluster.wait_until_healthy(3)
        require([user_of(cluster, it) for it in (shop, None)] == ["shop", "no connection"], "the machines demand no certificate")
    with cluster.step("helm test, the archiver, the verification and Prometheus"):
        check_tools(cluster)
        check_monitoring(cluster, "--set=monitoring.existingCertificate=scraper")
    with cluster.step("delete the cluster, and install two groups with a cluster key, which demand certificates"):
        cluster.follow_guide("helm uninstall quorate")
        cluster.follow_guide("kubectl delete pvc,secret,configmap,job,pod --selector app.kubernetes.io/instance=quorate")
        run("kubectl", "delete", "pvc/archives")
        cluster.create_keys()
        values = "--set=existingSecret=keys,tls.clients.existingSecret=clients,tls.clients.user=cn,verification.schedule=@yearly"
        install_with_archive(cluster, 2, values, secret="keys")
        cluster.connect().ask("ACL SETUSER shop on +acl|whoami")
        require([user_of(cluster, it) for it in (shop, None)] == ["shop", "no connection"], "the proxies demand no certificate")
    with cluster.step("helm test, the archiver and the verification"):
        check_tools(cluster)
    with cluster.step("four machines and back, and a restore"):
        check_jobs(cluster)
