"""What earlier runs found: when each test last passed, and what it cost."""

from __future__ import annotations

import contextlib
import hashlib
import os
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from .schedule import Cost

# Seconds after which a failure on another branch is forgotten.
FAILURE_KEPT = 90 * 86400
# Runs after which a test is forgotten that the checkout does not have. Another branch may have it.
UNKNOWN_KEPT = 100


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


def git(*arguments: str) -> list[str]:
    """Returns the lines that git prints, or none outside a repository."""
    return subprocess.run(["git", *arguments], capture_output=True, text=True, errors="replace").stdout.splitlines()


class Failures:
    """An empty file for each failure, named after the change that may have caused it and after the test.

    Only a pass in a checkout that has this change removes it. A commit is known by its author date, which an amend and
    a rebase keep, and by its rank among those of that second. Uncommitted edits add the hash of the commit below them:
    a pass on exactly that commit, as after `git stash`, says nothing about them.
    """

    def __init__(self, folder: Path, commit: str) -> None:
        self.folder = folder
        dates = git("log", "--format=%at") or ["none"]
        counts = Counter(dates)
        changes = {f"{date}-{rank + 1}" for date, count in counts.items() for rank in range(count)}
        # `git stash` leaves new files where they are.
        is_edited = bool(git("diff", "--name-only", "--diff-filter=a", "HEAD", "--"))
        self.change = f"{dates[0]}-{counts[dates[0]]}" + (f"+{commit}" if is_edited else "")
        self.included = {self.change}
        for file in folder.glob("*.*"):
            change, _, edited = file.stem.partition("+")
            if change in changes and (is_edited or edited != commit):
                self.included.add(file.stem)
            else:
                with contextlib.suppress(OSError):
                    if time.time() > file.stat().st_mtime + FAILURE_KEPT:
                        file.unlink()

    def file(self, change: str, name: str) -> Path:
        return self.folder / f"{change}.{hashlib.sha256(name.encode()).hexdigest()[:16]}"

    def __contains__(self, name: str) -> bool:
        return any(self.file(change, name).exists() for change in self.included)

    def record(self, name: str, has_passed: bool) -> None:
        try:
            if not has_passed:
                self.folder.mkdir(parents=True, exist_ok=True)
                self.file(self.change, name).touch()
            elif name in self:
                for change in self.included:
                    self.file(change, name).unlink(missing_ok=True)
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

    def note_known(self, names: set[str]) -> None:
        """Notes the tests and lints that exist now."""
        kept = {name for name, entry in self.entries.items() if name in names or entry.run > self.run - UNKNOWN_KEPT}
        self.entries = {name: self.entries[name] for name in kept}
        with contextlib.suppress(OSError):
            self.path.parent.mkdir(parents=True, exist_ok=True)
            self.path.with_suffix(".known").write_text("\n".join(names))

    def last_known(self) -> set[str]:
        """Returns the tests and lints that existed in the last run, or none if there was no run."""
        try:
            return set(self.path.with_suffix(".known").read_text(errors="replace").splitlines())
        except OSError:
            return set()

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
