"""A real Temporal server, with Deployments in a real Kubernetes API server, and their situations.

There is no kubelet, so this module runs one local worker for each replica of a Deployment.
"""

import itertools
import json
import signal
import subprocess
import threading
import time
import uuid
from collections.abc import Callable
from pathlib import Path

from polled_engine import WORKLOADS, install, request
from pool_situations import GROW_AND_SHRINK, POOLS, pool_situations, restart, submit_surge, work_off
from rig import REPOSITORY, Cluster, Process, fetch, stop_process
from runner import Engine, Run, State, poll
from situation import Situation, Trial

# The activities that one worker runs at once.
SLOTS = 2
OWN_POOLS = {"short": 1, "steady": 1, "unstaffed": 1, "failing": 1, "off": 1}
OWN_POOLS |= {"hanging": 1, "buggy": 1, "brief": 1, "blocked": 1, "stopped": 1, "long": 1, "flows": 1}
OWN_POOLS |= {"cutoff": 1, "split": 1, "redeployed": 1, "throttled": 1, "doomed": 1, "local": 1, "tail": 1}
# The queues whose workers start with another role than `both`.
ROLES = {"stopped": "activities", "long": "activities", "flows": "workflows"}
ROLES |= {"cutoff": "proxied", "split": "split", "throttled": "throttled"}
# By this time, the other situations no longer need the server.
OUTAGE_START_SECONDS = 540


class Temporal(Engine):
    name = "temporal"
    pool_prefix = "kubernetes/deployment/temporal-workers/"
    unit = 1
    # Workers export their totals every second, and all of that would take 8 MB.
    recorded_millis = 1_050

    def __init__(self, cluster: Cluster, home: Path) -> None:
        super().__init__(cluster)
        self.home, self.port = home, cluster.base_port + 20
        self.api = f"http://127.0.0.1:{self.port + 1}/api/v1/namespaces/default"
        self.workers: dict[str, list[Process]] = {}
        # The Deployments whose pods cannot start.
        self.broken: set[str] = set()
        self.roles = dict(ROLES)
        self.numbers = itertools.count()
        self.lock = threading.RLock()

    def start(self) -> None:
        self.python = install(self.home, "temporalio==1.38.0") / "python"
        self.cluster.start_other(
            "kubernetes", REPOSITORY / "tests/engines/external/kube-server", "kube", str(self.port + 10)
        )
        self.start_server()
        poll((self.cluster.directory / "kube/kubeconfig").exists, "Kubernetes to start")
        self.kubectl("create namespace temporal-workers")
        for pool, size in (POOLS | OWN_POOLS).items():
            self.create_pool(pool, size)

    def start_server(self) -> None:
        ports = (
            f"--ip 127.0.0.1 --port {self.port} --http-port {self.port + 1} --metrics-port {self.port + 2}"
        )
        command = f"temporal server start-dev --headless --db-filename temporal.db {ports}"
        self.server = self.cluster.start_other("temporal", *command.split())
        poll(lambda: fetch(self.api), "Temporal to start")

    def init_flags(self) -> list[str]:
        return ["--kubeconfig=kube/kubeconfig"]

    def kubectl(self, arguments: str) -> str:
        command = [
            "kubectl",
            "--kubeconfig=kube/kubeconfig",
            "--namespace=temporal-workers",
            *arguments.split(),
        ]
        return subprocess.run(
            command, cwd=self.cluster.directory, check=True, capture_output=True, text=True
        ).stdout

    def states(self) -> dict[str, State]:
        items = json.loads(self.kubectl("get --raw /apis/apps/v1/namespaces/temporal-workers/deployments"))[
            "items"
        ]
        sizes = {item["metadata"]["name"]: item["spec"]["replicas"] for item in items}
        for name in sizes.keys() | self.workers.keys():
            self.run_workers(name, 0 if name in self.broken else sizes.get(name, 0))
        return {self.pool_prefix + name: size for name, size in sizes.items()}

    def run_workers(self, name: str, count: int) -> None:
        with self.lock:
            workers = self.workers.setdefault(name, [])
            while len(workers) < count:
                arguments = [f"127.0.0.1:{self.port}", self.cluster.url("relay"), name, str(SLOTS)]
                arguments.append(self.roles.get(name, "both"))
                command = [self.python, "-B", WORKLOADS / "temporal_worker.py", *arguments]
                workers.append(self.cluster.start_other(f"{name}-{next(self.numbers)}", *map(str, command)))
            while len(workers) > count:
                workers.pop(0).terminate()

    def create_pool(self, name: str, size: int) -> None:
        self.kubectl(f"create deployment {name} --image=worker --replicas={size}")

    def resize_pool(self, name: str, size: int) -> None:
        self.kubectl(f"scale deployment {name} --replicas={size}")

    def delete_pool(self, name: str) -> None:
        self.kubectl(f"delete deployment {name}")

    def submit(self, name: str, jobs: int, seconds: int) -> None:
        self.start_batch(name, jobs * SLOTS, seconds)

    def start_batch(self, name: str, activities: int, seconds: float, failures: int = 0) -> None:
        """Runs activities in parallel, each of which fails this many attempts."""
        queue = "flows" if self.roles.get(name) == "activities" else name
        self.start_workflow(queue, "Batch", name, activities, seconds, failures)

    def start_workflow(self, queue: str, kind: str, *arguments: object, timeout_seconds: int = 0) -> None:
        body = {
            "workflowType": {"name": kind},
            "taskQueue": {"name": queue},
            "input": arguments,
            "workflowExecutionTimeout": f"{timeout_seconds}s",
        }
        request("POST", f"{self.api}/workflows/{uuid.uuid4()}", body)

    def waiting(self, name: str) -> int:
        answer = request(
            "GET", f"{self.api}/task-queues/{name}?taskQueueType=TASK_QUEUE_TYPE_ACTIVITY&reportStats=true"
        )
        return int(answer.get("stats", {}).get("approximateBacklogCount", 0))


