"""Compares the API of the libraries with tests/releases/*/api.txt. docs/libraries.md has the rules."""

import argparse
import gc
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from api_list import Api, Json
from api_rustdoc import document

# The libraries, and what their callers need although no signature leads to it.
ROOTS = {"cairn_client", "cairn_crush", "cairn_conf::ClientConf", "cairn_conf::find", "cairn_core::Core"}
# The crates that they lead to.
CRATES = {f"cairn_{name}" for name in ("client", "conf", "core", "crush", "mon_client", "net", "types", "wire")}
# Its methods lead to the whole protocol of the monitors, which grows with every feature.
NAME_ONLY = {"cairn_mon_client::MonClient"}
# The cluster's state, which programs receive or get from a constructor. These structs may get public fields.
EXTENSIBLE = {f"cairn_types::{name}" for name in ("OsdMap", "OsdMapIncremental", "OsdInfo", "Pool")}


def write_record(file: Path, lines: set[str]) -> None:
    """Traits without parameters share one line for each type, which halves the file."""
    traits, others = defaultdict(list), []
    for line in sorted(lines):
        path, _, trait = line.partition(": impl ")
        if trait and " " not in path + trait:
            traits[path].append(trait)
        else:
            others.append(line)
    others += [f"{path}: traits {' '.join(names)}" for path, names in traits.items()]
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("x") as record:
        record.writelines(f"{line}\n" for line in sorted(others))


def read_record(file: Path) -> set[str]:
    lines = set()
    for line in file.read_text().splitlines():
        path, _, traits = line.partition(": traits ")
        lines.update([f"{path}: impl {trait}" for trait in traits.split()] or [line])
    return lines


def paths(lines: set[str], *kinds: str) -> set[str]:
    """The paths whose description starts with one of `kinds`."""
    return {path for path, text in (line.split(": ", 1) for line in lines) if text.startswith(kinds)}


def names(lines: set[str]) -> set[str]:
    """The paths that are not aliases."""
    return paths(lines, "") - paths(lines, "use ")


def breaks(released: set[str], crates: dict[str, Json]) -> Iterator[str]:
    """The differences that can keep a program for the release from compiling."""
    today = Api(crates, names(released)).lines(ROOTS | names(released), NAME_ONLY)
    for line in released - today:
        if not line.endswith(": is required"):
            yield f"removed or changed: {line}"
    closed = paths(released, "exhaustive ") - EXTENSIBLE
    for path in paths(today, "field ", "variant") - paths(released, "field ", "variant"):
        if path.rpartition("::")[0] in closed:
            yield f"added to an exhaustive type: {path}"
    for path in paths(today - released, "is required"):
        if path.rpartition("::")[0] in paths(released, "trait"):
            yield f"newly required by a trait: {path}"


def problems(records: list[Path], crates: dict[str, Json]) -> Iterator[str]:
    known = set()
    for record in records:
        released = read_record(record)
        known |= names(released)
        found = set(breaks(released, crates))
        lost = record.with_name("api-lost.txt")
        accepted = set(lost.read_text().splitlines()) if lost.exists() else set()
        yield from (f"{record.parent.name}: {line}" for line in sorted(found - accepted))
        yield from (f"{record.parent.name}: outdated in {lost.name}: {line}" for line in sorted(accepted - found))
    today = Api(crates, known).lines(ROOTS, NAME_ONLY)
    for crate in sorted(set(re.findall(r"\b(cairn_\w+)::", " ".join(today))) - set(crates)):
        yield f"the API leads to a crate that is not in CRATES: {crate}"
    for path in sorted(paths(today, "exhaustive ") - known):
        yield f"a new type needs #[non_exhaustive] or a private field: {path}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/run/api", description=__doc__)
    parser.add_argument("--root", type=Path, default=Path(__file__).resolve().parents[2], help="the workspace")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="print the API of the work tree")
    mode.add_argument("--record", metavar="COMMIT", help="write it to tests/releases/COMMIT/api.txt, a new file")
    arguments = parser.parse_args()
    releases = arguments.root / "tests/releases"
    # The JSON has no cycles, and searching it for them takes seconds.
    gc.disable()
    crates = document(arguments.root, CRATES)
    if arguments.record:
        write_record(releases / arguments.record / "api.txt", Api(crates).lines(ROOTS, NAME_ONLY))
        return 0
    if arguments.list:
        print(*sorted(Api(crates).lines(ROOTS, NAME_ONLY)), sep="\n")
        return 0
    records = sorted(releases.glob("*/api.txt"))
    if not records:
        raise FileNotFoundError(f"no release in {releases} has an api.txt")
    if found := list(problems(records, crates)):
        print(*found, sep="\n")
        print("error: incompatible change of the libraries' API; see docs/libraries.md", file=sys.stderr)
        return 1
    print(f"The API agrees with the records of {', '.join(record.parent.name for record in records)}.")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(2)
