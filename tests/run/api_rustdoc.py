"""Gets rustdoc's JSON for crates of a workspace, from what clippy has compiled there.

`cargo doc` would check all dependencies again, and RUSTC_BOOTSTRAP in cargo's environment reruns build scripts. So
cargo only tells where the compiled crates are, and rustdoc is called directly.
"""

import json
import os
import subprocess
import tempfile
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from api_list import Json

# The arguments of `tests/run/lint clippy`. With any others, each of the two would repeat the other's work.
CLIPPY = "--profile test --workspace --all-features --locked --all-targets --keep-going -- -D warnings".split()


def cargo(root: Path, *arguments: str) -> str:
    return subprocess.run(["cargo", *arguments], cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout


def compiled_libraries(root: Path) -> dict[str, Path]:
    """The compiled library of each package, by package id."""
    libraries = {}
    output = cargo(root, "clippy", "--quiet", "--message-format=json-render-diagnostics", *CLIPPY)
    for message in map(json.loads, output.splitlines()):
        if message["reason"] != "compiler-artifact" or message["profile"]["test"]:
            continue
        kinds, suffixes = message["target"]["kind"], [Path(name).suffix for name in message["filenames"]]
        # A library with an rlib is the copy for build scripts and macros.
        if ({"lib", "rlib"} & set(kinds) and suffixes == [".rmeta"]) or ("proc-macro" in kinds and ".so" in suffixes):
            libraries[message["package_id"]] = Path(message["filenames"][0])
    return libraries


def document(root: Path, names: Collection[str]) -> dict[str, Json]:
    """The JSON of these crates, by name. Optional features are off."""
    libraries = compiled_libraries(root)
    options = ["--format-version=1", "--locked", "--all-features", "--filter-platform=host-tuple"]
    metadata = json.loads(cargo(root, "metadata", *options))
    members = {p["id"]: p for p in metadata["packages"] if p["id"] in metadata["workspace_members"]}
    targets = {package: t for package in members for t in members[package]["targets"] if "lib" in t["kind"]}
    dependencies = {
        node["id"]: {d["pkg"]: d["name"] for d in node["deps"] if any(k["kind"] is None for k in d["dep_kinds"])}
        for node in metadata["resolve"]["nodes"]
    }
    wanted = {package for package, target in targets.items() if target["name"] in names}

    def run_rustdoc(package: str) -> tuple[str, Json]:
        target = targets[package]
        command = ["rustdoc", target["src_path"], "--crate-name", target["name"], "--edition", target["edition"]]
        command += ["--crate-type=lib", "-Zunstable-options", "--output-format=json", "--document-hidden-items"]
        command += ["--cap-lints=allow", *{f"-Ldependency={file.parent}" for file in libraries.values()}]
        for used, name in dependencies[package].items():
            command += ["--extern", f"{name}={libraries[used]}"]
        environment = os.environ | {"RUSTC_BOOTSTRAP": "1", "CARGO_PKG_VERSION": members[package]["version"]}
        with tempfile.TemporaryDirectory() as out:
            subprocess.run([*command, "-o", out], cwd=root, env=environment, check=True)
            return target["name"], json.loads(Path(out, f"{target['name']}.json").read_bytes())

    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        return dict(pool.map(run_rustdoc, sorted(wanted)))
