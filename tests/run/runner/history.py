"""What earlier runs found: when each test last passed, and what it cost."""

from __future__ import annotations

import hashlib
import os
import sys
from pathlib import Path
from typing import NamedTuple

from .schedule import Cost


class Entry(NamedTuple):
    """The last run of a test."""

    # The number of the run, which no clock can set back.
    run: int
    has_passed: bool
    cost: Cost
    # A hash of the file that has the test.
    source: str


def read_costs(path: Path) -> dict[str, Cost]:
    rows = (line.split("\t") for line in path.read_text().splitlines() if line and not line.startswith("#"))
    return {name: Cost(float(cpu), float(clock)) for name, cpu, clock in rows}


def write_costs(path: Path, costs: dict[str, Cost]) -> None:
    rows = (f"{name}\t{cost.cpu:.0f}\t{cost.clock:.0f}\n" for name, cost in sorted(costs.items()))
    path.write_text("# Test, CPU seconds, seconds beside other tests. From `./test --save-costs`.\n" + "".join(rows))


class History:
    """A file in the cache. It only orders the queue, so a line that is lost or damaged costs no more than that."""

    def __init__(self, path: Path, commit: str) -> None:
        self.path, self.commit = path, commit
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
        return name in self.entries and not self.entries[name].has_passed

    def position(self, name: str, source: str) -> tuple[int, bytes]:
        """Sorts the queue: tests that never passed, then changed ones, then the oldest pass.

        The commit breaks ties, so that machines without a history do not all run the same tests.
        """
        entry = self.entries.get(name)
        age = -1 if entry is None else 0 if entry.source != source else entry.run
        return age, hashlib.sha256(f"{self.commit} {name}".encode()).digest()

    def record(self, name: str, has_passed: bool, cost: Cost, source: str) -> None:
        self.entries[name] = Entry(self.run, has_passed, cost, source)

    def save(self) -> None:
        rows = (
            f"{name}\t{run}\t{'passed' if has_passed else 'failed'}\t{cost.cpu:.1f}\t{cost.clock:.1f}\t{source}\n"
            for name, (run, has_passed, cost, source) in sorted(self.entries.items())
        )
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            new = self.path.with_suffix(f".{os.getpid()}")
            new.write_text("".join(rows))
            new.replace(self.path)
        except OSError as error:
            print(f"the next run will not know what has passed: {error}", file=sys.stderr)
