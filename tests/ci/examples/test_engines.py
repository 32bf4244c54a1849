"""Tests examples/engines/poll.py and kubernetes.py: `python3 -m unittest discover -s tests/ci/examples`."""

import contextlib
import http.server
import importlib.util
import io
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.parse
from email.message import Message
from pathlib import Path
from typing import Any
from unittest import mock

ENGINES = Path(__file__).resolve().parents[3] / "examples/engines"
# The ID and job of each run that has ended, newest first, and whether it has failed.
RUNS = [
    (7, "broken", True),
    (6, "fixed", False),
    (5, "experiment", True),
    (4, "broken", True),
    (3, "fixed", True),
    (2, "broken", False),
    (1, "broken", True),
]
PAGE = 200
# Responses other than JSON with status 200.
ERROR = b"HTTP/1.0 500 Internal Server Error\r\n\r\n"
TRUNCATED = b"HTTP/1.0 200 OK\r\nContent-Length: 100\r\n\r\n["
NO_RESPONSE = b""
Json = dict[str, Any]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.reply(self.server.respond(self.path, self.headers, {}))

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.reply(self.server.respond(self.path, self.headers, body))

    def reply(self, response: Any) -> None:
        if not isinstance(response, bytes):
            response = b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(response).encode()
        self.wfile.write(response)


class PollTest(unittest.TestCase):
    """Runs poll.py's main loop on a simulated clock, against one server that is the engine and the relay."""

    engine: str
    path: str

    def setUp(self) -> None:
        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Handler))
        # The default backlog of 5 is too short for the pools that are read at once.
        server.socket.listen(32)
        server.respond = self.respond
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}"
        self.now, self.log = 0, io.StringIO()
        self.headers: dict[str, Message] = {}
        self.posts: dict[int, Json] = {}
        # Maps a poll's time and "relay", "engine" or a pool's name to the response that replaces the usual.
        self.faults: dict[tuple[int, str], Any] = {}

    def respond(self, path: str, headers: Message, body: Json) -> Any:
        receiver = "relay" if path == "/v1/samples" else "engine"
        self.headers[receiver] = headers
        if (self.now, receiver) in self.faults:
            return self.faults[self.now, receiver]
        if receiver == "engine":
            return self.respond_as_engine(path, body)
        self.posts[self.now] = body
        return {"accepted": len(body["samples"]), "rejected": {}}

    def respond_as_engine(self, path: str, body: Json) -> Any:
        raise NotImplementedError

    def poll(self, *flags: str, times: int = 1, **environment: str) -> None:
        """Polls at 10 s, 20 s and so on after the Unix epoch."""

        def sleep(seconds: int) -> None:
            self.now += seconds
            if self.now > 10 * times:
                raise KeyboardInterrupt

        spec = importlib.util.spec_from_file_location("poll", ENGINES / "poll.py")
        poll = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(poll)
        poll.time = mock.Mock(wraps=time, time=lambda: self.now, monotonic=lambda: self.now, sleep=sleep)
        with (
            mock.patch("sys.argv", ["poll.py", self.engine, self.url + self.path, "--to", self.url, *flags]),
            mock.patch.dict(os.environ, environment | {"no_proxy": "*"}, clear=True),
            contextlib.redirect_stderr(self.log),
            self.assertRaises(KeyboardInterrupt),
        ):
            poll.main()

    def values(self, name: str, at: int = 10) -> dict[str, int]:
        """Returns a metric's posted values by their attribute values, which are joined with `/`."""
        samples = [sample for sample in self.posts[at]["samples"] if sample["name"] == name]
        values = {"/".join(sample["attributes"].values()): sample["value"] for sample in samples}
        self.assertEqual(len(values), len(samples), "a series was posted twice")
        return values


