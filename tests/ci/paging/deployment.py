"""A cluster whose replica r0 pages mocks, and a sender of gauges that makes its policies page."""

import contextlib
import json
import os
import shutil
import signal
import threading
import time
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypeVar

from mocks import Chat, PagerDuty, Service
from rig import HTTP_ERRORS, Cluster, fetch, make_directory, post_json

S = TypeVar("S", bound=Service)

# Resolved on import, because a test can change the current directory.
PROGRAM = Path(os.environ["QUORATE_PROGRAM"]).resolve()
CYCLE = '[cycle]\nwindow = "1s"\nstale_after = "15s"\n'
GOOD, BAD = 0, 100


def gauge_policies(*names: str) -> str:
    """Returns policies that each page while the gauge of the same name is `BAD`."""
    return "".join(
        f'[[policy]]\nname = "{name}"\npage = true\nseries = {{ source = "app", name = "{name}" }}\n'
        'statistic = "last"\nwhen = { above = 50, until = 10 }\n'
        for name in names
    )


class Deployment(Cluster):
    """Uses 20 ports from `base_port`. The mocks and Alertmanager get the second ten."""

    def __init__(self, directory: Path, base_port: int) -> None:
        super().__init__(PROGRAM, directory, base_port)
        self.spare_ports = iter(range(base_port + 10, base_port + 19))
        self.config = self.data / "replicas/r0/replica.toml"
        self.ingest_url = self.url("r0")
        # Without this, commands would use the ports of the developer's own `quorate dev`.
        self.environment["QUORATE_REPLICAS"] = self.ingest_url
        self.services: list[Service] = []
        self.gauges: dict[str, int] = {}
        closed = threading.Event()
        self.callback(closed.set)
        threading.Thread(target=self.export, args=[closed], daemon=True).start()

    def export(self, closed: threading.Event) -> None:
        while not closed.wait(1):
            common = {"kind": "gauge", "at_ms": int(time.time() * 1000)}
            if samples := [
                common | {"name": name, "value": value} for name, value in dict(self.gauges).items()
            ]:
                with contextlib.suppress(*HTTP_ERRORS):
                    post_json(f"{self.ingest_url}/v1/samples", {"source": "app", "samples": samples}, 2)

    def create(self, policies: str, page_after: str = "5s", longest_hold: str = "6s") -> None:
        self.write("policies.toml", f'{CYCLE}longest_hold = "{longest_hold}"\n{policies}')
        flags = ["--replicas=1", f"--base-port={self.base_port}", "--one-agent"]
        self.run("init", "--dir=data", "--policy=policies.toml", *flags)
        self.configure(f'page_after = "{page_after}"')
        self.environment["QUORATE_ROOT"] = "data/root.json"
        self.environment["QUORATE_OPERATOR_KEY"] = "data/operators/operator-0.key"

    def write(self, name: str | Path, text: str) -> None:
        (self.directory / name).touch(0o600)
        (self.directory / name).write_text(text)

    def configure(self, keys: str = "", tables: str = "") -> None:
        self.config.write_text(f"{keys}\n{self.config.read_text()}\n{tables}")

    def add_service(self, kind: type[S], *arguments: Any) -> S:
        service = kind(next(self.spare_ports), *arguments)
        self.callback(service.close)
        self.services.append(service)
        return service

    def add_destination(self, kind: type[S], *arguments: Any) -> S:
        service = self.add_service(kind, *arguments)
        name = kind.__name__.removesuffix("Proxy").lower()
        table = f'[[destination]]\ntype = "{name}"\n'
        if isinstance(service, Chat):
            self.write(self.config.with_name(f"{name}.url"), f"{service.origin}{service.path}\n")
            table += f'url_file = "{name}.url"\n'
        else:
            table += f'url = "{service.origin}"\n'
        if isinstance(service, PagerDuty):
            self.write(self.config.with_name("pagerduty.key"), f"{service.ROUTING_KEY}\n")
            table += 'key_file = "pagerduty.key"\n'
        self.configure(tables=table)
        return service

    def start_alertmanager(self) -> str:
        """Starts an Alertmanager that notifies nobody, and returns its URL."""
        address = f"127.0.0.1:{self.base_port + 19}"
        self.write("alertmanager.yml", "route: {receiver: nobody}\nreceivers: [{name: nobody}]\n")
        flags = ["--config.file=alertmanager.yml", "--storage.path=alertmanager", "--cluster.listen-address="]
        self.alertmanager = self.start_other(
            "alertmanager", "prometheus-alertmanager", *flags, f"--web.listen-address={address}"
        )
        self.wait_until(lambda: fetch(f"http://{address}/-/ready"), "Alertmanager to start")
        return f"http://{address}"

    def start_replica(self) -> None:
        for service in self.services:
            service.forget_client()
        self.start("r0", "run", f"--config={self.config}")
        self.wait_until(self.status, "the replica to start")

    def kill_and_restart(self) -> None:
        self.stop("r0", signal.SIGKILL)
        time.sleep(1)
        self.start_replica()

    def status(self) -> Any:
        return json.loads(fetch(f"{self.ingest_url}/v1/status") or "{}")

    def problems(self, kind: str) -> list[dict[str, Any]]:
        return [problem for problem in self.status().get("problems", []) if problem["kind"] == kind]


@contextlib.contextmanager
def deploy(name: str, base_port: int) -> Iterator[Deployment]:
    """Fails if a mock has recorded a violation. A failure keeps the directory, with every request."""
    directory = make_directory(f"paging-{name}")
    deployment = Deployment(directory, base_port)
    try:
        with deployment:
            yield deployment
        violations = [violation for service in deployment.services for violation in service.violations]
        assert not violations, "\n".join(violations)
    except unittest.SkipTest:
        shutil.rmtree(directory)
        raise
    except Exception as error:
        for service in deployment.services:
            deployment.write(f"logs/{type(service).__name__}.requests", "\n".join(service.requests))
        error.add_note(f"the logs and the requests are in {deployment.logs}")
        raise
    shutil.rmtree(directory)
