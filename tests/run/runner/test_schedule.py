"""Simulates runs, with the committed costs among others."""

import random
import re
import tempfile
import unittest
from pathlib import Path

from .history import History
from .schedule import Cost, Job, Lane, Scheduler
from .suite import Suite

FOLDER = Path(__file__).resolve().parents[1]
BUDGET = 60 * int(re.search(r"--budget (\d+)", (FOLDER / "../../.ci/run").read_text())[1])
TWO_CORES = Scheduler(2)


class CommittedCosts(unittest.TestCase):
    def setUp(self):
        self.suite = Suite(FOLDER, History(FOLDER / "none", ""))
        # After `.ci/run --build`, cargo has nothing to do.
        self.jobs = [job for job in map(self.suite.job, self.suite.costs) if job.lane is not Lane.CARGO]

    def test_the_first_tier_takes_at_most_twenty_cpu_minutes(self):
        self.assertLessEqual(sum(job.cost.cpu for job in self.jobs if job.is_required), 20 * 60)

    def test_each_pattern_of_the_first_tier_names_something(self):
        unused = [of.pattern for of in self.suite.tiers["first"] if not any(map(of.search, self.suite.costs))]
        self.assertEqual(unused, [])

    def test_all_of_the_queue_runs_within_six_runs(self):
        for seed in range(8):
            random.Random(seed).shuffle(self.jobs)
            self.assertIsNotNone(TWO_CORES.runs_for(self.jobs, BUDGET, most=6), f"seed {seed}")

    def test_a_larger_queue_makes_no_run_longer(self):
        more = [Job(f"{job.name} {n}", job.lane, job.cost, False) for n in range(5) for job in self.jobs]
        done, seconds = TWO_CORES.simulate(self.jobs + more, BUDGET)
        self.assertAlmostEqual(seconds, BUDGET, delta=0.1 * BUDGET)
        self.assertLessEqual({job for job in self.jobs if job.is_required}, set(done))


class Order(unittest.TestCase):
    def test_a_long_test_at_the_head_of_the_queue_does_not_wait_for_the_first_tier(self):
        first = [Job(str(n), Lane.CLUSTER, Cost(1, 60), True) for n in range(30)]
        long = Job("long", Lane.CLUSTER, Cost(200, 900), False)
        self.assertEqual(TWO_CORES.to_start([*first, long], {}, 1000), [long, *first[:3]])
        self.assertEqual(TWO_CORES.to_start([*first, long], {}, 800), first[:6])

    def test_the_queue_waits_for_required_jobs_of_cargo(self):
        clippy, first = Job("clippy", Lane.CARGO, Cost(1, 1), True), Job("first", Lane.CLUSTER, Cost(1, 60), True)
        queued, rustdoc = Job("queued", Lane.CLUSTER, Cost(1, 60), False), Job("rustdoc", Lane.CARGO, Cost(1, 1), False)
        self.assertEqual(TWO_CORES.to_start([clippy, first, queued], {}, 1000), [clippy, first])
        self.assertEqual(TWO_CORES.to_start([first, queued], {clippy: 500}, 1000), [first])
        self.assertEqual(TWO_CORES.to_start([queued], {rustdoc: 500}, 1000), [queued])

    def test_new_and_changed_tests_come_before_the_oldest_pass(self):
        with tempfile.TemporaryDirectory() as folder:
            for name in ("old", "recent", "changed"):
                history = History(Path(folder, "history"), "")
                history.record(name, True, Cost(1, 1), "other" if name == "changed" else "same")
                history.save()
            history = History(Path(folder, "history"), "")
        order = ["new", "changed", "old", "recent"]
        self.assertEqual(sorted(reversed(order), key=lambda name: history.position(name, "same")), order)
