"""A real cluster with its agent, telemetry, console, chat and Prometheus. QUORATE_PROGRAM is the binary."""

import contextlib
import glob
import http.server
import json
import os
import shutil
import signal
import threading
import time
import tomllib
import urllib.parse
from pathlib import Path
from typing import Any

from rig import HTTP_ERRORS, REPLICAS, REPOSITORY, Cluster, fetch, make_directory, post_json

PAGE_AFTER = 10
COUNTERS = ("arrivals", "work", "completions")
ENGINE_ERROR = "403 Forbidden: <b>@here</b> may not edit pools"

ACTUATOR = f"""#!/bin/sh
case $2 in
  read) cat "engine/$1" ;;
  apply)
    [ "$1" != refused ] || {{ echo '{ENGINE_ERROR}' >&2; exit 1; }}
    sed 's/.*"desired":\\({{[^}}]*}}\\).*/\\1/' >"engine/$1.new" && mv "engine/$1.new" "engine/$1" ;;
esac
"""

AGENT = """root_file = "data/root.json"
key_file = "data/agent/agent.key"
state_dir = "state"
owner = "owner-0"
replicas = REPLICAS

[[engine]]
name = "scripts"

[[engine.target]]
id = "{kind}/{name}"
command = ["./engine.sh", "{target.name}"]
"""


def read_policies(name: str) -> str:
    return Path(__file__).with_name(name).read_text()


def targets_of(policies: str) -> list[str]:
    return [target["id"] for target in tomllib.loads(policies)["target"]]


