"""What the tests of the readers need from a real engine. Each engine implements it in `NAME_lab.py`."""

import abc
import contextlib
import dataclasses
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar, Literal

Behaviour = Literal["succeed", "fail", "hang"]


class Unsupported(Exception):
    """An action or a situation that this engine cannot express. The text gives the reason."""


@dataclasses.dataclass(frozen=True)
class Pipeline:
    # Lowercase letters, digits and hyphens. The lab adapts it to the engine's rules.
    name: str
    # A whole number of minutes that divides an hour, or 3,600 or 86,400.
    period_seconds: int = 60
    behaviour: Behaviour = "succeed"
    # quorate's settings, such as {"deadline": "2h"}, which the lab stores as the engine's tags.
    settings: Mapping[str, str] = dataclasses.field(default_factory=dict)
    # Whether the engine skips or cancels a run while an earlier one is open.
    forbids_overlap: bool = False


@dataclasses.dataclass(frozen=True)
class Run:
    """A run after its retries, as spec/pipelines.md defines it. Times are in milliseconds since 1970."""

    id: str
    trigger: Literal["schedule", "event", "manual"]
    due: int
    state: Literal["open", "succeeded", "failed", "missed"]
    ended: int | None = None


@dataclasses.dataclass(frozen=True)
class Records:
    """What the engine itself has stored about one pipeline."""

    # The ID and the name that quorate must show.
    id: str
    shown_name: str
    is_paused: bool
    runs: list[Run]


class EngineLab(contextlib.ExitStack, abc.ABC):
    """One engine on loopback, with its files and logs in `directory`. Closing it stops every process."""

    # The value of `--engine`.
    engine: ClassVar[str]
    # Whether the engine deletes all but its newest few runs. A reader may then hold runs that it saw earlier.
    keeps_few_runs: ClassVar[bool] = False

    def __init__(self, directory: Path, port: int) -> None:
        """`port` is the first of 20 that the lab may use."""
        super().__init__()
        self.directory = directory
        self.port = port

    @abc.abstractmethod
    def start(self) -> None:
        """Starts the engine with its default settings, and waits until it is ready."""

    @abc.abstractmethod
    def flags(self) -> list[str]:
        """Returns the flags that follow `--engine NAME`, with the least privileges that the engine offers."""

    @abc.abstractmethod
    def create(self, *pipelines: Pipeline) -> None: ...

    @abc.abstractmethod
    def delete(self, name: str) -> None: ...

    @abc.abstractmethod
    def set_behaviour(self, name: str, behaviour: Behaviour) -> None:
        """Sets what later scheduled runs do. Runs that hang go on hanging."""

    @abc.abstractmethod
    def set_paused(self, name: str, is_paused: bool) -> None: ...

    @abc.abstractmethod
    def run_by_hand(self, name: str, behaviour: Behaviour) -> None: ...

    @abc.abstractmethod
    def end_open_runs(self, name: str, how: Literal["succeed", "fail", "cancel"]) -> None: ...

    @abc.abstractmethod
    def retry_last_failure(self, name: str, behaviour: Behaviour) -> None:
        """Repeats the newest failed scheduled run, as a person would in this engine."""

    @abc.abstractmethod
    def delete_newest_run(self, name: str) -> None: ...

    @abc.abstractmethod
    def records(self) -> dict[str, Records]:
        """Returns the records by `Pipeline.name`, from the engine's database or its own client."""
