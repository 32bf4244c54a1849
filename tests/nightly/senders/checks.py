"""The policies of a run, and the time by which each must fire. worker.py has the values that they read."""

from dataclasses import dataclass

# The default of both the SDK and Prometheus.
EXPORT_SECONDS = 60
LOOKBACK_SECONDS = 90
# A window of 10 s, 6 s of grace and 3 s to settle, plus a window because `for` is measured in whole windows.
LOOP_SECONDS = 30

SDK_SERVICES = ("cumulative", "delta")
DEPLOYED_SERVICES = (*SDK_SERVICES, "scraped")
# One cumulative SDK process, whose relay is down for four minutes.
CUT_OFF_SERVICE = "cut-off"

# `healthy` is the control. The others have an incident, before the rolling deploy and during it.
QUEUES = ("healthy", "steady", "deploy")


@dataclass(frozen=True)
class Check:
    """A condition, which becomes one policy for each service and queue."""

    name: str
    metric: str
    statistic: str
    when: str
    # The time for which the condition itself waits: `for`, a silence, or the `over` of a `below`.
    wait_seconds: int = 0
    combine: str = "sum"
    services: tuple[str, ...] = DEPLOYED_SERVICES
    queues: tuple[str, ...] = QUEUES


CHECKS = (
    # No deploy affects a service that has been killed.
    Check("absent", "depth", "last", "absent = 1.5", 90, queues=("healthy", "steady")),
    Check("inactive", "done_total", "increase", "inactive = 1.5", 90),
    Check("gauge", "depth", "last", 'above = 50, until = 10, for = "2m"', 120, combine="max"),
    # Four workers have 40, and 120 in an incident. No single worker reaches the threshold.
    Check("sum-above", "waiting", "last", 'above = 55, until = 50, for = "2m"', 120),
    # Counting a replaced worker twice gives 50. Prometheus itself does that until it marks the target stale.
    Check("sum-spike", "waiting", "last", "above = 45, until = 40", services=SDK_SERVICES),
    # Four workers have 40, and 8 in an incident. Reading only one worker gives 10.
    Check("sum-below", "running", "last", 'below = 15, until = 20, for = "1m"', 60),
    # Four workers have 48 errors in two minutes.
    Check("errors", "errors_total", "increase", 'above = 60, until = 50, over = "2m"'),
    # One worker has 12 errors in two minutes, and at least 24 in its first export after the outage.
    Check(
        "errors",
        "errors_total",
        "increase",
        'above = 20, until = 15, over = "2m"',
        services=(CUT_OFF_SERVICE,),
        queues=("healthy", "deploy"),
    ),
    # The control has at most four failures in three minutes. In an incident, each worker has five.
    Check("new-counter", "failures_total", "increase", 'above = 8, until = 6, over = "3m"'),
    # Ten tasks run in five minutes. Each retries once, or ten times in an incident.
    Check("tasks", "retries_total", "increase", 'above = 25, until = 15, over = "5m"', services=SDK_SERVICES),
    Check("stall", "done_total", "increase", 'below = 5, until = 10, for = "1m"', 60),
    Check("stall-over", "done_total", "increase", 'below = 5, until = 10, over = "2m"', 120),
    # 5% of jobs take 400 ms, and 25% in an incident.
    Check("p90", "latency", "p90", 'above = 250, until = 100, for = "1m"', 60),
)


def killed_service(service: str) -> str:
    """Returns the name of a service of the same kind, whose only process is killed at the first incident."""
    return f"{service}-killed"


@dataclass(frozen=True)
class Policy:
    check: Check
    service: str
    queue: str

    @property
    def name(self) -> str:
        return f"{self.service}-{self.check.name}-{self.queue}"

    @property
    def allowed_seconds(self) -> int:
        """The time from the start of the incident by which the policy must have fired."""
        # The last increase of a worker that has exited may count for one lookback.
        settling = LOOKBACK_SECONDS if self.check.name == "stall" and self.queue == "deploy" else 0
        return settling + self.check.wait_seconds + 2 * EXPORT_SECONDS + LOOP_SECONDS

    def to_toml(self) -> str:
        is_killed = self.check.name == "absent" and self.queue != "healthy"
        source = killed_service(self.service) if is_killed else self.service
        return f"""
[[policy]]
name = "{self.name}"
series = {{ source = "{source}", name = "{self.check.metric}", attributes = {{ queue = "{self.queue}" }} }}
statistic = "{self.check.statistic}"
combine = "{self.check.combine}"
when = {{ {self.check.when} }}
"""


POLICIES = [
    Policy(check, service, queue) for check in CHECKS for service in check.services for queue in check.queues
]


def policy_file(rules: int) -> str:
    return f"[cycle]\nrules = {rules}\n" + "".join(policy.to_toml() for policy in POLICIES)