class World(Cluster):
    """Uses twelve ports. `depths` has the value that is sent for each series, if any.

    A list has one value for each second, and repeats.
    """

    def __init__(self, policies: str, size: int, base_port: int) -> None:
        program = Path(os.environ["QUORATE_PROGRAM"]).resolve()
        super().__init__(program, make_directory("health"), base_port)
        self.callback(shutil.rmtree, self.directory)
        self.names = REPLICAS[:size]
        self.replicas = [self.url(name) for name in self.names]
        self.environment |= {"QUORATE_REPLICAS": ",".join(self.replicas), "QUORATE_ROOT": "data/root.json"}
        self.policies = policies
        self.targets = targets_of(policies)
        self.depths: dict[str, int | list[int | None] | None] = {}
        self.total = 0
        self.rare_export_due = 0
        self.sends_rejected_points = False
        self.chat: list[str] = []
        self.prometheus = f"127.0.0.1:{base_port + 10}"
        self.console = ""

    def start_all(self) -> None:
        self.replace_file("policies.toml", self.policies)
        size, port = f"--replicas={len(self.names)}", f"--base-port={self.base_port}"
        self.run("init", "--dir=data", "--policy=policies.toml", "--one-agent", size, port)
        self.start_chat()
        for name in self.names:
            self.set_clock(name, 0)
            self.start_replica(name)
        for name in self.names:
            self.wait_for_readyz(name)
        (self.directory / "engine").mkdir()
        for kind, name in (target.split("/") for target in self.targets):
            self.set_state(name, {"kind": "slots", "slots": 2} if kind == "pool" else {"kind": "running"})
        (self.directory / "engine.sh").write_text(ACTUATOR)
        (self.directory / "engine.sh").chmod(0o755)
        (self.directory / "agent.toml").write_text(AGENT.replace("REPLICAS", json.dumps(self.replicas)))
        self.start_agent()
        self.start_telemetry()
        self.start_prometheus()
        self.start_other("console", self.program, "console", "--output=jsonl")
        self.wait_until(lambda: self.log("console").endswith("\n"), "the console")
        self.console = json.loads(self.log("console"))["url"]

    def start_chat(self) -> None:
        """Gives the first replica a webhook."""
        messages = self.chat

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["content-length"])))
                messages.extend(body["text"].splitlines())
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        server = self.enter_context(http.server.HTTPServer(("127.0.0.1", self.base_port + 11), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        config = self.data / "replicas/r0/replica.toml"
        config.with_name("webhook.url").write_text(f"http://127.0.0.1:{self.base_port + 11}/")
        settings = 'webhook_url_file = "webhook.url"\nwebhook_shadow_plans = true\n'
        config.write_text(settings + config.read_text())

    def start_replica(self, name: str) -> None:
        libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        assert libraries, "libfaketime is missing; `scripts/setup test` installs it"
        self.start(
            name,
            "run",
            f"--config=data/replicas/{name}/replica.toml",
            f"--page-after={PAGE_AFTER}s",
            LD_PRELOAD=libraries[0],
            FAKETIME_TIMESTAMP_FILE=str(self.directory / f"{name}.clock"),
            FAKETIME_CACHE_DURATION="1",
            FAKETIME_DONT_FAKE_MONOTONIC="1",
        )
        self.write_scrape_targets()

    def kill(self, *names: str) -> None:
        """Kills replicas, which also leave the scrape targets as pods do."""
        for name in names:
            self.stop(name, signal.SIGKILL)
        self.write_scrape_targets()

    def running(self) -> list[str]:
        return [name for name in self.names if name in self.processes]

    def replace_file(self, name: str, text: str) -> None:
        new = self.directory / f"{name}.tmp"
        new.write_text(text)
        new.replace(self.directory / name)

    def set_clock(self, name: str, seconds_ahead: int) -> None:
        self.replace_file(f"{name}.clock", f"+{seconds_ahead}\n")

    def set_state(self, name: str, state: object) -> None:
        self.replace_file(f"engine/{name}", json.dumps(state))

    def start_agent(self) -> None:
        self.start("agent", "agent", "run", "--config=agent.toml")

    def operate(self, *arguments: str) -> None:
        self.run(*arguments, "--operator-key=data/operators/operator-0.key")

    def start_telemetry(self) -> None:
        ended = threading.Event()

        def send() -> None:
            while not ended.wait(1):
                self.send_samples()

        sender = threading.Thread(target=send)
        sender.start()
        self.callback(sender.join)
        self.callback(ended.set)

    def value_of(self, name: str, usual: int | None) -> int | None:
        value = self.depths.get(name, usual)
        return value[int(time.time()) % len(value)] if isinstance(value, list) else value

    def send_samples(self) -> None:
        now = int(time.time() * 1000)

        def sample(name: str, kind: str, value: int | None, **more: object) -> dict[str, object]:
            return {"name": name, "at_ms": now, "value": value, "kind": kind, **more}

        gauges = [target.split("/")[1] for target in self.targets]
        # A series that only a template would read is reported as unprotected.
        gauges += [name for name in ("gauge", "confirmed", "witness") if f'of = "{name}"' in self.policies]
        jobs = [sample("depth", "gauge", self.value_of(name, 0), attributes={"of": name}) for name in gauges]
        # Each second, one job arrives and one that took a second completes.
        jobs += [sample(name, "increase", self.value_of(name, 1)) for name in COUNTERS]
        jobs.append(sample("events", "increase", self.value_of("events", None)))
        jobs.append(sample("once", "counter", self.value_of("once", None), start_ms=now - 500))
        if (rise := self.value_of("total", 0)) is not None:
            self.total += rise
            jobs.append(sample("total", "counter", self.total))
        if self.sends_rejected_points:
            jobs.append(sample("unread", "gauge", 1, at_ms=now + 3_600_000))
        self.post("jobs", jobs)
        sources = ["batch", "nightly"]
        # This source exports less often than `longest_hold`.
        if now >= self.rare_export_due:
            self.rare_export_due = now + 7_500
            sources.append("rare")
        for source in sources:
            if (failures := self.value_of(source, 0)) is not None:
                self.post(
                    source, [sample("up", "gauge", 1), sample("failures", "increase", failures or None)]
                )

    def post(self, source: str, samples: list[dict[str, object]]) -> None:
        samples = [sample for sample in samples if sample["value"] is not None]
        for url in self.replicas if samples else []:
            with contextlib.suppress(*HTTP_ERRORS):
                post_json(f"{url}/v1/samples", {"source": source, "samples": samples}, timeout=1)

    def write_scrape_targets(self) -> None:
        addresses = [self.addresses[name] for name in self.running()]
        self.replace_file("scraped.json", json.dumps([{"targets": addresses}]))

    def start_prometheus(self) -> None:
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(REPOSITORY / "dashboards/alerts.yml")],
            "scrape_configs": [{"job_name": "quorate", "file_sd_configs": [{"files": ["scraped.json"]}]}],
        }
        self.replace_file("prometheus.yml", json.dumps(config))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
        self.start_other("prometheus", "prometheus", *flags, f"--web.listen-address={self.prometheus}")
        self.wait_until(lambda: fetch(f"http://{self.prometheus}/-/ready"), "Prometheus")

    def alert_names(self, query: str) -> set[str]:
        body = fetch(f"http://{self.prometheus}/api/v1/query?{urllib.parse.urlencode({'query': query})}")
        assert body is not None, f"Prometheus did not answer {query}"
        return {series["metric"]["alertname"] for series in json.loads(body)["data"]["result"]}