def stall_situations(run: Run, temporal: Temporal) -> list[Situation]:
    """Returns the situations in which work stops although the workers stay up, and their look-alikes."""

    def pool(*names: str) -> list[str]:
        return [temporal.pool_prefix + name for name in names]

    def incident(name: str, begin: Callable[[], None], seconds: int, subjects: list[str]) -> Situation:
        def script(trial: Trial) -> None:
            begin()
            trial.allow("page")
            trial.wait_for("page")

        return Situation(name, script, {"page": seconds}, subjects)

    def hang() -> None:
        temporal.start_workflow("hanging", "Single", "hang")

    def fail_workflow_task() -> None:
        temporal.start_workflow("buggy", "Buggy")

    def block_event_loop() -> None:
        temporal.start_workflow("blocked", "Single", "block")
        time.sleep(10)
        # The worker polls until its 100 workflow slots are taken.
        for _ in range(100):
            temporal.start_batch("blocked", 0, 0)

    def break_worker(name: str) -> Callable[[], None]:
        return lambda: temporal.workers[name][0].send_signal(signal.SIGUSR1)

    def deploy_without_activities() -> None:
        temporal.roles["redeployed"] = "workflows"
        temporal.run_workers("redeployed", 0)

    def fail_local_activity() -> None:
        temporal.start_workflow("local", "FailingLocally")

    def failing_workflows(trial: Trial) -> None:
        trial.allow("page")
        for _ in range(80):
            temporal.start_workflow("doomed", "Doomed")
            time.sleep(5)
        trial.wait_for("page")

    def throttled(trial: Trial) -> None:
        temporal.start_batch("throttled", 20, 0)
        trial.linger()

    def long_tail(trial: Trial) -> None:
        temporal.start_batch("tail", 1, 3_600)
        temporal.start_batch("tail", 2, 150)
        trial.allow_resize("grow", 1)
        trial.linger()

    def kill_server() -> None:
        time.sleep(OUTAGE_START_SECONDS)
        stop_process(temporal.server, signal.SIGKILL)

    def brief_faults(trial: Trial) -> None:
        for _ in range(10):
            temporal.start_workflow("brief", "Buggy", timeout_seconds=120)
        temporal.start_workflow("brief", "Single", "hang", timeout_seconds=120)
        trial.linger()

    def long_activities(trial: Trial) -> None:
        temporal.submit("long", 3, 220)
        poll(lambda: temporal.waiting("long"), "a backlog")
        work_off(run, trial, "long")

    return [
        incident("every attempt times out", hang, 780, pool("hanging")),
        incident("a workflow task keeps failing", fail_workflow_task, 660, pool("buggy")),
        incident("an activity blocks the event loop", block_event_loop, 360, pool("blocked")),
        incident("a worker shuts down, but its process stays", break_worker("stopped"), 360, pool("stopped")),
        incident("one queue's workers lose the server", break_worker("cutoff"), 480, pool("cutoff")),
        incident("only the activity worker shuts down", break_worker("split"), 600, pool("split")),
        incident("a deploy registers no activities", deploy_without_activities, 600, pool("redeployed")),
        incident("every local activity fails", fail_local_activity, 480, pool("local")),
        Situation("every workflow fails", failing_workflows, {"page": 480}, pool("doomed")),
        Situation("a worker limits its rate of activities", throttled, {}, pool("throttled"), True),
        Situation("a long activity outlasts a surge", long_tail, {"grow": 180}, pool("tail")),
        incident("the server dies", kill_server, 300, ["server-unreachable"]),
        Situation("failures and timeouts end after two minutes", brief_faults, {}, pool("brief"), True),
        Situation("long activities fill an activity worker", long_activities, GROW_AND_SHRINK, pool("long")),
        Situation("a worker runs only workflows", Trial.linger, {}, pool("flows"), True),
    ]


