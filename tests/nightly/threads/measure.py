"""Starts processes at a given thread count, and measures their CPU time and lock waits."""

import contextlib
import os
import re
import resource
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from rig import Cluster

FUTEX_EVENT = re.compile(r"(\d+) +([\d.]+): +\S+_futex: (?:uaddr: (\w+), op: (\w+), val: (\w+))?")
# glibc's locks use FUTEX_WAIT_PRIVATE, and Rust's use FUTEX_WAIT_BITSET_PRIVATE.
GLIBC_WAIT, RUST_WAIT = 0x80, 0x89
# Both kinds of lock store this value while a thread waits for them.
CONTENDED = 2
# One thread waits 0.3 s for a mutex. Another then waits 0.6 s for an event, which must not count.
KNOWN_WAIT = """
import ctypes, threading, time
libc, mutex = ctypes.CDLL(None), ctypes.create_string_buffer(64)
libc.pthread_mutex_lock(mutex)
threading.Thread(target=libc.pthread_mutex_lock, args=[mutex]).start()
time.sleep(0.3)
libc.pthread_mutex_unlock(mutex)
threading.Event().wait(0.6)
"""


class Wait(NamedTuple):
    thread: str
    address: str
    is_glibc: bool
    value: int
    seconds: float


class CheckError(Exception):
    """A result that differs from the expected one."""


def require(condition: bool, failure: str) -> None:
    if not condition:
        raise CheckError(failure)


def require_rejected(fault: str, check: Callable[[], object]) -> None:
    """Requires a check to fail on a result into which the test has planted a fault."""
    try:
        check()
    except CheckError:
        return
    raise CheckError(f"the test does not detect {fault}")


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Run(Cluster):
    """The processes and measurements of one workload at one thread count."""

    def __init__(self, program: Path, directory: Path, base_port: int, threads: int, is_traced: bool) -> None:
        super().__init__(program, directory, base_port)
        self.threads, self.is_traced = threads, is_traced
        self.seconds = self.cpu_seconds = 0.0
        self.note = ""
        self.tracers: dict[str, subprocess.Popen[bytes]] = {}

    def launch(self, name: str, *arguments: str, **variables: str) -> None:
        variables["TOKIO_WORKER_THREADS"] = str(self.threads)
        # The shell waits for a line, so that perf can attach before the program starts.
        process = self.start(
            name, *arguments, wrapper=["sh", "-c", 'read -r _; exec "$@"', "sh"], **variables
        )
        if self.is_traced:
            flags = ["--quiet", "--no-buildid", "--no-bpf-event", "--mmap-pages=8M", "--control=fd:0,1"]
            flags += ["--event=syscalls:sys_enter_futex,syscalls:sys_exit_futex", f"--pid={process.pid}"]
            command = ["perf", "record", *flags, f"--output={self.logs / name}.perf"]
            pipe = subprocess.PIPE
            perf = self.tracers[name] = subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0)
            assert perf.stdin and perf.stdout
            perf.stdin.write(b"ping\n")
            require(perf.stdout.readline() == b"ack\n", "perf cannot trace system calls; run as root")
        assert process.stdin
        os.write(process.stdin.fileno(), b"\n")

    def reap(self, name: str, how: signal.Signals | None = None) -> int:
        """Sends an optional signal, waits for the exit, counts the CPU time and returns the exit code."""
        process, before = self.processes[name], children_cpu_seconds()
        if how:
            self.stop(name, how)
        else:
            process.wait(120)
            del self.processes[name]
        self.cpu_seconds += children_cpu_seconds() - before
        return process.returncode

    def close(self) -> None:
        super().close()
        for perf in self.tracers.values():
            perf.send_signal(signal.SIGINT)
            perf.communicate()

    def lock_waits(self, name: str) -> list[Wait]:
        """Returns the lock waits of a process. The run must be closed."""
        flags = ["--fields=trace:tid,time,event,trace", "--show-lost-events", "--show-task-events"]
        trace = subprocess.check_output(["perf", "script", *flags, f"--input={self.logs / name}.perf"])
        require(b"PERF_RECORD_LOST" not in trace, f"perf lost events of {name}")
        require(trace.count(b"PERF_RECORD_FORK") >= self.threads, f"{name} started too few threads")
        waits, entered = [], {}
        for thread, at, address, operation, value in FUTEX_EVENT.findall(trace.decode()):
            if address and int(operation, 16) in (GLIBC_WAIT, RUST_WAIT):
                entered[thread] = (float(at), address, int(operation, 16) == GLIBC_WAIT, int(value, 16))
            elif not address and (entry := entered.pop(thread, None)):
                waits.append(Wait(thread, *entry[1:], seconds=float(at) - entry[0]))
        # A `Condvar` waits on a counter, which passes through 2. A lock never waits on another value.
        others = {wait.address for wait in waits if wait.value != CONTENDED}
        return [wait for wait in waits if wait.address not in others]


def calibrate(directory: Path) -> None:
    with contextlib.closing(Run(Path(sys.executable), directory, 0, 1, is_traced=True)) as run:
        run.launch("known", "-c", KNOWN_WAIT)
        run.reap("known")
    seconds = sum(wait.seconds for wait in run.lock_waits("known"))
    require(0.15 < seconds < 0.6, f"a lock wait of 0.3 s was measured as {seconds:.3f} s")
    print(f"A known lock wait of 0.3 s was measured as {seconds:.3f} s.\n")
