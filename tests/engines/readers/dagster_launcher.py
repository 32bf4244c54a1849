"""A run launcher that reports a run's events without starting a process. The tag `behaviour` chooses them."""

# mypy: disable-error-code="import-not-found,misc"
import os
from pathlib import Path
from typing import Any

import dagster
from dagster._core.execution.plan.objects import StepFailureData
from dagster._utils.error import SerializableErrorInfo

ERROR = SerializableErrorInfo("ValueError: no rows today\n", [], "ValueError")


class Launcher(dagster.DefaultRunLauncher):
    """Leaves a run with the tag `worker` to Dagster's default launcher, which starts a real process."""

    @classmethod
    def from_config_value(cls, inst_data: Any, config_value: Any) -> "Launcher":
        return cls(inst_data=inst_data)

    def launch_run(self, context: Any) -> None:
        run = context.dagster_run
        if "worker" in run.tags:
            super().launch_run(context)
            return
        self._report(run, "PIPELINE_START")
        behaviour = run.tags.get("behaviour", "succeed")
        if behaviour == "fail_first_try":
            behaviour = "succeed" if run.parent_run_id else "fail"
        if behaviour != "hang":
            self._end(run, behaviour)

    def terminate(self, run_id: str) -> bool:
        """Ends a run as the file `ending` prescribes, so the lab can end a run in any way through the API."""
        ending = Path(os.environ["DAGSTER_HOME"], "ending").read_text()
        self._end(self._instance.get_run_by_id(run_id), ending)
        return True

    def _end(self, run: Any, how: str) -> None:
        if how == "succeed":
            self._report(run, "PIPELINE_SUCCESS")
        elif how == "cancel":
            self._instance.report_run_canceling(run)
            self._instance.report_run_canceled(run)
        else:
            failure = StepFailureData(error=ERROR, user_failure_data=None)
            self._report(run, "STEP_FAILURE", step_key="work", event_specific_data=failure)
            self._instance.report_run_failed(run, "Steps failed: ['work'].")

    def _report(self, run: Any, kind: str, **fields: object) -> None:
        event = dagster.DagsterEvent(kind, run.job_name, message=kind, **fields)
        self._instance.report_dagster_event(event, run.run_id)
