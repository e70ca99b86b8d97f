"""The command line and the summary. `./test` calls it."""

from __future__ import annotations

import argparse
import fcntl
import math
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from .history import History, read_costs, write_costs
from .run import BuildFailed, Run
from .schedule import Lane
from .suite import LINTS, Suite

# .ci/run then builds from scratch.
BUILD_DAMAGED = 75


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./test")
    mode = parser.add_mutually_exclusive_group()
    for flag in ("--all", "--build", "--save-costs"):
        mode.add_argument(flag, action="store_true")
    mode.add_argument("--budget", type=float, metavar="MINUTES")
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression for names of tests and lints")
    arguments = parser.parse_args()
    if arguments.budget is not None and not 0 <= arguments.budget < math.inf:
        parser.error(f"invalid budget {arguments.budget}: must be 0 minutes or more")
    try:
        arguments.pattern = re.compile(arguments.pattern)
    except re.error as error:
        parser.error(f"invalid pattern {arguments.pattern!r}: {error}")
    if arguments.build and not any(map(arguments.pattern.search, LINTS)):
        parser.error(f"no lint matches {arguments.pattern.pattern!r}: use {', '.join(LINTS)}")
    return arguments


def summarise(run: Run) -> None:
    def section(title: str, lines: list[str]) -> None:
        if lines:
            print(f"\n{title}: {len(lines)}", *lines, sep="\n    ")

    section("Left for later runs, next first", [job.name for job in run.waiting])
    section("Stopped at the end of the budget, and required in the next run", run.stopped)
    if run.budget and run.waiting:
        # A job that was required for an earlier failure returns to the queue.
        jobs = [job for job in run.steps if run.suite.is_first(job.name)] + run.waiting
        # Cargo's times are those of this run, which may have been cold. After `--build` it has nothing to do.
        runs = run.scheduler.runs_for((job for job in jobs if job.lane is not Lane.CARGO), run.budget)
        print(f"\nAt this budget they take {runs or 'more than 20'} more runs.")
    section("Failed", run.failed)
    print("", *run.notes, f"The output of each job is in {run.work}", sep="\n")
    left = len(run.skipped) + len(run.waiting) + len(run.stopped)
    print(f"{len(run.passed)} passed, {len(run.failed)} failed, {left} skipped")


def save_costs(suite: Suite, path: Path) -> None:
    names = suite.costs.keys() & (suite.history.last_known() or suite.costs)
    costs = {name: suite.job(name).cost for name in names if not suite.is_small(name)}
    before = read_costs(path).keys()
    write_costs(path, costs)
    print(f"{path} has {len(costs)} tests: {len(costs.keys() - before)} added, {len(before - costs.keys())} removed")


def main() -> int:
    arguments = parse()
    root = Path(__file__).resolve().parents[3]
    os.chdir(root)
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "cairn"
    commit = subprocess.getoutput("git rev-parse -q --verify HEAD 2>/dev/null") or "none"
    suite = Suite(root / "tests/run", History(cache / "history.tsv", commit))
    work = root / "target/tmp/jobs"
    if arguments.save_costs:
        save_costs(suite, Path(os.environ.get("CAIRN_CHECKOUT", root)) / "tests/run/costs.tsv")
        return 0

    work.parent.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(work.with_suffix(".lock"), os.O_CREAT, 0o644), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another ./test runs in {root}: wait for its end")
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir()
    run = Run(suite, work, None if arguments.budget is None else 60 * arguments.budget, arguments.pattern)
    if arguments.build:
        run.add_build("tests", [], "all()", runs_tests=False)
    else:
        run.add_all_tests()
    if arguments.build or arguments.budget is not None:
        run.add_lints()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    try:
        run.execute()
    except BuildFailed as failure:
        return BUILD_DAMAGED if failure.is_damaged else 1
    summarise(run)
    if not (run.passed or run.failed or run.skipped or arguments.build):
        sys.exit("no test has run: widen the pattern, or raise the budget")
    return 1 if run.failed else 0


if __name__ == "__main__":
    sys.exit(main())
