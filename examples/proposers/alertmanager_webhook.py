"""An Alertmanager webhook receiver that turns firing alerts into quorate proposals.

Each firing of an alert causes at most one proposal. See README.md for the annotations and the setup.
"""

import argparse
import contextlib
import hashlib
import hmac
import json
import logging
import secrets
import socket
import sqlite3
import threading
import time
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import quorate_cli
from quorate_cli import DONE, REFUSED, USAGE_ERROR, Event, Options, Quorate, Result

MAX_BODY_BYTES = 1024 * 1024
MAX_DISCARDED_BYTES = 16 * MAX_BODY_BYTES
MAX_REASON_BYTES = 256
MIN_TOKEN_BYTES = 16
SOCKET_TIMEOUT_SECONDS = 10
# After this long, the remaining alerts of a notification are left for Alertmanager's retry.
NOTIFICATION_SECONDS = 60
# A limit that ends later than this is left for the next `repeat_interval`.
RETRY_HORIZON_SECONDS = 300
# These limits pass soon, but report no end time.
BRIEF_LIMITS = {"starting", "state", "blast_radius"}
# An alert is forgotten once no notification has mentioned it for this long.
RETENTION_SECONDS = 30 * 86_400

STATE_SETTINGS = ("slots", "value", "choose", "switch")
SETTINGS = {"target", "hold", "finding", *STATE_SETTINGS}
PREFIX = "quorate_"

log = logging.getLogger("alertmanager_webhook")


class InvalidAlertError(Exception):
    """An alert that does not describe a change."""


@dataclass(frozen=True)
class Outcome:
    """What happened to one alert."""

    # One of proposed, duplicate, ignored, invalid, refused, retry and error.
    status: str
    detail: str


@dataclass(frozen=True)
class AlertChange:
    """The change that one firing of an alert asks for."""

    # The same in every notification about this firing, from any Alertmanager of a cluster.
    firing_id: str
    target: str
    options: Options
    description: str

    def reason(self, reference: str) -> str:
        """Returns a valid reason that ends with `reference`."""
        text = "".join(it if it.isprintable() else " " for it in self.description[:MAX_REASON_BYTES])
        start = text.encode()[: MAX_REASON_BYTES - len(reference) - 1].decode(errors="ignore")
        return f"{start} {reference}"


def parse_alert(alert: Any) -> AlertChange | None:
    """Returns the alert's change, or `None` if it is resolved or not meant for quorate."""
    if not isinstance(alert, dict):
        raise InvalidAlertError("an alert must be an object")
    labels, annotations = alert.get("labels") or {}, alert.get("annotations") or {}
    for table in (labels, annotations):
        if not isinstance(table, dict) or not all(isinstance(value, str) for value in table.values()):
            raise InvalidAlertError("labels and annotations must be objects of strings")
    # Annotations win, because only the rule's author sets them. Labels can come from the scraped program.
    fields = {**labels, **annotations}
    settings = {key.removeprefix(PREFIX): value for key, value in fields.items() if key.startswith(PREFIX)}
    if alert.get("status") != "firing" or not settings:
        return None
    # An ignored misspelling of `quorate_hold` would make a temporary change permanent.
    if unknown := settings.keys() - SETTINGS:
        raise InvalidAlertError(f"unknown label or annotation {PREFIX}{min(unknown)}")
    states = [name for name in STATE_SETTINGS if name in settings]
    if "target" not in settings or len(states) != 1:
        choices = ", ".join(PREFIX + name for name in STATE_SETTINGS)
        raise InvalidAlertError(f"set {PREFIX}target and exactly one of {choices}")
    if settings.get("switch", "pause") not in ("pause", "resume"):
        raise InvalidAlertError(f"{PREFIX}switch must be pause or resume")
    if not isinstance(alert.get("startsAt"), str):
        raise InvalidAlertError("the alert has no startsAt")
    state = {settings["switch"]: True} if "switch" in settings else {states[0]: settings[states[0]]}
    summary = f": {annotations['summary']}" if annotations.get("summary") else ""
    return AlertChange(
        hashlib.sha256(json.dumps([labels, alert["startsAt"]], sort_keys=True).encode()).hexdigest(),
        settings["target"],
        {**state, "for": settings.get("hold"), "finding": settings.get("finding")},
        f"alert {labels.get('alertname', 'without a name')}{summary}",
    )


