"""Runs a real Airflow on loopback, with a private Postgres, an admin and a user with the stock Viewer role.

Airflow keeps its default authentication, page size and scheduling settings. Run as a script, the lab loads a
few example DAGs and stays up until SIGTERM. Closing a `Lab` stops every process that it started.
"""

import argparse
import collections
import contextlib
import dataclasses
import fcntl
import http.cookiejar
import json
import os
import pwd
import re
import secrets
import shutil
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal, TypeVar

from lab import Children, free_port, listens, tail
from rig import HTTP_ERRORS, REPOSITORY, RigError, wait_until, work_directory

T = TypeVar("T")
Behaviour = Literal["succeed", "fail", "hang", "fail_first_try", "fail_unless_manual"]

HERE = Path(__file__).resolve().parent
TOOLS = REPOSITORY / ".tools/airflow"
VERSIONS = ("3.3", "3.1", "3.0", "2.11", "2.10")
UV_REQUIREMENT = "uv==0.14.0"
# A cold start has taken 90 s on two busy cores.
TIMEOUT_SECONDS = 600


@dataclasses.dataclass(frozen=True)
class Dag:
    """The description from which dag_factory.py builds a DAG. Its first task is called `work`."""

    id: str
    # A cron expression, or an interval in seconds.
    schedule: str | int | None = None
    # The scheduler completes an `empty` task without a worker. `Lab.set_behaviour` changes a `Behaviour`.
    task: Behaviour | Literal["empty", "fail_in_bash", "skip"] = "empty"
    start: datetime = datetime(2024, 1, 1, tzinfo=UTC)
    catchup: bool = False
    tags: Sequence[str] = ()
    owner: str = "data-team"
    pool: str = "default_pool"
    max_active_runs: int = 16
    failure_limit: int = 0
    is_paused: bool = False
    # The names of assets, which Airflow 2 calls datasets.
    produces: str | None = None
    consumes: str | None = None
    # The ID of a DAG that a second task triggers.
    triggers: str | None = None
    # Whether a last task succeeds even if `work` fails.
    hides_failure: bool = False


class ApiError(RigError):
    """An action that Airflow refused."""

    def __init__(self, request: str, status: int, body: str) -> None:
        super().__init__(f"{request} returned {status}: {body[:300]}")


def log(text: str) -> None:
    print(f"{time.strftime('%T')} {text}", flush=True)


