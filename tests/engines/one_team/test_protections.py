"""Checks that a team's protections fail closed, and that its backup can be restored, with a mock Airflow.

Set OTHER_POSTGRES to the programs of another major version to restore across versions in both directions.
"""

import gzip
import os
import shutil
import socket
import subprocess
import sys
import unittest

from engine import PASSWORD, Airflow, Handler
from rig import REPOSITORY

sys.path.append(str(REPOSITORY / "tests/ci/paging"))
from deployment import deploy

BASE_PORT = int(os.environ.get("QUORATE_BASE_PORT", "24700"))
DEFAULT_EXCEPTION = '"airflow/pool/default_pool"'


class ReadOnlyHandler(Handler):
    def answer(self):
        answer = super().answer()
        return (403, {"detail": "Forbidden"}) if self.command == "PATCH" else answer


class Protections(unittest.TestCase):
    def test_from_init_to_a_restore(self):
        """The steps share one deployment, because its start takes a while."""
        with deploy("protections", BASE_PORT) as self.cluster:
            self.team = self.cluster.directory / "team"
            self.cluster.environment["QUORATE_DIR"] = str(self.team)
            del self.cluster.environment["QUORATE_REPLICAS"]
            self.init()
            self.assertIn("`quorate up` is not running", self.cluster.attempt("status").stderr)
            self.up()
            self.check_read_only_login()
            self.check_names()
            self.check_empty_file()
            self.check_backups()

    def init(self):
        cluster = self.cluster
        airflow = Airflow(BASE_PORT + 10, "http://127.0.0.1:1", ["orders", "broken"])
        cluster.callback(airflow.server_close)
        cluster.callback(airflow.shutdown)
        airflow.RequestHandlerClass = ReadOnlyHandler
        # The last two have the same name in Airflow's metrics, which the remedies do not read.
        for pool in ("warehouse db", "db prod", "db_prod"):
            airflow.objects["pools"][pool] = {"name": pool, "slots": 4}
        url = airflow.url.replace("//", f"//ada:{PASSWORD.replace(' ', '%20')}@")
        with socket.create_server(("127.0.0.1", BASE_PORT + 1)):
            output = cluster.run("init", "--engine=airflow", f"--url={url}", f"--base-port={BASE_PORT}")
        self.assertIn(f"port {BASE_PORT + 1} is in use", output)
        self.assertIn("airflow/pool/*: the login may not change them", output)
        self.assertNotIn("horse", output + (self.team / "agent.toml").read_text())

    def up(self):
        """Waits for a pool and for a DAG, because each kind of object becomes a target separately."""

        def has_targets():
            status = self.cluster.attempt("status", "--details").stdout
            names = ("pool/warehouse_db-", "pool/db_prod-", "dag/orders")
            return all(f"airflow/{name}" in status for name in names)

        self.cluster.start("up", "up")
        self.cluster.wait_until(has_targets, "the targets")

    def check_read_only_login(self):
        agent_check = ("agent", "check", f"--config={self.team}/agent.toml")
        for command in (agent_check, ("doctor",), ("policy", "enable", "pool-size", "--timeout=90s")):
            self.assertIn("the login may not change them", self.cluster.attempt(*command).stdout, command)

    def check_names(self):
        cluster, policy = self.cluster, self.team / "policy.toml"
        starter = policy.read_text()
        for pool in ("warehouse db", "db prod", "db_prod"):
            cluster.run("stop", f"--target=airflow/pool/{pool}")
        self.assertIn("did you mean", cluster.attempt("stop", "--target=airflow/dag/order").stderr)

        policy.write_text(starter.replace(DEFAULT_EXCEPTION, '"airflow/pool/warehouse_db"'))
        self.assertEqual(cluster.attempt("check", "--strict").returncode, 78)
        for command in (("check",), ("policy", "diff"), ("policy", "apply"), ("status",)):
            self.assertIn(
                "did you mean airflow/pool/warehouse_db-", cluster.attempt(*command).stdout, command
            )

        policy.write_text(starter.replace(DEFAULT_EXCEPTION, '"airflow/pool/warehouse db"'))
        self.assertNotIn("matches no", cluster.run("policy", "apply"))
        self.assertIn("airflow/pool/warehouse_db-", cluster.run("policy", "show"))

    def check_empty_file(self):
        self.cluster.write("empty.toml", "")
        refusal = self.cluster.attempt("policy", "apply", "empty.toml")
        self.assertEqual(refusal.returncode, 4, refusal.stderr)
        self.assertIn("no policies and no targets", refusal.stderr)

    def check_backups(self):
        cluster = self.cluster
        piped = subprocess.run(
            [os.path.abspath(cluster.program), "backup", "-"], env=cluster.environment, capture_output=True
        )
        self.assertEqual(piped.returncode, 0, piped.stderr)
        self.assertIn(b"watch/", piped.stdout)
        # The name does not say that it is compressed.
        (cluster.directory / "piped").write_bytes(gzip.compress(piped.stdout))
        cluster.stop("up")
        if other := os.environ.get("OTHER_POSTGRES"):
            self.restore_across_versions(other)
            return
        cluster.write("lost.url", "postgres://quorate@127.0.0.1:1/quorate")
        output = self.restore("piped", "--database-url-file=lost.url")
        self.assertIn("the history is missing", output)
        for name in ("owner.key", "policy.toml", "watch.toml", "unloaded-history.dump"):
            self.assertTrue((self.team / name).exists(), name)

    def restore(self, archive, *flags):
        shutil.rmtree(self.team)
        return self.cluster.run("restore", archive, *flags)

    def restore_across_versions(self, other):
        cluster, own_path = self.cluster, self.cluster.environment["PATH"]
        # The first programs run the server, and the others only offer their pg_restore.
        for archive, path in (("piped", f"{other}:{own_path}"), ("back.tar.gz", f"{own_path}:{other}")):
            cluster.environment["PATH"] = path
            self.assertNotIn("history is missing", self.restore(archive))
            print("restored into Postgres", (self.team / "postgres/cluster/PG_VERSION").read_text(), end="")
            self.up()
            cluster.wait_until(
                lambda: "warehouse_db-" in cluster.attempt("history").stdout, "the old history"
            )
            if archive == "piped":
                cluster.run("backup", "back.tar.gz")
            cluster.stop("up")
