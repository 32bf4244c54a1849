"""Runs the blocks of docs/scale.md against a private Postgres server with TLS."""

import os
import shutil
import subprocess
import time

import grafana
import page
import rig

PORT = "25432"
POLICY = """
[[policy]]
name = "backlog"
series = { name = "airflow.pool.scheduled_slots" }
statistic = "last"
when = { above = 20, until = 5, for = "30s" }
"""


class Scale(page.PageTest):
    page = "scale.md"

    def start_postgres(self):
        # Postgres refuses to run as root.
        user = "nobody" if os.geteuid() == 0 else None
        self.shell(
            "mkdir server && openssl req -x509 -newkey rsa:2048 -nodes -keyout server/tls.key -out ca.crt"
            " -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        )
        server = self.directory / "server"
        for path in (server, server / "tls.key"):
            shutil.chown(path, user or os.geteuid())

        def run(program, *arguments):
            command = [grafana.postgres_program(program), "--pgdata=data", *arguments]
            subprocess.run(command, cwd=server, user=user, check=True, stdout=subprocess.DEVNULL)

        run("initdb", "--username=postgres", "--auth-local=trust", "--auth-host=scram-sha-256", "--no-sync")
        tls = f"-c ssl=on -c ssl_cert_file={self.directory}/ca.crt -c ssl_key_file={server}/tls.key"
        run("pg_ctl", "start", "--log=log", "-o", f"-k {server} -p {PORT} -c fsync=off {tls}")
        self.addCleanup(run, "pg_ctl", "stop", "--mode=immediate")
        self.environment |= {"PGHOST": str(server), "PGPORT": PORT, "PGUSER": "postgres"}

    def test_page(self):
        self.start_postgres()
        # Without a terminal, psql reads the passwords from its standard input.
        typed = "printf 'secret\\n%.0s' 1 2 3 4 | setsid --wait psql postgres --command"
        self.run_block("create.sql", {"psql postgres --command": typed})

        (self.directory / "policy.toml").write_text(POLICY)
        self.shell("quorate init --dir cluster --replicas 1 --policy policy.toml")
        replica = self.directory / "cluster/replicas/r0"
        own = {"PASSWORD": "secret", "db.example": f"localhost:{PORT}", "/etc/quorate": str(self.directory)}
        (replica / "database.url").write_text(self.substitute(self.block("postgres://"), own))
        (replica / "database.url").chmod(0o600)
        lines = (replica / "replica.toml").read_text().splitlines(keepends=True)
        others = "".join(line for line in lines if not line.startswith("database_"))
        before = 'database_url_file = "database.url"\n'
        self.save("database_keep_days", "cluster/replicas/r0/replica.toml", before, others)
        self.start(f"quorate run --config {replica}/replica.toml", "replica.log")
        rig.wait_until(lambda: rig.fetch("http://127.0.0.1:7101/readyz") is not None, "the replica to start")

        self.save("dashboard_values", "query.sql")

        def has_row():
            sample = {"name": "airflow.pool.scheduled_slots", "kind": "gauge", "value": 7}
            body = {"source": "airflow", "samples": [sample | {"at_ms": int(time.time() * 1000)}]}
            rig.post_json("http://127.0.0.1:7101/v1/samples", body)
            return "|7" in self.shell("sleep 2; psql -U grafana -At -f query.sql quorate")

        rig.wait_until(has_row, "a row that the read-only role can query", 180)
        self.finish()
