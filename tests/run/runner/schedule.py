"""Decides which job starts next. It has no I/O, so that whole runs can be simulated."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple


class Cost(NamedTuple):
    """Seconds that a job takes beside others."""

    cpu: float
    clock: float


class Lane(Enum):
    """Jobs that compete for the same slots."""

    CARGO = "cargo"  # it locks its target directory
    TOOLS = "tools"  # these may call apt, which locks too
    CLUSTER = "cluster"
    COMPUTE = "compute"


# As the groups of clusters and guests in .config/nextest.toml.
CLUSTER_SLOTS = 6
# A cluster test takes another slot from each of these CPU times on. Beside five with guests or loads, leases expire.
CPU_FOR_MORE_SLOTS = (20, 120)
# Seconds from which a job starts ahead of its turn.
LONG = 200
# The share of the processors that jobs get.
EFFICIENCY = 0.9


@dataclass(frozen=True)
class Job:
    """One test, all small tests together, a lint, or a step of the build."""

    name: str
    lane: Lane
    cost: Cost
    # Whether it runs whatever the time. The others form the queue.
    is_required: bool

    @property
    def slots(self) -> int:
        if self.lane is not Lane.CLUSTER:
            return 1
        return 1 + sum(self.cost.cpu >= least for least in CPU_FOR_MORE_SLOTS)


@dataclass(frozen=True)
class Scheduler:
    """Plans anew whenever a job ends, so a slow machine runs less of the queue and ends at the same time.

    `waiting` is always in the order of the queue. `running` has the seconds since the start of each job, and `left` is
    the seconds until the deadline.
    """

    cores: int

    def slots(self, lane: Lane) -> int:
        return {Lane.CLUSTER: CLUSTER_SLOTS, Lane.COMPUTE: self.cores}.get(lane, 1)

    def plan(self, waiting: Sequence[Job], running: Mapping[Job, float], left: float) -> list[Job]:
        """Returns the required jobs, and then those of the queue for which time remains."""
        # Cargo's time is unknown until it ends, and beside the queue it would get too little to end in time.
        if any(job.is_required and job.lane is Lane.CARGO for job in (*waiting, *running)):
            left = 0
        cpu = left * self.cores * EFFICIENCY
        room = {lane: left * self.slots(lane) for lane in Lane}
        for job, age in running.items():
            share = max(0.1, 1 - age / max(job.cost.clock, 1))
            cpu -= share * job.cost.cpu
            room[job.lane] -= share * job.cost.clock * job.slots
        planned = []
        for job in sorted(waiting, key=lambda job: not job.is_required):
            area = job.cost.clock * job.slots
            if job.is_required or (job.cost.clock < left and job.cost.cpu <= cpu and area <= room[job.lane]):
                planned.append(job)
                cpu -= job.cost.cpu
                room[job.lane] -= area
        return planned

    def to_start(self, waiting: Sequence[Job], running: Mapping[Job, float], left: float) -> list[Job]:
        """Returns the jobs to start now."""
        def urgency(job: Job) -> float:
            # A long job fits only if it starts early. The lanes with one slot have their steps in order.
            is_long = job.cost.clock > LONG
            return -job.cost.clock if is_long and job.lane in (Lane.CLUSTER, Lane.COMPUTE) else 0

        free = {lane: self.slots(lane) for lane in Lane}
        for job in running:
            free[job.lane] -= job.slots
        starting = []
        for job in sorted(self.plan(waiting, running, left), key=urgency):
            # A job that does not fit still takes its slots: otherwise narrower ones would overtake it for ever.
            free[job.lane] -= job.slots
            if free[job.lane] >= 0:
                starting.append(job)
        return starting

    def simulate(self, jobs: Iterable[Job], budget: float) -> tuple[list[Job], float]:
        """Returns the jobs that one run completes, and its length. Jobs slow down when processors are short."""
        waiting, done, now = list(jobs), list[Job](), 0.0
        running: dict[Job, float] = {}
        while True:
            for job in self.to_start(waiting, running, budget - now):
                waiting.remove(job)
                running[job] = 0
            if not running:
                return done, now
            load = sum(job.cost.cpu / max(job.cost.clock, 1) for job in running)
            first = min(running, key=lambda job: job.cost.clock - running[job])
            step = first.cost.clock - running.pop(first)
            now += step * max(1, load / (self.cores * EFFICIENCY))
            running = {job: age + step for job, age in running.items()}
            done.append(first)

    def runs_for(self, jobs: Iterable[Job], budget: float, most: int = 20) -> int | None:
        """Returns after how many runs each job has run, or None if that takes more than `most`."""
        queue = list(jobs)
        missing = set(queue)
        for runs in range(1, most + 1):
            done = set(self.simulate(queue, budget)[0])
            missing -= done
            if not missing:
                return runs
            queue.sort(key=done.__contains__)
        return None