class Prefect(PollTest):
    """Each pool has one failed run per second."""

    engine, path = "prefect", "/api"
    # The field by which no run is recent.
    old_time = "end_time"
    paused_at = "1970-01-01T00:00:09Z"

    def setUp(self) -> None:
        super().setUp()
        self.pools, self.workers = ["etl"], ["ONLINE", "OFFLINE"]

    def respond_as_engine(self, path: str, body: Json) -> Any:
        match path.split("/")[2:]:
            case ["work_pools", "filter"]:
                pools = self.pools[body.get("offset", 0) :][:PAGE]
                return [
                    {"name": name, "concurrency_limit": 8, "is_paused": name == "paused"} for name in pools
                ]
            case ["work_pools", name, "queues", "filter"]:
                limit = int(name) if name.isdigit() else None
                queue = {"id": name, "is_paused": name == "paused-queue", "concurrency_limit": limit}
                return [queue][body.get("offset", 0) :]
            case ["flow_runs", "count"] if "work_pool_queues" in body:
                return 4 if "next_scheduled_start_time" in body["flow_runs"] else 2
            case ["work_pools", name, "workers", "filter"] if urllib.parse.unquote(name) in self.pools:
                return [{"status": status} for status in self.workers][body.get("offset", 0) :][:PAGE]
            case ["flow_runs", "filter"] if "deployment_id" not in body["flow_runs"]:
                return []
            case ["flow_runs", "filter"] if "after_" in body["flow_runs"].get(self.old_time, {}):
                return []
            case ["flow_runs", "filter"]:
                asked = body["flow_runs"]
                return [
                    {
                        "id": number,
                        "deployment_id": job,
                        "state_type": state,
                        "created": f"1970-01-01T00:00:0{number}Z",
                        "state": {"timestamp": f"1970-01-01T00:00:0{number}Z"},
                    }
                    for number, job, has_failed in RUNS
                    if (state := "CRASHED" if has_failed else "COMPLETED") in asked["state"]["type"]["any_"]
                    and asked.get("end_time", {}).get("is_null_", has_failed) == has_failed
                    and job in asked["deployment_id"].get("any_", [job])
                ]
            case ["deployments", "filter"] if "work_pools" in body:
                slots = {"active": self.pools == ["limited"], "limit": 3, "active_slots": 2}
                return [{"id": "job", "global_concurrency_limit": slots}]
            case ["deployments", "filter"]:
                jobs = body["deployments"]["id"]["any_"]
                updated = {"updated": self.paused_at}
                return [{"id": job, "name": job, "paused": job == "experiment"} | updated for job in jobs]
            case ["flow_runs", "count"]:
                [name], runs = body["work_pools"]["name"]["any_"], body["flow_runs"]
                if (self.now, name) in self.faults:
                    return self.faults[self.now, name]
                if ended := runs.get("end_time"):
                    return int(ended["before_"][17:19]) - int(ended["after_"][17:19])
                counts = {"PENDING": 2, "RUNNING": 3, "SCHEDULED": 7}
                return sum(counts[kind] for kind in runs["state"]["type"]["any_"])
        return ERROR

    def test_posts_every_series_of_a_pool(self) -> None:
        self.poll()
        self.assertEqual(
            self.values("prefect.flow_runs"), {"etl/Late": 7, "etl/Pending": 2, "etl/Running": 3}
        )
        self.assertEqual(self.values("prefect.workers_online"), {"etl": 1})
        self.assertEqual(self.values("prefect.open_slots"), {"etl": 3})
        failed = {"name": "prefect.flow_runs_failed", "kind": "increase", "value": 10, "at_ms": 10_000}
        self.assertIn(failed | {"attributes": {"work_pool": "etl"}}, self.posts[10]["samples"])
        self.assertEqual(self.posts[10]["source"], "prefect")

    def test_runs_that_a_person_holds_back_are_no_backlog(self) -> None:
        self.pools = ["paused", "paused-queue"]
        self.poll()
        runs = self.values("prefect.flow_runs")
        self.assertEqual((runs["paused/Late"], runs["paused-queue/Late"]), (0, 3))

    def test_a_deployment_adds_no_more_late_runs_than_it_has_free_slots(self) -> None:
        self.pools = ["limited"]
        self.poll()
        self.assertEqual(self.values("prefect.flow_runs")["limited/Late"], 1)

    def test_a_queue_adds_no_more_late_runs_than_it_has_free_slots(self) -> None:
        # A pool is named after its queue's limit. The queue has 2 active runs, and 4 of the 7 late runs.
        self.pools = ["0", "1", "3", "9"]
        self.poll()
        runs = self.values("prefect.flow_runs")
        self.assertEqual([runs[f"{pool}/Late"] for pool in self.pools], [3, 3, 4, 7])

    def test_counts_the_failures_of_each_deployment_that_is_not_paused(self) -> None:
        self.poll(times=2)
        self.assertEqual(self.values("prefect.failures_in_a_row", 20), {"": 0, "broken": 2})

    def test_counts_the_failures_of_runs_that_were_created_after_a_pause(self) -> None:
        self.paused_at = "1970-01-01T00:00:01Z"
        self.poll()
        self.assertEqual(self.values("prefect.failures_in_a_row")["experiment"], 1)

    def test_failures_count_again_after_a_resume(self) -> None:
        respond = self.respond_as_engine

        def resume(path: str, body: Json) -> Any:
            answer = respond(path, body)
            is_resumed = self.now > 10 and path == "/api/deployments/filter"
            return [each | {"paused": False} for each in answer] if is_resumed else answer

        with mock.patch.object(self, "respond_as_engine", resume):
            self.poll(times=2)
        counts = [self.values("prefect.failures_in_a_row", at).get("experiment") for at in (10, 20)]
        self.assertEqual(counts, [None, 1])

    def test_counts_fresh_failures_of_runs_that_were_due_long_ago(self) -> None:
        self.old_time = "expected_start_time"
        self.poll(times=2)
        self.assertEqual(self.values("prefect.failures_in_a_row", 20), {"": 0, "broken": 2})

    def test_source_flag_names_the_source(self) -> None:
        self.poll("--source", "staging")
        self.assertEqual(self.posts[10]["source"], "staging")

    def test_pool_names_may_have_spaces_and_non_ascii_letters(self) -> None:
        self.pools = ["nightly etl", "größe", "夜間", "a/b?c#d"]
        self.poll()
        self.assertEqual(self.values("prefect.workers_online"), dict.fromkeys(self.pools, 1))

    def test_reads_more_than_200_pools(self) -> None:
        self.pools = [f"pool-{number}" for number in range(PAGE + 1)]
        self.poll()
        self.assertEqual(list(self.values("prefect.workers_online")), self.pools)

    def test_counts_more_than_200_workers(self) -> None:
        self.workers = ["ONLINE"] * (2 * PAGE + 1)
        self.poll()
        self.assertEqual(self.values("prefect.workers_online"), {"etl": 401})

    def test_a_pool_that_is_listed_twice_is_posted_once(self) -> None:
        self.pools = ["etl", "etl"]
        self.poll()
        self.assertEqual(self.values("prefect.flow_runs_failed"), {"etl": 10})

    def test_one_bad_pool_does_not_silence_the_rest(self) -> None:
        self.pools = ["first", "bad", "last"]
        self.faults = {(10, "bad"): ERROR, (20, "bad"): NO_RESPONSE, (30, "bad"): {}, (40, "bad"): TRUNCATED}
        self.poll(times=4)
        for at, _ in self.faults:
            self.assertEqual(self.values("prefect.workers_online", at), {"first": 1, "last": 1})
        self.assertEqual(self.log.getvalue().count("work pool 'bad'"), 4)

    def test_a_skipped_pools_failures_are_counted_later_and_once(self) -> None:
        self.pools, self.faults = ["bad", "good"], {(10, "bad"): ERROR, (20, "bad"): ERROR}
        self.poll(times=4)
        self.assertEqual(self.values("prefect.flow_runs_failed", 30), {"bad": 30, "good": 10})
        self.assertEqual(self.values("prefect.flow_runs_failed", 40), {"bad": 10, "good": 10})

    def test_only_three_unanswered_pools_in_a_row_end_a_poll(self) -> None:
        self.pools = ["a", "b", "c", "d", "good"]
        self.faults = {(at, name): NO_RESPONSE for at in (10, 20) for name in "abcd"} | {(20, "c"): ERROR}
        self.poll(times=2)
        self.assertNotIn(10, self.posts)
        self.assertEqual(self.values("prefect.workers_online", 20), {"good": 1})

    def test_polling_survives_outages_and_loses_no_failures(self) -> None:
        self.faults = {(10, "engine"): TRUNCATED, (20, "engine"): 5, (30, "relay"): ERROR}
        self.poll(times=4)
        self.assertEqual(list(self.posts), [40])
        self.assertEqual(self.values("prefect.flow_runs_failed", 40), {"etl": 40})

    def test_login_is_sent_only_to_the_engine(self) -> None:
        self.poll(ENGINE_LOGIN="user:password")
        self.assertEqual(self.headers["engine"]["Authorization"], "Basic dXNlcjpwYXNzd29yZA==")
        self.assertNotIn("Authorization", self.headers["relay"])


