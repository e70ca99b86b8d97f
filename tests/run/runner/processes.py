"""Runs the commands of jobs side by side, each with its output in a file."""

from __future__ import annotations

import contextlib
import functools
import os
import signal
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from .schedule import Cost, Job, Lane

# Nextest gives its tests ten seconds to end.
KILL_AFTER = 20


class Ended(NamedTuple):
    """The result of a command."""

    job: Job
    is_ok: bool
    cost: Cost
    output: str


class Processes:
    """Each command leads a process group, so that stopping it reaches its children."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.running: dict[Job, tuple[int, float]] = {}

    def log(self, job: Job) -> Path:
        return self.logs / f"{job.name.replace('/', '-').replace(' ', '.')}.log"

    def start(self, job: Job, command: list[str], environment: Mapping[str, str]) -> None:
        files = [
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, str(self.log(job)), os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        # Children inherit ignored signals: Python's two, and those of a shell's background job.
        signals = [signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT, signal.SIGQUIT]
        environment = {**os.environ, "CARGO_TERM_COLOR": "never", **environment}
        spawn = functools.partial(os.posix_spawnp, command[0], command, environment, file_actions=files)
        # Linux divides the processors among sessions (autogroups), and each daemon has one. In this process's session,
        # all tests would get one daemon's share together. The compiler stays, since `nice` counts only within one.
        is_cluster = job.lane is Lane.CLUSTER
        pid = spawn(setsid=True, setsigdef=signals) if is_cluster else spawn(setpgroup=0, setsigdef=signals)
        self.running[job] = pid, time.monotonic()

    def ages(self) -> dict[Job, float]:
        return {job: time.monotonic() - begun for job, (_, begun) in self.running.items()}

    def poll(self, job: Job) -> Ended | None:
        pid, begun = self.running[job]
        ended, status, usage = os.wait4(pid, os.WNOHANG)
        if not ended:
            return None
        del self.running[job]
        cost = Cost(usage.ru_utime + usage.ru_stime, time.monotonic() - begun)
        return Ended(job, status == 0, cost, self.log(job).read_text(errors="replace"))

    def wait(self, seconds: float) -> Ended | None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            for job in list(self.running):
                if ended := self.poll(job):
                    return ended
            time.sleep(0.05)
        return None

    def stop(self, jobs: Iterable[Job]) -> None:
        left = list(jobs)
        for number in (signal.SIGTERM, signal.SIGKILL):
            for job in left:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(self.running[job][0], number)
            until = time.monotonic() + KILL_AFTER
            while (left := [job for job in left if not self.poll(job)]) and time.monotonic() < until:
                time.sleep(0.05)
        for job in left:
            del self.running[job]
