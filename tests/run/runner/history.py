"""What earlier runs found: when each test last passed, and what it cost."""

from __future__ import annotations

import contextlib
import hashlib
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from .schedule import Cost

# Seconds after which a failure on another branch is forgotten.
FAILURE_KEPT = 90 * 86400


class Entry(NamedTuple):
    """The last run of a test."""

    # The number of the run, which no clock can set back.
    run: int
    has_passed: bool
    cost: Cost
    # A hash of the file that has the test.
    source: str


def read_costs(path: Path) -> dict[str, Cost]:
    costs = {}
    for number, line in enumerate(path.read_text().splitlines(), 1):
        if line and not line.startswith("#"):
            try:
                name, cpu, clock = line.split("\t")
                costs[name] = Cost(float(cpu), float(clock))
            except ValueError:
                sys.exit(f"{path}:{number}: expected a name and two numbers, separated by tabs: correct or delete it")
    return costs


def write_costs(path: Path, costs: dict[str, Cost]) -> None:
    rows = (f"{name}\t{cost.cpu:.0f}\t{cost.clock:.0f}\n" for name, cost in sorted(costs.items()))
    path.write_text("# Test, CPU seconds, seconds beside other tests. From `./test --save-costs`.\n" + "".join(rows))


class Failures:
    """An empty file for each failure and its commit. Only a pass on that commit or a descendant removes it."""

    def __init__(self, folder: Path, commit: str) -> None:
        self.folder, self.commit = folder, commit
        files = list(folder.glob("*.*"))
        self.ancestors = {commit, *filter(self.is_ancestor, {file.stem for file in files})}
        for file in files:
            with contextlib.suppress(OSError):
                if file.stem not in self.ancestors and time.time() > file.stat().st_mtime + FAILURE_KEPT:
                    file.unlink()

    def is_ancestor(self, commit: str) -> bool:
        command = ["git", "merge-base", "--is-ancestor", commit, self.commit]
        return commit == self.commit or subprocess.run(command, capture_output=True).returncode == 0

    def file(self, commit: str, name: str) -> Path:
        return self.folder / f"{commit}.{hashlib.sha256(name.encode()).hexdigest()[:16]}"

    def __contains__(self, name: str) -> bool:
        return any(self.file(commit, name).exists() for commit in self.ancestors)

    def record(self, name: str, has_passed: bool) -> None:
        try:
            if not has_passed:
                self.folder.mkdir(parents=True, exist_ok=True)
                self.file(self.commit, name).touch()
            elif name in self:
                for commit in self.ancestors:
                    self.file(commit, name).unlink(missing_ok=True)
        except OSError as error:
            print(f"the next run will not know the result of {name}: {error}", file=sys.stderr)


class History:
    """A file in the cache that orders the queue. All checkouts overwrite it, so failures are also kept apart."""

    def __init__(self, path: Path, commit: str) -> None:
        self.path, self.commit = path, commit
        self.failures = Failures(path.with_name("failures"), commit)
        self.entries: dict[str, Entry] = {}
        try:
            lines = path.read_text(errors="replace").splitlines()
        except OSError:
            lines = []
        for line in lines:
            try:
                name, run, result, cpu, clock, source = line.split("\t")
                entry = Entry(int(run), result == "passed", Cost(float(cpu), float(clock)), source)
            except ValueError:
                continue
            if all(0 <= seconds < 86400 for seconds in entry.cost):
                self.entries[name] = entry
        self.run = 1 + max((entry.run for entry in self.entries.values()), default=0)

    def has_failed(self, name: str) -> bool:
        return name in self.failures or (name in self.entries and not self.entries[name].has_passed)

    def position(self, name: str, source: str) -> tuple[int, bytes]:
        """Sorts the queue: tests that never passed, then changed ones, then the oldest pass.

        The commit breaks ties, so that machines without a history do not all run the same tests.
        """
        entry = self.entries.get(name)
        age = -1 if entry is None else 0 if entry.source != source else entry.run
        return age, hashlib.sha256(f"{self.commit} {name}".encode()).digest()

    def record(self, name: str, has_passed: bool, cost: Cost, source: str) -> None:
        self.entries[name] = Entry(self.run, has_passed, cost, source)
        self.failures.record(name, has_passed)

    def save(self) -> None:
        rows = (
            f"{name}\t{run}\t{'passed' if has_passed else 'failed'}\t{cost.cpu:.1f}\t{cost.clock:.1f}\t{source}\n"
            for name, (run, has_passed, cost, source) in sorted(self.entries.items())
        )
        new = self.path.with_suffix(f".{os.getpid()}")
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            new.write_text("".join(rows))
            new.replace(self.path)
        except OSError as error:
            print(f"the next run will not know what has passed: {error}", file=sys.stderr)
            with contextlib.suppress(OSError):
                new.unlink()
