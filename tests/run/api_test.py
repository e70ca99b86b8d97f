"""Tests `tests/run/api` on a small workspace: `python3 -B tests/run/api_test.py`."""

import os
import re
import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

from api_rustdoc import CLIPPY

HERE = Path(__file__).resolve().parent
SOURCES = {
    "osd": "pub struct Daemon;",
    "types": """
        pub struct Id(pub u32);
        pub struct Pool { pub size: u8, pub name: String }
        pub enum Internal { Only }
    """,
    "client": """
        mod inner { pub struct Handle(u8); }
        pub use inner::Handle;
        impl Handle { pub fn pool(&self, id: cairn_types::Id) -> Option<cairn_types::Pool> { None } }
        pub fn connect() {}
        pub fn resize(bytes: u32) {}
        pub enum Mode { Read }
        pub enum Fault { Late { seconds: u32 } }
        pub enum Policy { Wait }
        #[non_exhaustive] pub enum Event { Opened }
        #[non_exhaustive] pub struct Stat { pub used: u64 }
        #[derive(Clone)] pub struct Options { pub depth: u8 }
        pub struct Range { pub start: u64 }
        pub trait Io { fn read(&self); fn flush(&self) {} }
    """,
}
GONE = "old: removed or changed: cairn_"
GROWN = "old: added to an exhaustive type: cairn_"
REQUIRED = "old: newly required by a trait: cairn_"
NEW = "a new type needs #[non_exhaustive] or a private field: cairn_"
# The text to replace, its replacement, and what the check must report.
BREAKS = [
    ("pub fn connect() {}", "", GONE + "client::connect: fn()"),
    ("bytes: u32", "bytes: u64", GONE + "client::resize: fn(u32)"),
    ("Id(pub u32)", "Id(pub u64)", GONE + "types::Id::0: field u32"),
    ("pub size: u8,", "", GONE + "types::Pool::size: field u8"),
    ("#[derive(Clone)]", "", GONE + "client::Options: impl Clone"),
    ("Handle(u8)", "Handle(std::cell::Cell<u8>)", GONE + "client::Handle: impl Sync"),
    ("seconds: u32", "seconds: u32, osd: u8", GONE + "client::Fault::Late: variant {seconds: u32}"),
    ("pub enum Policy", "#[non_exhaustive] pub enum Policy", GONE + "client::Policy: exhaustive enum"),
    ("pub struct Id", "#[non_exhaustive] pub struct Id", GONE + "types::Id: exhaustive struct ()"),
    ("start: u64", "start: u64, end: u64", GONE + "client::Range: exhaustive struct {}"),
    ("{ Read }", "{ Read, Write }", GROWN + "client::Mode::Write"),
    ("depth: u8", "depth: u8, pub cache: bool", GROWN + "client::Options::cache"),
    ("fn read(&self);", "fn read(&self); fn trim(&self);", REQUIRED + "client::Io::trim"),
    ("fn flush(&self) {}", "fn flush(&self);", REQUIRED + "client::Io::flush"),
    ("pub trait", "pub enum Color { Red } pub trait", NEW + "client::Color"),
    ("pub trait", "pub struct Limits { pub iops: u32 } pub trait", NEW + "client::Limits"),
    ("pub trait", "pub use cairn_osd::Daemon; pub trait", "the API leads to a crate that is not in CRATES: cairn_osd"),
]
COMPATIBLE = [
    ("inner", "moved"),
    ("bytes: u32", "size: u32"),
    ("pub fn connect", "#[deprecated] pub const fn connect"),
    ("pub enum Mode", "pub use Way as Mode; pub enum Way"),
    ("derive(Clone)", "derive(Clone, Debug)"),
    ("Handle(u8)", "Handle(u8, u16)"),
    ("{ Opened }", "{ Opened, Closed }"),
    ("used: u64", "used: u64, pub free: u64"),
    ("{ Only }", "{ Other }"),
    ("size: u8", "size: u8, pub quota: u64"),
    ("fn read(&self);", "fn read(&self) {} fn trim(&self) {}"),
    ("pub trait", "#[non_exhaustive] pub enum Color { Red } pub trait Sink { fn put(&self); } pub trait"),
]


class Check(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        (self.root / "Cargo.toml").write_text('[workspace]\nresolver = "3"\nmembers = ["client"]\n')
        for name in SOURCES:
            dependency = 'cairn-types.path = "../types"\ncairn-osd.path = "../osd"' if name == "client" else ""
            (self.root / name / "src").mkdir(parents=True)
            manifest = f'[package]\nname = "cairn-{name}"\nedition = "2024"\n[dependencies]\n{dependency}\n'
            (self.root / name / "Cargo.toml").write_text(manifest)
        self.edit([])
        subprocess.run(["cargo", "generate-lockfile", "--quiet", "--offline"], cwd=self.root, check=True)
        self.api(0, "--record", "old")

    def edit(self, edits: list[tuple[str, str]]) -> None:
        sources = SOURCES
        for old, new in edits:
            self.assertIn(old, "".join(sources.values()))
            sources = {name: text.replace(old, new) for name, text in sources.items()}
        for name, text in sources.items():
            (self.root / name / "src/lib.rs").write_text("#![allow(unused)]" + text)

    def api(self, status: int, *arguments: str) -> list[str]:
        environment = os.environ | {"CARGO_TARGET_DIR": str(self.root / "target")}
        command = [str(HERE / "api"), "--root", str(self.root), *arguments]
        result = subprocess.run(command, env=environment, capture_output=True, text=True)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout.splitlines()

    def test_each_break_is_reported(self) -> None:
        self.edit([(old, new) for old, new, _ in BREAKS])
        self.assertCountEqual(self.api(1), [report for _, _, report in BREAKS])

    def test_compatible_changes_pass(self) -> None:
        self.edit(COMPATIBLE)
        self.assertEqual(self.api(0), ["The API agrees with the records of old."])

    def test_a_listed_loss_passes_only_while_it_is_true(self) -> None:
        loss = "removed or changed: cairn_client::connect: fn()"
        (self.root / "tests/releases/old/api-lost.txt").write_text(loss + "\n")
        self.assertEqual(self.api(1), [f"old: outdated in api-lost.txt: {loss}"])
        self.edit([("pub fn connect() {}", "")])
        self.api(0)

    def test_a_record_must_exist_and_is_not_replaced(self) -> None:
        self.api(2, "--record", "old")
        (self.root / "tests/releases/old/api.txt").unlink()
        self.api(2)


class Repository(unittest.TestCase):
    def test_the_manual_quotes_examples_that_cargo_compiles(self) -> None:
        docs = HERE.parents[1] / "docs"
        page = (docs / "libraries.md").read_text()
        examples = "".join((docs / link).read_text() for link in re.findall(r"\((\S+/examples/\w+\.rs)\)", page))
        blocks = re.findall(r"```rust\n(.*?)```", page, re.DOTALL)
        self.assertTrue(blocks)
        for block in blocks:
            self.assertIn(textwrap.indent(block, "    "), examples)

    def test_clippy_runs_as_in_the_lints(self) -> None:
        lint = (HERE / "lint").read_text()
        shared = lint.partition("same=(")[2].partition(")")[0]
        self.assertIn(f"cargo clippy {' '.join(CLIPPY)} ;;", lint.replace('"${same[@]}"', shared))


if __name__ == "__main__":
    unittest.main()
