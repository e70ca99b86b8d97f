"""Runs .ci/run and ./test with real git, cargo and nextest on a tiny workspace."""

import os
import re
import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

ROOT = Path(__file__).resolve().parents[2]
BODY = """{
    let name = std::thread::current().name().unwrap().to_owned();
    std::fs::write(std::env::var("RAN").unwrap() + "/" + &name, cairn::VERSION).unwrap();
    assert_ne!(std::env::var("FAILS").as_ref(), Ok(&name));
    while std::env::var("HANGS").as_ref() == Ok(&name) { std::thread::park() }
}
"""
IGNORE = "#[ignore]\n"


def test(name, attributes=""):
    return f"#[test]\n{attributes}fn {name}() {BODY}"


FILES = {
    ".gitignore": "/target\n",
    ".config/nextest.toml": """
[profile.default.junit]
path = "junit.xml"
[profile.first]
default-filter = "test(small) + test(first)"
[profile.queue]
default-filter = "test(large) + binary(cluster) - test(benchmark)"
[profile.ci]
""",
    ".gitattributes": "*.rs diff=rust\n",
    "Cargo.toml": '[package]\nname = "cairn"\nedition = "2024"\n[workspace]\n[profile.test]\ndebug = false\n',
    "Cargo.lock": 'version = 4\n\n[[package]]\nname = "cairn"\nversion = "0.0.0"\n',
    "src/lib.rs": 'pub const VERSION: &str = "one";\n',
    "tests/other.rs": test("small") + test("large") + test("helper", IGNORE),
    "tests/cluster.rs": test("first") + test("queued") + test("ignored", IGNORE) + test("benchmark", IGNORE),
    "tests/run/lint": '#!/bin/sh\n[ "$1" != "$FAILS" ]\n',
}


class Workspace(unittest.TestCase):
    def setUp(self):
        self.top = Path(tempfile.mkdtemp(prefix="with space "))
        self.addCleanup(shutil.rmtree, self.top)
        self.checkout, self.tree = self.top / "checkout", self.top / "cairn/tree"
        # The run that has started these tests must neither steer the scripts nor get their results.
        inherited = re.compile("(CAIRN|GIT|NEXTEST)_.*|MINUTES|PART_SECONDS|ONLY|OSDS|OSD_MIB|SNAPSHOTS")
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
        self.assertEqual(set(self.ci("--ci", "0")), {"small", "first"})
        self.assertEqual(set(self.ci("--all")), {"small", "first", "large", "queued"})
        self.assertEqual(set(self.ci("-p", "cairn", "-E", "test(small)", "-Etest(first)")), {"small", "first"})
        self.assertNotIn("Compiling", self.output)
        self.ci("--ci", "9", status=2)

    def test_eight_runs_have_each_test_of_the_queue_once(self):
        ran = sorted(name for _ in range(8) for name in self.ci() if name not in ("small", "first"))
        self.assertEqual(ran, ["ignored", "large", "queued"])

    def test_a_failure_fails_the_run(self):
        for name in ("format", "rustdoc", "small", "first"):
            self.ci("--ci", "1", status=1, FAILS=name)
            self.assertRegex(self.output, f"(?s)Failed: .* {name}\n")

    def test_a_changed_test_runs_at_once_and_a_failed_one_until_it_passes(self):
        source = FILES["tests/cluster.rs"] + test("new")
        self.write("tests/cluster.rs", source)
        self.assertEqual(set(self.ci("--ci", "0")), {"small", "first", "new"})
        self.commit()
        self.write("tests/cluster.rs", source.replace("fn queued() {\n", "fn queued() {\n    println!();\n"))
        self.assertLessEqual({"new", "queued"}, set(self.ci("--ci", "0", status=1, FAILS="queued")))
        self.git("stash")
        self.assertIn("queued", self.ci("--ci", "0"))
        self.assertNotIn("queued", self.ci("--ci", "0"))

    def test_a_test_that_lacks_its_need_is_skipped_except_in_ci(self):
        with (self.checkout / "tests/run/needs.sh").open("a") as needs:
            needs.write('provide() { [ "$1" != fio ]; }\n')
        self.write("tests/other.rs", test("small") + "// Needs: curl, fio\n" + test("large") + test("last"))
        self.assertEqual(set(self.ci("--test", "other", CI="")), {"small", "last"})
        self.ci("--test", "other", status=1, CI="true")
        self.write("tests/other.rs", "//! Needs: fio\n" + test("small") + test("large"))
        self.assertEqual(set(self.ci("--all", CI="")), {"first", "queued"})
        self.write("tests/other.rs", "// Needs: foi\n" + test("small"))
        self.ci("--all", status=1)
        self.assertIn("'foi'", self.output)

    def test_a_mistyped_name_is_an_error(self):
        self.write("Cargo.toml", FILES["Cargo.toml"] + '[[test]]\nname = "house"\npath = "tests/other.rs"\n')
        self.write("tests/pure_cores.rs", "")
        self.assertEqual(set(self.ci("--quick", "small")), {"small"})
        self.ci("--quick", "smal1", status=1)
        self.assertIn("no quick test matches", self.output)


class BuildTree(Workspace):
    def version(self, **variables):
        return self.ci("--ci", "0", **variables)["small"]

    def programs(self):
        return {file: file.stat().st_mtime_ns for file in self.tree.glob("target/debug/build/*/*/out/other-*")}

    def test_exactly_the_checkout_is_built(self):
        self.write("src/lib.rs", 'pub const VERSION: &str = "two";\n')
        # Cargo also takes an empty value for CI.
        os.environ.pop("CI", None)
        self.assertEqual(self.version(), "two")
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
            for file in self.programs():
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
            part a one; step a- 1 one; part b three; step b- 1 one; step bb 2 two; part c one; step c- 1 one
            prepare() { :; }
            run_round() {
                if [ "$1" = bb ]; then set -- b $(($2 + 1)) "${@:3}"; else set -- "${1%-}" "${@:2}"; fi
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
        self.assertIn(f"FAILED with CAIRN_SEED={failed['c1'].strip()}", self.output)
        self.assertEqual(self.ci("--long", "due"), failed)
        self.assertNotEqual(self.ci("--long", "c"), failed)

    def test_no_pass_is_recorded_that_was_not_earned(self):
        self.long("a", CAIRN_RUNS="7")
        self.assertEqual(self.long("bb"), "b2 b3")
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
        seeds = self.ci("--long", "b", CAIRN_SEED="5")
        self.assertEqual(len(set(seeds.values())), 3)
        self.assertEqual(self.ci("--long", "b:2", CAIRN_SEED="5"), {"b2": seeds["b2"]})
        self.long("a", status=1, FAILS="a1")
        self.assertRegex(self.output, "(?s)src/lib.rs.*FAILED[^\n]*not recorded")
        self.assertEqual(self.passes(), {})
        self.long("b:4", status=2)


if __name__ == "__main__":
    unittest.main()
