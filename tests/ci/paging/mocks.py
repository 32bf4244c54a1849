"""Strict mocks of Slack, Teams and PagerDuty, and a proxy for a real Alertmanager. Each can inject faults.

The checks follow the vendors' documentation of Slack's incoming webhooks, Teams workflow webhooks, Adaptive
Cards and PagerDuty's Events API v2. They also reject unknown fields, which a service would silently drop.
"""

import contextlib
import enum
import http.server
import json
import re
import threading
import time
import urllib.error
import urllib.request
from datetime import datetime
from typing import Any, ClassVar

from rig import HTTP, HTTP_ERRORS, fetch

RETRY_AFTER_SECONDS = 4


class Fault(enum.Enum):
    NONE = enum.auto()
    CONNECTION_REFUSED = enum.auto()
    SERVER_ERROR = enum.auto()
    RATE_LIMITED = enum.auto()
    # Neither timeout sends a response. They differ in whether the service processes the request.
    TIMEOUT_DROPPED = enum.auto()
    TIMEOUT_PROCESSED = enum.auto()


class Violation(Exception):
    """A request that breaks a rule of the service."""


def check(holds: object, rule: str) -> None:
    if not holds:
        raise Violation(rule)


def check_fields(value: Any, required: dict[str, type], optional: dict[str, Any]) -> None:
    check(isinstance(value, dict), f"{value!r} must be an object")
    for name in required:
        check(value.get(name), f"`{name}` is required, and must not be empty")
    types = required | optional
    for name, field in value.items():
        check(name in types, f"`{name}` is not a known field")
        check(isinstance(field, types[name]), f"`{name}` has the wrong type")


def check_url(url: str) -> None:
    check(re.fullmatch(r"https?://\S+", url), f"{url!r} must be an absolute URL")


class Service:
    """A server on loopback that accepts JSON at one path, and records every request that breaks a rule."""

    path: ClassVar[str]
    max_bytes: ClassVar[int]
    # The most requests in a number of seconds.
    rate_limit: ClassVar[tuple[int, float]]

    def __init__(self, port: int) -> None:
        self.port, self.origin = port, f"http://127.0.0.1:{port}"
        self.violations: list[str] = []
        # The body of every request, including those that a fault or a violation has rejected.
        self.requests: list[str] = []
        self.lock = threading.Lock()
        self.server: Server | None = None
        self.forget_client()
        self.inject(Fault.NONE)

    def inject(self, fault: Fault) -> None:
        """Applies the fault to every request until the next call."""
        self.fault = fault
        if fault is Fault.CONNECTION_REFUSED:
            self.close()
        elif not self.server:
            self.server = Server(self)
            threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self) -> None:
        if self.server:
            self.server.shutdown()
            self.server.server_close()
            self.server = None

    def forget_client(self) -> None:
        """Resets the rate limits, because a client that was killed may not have read its last response."""
        with self.lock:
            self.arrivals: list[float] = []
            self.retry_at = 0.0

    def process(self, document: Any) -> tuple[int, str]:
        """Validates and applies a request. Returns the status and the body of the response."""
        raise NotImplementedError

    def receive(self, method: str, path: str, content_type: str, body: bytes) -> tuple[int, str] | None:
        """Returns the response, or None if the request must time out."""
        with self.lock:
            fault, now = self.fault, time.monotonic()
            self.requests.append(body.decode(errors="replace"))
            most, seconds = self.rate_limit
            self.arrivals = [at for at in self.arrivals if at > now - seconds] + [now]
            try:
                check(now >= self.retry_at, "the client must wait for Retry-After")
                check(len(self.arrivals) <= most, f"the limit is {most} requests in {seconds} s")
                check((method, path) == ("POST", self.path), f"{method} {path} is not the endpoint")
                check(content_type == "application/json", f"the content type must not be {content_type}")
                check(len(body) <= self.max_bytes, f"the limit is {self.max_bytes} bytes")
                match fault:
                    case Fault.SERVER_ERROR | Fault.CONNECTION_REFUSED:
                        return 503, "unavailable"
                    case Fault.RATE_LIMITED:
                        self.retry_at = now + RETRY_AFTER_SECONDS
                        return 429, "rate limited"
                    case Fault.TIMEOUT_DROPPED:
                        return None
                response = self.process(json.loads(body.decode()))
            except (Violation, ValueError) as error:
                self.violations.append(f"{type(self).__name__}: {error}: {body[:500]!r}")
                return 400, str(error)
            return None if fault is Fault.TIMEOUT_PROCESSED else response


