"""Runs CronJobs on a real API server, with the real controllers for CronJobs, Jobs and TTLs.

There is no kubelet, so the lab ends each pod by patching its status. It needs the programs of
tests/engines/external/kube-server on the PATH.
"""

import abc
import base64
import http.client
import json
import ssl
import subprocess
import threading
import time
import traceback
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, ClassVar, Literal
from zoneinfo import ZoneInfo

from engine_lab import Behaviour, EngineLab, Pipeline, Records, Run
from rig import REPOSITORY, RigError, post_json, stop_process, wait_until

Object = dict[str, Any]

NAMESPACE = "lab"
BEHAVIOUR = "example.com/behaviour"
SCHEDULED_TIME = "batch.kubernetes.io/cronjob-scheduled-timestamp"
DAY = 86400
# The duration of each backdated run.
RUN_SECONDS = 2
PAST_BEHAVIOURS: Mapping[str, Behaviour] = {"s": "succeed", "f": "fail", "h": "hang"}
GROUPS = {
    "apis/batch/v1": ("cronjobs", "jobs"),
    "apis/argoproj.io/v1alpha1": ("cronworkflows", "workflows"),
    "apis/apiextensions.k8s.io/v1": ("customresourcedefinitions",),
    "apis/rbac.authorization.k8s.io/v1": ("clusterroles", "clusterrolebindings", "rolebindings"),
}


class ApiError(RigError):
    def __init__(self, request: str, status: int, body: str) -> None:
        super().__init__(f"{request} returned {status}: {body}")
        self.status = status
        self.body = body


