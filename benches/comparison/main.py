"""Starts the systems, and measures them in turns. `benches/compare` runs this in namespaces of its own."""

import collections
import os
import sys
import time

import loads
import recovery
import tables
from cairn import Cairn, CairnOnHosts
from ceph import Ceph
from machine import Failure, drop_data, run, wait_for_idle_disks
from options import CLONE_MIB, CLONES, FLOOD_MIB, FLOODS, LOADS, MIB, RECOVERIES, THIN_MIB, parse
from vitastor import Vitastor


def cluster_of(system):
    return "cairn" if system in ("library", "vhost", "nbd") else system


def start(name, options):
    own = os.environ["CAIRN_PROGRAM"]
    if program := {"cairn": own, "plain": own, "coded": own, "other": options.other}.get(name):
        kind = CairnOnHosts if options.hosts else Cairn
        cluster = kind(name, program, options.osds, options.osd_mib, not options.no_read_cache)
    elif name == "vitastor":
        cluster = Vitastor(options.vitastor, options.osds, options.osd_mib)
    elif name == "ceph":
        cluster, program = Ceph(options.osds, options.coding), "ceph-osd"
    else:
        cluster, program = loads.RawDisk(), "fio"
    print(f"- {name}: {run(program, '--version').strip() if program else cluster.version()}")
    cluster.create("load", options.image_mib)
    if options.one_osd:
        loads.fill_and_drop(cluster, "load", options.image_mib)
    else:
        loads.write_strided(cluster, "load", options.image_mib, MIB, MIB)
    return cluster


def turns(options, clusters):
    """Yields the load, the round and the system of each run. Another system begins each round."""
    for load in options.loads:
        systems = [name for name in clusters if name != "raw"] if load in RECOVERIES else options.systems
        systems = [name for name in systems if name != "vitastor" or load in (*LOADS, "rebuild")]
        if load in CLONES:
            systems = [name for name in systems if name != "raw"]
        if load == "mix":
            systems = [name for name in systems if name not in loads.THROUGH_LIBRARY]
        for turn in range(max(options.rounds, options.long_rounds)):
            for at in range(len(systems)):
                system = systems[(turn + at) % len(systems)]
                is_long = load in ("sustained", "missed", "backfill", "rebuild") or (load, system) == ("log", "ceph")
                if turn < (options.long_rounds if is_long else options.rounds):
                    yield load, turn, system


def measure(load, system, cluster, options):
    if load in RECOVERIES:
        return getattr(recovery, load)(cluster, options.image_mib)
    seconds = options.seconds
    if load == "sustained":
        with loads.temporary_image(cluster, options.sustained_mib) as image:
            loads.write_strided(cluster, image, options.sustained_mib, MIB, MIB)
            if system == "coded":
                cluster.wait_until_folded()
            return loads.measure(system, cluster, image, LOADS[load], options.sustained_seconds)
    if load in CLONES:
        with loads.temporary_clone(cluster, CLONE_MIB, CLONES[load]) as image:
            wait_for_idle_disks()
            return loads.measure(system, cluster, image, LOADS[load], seconds)
    if load in FLOODS:
        with loads.temporary_image(cluster, FLOOD_MIB) as image:
            loads.write_strided(cluster, image, FLOOD_MIB, MIB, MIB)
            with loads.flood(system, cluster, image, FLOODS[load], seconds) as flooded:
                return {**loads.measure(system, cluster, "load", LOADS[load], seconds), **flooded()}
    if load in ("first", "thin"):
        with loads.temporary_image(cluster, THIN_MIB if load == "thin" else options.image_mib) as image:
            return loads.measure(system, cluster, image, LOADS[load], seconds)
    return loads.measure(system, cluster, "load", LOADS[load], seconds)


def main():
    options, began = parse(), time.monotonic()
    print(f"    {' '.join(['benches/compare', *sys.argv[1:]])}\n\n- {os.cpu_count()} processors")
    clusters = {name: start(name, options) for name in dict.fromkeys(map(cluster_of, options.systems))}
    results, failed = collections.defaultdict(dict), set()
    try:
        for load, turn, system in turns(options, clusters):
            if (load, system) in failed:
                continue
            try:
                if "coded" in clusters:
                    clusters["coded"].wait_until_folded()
                wait_for_idle_disks()
                if options.one_osd:
                    drop_data(clusters[cluster_of(system)].store)
                figures = results[load, system][turn] = measure(load, system, clusters[cluster_of(system)], options)
                note = " ".join(f"{key}={tables.number(value)}" for key, value in figures.items())
            except Exception as error:  # One failure must not cost the rest of a long series.
                failed.add((load, system))
                print(f"- **failed**: {load} on {system}, in round {turn + 1}")
                note = f"{type(error).__name__}: {error}"
            print(f"{time.monotonic() - began:4.0f} s  {load} {system}: {note}", file=sys.stderr)
    finally:
        tables.show(results, options.hosts, options.coding)
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
