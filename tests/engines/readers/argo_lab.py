"""Runs CronWorkflows on a real API server. Argo's own controller has NOT run: the lab plays its part.

The CRDs are minimal, and accept any fields. The lab follows Argo's manual on CronWorkflows and its
source from 3.6 on: workflow/cron/operator.go, workflow/common/convert.go and workflow/util/util.go. So
these tests cannot find a difference between that reading and the real controller. The lab ignores
`startingDeadlineSeconds`, and evaluates only the simplest schedules and expressions.
"""

import json
import re
import time
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import Literal
from zoneinfo import ZoneInfo

from engine_lab import Behaviour, Run
from kubernetes_lab import (
    BEHAVIOUR,
    RUN_SECONDS,
    ApiError,
    ControlPlane,
    Object,
    format_time,
    identify,
    is_owned,
    locate,
    merge,
    parse_millis,
    refer_to,
)
from rig import wait_until

PREFIX = "workflows.argoproj.io"
SCHEDULED_TIME = f"{PREFIX}/scheduled-time"
# The default of CRON_SYNC_PERIOD. A Workflow that is deleted before the next sync is never counted.
SYNC_SECONDS = 10
COUNTERS = {"Succeeded": "succeeded", "Failed": "failed", "Error": "failed"}


def is_due(spec: Object, minute: int) -> bool:
    """Returns whether a schedule matches. Only its minute and hour count, as `*`, `*/N` or a list."""
    local = datetime.fromtimestamp(minute, ZoneInfo(spec.get("timezone", "UTC")))

    def matches(field: str, value: int) -> bool:
        return value % int(field[2:] or 1) == 0 if field[0] == "*" else str(value) in field.split(",")

    schedules = spec.get("schedules") or [spec["schedule"]]
    return any(all(map(matches, schedule.split(), (local.minute, local.hour))) for schedule in schedules)


def find_counter(workflow: Object) -> str | None:
    """Returns `succeeded` or `failed`, or None while the Workflow has not ended."""
    return COUNTERS.get(workflow.get("status", {}).get("phase"))


def build_end(behaviour: Behaviour, at: float, message: str = "main: Error (exit code 1)") -> Object:
    """Returns the patch that ends a running Workflow, or lets it hang."""
    phase = {"succeed": "Succeeded", "fail": "Failed", "hang": "Running"}[behaviour]
    labels = {f"{PREFIX}/phase": phase, f"{PREFIX}/completed": json.dumps(behaviour != "hang")}
    # Argo writes null for a time that is not set.
    status = {"phase": phase, "finishedAt": None if behaviour == "hang" else format_time(at)}
    return {
        "metadata": {"labels": labels},
        "status": status | ({"message": message} if behaviour == "fail" else {}),
    }


