"""A release with an existing secret, and an archive in a bucket of SeaweedFS."""

from harness.others import start_s3
from harness.processes import Scope
from harness.steps import run

from pods.clients import Writer
from pods.cluster import INSTALL, Cluster
from pods.life import check_placement, restore
from pods.network import HOST


def test(cluster: Cluster) -> None:
    with Scope() as scope:
        use_bucket(cluster, scope)


def use_bucket(cluster: Cluster, scope: Scope) -> None:
    with cluster.step("install two groups with an existing secret and a bucket, and helm test"):
        cluster.create_secret("bucket", start_s3(scope, HOST))
        files = cluster.folder / "files"
        run(cluster.image.files / "usr/bin/quorate", "init", "unused", "--out", files)
        cluster.create_secret("keys", {name: (files / name).read_text() for name in ("cluster.key", "ca.crt", "admin-password")})
        cluster.follow_guide(INSTALL, "--set=groups=2,existingSecret=keys,archive.to=s3://backups/first,archive.existingSecret=bucket")
        cluster.use_secret("keys")
        check_placement(cluster, 3, 2)
        cluster.follow_guide("helm test quorate")
        cluster.writers = [writer := Writer("service", cluster.connect)]
    with cluster.step("a restore from the bucket, and a new archive"):
        times = restore(cluster, "s3://backups/first", "s3://backups/second")
        cluster.archived_point()
        check_placement(cluster, 3, 2)
    writer.stop()
    kept = writer.check(cluster.connect(), times)
    print(f"          {kept} writes from before the restored point in time and from after the restore, none lost")