def format_time(seconds: float) -> str:
    return datetime.fromtimestamp(int(seconds), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_millis(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * 1000


def format_cron(period_seconds: int, due: int = 0, zone: str = "UTC") -> str:
    """Returns a cron expression with this period. An hourly or daily one is due at the time `due`."""
    local = datetime.fromtimestamp(due, ZoneInfo(zone))
    expressions = {
        60: "* * * * *",
        3600: f"{local.minute} * * * *",
        DAY: f"{local.minute} {local.hour} * * *",
    }
    return expressions.get(period_seconds, f"*/{period_seconds // 60} * * * *")


def merge(base: Object, patch: Mapping[str, Any]) -> Object:
    """Returns `base` with a JSON merge patch applied."""
    merged = dict(base)
    for key, value in patch.items():
        merged[key] = merge(base.get(key) or {}, value) if isinstance(value, Mapping) else value
    return {key: value for key, value in merged.items() if value is not None}


def locate(resource: str, name: str = "") -> str:
    """Returns an API path. `name` is `NAMESPACE/NAME`, `NAMESPACE/` for a list, or empty for the cluster."""
    group = next((group for group, resources in GROUPS.items() if resource in resources), "api/v1")
    namespace, _, rest = name.partition("/")
    return f"/{group}/{f'namespaces/{namespace}/' if name else ''}{resource}/{rest}".rstrip("/")


def qualify(name: str) -> str:
    return name if "/" in name else f"{NAMESPACE}/{name}"


def identify(item: Object) -> str:
    return f"{item['metadata']['namespace']}/{item['metadata']['name']}"


def is_owned(item: Object, owner: Object) -> bool:
    references = item["metadata"].get("ownerReferences", [])
    return any(reference["uid"] == owner["metadata"]["uid"] for reference in references)


def refer_to(item: Object) -> Object:
    """Returns the entry for a run in `status.active`."""
    metadata = {key: item["metadata"][key] for key in ("name", "namespace", "uid")}
    return {"apiVersion": item["apiVersion"], "kind": item["kind"], **metadata}


class ControlPlane(EngineLab):
    """What the labs for CronJobs and CronWorkflows share. A name may start with `NAMESPACE/`."""

    keeps_few_runs = True
    # The further controllers of tests/engines/external/kube-server.
    controllers: ClassVar[str] = ""
    api_version: ClassVar[str]
    pipeline_kind: ClassVar[str]
    # The resources, such as `cronjobs` and `jobs`.
    pipelines: ClassVar[str]
    runs: ClassVar[str]
    zone_field: ClassVar[str]

    def __init__(self, directory: Path, port: int) -> None:
        super().__init__(directory.absolute(), port)
        self.url = f"https://127.0.0.1:{port}"
        self.ca_file = self.directory / "kube/certs/apiserver.crt"
        self.token_file = self.directory / "reader.token"
        # Held during each step of the lab's own controller, so that an action does not interleave with it.
        self.lock = threading.RLock()
        self._error: str | None = None

    @abc.abstractmethod
    def describe(self, schedule: str, behaviour: Behaviour) -> Object:
        """Returns the `spec` of a pipeline."""

    @abc.abstractmethod
    def convert(self, run: Object) -> Run: ...

    @abc.abstractmethod
    def step(self) -> None:
        """Does the work of the components that the lab replaces."""

    @abc.abstractmethod
    def insert_past(self, pipeline: Object, past: Mapping[int, Behaviour]) -> None:
        """Stores a pipeline with its runs, which are given by due time."""

    def start(self) -> None:
        kube = self.directory / "kube"
        kube.mkdir(parents=True)
        with open(self.directory / "kube-server.log", "wb") as log:
            command = [str(REPOSITORY / "tests/engines/external/kube-server"), str(kube), str(self.port)]
            server = subprocess.Popen([*command, self.controllers], stdout=log, stderr=log)
        self.callback(stop_process, server)
        wait_until(lambda: (kube / "kubeconfig").exists() or server.poll(), "the API server", 240)
        if server.poll():
            raise RigError((self.directory / "kube-server.log").read_text())
        self.tls = ssl.create_default_context(cafile=self.ca_file)
        self.tls.load_cert_chain(kube / "admin.crt", kube / "admin.key")
        self._connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=60, context=self.tls)
        self.callback(self._connection.close)
        self.install()
        self.create_namespace(NAMESPACE)
        self.token_file.touch(0o600)
        self.token_file.write_text(self.create_account("reader", [self.pipelines, self.runs]))
        self.kubeconfig = self.write_kubeconfig("reader", self.token_file.read_text())
        stopping = threading.Event()
        thread = threading.Thread(target=self._run_steps, args=(stopping,))
        thread.start()
        self.callback(thread.join)
        self.callback(stopping.set)

    def install(self) -> None:
        """Adds the engine's resources to the API server."""

    def _run_steps(self, stopping: threading.Event) -> None:
        while not stopping.wait(1):
            try:
                with self.lock:
                    self.step()
            except Exception as error:
                # A real controller can delete or change an object during a step.
                if not (isinstance(error, ApiError) and error.status in (404, 409)):
                    self._error = traceback.format_exc()
                    return

    def request(self, method: str, path: str, body: object = None) -> Any:
        if self._error:
            raise RigError(f"the lab's controller failed: {self._error}")
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        with self.lock:
            content = None if body is None else json.dumps(body)
            self._connection.request(method, path, content, {"Content-Type": kind, "User-Agent": "lab"})
            response = self._connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise ApiError(f"{method} {path}", response.status, text)
        return json.loads(text)

    def get(self, name: str) -> Object:
        return dict(self.request("GET", locate(self.pipelines, qualify(name))))

    def patch(self, name: str, patch: Object) -> None:
        self.request("PATCH", locate(self.pipelines, qualify(name)), patch)

    def post(self, resource: str, item: Object, query: str = "") -> Object:
        namespace = item["metadata"].get("namespace")
        return dict(
            self.request("POST", locate(resource, f"{namespace}/" if namespace else "") + query, item)
        )

    def remove(self, resource: str, name: str, propagation: str = "Background") -> None:
        self.request("DELETE", locate(resource, qualify(name)), {"propagationPolicy": propagation})

    def list_all(self, resource: str, query: str = "") -> list[Object]:
        return list(self.request("GET", locate(resource) + query)["items"])

    def list_runs(self, name: str) -> list[Object]:
        """Returns the runs of a pipeline, oldest first."""
        owner = self.get(name)
        runs = [run for run in self.list_all(self.runs) if is_owned(run, owner)]
        return sorted(runs, key=lambda run: (self.convert(run).due, identify(run)))

    def create_namespace(self, name: str) -> None:
        self.post("namespaces", {"metadata": {"name": name}})
        query = f"?fieldSelector=metadata.namespace={name}"
        wait_until(lambda: self.list_all("serviceaccounts", query), "the namespace's service account")

    def create_account(self, name: str, resources: list[str], namespace: str | None = None) -> str:
        """Returns the token of a new service account that may only list these resources."""
        self.post("serviceaccounts", {"metadata": {"name": name, "namespace": NAMESPACE}})
        rule = {"apiGroups": ["", "batch", "argoproj.io"], "resources": resources, "verbs": ["list"]}
        self.post("clusterroles", {"metadata": {"name": name}, "rules": [rule]})
        binding = {
            "metadata": {"name": name, "namespace": namespace},
            "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": NAMESPACE}],
        }
        self.post("rolebindings" if namespace else "clusterrolebindings", binding)
        path = locate("serviceaccounts", f"{NAMESPACE}/{name}/token")
        return str(self.request("POST", path, {"spec": {"expirationSeconds": DAY}})["status"]["token"])

    def write_kubeconfig(self, name: str, token: str, url: str | None = None) -> Path:
        cluster = {"server": url or self.url, "certificate-authority": str(self.ca_file)}
        config = {
            "current-context": "lab",
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": name}}],
            "clusters": [{"name": "lab", "cluster": cluster}],
            "users": [{"name": name, "user": {"token": token}}],
        }
        path = self.directory / f"{name}.kubeconfig"
        path.touch(0o600)
        path.write_text(json.dumps(config))
        return path

    def forbid_runs(self, namespace: str) -> None:
        """Adds a quota that refuses every new run."""
        hard = {f"count/{self.runs}.{self.api_version.partition('/')[0]}": "0"}
        self.post(
            "resourcequotas", {"metadata": {"name": "none", "namespace": namespace}, "spec": {"hard": hard}}
        )
        # The API server enforces the status. The quota controller would take minutes to notice a new CRD.
        status = {"status": {"hard": hard, "used": hard}}
        self.request("PATCH", locate("resourcequotas", f"{namespace}/none/status"), status)

    def backdate(self, resource: str, item: Object, created: int) -> Object:
        """Returns the object as the API server would have stored it at that time. `insert` stores it."""
        stored = self.post(resource, item, "?dryRun=All")
        stored["metadata"]["creationTimestamp"] = format_time(created)
        for entry in stored["metadata"]["managedFields"]:
            entry["time"] = format_time(created)
        return stored

    def insert(self, resource: str, item: Object) -> None:
        """Writes an object to etcd, because the API does not accept a creation time."""
        prefix = "" if self.api_version == "batch/v1" else f"{self.api_version.partition('/')[0]}/"
        entry = {"key": f"/registry/{prefix}{resource}/{identify(item)}", "value": json.dumps(item)}
        encoded = {key: base64.b64encode(text.encode()).decode() for key, text in entry.items()}
        post_json(f"http://127.0.0.1:{self.port + 1}/v3/kv/put", encoded)

    def build(self, name: str, spec: Object, settings: Mapping[str, str]) -> Object:
        namespace, name = qualify(name).split("/")
        annotations = {f"quorate/{key}": value for key, value in settings.items()}
        metadata = {"name": name, "namespace": namespace, "annotations": annotations}
        return {
            "apiVersion": self.api_version,
            "kind": self.pipeline_kind,
            "metadata": metadata,
            "spec": spec,
        }

    def build_reference(self, owner: Object) -> Object:
        metadata = {key: owner["metadata"][key] for key in ("name", "uid")}
        return {"apiVersion": self.api_version, "kind": self.pipeline_kind, "controller": True, **metadata}

    def create_with_past(
        self,
        name: str,
        outcomes: str,
        spec: Mapping[str, Any] | None = None,
        *,
        period: int = DAY,
        behaviour: Behaviour = "succeed",
        settings: Mapping[str, str] | None = None,
    ) -> int:
        """Creates a pipeline with a history, and returns its last due time. The engine then prunes it.

        `outcomes` has a letter for each due time, oldest first: `s` succeeded, `f` failed, `h` hangs, and
        `-` got no run. A daily pipeline was last due two hours ago. `spec` is a merge patch.
        """
        spec = spec or {}
        last = int(time.time() - 7200) // 60 * 60 if period == DAY else int(time.time()) // period * period
        dues = range(last - (len(outcomes) - 1) * period, last + 1, period)
        past = {due: PAST_BEHAVIOURS[key] for due, key in zip(dues, outcomes, strict=True) if key != "-"}
        schedule = format_cron(period, last, spec.get(self.zone_field, "UTC"))
        pipeline = self.build(name, merge(self.describe(schedule, behaviour), spec), settings or {})
        with self.lock:
            self.insert_past(self.backdate(self.pipelines, pipeline, dues.start - period // 2), past)
        return last

    def flags(self) -> list[str]:
        return ["--kubeconfig", str(self.kubeconfig)]

    def create(self, *pipelines: Pipeline) -> None:
        for pipeline in pipelines:
            spec = self.describe(format_cron(pipeline.period_seconds), pipeline.behaviour)
            spec["concurrencyPolicy"] = "Forbid" if pipeline.forbids_overlap else "Allow"
            self.post(self.pipelines, self.build(pipeline.name, spec, pipeline.settings))

    def delete(self, name: str) -> None:
        self.remove(self.pipelines, name)

    def set_behaviour(self, name: str, behaviour: Behaviour) -> None:
        spec = self.describe("", behaviour)
        self.patch(name, {"spec": {key: spec[key] for key in spec if not key.startswith("schedule")}})

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.patch(name, {"spec": {"suspend": is_paused}})

    def find_last_failure(self, name: str) -> Object | None:
        runs = [(self.convert(run), run) for run in self.list_runs(name)]
        return next(
            (item for run, item in runs[::-1] if (run.trigger, run.state) == ("schedule", "failed")), None
        )

    def delete_newest_run(self, name: str) -> None:
        with self.lock:
            for run in self.list_runs(name)[-1:]:
                self.remove(self.runs, identify(run))

    def records(self) -> dict[str, Records]:
        runs = self.list_all(self.runs)
        return {
            identify(pipeline).removeprefix(f"{NAMESPACE}/"): Records(
                identify(pipeline),
                identify(pipeline),
                pipeline["spec"].get("suspend", False),
                sorted(
                    (self.convert(run) for run in runs if is_owned(run, pipeline)),
                    key=lambda run: (run.due, run.id),
                ),
            )
            for pipeline in self.list_all(self.pipelines)
        }


class Lab(ControlPlane):
    engine = "kubernetes"
    controllers = "job,cronjob,ttl-after-finished"
    api_version, pipeline_kind, zone_field = "batch/v1", "CronJob", "timeZone"
    pipelines, runs = "cronjobs", "jobs"

    def describe(self, schedule: str, behaviour: Behaviour) -> Object:
        pod = {"restartPolicy": "Never", "containers": [{"name": "work", "image": "none"}]}
        template = {"metadata": {"annotations": {BEHAVIOUR: behaviour}}, "spec": pod}
        return {"schedule": schedule, "jobTemplate": {"spec": {"backoffLimit": 0, "template": template}}}

    def convert(self, run: Object) -> Run:
        metadata = run["metadata"]
        scheduled = metadata.get("annotations", {}).get(SCHEDULED_TIME)
        due = parse_millis(scheduled or metadata["creationTimestamp"])
        ends = {
            entry["type"]: entry for entry in run["status"].get("conditions", []) if entry["status"] == "True"
        }
        trigger: Literal["schedule", "manual"] = "schedule" if scheduled else "manual"
        if "Complete" in ends:
            return Run(
                metadata["name"], trigger, due, "succeeded", parse_millis(run["status"]["completionTime"])
            )
        if "Failed" in ends:
            return Run(
                metadata["name"], trigger, due, "failed", parse_millis(ends["Failed"]["lastTransitionTime"])
            )
        return Run(metadata["name"], trigger, due, "open")

    def step(self) -> None:
        for pod in self.list_all("pods", "?fieldSelector=status.phase=Pending"):
            self._set_phase(pod, pod["metadata"]["annotations"][BEHAVIOUR])

    def _set_phase(self, pod: Object, behaviour: Behaviour) -> None:
        phase = {"succeed": "Succeeded", "fail": "Failed", "hang": "Running"}[behaviour]
        self.request("PATCH", locate("pods", f"{identify(pod)}/status"), {"status": {"phase": phase}})

    def build_job(self, cronjob: Object, metadata: Object, behaviour: Behaviour) -> Object:
        owner = {
            "namespace": cronjob["metadata"]["namespace"],
            "ownerReferences": [self.build_reference(cronjob)],
        }
        template = {"template": {"metadata": {"annotations": {BEHAVIOUR: behaviour}}}}
        return {"metadata": metadata | owner, "spec": merge(cronjob["spec"]["jobTemplate"]["spec"], template)}

    def insert_past(self, pipeline: Object, past: Mapping[int, Behaviour]) -> None:
        jobs, status = [], pipeline["status"]
        for due, behaviour in past.items():
            # The annotation has the offset of the CronJob's time zone.
            local = datetime.fromtimestamp(due, ZoneInfo(pipeline["spec"].get("timeZone", "UTC")))
            annotations = {SCHEDULED_TIME: local.isoformat().replace("+00:00", "Z")}
            metadata = {"name": f"{pipeline['metadata']['name']}-{due // 60}", "annotations": annotations}
            job = self.backdate("jobs", self.build_job(pipeline, metadata, behaviour), due)
            ended = format_time(min(due + RUN_SECONDS, time.time()))
            condition = {"status": "True", "lastProbeTime": ended, "lastTransitionTime": ended}
            job["status"]["startTime"] = status["lastScheduleTime"] = format_time(due)
            if behaviour == "succeed":
                conditions = [condition | {"type": kind} for kind in ("SuccessCriteriaMet", "Complete")]
                job["status"] |= {"succeeded": 1, "completionTime": ended, "conditions": conditions}
                status["lastSuccessfulTime"] = ended
            elif behaviour == "fail":
                condition |= {
                    "reason": "BackoffLimitExceeded",
                    "message": "Job has reached its backoff limit",
                }
                conditions = [condition | {"type": kind} for kind in ("FailureTarget", "Failed")]
                job["status"] |= {"failed": 1, "conditions": conditions}
            else:
                status.setdefault("active", []).append(refer_to(job))
            jobs.append(job)
        # The controller must not see an active Job as missing, and the garbage collector must not see a Job
        # without its owner. So the CronJob is suspended until its Jobs exist.
        self.insert("cronjobs", merge(pipeline, {"spec": {"suspend": True}, "status": {"active": None}}))
        for job in jobs:
            self.insert("jobs", job)
        self.insert("cronjobs", pipeline)

    def run_by_hand(self, name: str, behaviour: Behaviour) -> None:
        """Does what `kubectl create job --from cronjob/NAME` does."""
        cronjob = self.get(name)
        metadata = {
            "generateName": f"{cronjob['metadata']['name']}-manual-",
            "annotations": {"cronjob.kubernetes.io/instantiate": "manual"},
        }
        self.post("jobs", self.build_job(cronjob, metadata, behaviour))

    def end_open_runs(self, name: str, how: Literal["succeed", "fail", "cancel"]) -> None:
        """Ends the Jobs' pods. The only way to cancel a Job is to delete it."""
        for job in self.list_runs(name):
            if self.convert(job).state != "open":
                continue
            if how == "cancel":
                self.remove("jobs", identify(job))
                continue
            for pod in self.list_all("pods", f"?labelSelector=controller-uid={job['metadata']['uid']}"):
                if pod["status"]["phase"] == "Running":
                    self._set_phase(pod, how)

    def retry_last_failure(self, name: str, behaviour: Behaviour) -> None:
        """Replaces the Job with a copy, as `kubectl replace --force` does, because a Job cannot restart."""
        if job := self.find_last_failure(name):
            metadata = {key: job["metadata"][key] for key in ("name", "annotations")}
            self.remove("jobs", identify(job))
            self.post("jobs", self.build_job(self.get(name), metadata, behaviour))
