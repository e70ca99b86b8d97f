"""The tier, lane and cost of each test and lint. Tests are named as by `cargo nextest list`: binary, space, path."""

from __future__ import annotations

import hashlib
import re
import sys
from pathlib import Path

from .history import History, read_costs
from .schedule import Cost, Job, Lane

CLUSTER = "cairn::cluster "
# The job for all tests below SMALL_CPU seconds, which belong to the first tier.
SMALL = "small tests"
SMALL_CPU = 3.0
# A job starts only if it is expected to end in time. With a higher estimate it might never be measured again.
COST_MAX = Cost(900, 1200)
# A job that only computes, and took longer than this multiple of its CPU time, was starved by others.
SLOWDOWN_MAX = 4
UNKNOWN = Cost(20, 60)
UNKNOWN_IGNORED = Cost(90, 240)

# The arguments of tests/run/lint, in their order.
LINTS = {
    "lint format": Lane.TOOLS,
    "lint scripts": Lane.TOOLS,
    "lint javascript": Lane.TOOLS,
    "lint dependencies": Lane.TOOLS,
    "lint tiers": Lane.COMPUTE,
    "lint runner": Lane.COMPUTE,
    "lint clippy": Lane.CARGO,
    "lint rustdoc": Lane.CARGO,
    "lint fuzz": Lane.CARGO,
    "lint vhost-load": Lane.CARGO,
}
# They test these scripts, and `--build` leaves them out.
SELF_TESTS = ("lint runner",)


def scripts_hash() -> str:
    files = [Path("test"), Path(".ci/run"), Path("tests/run/long"), *sorted(Path("tests/run").rglob("*.py"))]
    return hashlib.sha256(b"".join(map(Path.read_bytes, files))).hexdigest()[:12]


def read_tiers(path: Path) -> dict[str, list[re.Pattern[str]]]:
    tiers: dict[str, list[re.Pattern[str]]] = {"first": [], "long": []}
    for number, line in enumerate(path.read_text().splitlines(), 1):
        if line and not line.startswith("#"):
            try:
                tier, pattern = line.split(maxsplit=1)
                tiers[tier].append(re.compile(pattern))
            except (ValueError, KeyError, re.error):
                sys.exit(f"{path}:{number}: expected {' or '.join(tiers)}, and a regular expression: correct it")
    return tiers


class Suite:
    """Combines tiers.txt and costs.tsv with the history. Measurements of this machine win over committed ones."""

    def __init__(self, folder: Path, history: History) -> None:
        self.history = history
        self.tiers = read_tiers(folder / "tiers.txt")
        self.costs = read_costs(folder / "costs.tsv")
        self.costs.update((name, entry.cost) for name, entry in history.entries.items())

    def is_in(self, tier: str, name: str) -> bool:
        return any(pattern.search(name) for pattern in self.tiers[tier])

    def is_first(self, name: str) -> bool:
        return name == SMALL or self.is_in("first", name)

    def may_queue_ignored(self, name: str) -> bool:
        """Ignored tests outside clusters are benchmarks, or the second process of another test."""
        return name.startswith(CLUSTER) and not self.is_in("long", name)

    def is_small(self, name: str) -> bool:
        """A new test counts as small until it has been measured, so it runs at once."""
        if name.startswith(CLUSTER) or name in LINTS or name == SMALL:
            return False
        return name not in self.costs or self.costs[name].cpu < SMALL_CPU

    def job(self, name: str, is_ignored: bool = False) -> Job:
        lane = LINTS.get(name, Lane.CLUSTER if name.startswith(CLUSTER) else Lane.COMPUTE)
        cost = self.costs.get(name, UNKNOWN_IGNORED if is_ignored else UNKNOWN)
        if lane is not Lane.CLUSTER:
            cost = Cost(cost.cpu, min(cost.clock, SLOWDOWN_MAX * cost.cpu + 10))
        cost = Cost(min(cost.cpu, COST_MAX.cpu), min(cost.clock, COST_MAX.clock))
        # Otherwise a second run could pass by leaving the failure for later.
        is_required = self.is_first(name) or self.history.has_failed(name)
        return Job(name, lane, cost, is_required)
