"""Measures the resources of the running cluster, from /proc and the file system wherever possible."""

import contextlib
import os
from pathlib import Path

from cluster import SoakCluster
from record import Journal, Sample, Usage
from rig import REPLICAS

# Where a journal segment stores the kind of its first record, and the kind of a checkpoint record
# (src/consensus/JOURNAL.md). Each checkpoint record starts a segment.
FIRST_KIND_OFFSET, CHECKPOINT_KIND = 156, b"\x03"
# The state of an established connection in /proc/net/tcp.
TCP_ESTABLISHED = "01"


def take_sample(cluster: SoakCluster, at: float, posted_bytes: int) -> Sample:
    processes = {}
    for name, process in cluster.processes.copy().items():
        # A process that is exiting has no memory figures.
        with contextlib.suppress(OSError, KeyError):
            processes[name] = read_usage(process.pid)
    processes.pop("dev", None)
    lags = cluster.metric("relay", "quorate_relay_lag_seconds")
    lost = cluster.metric("relay", "quorate_relay_bodies_dropped_total", "quorate_relay_bodies_refused_total")
    return Sample(
        at=round(at, 1),
        processes=processes,
        journals={name: read_journal(cluster.data / "replicas" / name) for name in REPLICAS},
        relay_queue_bytes=total_size(list((cluster.data / "relay").glob("*.relay"))),
        relay_lag_seconds=max(lags) if lags else None,
        relay_bodies_lost=round(sum(lost)) if lost else None,
        posted_bytes=posted_bytes,
    )


def read_usage(pid: int) -> Usage:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    # Connections open and close meanwhile, so list them both before and after the descriptors.
    connections = read_connections(pid)
    descriptors = read_descriptors(pid)
    connections |= read_connections(pid)
    return Usage(
        pid=pid,
        anonymous_bytes=1024 * int(status["RssAnon"].split()[0]),
        peak_resident_bytes=1024 * int(status["VmHWM"].split()[0]),
        descriptors=len(descriptors),
        connections=len(connections.intersection(descriptors)),
    )


def read_descriptors(pid: int) -> list[str]:
    """Returns what each file descriptor of the process refers to."""
    names = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        # The process may have closed the descriptor since it was listed.
        with contextlib.suppress(FileNotFoundError):
            names.append(os.readlink(descriptor))
    return names


def read_connections(pid: int) -> set[str]:
    """Returns the established TCP connections in the process's network namespace, named like descriptors."""
    rows = [line.split() for line in Path(f"/proc/{pid}/net/tcp").read_text().splitlines()[1:]]
    return {f"socket:[{row[9]}]" for row in rows if row[3] == TCP_ESTABLISHED}


def read_journal(replica: Path) -> Journal:
    """Measures the journals of all epochs. Only the newest journal's checkpoints are counted."""
    directories = sorted(path for path in replica.glob("journal*") if path.is_dir())
    segments = [segment for directory in directories for segment in list_segments(directory)]
    newest = [segment for segment in segments if segment.parent == directories[-1]]
    return Journal(
        bytes=total_size(segments),
        checkpoints=sum(map(starts_with_checkpoint, newest)),
        directories=[directory.name for directory in directories],
    )


def list_segments(directory: Path) -> list[Path]:
    with contextlib.suppress(FileNotFoundError):
        return list(directory.glob("*.journal"))
    return []


def starts_with_checkpoint(segment: Path) -> bool:
    with contextlib.suppress(FileNotFoundError), open(segment, "rb") as file:
        file.seek(FIRST_KIND_OFFSET)
        return file.read(1) == CHECKPOINT_KIND
    return False


def total_size(files: list[Path]) -> int:
    total = 0
    for file in files:
        # The process may have deleted the file since it was listed.
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total
