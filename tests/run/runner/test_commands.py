"""Runs .ci/run and ./test with real git, cargo and nextest on a tiny workspace."""

import functools
import os
import re
import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

ROOT = Path(__file__).resolve().parents[3]
BODY = """{
    let name = std::thread::current().name().unwrap().to_owned();
    std::fs::write(std::env::var("RAN").unwrap() + "/" + &name, cairn::VERSION).unwrap();
    assert_ne!(std::env::var("FAILS").as_ref(), Ok(&name));
    while std::env::var("HANGS").as_ref() == Ok(&name) { std::thread::park() }
}
"""
FILES = {
    ".gitignore": "/target\n",
    ".config/nextest.toml": "[profile.ignored]\n",
    "Cargo.toml": '[package]\nname = "cairn"\nedition = "2024"\n[workspace]\n[profile.test]\ndebug = false\n',
    "Cargo.lock": 'version = 4\n\n[[package]]\nname = "cairn"\nversion = "0.0.0"\n',
    "src/lib.rs": 'pub const VERSION: &str = "one";\n',
    "tests/other.rs": f"#[test] fn small() {BODY} #[test] fn large() {BODY} #[test] #[ignore] fn helper() {BODY}",
    "tests/cluster.rs": f"#[test] fn first() {BODY} #[test] fn queued() {BODY} #[test] #[ignore] fn ignored() {BODY}"
    f"#[test] #[ignore] fn benchmark() {BODY}",
    "tests/run/tiers.txt": "first cluster first\nfirst lint format\nlong benchmark\n",
    "tests/run/costs.tsv": "cairn::other large\t30\t30\ncairn::cluster queued\t0\t0\n",
    "tests/run/lint": '#!/bin/sh\n[ "$1" != "$FAILS" ]\n',
}


class Workspace(unittest.TestCase):
    def setUp(self):
        self.top = Path(tempfile.mkdtemp(prefix="with space "))
        self.addCleanup(shutil.rmtree, self.top)
        self.checkout, self.tree = self.top / "checkout", self.top / "cairn/tree"
        # The run that has started these tests must neither steer the scripts nor get their results.
        inherited = re.compile("(CAIRN|GIT|NEXTEST)_.*|SEED|MINUTES|PART_SECONDS|ONLY|OSDS|OSD_MIB|SNAPSHOTS")
        kept = {name: value for name, value in os.environ.items() if not inherited.fullmatch(name)}
        environment = mock.patch.dict(os.environ, kept, clear=True, XDG_CACHE_HOME=str(self.top), RAN=str(self.top))
        environment.start()
        self.addCleanup(environment.stop)
        for name in (".ci", "tests/run"):
            shutil.copytree(ROOT / name, self.checkout / name)
        shutil.copy(ROOT / "test", self.checkout)
        for name, text in FILES.items():
            self.write(name, text)
        self.git("init")
        self.commit()

    def write(self, name, text):
        (self.checkout / name).parent.mkdir(exist_ok=True)
        (self.checkout / name).write_text(text)

    def git(self, *arguments):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@localhost", *arguments]
        return subprocess.run(command, cwd=self.checkout, check=True, capture_output=True, text=True).stdout.strip()

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--no-gpg-sign", "-m", "change")

    def ci(self, *arguments, status=0, **variables):
        """Returns the tests that ran, each with the version that was compiled into it."""
        ran = Path(tempfile.mkdtemp(dir=self.top))
        variables = {**os.environ, "RAN": str(ran), **variables}
        command = [self.checkout / ".ci/run", *arguments]
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=900)
        self.output = done.stdout + done.stderr
        self.assertEqual(done.returncode, status, self.output)
        return {file.name: file.read_text() for file in ran.iterdir()}