class Server(http.server.ThreadingHTTPServer):
    def __init__(self, service: Service) -> None:
        super().__init__(("127.0.0.1", service.port), Handler)
        self.service = service


class Handler(http.server.BaseHTTPRequestHandler):
    server: Server

    def handle(self) -> None:
        # The tests kill the client at any moment.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"] or 0)
        body = self.rfile.read(length)
        if len(body) < length:
            return
        response = self.server.service.receive(self.command, self.path, self.headers.get_content_type(), body)
        if response is None:
            # Blocks until the client closes the connection.
            self.rfile.read()
            return
        status, text = response
        self.send_response(status)
        if status == 429:
            self.send_header("Retry-After", str(RETRY_AFTER_SECONDS))
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self) -> None:
        self.do_POST()

    def log_message(self, format: str, *arguments: object) -> None:
        """Keeps requests out of the test's output."""


class Chat(Service):
    def __init__(self, port: int) -> None:
        # The text that the channel shows, oldest first. A webhook cannot edit or delete a message.
        self.messages: list[str] = []
        super().__init__(port)


class Slack(Chat):
    path = "/services/T000/B000/secret"
    max_bytes = 1_000_000
    # One message a second, with a short burst.
    rate_limit = (3, 2)

    def process(self, document: Any) -> tuple[int, str]:
        options = dict.fromkeys(("mrkdwn", "unfurl_links", "unfurl_media"), bool)
        check_fields(document, {"text": str}, options)
        text = document["text"]
        check(len(text) <= 40_000, "Slack truncates text after 40,000 characters")
        outside_links = re.sub(r"<https?://[^<>]+>|&(amp|lt|gt);|^>", "", text, flags=re.MULTILINE)
        check(not re.search("[<>&]", outside_links), "<, > and & must be escaped")
        self.messages.append(text.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&"))
        return 200, "ok"


class Teams(Chat):
    path = "/workflows/0/triggers/manual/paths/invoke?api-version=2016-06-01&sp=%2Frun&sig=secret"
    max_bytes = 28_000
    rate_limit = (4, 1)
    TEXT_STYLES: ClassVar = {
        "weight": "default lighter bolder",
        "size": "default small medium large extralarge",
        "color": "default dark light accent good warning attention",
    }

    def process(self, document: Any) -> tuple[int, str]:
        check_fields(document, {"type": str, "attachments": list}, {})
        check(document["type"] == "message", "`type` must be `message`")
        self.messages += [self.render(attachment) for attachment in document["attachments"]]
        return 202, ""

    def render(self, attachment: Any) -> str:
        check_fields(attachment, {"contentType": str, "content": dict}, {"contentUrl": type(None)})
        check(attachment["contentType"] == "application/vnd.microsoft.card.adaptive", "a card is required")
        card = attachment["content"]
        required: dict[str, type] = {"$schema": str, "type": str, "version": str, "body": list}
        check_fields(card, required, {"actions": list, "msteams": dict, "fallbackText": str})
        check(card["type"] == "AdaptiveCard", "`type` must be `AdaptiveCard`")
        check(re.fullmatch(r"1\.[0-5]", card["version"]), "Teams shows cards up to version 1.5")
        lines = [self.render_block(block, card["version"]) for block in card["body"]]
        for action in card.get("actions", []):
            check_fields(action, {"type": str, "title": str, "url": str}, {})
            check(action["type"] == "Action.OpenUrl", "a webhook cannot receive the result of an action")
            check_url(action["url"])
            lines.append(action["url"])
        return "\n".join(lines)

    def render_block(self, block: Any, version: str) -> str:
        """Supports the two elements that show text."""
        if block.get("type") == "TextBlock":
            check(block.get("wrap"), "a `TextBlock` without `wrap` is cut off after one line")
            return self.render_text(block, "TextBlock", {"wrap": bool})
        check_fields(block, {"type": str, "inlines": list}, {})
        check(block["type"] == "RichTextBlock" and version >= "1.2", "the element is not supported")
        return "".join(self.render_text(inline, "TextRun", {}) for inline in block["inlines"])

    def render_text(self, element: Any, kind: str, options: dict[str, type]) -> str:
        styles = dict.fromkeys(self.TEXT_STYLES, str) | {"isSubtle": bool}
        check_fields(element, {"type": str, "text": str}, styles | options)
        check(element["type"] == kind, f"`type` must be `{kind}`")
        for style, values in self.TEXT_STYLES.items():
            check(element.get(style, "default").lower() in values.split(), f"`{style}` is invalid")
        return str(element["text"])


class PagerDuty(Service):
    path = "/v2/enqueue"
    max_bytes = 512_000
    rate_limit = (120, 60)
    ROUTING_KEY = "0123456789abcdef" * 2

    def __init__(self, port: int) -> None:
        # The payloads of each open alert's triggers, by `dedup_key`. The first one sets the alert's title.
        self.alerts: dict[str, list[dict[str, Any]]] = {}
        super().__init__(port)

    def open_alerts(self) -> dict[str, str]:
        """Returns the text of each open alert's newest trigger."""
        with self.lock:
            newest = {key: payloads[-1] for key, payloads in self.alerts.items()}
        return {
            key: "\n".join([payload["summary"], *map(str, payload.get("custom_details", {}).values())])
            for key, payload in newest.items()
        }

    def process(self, document: Any) -> tuple[int, str]:
        # A trigger may omit `dedup_key`, but each retry would then open another alert.
        required: dict[str, type] = {"routing_key": str, "event_action": str, "dedup_key": str}
        check_fields(document, required, {"payload": dict, "links": list, "client": str, "client_url": str})
        key, action = document["dedup_key"], document["event_action"]
        check(document["routing_key"] == self.ROUTING_KEY, "the routing key is wrong")
        check(len(key) <= 255, "`dedup_key` has at most 255 characters")
        check(action in ("trigger", "acknowledge", "resolve"), "`event_action` is invalid")
        for link in document.get("links", []):
            check_fields(link, {"href": str}, {"text": str})
            check_url(link["href"])
        if action == "trigger":
            self.check_payload(document.get("payload"))
            self.alerts.setdefault(key, []).append(document["payload"])
        elif action == "resolve":
            self.alerts.pop(key, None)
        return 202, json.dumps({"status": "success", "dedup_key": key})

    def check_payload(self, payload: Any) -> None:
        optional = dict.fromkeys(("timestamp", "component", "group", "class"), str) | {"custom_details": dict}
        check_fields(payload, {"summary": str, "source": str, "severity": str}, optional)
        check(len(payload["summary"]) <= 1024, "`summary` has at most 1,024 characters")
        check(payload["severity"] in ("critical", "error", "warning", "info"), "`severity` is invalid")
        if "timestamp" in payload:
            check(datetime.fromisoformat(payload["timestamp"]).tzinfo, "`timestamp` needs a time zone")


class AlertmanagerProxy(Service):
    """Forwards alerts to a real Alertmanager, which validates and stores them."""

    path = "/api/v2/alerts"
    max_bytes = 1_000_000
    # Alertmanager has no limit, so this only catches a client that retries without a backoff.
    rate_limit = (50, 1)

    def __init__(self, port: int, upstream: str) -> None:
        self.upstream = upstream + self.path
        super().__init__(port)

    def open_alerts(self) -> dict[str, str]:
        """Returns the text of each firing alert, by its labels."""
        return {
            json.dumps(alert["labels"]): "{summary}\n{description}".format(**alert["annotations"])
            for alert in json.loads(fetch(self.upstream) or "[]")
        }

    def process(self, document: Any) -> tuple[int, str]:
        body, headers = json.dumps(document).encode(), {"Content-Type": "application/json"}
        try:
            with HTTP.open(urllib.request.Request(self.upstream, body, headers), timeout=30) as response:
                return response.status, ""
        except urllib.error.HTTPError as error:
            check(error.code >= 500, f"Alertmanager returned {error.code}: {error.read()!r}")
            return error.code, ""
        except HTTP_ERRORS:
            return 502, "Alertmanager is down"


class Heartbeat(Service):
    """A service that counts GET requests."""

    path = "/ping/secret"

    def receive(self, method: str, path: str, content_type: str, body: bytes) -> tuple[int, str]:
        if (method, path) != ("GET", self.path):
            self.violations.append(f"Heartbeat: {method} {path} is not the endpoint")
        self.requests.append(path)
        return 200, "ok"