def install(version: str) -> Path:
    """Returns a virtual environment with the pinned packages of an Airflow version. Creates it if needed."""
    requirements = HERE / f"requirements/airflow-{version}.txt"
    environment = TOOLS / version
    stamp = environment / "installed"
    wanted = f"{sys.version}\n{environment}\n{requirements.read_text()}"
    TOOLS.mkdir(parents=True, exist_ok=True)
    with open(TOOLS / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if stamp.exists() and stamp.read_text() == wanted:
            return environment
        log(f"installing Airflow {version} into {environment}")
        variables = os.environ | {"PIP_ROOT_USER_ACTION": "ignore", "UV_NATIVE_TLS": "1"}
        # uv installs Airflow in seconds, where pip takes minutes.
        uv = TOOLS / UV_REQUIREMENT.replace("==", "-") / "bin/uv"
        pip: list[str | Path] = [sys.executable, "-m", "pip", "install", "--quiet", "--only-binary=:all:"]
        if not uv.exists():
            subprocess.run([*pip, "--target", uv.parents[1], UV_REQUIREMENT], env=variables, check=True)
        shutil.rmtree(environment, ignore_errors=True)
        for arguments in (
            ["venv", f"--python={sys.executable}", str(environment)],
            ["pip", "sync", f"--python={environment}/bin/python", str(requirements)],
        ):
            subprocess.run([uv, "--quiet", *arguments], env=variables, check=True)
        stamp.write_text(wanted)
    return environment


def replace_file(path: Path, text: str) -> None:
    """Writes a file atomically, because Airflow may read it at any time."""
    draft = path.with_name(".draft")
    draft.write_text(text)
    draft.replace(path)


def find_postgres() -> Path:
    """Returns the directory of the Postgres server's programs."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        raise RigError("Postgres is not installed; run `scripts/setup test`")
    return Path(found).resolve().parent


def find_descendants(ancestor: int) -> list[int]:
    children = collections.defaultdict(list)
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            parent = Path(f"/proc/{name}/stat").read_bytes().rpartition(b")")[2].split()[1]
            children[int(parent)].append(int(name))
    descendants = children[ancestor]
    for process_id in descendants:
        descendants += children[process_id]
    return descendants


class Lab(contextlib.ExitStack):
    """One Airflow, whose files and logs are in `directory`. Add DAGs with `write_dags`, then call `start`."""

    def __init__(
        self,
        version: str,
        directory: Path,
        *,
        fab: bool = False,
        settings: Mapping[str, object] = {},
        choose_port: Callable[[], int] = free_port,
    ) -> None:
        """`fab` selects the FAB auth manager. A key of `settings` looks like `CORE__PARALLELISM`."""
        super().__init__()
        self.version, self.directory = version, directory
        self.is_airflow_2 = version.startswith("2.")
        self.uses_fab = fab or self.is_airflow_2
        self.home = directory / "airflow"
        for path in (directory / "logs", self.home / "dags", self.home / "config", self.home / "behaviours"):
            path.mkdir(parents=True)
        # Airflow puts `config` on the import path.
        shutil.copy(HERE / "dag_factory.py", self.home / "config")
        self.children = Children(directory / "logs")
        self.callback(self._stop)
        self.port, self.postgres_port, self._log_port = choose_port(), choose_port(), choose_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.api_path = "/api/v1" if self.is_airflow_2 else "/api/v2"
        self.passwords = {user: secrets.token_hex(12) for user in ("admin", "viewer", "postgres")}
        self.password_file = directory / "viewer-password"
        self.password_file.touch(0o600)
        self.password_file.write_text(self.passwords["viewer"])
        self.database = f"postgres:{self.passwords['postgres']}@127.0.0.1:{self.postgres_port}/postgres"
        self.psql = [str(find_postgres() / "psql"), f"postgresql://{self.database}"]
        self.dag_ids: set[str] = set()
        self._programs = install(version) / "bin"
        self._environment = self._make_environment(settings)
        self._http = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
        )
        self._headers: dict[str, str] = {}

    def _make_environment(self, extra_settings: Mapping[str, object]) -> dict[str, str]:
        settings: dict[str, object] = {
            "CORE__LOAD_EXAMPLES": False,
            "CORE__EXECUTOR": "LocalExecutor",
            # Each slot is a process.
            "CORE__PARALLELISM": 12,
            "DATABASE__SQL_ALCHEMY_CONN": f"postgresql+psycopg2://{self.database}",
            # The API asks this port for a log that is not on disk, and must not reach another Airflow.
            "LOGGING__WORKER_LOG_SERVER_PORT": self._log_port,
        }
        if not self.is_airflow_2:
            settings |= {"API__BASE_URL": self.url, "API_AUTH__JWT_SECRET": secrets.token_hex(64)}
            if self.uses_fab:
                manager = "airflow.providers.fab.auth_manager.fab_auth_manager.FabAuthManager"
                settings["CORE__AUTH_MANAGER"] = manager
            else:
                settings["CORE__SIMPLE_AUTH_MANAGER_USERS"] = "admin:admin,viewer:viewer"
                users = {user: self.passwords[user] for user in ("admin", "viewer")}
                (self.home / "simple_auth_manager_passwords.json.generated").write_text(json.dumps(users))
        return {f"AIRFLOW__{key}": str(value) for key, value in {**settings, **extra_settings}.items()} | {
            "AIRFLOW_HOME": str(self.home),
            "HOME": str(self.directory),
            "LAB_PROCESS_ID": str(os.getpid()),
            "PATH": f"{self._programs}:{os.environ['PATH']}",
            "PYTHONWARNINGS": "ignore",
        }

    def write_dags(self, name: str, dags: Sequence[Dag]) -> None:
        """Writes one DAG file."""
        specs = [dataclasses.asdict(dag) | {"start": dag.start.isoformat()} for dag in dags]
        for dag in dags:
            replace_file(self.home / "behaviours" / dag.id, dag.task)
        self.dag_ids |= {dag.id for dag in dags}
        # Airflow only parses files that contain the words "airflow" and "dag".
        replace_file(
            self.home / f"dags/{name}.py",
            "# Generated airflow DAGs.\nimport dag_factory\n\n"
            f"for spec in {specs!r}:\n    globals()[spec['id']] = dag_factory.build(spec)\n",
        )

    def break_file(self, name: str) -> None:
        """Gives a DAG file an import error."""
        replace_file(self.home / f"dags/{name}.py", "# An airflow DAG.\nimport missing_warehouse_client\n")

    def set_behaviour(self, dag_id: str, behaviour: Behaviour) -> None:
        """Changes what the DAG's task does from now on. A hung task continues with the new behaviour."""
        replace_file(self.home / "behaviours" / dag_id, behaviour)

    def start(self, *, scheduler: bool = True) -> None:
        """Returns once the admin is logged in and Airflow has stored every DAG."""
        log(f"starting Airflow {self.version} at {self.url}")
        self._start_postgres()
        self.cli("db", "migrate")
        if self.uses_fab:
            # Creates the stock roles.
            self.cli("sync-perm")
            for user in ("admin", "viewer"):
                names = [f"--username={user}", f"--firstname={user}", "--lastname=lab"]
                login = [f"--email={user}@example.com", f"--password={self.passwords[user]}"]
                self.cli("users", "create", f"--role={user.title()}", *names, *login)
        self.start_api()
        if not self.is_airflow_2:
            self.start_component("dag-processor")
        self.wait_until(self._log_in, "the admin's login")
        # In Airflow 3, a task that starts before the API answers fails without a log.
        if scheduler:
            self.start_scheduler()
        self.wait_until(self._has_all_dags, "the DAGs")
        if scheduler:
            self.wait_until(lambda: self.scheduler_status() == "healthy", "the scheduler's heartbeat")
        log("Airflow is ready")

    def _has_all_dags(self) -> bool:
        if error := self.sql("SELECT stacktrace FROM import_error"):
            raise RigError(f"Airflow cannot load a DAG file:\n{error}")
        return self.dag_ids <= set(self.sql("SELECT dag_id FROM serialized_dag").split())

    def start_api(self) -> None:
        name, host = ("webserver", "--hostname") if self.is_airflow_2 else ("api-server", "--host")
        self.start_component(name, f"{host}=127.0.0.1", f"--port={self.port}", "--workers=1")

    def start_scheduler(self) -> None:
        # The log server would listen on a fixed port of every interface. The API reads the logs from disk.
        self.start_component("scheduler", "--skip-serve-logs")

    def start_component(self, name: str, *flags: str) -> None:
        command = [self._programs / "airflow", name, *flags]
        self.children.start(name, command, env=self._environment, cwd=self.directory)

    def kill_component(self, name: str) -> None:
        process = dict(self.children.running)[name]
        # Tasks and Airflow 2's DAG processor have their own process groups.
        descendants = find_descendants(process.pid) if process.poll() is None else []
        with contextlib.suppress(ProcessLookupError):
            self.children.signal(name, signal.SIGKILL)
        for process_id in descendants:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process_id, signal.SIGKILL)
        process.wait()
        self.children.running.remove((name, process))

    def _stop(self) -> None:
        # A graceful stop would wait for hung tasks, and the database is discarded anyway.
        for name, _ in reversed(self.children.running[1:]):
            self.kill_component(name)
        self.children.stop()

    def _start_postgres(self) -> None:
        programs, data = find_postgres(), self.directory / "postgres"
        password_file = self.directory / "postgres-password"
        data.mkdir()
        password_file.touch(0o600)
        password_file.write_text(self.passwords["postgres"])
        # Postgres refuses to run as root.
        user = pwd.getpwnam("nobody") if os.geteuid() == 0 else None
        if user:
            for path in (data, password_file):
                os.chown(path, user.pw_uid, user.pw_gid)
        flags = ["--username=postgres", "--auth=scram-sha-256", f"--pwfile={password_file}", "--no-sync"]
        command = [programs / "initdb", "--encoding=UTF8", "--locale=C", *flags, data]
        code = self.children.start("initdb", command, user=user, cwd="/").wait()
        self.children.running.pop()
        if code != 0:
            raise RigError(f"initdb exited with {code}:\n{tail(self.directory / 'logs/initdb.log')}")
        options = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=off", "timezone=UTC"]
        command = [programs / "postgres", "-D", data, f"--port={self.postgres_port}"]
        self.children.start("postgres", command + [f"--{option}" for option in options], user=user, cwd="/")
        is_ready = [
            str(programs / "pg_isready"),
            "--quiet",
            "--host=127.0.0.1",
            f"--port={self.postgres_port}",
        ]
        self.wait_until(lambda: subprocess.run(is_ready).returncode == 0, "Postgres")

    def _log_in(self) -> bool:
        if not listens(self.port):
            return False
        login = {"username": "admin", "password": self.passwords["admin"]}
        try:
            if self.is_airflow_2:
                # By default, Airflow 2's API only accepts the cookie of the web form.
                form = self._http.open(f"{self.url}/login/", timeout=60).read().decode()
                login["csrf_token"] = re.findall(r'name="csrf_token"[^>]*value="([^"]+)"', form)[0]
                body = urllib.parse.urlencode(login).encode()
                self._http.open(f"{self.url}/login/", body, timeout=60).close()
            else:
                token = self._request("POST", "/auth/token", login)["access_token"]
                self._headers["authorization"] = f"Bearer {token}"
        except HTTP_ERRORS:
            return False
        return True

    def _request(self, method: str, path: str, body: object) -> Any:
        request = urllib.request.Request(self.url + path, headers=self._headers, method=method)
        if body is not None:
            request.data = json.dumps(body).encode()
            request.add_header("content-type", "application/json")
        try:
            with self._http.open(request, timeout=TIMEOUT_SECONDS) as response:
                return json.loads(response.read() or "null")
        except urllib.error.HTTPError as error:
            raise ApiError(f"{method} {path}", error.code, error.read().decode(errors="replace")) from None

    def api(self, method: str, path: str, body: object = None) -> Any:
        """Calls the REST API as the admin. `path` omits the API's prefix."""
        return self._request(method, self.api_path + path, body)

    def cli(self, *arguments: str) -> None:
        command: list[str | Path] = [self._programs / "airflow", *arguments]
        result = subprocess.run(
            command,
            env=self._environment,
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
        if result.returncode != 0:
            output = (result.stdout + result.stderr)[-3000:]
            raise RigError(f"`airflow {' '.join(arguments[:2])}` exited with {result.returncode}:\n{output}")

    def sql(self, statements: str) -> str:
        """Runs statements in one transaction of Airflow's database, and returns the rows as text."""
        flags = ["--no-psqlrc", "-qAt", "--set=ON_ERROR_STOP=1", "--single-transaction", "--file=-"]
        result = subprocess.run([*self.psql, *flags], input=statements, capture_output=True, text=True)
        if result.returncode != 0:
            raise RigError(f"psql exited with {result.returncode}: {result.stderr}")
        return result.stdout.strip()

    def rows(self, query: str) -> list[dict[str, Any]]:
        return list(json.loads(self.sql(f"SELECT json_agg(result) FROM ({query}) AS result") or "[]"))

    def wait_until(self, probe: Callable[[], T], what: str, seconds: float = TIMEOUT_SECONDS) -> T:
        """Returns the first true result of `probe`. Fails early if a process has exited."""

        def checked_probe() -> T:
            self.children.check()
            return probe()

        return wait_until(checked_probe, what, seconds)

    def scheduler_status(self) -> str:
        health = self.api("GET", "/health" if self.is_airflow_2 else "/monitor/health")
        return str(health["scheduler"]["status"])

    def trigger(self, dag_id: str) -> str:
        """Starts a manual run, and returns its ID."""
        body = {} if self.is_airflow_2 else {"logical_date": None}
        return str(self.api("POST", f"/dags/{dag_id}/dagRuns", body)["dag_run_id"])

    def clear(self, dag_id: str, run_id: str) -> None:
        self.api("POST", f"{run_path(dag_id, run_id)}/clear", {"dry_run": False})

    def mark(self, dag_id: str, run_id: str, state: str) -> None:
        self.api("PATCH", run_path(dag_id, run_id), {"state": state})

    def delete(self, dag_id: str, run_id: str) -> None:
        self.api("DELETE", run_path(dag_id, run_id))

    def backfill(self, dag_id: str, first: datetime, last: datetime) -> None:
        """Runs or repeats the runs with these logical dates. On Airflow 2, it waits until they have ended."""
        start, end = first.isoformat(), last.isoformat()
        if not self.is_airflow_2:
            body = {"dag_id": dag_id, "from_date": start, "to_date": end, "reprocess_behavior": "completed"}
            self.api("POST", "/backfills", body)
            return
        flags = [
            "--reset-dagruns",
            "--yes",
            "--continue-on-failures",
            f"--start-date={start}",
            f"--end-date={end}",
        ]
        try:
            self.cli("dags", "backfill", *flags, dag_id)
        except RigError as error:
            # The command also exits with 1 if a task fails.
            if "BackfillUnfinished" not in str(error):
                raise ApiError("`airflow dags backfill`", 1, str(error)[-300:]) from None

    def set_paused(self, dag_id: str, is_paused: bool) -> None:
        self.api("PATCH", f"/dags/{dag_id}?update_mask=is_paused", {"is_paused": is_paused})

    def viewer_flags(self, url: str | None = None) -> list[str]:
        """Returns the flags with which quorate logs in as the Viewer, optionally through a proxy's URL."""
        return ["--url", url or self.url, "--user", "viewer", "--password-file", str(self.password_file)]

    def describe(self) -> None:
        print(f"URL:           {self.url}")
        print(f"user:          viewer\npassword file: {self.password_file}")
        print(f"admin:         admin, {self.passwords['admin']}")
        print(f"database:      {' '.join(self.psql)}", flush=True)


def run_path(dag_id: str, run_id: str) -> str:
    return f"/dags/{dag_id}/dagRuns/{urllib.parse.quote(run_id, safe='')}"


@contextlib.contextmanager
def open_lab(version: str, *, fab: bool = False, settings: Mapping[str, object] = {}) -> Iterator[Lab]:
    """Yields a lab in a new directory, which is kept after a failure."""
    with work_directory("airflow") as directory, Lab(version, directory, fab=fab, settings=settings) as lab:
        yield lab


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", nargs="?", choices=VERSIONS, default=VERSIONS[0])
    parser.add_argument("--fab", action="store_true", help="use the FAB auth manager (3.3 only)")
    arguments = parser.parse_args()
    minutely = "* * * * *"
    tags = ("quorate:min_allowance=30s", "quorate:min_period=30s")
    with open_lab(arguments.version, fab=arguments.fab) as lab, contextlib.suppress(KeyboardInterrupt):
        lab.write_dags(
            "examples",
            [
                Dag("healthy", minutely, "succeed", produces="orders"),
                Dag("failing", minutely, "fail", tags=tags, owner="ada"),
                Dag("failing_bash", "*/5 * * * *", "fail_in_bash", tags=tags),
                Dag("hanging", minutely, "hang", tags=tags, max_active_runs=1),
                Dag("missing_pool", minutely, "succeed", tags=tags, pool="absent", max_active_runs=2),
                Dag("manual_only"),
                Dag("asset_triggered", consumes="orders"),
                Dag("parent", "*/2 * * * *", triggers="child"),
                Dag("child"),
            ],
        )
        lab.write_dags("broken", [Dag("import_error", minutely, tags=tags)])
        lab.start()
        lab.break_file("broken")
        lab.trigger("manual_only")
        lab.describe()
        lab.wait_until(lambda: False, "SIGTERM", float("inf"))


if __name__ == "__main__":
    main()