class Tiers(Workspace):
    def test_each_mode_runs_its_tests(self):
        self.assertEqual(self.ci("--build"), {})
        self.assertEqual(set(self.ci("--budget", "0")), {"small", "first"})
        self.assertIn("cairn::other large", self.output.partition("Left for later")[2])
        self.assertEqual(set(self.ci("--all")), {"small", "first", "large", "queued"})
        self.assertEqual(set(self.ci()), {"small", "first", "large", "queued", "ignored"})
        self.assertEqual(set(self.ci("-p", "cairn", "-E", "test(small)", "-Etest(first)")), {"small", "first"})
        self.assertNotIn("Compiling", self.output)
        self.ci("--budget", "1", "no such test", status=1)

    def test_a_failure_in_each_tier_fails_the_run(self):
        for name in ("large", "format", "rustdoc", "small", "first", "ignored", "queued"):
            self.ci(status=1, FAILS=name)
            self.assertRegex(self.output, f"Failed: 1\n.* {name}\n")
        self.ci("--budget", "0", status=1, FAILS="queued")
        self.assertIn("queued", self.ci("--budget", "0"))
        self.assertNotIn("queued", self.ci("--budget", "0"))

    def test_a_pass_on_another_commit_does_not_clear_a_failure(self):
        self.write("later", "")
        self.commit()
        self.ci(status=1, FAILS="queued")
        self.git("checkout", "HEAD~")
        self.assertIn("queued", self.ci("--budget", "0"))
        self.git("checkout", "-")
        (self.top / "cairn/history.tsv").unlink()
        self.ci("--budget", "0", status=1, FAILS="queued")

    def test_a_failure_outlives_a_pass_without_the_change_that_has_caused_it(self):
        def fail_then_pass_after(*command):
            self.ci("--budget", "9", "queued", status=1, FAILS="queued")
            self.git(*command)
            self.assertIn("queued", self.ci("--budget", "0", "queued"))

        self.git("branch", "base")
        self.write("src/lib.rs", 'pub const VERSION: &str = "two";\n')
        fail_then_pass_after("stash")
        self.git("stash", "pop")
        self.ci("--budget", "0", "queued|first", status=1, FAILS="queued")
        self.git("commit", "--all", "--no-gpg-sign", "--date=2001-01-01T00:00", "-m", "fault")
        fail_then_pass_after("checkout", "base")
        self.write("later", "")
        self.commit()
        self.git("checkout", "-")
        self.git("rebase", "--no-gpg-sign", "base")
        self.ci("--budget", "0", "queued|first", status=1, FAILS="queued")
        self.assertIn("queued", self.ci("--budget", "0", "queued"))
        self.assertNotIn("queued", self.ci("--budget", "0", "queued|first"))

    def test_the_cost_of_a_new_test_outlives_runs_that_do_not_know_it(self):
        here = functools.partial(subprocess.run, check=True, capture_output=True)
        here([self.checkout / "test", "--budget", "0", "first"])
        self.write("tests/cluster.rs", f"#[test] fn first() {BODY} #[test] fn new() {BODY}")
        self.ci("--budget", "9", "cluster new")
        here([self.checkout / "test", "--save-costs"])
        self.assertIn("cluster new", (self.checkout / "tests/run/costs.tsv").read_text())
        self.git("stash")
        self.ci("--budget", "0", "first")
        self.assertIn("cluster new", (self.top / "cairn/history.tsv").read_text())

    def test_mistyped_names_are_errors(self):
        self.write("tests/run/tiers.txt", "frist cluster first\n")
        self.ci(status=1)
        self.assertIn("tiers.txt:1: expected", self.output)
        self.write("Cargo.toml", FILES["Cargo.toml"] + '[[test]]\nname = "house"\npath = "tests/other.rs"\n')
        self.write("tests/pure_cores.rs", "")
        self.assertEqual(set(self.ci("--quick", "small")), {"small"})
        self.ci("--quick", "smal1", status=1)
        self.assertIn("no quick test matches", self.output)

    def test_a_renamed_test_leaves_neither_its_tier_nor_its_cost(self):
        self.write("tests/cluster.rs", f"#[test] fn renamed() {BODY}")
        self.ci(status=1)
        self.assertIn("no test matches 'cluster first'", self.output)
        self.ci("--save-costs")
        self.assertRegex(costs := (self.checkout / "tests/run/costs.tsv").read_text(), "renamed")
        self.assertNotIn("queued", costs)
        self.write("tests/run/costs.tsv", "=======\n")
        self.ci(status=1)
        self.assertIn("costs.tsv:1: expected", self.output)

    def test_a_late_test_is_stopped_and_then_required(self):
        self.ci("--build")
        # On a busy machine, listing the tests can use up a short budget.
        budgets = ("0.05", "0.3", "2")
        self.assertTrue(any("queued" in self.ci("--budget", of, "queued|first", HANGS="queued") for of in budgets))
        self.assertRegex(self.output, "Stopped at the end.*\n.* queued\n")
        self.assertIn("queued", self.ci("--budget", "0"))


