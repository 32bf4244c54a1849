"""Runs the blocks of docs/telemetry.md."""

import re

import page
import rig

SCRAPE_ITSELF = """
scrape_configs:
  - { job_name: app, scrape_interval: 1s, static_configs: [{ targets: ["127.0.0.1:9090"] }] }
  - { job_name: unlisted, scrape_interval: 1s, static_configs: [{ targets: ["127.0.0.1:9090"] }] }
global:
  external_labels: { replica: first }
"""
CREATE_CLUSTER = """
quorate key new replica.key owner.key operator.key relay.key
quorate cluster draft draft.toml --party acme --owner owner.key --operator ada=operator.key \\
    --replica 127.0.0.1:7100=replica.key --api 127.0.0.1:7200
quorate cluster draft draft.toml --policy queue.toml --party acme --relay nightly-etl=relay.key.pub
fingerprint=$(quorate root show draft.toml | sed -n 's/^fingerprint: //p')
quorate root sign draft.toml --owner-key owner.key --root root.json --fingerprint "$fingerprint"
quorate join draft.toml --root root.json --dir .
quorate profile new --root root.json --operator-key operator.key
"""


class Telemetry(page.PageTest):
    page = "telemetry.md"

    def test_page(self):
        self.save("queue-deep", "queue.toml", before=self.block("ha_labels").text)
        self.check_formats()
        self.check_relay()
        self.not_tested("otlphttp/a", "--kafka-brokers")
        self.finish()

    def keep_posting(self, seconds_behind=0):
        now = "$(date +%s%3N)"
        script = self.block("/v1/samples").text.replace(now, f"$(({now} - {1000 * seconds_behind}))")
        return self.start(f"set +e; while sleep 1; do\n{script}done", "script.log")

    def check_formats(self):
        faster = {"quorate dev": "quorate dev --speed 3 --ready-file ready.json"}
        # `--speed` divides the policy's duration.
        self.expect_instead("at least 100 for 30 s", "at least 100 for 10 s")
        cluster = self.start_block("quorate dev", "dev.log", faster)
        rig.wait_until((self.directory / "ready.json").exists, "the cluster to start")
        self.run_block("/v1/samples")
        script = self.keep_posting()
        self.poll_block("quorate why")
        self.assertIn("queue_depth", self.run_block("/v1/series"))

        self.save("remote_write", "prometheus.yml", after=SCRAPE_ITSELF)
        prometheus = self.start(
            "prometheus --config.file=prometheus.yml --storage.tsdb.path=tsdb"
            " --web.listen-address=127.0.0.1:9090",
            "prometheus.log",
        )

        def list_series():
            return rig.fetch("http://127.0.0.1:7101/v1/series") or ""

        rig.wait_until(lambda: '"source":"app","name":"up"' in list_series(), "remote write")
        self.assertNotIn('"source":"unlisted"', list_series())
        self.assertNotIn('"replica":"first"', list_series())
        self.save("[[query]]", "watch.toml")
        watcher = self.start_block("quorate watch", "watch.log")
        # The watcher posts nothing until Prometheus has run for five minutes.
        rig.wait_until(lambda: '"name":"failures_per_minute"' in list_series(), "the query's gauge", 420)
        page.interrupt(watcher)
        page.interrupt(prometheus)

        page.interrupt(script)
        script = self.keep_posting(seconds_behind=120)
        self.poll_block("status --details", codes=range(256))
        page.interrupt(script)
        page.interrupt(cluster)

    def check_relay(self):
        """Creates another cluster, because the root of `quorate dev` has no API addresses."""
        self.shell(CREATE_CLUSTER)
        self.start("quorate run --config replica.toml", "replica.log")
        relay = self.start_block("--queue relay-queue", "relay.log")
        self.keep_posting()

        def status():
            return self.shell("quorate status --details", range(256))

        why = "quorate why queue-deep"
        rig.wait_until(lambda: "at least 12" in self.shell(why, range(256)), "samples through the relay")
        page.interrupt(relay)
        found = rig.wait_until(lambda: re.search(r"\b[0-9a-f]{16}\b", status()), "the relay's ID")
        self.run_block("--forget", {"3f9c0a1b52d7e864": found[0]})
        rig.wait_until(lambda: found[0] not in status(), "the relay to be forgotten")
