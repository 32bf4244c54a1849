"""Posts numbered bodies to a relay from concurrent clients, and checks what three receivers get."""

import contextlib
import http.client
import itertools
import json
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from measure import Run, require, require_rejected

CLIENTS, BODIES_PER_CLIENT = 16, 100
# The relay's limit of concurrent requests to one replica. It is the only cause of reordering without retries.
IN_FLIGHT = 8


class Receiver(ThreadingHTTPServer):
    request_queue_size = 64
    delay = 0.0
    bodies: list[bytes]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Receiver

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/v1/samples":
            self.server.bodies.append(body)
            time.sleep(self.server.delay)
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}")


@contextlib.contextmanager
def receive(port: int, delay: float = 0) -> Iterator[list[bytes]]:
    with Receiver(("127.0.0.1", port), Handler) as server:
        server.bodies, server.delay = [], delay
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield server.bodies
        finally:
            server.shutdown()


def make_body(client: int, number: int) -> bytes:
    sample = {"name": "n", "kind": "gauge", "at_ms": 1_700_000_000_000 + number, "value": number}
    return json.dumps({"source": f"client-{client}", "samples": [sample] * (1 + number % 20)}).encode()


def post_all(address: str, bodies: list[bytes]) -> None:
    """Posts each body after the previous one is acknowledged."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        for body in bodies:
            connection.request("POST", "/v1/samples", body, {"content-type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
            require(response.status in (200, 202), f"{address} returned {response.status}: {text}")


def check_bodies(name: str, got: list[bytes], sent: list[list[bytes]]) -> None:
    expected = sorted(itertools.chain(*sent))
    missing = len(set(expected) - set(got))
    require(sorted(got) == expected, f"{name} got {len(got)} of {len(expected)} bodies; {missing} missing")


def check_order(name: str, got: list[bytes], sent: list[list[bytes]]) -> int:
    """Requires that a body overtakes only bodies that can be in flight. Returns how many overtook any."""
    pending = {body: queue for queue in map(list, sent) for body in queue}
    reordered = 0
    for body in got:
        overtaken = pending[body].index(body)
        require(overtaken < IN_FLIGHT, f"at {name}, a body overtook {overtaken} earlier bodies of its client")
        reordered += overtaken > 0
        del pending[body][overtaken]
    return reordered


def run_workload(run: Run) -> dict[str, bytes]:
    sent = [[make_body(client, number) for number in range(BODIES_PER_CLIENT)] for client in range(CLIENTS)]
    ports = {name: run.base_port + 10 + index for index, name in enumerate(("fast", "slow", "late"))}
    address, half = run.addresses["relay"], BODIES_PER_CLIENT // 2
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(CLIENTS) as pool:
        got = {"fast": stack.enter_context(receive(ports["fast"]))}
        got["slow"] = stack.enter_context(receive(ports["slow"], delay=0.004))
        receivers = [f"--to={name}=http://127.0.0.1:{port}" for name, port in ports.items()]
        run.launch("relay", "relay", f"--listen={address}", "--queue=queue", *receivers)
        run.wait_for_readyz("relay")
        started = time.monotonic()
        list(pool.map(lambda bodies: post_all(address, bodies[:half]), sent))
        got["late"] = stack.enter_context(receive(ports["late"]))
        list(pool.map(lambda bodies: post_all(address, bodies[half:]), sent))
        total = CLIENTS * BODIES_PER_CLIENT
        run.wait_until(lambda: min(map(len, got.values())) >= total, f"{total} bodies at each receiver", 30)
        run.seconds = time.monotonic() - started
        # The relay forwards its remaining bodies before it exits, so any duplicate has arrived afterwards.
        run.reap("relay", signal.SIGTERM)
    for name, bodies in got.items():
        check_bodies(name, bodies, sent)
    # The relay retries a failed body after newer ones, so `late` has no order to check.
    reordered = sum(check_order(name, got[name], sent) for name in ("fast", "slow"))
    run.note = f"{reordered} of {2 * total} reordered"
    fast, early = got["fast"], sent[0][IN_FLIGHT]
    require_rejected("a lost body", lambda: check_bodies("", fast[1:], sent))
    require_rejected("a duplicate body", lambda: check_bodies("", [*fast, fast[0]], sent))
    require_rejected("a changed body", lambda: check_bodies("", [fast[0] + b" ", *fast[1:]], sent))
    require_rejected("a body that is too early", lambda: check_order("", [early], sent))
    return {name: b"\n".join(sorted(bodies)) for name, bodies in got.items()}