def temporal_situations(run: Run, temporal: Temporal) -> list[Situation]:
    def short_activities(trial: Trial) -> None:
        temporal.start_batch("short", 200, 2)
        poll(lambda: temporal.waiting("short"), "a backlog")
        work_off(run, trial, "short")

    def light_load(failures: int) -> None:
        for _ in range(30):
            temporal.start_batch("steady", 1, 1, failures)
            time.sleep(5)

    def rolling_deploy(_: Trial) -> None:
        light_load(0)
        temporal.run_workers("steady", 2)
        light_load(0)

    def retries(_: Trial) -> None:
        time.sleep(310)
        light_load(2)

    def unstaffed(trial: Trial) -> None:
        submit_surge(run, "unstaffed")
        temporal.broken.add("unstaffed")
        trial.allow("page")
        trial.wait_for("page")

    def failing(trial: Trial) -> None:
        temporal.start_batch("failing", 2, 0, 1_000)
        trial.allow("page")
        trial.wait_for("page")

    def switched_off(trial: Trial) -> None:
        run.by_hand(temporal.pool_prefix + "off", 0, lambda: temporal.resize_pool("off", 0))
        trial.linger()

    def restart_server() -> None:
        stop_process(temporal.server)
        temporal.start_server()

    def pool(name: str) -> list[str]:
        return [temporal.pool_prefix + name]

    return [
        *pool_situations(run),
        *stall_situations(run, temporal),
        Situation("a surge of short activities", short_activities, GROW_AND_SHRINK, pool("short")),
        Situation("every attempt fails", failing, {"page": 300}, pool("failing")),
        Situation("a backlog has no workers", unstaffed, {"page": 360}, pool("unstaffed"), True),
        Situation("a rolling deploy under a light load", rolling_deploy, {}, pool("steady"), True),
        Situation("retries succeed", retries, {}, pool("steady"), True),
        Situation("a person scales a Deployment to zero", switched_off, {}, pool("off"), True),
        restart("the server restarts", restart_server),
        restart("the relay restarts", run.restart_relay),
    ]