class BuildTree(Workspace):
    def version(self, **variables):
        return self.ci("--budget", "0", "small", **variables)["small"]

    def programs(self):
        return {file: file.stat().st_mtime_ns for file in self.tree.glob("target/debug/deps/other-*")}

    def test_exactly_the_checkout_is_built(self):
        self.write("src/lib.rs", 'pub const VERSION: &str = "two";\n')
        self.assertEqual(self.version(CI=""), "two")
        built = self.programs()
        self.commit()
        self.git("clone", ".", self.top / "clone")
        self.checkout = self.top / "clone"
        self.assertEqual((self.version(CI="true"), self.programs()), ("two", built))
        self.git("checkout", "HEAD~")
        os.utime(self.checkout / "src/lib.rs", (0, 0))
        self.assertEqual(self.version(), "one")
        (self.tree / "src/lib.rs").write_text("damaged")
        (self.tree / "build.rs").write_text("left behind")
        self.assertEqual(self.version(), "one")

    def test_a_damaged_cache_is_replaced(self):
        self.ci("--build")
        for was_killed, content in ((False, b"\0\xff"), (True, b"\0\xff"), (True, b"\x7fELF"), (True, b"")):
            for file in (*self.programs(), self.top / "cairn/history.tsv"):
                if file.suffix != ".d":
                    file.write_bytes(content)
            if was_killed:
                self.tree.with_suffix(".checksums").unlink()
            self.assertEqual(self.version(), "one")
            self.assertIn("from scratch", self.output)
        (self.tree / ".git/HEAD").write_text("damaged")
        self.assertEqual(self.version(), "one")

    def test_staged_files_and_the_whole_history_reach_the_tree(self):
        self.write(".gitignore", "/target\nignored\n")
        self.commit()
        self.git("clone", "--depth=1", self.checkout.as_uri(), self.top / "shallow")
        self.write("ignored", "")
        self.git("add", "--force", "ignored")
        for self.checkout in (self.top / "shallow", self.top / "shallow", self.checkout):
            self.ci("--long", "--help")
            self.assertNotIn("damaged", self.output)
        self.assertTrue((self.tree / "ignored").exists())
        self.assertEqual(self.git("-C", self.tree, "rev-list", "--count", "HEAD"), "2")

    def test_a_terminated_run_ends_its_tests(self):
        variables = {**os.environ, "HANGS": "first"}
        with subprocess.Popen([self.checkout / ".ci/run"], env=variables, stdout=subprocess.DEVNULL) as run:
            while run.poll() is None and not (self.top / "first").exists():
                time.sleep(0.1)
            run.terminate()
        self.assertEqual((run.returncode, self.version()), (143, "one"))

    def test_an_error_in_the_sources_keeps_the_cache(self):
        self.ci("--build")
        self.write("src/lib.rs", "pub const VERSION: &str = 1;\n")
        self.ci(status=1)
        self.assertIn("mismatched types", self.output)
        self.assertNotIn("from scratch", self.output)
        for name in ("Cargo.lock", ".config/nextest.toml", ".cargo/config.toml"):
            self.git("stash", "--include-untracked")
            self.write(name, "<<<<<<< HEAD\n")
            self.ci(status=1)
            self.assertNotIn("from scratch", self.output)