class AlertProposer:
    """Submits at most one proposal for each firing, even across timeouts and restarts.

    Before the first attempt, it stores a request counter and a random reference for the reason. Retries reuse
    the counter, so the cluster commits at most one of them. The reference finds the one that was committed.
    """

    def __init__(self, quorate: Quorate, state: Path) -> None:
        self.quorate = quorate
        # The cluster accepts a key's requests only in the order of their counters.
        self.lock = threading.Lock()
        self.database = sqlite3.connect(state, isolation_level=None, check_same_thread=False)
        self.database.execute(
            "CREATE TABLE IF NOT EXISTS firings (id TEXT PRIMARY KEY, reference TEXT NOT NULL,"
            " counter INTEGER NOT NULL, proposal TEXT, seen REAL NOT NULL)"
        )

    def handle_alerts(self, alerts: list[Any]) -> list[Outcome]:
        deadline = time.monotonic() + NOTIFICATION_SECONDS
        return [self.handle_alert(alert, deadline) for alert in alerts]

    def handle_alert(self, alert: Any, deadline: float) -> Outcome:
        """Handles one alert. It never raises, so that one bad alert cannot silence the others."""
        name = "alert"
        try:
            change = parse_alert(alert)
            if change is None:
                return Outcome("ignored", f"the alert is resolved, or has no {PREFIX}target")
            name = f"{change.description} ({change.target})"
            outcome = self.propose_by(change, deadline)
        except InvalidAlertError as error:
            name = f"alert {alert.get('labels')}" if isinstance(alert, dict) else name
            outcome = Outcome("invalid", str(error))
        except sqlite3.Error as error:
            outcome = Outcome("retry", f"cannot use the state file: {error}")
        except Exception as error:
            log.exception("unexpected error")
            outcome = Outcome("error", repr(error))
        level = logging.INFO if outcome.status in ("proposed", "duplicate") else logging.WARNING
        # `%a` escapes line breaks, so an alert cannot forge a log line.
        log.log(level, "%s: %a: %a", outcome.status, name[:500], outcome.detail)
        return outcome

    def propose_by(self, change: AlertChange, deadline: float) -> Outcome:
        remaining = deadline - time.monotonic()
        if remaining <= 0 or not self.lock.acquire(timeout=remaining):
            return Outcome("retry", "earlier alerts used up the time for this notification")
        try:
            return self.propose_once(change)
        finally:
            self.lock.release()

    def propose_once(self, change: AlertChange) -> Outcome:
        execute, now = self.database.execute, time.time()
        execute("UPDATE firings SET seen = ? WHERE id = ?", (now, change.firing_id))
        execute("DELETE FROM firings WHERE seen < ?", (now - RETENTION_SECONDS,))
        query = "SELECT reference, counter, proposal FROM firings WHERE id = ?"
        row = execute(query, (change.firing_id,)).fetchone()
        if row is not None:
            reference, counter, proposal_id = row
            if proposal_id is not None:
                return Outcome("duplicate", f"proposal {proposal_id:.12}")
            if outcome := self.find_earlier_attempt(change, reference):
                return outcome
            result = self.submit(change, reference, counter)
            if not is_counter_used(result):
                return self.record(change, result)
            # No earlier attempt can be committed from now on, but one may have been since the last search.
            if outcome := self.find_earlier_attempt(change, reference):
                return outcome
        reference = f"[ref {secrets.token_hex(6)}]"
        (highest,) = execute("SELECT coalesce(max(counter), 0) FROM firings").fetchone()
        counter = max(int(time.time() * 1000), highest + 1)
        execute("REPLACE INTO firings VALUES (?, ?, ?, NULL, ?)", (change.firing_id, reference, counter, now))
        return self.record(change, self.submit(change, reference, counter))

    def submit(self, change: AlertChange, reference: str, counter: int) -> Result:
        options = {**change.options, "reason": change.reason(reference), "counter": counter}
        return self.quorate.propose(change.target, options)

    def find_earlier_attempt(self, change: AlertChange, reference: str) -> Outcome | None:
        """Returns an outcome if an earlier attempt was committed, or if the search failed."""
        result = self.quorate.run(["proposal", "list"], {"timeout": self.quorate.timeout})
        if result.exit_code != DONE:
            return Outcome("retry", result.stderr)
        for event in result.events:
            if event.get("event") == "proposal" and event["change"]["reason"].endswith(reference):
                return Outcome("duplicate", self.store_proposal(change, event))
        return None

    def store_proposal(self, change: AlertChange, proposal: Event) -> str:
        """Marks the firing as proposed, and returns a description of the proposal."""
        query = "UPDATE firings SET proposal = ? WHERE id = ?"
        self.database.execute(query, (proposal["id"], change.firing_id))
        return f"proposal {proposal['id']:.12}, state {proposal['state']}"

    def record(self, change: AlertChange, result: Result) -> Outcome:
        """Stores the result of `quorate propose`, and decides whether a retry could help."""
        if proposal := result.last_event("proposal"):
            return Outcome("proposed", self.store_proposal(change, proposal))
        if refusal := result.refusal():
            ends_soon = refusal.get("retry_ms", float("inf")) / 1000 < time.time() + RETRY_HORIZON_SECONDS
            is_brief = ends_soon or refusal["limit"] in BRIEF_LIMITS
            return Outcome("retry" if is_brief else "refused", json.dumps(refusal))
        if is_counter_used(result):
            return Outcome("retry", result.stderr)
        statuses = {USAGE_ERROR: "invalid", REFUSED: "refused"}
        return Outcome(statuses.get(result.exit_code, "retry"), result.stderr)


