"""Builds the dashboards' queries as Grafana does, and runs them on Postgres.

It rejects each variable, format and macro that it does not model.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from rig import REPOSITORY, RigError, make_directory

ALL = "$__all"
# The start of the first window in `fleet_history.sql`.
FLEET_START = datetime(2026, 1, 1, tzinfo=UTC)
# The steps to which Grafana rounds a chart's interval, in seconds.
STEPS = (1, 2, 5, 10, 15, 20, 30, 60, 120, 300, 600, 900, 1200, 1800, 3600, 7200)

Json = dict[str, Any]


def postgres_program(name: str) -> str:
    path = os.environ["PATH"] + os.pathsep + subprocess.getoutput("pg_config --bindir 2>/dev/null")
    return shutil.which(name, path=path.rstrip(os.pathsep)) or str(
        max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
    )


def psql(url: str, *arguments: str) -> str:
    command = [postgres_program("psql"), url, "-XAtq", "--set=ON_ERROR_STOP=1", *arguments]
    result = subprocess.run(command, capture_output=True, text=True)
    if result.returncode:
        raise RigError(result.stderr)
    return result.stdout


def create_reader(url: str) -> None:
    psql(url, "-c", "CREATE ROLE grafana; GRANT SELECT ON ALL TABLES IN SCHEMA public TO grafana")


def select(url: str, query: str) -> list[list[str]]:
    """Returns the rows that a role with only SELECT gets. A null is an empty string."""
    output = psql(url, "-F", "\t", "-c", "SET ROLE grafana", "-c", "SET TIME ZONE UTC", "-c", query)
    return [line.split("\t") for line in output.splitlines()]


@contextlib.contextmanager
def fleet_database(targets: int, windows: int, unpacked: int) -> Iterator[str]:
    """Runs a private Postgres that `fleet_history.sql` has filled, and yields its URL."""
    with contextlib.ExitStack() as cleanup:
        directory = make_directory("dashboards")
        cleanup.callback(shutil.rmtree, directory)
        # Postgres refuses to run as root.
        user = "nobody" if os.geteuid() == 0 else None
        shutil.chown(directory, user or os.geteuid())

        def run(program: str, *arguments: str) -> None:
            command = [postgres_program(program), "--pgdata=data", *arguments]
            subprocess.run(command, cwd=directory, user=user, check=True, stdout=subprocess.DEVNULL)

        run("initdb", "--username=quorate", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync")
        run("pg_ctl", "start", "--log=log", "-o", f"-k {directory} -c listen_addresses= -c fsync=off")
        cleanup.callback(run, "pg_ctl", "stop", "--mode=immediate")
        url = f"postgres:///postgres?host={directory}&user=quorate"
        migrations = [sorted(REPOSITORY.glob(f"migrations/{files}")) for files in ("*.sql", "*/*.sql")]
        psql(url, *(f"--file={path}" for paths in migrations for path in paths))
        sizes = [f"--set=targets={targets}", f"--set=windows={windows}", f"--set=unpacked={unpacked}"]
        psql(url, *sizes, f"--file={Path(__file__).with_name('fleet_history.sql')}")
        create_reader(url)
        yield url


def load(name: str) -> Json:
    return dict(json.loads((REPOSITORY / f"dashboards/{name}.json").read_text()))


def escape_promql(value: str | list[str], variable: Json) -> str:
    """Escapes as Grafana 10.4 does, which leaves double quotes as they are."""
    if not variable.get("multi") and not variable.get("includeAll"):
        return str(value).replace("\\", "\\\\").replace("'", "\\\\'")
    values = [value] if isinstance(value, str) else value
    escaped = [re.sub(r"[$^*{}\[\]+?.()|]", r"\\\\\g<0>", it.replace("\\", "\\" * 4)) for it in values]
    return escaped[0] if len(escaped) == 1 else f"({'|'.join(escaped)})"


@dataclass
class View:
    """A dashboard with a time range and the values of its variables."""

    board: Json
    start: datetime
    end: datetime
    values: dict[str, str | list[str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.variables = {it["name"]: it for it in self.board["templating"]["list"]}
        defaults = {name: it.get("current", {}).get("value", "") for name, it in self.variables.items()}
        self.values = defaults | self.values

    def choose(self, url: str, **texts: str) -> "View":
        """Sets each SQL variable to the option with the given text, or else to its default or first."""
        for name, query in self.variable_queries():
            options = {row[0]: row[-1] for row in select(url, query)}
            if name in texts:
                self.values[name] = options[texts[name]]
            elif self.values[name] not in (ALL, *options.values()):
                self.values[name] = options[min(options)] if options else ""
        return self

    def variable_queries(self) -> Iterator[tuple[str, str]]:
        for name, variable in self.variables.items():
            if variable["type"] == "query":
                yield name, self.sql(variable["query"], {})

    def queries(self) -> Iterator[tuple[Json, str]]:
        """Yields each query of each panel and annotation, with that panel."""
        annotations = self.board["annotations"]["list"]
        panels = [{"title": f"{it['name']} (annotations)", "targets": [it["target"]]} for it in annotations]
        for panel in self.board["panels"] + panels:
            for it in panel.get("targets", []):
                yield panel, self.promql(it["expr"]) if "expr" in it else self.sql(it["rawSql"], panel)

    def promql(self, query: str) -> str:
        def replace(match: re.Match[str]) -> str:
            variable, value = self.variables[match[1]], self.values[match[1]]
            return str(variable["allValue"]) if value == ALL else escape_promql(value, variable)

        return re.sub(r"\$(\w+)", replace, query.replace("$__rate_interval", "1m"))

    def sql(self, query: str, panel: Mapping[str, Any]) -> str:
        def replace_variable(match: re.Match[str]) -> str:
            name = match[1] or match[2]
            if name in ("__timeFilter", "__timeFrom", "__timeTo"):
                return match[0]
            if name == "__interval_ms":
                wanted = (self.end - self.start) / panel["maxDataPoints"] / timedelta(seconds=1)
                step = min(STEPS, key=lambda step: abs(step - wanted))
                return str(max(step, int(panel["interval"].removesuffix("s"))) * 1000)
            value = self.values[name]
            if match[3] != "sqlstring" or not isinstance(value, str):
                raise RigError(f"{match[0]} is not one value in the format sqlstring")
            # Grafana does not format the value of All, and does not preserve double quotes.
            quoted = "'" + value.replace("'", "''").replace('"', '\\"') + "'"
            return str(self.variables[name]["allValue"]) if value == ALL else quoted

        def replace_macro(match: re.Match[str]) -> str:
            start, end = f"'{self.start.isoformat()}'", f"'{self.end.isoformat()}'"
            column = match[2].split(",")[0]
            macros = {
                "__timeFilter": f"{column} BETWEEN {start} AND {end}",
                "__timeFrom": start,
                "__timeTo": end,
            }
            return macros[match[1]]

        # The server expands macros after the browser has inserted the variables, even inside their values.
        query = re.sub(r"\$(\w+)|\$\{(\w+)(?::(\w+))?\}", replace_variable, query)
        return re.sub(r"\$(\w+)\(([^)]*)\)", replace_macro, query)
