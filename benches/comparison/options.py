"""What can be compared. As a program, it checks the arguments and prints what the shell has to prepare."""

import argparse
import os
from pathlib import Path
from typing import NamedTuple

KIB, MIB = 1 << 10, 1 << 20


class Load(NamedTuple):
    title: str
    pattern: str
    block_bytes: int
    depth: int


SIX_LOADS = {
    "write1": Load("4 KiB write, depth 1", "randwrite", 4 * KIB, 1),
    "write32": Load("4 KiB write, depth 32", "randwrite", 4 * KIB, 32),
    "read1": Load("4 KiB read, depth 1", "randread", 4 * KIB, 1),
    "read32": Load("4 KiB read, depth 32", "randread", 4 * KIB, 32),
    "write1m": Load("1 MiB write, depth 16", "write", MIB, 16),
    "read1m": Load("1 MiB read, depth 16", "read", MIB, 16),
}
LOADS = {
    **SIX_LOADS,
    "write64k": Load("64 KiB write, depth 8", "randwrite", 64 * KIB, 8),
    "write8k": Load("8 KiB write, depth 16", "randwrite", 8 * KIB, 16),
    "write32k": Load("32 KiB write, depth 16", "randwrite", 32 * KIB, 16),
    "mix": Load("70/30 mix of 4 KiB, depth 32", "randrw", 4 * KIB, 32),
    "clone": Load("first 4 KiB write to a clone, depth 1", "randwrite", 4 * KIB, 1),
    "clone64k": Load("sequential 64 KiB write to a clone, depth 32", "write", 64 * KIB, 32),
    "chain": Load("4 KiB read through eight clones, depth 1", "randread", 4 * KIB, 1),
    "thin": Load("first 4 KiB write to 64 GiB, depth 1", "randwrite", 4 * KIB, 1),
    "first": Load("first 4 KiB write, depth 1", "randwrite", 4 * KIB, 1),
    "flood1m": Load("4 KiB write, depth 1, beside 1 MiB writes at depth 32", "randwrite", 4 * KIB, 1),
    "flood4k": Load("4 KiB write, depth 1, beside 4 KiB writes at depth 256", "randwrite", 4 * KIB, 1),
    "sustained": Load("sustained 4 KiB write, depth 32", "randwrite", 4 * KIB, 32),
}
# What another client does to another image meanwhile.
FLOODS = {"flood1m": Load("", "write", MIB, 32), "flood4k": Load("", "randwrite", 4 * KIB, 256)}
FLOOD_MIB = 256
# The number of clones, each of the one before, on whose last a load runs.
CLONES = {"clone": 1, "clone64k": 1, "chain": 8}
CLONE_MIB, THIN_MIB = 512, 64 << 10
# These read no data.
ONE_OSD_LOADS = {"write1", "write32", "write8k", "write32k", "write64k", "write1m"}
RECOVERIES = {
    "log": "by log",
    "missed": "1,000 missed writes",
    "backfill": "emptied OSD",
    "rebuild": "emptied OSD without a client",
}
SYSTEMS = {
    "library": "cairn, library",
    "vhost": "vhost-user-blk",
    "nbd": "NBD",
    "other": "other build",
    "plain": "not encrypted",
    "coded": "cairn, 4+2",
    "ceph": "Ceph",
    "vitastor": "Vitastor",
    "raw": "raw disk",
}
EPILOG = "With TMPDIR=/dev/shm, the stores are in memory. Ctrl-C prints what is measured so far."


def some_of(known):
    def names(text):
        if unknown := set(text.split(",")) - set(known):
            raise argparse.ArgumentTypeError(f"unknown name '{min(unknown)}': use {','.join(known)}")
        return [name for name in known if name in text.split(",")]

    return {"type": names, "metavar": "A,B", "help": f"some of {', '.join(known)} (all)"}


def at_least(least, default, text):
    def number(given):
        if not (value := type(least)(given)) >= least:
            raise argparse.ArgumentTypeError(f"must be at least {least}")
        return value

    return {"type": number, "default": default, "metavar": "N", "help": f"{text} ({default})"}


def program(path):
    if not os.access(path := os.path.join(os.environ["CALLER_DIR"], path), os.X_OK):
        raise argparse.ArgumentTypeError(f"cannot run {path}")
    return path


def prefix(path: str) -> Path:
    return Path(program(f"{path}/bin/vitastor-osd")).parents[1]


def parse():
    parser = argparse.ArgumentParser("benches/compare", epilog=EPILOG)
    add = parser.add_argument
    add("--systems", **some_of(SYSTEMS))
    add("--loads", default=[*LOADS, *RECOVERIES], **some_of([*LOADS, *RECOVERIES]))
    add("--rounds", **at_least(1, 5, "runs of each load on each system"))
    add("--long-rounds", **at_least(1, 1, "the same for sustained, missed, backfill, rebuild, and log on Ceph"))
    add("--seconds", **at_least(1.0, 4, "length of a run"))
    add("--sustained-seconds", **at_least(1.0, 60, "length of a run of sustained writes"))
    add("--image-mib", **at_least(16, 1024, "size of the image"))
    add("--sustained-mib", **at_least(16, 3840, "size of the image for sustained writes: the large working set"))
    add("--no-read-cache", action="store_true", help="turn off the read cache of cairn's OSDs; Vitastor has none")
    add("--vitastor", type=prefix, metavar="PREFIX", help="where Vitastor is installed, such as /usr")
    add("--other", type=program, metavar="FILE", help="another build of cairn, measured through its library")
    add("--hosts", action="store_true", help="run cairn on three hosts in network namespaces, without Ceph")
    add("--coding", action="store_true", help="use six OSDs, add the system 'coded', and give Ceph a 4+2 data pool")
    add("--one-osd", action="store_true", help="use one OSD that keeps no data, so that 64 GiB fit into memory")
    options = parser.parse_args()
    absent = {"other": not options.other and "needs --other", "ceph": options.hosts and "cannot run with --hosts"}
    absent["vitastor"] = not options.vitastor and "needs --vitastor"
    absent["coded"] = not options.coding and "needs --coding"
    if options.coding and (options.hosts or options.vitastor):
        parser.error("--coding cannot run with --hosts or --vitastor")
    if options.one_osd:
        if options.coding or options.hosts or not set(options.loads) <= ONE_OSD_LOADS:
            parser.error(f"--one-osd needs --loads of {','.join(sorted(ONE_OSD_LOADS))}, and no --coding or --hosts")
        absent.update(dict.fromkeys(("ceph", "raw"), "cannot run with --one-osd"))
    options.osds = 6 if options.coding else 1 if options.one_osd else 3
    options.systems = options.systems or [name for name in SYSTEMS if name != "plain" and not absent.get(name)]
    for name in filter(absent.get, options.systems):
        parser.error(f"the system '{name}' {absent[name]}")
    sustained_mib = options.sustained_mib if "sustained" in options.loads else 0
    options.osd_mib = (options.image_mib + sustained_mib) * 15 // 4 // options.osds
    options.osd_mib += 768 if sustained_mib > 1024 or options.coding else 1792
    if options.one_osd:
        options.osd_mib = options.image_mib * 5 // 4 + (16 << 10)
    return options


if __name__ == "__main__":
    chosen = parse()
    print(chosen.osds, chosen.osd_mib, *chosen.systems)
