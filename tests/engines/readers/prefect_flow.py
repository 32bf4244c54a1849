"""The flow that Prefect's real worker runs."""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import time

from prefect import flow


@flow
def work(behaviour: str = "succeed") -> None:
    if behaviour == "fail":
        raise ValueError("no rows for orders")
    if behaviour == "hang":
        time.sleep(86_400)
