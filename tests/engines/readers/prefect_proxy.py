"""A proxy in front of Prefect that counts requests, and can act as a sign-on proxy or a rate limiter."""

import http.client
import http.server
import threading
import time
from collections.abc import Callable

# A status and headers.
Refusal = tuple[int, dict[str, str]]


class Handler(http.server.BaseHTTPRequestHandler):
    server: "Proxy"

    def do_POST(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((time.monotonic(), f"{self.command} {self.path}"))
        body = b"<html>Refused by the proxy</html>"
        if refusal := self.server.refuse(self):
            status, headers = refusal
        else:
            upstream = http.client.HTTPConnection("127.0.0.1", self.server.upstream_port, timeout=120)
            upstream.request(self.command, self.server.rewrite(self.path), self.body, dict(self.headers))
            response = upstream.getresponse()
            status, body = response.status, response.read()
            headers = {key: value for key, value in response.getheaders() if key.startswith("content-")}
            upstream.close()
        self.send_response(status)
        for key, value in (headers | {"content-length": str(len(body))}).items():
            self.send_header(key, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST

    def log_message(self, format: str, *arguments: object) -> None:
        pass


class Proxy(http.server.ThreadingHTTPServer):
    def __init__(self, port: int, upstream_port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.url = f"http://127.0.0.1:{port}"
        self.upstream_port = upstream_port
        # The time and the request line of each request.
        self.requests: list[tuple[float, str]] = []
        self.refuse: Callable[[Handler], Refusal | None] = lambda _: None
        self.rewrite: Callable[[str], str] = lambda path: path
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def count_busiest_minute(self, since: float = 0) -> int:
        """Returns the most requests in any 60 s that end after `since`."""
        times = [at for at, _ in self.requests]
        return max((sum(end - 60 < at <= end for at in times) for end in times if end >= since), default=0)