class PrefectStalls(PollTest):
    """A pool's backlog is 900 s old. `case` has what differs from that, with ages in seconds.

    The Rust poller's test has the same cases.
    """

    engine, path = "prefect", "/api"

    def respond_as_engine(self, path: str, body: Json) -> Any:
        case = self.case

        def ago(seconds: int | None) -> str | None:
            return seconds and time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.now - seconds))

        def run_with(key: str) -> list[Json]:
            return [{"id": "run", key: ago(case[key])}] if key in case else []

        def overdue(deployment: str, queue: str | None) -> Json:
            return {
                "expected_start_time": ago(950),
                "next_scheduled_start_time": ago(case.get("refused", 900)),
                "state": {"timestamp": ago(800)},
                "state_name": "AwaitingConcurrencySlot" if "refused" in case else None,
                "deployment_id": deployment,
                "work_queue_id": queue,
                "empirical_policy": {"retry_type": queue and case.get("retry")},
                "state_type": case.get("state", "SCHEDULED"),
            }

        match path, body.get("sort"):
            case "/api/work_pools/filter", _ if body["offset"] == 0:
                return [
                    {
                        "name": "etl",
                        "concurrency_limit": case.get("limit"),
                        "is_paused": case.get("paused") == "pool",
                    }
                ]
            case "/api/work_queues/queue" | "/api/deployments/served", _:
                source = {
                    "id": "id",
                    "name": "served",
                    "work_pool_name": "etl",
                    "last_polled": ago(case.get("polled")),
                }
                return source | {
                    "is_paused": case.get("paused") == "queue",
                    "concurrency_limit": case.get("queue_limit"),
                }
            case "/api/flow_runs/count", _ if "AwaitingRetry" in str(body):
                after = body["flow_runs"]["next_scheduled_start_time"]["after_"]
                return int((ago(case.get("retry_due")) or "") > after)
            case "/api/flow_runs/count", _:
                return case.get("holders", 0) if "deployments" in body else 2
            case "/api/events/filter", _:
                return {"events": run_with("occurred")}
            case "/api/deployments/filter", _ if "inactive" in case:
                return [{"id": "job", "schedules": [{"active": False, "updated": ago(case["inactive"])}]}]
            case "/api/deployments/filter", _:
                return [{"id": "job", "paused": "shelved" in case, "updated": ago(case.get("shelved"))}]
            case _, str() if "shelved" in case and "paused" in body.get("deployments", {}):
                return [overdue("job", "queue") if "DESC" in body["sort"] else overdue("served", None)]
            case _, "EXPECTED_START_TIME_ASC":
                is_first_page = not body["deployments"]["id"]["not_any_"]
                return [overdue("job", "queue")] * PAGE if is_first_page else [overdue("served", None)]
            # The run that has ended belongs to another queue.
            case _, "END_TIME_DESC" if "work_pools" in body:
                return run_with("end_time")
            case _, "START_TIME_DESC":
                return run_with("start_time")
        return []

    def test_overdue_runs_are_stalled_since_their_last_progress(self) -> None:
        for situation, case, in_pool, served in [
            ("nothing polls", {"end_time": 20}, 900, 900),
            ("the worker has stopped", {"polled": 100, "end_time": 20}, 100, 100),
            ("the backlog drains", {"polled": 5, "end_time": 20, "queue_limit": 3}, 20, 5),
            ("a full queue is stuck", {"polled": 5, "end_time": 20, "queue_limit": 2}, 900, 5),
            ("a long run is alive", {"polled": 5, "start_time": 2000, "occurred": 30}, 30, 5),
            ("a run is lost", {"polled": 5, "start_time": 2000, "occurred": 600, "limit": 1}, 600, 5),
            ("heartbeats are off", {"polled": 5, "start_time": 2000}, 5, 5),
            ("a run was lost days ago", {"polled": 5, "start_time": 200_000}, 900, 5),
            ("runs stay pending", {"polled": 5, "end_time": 20, "state": "PENDING"}, 800, 800),
            ("a run retries by itself", {"retry": "in_process"}, 0, 900),
            ("a slot has leaked", {"refused": 5, "polled": 5, "end_time": 20}, 950, 950),
            ("a live run has the slot", {"refused": 5, "start_time": 2000, "occurred": 30}, 30, 30),
            ("a lost run has the slot", {"refused": 5, "start_time": 2000, "occurred": 600}, 600, 600),
            ("a paused run has the slot", {"refused": 5, "holders": 1}, 0, 0),
            ("the refusals have stopped", {"refused": 500, "polled": 5, "end_time": 20}, 20, 5),
            ("the deployment was paused later", {"shelved": 100}, 0, 900),
            ("the deployment was paused earlier", {"shelved": 2000}, 900, 900),
            ("its schedules are inactive", {"inactive": 100}, 0, 900),
            ("a retry has the slot", {"refused": 5, "retry_due": 5}, 0, 0),
            ("a lost retry has the slot", {"refused": 5, "retry_due": 600}, 950, 950),
            ("the pool is paused", {"paused": "pool"}, 0, 900),
            ("the queue is paused", {"paused": "queue"}, 0, 900),
            ("the limit is zero", {"limit": 0}, 0, 900),
        ]:
            with self.subTest(situation):
                self.case, self.now = case, 999_990
                self.poll(times=100_000)
                pool = "limited/etl" if "limit" in case else "unlimited/etl"
                expected = {"none": 0, "unlimited": 0, "limited": 0, pool: in_pool, "none/served": served}
                self.assertEqual(self.values("prefect.stalled_seconds", 1_000_000), expected)


