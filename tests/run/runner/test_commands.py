"""Runs .ci/run and ./test with real git, cargo and nextest on a tiny workspace."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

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
        variables = {**os.environ, "XDG_CACHE_HOME": str(self.top), "RAN": str(ran), **variables}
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
        for was_killed in (False, True):
            for file in (*self.programs(), self.top / "cairn/history.tsv"):
                if file.suffix != ".d":
                    file.write_bytes(b"\0\xff")
            if was_killed:
                self.tree.with_suffix(".checksums").unlink()
            self.assertEqual(self.version(), "one")
            self.assertIn("from scratch", self.output)
        (self.tree / ".git/HEAD").write_text("damaged")
        self.assertEqual(self.version(), "one")

    def test_an_error_in_the_sources_keeps_the_cache(self):
        self.ci("--build")
        self.write("src/lib.rs", "pub const VERSION: &str = 1;\n")
        self.ci(status=1)
        self.assertIn("mismatched types", self.output)
        self.assertNotIn("from scratch", self.output)
