"""The scorecard's flow."""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import time

from prefect import flow


@flow
def job(seconds: int, fails: bool) -> None:
    time.sleep(seconds)
    if fails:
        raise RuntimeError("the run fails as prescribed")


if __name__ == "__main__":
    job.serve("served")