class Lab(ControlPlane):
    engine = "argo"
    api_version, pipeline_kind, zone_field = "argoproj.io/v1alpha1", "CronWorkflow", "timezone"
    pipelines, runs = "cronworkflows", "workflows"

    def __init__(self, directory: Path, port: int) -> None:
        super().__init__(directory, port)
        # The `ttlStrategy` of a template or of `workflowDefaults`, which a CronWorkflow does not show.
        self.hidden_ttls: dict[str, Object] = {}
        self._minute = int(time.time()) // 60 * 60
        self._synced = 0.0

    def install(self) -> None:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        for plural, kind in ((self.pipelines, "CronWorkflow"), (self.runs, "Workflow")):
            spec = {
                "group": "argoproj.io",
                "scope": "Namespaced",
                "names": {"plural": plural, "kind": kind},
                "versions": [{"name": "v1alpha1", "served": True, "storage": True, "schema": schema}],
            }
            self.post(
                "customresourcedefinitions", {"metadata": {"name": f"{plural}.argoproj.io"}, "spec": spec}
            )
        wait_until(self._serves_resources, "the CRDs")

    def _serves_resources(self) -> bool:
        try:
            return self.list_all(self.pipelines) == self.list_all(self.runs) == []
        except ApiError:
            return False

    def describe(self, schedule: str, behaviour: Behaviour) -> Object:
        workflow = {"entrypoint": "main", "templates": [{"name": "main", "container": {"image": "none"}}]}
        metadata = {"annotations": {BEHAVIOUR: behaviour}}
        return {"schedules": [schedule], "workflowSpec": workflow, "workflowMetadata": metadata}

    def convert(self, run: Object) -> Run:
        metadata = run["metadata"]
        trigger: Literal["schedule", "manual"] = "manual" if "generateName" in metadata else "schedule"
        due = parse_millis(metadata["annotations"][SCHEDULED_TIME])
        if not (counter := find_counter(run)):
            return Run(metadata["name"], trigger, due, "open")
        ended = parse_millis(run["status"]["finishedAt"])
        return Run(metadata["name"], trigger, due, "failed" if counter == "failed" else "succeeded", ended)

    def build_workflow(self, cron: Object, due: int | None, behaviour: Behaviour | None = None) -> Object:
        """Returns a scheduled Workflow, or without `due` one from `argo submit --from cronwf/NAME`."""
        name = cron["metadata"]["name"]
        behaviour = behaviour or cron["spec"]["workflowMetadata"]["annotations"][BEHAVIOUR]
        metadata = {
            "namespace": cron["metadata"]["namespace"],
            "labels": {f"{PREFIX}/cron-workflow": name},
            "annotations": {SCHEDULED_TIME: format_time(due or time.time()), BEHAVIOUR: behaviour},
            "ownerReferences": [self.build_reference(cron)],
        } | ({"name": f"{name}-{due}"} if due else {"generateName": f"{name}-"})
        header = {"apiVersion": self.api_version, "kind": "Workflow", "metadata": metadata}
        return header | {
            "spec": cron["spec"]["workflowSpec"],
            "status": {"startedAt": None, "finishedAt": None},
        }

    def patch_workflow(self, workflow: Object, patch: Object) -> None:
        self.request("PATCH", locate(self.runs, identify(workflow)), patch)

    def step(self) -> None:
        now = time.time()
        for workflow in self.list_all(self.runs):
            self._advance(workflow, now)
        if now - self._synced >= SYNC_SECONDS:
            self.sync()
        if (minute := int(now) // 60 * 60) > self._minute:
            self._minute = minute
            for cron in self.list_all(self.pipelines):
                if parse_millis(cron["metadata"]["creationTimestamp"]) < minute * 1000:
                    self._schedule(cron, minute)

    def _advance(self, workflow: Object, now: float) -> None:
        status, metadata = workflow.get("status", {}), workflow["metadata"]
        if counter := find_counter(workflow):
            owner = f"{metadata['namespace']}/{metadata.get('labels', {}).get(f'{PREFIX}/cron-workflow')}"
            strategy = workflow["spec"].get("ttlStrategy") or self.hidden_ttls.get(owner, {})
            key = "secondsAfterFailure" if counter == "failed" else "secondsAfterSuccess"
            ttl = strategy.get(key, strategy.get("secondsAfterCompletion"))
            if ttl is not None and now >= parse_millis(status["finishedAt"]) / 1000 + ttl:
                self.remove(self.runs, identify(workflow))
        elif workflow["spec"].get("shutdown"):
            self.patch_workflow(workflow, build_end("fail", now, "Stopped with strategy 'Terminate'"))
        elif "phase" not in status:
            self.patch_workflow(
                workflow, merge(build_end("hang", now), {"status": {"startedAt": format_time(now)}})
            )
        elif (behaviour := metadata.get("annotations", {}).get(BEHAVIOUR, "hang")) != "hang":
            self.patch_workflow(workflow, build_end(behaviour, now))

    def sync(self) -> None:
        """Applies the history limits, and updates each CronWorkflow's active list and counters."""
        with self.lock:
            self._synced = time.time()
            workflows = self.list_all(self.runs)
            for cron in self.list_all(self.pipelines):
                # The controller ignores a CronWorkflow that has stopped.
                if cron.get("status", {}).get("phase") != "Stopped":
                    self._sync_one(cron, [workflow for workflow in workflows if is_owned(workflow, cron)])

    def _sync_one(self, cron: Object, workflows: list[Object]) -> None:
        before = {"active": [], "succeeded": 0, "failed": 0} | cron.get("status", {})
        status = before | {
            "active": [refer_to(workflow) for workflow in workflows if not find_counter(workflow)]
        }
        for counter, field, default in (("succeeded", "successful", 3), ("failed", "failed", 1)):
            ended = [workflow for workflow in workflows if find_counter(workflow) == counter]
            status[counter] += sum(refer_to(workflow) in before["active"] for workflow in ended)
            ended.sort(key=lambda workflow: workflow["status"]["finishedAt"], reverse=True)
            for workflow in ended[cron["spec"].get(f"{field}JobsHistoryLimit", default) :]:
                self.remove(self.runs, identify(workflow))
        patch: Object = {"status": status}
        expression = cron["spec"].get("stopStrategy", {}).get("expression", "")
        if (limit := re.fullmatch(r"cronworkflow\.(\w+) >= (\d+)", expression)) and status[limit[1]] >= int(
            limit[2]
        ):
            labels = {"cronworkflows.argoproj.io/completed": "true"}
            patch = {"status": status | {"phase": "Stopped"}, "metadata": {"labels": labels}}
        if patch["status"] != before:
            self.patch(identify(cron), patch)

    def _schedule(self, cron: Object, minute: int) -> None:
        spec, status = cron["spec"], {"active": [], "succeeded": 0, "failed": 0} | cron.get("status", {})
        conditions = {condition["type"] for condition in status.get("conditions") or []}
        if "SpecError" in conditions or not is_due(spec, minute):
            return
        if spec.get("suspend") or status.get("phase") == "Stopped" or spec.get("when", "true") != "true":
            return
        if spec.get("concurrencyPolicy") == "Forbid" and status["active"]:
            return
        if spec.get("concurrencyPolicy") == "Replace":
            self.end_open_runs(identify(cron), "cancel")
        try:
            workflow = self.post(self.runs, self.build_workflow(cron, minute))
        except ApiError as error:
            if error.status == 409:
                return
            message = f"Failed to submit Workflow: {json.loads(error.body)['message']}"
            status["conditions"] = [{"type": "SubmissionError", "status": "True", "message": message}]
            status["failed"] += 1
        else:
            status["active"].append(refer_to(workflow))
            status |= {"phase": "Active", "lastScheduledTime": format_time(minute), "conditions": []}
        self.patch(identify(cron), {"status": status})

    def insert_past(self, pipeline: Object, past: Mapping[int, Behaviour]) -> None:
        status: Object = {"active": [], "conditions": None, "lastScheduledTime": None, "phase": ""}
        status |= {"succeeded": 0, "failed": 0}
        workflows = []
        for due, behaviour in past.items():
            workflow = self.backdate(self.runs, self.build_workflow(pipeline, due, behaviour), due)
            workflow = merge(workflow, build_end(behaviour, min(due + RUN_SECONDS, time.time())))
            workflow["status"] = {"finishedAt": None, **workflow["status"], "startedAt": format_time(due)}
            status |= {"phase": "Active", "lastScheduledTime": format_time(due)}
            if counter := find_counter(workflow):
                status[counter] += 1
            else:
                status["active"].append(refer_to(workflow))
            workflows.append(workflow)
        self.insert(self.pipelines, pipeline | ({"status": status} if past else {}))
        for workflow in workflows:
            self.insert(self.runs, workflow)

    def run_by_hand(self, name: str, behaviour: Behaviour) -> None:
        self.post(self.runs, self.build_workflow(self.get(name), None, behaviour))

    def end_open_runs(self, name: str, how: Literal["succeed", "fail", "cancel"]) -> None:
        with self.lock:
            for workflow in self.list_runs(name):
                if not find_counter(workflow):
                    outcome = {"metadata": {"annotations": {BEHAVIOUR: how}}}
                    self.patch_workflow(
                        workflow, {"spec": {"shutdown": "Terminate"}} if how == "cancel" else outcome
                    )

    def retry_last_failure(self, name: str, behaviour: Behaviour) -> None:
        """Does what `argo retry` does: it restarts the same Workflow."""
        with self.lock:
            if workflow := self.find_last_failure(name):
                patch: Object = build_end("hang", 0) | {"spec": {"shutdown": None}}
                patch["metadata"]["annotations"] = {BEHAVIOUR: behaviour}
                patch["status"] |= {"startedAt": format_time(time.time()), "message": None}
                self.patch_workflow(workflow, patch)

    def resubmit(self, workflow: Object, behaviour: Behaviour) -> None:
        """Does what `argo resubmit` does: it creates a copy with the same due time and a new name."""
        old = workflow["metadata"]
        labels = {f"{PREFIX}/resubmitted-from-workflow": old["name"]}
        labels[f"{PREFIX}/cron-workflow"] = old["labels"][f"{PREFIX}/cron-workflow"]
        metadata = {key: old[key] for key in ("namespace", "ownerReferences")} | {
            "generateName": old.get("generateName", f"{old['name']}-"),
            "labels": labels,
            "annotations": old["annotations"] | {BEHAVIOUR: behaviour},
        }
        self.post(
            self.runs, merge(workflow, {"status": None, "spec": {"shutdown": None}}) | {"metadata": metadata}
        )
