"""A release with an existing secret, and an archive in a bucket of SeaweedFS."""

import re

from harness.others import start_s3
from harness.processes import Scope
from harness.steps import require, run, wait_until

from pods.clients import Writer
from pods.cluster import INSTALL, Cluster
from pods.life import check_placement, restore
from pods.network import IPV4

YEARLY = "--set=verification.schedule=@yearly"


def test(cluster: Cluster) -> None:
    with Scope() as scope:
        use_bucket(cluster, scope)


def use_files(cluster: Cluster, access: dict[str, str]) -> str:
    """Returns the values with which the pods read the keys from a file. Nothing gives a role to the service account."""
    keys = "".join(f"{name.lower()} = {access[name]}\n" for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"))
    cluster.create_secret("bucket-files", {"credentials": f"[default]\n{keys}"})
    cluster.follow_guide("kubectl create serviceaccount archiver")
    variables = {"AWS_ENDPOINT_URL": access["AWS_ENDPOINT_URL"], "AWS_SHARED_CREDENTIALS_FILE": "/etc/bucket/credentials"}
    values = ["existingSecret=", "existingFiles=bucket-files", "serviceAccount=archiver"]
    values += [f"variables.{name}={value}" for name, value in variables.items()]
    return "--set=" + ",".join(f"archive.{value}" for value in values)


def check_accounts(cluster: Cluster) -> None:
    pods = [pod for pod in list(cluster.nodes.pods.values()) if pod.spec["serviceAccountName"] == "archiver"]
    users = {pod.metadata["labels"]["app.kubernetes.io/component"] for pod in pods}
    require(users == {"archive", "restore"}, f"the pods with the role are {users}")


def use_bucket(cluster: Cluster, scope: Scope) -> None:
    with cluster.step("install two groups with an existing secret and a bucket, and helm test"):
        cluster.create_secret("bucket", access := start_s3(scope, IPV4.host))
        cluster.create_keys()
        cluster.follow_guide(INSTALL, "--set=groups=2,existingSecret=keys,archive.to=s3://backups/first,archive.existingSecret=bucket", YEARLY)
        cluster.use_secret("keys")
        check_placement(cluster, 3, 2)
        cluster.follow_guide("helm test quorate")
        cluster.writers = [writer := Writer("service", cluster.connect)]
    with cluster.step("the scheduled verification reads the bucket, and the cluster records it"):
        cluster.archived_point()
        run("kubectl", "create", "job", "verify", "--from=cronjob/quorate-verify")
        wait_until("the verification succeeds", lambda: cluster.get("job/verify")["status"].get("succeeded"), every=1)
        wait_until("status shows it", lambda: re.search(r"Last verified data: \d", cluster.status()), every=1)
    with cluster.step("a restore from the bucket, and a new archive, with a service account and a file of credentials"):
        times = restore(cluster, "s3://backups/first", "s3://backups/second", use_files(cluster, access))
        cluster.archived_point()
        check_accounts(cluster)
        check_placement(cluster, 3, 2)
    writer.stop()
    kept = writer.check(cluster.connect(), times)
    print(f"          {kept} writes from before the restored point in time and from after the restore, none lost")