def dagster_workspace() -> Json:
    def trigger(status: str, newest: str) -> Json:
        ticks = [{"status": each, "timestamp": 1} for each in [newest] + ["FAILURE"] * 3]
        return {"id": newest, "minIntervalSeconds": 30, "state": {"status": status, "ticks": ticks}}

    repository = {
        "schedules": [trigger("RUNNING", "STARTED"), trigger("STOPPED", "FAILURE")],
        "sensors": [trigger("RUNNING", "FAILURE"), trigger("RUNNING", "SKIPPED")],
    }
    locations = [None, {"__typename": "PythonError"}, {"__typename": "RepositoryLocation"}]
    return {
        "repositoriesOrError": {"nodes": [repository]},
        "workspaceOrError": {"locationEntries": [{"locationOrLoadError": each} for each in locations]},
    }


class Dagster(PollTest):
    """One run fails per second."""

    engine, path = "dagster", "/graphql/"

    shared_job = ""

    def setUp(self) -> None:
        super().setUp()
        # The fields that differ from the usual, by the ID of the run.
        self.fields: dict[int, Json] = {}
        self.pool: Json = {
            "concurrencyKey": "größe 1",
            "limit": 3,
            "claimedSlots": [{"runId": run} for run in ("killed", "running", "running")],
            "pendingStepCount": 5,
            "assignedStepCount": 3,
            "assignedStepRunIds": ["killed", "running"],
        }
        self.daemons: list[Json] = [
            {"daemonType": "SCHEDULER", "required": True, "lastHeartbeatTime": 4.0},
            {"daemonType": "SENSOR", "required": True, "lastHeartbeatTime": None},
            {"daemonType": "BACKFILL", "required": False, "lastHeartbeatTime": 4.0},
        ]
        self.instance: Json = {
            "concurrencyLimits": [self.pool],
            "daemonHealth": {"allDaemonStatuses": self.daemons},
        }

    def tag(self, number: int, **tags: str) -> None:
        pairs = [{"key": f"dagster/{key}", "value": value} for key, value in tags.items()]
        self.fields.setdefault(number, {})["tags"] = pairs

    def failing(self) -> dict[str, int]:
        self.now = 0
        self.poll()
        return {name: count for name, count in self.values("dagster.failures_in_a_row").items() if name}

    def respond_as_engine(self, path: str, body: Json) -> Any:
        backfill = [{"key": "dagster/backfill", "value": "abc"}]
        runs = [
            {
                "id": number,
                "creationTime": number,
                "jobName": self.shared_job or job,
                "status": "FAILURE" if has_failed else "SUCCESS",
                "assetSelection": [{"path": [job]}, {"path": ["healthy"]}] if self.shared_job else None,
                "assetCheckSelection": None,
                "solidSelection": None,
                "assetMaterializations": [{"assetKey": {"path": ["healthy" if has_failed else job]}}],
                "tags": backfill if job == "experiment" else [],
            }
            | self.fields.get(number, {})
            for number, job, has_failed in RUNS
        ]
        if logged := body["variables"].get("id"):
            event = {"timestamp": "5000" if logged == "lost" else "19000"}
            log = {"cursor": "end", "hasMore": False, "events": [event]}
            return {"data": {"runOrError": {"eventConnection": log}}}
        if held := body["variables"].get("runs"):
            return {"data": {"runsOrError": {"results": [{"id": run} for run in held if run != "running"]}}}
        if body["variables"].keys() <= {"ticks"}:
            return {"data": dagster_workspace()}
        if number := body["variables"].get("run"):
            return {"data": {"runOrError": next(run for run in runs if run["id"] == number)}}
        if asset := body["variables"].get("asset"):
            events = [
                {"runOrError": run} for run in runs if {"assetKey": asset} in run["assetMaterializations"]
            ]
            return {"data": {"assetOrError": {"assetMaterializations": events}}}
        if asked := body["variables"].get("filter"):
            page = [
                run
                for run in runs
                if run["status"] in asked["statuses"] and asked.get("pipelineName") in (None, run["jobName"])
            ]
            if body["variables"]["cursor"] is None and asked["statuses"] == ["FAILURE"]:
                page = [runs[0] | {"tags": backfill}] * PAGE
            return {"data": {"runsOrError": {"results": page}}}
        data = {
            "queued": {
                "count": 7,
                "results": [{"rootConcurrencyKeys": keys} for keys in (["größe 1"] * 2, None)],
            },
            "started": {"count": 3},
            "failed": {"count": body["variables"]["now"] - body["variables"]["since"]},
            "instance": self.instance,
        }
        return {"data": data | self.faults.get((self.now, "data"), {})}

    def test_posts_every_series(self) -> None:
        self.poll()
        self.assertEqual(self.values("dagster.runs"), {"queued": 7, "started": 3})
        self.assertEqual(self.values("dagster.runs_failed"), {"": 10})
        self.assertEqual(self.values("dagster.pool_backlog"), {"größe 1": 6})
        self.assertEqual(self.values("dagster.open_slots"), {"größe 1": 1})
        self.assertEqual(self.values("dagster.steps"), {"größe 1/pending": 5, "größe 1/active": 3})
        self.assertEqual(self.values("dagster.daemon_silent_seconds"), {"SCHEDULER": 6, "SENSOR": 10})
        self.assertEqual(self.values("dagster.broken_code_locations"), {"": 1})
        self.assertEqual(self.values("dagster.failing_triggers"), {"": 2})
        self.assertEqual(self.values("dagster.ended_runs_with_slots"), {"": 1})

    def test_counts_the_failures_of_each_job_without_its_backfills(self) -> None:
        self.poll(times=2)
        self.assertEqual(self.values("dagster.failures_in_a_row", 20), {"": 0, "broken": 2})

    def test_counts_the_failures_of_each_asset_without_its_backfills(self) -> None:
        self.shared_job = "__ASSET_JOB"
        self.poll(times=2)
        self.assertEqual(self.values("dagster.failures_in_a_row", 20), {"": 0, "broken": 2})

    def test_automatic_backfills_count_and_retried_attempts_do_not(self) -> None:
        self.tag(5, backfill="abc", auto_materialize="true")
        self.tag(7, will_retry="true")
        self.assertEqual(self.failing(), {"broken": 1, "experiment": 1})

    def test_a_success_of_something_else_hides_no_failure(self) -> None:
        for fields in (
            {"tags": [{"key": "dagster/code_location", "value": "other"}]},
            {"solidSelection": ["one_op"]},
            {"assetSelection": [{"path": ["one_asset"]}]},
            {"assetCheckSelection": [{"name": "unique", "assetKey": {"path": ["one_asset"]}}]},
        ):
            self.fields[6] = fields
            self.assertEqual(self.failing(), {"broken": 2, "fixed": 1}, fields)

    def test_the_runs_of_one_automatic_backfill_count_once(self) -> None:
        for number in 4, 7:
            self.tag(number, backfill="abc", auto_materialize="true")
        self.assertEqual(self.failing(), {"broken": 1})

    def test_the_runs_of_one_tick_or_date_count_once(self) -> None:
        for tags in {"tick": "1"}, {"partition/date": "2026-01-01"}:
            for number in 4, 7:
                self.tag(number, **tags)
            self.assertEqual(self.failing(), {"broken": 1})

    def test_a_backfill_cancels_only_the_failures_of_its_partition(self) -> None:
        self.tag(3, partition="monday")
        for partition, count in ("sunday", 1), ("monday", None):
            self.tag(6, partition=partition, backfill="abc")
            self.assertEqual(self.failing().get("fixed"), count)

    def test_a_partition_has_its_own_count(self) -> None:
        self.tag(3, partition="eu")
        self.tag(6, partition="us")
        self.assertEqual(self.failing(), {"broken": 2, "fixed/eu": 1})

    def test_repeating_the_failed_assets_of_a_job_ends_its_count(self) -> None:
        self.fields[6] = {"assetSelection": [{"path": ["one_asset"]}]}
        self.tag(6, is_asset_resume_retry="true")
        self.assertEqual(self.failing(), {"broken": 2})

    def test_a_higher_limit_hides_no_leak_while_work_waits(self) -> None:
        self.pool |= {"limit": 6, "pendingStepCount": 0}
        self.faults = {(20, "data"): {"queued": {"count": 0, "results": []}}}
        self.poll(times=2)
        self.assertEqual([self.values("dagster.ended_runs_with_slots", at)[""] for at in (10, 20)], [1, 0])

    def test_runs_fill_a_pool_that_limits_runs(self) -> None:
        self.instance["poolConfig"] = {"poolGranularity": "run"}
        runs = {"count": 4, "results": [{"allPools": ["größe 1"]}] * 3 + [{"allPools": None}]}
        self.faults = {(10, "data"): {"queued": runs, "running": runs}}
        self.poll()
        self.assertEqual(self.values("dagster.open_slots"), {"größe 1": 0})
        self.assertEqual(self.values("dagster.pool_backlog"), {"größe 1": 8})

    def test_waiting_work_is_stalled_since_the_last_event_of_the_quietest_run(self) -> None:
        self.pool["pendingSteps"] = [{"runId": "waiting", "enqueuedTimestamp": 3, "assignedTimestamp": None}]
        queued = {"count": 1, "results": [{"creationTime": 2, "rootConcurrencyKeys": ["größe 1"]}]}
        for runs, limit, age in ("alive lost", 1, 15), ("alive", 1, 1), ("waiting", 1, 18), ("lost", 0, 0):
            running = {"results": [{"id": run, "startTime": 1, "updateTime": 1} for run in runs.split()]}
            self.faults = {(at, "data"): {"queued": queued, "running": running} for at in (10, 20)}
            self.now, self.pool["limit"] = 0, limit
            self.poll(times=2)
            self.assertEqual(self.values("dagster.stalled_seconds", 20), {"": age}, runs)

    def test_other_starts_do_not_hide_a_run_that_stays_starting(self) -> None:
        self.pool |= {"pendingSteps": [], "limit": 1}
        run = {"creationTime": 2, "updateTime": 2, "startTime": None, "rootConcurrencyKeys": ["größe 1"]}
        self.faults[10, "data"] = {
            "running": {"results": [{"id": "lost", **run}, {"id": "other", "startTime": 9, "updateTime": 9}]},
            "queued": {"count": 1, "results": [run]},
        }
        self.poll()
        self.assertEqual(self.values("dagster.stalled_seconds"), {"": 5})

    def test_a_tag_limit_is_no_backlog_and_only_its_own_starts_end_its_stall(self) -> None:
        def run(name: str, at: int, team: str = "1") -> Json:
            times = dict.fromkeys(("creationTime", "startTime", "updateTime"), at)
            tags = [{"key": "team", "value": team}]
            return {"id": name, "rootConcurrencyKeys": ["größe 1"], "tags": tags, **times}

        self.pool |= {"pendingSteps": [], "pendingStepCount": 0}
        limits = "- key: team\n  limit: 2\n  value: '1'\n"
        self.instance["runQueueConfig"] = {"tagConcurrencyLimitsYaml": limits}
        for at, started in (10, 6), (20, 6), (30, 29):
            self.faults[at, "data"] = {
                "running": {"results": [run("lost", 1), run("alive", started), run("backfill", at, "2")]},
                "queued": {"count": 2, "results": [run("next", at - 3), run("backfill", at // 10, "2")]},
            }
        self.poll(times=3)
        self.assertEqual([self.values("dagster.stalled_seconds", at)[""] for at in (10, 20, 30)], [3, 13, 1])
        self.assertEqual(self.values("dagster.pool_backlog"), {"größe 1": 1})

    def test_only_a_manual_repair_restarts_the_count(self) -> None:
        self.fields[4] = {"executionPlan": {"assetKeys": [{"path": ["fixed"]}]}}
        self.assertEqual(self.failing()["broken"], 2)
        self.fields[6] = {"jobName": "__ASSET_JOB"}
        self.assertEqual(self.failing()["broken"], 1)
        self.tag(6, sensor_name="eager")
        self.assertEqual(self.failing()["broken"], 2)

    def test_a_trigger_without_new_ticks_is_failing_unless_a_daemon_is_dead(self) -> None:
        for heartbeat, expected in (660, [2, 3]), (4, [2, 2]):
            self.daemons[:] = [{"daemonType": "SENSOR", "required": True, "lastHeartbeatTime": heartbeat}]
            self.now = 0
            self.poll(times=66)
            self.assertEqual([self.values("dagster.failing_triggers", at)[""] for at in (600, 660)], expected)

    def test_materializing_all_assets_that_a_job_did_not_write_ends_its_count(self) -> None:
        self.fields[6] = {"assetSelection": [{"path": ["fixed"]}]}
        for assets, count in ("healthy fixed", None), ("fixed other", 1), ("healthy", 1):
            self.fields[3] = {"executionPlan": {"assetKeys": [{"path": [name]} for name in assets.split()]}}
            self.assertEqual(self.failing().get("fixed"), count, assets)

    def test_dagster_plus_gets_its_token_header_and_the_relay_does_not(self) -> None:
        self.poll(ENGINE_TOKEN="for-dagster", QUORATE_TOKEN="for-quorate")
        self.assertEqual(self.headers["engine"]["Dagster-Cloud-Api-Token"], "for-dagster")
        self.assertEqual(self.headers["engine"]["Authorization"], "Bearer for-dagster")
        self.assertEqual(self.headers["relay"]["Authorization"], "Bearer for-quorate")
        self.assertNotIn("for-dagster", str(self.headers["relay"]))

    def test_one_failed_count_does_not_silence_the_rest(self) -> None:
        # If `runsOrError` is an error, the fragment `... on Runs` selects nothing.
        self.faults = {(10, "data"): {"queued": {}}, (20, "data"): {"failed": {}}}
        self.poll(times=4)
        self.assertEqual(self.values("dagster.runs"), {"started": 3})
        failed = [self.values("dagster.runs_failed", at) for at in (10, 20, 30, 40)]
        self.assertEqual(failed, [{"": 10}, {}, {"": 20}, {"": 10}])

    def test_a_graphql_error_is_logged_and_polling_continues(self) -> None:
        self.faults = {(10, "engine"): {"data": None, "errors": [{"message": "no such field"}]}}
        self.poll(times=2)
        self.assertEqual(list(self.posts), [20])
        self.assertIn("no such field", self.log.getvalue())


KUBECTL = """#!/bin/sh
[ "$OBJECT" != null ] || { echo 'Error from server (NotFound)' >&2; exit 1; }
if [ "$1" = get ]; then printf %s "$OBJECT"; else printf '%s\\n' "$@" >"$0.arguments"; fi
"""


class Kubernetes(unittest.TestCase):
    """Runs kubernetes.py with a `kubectl` that returns one object and records patches."""

    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.directory / "kubectl").write_text(KUBECTL)
        (self.directory / "kubectl").chmod(0o755)
        self.patch = self.directory / "kubectl.arguments"

    def call(
        self, name: str, verb: str, found: Json | None, **plan: Json
    ) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, ENGINES / "kubernetes.py", name, verb]
        environment = os.environ | {"PATH": str(self.directory), "OBJECT": json.dumps(found)}
        return subprocess.run(
            command, env=environment, input=json.dumps(plan), capture_output=True, text=True
        )

    def read(self, name: str, kind: str, **spec: Any) -> Json:
        done = self.call(name, "read", {"kind": kind, "spec": spec})
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def assert_refused(self, done: subprocess.CompletedProcess[str], reason: str) -> None:
        self.assertEqual((done.returncode, done.stdout, self.patch.exists()), (1, "", False))
        self.assertIn(reason, done.stderr)
        self.assertNotIn("Traceback", done.stderr)

    def test_reads_replicas_whatever_the_kind_is_called(self) -> None:
        kinds = {"deployment": "Deployment", "deploy": "Deployment", "sts": "StatefulSet", "rs": "ReplicaSet"}
        for count, (name, kind) in enumerate(kinds.items()):
            self.assertEqual(self.read(f"{name}/a", kind, replicas=count), {"kind": "slots", "slots": count})

    def test_a_switch_without_suspend_is_running(self) -> None:
        for kind in ["CronWorkflow", "CronJob", "Job", "Workflow", "Kustomization", "HelmRelease"]:
            self.assertEqual(self.read("short/a", kind), {"kind": "running"}, kind)

    def test_any_kind_with_suspend_is_a_switch(self) -> None:
        self.assertEqual(self.read("rayjob/a", "RayJob", suspend=True), {"kind": "paused"})
        self.assertEqual(self.read("rayjob/a", "RayJob", suspend=False), {"kind": "running"})

    def test_apply_and_rollback_patch_their_own_state(self) -> None:
        scale = {"desired": {"kind": "slots", "slots": 0}, "rollback": {"kind": "slots", "slots": 3}}
        pause = {"desired": {"kind": "paused"}, "rollback": {"kind": "running"}}
        for verb, plan, spec in [
            ("apply", scale, {"replicas": 0}),
            ("rollback", scale, {"replicas": 3}),
            ("apply", pause, {"suspend": True}),
            ("rollback", pause, {"suspend": False}),
        ]:
            self.assertEqual(self.call("kind/a", verb, {}, **plan).returncode, 0)
            *arguments, patch = self.patch.read_text().splitlines()
            self.assertEqual(arguments, ["patch", "kind/a", "--type", "merge", "--patch"])
            self.assertEqual(json.loads(patch), {"spec": spec})

    def test_refuses_an_unknown_kind(self) -> None:
        self.assert_refused(self.call("ds/a", "read", {"kind": "DaemonSet", "spec": {}}), "DaemonSet")

    def test_an_unknown_verb_is_not_a_rollback(self) -> None:
        self.assert_refused(self.call("cronjob/a", "aply", {}, rollback={"kind": "running"}), "usage")

    def test_an_unknown_state_does_not_resume(self) -> None:
        self.assert_refused(self.call("cronjob/a", "apply", {}, desired={"kind": "chosen"}), "chosen")

    def test_reports_kubectls_error(self) -> None:
        self.assert_refused(self.call("deployment/a", "read", None), "NotFound")