class LongChecks(Workspace):
    def setUp(self):
        super().setUp()
        self.write("tests/run/long-passes.tsv", "")
        self.write("tests/run/long-parts.sh", """
            part a 1 one; part b 3 three; part c 1 one
            prepare() { :; }
            run_round() {
                echo "$4" >"$RAN/$1$2"
                [ "$1$2" != "${FAILS:-}" ]
                [ "$1$2" != "${HANGS:-}" ] || sleep 600
            }
        """)
        self.commit()

    def long(self, *arguments, **options):
        return " ".join(sorted(self.ci("--long", *arguments, **options)))

    def passes(self):
        lines = (self.checkout / "tests/run/long-passes.tsv").read_text().splitlines()
        return dict(line.split()[:2] for line in lines)

    def test_a_failure_stops_no_other_part_and_the_oldest_is_due(self):
        first = self.git("rev-parse", "--short=8", "HEAD")
        self.assertEqual(self.long(status=1, FAILS="b2"), "a1 b1 b2 c1")
        self.assertEqual(self.passes(), {"a": first, "b": "-", "c": first})
        self.commit()
        second = self.git("rev-parse", "--short=8", "HEAD")
        self.assertEqual(self.long("due", status=1, FAILS="b2"), "a1 b1 b2")
        self.assertEqual(self.long("due", "2"), "b1 b2 b3 c1")
        self.assertEqual(self.passes(), {"a": second, "b": second, "c": second})

    def test_a_failed_part_is_due_with_its_seed(self):
        self.long()
        failed = self.ci("--long", "c", status=1, FAILS="c1")
        self.long("list", CAIRN_CHECKOUT=str(ROOT))
        self.assertIn(f"FAILED with SEED={failed['c1'].strip()}", self.output)
        self.assertEqual(self.ci("--long", "due"), failed)
        self.assertNotEqual(self.ci("--long", "c"), failed)

    def test_no_pass_is_recorded_that_was_not_earned(self):
        self.long("a", CAIRN_HOSTILE_SEED="7")
        self.assertEqual(self.passes(), {})
        self.write("tests/run/long-passes.tsv", "b\t-\t-\tdeadbeef\t2\n")
        self.assertEqual(self.long("b"), "b1 b2 b3")
        self.write("tests/run/long-passes.tsv", "=======\n")
        self.long("a", status=2)

    def test_a_pass_on_an_older_commit_replaces_nothing(self):
        self.write("later", "")
        self.commit()
        self.long("a", "c", status=1, FAILS="c1")
        recorded = (self.checkout / "tests/run/long-passes.tsv").read_text()
        self.git("checkout", "HEAD~")
        self.assertEqual(self.long("a", "c"), "a1 c1")
        self.assertEqual((self.checkout / "tests/run/long-passes.tsv").read_text(), recorded)

    def test_a_run_excludes_others_until_its_tests_end(self):
        variables = {**os.environ, "HANGS": "a1"}
        command = [self.checkout / ".ci/run", "--long", "a"]
        with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL) as run:
            while run.poll() is None and not (self.top / "a1").exists():
                time.sleep(0.1)
            children = Path(f"/proc/{run.pid}/task/{run.pid}/children").read_text().split()
            self.addCleanup(subprocess.run, ["kill", *children])
            run.kill()
        self.assertEqual(subprocess.run(["flock", "-n", self.tree.with_suffix(".lock"), "true"]).returncode, 1)
        second = subprocess.run([self.checkout / "test", "--long", "a", "c"], env=variables, capture_output=True)
        self.assertRegex(second.stdout.decode(), "\na .* FAILED.* another .*\nc .* passed\n")

    def test_a_full_disk_keeps_the_passes(self):
        self.write(".gitignore", "/target\n*.new\n")
        self.commit()
        self.long("a")
        (self.checkout / "tests/run/long-passes.tsv.new").symlink_to("/dev/full")
        self.long("c", status=1)
        self.assertEqual(set(self.passes()), {"a"})

    def test_a_round_fails_by_time_only_if_it_had_all_of_it(self):
        self.long("b", HANGS="b2", PART_SECONDS="20")
        self.assertIn("1 of 3 rounds", self.output)
        self.long("b", status=1, HANGS="b2", PART_SECONDS="2")
        self.assertIn("b:2 takes more than 2 s", self.output)

    def test_a_round_is_repeated_by_its_seed_and_changed_files_record_nothing(self):
        self.write("src/lib.rs", "")
        seeds = self.ci("--long", "b", SEED="5")
        self.assertEqual(len(set(seeds.values())), 3)
        self.assertEqual(self.ci("--long", "b:2", SEED="5"), {"b2": seeds["b2"]})
        self.long("a", status=1, FAILS="a1")
        self.assertRegex(self.output, "(?s)src/lib.rs.*FAILED[^\n]*not recorded")
        self.assertEqual(self.passes(), {})
        self.long("b:4", status=2)
