"""One run: builds, set-up, lints and tests as jobs, and their results."""

from __future__ import annotations

import dataclasses
import math
import os
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from . import nextest
from .nextest import Build, Test
from .processes import Ended, Processes
from .schedule import Cost, Job, Lane, Scheduler
from .suite import CLUSTER, LINTS, SELF_TESTS, SMALL, SMALL_CPU, Suite, scripts_hash

# The share of the budget by which a job of the queue may be late before it is stopped.
GRACE = 0.15
# Seconds after which a job counts as hanging. Nextest has shorter limits for tests.
JOB_MAX = 3600
# The compiler leaves the processors to the clusters, whose timers are real.
NICE = ["nice", "-n", "5"]


class BuildFailed(Exception):
    """Ends the run."""

    def __init__(self, is_damaged: bool) -> None:
        self.is_damaged = is_damaged


class Step(NamedTuple):
    """How a job is carried out."""

    command: list[str]
    environment: dict[str, str]
    on_end: Callable[[Ended], None]


class Run:
    """A job goes from `waiting` to `processes`, and its tests from there to `passed`, `failed` or `stopped`.

    Each of the two builds adds a set-up job when it ends, and that adds the tests. The queue is closed until both are
    through, since only then is it known what the first tier leaves of the budget. What still waits at the end is left
    for later, and is never a required job.
    """

    def __init__(self, suite: Suite, work: Path, budget: float | None, pattern: re.Pattern[str]) -> None:
        self.suite, self.work, self.budget, self.pattern = suite, work, budget, pattern
        self.scheduler = Scheduler(len(os.sched_getaffinity(0)))
        self.processes = Processes(work)
        self.begun = time.monotonic()
        self.deadline = math.inf
        self.builds_left = 0
        self.build_cpu = 0.0
        self.steps: dict[Job, Step] = {}
        self.waiting: list[Job] = []
        self.tests: dict[str, Test] = {}
        self.passed: list[str] = []
        self.failed: list[str] = []
        self.stopped: list[str] = []
        self.skipped: list[str] = []
        self.notes: list[str] = []

    def say(self, word: str, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self.begun), 60)
        print(f"{minutes:3}:{seconds:02} {word:5} {text}", flush=True)

    def add(self, job: Job, step: Step) -> None:
        if self.budget is None:
            job = dataclasses.replace(job, is_required=True)
        self.steps[job] = step
        self.waiting.append(job)

    def add_lints(self) -> None:
        def on_end(ended: Ended) -> None:
            is_cargo = ended.job.lane is Lane.CARGO and "could not compile" in ended.output
            if not ended.is_ok and is_cargo and not nextest.blames_sources(ended.output):
                raise BuildFailed(is_damaged=True)
            self.notes += re.findall(r"^note: .* not checked.*", ended.output, re.MULTILINE)
            self.record(ended.job.name, ended.cost if ended.is_ok else None)

        for name in filter(self.pattern.search, LINTS):
            if name in SELF_TESTS and self.budget is None:
                continue
            self.add(self.suite.job(name), Step(["tests/run/lint", name.split()[1]], {}, on_end))

    def add_build(self, name: str, targets: list[str], binaries: str, runs_tests: bool) -> None:
        build = Build(self.work / name.replace(" ", "-"), targets, binaries)

        def on_end(ended: Ended) -> None:
            if not ended.is_ok:
                raise BuildFailed(is_damaged=not nextest.blames_sources(ended.output))
            self.build_cpu += ended.cost.cpu
            if runs_tests:
                tests = build.tests()
                self.tests.update((test.name, test) for test in tests)
                names = [test.name for test in tests if self.is_wanted(test)]
                self.add_set_up(name, names, lambda ended, skipped: self.add_tests(build, names, ended, skipped))

        self.builds_left += 1
        self.add(Job(f"build {name}", Lane.CARGO, Cost(0, 0), True), Step([*NICE, *build.command()], {}, on_end))

    def add_all_tests(self) -> None:
        binary = f"binary_id({CLUSTER.strip()})"
        self.add_build("cluster tests", ["--test", "cluster"], binary, runs_tests=True)
        self.add_build("other tests", [], f"not {binary}", runs_tests=True)
        # Downloads need not wait for the compiler. What fails here is tried again after the build.
        known = [name for name in self.suite.costs if self.suite.is_in("first", name) and self.pattern.search(name)]
        self.add_set_up("first tier", known, lambda ended, skipped: None)

    def is_wanted(self, test: Test) -> bool:
        may_run = not test.is_ignored or (self.budget is not None and self.suite.may_queue_ignored(test.name))
        return may_run and bool(self.pattern.search(test.name))

    def add_set_up(self, name: str, tests: list[str], then: Callable[[Ended, list[str]], None]) -> None:
        job = Job(f"set up {name}", Lane.TOOLS, Cost(0, 0), True)
        wanted, skipped = (self.processes.log(job).with_suffix(end) for end in (".wanted", ".skipped"))
        wanted.write_text("\n".join(tests))
        command = ["sh", "-c", 'exec tests/run/provide <"$0" >"$1"', str(wanted), str(skipped)]
        self.add(job, Step(command, {}, lambda ended: then(ended, skipped.read_text().splitlines())))
        # Before the lints, for which nothing waits.
        self.waiting.insert(0, self.waiting.pop())

    def add_tests(self, build: Build, names: list[str], set_up: Ended, skipped: list[str]) -> None:
        if not set_up.is_ok:
            self.failed.append(set_up.job.name)
        if skipped:
            self.skipped += skipped
            self.notes.append(set_up.output[set_up.output.rfind("Skipped, because"):].rstrip())
        names = [name for name in names if name not in skipped]
        if small := list(filter(self.suite.is_small, names)):
            self.add_nextest(self.suite.job(SMALL), build.run_many(small), small)
        for test in (self.tests[name] for name in names if not self.suite.is_small(name)):
            self.add_nextest(self.suite.job(test.name, test.is_ignored), build.run_one(test), [test.name])
        self.builds_left -= 1
        if self.builds_left == 0:
            self.open_queue()

    def add_nextest(self, job: Job, command: list[str], names: list[str]) -> None:
        measurements = self.processes.log(job).with_suffix(".tsv")
        measurements.touch()

        def on_end(ended: Ended) -> None:
            passes = nextest.passes(measurements)
            # Only a test that was seen to pass has passed, whatever nextest's status.
            for name in names:
                self.record(name, passes.get(name))
            if not ended.is_ok and all(name in passes for name in names):
                self.failed.append(job.name)
            if job.name == SMALL and self.has_all_small(names):
                # New tests that have turned out to be slow get jobs of their own.
                slow = sum(cost.cpu for cost in passes.values() if cost.cpu >= SMALL_CPU)
                share = max(0, 1 - slow / max(ended.cost.cpu, 1))
                self.suite.history.record(SMALL, True, Cost(share * ended.cost.cpu, share * ended.cost.clock), "")

        self.add(job, Step(command, {"CAIRN_MEASUREMENTS": str(measurements)}, on_end))

    def has_all_small(self, names: list[str]) -> bool:
        return len(names) == sum(self.suite.is_small(test.name) and not test.is_ignored for test in self.tests.values())

    def open_queue(self) -> None:
        known = {name for name, test in self.tests.items() if not test.is_ignored or self.suite.may_queue_ignored(name)}
        known |= {*LINTS, SMALL}
        self.suite.history.note_known(known)
        for pattern in self.suite.tiers["first"]:
            if not any(map(pattern.search, known)):
                self.failed.append(f"tests/run/tiers.txt: no test matches {pattern.pattern!r}: give it the new name")
        self.waiting.sort(key=lambda job: (-2, b"") if job.is_required else self.position(job))
        if self.budget is not None:
            # Not the time at which the build ended: tests have run beside it.
            self.deadline = self.begun + min(self.build_cpu / self.scheduler.cores, self.budget) + self.budget

    def position(self, job: Job) -> tuple[int, bytes]:
        return self.suite.history.position(job.name, self.source(job.name))

    def source(self, name: str) -> str:
        if name in SELF_TESTS:
            return scripts_hash()
        return self.tests[name].source if name in self.tests else ""

    def record(self, name: str, cost: Cost | None) -> None:
        """Notes a pass with its cost, or a failure."""
        (self.failed if cost is None else self.passed).append(name)
        self.suite.history.record(name, cost is not None, cost or self.estimate(name), self.source(name))

    def estimate(self, name: str) -> Cost:
        if self.suite.is_small(name):
            return Cost(0, 0)
        return self.suite.job(name, name in self.tests and self.tests[name].is_ignored).cost

    def start_jobs(self) -> None:
        left = 0 if self.builds_left else self.deadline - time.monotonic()
        for job in self.scheduler.to_start(self.waiting, self.processes.ages(), left):
            self.waiting.remove(job)
            self.processes.start(job, self.steps[job].command, self.steps[job].environment)
            if job.lane is Lane.CARGO or job.name == SMALL:
                self.say("start", job.name)

    def stop_late_jobs(self) -> None:
        is_late = self.budget is not None and time.monotonic() > self.deadline + GRACE * self.budget
        for job, age in self.processes.ages().items():
            if age > JOB_MAX:
                self.processes.stop([job])
                self.say("FAIL", f"{job.name} hangs; its output is in {self.processes.log(job)}")
                self.record(job.name, None)
            elif is_late and not job.is_required:
                self.processes.stop([job])
                self.say("stop", job.name)
                self.stopped.append(job.name)
                # It may hang. As a required job of the next run, it meets its own time limit.
                cost = Cost(job.cost.cpu, max(job.cost.clock, age))
                self.suite.history.record(job.name, False, cost, self.source(job.name))

    def execute(self) -> None:
        try:
            self.start_jobs()
            while self.processes.running:
                if ended := self.processes.wait(2):
                    self.say("ok" if ended.is_ok else "FAIL", f"{ended.job.name} ({ended.cost.clock:.0f} s)")
                    if not ended.is_ok:
                        print(ended.output, flush=True)
                    self.steps[ended.job].on_end(ended)
                    self.suite.history.save()
                self.stop_late_jobs()
                self.start_jobs()
            assert not any(job.is_required for job in self.waiting), "a required job was left out"
        finally:
            self.processes.stop(self.processes.running)
            self.suite.history.save()
