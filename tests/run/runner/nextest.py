"""Command lines for nextest, and its output. Tests run from recorded lists of binaries, without cargo and its lock."""

from __future__ import annotations

import functools
import hashlib
import json
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from .schedule import Cost


class Test(NamedTuple):
    """A test that has been built."""

    name: str
    is_ignored: bool
    # A hash of the file that has the test.
    source: str


def blames_sources(output: str) -> bool:
    """Whether cargo failed for a reason that a build from scratch would meet again."""
    damage = r"E046[0-4]|E0514|E0786|internal compiler error|unexpectedly panicked|couldn't read .*target/"
    fault = r"^error.*\n *--> (?!/|target/)|--locked was passed|failed to (parse|load) manifest|failed to download"
    # What ends before it looks at earlier builds has met a fault in the configuration.
    has_begun = re.search(r"^ *(Compiling|Checking|Finished) |target/", output, re.MULTILINE)
    is_config = not has_begun or "failed to parse nextest config" in output
    return not re.search(damage, output) and (is_config or bool(re.search(fault, output, re.MULTILINE)))


@functools.lru_cache(maxsize=None)
def source_hash(root: Path, module: str) -> str:
    """Hashes the file of a module, or of its nearest parent that has one. `root` is the crate's first file."""
    parts = module.split("::") if module else []
    stems = (root.parent.joinpath(*parts[:end]) for end in range(len(parts), 0, -1))
    files = (file for stem in stems for file in (stem.with_suffix(".rs"), stem / "mod.rs", stem / "main.rs"))
    return hashlib.sha256(next(filter(Path.is_file, files), root).read_bytes()).hexdigest()[:12]


def passes(measurements: Path) -> dict[str, Cost]:
    """Returns the tests that measure.py saw passing."""
    rows = (line.split("\t") for line in measurements.read_text().splitlines())
    return {name: Cost(float(cpu), float(clock)) for name, code, cpu, clock in rows if code == "0"}


class Build:
    """Some test binaries of the workspace."""

    def __init__(self, folder: Path, targets: list[str], binaries: str) -> None:
        folder.mkdir()
        self.folder, self.targets, self.binaries = folder, targets, binaries

    def command(self) -> list[str]:
        """Builds the binaries, and lists their tests."""
        script = """
            out=$1 binaries=$2; shift 2
            cargo metadata --format-version 1 --no-deps --locked >"$out/cargo.json"
            cargo nextest list --workspace --all-features --locked --list-type binaries-only "$@" \\
                -T json >"$out/built.json"
            cargo nextest list --cargo-metadata "$out/cargo.json" --binaries-metadata "$out/built.json" \\
                -E "$binaries" -T json >"$out/tests.json"
        """
        return ["sh", "-ec", script, "build", str(self.folder), self.binaries, *self.targets]

    def tests(self) -> list[Test]:
        packages = json.loads((self.folder / "cargo.json").read_text())["packages"]
        roots = {
            (package["name"], target["name"], target["kind"][0]): Path(target["src_path"])
            for package in packages
            for target in package["targets"]
        }
        found = []
        for binary, suite in json.loads((self.folder / "tests.json").read_text())["rust-suites"].items():
            root = roots[suite["package-name"], suite["binary-name"], suite["kind"]]
            for path, case in suite["testcases"].items():
                found.append(Test(f"{binary} {path}", case["ignored"], source_hash(root, path.rpartition("::")[0])))
        return found

    def run(self, arguments: list[str]) -> list[str]:
        lists = ["--cargo-metadata", f"{self.folder}/cargo.json", "--binaries-metadata", f"{self.folder}/built.json"]
        measure = json.dumps([sys.executable, "-IS", str(Path(__file__).with_name("measure.py"))], ensure_ascii=False)
        return ["cargo", "nextest", "run", "--config", f"target.'cfg(unix)'.runner={measure}", *lists, *arguments]

    def run_one(self, test: Test) -> list[str]:
        binary, path = test.name.split(" ")
        ignored = ["--run-ignored", "only", "--profile", "ignored"] if test.is_ignored else []
        return self.run([*ignored, "-E", f"binary_id(={binary}) & test(={path})"])

    def run_many(self, names: Iterable[str]) -> list[str]:
        paths: dict[str, list[str]] = {}
        for name in names:
            binary, path = name.split(" ")
            paths.setdefault(binary, []).append(path)
        return self.run([f"-Ebinary_id(={binary}) & test(/^({'|'.join(of)})$/)" for binary, of in paths.items()])