def is_counter_used(result: Result) -> bool:
    """Returns whether the cluster has already committed a request with this counter or a higher one."""
    return result.exit_code == REFUSED and "its counter " in result.stderr and "not above" in result.stderr


class WebhookServer(ThreadingHTTPServer):
    def __init__(self, address: tuple[str, int], token: bytes, proposer: AlertProposer) -> None:
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self.token, self.proposer = token, proposer
        super().__init__(address, WebhookHandler)


class WebhookHandler(BaseHTTPRequestHandler):
    """Handles one notification. Alertmanager retries after a 5xx response, but not after a 4xx."""

    server: WebhookServer
    timeout = SOCKET_TIMEOUT_SECONDS

    def do_POST(self) -> None:
        header = self.headers.get("Content-Length", "")
        length = int(header) if header.isascii() and header.isdigit() and len(header) < 20 else None
        scheme, _, token = self.headers.get("Authorization", "").partition(" ")
        if scheme.lower() != "bearer" or not hmac.compare_digest(token.encode("latin-1"), self.server.token):
            self.reject(HTTPStatus.UNAUTHORIZED, "the bearer token is missing or wrong", length or 0)
        elif length is None:
            self.reject(HTTPStatus.LENGTH_REQUIRED, "the request needs a valid Content-Length")
        elif length > MAX_BODY_BYTES:
            message = f"the body is larger than {MAX_BODY_BYTES} bytes; use smaller groups (`group_by`)"
            self.reject(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, message, length)
        else:
            self.handle_notification(self.rfile.read(length))

    def handle_notification(self, body: bytes) -> None:
        try:
            notification = json.loads(body)
        except (ValueError, RecursionError):
            notification = None
        if not isinstance(notification, dict) or not isinstance(notification.get("alerts"), list):
            self.reject(HTTPStatus.BAD_REQUEST, "the body is not a JSON object with a list of alerts")
            return
        if notification.get("truncatedAlerts"):
            log.warning("Alertmanager left out some alerts; remove `max_alerts` from its receiver")
        outcomes = self.server.proposer.handle_alerts(notification["alerts"])
        # A refused or invalid alert gets 200, because sending the same notification again cannot help.
        should_retry = any(outcome.status == "retry" for outcome in outcomes)
        status = HTTPStatus.SERVICE_UNAVAILABLE if should_retry else HTTPStatus.OK
        self.respond(status, {"alerts": [vars(outcome) for outcome in outcomes]})

    def reject(self, status: HTTPStatus, message: str, unread_bytes: int = 0) -> None:
        log.warning("rejected a request from %s: %s", self.client_address[0], message)
        self.respond(status, {"error": message})
        # Closing with unread data resets the connection, which Alertmanager would retry.
        remaining = min(unread_bytes, MAX_DISCARDED_BYTES)
        with contextlib.suppress(OSError):
            while remaining > 0 and (chunk := self.rfile.read(min(remaining, 65_536))):
                remaining -= len(chunk)

    def respond(self, status: HTTPStatus, body: Event) -> None:
        data = json.dumps(body).encode()
        # Alertmanager may have given up on a slow response. Its retry finds the stored results.
        with contextlib.suppress(OSError):
            self.send_response(status)
            if status == HTTPStatus.UNAUTHORIZED:
                self.send_header("WWW-Authenticate", "Bearer")
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Logs nothing, because each alert and each rejection has its own line."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    quorate_cli.add_arguments(parser)
    parser.add_argument("--token-file", type=Path, required=True, help="a file with Alertmanager's token")
    parser.add_argument("--state", type=Path, required=True, help="an SQLite file for the handled alerts")
    parser.add_argument("--host", default="127.0.0.1", help="the address to listen on (default: %(default)s)")
    parser.add_argument("--port", type=int, default=9095, help="default: %(default)s")
    arguments = parser.parse_args()
    quorate = quorate_cli.from_arguments(parser, arguments)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    try:
        token = arguments.token_file.read_bytes().strip()
    except OSError as error:
        parser.error(f"cannot read {arguments.token_file}: {error.strerror}")
    if len(token) < MIN_TOKEN_BYTES:
        parser.error(f"the token in {arguments.token_file} must have at least {MIN_TOKEN_BYTES} characters")
    try:
        proposer = AlertProposer(quorate, arguments.state)
    except sqlite3.Error as error:
        parser.error(f"cannot use {arguments.state} as the state file: {error}")
    try:
        server = WebhookServer((arguments.host, arguments.port), token, proposer)
    except (OSError, OverflowError) as error:
        parser.error(f"cannot listen on {arguments.host} port {arguments.port}: {error}")
    log.info("listening on %s port %d", *server.server_address[:2])
    with server, contextlib.suppress(KeyboardInterrupt):
        server.serve_forever()


if __name__ == "__main__":
    main()
